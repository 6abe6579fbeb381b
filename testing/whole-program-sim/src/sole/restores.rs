//! The scenes in which the database goes back to an earlier state, and loses acknowledged writes. A change feed that
//! resumes afterwards must end with the keys that exist, and the status must show the loss if any process has seen it.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Stage;
use crate::clients::feed::Consumer;
use crate::clients::health;
use crate::clients::probes::await_service;
use crate::clients::recovery::retry;
use crate::os::clock;
use crate::os::random::{chance, millis};
use crate::run::Violation;
use crate::world::Action;

/// The time within which a loss that one process has found shows in the status of all.
const STATUS_LAG: Duration = Duration::from_secs(10);

impl Stage {
    /// Rolls the database back under the running processes.
    pub(super) async fn roll_back_under_processes(&self, holder: usize) -> Result<(), String> {
        let mut consumer = Consumer::new(&self.run);
        self.write_key(holder, &consumer.new_key()).await?;
        let (tell, told) = oneshot::channel();
        let rolled_back = self.roll_back(async {
            _ = tell.send(self.write_in_vain(holder, &mut consumer).await);
        });
        let stranded = async {
            let (holder, old) = told.await.expect("the rollback tells")?;
            if chance(0.5) {
                self.strand(holder, old, async {}).await;
            }
            Ok::<_, String>(())
        };
        tokio::join!(rolled_back, stranded).1?;
        let holder = self.resume_feed(&mut consumer).await?;
        self.expect_loss().await;
        if chance(0.3) {
            self.hand_over(holder).await;
            self.settle().await?;
            self.expect_loss().await;
        }
        Ok(())
    }

    /// Restores the database while no process runs, so that none can tell the next one how far it had come.
    pub(super) async fn restore_without_processes(&self, holder: usize) -> Result<(), String> {
        let mut consumer = Consumer::new(&self.run);
        self.write_key(holder, &consumer.new_key()).await?;
        let mut written = Ok(());
        self.roll_back(async {
            written = self.write_in_vain(holder, &mut consumer).await.map(drop);
            self.processes().for_each(|machine| self.run.act(machine, Action::SwitchOff));
            sleep(millis(50.0, 1_000.0)).await;
        })
        .await;
        self.processes().for_each(|machine| self.run.act(machine, Action::Start));
        written?;
        self.resume_feed(&mut consumer).await.map(drop)
    }

    /// Makes the writes that are about to be lost, and lets `consumer` hear of them. Returns the process that then holds
    /// the lock, and its last probing write.
    async fn write_in_vain(
        &self,
        mut holder: usize,
        consumer: &mut Consumer,
    ) -> Result<(usize, String), String> {
        sleep(millis(10.0, 3_000.0)).await;
        // A takeover raises the ring's epoch, so the first life after the rollback repeats an epoch that feeds have seen.
        if chance(0.6) {
            self.hand_over(holder).await;
            holder = self.settle().await?;
        }
        self.write_key(holder, &consumer.new_key()).await?;
        consumer.catch_up().await;
        Ok((holder, await_service(&self.run, holder).await?))
    }

    /// Waits for service after a rollback, and checks the feed. Returns the process that holds the lock.
    async fn resume_feed(&self, consumer: &mut Consumer) -> Result<usize, String> {
        let holder = self.settle().await?;
        self.write_key(holder, &consumer.new_key()).await?;
        // Meanwhile the journal may grow past the position that the feed had reached.
        sleep(millis(1.0, 4_000.0)).await;
        consumer.catch_up().await;
        Ok(holder)
    }

    async fn expect_loss(&self) {
        let deadline = Instant::now() + STATUS_LAG;
        for machine in self.processes() {
            let is_shown = || async { shows_loss(machine).await.ok_or_else(String::new) };
            if retry(deadline, is_shown).await.is_err() {
                let text = format!(
                    "writes were lost, and {} shows no loss at {:.4?}",
                    self.name(machine),
                    clock::now()
                );
                return self.run.report(Violation::Loss, text);
            }
        }
    }
}

pub(super) async fn shows_loss(machine: usize) -> bool {
    let status = health::status(machine).await;
    status.is_some_and(|status| status.conditions.iter().any(|it| it.name == "WritesLost"))
}
