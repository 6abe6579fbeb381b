use std::collections::HashMap;
use std::time::Duration;

use futures_util::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tercet_common::{Databases, KeyFilter, PartitionId, RowId};
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::api::data_of;
use crate::memory::MemoryEngine;
use crate::{Accuracy, Busy, Coordinator};

const CACHE: Database = Database::new(1).unwrap();
const OTHER_CACHE: Database = Database::new(2).unwrap();
const VALUE_BYTES: usize = 10_000;
/// A limit with room for ten values of [`VALUE_BYTES`].
const TEN_VALUES: usize = 11 * VALUE_BYTES;

struct Shard {
    durable: Arc<MemoryEngine>,
    coordinator: Coordinator,
    lease: Arc<CacheLease>,
    upkeep: AbortOnDropHandle<()>,
}

fn key(name: impl ToString) -> Key {
    Key::new(CACHE, name.to_string()).unwrap()
}

fn large(expires_at: Option<UnixMillis>) -> Content {
    Content::string(vec![b'v'; VALUE_BYTES], expires_at)
}

fn in_an_hour() -> Option<UnixMillis> {
    Some(UnixMillis(UnixMillis::now().0 + 3_600_000))
}

impl Shard {
    async fn new(policy: &str) -> Self {
        let durable = MemoryEngine::new();
        let (coordinator, lease) = Coordinator::new(durable.clone()).with_test_caches(
            &[CACHE, OTHER_CACHE],
            TEN_VALUES,
            policy.parse().unwrap(),
        );
        let keeper = coordinator.clone();
        let upkeep = AbortOnDropHandle::new(tokio::spawn(async move { keeper.keep_caches().await }));
        tokio::task::yield_now().await;
        Self { durable, coordinator, lease, upkeep }
    }

    /// Writes a key, which must not have to wait.
    fn set(&self, key: Key, content: Content) -> Result<(), OpError> {
        let written = tokio::task::unconstrained(self.coordinator.set(key, content)).now_or_never();
        written.expect("it ends at once").map(drop)
    }

    fn get(&self, key: &Key) -> Option<Arc<Row>> {
        self.coordinator.try_read_cache(key, UnixMillis::now()).expect("it ends at once")
    }

    /// Lists the keys of the first cache in small pages, which counts as no use of them.
    async fn names(&self) -> Vec<String> {
        let (mut names, mut from) = (Vec::new(), Some(RowId::start_of(PartitionId::MIN)));
        while let Some(at) = from {
            let filter = KeyFilter { database: CACHE, ..KeyFilter::default() };
            let page = self.coordinator.keys(at, 3, filter).await.unwrap();
            names.extend(page.keys.iter().map(|it| String::from_utf8_lossy(it.key.as_bytes()).into_owned()));
            from = page.next;
        }
        names.sort();
        names
    }
}

#[tokio::test]
async fn each_policy_evicts_its_own_victim() {
    for (policy, victim) in [
        ("allkeys-lru", "1"),
        ("allkeys-lfu", "1"),
        ("allkeys-lrm", "0"),
        ("volatile-lru", "4"),
        ("volatile-ttl", "8"),
    ] {
        let shard = Shard::new(policy).await;
        for nth in 0..10 {
            let expires_at =
                in_an_hour().filter(|_| nth == 4 || nth == 8).map(|at| UnixMillis(at.0 - 1_000 * nth));
            shard.set(key(nth), large(expires_at)).unwrap();
        }
        assert!(shard.get(&key(0)).is_some());
        shard.set(key("new"), large(None)).unwrap();
        let names = shard.names().await;
        assert!(names.len() == 10 && !names.iter().any(|name| name == victim), "{policy}: {names:?}");
        let status = shard.coordinator.cache_status().unwrap();
        assert_eq!((status.keys, status.evicted_keys, status.hits, status.misses), (10, 1, 1, 0));
    }
}

