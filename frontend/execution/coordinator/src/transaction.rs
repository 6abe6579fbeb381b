//! Transactions as the gateways use them: a command locks keys, reads them, decides, and changes all of them or
//! none.
//!
//! ```text
//! lock(keys) ─▶ Transaction ─▶ commit(changes): the locks pass on at once ─▶ Commit: it is durable
//! ```
//!
//! Where the keys are free and in memory, only the last step waits.

mod requeue;

use std::hash::BuildHasher;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either, ready};
use hashbrown::{DefaultHashBuilder, HashSet, HashTable};
use smallvec::SmallVec;
use tercet_changes::is_followed;
use tercet_commands::Notice;
use tercet_common::{Database, Key, Row, UnixMillis};
pub use tercet_core::op::{CommitError, Need, Versions};
pub use tercet_core::transactions::{Committed, KeyChange, Order};
use tercet_hub::{Hub, Unblocked};
use tercet_proto::trace;
use tokio::sync::oneshot;

use super::api::{Busy, Change, Coordinator, OpError};
use super::commit_hook::{CommitHook, Effect};
use super::databases::locks::{DatabaseSet, Shares, databases_of};
use super::databases::renaming::Renaming;
use super::databases::renumbered::Renumbered;
use super::progress::Waiting;
use super::responder::Responder;
use crate::databases::numbering::NO_EXPIRY;

/// The age, in milliseconds, from which a transaction that gets further keys counts as progress of its shard. Short
/// transactions must not count, or they would hide that no commit succeeds.
const LONG_MILLIS: i64 = 1_000;

/// An engine's reply when it has locked keys.
pub struct Locked {
    pub versions: Versions,
    pub locks: Box<dyn Locks>,
}

/// The locks that an engine holds on a transaction's keys. Dropping them frees the keys.
pub trait Locks: Send {
    /// Locks more keys and reads them whole. After an error the transaction cannot be committed.
    fn extend(&mut self, keys: Vec<Key>) -> BoxFuture<'static, Result<Versions, CommitError>>;

    /// Commits all changes or none, and frees the keys. Each change must be to a different one of the locked keys.
    /// Without changes, the commit proves that the versions which were read were all current at one moment.
    ///
    /// `done` is called in the order of commits, for a transaction without changes only with
    /// [`Order::is_announced`]. It must not begin another transaction.
    fn commit(self: Box<Self>, changes: Vec<KeyChange>, order: Order, done: Committed);
}

/// The writes of one client that are committed, and have no outcome yet.
#[derive(Clone, Default)]
pub struct OpenWrites {
    writer: Arc<Writer>,
    /// Whether the command that follows these writes is in no pipeline: see [`Order::is_lone`].
    is_lone: bool,
}

#[derive(Default)]
struct Writer {
    token: OpenWrite,
    /// Whether the client has been told that the outcome of its commands is unknown.
    has_given_up: AtomicBool,
}

/// A token that each unfinished write of a client holds. The number of its clones tells whether any such write
/// exists.
#[derive(Clone, Default)]
struct OpenWrite(Arc<()>);

impl OpenWrites {
    /// Returns the same writes, for the client's next command to follow.
    pub fn for_command(&self, is_pipelined: bool) -> Self {
        Self { writer: self.writer.clone(), is_lone: !is_pipelined }
    }

    /// Refuses all further commits of the transactions that [follow](Transaction::follow) these writes. Their client
    /// has stopped waiting, so they must not take effect after its next commands.
    pub fn withdraw(self) {
        self.writer.has_given_up.store(true, Ordering::SeqCst);
    }

    pub fn is_withdrawn(&self) -> bool {
        self.writer.has_given_up.load(Ordering::SeqCst)
    }

    fn is_any(&self) -> bool {
        Arc::strong_count(&self.writer.token.0) > 1
    }

    fn add(&self) -> OpenWrite {
        self.writer.token.clone()
    }
}

/// Keys without duplicates, in the order in which they were added.
#[derive(Default)]
struct KeyList {
    keys: Vec<Key>,
    /// The positions in `keys` of all but the first few keys, for lookup by hash. The first few are quicker to
    /// compare than to hash.
    places: HashTable<usize>,
    hasher: DefaultHashBuilder,
}

