//! One consumer's view of the change queue. A [`Reader`] keeps the events that pass its [`Filter`] until they are
//! consumed, and hands them out in order once their outcomes are known.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tercet_common::Key;
use tercet_core::op::OpError;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::documents::Documents;
use super::event::{Event, WriteOutcome, is_followed};
use super::log::{Entry, Excerpt, Log, Position};

/// The weight of unconsumed changes, in bytes, above which the writers of an index's keys wait. It equals about
/// 16,000 small changes.
pub(super) const INDEX_BACKLOG_WEIGHT_MAX: usize = 64 * 1024 * 1024;
/// The weight of the events that [`Reader::ended`] returns at a time.
const EXCERPT_WEIGHT_MAX: usize = INDEX_BACKLOG_WEIGHT_MAX / 8;

/// Selects the events of a reader, and decides what happens when it falls behind.
pub enum Filter {
    /// The writes and doubts that concern one search index. Their writers wait while the reader is behind.
    Index(Arc<Documents>),
    /// The writes and doubts in the first `databases` databases, and those of the hidden keys that
    /// [are followed](is_followed). No writer waits for the reader: it is closed if it falls behind.
    Followers { databases: u16 },
    /// The expiries of the keys that [`Self::Followers`] selects. This reader is closed if it falls behind, too.
    Expiries { databases: u16 },
}

/// One consumer's part of the change queue: the events that have passed its filter, in their serial order.
pub struct Reader {
    pub(super) filter: Filter,
    pub(super) log: Mutex<Log>,
    /// The weight of the unconsumed changes of an index, for writers to read without the lock.
    backlog_weight: AtomicUsize,
    /// The sum of `backlog_weight` over all readers of the queue.
    backlog_total: Arc<AtomicUsize>,
    has_ended: Notify,
    /// A token that is cancelled before the reader misses a change. From then on, nothing that was derived from the
    /// reader's events may be used.
    pub closed: CancellationToken,
    /// The reason why the reader was closed, as given to the first call of [`Self::close`].
    reason: OnceLock<&'static str>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.backlog_total.fetch_sub(*self.backlog_weight.get_mut(), Ordering::Relaxed);
    }
}

impl Reader {
    /// Creates a reader. `weight_max` limits the history of an index, and the backlog of a reader for followers.
    pub(super) fn new(filter: Filter, weight_max: usize, backlog_total: Arc<AtomicUsize>) -> Self {
        let (backlog_weight, has_ended, closed, reason) = Default::default();
        Self {
            filter,
            log: Log::new(weight_max).into(),
            backlog_weight,
            backlog_total,
            has_ended,
            closed,
            reason,
        }
    }

    pub(super) fn documents(&self) -> Option<&Documents> {
        if let Filter::Index(documents) = &self.filter { Some(documents) } else { None }
    }

    /// Whether the filter selects the changes of this key.
    pub fn covers(&self, key: &Key) -> bool {
        match &self.filter {
            Filter::Index(documents) => documents.covers(key),
            // Spares and retired databases have numbers that clients cannot select.
            Filter::Followers { databases } | Filter::Expiries { databases } => {
                key.database().get() < *databases || key.database().is_hidden() && is_followed(key)
            }
        }
    }

    /// The weight of an index's unconsumed changes.
    pub(super) fn backlog_weight(&self) -> usize {
        self.backlog_weight.load(Ordering::Relaxed)
    }

    /// Appends an event that the consumer itself has made, such as a snapshot's cut, to this reader only.
    pub fn record(self: &Arc<Self>, event: Event) -> Recorded {
        let mut recorded = Recorded::default();
        recorded.append(self, Entry::new(event));
        recorded
    }

    /// Returns the position after the reader's last event. Every write that anybody can have seen so far lies before
    /// it.
    pub fn end(&self) -> Position {
        self.log.lock().end()
    }

    /// Waits until the event at `from` has its outcome, and returns it with some of the following ones that have
    /// theirs. `from` must not be consumed yet.
    pub async fn ended(&self, from: Position) -> Excerpt {
        loop {
            if let Some(ended) = self.log.lock().ended(from, EXCERPT_WEIGHT_MAX) {
                return ended;
            }
            self.has_ended.notified().await;
        }
    }

    /// Returns all events from `from` on that are recorded so far, once each has its outcome. There may be none.
    pub async fn all_ended(&self, from: Position) -> Excerpt {
        let (mut all, end) = (Excerpt { entries: Vec::new(), end: from }, self.end());
        while all.end < end {
            let next = self.ended(all.end).await;
            all.entries.extend(next.entries);
            all.end = next.end;
        }
        all
    }

    /// Takes the events before a position out of the backlog. They must have their outcomes.
    pub fn consume(&self, upto: Position) {
        // Large values take time to free, so they are dropped after the lock is released.
        drop(self.change_backlog(|log| log.consume(upto)));
    }

    fn change_backlog<T>(&self, change: impl FnOnce(&mut Log) -> T) -> T {
        let mut log = self.log.lock();
        let output = change(&mut log);
        if self.documents().is_some() {
            let before = self.backlog_weight.swap(log.backlog_weight, Ordering::Relaxed);
            self.backlog_total.fetch_add(log.backlog_weight.wrapping_sub(before), Ordering::Relaxed);
        } else if log.backlog_weight > log.weight_max {
            self.close("more writes waited to be sent than `memory-bytes` allows");
        }
        output
    }

    pub(super) fn close(&self, reason: &'static str) {
        self.reason.get_or_init(|| reason);
        self.closed.cancel();
    }

    /// Fails with the reason if the reader is closed.
    pub fn check_open(&self) -> Result<(), &'static str> {
        if self.closed.is_cancelled() { Err(self.reason()) } else { Ok(()) }
    }

    /// Waits until the reader is closed, and returns the reason.
    pub async fn until_closed(&self) -> &'static str {
        self.closed.cancelled().await;
        self.reason()
    }

    fn reason(&self) -> &'static str {
        self.reason.get().copied().unwrap_or("its reader was closed")
    }
}

/// The entries of one event, which wait for its outcome. If this is dropped, the outcome is uncertain.
#[derive(Default)]
pub struct Recorded(Vec<(Arc<Reader>, Arc<Entry>)>);

impl Recorded {
    /// Appends an entry to a reader, unless that is closed.
    pub(super) fn append(&mut self, reader: &Arc<Reader>, entry: Entry) {
        if !reader.closed.is_cancelled() {
            let entry = Arc::new(entry);
            reader.change_backlog(|log| log.push(entry.clone()));
            self.0.push((reader.clone(), entry));
        }
    }

    pub fn end<T, E: PartialEq + From<OpError>>(mut self, result: &Result<T, E>) {
        self.resolve(WriteOutcome::of(result));
    }

    fn resolve(&mut self, outcome: WriteOutcome) {
        while let Some((reader, entry)) = self.0.pop() {
            entry.outcome.get_or_init(|| outcome);
            reader.has_ended.notify_one();
        }
    }
}

impl Drop for Recorded {
    fn drop(&mut self) {
        self.resolve(WriteOutcome::Uncertain);
    }
}
