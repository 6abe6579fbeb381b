//! The state of one pinned key: its latest version, and the operation that loads it or applies its steps.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::{Key, PartitionId, Row, UnixMillis};

use super::Cores;
use super::checkpoint::WindowShare;
use super::clock::{Clock, TICK};
use super::lock_queue::LockQueue;
use super::operations::Write;
use super::record::{Position, Redo};
use super::scan_order::ScanId;
use super::steps::{LoggedStep, Steps, Work};
use crate::op::{CommitError, Need, Written};

/// A pinned key. It decides when the key's version is good enough for a transaction, and what must happen until then.
/// The public fields are parts with owners of their own.
///
/// Invariant: at most one operation loads the key or applies its steps at a time. A key with steps of this frontend
/// is loaded, and a recovered one is neither loaded nor locked.
pub(super) struct Entry {
    /// The pinned key.
    pub(super) key: Key,
    /// The key's partition, which is kept so that the key need not be hashed again.
    pub(super) partition: PartitionId,
    /// The transactions that hold the key's lock or wait for it.
    pub(super) queue: LockQueue,
    /// The key's part of the log.
    pub(super) steps: Steps,
    /// The key's place in the order of listings, while the log names it.
    pub(super) scan_id: ScanId,
    /// The key's part of the running checkpoint's window.
    pub(super) share: WindowShare,
    /// The key's latest version, as far as it is known.
    version: Version,
    /// Whether a load of the key, or an operation that applies its steps, is under way.
    is_working: bool,
    /// How the last operation for the key has failed, until the next attempt is allowed or succeeds.
    failure: Option<Failure>,
    /// When the key was pinned or granted, or an operation for it last succeeded.
    progress_at: Duration,
}

/// How much is known of a key's latest version.
enum Version {
    /// The version is unknown, and an earlier frontend may still be able to read and write the key.
    Unfenced,
    /// The version is unknown, but the partition has been taken over, which is enough to overwrite the key.
    Unread,
    /// The key's latest version, with all its logged steps applied, or `None` if there is no such key.
    Loaded(Option<Arc<Row>>),
}

/// The way in which the last operation for a key has failed. It stays set while the next attempt is under
/// way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Failure {
    /// Reading the key has failed. The key has no steps.
    NotLoaded,
    /// Applying the key's steps has failed. The key takes no further steps, and the next attempt is due at
    /// `retry_at`.
    NotApplied { retry_at: Duration },
}

/// Whether a loaded version gives a transaction all that it needs. That is so unless it needs the whole
/// value, and the bytes of a live large value are missing.
pub(super) fn suffices(row: Option<&Arc<Row>>, need: Need, wall: UnixMillis) -> bool {
    need != Need::Whole || row.is_none_or(|row| row.content.body().is_none() || row.content.is_expired(wall))
}

impl Entry {
    pub(super) fn new(key: Key, now: Duration) -> Self {
        Self {
            partition: key.partition(),
            key,
            queue: LockQueue::default(),
            steps: Steps::default(),
            scan_id: ScanId::default(),
            share: WindowShare::default(),
            version: Version::Unfenced,
            is_working: false,
            failure: None,
            progress_at: now,
        }
    }

    pub(super) fn loaded(&self) -> Option<&Option<Arc<Row>>> {
        if let Version::Loaded(row) = &self.version { Some(row) } else { None }
    }

    pub(super) fn row(&self) -> Option<&Arc<Row>> {
        self.loaded()?.as_ref()
    }

    /// Whether the key is known to have no value, not even an expired one.
    pub(super) fn is_absent(&self) -> bool {
        self.loaded().is_some_and(|row| row.as_ref().is_none_or(|row| row.content.data_type().is_none()))
    }

    pub(super) fn satisfies(&self, need: Need, wall: UnixMillis) -> bool {
        match &self.version {
            Version::Unfenced => false,
            Version::Unread => need == Need::Nothing,
            Version::Loaded(row) => suffices(row.as_ref(), need, wall),
        }
    }

    /// Whether an operation for the key is under way.
    pub(super) fn is_working(&self) -> bool {
        self.is_working
    }

