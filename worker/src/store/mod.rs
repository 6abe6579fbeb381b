//! A worker's interface to its database.
//!
//! One suite of tests holds every implementation to this contract: PostgreSQL, and memory for the
//! simulation. The rules of the protocol (promises, who may write) are decided above, in the
//! replica core; a store only compares ballots, so that a late commit cannot overwrite a newer
//! version.

mod allowance;
mod codec;
#[doc(hidden)]
pub mod fuzzing;
mod journal_state;
mod memo;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
mod memtable;
mod merge;
mod packed;
mod postgres;
mod reserve;
mod size;
mod sole;
#[cfg(test)]
mod suite;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
#[cfg(any(test, feature = "testing"))]
pub use memory::{MemoryDisk, MemoryStore, Snapshot};
pub(crate) use memtable::LOGGED_ROW_BYTES_MAX;
pub(crate) use packed::PackedRow;
pub use postgres::PostgresStore;
pub use postgres::candidate::{Schema, Used};
pub use postgres::connector::Connector;
pub use postgres::conninfo::WITHOUT_ENVIRONMENT;
pub use postgres::error::Cause;
pub use postgres::examine::{Examined, examine, rebuild_records};
pub use postgres::inspect::guest::{ConnectionLimit, Fullness, GuestInspection, inspect_as_guest};
pub use postgres::inspect::{Inspection, inspect};
pub use postgres::schema::Flaw;
#[cfg(feature = "testing")]
pub use postgres::sole::SILENCE_MAX;
pub use reserve::Reserve;
pub use sole::{Applicant, Login, SoleStore};
pub use tercet_common::RowId;
use tercet_common::body::{self, Holder};
use tercet_common::damage::{Condition, Holes};
use tercet_common::sync::{Changes, DigestEntry, PeerProgress};
use tercet_common::{
    Ballot, Body, BodyId, Checksum, Content, Database, Databases, Epoch, Key, KeyFilter, KeyHash, ListedKey,
    PartitionId, Piece, Promise, Row, Term, UnixMillis, VectorClock,
};
pub use tercet_common::{KeyCount, KeyCounts};
use tercet_monitoring::sample::{SamplePage, SampleRequest};
use tercet_monitoring::symptom::Symptom;
use tercet_scheduler::Scheduler;

/// The stored metadata of one partition, apart from its rows.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct PartitionRecord {
    pub promise: Promise,
    /// The ballot at or below which tombstones may have been collected. A put of a key without a row must be above
    /// it.
    pub gc_threshold: Ballot,
    /// The flush ballot. Versions of keys in database 0 below it count as tombstones at this ballot.
    pub flush: Ballot,
    /// The vector clock of the flush at the ballot `flush`.
    pub flush_clock: VectorClock,
    /// The highest ballot of any row or flush ever committed, even a superseded one. `vector` is its clock.
    pub highest: Ballot,
    pub vector: VectorClock,
    /// The last joint epoch whose copy has finished here.
    pub copied: Epoch,
    pub holes: Holes,
}

/// The identity and progress of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The random id of this database's data. It is drawn when the database is first used, and again by
    /// [`Store::renew_identity`].
    pub worker_uuid: String,
    /// The number of the worker's current start over this data. It grows with every [`Store::open`].
    pub boot_generation: u64,
    /// The sequence number of the last durable transaction. It grows with every change of rows, partitions, promises
    /// and the register.
    pub journal_seq: u64,
    pub register: RingRegister,
}

/// The stored form of the ring register (`tercet_ring::ring_register`).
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
    /// The records of all 1024 partitions, by index.
    pub partitions: Vec<PartitionRecord>,
    /// The longest time that a read lease from before this start may still run. See [`Store::keep_lease`].
    pub lease: Duration,
    /// Whether the database was [broken](StoreError::Broken) and has been rebuilt. If it has lost promises or votes,
    /// its identity is new.
    pub was_rebuilt: bool,
}