impl KeyList {
    const UNHASHED: usize = 4;

    fn place_of(&self, key: &Key) -> Option<usize> {
        let hashed = || self.places.find(self.hasher.hash_one(key), |at| self.keys[*at] == *key).copied();
        self.keys.iter().take(Self::UNHASHED).position(|other| other == key).or_else(hashed)
    }

    fn truncate(&mut self, len: usize) {
        if len < self.keys.len() {
            self.keys.truncate(len);
            self.places.retain(|at| *at < len);
        }
    }

    /// Appends the keys that are not in the list yet, and returns those.
    fn add(&mut self, mut keys: Vec<Key>) -> Vec<Key> {
        self.keys.reserve(keys.len());
        let hashed = (self.keys.len() + keys.len()).saturating_sub(Self::UNHASHED) - self.places.len();
        self.places.reserve(hashed, |at| self.hasher.hash_one(&self.keys[*at]));
        keys.retain(|key| {
            if self.place_of(key).is_some() {
                return false;
            }
            if self.keys.len() >= Self::UNHASHED {
                self.places.insert_unique(self.hasher.hash_one(key), self.keys.len(), |at| {
                    self.hasher.hash_one(&self.keys[*at])
                });
            }
            trace::uses(key);
            self.keys.push(key.clone());
            true
        });
        keys
    }
}

/// Keys that are locked for one command, and their versions. Other commands on them wait. Dropping
/// it without a commit changes nothing and frees the keys.
pub struct Transaction {
    now: UnixMillis,
    keys: KeyList,
    /// The live version of each locked key, at the key's position in `keys`. Keys whose locks are still `requested`
    /// have no entry.
    rows: Vec<Option<Arc<Row>>>,
    /// Whether the keys were read. If not, they are shown as absent, whatever they hold.
    is_read: bool,
    /// Whether the keys were locked by [`Coordinator::lock_unread`].
    is_unreadable: bool,
    /// Whether the transaction is Tercet's own work, and not a client's. See [`Intent::Upkeep`].
    is_upkeep: bool,
    requested: Option<BoxFuture<'static, Result<Versions, CommitError>>>,
    locks: Box<dyn Locks>,
    hook: CommitHook,
    /// The positions of the keys whose changes WATCH ignores. See [`Self::hide_from_watchers`].
    unwatched: HashSet<usize>,
    engine: Arc<Renumbered>,
    /// The databases on which the transaction holds the shared locks in `shares`.
    databases: DatabaseSet,
    shares: Shares,
    waiting: Waiting,
    /// The unfinished writes of the clients whose commands the transaction runs.
    writes: SmallVec<OpenWrites, 1>,
    /// The state of the transaction's swaps and flushes. It is set if the transaction holds databases exclusively.
    pub renaming: Option<Box<Renaming>>,
}

impl Transaction {
    /// Returns the transaction's time, which stays fixed while it runs. Rows that have expired by this time are not
    /// shown.
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    pub fn hub(&self) -> &Hub {
        self.hook.announcement.hub()
    }

    /// The locked keys.
    pub fn keys(&self) -> &[Key] {
        &self.keys.keys[..self.rows.len()]
    }

    /// The live versions of [`Self::keys`].
    pub fn rows(&self) -> &[Option<Arc<Row>>] {
        &self.rows
    }

    /// Whether a key was locked without being read, although it may have been blessed since. A write would then drop
    /// the blessing, so the transaction has to begin again with a read.
    pub fn may_hide_blessing(&self, key: &Key) -> bool {
        !self.is_read && !self.is_unreadable && self.hub().blessings().has_noted(key)
    }

    /// The place of a key among [`Self::keys`].
    pub fn place_of(&self, key: &Key) -> Option<usize> {
        self.keys.place_of(key).filter(|at| *at < self.rows.len())
    }

    /// The live version of a locked key; `None` for any other one.
    pub fn get(&self, key: &Key) -> Option<&Arc<Row>> {
        self.rows[self.place_of(key)?].as_ref()
    }

