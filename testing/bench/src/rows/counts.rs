//! Instructions, allocations and system calls per operation. They show changes that are too small to time.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use tercet_harness::tools::is_installed;

use super::applications::{PHASES, run_library};
use super::{Bench, CLIENTS, Report};
use crate::load::work::Work;
use crate::load::{self, template};
use crate::systems::Place;
use crate::systems::callgrind::{Callgrind, PROGRAM, ROLES, UNITS};

/// The length of an idle period: three heartbeats, and more than a worker's maintenance interval.
const IDLE: Duration = Duration::from_secs(6);
const KEYS: &str = "MSET *1000 key:{i} {v}";
const INDEX: &str = "FT.CREATE items PREFIX 1 item: SCHEMA kind TEXT price NUMERIC \
                     | *200 HSET item:{i} kind lamp price {i} text {v}";

#[derive(Clone, Copy)]
enum Operation {
    /// A command template, and the number of clients that send it.
    Command(&'static str, usize),
    /// A BullMQ job is added and processed.
    Job,
    Search,
}

/// The workloads that are counted, each with its name and its number of operations. GET comes first, so that it is not
/// charged for work that trails writes.
const WORKLOADS: [(&str, Operation, u64); 6] = [
    ("get-1", Operation::Command("GET key:{r1000}", 1), 500),
    ("set-1", Operation::Command("SET key:{r1000} {v}", 1), 500),
    ("incr-1", Operation::Command("INCR counter", 1), 500),
    ("set-50", Operation::Command("SET key:{r1000} {v}", CLIENTS), 2_500),
    ("bullmq", Operation::Job, 400),
    ("search", Operation::Search, 300),
];

impl Operation {
    async fn repeat(self, at: SocketAddr, times: u64) -> anyhow::Result<()> {
        let (text, clients) = match self {
            Self::Command(text, clients) => (text, clients),
            Self::Search => ("FT.SEARCH items lamp", 1),
            Self::Job => {
                for phase in PHASES {
                    run_library("bullmq", phase, times, at).await?;
                }
                return Ok(());
            }
        };
        load::fill(at, Work { clients, ..Work::template(text, times) }).await
    }
}

impl Bench<'_> {
    pub(super) async fn counts(&self, report: &mut Report) -> anyhow::Result<()> {
        if !is_installed(PROGRAM) {
            report.skipped.push(format!("{PROGRAM} is not installed"));
            return Ok(());
        }
        report.wide = true;
        if let Some(dir) = &self.args.profiles {
            std::fs::create_dir_all(dir).context("--profiles")?;
        }
        let baseline = self.place.baseline.clone().map(|binary| ("baseline-", binary));
        for (prefix, tercet) in [("", self.place.tercet.clone())].into_iter().chain(baseline) {
            let place = Place { tercet, has_long_deadlines: true, ..self.place.clone() };
            Box::pin(self.count_build(prefix, &place, report)).await?;
        }
        for (name, ..) in WORKLOADS {
            for role in ROLES {
                let figure = format!("{name}: {role}");
                report.compare(&figure, &format!("baseline-{figure}"), UNITS[0], None);
            }
        }
        Ok(())
    }

    /// Runs the workloads on one build under callgrind, and adds its counts to the report. The names of its figures and
    /// profiles begin with `prefix`.
    async fn count_build(&self, prefix: &str, place: &Place, report: &mut Report) -> anyhow::Result<()> {
        let keep = |name: &str| self.args.profiles.as_ref().map(|dir| dir.join(format!("{prefix}{name}")));
        let mut cluster = Callgrind::start(place).await?;
        let at = cluster.tercet.resp();
        template::once(at, Work::template(KEYS, 1)).await?;
        template::once(at, Work::template("*1000 GET key:{i}", 1)).await?;
        cluster.tercet.in_tables().await?;
        cluster.instrument().await?;
        for (name, operation, times) in WORKLOADS.into_iter().filter(|(name, ..)| self.args.wants(name)) {
            if matches!(operation, Operation::Search) {
                match template::once(at, Work::template(INDEX, 1)).await {
                    Ok(_) => cluster.tercet.in_tables().await?,
                    Err(error) if error.to_string().contains("unknown command") => {
                        report.skipped.push(format!("{} has no search", place.tercet.path().display()));
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            let times = self.settings.scaled(times);
            operation.repeat(at, times.div_ceil(8)).await?;
            let pause = async {
                tokio::time::sleep(IDLE).await;
                anyhow::Ok(())
            };
            let idle = cluster.count(keep(&format!("{name}-idle")).as_deref(), pause).await?;
            let busy = cluster.count(keep(name).as_deref(), Box::pin(operation.repeat(at, times))).await?;
            self.progress.say(&format!("{prefix}{name}: counted for {:.0} s", busy.seconds));
            for (row, role) in ROLES.into_iter().enumerate() {
                for (column, unit) in UNITS.into_iter().enumerate() {
                    let background = idle.sums[row][column] * busy.seconds / idle.seconds;
                    let each = (busy.sums[row][column] - background) / times as f64;
                    report.add(&format!("{prefix}{name}: {role}"), unit, each);
                }
            }
        }
        cluster.tercet.end().await
    }
}