impl Loaded {
    /// The highest epoch of any row or promise. It is 0 only if no cluster has ever used the data.
    pub fn data_epoch(&self) -> Epoch {
        let epochs = self.partitions.iter().map(|record| record.promise.epoch.max(record.highest.epoch));
        epochs.max().unwrap_or_default()
    }
}

/// The promises, flushes and rows of one group commit. They are stored in one transaction: all or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitBatch {
    /// The promises to raise, by partition. A stored promise is never lowered.
    pub promises: Vec<(PartitionId, Promise)>,
    /// The flush ballots to store, with their clocks. A stored flush ballot is never lowered.
    pub flushes: Vec<(PartitionId, Ballot, VectorClock)>,
    /// The rows to write, sorted by place and without duplicates. A row is written only over a lower ballot, or over
    /// the same one if it has a checksum. Concurrent commits never write the same place.
    pub rows: Vec<Write>,
}

/// Where a row is kept: its key's partition and hash.
pub type RowAddress = (PartitionId, KeyHash);

/// The address of one piece of a large value's body ([`tercet_common::body`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PieceOf {
    /// The place under which the body is stored: see [`body_place`].
    pub place: RowAddress,
    pub body: Body,
    pub nth: u32,
}

/// Returns the place under which the bodies that a key's row names are stored.
pub fn body_place(key: &Key) -> RowAddress {
    let RowId { partition, hash } = body::owner_of(key);
    (partition, hash)
}

/// Returns the places of the rows that may name a body: that of its key, and that of its holder.
pub fn places_naming(place: RowAddress, body: BodyId) -> [RowAddress; 2] {
    [place, (place.0, Holder { owner: row_id(place), body }.key().hash())]
}

/// A file of pieces that the row of its key does not name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LooseBody {
    pub place: RowAddress,
    /// The id of the first body in the file.
    pub root: BodyId,
    /// The number of its pieces that the search has passed, as a measure of the work of deleting it.
    pub pieces: usize,
}

impl PieceOf {
    /// Whether `piece` has the length that this piece must have, and is not damaged.
    pub fn fits(self, piece: &Piece) -> bool {
        let range = self.body.piece(self.nth);
        piece.data.len() as u64 == range.end - range.start
            && !piece.is_damaged(self.place.1, self.body.id, self.nth)
    }
}

/// A row to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub place: RowAddress,
    /// The row to store. It is shared with the row cache and the memtable.
    pub row: Arc<Row>,
    /// Whether the caller knows that the stored ballot is lower or absent, so that the store need not check. The
    /// caller also guarantees that no [`Store::change`] of the partition overlaps the commit. A hash collision may
    /// then be found only later, and is logged.
    pub known: bool,
    /// Whether the stored row is damaged, and the caller knows that it was older. No other write replaces a row
    /// whose header is damaged.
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

/// Returns the smallest place after this one, or `None` at the end of the last partition.
fn behind((partition, hash): RowAddress) -> Option<RowAddress> {
    match u128::from_be_bytes(hash.0).checked_add(1) {
        Some(next) => Some((partition, KeyHash(next.to_be_bytes()))),
        None => PartitionId::new(partition.get() + 1).map(|next| (next, KeyHash([0; 16]))),
    }
}

pub(crate) fn row_id((partition, hash): RowAddress) -> RowId {
    RowId { partition, hash }
}

pub(crate) fn place_of(row: &Row) -> RowAddress {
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
    /// If set, the partition's flush ballot and its clock become exactly these, even if the ballot is lower than the
    /// stored one.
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
    /// Checksums to add to rows that have none and have exactly these ballots. Some may be skipped. Like
    /// `closes_holes`, this may take effect even if the rest does not.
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
    /// The row was not written, because its key is stored at this higher ballot.
    Superseded { ballot: Ballot },
    /// The row was not written, because another key with the same hash is stored.
    KeyCollision,
    /// The row was not written, because a row with a damaged header is in its place.
    Damaged,
}

