//! Keeps a recent count of the keys in each database, so that INFO need not ask the workers.
//!
//! A background task refreshes the count. While clients write, it asks the workers for estimates.
//! An exact size needs a checkpoint, so it is taken only once the writes have stopped. After a
//! failover, the new frontend shows its predecessor's count until it has one of its own.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_common::{Database, Databases, UnixMillis};
use tercet_coordinator::api::{Accuracy, KeyCounts, OpError};
use tercet_proto::scan::{database_counts_from_wire, database_counts_to_wire};
use tercet_proto::v1::DatabaseCount;
use tercet_scheduler::Job;

use crate::context::Context;
use crate::scan::exact::{self, ExactCount};
use crate::scan::{Scans, count};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The further pause between two checks while the count is exact.
const IDLE_PAUSE: Duration = Duration::from_millis(400);
/// The usual time between two counts, unless many writes follow a quiet time.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time between two counts while clients write. Short of that, a count stays until the writes since then
/// could have changed it by one part in [`STALE_PARTS`], because each count takes the workers' time from those clients.
const COUNT_INTERVAL_MAX: Duration = Duration::from_secs(15);
const STALE_PARTS: u64 = 100;
/// The threshold for a small number of keys or writes. With fewer keys than this, and fewer writes
/// since the last count, an outdated count is not shown: applications' tests expect INFO to include
/// their writes.
const FEW_KEYS: u64 = 1_000;

/// The last count of the keys in each database, and the number of writes by which its age is
/// judged.
///
/// Invariant: a count replaces only one that began before it, or at the same write and is no more reliable.
#[derive(Default)]
pub(super) struct Census {
    /// The number of writes and flushes that have ended. A count is outdated if this has risen
    /// since the count began.
    writes: AtomicU64,
    /// Whether a value was changed since [`Self::take_change`]. Seals, pages and Tercet's own records do not count.
    has_changed: AtomicBool,
    last: Mutex<Option<Counted>>,
    /// Held while an estimate is made because there is no count yet. After a failover all clients
    /// ask at once, and this lock makes them share one estimate.
    first: tokio::sync::Mutex<()>,
}

struct Counted {
    counts: KeyCounts,
    /// The value of [`Census::writes`] when this count began.
    writes: u64,
    basis: Basis,
}

/// How a count of keys was obtained. The variants are ordered from the least reliable to the most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Basis {
    /// The count was taken over from the previous active frontend. It is only ever shown, and no
    /// decision is based on it.
    Inherited,
    Estimate,
    Exact,
}

fn total(counts: &KeyCounts) -> u64 {
    counts.values().map(|count| count.live).sum()
}

/// Returns the time for which a count of this many keys stays, after so many writes.
fn interval(keys: u64, written: u64, are_writing: bool) -> Duration {
    if are_writing && written < keys / STALE_PARTS { COUNT_INTERVAL_MAX } else { COUNT_INTERVAL }
}

impl Census {
    pub(super) fn wrote(&self, writes: u64) {
        if writes > 0 {
            self.writes.fetch_add(writes, Ordering::Relaxed);
        }
    }

    pub(super) fn note_change(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }

    /// Whether a value was written, flushed or has expired since the last call.
    pub(super) fn take_change(&self) -> bool {
        self.has_changed.swap(false, Ordering::Relaxed)
    }

    /// The number of writes, flushes and expiries in this tenure.
    fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub(super) fn emptied(&self, databases: Databases) {
        if let Some(last) = &mut *self.last.lock() {
            last.counts.retain(|database, _| !databases.has(*database));
            (last.writes, last.basis) = (self.writes(), last.basis.min(Basis::Estimate));
        }
    }

    /// Returns the last count of keys, without the databases that `is_shown` rejects. Returns
    /// `None` if the caller has to count anew: there is no count, or it may be outdated and
    /// counting is cheap.
    fn recent(&self, is_shown: impl Fn(Database) -> bool) -> Option<KeyCounts> {
        let last = self.last.lock();
        let last = last.as_ref()?;
        let mut counts = last.counts.clone();
        counts.retain(|database, _| is_shown(*database));
        let written = self.writes() - last.writes;
        let is_current =
            last.basis == Basis::Exact && written == 0 && counts.values().all(|count| count.expiring == 0);
        let is_busy = written >= FEW_KEYS && !counts.is_empty();
        (is_current || is_busy || total(&counts) >= FEW_KEYS).then_some(counts)
    }

    /// Returns the last count of keys that this frontend has made itself, ignoring an inherited
    /// one.
    pub(super) fn last(&self) -> Option<KeyCounts> {
        self.last.lock().as_ref().filter(|last| last.basis > Basis::Inherited).map(|last| last.counts.clone())
    }

    fn record(&self, counted: Counted) {
        let mut last = self.last.lock();
        if last.as_ref().is_none_or(|last| (last.writes, last.basis) <= (counted.writes, counted.basis)) {
            *last = Some(counted);
        }
    }

    pub(super) async fn count(
        &self,
        context: &Context,
        scans: &Scans,
        accuracy: Accuracy,
    ) -> Result<KeyCounts, OpError> {
        match accuracy {
            Accuracy::Any => return self.last_count(scans).await,
            Accuracy::Recent => {
                if let Some(counts) = self.recent_count(context, scans).await? {
                    return Ok(counts);
                }
            }
            Accuracy::Sampled | Accuracy::ExactKeys | Accuracy::ExactKeysAndBytes => {}
        }
        let writes = self.writes();
        let ExactCount { counts, has_exact_bytes } = exact::count(scans, accuracy).await?;
        let basis = if has_exact_bytes { Basis::Exact } else { Basis::Estimate };
        self.record(Counted { counts: counts.clone(), writes, basis });
        Ok(counts)
    }

