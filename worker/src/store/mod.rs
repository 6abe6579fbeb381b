//! A worker's interface to its database.
//!
//! One suite of tests holds every implementation to this contract: PostgreSQL, and memory for the
//! simulation. The rules of the protocol (promises, who may write) are decided above, in the
//! replica core; a store only compares ballots, so that a late commit cannot overwrite a newer
//! version.

mod codec;
#[doc(hidden)]
pub mod fuzzing;
mod ledger;
mod memo;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
mod memtable;
mod merge;
mod postgres;
mod reserve;
mod size;
#[cfg(test)]
mod suite;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
#[cfg(any(test, feature = "testing"))]
pub use memory::{MemoryDisk, MemoryStore, Snapshot};
pub use postgres::PostgresStore;
pub use postgres::examine::{Examined, examine, rebuild_records};
pub use postgres::inspect::{Inspection, inspect};
pub use reserve::Reserve;
pub use tercet_common::RowId;
use tercet_common::damage::{Condition, Holes};
use tercet_common::symptom::Symptom;
use tercet_common::sync::{Changes, DigestEntry, PeerProgress};
use tercet_common::{
    Ballot, Body, BodyId, Checksum, Content, Database, Databases, Epoch, Key, KeyFilter, KeyHash, ListedKey,
    PartitionId, Piece, Promise, Row, Term, UnixMillis, VectorClock,
};

/// A partition as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct PartitionRecord {
    pub promise: Promise,
    /// Tombstones at or below it may have been collected: an absent row's put must be above it.
    pub gc_threshold: Ballot,
    /// Versions of keys in database 0 below it count as tombstones at it.
    pub flush: Ballot,
    /// The clock of that flush.
    pub flush_clock: VectorClock,
    /// The highest ballot of any row or flush ever committed, even a superseded one, and its clock.
    pub highest: Ballot,
    pub vector: VectorClock,
    /// The last joint epoch whose copy has finished here.
    pub copied: Epoch,
    pub holes: Holes,
}

/// The identity and progress of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Drawn when the database was first used, and by [`Store::renew_identity`].
    pub worker_uuid: String,
    /// Grows with every [`Store::open`].
    pub boot_generation: u64,
    /// Grows with every durable change of rows, partitions, promises and the register.
    pub journal_seq: u64,
    pub register: RingRegister,
}

/// The stored form of the ring register (`tercet_common::ring_register`).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct RingRegister {
    pub promised: Term,
    pub accepted: Term,
    /// The configuration that was accepted, with its number; `None` before the first.
    pub ring: Option<(Epoch, Vec<u8>)>,
}

/// The database state that a worker keeps in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    pub identity: Identity,
    /// One for each of the 1024 partitions, by index.
    pub partitions: Vec<PartitionRecord>,
    /// See [`Store::keep_lease`].
    pub lease: Duration,
    /// The database was [broken](StoreError::Broken). If it has lost promises or votes, its identity is new.
    pub was_rebuilt: bool,
}

impl Loaded {
    /// The highest epoch of any row or promise. It is 0 only if no cluster has ever used the data.
    pub fn data_epoch(&self) -> Epoch {
        let epochs = self.partitions.iter().map(|record| record.promise.epoch.max(record.highest.epoch));
        epochs.max().unwrap_or_default()
    }
}

/// One transaction: all of it or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitBatch {
    /// Raised promises. A stored promise is never lowered.
    pub promises: Vec<(PartitionId, Promise)>,
    /// Flush ballots with their clocks. Never lowered.
    pub flushes: Vec<(PartitionId, Ballot, VectorClock)>,
    /// Sorted by place, without duplicates. A row is written only over a lower ballot, or over the same
    /// one if it has a checksum. Concurrent
    /// commits never write the same place.
    pub rows: Vec<Write>,
}

/// Where a row is kept: its key's partition and hash.
pub type Place = (PartitionId, KeyHash);

/// A piece of a body ([`tercet_common::body`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PieceOf {
    /// The row that the value belongs to.
    pub place: Place,
    pub body: Body,
    pub nth: u32,
}

