//! A worker's simulated database. It wraps the in-memory store, so that commits take time, and so that faults can stall
//! the disk or fill it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tercet_common::home::Home;
use tercet_common::sync::{Changes, DigestEntry, HighWaterMark, PeerProgress};
use tercet_common::{
    Ballot, Body, Content, Key, KeyHash, PARTITIONS, PartitionId, Piece, Promise, Row, UnixMillis,
};
use tercet_proto::v1::{RegisterRecord, RingConfiguration};
use tercet_ring::RingConfig;
use tercet_worker::store::{
    self, CommitBatch, CommitOutcome, Conflict, DigestRange, KeyCounts, ListOptions, Listing, Loaded,
    LooseBody, MemoryDisk, MemoryStore, Page, PartitionChange, PieceOf, Reserve, RingRegister, RowAddress,
    RowId, ScanOptions, ScrubShare, Store, StoreError, Stretch, Usage,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use crate::os::random;
use crate::scenario::Scenario;
use crate::sites::bulk::BulkLimit;

/// A worker's simulated disk, which outlives the worker's processes. Its clones are handles to the same disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) memory: MemoryDisk,
    pub(crate) home: Home,
    /// A name for the present run of the database's server.
    server: Arc<AtomicU64>,
    /// The number of faults that currently stall the disk.
    pub(crate) stalls: watch::Sender<usize>,
    /// The milliseconds that other load on the disk adds to each access.
    pub(crate) extra_millis: Arc<AtomicU64>,
    /// The disk's size limit, or `None` while it is so large that the worker need not look at it.
    pub(crate) capacity: Arc<Mutex<Option<Capacity>>>,
    /// The size limit of a second site's disk in the story `full-site`. It takes the place of `capacity`.
    pub(crate) bulk_limit: Arc<Mutex<Option<BulkLimit>>>,
}

/// The ballot of each cold row, by the row's place. Only these versions take space on a disk of limited size.
pub(crate) type ColdRows = Arc<BTreeMap<RowAddress, Ballot>>;

/// The size limit of a simulated disk. Only cold rows count against it. No client writes those again, so only copies
/// and repairs can fill the disk, and no client may be refused because of it.
pub(crate) struct Capacity {
    pub(crate) total_bytes: u64,
    cold: ColdRows,
    reserve: Reserve,
    /// The least free space, in bytes, that has been measured on the disk since it got its size limit.
    pub(crate) least_free_bytes: u64,
}

impl Capacity {
    pub(crate) const RESERVE_BYTES: u64 = 32 << 10;
    /// The bytes that PostgreSQL's own files take on a disk. They keep the reserve below a quarter of the disk.
    const OTHER_BYTES: u64 = 4 * Self::RESERVE_BYTES;

    /// Creates a size limit for `disk` that leaves `free_bytes` free, given the cold rows that the disk holds at
    /// present.
    pub(crate) fn leaving(free_bytes: u64, cold: ColdRows, disk: &Disk) -> Self {
        let total_bytes = Self::OTHER_BYTES + disk.partition_bytes(&cold).iter().sum::<u64>() + free_bytes;
        Self { total_bytes, cold, reserve: Reserve::new(Self::RESERVE_BYTES), least_free_bytes: free_bytes }
    }
}

impl Disk {
    /// Creates an empty disk. The uuids that are drawn on it begin with `name`, so no two disks may have the same name.
    pub(crate) fn new(name: &str) -> Self {
        let system = xxh3_64(name.as_bytes());
        Self {
            memory: MemoryDisk::new(format!("{name}-disk")),
            home: Home { system: Some(system), database: 1, table: 1, major_version: 18, ..Home::default() },
            server: Arc::new(system.into()),
            stalls: watch::Sender::new(0),
            extra_millis: Arc::default(),
            capacity: Arc::default(),
            bulk_limit: Arc::default(),
        }
    }

