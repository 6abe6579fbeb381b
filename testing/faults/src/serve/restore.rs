//! Restores a dump into the database that is being served.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use tercet_harness::client::socket;
use tercet_harness::feed::Mirror;
use tercet_harness::wait::until;
use tokio::time::{sleep, timeout};

use super::Trial;
use super::deployment::{DEADLINE, POLL};
use super::process::Process;
use crate::violation::Class;

/// How long one connection of the change feed waits for a checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(20);

impl Trial<'_> {
    /// Checks that the dump's state is served afterwards, and that a change feed which resumes learns of that.
    pub(super) async fn restore_dump(&mut self, holder: usize, hold: Duration) -> anyhow::Result<()> {
        let round = self.report.rounds;
        let mut mirror = Mirror::new(format!("fed{round}-"));
        let [kept, lost, later] = ["kept", "lost", "later"].map(|name| format!("{}{name}", mirror.prefix));
        self.deployment.processes[holder].insist::<()>(&["SET", &kept, "1"]).await?;
        self.deployment.dump().await?;
        // A takeover raises the ring's epoch, so the first life after the restore repeats an epoch that the feed has seen.
        self.restart(holder).await?;
        let holder = self.deployment.whole().await?;
        sleep(hold).await;
        let process = &self.deployment.processes[holder];
        process.insist::<()>(&["SET", &lost, "1"]).await?;
        follow(&mut mirror, process, [&kept, &lost]).await?;

        self.deployment.restore().await?;
        // The processes may need a moment to notice that their tables were replaced.
        let is_restored = async || {
            ensure!(
                !process.call::<bool>(&["EXISTS", &lost]).await?,
                "a write from after the dump is still served"
            );
            Ok(())
        };
        until(DEADLINE, POLL, is_restored).await?;
        process.insist::<()>(&["SET", &later, "1"]).await?;
        let followed = follow(&mut mirror, process, [&kept, &later]).await;
        self.judge(Class::Wrong, followed);
        Ok(())
    }
}

/// Resumes the feed at `process` until it has given exactly the `expected` keys.
async fn follow(mirror: &mut Mirror, process: &Process, expected: [&String; 2]) -> anyhow::Result<()> {
    let expected = BTreeSet::from(expected.map(String::clone));
    until(DEADLINE, POLL, async || {
        timeout(CHECKPOINT_TIMEOUT, mirror.read_to_checkpoint(socket(process.rest).await?, process.rest))
            .await??;
        ensure!(
            mirror.keys == expected,
            "the change feed gives {:?}, but there are {expected:?}",
            mirror.keys
        );
        Ok(())
    })
    .await
}
