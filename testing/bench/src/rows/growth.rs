//! How the cost of a command changes with the number of workers, of keys and of clients, and with
//! the size of values.
//!
//! A rate says what a machine can do; what a command costs says why, and is what carries over to
//! other machines: the processor time of the frontend, of all workers together and of all their
//! PostgreSQL, for one command.

use super::{Bench, CLIENTS, KIB, Report, Settings, WORKERS};
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::machine::allow_files;
use crate::systems::tercet::Tercet;

/// The dimension that grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Axis {
    Workers,
    Keys,
    Values,
    Clients,
}

const PIPELINE: usize = 16;
const WORKER_NUMBERS: &[u16] = &[3, 4, 8];
const KEY_NUMBERS: &[u64] = &[10_000, 100_000, 1_000_000];
const VALUE_SIZES: &[usize] = &[VALUE_BYTES, KIB, 16 * KIB, 64 * KIB, 1024 * KIB];
const CLIENT_NUMBERS: &[usize] = &[1, 10, CLIENTS, 200, 1000];
const COMMANDS: [Command; 2] = [Command::Set, Command::Get];

const MIB: f64 = (1 << 20) as f64;

/// One place on the axis.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Point {
    name: String,
    workers: u16,
    work: Work,
}

impl Axis {
    pub(super) fn points(self, settings: &Settings) -> Vec<Point> {
        let point = |name: String, workers: u16, work: Work| Point { name, workers, work };
        let work = |clients, pipeline, value_bytes| {
            Work::new(Command::Set, clients, pipeline, value_bytes).among(settings.keys)
        };
        let busy = work(CLIENTS, PIPELINE, VALUE_BYTES);
        match self {
            Self::Workers => {
                let all = WORKER_NUMBERS.iter();
                all.map(|workers| point(format!("{workers} workers"), *workers, busy)).collect()
            }
            Self::Keys => {
                let most = KEY_NUMBERS[KEY_NUMBERS.len() - 1];
                let more = Some(settings.keys).filter(|keys| *keys > most);
                let all = KEY_NUMBERS.iter().copied().chain(more);
                all.map(|keys| point(format!("{keys} keys"), WORKERS, Work { keys, ..busy })).collect()
            }
            Self::Values => {
                let all = VALUE_SIZES.iter();
                all.map(|bytes| point(format!("{bytes} bytes"), WORKERS, work(CLIENTS, 1, *bytes))).collect()
            }
            Self::Clients => {
                let all = CLIENT_NUMBERS.iter();
                all.map(|clients| {
                    point(format!("{clients} clients"), WORKERS, work(*clients, 1, VALUE_BYTES))
                })
                .collect()
            }
        }
    }

    /// Whether every point has a cluster of its own.
    fn is_of_clusters(self) -> bool {
        matches!(self, Self::Workers | Self::Keys)
    }

    /// Clusters that it starts.
    pub(super) fn clusters(self, settings: &Settings) -> usize {
        if self.is_of_clusters() { self.points(settings).len() } else { 1 }
    }

    /// The number of measurements per round.
    pub(super) fn measurements(self, settings: &Settings) -> usize {
        self.points(settings).len() * COMMANDS.len()
    }
}

impl Bench<'_> {
    pub(super) async fn growth(&mut self, axis: Axis, report: &mut Report) -> anyhow::Result<()> {
        let points = axis.points(&self.settings);
        allow_files(points.iter().map(|point| point.work.clients).max().unwrap_or_default())?;
        let mut clusters = Vec::new();
        for point in points.iter().take(axis.clusters(&self.settings)) {
            let tercet = Tercet::start(self.place, point.workers).await?;
            clusters.push(tercet);
        }
        // The same cluster for all points, or the one of each.
        let of = |n: usize| if axis.is_of_clusters() { n } else { 0 };
        for (n, point) in points.iter().enumerate() {
            self.progress.say(&format!("{}: storing keys: {}", report.row, point.name));
            clusters[of(n)].fill(point.work).await?;
        }
        for round in 1..=self.settings.rounds {
            for command in COMMANDS {
                for (n, point) in points.iter().enumerate() {
                    let (tercet, work) = (&clusters[of(n)], Work { command, ..point.work });
                    let (name, pids) = (format!("{}, {}", point.name, command.name()), tercet.pids().await?);
                    let look = async || Ok((pids.cpu()?, [pids.frontend_memory()?, pids.worker_memory()?]));
                    let (sample, [(before, _), (after, memory)]) =
                        tercet.watch(work, self.settings.span, look).await?;
                    self.progress.say(&format!("{} {round}: {name}: {:.0}/s", report.row, sample.per_second));
                    report.costs(&name, sample, after.since(before));
                    report.add(&name, "MiB frontend", memory[0] as f64 / MIB);
                    report.add(&name, "MiB a worker", memory[1] as f64 / MIB);
                }
            }
        }
        report.wide = true;
        for mut tercet in clusters {
            tercet.check_durable().await?;
            tercet.end().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::sample::{Latency, Sample, Span};
    use crate::systems::usage::Cpu;

    fn settings(keys: u64) -> Settings {
        let span = Span { warm_up: Duration::ZERO, lasting: Duration::from_secs(1) };
        Settings { rounds: 1, span, keys, scale: 1.0, rate: None }
    }

    #[test]
    fn more_keys_than_the_usual_are_one_more_point() {
        let numbers = |keys| {
            let points = Axis::Keys.points(&settings(keys));
            points.iter().map(|point| point.work.keys).collect::<Vec<_>>()
        };
        assert_eq!(numbers(100_000), KEY_NUMBERS);
        assert_eq!(numbers(10_000_000), [KEY_NUMBERS, &[10_000_000]].concat());
    }

    #[test]
    fn only_one_thing_grows() {
        for axis in [Axis::Workers, Axis::Values, Axis::Clients] {
            let points = axis.points(&settings(1000));
            let same = |of: fn(&Point) -> u64| points.iter().all(|point| of(point) == of(&points[0]));
            let grows = [
                !same(|point| point.workers.into()),
                !same(|point| point.work.value_bytes as u64),
                !same(|point| point.work.clients as u64),
            ];
            assert_eq!(grows.iter().filter(|grows| **grows).count(), 1, "{axis:?}");
        }
    }

    #[test]
    fn costs_are_for_one_command() {
        let latency = Some(Latency { p50_us: 1500, p99_us: 9000, ..Latency::default() });
        let sample = Sample { seconds: 2.0, per_second: 500.0, latency, ..Sample::default() };
        let cpu = |frontend, workers, databases| {
            let ms = Duration::from_millis;
            Cpu { frontend: ms(frontend), workers: ms(workers), databases: ms(databases) }
        };
        let mut report = Report::default();
        report.costs("x", sample, cpu(20, 30, 60));
        let values: Vec<f64> =
            report.figures.iter().flat_map(|figure| figure.values.iter().copied()).collect();
        assert_eq!(values, [500.0, 1.5, 9.0, 20.0, 30.0, 60.0]);
    }
}
