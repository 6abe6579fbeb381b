//! An in-memory store for tests and the simulation.
//!
//! It follows the contract of [`Store`] and adds fault injection. A [`MemoryDisk`] outlives its
//! stores, as a database outlives a worker. It can hold commits and end them in any order, fail
//! them, lose their replies, or apply them long after the worker gave up. It can be wiped or rolled
//! back. It uses no clock and no randomness, so it is deterministic.

mod damage;
mod durable;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::{Changes, DigestEntry, PeerProgress};
use tercet_common::{
    Ballot, Body, Databases, Epoch, KeyHash, PARTITIONS, PartitionId, Piece, Promise, Row, Term, UnixMillis,
};
use tokio::sync::{Notify, oneshot};

use self::durable::{Durable, Work};
use super::{
    CommitBatch, CommitOutcome, Conflict, Damage, DamagedRow, Filling, Identity, KeyCounts, ListOptions,
    Lister, Listing, Loaded, LooseBody, Page, PartitionChange, PartitionRecord, PieceOf, RingRegister, Room,
    RowAddress, RowId, ScanOptions, ScrubShare, Store, StoreError, StoreFuture, Stretch, Usage,
};

/// A fault to inject into one commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The commit is rolled back, and the store reports this error.
    Abort(StoreError),
    /// The commit becomes durable, but its reply is lost, and the store is lost with it.
    UnknownApplied,
    /// The commit is not applied, and its reply is lost.
    UnknownLost,
    /// The reply is lost but the transaction lives on. [`MemoryDisk::land_orphans`] applies it,
    /// unless a store was opened first.
    Orphaned,
}

/// A simulated database: the durable state behind a [`MemoryStore`], with controls that inject faults. Clones share one
/// disk.
#[derive(Clone)]
pub struct MemoryDisk(Arc<Shared>);

struct Shared {
    data: Mutex<Data>,
    /// Notified when a commit starts being held.
    held: Notify,
    /// Notified when the open store may have been lost.
    lost: Notify,
}

#[derive(Default)]
struct Data {
    /// How many partitions a store is told of when it opens.
    partitions: usize,
    /// The disk's name, with which all its worker uuids begin.
    name: String,
    /// How many uuids were generated. A restore does not reset it, so uuids never repeat.
    drawn: u64,
    durable: Durable,
    /// The number of times that a store was opened over this disk.
    opened: u64,
    /// The number of the opening whose store may use the disk, or `None` if no store may.
    live: Option<u64>,
    /// The seq of the newest commit that has begun.
    last_seq: u64,
    holding: bool,
    held: BTreeMap<u64, (Work, oneshot::Sender<CommitOutcome>)>,
    orphans: Vec<(u64, Work)>,
    faults: VecDeque<Fault>,
    full: bool,
    /// The room that the store reports for copies and repairs. `None` sets no limit.
    room: Option<Room>,
}

/// A disk's record of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peeked {
    /// The key's effective ballot: that of its row, or the partition's flush ballot where that is higher.
    pub ballot: Ballot,
    /// The key's row, or `None` if it has none or the row is flushed.
    pub row: Option<Row>,
    /// The partition's GC threshold.
    pub gc_threshold: Ballot,
}

/// A disk's contents at one time: a backup of it.
#[derive(Clone)]
pub struct Snapshot(Durable);

impl MemoryDisk {
    /// Creates an empty disk whose data has the uuid `worker_uuid`. This is cheap, since partitions are allocated only
    /// when written to.
    pub fn new(worker_uuid: impl Into<String>) -> Self {
        Self::with_partitions(worker_uuid, usize::from(PARTITIONS))
    }

    /// A disk with only the first few partitions, for the simulation, which opens thousands per
    /// second.
    pub fn with_partitions(worker_uuid: impl Into<String>, partitions: usize) -> Self {
        let name = worker_uuid.into();
        let data = Data { partitions, durable: Durable::new(name.clone()), name, ..Data::default() };
        Self(Arc::new(Shared { data: Mutex::new(data), held: Notify::new(), lost: Notify::new() }))
    }