    /// Locks more keys and reads them whole. After [`CommitError::Again`] the caller has to drop
    /// this transaction and begin again with all its keys. If the future is dropped, the next call
    /// finishes its work.
    pub async fn extend(&mut self, keys: Vec<Key>) -> Result<(), CommitError> {
        self.await_requested().await?;
        for database in databases_of(&keys) {
            if !self.databases.contains(&database) {
                // The flush that holds it may be waiting for this transaction.
                self.shares.extend(self.engine.try_share(&[database]).ok_or(CommitError::Again)?);
                self.databases.push(database);
            }
        }
        let mut keys = self.keys.add(keys);
        if let Some(renaming) = &self.renaming {
            keys.iter_mut().for_each(|key| *key = renaming.names.stored_key(key.clone()));
        }
        self.requested = (!keys.is_empty()).then(|| self.locks.extend(keys));
        self.await_requested().await
    }

    async fn await_requested(&mut self) -> Result<(), CommitError> {
        if let Some(requested) = &mut self.requested {
            let versions = requested.await;
            self.requested = None;
            let (mut versions, present) = match versions {
                // Only a transaction that holds nothing may wait for memory.
                Err(CommitError::Failed(OpError::Busy(Busy::Memory))) => return Err(CommitError::Again),
                versions => (versions?, UnixMillis::now()),
            };
            // A read that finds a field expired leaves no trace, so any of these may have been seen missing.
            let would_revive = |row: &Arc<Row>| row.content.may_lose_fields(self.now, present);
            if versions.now != NO_EXPIRY && versions.rows.iter().flatten().any(would_revive) {
                return Err(CommitError::Again);
            }
            hide_expired(&mut versions, || self.now);
            self.rows.extend(versions.rows);
            if !self.is_upkeep && present.0.saturating_sub(self.now.0) >= LONG_MILLIS {
                self.engine.progress.advanced();
            }
        }
        Ok(())
    }

    /// Keeps the change to the key at position `at` from aborting the transactions that WATCH it.
    pub fn hide_from_watchers(&mut self, at: usize) {
        self.unwatched.insert(at);
    }

    /// Has the engine check all decoded collections among the transaction's keys, because one of them is damaged.
    pub fn suspect_collections(&self) {
        let open = self.rows.iter().flatten().filter(|row| row.content.open().is_some());
        open.for_each(|row| self.engine.stored.values.suspect(row.key.clone()));
    }

    pub(super) fn renaming(&mut self) -> Result<&mut Renaming, OpError> {
        self.renaming.as_deref_mut().ok_or(OpError::Busy(Busy::Database))
    }

    /// Fails if a client's transaction that is about to flush or swap this cache holds a durable key.
    pub(super) fn check_unmixed(&self, cache: Database) -> Result<(), OpError> {
        let is_durable = |key: &Key| !self.hub().is_cache(key.database());
        if !self.is_upkeep && self.keys().iter().any(is_durable) {
            Err(OpError::MixesCache(cache))
        } else {
            Ok(())
        }
    }

    /// Renames the transaction's keys, as after a swap of databases. They keep their positions.
    pub(super) fn rename_keys(&mut self, rename: impl FnMut(Key) -> Key) {
        let renamed = std::mem::take(&mut self.keys).keys.into_iter().map(rename).collect();
        self.keys.add(renamed);
    }

    /// Orders the transaction after a client's unfinished `writes`: its changes will not survive a crash without
    /// those. If it writes, it becomes one of them. A transaction that several clients share follows each of them.
    pub fn follow(&mut self, writes: Option<OpenWrites>) {
        self.writes.extend(writes);
    }

    /// Has the notices sent if the commit succeeds. `unblocked` are the blocked commands that have run last,
    /// in order.
    pub fn announce(&mut self, notices: Vec<Notice>, unblocked: Vec<Unblocked>) {
        (self.hook.announcement.notices, self.hook.announcement.unblocked) = (notices, unblocked);
    }

    /// Commits all changes or none, each to a different key. [`Change::Keep`] only tells the key's watchers. Without
    /// any change, the commit proves that the versions which were read were all current at one moment. The command
    /// may be answered only after that.
    ///
    /// # Panics
    ///
    /// If a key is to be changed that is not locked.
    pub fn commit(self, changes: Vec<(Key, Change)>) -> Commit {
        self.commit_then(changes, |_| ())
    }

