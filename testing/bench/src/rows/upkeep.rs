//! The traffic and processor time of each part of an idle cluster, against the cluster's size.

use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tercet_harness::up::Part;

use super::{Bench, Report};
use crate::figure::{Figure, Target};
use crate::systems::metrics::Metrics;
use crate::systems::tercet::Tercet;
use crate::systems::traffic::Sockets;
use crate::systems::usage::Pids;

const POLL: Duration = Duration::from_secs(2);
const PROCESSOR: &str = "% of a core";
const BYTES: &str = "bytes/s";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// Each with a frontend.
    shards: u16,
    workers: u16,
}

impl FromStr for Size {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('x').map(|(shards, workers)| (shards.parse(), workers.parse())) {
            Some((Ok(shards @ 1..=16), Ok(workers @ 3..=64))) => Ok(Self { shards, workers }),
            _ => Err("1 to 16 shards and 3 to 64 workers, such as 4x16"),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Leader,
    Frontend,
    Worker,
    Database,
}

impl Role {
    const ALL: [Self; 4] = [Self::Leader, Self::Frontend, Self::Worker, Self::Database];

    fn of(part: &Part, leader: &str) -> Self {
        match part.kind.as_str() {
            "frontend" if part.id == leader => Self::Leader,
            "frontend" => Self::Frontend,
            "worker" => Self::Worker,
            _ => Self::Database,
        }
    }

    fn label(self, Size { shards, workers }: Size) -> String {
        let role = match self {
            Self::Leader => "leader",
            Self::Frontend => "other frontend",
            Self::Worker => "worker",
            Self::Database => "PostgreSQL",
        };
        format!("{shards}x{workers}: {role}")
    }

    /// The parts that it talks to. A database works for the peers of its worker.
    fn peers(self, Size { shards, workers }: Size) -> u16 {
        match self {
            Self::Leader => workers + shards - 1,
            Self::Frontend => workers + 1,
            Self::Worker | Self::Database => shards,
        }
    }
}

impl Bench<'_> {
    /// `target` is for the cost per peer at the last size, to that at the first.
    pub(super) async fn upkeep(&self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        if let Err(error) = Sockets::read().await {
            report.skipped.push(format!("traffic cannot be counted without iproute2: {error:#}"));
            return Ok(());
        }
        report.wide = true;
        // All start first, so that they compare their partitions at the same time. Many shards are done soonest.
        let mut clusters = Vec::new();
        for size @ Size { shards, workers } in &self.args.sizes {
            self.progress.say(&format!("starting {shards} shards and {workers} workers"));
            match Tercet::sharded(self.place, *shards, *workers).await {
                Ok(tercet) => clusters.push((*size, tercet)),
                Err(error) => report.failed.push(format!("{shards}x{workers}: {error:#}")),
            }
        }
        let sizes = Vec::from_iter(clusters.iter().map(|(size, _)| *size));
        for (size, mut tercet) in clusters.into_iter().rev() {
            if let Err(error) = self.watch_idle(size, &tercet, report).await.and(tercet.end().await) {
                report.failed.push(format!("{}x{}: {error:#}", size.shards, size.workers));
            }
        }
        let [first, .., last] = sizes[..] else { return Ok(()) };
        for (role, unit) in Role::ALL.into_iter().flat_map(|role| [(role, PROCESSOR), (role, BYTES)]) {
            let per_peer = |size| {
                let figure =
                    report.figures.iter().find(|it| it.name == role.label(size) && it.unit == unit)?;
                let value = figure.spread?.median / f64::from(role.peers(size));
                (value > 0.0)
                    .then(|| Figure::new(format!("{}, {unit} per peer", figure.name), unit, vec![value]))
            };
            if let (Some(last), Some(first)) = (per_peer(last), per_peer(first)) {
                report.ratio(&last, &first, Some(target));
            }
        }
        Ok(())
    }

    /// A new cluster checks the journals and compares all partitions. Waits for that as long as `--settle`
    /// allows, and returns how many checks and partitions are left.
    pub(super) async fn wait_until_compared(&self, tercet: &Tercet) -> anyhow::Result<[f64; 2]> {
        let (parts, begun) = (tercet.up.parts().await?, Instant::now());
        loop {
            let left = tercet.sum_of(&parts, Metrics::uncompared).await?;
            let checks = tercet.sum_of(&parts, Metrics::unchecked).await?;
            if checks + left == 0.0 || begun.elapsed().as_secs() >= self.args.settle {
                self.progress.say(&format!(
                    "{checks} checks and {left} partitions are left after {:.0?}",
                    begun.elapsed()
                ));
                return Ok([checks, left]);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Measures all rounds as one, because /proc counts processor time in steps of 10 ms.
    async fn watch_idle(&self, size: Size, tercet: &Tercet, report: &mut Report) -> anyhow::Result<()> {
        let [unchecked, uncompared] = self.wait_until_compared(tercet).await?;
        let (parts, status) = (tercet.up.parts().await?, tercet.status().await?);
        let leader = &status.frontends.shards().context("a shard is not served")?[0].1.name;
        let groups = Role::ALL
            .map(|role| Vec::from_iter(parts.iter().filter(|part| Role::of(part, leader) == role).cloned()));
        let read = async || {
            let used =
                groups.iter().map(|group| Pids::of(group).cpu()).collect::<anyhow::Result<Vec<_>>>()?;
            anyhow::Ok((Instant::now(), used, Sockets::read().await?))
        };
        let (begun, used_before, sockets_before) = read().await?;
        tokio::time::sleep(self.settings.span.lasting * self.settings.rounds as u32).await;
        let (ended, used, sockets) = read().await?;
        for (nth, group) in groups.iter().enumerate().filter(|(_, group)| !group.is_empty()) {
            let (role, count) = (Role::ALL[nth], group.len() as f64);
            let (name, seconds) = (role.label(size), (ended - begun).as_secs_f64() * count);
            report.add(&name, "peers", role.peers(size).into());
            report.add(
                &name,
                PROCESSOR,
                100.0 * used[nth].since(used_before[nth]).total().as_secs_f64() / seconds,
            );
            // A database is reached through a socket file.
            if role != Role::Database {
                let traffic =
                    sockets.since(&sockets_before, &Vec::from_iter(group.iter().filter_map(|part| part.pid)));
                report.add(&name, BYTES, traffic.bytes as f64 / seconds);
                report.add(&name, "packets/s", traffic.packets as f64 / seconds);
                report.add(&name, "connections", traffic.connections as f64 / count);
            }
        }
        report.add(&Role::Leader.label(size), "checks left", unchecked);
        report.add(&Role::Leader.label(size), "partitions left to compare", uncompared);
        ensure!(tercet.status().await?.epoch == status.epoch, "a part was taken for dead");
        Ok(())
    }
}
