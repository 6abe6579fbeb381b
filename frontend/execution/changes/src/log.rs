//! The events of one reader, in their serial order. Pure.
//!
//! ```text
//! first            consumed                end
//!   │ history        │ backlog               │
//!   │ for undo logs  │ ended, or under way   │
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use super::documents::Image;
use super::event::{Event, WriteOutcome};

/// A place between two events of a reader: the number of those before it.
pub type Position = u64;

pub(super) struct Entry {
    pub(super) event: Event,
    /// In the log of an index, the content that each step of a write has replaced. Otherwise it is empty.
    pub(super) replaced: Vec<Image>,
    /// The amount by which the entry counts towards the limits of its log.
    pub(super) weight: usize,
    /// The outcome of the event's write. It is not set while the write is under way.
    pub(super) outcome: OnceLock<WriteOutcome>,
}

impl Entry {
    /// Creates an entry without an outcome, whose weight is the memory that its event takes.
    pub(super) fn new(event: Event) -> Self {
        Self { weight: event.weight(), event, replaced: Vec::new(), outcome: OnceLock::new() }
    }
}

/// Consecutive events of a reader. They are examined outside the lock around its log.
pub struct Excerpt {
    pub(super) entries: Vec<Arc<Entry>>,
    /// The position after the last event.
    pub end: Position,
}

impl Excerpt {
    /// The events with their outcomes. A write that is still under way counts as uncertain.
    pub fn events(&self) -> impl Iterator<Item = (&Event, WriteOutcome)> {
        self.entries
            .iter()
            .map(|entry| (&entry.event, entry.outcome.get().copied().unwrap_or(WriteOutcome::Uncertain)))
    }
}

#[derive(Default)]
pub(super) struct Log {
    entries: VecDeque<Arc<Entry>>,
    /// The position of the first of `entries`.
    first: Position,
    /// The position up to which the reader has consumed the events, all of which have their outcomes. It is never
    /// below `first`.
    consumed: Position,
    /// How many undo logs need the events from each position on.
    pins: BTreeMap<Position, usize>,
    /// The total weight, in bytes, of the entries before `consumed`, which are kept for undo logs.
    history_weight: usize,
    /// The total weight, in bytes, of the entries that are not consumed yet.
    pub(super) backlog_weight: usize,
    /// The highest `history_weight`. An undo log that needs more loses its history.
    pub(super) weight_max: usize,
}

impl Log {
    pub(super) fn new(weight_max: usize) -> Self {
        Self { weight_max, ..Self::default() }
    }

    pub(super) fn end(&self) -> Position {
        self.first + self.entries.len() as u64
    }

    fn place(&self, position: Position) -> usize {
        (position - self.first) as usize
    }

    pub(super) fn push(&mut self, entry: Arc<Entry>) {
        self.backlog_weight += entry.weight;
        self.entries.push_back(entry);
    }

    /// The events from `from` up to the first that is under way, or up to about this weight. `None` if there are none.
    pub(super) fn ended(&self, from: Position, weight_max: usize) -> Option<Excerpt> {
        let (mut entries, mut weight) = (Vec::new(), 0);
        for entry in self.entries.range(self.place(from)..) {
            if entry.outcome.get().is_none() || weight >= weight_max {
                break;
            }
            weight += entry.weight;
            entries.push(entry.clone());
        }
        (!entries.is_empty()).then(|| Excerpt { end: from + entries.len() as u64, entries })
    }

    /// Moves the events before a position into the history. Returns the entries that are no longer needed.
    pub(super) fn consume(&mut self, upto: Position) -> Vec<Arc<Entry>> {
        let consumed = self.entries.range(self.place(self.consumed)..self.place(upto));
        let weight: usize = consumed.map(|entry| entry.weight).sum();
        self.consumed = upto;
        self.backlog_weight -= weight;
        self.history_weight += weight;
        self.trim()
    }

    /// Keeps the events that are not consumed yet in the log until [`Self::unpin`], for an undo log. Returns the
    /// position of the first of them.
    pub(super) fn pin(&mut self) -> Position {
        *self.pins.entry(self.consumed).or_default() += 1;
        self.consumed
    }

    pub(super) fn unpin(&mut self, position: Position) {
        if let Some(count @ 2..) = self.pins.remove(&position) {
            self.pins.insert(position, count - 1);
        }
        self.trim();
    }

    /// Returns all events from `next` on, for the undo log that has pinned `start`. Returns `None` if the history
    /// since `start` has been dropped.
    pub(super) fn since(&self, start: Position, next: Position) -> Option<Excerpt> {
        let entries = || self.entries.range(self.place(next)..).cloned().collect();
        (start >= self.first).then(|| Excerpt { entries: entries(), end: self.end() })
    }

    fn trim(&mut self) -> Vec<Arc<Entry>> {
        let mut trimmed = Vec::new();
        while self.first < self.consumed
            && (!self.pins.contains_key(&self.first) || self.history_weight > self.weight_max)
            && let Some(entry) = self.entries.pop_front()
        {
            self.first += 1;
            self.history_weight -= entry.weight;
            trimmed.push(entry);
        }
        trimmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_kept_while_an_undo_log_needs_it_and_it_fits() {
        let mut log = Log::new(1_000);
        let write = |log: &mut Log| {
            let (weight, outcome) = (501, WriteOutcome::Durable.into());
            log.push(Arc::new(Entry { weight, outcome, ..Entry::new(Event::Write(Vec::new())) }));
            log.consume(log.end());
        };
        let early = log.pin();
        write(&mut log);
        let late = log.pin();
        assert_eq!(log.since(early, early).unwrap().events().count(), 1);
        write(&mut log);
        assert!(log.since(early, late).is_none() && log.since(late, late).is_some());
        log.unpin(late);
        assert_eq!((log.entries.len(), log.history_weight, log.backlog_weight), (0, 0, 0));
    }
}
