//! Appending to the transaction log.
//!
//! The log is a sequence of *batches*, each put to a hidden key of its own. Several may be in
//! flight, and one counts once it and all before it are on a quorum. A put that fails is repeated
//! for as long as this frontend is active, so what has executed never has to be undone.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tercet_common::Content;
use tercet_common::mutants::{self, Mutant};

use super::names::Names;
use super::operations::{Purpose, Write};
use super::record::{self, Head, Position, Slot};
use super::{Cores, Transactions};
use crate::op::{OpError, Written};
use crate::rare::Branch;

/// The number of a batch of the transaction log. Each active frontend counts its batches from 1.
pub(super) type BatchNumber = u64;

const IN_FLIGHT_MAX: usize = 8;

/// While a batch is in flight, the next one gathers transactions for at least this long. A commit
/// costs the workers much the same whatever its size.
const BATCH_INTERVAL: Duration = Duration::from_millis(4);

/// Clients that have just been answered tend to send more. The next batch waits this long for most
/// of them, which nearly halves the commits under load. A lone client never waits.
const LINGER: Duration = Duration::from_micros(300);

/// The weight that a batch adds to its segment beside its bytes: a successor has to read each one.
const BATCH_WEIGHT: usize = 2 * 1024;

/// The active frontend's end of the transaction log: its head, the open batch, and the batches that are not
/// durable yet.
#[derive(Default)]
pub(super) struct Log {
    names: Names,
    /// Whether a quorum has stored the head that names this frontend's tenure. No batch is appended before
    /// that.
    pub(super) is_stored: bool,
    pub(super) head: Head,
    /// Steps that a frontend of format 2 kept in the head. They belong to the first segment.
    pub(super) head_steps: Vec<u8>,
    pub(super) head_put: Put,
    /// The encoded records of the open batch, which is going to be stored in `slot`. `None` while no
    /// transaction waits for that batch.
    open: Option<Vec<u8>>,
    /// When the open batch got its first records. It is set exactly while `open` is.
    opened_at: Option<Duration>,
    /// See [`Transactions::take_log_wait`]. No decision depends on it.
    longest_wait: Option<Duration>,
    pub(super) slot: Slot,
    /// The batches after `durable` that have been closed, in consecutive slots. The first of them is not
    /// stored yet.
    closed: VecDeque<Batch>,
    closed_at: Duration,
    /// The time at which the last batch became durable. From then on, the next batch lingers briefly for
    /// `expected` transactions.
    pub(super) durable_at: Duration,
    expected: usize,
    pub(super) durable: BatchNumber,
    /// Whether the latest put of a batch or of the head has failed.
    pub(super) has_failed: bool,
    /// The result of the log's latest successful put. It is reported to the writes of single keys that went
    /// through the log.
    pub(super) written: Written,
}

struct Batch {
    slot: Slot,
    bytes: Bytes,
    put: Put,
    /// When the batch got its first records, if it has any.
    opened_at: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Put {
    Due,
    Sent,
    Failed,
    #[default]
    Stored,
}

impl Put {
    /// Whether the put is to be sent in this turn; if so, it is marked as sent. A failed put is repeated only
    /// at a tick.
    fn take_due(&mut self, is_tick: bool) -> bool {
        let is_due = *self == Self::Due || *self == Self::Failed && is_tick;
        if is_due {
            *self = Self::Sent;
        }
        is_due
    }
}

impl Log {
    pub(super) fn new(names: Names) -> Self {
        Self { names, ..Self::default() }
    }

    pub(super) fn open_position(&self) -> Position {
        Position { tenure: self.head.tenure, batch: self.durable + self.closed.len() as u64 + 1 }
    }

    pub(super) fn durable_position(&self) -> Position {
        Position { tenure: self.head.tenure, batch: self.durable }
    }

    pub(super) fn is_idle(&self) -> bool {
        let is_tidy = !self.is_stored || self.head_put == Put::Stored && self.head.slots_used == 0;
        self.open.is_none() && self.closed.is_empty() && is_tidy
    }

    /// Whether the next batch can be expected to become durable without delay.
    pub(super) fn is_up(&self, cores: &mut impl Cores) -> bool {
        self.is_stored
            && !self.has_failed
            && cores.with(self.names.partition(), |core| core.is_reachable(self.names.partition()))
    }

    /// Returns the error with which commits to the log are refused for the time being, or `None` if the log
    /// takes them.
    pub(super) fn refusal(&self, cores: &mut impl Cores) -> Option<OpError> {
        cores.with(self.names.partition(), |core| {
            (self.has_failed || !core.has_quorum(self.names.partition()))
                .then(|| core.no_quorum(self.names.partition()))
        })
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.closed.front().is_none_or(|batch| batch.put != Put::Stored));
        let next_slots = self.closed.iter().skip(1).map(|batch| batch.slot).chain([self.slot]);
        for (Batch { slot, .. }, next) in self.closed.iter().zip(next_slots) {
            assert!(next == slot.next(false) || next == slot.next(true));
            assert!(*slot >= self.head.own_from && slot.segment >= self.head.first_segment);
        }
        assert!(self.slot.segment <= self.head.first_segment + 1, "two segments share the slots");
    }

    fn put_ended(&mut self, written: Option<Written>) -> Put {
        self.has_failed = written.is_none();
        let Some(written) = written else { return Put::Failed };
        self.written = written;
        Put::Stored
    }
}

