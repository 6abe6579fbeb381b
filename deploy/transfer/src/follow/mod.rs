//! `tercet import --follow` between two Tercet clusters. It passes the source's stream on to the cluster's FOLLOW
//! commands, and keeps no state: the cluster stores how far it has come.

mod frames;
mod users;

use std::io;
use std::time::{Duration, Instant};

use anyhow::bail;
use redis::cmd;
use tercet_cli::output;
use tercet_common::UnixMillis;
use tercet_formats::replication::Position;

use self::frames::{Frames, Run};
use self::users::Users;
use super::live::Options;
use super::shown;
use crate::client::{Client, Refusal};

const RECONNECT_AFTER: Duration = Duration::from_millis(500);
/// The pause doubles with each snapshot that fails, since those cost the source a lot.
const BACKOFF_STEPS_MAX: u32 = 6;
const ARGUMENT_BYTES_MAX: usize = 64 * 1024;

/// The reply to FOLLOW STATUS.
struct Status {
    role: String,
    /// `None` if the cluster has never followed another, and was never demoted.
    cursor: Option<String>,
    /// The source's moment that the cluster holds.
    moment: Option<UnixMillis>,
}

impl Status {
    fn of(cluster: &mut Client) -> anyhow::Result<Self> {
        let (role, cursor, moment): (_, _, Option<i64>) = cluster.call(cmd("FOLLOW").arg("STATUS"))?;
        Ok(Self { role, cursor, moment: moment.map(UnixMillis) })
    }

    /// `None` in the middle of a snapshot.
    fn position(&self) -> Option<Position> {
        let (history, offset) = self.cursor.as_ref()?.split_once('@')?;
        Some(Position { history: history.to_owned(), offset: offset.parse().ok()?, database: 0 })
    }
}

fn cursor_at(Position { history, offset, .. }: &Position) -> String {
    format!("{history}@{offset}")
}

/// No other importer, and no other part of a snapshot, has the same one.
fn cursor_in_snapshot() -> String {
    format!("snapshot-{:032x}", rand::random::<u128>())
}

