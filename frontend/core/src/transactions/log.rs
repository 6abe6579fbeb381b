//! Appending to the transaction log.
//!
//! The log is a sequence of *batches*, each put to a hidden key of its own. Several may be in
//! flight, and one counts once it and all before it are on a quorum. A put that fails is repeated
//! for as long as this frontend is active, so what has executed never has to be undone.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tercet_common::mutants::{self, Mutant};
use tercet_common::round_trip::Distance;
use tercet_common::{Content, Key};

use super::Cores;
use super::clock::Clock;
use super::names::Names;
use super::record::{self, Head, Position, Slot};
use super::tap::Tap;
use crate::op::{OpError, Written};
use crate::rare::Branch;

/// The number of a batch of the transaction log. Each active frontend counts its batches from 1.
pub(super) type BatchNumber = u64;

const IN_FLIGHT_MAX: usize = 8;

/// While a batch is in flight, the next one gathers transactions for this long, unless the workers are distant. A commit
/// costs the workers much the same whatever its size.
const BATCH_INTERVAL: Duration = Duration::from_millis(4);

/// Clients that have just been answered tend to send more. The next batch waits this long for most
/// of them, which nearly halves the commits under load. A lone client never waits.
const LINGER: Duration = Duration::from_micros(300);

/// The active frontend's end of the transaction log: its head, the open batch, and the batches that are not
/// durable yet. It decides when each of them is put.
///
/// ```text
/// durable │ closed, at most IN_FLIGHT_MAX of them in flight │ open
/// ```
///
/// Invariant: the closed batches and the open one lie in consecutive slots of this tenure, in at most two segments.
/// The first closed batch is not stored yet. No batch is appended before the head that seals the log is stored.
#[derive(Default)]
pub(super) struct Log {
    /// The names of the hidden keys that store the head and the batches.
    names: Names,
    /// See [`super::LogLimits::batch_max`].
    batch_max: usize,
    /// Whether a quorum has stored the head that names this frontend's tenure.
    is_stored: bool,
    /// The latest head. A quorum has it only once `head_put` says so.
    head: Head,
    /// See [`crate::earlier::steps_in_head`].
    head_steps: Vec<u8>,
    /// How far the put of the latest head has got.
    head_put: Put,
    /// When the open batch got its first records, and the encoded records. `None` while no transaction waits for it.
    open: Option<(Duration, Vec<u8>)>,
    /// The sum of [`super::Order::further_clients`] in the open batch.
    further_clients: usize,
    /// The slot of the open batch.
    slot: Slot,
    /// See [`super::Transactions::take_log_wait`]. No decision depends on it.
    longest_wait: Option<Duration>,
    /// The batches after `durable` that take no more records, in the order of their numbers.
    closed: VecDeque<Batch>,
    /// When the latest batch was closed. While that is in flight, the next one gathers for [`BATCH_INTERVAL`].
    closed_at: Duration,
    /// See [`crate::Core::distance`]. Its gap replaces [`BATCH_INTERVAL`] while few batches are in flight.
    distance: Option<Distance>,
    /// When the last batch became durable. From then on, the next batch waits for up to [`LINGER`].
    durable_at: Duration,
    /// The number of clients at which the open batch stops waiting: most of those that were last answered.
    expected: usize,
    /// The last batch that is on a quorum together with all before it.
    durable: BatchNumber,
    /// Whether the latest put of a batch or of the head has failed. The log takes no commit meanwhile.
    has_failed: bool,
    /// The result of the log's latest successful put.
    written: Written,
}

