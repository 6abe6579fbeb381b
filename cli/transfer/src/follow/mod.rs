//! `tercet import --follow` between two Tercet clusters. It passes the source's stream on to the cluster's FOLLOW
//! commands, and keeps no state: the cluster stores how far it has come.

mod spool;
mod users;

use std::io;
use std::time::{Duration, Instant};

use anyhow::Context;
use redis::cmd;
use tercet_cli::output;
use tercet_common::{UnixMillis, release};
use tercet_os::blocking::sleep;

use self::spool::{Hello, Patience, Spool};
use self::users::Users;
use super::live::Options;
use crate::client::{Client, Refusal, unless_refused};

const RECONNECT_AFTER: Duration = Duration::from_millis(250);
/// The most times that the pause before reconnecting is doubled. It doubles with each snapshot that fails, since
/// those cost the source a lot.
const BACKOFF_STEPS_MAX: u32 = 7;
/// The shortest pause before an importer reconnects after another importer has overtaken it.
const YIELD_FOR: Duration = Duration::from_secs(2);
/// How long the importer first waits for a silent source or cluster before it connects again, since a successor may be
/// waiting at that address. The source sends something twice a second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const ARGUMENT_BYTES_MAX: usize = 64 * 1024;

/// How long the first question to the cluster is repeated while that is not ready.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// A stage that an import into a second site has reached.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
pub enum Event {
    #[display("loading a snapshot beside the cluster's data")]
    CopyBegun,
    #[display("continuing the copy")]
    CopyResumed,
    /// The cluster has all keys, and is applying the source's changes. This is reported once for each connection.
    #[display("all keys are copied; following changes. The cluster takes no writes until `tercet promote`")]
    Following,
    /// A connection has failed with this error, and the import tries again. A repetition of the same error is not
    /// reported.
    #[display("{_0}; trying again")]
    Retrying(String),
}

/// Parses the line of an error reply, without its leading `-`, into its code and its text.
fn refusal_in(line: &str) -> anyhow::Result<Refusal> {
    let (code, text) = line.split_once(' ').with_context(|| line.to_owned())?;
    Ok(Refusal { code: code.to_owned(), text: text.to_owned() })
}

/// The reply to FOLLOW STATUS.
struct Status {
    role: String,
    /// The cursor of the cluster's stored progress as a follower. `None` if the cluster has never followed another, and
    /// was never demoted.
    cursor: Option<String>,
    /// The source's moment that the cluster holds.
    moment: Option<UnixMillis>,
}

impl Status {
    fn of(cluster: &mut Client) -> anyhow::Result<Self> {
        let (role, cursor, moment): (_, _, Option<i64>) = cluster.call(cmd("FOLLOW").arg("STATUS"))?;
        Ok(Self { role, cursor, moment: moment.map(UnixMillis) })
    }
}

/// Whether the cluster can be a second site that reads the source's spool. It asks only with the commands that
/// following needs anyway. After any obstacle, [`is_chosen`] finds out more.
pub(super) fn can_read_spool(source: &Client, cluster: &mut Client) -> bool {
    let began = Instant::now();
    loop {
        match Hello::of(cluster) {
            Ok(hello) => {
                // A follower waits for its source, even one that is away from the start.
                let waits = |error: anyhow::Error| {
                    (error.is::<io::Error>() || error.downcast_ref().is_some_and(Refusal::is_transient))
                        && Status::of(cluster).is_ok_and(|status| status.role == "follower")
                };
                return hello.may_follow && hello.dial(source).map_or_else(waits, |_| true);
            }
            Err(error)
                if error.downcast_ref().is_some_and(Refusal::is_transient)
                    && began.elapsed() < START_TIMEOUT =>
            {
                sleep(RECONNECT_AFTER)
            }
            Err(_) => return false,
        }
    }
}

/// Whether the cluster is to follow the source's stream. Otherwise the keys are copied one by one, as from Redis.
/// `limitation` says why only a part of the source is wanted, if that is so.
pub(super) fn is_chosen(
    source: &mut Client,
    limitation: Option<&str>,
    cluster: &mut Client,
) -> anyhow::Result<bool> {
    if !source.is_tercet()? {
        return Ok(false);
    }
    let takes_writes = cluster.takes_writes()?;
    let status = unless_refused(Status::of(cluster), |refusal| refusal.code == "NOPERM")?;
    // Copying would write the old site's keys over those of a promoted cluster.
    let is_site = !takes_writes || status.as_ref().is_some_and(|it| it.cursor.is_some());
    let obstacle = if let Some(limitation) = limitation {
        limitation
    } else if source.slots().is_sharded() || cluster.slots().is_sharded() {
        "one of the two has several shards (`tercet shards 1` joins them)"
    } else if is_too_old(source)? || is_too_old(cluster)? {
        "one of the two runs a release before 0.8.0"
    } else if is_site {
        return Ok(true);
    } else if status.is_none() || probe(source).is_err_and(|error| error.is::<Refusal>()) {
        "the users lack the right to REPLCONF or FOLLOW"
    } else if has_keys(cluster)? {
        "it has keys of its own, which only `tercet demote --force` allows to be replaced"
    } else {
        return Ok(true);
    };
    anyhow::ensure!(!is_site, "the cluster cannot follow this source, because {obstacle}");
    eprintln!(
        "the cluster does not become a second site, because {obstacle}. Changed keys are copied, so a transaction may arrive in parts"
    );
    Ok(false)
}

