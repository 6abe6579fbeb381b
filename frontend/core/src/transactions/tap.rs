//! Hands the log's changes to the spool, which the archive and second sites read: `docs/protocol/archive.md#the-archive`.
//!
//! The shell takes the durable batches, stores them, and releases them. Only then is their segment
//! trimmed, so a successor finds in the log whatever was not released.

use std::collections::VecDeque;
use std::sync::Arc;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, Database, Key, UnixMillis};

use super::log::Put;
use super::record::{Position, Redo};
use super::working_set::Entry;
use super::{Cores, Transactions, names};
use crate::key_queue::Queued;
use crate::op::{Busy, OpError, WriteOp};

/// While the tap is open, a batch holds at most this many bytes of keys and values, or else one transaction. A second
/// site takes each batch in one command, and the log's own limit does not count large values.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// Whether the spool has this key. While the tap is open, the shell must send the key's single writes as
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
    pub changes: Vec<TappedChange>,
}

/// The change of one key, in the form that the spool's readers get.
#[derive(Clone, Debug)]
pub struct TappedChange {
    pub key: Key,
    /// Only a recovered batch has [`Redo::Apart`], which the shell must read.
    pub redo: Redo,
    /// Whether the log has the value or the edits byte for byte. A successor then takes the same bytes from the same
    /// batch, unless that batch has been released.
    pub is_logged: bool,
}

impl TappedChange {
    /// Notes the step that the log gets for this change. It may have another form, such as a whole value for edits, a
    /// root for a collection, or a tombstone for a value that has expired.
    pub(super) fn note_logged(&mut self, step: &Redo) {
        let is_same = |value: &Content, logged: &Content| match (value.open(), logged.open()) {
            (Some(open), Some(logged)) => Arc::ptr_eq(open, logged) && !open.is_paged(),
            _ => value.is_plain() && std::ptr::eq(value.inline_data(), logged.inline_data()),
        };
        self.is_logged = match (&self.redo, step) {
            (Redo::Edit { edits, .. }, Redo::Edit { edits: logged, .. }) => edits == logged,
            (Redo::Put(value), Redo::Put(logged)) => is_same(value, logged),
            // A collection may come back from its holder in another encoding.
            (Redo::Put(value), Redo::Apart { content: Some(logged), .. }) => {
                matches!(value, Content::Value { data_type: DataType::String, .. }) && is_same(value, logged)
            }
            _ => mutants::on(Mutant::ThinUnlogged),
        };
    }
}

/// The result of [`Transactions::awaited_release`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Awaited {
    /// The batch up to which the checkpoint needs the log released.
    pub upto: Position,
    /// Whether a further wait would hold somebody up. The shell must not wait for the spool's readers then.
    pub is_urgent: bool,
}

/// The result of [`Transactions::take_tapped`].
pub struct Taken {
    /// An archive that has not reached this position has missed writes.
    pub after: Position,
    /// The first ones of a tenure may be in the archive already.
    pub batches: Vec<Tapped>,
    /// No later batch of this frontend has an earlier time, unless its clock is set back.
    pub until: UnixMillis,
    /// No later batch of this frontend renews a key that has expired by this time.
    pub horizon: UnixMillis,
}

#[derive(Default)]
pub(super) struct Tap {
    /// The changes of the open batch.
    open: Vec<TappedChange>,
    /// The size of the changes that transactions have added to `open`, in bytes.
    open_bytes: usize,
    /// The earliest time by which a transaction of the open batch has judged expiry.
    open_horizon: Option<UnixMillis>,
    /// The closed batches that have changes, sorted by position, each with its `open_horizon`.
    closed: VecDeque<(Tapped, Option<UnixMillis>)>,
    released: Position,
    /// The recovery removes this tap unless the predecessor had one.
    pub(super) is_inherited: bool,
}

impl Tap {
    /// Closes the open batch, if it has changes, and queues it with this position and time. Returns `time` unchanged.
    pub(super) fn close_batch(&mut self, position: Position, time: UnixMillis) -> UnixMillis {
        self.open_bytes = 0;
        if !self.open.is_empty() {
            let batch = Tapped { position, time, changes: std::mem::take(&mut self.open) };
            self.closed.push_back((batch, self.open_horizon.take()));
        }
        time
    }
}

impl Transactions {
    /// Says that there is an archive. Call it before the first turn.
    pub fn open_tap(&mut self) {
        (self.tap, self.wants_tap) = (Some(Tap::default()), true);
    }

