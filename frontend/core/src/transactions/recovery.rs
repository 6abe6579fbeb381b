//! Taking over the log of the previous frontend.
//!
//! Reading the log fences that frontend out of it. The batches up to the first gap count. A new
//! head then *seals* them: it says that from the gap on, only this frontend's batches count.

use std::sync::Arc;

use hashbrown::HashMap;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Damaged;
use tercet_common::{Key, Row};

use super::names::Names;
use super::record::{self, Head, Position, Record, Slot, Stored};
use crate::op::{CommitError, OpError};
use crate::rare::Branch;

/// The length of the log is not known, so each round reads more slots, within these limits.
const READS_MIN: u64 = 2;
const READS_MAX: u64 = 1_024;

/// Decides which keys of the predecessor's log to read, and which of its batches count.
///
/// Invariant: a round of reads begins only when the last one has ended, and the log is handed out at most once.
#[derive(Default)]
pub(super) struct Recovery {
    /// The names of the hidden keys that store the log.
    names: Names,
    /// The keys of the log that have been read.
    read: HashMap<Key, Result<Option<Stored>, Damaged>>,
    /// The number of reads of the present round that have not ended.
    reading: usize,
    /// Whether a read of the present round has failed. The next round then waits for a tick.
    has_failed: bool,
    /// Whether recovery has finished reading the log. It then waits for the put of the head, or for ever if the log is
    /// damaged.
    has_read_all: bool,
    /// The log does not decode, has a gap before its seal, or has a row with too few intact copies.
    is_damaged: bool,
}

/// The next thing that the caller must do for a recovery.
pub(super) enum RecoveryAction {
    /// Read these keys, and tell [`Recovery::read_ended`] of each.
    Read(Vec<Key>),
    /// Bring the steps of this log into the working set, and seal it.
    Replay(FoundLog),
}

/// The part of a predecessor's log that counts.
pub(super) struct FoundLog {
    /// The predecessor's head, except that it seals all of `batches`.
    pub(super) head: Head,
    /// The steps that the head has itself. See [`crate::earlier::steps_in_head`].
    pub(super) head_steps: Vec<Record>,
    /// The batches in order. The steps of a part stand ahead of the record that names it.
    pub(super) batches: Vec<Stored>,
}

/// Returns the head with which a frontend continues a log of this `head`. `epoch` is that of the log's partition. Each
/// claim raises it, which makes the tenure unique even where there was no head.
pub(super) fn next_head(head: Head, epoch: u64, has_tap: bool) -> Head {
    let complete_after = match has_tap {
        // No tenure in between has stored a head, so none has served.
        true => head.complete_after.or(Some(Position { tenure: head.tenure + 1, batch: 0 })),
        false => head.complete_after.filter(|_| mutants::on(Mutant::ArchiveGapUnmarked)),
    };
    Head { tenure: epoch.max(head.tenure + 1), complete_after, ..head }
}

/// Why the log cannot be replayed yet.
enum Obstacle {
    Unread(Vec<Key>),
    Damaged,
}

/// The previous head, the slots of the batches that count, and the gap behind them.
type Extent = (Head, Vec<Slot>, Slot);

impl Recovery {
    pub(super) fn new(names: Names) -> Self {
        Self { names, ..Self::default() }
    }

    /// Whether damage keeps the log from being taken over.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Returns the next action, if one is due. A failed read is repeated only at a tick.
    pub(super) fn advance(&mut self, is_tick: bool) -> Option<RecoveryAction> {
        if self.has_read_all || self.reading > 0 || self.has_failed && !is_tick {
            return None;
        }
        match self.extent() {
            Err(Obstacle::Unread(mut keys)) => {
                keys.retain(|key| !self.read.contains_key(key));
                self.reading = keys.len();
                self.has_failed = false;
                Some(RecoveryAction::Read(keys))
            }
            Err(Obstacle::Damaged) => {
                tracing::error!(
                    "the transaction log is damaged, or from a newer release; no client is served"
                );
                self.has_read_all = true;
                self.is_damaged = true;
                None
            }
            Ok((head, slots, own_from)) => {
                let slots_used = slots.iter().map(|slot| slot.index + 1).fold(head.slots_used, u64::max);
                let head_steps = self.take_steps(&self.names.head());
                let batches = slots.into_iter().map(|slot| self.take_batch(slot)).collect();
                *self = Self { has_read_all: true, ..Self::new(self.names) };
                let head = Head { own_from, slots_used, ..head };
                Some(RecoveryAction::Replay(FoundLog { head, head_steps, batches }))
            }
        }
    }

    pub(super) fn read_ended(&mut self, key: Key, row: Result<Option<Arc<Row>>, CommitError>) {
        self.reading -= 1;
        self.has_failed |= row.is_err();
        self.is_damaged |= matches!(row, Err(CommitError::Failed(OpError::Damaged)));
        if let Ok(row) = row {
            self.read.insert(key, row.map(|row| record::decode(row.content.inline_data())).transpose());
        }
    }

    fn take_batch(&mut self, slot: Slot) -> Stored {
        let (batch, mut records) = (self.take(&self.names.slot(slot.segment, slot.index)), Vec::new());
        for record in batch.records {
            if let Record::Part(name) = &record {
                Branch::RecoveredPart.reached();
                records.extend(self.take_steps(name));
            }
            records.push(record);
        }
        Stored { records, ..batch }
    }

