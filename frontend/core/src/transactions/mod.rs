//! Transactions: they execute at once in memory, and only their answers wait for the network.
//!
//! ```text
//! locks        queue at every key ─▶ load what the working set lacks ─▶ the caller computes
//! commit       changes enter the working set and the log's open batch; the locks pass on
//! answers      wait until all that the transaction wrote or saw is durable
//! checkpoint   put each changed key once ─▶ trim the log ─▶ unpin the keys
//! ```
//!
//! This is a write-ahead log on top of the single-key registers of the [`Core`]s. It relies on
//! one frontend being active for all of its keys. The rules and their reasons: `docs/protocol/transactions.md#transactions`.
//!
//! Requests and the outcomes of register operations both arrive as [`Event`]s, which
//! [`Transactions::handle`] takes as far as it can at once. [`Transactions::turn`] sends what has
//! come together since the last turn.
//!
//! The state is divided among parts with private fields. [`Transactions`] passes events and decisions between them:
//! here for events and turns, in `execution.rs` along the way of a transaction, and in `durability.rs` around the log.
//!
//! These parts never touch a core. They take events, and return decisions:
//!
//! | Part | Decides |
//! |---|---|
//! | `Barriers` | when a flush or listing may go on |
//! | `LockQueue` | which transaction gets a key next |
//! | `Steps` | how a key's logged changes are put |
//! | `Releases` | when changes reach their entries, and locks pass on |
//! | `Checkpoints` | when keys are put, and when the log is trimmed |
//! | `Tap` | which changes the spool gets |
//! | `Recovery` | which batches of the predecessor count |
//! | `Walks` | which logged keys a listing gets |
//! | `Clock` | which timeouts have run out |
//!
//! The other parts are given the [`Cores`], and act on them directly. A core has a lock of its own, so its state may
//! change between two calls: a part that must check a key and then act on it does both in one [`Cores::with`].
//!
//! | Part | Decides | In the cores, it |
//! |---|---|---|
//! | `Gate` | whether a transaction may begin | refuses single writes while the log is closing |
//! | `WorkingSet` | which keys are pinned | pins and unpins them |
//! | `Entry` | when a pinned key is loaded | reads the owner cache |
//! | `Locks` | which transaction runs or gives up | takes over parked operations, and asks for quorums and memory |
//! | `ExpiryView` | which keys have expired for a transaction | reads and notes the keys that have expired |
//! | `UnlockedRead` | whether a read needs no locks | reads the owner cache |
//! | `Stager` | the form in which each change of a `Commit` is stored | checks limits and quorums, and has seals and holders put |
//! | `Log` | when a batch is sent, and when it is durable | asks whether its partition has a quorum |
//! | `Answers` | when an answer may leave | has each `Caller` deliver its answer and events |
//! | `Operations` | nothing | starts the reads and puts that the others ask for |

mod answers;
mod barriers;
mod caller;
mod checkpoint;
mod clock;
mod closing;
mod commit;
mod durability;
mod entry;
mod execution;
mod exit;
mod expiry;
mod lock_queue;
mod locks;
mod log;
pub mod names;
mod operations;
mod reads;
pub mod record;
mod recovery;
mod release;
mod scan_order;
mod steps;
pub mod tap;
#[cfg(test)]
mod testing;
mod unapplied;
mod working_set;

use std::sync::Arc;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Incarnation, Key, PartitionId, Row, UnixMillis};

use self::answers::{Answers, Seen, Waiting};
use self::barriers::Barriers;
use self::caller::Caller;
use self::checkpoint::Checkpoints;
use self::clock::Clock;
use self::closing::Gate;
pub use self::commit::KeyChange;
use self::commit::Stager;
pub use self::expiry::ExpiryTimes;
use self::locks::Locks;
use self::log::Log;
use self::names::Names;
pub use self::operations::OperationResult;
use self::operations::{Operations, Purpose};
use self::record::Position;
use self::recovery::Recovery;
use self::release::Releases;
use self::tap::{Awaited, Taken, Tap};
use self::unapplied::Walks;
pub use self::unapplied::{Changes, KeyState, LoggedKey, Selection, Unapplied, UnappliedDone};
use self::working_set::WorkingSet;
use crate::op::{Busy, CommitError, Need, OpError, Versions, WriteOp};
use crate::{Core, FlushDone, Tuning};

/// Gives access to the core that serves a partition.
pub trait Cores {
    fn with<T>(&mut self, partition: PartitionId, event: impl FnOnce(&mut Core) -> T) -> T;

