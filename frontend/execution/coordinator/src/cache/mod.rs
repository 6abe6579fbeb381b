//! The engine of the databases that are caches: `docs/protocol/reads.md#caches`.
//!
//! Their keys live in one frontend's memory, for one tenure of one shard. An operation runs to its end in its caller's
//! task, under one mutex. Its answer may leave only if no successor can have begun to serve, since that one's clients may
//! have replaced the key:
//!
//! ```text
//! operation ─▶ executed ─┬─ the lease holds ─────────────────────▶ answered
//!                        └─ held ─▶ a durable read is the proof ─▶ answered, or failed
//! ```
//!
//! [`Renumbered`](crate::databases::renumbered::Renumbered) chooses this engine by a key's database, so commands, scripts
//! and gateways are the same as for durable keys.

mod handle;
mod lease;
mod lines;
mod listings;
mod status;
mod swaps;
mod table;
#[cfg(test)]
mod tests;
mod upkeep;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use smallvec::SmallVec;
use tercet_commands::Event as KeyEvent;
use tercet_common::{Ballot, Content, Database, Key, Row, UnixMillis, VectorClock, WorkerId};
use tercet_core::Tuning;
use tercet_core::transactions::{Event, Lock, TransactionId};
use tercet_hub::Hub;
pub use tercet_hub::caches::CacheDatabases;
use tercet_maxmemory::eviction::EvictionPolicy;
use tokio::sync::Notify;

pub use self::lease::CacheLease;
use self::lines::{Granted, Lines};
pub use self::status::CacheStatus;
use self::status::Totals;
use self::table::{Slot, Table};
use crate::databases::numbering::CurrentNumbering;
use crate::engine::OpFuture;
use crate::transaction::{Committed, Intent, KeyChange, Locked, Versions};
use crate::{Change, CommitError, Found, Need, Op, OpError, ReadOp, WriteOp, Written, locking};

/// The sizes in bytes of the values that are kept in the buffer in which they arrive. The RESP scanner gives them one of
/// their own. Others are copied, because they would keep a shared buffer alive, which the limit could not count.
const UNCOPIED_BYTES: std::ops::Range<usize> = 4 * 1024..64 * 1024;

/// The settings of a frontend's caches.
#[derive(Clone)]
pub struct CacheSettings {
    pub databases: CacheDatabases,
    /// The limit on the memory of all caches, in bytes. A frontend's shards divide it evenly.
    pub bytes_max: usize,
    pub policy: EvictionPolicy,
    /// The limits on values and the timeouts, which are those of durable keys.
    pub tuning: Tuning,
}

/// The keys of all caches of one shard, for one tenure.
pub(crate) struct CacheEngine {
    settings: CacheSettings,
    hub: Hub,
    lease: Arc<CacheLease>,
    /// The number of this frontend's engines that are open.
    open_engines: Arc<AtomicUsize>,
    /// The swaps among the caches. They are not stored, since they matter only while the keys live.
    pub(crate) numbering: CurrentNumbering,
    /// The name under which reads report where their row comes from.
    source: WorkerId,
    next_id: AtomicU64,
    state: Mutex<State>,
    /// Notified whenever an answer is held.
    has_held: Notify,
}

/// An answer that waits for the proof that this frontend is still active, or for the error that there is none.
type Held = Box<dyn FnOnce(Result<(), OpError>) + Send>;

/// Invariant: answers leave in the order in which their operations have executed, so none is given while `held` has any.
struct State {
    /// The error for all operations before the engine is opened, and after its end.
    phase: Result<(), OpError>,
    table: Table,
    /// The locks, under the database numbers that clients use.
    lines: Lines<Work>,
    held: VecDeque<Held>,
    /// The seq of the latest version's ballot. It begins anywhere, so that no version of an earlier tenure passes for one
    /// of this.
    seq: u64,
    totals: Totals,
    /// The rows that have left the table. They are freed once the mutex is unlocked.
    garbage: SmallVec<Arc<Row>, 2>,
}

