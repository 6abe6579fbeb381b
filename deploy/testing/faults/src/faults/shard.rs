//! Faults of a frontend that has one of several shards. Another must take its shard over while they
//! last. They hit the leader and the other frontends in turn.

use anyhow::Context;
use rand::rngs::StdRng;
use tercet_harness::layout::{Frontend, Layout};

use super::active::Way;
use super::{Act, Fault};
use crate::cluster::Cluster;
use crate::load::Hit;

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

/// The place among `count` that a round hits: the first one, and each of the others, in turn.
pub(super) fn turn(round: usize, count: usize) -> usize {
    if round.is_multiple_of(2) || count < 2 { 0 } else { 1 + round / 2 % (count - 1) }
}

impl Depose {
    fn victim(&self) -> anyhow::Result<&Frontend> {
        Ok(&self.victim.as_ref().context("no frontend has the shard")?.1)
    }

    /// If both sides of a cut reach the workers, either may take the other's shards.
    fn is_contest(&self) -> bool {
        matches!(self.way, Way::Cut { from_workers: false, .. })
    }
}

impl Fault for Depose {
    fn says(&self) -> String {
        let victim = match &self.victim {
            Some((0, frontend)) => format!("{} (the leader)", frontend.name),
            Some((_, frontend)) => frontend.name.clone(),
            None => "a frontend".to_owned(),
        };
        self.way.says(&victim, "the other frontends")
    }

    fn aim(&mut self, layout: &Layout, round: usize) -> Option<Hit> {
        let (shards, is_planned) = (layout.shards()?, matches!(self.way, Way::HandOver | Way::Stop));
        let nth = if matches!(self.way, Way::HandOver) { 0 } else { turn(round, shards.len()) };
        let frontend = shards[nth].1;
        self.victim = Some((nth, frontend.clone()));
        Some(match self.is_contest() {
            true => Hit { frontend: None, shards: 0..shards.len() },
            false => Hit { frontend: (!is_planned).then_some(frontend.address), shards: nth..nth + 1 },
        })
    }

    fn inject<'a>(&'a mut self, cluster: &'a mut Cluster) -> Act<'a> {
        Box::pin(async move {
            self.way.inject(&self.victim()?.name, cluster).await?;
            match self.is_contest() {
                true => cluster.served_by_either_side(self.victim()?).await,
                false => cluster.served_without(Some(self.victim()?)).await.map(drop),
            }
        })
    }

    fn heal<'a>(&'a mut self, cluster: &'a mut Cluster) -> Act<'a> {
        Box::pin(async move {
            self.way.heal(&self.victim()?.name, cluster).await?;
            if self.is_contest() {
                cluster.even_layout().await?;
            }
            Ok(())
        })
    }
}
