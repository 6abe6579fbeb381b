//! Waiting for a state that no event announces.

use std::time::{Duration, Instant};

use anyhow::Context;

/// Repeats `attempt` until it succeeds, with a `pause` in between. After `timeout`, returns its last error.
pub async fn until<T>(
    timeout: Duration,
    pause: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match attempt().await {
            Err(_) if begun.elapsed() < timeout => tokio::time::sleep(pause).await,
            outcome => return outcome.with_context(|| format!("waited {timeout:?} in vain")),
        }
    }
}
