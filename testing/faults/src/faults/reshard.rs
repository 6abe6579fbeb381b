//! Changes of the number of shards, alone or with a frontend that dies in their midst.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use nix::sys::signal::Signal;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tercet_harness::layout::Layout;

use super::Fault;
use super::frontend::turn;
use crate::cluster::{Cluster, processes};
use crate::load::Hit;

/// The numbers of shards to choose from, which include fewer and more than there are frontends.
const COUNTS: Range<usize> = 2..9;
/// The range of the pause between two reshardings, in milliseconds, during which the logs fill again.
const PAUSE_MS: Range<u64> = 0..800;

/// A fault that reshards three times: to one shard and to two other numbers, in any order.
struct Reshard {
    counts: [usize; 3],
    pause: Duration,
}

/// Changes to the first number, and kills a frontend on the way to the second.
struct Interrupted {
    plan: Reshard,
    /// When to kill, as a share of the time that the first change took.
    moment: f64,
    /// The victim's place among the frontends, where the leader is the first.
    place: usize,
    /// The name of the killed frontend, filled in when the fault is injected.
    victim: String,
}

fn plan(rng: &mut StdRng) -> Reshard {
    let mut others = Vec::from_iter(COUNTS);
    others.shuffle(rng);
    let mut counts = [1, others[0], others[1]];
    counts.shuffle(rng);
    Reshard { counts, pause: Duration::from_millis(rng.random_range(PAUSE_MS)) }
}

pub(super) fn planned(rng: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    Box::new(plan(rng))
}

pub(super) fn interrupted(rng: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    // Mostly early, since the measured time includes starting `tercet shards`.
    let moment = rng.random::<f64>().powi(2);
    Box::new(Interrupted { plan: plan(rng), moment, place: 0, victim: String::new() })
}

#[async_trait(?Send)]
impl Fault for Reshard {
    fn says(&self) -> String {
        format!("tercet shards {}", self.counts.map(|count| count.to_string()).join(", then "))
    }

    fn aim(&mut self, layout: &Layout, _: usize) -> Option<Hit> {
        let present = layout.shards()?.len();
        // Every step is to be a change.
        self.counts = self.counts.map(|count| if count == present { COUNTS.end } else { count });
        Some(Hit { frontend: None, shards: 0..present })
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for count in self.counts {
            cluster.reshard(count).await?;
            tokio::time::sleep(self.pause).await;
        }
        Ok(())
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.reshard(cluster.shards).await.map(drop)
    }
}

#[async_trait(?Send)]
impl Fault for Interrupted {
    fn says(&self) -> String {
        let ([from, to, _], percent) = (self.plan.counts, self.moment * 100.0);
        let victim = if self.place == 0 { "the leader" } else { "another frontend" };
        format!("kill -9 to {victim}, {percent:.0} % of the way from {from} to {to} shards")
    }

    fn aim(&mut self, layout: &Layout, round: usize) -> Option<Hit> {
        self.place = turn(round, layout.0.len());
        self.plan.aim(layout, round)
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let [from, to, _] = self.plan.counts;
        let took = cluster.reshard(from).await?;
        tokio::time::sleep(self.plan.pause).await;
        let Layout(frontends) = cluster.served_without(None).await?;
        let victim = &frontends[self.place % frontends.len()];
        self.victim.clone_from(&victim.name);
        let pids = cluster.pids(&victim.name).await?;
        cluster.begin_resharding(to).await?;
        tokio::time::sleep(took.mul_f64(self.moment)).await;
        // `tercet node kill` would come too late.
        processes::signal(&pids, Signal::SIGKILL);
        cluster.served_without(Some(victim)).await.map(drop)
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        // The supervisor may not have noticed its end yet.
        cluster.stop(&self.victim).await?;
        cluster.revive(&self.victim).await?;
        cluster.restore_shards().await
    }
}
