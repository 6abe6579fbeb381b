//! Hands the log's changes to the spool, which the archive and second sites read: `docs/protocol/archive.md#the-archive`.
//!
//! The shell takes the durable batches, stores them, and releases them. Only then is their segment
//! trimmed, so a successor finds in the log whatever was not released.

use std::collections::VecDeque;
use std::sync::Arc;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, Database, Key, UnixMillis};

use super::clock::Clock;
use super::names;
use super::record::{Position, Redo};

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
    /// The position of the batch.
    pub position: Position,
    /// After each of its commands arrived, and before any was answered.
    pub time: UnixMillis,
    /// The changes that the spool's readers get.
    pub changes: Vec<TappedChange>,
}

/// The change of one key, in the form that the spool's readers get.
#[derive(Clone, Debug)]
pub struct TappedChange {
    /// The key that has changed.
    pub key: Key,
    /// Only a recovered batch has [`Redo::Apart`], which the shell must read.
    pub redo: Redo,
    /// Whether the log has the value or the edits byte for byte. A successor then takes the same bytes from the same
    /// batch, unless that batch has been released.
    pub is_logged: bool,
}

impl TappedChange {
    /// The size of its key and value, in bytes.
    fn size(&self) -> usize {
        match &self.redo {
            Redo::Put(content) => self.key.as_bytes().len() + content.data_len(),
            Redo::Edit { edits, .. } => self.key.as_bytes().len() + edits.len(),
            Redo::Apart { .. } => self.key.as_bytes().len(),
        }
    }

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

/// The result of [`super::Transactions::awaited_release`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Awaited {
    /// The batch up to which the checkpoint needs the log released.
    pub upto: Position,
    /// Whether a further wait would hold somebody up. The shell must not wait for the spool's readers then.
    pub is_urgent: bool,
}

/// The result of [`super::Transactions::take_tapped`].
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

/// Keeps the changes of the log's batches until the shell takes them, and decides when the tap opens and closes.
///
/// Invariant: the tap is open whenever the stored head may say that the log holds every write. Its closed batches are
/// sorted by position.
#[derive(Default)]
pub(super) struct Tap {
    /// Present while the spool has readers: the archive, or second sites.
    buffer: Option<Buffer>,
    /// Whether the tap is to be open. It opens or closes only as the log's head allows.
    is_wanted: bool,
    /// Whether the recovery closes the tap unless the predecessor had one.
    is_inherited: bool,
}

/// The contents of an open tap.
#[derive(Default)]
struct Buffer {
    /// The changes of the open batch.
    open: Vec<TappedChange>,
    /// The size of `open`, in bytes.
    open_bytes: usize,
    /// The earliest time by which a transaction of the open batch has judged expiry.
    open_horizon: Option<UnixMillis>,
    /// The closed batches that have changes, each with its `open_horizon`.
    closed: VecDeque<(Tapped, Option<UnixMillis>)>,
    /// The position up to which the spool has the changes, so that the log may be trimmed.
    released: Position,
}

/// A change of the log's head that the tap asks for. The caller must also [restart](Tap::restart) the tap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Switch {
    /// The head is to say that the log holds every write after the open batch.
    Open,
    /// The head is to say that writes may bypass the log.
    Close,
}

impl Tap {
    /// Returns a tap that is open while the log is recovered.
    pub(super) fn open(is_inherited: bool) -> Self {
        Self { buffer: Some(Buffer::default()), is_wanted: false, is_inherited }
    }

    pub(super) fn is_open(&self) -> bool {
        self.buffer.is_some()
    }

    /// Takes in whether the predecessor had a tap, and decides whether this one stays open.
    pub(super) fn recovered(&mut self, was_open: bool) {
        self.buffer.take_if(|_| self.is_inherited && !was_open);
        self.is_wanted = self.is_open();
    }

    pub(super) fn want(&mut self, is_wanted: bool) {
        self.is_wanted = is_wanted;
    }

    /// Takes the next step towards being open or closed, as wanted. `is_complete` is what the stored head says. No
    /// write bypasses the log until that head says that one may.
    pub(super) fn switch(&mut self, is_complete: bool) -> Option<Switch> {
        match (self.is_wanted, is_complete) {
            (true, false) => return Some(Switch::Open),
            (false, true) if self.is_open() => return Some(Switch::Close),
            (false, false) => self.buffer = None,
            (_, true) => {}
        }
        None
    }

    /// Opens the tap anew, with no changes, and with the log released up to this position.
    pub(super) fn restart(&mut self, released: Position) {
        self.buffer = Some(Buffer { released, ..Buffer::default() });
    }

    /// Whether the open batch can take these changes of one transaction, without going past [`BATCH_BYTES_MAX`].
    pub(super) fn has_room_for(&self, changes: &[TappedChange]) -> bool {
        let bytes = || changes.iter().map(TappedChange::size).sum::<usize>();
        self.buffer.as_ref().is_none_or(|it| it.open.is_empty() || it.open_bytes + bytes() <= BATCH_BYTES_MAX)
    }