#[tokio::test]
async fn a_write_for_which_nothing_can_make_room_is_refused_and_evicts_nothing() {
    for policy in ["noeviction", "volatile-lru"] {
        let shard = Shard::new(policy).await;
        (0..10).for_each(|nth| shard.set(key(nth), large(None)).unwrap());
        assert_eq!(shard.set(key("new"), large(None)), Err(OpError::CacheFull));
        shard.set(key(0), large(None)).unwrap();
        shard.set(key(1), Content::Tombstone).unwrap();
        shard.set(key("new"), large(None)).unwrap();
    }
    let shard = Shard::new("allkeys-lru").await;
    shard.set(key("small"), large(None)).unwrap();
    assert_eq!(shard.set(key("huge"), Content::string(vec![0; TEN_VALUES], None)), Err(OpError::CacheFull));
    assert_eq!(shard.names().await, ["small"]);
}

#[tokio::test]
async fn records_that_nobody_deletes_are_evicted_under_every_policy() {
    for policy in ["noeviction", "volatile-ttl", "allkeys-lru"] {
        let shard = Shard::new(policy).await;
        (0..10).for_each(|nth| shard.set(key(nth).within(Database::CACHE_RECORDS), large(None)).unwrap());
        (0..10).for_each(|nth| shard.set(key(nth), large(None)).expect(policy));
    }
}

#[tokio::test]
async fn under_random_writes_the_limit_holds_and_no_replaced_value_is_read() {
    let policies =
        ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-random", "volatile-ttl", "noeviction"];
    for (policy, seed) in policies.into_iter().zip(0..) {
        let (shard, mut rng) = (Shard::new(policy).await, StdRng::seed_from_u64(seed));
        let (mut latest, mut found) = (HashMap::new(), 0);
        for step in 0..1_500_u32 {
            let key = key(rng.random_range(0..60)).within([CACHE, OTHER_CACHE][rng.random_range(0..2)]);
            let content = match rng.random_range(0..8) {
                0..=2 => {
                    let row = shard.get(&key);
                    found += usize::from(row.is_some());
                    assert!(
                        row.is_none_or(|row| Some(&row.content) == latest.get(&key)),
                        "{policy}, step {step}"
                    );
                    continue;
                }
                3 => Content::Tombstone,
                kind => {
                    let bytes = step.to_be_bytes().repeat(rng.random_range(1..2_000));
                    Content::string(bytes, [None, Some(UnixMillis(1)), in_an_hour(), in_an_hour()][kind - 4])
                }
            };
            if shard.set(key.clone(), content.clone()).is_ok() {
                latest.insert(key, content);
            }
            let table = &shard.coordinator.engine.cache.as_ref().unwrap().state.lock().table;
            table.check_invariants();
            assert!(table.bytes() <= TEN_VALUES, "{policy}, step {step}");
        }
        let evicted = shard.coordinator.cache_status().unwrap().evicted_keys;
        assert!(found > 20 && (evicted > 0) == (policy != "noeviction"), "{policy}: {found}, {evicted}");
    }
}

#[tokio::test]
async fn without_a_lease_an_answer_needs_a_proof_that_the_frontend_is_still_active() {
    let shard = Shard::new("allkeys-lru").await;
    let coordinator = &shard.coordinator;
    shard.durable.fail_with(Some(OpError::ReadUnavailable));
    shard.set(key("k"), Content::string("old", None)).unwrap();

    shard.lease.set_end(Duration::ZERO);
    assert!(coordinator.try_read_cache(&key("k"), UnixMillis::now()).is_none());
    assert_eq!(coordinator.get(key("k")).await, Err(OpError::ReadUnavailable));
    assert_eq!(coordinator.count_cache(CACHE).await, Err(OpError::ReadUnavailable));
    assert_eq!(coordinator.flush(CACHE.into()).await, Err(OpError::ReadUnavailable));
    assert_eq!(coordinator.set(key("k"), Content::string("new", None)).await, Err(OpError::Uncertain));
    let reading = coordinator.begin(vec![key("k")]).await.unwrap();
    assert_eq!(reading.commit(Vec::new()).await, Err(OpError::ReadUnavailable.into()));

    shard.durable.fail_with(None);
    assert_eq!(data_of(&coordinator.get(key("k")).await.unwrap().unwrap()), "new");
    shard.lease.set_end(Duration::MAX);
    shard.lease.give_back();
    assert_eq!(coordinator.get(key("k")).await, Err(OpError::MOVING));
}