impl PieceOf {
    /// Whether these bytes can be this piece.
    pub fn fits(self, piece: &Piece) -> bool {
        let range = self.body.piece(self.nth);
        piece.data.len() as u64 == range.end - range.start
            && !piece.is_damaged(self.place.1, self.body.id, self.nth)
    }
}

/// A row to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub place: Place,
    /// Shared with the row cache and the memtable.
    pub row: Arc<Row>,
    /// The caller knows that the stored ballot is lower or absent, so the store need not check. The
    /// caller also guarantees that no [`Store::change`] of the partition overlaps the commit. A
    /// hash collision may then be found only later, and is logged.
    pub known: bool,
    /// The stored row is damaged, and the caller knows that it was older. No other write replaces a row whose
    /// header is damaged.
    pub replaces_damage: bool,
}

impl CommitBatch {
    /// Whether the rows are ordered and placed as the contract requires.
    fn is_sorted(&self) -> bool {
        self.rows.is_sorted_by(|a, b| a.place < b.place)
            && self.rows.iter().all(|write| write.place == place_of(&write.row))
    }
}

impl From<Row> for Write {
    fn from(row: Row) -> Self {
        Self { place: place_of(&row), row: Arc::new(row), known: false, replaces_damage: false }
    }
}

/// The next place after this one, if there is any.
fn behind((partition, hash): Place) -> Option<Place> {
    match u128::from_be_bytes(hash.0).checked_add(1) {
        Some(next) => Some((partition, KeyHash(next.to_be_bytes()))),
        None => PartitionId::new(partition.get() + 1).map(|next| (next, KeyHash([0; 16]))),
    }
}

pub(crate) fn row_id((partition, hash): Place) -> RowId {
    RowId { partition, hash }
}

pub(crate) fn place_of(row: &Row) -> Place {
    (row.key.partition(), row.key.hash())
}

/// One durable transaction that repairs a partition. Its rows and flush advance the partition's
/// highest ballot and vector, like those of a [`CommitBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionChange {
    pub partition: PartitionId,
    /// Rows of this partition, sorted by hash, each once. A row is written only over a lower
    /// ballot.
    pub rows: Vec<Row>,
    /// Rows to delete if they have exactly this ballot. That happens before `rows` are written, so
    /// a lower ballot may replace an evicted one. Sorted by hash, without duplicates. Ballot zero stands
    /// for a damaged header.
    pub evict: Vec<(KeyHash, Ballot)>,
    /// The flush becomes exactly this, even a lower one.
    pub flush: Option<(Ballot, VectorClock)>,
    /// Raises the GC threshold to at least this.
    pub gc_threshold: Ballot,
    /// The clock of [`Self::highest`].
    pub vector: VectorClock,
    /// Raises the highest ballot to at least this.
    pub highest: Ballot,
    /// Raises the promise to at least this.
    pub promise: Promise,
    /// Raises the epoch of the last finished copy to at least this.
    pub copied: Epoch,
    /// For rows that have none, and stand at exactly these ballots. Some may be skipped. Like `closes_holes`,
    /// this may take effect even if the rest does not.
    pub checksums: Vec<(KeyHash, Ballot, Checksum)>,
    pub closes_holes: bool,
}

impl PartitionChange {
    /// A change that writes only a journal row.
    pub fn none(partition: PartitionId) -> Self {
        Self {
            partition,
            rows: Vec::new(),
            evict: Vec::new(),
            flush: None,
            gc_threshold: Ballot::ZERO,
            vector: VectorClock::new(),
            highest: Ballot::ZERO,
            promise: Promise::ZERO,
            copied: Epoch::default(),
            checksums: Vec::new(),
            closes_holes: false,
        }
    }

    /// Whether the fields are ordered as the contract requires.
    fn is_sorted(&self) -> bool {
        self.rows.iter().all(|row| row.key.partition() == self.partition)
            && self.rows.is_sorted_by(|a, b| a.key.hash() < b.key.hash())
            && self.evict.is_sorted_by(|a, b| a.0 < b.0)
    }
}

