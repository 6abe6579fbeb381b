//! The row `soak` runs the production setup under a steady mixed load and faults, and shows whether its memory, its
//! disk space and its latency stay level.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use tercet_harness::wait;
use tokio::time::{Instant, sleep_until};

use super::faults::{self, Fault};
use super::lasting::{Lasting, settle};
use super::{Bench, Report, STEADY_RATE, Timeline};
use crate::figure::Spread;
use crate::load::steady::{self, Increments, Plan, Steady};
use crate::load::traffic::{MIXED, TALLY};
use crate::load::work::Work;
use crate::load::{self, INTERVAL};
use crate::machine;
use crate::sample::Sample;
use crate::systems::Kind;
use crate::systems::footprint::Footprint;
use crate::systems::tercet::Tercet;

const FRONTENDS: u16 = 3;
/// The progress shows one of this many intervals.
const INTERVALS_PER_LINE: u32 = 6;
const RETRY_DEADLINE: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A quantity has a name, a unit, and a function that reads it from an interval.
type Quantity = (&'static str, &'static str, fn(&Sample) -> Option<f64>);

/// The report has the median of each quantity in these parts of the run. Two medians could not tell a leak from
/// journals and caches that are still filling up.
const SIXTHS: [&str; 6] = ["first", "second", "third", "fourth", "fifth", "last"];

const QUANTITIES: [Quantity; 7] = [
    ("p99", "ms", |sample| Some(sample.latency?.p99_us as f64 / 1e3)),
    ("memory of frontends", "MiB", |sample| Some(sample.footprint?.frontends)),
    ("memory of workers", "MiB", |sample| Some(sample.footprint?.workers)),
    ("disk of databases", "MiB", |sample| Some(sample.footprint?.databases)),
    ("disk of write-ahead logs", "MiB", |sample| Some(sample.footprint?.wal)),
    ("disk of the archive", "MiB", |sample| Some(sample.footprint?.archive)),
    ("probe of the machine", "µs", |sample| Some(sample.probe_ms? * 1e3)),
];