#[tokio::test(start_paused = true)]
async fn a_held_answer_leaves_when_the_lease_returns_although_its_proof_hangs() {
    let (durable, coordinator) = crate::gated::engine();
    let (coordinator, lease) =
        coordinator.with_test_caches(&[CACHE], TEN_VALUES, "allkeys-lru".parse().unwrap());
    let keeper = coordinator.clone();
    let _upkeep = AbortOnDropHandle::new(tokio::spawn(async move { keeper.keep_caches().await }));
    durable.hold();
    lease.set_end(Duration::ZERO);
    let mut read = Box::pin(coordinator.get(key("k")));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut read).await.is_err());
    lease.set_end(Duration::MAX);
    assert_eq!(tokio::time::timeout(Duration::from_secs(1), read).await, Ok(Ok(None)));
}

#[tokio::test(start_paused = true)]
async fn operations_wait_for_a_locked_key_in_their_order_and_not_for_ever() {
    let shard = Shard::new("allkeys-lru").await;
    let coordinator = &shard.coordinator;
    let holder = coordinator.begin(vec![key("a")]).await.unwrap();
    let both = coordinator.begin(vec![key("b"), key("a")]);
    let (write, read) = (coordinator.set(key("b"), Content::string("last", None)), coordinator.get(key("b")));
    assert!(coordinator.try_read_cache(&key("b"), UnixMillis::now()).is_none());
    holder.commit(vec![(key("a"), Change::Write(Content::string("first", None)))]).await.unwrap();
    let both = both.await.unwrap();
    assert_eq!((data_of(both.get(&key("a")).unwrap()), both.get(&key("b"))), ("first".into(), None));
    drop(both);
    write.await.unwrap();
    assert_eq!(data_of(&read.await.unwrap().unwrap()), "last");

    let _holder = coordinator.begin(vec![key("a")]).await.unwrap();
    let late = coordinator.begin(vec![key("b"), key("a")]).await;
    assert_eq!(late.err(), Some(OpError::Busy(Busy::Key)));
    assert!(shard.get(&key("b")).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_write_evicts_only_for_itself_when_the_limit_has_shrunk() {
    let shard = Shard::new("allkeys-lru").await;
    let (coordinator, keys) = (&shard.coordinator, || shard.coordinator.cache_status().unwrap().keys);
    (0..10).for_each(|nth| shard.set(key(nth), large(None)).unwrap());
    coordinator.open_cache_engines().fetch_add(1, Ordering::Relaxed);
    shard.set(key("a"), large(None)).unwrap();
    coordinator.try_write_cache(&key("b"), |_, _| Some((large(None), ()))).unwrap().unwrap();
    let transaction = coordinator.begin(vec![key("c")]).await.unwrap();
    transaction.commit(vec![(key("c"), Change::Write(large(None)))]).await.unwrap();
    assert_eq!(keys(), 10);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(keys(), 5);
}

#[tokio::test]
async fn a_locked_key_is_not_evicted() {
    let shard = Shard::new("allkeys-lru").await;
    shard.set(key("held"), large(None)).unwrap();
    let _holder = shard.coordinator.begin(vec![key("held")]).await.unwrap();
    (0..30).for_each(|nth| shard.set(key(nth), large(None)).unwrap());
    assert!(shard.names().await.contains(&"held".to_owned()));
}

#[tokio::test]
async fn the_end_of_the_tenure_answers_what_waits_and_frees_the_keys() {
    let Shard { coordinator, upkeep, .. } = Shard::new("allkeys-lru").await;
    coordinator.set(key("k"), large(None)).await.unwrap();
    let holder = coordinator.begin(vec![key("k")]).await.unwrap();
    let waiting = coordinator.get(key("k"));
    drop(upkeep);
    assert_eq!(waiting.await, Err(OpError::MOVING));
    let commit = holder.commit(vec![(key("k"), Change::Write(large(None)))]);
    assert_eq!(commit.await, Err(OpError::MOVING.into()));
    assert_eq!(coordinator.cache_status().unwrap().bytes, 0);
}

#[tokio::test]
async fn a_database_with_stored_keys_does_not_open_as_a_cache() {
    let shard = Shard::new("allkeys-lru").await;
    let (durable, settings) =
        (shard.coordinator.as_stored(), &shard.coordinator.engine.cache.as_ref().unwrap().settings);
    let stored = key("job").within(OTHER_CACHE);
    let successor =
        Coordinator::new(shard.durable.clone()).with_caches(settings.clone(), shard.lease.clone());
    durable.set(stored.clone(), large(None)).await.unwrap();
    assert_eq!(successor.open_caches().await, Ok(Some(OTHER_CACHE)));
    assert_eq!(successor.get(stored.clone()).await, Err(OpError::STARTING));
    durable.set(stored.clone(), Content::Tombstone).await.unwrap();
    assert_eq!((successor.open_caches().await, successor.get(stored).await), (Ok(None), Ok(None)));
}

#[tokio::test]
async fn snapshots_and_counts_of_durable_keys_leave_the_caches_out() {
    let (coordinator, _) = Coordinator::new(MemoryEngine::new()).with_test_caches(
        &[Database::ZERO, OTHER_CACHE],
        TEN_VALUES,
        "allkeys-lru".parse().unwrap(),
    );
    let keys = [Database::ZERO, CACHE, OTHER_CACHE].map(|database| key("k").within(database));
    for key in &keys {
        coordinator.set(key.clone(), large(None)).await.unwrap();
    }
    assert_eq!(Vec::from_iter(coordinator.count(Accuracy::ExactKeys).await.unwrap().into_keys()), [CACHE]);
    let (id, ..) = coordinator.begin_snapshot().await.unwrap();
    coordinator.set(keys[2].clone(), large(None)).await.unwrap();
    coordinator.flush(OTHER_CACHE.into()).await.unwrap();
    let mut saved = Vec::new();
    for number in 0.. {
        let page = coordinator.snapshot_page(&id, number).await.unwrap();
        saved.extend(page.rows.iter().map(|row| row.key.clone()));
        if page.is_last {
            break;
        }
    }
    assert_eq!(saved, [keys[1].clone()]);
    coordinator.flush(Databases::CLIENTS).await.unwrap();
    assert_eq!(
        (coordinator.get(keys[0].clone()).await, coordinator.get(keys[1].clone()).await),
        (Ok(None), Ok(None))
    );
}

#[tokio::test]
async fn a_flush_of_one_large_cache_leaves_the_other_alone() {
    let (coordinator, _) = Coordinator::new(MemoryEngine::new()).with_test_caches(
        &[CACHE, OTHER_CACHE],
        usize::MAX,
        "allkeys-lru".parse().unwrap(),
    );
    for key in (0..1_200).map(key).chain([key("kept").within(OTHER_CACHE)]) {
        coordinator.set(key, Content::string("v", None)).await.unwrap();
    }
    coordinator.flush(CACHE.into()).await.unwrap();
    assert_eq!(
        (coordinator.count_cache(CACHE).await, coordinator.count_cache(OTHER_CACHE).await),
        (Ok(0), Ok(1))
    );
}

#[tokio::test]
async fn a_demotion_empties_the_caches() {
    let Shard { coordinator, upkeep: _upkeep, .. } = Shard::new("allkeys-lru").await;
    coordinator.set(key("k"), large(None)).await.unwrap();
    let exclusive = coordinator.excluding(vec![Databases::CLIENTS]).await.unwrap();
    let mut demotion = exclusive.begin(Vec::new()).await.unwrap();
    demotion.set_role(crate::databases::role::Role::Demoted).await.unwrap();
    demotion.commit(Vec::new()).await.unwrap();
    drop(exclusive);
    assert_eq!(coordinator.get(key("k")).await, Ok(None));
    assert_eq!(coordinator.set(key("k"), large(None)).await, Err(OpError::ReadOnly));
}

#[tokio::test]
async fn a_survey_finds_the_keys_of_its_own_cache() {
    let shard = Shard::new("allkeys-lru").await;
    for name in ["page:1", "page:2", "other"] {
        shard.set(key(name), large(None)).unwrap();
    }
    shard.set(key("page:3").within(OTHER_CACHE), large(None)).unwrap();
    let survey = shard.coordinator.engine().survey(CACHE, crate::space::Survey::new(b"", None));
    let space = survey.await.unwrap().finish();
    assert_eq!((space.total.keys, space.is_estimate), (3, false));
    assert_eq!(
        Vec::from_iter(space.groups().map(|it| (&it.prefix[..], it.tally.keys))),
        [(&b"page:"[..], 2)]
    );
}