    /// Commits like [`Self::commit`], and calls `then` with the outcome. That happens whether or not anybody waits
    /// for the commit, and even if the engine drops it.
    pub fn commit_then(
        mut self,
        mut changes: Vec<(Key, Change)>,
        then: impl FnOnce(&Result<(), CommitError>) + Send + 'static,
    ) -> Commit {
        let withdrawn = self.writes.iter().any(OpenWrites::is_withdrawn);
        if withdrawn || self.is_refused(&changes) {
            let refusal =
                Err(if withdrawn { OpError::Busy(Busy::Workers) } else { OpError::ReadOnly }.into());
            drop(self);
            then(&refusal);
            return Commit { told: oneshot::channel().1, placed: None, early: Some(refusal), bytes: 0 };
        }
        if let Some(renaming) = &mut self.renaming {
            renaming.prepare(&mut changes);
        }
        let mut written = self.report(changes);
        let Self { locks, hook, shares, renaming, waiting, writes, .. } = self;
        let follows_write = writes.iter().any(OpenWrites::is_any);
        let is_lone = matches!(&writes[..], [only] if only.is_lone);
        let open_writes: SmallVec<_, 1> =
            writes.iter().filter(|_| !written.is_empty()).map(OpenWrites::add).collect();
        if let Some(renaming) = &renaming {
            written.iter_mut().for_each(|change| change.key = renaming.names.stored_key(change.key.clone()));
        }
        trace::commits();
        let announcement = &hook.announcement;
        // Changes that cancel out write nothing, but have their events.
        let is_announced = !announcement.unblocked.is_empty()
            || !announcement.changed.is_empty() && !announcement.notices.is_empty()
            || announcement.notices.iter().any(|notice| matches!(notice, Notice::Message(_)));
        let (tell, told) = oneshot::channel();
        let done = move |outcome: Result<(), CommitError>| {
            if let Some(renaming) = renaming {
                renaming.end(&outcome);
            }
            hook.end(&outcome);
            drop((shares, open_writes));
            then(&outcome);
            // The caller may be gone.
            let _ = tell.send(outcome);
        };
        let bytes = written.iter().map(KeyChange::bytes).sum();
        let mut responder = Responder::new(waiting, done);
        if !written.is_empty() {
            responder.may_take_effect();
        }
        let (unplaced, placed) = (!written.is_empty()).then(oneshot::channel).unzip();
        let order = Order {
            is_announced,
            follows_write,
            is_lone,
            further_clients: writes.len().saturating_sub(1),
            unplaced: unplaced.map(|it| Box::new(it) as _),
        };
        locks.commit(written, order, Box::new(|outcome| responder.respond(outcome)));
        Commit { told, placed, early: None, bytes }
    }

    /// Tells the commit hook of the changes, and returns those that write something. Their keys have the names that
    /// the transaction's swaps and flushes have left them.
    fn report(&mut self, changes: Vec<(Key, Change)>) -> Vec<KeyChange> {
        let mut written = Vec::with_capacity(changes.len());
        // For each change, the place of its key, and its own place in `written`.
        let mut places = SmallVec::<_, 4>::with_capacity(changes.len());
        for (key, change) in changes {
            let at = self.place_of(&key).expect("only locked keys are changed");
            places.push((at, matches!(change, Change::Write(_)).then_some(written.len())));
            if let Change::Write(content) = change {
                written.push(KeyChange::new(key, content, self.rows[at].as_deref()));
            }
        }
        let effects = places.iter().map(|&(at, nth)| Effect {
            key: &self.keys.keys[at],
            before: self.rows[at].as_deref(),
            after: nth.map(|nth| &written[nth].content),
            edits: nth.and_then(|nth| written[nth].edits()),
            alerts_watchers: !self.unwatched.contains(&at),
        });
        let database_steps = self.renaming.as_ref().map_or(&[][..], |renaming| &renaming.steps);
        self.hook.executed(database_steps, effects, self.is_read, self.now);
        written
    }

