//! The clients' throughput during re-replication, and the speed of re-replication.
//!
//! Each round starts its own cluster, stores keys and warms up a load of SET and GET. Then either
//! the ring changes, or a worker returns before it was declared dead. A ring change is measured
//! from its start until the frontend reports that every partition has all its replicas. A return is
//! measured until the worker has caught up.

use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use tercet_harness::status::Status;

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::{Figure, Target};
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::load::{self, Load};
use crate::sample::Sample;
use crate::systems::metrics::{Metrics, Moved};
use crate::systems::tercet::Tercet;

/// How long a ring change may take to start, which includes creating a database or detecting a
/// death.
const BEGIN_DEADLINE: Duration = Duration::from_secs(60);
const END_DEADLINE: Duration = Duration::from_secs(1800);
const STEADY: &str = "steady";
const MOVING: &str = "while data move";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Change {
    Add,
    Drain,
    Kill,
    /// A worker returns after a short absence.
    Return,
}

/// Long enough to miss many writes, but too short, even with the restart, to be declared dead.
const AWAY: Duration = Duration::from_secs(1);

/// The worker that is added to the initial four, and the one that is removed.
const COMES: &str = "w5";
const GOES: &str = "w4";

impl Change {
    /// Setup before the change, which is not measured.
    async fn prepare(self, tercet: &Tercet) -> anyhow::Result<()> {
        if self == Self::Return {
            tercet.up.node("kill", GOES).await?;
            tokio::time::sleep(AWAY).await;
        }
        Ok(())
    }

    pub(super) async fn order(self, tercet: &Tercet) -> anyhow::Result<()> {
        let args: &[&str] = match self {
            Self::Add => &["node", "add"],
            Self::Drain => &["drain", GOES, "--no-wait"],
            Self::Kill => &["node", "kill", GOES],
            Self::Return => &["node", "start", GOES],
        };
        tercet.up.tercet(args).await.map(drop)
    }

    pub(super) async fn begins(self, tercet: &Tercet) -> anyhow::Result<()> {
        if self == Self::Return {
            let is_back = |metrics: &Metrics| metrics.is_connected(GOES);
            return tercet.wait_for_metrics(BEGIN_DEADLINE, "the worker is back", is_back).await;
        }
        // With little data, the whole change may fit between two polls.
        let begins = |status: &Status| status.is_changing() || self.is_made(status);
        tercet.wait(BEGIN_DEADLINE, "the ring changes", begins).await
    }

    pub(super) async fn ends(self, tercet: &Tercet) -> anyhow::Result<()> {
        if self == Self::Return {
            let has_all = |now: &Metrics| now.missed() == 0.0 && now.waiting() == 0.0;
            tercet.wait_for_metrics(END_DEADLINE, "the worker has what it missed", has_all).await?;
        }
        tercet.wait(END_DEADLINE, "the ring has changed", |status| self.is_made(status)).await
    }

    fn is_made(self, status: &Status) -> bool {
        let made = match self {
            Self::Add => status.holds(COMES) > 0,
            Self::Drain | Self::Kill => status.holds(GOES) == 0,
            Self::Return => status.holds(GOES) > 0,
        };
        made && status.is_replicated()
    }
}

struct Round {
    steady: Sample,
    moving: Sample,
    moved: Moved,
}

impl Bench<'_> {
    pub(super) async fn moving(
        &mut self,
        change: Change,
        target: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let work = Work { keys: self.settings.keys, ..Work::new(Command::Mixed, CLIENTS, 1, VALUE_BYTES) };
        let (mut seconds, mut keys, mut megabytes) = (Vec::new(), Vec::new(), Vec::new());
        let mut by_reads = Vec::new();
        for n in 1..=self.settings.rounds {
            let Round { steady, moving, moved } = self.round(change, work, report.row).await?;
            let lasted = moving.seconds;
            self.progress.say(&format!(
                "{} {n}: {:.0}/s, then {:.0}/s for {lasted:.2} s, in which {} rows of {:.1} MB moved, and {} by reads",
                report.row,
                steady.per_second,
                moving.per_second,
                moved.rows,
                moved.bytes / 1e6,
                moved.by_reads
            ));
            report.sample(STEADY, steady);
            report.sample(MOVING, moving);
            seconds.push(lasted);
            keys.push(moved.rows / lasted);
            megabytes.push(moved.bytes / 1e6 / lasted);
            by_reads.push(moved.by_reads / lasted);
        }
        report.kept(STEADY, MOVING, target);
        report.figures.push(Figure::new("duration", "s", seconds));
        report.figures.push(Figure::new("keys moved", "1/s", keys));
        report.figures.push(Figure::new("data moved", "MB/s", megabytes));
        report.figures.push(Figure::new("keys repaired by reads", "1/s", by_reads));
        Ok(())
    }

    async fn round(&self, change: Change, work: Work, row: &str) -> anyhow::Result<Round> {
        let say = |what: &str| self.progress.say(&format!("{row}: {what}"));
        let mut tercet = Tercet::start(self.place, WORKERS).await?;
        say("storing keys");
        load::fill(tercet.resp(), work).await?;
        let mut load = Load::start(tercet.resp(), work)?;
        tokio::time::sleep(self.settings.span.warm_up).await;
        let steady = load.section();
        tokio::time::sleep(self.settings.span.lasting).await;
        load.section();
        say("the change begins");
        change.prepare(&tercet).await?;
        let before = tercet.metrics().await?;
        let begun = async { change.begins(&tercet).await.map(|()| load.section()) };
        let (ordered, begun) = tokio::join!(change.order(&tercet), begun);
        ordered?;
        let moving = begun?;
        change.ends(&tercet).await?;
        load.section();
        let moved = Moved::of(&tercet.metrics().await?).since(Moved::of(&before));
        let samples = load.finish().await?;
        say("all replicas are whole");
        tercet.check_durable().await?;
        tercet.end().await?;
        let of = |section: usize| samples.get(section - 1).cloned().context("the section was begun");
        let mut moving = of(moving)?;
        // Failures just before or after the ring change count too.
        for other in [&samples[steady], &samples[samples.len() - 1]] {
            moving.failures += other.failures;
            moving.failure = moving.failure.or_else(|| other.failure.clone());
        }
        Ok(Round { steady: of(steady)?, moving, moved })
    }
}
