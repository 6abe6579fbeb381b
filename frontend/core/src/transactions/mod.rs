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

mod answers;
mod apply;
mod barriers;
mod checkpoint;
mod closing;
mod commit;
mod exit;
mod expiry;
mod invariants;
mod locks;
mod log;
pub mod names;
mod operations;
mod optional;
pub mod record;
mod recovery;
mod scan_order;
pub mod tap;
mod unapplied;
mod working_set;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use smallvec::SmallVec;
use tercet_common::{Incarnation, Key, PartitionId, Row, UnixMillis};

use self::answers::{Answers, Seen};
use self::barriers::Barriers;
use self::checkpoint::{Checkpoint, Segment};
pub use self::commit::KeyChange;
use self::commit::{Commit, Unlock};
pub use self::expiry::ExpiryTimes;
use self::expiry::SeenExpiries;
use self::log::Log;
use self::names::Names;
pub use self::operations::OperationResult;
use self::recovery::Recovery;
use self::tap::Tap;
use self::unapplied::Walk;
pub use self::unapplied::{Changes, KeyState, LoggedKey, Selection, Unapplied, UnappliedDone};
use self::working_set::{EntryId, Rank, WorkingSet};
use crate::key_queue::Queued;
use crate::op::{Busy, CommitError, Need, OpError, Versions, WriteOp};
use crate::{Core, FlushDone, Tuning};

/// How often deadlines are checked and failed puts repeated, while anything is under way.
const TICK: Duration = Duration::from_millis(20);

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
    /// Dropped once no later commit can overtake it, because it is in the log or has ended.
    pub unplaced: Option<Box<dyn Send>>,
}

/// A request for locks.
pub struct Lock {
    pub id: TransactionId,
    /// Without duplicates, and without keys that the transaction holds already.
    pub keys: Vec<Key>,
    /// Set for a squashed pipeline. Once it has `keys`, it also gets these, up to the first that is not free
    /// and in memory. Its commit never waits with its locks held: it enters the log, or is refused at once.
    pub optional: Option<Vec<Key>>,
    pub need: Need,
    pub granted: Granted,
}

/// Sizes in bytes, and times, that shape the log.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// A larger collection is logged as edits.
    pub whole_collection_max: usize,
    /// The step of a larger value keeps its edits, in case it has to be logged again.
    pub carried_whole_max: usize,
    /// A larger value is stored as a body, and the log names its holder.
    pub inline_value_max: usize,
    /// A batch takes no further transaction once it has this size. A larger transaction is stored
    /// in parts.
    pub batch_max: usize,
    /// A checkpoint is due when the open segment has this weight or this age, or when nothing has
    /// been committed for `quiet`.
    pub segment_max: usize,
    pub segment_age_max: Duration,
    pub quiet: Duration,
    /// The number of keys that a large transaction or a checkpoint handles in one turn.
    pub slice_keys: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            whole_collection_max: 128,
            carried_whole_max: 8 * 1024,
            inline_value_max: 32 * 1024,
            batch_max: 128 * 1024,
            segment_max: 16 * 1024 * 1024,
            segment_age_max: Duration::from_secs(2),
            quiet: Duration::from_millis(100),
            slice_keys: 512,
        }
    }
}

/// A transaction that has not released its locks yet.
struct Transaction {
    /// The keys that it holds or waits for. It is in the queue of each, and holds all unless it is
    /// [`Phase::Locking`].
    keys: SmallVec<[EntryId; 4]>,
    /// See [`Lock::optional`]. Empty once it has begun to run.
    optional: Option<Vec<Key>>,
    need: Need,
    /// The size of the values that were read from the workers for it, in bytes.
    loaded_bytes: usize,
    /// The time by which it judges expiry, fixed when it begins to run.
    wall: Option<UnixMillis>,
    /// Keys that it was shown as absent because they had expired.
    expired: Vec<Key>,
    expiries: SeenExpiries,
    seen: Seen,
    deadline: Duration,
    phase: Phase,
    caller: Caller,
}

enum Phase {
    /// Holds the keys before index `from`, waits for `missing` of the others, and has yet to queue
    /// at the `rest`.
    Locking { from: usize, missing: usize, rest: std::vec::IntoIter<Key>, rank: Rank },
    /// The transaction holds its locks, and the caller computes its changes.
    Running,
    /// Waits for the puts that have to precede its entry in the log, or that take its place.
    Committing(Box<Commit>),
    /// Is in the log, and keeps its key until a put has given the version a real ballot.
    Applying,
}

