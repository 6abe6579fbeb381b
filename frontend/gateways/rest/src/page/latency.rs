//! How long commands and requests took in the last minute.

use std::collections::{BTreeMap, VecDeque};

use tercet_commands::{Flag, Property};
use tercet_coordinator::overview::latency;
use tercet_session::latency::Histogram;

use super::rates::{SAMPLES, sparkline};
use super::{Html, html};
use crate::App;

const TITLES: [&str; 2] = ["Redis latency", "HTTP latency"];

/// A latency histogram: the number of durations in each bin, keyed by the middle of the bin in microseconds.
#[derive(Clone, Default)]
struct Counts(BTreeMap<u64, u64>);

impl Counts {
    fn add(&mut self, micros: u64, count: u64) {
        *self.0.entry(micros).or_default() += count;
    }

    fn of<'a>(histograms: impl IntoIterator<Item = &'a Histogram>) -> Self {
        let mut counts = Self::default();
        for (micros, count) in histograms.into_iter().flat_map(Histogram::bins) {
            counts.add(micros, count);
        }
        counts
    }

    /// Returns the counts that were added since `earlier`. The subtraction saturates, because CONFIG
    /// RESETSTAT makes counts fall.
    fn since(mut self, earlier: &Self) -> Self {
        for (micros, count) in &mut self.0 {
            *count = count.saturating_sub(earlier.0.get(micros).copied().unwrap_or(0));
        }
        self
    }

    fn percentile(&self, percent: u64) -> Option<u64> {
        let rank = (self.0.values().sum::<u64>() * percent).div_ceil(100).max(1);
        let mut seen = 0;
        for (micros, count) in &self.0 {
            seen += *count;
            if seen >= rank {
                return Some(*micros);
            }
        }
        None
    }
}

/// The recent latencies that the status page shows, as one series for each of [`TITLES`].
#[derive(Default)]
pub(super) struct Latency([Series; 2]);

#[derive(Default)]
struct Series {
    total: Counts,
    /// The histogram counts that each sampling interval added, newest first.
    samples: VecDeque<Counts>,
}

impl Latency {
    /// Takes a sample of the latencies of commands and requests. It leaves out commands that wait because
    /// their client asked them to.
    pub(super) fn sample(&mut self, app: &App) {
        let entries = app.gateway.table().entries().iter();
        let commands = entries
            .filter(|entry| !entry.has(Flag::Blocking) && !entry.is(Property::WaitsForReplicas))
            .filter_map(|entry| app.gateway.stats.command(entry.id).histogram());
        let totals = [Counts::of(commands), Counts::of([&app.requests.latency])];
        for (series, total) in self.0.iter_mut().zip(totals) {
            series.samples.push_front(total.clone().since(&series.total));
            series.samples.truncate(SAMPLES);
            series.total = total;
        }
    }

    pub(super) fn render(&self, out: &mut Html) {
        for (series, title) in self.0.iter().zip(TITLES) {
            let mut minute = Counts::default();
            for (micros, count) in series.samples.iter().flat_map(|sample| &sample.0) {
                minute.add(*micros, *count);
            }
            let (value, note) = match minute.percentile(99).zip(minute.percentile(50)) {
                Some((p99, median)) => {
                    (format!("≈ {}", latency(p99)), format!("1 min p99; median ≈ {}", latency(median)))
                }
                None => ("–".to_owned(), "idle in the last minute".to_owned()),
            };
            let line: Vec<u64> =
                series.samples.iter().map(|sample| sample.percentile(99).unwrap_or(0)).collect();
            html!(out, "<div class='card'><h2>{}</h2><b>{}</b>", title, value);
            sparkline(out, &line);
            html!(out, "<small>{}</small></div>", note);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn percentiles_cover_all_commands_and_only_the_interval() {
        let (get, set) = (Histogram::default(), Histogram::default());
        set.record(Duration::from_secs(5));
        let before = Counts::of([&get, &set]);
        for _ in 0..9 {
            get.record(Duration::from_micros(100));
        }
        set.record(Duration::from_millis(3));
        let interval = Counts::of([&get, &set]).since(&before);
        assert_eq!((interval.percentile(50), interval.percentile(99)), (Some(104), Some(2816)));
        assert_eq!(before.clone().since(&before).percentile(99), None);
    }

    #[test]
    fn the_figure_that_is_shown_is_within_a_fifth_of_the_truth() {
        for micros in std::iter::successors(Some(1), |micros| Some(micros + 1 + micros / 50)).take(900) {
            let histogram = Histogram::default();
            histogram.record(Duration::from_micros(micros));
            let shown = latency(Counts::of([&histogram]).percentile(99).unwrap());
            let (number, unit) = shown.split_once(' ').unwrap();
            let scale =
                [("µs", 1.0), ("ms", 1e3), ("s", 1e6)].iter().find(|(name, _)| *name == unit).unwrap().1;
            let ratio = number.parse::<f64>().unwrap() * scale / micros as f64;
            assert!((0.8..1.2).contains(&ratio), "{micros} µs are shown as {shown}");
        }
    }
}
