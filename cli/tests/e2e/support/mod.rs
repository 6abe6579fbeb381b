//! Test support: a cluster, clients, and a load that records its results.

pub(crate) mod cluster;
pub(crate) mod http;
pub(crate) mod load;
pub(crate) mod resp;
pub(crate) mod shared;

use std::fmt::Display;
use std::time::Duration;

use anyhow::Context;
pub(crate) use cluster::{Cluster, tercet};
pub(crate) use shared::{alone, shared, turn};
pub(crate) use tercet_harness::processes;
use tercet_harness::wait::until;

/// The time limit that ends a test which hangs. Nothing is asserted about how long anything takes.
pub(crate) const DEADLINE: Duration = Duration::from_mins(1);
/// The poll interval when waiting for a condition.
pub(crate) const POLL: Duration = Duration::from_millis(20);

/// Polls until `ask` returns a value, and panics with `what` at the deadline. All waiting in tests
/// goes through here.
pub(crate) async fn eventually<T>(what: &str, ask: impl AsyncFnMut() -> Option<T>) -> T {
    within(DEADLINE, POLL, || what, ask).await
}

/// Like [`eventually`], with a given deadline and poll interval.
pub(crate) async fn within<T, W: Display>(
    deadline: Duration,
    poll: Duration,
    what: impl Fn() -> W,
    mut ask: impl AsyncFnMut() -> Option<T>,
) -> T {
    let answer = until(deadline, poll, async || ask().await.context("not yet")).await;
    answer.unwrap_or_else(|error| panic!("{error}: {}", what()))
}

/// Awaits `future`, and panics at the deadline.
pub(crate) async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, future).await {
        Ok(answer) => answer,
        Err(_) => panic!("waited {DEADLINE:?} in vain: {what}"),
    }
}