    /// Creates another disk, called `name`, with the same contents and home as this one.
    pub(crate) fn copy(&self, name: &str) -> Self {
        let copy = Self { home: self.home, ..Self::new(name) };
        copy.memory.restore(&self.memory.snapshot());
        copy
    }

    /// Restarts the database's server, which ends the worker's connections.
    pub(crate) fn restart_server(&self) {
        self.memory.lose();
        self.server.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn rows(&self) -> Vec<Row> {
        let places = self.memory.places().into_iter();
        places.filter_map(|(partition, hash)| self.memory.peek(partition, hash).row).collect()
    }

    /// Returns the size in bytes of the cold rows on this disk, for each partition. A value counts whether it is in its
    /// row or in pieces, since that depends on the route of its write.
    fn partition_bytes(&self, cold: &ColdRows) -> Vec<u64> {
        let mut sizes = vec![0; PARTITIONS.into()];
        for (&(partition, hash), ballot) in cold.iter() {
            let row = self.memory.peek(partition, hash).row.filter(|row| row.ballot == *ballot);
            let size = row.map_or(0, |row| Row::weight_of(&row.key, row.content.data_len()));
            sizes[partition.index()] += size as u64;
        }
        sizes
    }

    /// Measures the disk's free space, and returns its usage as the worker's real rules for the reserve judge it. Also
    /// records the least free space seen. A disk without a size limit reports no usage.
    pub(crate) fn usage(&self) -> Usage {
        if let Some(limit) = &mut *self.bulk_limit.lock() {
            return limit.usage(self);
        }
        let Some(capacity) = &mut *self.capacity.lock() else { return Usage::default() };
        let Capacity { total_bytes, cold, reserve, least_free_bytes } = capacity;
        let used = Capacity::OTHER_BYTES + self.partition_bytes(cold).iter().sum::<u64>();
        let disk = store::Disk { free_bytes: total_bytes.saturating_sub(used), total_bytes: *total_bytes };
        *least_free_bytes = disk.free_bytes.min(*least_free_bytes);
        reserve.see_disk(disk);
        let (room, is_short_of_disk) = (Some(reserve.room(disk, 0)), reserve.is_short());
        Usage { disk: Some(disk), room, is_short_of_disk, ..Usage::default() }
    }

    /// Whether this disk has a value for the key, as opposed to no row or a tombstone.
    pub(crate) fn holds(&self, key: &Key) -> bool {
        self.memory.peek(key.partition(), key.hash()).row.is_some_and(|row| row.content != Content::Tombstone)
    }

    /// Returns the worker's records on this disk. They are read from a copy, since only one store can have a disk open.
    pub(crate) fn records(&self) -> Records {
        let store = self.copy("inspected").memory.store();
        let identity = at_once(store.open()).identity;
        let register = identity.register.ring.map_or_default(|(_, bytes)| decode(&bytes));
        Records {
            uuid: identity.worker_uuid,
            journal_seq: identity.journal_seq,
            marks: at_once(store.recall()).witnesses,
            ring: register.decided.unwrap_or_default(),
            voted_number: register.vote.map_or(0, |ring| ring.epoch),
        }
    }

    /// Removes the cluster's identity from the stored configurations, as on a disk of release 0.4. No worker may have
    /// the disk open.
    pub(crate) fn strip_cluster_identity(&self) {
        let store = self.memory.store();
        let mut register = at_once(store.open()).identity.register;
        if let Some((_, bytes)) = &mut register.ring {
            let mut record = decode(bytes);
            record.decided.iter_mut().chain(&mut record.vote).for_each(|ring| ring.identity = None);
            *bytes = record.encode_to_vec();
        }
        at_once(store.keep_register(register));
    }

    /// Creates a disk without rows whose configurations are those of this one, but with another cluster's identity.
    pub(crate) fn of_another_cluster(&self, name: &str) -> Self {
        let mut register = at_once(self.copy("inspected").memory.store().open()).identity.register;
        let (_, bytes) = register.ring.as_mut().expect("the cluster is founded");
        let mut record = decode(bytes);
        for ring in record.decided.iter_mut().chain(&mut record.vote) {
            ring.identity = ring.identity.map(|identity| !identity);
        }
        *bytes = record.encode_to_vec();
        let other = Self::new(name);
        let store = other.memory.store();
        at_once(store.open());
        at_once(store.keep_register(register));
        other
    }

    pub(crate) fn store(&self, scenario: &Scenario) -> Arc<dyn Store> {
        Arc::new(SlowStore {
            memory: self.memory.store(),
            disk: self.clone(),
            commit_millis_max: scenario.commit_millis_max,
            statement_timeout: scenario.statement_timeout,
        })
    }
}

/// Returns the newest configuration that the worker of one of these disks knows to be decided.
pub(crate) fn stored_ring(disks: &[Disk]) -> RingConfig {
    let rings = disks.iter().filter_map(|disk| disk.records().ring());
    rings.max_by_key(|ring| ring.epoch).expect("the cluster is founded")
}

fn at_once<T>(call: BoxFuture<'_, Result<T, StoreError>>) -> T {
    call.now_or_never().expect("the store in memory does not wait").expect("nobody else uses the disk")
}

fn decode(register: &[u8]) -> RegisterRecord {
    RegisterRecord::decode(register).expect("a worker has written it")
}

/// The records that a worker has stored about itself and its cluster.
pub(crate) struct Records {
    pub(crate) uuid: String,
    pub(crate) journal_seq: u64,
    /// The high-water marks that this worker keeps for the other workers.
    pub(crate) marks: Vec<HighWaterMark>,
    /// The newest configuration that this worker knows to be decided, or an empty one.
    ring: RingConfiguration,
    /// The number of the configuration for which this worker has an open vote, or 0.
    voted_number: u64,
}

impl Records {
    /// Returns the number of the worker's newest decided configuration.
    pub(crate) fn number(&self) -> u64 {
        self.ring.epoch
    }

