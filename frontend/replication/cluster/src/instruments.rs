//! The metrics of operations and of calls to workers.
//!
//! All handles are registered once, so that recording needs no lookup by label. The cores collect
//! their completions, calls and counts, which are recorded here in batches.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram};
use parking_lot::RwLock;
use tercet_common::WorkerId;
use tercet_coordinator::api::OpError;
use tercet_coordinator::status::PartitionStatus;
use tercet_core::{CallKind, CallOutcome, Completion, Counts, Ended, WorkerIx};
use tercet_monitoring::metrics as m;

const KINDS: [&str; 4] = ["read", "blind", "update", "flush"];
const OUTCOMES: [&str; 6] = ["ok", "no_quorum", "uncertain", "busy", "unavailable", "refused"];

struct WorkerHandles {
    calls: Vec<[Counter; CallOutcome::NAMES.len()]>,
    seconds: [Histogram; CallKind::NAMES.len()],
}

/// The handles of a shard's metrics.
///
/// Invariant: each worker's handles lie at its index in `workers`.
pub(super) struct Instruments {
    operations: [[Counter; OUTCOMES.len()]; KINDS.len()],
    seconds: [Histogram; KINDS.len()],
    in_flight: Gauge,
    hits: Counter,
    misses: Counter,
    combined: Counter,
    repairs: [Counter; 2],
    hedged: [Counter; 3],
    remembered: [Counter; 2],
    lease_checks: [Counter; 2],
    takeovers: [Counter; 2],
    clock_conflicts: Counter,
    expired: Counter,
    under_replicated: Gauge,
    unavailable: Gauge,
    workers: RwLock<Vec<WorkerHandles>>,
}

fn outcome(error: Option<&OpError>) -> usize {
    match error {
        None => 0,
        Some(OpError::NoQuorum { .. } | OpError::NotTaken | OpError::Unsettled) => 1,
        Some(OpError::Uncertain) => 2,
        Some(OpError::Busy(_)) => 3,
        Some(
            OpError::ReadUnavailable
            | OpError::Abstained
            | OpError::Loading(_)
            | OpError::Damaged
            | OpError::OtherShard
            | OpError::ReadOnly
            | OpError::MixesCache(_)
            | OpError::CacheFull,
        ) => 4,
        Some(OpError::ValueTooLarge { .. } | OpError::TooManyElements { .. }) => 5,
    }
}

impl Instruments {
    pub(super) fn new() -> Self {
        let operations = KINDS.map(|kind| OUTCOMES.map(|outcome| m::OPERATIONS.counter(&[kind, outcome])));
        Self {
            operations,
            seconds: KINDS.map(|kind| m::OPERATION_SECONDS.histogram(&[kind])),
            in_flight: m::OPERATIONS_IN_FLIGHT.gauge(&[]),
            hits: m::READ_RESULTS.counter(&["hit"]),
            misses: m::READ_RESULTS.counter(&["miss"]),
            combined: m::COMBINED.counter(&[]),
            repairs: ["replicated", "rewritten"].map(|result| m::READ_REPAIRS.counter(&[result])),
            hedged: ["unequal", "slow", "failed"].map(|reason| m::HEDGED_READS.counter(&[reason])),
            remembered: ["proven", "unproven"].map(|result| m::REMEMBERED_READS.counter(&[result])),
            lease_checks: ["held", "missed"].map(|result| m::LEASE_CHECKS.counter(&[result])),
            takeovers: ["owned", "failed"].map(|outcome| m::TAKEOVERS.counter(&[outcome])),
            clock_conflicts: m::CLOCK_CONFLICTS.counter(&[]),
            expired: m::EXPIRED_KEYS.counter(&[]),
            under_replicated: m::PARTITIONS_UNDER_REPLICATED.gauge(&[]),
            unavailable: m::PARTITIONS_UNAVAILABLE.gauge(&[]),
            workers: RwLock::default(),
        }
    }