    /// Like [`Self::with`], but completions and side effects are delivered before it returns.
    fn announce(&mut self, partition: PartitionId, event: impl FnOnce(&mut Core)) {
        self.with(partition, event);
    }

    /// Submits an operation past its key's pin, but perhaps only after further events. The caller must start
    /// nothing else on that key until the operation has ended.
    fn submit_soon(&mut self, op: WriteOp) {
        self.with(op.key.partition(), |core| core.submit_past_pin(op));
    }

    /// Calls `visit` once with each core that serves one of these keys.
    fn each_of(&mut self, keys: &[Key], visit: impl FnMut(&mut Core)) {
        if let Some(key) = keys.first() {
            self.with(key.partition(), visit);
        }
    }

    /// Keeps others out of every core that `look` uses, until it returns.
    fn at_one_moment<T>(&mut self, look: impl FnOnce(&mut Self) -> T) -> T {
        look(self)
    }

    /// Whether a transaction that has loaded this many bytes of values may load more.
    fn has_memory_for(&self, _loaded_bytes: usize) -> bool {
        true
    }
}

impl Cores for Core {
    fn with<T>(&mut self, _: PartitionId, event: impl FnOnce(&mut Core) -> T) -> T {
        event(self)
    }
}

/// Names a transaction. Callers count up from 0; the upper half of the numbers is reserved.
pub type TransactionId = u64;

/// Called once with the locked keys' versions. After an error the transaction is over.
pub type Granted = Box<dyn FnOnce(Result<Versions, CommitError>) + Send>;
pub type Committed = Box<dyn FnOnce(Result<(), CommitError>) + Send>;
pub type Peeked = Box<dyn FnOnce(Result<Option<Arc<Row>>, ()>) + Send>;

/// Queues an event for a later turn.
pub type Inbox = Arc<dyn Fn(Event) + Send + Sync>;

pub enum Event {
    Begin(Lock),
    /// Begins a transaction that neither changes keys nor asks for more. If all its keys are in
    /// memory, it takes no lock and waits for none.
    BeginRead(Lock),
    /// Locks more keys for a running transaction. Fails with [`CommitError::Again`] where waiting
    /// could deadlock.
    Extend(Lock),
    /// Each change is to a different key, which the transaction has locked.
    Commit {
        id: TransactionId,
        changes: Vec<KeyChange>,
        order: Order,
        done: Committed,
    },
    Abort(TransactionId),
    /// A write of one key that must go through the log: see [`tap::covers`].
    Write(WriteOp),
    /// Operations on single keys wait at these pinned keys.
    Parked(Vec<Key>),
    /// Answers once the replicas of their keys hold all changes that were acknowledged so far.
    AwaitApplied(FlushDone),
    /// Answers with logged keys whose latest state their replicas may lack. It waits for no checkpoint.
    Unapplied(Selection, UnappliedDone),
    /// Answers once it is proven that this frontend was still active when it was asked. A deposed one
    /// does not know its successor's changes.
    ProveActive(FlushDone),
    /// Answers at once with a pinned key's version, if that is loaded and durable.
    Peek(Key, Peeked),
    /// Holds new transactions back from database 0, and answers once no key is pinned there. Whatever
    /// the answer, one [`Event::Resume`] must follow.
    Pause(FlushDone),
    Resume,
    /// A register operation has ended.
    Ended(OperationResult),
}

/// Where a commit stands among others: `docs/protocol/transactions.md#the-order-of-a-connection`.
#[derive(Default)]
pub struct Order {
    /// Whether the commit is answered in the order of all commits even if it has no changes.
    pub is_announced: bool,
    /// An earlier write of its client is not durable yet, so it must not bypass the log.
    pub follows_write: bool,
    /// Whether its command is in no pipeline, so that no other command waits while it bypasses the log.
    pub is_lone: bool,
    /// The number of clients beside the first whose commands share the commit.
    pub further_clients: usize,
    /// Dropped once no later commit can overtake it, because it is in the log or has ended.
    pub unplaced: Option<Box<dyn Send>>,
}

/// A request for locks.
pub struct Lock {
    /// The transaction that asks, which may hold other locks already.
    pub id: TransactionId,
    /// Without duplicates, and without keys that the transaction holds already.
    pub keys: Vec<Key>,
    /// Set for squashed commands. Once it has `keys`, it also gets these, up to the first that is not free
    /// and in memory. Its commit never waits with its locks held: it enters the log, or is refused at once.
    pub optional: Option<Vec<Key>>,
    /// What the transaction needs to know of these keys.
    pub need: Need,
    /// The callback for the keys' versions.
    pub granted: Granted,
}

