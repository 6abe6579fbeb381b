//! A worker's database: the store in memory, made to take time and to stall.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use tercet_common::sync::{Changes, DigestEntry, HighWaterMark, PeerProgress};
use tercet_common::{
    Body, BodyId, Content, Key, KeyHash, PartitionId, Piece, Promise, RingConfig, Row, UnixMillis,
};
use tercet_proto::v1::{RegisterRecord, RingConfiguration};
use tercet_worker::store::{
    CommitBatch, CommitOutcome, Conflict, Counts, ListOptions, Listing, Loaded, MemoryDisk, MemoryStore,
    Page, PartitionChange, PieceOf, Place, RingRegister, RowId, ScanOptions, Share, Store, StoreError,
    Stretch,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::os::random;
use crate::scenario::Scenario;

/// Outlives its worker's processes. Its clones are handles to the same disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) memory: MemoryDisk,
    /// How many faults stall it.
    pub(crate) stalls: watch::Sender<usize>,
}

impl Disk {
    /// The uuids that are drawn on it begin with `name`, so no two disks may have the same one.
    pub(crate) fn new(name: &str) -> Self {
        Self { memory: MemoryDisk::new(format!("{name}-disk")), stalls: watch::Sender::new(0) }
    }

    /// Another disk with the same contents.
    pub(crate) fn copy(&self, name: &str) -> Self {
        let copy = Self::new(name);
        copy.memory.restore(&self.memory.snapshot());
        copy
    }

    pub(crate) fn rows(&self) -> Vec<Row> {
        let places = self.memory.places().into_iter();
        places.filter_map(|(partition, hash)| self.memory.peek(partition, hash).row).collect()
    }

    /// Whether it has a value for the key.
    pub(crate) fn holds(&self, key: &Key) -> bool {
        self.memory.peek(key.partition(), key.hash()).row.is_some_and(|row| row.content != Content::Tombstone)
    }

    /// Reads a copy, since only one store can have a disk open.
    pub(crate) fn records(&self) -> Records {
        let store = self.copy("inspected").memory.store();
        let identity = at_once(store.open()).identity;
        Records {
            uuid: identity.worker_uuid,
            journal_seq: identity.journal_seq,
            marks: at_once(store.recall()).witnesses,
            ring: identity.register.ring.and_then(|(_, bytes)| decode(&bytes).decided).unwrap_or_default(),
        }
    }

    /// Makes it a disk of release 0.4. No worker may have it open.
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

    pub(crate) fn store(&self, scenario: &Scenario) -> Arc<dyn Store> {
        Arc::new(SlowStore {
            memory: self.memory.store(),
            disk: self.clone(),
            commit_millis_max: scenario.commit_millis_max,
            statement_timeout: scenario.statement_timeout,
        })
    }
}

fn at_once<T>(call: BoxFuture<'_, Result<T, StoreError>>) -> T {
    call.now_or_never().expect("the store in memory does not wait").expect("nobody else uses the disk")
}

fn decode(register: &[u8]) -> RegisterRecord {
    RegisterRecord::decode(register).expect("a worker has written it")
}

/// What a worker has stored about itself and its cluster.
pub(crate) struct Records {
    pub(crate) uuid: String,
    pub(crate) journal_seq: u64,
    /// Those of the other workers.
    pub(crate) marks: Vec<HighWaterMark>,
    /// The newest that it knows to be decided, or an empty one.
    ring: RingConfiguration,
}

impl Records {
    /// The number of its configuration.
    pub(crate) fn number(&self) -> u64 {
        self.ring.epoch
    }

    /// Those that its configuration knows.
    pub(crate) fn member_uuids(&self) -> impl Iterator<Item = String> {
        let members = RingConfig::try_from(self.ring.clone()).map(|ring| ring.members).unwrap_or_default();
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
        if *self.disk.stalls.borrow() == 0 {
            return Ok(());
        }
        let mut stalls = self.disk.stalls.subscribe();
        let waited = timeout(self.statement_timeout, stalls.wait_for(|stalls| *stalls == 0)).await;
        waited.map(drop).map_err(|_| StoreError::Unreachable("the database does not answer".to_owned()))
    }

    /// A stall can catch a commit before it is durable, or after.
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

/// Methods that pass the call on when the disk does not stall.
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
        fn count(partitions: Vec<PartitionId>, except: BTreeSet<RowId>, now: UnixMillis) -> Counts;
        fn digest(partition: PartitionId, from: KeyHash, limit: usize) -> Stretch;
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
        fn check_files(share: Share) -> ();
        fn find_body(place: Place, body: Body) -> Option<Body>;
        fn loose_bodies() -> Vec<(Place, BodyId)>;
        fn drop_body(place: Place, root: BodyId) -> ();
        fn keep_conflict(conflict: Conflict) -> bool;
        fn keep_promises(promises: Vec<(PartitionId, Promise)>) -> ();
    }

    /// As in PostgreSQL, each boot generation but the first is a random step above the last one.
    fn open(&self) -> BoxFuture<'_, Result<Loaded, StoreError>> {
        Box::pin(async {
            self.await_disk().await?;
            if self.disk.memory.journal_seq() > 0 {
                self.disk.memory.skip_generations(random::within(0..1 << 32));
            }
            self.memory.open().await
        })
    }

    /// As in PostgreSQL, it needs no new space.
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

    fn lost(&self) -> BoxFuture<'_, ()> {
        self.memory.lost()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.memory.close()
    }
}
