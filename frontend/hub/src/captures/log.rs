//! The writes that one capture has recorded, in their serial order. Pure.
//!
//! ```text
//! first          consumed                end
//!   │ history      │ backlog               │
//!   │ for readers  │ ended, or under way   │
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hashbrown::HashMap;
use tercet_common::{Content, Key};
use tercet_core::op::OpError;

/// What a change weighs beside its bytes. It stands for the work of consuming it.
const CHANGE_WEIGHT: usize = 4 * 1024;
/// A value in pages shares most of them with its other versions.
const PAGED_WEIGHT: usize = 64 * 1024;
/// Readers that need more history than this lose it.
const HISTORY_WEIGHT_MAX: usize = 1024 * 1024 * 1024;

/// A place between two writes: the number of those before it.
pub type Position = u64;

/// The content of a key, or `None` if that is in doubt.
pub type Image = Option<Content>;

pub(super) struct Change {
    pub(super) key: Key,
    pub(super) before: Image,
    pub(super) after: Image,
}

impl Change {
    fn weight(&self) -> usize {
        let weight = |content: &Content| if content.is_paged() { PAGED_WEIGHT } else { content.data_len() };
        CHANGE_WEIGHT
            + self.key.as_bytes().len()
            + self.before.iter().chain(&self.after).map(weight).sum::<usize>()
    }
}

/// How a write has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Durable,
    NotApplied,
    Uncertain,
}

impl Outcome {
    pub(crate) fn of<T, E: PartialEq + From<OpError>>(result: &Result<T, E>) -> Self {
        match result {
            Ok(_) => Self::Durable,
            Err(error) if *error == OpError::Uncertain.into() => Self::Uncertain,
            Err(_) => Self::NotApplied,
        }
    }
}

#[derive(Clone)]
struct Write {
    changes: Arc<[Change]>,
    weight: usize,
    /// `None` while it is under way.
    outcome: Option<Outcome>,
}

/// Consecutive writes. They are examined outside the lock around the [`Log`].
pub struct Excerpt {
    writes: Vec<Write>,
    pub end: Position,
}

impl Excerpt {
    /// What these writes have left in each key that they may have changed. All must have ended.
    pub fn after_images(&self) -> Vec<(Key, Image)> {
        let (mut images, mut places) = (Vec::new(), HashMap::new());
        for write in self.writes.iter().filter(|write| write.outcome != Some(Outcome::NotApplied)) {
            for Change { key, after, .. } in &*write.changes {
                let at = *places.entry(key).or_insert_with(|| {
                    images.push((key.clone(), None));
                    images.len() - 1
                });
                images[at].1 = after.clone().filter(|_| write.outcome == Some(Outcome::Durable));
            }
        }
        images
    }

    /// What each write has found in its keys, in order.
    pub(super) fn before_images(&self) -> impl Iterator<Item = (&Key, &Image)> {
        self.writes.iter().flat_map(|write| &*write.changes).map(|change| (&change.key, &change.before))
    }
}

#[derive(Default)]
pub(super) struct Log {
    writes: VecDeque<Write>,
    first: Position,
    /// All writes before it have ended. It is never below `first`.
    consumed: Position,
    /// How many readers need the writes from each position on.
    readers: BTreeMap<Position, usize>,
    history_weight: usize,
    pub(super) backlog_weight: usize,
}

impl Log {
    pub(super) fn end(&self) -> Position {
        self.first + self.writes.len() as u64
    }

    fn place(&self, position: Position) -> usize {
        (position - self.first) as usize
    }

    /// Returns the position just before the write.
    pub(super) fn push(&mut self, changes: Vec<Change>) -> Position {
        let weight = changes.iter().map(Change::weight).sum();
        self.backlog_weight += weight;
        self.writes.push_back(Write { changes: changes.into(), weight, outcome: None });
        self.end() - 1
    }

    /// Returns whether the consumer was waiting for this write.
    pub(super) fn resolve(&mut self, position: Position, outcome: Outcome) -> bool {
        let at = self.place(position);
        self.writes[at].outcome = Some(outcome);
        position == self.consumed
    }