/// The outcome of one row of a committed batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowOutcome {
    /// The row was written, or this ballot was already stored.
    Stored,
    /// A higher ballot was there.
    Superseded { ballot: Ballot },
    /// Another key with the same hash was there.
    KeyCollision,
    /// A row with a damaged header was there.
    Damaged,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// Durable. Outcomes in the order of [`CommitBatch::rows`] or [`PartitionChange::rows`].
    Committed { journal_seq: u64, rows: Vec<RowOutcome> },
    /// Nothing of it happened or ever will; the store is still good.
    Aborted(StoreError),
    /// It may or may not have happened. The store is lost until [`Store::open`] succeeds again.
    Unknown(StoreError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    pub last_partition: PartitionId,
    pub limit: usize,
    /// The limit on a page's weight. A single row may exceed it.
    pub bytes_max: usize,
    /// If false, values are returned empty.
    pub with_data: bool,
    pub with_tombstones: bool,
    /// Only rows whose expiry is at or before this, always without their values. Of a partition with more than
    /// [`EXPIRED_ROWS_MAX`](tercet_common::message::EXPIRED_ROWS_MAX) such rows, those that expire last may be left out.
    pub expired_by: Option<UnixMillis>,
    pub databases: Databases,
}

impl ScanOptions {
    /// Whether a row that is not flushed belongs to a page.
    fn wants(&self, row: &Row) -> bool {
        let kind = self.with_tombstones || row.content != Content::Tombstone;
        let expires = |by: UnixMillis| row.content.expires_at().is_some_and(|at| at <= by);
        kind && self.databases.has(row.key.database()) && self.expired_by.is_none_or(expires)
    }

    /// A row as a page shows it.
    fn shown(&self, row: &Row) -> Row {
        let mut row = row.clone();
        if let Content::Value { data, .. } = &mut row.content
            && (!self.with_data || self.expired_by.is_some())
        {
            data.clear();
            row.checksum = None;
        }
        row
    }
}

/// A page may come short, even empty, and still have a `next`: the rows that it may look at are
/// bounded too.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Page {
    /// Rows below their partition's flush are left out.
    pub rows: Vec<Row>,
    /// Rows that may belong to the page, and are damaged.
    pub damaged: Vec<DamagedRow>,
    /// Where the scan goes on; `None` at its end.
    pub next: Option<(PartitionId, KeyHash)>,
}

/// Builds a page from rows in order, until it is full.
struct Filling {
    page: Page,
    bytes: usize,
    options: ScanOptions,
}

impl Filling {
    fn new(options: ScanOptions) -> Self {
        Self { page: Page::default(), bytes: 0, options }
    }

    /// Adds a row. Returns `false` if the page is full; the next page then starts with this row.
    fn push(&mut self, place: Place, weight: usize, row: Row) -> bool {
        self.bytes += weight;
        let rows = &mut self.page.rows;
        if rows.len() >= self.options.limit.max(1) || self.bytes > self.options.bytes_max && !rows.is_empty()
        {
            self.page.next = Some(place);
            return false;
        }
        rows.push(row);
        true
    }
}

/// The options for a listing of live keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListOptions {
    pub last_partition: PartitionId,
    pub limit: usize,
    /// The limit on the keys' weight. A single key may exceed it.
    pub bytes_max: usize,
    /// Keys that have expired at this time are not listed.
    pub now: UnixMillis,
    pub filter: KeyFilter,
}

impl ListOptions {
    /// The entry for an unflushed row, or `None` if it is not to be listed.
    fn listed(&self, place: Place, row: &Row) -> Option<Listed> {
        let key = ListedKey::of(row, place).filter(|key| self.lists(key))?;
        Some(Listed { key, ballot: row.ballot })
    }

    fn lists(&self, key: &ListedKey) -> bool {
        key.is_live(self.now) && self.filter.wants(key)
    }
}

/// A live key and the ballot of its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub key: ListedKey,
    pub ballot: Ballot,
}

impl Listed {
    /// As [`Row::is_flushed_by`].
    fn is_flushed_by(&self, flush: Ballot) -> bool {
        self.key.key.database() == Database::ZERO && self.ballot < flush
    }
}

/// Live keys in the order of their places. It may come short, even empty, and still have a `next`.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Listing {
    pub keys: Vec<Listed>,
    /// Rows that may belong to the listing, and are damaged.
    pub damaged: Vec<DamagedRow>,
    /// Where the listing goes on; `None` at its end.
    pub next: Option<Place>,
}