    /// The current durable state.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.0.data.lock().durable.clone())
    }

    /// Sets the disk back to an earlier snapshot. An open store is lost, and commits in flight are never applied.
    pub fn restore(&self, snapshot: &Snapshot) {
        self.replace(|_| snapshot.0.clone());
    }

    /// Replaces the disk by an empty one whose data has a new uuid. An open store is lost, and commits in flight are
    /// never applied.
    pub fn wipe(&self) {
        self.replace(|data| Durable::new(data.draw_uuid()));
    }

    fn replace(&self, durable: impl FnOnce(&mut Data) -> Durable) {
        let mut data = self.0.data.lock();
        data.lose();
        data.orphans.clear();
        data.durable = durable(&mut data);
        drop(data);
        self.0.lost.notify_waiters();
    }

    /// Forgets all but the newest `keep` seqs of the journal.
    pub fn prune_journal(&self, keep: u64) {
        self.0.data.lock().durable.prune(keep);
    }

    /// Creates a store over this disk. The store must be opened before use.
    pub fn store(&self) -> MemoryStore {
        MemoryStore { disk: self.clone(), session: Mutex::new(None) }
    }

    /// Sets whether later commits are held until [`Self::release`] ends them.
    pub fn hold_commits(&self, hold: bool) {
        self.0.data.lock().holding = hold;
    }

    /// Journal seqs of the commits that wait.
    pub fn held(&self) -> Vec<u64> {
        self.0.data.lock().held.keys().copied().collect()
    }

    /// Returns once at least `count` commits wait.
    pub async fn wait_held(&self, count: usize) {
        loop {
            let notified = self.0.held.notified();
            if self.0.data.lock().held.len() >= count {
                return;
            }
            notified.await;
        }
    }

    /// Ends one waiting commit, in whatever order the caller likes; `false` when there is none of
    /// that seq.
    pub fn release(&self, seq: u64) -> bool {
        let mut data = self.0.data.lock();
        let Some((batch, answer)) = data.held.remove(&seq) else { return false };
        let outcome = data.end(seq, batch);
        drop(data);
        self.0.lost.notify_waiters();
        // The caller may have stopped waiting; the commit has ended all the same.
        let _ = answer.send(outcome);
        true
    }

    /// Ends all waiting commits, oldest first.
    pub fn release_all(&self) {
        for seq in self.held() {
            self.release(seq);
        }
    }

    /// Queues a fault for the next commit that ends.
    pub fn fail_next(&self, fault: Fault) {
        self.0.data.lock().faults.push_back(fault);
    }

    /// While set, every commit is aborted with [`StoreError::DiskFull`]. Reads go on.
    pub fn set_full(&self, full: bool) {
        self.0.data.lock().full = full;
    }

    /// Sets the room that is reported for copies and repairs. Clients' writes go on.
    pub fn set_room(&self, room: Room) {
        self.0.data.lock().room = Some(room);
    }

    /// Simulates a broken connection: the open store is lost, and commits in flight answer `Unknown` and become
    /// orphans.
    pub fn lose(&self) {
        self.0.data.lock().lose();
        self.0.lost.notify_waiters();
    }

    /// Applies the orphaned commits, whose replies were lost, to the disk after all, oldest first.
    pub fn land_orphans(&self) {
        let mut data = self.0.data.lock();
        for (seq, batch) in std::mem::take(&mut data.orphans) {
            data.durable.apply(seq, batch);
        }
    }

    /// A key's durable state, as it was before any damage.
    pub fn peek(&self, partition: PartitionId, hash: KeyHash) -> Peeked {
        let data = self.0.data.lock();
        let PartitionRecord { flush, gc_threshold, .. } = data.durable.partition(partition);
        let is_kept = |row: &&Row| row.ballot > flush || row.key.database() != tercet_common::Database::ZERO;
        let row = data.durable.undamaged((partition, hash)).filter(is_kept);
        Peeked { ballot: row.map_or(flush, |row| row.ballot), row: row.cloned(), gc_threshold }
    }

    /// Skips boot generations, as the PostgreSQL store does at random on each start.
    pub fn skip_generations(&self, count: u64) {
        self.0.data.lock().durable.boot_generation += count;
    }

    /// The seq of the newest durable transaction.
    pub fn journal_seq(&self) -> u64 {
        self.0.data.lock().durable.journal_seq
    }

    /// Puts a row where its key does not belong, to stand for another key with the same hash.
    pub fn plant(&self, row: Row, hash: KeyHash) {
        self.0.data.lock().durable.rows.insert((row.key.partition(), hash), row);
    }
}

impl Data {
    fn lose(&mut self) {
        self.live = None;
        for (seq, (batch, answer)) in std::mem::take(&mut self.held) {
            self.orphans.push((seq, batch));
            let _ = answer.send(CommitOutcome::Unknown(lost()));
        }
    }

