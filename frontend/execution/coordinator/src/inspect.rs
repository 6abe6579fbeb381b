//! Read-only access to single workers: their journals for the change feed, and their own copies of
//! a key for the status page.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tercet_common::cache::{Cache, Footprint};
use tercet_common::home::Boot;
use tercet_common::sync::Changes;
use tercet_common::{Key, KeyHash, PartitionId, Row, WorkerId};
use tercet_core::transactions::LoggedKey;
use tercet_ring::{Member, RingConfig};

use crate::OpError;
use crate::feed::Rounds;

/// The most memory, in bytes, for the cache of key names. It is enough for about 200,000 short keys.
const NAMES_BYTES_MAX: usize = 32 << 20;

/// Read-only access to each single worker of a cluster, without quorums. A method that asks a worker returns
/// `None` if that worker did not answer.
pub trait Inspect: Send + Sync {
    /// The current ring configuration, or `None` before the cluster has formed.
    fn ring(&self) -> Option<Arc<RingConfig>>;
    /// The last seq of a worker's journal that this frontend has heard of. Sends no request.
    fn journal_end(&self, worker: &Member) -> Option<u64>;
    /// The last seq of a worker's journal that was durable at the worker's latest answer on the present
    /// connection.
    fn answered_end(&self, worker: &Member) -> Option<u64>;
    /// The start in which a worker runs, or `None` unless it is known to have lost no data. Sends no request.
    fn boot(&self, worker: &Member) -> Option<Boot>;
    /// The latest starts of a worker that the store knows of, oldest first. A restore makes it forget those that came
    /// after the backup.
    fn boots<'a>(&'a self, worker: &'a Member) -> BoxFuture<'a, Result<Vec<Boot>, OpError>>;
    /// Notes that a change feed is open. A feed learns of an expiry only when the key's row is deleted, so that must not
    /// be put off.
    fn note_feed(&self) {}
    /// One page of a worker's journal after `since`.
    fn journal<'a>(&'a self, worker: &'a Member, since: u64) -> BoxFuture<'a, Option<Changes>>;
    /// Fetches the worker's rows for a prefix of these key hashes: at least one, and few if values are large.
    /// An item is `None` if the worker has no such row.
    fn rows<'a>(
        &'a self,
        worker: &'a Member,
        partition: PartitionId,
        hashes: &'a [KeyHash],
    ) -> BoxFuture<'a, Option<Vec<Option<Row>>>>;
    fn names(&self) -> &KeyNames;
    /// The reads of the journals that change feeds share.
    fn rounds(&self) -> &Rounds;
    /// The stored keys whose acknowledged writes the journals may lack, because only the transaction log has them.
    fn unapplied(&self) -> BoxFuture<'_, Result<Vec<LoggedKey>, OpError>>;
}

/// One replica's version of a key.
pub enum ReplicaCopy {
    Row(Row),
    Nothing,
    NoAnswer,
}

/// Asks every replica of a key for its own copy. Repairs nothing.
pub async fn copies(workers: &dyn Inspect, key: &Key) -> Vec<(WorkerId, ReplicaCopy)> {
    let Some(ring) = workers.ring() else { return Vec::new() };
    let replicas = ring.assignment(key.partition()).everyone();
    let asked = replicas.into_iter().map(|index| copy(workers, &ring.members[usize::from(index)], key));
    join_all(asked).await
}

async fn copy(workers: &dyn Inspect, worker: &Member, key: &Key) -> (WorkerId, ReplicaCopy) {
    let held = match workers.rows(worker, key.partition(), &[key.hash()]).await {
        Some(mut rows) => rows.pop().flatten().map_or(ReplicaCopy::Nothing, ReplicaCopy::Row),
        None => ReplicaCopy::NoAnswer,
    };
    (worker.id.clone(), held)
}

/// Recently seen keys by their hashes. Journals hold only hashes, and once a key's tombstone is
/// collected no worker knows its name.
#[derive(smart_default::SmartDefault)]
pub struct KeyNames(#[default(Mutex::new(Cache::new(NAMES_BYTES_MAX)))] Mutex<Cache<KeyHash, Name>>);

struct Name(Key);

impl Footprint for Name {
    fn footprint(&self) -> usize {
        size_of::<Self>() + self.0.as_bytes().len()
    }
}

impl KeyNames {
    pub fn get(&self, hash: KeyHash) -> Option<Key> {
        self.0.lock().get(&hash).map(|name| name.0.clone())
    }

    /// Remembers a key under its hash. Returns the copy that is kept, which does not hold on to the buffer
    /// that `key` came in.
    pub fn keep(&self, key: &Key) -> Key {
        let (hash, key) = (key.hash(), key.detached());
        self.0.lock().insert(hash, Name(key.clone()));
        key
    }
}
