//! Hands the log's changes to the archive: `docs/protocol/archive.md#the-archive`.
//!
//! The shell takes the durable batches, stores them, and releases them. Only then is their segment
//! trimmed, so a successor finds in the log whatever was not released.

use std::collections::VecDeque;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Database, Key, UnixMillis};

use super::record::{Position, Redo};
use super::working_set::Entry;
use super::{Cores, Transactions, names};
use crate::key_queue::Queued;
use crate::op::{Busy, OpError, WriteOp};

/// Whether the archive has this key. If there is one, the shell must send the key's single writes as
/// [`super::Event::Write`].
pub fn covers(key: &Key) -> bool {
    match key.database() {
        Database::MEDIA_TYPES | Database::TRANSACTIONS => true,
        Database::SHARED => *key == names::users(),
        Database::SCRIPTS => *key == names::functions(),
        database => !database.is_hidden(),
    }
}

/// The changes of one batch, in the order of their commits.
pub struct Tapped {
    pub position: Position,
    /// After each of its commands arrived, and before any was answered.
    pub time: UnixMillis,
    /// Only a recovered batch has [`Redo::Overflow`], which the shell must read.
    pub changes: Vec<(Key, Redo)>,
}

/// The result of [`Transactions::take_tapped`].
pub struct Taken {
    /// An archive that has not reached this position has missed writes.
    pub after: Position,
    /// The first ones of a tenure may be in the archive already.
    pub batches: Vec<Tapped>,
    /// No later batch of this frontend has an earlier time, unless its clock is set back.
    pub until: UnixMillis,
}

#[derive(Default)]
pub(super) struct Tap {
    /// The changes of the open batch.
    open: Vec<(Key, Redo)>,
    /// Sorted by position. None is empty.
    closed: VecDeque<Tapped>,
    released: Position,
}

impl Tap {
    /// Returns `time`.
    pub(super) fn close_batch(&mut self, position: Position, time: UnixMillis) -> UnixMillis {
        if !self.open.is_empty() {
            self.closed.push_back(Tapped { position, time, changes: std::mem::take(&mut self.open) });
        }
        time
    }
}

impl Transactions {
    /// Says that there is an archive. Call it before the first turn.
    pub fn open_tap(&mut self) {
        self.tap = Some(Tap::default());
    }

    /// The batches that have become durable since the last call. `None` until the log is sealed.
    pub fn take_tapped(&mut self) -> Option<Taken> {
        let (tap, after) =
            self.tap.as_mut().zip(self.log.head.complete_after).filter(|_| self.log.is_stored)?;
        let durable = self.log.durable_position();
        let is_durable = |batch: &Tapped| batch.position <= durable || mutants::on(Mutant::ArchiveBeforeLog);
        let batches = tap.closed.drain(..tap.closed.partition_point(is_durable)).collect();
        Some(Taken { after, batches, until: tap.closed.front().map_or(self.time_of_day, |batch| batch.time) })
    }

    /// Lets the log be trimmed up to a batch that was taken. Any call counts as progress of a checkpoint
    /// that waits for one. A turn must follow soon.
    pub fn release_tapped(&mut self, upto: Position) {
        if let (true, Some(checkpoint)) = (self.awaits_release(), &mut self.checkpoint) {
            checkpoint.progress_at = self.now;
        }
        if let Some(tap) = &mut self.tap {
            tap.released = tap.released.max(upto);
        }
    }

    /// Whether the running checkpoint needs durable batches to be taken and released.
    pub fn awaits_release(&self) -> bool {
        self.tap.as_ref().zip(self.checkpoint.as_ref()).is_some_and(|(tap, checkpoint)| {
            let last = checkpoint.segment.last_tapped;
            tap.released < last && last <= self.log.durable_position() && !mutants::on(Mutant::TrimUnarchived)
        })
    }

    /// Adds changes to the batch at this position, which is the next one to be closed.
    pub(super) fn tap_changes(&mut self, position: Position, changes: Vec<(Key, Redo)>) {
        if let Some(tap) = &mut self.tap
            && !changes.is_empty()
            && self.log.head.complete_after.is_some_and(|after| position > after)
        {
            tap.open.extend(changes);
            self.segment.last_tapped = position;
        }
    }

    /// Pins the key even if the write has to wait, so that later operations stay behind it.
    pub(super) fn write_through_log(&mut self, cores: &mut impl Cores, op: WriteOp) {
        let (partition, op) = (op.key.partition(), Queued::write(op, self.now, self.deadline()));
        // Flush ballots empty only a retired database, which no client can write to.
        if self.is_paused([&op.key]) {
            return cores.with(partition, |core| core.finish_op(op, Err(OpError::Busy(Busy::Database))));
        }
        let at =
            self.entries.find(&op.key).unwrap_or_else(|| self.entries.pin(cores, op.key.clone(), self.now));
        if self.is_admitting() {
            self.adopt_parked(cores, at);
            self.begin_single(cores, at, op);
        } else {
            cores.with(partition, |core| core.enqueue(op));
        }
    }

    /// Whether unpinning the key would let a parked write go past the log.
    pub(super) fn keeps_parked(&self, cores: &mut impl Cores, entry: &Entry) -> bool {
        self.tap.is_some() && cores.with(entry.partition, |core| core.has_parked_write(&entry.key))
    }
}
