//! Jobs that an application enqueues in its own SQL transactions. See docs/outbox.md.
//!
//! Every turn begins with empty tables, so that none pays for the dead rows and the background work of another.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use tercet_harness::tools::is_installed;

use super::applications::install_node_libraries;
use super::{Bench, Report};
use crate::figure::Figure;
use crate::figure::Target::{AtLeast, AtMost};
use crate::load::bullmq::NODE;
use crate::load::outbox::{self, Consumers};
use crate::sample::Span;
use crate::systems::shop::{Enqueue, ORDER, Shop};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Outbox {
    /// The rate of transactions that call `send`, to those that insert their job into a table.
    Call,
    /// The latency of a steady load, and whether Tercet keeps up with pgbench.
    Relay,
    /// The same, before and after a transaction has stayed open under the steady load.
    Open,
    /// Whole jobs, to the faster of two queues in PostgreSQL.
    Jobs,
}

impl Outbox {
    /// The number of measurements in one round.
    pub(super) fn measurements(self) -> usize {
        match self {
            Self::Call => CALLS.len(),
            Self::Relay => 2,
            Self::Open => 4,
            Self::Jobs => QUEUES.len(),
        }
    }
}

const RATE: &str = "1/s";
const P99: &str = "ms (p99)";
const DATABASE_TIME: &str = "µs PostgreSQL";
/// The jobs per second at which the latency is measured.
const STEADY_RATE: f64 = 200.0;
const P99_GOAL_MS: f64 = 50.0;
/// Tercet keeps up if it delivers at this share of pgbench's rate. It never reaches 1, since the last job takes time too.
const DELIVERED_SHARE_MIN: f64 = 0.95;
/// The ending of the names of figures that are measured beside the open transaction.
const OPEN: &str = ", transaction open";

const INSERT: &str = "an order and an INSERT";
const SEND: &str = "an order and send()";
const CALLS: [(&str, Enqueue); 3] =
    [("an order alone", Enqueue::Nothing), (INSERT, Enqueue::Insert), (SEND, Enqueue::Send)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    /// The transactions without a job, which no queue can outrun.
    Ceiling,
    Peer,
    Tercet,
}

/// Each queue's name as a workload and in the load's script, its name in the report, and its side.
const QUEUES: [(&str, &str, Side); 5] = [
    ("none", "orders without jobs", Side::Ceiling),
    ("pg-boss", "pg-boss", Side::Peer),
    ("graphile-worker", "graphile-worker", Side::Peer),
    ("bullmq", "BullMQ on Tercet", Side::Tercet),
    ("stream", "a stream on Tercet", Side::Tercet),
];

