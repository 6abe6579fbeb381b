//! Taking over the log of the previous frontend.
//!
//! Reading the log fences that frontend out of it. The batches up to the first gap count. A new
//! head then *seals* them: it says that from the gap on, only this frontend's batches count.

use std::sync::Arc;

use hashbrown::HashMap;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Damaged;
use tercet_common::{Key, Row};

use super::exit::Marker;
use super::log::Put;
use super::names::Names;
use super::operations::{Purpose, Write};
use super::record::{self, Head, Position, Record, Redo, Slot, Stored};
use super::tap::TappedChange;
use super::unapplied::KeyState;
use super::working_set::{Logged, LoggedStep};
use super::{Cores, Transactions, tap};
use crate::op::{CommitError, OpError};
use crate::rare::Branch;

/// The length of the log is not known, so each round reads more slots, within these limits.
const READS_MIN: u64 = 2;
const READS_MAX: u64 = 1_024;

#[derive(Default)]
pub(super) struct Recovery {
    names: Names,
    /// The keys of the log that have been read.
    read: HashMap<Key, Result<Option<Stored>, Damaged>>,
    reading: usize,
    has_failed: bool,
    /// Whether recovery has finished reading the log. It then waits for the put of the head, or for ever if the log is
    /// damaged.
    has_read_all: bool,
    /// The log does not decode, has a gap before its seal, or has a row with too few intact copies.
    is_damaged: bool,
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

impl Transactions {
    /// Whether the previous frontend's log has been taken over, so that clients may be served.
    pub fn is_ready(&self) -> bool {
        self.recovery.is_none()
    }

