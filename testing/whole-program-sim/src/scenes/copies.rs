//! The scene in which a dump or a physical clone of every database is served beside the original.
//!
//! The [world](crate::world) checks after each of the copy's steps that it has changed neither the archive nor
//! `snapshot-dir`, and the original's archive must go on afterwards. The copy's writes must not reach the original. A copy
//! in another home must also get an identity of its own.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tercet_common::home::{Address, Home};
use tercet_config::Config;
use tokio::time::{Instant, sleep, timeout};

use self::Method::{Branch, DumpBeside, DumpElsewhere, MachineClone};
use crate::clients::connection::{call_from, call_once};
use crate::clients::probes::{await_service, write_at};
use crate::clients::recovery::{RECOVERY_TIME, retry};
use crate::clients::{archive, http};
use crate::os::clock;
use crate::os::random::{millis, pick};
use crate::run::{Run, Violation};
use crate::trace::note;
use crate::world::{Action, Program};

/// How long the copy's users wait for a command.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);

/// A way of copying a database.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Method {
    /// A dump is loaded into another database of the same system.
    DumpBeside,
    /// A dump is loaded into another system, which happens to give out the same OIDs.
    DumpElsewhere,
    /// The server's files are copied, as by a snapshot or a branch, and served at another address.
    Branch,
    /// The server is cloned with its machine, so the copy has the same home and the same address.
    MachineClone,
}

impl Method {
    pub(crate) fn home_of_copy(self, home: Home) -> Home {
        let reloaded = Home { first_transaction: home.first_transaction + 1, ..home };
        match self {
            DumpBeside => Home { database: home.database + 1, table: home.table + 1, ..reloaded },
            DumpElsewhere => Home { system: home.system.map(|system| !system), ..reloaded },
            Branch => Home { address: Address { url: 1, port: 1, ..home.address }, ..home },
            MachineClone => home,
        }
    }
}

/// What the copy's settings say about the original's archive and `snapshot-dir`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Places {
    Same,
    /// Both are left out, so the copy may refuse to start.
    LeftOut,
    /// The archive is switched off, and `snapshot-dir` is left out.
    ArchiveOff,
}

impl Places {
    pub(crate) fn apply(self, config: &mut Config) {
        if self != Self::Same {
            config.archive = None;
            config.snapshot_dir = None;
        }
        if self == Self::ArchiveOff {
            config.stated.insert("archive");
        }
    }
}

/// Plays the scene. `original` is the machine of a process that serves. `copy` copies the databases, and returns the
/// programs that serve them, each with its machine.
pub(crate) async fn serve(
    run: &Arc<Run>,
    original: usize,
    copy: impl FnOnce(Method, Places) -> Vec<(usize, Program)>,
) -> Result<(), String> {
    use_places(run, original).await?;
    let identity = retry(Instant::now() + RECOVERY_TIME, || identity_at(original)).await?;
    let method = pick(&[DumpBeside, DumpElsewhere, Branch, MachineClone, MachineClone]);
    let places = pick(&[Places::Same, Places::Same, Places::LeftOut, Places::ArchiveOff]);
    let programs = copy(method, places);
    note!("FAULT a copy is made by {method:?}, and served with the places {places:?}");
    sleep(millis(1.0, 4_000.0)).await;
    for (machine, program) in programs {
        run.act(machine, Action::Install(program));
        run.act(machine, Action::Start);
    }
    let report = |what: &str| {
        run.report(Violation::Copy, format!("a copy by {method:?} {what}, at {:.4?}", clock::now()));
    };
    let frontends = run.scenario.copy_frontends();
    let patience = if places == Places::LeftOut { COPY_TIMEOUT } else { RECOVERY_TIME };
    match timeout(patience, write_at(run, frontends.start)).await {
        Ok(value) => {
            if call_from(run.clone(), original, "GET probe".to_owned()).await.is(&value) {
                report("has passed a write on to the original");
            }
            if method != MachineClone && identity_at(frontends.start).await == Ok(identity) {
                report("has the original's identity");
            }
            use_copy(run).await;
        }
        Err(_) if places == Places::LeftOut => {}
        Err(_) => report("takes no write"),
    }
    // A process that stops in order uploads the rest of its log.
    frontends.clone().for_each(|machine| run.act(machine, Action::Terminate));
    sleep(Duration::from_secs(1)).await;
    note!("the copy is switched off");
    frontends.chain(run.scenario.copy_workers()).for_each(|machine| run.act(machine, Action::SwitchOff));
    if let Err(why) = use_places(run, original).await {
        run.report(Violation::Copy, format!("after a copy was served, {why}"));
    }
    Ok(())
}

/// Does at each of the copy's frontends what the users of a staging system would.
async fn use_copy(run: &Arc<Run>) {
    for frontend in run.scenario.copy_frontends() {
        for command in ["FLUSHALL", "SET fixture 1", "SAVE"] {
            _ = timeout(COPY_TIMEOUT, call_from(run.clone(), frontend, command.to_owned())).await;
        }
    }
    // The clone of a machine waits for 8 s before it decides.
    sleep(millis(2_000.0, 16_000.0)).await;
}

/// Makes a write, and waits until the archive has it. Saves a snapshot too, if there is a `snapshot-dir`.
async fn use_places(run: &Arc<Run>, machine: usize) -> Result<(), String> {
    await_service(run, machine).await?;
    let (written_at, deadline) = (clock::now(), Instant::now() + RECOVERY_TIME);
    retry(deadline, || archive::has_caught_up(run, written_at)).await?;
    if !run.scenario.has_snapshot_dir() {
        return Ok(());
    }
    retry(deadline, || async {
        let reply = call_once(run.clone(), machine, "SAVE".to_owned()).await;
        reply.is("OK").ok_or_else(|| format!("{} gave {reply:?} to SAVE", run.scenario.name(machine)))
    })
    .await
}

/// Returns the identity under which followers know the store of this process.
async fn identity_at(machine: usize) -> Result<String, String> {
    let (_, body) = http::request(machine, "GET", "/admin/status").await.ok_or("there is no status")?;
    let status: Value = serde_json::from_str(&body).map_err(|error| error.to_string())?;
    status["identity"].as_str().map(str::to_owned).ok_or_else(|| "the status has no identity".to_owned())
}
