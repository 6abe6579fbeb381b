//! The scene in which a dump or a physical clone of the database is served beside the original.
//!
//! The copy may serve or refuse. The [world](crate::world) checks after each of its steps that it has changed neither the
//! archive nor `snapshot-dir`, and the original's archive must go on afterwards. A copy in another home must also get
//! an identity of its own.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tercet_config::Config;
use tokio::time::{Instant, sleep, timeout};

use super::database::Method::{Branch, DumpBeside, DumpElsewhere, MachineClone};
use super::{Server, Stage};
use crate::clients::connection::call_once;
use crate::clients::recovery::{RECOVERY_TIME, retry};
use crate::clients::{archive, http};
use crate::os::clock;
use crate::os::random::{millis, pick};
use crate::run::Violation;
use crate::trace::note;
use crate::world::{Action, Program};

/// How long the copy's users wait for it to take a write, and for each further command.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);

/// What the copy's settings say about the original's archive and `snapshot-dir`.
#[derive(Clone, Copy, Debug)]
enum Places {
    Same,
    LeftOut,
    /// The archive is switched off, and `snapshot-dir` is left out.
    ArchiveOff,
}

impl Places {
    fn apply(self, config: &mut Config) {
        if !matches!(self, Self::Same) {
            config.archive = None;
            config.snapshot_dir = None;
        }
        if matches!(self, Self::ArchiveOff) {
            config.stated.insert("archive");
        }
    }
}

impl Stage {
    pub(super) async fn serve_copy(&self, holder: usize) -> Result<(), String> {
        let run = &self.run;
        self.use_places(holder).await?;
        let (process, server) = run.scenario.copy_machines().expect("`tercet serve` has them");
        let identity = retry(Instant::now() + RECOVERY_TIME, || identity_at(holder)).await?;
        let method = pick(&[DumpBeside, DumpElsewhere, Branch, MachineClone, MachineClone]);
        let database = Arc::new(self.database.copy(method, server, &format!("copy{}", run.unique())));
        let places = pick(&[Places::Same, Places::Same, Places::LeftOut, Places::ArchiveOff]);
        note!("FAULT a copy of the database is made by {method:?}, and served with the places {places:?}");
        sleep(millis(1.0, 4_000.0)).await;
        let copy = Server::new(run, &database, process).with(move |config| places.apply(config)).refusable();
        for (machine, program) in [(server, Program::Database(database)), (process, Program::Serve(copy))] {
            run.act(machine, Action::Install(program));
            run.act(machine, Action::Start);
        }
        if timeout(COPY_TIMEOUT, self.write_at(process)).await.is_ok() {
            if method != MachineClone && identity_at(process).await == Ok(identity) {
                run.report(Violation::Copy, format!("a copy by {method:?} has the original's identity"));
            }
            for command in ["FLUSHALL", "SET fixture 1", "SAVE"] {
                _ = timeout(COPY_TIMEOUT, call_once(run.clone(), process, command.to_owned())).await;
            }
            // The clone of a machine waits for 8 s before it decides.
            sleep(millis(2_000.0, 16_000.0)).await;
        }
        // A process that stops in order uploads the rest of its log.
        run.act(process, Action::Terminate);
        sleep(Duration::from_secs(1)).await;
        note!("the copy is switched off");
        run.act(process, Action::SwitchOff);
        run.act(server, Action::SwitchOff);
        if let Err(why) = self.use_places(holder).await {
            run.report(Violation::Copy, format!("after a copy was served, {why}"));
        }
        Ok(())
    }

    /// Makes a write, and waits until the archive has it and a snapshot is saved.
    async fn use_places(&self, holder: usize) -> Result<(), String> {
        self.await_service(holder).await?;
        let (written_at, deadline) = (clock::now(), Instant::now() + RECOVERY_TIME);
        retry(deadline, || archive::has_caught_up(&self.run, written_at)).await?;
        retry(deadline, || async {
            let reply = call_once(self.run.clone(), holder, "SAVE".to_owned()).await;
            reply.is("OK").ok_or_else(|| format!("{} gave {reply:?} to SAVE", self.name(holder)))
        })
        .await
    }
}

/// Returns the identity under which followers know the store of this process.
async fn identity_at(machine: usize) -> Result<String, String> {
    let (_, body) = http::request(machine, "GET", "/admin/status").await.ok_or("there is no status")?;
    let status: Value = serde_json::from_str(&body).map_err(|error| error.to_string())?;
    status["identity"].as_str().map(str::to_owned).ok_or_else(|| "the status has no identity".to_owned())
}