    /// Adds changes to the next batch to be closed, and returns whether there were any to add. `wall` is the time by
    /// which their transaction has judged expiry.
    pub(super) fn add(&mut self, changes: Vec<TappedChange>, wall: Option<UnixMillis>) -> bool {
        let Some(buffer) = self.buffer.as_mut().filter(|_| !changes.is_empty()) else { return false };
        buffer.open_bytes += changes.iter().map(TappedChange::size).sum::<usize>();
        buffer.open.extend(changes);
        buffer.open_horizon = buffer.open_horizon.into_iter().chain(wall).min();
        true
    }

    /// Closes the open batch, if it has changes, and queues it with this position and time. Returns the time that the
    /// log stores with the batch, which is zero while the tap is closed.
    pub(super) fn close_batch(&mut self, position: Position, time: UnixMillis) -> UnixMillis {
        let Some(buffer) = &mut self.buffer else { return UnixMillis::default() };
        buffer.open_bytes = 0;
        if !buffer.open.is_empty() {
            let batch = Tapped { position, time, changes: std::mem::take(&mut buffer.open) };
            buffer.closed.push_back((batch, buffer.open_horizon.take()));
        }
        time
    }

    /// Takes the batches up to `durable`, of a log that holds every write after `after`. `running` are the times of
    /// the running transactions.
    pub(super) fn take(
        &mut self,
        after: Position,
        durable: Position,
        running: impl IntoIterator<Item = UnixMillis>,
        clock: &Clock,
    ) -> Option<Taken> {
        let Buffer { closed, open_horizon, .. } = self.buffer.as_mut()?;
        let is_durable =
            |(batch, _): &(Tapped, _)| batch.position <= durable || mutants::on(Mutant::ArchiveBeforeLog);
        let batches = closed.drain(..closed.partition_point(is_durable)).map(|(batch, _)| batch).collect();
        let until = closed.front().map_or(clock.time_of_day(), |(batch, _)| batch.time);
        let logged = closed.iter().filter_map(|(_, horizon)| *horizon).chain(*open_horizon);
        Some(Taken {
            after,
            batches,
            until,
            horizon: logged.chain(running).fold(clock.wall(), UnixMillis::min),
        })
    }

    pub(super) fn release(&mut self, upto: Position) {
        self.buffer.iter_mut().for_each(|buffer| buffer.released = buffer.released.max(upto));
    }

    /// The position up to which the log may be trimmed, or `None` if the tap is closed and sets no limit.
    pub(super) fn released(&self) -> Option<Position> {
        self.buffer.as_ref().map(|buffer| buffer.released)
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.buffer.iter().flat_map(|it| &it.closed).is_sorted_by_key(|(batch, _)| batch.position));
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, clock_at, key};
    use super::*;

    fn changes(bytes: usize) -> Vec<TappedChange> {
        let redo = Redo::Edit { edits: vec![0; bytes - 1], expires_at: None };
        vec![TappedChange { key: key("k"), redo, is_logged: true }]
    }

    #[test]
    fn batches_that_are_not_durable_stay_and_hold_the_times_back() {
        let mut tap = Tap::open(false);
        for (number, time) in [(1, 10), (2, 20)] {
            assert!(tap.add(changes(1), Some(UnixMillis(time - 5))));
            tap.close_batch(batch(number), UnixMillis(time));
        }
        let Taken { batches, until, horizon, .. } = tap.take(batch(0), batch(1), [], &clock_at(30)).unwrap();
        assert_eq!((batches.len(), until, horizon), (1, UnixMillis(20), UnixMillis(15)));
    }

    #[test]
    fn only_a_lone_transaction_may_exceed_the_size_of_a_batch() {
        let mut tap = Tap::open(false);
        assert!(tap.has_room_for(&changes(BATCH_BYTES_MAX + 1)));
        tap.add(changes(BATCH_BYTES_MAX - 1), None);
        assert_eq!([1, 2].map(|bytes| tap.has_room_for(&changes(bytes))), [true, false]);
    }

    #[test]
    fn the_tap_closes_only_after_the_head_says_that_writes_may_bypass_the_log() {
        let mut tap = Tap::open(true);
        tap.recovered(true);
        assert_eq!(tap.switch(true), None);
        tap.want(false);
        assert_eq!((tap.switch(true), tap.is_open()), (Some(Switch::Close), true));
        assert_eq!((tap.switch(false), tap.is_open()), (None, false));
    }

    #[test]
    fn an_inherited_tap_closes_if_the_predecessor_had_none() {
        let mut taps = [Tap::open(true), Tap::open(false)];
        taps.iter_mut().for_each(|tap| tap.recovered(false));
        assert_eq!(taps.map(|mut tap| tap.switch(false)), [None, Some(Switch::Open)]);
    }
}
