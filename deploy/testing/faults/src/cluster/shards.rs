//! Where the shards of the cluster are, and changes of their number.

use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_harness::http;
use tercet_harness::layout::{Frontend, Layout};
use tokio::time::Instant;

use super::status::Status;
use super::{Cluster, POLL};

/// Far above the goal. The stalls of the clients show what it takes.
const TAKE_OVER_DEADLINE: Duration = Duration::from_secs(20);
/// A frontend that keeps failing gets no shard for about a minute.
const SHARE_DEADLINE: Duration = Duration::from_secs(90);
/// A request for the status may have been forwarded to a leader that hangs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    pub(super) fn is_even(&self, layout: &Layout) -> bool {
        layout.is_even(self.shards, self.frontends.len())
    }

    /// Waits until every frontend has its share.
    pub(crate) async fn even_layout(&self) -> anyhow::Result<Layout> {
        let even = self.wait_for_layout(|_| true, SHARE_DEADLINE, |layout| self.is_even(layout));
        even.await.context("not every frontend has got its share")
    }

    /// Waits until all slots are served, and none of them by `victim`.
    pub(crate) async fn served_without(&self, victim: Option<&Frontend>) -> anyhow::Result<Layout> {
        let is_spared = |it: &Frontend| victim.is_none_or(|victim| victim.incarnation != it.incarnation);
        let is_served = |layout: &Layout| {
            layout.shards().is_some_and(|shards| shards.iter().all(|(_, it)| is_spared(it)))
        };
        let may_ask = |name: &str| victim.is_none_or(|victim| victim.name != name);
        self.wait_for_layout(may_ask, TAKE_OVER_DEADLINE, is_served)
            .await
            .context("a shard was not taken over")
    }

    /// Waits until `loner` serves all slots, or the others do.
    pub(crate) async fn served_by_either_side(&self, loner: &Frontend) -> anyhow::Result<()> {
        let has_all = |layout: &Layout| {
            layout.shards().is_some_and(|shards| shards.iter().all(|(_, it)| it.name == loner.name))
        };
        tokio::select! {
            Ok(_) = self.wait_for_layout(|name| name == loner.name, TAKE_OVER_DEADLINE, has_all) => Ok(()),
            served = self.served_without(Some(loner)) => served.map(drop),
        }
    }

    async fn wait_for_layout(
        &self,
        may_ask: impl Fn(&str) -> bool,
        timeout: Duration,
        is_wanted: impl Fn(&Layout) -> bool,
    ) -> anyhow::Result<Layout> {
        let mut parts = self.frontend_parts().await?.into_iter();
        let asked = parts.find(|part| may_ask(&part.id)).context("no frontend to ask")?;
        let (client, begun) = (http::builder().timeout(STATUS_TIMEOUT).build()?, Instant::now());
        loop {
            let look = async {
                let answer = client.get(format!("{}/admin/status", asked.address)).send().await?;
                let status: Status = serde_json::from_slice(&answer.error_for_status()?.bytes().await?)?;
                ensure!(is_wanted(&status.frontends), "{}", status.frontends);
                Ok(status.frontends)
            };
            match look.await {
                Err(_) if begun.elapsed() < timeout => tokio::time::sleep(POLL).await,
                seen => return seen,
            }
        }
    }

    /// Runs `tercet shards`, which returns once the new shards are served. Returns how long that took.
    pub(crate) async fn reshard(&mut self, count: usize) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        self.tercet(&["shards", &count.to_string()]).await?;
        let took = begun.elapsed();
        self.reshardings.push(took);
        Ok(took)
    }

    /// Returns as soon as the change has begun.
    pub(crate) async fn begin_resharding(&self, count: usize) -> anyhow::Result<()> {
        let url = format!("http://{}/admin/shards?count={count}", self.up.rest());
        let answer = http::builder().timeout(TAKE_OVER_DEADLINE).build()?.post(url).send().await?;
        ensure!(answer.status().is_success(), "{count} shards were refused: {}", answer.text().await?);
        Ok(())
    }

    /// Returns to the first number of shards. That is refused while an interrupted change goes on.
    pub(crate) async fn restore_shards(&self) -> anyhow::Result<()> {
        let begun = Instant::now();
        while let Err(error) = self.begin_resharding(self.shards).await {
            ensure!(begun.elapsed() < TAKE_OVER_DEADLINE, error);
            tokio::time::sleep(POLL).await;
        }
        self.even_layout().await.map(drop)
    }
}
