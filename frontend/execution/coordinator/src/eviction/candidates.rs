//! Chooses the keys to evict, in bounded memory.
//!
//! A cursor goes round each database, and lists `maxmemory-samples` keys for each that is evicted.
//! They join a pool, which keeps the least used ones. Victims are the lowest in the pool, by their
//! use at the start of the round, or when they were listed. The pool is large, so that it lasts through
//! a stretch of keys that are all in use, as those with one hash tag may be.
//!
//! One replica's listing will do for a sample, because each victim is read from a quorum before it is deleted. A quorum
//! lists where that matters: to compare all of a few keys, and to show that none is left.
//!
//! Nothing is listed while the pool has enough keys whose use is not remembered, since no key ranks lower.

use hashbrown::HashMap;
use tercet_common::{Database, Key, KeyFilter, PartitionId, UnixMillis};
use tercet_hub::Hub;
use tercet_hub::watches::Watch;
use tercet_maxmemory::eviction::{EvictionOrder, EvictionPolicy};

use crate::api::{Coordinator, KeyCount, KeyCounts, OpError, RowId, ScanFilter};

const POOL_KEYS_MAX: usize = 16_384;
/// The most bytes for the names of the keys in the eviction pool. It limits the pool where keys are long.
const POOL_KEY_BYTES_MAX: usize = 16 * 1024 * 1024;
const PAGE_KEYS: usize = 4_096;
/// The cap on `maxmemory-samples`. More samples change little, and would make the batches of evictions small.
const SAMPLES_MAX: usize = 32;
/// The threshold for sparse expiries: if fewer than one in this many keys have an expiry, a volatile policy
/// lists them through the index of expiries.
const SPARSE_SHARE: u64 = 8;

/// Keys with their expiries.
type Listed = Vec<(Key, Option<UnixMillis>)>;

struct Candidate {
    key: Key,
    expires_at: Option<UnixMillis>,
    rank: u64,
}

/// A key that has been chosen for eviction.
pub(super) struct Victim {
    pub(super) key: Key,
    rank: u64,
    /// Notices every write since the choice. The rank misses some, such as those of a client with NO-TOUCH.
    watch: Watch,
}

impl Victim {
    /// Whether the key may still be evicted: the policy allows it, it has not been written since it was chosen, and its
    /// rank has not risen. Call it while nothing else can write the key.
    pub(super) fn is_still_due(
        &self,
        hub: &Hub,
        policy: EvictionPolicy,
        expires_at: Option<UnixMillis>,
        now: UnixMillis,
    ) -> bool {
        match policy {
            EvictionPolicy::Volatile(_) if expires_at.is_none() => false,
            _ if self.watch.was_written() => false,
            _ if policy.order() == Some(EvictionOrder::Random) => true,
            _ => rank(hub, policy, &self.key, expires_at, now) <= self.rank,
        }
    }
}

/// Returns a key's rank under an eviction policy. Keys with lower ranks are evicted first.
fn rank(
    hub: &Hub,
    policy: EvictionPolicy,
    key: &Key,
    expires_at: Option<UnixMillis>,
    now: UnixMillis,
) -> u64 {
    match policy.order() {
        Some(EvictionOrder::Random) => rand::random(),
        Some(EvictionOrder::EarliestExpiry) => expires_at.map_or(u64::MAX, |at| at.0.cast_unsigned()),
        _ => hub.usage_table().rank(key, now),
    }
}

#[derive(Default)]
pub(super) struct Candidates {
    /// The candidates for eviction, sorted with the lowest rank first. Each key is there once.
    pool: Vec<Candidate>,
    cursors: HashMap<Database, RowId>,
    /// The number of listed keys that evictions have not used up yet. Each victim uses up `maxmemory-samples`
    /// of them, and more keys are listed when too few are left.
    credit: usize,
}

impl Candidates {
    /// Empties the pool of candidates. The cursors stay, or the first partitions would lose more keys than
    /// others.
    pub(super) fn clear(&mut self) {
        (self.pool, self.credit) = (Vec::new(), 0);
    }

    /// Ranks all candidates by their present use.
    pub(super) fn rank_afresh(&mut self, hub: &Hub, policy: EvictionPolicy) {
        let all = self.pool.drain(..).map(|old| (old.key, old.expires_at)).collect();
        self.add(hub, policy, all);
    }

    /// Removes and returns up to `wanted` keys to evict, and first lists more candidates if need be. The
    /// result is empty if the policy allows no key to be evicted.
    pub(super) async fn take(
        &mut self,
        coordinator: &Coordinator,
        policy: EvictionPolicy,
        counts: &KeyCounts,
        wanted: usize,
    ) -> Result<Vec<Victim>, OpError> {
        let hub = coordinator.hub();
        let samples = (hub.size_limit().samples() as usize).clamp(1, SAMPLES_MAX);
        let has_unused = self.pool.get(wanted * samples).is_some_and(|candidate| candidate.rank == 0);
        if self.pool.is_empty() {
            self.sample(coordinator, policy, counts, POOL_KEYS_MAX).await?;
        } else if self.credit < wanted * samples && !has_unused {
            self.sample(coordinator, policy, counts, PAGE_KEYS.max(wanted * samples)).await?;
        }
        let count = wanted.min(self.pool.len().div_ceil(samples));
        self.credit = self.credit.saturating_sub(count * samples);
        let choose = |Candidate { key, rank, .. }| Victim { watch: Watch::new(hub, key.clone()), key, rank };
        Ok(self.pool.drain(..count).map(choose).collect())
    }

