//! The last scene of a seed, in which a standby has other settings than the *holder*, which serves and then stops.
//!
//! The standby may exit, or never be ready. But one that is ready must take over, and none may serve past its own
//! password, lose keys, or bring a replaced password back. No other client works meanwhile, since settings may stay.

use std::sync::Arc;
use std::time::Duration;

use tercet_config::{Config, EvictionPolicy, Secret};
use tokio::time::{Instant, sleep, timeout};

use crate::clients::connection::{Connection, Reply, call_once};
use crate::clients::http;
use crate::clients::probes::PROBE_TIMEOUT;
use crate::clients::recovery::{RECOVERY_TIME, retry};
use crate::os::clock;
use crate::os::random::{millis, pick};
use crate::run::{Run, Violation};
use crate::trace::note;
use crate::world::{Action, Program};

const HOLDER: usize = 0;
const STANDBY: usize = 1;
/// The time in which a standby starts, or learns of a change at the holder.
const NOTICE_TIME: Duration = Duration::from_secs(4);
/// The time in which a process that has taken over would begin to evict.
const EVICTION_TIME: Duration = Duration::from_secs(8);
const KEYS: usize = 40;
const VALUE_BYTES: usize = 2_000;
const OLD_PASSWORD: &str = "leaked";
const NEW_PASSWORD: &str = "fresh";

/// A change of the scenario's settings to those of one process.
pub(crate) type Adjustment = Arc<dyn Fn(&mut Config) + Send + Sync>;

/// The way in which the standby's settings differ from the holder's.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Difference {
    /// Both evict, but the standby's `maxmemory` is below the size of the data.
    LowerLimit,
    /// Only the standby has a limit, which is below the size of the data.
    OwnLimit,
    NoArchive,
    OtherName,
    OwnPassword,
    /// Both begin with the same password, and only the holder's file is changed.
    OutdatedPassword,
}

fn evict_above(config: &mut Config, bytes: usize) {
    config.dataset_bytes_max = bytes;
    config.eviction_policy = "allkeys-lru".parse::<EvictionPolicy>().expect("a policy");
    config.stated.extend(["maxmemory", "maxmemory-policy"]);
}

impl Difference {
    fn draw(has_archive: bool) -> Self {
        let mut all = vec![
            Self::LowerLimit,
            Self::OwnLimit,
            Self::OtherName,
            Self::OwnPassword,
            Self::OutdatedPassword,
        ];
        if has_archive {
            all.extend([Self::NoArchive; 2]);
        }
        pick(&all)
    }

    fn apply_to_holder(self, config: &mut Config, password: &Secret) {
        match self {
            Self::LowerLimit => evict_above(config, 1 << 30),
            Self::OutdatedPassword => config.password = Some(password.clone()),
            _ => {}
        }
    }

    fn apply_to_standby(self, config: &mut Config) {
        match self {
            Self::LowerLimit | Self::OwnLimit => evict_above(config, KEYS * VALUE_BYTES / 4),
            Self::NoArchive => config.archive = None,
            Self::OtherName => "staging".clone_into(&mut config.cluster_id),
            Self::OwnPassword => config.password = Some(Secret::new(NEW_PASSWORD)),
            Self::OutdatedPassword => config.password = Some(Secret::new(OLD_PASSWORD)),
        }
    }
}

/// Plays the scene. `program` returns what a machine runs with such settings.
pub(crate) async fn stand_by(
    run: &Arc<Run>,
    program: impl Fn(usize, Adjustment) -> Program,
) -> Result<(), String> {
    let difference = Difference::draw(run.scenario.has_archive);
    note!("FAULT a standby with other settings: {difference:?}");
    let report = |what: &str| {
        run.report(
            Violation::Settings,
            format!("a standby with {difference:?} {what}, at {:.4?}", clock::now()),
        );
    };
    let keys = Vec::from_iter((0..KEYS).map(|nth| format!("kept{nth}")));
    for key in &keys {
        insist(run, HOLDER, &format!("SET {key} {}", "v".repeat(VALUE_BYTES))).await?;
    }
    let password = Secret::new(OLD_PASSWORD);
    let shared = password.clone();
    let holder = program(HOLDER, Arc::new(move |config| difference.apply_to_holder(config, &shared)));
    (0..run.scenario.frontends).for_each(|machine| run.act(machine, Action::SwitchOff));
    run.act(HOLDER, Action::Install(holder));
    run.act(HOLDER, Action::Start);
    insist(run, HOLDER, "SET probe 0").await?;

    let standby = program(STANDBY, Arc::new(move |config| difference.apply_to_standby(config)));
    run.act(STANDBY, Action::Install(standby));
    run.act(STANDBY, Action::AllowFailure);
    run.act(STANDBY, Action::Start);
    sleep(NOTICE_TIME).await;
    if difference == Difference::OutdatedPassword {
        password.replace(NEW_PASSWORD);
        let is_replaced =
            || async { accepts(run, HOLDER, NEW_PASSWORD).await.ok_or("the password stays".to_owned()) };
        retry(Instant::now() + RECOVERY_TIME, is_replaced).await?;
        sleep(NOTICE_TIME).await;
    }
    if matches!(difference, Difference::OtherName | Difference::OwnPassword) {
        let read = timeout(NOTICE_TIME, call_once(run.clone(), STANDBY, "GET probe".to_owned())).await;
        if read.is_ok_and(|reply| reply.is("0")) {
            report("has served a client that it should not know");
        }
    }

    let is_ready =
        matches!(timeout(NOTICE_TIME, http::request(STANDBY, "GET", "/readyz")).await, Ok(Some((200, _))));
    sleep(millis(1.0, 1_000.0)).await;
    run.act(HOLDER, pick(&[Action::SwitchOff, Action::Terminate]));
    sleep(EVICTION_TIME).await;
    if is_ready && insist(run, STANDBY, "GET probe").await.is_err() {
        report("was ready, and has not taken over");
    }
    if difference == Difference::OutdatedPassword && accepts(run, STANDBY, OLD_PASSWORD).await {
        report("has brought a replaced password back");
    }

    run.act(STANDBY, Action::SwitchOff);
    run.act(HOLDER, Action::Start);
    let left = insist(run, HOLDER, &format!("EXISTS {}", keys.join(" "))).await?;
    if !left.is(&KEYS.to_string()) {
        report(&format!("has left {left:?} of {KEYS} keys"));
    }
    Ok(())
}

async fn accepts(run: &Arc<Run>, machine: usize, password: &str) -> bool {
    let login = call_once(run.clone(), machine, format!("AUTH {password}"));
    timeout(PROBE_TIMEOUT, login).await.is_ok_and(|reply| reply.is("OK"))
}

/// Repeats a command until it succeeds, and logs in with either password if that is demanded.
async fn insist(run: &Arc<Run>, machine: usize, command: &str) -> Result<Reply, String> {
    let failure = |reply: &Reply| format!("{} gave {reply:?} to `{command:.40}`", run.scenario.name(machine));
    retry(Instant::now() + RECOVERY_TIME, || async {
        let connection = Connection::open(run, machine).await;
        let mut connection =
            connection.ok_or_else(|| format!("{} takes no client", run.scenario.name(machine)))?;
        // A long command would end the connection before the login.
        for password in [NEW_PASSWORD, OLD_PASSWORD] {
            if connection.call("EXISTS probe").await.is_error("NOAUTH") {
                connection.call(&format!("AUTH {password}")).await;
            }
        }
        let reply = connection.call(command).await;
        if reply.numbers().is_some() { Ok(reply) } else { Err(failure(&reply)) }
    })
    .await
}