struct Batch {
    /// The batch's place in the log.
    slot: Slot,
    /// The encoded batch, which is kept in case its put has to be repeated.
    bytes: Bytes,
    /// How far the batch's put has got.
    put: Put,
    /// When the batch got its first records, if it has any.
    opened_at: Option<Duration>,
    /// The sum of [`super::Order::further_clients`] in the batch.
    further_clients: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Put {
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
    pub(super) fn new(names: Names, batch_max: usize) -> Self {
        Self { names, batch_max, ..Self::default() }
    }

    /// Continues a predecessor's log with this head, which is then due to be put. `steps` go into the head too.
    pub(super) fn take_over(&mut self, head: Head, steps: Vec<u8>) {
        self.head = head;
        self.head_steps = steps;
        self.head_put = Put::Due;
        self.slot = head.own_from;
    }

    /// Whether the log has been taken over, so that batches may be appended.
    pub(super) fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// Whether a quorum has the latest head, so that it may be changed again.
    pub(super) fn is_head_stored(&self) -> bool {
        self.is_stored && self.head_put == Put::Stored
    }

    /// Whether the latest put of a batch or of the head has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Whether no batch has become durable for a long time.
    pub(super) fn has_stalled(&self, clock: &Clock) -> bool {
        clock.has_stalled(self.durable_at)
    }

    pub(super) fn first_segment(&self) -> u64 {
        self.head.first_segment
    }

    /// See [`Head::complete_after`]. It is also `None` until the log has been taken over.
    pub(super) fn complete_after(&self) -> Option<Position> {
        self.head.complete_after.filter(|_| self.is_stored)
    }

    /// The result of the log's latest successful put. It is reported to the writes of single keys that went
    /// through the log.
    pub(super) fn written(&self) -> &Written {
        &self.written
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

    pub(super) fn take_longest_wait(&mut self) -> Option<Duration> {
        self.longest_wait.take()
    }

    /// Records that the transaction which is appended next has this many clients beside its first.
    pub(super) fn add_clients(&mut self, further: usize) {
        self.further_clients += further;
    }

    /// Returns by how many the clients that wait for the log outnumber their transactions.
    pub(super) fn further_clients(&self) -> usize {
        self.further_clients + self.closed.iter().map(|batch| batch.further_clients).sum::<usize>()
    }

    /// Adds records to the open batch, where they become durable together. Returns that batch's position, and whether
    /// they have filled and closed it.
    pub(super) fn append(&mut self, records: &[u8], tap: &mut Tap, clock: &Clock) -> (Position, bool) {
        assert!(self.is_stored, "batches follow the head that seals the log");
        let (_, open) = self.open.get_or_insert((clock.now(), Vec::new()));
        open.extend_from_slice(records);
        let is_full = open.len() >= self.batch_max;
        (if is_full { self.close_batch(false, tap, clock) } else { self.open_position() }, is_full)
    }

    /// Closes the open batch, in the tap too, and returns its position.
    pub(super) fn close_batch(&mut self, ends_segment: bool, tap: &mut Tap, clock: &Clock) -> Position {
        let (position, (opened_at, bytes)) = (self.open_position(), self.open.take().unzip());
        let (mut bytes, time) = (bytes.unwrap_or_default(), tap.close_batch(position, clock.time_of_day()));
        record::encode_batch(position, self.slot.segment, ends_segment, time, &mut bytes);
        let further_clients = std::mem::take(&mut self.further_clients);
        self.closed.push_back(Batch {
            slot: self.slot,
            bytes: bytes.into(),
            put: Put::Due,
            opened_at,
            further_clients,
        });
        self.head.slots_used = self.head.slots_used.max(self.slot.index + 1);
        self.slot = self.slot.next(ends_segment);
        self.closed_at = clock.now();
        position
    }

    pub(super) fn set_distance(&mut self, distance: Option<Distance>) {
        self.distance = distance;
    }

    /// The time at which the open batch is to be closed and sent, while `waiting` answers are held. `None` if there is
    /// no open batch, or too many are in flight.
    pub(super) fn batch_due_at(&self, waiting: usize, now: Duration) -> Option<Duration> {
        self.open.as_ref()?;
        let gap = self.distance.and_then(|distance| distance.gap_behind(self.closed.len()));
        match self.closed.len() {
            0 if waiting + self.further_clients >= self.expected => Some(now),
            0 => Some(self.durable_at + LINGER),
            1..IN_FLIGHT_MAX => Some(self.closed_at + gap.unwrap_or(BATCH_INTERVAL)),
            _ => None,
        }
    }

    /// Returns the put of the head if it is due. The caller must start it.
    pub(super) fn take_head_put(&mut self, is_tick: bool) -> Option<(Key, Content)> {
        let mut bytes = self.head_put.take_due(is_tick).then(|| self.head_steps.clone())?;
        record::encode_head(self.head, &mut bytes);
        Some((self.names.head(), Content::string(bytes, None)))
    }

    /// Returns the puts of the batches that are due. The caller must start them.
    pub(super) fn take_batch_puts(
        &mut self,
        is_tick: bool,
    ) -> impl Iterator<Item = (Key, Content, BatchNumber)> {
        let (names, batches) = (self.names, self.closed.iter_mut().take(IN_FLIGHT_MAX));
        batches.zip(self.durable + 1..).filter_map(move |(Batch { slot, bytes, put, .. }, number)| {
            let name = put.take_due(is_tick).then(|| names.slot(slot.segment, slot.index))?;
            Some((name, Content::string(bytes.clone(), None), number))
        })
    }

    /// Takes in the end of the head's put, which has failed unless it is `written`.
    pub(super) fn head_written(&mut self, written: Option<Written>) {
        self.head_put = self.put_ended(written);
        self.is_stored |= self.head_put == Put::Stored;
    }

    /// Takes in the end of a batch's put, while `waiting` answers are held.
    pub(super) fn batch_written(
        &mut self,
        number: BatchNumber,
        written: Option<Written>,
        waiting: usize,
        now: Duration,
    ) {
        let Some(nth) = number.checked_sub(self.durable + 1).map(|nth| nth as usize) else { return };
        Branch::BatchFailed.reached_if(written.is_none());
        assert!(self.closed[nth].put == Put::Sent, "a batch has one put at a time");
        self.closed[nth].put = self.put_ended(written);
        if mutants::on(Mutant::BatchPastGap) && self.closed[nth].put == Put::Stored {
            self.closed.range_mut(..nth).for_each(|batch| batch.put = Put::Stored);
        }
        let clients = waiting + self.further_clients();
        while let Some(batch) = self.closed.pop_front_if(|batch| batch.put == Put::Stored) {
            self.longest_wait = self.longest_wait.max(batch.opened_at.map(|at| now.saturating_sub(at)));
            self.durable += 1;
            self.durable_at = now;
            self.expected = clients * 3 / 4;
        }
    }

    fn put_ended(&mut self, written: Option<Written>) -> Put {
        self.has_failed = written.is_none();
        let Some(written) = written else { return Put::Failed };
        self.written = written;
        Put::Stored
    }

    /// Has a head put that says after which position the log holds every write.
    pub(super) fn mark_complete_after(&mut self, position: Option<Position>) {
        self.head.complete_after = position;
        self.head_put = Put::Due;
    }

    /// Has a head put that begins with the open segment. `last_tapped` is the last batch with changes for the archive
    /// that the log loses.
    pub(super) fn trim(&mut self, last_tapped: Position) {
        Branch::LogTrimmed.reached();
        self.head.first_segment = self.slot.segment;
        self.head_steps = Vec::new();
        self.mark_complete_after(self.head.complete_after.map(|after| after.max(last_tapped)));
    }

    /// Returns some or `all` of the slots with batches of trimmed segments, for the caller to delete. They hold values
    /// that clients may have deleted. The log must be empty. A later batch is put to its slot after the deletion.
    pub(super) fn take_used_slots(&mut self, all: bool) -> impl Iterator<Item = Key> + use<> {
        const AT_ONCE: u64 = 16;
        let (used, names) = (self.head.slots_used, self.names);
        self.head.slots_used = if all { 0 } else { used.saturating_sub(AT_ONCE) };
        (self.head.slots_used..used).flat_map(move |index| [0, 1].map(|segment| names.slot(segment, index)))
    }

    /// Panics unless the invariant holds, and the open batch belongs to this segment.
    pub(super) fn check_invariants(&self, open_segment: u64) {
        assert!(self.closed.front().is_none_or(|batch| batch.put != Put::Stored));
        let next_slots = self.closed.iter().skip(1).map(|batch| batch.slot).chain([self.slot]);
        for (Batch { slot, .. }, next) in self.closed.iter().zip(next_slots) {
            assert!(next == slot.next(false) || next == slot.next(true));
            assert!(*slot >= self.head.own_from && slot.segment >= self.head.first_segment);
        }
        assert!(self.slot.segment <= self.head.first_segment + 1, "two segments share the slots");
        assert_eq!(self.slot.segment, open_segment);
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, clock_at, millis};
    use super::*;

    /// Returns a log that has been taken over, and has this many batches in flight. Four bytes fill a batch.
    fn log_with(batches: usize) -> Log {
        let mut log = Log::new(Names::UNSHARDED, 4);
        log.take_over(Head { tenure: 1, ..Head::default() }, Vec::new());
        assert!(log.take_head_put(false).is_some() && !log.is_stored());
        log.head_written(Some(Written::default()));
        (0..batches).for_each(|_| assert!(log.append(b"full", &mut Tap::default(), &clock_at(0)).1));
        assert_eq!(puts(&mut log, false).len(), batches.min(IN_FLIGHT_MAX));
        log
    }

    fn puts(log: &mut Log, is_tick: bool) -> Vec<BatchNumber> {
        log.take_batch_puts(is_tick).map(|(.., number)| number).collect()
    }

    #[test]
    fn a_batch_is_durable_only_with_all_before_it_and_a_failed_one_is_repeated_at_a_tick() {
        let mut log = log_with(2);
        log.batch_written(2, Some(Written::default()), 0, millis(1));
        log.batch_written(1, None, 0, millis(2));
        log.check_invariants(0);
        assert_eq!((log.durable_position(), log.has_failed()), (batch(0), true));
        assert_eq!([puts(&mut log, false), puts(&mut log, true)], [vec![], vec![1]]);
        log.batch_written(1, Some(Written::default()), 0, millis(3));
        assert_eq!((log.durable_position(), log.take_longest_wait()), (batch(2), Some(millis(3))));
    }

    #[test]
    fn the_open_batch_waits_for_the_clients_that_were_just_answered() {
        let mut log = log_with(1);
        assert_eq!(log.append(b"a", &mut Tap::default(), &clock_at(1)), (batch(2), false));
        assert_eq!(log.batch_due_at(1, millis(1)), Some(BATCH_INTERVAL));
        log.batch_written(1, Some(Written::default()), 4, millis(2));
        let due = [2, 3].map(|waiting| log.batch_due_at(waiting, millis(2)));
        assert_eq!(due, [Some(millis(2) + LINGER), Some(millis(2))]);
    }

    #[test]
    fn a_shared_transaction_counts_for_each_of_its_clients() {
        let mut log = log_with(1);
        let share = |log: &mut Log, further| {
            log.add_clients(further);
            log.append(b"a", &mut Tap::default(), &clock_at(1));
        };
        share(&mut log, 2);
        log.batch_written(1, Some(Written::default()), 6, millis(2));
        assert_eq!(log.batch_due_at(1, millis(2)), Some(millis(2) + LINGER));
        share(&mut log, 2);
        assert_eq!(log.batch_due_at(2, millis(2)), Some(millis(2)));
        log.close_batch(false, &mut Tap::default(), &clock_at(2));
        assert_eq!(log.further_clients(), 4);
    }

    #[test]
    fn a_few_batches_to_distant_workers_follow_each_other_closely() {
        for (in_flight, round_trip, due_at) in [
            (1, 8, Some(millis(1))),
            (IN_FLIGHT_MAX - 1, 8, Some(millis(1))),
            (IN_FLIGHT_MAX, 8, None),
            (2, 1, Some(BATCH_INTERVAL)),
            (1, 80, Some(millis(10))),
        ] {
            let mut log = log_with(in_flight);
            log.set_distance(Some(Distance(millis(round_trip))));
            log.append(b"a", &mut Tap::default(), &clock_at(0));
            assert_eq!(log.batch_due_at(1, millis(0)), due_at);
        }
    }

    #[test]
    fn only_so_many_batches_are_in_flight() {
        let mut log = log_with(IN_FLIGHT_MAX + 1);
        log.batch_written(1, Some(Written::default()), 0, millis(1));
        assert_eq!(puts(&mut log, false), [IN_FLIGHT_MAX as u64 + 1]);
    }

    #[test]
    fn a_trimmed_log_is_idle_once_its_head_is_stored_and_its_slots_are_cleared() {
        let mut log = log_with(0);
        log.close_batch(true, &mut Tap::default(), &clock_at(0));
        puts(&mut log, false);
        log.batch_written(1, Some(Written::default()), 0, millis(1));
        log.trim(Position::default());
        assert!(log.take_head_put(false).is_some() && !log.is_head_stored());
        log.head_written(Some(Written::default()));
        assert_eq!((log.first_segment(), log.is_idle()), (1, false));
        assert_eq!((log.take_used_slots(false).count(), log.is_idle()), (2, true));
    }
}