    fn end(&mut self, seq: u64, work: Work) -> CommitOutcome {
        if self.full {
            return CommitOutcome::Aborted(disk_full());
        }
        match self.faults.pop_front() {
            None => CommitOutcome::Committed { journal_seq: seq, rows: self.durable.apply(seq, work) },
            Some(Fault::Abort(error)) => CommitOutcome::Aborted(error),
            Some(unknown) => {
                match unknown {
                    Fault::UnknownApplied => drop(self.durable.apply(seq, work)),
                    Fault::Orphaned => self.orphans.push((seq, work)),
                    Fault::UnknownLost | Fault::Abort(_) => {}
                }
                self.lose();
                CommitOutcome::Unknown(lost())
            }
        }
    }

    /// Journals an operation that ends at once.
    fn note(&mut self) {
        self.last_seq += 1;
        self.durable.note(self.last_seq);
    }

    /// Returns the highest journal seq up to which every commit has ended.
    fn settled_seq(&self) -> u64 {
        self.held.first_key_value().map_or(self.last_seq, |(oldest, _)| oldest - 1)
    }

    fn draw_uuid(&mut self) -> String {
        self.drawn += 1;
        format!("{}/{}", self.name, self.drawn)
    }

    fn check_space(&self) -> Result<(), StoreError> {
        if self.full { Err(disk_full()) } else { Ok(()) }
    }
}

/// Rejects numbers above 63 bits, as the PostgreSQL store must.
fn storable(ballots: impl IntoIterator<Item = Ballot>) -> Result<(), StoreError> {
    let fits = |b: Ballot| [b.epoch.0, b.term.n, b.term.incarnation.0, b.seq].iter().all(|n| n >> 63 == 0);
    if ballots.into_iter().all(fits) { Ok(()) } else { Err(beyond_63_bits()) }
}

fn beyond_63_bits() -> StoreError {
    StoreError::Failed("a number does not fit 63 bits".to_owned())
}

fn lost() -> StoreError {
    StoreError::Unreachable("the connection was lost".into())
}

fn disk_full() -> StoreError {
    StoreError::DiskFull("no space left".to_owned())
}

/// A store over a [`MemoryDisk`]. Dropping it frees the disk for another store, like the end of a
/// process.
pub struct MemoryStore {
    disk: MemoryDisk,
    /// The opening of the disk that belongs to this store.
    session: Mutex<Option<u64>>,
}

impl Drop for MemoryStore {
    fn drop(&mut self) {
        self.leave();
    }
}

impl MemoryStore {
    fn leave(&self) {
        let session = self.session.lock().take();
        let mut data = self.disk.0.data.lock();
        if session.is_some() && data.live == session {
            data.lose();
        }
        drop(data);
        self.disk.0.lost.notify_waiters();
    }

    /// Runs `work` on the disk while the store may use it.
    fn with<T>(&self, work: impl FnOnce(&mut Data) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let session = *self.session.lock();
        let mut data = self.disk.0.data.lock();
        if session.is_none() || data.live != session {
            return Err(lost());
        }
        work(&mut data)
    }

    /// A call of the store that runs `work` when it is first polled.
    fn call<'a, T>(
        &'a self,
        work: impl FnOnce(&mut Data) -> Result<T, StoreError> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move { self.with(work) })
    }

    /// Like [`Self::call`], but fails without running `work` if the disk is full.
    fn write<'a, T>(
        &'a self,
        work: impl FnOnce(&mut Data) -> Result<T, StoreError> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        self.call(|data| data.check_space().and_then(|()| work(data)))
    }

    fn begin(&self, work: Work) -> Result<Begun, StoreError> {
        self.with(|data| {
            data.last_seq += 1;
            let seq = data.last_seq;
            if !data.holding {
                let outcome = data.end(seq, work);
                self.disk.0.lost.notify_waiters();
                return Ok(Begun::Ended(outcome));
            }
            let (answer, outcome) = oneshot::channel();
            data.held.insert(seq, (work, answer));
            Ok(Begun::Pending(outcome))
        })
    }

    async fn end(&self, begun: Result<Begun, StoreError>) -> CommitOutcome {
        match begun {
            Err(error) => CommitOutcome::Aborted(error),
            Ok(Begun::Ended(outcome)) => outcome,
            Ok(Begun::Pending(outcome)) => {
                let mut unanswered = Unanswered(Some(self));
                self.disk.0.held.notify_waiters();
                let outcome = outcome.await.unwrap_or_else(|_| CommitOutcome::Unknown(lost()));
                unanswered.0 = None;
                outcome
            }
        }
    }
}

