//! The data in other frontends' shards. `maxmemory` limits the whole cluster, so resharding evicts nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_common::PARTITIONS;
use tokio::time::Instant;

use crate::coordinator::Coordinator;
use crate::coordinator::shards::Place;
use crate::hub::size_limit::Settings;

/// The others are not asked more often.
const AGE_MAX: Duration = Duration::from_secs(1);

/// It is void once this frontend's shards or the settings change.
#[derive(Default)]
pub(super) struct Elsewhere {
    /// The last known size of each shard, by its first slot.
    sizes: BTreeMap<u16, u64>,
    asked_at: Option<Instant>,
}

impl Elsewhere {
    /// How much of it this frontend counts against the limit.
    pub(super) async fn bytes(&mut self, coordinator: &Coordinator, settings: Settings) -> i64 {
        let Some(shards) = coordinator.shards() else { return 0 };
        if self.asked_at.is_none_or(|at| at.elapsed() >= AGE_MAX) {
            let loads = shards.others_status().await.into_iter().flat_map(|status| status.loads);
            self.sizes.extend(loads.map(|load| (load.first_slot, load.bytes)));
            self.asked_at = Some(Instant::now());
        }
        let map = shards.map();
        let others = map.places.iter().filter(|(_, place)| matches!(place, Place::There(_) | Place::Moving));
        let bytes =
            others.filter_map(|(range, _)| self.sizes.get(range.slots().start())).sum::<u64>().cast_signed();
        // A frontend within its share evicts nothing for the others, or the one with the writers would lose all
        // its keys.
        match settings.policy.order() {
            Some(_) => bytes.min(settings.bytes_max - own_share(coordinator, settings)),
            None => bytes,
        }
    }
}

/// The part of the limit that corresponds to this frontend's partitions.
pub(super) fn own_share(coordinator: &Coordinator, Settings { bytes_max, .. }: Settings) -> i64 {
    let Some(shards) = coordinator.shards() else { return bytes_max };
    bytes_max / i64::from(PARTITIONS) * shards.map().own().map(|(range, _)| range.count() as i64).sum::<i64>()
}