/// The outcome of one transaction of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// The transaction is durable under `journal_seq`. `rows` has the outcome of each row, in the order of
    /// [`CommitBatch::rows`] or [`PartitionChange::rows`].
    Committed { journal_seq: u64, rows: Vec<RowOutcome> },
    /// The transaction has had no effect and never will. The store is still usable.
    Aborted(StoreError),
    /// The transaction may or may not have been committed. The store is lost until [`Store::open`] succeeds again.
    Unknown(StoreError),
}

/// The limits and filters for one page of [`Store::scan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    pub last_partition: PartitionId,
    pub limit: usize,
    /// The most bytes that the rows of a page may weigh. A single row may exceed it.
    pub bytes_max: usize,
    /// Whether rows come with their values. If false, values are returned empty.
    pub with_data: bool,
    pub with_tombstones: bool,
    /// If set, the scan returns only rows whose expiry is at or before this time, always without their values. Of a
    /// partition with more than [`EXPIRED_ROWS_MAX`](tercet_common::message::EXPIRED_ROWS_MAX) such rows, those that
    /// expire last may be left out.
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

    /// Returns a copy of the row as the scan returns it: without its value, unless the options ask for values.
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

/// One page of a scan. It may be short, even empty, and still have a `next`, because the number of rows that a scan
/// examines is bounded too.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Page {
    /// The rows of the page, in the order of their places. Rows below their partition's flush ballot are left out.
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
    fn push(&mut self, place: RowAddress, weight: usize, row: Row) -> bool {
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
    /// The most bytes that the keys of a listing may weigh. A single key may exceed it.
    pub bytes_max: usize,
    /// Keys that have expired at this time are not listed.
    pub now: UnixMillis,
    pub filter: KeyFilter,
}

impl ListOptions {
    /// The entry for an unflushed row, or `None` if it is not to be listed.
    fn listed(&self, place: RowAddress, row: &Row) -> Option<Listed> {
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
    /// Whether a flush at this ballot has deleted the key, by the rule of [`Row::is_flushed_by`].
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
    pub next: Option<RowAddress>,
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

    /// Returns how many more keys the listing may take.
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

/// The arguments of one [`Store::digest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestRange {
    pub partition: PartitionId,
    pub from: KeyHash,
    pub limit: usize,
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

/// The hashes and ballots of a range of a partition's rows. It may come short, even empty, and still have a `next`.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Stretch {
    /// One entry for each row, sorted by hash. Rows below the flush ballot are left out.
    pub entries: Vec<DigestEntry>,
    /// Where the next stretch begins; `None` at the end of the partition.
    pub next: Option<KeyHash>,
}

/// The most conflicts that a store saves. [`CONFLICT_BYTES_MAX`] limits their size. Later ones are dropped, since
/// the first show how the trouble began.
pub const CONFLICTS_MAX: usize = 100;
pub const CONFLICT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Two versions of one key whose vector clocks contradict their ballots: the one with the lower ballot has seen the
/// other ([`Row::contradicts`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub higher: Row,
    pub lower: Row,
}

/// A store's resource usage, as far as the worker can see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Usage {
    /// The database's file system; `None` if the worker cannot see it.
    pub disk: Option<Disk>,
    /// Whether `disk` stands for a limit on the schema's bytes, and not for a file system.
    pub is_disk_a_limit: bool,
    pub pool_in_use: usize,
    pub pool_size: usize,
    /// An estimate of the number of rows, tombstones included. It lags behind, and is 0 until the first estimate is
    /// made.
    pub keys: u64,
    /// The seq of the newest durable transaction, including those whose call returns no seq.
    pub journal_seq: u64,
    /// How often this store has found its database [broken](StoreError::Broken).
    pub rebuilds: u64,
    /// Whether the disk is so full that the data must not grow: see [`Reserve`].
    pub is_short_of_disk: bool,
    /// The state of the limit on the schema's bytes, if there is one.
    pub limit: Option<tercet_monitoring::limit::LimitReport>,
    /// The disk space that copies and repairs may still use. `None` if the worker cannot see the disk.
    pub room: Option<Room>,
    /// Whether commits succeed, but might not survive a power cut.
    pub lacks_durability: bool,
    /// A number that is the same for all stores in one database server. `None` if the store is not open, or has no
    /// server.
    pub server: Option<u64>,
    /// Where the database lives. `None` if the store is not open, or cannot be copied.
    pub home: Option<tercet_common::home::Home>,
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