enum Begun {
    Ended(CommitOutcome),
    Pending(oneshot::Receiver<CommitOutcome>),
}

/// A guard that loses the store if a commit's future is dropped before its answer, because that commit's outcome is
/// unknown.
struct Unanswered<'a>(Option<&'a MemoryStore>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(store) = self.0 {
            store.leave();
        }
    }
}

impl Store for MemoryStore {
    fn open(&self) -> StoreFuture<'_, Loaded> {
        Box::pin(async {
            self.leave();
            let mut data = self.disk.0.data.lock();
            if data.live.is_some() {
                return Err(StoreError::Refused("another worker uses this database".to_owned()));
            }
            if !mutants::on(Mutant::OrphansNotEnded) {
                data.orphans.clear();
            }
            let was_rebuilt = data.rebuild();
            data.durable.boot_generation += 1;
            data.opened += 1;
            data.last_seq = data.durable.journal_seq;
            data.live = Some(data.opened);
            *self.session.lock() = data.live;
            let Durable { worker_uuid, boot_generation, journal_seq, register, .. } = &data.durable;
            let identity = Identity {
                worker_uuid: worker_uuid.clone(),
                boot_generation: *boot_generation,
                journal_seq: *journal_seq,
                register: register.clone(),
            };
            Ok(Loaded {
                identity,
                partitions: data.durable.partition_records(data.partitions),
                lease: data.durable.lease,
                was_rebuilt,
            })
        })
    }

    fn commit(&self, batch: CommitBatch) -> BoxFuture<'_, CommitOutcome> {
        debug_assert!(batch.is_sorted(), "rows must be sorted by their places, each once");
        Box::pin(async move {
            let ballots =
                batch.rows.iter().map(|write| write.row.ballot).chain(batch.flushes.iter().map(|f| f.1));
            let begun = storable(ballots).and_then(|()| self.begin(Work::Commit(batch)));
            self.end(begun).await
        })
    }

    fn change(&self, change: PartitionChange) -> BoxFuture<'_, CommitOutcome> {
        debug_assert!(change.is_sorted(), "rows and evictions must be sorted by hash, each once");
        Box::pin(async move {
            let copied = Ballot { epoch: change.copied, ..Ballot::ZERO };
            let one = [change.gc_threshold, change.highest, change.promise.ballot(0), copied];
            let ballots = one.into_iter().chain(change.rows.iter().map(|row| row.ballot));
            let ballots = ballots.chain(change.evict.iter().map(|evicted| evicted.1));
            let ballots = ballots.chain(change.flush.iter().map(|flush| flush.0));
            let begun = storable(ballots).and_then(|()| self.begin(Work::Change(change)));
            self.end(begun).await
        })
    }

    fn read(&self, keys: Vec<(PartitionId, KeyHash)>) -> StoreFuture<'_, Vec<Option<Row>>> {
        self.call(move |data| data.durable.read(&keys))
    }

    fn scan(&self, from: RowId, options: ScanOptions) -> StoreFuture<'_, Page> {
        self.call(move |data| {
            let mut page = Filling::new(options);
            let start = Bound::Included((from.partition, from.hash));
            for (place, row) in data.durable.rows.range((start, Bound::Unbounded)) {
                if place.0 > options.last_partition {
                    break;
                }
                let is_noticed = |damage: &Damage| options.with_data || *damage == Damage::Header;
                if let Some(damage) = data.durable.damage(*place).filter(is_noticed) {
                    page.page.damaged.push(DamagedRow::new(*place, damage, Some(row.key.clone())));
                    continue;
                }
                let wanted = options.wants(row) && !data.durable.flushed(row);
                if wanted && !page.push(*place, row.weight(), options.shown(row)) {
                    break;
                }
            }
            Ok(page.page)
        })
    }

    fn list(&self, from: RowId, options: ListOptions) -> StoreFuture<'_, Listing> {
        self.call(move |data| {
            let last = options.last_partition;
            let mut lister = Lister::new(options);
            let start = Bound::Included((from.partition, from.hash));
            let rows = data.durable.rows.range((start, Bound::Unbounded));
            for (place, row) in rows.take_while(|(place, _)| place.0 <= last) {
                if data.durable.has_damaged_header(*place) {
                    let damaged = DamagedRow::new(*place, Damage::Header, Some(row.key.clone()));
                    lister.listing.damaged.push(damaged);
                    continue;
                }
                let listed = lister.options.listed(*place, row).filter(|_| !data.durable.flushed(row));
                if listed.is_some_and(|listed| !lister.push(listed)) {
                    break;
                }
            }
            Ok(lister.listing)
        })
    }

    fn count(
        &self,
        partitions: Vec<PartitionId>,
        except: BTreeSet<RowId>,
        now: UnixMillis,
    ) -> StoreFuture<'_, KeyCounts> {
        self.call(move |data| {
            let wanted = |row: &&Row| {
                partitions.contains(&row.key.partition())
                    && !except.contains(&RowId::of(&row.key))
                    && Databases::CLIENTS.has(row.key.database())
                    && row.content.is_live(now)
                    && !data.durable.flushed(row)
            };
            let mut counts = KeyCounts::new();
            for row in data.durable.rows.values().filter(wanted) {
                let count = counts.entry(row.key.database()).or_default();
                count.live += 1;
                count.bytes += super::size::size(row);
                count.expiring += u64::from(row.content.expires_at().is_some());
            }
            Ok(counts)
        })
    }

    fn digest(&self, partition: PartitionId, from: KeyHash, limit: usize) -> StoreFuture<'_, Stretch> {
        self.call(move |data| Ok(data.durable.digest(partition, from, limit)))
    }

    fn look(&self, partition: PartitionId, hashes: Vec<KeyHash>) -> StoreFuture<'_, Vec<DigestEntry>> {
        self.call(move |data| Ok(data.durable.look(partition, &hashes)))
    }

    fn changes(&self, since: u64, limit: usize) -> StoreFuture<'_, Changes> {
        self.call(move |data| Ok(data.durable.changes(since, data.settled_seq(), limit)))
    }

    fn remember(&self, memory: PeerProgress) -> StoreFuture<'_, ()> {
        self.write(move |data| {
            data.durable.remember(memory);
            Ok(())
        })
    }

    fn recall(&self) -> StoreFuture<'_, PeerProgress> {
        self.call(|data| Ok(data.durable.recall()))
    }

    fn keep_register(&self, register: RingRegister) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let ballot = |term: Term| Promise { epoch: Epoch(0), term }.ballot(0);
            storable([ballot(register.promised), ballot(register.accepted)])?;
            self.with(|data| {
                data.check_space()?;
                data.note();
                data.durable.register = register;
                Ok(())
            })
        })
    }

    fn keep_lease(&self, length: Duration) -> StoreFuture<'_, ()> {
        self.write(move |data| {
            data.note();
            data.durable.lease = length;
            Ok(())
        })
    }

    fn renew_identity(&self) -> StoreFuture<'_, String> {
        self.write(|data| {
            data.durable.worker_uuid = data.draw_uuid();
            Ok(data.durable.worker_uuid.clone())
        })
    }

    fn drop_leftovers(&self, partitions: Vec<PartitionId>, limit: usize) -> StoreFuture<'_, u64> {
        self.write(move |data| Ok(data.durable.drop_leftovers(&partitions, limit)))
    }

    fn keep_piece(&self, at: PieceOf, piece: Piece) -> StoreFuture<'_, ()> {
        self.write(move |data| {
            data.durable.keep_piece(at, piece);
            Ok(())
        })
    }

    fn read_piece(&self, at: PieceOf) -> StoreFuture<'_, Option<Piece>> {
        self.call(move |data| Ok(data.durable.read_piece(at)))
    }

    /// Finds nothing, because damage to a memory disk's own records loses the store at once.
    fn check_files(&self, _: ScrubShare) -> StoreFuture<'_, ()> {
        self.call(|_| Ok(()))
    }

    fn find_body(&self, place: RowAddress, body: Body) -> StoreFuture<'_, Option<Body>> {
        self.call(move |data| Ok(data.durable.find_body(place, body)))
    }

    fn loose_bodies(&self) -> StoreFuture<'_, Vec<LooseBody>> {
        self.call(move |data| Ok(data.durable.loose_bodies()))
    }

    fn drop_bodies(&self, bodies: Vec<LooseBody>) -> StoreFuture<'_, ()> {
        self.call(move |data| {
            bodies.into_iter().for_each(|body| data.durable.drop_body(body));
            Ok(())
        })
    }

    fn keep_conflict(&self, conflict: Conflict) -> StoreFuture<'_, bool> {
        self.write(move |data| Ok(data.durable.keep_conflict(conflict)))
    }

    fn probe_commit(&self) -> StoreFuture<'_, ()> {
        self.call(|data| data.check_space())
    }

    fn keep_promises(&self, promises: Vec<(PartitionId, Promise)>) -> StoreFuture<'_, ()> {
        self.write(move |data| {
            data.note();
            promises.into_iter().for_each(|(partition, promise)| data.durable.raise(partition, promise));
            Ok(())
        })
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            loop {
                let notified = self.disk.0.lost.notified();
                if self.with(|_| Ok(())).is_err() {
                    return;
                }
                notified.await;
            }
        })
    }

    fn usage(&self) -> Usage {
        let data = self.disk.0.data.lock();
        let keys = data.durable.rows.len() as u64;
        Usage { keys, journal_seq: data.durable.journal_seq, room: data.room, ..Usage::default() }
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.leave() })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join;

    use super::super::RowOutcome;
    use super::super::suite::{self, Fixture, batch, read_one, row};
    use super::*;

    struct OnMemory(MemoryDisk);

    impl Fixture for OnMemory {
        fn store(&self) -> Arc<dyn Store> {
            Arc::new(self.0.store())
        }

        fn plant(&self, row: Row, hash: KeyHash) -> BoxFuture<'_, ()> {
            self.0.plant(row, hash);
            Box::pin(async {})
        }
    }

    suite::tests!(OnMemory(MemoryDisk::new("memory")));

    mod knowing {
        use super::*;

        suite::tests!(knowing; OnMemory(MemoryDisk::new("memory")));
    }

    #[tokio::test]
    async fn commits_end_in_the_order_of_their_release() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        store.open().await.unwrap();
        disk.hold_commits(true);
        let commits =
            join(store.commit(batch([row("k", 1, "old")])), store.commit(batch([row("k", 2, "new")])));
        let release = async {
            disk.wait_held(2).await;
            assert!(disk.release(2) && disk.release(1) && !disk.release(1));
        };
        let ((first, second), ()) = join(commits, release).await;
        let superseded = RowOutcome::Superseded { ballot: row("k", 2, "").ballot };
        assert_eq!(first, CommitOutcome::Committed { journal_seq: 1, rows: vec![superseded] });
        assert_eq!(second, CommitOutcome::Committed { journal_seq: 2, rows: vec![RowOutcome::Stored] });
    }

    #[tokio::test]
    async fn an_orphan_lands_only_until_the_next_open() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        for (key, lands) in [("late", true), ("dead", false)] {
            store.open().await.unwrap();
            disk.fail_next(Fault::Orphaned);
            assert!(matches!(store.commit(batch([row(key, 1, "v")])).await, CommitOutcome::Unknown(_)));
            assert!(matches!(store.probe_commit().await, Err(StoreError::Unreachable(_))));
            if lands {
                disk.land_orphans();
            }
            store.open().await.unwrap();
            disk.land_orphans();
            assert_eq!(read_one(&store, key).await.is_some(), lands, "{key}");
        }
    }

    #[test]
    fn an_orphan_that_lands_later_is_noticed() {
        assert!(mutants::fails_without(Mutant::OrphansNotEnded, an_orphan_lands_only_until_the_next_open));
    }

    #[tokio::test]
    async fn faults_come_one_per_commit() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        store.open().await.unwrap();
        let full = StoreError::DiskFull("test".to_owned());
        disk.fail_next(Fault::Abort(full.clone()));
        disk.fail_next(Fault::UnknownApplied);
        assert_eq!(store.commit(batch([row("a", 1, "v")])).await, CommitOutcome::Aborted(full));
        assert!(matches!(store.commit(batch([row("b", 1, "v")])).await, CommitOutcome::Unknown(_)));
        assert!(matches!(store.commit(batch([row("c", 1, "v")])).await, CommitOutcome::Aborted(_)), "lost");
        store.open().await.unwrap();
        assert_eq!(read_one(&store, "a").await, None);
        assert!(read_one(&store, "b").await.is_some());
    }

    #[tokio::test]
    async fn a_full_disk_refuses_commits_and_serves_reads() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        store.open().await.unwrap();
        disk.set_full(true);
        let outcome = store.commit(batch([row("a", 1, "v")])).await;
        assert!(matches!(outcome, CommitOutcome::Aborted(StoreError::DiskFull(_))));
        assert_eq!(read_one(&store, "a").await, None);
        disk.set_full(false);
        assert!(matches!(store.commit(batch([row("a", 1, "v")])).await, CommitOutcome::Committed { .. }));
    }

    #[tokio::test]
    async fn a_commit_that_nobody_waits_for_loses_the_store() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        store.open().await.unwrap();
        disk.hold_commits(true);
        assert!(store.commit(batch([row("a", 1, "v")])).now_or_never().is_none());
        assert!(matches!(store.probe_commit().await, Err(StoreError::Unreachable(_))));
    }

    #[tokio::test]
    async fn changes_are_held_like_commits_and_end_in_any_order() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        store.open().await.unwrap();
        disk.hold_commits(true);
        let (put, late) = (row("k", 5, "v"), row("k", 4, "v"));
        let partition = put.key.partition();
        let change = PartitionChange {
            rows: vec![late],
            evict: vec![(put.key.hash(), put.ballot)],
            ..PartitionChange::none(partition)
        };
        let works = join(store.commit(batch([put])), store.change(change));
        let release = async {
            disk.wait_held(2).await;
            assert!(disk.release(2));
            assert_eq!(store.changes(0, 10).await.unwrap().upto, 0, "the first is under way");
            assert!(disk.release(1));
        };
        let ((first, second), ()) = join(works, release).await;
        assert_eq!(first, CommitOutcome::Committed { journal_seq: 1, rows: vec![RowOutcome::Stored] });
        assert_eq!(second, CommitOutcome::Committed { journal_seq: 2, rows: vec![RowOutcome::Stored] });
        assert_eq!(read_one(&store, "k").await, Some(row("k", 5, "v")), "evicted before it came");
        assert_eq!(store.changes(0, 10).await.unwrap().upto, 2);
    }

    #[tokio::test]
    async fn a_disk_is_set_back_to_a_backup() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        store.open().await.unwrap();
        store.commit(batch([row("a", 1, "v")])).await;
        let backup = disk.snapshot();
        store.commit(batch([row("a", 2, "v"), row("b", 2, "v")])).await;
        let renewed = store.renew_identity().await.unwrap();
        disk.restore(&backup);
        assert!(matches!(store.probe_commit().await, Err(StoreError::Unreachable(_))));
        let identity = store.open().await.unwrap().identity;
        assert_eq!((identity.worker_uuid.as_str(), identity.journal_seq), ("memory", 1));
        assert_eq!(read_one(&store, "a").await, Some(row("a", 1, "v")));
        assert_eq!(read_one(&store, "b").await, None);
        assert_ne!(store.renew_identity().await.unwrap(), renewed, "no uuid is drawn twice");
    }

    #[tokio::test]
    async fn a_wiped_disk_has_a_new_identity() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        let before = store.open().await.unwrap().identity;
        disk.hold_commits(true);
        let under_way = store.commit(batch([row("a", 1, "v")]));
        let wipe = async {
            disk.wait_held(1).await;
            disk.wipe();
        };
        let (outcome, ()) = join(under_way, wipe).await;
        assert!(matches!(outcome, CommitOutcome::Unknown(_)), "{outcome:?}");
        disk.land_orphans();
        let after = store.open().await.unwrap();
        assert_ne!(after.identity.worker_uuid, before.worker_uuid);
        assert_eq!((after.identity.journal_seq, after.identity.boot_generation), (0, 1));
        assert_eq!(read_one(&store, "a").await, None);
    }

    #[tokio::test]
    async fn a_journal_that_was_pruned_says_so() {
        let disk = MemoryDisk::new("memory");
        let store = disk.store();
        store.open().await.unwrap();
        disk.prune_journal(0);
        assert!(!store.changes(0, 10).await.unwrap().pruned, "there was nothing to forget");
        for seq in 1..=9 {
            store.commit(batch([row("k", seq, "v")])).await;
        }
        disk.prune_journal(2);
        assert_eq!(store.changes(6, 10).await, Ok(Changes { upto: 6, pruned: true, ..Changes::default() }));
        let told = store.changes(7, 10).await.unwrap();
        assert_eq!((told.upto, told.entries.len(), told.pruned), (9, 1, false));
    }
}