/// Whether the cluster is to follow the source's stream. Otherwise the keys are copied one by one, as from Redis.
pub(super) fn is_chosen(
    source: &mut Client,
    database: Option<u64>,
    cluster: &mut Client,
) -> anyhow::Result<bool> {
    if !source.is_tercet()? {
        return Ok(false);
    }
    let role = cluster.info("replication")?.remove("tercet_role");
    let status = role.as_ref().map(|_| Status::of(cluster)).transpose().or_else(|error| {
        match error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.code == "NOPERM") {
            true => Ok(None),
            false => Err(error),
        }
    })?;
    // Copying would write the old site's keys over those of a promoted cluster.
    let is_site = role.as_ref().is_some_and(|role| role != "primary")
        || status.as_ref().is_some_and(|it| it.cursor.is_some());
    let obstacle = if database.is_some() {
        "the URL names one database"
    } else if source.slots().is_sharded() || cluster.slots().is_sharded() {
        "one of the two has several shards"
    } else if role.is_none() || !source.info("replication")?.contains_key("tercet_role") {
        "one of the two runs an earlier release"
    } else if is_site {
        return Ok(true);
    } else if status.is_none() || frames::dial(source).is_err_and(|error| error.is::<Refusal>()) {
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

fn has_keys(cluster: &mut Client) -> anyhow::Result<bool> {
    for database in cluster.databases()? {
        if cluster.call_in::<u64>(database, &cmd("DBSIZE"))? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Follows until it is told to stop, or the cluster is promoted. It outlasts any outage of either side.
pub(super) fn run(source: Client, cluster: &mut Client, options: &Options) -> anyhow::Result<()> {
    let users = options.users.then(Users::default);
    let mut import = Import {
        source,
        cluster,
        options,
        users,
        has_followed: false,
        snapshots_begun: 0,
        last_failure: String::new(),
    };
    loop {
        let failure = match import.connect() {
            Ok(end) => {
                output::message(&end);
                return Ok(());
            }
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
            eprintln!("{}; trying again", import.last_failure);
        }
        let retry_at =
            Instant::now() + RECONNECT_AFTER * (1 << import.snapshots_begun.min(BACKOFF_STEPS_MAX));
        while Instant::now() < retry_at && !options.stop.is_cancelled() {
            std::thread::sleep(RECONNECT_AFTER);
        }
    }
}

struct Import<'a> {
    source: Client,
    cluster: &'a mut Client,
    options: &'a Options,
    users: Option<Users>,
    /// Whether this process has seen the cluster as a follower.
    has_followed: bool,
    /// Since the last one that was completed.
    snapshots_begun: u32,
    last_failure: String,
}

impl Import<'_> {
    /// Follows over one connection. Returns the last line of the import.
    fn connect(&mut self) -> anyhow::Result<String> {
        let status = Status::of(self.cluster)?;
        match &*status.role {
            "follower" => self.has_followed = true,
            "primary" if self.has_followed => return Ok("the cluster was promoted".to_owned()),
            _ if self.has_followed => return Ok("the cluster was demoted".to_owned()),
            _ => {}
        }
        let (frames, mut position) = Frames::open(&self.source, status.position().as_ref())?;
        let (mut cursor, mut stopped_at) = (status.cursor.unwrap_or_default(), None);
        let mut is_following = false;
        loop {
            if cursor == cursor_at(&position) && !std::mem::replace(&mut is_following, true) {
                self.copy_users()?;
                (self.snapshots_begun, self.last_failure) = Default::default();
                eprintln!(
                    "all keys are copied; following changes. The cluster takes no writes until `tercet promote`"
                );
            }
            for run in frames.take() {
                cursor = self.pass_on(run?, &cursor, &mut position)?;
                if cursor == cursor_at(&position) {
                    frames.acknowledge(position.offset);
                }
            }
            if is_following && self.users.as_ref().is_some_and(Users::is_due) {
                self.copy_users()?;
            }
            if self.options.stop.is_cancelled() {
                anyhow::ensure!(is_following, "the import was stopped before its snapshot was complete");
                let goal = *stopped_at.insert(stopped_at.map_or_else(|| self.source_time(), Ok)?);
                if let Some(moment) = Status::of(self.cluster)?.moment.filter(|moment| *moment > goal) {
                    self.copy_users()?;
                    let moment = output::timestamp(moment);
                    return Ok(format!(
                        "the cluster has every write up to {moment}, and takes none until `tercet promote`"
                    ));
                }
            }
        }
    }

    /// Returns the cluster's next cursor.
    fn pass_on(
        &mut self,
        Run { mut name, arguments, len }: Run,
        from: &str,
        position: &mut Position,
    ) -> anyhow::Result<String> {
        if name == "DEMOTED" {
            // The cluster may be promoted as soon as it has this frame.
            self.copy_users()?;
            name = "APPLY".into();
        }
        if name == "APPLY" {
            position.offset = position.offset.saturating_add(len);
        }
        let to = match &name[..] {
            b"BEGIN" | b"LOAD" => cursor_in_snapshot(),
            b"FINISH" | b"APPLY" => cursor_at(position),
            _ => bail!("the source has sent {}, which this release does not know", shown(&name)),
        };
        let pieces = Vec::from_iter(arguments.iter().flat_map(|bytes| bytes.chunks(ARGUMENT_BYTES_MAX)));
        if name == "BEGIN" {
            self.snapshots_begun += 1;
            self.cluster.call::<()>(cmd("FOLLOW").arg("BEGIN").arg(pieces).arg(&to))?;
            self.has_followed = true;
            eprintln!("loading a snapshot beside the cluster's data");
        } else {
            self.cluster.call::<()>(cmd("FOLLOW").arg(&name[..]).arg(from).arg(&to).arg(pieces))?;
        }
        Ok(to)
    }

    fn copy_users(&mut self) -> anyhow::Result<()> {
        self.users.as_mut().map_or(Ok(()), |users| users.copy(&mut self.source, self.cluster))
    }

    fn source_time(&mut self) -> anyhow::Result<UnixMillis> {
        let micros: i64 =
            self.source.info("server")?.remove("server_time_usec").unwrap_or_default().parse()?;
        Ok(UnixMillis(micros / 1000))
    }
}