impl Bench<'_> {
    pub(super) async fn outbox(&self, row: Outbox, report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        report.progress = Some(self.progress.clone());
        match row {
            Outbox::Call => self.calls(report).await,
            Outbox::Relay => self.relay(None, report).await,
            Outbox::Open => {
                self.relay(Some(Duration::from_secs(self.args.open_seconds.into())), report).await
            }
            Outbox::Jobs => self.whole_jobs(report).await,
        }
    }

    /// Tercet does not run here, so the figures are the cost to the caller alone.
    async fn calls(&self, report: &mut Report) -> anyhow::Result<()> {
        let Span { warm_up, lasting } = self.settings.span;
        let shop = Shop::start(self.place).await?;
        for (name, enqueue) in CALLS.repeat(self.settings.rounds) {
            shop.connect().await?.batch_execute("TRUNCATE orders, jobs, tercet_outbox.pending").await?;
            shop.commit_orders(enqueue, "mail", warm_up).await?;
            let before = shop.pids().cpu()?;
            let per_second = shop.commit_orders(enqueue, "mail", lasting).await?;
            let used = shop.pids().cpu()?.since(before).databases;
            report.add(name, RATE, per_second);
            report.add(name, DATABASE_TIME, used.as_secs_f64() * 1e6 / (per_second * lasting.as_secs_f64()));
        }
        report.compare(SEND, INSERT, RATE, Some(AtLeast(1.0)));
        shop.check().await
    }

    /// Measures the relay. With `open`, it does so again beside a transaction that has been open for that long.
    async fn relay(&self, open: Option<Duration>, report: &mut Report) -> anyhow::Result<()> {
        for _ in 0..self.settings.rounds {
            let shop = Shop::start(self.place).await?;
            let tercet = shop.serve(self.place).await?;
            self.deliveries(&shop, tercet.at, "", report).await?;
            if let Some(lasting) = open {
                // It holds a snapshot and a transaction id, and has a command of its own in the outbox.
                let sql = shop.connect().await?;
                let send = "SELECT tercet_outbox.send('LPUSH', 'late', 'job')";
                sql.batch_execute(&format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {ORDER}; {send}")).await?;
                let rate = self.settings.rate.unwrap_or(STEADY_RATE);
                let span = Span { warm_up: Duration::ZERO, lasting };
                let meanwhile = outbox::steady(&shop, tercet.at, "meanwhile", rate, span).await?;
                report.clients("while the transaction ages", meanwhile);
                self.deliveries(&shop, tercet.at, OPEN, report).await?;
                sql.batch_execute("COMMIT").await?;
                let (_, jobs) = Consumers::start(tercet.at, "late", 1, 2).await?.next().await?;
                ensure!(jobs == ["job"], "the open transaction has sent one job, but {jobs:?} have arrived");
            }
            shop.check().await?;
        }
        for ending in std::iter::once("").chain(open.map(|_| OPEN)) {
            let [steady, committed, delivered] = names(ending);
            if let Some(p99) = report.find(&steady, P99) {
                let goal = Figure::new(format!("{P99_GOAL_MS} ms"), P99, vec![P99_GOAL_MS; p99.values.len()]);
                report.ratio(&p99, &goal, Some(AtMost(1.0)));
            }
            report.compare(&delivered, &committed, RATE, Some(AtLeast(DELIVERED_SHARE_MIN)));
        }
        let ([steady, _, delivered], [steady_open, _, delivered_open]) = (names(""), names(OPEN));
        report.compare(&steady_open, &steady, P99, None);
        report.compare(&delivered_open, &delivered, RATE, None);
        Ok(())
    }

    /// Measures the latency first, because a flood leaves work behind. Each load has a list of its own, named like its
    /// figure, so that the consumers of an earlier one can take none of its jobs.
    async fn deliveries(
        &self,
        shop: &Shop,
        at: SocketAddr,
        ending: &str,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let ([steady, committed, delivered], span) = (names(ending), self.settings.span);
        if self.args.wants("latency") {
            let sample = outbox::steady(shop, at, &steady, STEADY_RATE, span).await?;
            report.add(&steady, "ms (median)", sample.latency.unwrap_or_default().p50_us as f64 / 1e3);
            report.clients(&steady, sample);
        }
        if self.args.wants("rate") {
            let flood = outbox::flood(shop, at, &delivered, span.lasting).await?;
            report.add(&committed, RATE, flood.committed_per_second);
            report.add(&delivered, RATE, flood.delivered_per_second);
            report.add(&delivered, "ms after pgbench", flood.lag.as_secs_f64() * 1e3);
        }
        Ok(())
    }

    async fn whole_jobs(&self, report: &mut Report) -> anyhow::Result<()> {
        if !is_installed(NODE) {
            report.skipped.push("Node.js is not installed".to_owned());
            return Ok(());
        }
        install_node_libraries().await?;
        let queues = Vec::from_iter(QUEUES.into_iter().filter(|(queue, ..)| self.args.wants(queue)));
        for (queue, name, side) in queues.repeat(self.settings.rounds) {
            let outcome = self.jobs_of(queue, name, side, report).await;
            report.note(name, outcome);
        }
        let rates = |wanted: Side| {
            let names = queues.iter().filter(|(.., side)| *side == wanted);
            Vec::from_iter(names.filter_map(|(_, name, _)| report.find(name, RATE)))
        };
        let (ours, peers) = (rates(Side::Tercet), rates(Side::Peer));
        let median = |figure: &Figure| figure.spread.map_or(0.0, |spread| spread.median);
        if let Some(faster) = peers.iter().max_by(|a, b| median(a).total_cmp(&median(b))) {
            ours.iter().for_each(|ours| report.ratio(ours, faster, Some(AtLeast(2.0))));
        }
        Ok(())
    }

    async fn jobs_of(&self, queue: &str, name: &str, side: Side, report: &mut Report) -> anyhow::Result<()> {
        let shop = Shop::start(self.place).await?;
        let tercet = if side == Side::Tercet { Some(shop.serve(self.place).await?) } else { None };
        let sample = outbox::jobs(&shop, tercet.as_ref().map(|it| it.at), queue, self.settings.span).await?;
        shop.check().await?;
        ensure!(
            sample.per_second > 0.0,
            "no job has run: {}",
            sample.failure.as_deref().unwrap_or("too short a time")
        );
        report.add(name, RATE, sample.per_second);
        report.add(name, "ms (median)", sample.latency.unwrap_or_default().p50_us as f64 / 1e3);
        report.waits(name, &sample);
        report.sample(name, sample);
        Ok(())
    }
}

/// Returns the names of the figures for the steady load, for pgbench's commits, and for their deliveries.
fn names(ending: &str) -> [String; 3] {
    [&format!("{STEADY_RATE} jobs a second"), "committed by pgbench", "delivered"]
        .map(|name| format!("{name}{ending}"))
}