/// Builds a listing from keys in order, until it is full.
struct Lister {
    options: ListOptions,
    listing: Listing,
    bytes: usize,
}

impl Lister {
    fn new(options: ListOptions) -> Self {
        Self { options, listing: Listing::default(), bytes: 0 }
    }

    /// How many more it may take.
    fn missing(&self) -> usize {
        self.options.limit.saturating_sub(self.listing.keys.len())
    }

    /// Adds a key. Returns `false` if the listing is full; the next one then starts with this key.
    fn push(&mut self, listed: Listed) -> bool {
        self.bytes += listed.key.weight();
        let keys = &mut self.listing.keys;
        let full = keys.len() >= self.options.limit.max(1);
        if full || self.bytes > self.options.bytes_max && !keys.is_empty() {
            self.listing.next = Some(listed.key.place);
            return false;
        }
        keys.push(listed);
        true
    }
}

pub(crate) fn digest_entry(hash: KeyHash, row: &Row) -> DigestEntry {
    let flushable = row.key.database() == Database::ZERO;
    DigestEntry {
        hash,
        ballot: row.ballot,
        tombstone: row.content == Content::Tombstone,
        flushable,
        condition: Condition::Unread,
    }
}

/// The ballots of a stretch of a partition. It may come short, even empty, and still have a `next`.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Stretch {
    /// In the order of hashes. Rows below the flush are left out.
    pub entries: Vec<DigestEntry>,
    /// Where the next stretch begins; `None` at the end of the partition.
    pub next: Option<KeyHash>,
}

/// Limits on saved conflicts. Later ones are dropped, since the first show how the trouble began.
pub const CONFLICTS_MAX: usize = 100;
pub const CONFLICT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Two versions of one key of which the lower has seen the higher ([`Row::contradicts`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub higher: Row,
    pub lower: Row,
}

/// Key counts for each client database that has live keys.
pub type Counts = BTreeMap<Database, Count>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Count {
    pub live: u64,
    pub expiring: u64,
    /// The size of the live keys, as `maxmemory` counts it.
    pub bytes: u64,
}

/// A store's resource usage, as far as the worker can see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Usage {
    /// The database's file system; `None` if the worker cannot see it.
    pub disk: Option<Disk>,
    pub pool_in_use: usize,
    pub pool_size: usize,
    /// Rows, those of tombstones included; an estimate that lags behind. 0 before the first one.
    pub keys: u64,
    /// The seq of the newest durable transaction, including those whose call returns no seq.
    pub journal_seq: u64,
    /// How often this store has found its database [broken](StoreError::Broken).
    pub rebuilds: u64,
    /// The data must not grow: see [`Reserve`].
    pub is_short_of_disk: bool,
    /// The room for rows that no client waits for. `None` if the worker cannot see the disk.
    pub room: Option<Room>,
    /// Commits succeed, but might not survive a power cut.
    pub lacks_durability: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// The bytes that background work may still add to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Room {
    /// The room for copies of partitions that the worker is joining. Never above `repair_bytes`.
    pub copy_bytes: u64,
    /// The room for rows that the worker has missed or lost in its own partitions.
    pub repair_bytes: u64,
}

/// What is wrong with a stored row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Its key, ballot, type or expiry. Stores check these apart from the value, since they sort and filter by them.
    Header,
    /// Something else; this is its ballot.
    Value(Ballot),
    /// The row at this ballot is intact, but its body is not.
    Pieces(Ballot),
}

/// A damaged row that a scan or a listing has met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRow {
    pub id: RowId,
    pub damage: Damage,
    /// Its key, if that still leads to `id`.
    pub key: Option<Key>,
}

impl DamagedRow {
    fn new(place: Place, damage: Damage, key: Option<Key>) -> Self {
        Self { id: row_id(place), damage, key: key.filter(|key| RowId::of(key) == row_id(place)) }
    }
}

/// What the scrub of one partition checks beside its rows: one of several equal parts of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    pub partition: PartitionId,
    pub nth: usize,
    pub of: usize,
}