    fn take_steps(&mut self, key: &Key) -> Vec<Record> {
        self.take(key).records.into_iter().filter(|record| matches!(record, Record::Step { .. })).collect()
    }

    fn get(&self, key: &Key) -> Result<Option<&Stored>, Obstacle> {
        match self.read.get(key) {
            None => Err(Obstacle::Unread(vec![key.clone()])),
            Some(stored) => stored.as_ref().map(Option::as_ref).map_err(|_| Obstacle::Damaged),
        }
    }

    fn take(&mut self, key: &Key) -> Stored {
        self.read.remove(key).and_then(Result::ok).flatten().unwrap_or_default()
    }

    fn extent(&self) -> Result<Extent, Obstacle> {
        let Some(&Record::Head(head)) =
            self.get(&self.names.head())?.and_then(|stored| stored.records.last())
        else {
            return Ok(Extent::default());
        };
        let (mut slots, mut parts) = (Vec::new(), Vec::new());
        let mut slot = Slot { segment: head.first_segment, index: 0 };
        loop {
            let name = |index| self.names.slot(slot.segment, index);
            if !self.read.contains_key(&name(slot.index)) {
                let count = (slots.len() as u64 * 4).clamp(READS_MIN, READS_MAX);
                return Err(Obstacle::Unread((slot.index..slot.index + count).map(name).collect()));
            }
            let is_sealed = slot < head.own_from;
            let counts = |batch: &&Stored| {
                is_sealed || batch.position.tenure == head.tenure || mutants::on(Mutant::LogUnsealed)
            };
            let found = self.get(&name(slot.index))?.filter(|batch| batch.segment == slot.segment);
            Branch::BatchBehindGap.reached_if(found.is_some_and(|batch| !counts(&batch)));
            let batch = match found.filter(counts) {
                Some(batch) => batch,
                None if is_sealed => return Err(Obstacle::Damaged),
                None => break,
            };
            parts.extend(batch.records.iter().filter_map(|record| match record {
                Record::Part(name) => Some(name.clone()),
                _ => None,
            }));
            slots.push(slot);
            slot = slot.next(batch.ends_segment);
        }
        if parts.iter().any(|name| !self.read.contains_key(name)) {
            return Err(Obstacle::Unread(parts));
        }
        for name in &parts {
            self.get(name)?.ok_or(Obstacle::Damaged)?;
        }
        Ok((head, slots, slot))
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Content, UnixMillis};

    use super::super::testing::{key, row};
    use super::*;

    /// Recovers a log whose head is of tenure 2 and seals `sealed` slots. Its slots have batches of these tenures.
    fn recover(sealed: u64, tenures: &[Option<u64>]) -> (Recovery, Option<FoundLog>) {
        let (names, own_from) = (Names::UNSHARDED, Slot { segment: 0, index: sealed });
        let mut stored = HashMap::<Key, Vec<u8>>::new();
        record::encode_head(
            Head { tenure: 2, own_from, ..Head::default() },
            stored.entry(names.head()).or_default(),
        );
        for (index, tenure) in (0..).zip(tenures).filter_map(|(index, tenure)| Some((index, (*tenure)?))) {
            let (position, bytes) =
                (Position { tenure, batch: index + 1 }, stored.entry(names.slot(0, index)));
            record::encode_batch(position, 0, false, UnixMillis(0), bytes.or_default());
        }
        let mut recovery = Recovery::new(names);
        loop {
            let keys = match recovery.advance(false) {
                Some(RecoveryAction::Read(keys)) => keys,
                Some(RecoveryAction::Replay(found)) => return (recovery, Some(found)),
                None => return (recovery, None),
            };
            for name in keys {
                let content = stored.remove(&name).map(|bytes| Content::string(bytes, None));
                let found = content.map(|content| Arc::new(Row { content, ..Row::clone(&row("any", None)) }));
                recovery.read_ended(name, Ok(found));
            }
        }
    }

    #[test]
    fn the_batches_count_up_to_a_gap_or_an_unsealed_one_of_another_tenure() {
        for end in [None, Some(1)] {
            let (mut recovery, found) = recover(1, &[Some(1), Some(2), Some(2), end, Some(2)]);
            let FoundLog { head, batches, .. } = found.unwrap();
            assert_eq!((batches.len(), head.own_from.index, head.slots_used), (3, 3, 3));
            assert!(recovery.advance(true).is_none() && !recovery.is_damaged());
        }
    }

    #[test]
    fn a_gap_before_the_seal_is_damage() {
        let (recovery, found) = recover(2, &[Some(1), None, Some(2)]);
        assert!(recovery.is_damaged() && found.is_none());
    }

    #[test]
    fn a_failed_read_is_repeated_at_a_tick() {
        let mut recovery = Recovery::new(Names::UNSHARDED);
        assert_eq!([true, true].map(|is_tick| recovery.advance(is_tick).is_some()), [true, false]);
        recovery.read_ended(key("any"), Err(CommitError::Again));
        assert_eq!([false, true].map(|is_tick| recovery.advance(is_tick).is_some()), [false, true]);
    }
}