impl Transactions {
    /// Whether the next transaction can be expected to become durable.
    pub fn is_log_up(&self, cores: &mut impl Cores) -> bool {
        self.log.is_up(cores)
    }

    /// Returns the longest time from a batch's first transaction until it was durable, among the batches that have
    /// become so since the last call.
    pub fn take_log_wait(&mut self) -> Option<Duration> {
        self.log.longest_wait.take()
    }

    /// Adds records to the open batch, where they become durable together, and returns that batch's position.
    /// `weight` is the memory that they stand for beside their own bytes.
    pub(super) fn append(&mut self, records: &[u8], weight: usize) -> Position {
        assert!(self.log.is_stored, "batches follow the head that seals the log");
        let position = self.log.open_position();
        // One large transaction must not use up the room that others have during its checkpoint.
        self.segment.grow((records.len() + weight).min(self.limits.segment_max), self.now);
        self.log.opened_at.get_or_insert(self.now);
        let open = self.log.open.get_or_insert_default();
        open.extend_from_slice(records);
        if open.len() >= self.limits.batch_max {
            self.close_batch(false);
        }
        position
    }

    pub(super) fn close_batch(&mut self, ends_segment: bool) -> BatchNumber {
        let (position, log) = (self.log.open_position(), &mut self.log);
        let mut bytes = log.open.take().unwrap_or_default();
        let time =
            self.tap.as_mut().map(|tap| tap.close_batch(position, self.time_of_day)).unwrap_or_default();
        record::encode_batch(position, log.slot.segment, ends_segment, time, &mut bytes);
        let opened_at = log.opened_at.take();
        log.closed.push_back(Batch { slot: log.slot, bytes: bytes.into(), put: Put::Due, opened_at });
        log.head.slots_used = log.head.slots_used.max(log.slot.index + 1);
        (log.slot, log.closed_at) = (log.slot.next(ends_segment), self.now);
        self.segment.grow(BATCH_WEIGHT, self.now);
        position.batch
    }

    /// The time at which the open batch is to be closed and sent. `None` if there is no open batch, or too
    /// many are in flight.
    pub(super) fn batch_due_at(&self) -> Option<Duration> {
        let Log { open, closed, closed_at, expected, durable_at, .. } = &self.log;
        open.as_ref()?;
        match closed.len() {
            0 if self.answers.len() >= *expected => Some(self.now),
            0 => Some(*durable_at + LINGER),
            1..IN_FLIGHT_MAX => Some(*closed_at + BATCH_INTERVAL),
            _ => None,
        }
    }

    /// Starts the puts of the head and of batches that are due.
    pub(super) fn drive_log(&mut self, cores: &mut impl Cores, is_tick: bool) {
        if self.log.head_put.take_due(is_tick) {
            let mut bytes = self.log.head_steps.clone();
            record::encode_head(self.log.head, &mut bytes);
            self.start(cores, self.names.head(), Write::Put(Content::string(bytes, None)), Purpose::Head);
        }
        if self.batch_due_at().is_some_and(|at| self.now >= at) {
            self.close_batch(false);
        }
        for nth in 0..self.log.closed.len().min(IN_FLIGHT_MAX) {
            let Batch { slot, bytes, put, .. } = &mut self.log.closed[nth];
            if put.take_due(is_tick) {
                let (name, content) =
                    (self.names.slot(slot.segment, slot.index), Content::string(bytes.clone(), None));
                self.start(
                    cores,
                    name,
                    Write::Put(content),
                    Purpose::Batch(self.log.durable + 1 + nth as u64),
                );
            }
        }
    }

    pub(super) fn head_written(&mut self, written: Option<Written>) {
        self.log.head_put = self.log.put_ended(written);
        if self.log.head_put == Put::Stored {
            (self.log.is_stored, self.recovery) = (true, None);
        }
    }

    pub(super) fn batch_written(&mut self, number: BatchNumber, written: Option<Written>) {
        let log = &mut self.log;
        let Some(nth) = number.checked_sub(log.durable + 1).map(|nth| nth as usize) else { return };
        Branch::BatchFailed.reached_if(written.is_none());
        assert!(log.closed[nth].put == Put::Sent, "a batch has one put at a time");
        log.closed[nth].put = log.put_ended(written);
        if mutants::on(Mutant::BatchPastGap) && log.closed[nth].put == Put::Stored {
            log.closed.range_mut(..nth).for_each(|batch| batch.put = Put::Stored);
        }
        while let Some(batch) = log.closed.pop_front_if(|batch| batch.put == Put::Stored) {
            log.longest_wait = log.longest_wait.max(batch.opened_at.map(|at| self.now.saturating_sub(at)));
            log.durable += 1;
            (log.durable_at, log.expected) = (self.now, self.answers.len() * 3 / 4);
        }
        self.due.extend(self.postponed.drain(..));
    }

    /// Deletes some of the batches of trimmed segments, which hold values that clients may have
    /// deleted. The log must be empty. A later batch is put to its slot after the deletion.
    pub(super) fn clear_slots(&mut self, cores: &mut impl Cores) {
        const AT_ONCE: u64 = 16;
        let used = self.log.head.slots_used;
        self.log.head.slots_used = if self.is_closing { 0 } else { used.saturating_sub(AT_ONCE) };
        for index in self.log.head.slots_used..used {
            (0..2).for_each(|segment| self.delete(cores, self.names.slot(segment, index)));
        }
    }
}