    /// Whether the last attempt to load the key or to apply its steps has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether the key refuses further steps, because those that it has cannot be applied.
    pub(super) fn refuses_steps(&self) -> bool {
        matches!(self.failure, Some(Failure::NotApplied { .. }))
    }

    /// Forgets the last failure, so that the next attempt is made at once.
    pub(super) fn retry(&mut self) {
        self.failure = None;
    }

    /// Whether the key makes no progress, so that waiting for it is pointless. The transfer of a large value
    /// counts as progress: it may take longer than a command's deadline, and ends by itself if it stalls.
    pub(super) fn is_stalled(&self, is_holder_moving: bool, clock: &Clock) -> bool {
        self.has_failed() || !self.is_working && !is_holder_moving && clock.has_stalled(self.progress_at)
    }

    /// Gives the key to the first transaction in its queue.
    pub(super) fn grant(&mut self, now: Duration) {
        self.queue.grant();
        self.progress_at = now;
    }

    /// Whether a transaction can take this key without waiting, because it is free and in memory. An expired
    /// key is left out, because its event must follow those of the earlier commands.
    pub(super) fn can_grant_at_once(&mut self, cores: &mut impl Cores, need: Need, wall: UnixMillis) -> bool {
        let is_free = self.queue.first().is_none()
            && !self.steps.is_recovered()
            && !self.has_failed()
            && cores.with(self.partition, |core| {
                core.is_reachable(self.partition) && !core.pins.has_parked(&self.key)
            });
        if is_free && !self.satisfies(need, wall) && !self.is_working && self.steps.is_empty() {
            self.load_from_cache(cores, need);
        }
        is_free && self.satisfies(need, wall) && self.row().is_none_or(|row| !row.content.is_expired(wall))
    }

    /// Loads the key's version from the owner cache, if its partition is owned and no operation on the key is
    /// under way.
    fn load_from_cache(&mut self, cores: &mut impl Cores, need: Need) {
        assert!(self.steps.is_empty(), "a key is loaded only when its replicas have all its changes");
        cores.with(self.partition, |core| {
            if core.is_settled(&self.key) {
                // This is as good as a load that succeeds, even if an earlier one has failed.
                self.failure = None;
                let cached =
                    if need == Need::Nothing { None } else { core.peek(&self.key, need == Need::Whole) };
                self.version = cached.map_or(Version::Unread, Version::Loaded);
            }
        });
    }

    /// Tries the owner cache for a version that does not satisfy `need`, unless an operation is under way. Returns
    /// whether the key has to be read. The caller must then start that read.
    pub(super) fn load(&mut self, cores: &mut impl Cores, need: Need, wall: UnixMillis) -> bool {
        if self.is_working || self.satisfies(need, wall) {
            return false;
        }
        self.load_from_cache(cores, need);
        if !self.satisfies(need, wall) {
            self.is_working = true;
            self.version = Version::Unfenced;
        }
        self.is_working
    }

    /// Takes in the result of the read that [`Self::load`] has asked for, and returns the size of the value in bytes.
    pub(super) fn load_ended(
        &mut self,
        row: Result<Option<Arc<Row>>, CommitError>,
        now: Duration,
    ) -> Result<usize, CommitError> {
        self.end_operation(row.is_err().then_some(Failure::NotLoaded), now);
        self.version = Version::Loaded(row?);
        Ok(self.row().map_or(0, |row| row.content.inline_data().len()))
    }

    /// Forgets the version, because a put that bypasses the log is about to replace it.
    pub(super) fn begin_direct_put(&mut self) {
        assert_eq!(self.steps.named_in(), None, "a replay would overwrite a direct put");
        self.version = Version::Unfenced;
    }

    /// Forgets the version, because the put that seals it gives it another ballot.
    pub(super) fn begin_seal(&mut self) {
        self.version = Version::Unread;
    }

    /// Makes `row` the latest version. Its change was logged as `redo`, at this position and in this segment.
    pub(super) fn change(&mut self, row: Arc<Row>, redo: Redo, position: Position, segment: u64) {
        let result = row.content.open().is_some().then(|| row.clone());
        let counted = |row: &Arc<Row>| (row.content.data_type().is_some(), row.content.expires_at());
        let recounts = self.row().map(counted) != Some(counted(&row));
        self.version = Version::Loaded(Some(row));
        self.steps.add(LoggedStep { redo, result, position, segment }, recounts);
    }

