//! Whether commands are batched as well with many threads as with one.

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::Target;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::systems::metrics::Metrics;
use crate::systems::tercet::Tercet;

const THREADS: [&str; 2] = ["1", "16"];
const WORKLOADS: [(&str, Command); 3] =
    [("set", Command::Set), ("get", Command::Get), ("incr", Command::Incr)];
const UNITS: [&str; 2] = ["messages per 1,000", "commits per 1,000"];

impl Bench<'_> {
    pub(super) async fn threads(&self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        let work = Work::new(Command::Set, CLIENTS, 1, VALUE_BYTES).among(self.settings.keys);
        let mut clusters = Vec::new();
        for threads in THREADS {
            let tercet = Tercet::start_with(self.place, WORKERS, &[], &[("TERCET_THREADS", threads)]).await?;
            tercet.fill(work).await?;
            clusters.push(tercet);
        }
        for (name, command) in WORKLOADS.into_iter().filter(|(name, _)| self.args.wants(name)) {
            let names = THREADS.map(|threads| format!("{name}: threads={threads}"));
            for _ in 0..self.settings.rounds {
                for (name, tercet) in names.iter().zip(&clusters) {
                    let (parts, pids) = (tercet.up.parts().await?, tercet.pids().await?);
                    let look = async || {
                        let messages = tercet.metrics().await?.messages();
                        let commits = tercet.sum_over("worker", &parts, Metrics::commits).await?;
                        anyhow::Ok(([messages, commits], pids.cpu()?))
                    };
                    let (sample, [(before, cpu_before), (after, cpu_after)]) =
                        tercet.watch(Work { command, ..work }, self.settings.span, look).await?;
                    let thousands = sample.per_second * sample.seconds / 1e3;
                    report.costs(name, sample, cpu_after.since(cpu_before));
                    for (column, unit) in UNITS.into_iter().enumerate() {
                        report.add(name, unit, (after[column] - before[column]) / thousands);
                    }
                }
            }
            // Reads commit nothing.
            for unit in UNITS.into_iter().take(if command == Command::Get { 1 } else { 2 }) {
                report.compare(&names[1], &names[0], unit, Some(target));
                if let Some(ratio) = report.ratios.last_mut().filter(|ratio| ratio.of == names[1]) {
                    ratio.of = format!("{}, {unit}", names[1]);
                }
            }
        }
        for tercet in &mut clusters {
            tercet.end().await?;
        }
        Ok(())
    }
}