/// The work that waits for the locks on its keys.
enum Work {
    Op(Op),
    /// The beginning of a transaction, whose keys are in the lines.
    Begin {
        lock: Lock,
        only_reads: bool,
    },
}

impl Work {
    fn refuse(self, error: OpError) {
        match self {
            Self::Op(op) => op.refuse(error),
            Self::Begin { lock, .. } => (lock.granted)(Err(error.into())),
        }
    }
}

/// Returns the error of a write that has been executed, but could not be confirmed.
fn uncertain(_: OpError) -> OpError {
    OpError::Uncertain
}

impl CacheEngine {
    fn new(
        settings: CacheSettings,
        hub: Hub,
        lease: Arc<CacheLease>,
        open_engines: Arc<AtomicUsize>,
    ) -> Self {
        let state = State {
            phase: Err(OpError::STARTING),
            table: Table::new(settings.policy),
            lines: Lines::default(),
            held: VecDeque::new(),
            seq: rand::random::<u64>() >> 12,
            totals: Totals::default(),
            garbage: SmallVec::new(),
        };
        Self {
            settings,
            hub,
            lease,
            open_engines,
            numbering: CurrentNumbering::default(),
            source: WorkerId::new("cache").expect("a legal id"),
            next_id: AtomicU64::new(0),
            state: Mutex::new(state),
            has_held: Notify::new(),
        }
    }

    /// Whether this engine has the keys of a database.
    pub(crate) fn has(&self, database: Database) -> bool {
        self.settings.databases.has(database)
    }