/// Sizes in bytes, and times, that shape the log.
#[derive(Clone, Copy, Debug, smart_default::SmartDefault)]
pub struct LogLimits {
    /// A larger collection is logged as edits.
    #[default(128)]
    pub whole_collection_max: usize,
    /// The step of a larger value keeps its edits, in case it has to be logged again.
    #[default(8 * 1024)]
    pub carried_whole_max: usize,
    /// A larger value is stored as a body, and the log names its holder.
    #[default(32 * 1024)]
    pub inline_value_max: usize,
    /// A batch takes no further transaction once it has this size. A larger transaction is stored
    /// in parts.
    #[default(128 * 1024)]
    pub batch_max: usize,
    /// A checkpoint is due when the open segment has this weight.
    #[default(16 * 1024 * 1024)]
    pub segment_max: usize,
    /// A checkpoint is also due when the open segment has this age.
    #[default(Duration::from_secs(2))]
    pub segment_age_max: Duration,
    /// A checkpoint is also due when nothing has been committed for this long.
    #[default(Duration::from_millis(100))]
    pub quiet: Duration,
    /// The number of keys that a large transaction or a checkpoint handles in one turn.
    #[default(512)]
    pub slice_keys: usize,
}

/// The state machine of all transactions of a shard: their locks, the working set, the write-ahead log and its
/// checkpoints. The module's documentation describes how these work together.
///
/// Invariant: no transaction is open until the previous frontend's log has been taken over.
pub struct Transactions {
    /// The partition that holds the log.
    partition: PartitionId,
    /// See [`LogLimits::slice_keys`].
    slice_keys: usize,
    /// Whether the cores use leases, as of the last tick. If not, reads need not lock the log's core.
    uses_leases: bool,
    /// The time of the present event, and the timeouts.
    clock: Clock,
    /// The means to start reads and puts in the cores.
    operations: Operations,
    /// The rule for which keys may enter the log.
    gate: Gate,
    /// The transactions that wait for admission, and the callers that wait for transactions.
    barriers: Barriers,
    /// The open transactions.
    locks: Locks,
    /// The keys that are locked or logged.
    entries: WorkingSet,
    /// The encoder of commits.
    stager: Stager,
    /// The large transactions that are still giving up their locks.
    releases: Releases,
    /// The end of the log to which commits are appended.
    log: Log,
    /// The answers that may not leave yet.
    answers: Answers,
    /// The log's segments, and the checkpoint that trims them.
    checkpoints: Checkpoints,
    /// The changes that the spool has yet to take.
    tap: Tap,
    /// The reading of the previous frontend's log.
    recovery: Recovery,
    /// The listings of logged keys that are under way.
    walks: Walks,
}

impl Transactions {
    /// Recovery begins with the first turn. The cores must serve no client until
    /// [`Self::is_ready`].
    pub fn new(me: Incarnation, names: Names, tuning: &Tuning, limits: LogLimits, inbox: Inbox) -> Self {
        Self {
            partition: names.partition(),
            slice_keys: limits.slice_keys,
            uses_leases: false,
            clock: Clock::new(tuning),
            operations: Operations::new(inbox.clone()),
            gate: Gate::new(names.partitions),
            barriers: Barriers::default(),
            locks: Locks::new(limits.slice_keys, tuning.quorum_grace),
            entries: WorkingSet::default(),
            stager: Stager::new(me, names, limits, Operations::new(inbox)),
            releases: Releases::new(limits.slice_keys),
            log: Log::new(names, limits.batch_max),
            answers: Answers::new(tuning.hedge_after * 2),
            checkpoints: Checkpoints::new(limits),
            tap: Tap::default(),
            recovery: Recovery::new(names),
            walks: Walks::default(),
        }
    }

    /// Judges expiry by another time than the time of day, until the next call of [`Self::at`].
    pub fn expire_by(&mut self, wall: UnixMillis) {
        self.clock.expire_by(wall);
    }

    /// Says what time it is: `now` on a clock that never goes back, `wall` for expiry.
    pub fn at(&mut self, now: Duration, wall: UnixMillis) {
        self.clock.set(now, wall);
    }

