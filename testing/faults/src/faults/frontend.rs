//! Faults of one of several frontends. Another must take its shard over while they last. With several
//! shards, they hit the leader and the other frontends in turn.

use anyhow::{Context, ensure};
use async_trait::async_trait;
use nix::sys::signal::Signal;
use rand::RngExt;
use rand::rngs::StdRng;
use tercet_harness::layout::{Frontend, Layout};

use super::Fault;
use crate::cluster::{Cluster, processes};
use crate::load::Hit;
use crate::proxy::Condition;

#[derive(Clone, Copy)]
enum Way {
    Kill,
    Stop,
    Hang,
    HandOver,
    Cut { from_workers: bool, from_frontends: bool, reset: bool },
}

impl Way {
    fn says(self, victim: &str) -> String {
        match self {
            Self::Kill => format!("kill -9 to {victim}"),
            Self::Stop => format!("SIGTERM to {victim}"),
            Self::Hang => format!("SIGSTOP to {victim}"),
            Self::HandOver => "tercet failover".to_owned(),
            Self::Cut { from_frontends: false, .. } => format!("{victim} is cut off from the workers"),
            Self::Cut { from_workers: false, .. } => format!("{victim} is cut off from the other frontends"),
            Self::Cut { .. } => format!("{victim} is cut off from all parts"),
        }
    }

    async fn inject(self, victim: &str, cluster: &mut Cluster) -> anyhow::Result<()> {
        match self {
            Self::Kill => cluster.kill(victim).await?,
            Self::Stop => cluster.stop(victim).await?,
            Self::Hang => processes::signal(&cluster.pids(victim).await?, Signal::SIGSTOP),
            Self::HandOver => drop(cluster.up.tercet(&["failover"]).await?),
            Self::Cut { from_workers, from_frontends, .. } => {
                cluster.network()?.cut(victim, from_workers, from_frontends, Condition::Cut)
            }
        }
        Ok(())
    }

    async fn heal(self, victim: &str, cluster: &mut Cluster) -> anyhow::Result<()> {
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
    /// The shard's number and its frontend, once the fault is aimed.
    victim: Option<(usize, Frontend)>,
}

fn depose(way: Way) -> Box<dyn Fault> {
    Box::new(Depose { way, victim: None })
}

pub(super) fn kill(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::Kill)
}

pub(super) fn stop(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::Stop)
}

pub(super) fn kill_or_stop(rng: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(if rng.random_ratio(1, 4) { Way::Stop } else { Way::Kill })
}

pub(super) fn hang(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::Hang)
}

pub(super) fn hand_over(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    depose(Way::HandOver)
}

pub(super) fn cut(rng: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    let (from_workers, from_frontends) = [(true, true), (true, false), (false, true)][rng.random_range(0..3)];
    depose(Way::Cut { from_workers, from_frontends, reset: rng.random() })
}

/// The place among `count` that a round hits: the first one, and each of the others, in turn.
pub(super) fn turn(round: usize, count: usize) -> usize {
    if round.is_multiple_of(2) || count < 2 { 0 } else { 1 + round / 2 % (count - 1) }
}

impl Depose {
    fn victim(&self) -> anyhow::Result<&Frontend> {
        Ok(&self.victim.as_ref().context("no frontend has the shard")?.1)
    }

    /// Whether this fault is a cut whose two sides both reach the workers, so that either may take the other's shards.
    fn is_contest(&self, shards: usize) -> bool {
        shards > 1 && matches!(self.way, Way::Cut { from_workers: false, .. })
    }
}

#[async_trait(?Send)]
impl Fault for Depose {
    fn says(&self) -> String {
        let victim = match &self.victim {
            Some((0, frontend)) => format!("{} (the leader)", frontend.name),
            Some((_, frontend)) => frontend.name.clone(),
            None => "a frontend".to_owned(),
        };
        self.way.says(&victim)
    }

    fn aim(&mut self, layout: &Layout, round: usize) -> Option<Hit> {
        let (shards, is_planned) = (layout.shards()?, matches!(self.way, Way::HandOver | Way::Stop));
        let nth = if matches!(self.way, Way::HandOver) { 0 } else { turn(round, shards.len()) };
        let frontend = shards[nth].1;
        self.victim = Some((nth, frontend.clone()));
        Some(match self.is_contest(shards.len()) {
            // The standby's clients count as spared, so that their stalls are reported apart.
            _ if shards.len() == 1 => Hit { frontend: Some(frontend.address), shards: 0..0 },
            true => Hit { frontend: None, shards: 0..shards.len() },
            false => Hit { frontend: (!is_planned).then_some(frontend.address), shards: nth..nth + 1 },
        })
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        self.way.inject(&self.victim()?.name, cluster).await?;
        match self.is_contest(cluster.shards) {
            true => cluster.served_by_either_side(self.victim()?).await,
            false => cluster.served_without(Some(self.victim()?)).await.map(drop),
        }
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        self.way.heal(&self.victim()?.name, cluster).await?;
        if self.is_contest(cluster.shards) {
            cluster.even_layout().await?;
        } else if cluster.shards == 1 {
            let [active, _] = cluster.up.active_and_standby().await?;
            ensure!(active.name != self.victim()?.name, "{} has taken the cluster back", active.name);
        }
        Ok(())
    }
}