    /// Lists about `wanted` keys into the pool of candidates, from each database in proportion to its
    /// eligible keys, and at most all of them.
    async fn sample(
        &mut self,
        coordinator: &Coordinator,
        policy: EvictionPolicy,
        counts: &KeyCounts,
        wanted: usize,
    ) -> Result<(), OpError> {
        let total: u64 = counts.values().map(|count| eligible(policy, count)).sum();
        let (start, mut listed) = (RowId::start_of(PartitionId::MIN), Listed::new());
        let needs_quorum = self.pool.is_empty() || total <= POOL_KEYS_MAX as u64;
        self.credit = 0;
        for (database, count) in counts {
            let share = eligible(policy, count);
            let mut missing = (share * wanted as u64).div_ceil(total.max(1)).min(share) as usize;
            // The count may be outdated, so the walk also ends after a whole round.
            let mut is_from_start = false;
            while missing > 0 {
                let from = *self.cursors.entry(*database).or_insert(start);
                is_from_start |= from == start;
                let (page, next) =
                    page(coordinator, policy, *database, count, from, missing, needs_quorum).await?;
                self.cursors.insert(*database, next.unwrap_or(start));
                self.credit += page.len();
                missing =
                    if next.is_none() && is_from_start { 0 } else { missing.saturating_sub(page.len()) };
                listed.extend(page.into_iter().map(|(key, expires_at)| (key.detached(), expires_at)));
                if listed.len() >= PAGE_KEYS {
                    self.add(coordinator.hub(), policy, std::mem::take(&mut listed));
                }
            }
        }
        self.add(coordinator.hub(), policy, listed);
        Ok(())
    }

    /// Ranks listed keys, adds them to the pool, and keeps the candidates with the lowest ranks.
    fn add(&mut self, hub: &Hub, policy: EvictionPolicy, listed: Listed) {
        let (listed, now) = (HashMap::<_, _>::from_iter(listed), UnixMillis::now());
        self.pool.retain(|old| !listed.contains_key(&old.key));
        self.pool.extend(listed.into_iter().map(|(key, expires_at)| Candidate {
            rank: rank(hub, policy, &key, expires_at, now),
            key,
            expires_at,
        }));
        // The stable sort is fast on presorted runs.
        self.pool.sort_by_key(|candidate| candidate.rank);
        self.pool.truncate(POOL_KEYS_MAX);
        let mut bytes = 0;
        self.pool.retain(|candidate| {
            bytes += candidate.key.as_bytes().len();
            bytes <= POOL_KEY_BYTES_MAX
        });
    }
}

fn eligible(policy: EvictionPolicy, count: &KeyCount) -> u64 {
    match policy {
        EvictionPolicy::NoEviction => 0,
        EvictionPolicy::AllKeys(_) => count.live,
        EvictionPolicy::Volatile(_) => count.expiring,
    }
}

/// Lists a page of the keys that the policy allows to evict and that are not blessed, and returns it with the
/// position at which the next page begins.
async fn page(
    coordinator: &Coordinator,
    policy: EvictionPolicy,
    database: Database,
    count: &KeyCount,
    from: RowId,
    wanted: usize,
    needs_quorum: bool,
) -> Result<(Listed, Option<RowId>), OpError> {
    // Short pages would be many where most rows are unwanted.
    let limit = wanted.clamp(PAGE_KEYS / 16, PAGE_KEYS);
    if eligible(policy, count) < count.live / SPARSE_SHARE {
        let (expired_by, databases) = (Some(UnixMillis(i64::MAX)), database.into());
        let page =
            coordinator.scan(from, ScanFilter { limit, with_data: false, expired_by, databases }).await?;
        return Ok((
            page.rows
                .into_iter()
                .filter(|row| !row.content.is_blessed())
                .map(|row| (row.key, row.content.expires_at()))
                .collect(),
            page.next,
        ));
    }
    let page = match needs_quorum {
        true => coordinator.keys(from, limit, KeyFilter { database, ..KeyFilter::default() }).await?,
        false => coordinator.engine().some_keys(from, limit, database).await?,
    };
    let keys = page
        .keys
        .into_iter()
        .filter(|listed| !listed.is_blessed)
        .map(|listed| (listed.key, listed.expires_at));
    let is_volatile = matches!(policy, EvictionPolicy::Volatile(_));
    Ok((keys.filter(|(_, expires_at)| !is_volatile || expires_at.is_some()).collect(), page.next))
}