    /// Handles an event. Free locks of keys in memory are granted before it returns. A turn must
    /// follow soon, unless [`Self::is_at_rest`].
    pub fn handle(&mut self, cores: &mut impl Cores, event: Event) {
        let Some(event) = self.gate.screen(cores, event, self.clock.now()) else { return };
        match event {
            Event::Begin(lock) => self.admit(cores, lock),
            Event::BeginRead(lock) => self.begin_read(cores, lock),
            Event::Extend(lock @ Lock { id, .. }) => {
                if let Some(transaction) = self.locks.extend(lock, self.clock.deadline()) {
                    self.queue(cores, id, transaction);
                }
            }
            Event::Commit { id, changes, order, done } => self.commit(cores, id, changes, order, Some(done)),
            Event::Abort(id) => {
                self.barriers.abort(id);
                self.finish(cores, id, Err(OpError::Busy(Busy::Key).into()));
            }
            Event::Write(op) => self.write_through_log(cores, op),
            Event::Parked(keys) => self.admit_parked(cores, keys),
            Event::AwaitApplied(done) => {
                self.barriers.await_applied(self.clock.deadline(), self.checkpoints.end(), done)
            }
            Event::Unapplied(selection, done) => {
                self.walks.begin(selection, self.log.durable_position().batch, done)
            }
            Event::ProveActive(done) => {
                let mut seen = Seen::default();
                seen.add(self.partition, 0);
                self.await_read(cores, Waiting::read(Caller::observer(done), seen, self.clock.deadline()));
            }
            Event::Peek(key, done) => done(self.peek(&key).ok_or(())),
            Event::Pause(done) => self.barriers.pause(self.clock.deadline(), done),
            Event::Resume => self.barriers.resume(),
            Event::Ended(outcome) => self.operation_ended(cores, outcome),
        }
        self.advance_due(cores);
    }

    fn operation_ended(&mut self, cores: &mut impl Cores, ended: OperationResult) {
        let OperationResult { purpose, result, row } = ended;
        let (result, now) = (result.map(|written| *written), self.clock.now());
        match purpose {
            Purpose::Recovery(key) => self.recovery.read_ended(key, result.map(|_| row)),
            Purpose::Head => self.log.head_written(result.ok()),
            Purpose::Batch(number) => {
                self.log.batch_written(number, result.ok(), self.answers.len(), now);
                self.entries.wake_postponed();
            }
            Purpose::Load(at) => {
                let bytes = self.entries.wake(at).load_ended(result.map(|_| row), now);
                if let Some(id) = self.entries[at].queue.first()
                    && let Some(error) = self.locks.loaded(cores, id, bytes)
                {
                    self.finish(cores, id, Err(error.into()));
                }
            }
            Purpose::Commit(id) | Purpose::Pages(id) => {
                let Some(mut commit) = self.locks.resume_commit(id) else { return };
                if let Purpose::Pages(_) = purpose {
                    commit.pages_written(row)
                } else {
                    commit.put_ended(result)
                }
                self.advance_commit(cores, id, commit);
            }
            Purpose::Apply(at, work) => {
                if self.entries.wake(at).work_ended(work, result.ok(), row, now) {
                    // No later segment has a step that the marker voids.
                    self.checkpoints.keep([names::exit_marker(&self.entries[at].key)], []);
                    self.checkpoints.grow(0, now);
                }
            }
            Purpose::Probe(round) => {
                let probe = &mut |of, round| self.operations.probe(cores, of, round);
                let unprovable = self.answers.probed(round, result.is_ok(), probe);
                unprovable.into_iter().for_each(|read| read.fail(cores));
            }
            Purpose::Cleanup => {}
        }
    }

    /// Sends the open batch and the probes, gives the answers that are due, and does a bounded
    /// amount of background work.
    pub fn turn(&mut self, cores: &mut impl Cores) {
        let is_tick = self.clock.now() >= self.clock.next_tick();
        if is_tick {
            self.tick(cores);
        }
        self.drive_recovery(cores, is_tick);
        self.admit_held_back(cores, is_tick);
        self.continue_large(cores);
        self.advance_due(cores);
        self.drive_tap();
        self.drive_checkpoint(cores, is_tick);
        let complete = self.releases.complete_position(self.log.durable_position()).batch;
        self.walks.advance(
            &self.entries,
            self.log.first_segment(),
            complete,
            self.slice_keys,
            |caller, seen| self.answers.await_batch(Waiting::read(caller, seen, self.clock.deadline())),
        );
        self.drive_answers(cores, is_tick);
        self.drive_log(cores, is_tick);
        self.barriers.answer(self.entries.has_flushable(), self.overdue_by());
    }