/// The part of a stored row that is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The row's key, ballot, type or expiry is damaged. Stores check these apart from the value, since they sort
    /// and filter by them.
    Header,
    /// The row's header is intact and has this ballot, but the rest of the row is damaged.
    Value(Ballot),
    /// The row at this ballot is intact, but its body is not.
    Pieces(Ballot),
}

/// A damaged row that a scan or a listing has met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRow {
    pub id: RowId,
    pub damage: Damage,
    /// The row's key, if it could be read and still hashes to `id`.
    pub key: Option<Key>,
}

impl DamagedRow {
    fn new(place: RowAddress, damage: Damage, key: Option<Key>) -> Self {
        Self { id: row_id(place), damage, key: key.filter(|key| RowId::of(key) == row_id(place)) }
    }
}

/// The part of the database's files that the scrub of one partition checks besides its rows: part number `nth` among
/// `of` equal parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubShare {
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
    Unreachable(Cause),
    /// The database did not finish the call within its timeout.
    #[error("the database did not answer in time: {0}")]
    Timeout(String),
    /// The database's disk has no space left. Reads still work.
    #[error("the database's disk is full: {0}")]
    DiskFull(String),
    /// The database must not be used, because of its settings, its schema or another writer. Waiting does not help.
    #[error("{0}")]
    Refused(String),
    /// These rows, of those that [`Store::read`] was asked for, fail their checksums.
    #[error("{} stored copies are damaged", .0.len())]
    Damaged(BTreeMap<RowId, Damage>),
    /// Files of the database or the worker's own records are damaged. The store is lost, and the next
    /// [`Store::open`] rebuilds it from what can be read.
    #[error("the database is damaged: {0}")]
    Broken(Cause),
    /// The database has reported an I/O error, and the store is lost. If this happens again on a disk that takes
    /// writes, the database counts as [`Self::Broken`].
    #[error("the database's disk has failed: {0}")]
    Io(String),
    /// The database has answered with an error that fits no other variant.
    #[error("the database answered: {0}")]
    Failed(String),
}

impl StoreError {
    pub(crate) fn needs_reopening(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Refused(_) | Self::Broken(_) | Self::Io(_))
    }
}

