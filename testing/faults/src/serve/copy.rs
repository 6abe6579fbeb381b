//! Serves a dump of the database beside the original, which has an archive and a `snapshot-dir`.

use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_harness::wait::until;
use tokio::time::sleep;

use super::deployment::{DEADLINE, POLL};
use super::{READY_TIMEOUT, Trial};
use crate::violation::Class;

/// The time in which a process uploads a write to its archive.
const UPLOAD_TIME: Duration = Duration::from_secs(5);

impl Trial<'_> {
    /// Checks that the copy writes to neither place of the original, and that the original's archive goes on.
    pub(super) async fn serve_copy(&mut self, holder: usize, hold: Duration) -> anyhow::Result<()> {
        let round = self.report.rounds;
        let (before, fixture, after) =
            (format!("before:{round}"), format!("fixture:{round}"), format!("after:{round}"));
        let (deployment, original) = (&self.deployment, &self.deployment.processes[holder]);
        // An original whose clients are quiet does least to keep its archive.
        let quiet = self.load.pause().await;
        original.insist::<()>(&["SET", &before, "1"]).await?;
        original.insist::<()>(&["SAVE"]).await?;
        self.await_archived(&before).await?;
        sleep(UPLOAD_TIME).await;
        let snapshot_file = deployment.snapshot_dir().join("dump.rdb");
        let snapshot = std::fs::read(&snapshot_file)?;

        deployment.dump().await?;
        let options =
            if round.is_multiple_of(2) { deployment.places() } else { vec!["--archive=off".to_owned()] };
        let mut copy = deployment.start_copy(&options).await?;
        if copy.becomes_ready(READY_TIMEOUT).await {
            copy.insist::<()>(&["FLUSHALL"]).await?;
            copy.insist::<()>(&["SET", &fixture, "1"]).await?;
            let saved = copy.call::<()>(&["SAVE"]).await;
            self.say(&format!("the copy serves, and its SAVE gives {saved:?}"));
            sleep(UPLOAD_TIME + hold).await;
        }
        copy.guest.kill().await;
        drop(quiet);

        let checked = async {
            ensure!(
                std::fs::read(&snapshot_file)? == snapshot,
                "the copy has replaced the original's snapshot"
            );
            ensure!(!self.is_archived(&fixture).await?, "the original's archive has a write of the copy");
            original.insist::<()>(&["SET", &after, "1"]).await?;
            self.await_archived(&after).await
        };
        let checked = checked.await;
        self.judge(Class::Wrong, checked);
        Ok(())
    }

    async fn is_archived(&self, key: &str) -> anyhow::Result<bool> {
        let archive = self.deployment.archive().display().to_string();
        let history = self.deployment.binary.call(&["archive", "history", &archive, key]).await?;
        Ok(history.split_whitespace().any(|word| word == "set,"))
    }

    async fn await_archived(&self, key: &str) -> anyhow::Result<()> {
        until(DEADLINE, POLL * 10, async || {
            self.is_archived(key).await?.then_some(()).context("the original's write is not in its archive")
        })
        .await
    }
}