/// The caller that waits for a transaction.
enum Caller {
    Nobody,
    Lock(Granted),
    Commit(Committed),
    /// An operation that found its key pinned, and runs as a transaction.
    Single(Box<Queued>),
}

/// The state machine of all transactions of a shard: their locks, the working set, the write-ahead log and its
/// checkpoints. The module's documentation describes how these work together.
pub struct Transactions {
    me: Incarnation,
    /// Every key that is locked or logged lies in its partitions.
    names: Names,
    tuning: Tuning,
    limits: LogLimits,
    inbox: Inbox,
    now: Duration,
    /// The time by which keys expire.
    wall: UnixMillis,
    /// The time for the archive, which goes on while expiry is suspended.
    time_of_day: UnixMillis,
    /// The value of `wall` when an observer without locks last judged expiry.
    observed_at: UnixMillis,
    next_tick: Duration,
    /// [`Core::overtime`] of the log's partition, as of the last tick.
    log_overtime: Duration,
    /// Whether the cores do, as of the last tick. If not, reads need not lock the log's core.
    uses_leases: bool,
    entries: WorkingSet,
    open: HashMap<TransactionId, Transaction>,
    /// Entries whose state has changed during this event.
    due: VecDeque<EntryId>,
    /// Entries to look at again when a batch becomes durable, or at the next tick.
    postponed: Vec<EntryId>,
    /// Large transactions that go on with their next slice of keys in the next turn.
    sliced: Vec<TransactionId>,
    unlocking: Vec<Unlock>,
    /// The walks over the logged keys that go on in the next turn.
    walks: VecDeque<Walk>,
    /// Numbers single operations, parts and rounds of probes.
    last_own_id: u64,
    /// `None` once the previous frontend's log has been taken over. No transaction is open until then.
    recovery: Option<Recovery>,
    log: Log,
    /// The open segment. It has the slot of the open batch.
    segment: Segment,
    checkpoint: Option<Checkpoint>,
    /// The last argument of [`Self::limit_checkpoints`].
    checkpoint_window: Option<f64>,
    /// The last argument of [`Self::use_holders`].
    workers_know_holders: bool,
    answers: Answers,
    barriers: Barriers,
    /// Present while the spool has readers: the archive, or second sites.
    tap: Option<Tap>,
    /// The last argument of [`Self::want_tap`].
    wants_tap: bool,
    /// See [`Self::close`]. It is never reset.
    is_closing: bool,
}

impl Transactions {
    /// Recovery begins with the first turn. The cores must serve no client until
    /// [`Self::is_ready`].
    pub fn new(me: Incarnation, names: Names, tuning: &Tuning, limits: LogLimits, inbox: Inbox) -> Self {
        Self {
            me,
            names,
            tuning: tuning.clone(),
            limits,
            inbox,
            now: Duration::ZERO,
            wall: UnixMillis(0),
            time_of_day: UnixMillis(0),
            observed_at: UnixMillis(0),
            next_tick: Duration::ZERO,
            log_overtime: Duration::ZERO,
            uses_leases: false,
            entries: WorkingSet::default(),
            open: HashMap::new(),
            due: VecDeque::new(),
            postponed: Vec::new(),
            sliced: Vec::new(),
            unlocking: Vec::new(),
            walks: VecDeque::new(),
            last_own_id: u64::MAX / 2,
            recovery: Some(Recovery::new(names)),
            log: Log::new(names),
            segment: Segment::default(),
            checkpoint: None,
            checkpoint_window: None,
            workers_know_holders: false,
            answers: Answers::default(),
            barriers: Barriers::default(),
            tap: None,
            wants_tap: false,
            is_closing: false,
        }
    }

    /// Judges expiry by another time than the time of day, until the next call of [`Self::at`].
    pub fn expire_by(&mut self, wall: UnixMillis) {
        self.wall = wall;
    }

    /// Says what time it is: `now` on a clock that never goes back, `wall` for expiry.
    pub fn at(&mut self, now: Duration, wall: UnixMillis) {
        (self.now, self.wall, self.time_of_day) = (self.now.max(now), wall, wall);
    }