fn is_too_old(tercet: &mut Client) -> anyhow::Result<bool> {
    Ok(release::check(&tercet.info("server")?.remove("tercet_version").unwrap_or_default()).is_err())
}

/// Sends a REPLCONF that changes nothing, to learn whether the user may do so.
fn probe(source: &Client) -> anyhow::Result<()> {
    source.dial()?.call(cmd("REPLCONF").arg("capa").arg("eof"))
}

fn has_keys(cluster: &mut Client) -> anyhow::Result<bool> {
    for database in cluster.databases()? {
        if cluster.call_in::<u64>(database, &cmd("DBSIZE"))? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Follows until it is told to stop, or the cluster is promoted. It outlasts any outage of either side. Returns the
/// last line of the import. `admit` is given the source and the cluster before any data flows, until it has succeeded.
pub(super) fn run(
    source: Client,
    cluster: &mut Client,
    options: &Options,
    mut admit: impl FnMut(&mut Client, &mut Client) -> anyhow::Result<()>,
    report: &mut dyn FnMut(Event),
) -> anyhow::Result<String> {
    let mut import = Import {
        source: source.with_short_timeout(SILENCE_MAX),
        cluster: &mut cluster.with_short_timeout(SILENCE_MAX),
        patience: Patience::new(SILENCE_MAX),
        options,
        report,
        users: options.users.then(Users::default),
        has_followed: false,
        has_copy: false,
        snapshots_begun: 0,
        last_failure: String::new(),
    };
    let mut is_admitted = false;
    let mut admit_once = |source: &mut Client, cluster: &mut Client| {
        if !is_admitted {
            admit(source, cluster)?;
            is_admitted = true;
        }
        Ok(())
    };
    loop {
        let failure = match import.connect(&mut admit_once) {
            Ok(end) => return Ok(end),
            Err(failure) => failure,
        };
        let may_pass =
            |refusal: &Refusal| refusal.is_transient() || matches!(&*refusal.code, "OUTOFSTEP" | "OOM");
        if options.stop.is_cancelled()
            || !failure.is::<io::Error>() && !failure.downcast_ref().is_some_and(may_pass)
        {
            return Err(failure);
        }
        if std::mem::replace(&mut import.last_failure, format!("{failure:#}")) != import.last_failure {
            (import.report)(Event::Retrying(import.last_failure.clone()));
        }
        let backoff = RECONNECT_AFTER * (1 << import.snapshots_begun.min(BACKOFF_STEPS_MAX));
        let is_overtaken =
            failure.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.code == "OUTOFSTEP");
        let retry_at = Instant::now() + if is_overtaken { backoff.max(YIELD_FOR) } else { backoff };
        while Instant::now() < retry_at && !options.stop.is_cancelled() {
            sleep(RECONNECT_AFTER);
        }
    }
}

struct Import<'a> {
    source: Client,
    cluster: &'a mut Client,
    patience: Patience,
    options: &'a Options,
    report: &'a mut dyn FnMut(Event),
    users: Option<Users>,
    /// Whether this process has seen the cluster as a follower.
    has_followed: bool,
    /// Whether this process has seen the cluster's latest copy complete.
    has_copy: bool,
    /// The number of copies since the last one that was completed.
    snapshots_begun: u32,
    last_failure: String,
}

impl Import<'_> {
    /// Connects to the source, and passes its stream on to the cluster for as long as that connection lasts. If the
    /// import ends, returns the last line that it prints.
    fn connect(
        &mut self,
        admit: &mut dyn FnMut(&mut Client, &mut Client) -> anyhow::Result<()>,
    ) -> anyhow::Result<String> {
        // The hello comes first, so that no source is asked to feed a cluster that an operator has just switched.
        let (hello, status) = (Hello::of(self.cluster)?, Status::of(self.cluster)?);
        match &*status.role {
            "follower" => self.has_followed = true,
            "primary" if self.has_followed => return Ok("the cluster was promoted".to_owned()),
            _ if self.has_followed => return Ok("the cluster was demoted".to_owned()),
            _ => {}
        }
        admit(&mut self.source, self.cluster)?;
        let open =
            |source: &Client| Spool::open(hello.dial(source)?, source.timeout().unwrap_or(SILENCE_MAX));
        let spool = self.source.handshake(open)?;
        self.follow_spool(spool)
    }

    fn copy_has_begun(&mut self) {
        (self.has_followed, self.has_copy) = (true, false);
        self.snapshots_begun += 1;
        (self.report)(Event::CopyBegun);
    }

    /// Notes that the cluster has all keys, and takes changes over the present connection.
    fn begin_following(&mut self) -> anyhow::Result<()> {
        self.copy_users()?;
        (self.has_copy, self.snapshots_begun, self.last_failure) = (true, 0, String::new());
        (self.report)(Event::Following);
        Ok(())
    }

    /// Returns the last line of an import that has caught up after it was told to stop.
    fn finish(&mut self) -> anyhow::Result<String> {
        self.copy_users()?;
        let moment =
            output::timestamp(Status::of(self.cluster)?.moment.context("the cluster no longer follows")?);
        Ok(format!("the cluster has every write up to {moment}, and takes none until `tercet promote`"))
    }

    fn copy_users(&mut self) -> anyhow::Result<()> {
        self.users.as_mut().map_or(Ok(()), |users| users.copy(&mut self.source, self.cluster))
    }

    fn copy_users_if_due(&mut self) -> anyhow::Result<()> {
        if self.users.as_ref().is_some_and(Users::is_due) { self.copy_users() } else { Ok(()) }
    }
}