    /// Ends the transactions that have waited past their deadline, and has failed puts of keys repeated.
    fn tick(&mut self, cores: &mut impl Cores) {
        cores.with(self.partition, |core| {
            self.clock.tick(core.overtime(self.partition));
            self.uses_leases = core.reads_under_lease();
            self.log.set_distance(core.distance());
        });
        for id in self.locks.late(self.clock.now()) {
            if let Some(error) = self.locks.check_deadline(cores, &self.entries, id, &self.clock) {
                self.finish(cores, id, Err(error.into()));
            }
        }
        self.entries.wake_postponed();
    }

    fn continue_large(&mut self, cores: &mut impl Cores) {
        self.releases.resume(&mut self.entries, &mut self.checkpoints);
        for id in self.locks.take_sliced() {
            if let Some(transaction) = self.locks.take_locking(id) {
                self.queue(cores, id, transaction);
            } else if let Some(commit) = self.locks.resume_commit(id) {
                self.advance_commit(cores, id, commit);
            }
        }
    }

    /// When a turn is due even without events. `None`: nothing is under way.
    pub fn next_timer(&self) -> Option<Duration> {
        let (now, next_tick) = (self.clock.now(), self.clock.next_tick());
        let has_slices = self.locks.has_sliced() || !self.releases.is_empty() || !self.walks.is_empty();
        if has_slices || self.checkpoints.can_go_on(self.conditions()) {
            return Some(now);
        }
        let is_idle = self.is_at_rest() && self.locks.len() == 0;
        (!is_idle)
            .then(|| self.log.batch_due_at(self.answers.len(), now).map_or(next_tick, |at| at.min(next_tick)))
    }

    /// Whether a turn would find nothing to do. Reads that hold no locks may be running.
    pub fn is_at_rest(&self) -> bool {
        self.is_ready()
            && self.entries.is_empty()
            && self.checkpoints.end().is_none()
            && self.log.is_idle()
            && self.answers.len() == 0
            && self.walks.is_empty()
            && self.barriers.is_idle()
    }

    /// Roughly the number of transactions that have not been answered. One that clients share counts for each of them.
    pub fn in_flight(&self) -> usize {
        self.locks.len() + self.answers.len() + self.log.further_clients() + self.barriers.len()
    }

    /// Whether the previous frontend's log has been taken over, so that clients may be served.
    pub fn is_ready(&self) -> bool {
        self.log.is_stored()
    }

    /// Whether damage keeps the previous frontend's log from being taken over. Waiting does not cure that.
    pub fn is_log_damaged(&self) -> bool {
        self.recovery.is_damaged()
    }

    /// Whether the next transaction can be expected to become durable.
    pub fn is_log_up(&self, cores: &mut impl Cores) -> bool {
        self.log.is_up(cores)
    }

    /// Returns the longest time from a batch's first transaction until it was durable, among the batches that have
    /// become so since the last call.
    pub fn take_log_wait(&mut self) -> Option<Duration> {
        self.log.take_longest_wait()
    }

    /// Starts to close the log: no more transactions begin, and checkpoints empty it. The caller must run a
    /// turn of the transactions soon afterwards.
    pub fn close(&mut self) {
        self.gate.close();
    }

    /// Whether closing has finished: the stored log names no key, and this frontend will never add one.
    pub fn is_closed(&self) -> bool {
        // A key stays pinned until the head that trims its last segment is on a quorum.
        let is_empty = self.entries.is_empty() && self.checkpoints.end().is_none()
            || mutants::on(Mutant::CloseUntrimmed)
                && self.entries.iter().all(|(_, key)| key.steps.is_empty())
            || mutants::on(Mutant::CloseUnapplied);
        let is_recovered = self.is_ready() || mutants::on(Mutant::CloseUnrecovered);
        self.gate.is_closing() && is_recovered && is_empty && self.in_flight() == 0
    }

    /// Says whether large values get [holders](tercet_common::body::Holder), as they do in every frontend. Without them,
    /// a test writes the log as the stored formats up to 14 have it.
    pub fn use_holders(&mut self, has_holders: bool) {
        self.stager.use_holders(has_holders);
    }

