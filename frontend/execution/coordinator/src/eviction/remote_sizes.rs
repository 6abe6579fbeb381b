//! Keeps track of the size of other frontends' shards, by asking those frontends regularly.
//!
//! `maxmemory` limits the whole cluster and not each frontend, so that resharding evicts nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tercet_common::PARTITIONS;
use tercet_maxmemory::size_limit::Settings;
use tercet_ring::Partitions;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::CHECK_INTERVAL;
use super::division::Part;
use crate::Coordinator;
use crate::shards::ShardOwner;
use crate::shards::overview::{Answer, ask};

/// How often the other frontends are asked for their sizes. While the size changes near the limit,
/// [`BUSY_INTERVAL`] applies instead.
const INTERVAL: Duration = Duration::from_secs(1);
pub(super) const BUSY_INTERVAL: Duration = Duration::from_millis(100);

/// This frontend's knowledge of the size of other frontends' shards. It becomes invalid once this frontend's
/// shards or the settings change.
#[derive(derive_new::new)]
pub(super) struct RemoteSizes<'a> {
    coordinator: &'a Coordinator,
    settings: Settings,
    /// The last known size of each shard in bytes, by its first slot. The lock is held while the other
    /// frontends are asked.
    #[new(default)]
    sizes: Mutex<BTreeMap<u16, u64>>,
}

#[derive(Default)]
pub(super) struct Others {
    /// The confirmed size of the other frontends' shards in bytes, as far as it counts against the limit
    /// here.
    pub(super) bytes: i64,
    pub(super) evicting: Vec<Part>,
}

impl<'a> RemoteSizes<'a> {
    /// Keeps asking the other frontends for their sizes until the settings change, so that the estimate stays
    /// current even during long counts and evictions.
    pub(super) async fn follow(&self) {
        let (limit, settings) = (self.coordinator.hub().size_limit(), self.settings);
        let (mut own, mut asked_at) = (limit.own_size(), Instant::now());
        let (mut size, mut changed_at) = (limit.limited_size(), asked_at);
        while self.coordinator.shards().is_some() && limit.is_current(settings) {
            sleep(CHECK_INTERVAL).await;
            if size != limit.limited_size() {
                (size, changed_at) = (limit.limited_size(), Instant::now());
            }
            let is_busy =
                changed_at.elapsed() < INTERVAL && size > settings.effective_max() - settings.slack();
            if (limit.own_size() - own).abs() >= self.allowance() / 2
                || asked_at.elapsed() >= if is_busy { BUSY_INTERVAL } else { INTERVAL }
            {
                own = limit.own_size();
                self.ask().await;
                asked_at = Instant::now();
            }
        }
    }

    /// The bytes that this frontend's writers may add before it asks the other frontends again, since those
    /// may have used up the room.
    fn allowance(&self) -> i64 {
        let others = self.coordinator.shards().map_or(0, |shards| shards.map().neighbours.len());
        self.settings.slack() / (others as i64 + 1)
    }

    /// Asks the other frontends for the sizes of their shards, updates the hub's estimate, and returns the
    /// confirmed sizes.
    pub(super) async fn ask(&self) -> Others {
        let (settings, mut others, mut estimate) = (self.settings, Others::default(), 0);
        let Some(shards) = self.coordinator.shards() else { return others };
        let (mut sizes, map) = (self.sizes.lock().await, shards.map());
        let mut rest: Vec<_> = map
            .places
            .iter()
            .filter(|(_, at)| matches!(at, ShardOwner::There(_) | ShardOwner::Moving))
            .collect();
        // Writers wait for the answers, so a silent standby must not be asked.
        let mut owners = map.neighbours.clone();
        owners.retain(|other| rest.iter().any(|(_, at)| *at == ShardOwner::There(other.clone())));
        let answers = join_all(owners.iter().map(|neighbour| ask(neighbour))).await;
        for (neighbour, answer) in owners.iter().zip(answers) {
            let Some(Answer { status, holding }) = answer else { continue };
            sizes.extend(status.loads.iter().map(|load| (load.first_slot, load.bytes)));
            let there = ShardOwner::There(neighbour.clone());
            let ranges = || map.places.iter().filter(|(_, at)| *at == there).map(|(range, _)| *range);
            if let Some(holding) = holding
                && (holding.bytes_max, holding.policy) == (settings.bytes_max, settings.policy.to_string())
                && ranges()
                    .map(|range| *range.slots().start())
                    .eq(status.loads.iter().map(|load| load.first_slot))
            {
                rest.retain(|(_, at)| *at != there);
                estimate += holding.estimate;
                others.bytes += holding.confirmed;
                let part = Part { bytes: holding.confirmed, share: share(settings, ranges()) };
                others.evicting.extend(holding.can_evict.then_some(part));
            }
        }
        // Nothing is evicted for a frontend that may not do its part, as while CONFIG SET goes round.
        let bytes =
            rest.iter().filter_map(|(range, _)| sizes.get(range.slots().start())).sum::<u64>().cast_signed();
        let limited = match settings.policy.order() {
            Some(_) => bytes.min(share(settings, rest.iter().map(|(range, _)| *range))),
            None => bytes,
        };
        others.bytes += limited;
        self.coordinator.hub().size_limit().hear(
            settings,
            estimate + limited,
            bytes - limited,
            self.allowance(),
        );
        others
    }
}

/// The part of the limit that corresponds to these partitions.
fn share(settings: Settings, ranges: impl Iterator<Item = Partitions>) -> i64 {
    settings.effective_max() / i64::from(PARTITIONS) * ranges.map(|range| range.count() as i64).sum::<i64>()
}

pub(super) fn own_share(coordinator: &Coordinator, settings: Settings) -> i64 {
    let Some(shards) = coordinator.shards() else { return settings.effective_max() };
    share(settings, shards.map().own().map(|(range, _)| range))
}
