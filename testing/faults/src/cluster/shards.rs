//! Where the shards of the cluster are, and changes of their number.

use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_harness::http;
use tercet_harness::layout::{Frontend, Layout};
use tercet_harness::status::Status;
use tercet_harness::up::Up;
use tercet_harness::wait::until;
use tokio::time::Instant;

use super::{Cluster, POLL};

/// The time limit for taking a shard over. It is far above the goal, since the clients' stalls measure the actual time.
const TAKE_OVER_DEADLINE: Duration = Duration::from_secs(20);
/// The time limit of one request for the status, which may have been forwarded to a leader that hangs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Waits until every frontend has its share.
    pub(crate) async fn even_layout(&self) -> anyhow::Result<Layout> {
        self.up.even_layout(self.shards, self.frontends.len()).await
    }

    /// Waits until all slots are served, and none of them by `victim`. See [`served_without`].
    pub(crate) async fn served_without(&self, victim: Option<&Frontend>) -> anyhow::Result<Layout> {
        served_without(&self.up, victim, TAKE_OVER_DEADLINE).await
    }

    /// Waits until `loner` serves all slots, or the others do.
    pub(crate) async fn served_by_either_side(&self, loner: &Frontend) -> anyhow::Result<()> {
        let has_all = |layout: &Layout| {
            layout.shards().is_some_and(|shards| shards.iter().all(|(_, it)| it.name == loner.name))
        };
        tokio::select! {
            Ok(_) = wait_for_layout(&self.up, |name| name == loner.name, TAKE_OVER_DEADLINE, has_all) => Ok(()),
            served = self.served_without(Some(loner)) => served.map(drop),
        }
    }

    /// Runs `tercet shards`, which returns once the new shards are served. Returns how long that took.
    pub(crate) async fn reshard(&mut self, count: usize) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        self.up.tercet(&["shards", &count.to_string()]).await?;
        let took = begun.elapsed();
        self.reshardings.push(took);
        Ok(took)
    }

    /// Orders a change to `count` shards, and returns as soon as it has begun.
    pub(crate) async fn begin_resharding(&self, count: usize) -> anyhow::Result<()> {
        let url = format!("http://{}/admin/shards?count={count}", self.up.rest());
        let answer = http::builder().timeout(TAKE_OVER_DEADLINE).build()?.post(url).send().await?;
        ensure!(answer.status().is_success(), "{count} shards were refused: {}", answer.text().await?);
        Ok(())
    }

    /// Returns to the first number of shards. That is refused while an interrupted change goes on.
    pub(crate) async fn restore_shards(&self) -> anyhow::Result<()> {
        until(TAKE_OVER_DEADLINE, POLL, async || self.begin_resharding(self.shards).await).await?;
        self.even_layout().await.map(drop)
    }
}

/// Waits until all slots are served, and none of them by `victim`.
pub(crate) async fn served_without(
    up: &Up,
    victim: Option<&Frontend>,
    timeout: Duration,
) -> anyhow::Result<Layout> {
    let is_spared = |it: &Frontend| victim.is_none_or(|victim| victim.incarnation != it.incarnation);
    let is_served =
        |layout: &Layout| layout.shards().is_some_and(|shards| shards.iter().all(|(_, it)| is_spared(it)));
    let may_ask = |name: &str| victim.is_none_or(|victim| victim.name != name);
    wait_for_layout(up, may_ask, timeout, is_served).await.context("a shard was not taken over")
}

async fn wait_for_layout(
    up: &Up,
    may_ask: impl Fn(&str) -> bool,
    timeout: Duration,
    is_wanted: impl Fn(&Layout) -> bool,
) -> anyhow::Result<Layout> {
    let asked = up.parts().await?.into_iter().find(|part| part.kind == "frontend" && may_ask(&part.id));
    let url = format!("{}/admin/status", asked.context("no frontend to ask")?.address);
    let client = http::builder().timeout(STATUS_TIMEOUT).build()?;
    until(timeout, POLL, async || {
        let status: Status = client.get(&url).send().await?.error_for_status()?.json().await?;
        ensure!(is_wanted(&status.frontends), "{}", status.frontends);
        Ok(status.frontends)
    })
    .await
}