    /// Keeps the tap open if the predecessor had one, so that its readers miss no write. Call it before the first
    /// turn.
    pub fn inherit_tap(&mut self) {
        self.tap = Some(Tap { is_inherited: true, ..Tap::default() });
    }

    /// Asks for the tap to be opened or closed, and returns whether it is open. Writes that are under way when it
    /// opens may still bypass it. A turn must follow soon.
    pub fn want_tap(&mut self, is_wanted: bool) -> bool {
        self.wants_tap = is_wanted;
        self.log.is_stored && self.log.head.complete_after.is_some()
    }

    /// Whether single writes have to go through the log: see [`covers`].
    pub fn has_tap(&self) -> bool {
        self.tap.is_some()
    }

    /// Opens or closes the tap as asked. No write bypasses the log until the stored head says that one may.
    pub(super) fn drive_tap(&mut self) {
        if !self.log.is_stored || self.log.head_put != Put::Stored {
            return;
        }
        match (self.wants_tap, self.log.head.complete_after, &mut self.tap) {
            (true, None, _) => {
                let last = Position { tenure: self.log.head.tenure, batch: self.close_batch(false) };
                self.tap = Some(Tap { released: last, ..Tap::default() });
                (self.log.head.complete_after, self.log.head_put) = (Some(last), Put::Due);
            }
            (false, Some(_), Some(tap)) => {
                *tap = Tap { released: self.log.open_position(), ..Tap::default() };
                (self.log.head.complete_after, self.log.head_put) = (None, Put::Due);
            }
            (false, None, _) => self.tap = None,
            (true, Some(_), _) | (false, Some(_), None) => {}
        }
    }

    /// The batches that have become durable since the last call. `None` until the log is sealed.
    pub fn take_tapped(&mut self) -> Option<Taken> {
        let (tap, after) =
            self.tap.as_mut().zip(self.log.head.complete_after).filter(|_| self.log.is_stored)?;
        let durable = self.log.durable_position();
        let is_durable =
            |(batch, _): &(Tapped, _)| batch.position <= durable || mutants::on(Mutant::ArchiveBeforeLog);
        let batches =
            tap.closed.drain(..tap.closed.partition_point(is_durable)).map(|(batch, _)| batch).collect();
        let until = tap.closed.front().map_or(self.time_of_day, |(batch, _)| batch.time);
        let logged = tap.closed.iter().map(|(_, horizon)| *horizon).chain([tap.open_horizon]);
        let running = self.open.values().map(|transaction| transaction.wall);
        let horizon = logged.chain(running).flatten().fold(self.wall, UnixMillis::min);
        Some(Taken { after, batches, until, horizon })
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

    /// Says what the running checkpoint waits for, if it [awaits a release](Self::awaits_release).
    pub fn awaited_release(&self) -> Option<Awaited> {
        let checkpoint = self.checkpoint.as_ref().filter(|_| self.awaits_release())?;
        Some(Awaited { upto: checkpoint.segment.last_tapped, is_urgent: self.is_trimming_urgent(checkpoint) })
    }

    /// Closes the open batch if these changes of one transaction would take it past [`BATCH_BYTES_MAX`].
    pub(super) fn make_room_in_tap(&mut self, changes: &[TappedChange]) {
        let size = |TappedChange { key, redo, .. }: &TappedChange| match redo {
            Redo::Put(content) => key.as_bytes().len() + content.data_len(),
            Redo::Edit { edits, .. } => key.as_bytes().len() + edits.len(),
            Redo::Apart { .. } => key.as_bytes().len(),
        };
        let bytes: usize = changes.iter().map(size).sum();
        if self
            .tap
            .as_ref()
            .is_some_and(|tap| !tap.open.is_empty() && tap.open_bytes + bytes > BATCH_BYTES_MAX)
        {
            self.close_batch(false);
        }
        self.tap.iter_mut().for_each(|tap| tap.open_bytes += bytes);
    }

    /// Adds changes to the batch at this position, which is the next one to be closed. `wall` is the time by which
    /// their transaction has judged expiry.
    pub(super) fn tap_changes(
        &mut self,
        position: Position,
        changes: Vec<TappedChange>,
        wall: Option<UnixMillis>,
    ) {
        if let Some(tap) = &mut self.tap
            && !changes.is_empty()
            && self.log.head.complete_after.is_some_and(|after| position > after)
        {
            tap.open.extend(changes);
            tap.open_horizon = tap.open_horizon.into_iter().chain(wall).min();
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
