//! Rounds of eviction over an engine in memory, whose counts and listings are recorded.

use std::ops::Range;

use parking_lot::Mutex;
use tercet_common::{Database, Key, KeyFilter, PartitionId, UnixMillis};

use super::*;
use crate::api::{CurrentPage, KeyPage, RowId, ScanFilter, ScanPage};
use crate::engine::{Engine, ExpiryTimes, Fence, Listings, OpFuture};
use crate::gated::{GatedEngine, engine};
use crate::memory::MemoryEngine;

const KEY_BYTES: usize = 200;
/// The number of keys that fit the limit. A round ends ten below it.
const FULL: usize = 640;
const EXACT: Accuracy = Accuracy::ExactKeysAndBytes;
const SAMPLED: Accuracy = Accuracy::Sampled;

struct Recorded {
    inner: Arc<MemoryEngine>,
    counts: Mutex<Vec<Accuracy>>,
    /// The size that sampled counts give instead of the true one.
    sampled_bytes: Mutex<Option<u64>>,
    /// The sum of the limits of all listings.
    listed: Mutex<usize>,
}

impl Listings for Recorded {
    fn scan(&self, from: RowId, filter: ScanFilter) -> OpFuture<ScanPage> {
        self.inner.scan(from, filter)
    }

    fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> OpFuture<KeyPage> {
        *self.listed.lock() += limit;
        self.inner.keys(from, limit, filter)
    }

    fn some_keys(&self, from: RowId, limit: usize, database: Database) -> OpFuture<KeyPage> {
        *self.listed.lock() += limit;
        self.inner.some_keys(from, limit, database)
    }

    fn current_rows(&self, _: RowId, _: PartitionId, _: usize, _: Database) -> OpFuture<CurrentPage> {
        unreachable!("eviction lists no values")
    }

    fn fence(&self) -> OpFuture<Fence> {
        self.inner.fence()
    }

    fn count(&self, accuracy: Accuracy) -> OpFuture<KeyCounts> {
        self.counts.lock().push(accuracy);
        let (counts, wrong) =
            (self.inner.count(accuracy), self.sampled_bytes.lock().filter(|_| accuracy == SAMPLED));
        Box::pin(async move {
            let mut counts = counts.await?;
            counts.values_mut().for_each(|count| count.bytes = wrong.unwrap_or(count.bytes));
            Ok(counts)
        })
    }

    fn observe_expiry(&self) -> ExpiryTimes {
        self.inner.observe_expiry()
    }

    fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>> {
        self.inner.holder_times(keys)
    }
}

struct Cache {
    coordinator: Coordinator,
    gate: Arc<GatedEngine>,
    recorded: Arc<Recorded>,
}

fn key(number: usize) -> Key {
    Key::new(Database::ZERO, format!("{number:06}")).unwrap()
}

impl Cache {
    fn new(policy: &str, keys_max: usize) -> Self {
        let (gate, _) = engine();
        let (counts, sampled_bytes, listed) = Default::default();
        let recorded = Arc::new(Recorded { inner: gate.inner.clone(), counts, sampled_bytes, listed });
        let coordinator = Coordinator::new(Engine { listings: recorded.clone(), ..gate.engine() });
        coordinator.hub().change_size_limit(|settings| {
            (settings.bytes_max, settings.policy) = ((keys_max * KEY_BYTES) as i64, policy.parse().unwrap());
        });
        Self { coordinator, gate, recorded }
    }

    fn limit(&self) -> &SizeLimit {
        self.coordinator.hub().size_limit()
    }