/// The outcome of a call of a [`Store`], once the call has ended.
pub type StoreFuture<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// A worker's database. All calls may run concurrently, except [`Store::open`], which runs alone.
pub trait Store: Send + Sync + 'static {
    /// Makes the store usable, at start and after it was lost: connects, checks settings and
    /// schema, becomes the only writer, ends this database's other backends and waits until they
    /// are gone, so that no orphaned commit lands later, and loads what the worker keeps in memory.
    fn open(&self) -> StoreFuture<'_, Loaded>;
    /// Commits a batch as one durable transaction with one journal row. Several may be under way; they may end in
    /// any order. Every other call sees what is committed, wherever the store keeps it.
    ///
    /// Not cancel-safe: a future that is dropped before it ends counts as
    /// [`CommitOutcome::Unknown`].
    fn commit(&self, batch: CommitBatch) -> BoxFuture<'_, CommitOutcome>;
    /// Reads the committed rows of these keys, in order. Those below their partition's flush may still be there, or
    /// not. Where the values are large, the answer may end early, after at least one key: ask for the rest again.
    fn read(&self, keys: Vec<(PartitionId, KeyHash)>) -> StoreFuture<'_, Vec<Option<Row>>>;
    /// Reads one page of rows at or after `from`, in the order of partition and key hash.
    fn scan(&self, from: RowId, options: ScanOptions) -> StoreFuture<'_, Page>;
    /// Lists the live keys at or after `from`. Where many other keys were deleted, the listing may be short.
    fn list(&self, from: RowId, options: ListOptions) -> StoreFuture<'_, Listing>;
    /// Counts the keys of these partitions that are live at `now`, for each database, leaving out the rows in
    /// `except`.
    fn count(
        &self,
        partitions: Vec<PartitionId>,
        except: BTreeSet<RowId>,
        now: UnixMillis,
    ) -> StoreFuture<'_, KeyCounts>;
    /// Estimates the live keys of these partitions. Unlike [`Store::count`], it is quick at any load, and
    /// approximate after recent writes.
    fn estimate_count(&self, partitions: Vec<PartitionId>, now: UnixMillis) -> StoreFuture<'_, KeyCounts> {
        self.count(partitions, BTreeSet::new(), now)
    }
    /// Returns one page of a [sample](tercet_monitoring::sample) of the keys. Only a store with a table can take one.
    fn sample(&self, _request: SampleRequest) -> StoreFuture<'_, SamplePage> {
        Box::pin(std::future::ready(Err(StoreError::Failed("this store takes no samples".to_owned()))))
    }
    /// Applies a repair of one partition as one durable transaction, beside the group commits of [`Store::commit`].
    /// Its journal row names the hashes of `rows` and `evict`.
    ///
    /// Not cancel-safe: a future that is dropped before it ends counts as
    /// [`CommitOutcome::Unknown`].
    fn change(&self, change: PartitionChange) -> BoxFuture<'_, CommitOutcome>;
    /// The ballots of up to `limit` rows of a partition from the hash `from` on, tombstones too.
    /// Reads no values.
    fn digest(&self, partition: PartitionId, from: KeyHash, limit: usize) -> StoreFuture<'_, Stretch>;
    /// Returns the [digest](Self::digest) of each range, in order. A store over a network makes one round trip for all.
    fn digests(&self, ranges: Vec<DigestRange>) -> StoreFuture<'_, Vec<Stretch>> {
        Box::pin(async move {
            let mut stretches = Vec::with_capacity(ranges.len());
            for DigestRange { partition, from, limit } in ranges {
                stretches.push(self.digest(partition, from, limit).await?);
            }
            Ok(stretches)
        })
    }
    /// Returns the ballots of the rows with these hashes, sorted by hash and each once. Rows that are absent or
    /// below the flush ballot are left out.
    fn look(&self, partition: PartitionId, hashes: Vec<KeyHash>) -> StoreFuture<'_, Vec<DigestEntry>>;
    /// The keys written after seq `since`, up to the first commit still in flight. Returns at most
    /// `limit` entries, unless the first commit alone has more: commits are never split. `upto` is
    /// `since` or a durable seq, so it stays valid after a crash. `more` says that the limit was
    /// reached.
    fn changes(&self, since: u64, limit: usize) -> StoreFuture<'_, Changes>;
    /// Stores peer progress. Its numbers never decrease, but a high-water mark with a new uuid
    /// replaces that worker's old one.
    fn remember(&self, memory: PeerProgress) -> StoreFuture<'_, ()>;
    /// Reads the stored peer progress, with positions sorted by peer and high-water marks by worker.
    fn recall(&self) -> StoreFuture<'_, PeerProgress>;
    /// Overwrites the stored ring register. After an error the new one may be durable or not.
    fn keep_register(&self, register: RingRegister) -> StoreFuture<'_, ()>;
    /// Overwrites the longest time that a read lease may have to run, with a journal row. After an error
    /// the new one may be durable or not.
    fn keep_lease(&self, length: Duration) -> StoreFuture<'_, ()>;
    /// Stores and returns a new `worker_uuid`. If an error loses the store, the next
    /// [`Store::open`] shows whether the uuid changed. After any other error it has not.
    fn renew_identity(&self) -> StoreFuture<'_, String>;
    /// Deletes up to `limit` rows of former partitions, in small transactions without journal rows.
    /// Returns how many; 0 means that none are left. The caller must prevent concurrent writes to
    /// these partitions.
    fn drop_leftovers(&self, partitions: Vec<PartitionId>, limit: usize) -> StoreFuture<'_, u64>;
    /// Durably stores a piece of a body. Only one with a checksum replaces a stored one.
    /// [`Store::drop_bodies`] may delete it until a row refers to the body.
    fn keep_piece(&self, at: PieceOf, piece: Piece) -> StoreFuture<'_, ()>;
    /// Reads a piece without checking it, or `None` if it is absent. An inline value can be read as the body
    /// named after its ballot.
    fn read_piece(&self, at: PieceOf) -> StoreFuture<'_, Option<Piece>>;

    /// Rereads a share of the database's files, and checks the worker's own records in it. Corrects the
    /// partition's key counters.
    fn check_files(&self, share: ScrubShare) -> StoreFuture<'_, ()>;
    /// Looks for a file of the key at `place` that holds the whole of `body`. Returns the body as stored in that
    /// file, which a row may then name, or `None` if there is none.
    fn find_body(&self, place: RowAddress, body: Body) -> StoreFuture<'_, Option<Body>>;
    /// Lists the body files that their keys' rows do not refer to, in the order of their places.
    /// It may wait for steps of the store's [scheduler](Store::scheduler). Cancel-safe.
    fn loose_bodies(&self) -> StoreFuture<'_, Vec<LooseBody>>;
    /// Deletes those of these body files that neither their key's row nor a holder refers to. The caller must make
    /// sure that no such row is committed meanwhile.
    fn drop_bodies(&self, bodies: Vec<LooseBody>) -> StoreFuture<'_, ()>;
    /// Saves both versions for inspection; the protocol never reads them. Returns `false` if they
    /// are already saved or the limit is reached.
    fn keep_conflict(&self, conflict: Conflict) -> StoreFuture<'_, bool>;
    /// Runs a test commit: a real commit on a reserved connection.
    fn probe_commit(&self) -> StoreFuture<'_, ()>;
    /// Persists promises on the reserved connection, past the queue of group commits, with a
    /// journal row that names no key. After an error they may be durable or not.
    fn keep_promises(&self, promises: Vec<(PartitionId, Promise)>) -> StoreFuture<'_, ()>;
    /// Returns when the store is lost, even if idle, or at once if it is not open. Cancel-safe.
    fn lost(&self) -> BoxFuture<'_, ()>;
    /// Whether this store has the only copy of the data: see [`crate::sole`]. Once lost, it opens only under a new lock.
    fn is_sole(&self) -> bool {
        false
    }
    /// Succeeds if a sole store has held its database's lock at some moment during the call, and otherwise loses it. Any
    /// other store succeeds at once, since a quorum fences its reads. Cancel-safe.
    fn check_lock(&self) -> StoreFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Returns the time by the database's clock, if the worker is to go by that.
    fn time(&self) -> Option<UnixMillis> {
        None
    }
    /// Returns the scheduler of the store's background work, if it has any. The rest of the worker shares it.
    fn scheduler(&self) -> Option<Scheduler> {
        None
    }
    /// Returns the store's resource usage. It must be cheap, because it is called for every heartbeat.
    fn usage(&self) -> Usage {
        Usage::default()
    }
    /// Estimates the disk space that the rows of each partition take, by the partition's index. Empty until they have
    /// been measured, and where the worker cannot see the disk. As cheap as [`Store::usage`].
    fn partition_bytes(&self) -> Vec<u64> {
        Vec::new()
    }
    /// Returns the database's symptoms, as of the last test commit. As cheap as [`Store::usage`].
    fn symptoms(&self) -> Vec<Symptom> {
        Vec::new()
    }
    /// Waits until the disk has become short of space, which must be reported before the next regular heartbeat.
    /// Cancel-safe.
    fn ran_short(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
    /// Closes the connections to the database in an orderly way. [`Store::open`] may follow.
    fn close(&self) -> BoxFuture<'_, ()>;
}
