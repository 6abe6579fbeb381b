//! Whether the conditions tell the truth: one names each fault that lasts, and none stays afterwards.

use std::time::Duration;

use anyhow::ensure;
use tercet_harness::wait::until;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::load::Load;

const POLL: Duration = Duration::from_millis(500);
const FAILING_MAX: Duration = Duration::from_secs(10);
/// How long to wait for a health condition. It allows for an open snapshot, which is reported only after a minute.
const DEADLINE: Duration = Duration::from_secs(150);
/// The health conditions that may remain after a fault has ended, or be true of the machine that runs the test.
const LASTING: [&str; 3] = ["DamageFound", "DiskFilling", "SlowCommits"];

/// Lets a fault last for `length`, and until its condition shows. Fails if that does not come, or if clients fail
/// for long while there is none.
pub(crate) async fn hold(
    fault: &dyn Fault,
    length: Duration,
    cluster: &Cluster,
    load: &Load,
) -> anyhow::Result<()> {
    let end = Instant::now() + length;
    if let Some((name, part)) = fault.condition() {
        let is_named = async || {
            let told = timeout(FAILING_MAX, cluster.up.status()).await??.conditions;
            ensure!(
                told.iter().any(|it| it.name == name && it.part == part),
                "no {name} of {part} in {told:?}"
            );
            Ok(())
        };
        until(DEADLINE, POLL, is_named).await?;
    }
    let watch = async {
        loop {
            // A frontend that does not answer is noticed by whoever asks it.
            if !matches!(timeout(FAILING_MAX, load.wait_until_served()).await, Ok(Ok(())))
                && let Ok(status) = cluster.up.status().await
            {
                let is_named =
                    status.conditions.iter().any(|it| it.part != "cluster" && !LASTING.contains(&&*it.name));
                ensure!(is_named, "clients fail, and the status says {:?}", status.conditions);
            }
            sleep(POLL).await;
        }
    };
    timeout_at(end, watch).await.unwrap_or(Ok(()))
}

pub(crate) async fn wait_until_calm(cluster: &Cluster) -> anyhow::Result<()> {
    let is_calm = async || {
        let mut told = cluster.up.status().await?.conditions;
        told.retain(|it| !LASTING.contains(&&*it.name));
        ensure!(told.is_empty(), "the faults have ended, but the status says {told:?}");
        Ok(())
    };
    until(DEADLINE, POLL, is_calm).await
}