    /// Whether damage keeps the previous frontend's log from being taken over. Waiting does not cure that.
    pub fn is_log_damaged(&self) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| recovery.is_damaged)
    }

    pub(super) fn drive_recovery(&mut self, cores: &mut impl Cores, is_tick: bool) {
        let is_due = |recovery: &mut Recovery| {
            !recovery.has_read_all && recovery.reading == 0 && (is_tick || !recovery.has_failed)
        };
        let Some(mut recovery) = self.recovery.take_if(is_due) else { return };
        match recovery.extent() {
            Err(Obstacle::Unread(mut keys)) => {
                keys.retain(|key| !recovery.read.contains_key(key));
                (recovery.reading, recovery.has_failed) = (keys.len(), false);
                for key in keys {
                    self.start(cores, key.clone(), Write::Nothing { whole: true }, Purpose::Recovery(key));
                }
            }
            Err(Obstacle::Damaged) => {
                tracing::error!(
                    "the transaction log is damaged, or from a newer release; no client is served"
                );
                (recovery.has_read_all, recovery.is_damaged) = (true, true);
            }
            Ok(extent) => {
                self.replay(cores, &mut recovery, extent);
                (recovery.has_read_all, recovery.is_damaged) = (true, false);
            }
        }
        self.recovery = Some(recovery);
    }

    pub(super) fn log_read(&mut self, key: Key, row: Result<Option<Arc<Row>>, CommitError>) {
        let Some(recovery) = &mut self.recovery else { return };
        recovery.reading -= 1;
        recovery.has_failed |= row.is_err();
        recovery.is_damaged |= matches!(row, Err(CommitError::Failed(OpError::Damaged)));
        if let Ok(row) = row {
            recovery.read.insert(key, row.map(|row| record::decode(row.content.inline_data())).transpose());
        }
    }

    /// Brings the steps into the working set, as if they had just been committed.
    fn replay(&mut self, cores: &mut impl Cores, recovery: &mut Recovery, (head, slots, gap): Extent) {
        self.segment.number = head.first_segment;
        self.log.head.complete_after = head.complete_after;
        self.tap.take_if(|tap| tap.is_inherited && head.complete_after.is_none());
        self.wants_tap = self.tap.is_some();
        for record in recovery.take(&self.names.head()).records {
            if let Record::Step { key, redo, .. } = &record {
                redo.encode(key, None, &mut self.log.head_steps);
            }
            self.replay_step(cores, record, Position::default());
        }
        for slot in &slots {
            let Stored { records, position, ends_segment, time, .. } =
                recovery.take(&self.names.slot(slot.segment, slot.index));
            for record in records {
                if let Record::Part(name) = record {
                    recovery
                        .take(&name)
                        .records
                        .into_iter()
                        .for_each(|step| self.replay_step(cores, step, position));
                    Branch::RecoveredPart.reached();
                    self.segment.hidden_keys.push(name);
                } else {
                    self.replay_step(cores, record, position);
                }
            }
            self.segment.grow(0, self.now);
            if let Some(tap) = &mut self.tap {
                tap.close_batch(position, time);
            }
            if ends_segment {
                Branch::RecoveredTwoSegments.reached();
                self.begin_checkpoint(0);
            }
        }
        Branch::LogTakenOver.reached();
        // Each claim raises the epoch, which makes the tenure unique even where there was no head.
        let epoch = cores.with(self.names.partition(), |core| {
            core.partition(self.names.partition()).map_or(0, |partition| partition.group.epoch.0)
        });
        let slots_used = slots.iter().map(|slot| slot.index + 1).fold(head.slots_used, u64::max);
        let tenure = epoch.max(head.tenure + 1);
        let complete_after = match self.tap {
            // No tenure in between has stored a head, so none has served.
            Some(_) => head.complete_after.or(Some(Position { tenure: head.tenure + 1, batch: 0 })),
            None => head.complete_after.filter(|_| mutants::on(Mutant::ArchiveGapUnmarked)),
        };
        self.log.head = Head { tenure, own_from: gap, slots_used, complete_after, ..head };
        (self.log.slot, self.log.head_put) = (gap, Put::Due);
    }

    fn replay_step(&mut self, cores: &mut impl Cores, record: Record, position: Position) {
        let Record::Step { key, redo, origin } = record else { return };
        if mutants::on(Mutant::LogNotReplayed) {
            return;
        }
        let at = self.entries.find(&key).unwrap_or_else(|| self.entries.pin(cores, key, self.now));
        self.name_in_segment(at);
        let (entry, segment) = (&mut self.entries[at], self.segment.number);
        entry.logged = Logged::Recovered { segment, marker: Marker::Unread };
        let result = match &redo {
            Redo::Put(content) if content.root().is_some() => cores.with(entry.partition, |core| {
                Branch::RecoveredRoot.reached();
                let row = core.provisional_row(entry.key.clone(), content.clone());
                core.opened.open(&row)
            }),
            _ => None,
        };
        self.segment.roots.extend(result.clone());
        if let Redo::Apart { name, .. } = &redo {
            Branch::RecoveredHolder.reached();
            self.segment.hidden_keys.push(name.clone());
        }
        self.segment.grow(0, self.now);
        Branch::RecoveredCarriedStep.reached_if(origin.is_some());
        if self.tap.is_some() && origin.is_none() && tap::covers(&entry.key) {
            let opened = result.as_ref().map(|row| Redo::Put(row.content.clone()));
            let (key, is_logged) = (entry.key.clone(), opened.is_none());
            let change = TappedChange { key, redo: opened.unwrap_or_else(|| redo.clone()), is_logged };
            self.tap_changes(position, vec![change], None);
        }
        let entry = &mut self.entries[at];
        let position = origin.unwrap_or(position);
        // A step that was carried over is followed by all later ones once more. Edits are not merged,
        // since an exit marker may void some of them.
        let kept =
            if redo.replaces() { 0 } else { entry.steps.partition_point(|step| step.position <= position) };
        entry.steps.truncate(kept);
        entry.steps.push(LoggedStep { redo, result, position, segment });
        (entry.replayed, entry.recounted_in) = (KeyState::after(&entry.steps), Some(segment));
    }
}