    /// Registers the metrics of calls to a worker.
    pub(super) fn add_worker(&self, worker: WorkerIx, id: &WorkerId) {
        assert_eq!(self.workers.read().len(), usize::from(worker), "workers are added in order");
        self.workers.write().push(WorkerHandles {
            calls: CallKind::NAMES
                .map(|call| CallOutcome::NAMES.map(|o| m::REPLICA_CALLS.counter(&[id.as_str(), call, o])))
                .into(),
            seconds: CallKind::NAMES.map(|call| m::REPLICA_CALL_SECONDS.histogram(&[id.as_str(), call])),
        });
    }

    pub(super) fn completions(&self, completions: &[Completion], now: Duration, left: usize) {
        for completion in completions {
            let (kind, error, since) = match completion {
                Completion::Read { result, since, .. } => {
                    match result {
                        Ok(Some(_)) => self.hits.increment(1),
                        Ok(None) => self.misses.increment(1),
                        Err(_) => {}
                    }
                    (0, result.as_ref().err(), since)
                }
                Completion::Write { outcome, blind, since, .. } => {
                    (if *blind { 1 } else { 2 }, outcome.as_ref().err(), since)
                }
                Completion::Flush { result, since, .. } => (3, result.as_ref().err(), since),
                // A rewrite is a repair, and does not count as a client's operation.
                Completion::Rewrite { .. } => continue,
            };
            self.operations[kind][outcome(error)].increment(1);
            self.seconds[kind].record(now.saturating_sub(*since).as_secs_f64());
        }
        self.in_flight.set(left as f64);
    }

    pub(super) fn calls(&self, ended: &[Ended]) {
        if ended.is_empty() {
            return;
        }
        let workers = self.workers.read();
        for call in ended {
            let Some(handles) = workers.get(usize::from(call.worker)) else { continue };
            handles.calls[call.kind as usize][call.outcome as usize].increment(1);
            handles.seconds[call.kind as usize].record(call.took.as_secs_f64());
        }
    }

    pub(super) fn counts(&self, counts: &Counts) {
        if *counts == Counts::default() {
            return;
        }
        self.combined.increment(counts.combined);
        self.repairs[0].increment(counts.repairs_replicated);
        self.repairs[1].increment(counts.repairs_rewritten);
        self.hedged[0].increment(counts.hedged_unequal);
        self.hedged[1].increment(counts.hedged_slow);
        self.hedged[2].increment(counts.hedged_failed);
        self.remembered[0].increment(counts.cached);
        self.remembered[1].increment(counts.unproven);
        self.lease_checks[0].increment(counts.lease_held);
        self.lease_checks[1].increment(counts.lease_missed);
        self.takeovers[0].increment(counts.takeovers);
        self.takeovers[1].increment(counts.takeovers_failed);
        self.clock_conflicts.increment(counts.clock_conflicts);
        self.expired.increment(counts.expired);
    }

    pub(super) fn partitions(&self, status: &PartitionStatus) {
        self.under_replicated.set(status.under_replicated as f64);
        self.unavailable.set(status.unavailable as f64);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use metrics::{CounterFn, GaugeFn, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};
    use parking_lot::Mutex;

    use super::*;

    /// A recorder that keeps one number for each series. For a histogram, that is the sum.
    #[derive(Default)]
    struct Totals(Mutex<BTreeMap<String, Arc<Total>>>);

    #[derive(Default)]
    struct Total(Mutex<f64>);

    impl Totals {
        fn of(&self, key: &Key) -> Arc<Total> {
            let labels = Vec::from_iter(key.labels().map(|it| format!("{}={}", it.key(), it.value())));
            let name = format!("{}{{{}}}", key.name().trim_start_matches("tercet_"), labels.join(","));
            self.0.lock().entry(name.replace("{}", "")).or_default().clone()
        }
    }

    impl Recorder for Totals {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
            Counter::from_arc(self.of(key))
        }

        fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::from_arc(self.of(key))
        }

        fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::from_arc(self.of(key))
        }
    }

    impl HistogramFn for Total {
        fn record(&self, value: f64) {
            *self.0.lock() += value;
        }
    }

    impl CounterFn for Total {
        fn increment(&self, value: u64) {
            self.record(value as f64);
        }

        fn absolute(&self, value: u64) {
            self.set(value as f64);
        }
    }

    impl GaugeFn for Total {
        fn increment(&self, value: f64) {
            self.record(value);
        }

        fn decrement(&self, value: f64) {
            self.record(-value);
        }

        fn set(&self, value: f64) {
            *self.0.lock() = value;
        }
    }

    /// Returns the sorted series that are not zero after `record`.
    fn series(record: impl FnOnce(&Instruments)) -> Vec<String> {
        let totals = Totals::default();
        metrics::with_local_recorder(&totals, || record(&Instruments::new()));
        let series = totals.0.into_inner().into_iter().map(|(name, it)| format!("{name} {}", *it.0.lock()));
        series.filter(|line| !line.ends_with(" 0")).collect()
    }

    fn id(name: &str) -> WorkerId {
        WorkerId::new(name).unwrap()
    }

    #[test]
    fn operations_count_by_kind_and_outcome_but_rewrites_do_not() {
        let since = Duration::from_secs(3);
        let read = |result| Completion::Read { done: Box::new(drop), result, whole: true, since };
        let completions = [
            read(Ok(None)),
            read(Err(OpError::ReadUnavailable)),
            Completion::Flush { done: Box::new(drop), result: Err(OpError::Uncertain), since },
            Completion::Rewrite { done: Box::new(drop), result: Ok(()) },
        ];
        let expected = [
            "operation_duration_seconds{kind=flush} 2",
            "operation_duration_seconds{kind=read} 4",
            "operations_in_flight 7",
            "operations_total{kind=flush,outcome=uncertain} 1",
            "operations_total{kind=read,outcome=ok} 1",
            "operations_total{kind=read,outcome=unavailable} 1",
            "read_results_total{result=miss} 1",
        ];
        assert_eq!(series(|it| it.completions(&completions, Duration::from_secs(5), 7)), expected);
    }

    #[test]
    fn a_call_counts_for_the_worker_at_its_index() {
        let (kind, outcome, took) = (CallKind::GetForWrite, CallOutcome::Timeout, Duration::from_secs(2));
        let shown = series(|instruments| {
            instruments.add_worker(0, &id("a"));
            instruments.add_worker(1, &id("b"));
            instruments.calls(&[2, 1].map(|worker| Ended { worker, kind, outcome, took }));
        });
        let expected = [
            "replica_call_duration_seconds{worker=b,call=get_for_write} 2",
            "replica_calls_total{worker=b,call=get_for_write,outcome=timeout} 1",
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    #[should_panic(expected = "workers are added in order")]
    fn no_worker_is_left_out() {
        Instruments::new().add_worker(1, &id("b"));
    }

    #[test]
    fn each_count_of_a_core_has_its_own_series() {
        let counts = Counts {
            clock_conflicts: 1,
            combined: 2,
            expired: 3,
            hedged_failed: 4,
            hedged_slow: 5,
            hedged_unequal: 6,
            lease_held: 7,
            lease_missed: 8,
            takeovers_failed: 9,
            takeovers: 10,
            repairs_replicated: 11,
            repairs_rewritten: 12,
            cached: 13,
            unproven: 14,
            // Only the throttle of expiry uses this one.
            expiring: 15,
        };
        let expected = [
            "clock_conflicts_total 1",
            "combined_operations_total 2",
            "expired_keys_total 3",
            "hedged_reads_total{reason=failed} 4",
            "hedged_reads_total{reason=slow} 5",
            "hedged_reads_total{reason=unequal} 6",
            "lease_checks_total{result=held} 7",
            "lease_checks_total{result=missed} 8",
            "partition_takeovers_total{outcome=failed} 9",
            "partition_takeovers_total{outcome=owned} 10",
            "read_repairs_total{result=replicated} 11",
            "read_repairs_total{result=rewritten} 12",
            "remembered_reads_total{result=proven} 13",
            "remembered_reads_total{result=unproven} 14",
        ];
        assert_eq!(series(|instruments| instruments.counts(&counts)), expected);
    }
}
