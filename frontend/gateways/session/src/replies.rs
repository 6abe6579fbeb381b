//! Counts served and failed replies as clients would count them, one for each command or request, and derives
//! symptoms from lasting failures.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tercet_monitoring::metrics;
use tercet_monitoring::symptom::{Name, Symptom};

/// The prefixes of the error replies that count as failures of the cluster, rather than mistakes of the client. The
/// last is the timeout of a search.
const FAILURES: [&str; 8] = [
    "NOREPLICAS ",
    "UNCERTAIN ",
    "BUSY ",
    "CLUSTERDOWN ",
    "LOADING ",
    "OOM ",
    "ERR a stored value is damaged",
    "Timeout ",
];
/// The number of samples, a second apart, from which the symptoms of failing replies are derived.
const SAMPLES: usize = 10;
/// The number of samples that must lie between the first and the last error before failing replies are a symptom.
/// The errors of a failover are closer together.
const FAILING_SPAN_MIN: usize = 2;
const FAILED_PERCENT_MIN: u64 = 1;

#[derive(Default)]
pub struct Replies {
    /// The number of commands and requests served since the last sample was taken.
    served: AtomicU64,
    current: Mutex<Sample>,
    samples: Mutex<VecDeque<Sample>>,
}

#[derive(Default)]
struct Sample {
    served: u64,
    failed: u64,
    /// The kind of the last error in this sample, such as `NOREPLICAS`.
    error: Option<&'static str>,
    /// The name of the limit that last kept a client from connecting in this sample.
    limit: Option<&'static str>,
}

impl Replies {
    pub fn served(&self) {
        self.served.fetch_add(1, Ordering::Relaxed);
    }

    pub fn failed(&self, kind: &'static str) {
        let mut current = self.current.lock();
        (current.failed, current.error) = (current.failed + 1, Some(kind));
    }

    /// Counts an error reply: as failed if the cluster is at fault, and as served if it answers a mistake of the
    /// client.
    pub(crate) fn error(&self, line: &str) {
        let line = line.trim_prefix("EXECABORT Transaction discarded because of: ");
        match FAILURES.iter().find(|start| line.starts_with(*start)) {
            Some(start) => self.failed(start.trim_end()),
            None => self.served(),
        }
    }

    /// Counts a connection for which `limit` leaves no room.
    pub fn kept_out(&self, limit: &'static str) {
        self.failed("ERR max number of clients reached");
        self.current.lock().limit = Some(limit);
    }

    /// Closes the current sample of served and failed replies, and adds it to the metrics and to
    /// the history. Must be called once a second.
    pub(crate) fn sample(&self) {
        let sample = Sample {
            served: self.served.swap(0, Ordering::Relaxed),
            ..std::mem::take(&mut self.current.lock())
        };
        metrics::REPLIES.counter(&["served"]).increment(sample.served);
        metrics::REPLIES.counter(&["failed"]).increment(sample.failed);
        let mut samples = self.samples.lock();
        samples.push_front(sample);
        samples.truncate(SAMPLES);
    }

    pub(crate) fn symptoms(&self) -> Vec<Symptom> {
        let samples = self.samples.lock();
        let (served, failed) =
            samples.iter().fold((0, 0), |sums, it| (sums.0 + it.served, sums.1 + it.failed));
        let percent = 100 * failed / (served + failed).max(1);
        let errors: Vec<_> =
            samples.iter().enumerate().filter_map(|(age, it)| Some((age, it.error?))).collect();
        let is_lasting =
            matches!(errors[..], [(newest, _), .., (oldest, _)] if oldest - newest >= FAILING_SPAN_MIN);
        let failing = (is_lasting && percent >= FAILED_PERCENT_MIN).then(|| {
            let cause = format!(
                "{percent} % of the commands of the last {SAMPLES} s have failed, the last with {}",
                errors[0].1
            );
            Symptom::new(Name::CommandsFailing, cause)
        });
        let limit = samples.iter().find_map(|it| it.limit);
        let full =
            limit.map(|limit| Symptom::new(Name::TooManyClients, format!("it refuses clients at {limit}")));
        failing.into_iter().chain(full).collect()
    }
}

/// Takes a final sample, because the last replies before a failover are the likeliest to have
/// failed.
impl Drop for Replies {
    fn drop(&mut self) {
        self.sample();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_errors_of_the_cluster_are_a_symptom() {
        let replies = Replies::default();
        let second = |line| {
            replies.served();
            replies.error(line);
            replies.sample();
            replies.symptoms()
        };
        for line in ["WRONGTYPE no", "BUSYGROUP no", "UNCERTAIN no", "BUSY no"] {
            assert_eq!(second(line), []);
        }
        let cause = "30 % of the commands of the last 10 s have failed, the last with OOM";
        assert_eq!(second("OOM no"), [Symptom::new(Name::CommandsFailing, cause)]);
        (0..SAMPLES).for_each(|_| replies.sample());
        assert_eq!(replies.symptoms(), []);
    }
}
