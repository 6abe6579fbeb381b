//! Read-only access to single workers: their journals for the change feed, and their own copies of
//! a key for the status page.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tercet_common::cache::{Cache, Footprint};
use tercet_common::sync::{Changes, SYNC_ENTRIES_MAX};
use tercet_common::{
    Ballot, Key, KeyHash, Member, PartitionId, ReplicaReply, ReplicaRequest, RingConfig, Row, SyncReply,
    SyncRequest, WorkerId,
};

use super::cluster::Cluster;
use super::core::WorkerIx;

/// Enough for the names of about 200,000 short keys.
const NAMES_BYTES_MAX: usize = 32 << 20;

/// The workers of a cluster, one by one. `None` means that the worker did not answer.
pub trait Inspect: Send + Sync {
    /// `None` before the cluster has formed.
    fn ring(&self) -> Option<Arc<RingConfig>>;
    /// The last seq of a worker's journal that this frontend has heard of. Sends no request.
    fn journal_end(&self, worker: &Member) -> Option<u64>;
    /// One page of a worker's journal after `since`.
    fn journal<'a>(&'a self, worker: &'a Member, since: u64) -> BoxFuture<'a, Option<Changes>>;
    /// The worker's rows for the first of these hashes: at least one, and few if values are large.
    fn rows<'a>(
        &'a self,
        worker: &'a Member,
        partition: PartitionId,
        hashes: &'a [KeyHash],
    ) -> BoxFuture<'a, Option<Vec<Option<Row>>>>;
    fn names(&self) -> &KeyNames;
}

/// What one replica holds of a key.
pub enum Held {
    Row(Row),
    Nothing,
    NoAnswer,
}

/// Asks every replica of a key for its own copy. Repairs nothing.
pub async fn copies(workers: &dyn Inspect, key: &Key) -> Vec<(WorkerId, Held)> {
    let Some(ring) = workers.ring() else { return Vec::new() };
    let replicas = ring.assignment(key.partition()).everyone();
    let asked = replicas.into_iter().map(|index| copy(workers, &ring.members[usize::from(index)], key));
    join_all(asked).await
}

async fn copy(workers: &dyn Inspect, worker: &Member, key: &Key) -> (WorkerId, Held) {
    let held = match workers.rows(worker, key.partition(), &[key.hash()]).await {
        Some(mut rows) => rows.pop().flatten().map_or(Held::Nothing, Held::Row),
        None => Held::NoAnswer,
    };
    (worker.id.clone(), held)
}

/// Recently seen keys by their hashes. Journals hold only hashes, and once a key's tombstone is
/// collected no worker knows its name.
pub struct KeyNames(Mutex<Cache<KeyHash, Name>>);

struct Name(Key);

impl Footprint for Name {
    fn footprint(&self) -> usize {
        size_of::<Self>() + self.0.as_bytes().len()
    }
}

impl Default for KeyNames {
    fn default() -> Self {
        Self(Mutex::new(Cache::new(NAMES_BYTES_MAX)))
    }
}

impl KeyNames {
    pub fn get(&self, hash: KeyHash) -> Option<Key> {
        self.0.lock().get(&hash).map(|name| name.0.clone())
    }

    /// Returns the copy that is kept, which does not hold on to the buffer that `key` came in.
    pub fn keep(&self, key: &Key) -> Key {
        let (hash, key) = (key.hash(), key.detached());
        self.0.lock().insert(hash, Name(key.clone()));
        key
    }
}

impl Cluster {
    /// Remembers the names of tombstones that are about to be collected, so that a change feed
    /// that lags behind can still report the deletions. If this fails, such a feed starts over.
    pub(crate) async fn keep_names(
        &self,
        worker: WorkerIx,
        partition: PartitionId,
        tombstones: &[(KeyHash, Ballot)],
    ) {
        // All replicas collect the same tombstones, so one of them is enough.
        if self.group(partition).is_none_or(|group| group.replicas.first() != Some(&worker)) {
            return;
        }
        let hashes: Vec<_> = tombstones.iter().map(|(hash, _)| *hash).collect();
        for row in self.rows_of(worker, partition, &hashes).await.iter().flatten().flatten() {
            self.names.keep(&row.key);
        }
    }

    async fn rows_of(
        &self,
        worker: WorkerIx,
        partition: PartitionId,
        hashes: &[KeyHash],
    ) -> Option<Vec<Option<Row>>> {
        let hashes: Vec<_> = hashes.iter().copied().take(SYNC_ENTRIES_MAX).collect();
        let (asked, epoch) = (hashes.len(), self.group(partition)?.epoch);
        match self.query(worker, SyncRequest::Fetch { partition, epoch, hashes }).await? {
            SyncReply::Rows(rows) if (1..=asked).contains(&rows.len()) => Some(rows),
            _ => None,
        }
    }

    async fn query(&self, worker: WorkerIx, request: SyncRequest) -> Option<SyncReply> {
        const TIMEOUT: Duration = Duration::from_secs(5);
        match self.ask(worker, ReplicaRequest::Sync(Box::new(request)), TIMEOUT).await? {
            ReplicaReply::Synced(reply) => Some(*reply),
            _ => None,
        }
    }
}

impl Inspect for Cluster {
    fn ring(&self) -> Option<Arc<RingConfig>> {
        Some(self.formed()?.ring().config.clone())
    }

    fn journal_end(&self, worker: &Member) -> Option<u64> {
        let link = self.formed()?.roster.get(self.find_worker(&worker.id, &worker.uuid)?)?.link;
        let members = self.membership.members_now();
        let seen = members.get(&worker.id)?.seen.as_ref().filter(|seen| seen.identity.uuid == worker.uuid)?;
        Some(seen.journal_seq.max(link.journal_seq()))
    }

    fn journal<'a>(&'a self, worker: &'a Member, since: u64) -> BoxFuture<'a, Option<Changes>> {
        Box::pin(async move {
            let request = SyncRequest::Changes { since, limit: SYNC_ENTRIES_MAX as u32 };
            match self.query(self.find_worker(&worker.id, &worker.uuid)?, request).await? {
                SyncReply::Changed(changes) => Some(changes),
                _ => None,
            }
        })
    }

    fn rows<'a>(
        &'a self,
        worker: &'a Member,
        partition: PartitionId,
        hashes: &'a [KeyHash],
    ) -> BoxFuture<'a, Option<Vec<Option<Row>>>> {
        Box::pin(
            async move { self.rows_of(self.find_worker(&worker.id, &worker.uuid)?, partition, hashes).await },
        )
    }

    fn names(&self) -> &KeyNames {
        &self.names
    }
}
