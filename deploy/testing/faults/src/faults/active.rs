//! Faults of the active one of two frontends. The standby must take over while they last.

use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::Signal;
use rand::RngExt;
use rand::rngs::StdRng;
use tercet_harness::up::Frontend;

use super::{Act, Fault};
use crate::cluster::{Cluster, processes};

/// Far above the goal, which the benchmark measures.
const TAKE_OVER_DEADLINE: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(super) enum Way {
    Kill,
    Stop,
    Hang,
    HandOver,
    Cut { from_workers: bool, from_frontends: bool, reset: bool },
}

impl Way {
    pub(super) fn any_cut(rng: &mut StdRng) -> Self {
        let (from_workers, from_frontends) =
            [(true, true), (true, false), (false, true)][rng.random_range(0..3)];
        Self::Cut { from_workers, from_frontends, reset: rng.random() }
    }

    pub(super) fn any_end(rng: &mut StdRng) -> Self {
        if rng.random_ratio(1, 4) { Self::Stop } else { Self::Kill }
    }

    pub(super) fn says(self, victim: &str, others: &str) -> String {
        match self {
            Self::Kill => format!("kill -9 to {victim}"),
            Self::Stop => format!("SIGTERM to {victim}"),
            Self::Hang => format!("SIGSTOP to {victim}"),
            Self::HandOver => "tercet failover".to_owned(),
            Self::Cut { from_frontends: false, .. } => format!("{victim} is cut off from the workers"),
            Self::Cut { from_workers: false, .. } => format!("{victim} is cut off from {others}"),
            Self::Cut { .. } => format!("{victim} is cut off from all parts"),
        }
    }

    pub(super) async fn inject(self, victim: &str, cluster: &mut Cluster) -> anyhow::Result<()> {
        match self {
            Self::Kill => cluster.kill(victim).await?,
            Self::Stop => cluster.stop(victim).await?,
            Self::Hang => processes::signal(&cluster.pids(victim).await?, Signal::SIGSTOP),
            Self::HandOver => drop(cluster.tercet(&["failover"]).await?),
            Self::Cut { from_workers, from_frontends, .. } => {
                cluster.network()?.cut(victim, from_workers, from_frontends)
            }
        }
        Ok(())
    }

    pub(super) async fn heal(self, victim: &str, cluster: &mut Cluster) -> anyhow::Result<()> {
        match self {
            Self::Kill | Self::Stop => cluster.revive(victim).await?,
            Self::Hang => processes::signal(&cluster.pids(victim).await?, Signal::SIGCONT),
            Self::HandOver => {}
            Self::Cut { reset, .. } => cluster.network()?.heal(reset),
        }
        Ok(())
    }
}

struct Depose {
    way: Way,
    /// Known once it is injected.
    victim: String,
}

fn depose(way: Way) -> Box<dyn Fault> {
    Box::new(Depose { way, victim: String::new() })
}

pub(super) fn kill(rng: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::any_end(rng))
}

pub(super) fn hang(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::Hang)
}

pub(super) fn hand_over(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::HandOver)
}

pub(super) fn cut(rng: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::any_cut(rng))
}

impl Fault for Depose {
    fn says(&self) -> String {
        self.way.says("the active frontend", "the standby")
    }

    fn inject<'a>(&'a mut self, cluster: &'a mut Cluster) -> Act<'a> {
        Box::pin(async move {
            let [active, standby] = cluster.active_and_standby().await?;
            self.victim = active.name;
            self.way.inject(&self.victim, cluster).await?;
            let taken_over = async {
                while !is_active(&standby).await.unwrap_or(false) {
                    tokio::time::sleep(POLL).await;
                }
            };
            tokio::time::timeout(TAKE_OVER_DEADLINE, taken_over)
                .await
                .context("the standby has not taken over")
        })
    }

    fn heal<'a>(&'a mut self, cluster: &'a mut Cluster) -> Act<'a> {
        Box::pin(async move {
            self.way.heal(&self.victim, cluster).await?;
            let [_, standby] = cluster.active_and_standby().await?;
            anyhow::ensure!(standby.name == self.victim, "{} has taken the cluster back", self.victim);
            Ok(())
        })
    }
}

async fn is_active(frontend: &Frontend) -> redis::RedisResult<bool> {
    let client = redis::Client::open(format!("redis://{}", frontend.address))?;
    let mut connection = client.get_multiplexed_async_connection().await?;
    let mut question = redis::cmd("SENTINEL");
    let (_, port): (String, u16) =
        question.arg("GET-MASTER-ADDR-BY-NAME").arg("tercet").query_async(&mut connection).await?;
    Ok(port == frontend.address.port())
}
