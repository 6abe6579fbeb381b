//! One measurement of one system.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::systems::footprint::Footprint;

/// How long something is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Span {
    /// How long the same workload runs before the measurement starts.
    pub(crate) warm_up: Duration,
    pub(crate) lasting: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Sample {
    /// The length of the measurement.
    pub(crate) seconds: f64,
    /// The number of successful operations per second.
    pub(crate) per_second: f64,
    /// The percentiles of the operations' latency, or `None` if it was not recorded.
    pub(crate) latency: Option<Latency>,
    /// Failed operations. Must be zero unless the server is overloaded on purpose.
    pub(crate) failures: u64,
    /// The error text of one failure.
    pub(crate) failure: Option<String>,
    /// The cluster's memory and disk space at the end of the measurement, if they were recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) footprint: Option<Footprint>,
    /// The result of [`crate::machine::probe`] at the end of the measurement, if the machine was probed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) probe_ms: Option<f64>,
}

impl Sample {
    /// Makes a sample, without latencies, from a number of operations that were timed together.
    pub(crate) fn of(operations: u64, took: Duration) -> Self {
        let seconds = took.as_secs_f64();
        Self { seconds, per_second: operations as f64 / seconds, ..Self::default() }
    }
}

/// A long measurement, as a whole and in consecutive intervals.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) whole: Sample,
    pub(crate) intervals: Vec<Sample>,
}

/// An hour, in microseconds. Clients that fall behind their schedule during a long copy can be many minutes late.
const LATENCY_MAX_US: u64 = 3_600_000_000;

/// A histogram of microseconds, precise to a thousandth. Longer ones, recorded as saturating, count
/// as the longest.
pub(crate) fn histogram() -> Histogram<u64> {
    // Bounds are required: an auto-resizing histogram would clamp long latencies to almost zero.
    Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("the bounds are sound")
}

/// Records a latency in a histogram of microseconds, as at least one microsecond.
pub(crate) fn record(histogram: &mut Histogram<u64>, latency: Duration) {
    let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    histogram.saturating_record(us.max(1));
}

/// Percentiles and the maximum of a latency, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Latency {
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) p999_us: u64,
    pub(crate) max_us: u64,
}

impl Latency {
    /// Reads the percentiles and the maximum from a histogram of microseconds.
    pub(crate) fn of(histogram: &Histogram<u64>) -> Self {
        Self {
            p50_us: histogram.value_at_quantile(0.5),
            p99_us: histogram.value_at_quantile(0.99),
            p999_us: histogram.value_at_quantile(0.999),
            max_us: histogram.max(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_read_from_the_histogram() {
        let mut histogram = histogram();
        (1..=1000).for_each(|us| record(&mut histogram, Duration::from_micros(us)));
        let expected = Latency { p50_us: 500, p99_us: 990, p999_us: 999, max_us: 1000 };
        assert_eq!(Latency::of(&histogram), expected);
    }
    /// An auto-resizing histogram does not grow on a saturating record, which turned milliseconds
    /// into 2 µs.
    #[test]
    fn a_high_latency_is_not_taken_for_a_low_one() {
        for us in [5_000, 1_000_000, 59_000_000] {
            let mut histogram = histogram();
            record(&mut histogram, Duration::from_micros(us));
            let p50_us = Latency::of(&histogram).p50_us;
            assert!(p50_us.abs_diff(us) <= us / 500, "{us} became {p50_us}");
        }
        let mut histogram = histogram();
        record(&mut histogram, Duration::from_hours(24));
        assert!(Latency::of(&histogram).max_us >= LATENCY_MAX_US);
    }
}