    /// Handles an event. Free locks of keys in memory are granted before it returns. A turn must
    /// follow soon, unless [`Self::is_at_rest`].
    pub fn handle(&mut self, cores: &mut impl Cores, event: Event) {
        let Some(event) = self.screen(cores, event) else { return };
        match event {
            Event::Begin(lock) => self.admit(cores, lock),
            Event::BeginRead(lock) => self.begin_read(cores, lock),
            Event::Extend(lock) => self.extend(cores, lock),
            Event::Commit { id, changes, order, done } => match self.open.get_mut(&id) {
                Some(transaction) => {
                    transaction.caller = Caller::Commit(done);
                    self.commit(cores, id, changes, order);
                }
                None => done(Err(CommitError::Again)),
            },
            Event::Abort(id) => {
                self.barriers.held_back.retain(|(_, lock)| lock.id != id);
                self.barriers.paused.retain(|(_, lock)| lock.id != id);
                self.finish(cores, id, Err(OpError::Busy(Busy::Key).into()));
            }
            Event::Write(op) => self.write_through_log(cores, op),
            Event::Parked(keys) => self.admit_parked(cores, keys),
            Event::AwaitApplied(done) => self.await_applied(done),
            Event::Unapplied(selection, done) => self.begin_walk(selection, done),
            Event::ProveActive(done) => self.prove_active(cores, done),
            Event::Peek(key, done) => done(self.peek(&key).ok_or(())),
            Event::Pause(done) => self.pause(done),
            Event::Resume => self.resume(),
            Event::Ended(outcome) => self.operation_ended(cores, outcome),
        }
        self.advance_due(cores);
    }

    /// Sends the open batch and the probes, gives the answers that are due, and does a bounded
    /// amount of background work.
    pub fn turn(&mut self, cores: &mut impl Cores) {
        let is_tick = self.now >= self.next_tick;
        if is_tick {
            self.next_tick = self.now + TICK;
            let log = self.names.partition();
            (self.log_overtime, self.uses_leases) =
                cores.with(log, |core| (core.overtime(log), core.lease.is_some()));
            self.expire_transactions(cores);
            self.due.extend(self.postponed.drain(..));
        }
        self.drive_recovery(cores, is_tick);
        self.admit_held_back(cores, is_tick);
        self.continue_large(cores);
        self.advance_due(cores);
        self.drive_tap();
        self.drive_checkpoint(cores, is_tick);
        self.drive_walks();
        self.drive_answers(cores, is_tick);
        self.drive_log(cores, is_tick);
        self.answer_barriers();
    }

    /// When a turn is due even without events. `None`: nothing is under way.
    pub fn next_timer(&self) -> Option<Duration> {
        let has_slices = !self.sliced.is_empty() || !self.unlocking.is_empty() || !self.walks.is_empty();
        if has_slices || self.checkpoint_can_go_on() {
            return Some(self.now);
        }
        let is_idle = self.is_at_rest() && self.open.is_empty();
        (!is_idle).then(|| self.batch_due_at().map_or(self.next_tick, |at| at.min(self.next_tick)))
    }

    /// Whether a turn would find nothing to do. Reads that hold no locks may be running.
    pub fn is_at_rest(&self) -> bool {
        self.is_ready()
            && self.entries.is_empty()
            && self.checkpoint.is_none()
            && self.segment.is_empty()
            && self.log.is_idle()
            && self.answers.is_idle()
            && self.walks.is_empty()
            && self.barriers.is_idle()
    }

    /// Roughly the number of transactions that have not been answered.
    pub fn in_flight(&self) -> usize {
        self.open.len() + self.answers.len() + self.barriers.held_back.len() + self.barriers.paused.len()
    }

    fn continue_large(&mut self, cores: &mut impl Cores) {
        for unlock in std::mem::take(&mut self.unlocking) {
            self.unlock(unlock);
        }
        for id in std::mem::take(&mut self.sliced) {
            match self.open.get(&id).map(|transaction| &transaction.phase) {
                Some(Phase::Locking { .. }) => self.join_queues(cores, id),
                Some(Phase::Committing(_)) => self.continue_commit(cores, id),
                _ => {}
            }
        }
    }

    /// Takes each changed entry a step further: applies its steps, grants its lock, or unpins it.
    fn advance_due(&mut self, cores: &mut impl Cores) {
        while let Some(id) = self.due.pop_front() {
            if self.entries.contains(id) {
                self.checkpoint_entry(cores, id);
                self.grant(cores, id);
            }
        }
    }

    fn deadline(&self) -> Duration {
        self.now + self.tuning.request_timeout
    }

    fn next_own_id(&mut self) -> u64 {
        self.last_own_id += 1;
        self.last_own_id
    }
}