    async fn estimate(&self, scans: &Scans, job: Option<Job>) -> Result<KeyCounts, OpError> {
        let writes = self.writes();
        let counts = count::at_workers(scans, Accuracy::Any, &[], UnixMillis::now(), job).await?;
        self.record(Counted { counts: counts.clone(), writes, basis: Basis::Estimate });
        Ok(counts)
    }

    /// `None` if an exact count is needed. That is slow beside a long log, so a new frontend tries an estimate first.
    async fn recent_count(&self, context: &Context, scans: &Scans) -> Result<Option<KeyCounts>, OpError> {
        let retired = context.numbering.layout().retired;
        let recent = || self.recent(|stored| !retired.contains(&stored));
        match recent() {
            None => self.last_count(scans).await.map(|_| recent()),
            counts => Ok(counts),
        }
    }

    /// Returns this frontend's last count of keys in wire format, for its successor to pass to
    /// [`Self::inherit`].
    pub(super) fn to_wire(&self) -> Vec<DatabaseCount> {
        database_counts_to_wire(self.last().unwrap_or_default())
    }

    /// Adopts the previous active frontend's count of keys.
    pub(super) fn inherit(&self, counts: &[DatabaseCount]) {
        if let Ok(counts) = database_counts_from_wire(counts) {
            self.record(Counted { counts, writes: 0, basis: Basis::Inherited });
        }
    }

    /// Returns this frontend's last count of keys, however old. If it has none, it asks the workers
    /// for an estimate.
    async fn last_count(&self, scans: &Scans) -> Result<KeyCounts, OpError> {
        let _first = self.first.lock().await;
        match self.last() {
            Some(counts) => Ok(counts),
            None => self.estimate(scans, None).await,
        }
    }

    /// Keeps the count recent, for as long as it is polled.
    pub(crate) async fn run(&self, context: &Context, scans: &Scans) {
        let (mut counted_at, mut was_quiet, mut writes_seen) = (None::<Instant>, true, 0);
        loop {
            tercet_os::beat::sleep(CHECK_INTERVAL).await;
            let (written, keys, was_exact) = self.last.lock().as_ref().map_or((u64::MAX, 0, false), |last| {
                (self.writes() - last.writes, total(&last.counts), last.basis == Basis::Exact)
            });
            let are_writing = std::mem::replace(&mut writes_seen, self.writes()) != writes_seen;
            let is_due = counted_at.is_none_or(|at| at.elapsed() >= interval(keys, written, are_writing))
                || was_quiet && written >= FEW_KEYS;
            if was_exact && written == 0 {
                tercet_os::beat::sleep(IDLE_PAUSE).await;
                continue;
            }
            if !context.readiness.is_serving() || !is_due {
                continue;
            }
            let counted = match written {
                0 => self.count(context, scans, Accuracy::ExactKeysAndBytes).await,
                _ => self.estimate(scans, Some(Job::KeyCount)).await,
            };
            // After a failure the last count stays.
            context.hub.background().note("counting the keys", counted);
            (counted_at, was_quiet) = (Some(Instant::now()), written < FEW_KEYS);
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::KeyCount;

    use super::*;

    #[test]
    fn an_outdated_count_is_shown_only_where_keys_or_writes_are_many() {
        for (live, written, is_shown) in [(5, 0, true), (5, 1, false), (5, 5_000, true), (5_000, 1, true)] {
            let census = Census::default();
            let counts = KeyCounts::from([(Database::ZERO, KeyCount { live, ..KeyCount::default() })]);
            census.record(Counted { counts: counts.clone(), writes: 0, basis: Basis::Exact });
            census.wrote(written);
            assert_eq!(census.recent(|_| true).is_some(), is_shown, "{live} keys, {written} writes");
            census.wrote(1);
            census.emptied(Databases::CLIENTS);
            census.record(Counted { counts, writes: 0, basis: Basis::Exact });
            assert_eq!(census.recent(|_| true), None, "a count from before the flush is ignored");
        }
    }

    #[test]
    fn a_count_stays_longer_only_while_few_writes_go_to_many_keys() {
        assert_eq!(interval(1_000_000, 9_999, true), COUNT_INTERVAL_MAX);
        for (keys, written, are_writing) in [(1_000_000, 10_000, true), (1_000_000, 1, false), (50, 1, true)]
        {
            assert_eq!(interval(keys, written, are_writing), COUNT_INTERVAL);
        }
    }

    #[test]
    fn a_large_inherited_count_is_shown_until_the_frontend_has_counted() {
        let counts = |live| KeyCounts::from([(Database::ZERO, KeyCount { live, ..KeyCount::default() })]);
        for (live, shown) in [(5, None), (5_000, Some(counts(5_000)))] {
            let census = Census::default();
            let inherit =
                || census.record(Counted { counts: counts(live), writes: 0, basis: Basis::Inherited });
            inherit();
            assert_eq!((census.recent(|_| true), census.last()), (shown, None));
            census.emptied(Databases::CLIENTS);
            assert_eq!((census.recent(|_| true), census.last()), (None, None));
            census.record(Counted { counts: counts(7_000), writes: 0, basis: Basis::Estimate });
            inherit();
            assert_eq!(census.recent(|_| true), Some(counts(7_000)));
        }
    }
}