    /// Returns the next operation that brings the steps up to `durable` closer to being applied, which the caller must
    /// start. There is none if no step is durable, or the last attempt has only just failed. No operation may be
    /// under way.
    pub(super) fn begin_work(&mut self, durable: Position, now: Duration) -> Option<(Key, Write, Work)> {
        if matches!(self.failure, Some(Failure::NotApplied { retry_at }) if now < retry_at) {
            return None;
        }
        self.steps.begin_work(&self.key, durable).inspect(|_| self.is_working = true)
    }

    /// Takes in the result of an operation of [`Self::begin_work`]. After a failure, the next attempt waits for one
    /// tick. Returns the result of [`Steps::work_succeeded`], or else `false`.
    pub(super) fn work_ended(
        &mut self,
        work: Work,
        written: Option<Written>,
        row: Option<Arc<Row>>,
        now: Duration,
    ) -> bool {
        self.end_operation(written.is_none().then_some(Failure::NotApplied { retry_at: now + TICK }), now);
        let Some(Written { ballot, clock, .. }) = written else { return false };
        let had_marker = self.steps.work_succeeded(work, row);
        if let (true, Version::Loaded(Some(row))) = (self.steps.is_empty(), &mut self.version) {
            let row = Arc::make_mut(row);
            row.ballot = ballot;
            row.clock = clock;
        }
        had_marker
    }

    fn end_operation(&mut self, failure: Option<Failure>, now: Duration) {
        assert!(self.is_working, "an operation ends once");
        self.is_working = false;
        self.failure = failure;
        if failure.is_none() {
            self.progress_at = now;
        }
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.failure.is_none_or(|failure| (failure == Failure::NotLoaded) == self.steps.is_empty()));
        assert!(self.steps.is_empty() || self.loaded().is_none() == self.steps.is_recovered());
        assert!(!self.steps.is_recovered() || self.queue.holder().is_none());
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Ballot;

    use super::super::testing::{batch, clock_at, core, key, loaded, millis, row};
    use super::*;

    const WALL: UnixMillis = UnixMillis(0);

    #[test]
    fn a_key_is_read_once_and_again_after_a_failure() {
        let (core, mut entry) = (&mut core(), Entry::new(key("k"), millis(0)));
        assert_eq!([entry.load(core, Need::Whole, WALL), entry.load(core, Need::Whole, WALL)], [true, false]);
        assert!(!entry.is_stalled(false, &clock_at(9_000)), "a read that is under way counts as progress");
        assert_eq!(entry.load_ended(Err(CommitError::Again), millis(1)), Err(CommitError::Again));
        assert!(entry.is_stalled(true, &clock_at(1)) && entry.load(core, Need::Whole, WALL));
        assert_eq!(entry.load_ended(Ok(Some(row("k", None))), millis(2)), Ok("value".len()));
        assert!(entry.can_grant_at_once(core, Need::Whole, WALL));
        assert_eq!([501, 502].map(|time| entry.is_stalled(false, &clock_at(time))), [false, true]);
    }

    #[test]
    fn a_failed_put_is_repeated_after_a_tick_and_then_gives_the_version_its_ballot() {
        let (mut entry, row) = (loaded(&mut core(), "k", None), row("k", None));
        entry.change(row.clone(), Redo::Put(row.content.clone()), batch(1), 0);
        let (.., work) = entry.begin_work(batch(1), millis(0)).unwrap();
        entry.work_ended(work, None, None, millis(0));
        entry.check_invariants();
        assert!(entry.refuses_steps() && entry.begin_work(batch(1), TICK / 2).is_none());
        let (.., work) = entry.begin_work(batch(1), TICK).unwrap();
        let ballot = Ballot { seq: 7, ..Ballot::ZERO };
        entry.work_ended(work, Some(Written { ballot, ..Written::default() }), None, TICK);
        assert_eq!((entry.refuses_steps(), entry.row().unwrap().ballot), (false, ballot));
    }
}