    /// Runs `work` under the mutex, and frees the rows that it has removed afterwards.
    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let output = work(&mut state);
        let garbage = std::mem::take(&mut state.garbage);
        drop(state);
        drop(garbage);
        output
    }

    /// This engine's share of the limit, in bytes.
    fn bytes_max(&self) -> usize {
        self.settings.bytes_max / self.open_engines.load(Ordering::Relaxed).max(1)
    }

    /// Gives the answer of an operation that has executed: at once under the lease, and otherwise after a proof.
    fn answer(&self, state: &mut State, then: impl FnOnce(Result<(), OpError>) + Send + 'static) {
        if state.held.is_empty() && self.lease.holds() {
            return then(Ok(()));
        }
        state.held.push_back(Box::new(then));
        self.has_held.notify_one();
    }

    /// Whether an operation on this key can run and be answered at once. It then takes effect at the moment of this
    /// check, because the mutex keeps the key from changing until it has ended.
    fn is_clear(&self, state: &State, key: &Key) -> bool {
        state.phase.is_ok() && state.held.is_empty() && !state.lines.is_taken(key) && self.lease.holds()
    }

    /// Returns a key's live version, or `None` if the read would have to wait.
    fn try_read(&self, key: &Key, now: UnixMillis) -> Option<Option<Arc<Row>>> {
        self.with(|state| self.is_clear(state, key).then(|| self.read(state, key, now)))
    }

    /// Replaces a key, and calls `announce` before anybody can see that. Returns `None` if the write would have to wait.
    fn try_write(&self, key: &Key, content: Content, announce: impl FnOnce()) -> Option<Result<(), OpError>> {
        let row = match self.row_for(key.clone(), content, false) {
            Ok(row) => row,
            Err(error) => return Some(Err(error)),
        };
        self.with(|state| {
            // A blessing outlasts the value, so such a key has to be read first.
            (self.is_clear(state, key) && !state.table.is_blessed(&row.key)).then(|| {
                let bytes_before = state.table.bytes();
                self.store(state, [row])?;
                announce();
                self.make_room(state, bytes_before);
                Ok(())
            })
        })
    }

    /// Starts an operation on one key, like [`Operations::submit`](crate::engine::Operations::submit).
    pub(crate) fn submit(&self, op: Op) {
        self.with(|state| match state.phase.clone() {
            Err(error) => op.refuse(error),
            Ok(()) if !state.lines.is_taken(op.key()) => self.run(state, op),
            Ok(()) => {
                let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                self.enter(state, id, vec![op.key().clone()], Work::Op(op));
            }
        });
    }

    /// Locks keys for a transaction, like [`Operations::begin`](crate::engine::Operations::begin).
    pub(crate) fn begin(self: &Arc<Self>, keys: Vec<Key>, need: Need, intent: Intent) -> OpFuture<Locked> {
        let (this, id) = (self.clone(), self.next_id.fetch_add(1, Ordering::Relaxed));
        locking::begin(id, keys, need, intent, move |event| this.handle(event))
    }

    fn handle(&self, event: Event) {
        let only_reads = matches!(event, Event::BeginRead(_));
        match event {
            Event::Begin(mut lock) | Event::BeginRead(mut lock) => self.with(|state| {
                let (id, keys) = (lock.id, std::mem::take(&mut lock.keys));
                let work = Work::Begin { lock, only_reads };
                match state.phase.clone() {
                    Ok(()) => self.enter(state, id, keys, work),
                    Err(error) => work.refuse(error),
                }
            }),
            Event::Extend(Lock { id, keys, granted, .. }) => granted(self.with(|state| {
                state.phase.clone()?;
                // A transaction that holds keys must not wait for more.
                if !keys.iter().all(|key| state.lines.add(id, key)) {
                    return Err(CommitError::Again);
                }
                let now = UnixMillis::now();
                Ok(Versions { now, rows: keys.iter().map(|key| self.look_up(state, key, now)).collect() })
            })),
            Event::Commit { id, changes, done, .. } => self.commit(id, changes, done),
            Event::Abort(id) => self.with(|state| self.end(state, id)),
            _ => unreachable!("a transaction sends no other event"),
        }
    }

    fn enter(&self, state: &mut State, id: TransactionId, keys: Vec<Key>, work: Work) {
        let granted = state.lines.enter(id, keys, work).map(|work| (id, work));
        self.serve(state, granted.into_iter().collect());
    }

    /// Ends a request for locks, and runs the work that has waited for them.
    fn end(&self, state: &mut State, id: TransactionId) {
        let mut granted = Granted::new();
        // Nobody waits for a transaction that is aborted before it has its keys.
        drop(state.lines.end(id, &mut granted));
        self.serve(state, granted);
    }

    /// Runs work that has got its locks, and all that gets them in turn.
    fn serve(&self, state: &mut State, mut granted: Granted<Work>) {
        while let Some((id, work)) = granted.pop() {
            let keeps_locks = matches!(work, Work::Begin { only_reads: false, .. });
            match work {
                Work::Op(op) => self.run(state, op),
                Work::Begin { lock, only_reads } => self.grant(state, lock, only_reads),
            }
            if !keeps_locks {
                state.lines.end(id, &mut granted);
            }
        }
    }

    /// Shows a transaction the versions of its keys, and of as many optional ones as are free.
    fn grant(&self, state: &mut State, Lock { id, optional, need, granted, .. }: Lock, only_reads: bool) {
        for key in optional.iter().flatten() {
            if !state.lines.add(id, key) {
                break;
            }
        }
        let (now, count) = (UnixMillis::now(), state.lines.keys(id).len());
        let version = |at: usize| {
            let key = (need != Need::Nothing).then(|| state.lines.keys(id)[at].clone())?;
            if only_reads { self.read(state, &key, now) } else { self.look_up(state, &key, now) }
        };
        granted(Ok(Versions { now, rows: (0..count).map(version).collect() }));
    }

    fn commit(&self, id: TransactionId, changes: Vec<KeyChange>, done: Committed) {
        let own = |KeyChange { key, content, .. }| {
            let is_stored =
                content.inline_data().len() >= UNCOPIED_BYTES.end && self.has_bytes(&key, &content);
            self.row_for(key, content, is_stored)
        };
        let writes = !changes.is_empty();
        let rows: Result<Vec<Row>, OpError> = changes.into_iter().map(own).collect();
        self.with(|state| {
            let bytes_before = state.table.bytes();
            match state.phase.clone().and(rows).and_then(|rows| self.store(state, rows)) {
                Ok(_) => self.answer(state, move |proof| {
                    done(if writes { proof.map_err(uncertain) } else { proof }.map_err(CommitError::from));
                }),
                Err(error) => done(Err(error.into())),
            }
            self.end(state, id);
            self.make_room(state, bytes_before);
        });
    }

    /// Runs an operation on a key that nobody else holds.
    fn run(&self, state: &mut State, op: Op) {
        let now = UnixMillis::now();
        match op {
            Op::Read(ReadOp { key, done, .. }) => {
                let found = self.read(state, &key, now).map(|mut row| {
                    if row.key.database() != key.database() {
                        Arc::make_mut(&mut row).key = key;
                    }
                    Found { row, source: self.source.clone() }
                });
                self.answer(state, move |proof| done.answer(proof.map(|()| found)));
            }
            Op::Write(WriteOp { key, blind, mut update }) => {
                let bytes_before = state.table.bytes();
                let current = if blind { None } else { self.look_up(state, &key, now) };
                let (ballot, writes) = match update.apply(current.as_deref(), now) {
                    Change::Keep => (current.map_or(Ballot::ZERO, |row| row.ballot), false),
                    Change::Write(mut content) => {
                        content.settle(current.as_deref().map(|row| &row.content));
                        match self.row_for(key, content, false).and_then(|row| self.store(state, [row])) {
                            Ok(ballot) => (ballot, true),
                            Err(error) => return update.finish(Err(error)),
                        }
                    }
                };
                self.answer(state, move |proof| {
                    let proof = if writes { proof.map_err(uncertain) } else { proof };
                    update.finish(proof.map(|()| Written { ballot, ..Written::default() }));
                });
                self.make_room(state, bytes_before);
            }
        }
    }

    /// Returns the key under which the table has the one that clients know as `key`.
    fn stored_key<'a>(&self, key: &'a Key) -> Cow<'a, Key> {
        let database = self.numbering.get().stored(key.database());
        if database == key.database() { Cow::Borrowed(key) } else { Cow::Owned(key.clone().within(database)) }
    }

    /// Returns a key's live version, and counts the use. A version that has expired is removed, so that no transaction
    /// with an earlier time can bring it back.
    fn look_up(&self, state: &mut State, key: &Key, now: UnixMillis) -> Option<Arc<Row>> {
        let slot = state.table.find(&self.stored_key(key))?;
        if !state.table.row(slot).content.is_live(now) {
            self.expire(state, slot);
            return None;
        }
        state.table.touch(slot);
        Some(state.table.row(slot).clone())
    }

    /// Looks a key up for a client that only reads it, and counts that as a hit or a miss.
    fn read(&self, state: &mut State, key: &Key, now: UnixMillis) -> Option<Arc<Row>> {
        let row = self.look_up(state, key, now);
        let count = if row.is_some() { &mut state.totals.hits } else { &mut state.totals.misses };
        *count += u64::from(!key.database().is_hidden());
        row
    }

    /// Whether the key already has the very buffer that `content` has, as after a change of its expiry.
    fn has_bytes(&self, key: &Key, content: &Content) -> bool {
        let table = &self.state.lock().table;
        let is_same = |slot| std::ptr::eq(table.row(slot).content.inline_data(), content.inline_data());
        table.find(&self.stored_key(key)).is_some_and(is_same)
    }

    /// Checks a key's next content, and makes the row to store. `is_stored` says that its bytes need no copy.
    fn row_for(&self, key: Key, content: Content, is_stored: bool) -> Result<Row, OpError> {
        self.settings.tuning.check(&content)?;
        let keeps_bytes = is_stored || UNCOPIED_BYTES.contains(&content.inline_data().len());
        let key = self.numbering.get().stored_key(key);
        let row = Row { key, ballot: Ballot::ZERO, clock: VectorClock::new(), content, checksum: None };
        Ok(if keeps_bytes { Row { key: row.key.detached(), ..row } } else { row.detached() })
    }

    /// Stores all rows, each of another key, and returns their ballot. Stores none if eviction could not make room for
    /// them. The caller must [make that room](Self::make_room) afterwards.
    fn store(&self, state: &mut State, rows: impl IntoIterator<Item = Row>) -> Result<Ballot, OpError> {
        let table = &mut state.table;
        let (mut added, mut replaced, mut kept) = (0, 0, table.kept_bytes());
        let mut planned = SmallVec::<_, 1>::new();
        for row in rows {
            let slot = table.find(&row.key);
            if let Some(slot) = slot {
                replaced += table.bytes_of(slot);
                kept -= if table.may_evict(table.row(slot)) { 0 } else { table.bytes_of(slot) };
            }
            let weight = row.content.data_type().map(|_| table.weigh(&row, slot));
            added += weight.map_or(0, |weight| weight.bytes);
            planned.push((slot, row, weight));
        }
        if added > replaced && kept + added > self.bytes_max() {
            return Err(OpError::CacheFull);
        }
        state.seq += 1;
        let ballot = Ballot { seq: state.seq, ..Ballot::ZERO };
        for (slot, row, weight) in planned {
            state.garbage.extend(match weight {
                Some(weight) => table.put(slot, Arc::new(Row { ballot, ..row }), weight),
                None => slot.map(|slot| table.remove(slot)),
            });
        }
        Ok(ballot)
    }

    /// Evicts keys for a write, before which the table had `bytes_before`. An earlier surplus is left to the background,
    /// because it can be half the table when another shard arrives.
    fn make_room(&self, state: &mut State, bytes_before: usize) {
        self.evict(state, self.bytes_max().max(bytes_before), usize::MAX);
    }

    /// Evicts up to `count_max` keys while the table has more than `bytes_max`. Returns whether it has evicted that many.
    fn evict(&self, state: &mut State, bytes_max: usize, count_max: usize) -> bool {
        for _ in 0..count_max {
            if state.table.bytes() <= bytes_max {
                return false;
            }
            let State { table, lines, .. } = &mut *state;
            let Some(victim) = table.victim(|key| self.is_locked(lines, key)) else { return false };
            state.totals.evicted += u64::from(self.remove(state, victim, KeyEvent::EVICTED));
        }
        true
    }

    fn expire(&self, state: &mut State, slot: Slot) {
        state.totals.expired += u64::from(self.remove(state, slot, KeyEvent::EXPIRED));
    }

    /// Removes a key without a command, and announces that with `event`. Returns whether it was a client's key.
    fn remove(&self, state: &mut State, slot: Slot, event: KeyEvent) -> bool {
        let row = state.table.remove(slot);
        let is_of_client = !row.key.database().is_hidden();
        self.hub.vanished(&self.shown_key(&row.key), event);
        state.garbage.push(row);
        is_of_client
    }

    /// Undoes [`Self::stored_key`].
    fn shown_key<'a>(&self, key: &'a Key) -> Cow<'a, Key> {
        let database = self.numbering.get().shown(key.database());
        if database == key.database() { Cow::Borrowed(key) } else { Cow::Owned(key.clone().within(database)) }
    }

    /// Whether a transaction holds this key of the table. It must not vanish meanwhile, or a reader could miss it before
    /// the transaction brings it back.
    fn is_locked(&self, lines: &Lines<Work>, stored: &Key) -> bool {
        lines.is_taken(&self.shown_key(stored))
    }
}