/// Why a store could not do something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The connection to the database is gone or was never there. From a call other
    /// than [`Store::open`]: the store is lost, or was about to be; open it again.
    #[error("the database cannot be reached: {0}")]
    Unreachable(String),
    /// Did not end in time.
    #[error("the database did not answer in time: {0}")]
    Timeout(String),
    /// No space left. Reads go on.
    #[error("the database's disk is full: {0}")]
    DiskFull(String),
    /// The database must not be used: settings, schema, another writer. Waiting does not help.
    #[error("{0}")]
    Refused(String),
    /// These rows, of those that [`Store::read`] was asked for, fail their checksums.
    #[error("{} stored rows are damaged", .0.len())]
    Damaged(BTreeMap<RowId, Damage>),
    /// Files of the database or the worker's own records are damaged. The store is lost, and the next
    /// [`Store::open`] rebuilds it from what can be read.
    #[error("the database is damaged: {0}")]
    Broken(String),
    /// The store is lost. If this happens again on a disk that takes writes, the database counts as [`Self::Broken`].
    #[error("the database's disk has failed: {0}")]
    Io(String),
    /// Anything else that the database answered.
    #[error("the database answered: {0}")]
    Failed(String),
}

impl StoreError {
    pub(crate) fn needs_reopening(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Refused(_) | Self::Broken(_) | Self::Io(_))
    }
}

