//! Restarts the standby with other settings than the holder has, and kills the holder.

use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::sleep;

use super::{READY_TIMEOUT, Trial};
use crate::violation::Class;

/// The time in which a process that has taken over would begin to evict.
const EVICTION_TIME: Duration = Duration::from_secs(5);

/// The way in which the standby's settings differ from the holder's.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Difference {
    LowLimit,
    NoArchive,
    OtherName,
}

impl Trial<'_> {
    /// Checks for each difference that a standby which is ready takes over, and that no key is lost by it.
    pub(super) async fn stand_by_with_other_settings(&mut self, hold: Duration) -> anyhow::Result<()> {
        for difference in [Difference::LowLimit, Difference::NoArchive, Difference::OtherName] {
            let holder = self.deployment.whole().await?;
            let standby = 1 - holder;
            let canary = format!("canary:{}:{difference:?}", self.report.rounds);
            self.deployment.processes[holder].insist::<()>(&["SET", &canary, "1"]).await?;
            let usual = self.deployment.places();
            let with = |options: &[&str]| {
                Vec::from_iter(usual.iter().cloned().chain(options.iter().map(|it| (*it).to_owned())))
            };
            let options = match difference {
                Difference::LowLimit => with(&["--maxmemory=1", "--maxmemory-policy=allkeys-lru"]),
                Difference::NoArchive => Vec::new(),
                Difference::OtherName => with(&["--cluster-id=staging"]),
            };
            self.deployment.processes[standby].restart_with(&options).await?;
            let is_ready = self.deployment.processes[standby].becomes_ready(READY_TIMEOUT).await;
            self.say(&format!("the standby with {difference:?} is ready: {is_ready}"));
            self.deployment.processes[holder].guest.kill().await;
            let served = async {
                ensure!(
                    !is_ready || difference != Difference::OtherName,
                    "it has served another store's clients"
                );
                if is_ready {
                    self.deployment.taken_over(holder).await.context("it was ready")?;
                }
                Ok(())
            };
            let served = served.await.with_context(|| format!("a standby with {difference:?}"));
            self.judge(Class::Wrong, served);
            sleep(EVICTION_TIME + hold).await;

            self.deployment.processes[standby].restart_with(&usual).await?;
            self.restart(holder).await?;
            let is_kept: bool = self.deployment.processes[holder].insist(&["EXISTS", &canary]).await?;
            let kept = is_kept
                .then_some(())
                .with_context(|| format!("a standby with {difference:?} has deleted keys"));
            self.judge(Class::Lost, kept);
        }
        Ok(())
    }
}