    /// Returns the number of the newest configuration that the worker has voted for, or knows to be decided.
    pub(crate) fn voted_number(&self) -> u64 {
        self.voted_number.max(self.number())
    }

    pub(crate) fn ring(&self) -> Option<RingConfig> {
        RingConfig::try_from(self.ring.clone()).ok()
    }

    /// Returns the uuids of the members in the stored configuration, as far as they are known.
    pub(crate) fn member_uuids(&self) -> impl Iterator<Item = String> {
        let members = self.ring().map_or_default(|ring| ring.members);
        members.into_iter().map(|member| member.uuid).filter(|uuid| !uuid.is_empty())
    }
}

struct SlowStore {
    memory: MemoryStore,
    disk: Disk,
    commit_millis_max: u64,
    statement_timeout: Duration,
}

impl SlowStore {
    async fn await_disk(&self) -> Result<(), StoreError> {
        if let millis @ 1.. = self.disk.extra_millis.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(millis)).await;
        }
        if *self.disk.stalls.borrow() == 0 {
            return Ok(());
        }
        let mut stalls = self.disk.stalls.subscribe();
        let waited = timeout(self.statement_timeout, stalls.wait_for(|stalls| *stalls == 0)).await;
        waited.map(drop).map_err(|_| StoreError::Unreachable("the database does not answer".into()))
    }

    /// Runs a commit with a random delay before and after it, so that a stall can catch it before it is durable, or
    /// after.
    async fn write<'a>(&'a self, begin: impl FnOnce() -> BoxFuture<'a, CommitOutcome>) -> CommitOutcome {
        let half = async || {
            if let millis @ 1.. = random::within(0..=self.commit_millis_max / 2) {
                sleep(Duration::from_millis(millis)).await;
            }
            self.await_disk().await
        };
        let written = async {
            half().await?;
            let outcome = begin().await;
            half().await.map(|()| outcome)
        };
        match written.await {
            Ok(outcome) => outcome,
            Err(error) => {
                self.memory.close().await;
                CommitOutcome::Unknown(error)
            }
        }
    }
}