    /// Whether the commit must be refused because the cluster is read-only, and the commit would change followed
    /// keys, or swap or flush databases.
    fn is_refused(&self, changes: &[(Key, Change)]) -> bool {
        let writes_key =
            || changes.iter().any(|(key, change)| matches!(change, Change::Write(_)) && is_followed(key));
        let moves_keys = || self.renaming.as_ref().is_some_and(|renaming| !renaming.steps.is_empty());
        self.engine.numbering.is_read_only() && !self.is_upkeep && (writes_key() || moves_keys())
    }
}

/// Removes the expired rows from `versions`, judged by `now`, if the engine has not judged expiry itself.
fn hide_expired(versions: &mut Versions, now: impl FnOnce() -> UnixMillis) {
    if versions.now == NO_EXPIRY {
        versions.now = now();
        for row in &mut versions.rows {
            row.take_if(|row| row.content.is_expired(versions.now));
        }
    }
}

/// The future outcome of a commit, which goes on if this is dropped.
pub struct Commit {
    /// The approximate number of bytes that the commit writes.
    pub bytes: usize,
    told: oneshot::Receiver<Result<(), CommitError>>,
    /// A channel that closes once the commit has its place in the log: see [`Order::unplaced`]. It is `None` if the
    /// commit writes nothing.
    placed: Option<oneshot::Receiver<()>>,
    early: Option<Result<(), CommitError>>,
}

impl Commit {
    /// Waits until no later commit can overtake this one. That takes time only if it is large or needs puts first.
    pub async fn placed(&mut self) {
        if let Some(placed) = self.placed.take() {
            let _closed = placed.await;
        }
    }

    /// Whether the commit was refused at once with [`CommitError::Again`], so that the transaction has to begin
    /// again.
    pub fn must_begin_again(&mut self) -> bool {
        self.early_error() == Some(&CommitError::Again)
    }

    /// Whether the commit has failed at once, and has certainly changed nothing.
    pub fn is_refused(&mut self) -> bool {
        self.early_error().is_some_and(|error| *error != OpError::Uncertain.into())
    }

    fn early_error(&mut self) -> Option<&CommitError> {
        self.early = self.early.take().or_else(|| match self.told.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => None,
            told => Some(told.unwrap_or(Err(OpError::Uncertain.into()))),
        });
        self.early.as_ref()?.as_ref().err()
    }
}

impl Future for Commit {
    type Output = Result<(), CommitError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.early.take() {
            Some(outcome) => Poll::Ready(outcome),
            None => {
                Pin::new(&mut self.told).poll(cx).map(|told| told.unwrap_or(Err(OpError::Uncertain.into())))
            }
        }
    }
}

/// The access that a transaction has to its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent {
    /// The transaction neither changes its keys nor asks for more. They may not be locked at all.
    Read,
    /// The transaction only reads, and takes no locks for the sake of search indexes, because the caller corrects
    /// what it reads by an [undo log](tercet_changes::UndoLog).
    Peek,
    Write,
    /// The transaction may write, and is Tercet's own work. A read-only cluster takes its changes, and a follower
    /// shows it expired keys.
    Upkeep,
    /// The transaction runs several squashed commands. The keys after the first `required` are
    /// [optional](tercet_core::transactions::Lock::optional).
    Squash {
        required: usize,
        only_reads: bool,
    },
}

impl Intent {
    pub(crate) fn only_reads(self) -> bool {
        matches!(self, Self::Read | Self::Peek | Self::Squash { only_reads: true, .. })
    }

    pub(crate) fn split_optional(self, keys: &mut Vec<Key>) -> Option<Vec<Key>> {
        let Self::Squash { required, .. } = self else { return None };
        Some(keys.split_off(required))
    }
}

impl Coordinator {
    /// Locks these keys for one command and reads their live versions at one moment. A caller that
    /// holds a transaction must not begin another one: the two could wait for each other.
    pub fn begin(&self, keys: Vec<Key>) -> impl Future<Output = Result<Transaction, OpError>> + Send + use<> {
        self.lock(keys, Need::Whole, Intent::Write)
    }