impl Bench<'_> {
    pub(super) async fn soak(&self, report: &mut Report) -> anyhow::Result<()> {
        let mut tercet = Tercet::production(self.place, self.args.workers, FRONTENDS).await?;
        let keys = self.settings.keys;
        self.progress.say(&format!("storing {keys} keys"));
        load::fill(tercet.resp(), Lasting::Load.work(keys)).await?;
        load::fill(tercet.resp(), Work::template("RPUSH queue:{k} *10 {v}", steady::CLIENTS as u64)).await?;
        settle(&tercet.pids().await?).await?;
        let layout = tercet.up.even_layout(1, FRONTENDS.into()).await?;
        let frontends = Vec::from_iter(layout.0.iter().map(|frontend| frontend.address));

        let rate = self.settings.rate.unwrap_or(STEADY_RATE);
        let clients = Steady::start(Plan { frontends, cycle: MIXED, keys, rate });
        let (intervals, ()) = tokio::join!(
            self.record_intervals(&tercet, &clients),
            self.cause_faults(&tercet, &clients, report)
        );
        let (whole, increments) = clients.finish().await;
        report.clients("whole run", whole);
        for (name, unit, read) in QUANTITIES {
            let Some(medians) = medians_of_sixths(&intervals, read) else { continue };
            let names = SIXTHS.map(|sixth| format!("{name}, {sixth} sixth"));
            for (name, median) in names.iter().zip(medians) {
                report.add(name, unit, median);
            }
            let [_, second, _, fourth, _, last] = &names;
            report.compare(last, second, unit, None);
            report.compare(last, fourth, unit, None);
        }
        report.timelines.push(Timeline { system: Kind::Production.name(), round: 1, intervals });
        let checked = check_tally(tercet.resp(), increments, report).await;
        report.note("the counter", checked);
        tercet.check_durable().await?;
        tercet.end().await
    }

    /// Returns what the clients saw in each interval of the run, with the cluster's footprint and the machine's speed
    /// at the interval's end.
    async fn record_intervals(&self, tercet: &Tercet, clients: &Steady) -> Vec<Sample> {
        let (begun, mut intervals) = (Instant::now(), Vec::new());
        for nth in (1..).take_while(|nth| INTERVAL * (nth - 1) < self.settings.span.lasting) {
            sleep_until(begun + INTERVAL * nth).await;
            let mut sample = clients.take_interval();
            sample.footprint = Footprint::of(tercet).await.ok();
            let probed = tokio::task::spawn_blocking(machine::probe).await;
            sample.probe_ms = probed.ok().and_then(Result::ok).map(|time| time.as_secs_f64() * 1e3);
            if nth % INTERVALS_PER_LINE == 0 || sample.failures > 0 {
                let figures = QUANTITIES
                    .iter()
                    .filter_map(|(name, unit, read)| Some(format!("{name} {:.0} {unit}", read(&sample)?)));
                let figures = Vec::from_iter(figures).join(", ");
                self.progress
                    .say(&format!("{:.0}/s, {} errors, {figures}", sample.per_second, sample.failures));
            }
            intervals.push(sample);
        }
        intervals
    }

    /// Causes and heals the faults of the schedule. A fault that goes wrong fails the row, but the run goes on.
    async fn cause_faults(&self, tercet: &Tercet, clients: &Steady, report: &mut Report) {
        let (begun, up) = (Instant::now(), &tercet.up);
        for (fault, [killed, healed]) in faults::schedule(self.settings.span.lasting) {
            sleep_until(begun + killed).await;
            let outcome = async {
                let victim = fault.victim(up).await?;
                self.progress.say(&format!("{fault:?}: killing {victim}"));
                up.node("kill", &victim).await?;
                tokio::time::sleep(healed - killed).await;
                wait::until(RETRY_DEADLINE, RETRY_PAUSE, async || up.node("start", &victim).await).await?;
                if matches!(fault, Fault::ActiveFrontend | Fault::Standby) {
                    up.even_layout(1, FRONTENDS.into()).await?;
                    clients.spread();
                }
                Ok(())
            };
            report.note(&format!("{fault:?} after {killed:?}"), Box::pin(outcome).await);
        }
    }
}

/// Fails unless the counter holds every acknowledged increment, and no more than were sent.
async fn check_tally(at: SocketAddr, increments: Increments, report: &mut Report) -> anyhow::Result<()> {
    let read =
        async || Ok(redis::Cmd::hget(TALLY[0], TALLY[1]).query_async(&mut load::connect(at).await?).await?);
    let stored: Option<u64> = wait::until(RETRY_DEADLINE, RETRY_PAUSE, read).await?;
    let (stored, Increments { sent, acknowledged }) = (stored.unwrap_or(0), increments);
    for (name, count) in [("acknowledged", acknowledged), ("stored", stored), ("sent", sent)] {
        report.add(name, "increments", count as f64);
    }
    ensure!((acknowledged..=sent).contains(&stored), "{stored} is not between {acknowledged} and {sent}");
    Ok(())
}

/// Returns the median of a quantity in each sixth of the intervals. Returns `None` if some sixth has no reading.
fn medians_of_sixths(intervals: &[Sample], read: fn(&Sample) -> Option<f64>) -> Option<Vec<f64>> {
    let start = |nth: usize| intervals.len() * nth / SIXTHS.len();
    let median =
        |samples: &[Sample]| Some(Spread::of(&Vec::from_iter(samples.iter().filter_map(read)))?.median);
    (0..SIXTHS.len()).map(|nth| median(&intervals[start(nth)..start(nth + 1)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_interval_counts_in_one_sixth() {
        let intervals = Vec::from_iter((0..18).map(|rate| Sample::of(rate, Duration::from_secs(1))));
        let medians = |count| medians_of_sixths(&intervals[..count], |sample| Some(sample.per_second));
        assert_eq!(medians(18).unwrap(), [1.0, 4.0, 7.0, 10.0, 13.0, 16.0]);
        assert_eq!(medians(7).unwrap(), [0.0, 1.0, 2.0, 3.0, 4.0, 5.5]);
        assert_eq!(medians(5), None);
    }
}
