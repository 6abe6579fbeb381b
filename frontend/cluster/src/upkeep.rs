//! The chores of every second: applying heartbeats, adjusting the throttles, and measuring the shard's load.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tercet_coordinator::KeyCount;
use tercet_coordinator::status::ShardLoad;
use tercet_monitoring::metrics as m;

use super::Cluster;

const INTERVAL: Duration = Duration::from_secs(1);

/// Measures a shard's load, counted in transactions and operations on single keys, and records whether it is
/// stalled.
#[derive(Default)]
pub(super) struct Traffic {
    /// The number of operations begun since the last round of upkeep, which runs once a second.
    begun: AtomicU64,
    per_second: AtomicU64,
    is_stalled: AtomicBool,
    /// A progress counter that rises when operations of the transaction log's recovery succeed.
    pub(super) recovered: AtomicU64,
}

impl Traffic {
    pub(super) fn count(&self, operations: u64) {
        self.begun.fetch_add(operations, Ordering::Relaxed);
    }
}

impl Cluster {
    /// Applies heartbeats, adjusts the throttles and updates the shard's gauges once a second, until the future is
    /// dropped.
    pub(crate) async fn run_upkeep(&self) {
        let slots = self.partitions.to_string();
        let (operations, stalled) =
            (m::SHARD_OPERATIONS.counter(&[&slots]), m::SHARD_STALLED.share(&[&slots]));
        let (owned, page_bytes) = (m::PARTITIONS_OWNED.share(&[]), m::PAGE_CACHE_BYTES.share(&[]));
        // These series begin with the first count, so that they do not show an empty shard until then.
        let mut size = None;
        loop {
            stalled.set(self.is_stalled().into());
            self.refresh();
            self.healing.adjust_throttles();
            if let Some(load) = self.shard_load() {
                let [keys, bytes] = size
                    .get_or_insert_with(|| [m::SHARD_KEYS.share(&[&slots]), m::SHARD_BYTES.share(&[&slots])]);
                keys.set(load.keys);
                bytes.set(load.bytes);
            }
            page_bytes.set(self.pages.pager.cached_bytes() as u64);
            if let Some(formed) = self.formed() {
                owned.set(formed.owned() as u64);
                // The links of a shard that has left were the last to set these gauges.
                let ring = formed.ring();
                (0..ring.workers.len())
                    .filter_map(|member| formed.link(&ring, member))
                    .for_each(|link| link.export());
            }
            let since = Instant::now();
            tokio::time::sleep(INTERVAL).await;
            let begun = self.traffic.begun.swap(0, Ordering::Relaxed);
            operations.increment(begun);
            let per_second = begun as f64 / since.elapsed().as_secs_f64();
            self.traffic.per_second.store(per_second.round() as u64, Ordering::Relaxed);
        }
    }

    /// Whether commands on this shard have waited for `slow-timeout` while none has succeeded. See
    /// [`tercet_coordinator::status::ClusterStatus::stalls`].
    pub(super) fn is_stalled(&self) -> bool {
        self.traffic.is_stalled.load(Ordering::Relaxed)
    }

    /// Returns a counter that rises while long work that clients wait for makes progress: a recovery, or the
    /// transfer of a large value.
    pub fn steps_taken(&self) -> u64 {
        self.traffic.recovered.load(Ordering::Relaxed) + self.bodies.pieces_moved() + self.pages.moved()
    }

    pub fn set_stalled(&self, is_stalled: bool) {
        if !self.traffic.is_stalled.swap(is_stalled, Ordering::Relaxed) && is_stalled {
            tracing::warn!(slots = %self.partitions, "commands wait, and none succeeds");
        }
    }

    pub(crate) fn operations_per_second(&self) -> u64 {
        self.traffic.per_second.load(Ordering::Relaxed)
    }

    /// Returns the shard's size and rate, or `None` until this frontend has counted its keys.
    pub(super) fn shard_load(&self) -> Option<ShardLoad> {
        let (mut total, retired) = (KeyCount::default(), self.numbering.layout().retired);
        let counts = self.census.last()?.into_iter();
        counts.filter(|(stored, _)| !retired.contains(stored)).for_each(|(_, count)| total += count);
        Some(ShardLoad {
            first_slot: *self.partitions.slots().start(),
            keys: total.live,
            bytes: total.bytes,
            operations_per_second: self.operations_per_second(),
        })
    }
}