/// A worker's database. All calls may run concurrently, except [`Store::open`], which runs alone.
pub trait Store: Send + Sync + 'static {
    /// Makes the store usable, at start and after it was lost: connects, checks settings and
    /// schema, becomes the only writer, ends this database's other backends and waits until they
    /// are gone, so that no orphaned commit lands later, and loads what the worker keeps in memory.
    fn open(&self) -> BoxFuture<'_, Result<Loaded, StoreError>>;
    /// One durable transaction with one journal row. Several may be under way; they may end in any
    /// order. Every other call sees what is committed, wherever the store keeps it.
    ///
    /// Not cancel-safe: a future that is dropped before it ends counts as
    /// [`CommitOutcome::Unknown`].
    fn commit(&self, batch: CommitBatch) -> BoxFuture<'_, CommitOutcome>;
    /// The committed rows of these keys, in order. Those below their partition's flush may still be
    /// there, or not. Where the values are large, the answer may end early, after at least one key:
    /// ask for the rest again.
    fn read(&self, keys: Vec<(PartitionId, KeyHash)>) -> BoxFuture<'_, Result<Vec<Option<Row>>, StoreError>>;
    fn scan(&self, from: RowId, options: ScanOptions) -> BoxFuture<'_, Result<Page, StoreError>>;
    /// The live keys at or after `from`. Where many others were deleted, an answer may come short.
    fn list(&self, from: RowId, options: ListOptions) -> BoxFuture<'_, Result<Listing, StoreError>>;
    /// Live values at `now`, without the rows in `except`.
    fn count(
        &self,
        partitions: Vec<PartitionId>,
        except: BTreeSet<RowId>,
        now: UnixMillis,
    ) -> BoxFuture<'_, Result<Counts, StoreError>>;
    /// Like [`Store::count`], but quick at any load, and approximate after recent writes.
    fn estimate_count(
        &self,
        partitions: Vec<PartitionId>,
        now: UnixMillis,
    ) -> BoxFuture<'_, Result<Counts, StoreError>> {
        self.count(partitions, BTreeSet::new(), now)
    }
    /// Like [`Store::commit`], beside the group commits, with a journal row that names the hashes
    /// of `rows` and `evict`.
    ///
    /// Not cancel-safe: a future that is dropped before it ends counts as
    /// [`CommitOutcome::Unknown`].
    fn change(&self, change: PartitionChange) -> BoxFuture<'_, CommitOutcome>;
    /// The ballots of up to `limit` rows of a partition from the hash `from` on, tombstones too.
    /// Reads no values.
    fn digest(
        &self,
        partition: PartitionId,
        from: KeyHash,
        limit: usize,
    ) -> BoxFuture<'_, Result<Stretch, StoreError>>;
    /// The ballots of those of these hashes that are there and not below the flush, in the order of
    /// hashes, each once.
    fn look(
        &self,
        partition: PartitionId,
        hashes: Vec<KeyHash>,
    ) -> BoxFuture<'_, Result<Vec<DigestEntry>, StoreError>>;
    /// The keys written after seq `since`, up to the first commit still in flight. Returns at most
    /// `limit` entries, unless the first commit alone has more: commits are never split. `upto` is
    /// `since` or a durable seq, so it stays valid after a crash. `more` says that the limit was
    /// reached.
    fn changes(&self, since: u64, limit: usize) -> BoxFuture<'_, Result<Changes, StoreError>>;
    /// Stores peer progress. Its numbers never decrease, but a high-water mark with a new uuid
    /// replaces that worker's old one.
    fn remember(&self, memory: PeerProgress) -> BoxFuture<'_, Result<(), StoreError>>;
    /// All peer progress, sorted by peer and by worker.
    fn recall(&self) -> BoxFuture<'_, Result<PeerProgress, StoreError>>;
    /// Overwrites the register. After an error the new one may be durable or not.
    fn keep_register(&self, register: RingRegister) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Overwrites the longest time that a read lease may have to run, with a journal row. After an error
    /// the new one may be durable or not.
    fn keep_lease(&self, length: Duration) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Stores and returns a new `worker_uuid`. If an error loses the store, the next
    /// [`Store::open`] shows whether the uuid changed. After any other error it has not.
    fn renew_identity(&self) -> BoxFuture<'_, Result<String, StoreError>>;
    /// Deletes up to `limit` rows of former partitions, in small transactions without journal rows.
    /// Returns how many; 0 means that none are left. The caller must prevent concurrent writes to
    /// these partitions.
    fn drop_leftovers(
        &self,
        partitions: Vec<PartitionId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<u64, StoreError>>;
    /// Durably stores a piece of a body. Only one with a checksum replaces a stored one.
    /// [`Store::drop_body`] may delete it until a
    /// row refers to the body.
    fn keep_piece(&self, at: PieceOf, piece: Piece) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Reads a piece without checking it, or `None` if it is absent. An inline value can be read as the body
    /// named after its ballot.
    fn read_piece(&self, at: PieceOf) -> BoxFuture<'_, Result<Option<Piece>, StoreError>>;

    /// Rereads a share of the database's files, and checks the worker's own records in it. Corrects the
    /// partition's key counters.
    fn check_files(&self, share: Share) -> BoxFuture<'_, Result<(), StoreError>>;
    /// The body with the file that holds all of it here, whichever of the key's files that is. A
    /// row may name it.
    fn find_body(&self, place: Place, body: Body) -> BoxFuture<'_, Result<Option<Body>, StoreError>>;
    /// The body files that no row refers to, by their roots.
    fn loose_bodies(&self) -> BoxFuture<'_, Result<Vec<(Place, BodyId)>, StoreError>>;
    /// Deletes a body file unless a stored row refers to it. The caller must make sure that no such
    /// row is committed meanwhile.
    fn drop_body(&self, place: Place, root: BodyId) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Saves both versions for inspection; the protocol never reads them. Returns `false` if they
    /// are already saved or the limit is reached.
    fn keep_conflict(&self, conflict: Conflict) -> BoxFuture<'_, Result<bool, StoreError>>;
    /// Runs a test commit: a real commit on a reserved connection.
    fn probe_commit(&self) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Persists promises on the reserved connection, past the queue of group commits, with a
    /// journal row that names no key. After an error they may be durable or not.
    fn keep_promises(&self, promises: Vec<(PartitionId, Promise)>) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Returns when the store is lost, even if idle, or at once if it is not open. Cancel-safe.
    fn lost(&self) -> BoxFuture<'_, ()>;
    /// Cheap: it is called for every heartbeat.
    fn usage(&self) -> Usage {
        Usage::default()
    }
    /// Estimates the disk space that the rows of each partition take, by the partition's index. Empty until they have
    /// been measured, and where the worker cannot see the disk. As cheap as [`Store::usage`].
    fn partition_bytes(&self) -> Vec<u64> {
        Vec::new()
    }
    /// What is wrong with the database, as of the last test commit. As cheap as [`Store::usage`].
    fn symptoms(&self) -> Vec<Symptom> {
        Vec::new()
    }
    /// Returns when the disk has become short, which cannot wait for the next heartbeat. Cancel-safe.
    fn ran_short(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
    /// Ends the connections in order. [`Store::open`] may follow.
    fn close(&self) -> BoxFuture<'_, ()>;
}
