//! Writes of the key `probe`, which show whether a process serves.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::connection::call_from;
use super::recovery::RECOVERY_TIME;
use crate::os::clock;
use crate::run::Run;

/// How long one probing write is waited for, and the pause before the next.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Repeats a write at this process until one is acknowledged, and returns its unique value.
pub(crate) async fn write_at(run: &Arc<Run>, machine: usize) -> String {
    loop {
        let value = run.unique().to_string();
        let probe = call_from(run.clone(), machine, format!("SET probe {value}"));
        if timeout(PROBE_TIMEOUT, probe).await.is_ok_and(|reply| reply.is("OK")) {
            return value;
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Like [`write_at`], but fails after [`RECOVERY_TIME`].
pub(crate) async fn await_service(run: &Arc<Run>, machine: usize) -> Result<String, String> {
    let served = timeout(RECOVERY_TIME, write_at(run, machine)).await;
    served.map_err(|_| format!("{} still takes no write at {:.4?}", run.scenario.name(machine), clock::now()))
}
