//! The data in other frontends' shards. `maxmemory` limits the whole cluster, so resharding evicts nothing.

use std::time::Duration;

use tercet_common::PARTITIONS;
use tokio::time::Instant;

use crate::coordinator::Coordinator;
use crate::hub::size_limit::Settings;

/// The others are not asked more often.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Their last known size, and when it was asked for.
#[derive(Default)]
pub(super) struct Elsewhere(Option<(i64, Instant)>);

impl Elsewhere {
    /// How much of it this frontend counts against the limit.
    pub(super) async fn bytes(&mut self, coordinator: &Coordinator, settings: Settings) -> i64 {
        let Some(shards) = coordinator.shards() else { return 0 };
        let own = || shards.map().own().map(|(range, _)| range).collect::<Vec<_>>();
        let bytes = match self.0 {
            Some((bytes, at)) if at.elapsed() < AGE_MAX => bytes,
            _ => {
                let loads = shards.others_status().await.into_iter().flat_map(|status| status.loads);
                // A deposed frontend may still report a shard that has come here.
                let own = own();
                let loads =
                    loads.filter(|load| !own.iter().any(|range| range.slots().contains(&load.first_slot)));
                self.0.insert((loads.map(|load| load.bytes.cast_signed()).sum(), Instant::now())).0
            }
        };
        counted(bytes, own().iter().map(|range| range.count() as i64).sum(), settings)
    }
}

/// A frontend within its partitions' share of the limit evicts nothing for the others. Otherwise the one with
/// the writers would lose all its keys.
fn counted(elsewhere: i64, own_partitions: i64, Settings { bytes_max, policy, .. }: Settings) -> i64 {
    match policy.order() {
        Some(_) => elsewhere.min(bytes_max - bytes_max / i64::from(PARTITIONS) * own_partitions),
        None => elsewhere,
    }
}