    /// The backlog up to the first write that is under way, or up to about this weight. `None` if that is empty.
    pub(super) fn ended(&self, weight_max: usize) -> Option<Excerpt> {
        let (mut writes, mut weight) = (Vec::new(), 0);
        for write in self.writes.range(self.place(self.consumed)..) {
            if write.outcome.is_none() || weight >= weight_max {
                break;
            }
            weight += write.weight;
            writes.push(write.clone());
        }
        (!writes.is_empty()).then(|| Excerpt { end: self.consumed + writes.len() as u64, writes })
    }

    pub(super) fn consume(&mut self, ended: &Excerpt) {
        assert_eq!(self.consumed + ended.writes.len() as u64, ended.end, "writes are consumed in order");
        let weight: usize = ended.writes.iter().map(|write| write.weight).sum();
        self.consumed = ended.end;
        self.backlog_weight -= weight;
        self.history_weight += weight;
        self.trim();
    }

    /// Keeps the writes that have yet to be consumed, and returns their position.
    pub(super) fn add_reader(&mut self) -> Position {
        *self.readers.entry(self.consumed).or_default() += 1;
        self.consumed
    }

    pub(super) fn remove_reader(&mut self, position: Position) {
        if let Some(count @ 2..) = self.readers.remove(&position) {
            self.readers.insert(position, count - 1);
        }
        self.trim();
    }

    /// All writes from `next` on, for the reader that began at `start`. `None` if its history is lost.
    pub(super) fn since(&self, start: Position, next: Position) -> Option<Excerpt> {
        let writes = || self.writes.range(self.place(next)..).cloned().collect();
        (start >= self.first).then(|| Excerpt { writes: writes(), end: self.end() })
    }

    fn trim(&mut self) {
        while self.first < self.consumed
            && (!self.readers.contains_key(&self.first) || self.history_weight > HISTORY_WEIGHT_MAX)
            && let Some(write) = self.writes.pop_front()
        {
            self.first += 1;
            self.history_weight -= write.weight;
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Database;

    use super::*;

    fn image(name: &'static str, value: Option<&'static str>) -> (Key, Image) {
        (Key::new(Database::ZERO, name).unwrap(), value.map(|value| Content::string(value, None)))
    }

    fn push(log: &mut Log, name: &'static str, value: &'static str) -> Position {
        let (key, after) = image(name, Some(value));
        log.push(vec![Change { key, before: Some(Content::Tombstone), after }])
    }

    #[test]
    fn writes_are_consumed_in_their_order_and_only_durable_ones_count() {
        let mut log = Log::default();
        let [first, refused, durable, uncertain, _under_way] =
            [("a", "1"), ("a", "2"), ("b", "3"), ("b", "4"), ("a", "5")]
                .map(|(key, value)| push(&mut log, key, value));
        assert!(!log.resolve(refused, Outcome::NotApplied));
        assert!(!log.resolve(durable, Outcome::Durable));
        assert!(!log.resolve(uncertain, Outcome::Uncertain));
        assert!(log.ended(usize::MAX).is_none());
        assert!(log.resolve(first, Outcome::Durable));
        assert_eq!(log.ended(usize::MAX).unwrap().after_images(), [image("a", Some("1")), image("b", None)]);
    }

    #[test]
    fn history_is_kept_while_a_reader_needs_it_and_it_fits() {
        let mut log = Log::default();
        let write = |log: &mut Log, extra_weight| {
            let position = push(log, "a", "1");
            log.writes.back_mut().unwrap().weight += extra_weight;
            log.backlog_weight += extra_weight;
            log.resolve(position, Outcome::Durable);
            log.consume(&log.ended(1).unwrap());
        };
        let early = log.add_reader();
        write(&mut log, HISTORY_WEIGHT_MAX / 2);
        let late = log.add_reader();
        assert_eq!(log.since(early, early).unwrap().before_images().count(), 1);
        write(&mut log, HISTORY_WEIGHT_MAX / 2);
        assert!(log.since(early, late).is_none() && log.since(late, late).is_some());
        log.remove_reader(late);
        assert_eq!((log.writes.len(), log.history_weight, log.backlog_weight), (0, 0, 0));
    }
}