    /// Locks keys for one command like [`Self::begin`], but reads only as much of their values as `need` asks for,
    /// and locks only as far as `intent` requires.
    pub fn lock(
        &self,
        names: Vec<Key>,
        need: Need,
        intent: Intent,
    ) -> impl Future<Output = Result<Transaction, OpError>> + Send + use<> {
        self.lock_with(names, need, intent, Need::Outline)
    }

    /// Returns a test for whether an event, an index or a snapshot needs the version of a key that a write replaces.
    /// Snapshots cannot begin while the result lives, so it must not be kept across a wait.
    pub fn old_version_test(&self) -> impl Fn(&Key) -> bool {
        let ticket = self.snapshots().ticket();
        move |key| self.hub().needs_old_version_of(key) || ticket.needs(key)
    }

    /// Locks keys without reading them, in order to overwrite keys that cannot be read. Searches that need their old
    /// versions begin again.
    pub fn lock_unread(
        &self,
        names: Vec<Key>,
    ) -> impl Future<Output = Result<Transaction, OpError>> + Send + use<> {
        self.lock_with(names, Need::Nothing, Intent::Write, Need::Nothing)
    }

    fn lock_with(
        &self,
        names: Vec<Key>,
        need: Need,
        mut intent: Intent,
        need_of_indexes: Need,
    ) -> impl Future<Output = Result<Transaction, OpError>> + Send + use<> {
        let (mut keys, is_upkeep) = (KeyList::default(), intent == Intent::Upkeep);
        if let Intent::Squash { required: required @ 2.., .. } = &mut intent {
            *required = names[..*required].iter().collect::<HashSet<_>>().len();
        }
        let names = keys.add(names);
        let hook = CommitHook::new(self);
        let need = if !intent.only_reads() && names.iter().any(|key| hook.saves_old_value(key)) {
            Need::Whole
        } else {
            need
        };
        // An index needs what a write replaces. The order of its writes is serial only if readers take locks, too.
        let (need, intent) = match intent {
            Intent::Peek => (need, Intent::Read),
            _ if !self.hub().changes().is_any_indexed(&names) => (need, intent),
            Intent::Read | Intent::Write | Intent::Upkeep => (need.max(need_of_indexes), Intent::Write),
            Intent::Squash { required, .. } => {
                (need.max(need_of_indexes), Intent::Squash { required, only_reads: false })
            }
        };
        let (engine, databases) = (self.engine.clone(), databases_of(&names));
        let waiting = engine.waiting(&databases);
        let begun = match engine.try_share(&databases) {
            Some(shares) => Either::Left(ready(Ok(Ok((shares, engine.begin(names, need, intent)))))),
            None => {
                let (tell, told) = oneshot::channel();
                engine.share(&databases, move |engine, shares| {
                    // If the caller is gone, this drops the locks.
                    let _ = tell.send(shares.map(|shares| (shares, engine.begin(names, need, intent))));
                });
                Either::Right(told)
            }
        };
        let renaming = self.exclusive().map(|_| Renaming::new(self.clone()));
        async move {
            let (shares, locked) = begun.await.unwrap_or(Err(OpError::MOVING))?;
            let ((shares, Locked { mut versions, locks }), waiting) = match locked.await {
                Err(OpError::Busy(Busy::Memory)) => {
                    drop((shares, waiting));
                    let again = requeue::lock_when_there_is_memory(&engine, &keys.keys, need, intent);
                    (Box::pin(again).await?, engine.progress.begin(&databases))
                }
                locked => ((shares, locked?), waiting),
            };
            if !is_upkeep && engine.numbering.keeps_expired() {
                hide_expired(&mut versions, UnixMillis::now);
            }
            let Versions { now, rows } = versions;
            keys.truncate(rows.len());
            Ok(Transaction {
                now,
                keys,
                rows,
                is_read: need != Need::Nothing,
                is_unreadable: need_of_indexes == Need::Nothing,
                is_upkeep,
                requested: None,
                locks,
                hook,
                unwatched: HashSet::new(),
                engine,
                databases,
                shares,
                waiting,
                writes: SmallVec::new(),
                renaming,
            })
        }
    }
}
