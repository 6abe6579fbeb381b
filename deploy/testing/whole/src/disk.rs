//! A worker's database: the store in memory, made to take time and to stall.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tercet_common::sync::{Changes, DigestEntry, PeerProgress};
use tercet_common::{Body, BodyId, KeyHash, PartitionId, Piece, Promise, Row, UnixMillis};
use tercet_worker::store::{
    CommitBatch, CommitOutcome, Conflict, Counts, ListOptions, Listing, Loaded, MemoryDisk, MemoryStore,
    Page, PartitionChange, PieceOf, Place, RingRegister, RowId, ScanOptions, Share, Store, StoreError,
    Stretch,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::os::random;
use crate::scenario::Scenario;

/// Outlives its worker's processes.
pub(crate) struct Disk {
    pub(crate) memory: MemoryDisk,
    /// How many faults stall it.
    pub(crate) stalls: watch::Sender<usize>,
}

impl Disk {
    pub(crate) fn new(name: &str) -> Self {
        Self { memory: MemoryDisk::new(format!("disk-of-{name}")), stalls: watch::Sender::new(0) }
    }

    pub(crate) fn store(&self, scenario: &Scenario) -> Arc<dyn Store> {
        Arc::new(SlowStore {
            memory: self.memory.store(),
            stalls: self.stalls.clone(),
            commit_millis_max: scenario.commit_millis_max,
            statement_timeout: scenario.statement_timeout,
        })
    }
}

struct SlowStore {
    memory: MemoryStore,
    stalls: watch::Sender<usize>,
    commit_millis_max: u64,
    statement_timeout: Duration,
}

impl SlowStore {
    async fn await_disk(&self) -> Result<(), StoreError> {
        if *self.stalls.borrow() == 0 {
            return Ok(());
        }
        let mut stalls = self.stalls.subscribe();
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
        fn open() -> Loaded;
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
        fn probe_commit() -> ();
        fn keep_promises(promises: Vec<(PartitionId, Promise)>) -> ();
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