/// Defines methods of [`Store`] that wait until the disk no longer stalls, and then pass the call on to the in-memory
/// store.
macro_rules! after_stalls {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $name(&self, $($argument: $type),*) -> BoxFuture<'_, Result<$output, StoreError>> {
            Box::pin(async move {
                self.await_disk().await?;
                self.memory.$name($($argument),*).await
            })
        }
    )*};
}

impl Store for SlowStore {
    after_stalls! {
        fn read(keys: Vec<(PartitionId, KeyHash)>) -> Vec<Option<Row>>;
        fn scan(from: RowId, options: ScanOptions) -> Page;
        fn list(from: RowId, options: ListOptions) -> Listing;
        fn count(partitions: Vec<PartitionId>, except: BTreeSet<RowId>, now: UnixMillis) -> KeyCounts;
        fn digest(partition: PartitionId, from: KeyHash, limit: usize) -> Stretch;
        fn digests(ranges: Vec<DigestRange>) -> Vec<Stretch>;
        fn look(partition: PartitionId, hashes: Vec<KeyHash>) -> Vec<DigestEntry>;
        fn changes(since: u64, limit: usize) -> Changes;
        fn remember(notes: PeerProgress) -> ();
        fn recall() -> PeerProgress;
        fn keep_register(register: RingRegister) -> ();
        fn keep_lease(length: Duration) -> ();
        fn renew_identity() -> String;
        fn drop_leftovers(partitions: Vec<PartitionId>, limit: usize) -> u64;
        fn keep_piece(at: PieceOf, piece: Piece) -> ();
        fn read_piece(at: PieceOf) -> Option<Piece>;
        fn check_files(share: ScrubShare) -> ();
        fn find_body(place: RowAddress, body: Body) -> Option<Body>;
        fn loose_bodies() -> Vec<LooseBody>;
        fn drop_bodies(bodies: Vec<LooseBody>) -> ();
        fn keep_conflict(conflict: Conflict) -> bool;
        fn keep_promises(promises: Vec<(PartitionId, Promise)>) -> ();
    }

    /// Opens the store. As in PostgreSQL, each boot generation but the first is a random step above the last one.
    fn open(&self) -> BoxFuture<'_, Result<Loaded, StoreError>> {
        Box::pin(async {
            self.await_disk().await?;
            if self.disk.memory.journal_seq() > 0 {
                self.disk.memory.skip_generations(random::within(0..1 << 32));
            }
            self.memory.open().await
        })
    }

    /// Makes the test commit. It succeeds on a full disk too, because in PostgreSQL it needs no new space.
    fn probe_commit(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async {
            self.await_disk().await?;
            match self.memory.probe_commit().await {
                Err(StoreError::DiskFull(_)) => Ok(()),
                outcome => outcome,
            }
        })
    }

    fn commit(&self, batch: CommitBatch) -> BoxFuture<'_, CommitOutcome> {
        Box::pin(self.write(|| self.memory.commit(batch)))
    }

    fn change(&self, change: PartitionChange) -> BoxFuture<'_, CommitOutcome> {
        Box::pin(self.write(|| self.memory.change(change)))
    }

    fn usage(&self) -> Usage {
        let server = self.disk.server.load(Ordering::Relaxed);
        Usage { home: Some(self.disk.home), server: Some(server), ..self.disk.usage() }
    }

    fn partition_bytes(&self) -> Vec<u64> {
        let capacity = self.disk.capacity.lock();
        capacity.as_ref().map_or_default(|capacity| self.disk.partition_bytes(&capacity.cold))
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        self.memory.lost()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.memory.close()
    }
}
