//! The network between the parts: cut both ways, cut one way, slow, or closed to large packets.

use std::time::Duration;

use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;
use tercet_harness::layout::Layout;

use super::{Fault, any_worker};
use crate::cluster::Cluster;
use crate::load::Hit;
use crate::proxy::Condition;

struct Cut {
    workers: Vec<String>,
    towards: Condition,
    from: Condition,
    /// When the cut heals, reset the affected connections instead of delivering their data late.
    reset: bool,
}

pub(super) fn both_ways(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    let worker = any_worker(rng, workers);
    cut(rng, vec![worker], Condition::Cut, Condition::Cut)
}

pub(super) fn towards(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    let worker = any_worker(rng, workers);
    cut(rng, vec![worker], Condition::Cut, Condition::Flows)
}

pub(super) fn from(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    let worker = any_worker(rng, workers);
    cut(rng, vec![worker], Condition::Flows, Condition::Cut)
}

pub(super) fn slow(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    let slow = Condition::Slow(Duration::from_millis(rng.random_range(10..400)));
    let worker = any_worker(rng, workers);
    cut(rng, vec![worker], slow, slow)
}

pub(super) fn large_packets(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    let worker = any_worker(rng, workers);
    cut(rng, vec![worker], Condition::SmallOnly, Condition::SmallOnly)
}

pub(super) fn standby(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    Box::<Standby>::default()
}

pub(super) fn frontend(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    cut(rng, workers.to_vec(), Condition::Cut, Condition::Cut)
}

fn cut(rng: &mut StdRng, workers: Vec<String>, towards: Condition, from: Condition) -> Box<dyn Fault> {
    Box::new(Cut { workers, towards, from, reset: rng.random() })
}

#[async_trait(?Send)]
impl Fault for Cut {
    fn says(&self) -> String {
        let end = if self.reset { "then dead" } else { "then late" };
        format!("{}: to {:?}, from {:?}, {end}", self.workers.join(" "), self.towards, self.from)
    }

    fn condition(&self) -> Option<(&'static str, String)> {
        (self.towards == Condition::SmallOnly).then(|| ("WorkerUnreachable", self.workers.concat()))
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for worker in &self.workers {
            let link = cluster.link(worker)?;
            link.towards_worker.set(self.towards);
            link.from_worker.set(self.from);
        }
        Ok(())
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for worker in &self.workers {
            let link = cluster.link(worker)?;
            link.towards_worker.heal(self.reset);
            link.from_worker.heal(self.reset);
        }
        Ok(())
    }
}

#[derive(Default)]
struct Standby {
    name: String,
    /// Whether the standby relays commands. With several shards it only redirects, which takes no large message.
    relays: bool,
}

#[async_trait(?Send)]
impl Fault for Standby {
    fn says(&self) -> String {
        format!("no large message passes to or from the standby {}", self.name)
    }

    fn aim(&mut self, layout: &Layout, _: usize) -> Option<Hit> {
        let standby = layout.0.iter().find(|frontend| !frontend.active)?;
        *self = Self { name: standby.name.clone(), relays: layout.shards()?.len() == 1 };
        Some(Hit { frontend: Some(standby.address), shards: 0..0 })
    }

    fn condition(&self) -> Option<(&'static str, String)> {
        self.relays.then(|| ("FrontendCutOff", self.name.clone()))
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.network().map(|network| network.cut(&self.name, true, true, Condition::SmallOnly))
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.network().map(|network| network.heal(true))
    }
}
