//! What `tercet serve` costs the PostgreSQL that hosts it: write-ahead log, transaction ids and traffic.
//!
//! These are counts under a light load. So each workload has a server of its own, and all run at the same time.

use std::time::Duration;

use futures_util::future::try_join_all;
use tercet_harness::tools::is_installed;

use super::applications::install_node_libraries;
use super::lasting::{Lasting, settle};
use super::{Bench, Report};
use crate::load;
use crate::load::bullmq::{self, Adding};
use crate::load::steady::{Plan, Steady};
use crate::load::traffic::Request;
use crate::sample::Sample;
use crate::systems::host::{Host, Spending};

/// The jobs or sessions per second, unless `--rate` says otherwise. Under more load, they would share their commits.
const RATE: f64 = 1_000.0 / 60.0;
/// A load that reaches less than this part of its rate has stalled, and so has shared too many commits.
const RATE_SHARE_MIN: f64 = 0.9;
/// After this time, sessions expire as fast as they are stored.
const WARM_UP_MAX: Duration = Duration::from_secs(90);
const DAY_SECONDS: f64 = 86_400.0;
const MONTH_SECONDS: f64 = 30.0 * DAY_SECONDS;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    Idle,
    /// An idle process with a standby.
    Standby,
    Jobs,
    Sessions,
}

impl Workload {
    fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Standby => "standby",
            Self::Jobs => "jobs",
            Self::Sessions => "sessions",
        }
    }
}

impl Bench<'_> {
    pub(super) async fn cost(&self, report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        let mut workloads = vec![Workload::Idle, Workload::Standby, Workload::Jobs, Workload::Sessions];
        workloads.retain(|workload| *workload == Workload::Idle || self.args.wants(workload.name()));
        if !is_installed(bullmq::NODE) && workloads.contains(&Workload::Jobs) {
            report.skipped.push("jobs: Node.js is not installed".to_owned());
            workloads.retain(|workload| *workload != Workload::Jobs);
        }
        if workloads.contains(&Workload::Jobs) {
            install_node_libraries().await?;
        }
        let mut hosts = Vec::new();
        for workload in &workloads {
            let host = Host::start(self.place, *workload == Workload::Standby).await?;
            load::fill(host.serve.at, Lasting::Load.work(self.settings.keys)).await?;
            settle(&host.serve.pids()).await?;
            hosts.push(host);
        }
        for _ in 0..self.settings.rounds {
            let runs = workloads.iter().zip(&hosts).map(|(workload, host)| self.spending(*workload, host));
            let results = try_join_all(runs).await?;
            let idle = results[0].0;
            for (workload, (spending, load)) in workloads.iter().zip(results) {
                add_totals(report, workload.name(), spending);
                if let Some(load) = load {
                    if load.per_second < RATE_SHARE_MIN * self.cost_rate() {
                        report.failed.push(format!("{}: the load has not kept its rate", workload.name()));
                    }
                    add_each(report, workload.name(), spending.beyond(idle, load.per_second), load);
                }
            }
        }
        try_join_all(hosts.iter().map(|host| host.serve.check_durable())).await.map(drop)
    }

    fn cost_rate(&self) -> f64 {
        self.settings.rate.unwrap_or(RATE)
    }

    /// Runs a workload. Returns what its database spends in a second, and what its clients have seen, if it has any.
    async fn spending(&self, workload: Workload, host: &Host) -> anyhow::Result<(Spending, Option<Sample>)> {
        let (at, rate) = (host.serve.at, self.cost_rate());
        let (warm_up, lasting) = (self.settings.span.warm_up.min(WARM_UP_MAX), self.settings.span.lasting);
        let measurement = async {
            tokio::time::sleep(warm_up).await;
            host.measure(lasting).await
        };
        match workload {
            Workload::Idle | Workload::Standby => Ok((measurement.await?, None)),
            Workload::Jobs => {
                let url = format!("redis://{at}");
                let jobs = bullmq::record(&url, Adding::PerSecond(rate), warm_up + lasting);
                let (spending, jobs) = tokio::try_join!(measurement, jobs)?;
                Ok((spending, Some(jobs.whole)))
            }
            Workload::Sessions => {
                let (cycle, keys) = (&[Request::Session], self.settings.keys);
                let sessions = Steady::start(Plan { frontends: vec![at], cycle, keys, rate });
                let spending = measurement.await?;
                Ok((spending, Some(sessions.finish().await.0)))
            }
        }
    }
}

fn add_totals(report: &mut Report, name: &str, per_second: Spending) {
    report.add(name, "MB of log a day", per_second.log_bytes * DAY_SECONDS / 1e6);
    report.add(name, "ids a day", per_second.transaction_ids * DAY_SECONDS);
    report.add(name, "GB sent a month", per_second.sent_bytes * MONTH_SECONDS / 1e9);
}

/// Adds the rate of a load, and what one of its jobs or sessions costs.
fn add_each(report: &mut Report, name: &str, each: Spending, load: Sample) {
    report.add(name, "a minute", load.per_second * 60.0);
    report.add(name, "bytes of log each", each.log_bytes);
    report.add(name, "page images each", each.page_images);
    report.add(name, "ids each", each.transaction_ids);
    report.sample(name, load);
}