    /// Whether a transaction that has the key's lock could use its whole value without asking a worker.
    pub fn is_in_memory(&self, cores: &mut impl Cores, key: &Key) -> bool {
        match self.entries.find(key) {
            Some(at) => self.entries[at].satisfies(Need::Whole, self.clock.wall()),
            None => cores
                .with(key.partition(), |core| core.is_settled(key).then(|| core.peek(key, false))?)
                .is_some_and(|row| entry::suffices(row.as_ref(), Need::Whole, self.clock.wall())),
        }
    }

    /// Returns the times by which an observer without locks, such as a listing, judges expiry. From here on,
    /// no transaction is given a key that has expired by that moment, so only the keys that are held already
    /// can still be renewed.
    pub fn observe_expiry(&mut self) -> ExpiryTimes {
        self.clock.observe(self.locks.times())
    }

    /// The versions that have expired since a running transaction was shown them, in no particular order.
    pub fn held_past_expiry(&self) -> impl Iterator<Item = &Arc<Row>> {
        self.locks.outlived(self.clock.wall())
    }

    /// The time of the running transaction that holds this key, if there is one.
    pub fn holder_time(&self, key: &Key) -> Option<UnixMillis> {
        self.locks.time_of_holder(&self.entries[self.entries.find(key)?])
    }

    /// How far checkpoints are behind, from 0 to 1. Bulk writers should have stopped at 1, which leaves
    /// room for the others before all new transactions are held back.
    pub fn debt(&self) -> f64 {
        if self.log.has_failed() { 0.0 } else { self.checkpoints.debt() }
    }

    /// Returns the number of keys whose puts the running checkpoint has yet to begin.
    pub fn checkpoint_keys_left(&self) -> usize {
        self.checkpoints.keys_left()
    }

    /// Sets the scheduler's window for checkpoints. `None`, as at the start, lets them go as fast as they can.
    pub fn limit_checkpoints(&mut self, window: Option<f64>) {
        self.checkpoints.limit(window);
    }

    /// Says that there is an archive. Call it before the first turn.
    pub fn open_tap(&mut self) {
        self.tap = Tap::open(false);
    }

    /// Keeps the tap open if the predecessor had one, so that its readers miss no write. Call it before the first
    /// turn.
    pub fn inherit_tap(&mut self) {
        self.tap = Tap::open(true);
    }

    /// Asks for the tap to be opened or closed, and returns whether it is open. Writes that are under way when it
    /// opens may still bypass it. A turn must follow soon.
    pub fn want_tap(&mut self, is_wanted: bool) -> bool {
        self.tap.want(is_wanted);
        self.log.complete_after().is_some()
    }

    /// Whether single writes have to go through the log: see [`tap::covers`].
    pub fn has_tap(&self) -> bool {
        self.tap.is_open()
    }

    /// The batches that have become durable since the last call. `None` until the log is sealed.
    pub fn take_tapped(&mut self) -> Option<Taken> {
        self.tap.take(
            self.log.complete_after()?,
            self.log.durable_position(),
            self.locks.times(),
            &self.clock,
        )
    }

    /// Lets the log be trimmed up to a batch that was taken. Any call counts as progress of a checkpoint
    /// that waits for one. A turn must follow soon.
    pub fn release_tapped(&mut self, upto: Position) {
        self.checkpoints.releasing(self.conditions());
        self.tap.release(upto);
    }

    /// Whether the running checkpoint needs durable batches to be taken and released.
    pub fn awaits_release(&self) -> bool {
        self.awaited_release().is_some()
    }

    /// Says what the running checkpoint waits for, if it [awaits a release](Self::awaits_release).
    pub fn awaited_release(&self) -> Option<Awaited> {
        self.checkpoints.awaited_release(self.conditions(), self.debt())
    }

    /// Panics if an invariant of the transactions' state is broken. The check visits every pinned key, so it
    /// is meant for tests.
    pub fn check_invariants(&self, cores: &mut impl Cores) {
        assert!(self.is_ready() || self.locks.len() == 0);
        self.log.check_invariants(self.checkpoints.check_invariants(&self.entries));
        self.answers.check_invariants();
        self.barriers.check_invariants();
        self.tap.check_invariants();
        self.entries.check_invariants(cores);
        self.locks.check_invariants(&self.entries);
        for (_, entry) in self.entries.iter() {
            assert!(self.gate.covers(&entry.key));
            entry.steps.check_invariants(self.log.first_segment(), self.log.durable_position());
        }
    }
}