    /// Runs `test` with an enforcer, whose rounds it starts itself.
    async fn enforce(&self, test: impl AsyncFnOnce(&mut Enforcer<'_>)) {
        let (settings, mut candidates) = (self.limit().settings(), Candidates::default());
        let elsewhere = RemoteSizes::new(&self.coordinator, settings);
        test(&mut Enforcer::new(&self.coordinator, settings, &elsewhere, &mut candidates)).await;
    }

    /// Runs one round, and returns the counts that it has asked for, and the number of keys that it has evicted.
    async fn round(&self, enforcer: &mut Enforcer<'_>) -> (Vec<Accuracy>, u64) {
        enforcer.round().await.unwrap();
        (std::mem::take(&mut *self.recorded.counts.lock()), self.limit().take_evicted_keys())
    }

    async fn set(&self, key: Key, expires_at: Option<UnixMillis>) {
        let value = "v".repeat(KEY_BYTES - Row::weight_of(&key, 0));
        self.coordinator.set(key, Content::string(value, expires_at)).await.unwrap();
    }

    async fn fill(&self, numbers: Range<usize>, expires_at: Option<UnixMillis>) {
        for number in numbers {
            self.set(key(number), expires_at).await;
        }
    }

    async fn keys(&self) -> Vec<Key> {
        let page = self.gate.inner.keys(RowId::start_of(PartitionId::MIN), usize::MAX, KeyFilter::default());
        page.await.unwrap().keys.into_iter().map(|listed| listed.key).collect()
    }

    async fn overwrite(&self, count: usize) {
        for key in self.keys().await.into_iter().take(count) {
            self.set(key, None).await;
        }
    }

    /// Exceeds the limit by ten keys, and runs the first round.
    async fn overflow(&self, enforcer: &mut Enforcer<'_>, expires_at: Option<UnixMillis>) {
        self.fill(0..FULL + 10, expires_at).await;
        assert_eq!(self.round(enforcer).await, (vec![EXACT], 20));
    }
}

fn in_an_hour() -> UnixMillis {
    UnixMillis(UnixMillis::now().0 + 3_600_000)
}

#[tokio::test(start_paused = true)]
async fn new_keys_need_an_exact_count_only_for_each_sixteenth_of_the_data() {
    let cache = Cache::new("allkeys-lru", FULL);
    cache
        .enforce(async |enforcer| {
            cache.overflow(enforcer, None).await;
            for nth in 1..20 {
                cache.fill(nth * 1_000..nth * 1_000 + 20, None).await;
                assert_eq!(
                    cache.round(enforcer).await,
                    (vec![if nth % 3 == 0 { EXACT } else { SAMPLED }], 20)
                );
            }
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn overwrites_in_a_full_cache_evict_nothing() {
    let cache = Cache::new("allkeys-lru", FULL);
    cache
        .enforce(async |enforcer| {
            cache.overflow(enforcer, None).await;
            for counts in [vec![SAMPLED], vec![SAMPLED, EXACT], vec![SAMPLED]] {
                cache.overwrite(15).await;
                assert!(cache.limit().own_size() > cache.limit().settings().bytes_max);
                assert_eq!(cache.round(enforcer).await, (counts, 0));
            }
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn the_room_of_expired_keys_is_used_before_any_key_is_evicted() {
    let (cache, expiry) = (Cache::new("allkeys-lru", FULL), in_an_hour());
    cache
        .enforce(async |enforcer| {
            cache.overflow(enforcer, Some(expiry)).await;
            cache.gate.inner.set_now(UnixMillis(expiry.0 + 1));
            cache.fill(1_000..1_020, None).await;
            assert_eq!(cache.round(enforcer).await, (vec![SAMPLED, EXACT], 0));
            assert_eq!(cache.limit().own_size(), 20 * KEY_BYTES as i64);
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_wrong_sample_alone_evicts_no_further_key_and_lets_no_excess_stay() {
    for (sampled_keys, counts) in
        [(665, vec![SAMPLED]), (6_000, vec![SAMPLED, EXACT]), (0, vec![SAMPLED, EXACT])]
    {
        let cache = Cache::new("allkeys-lru", FULL);
        *cache.recorded.sampled_bytes.lock() = Some(sampled_keys * KEY_BYTES as u64);
        cache
            .enforce(async |enforcer| {
                cache.overflow(enforcer, None).await;
                cache.fill(1_000..1_020, None).await;
                assert_eq!(cache.round(enforcer).await, (counts, 20), "{sampled_keys}");
            })
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn samples_that_repeat_the_error_of_the_estimate_cost_a_sixteenth_of_the_data_at_most() {
    let cache = Cache::new("allkeys-lru", FULL);
    cache
        .enforce(async |enforcer| {
            cache.overflow(enforcer, None).await;
            let mut evicted = 0;
            for _ in 0..40 {
                cache.overwrite(20).await;
                *cache.recorded.sampled_bytes.lock() = Some(cache.limit().own_size().cast_unsigned());
                evicted += cache.round(enforcer).await.1 as usize;
            }
            assert!((1..=FULL / 16).contains(&evicted), "{evicted}");
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn only_an_exact_count_refuses_writes() {
    let cache = Cache::new("volatile-lru", FULL);
    cache
        .enforce(async |enforcer| {
            cache.fill(0..FULL - 10, None).await;
            cache.fill(1_000..1_020, Some(in_an_hour())).await;
            assert_eq!(cache.round(enforcer).await, (vec![EXACT], 20));
            cache.fill(2_000..2_020, None).await;
            for (count, verdict) in
                [(SAMPLED, Verdict::Proceed), (EXACT, Verdict::Refuse), (EXACT, Verdict::Refuse)]
            {
                assert_eq!(
                    (cache.round(enforcer).await, cache.limit().verdict()),
                    ((vec![count], 0), verdict)
                );
            }
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn the_next_count_is_exact_after_a_flush_and_when_the_writes_have_ended() {
    let cache = Cache::new("allkeys-lru", FULL);
    let next_count = async || {
        cache.recorded.counts.lock().clear();
        while cache.recorded.counts.lock().is_empty() {
            sleep(CHECK_INTERVAL).await;
        }
        cache.recorded.counts.lock()[0]
    };
    cache.fill(0..FULL + 10, None).await;
    tokio::spawn(Box::pin(run(cache.coordinator.clone())));
    cache.limit().until_enforced().await;
    cache.fill(1_000..1_020, None).await;
    assert_eq!(next_count().await, SAMPLED);
    cache.limit().flushed();
    cache.fill(2_000..2_020, None).await;
    assert_eq!(next_count().await, EXACT);
    cache.overwrite(15).await;
    assert_eq!([next_count().await, next_count().await], [SAMPLED, EXACT]);
    assert_eq!(cache.limit().own_size(), ((FULL - 10) * KEY_BYTES) as i64);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_written_after_it_was_chosen_stays() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-ttl"] {
        let (cache, expiry) = (Cache::new(policy, 1), Some(in_an_hour()));
        let (coordinator, settings) = (&cache.coordinator, cache.limit().settings());
        cache.fill(0..1, expiry).await;
        let counts = coordinator.count(EXACT).await.unwrap();
        for is_written in [true, false] {
            let victims = Candidates::default().take(coordinator, settings.policy, &counts, 1).await;
            let victim = victims.unwrap().pop().unwrap();
            if is_written {
                cache.fill(0..1, expiry).await;
            }
            evict(coordinator, settings, victim, Arc::new(1.into())).await.unwrap();
            assert_eq!(cache.keys().await.len(), usize::from(is_written), "{policy}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_keys_whose_use_is_remembered_need_further_samples() {
    const KEYS: usize = 40_000;
    let cache = Cache::new("allkeys-lru", KEYS);
    let (coordinator, policy) = (&cache.coordinator, cache.limit().settings().policy);
    cache.fill(0..KEYS, None).await;
    let (counts, usage) = (coordinator.count(EXACT).await.unwrap(), coordinator.hub().usage_table());
    usage.grow_for(KEYS as u64);
    let choose = async || {
        let (mut candidates, mut chosen) = (Candidates::default(), Vec::new());
        for _ in 0..12 {
            let victims = candidates.take(coordinator, policy, &counts, 500).await.unwrap();
            chosen.extend(victims.into_iter().map(|victim| victim.key));
        }
        assert_eq!(chosen.len(), 6_000);
        (chosen, std::mem::take(&mut *cache.recorded.listed.lock()))
    };
    // A third of the keys is in use.
    let touch = |number, at| usage.touch(&key(number), UnixMillis(at));
    let is_spared = |key: &Key| usage.rank(key, UnixMillis::now()) > 1_000;
    (0..KEYS).step_by(3).for_each(|number| touch(number, 1_000_000));
    let (chosen, listed) = choose().await;
    assert!(listed < 3 * chosen.len() && !chosen.iter().any(is_spared), "{listed}");
    (0..KEYS).filter(|number| number % 3 != 0).for_each(|number| touch(number, 1_000));
    let (chosen, listed) = choose().await;
    assert!(listed >= 5 * chosen.len() && !chosen.iter().any(is_spared), "{listed}");
}

#[tokio::test(start_paused = true)]
async fn a_round_ranks_the_candidates_of_earlier_rounds_afresh() {
    let cache = Cache::new("allkeys-lru", FULL);
    let usage = cache.coordinator.hub().usage_table();
    cache
        .enforce(async |enforcer| {
            cache.overflow(enforcer, None).await;
            let used = cache.keys().await.split_off(20);
            used.iter().for_each(|key| usage.touch(key, UnixMillis::now()));
            cache.fill(1_000..1_020, None).await;
            assert_eq!(cache.round(enforcer).await.1, 20);
            let kept = cache.keys().await;
            assert!(used.iter().all(|key| kept.contains(key)));
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn keys_that_one_replica_does_not_list_are_evicted_too() {
    let cache = Cache::new("allkeys-lru", 100);
    cache.fill(0..17_000, None).await;
    cache.enforce(async |enforcer| assert_eq!(cache.round(enforcer).await, (vec![EXACT], 16_902))).await;
    assert!(!cache.limit().is_stuck());
}
