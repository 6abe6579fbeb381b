//! Removes expired hash fields and set members in the background, and deletes the keys that are left without any.
//!
//! The schedule of expiries ([`tercet_hub::field_expiry`]) is in memory, so a new frontend rebuilds it by
//! reading every hash and set. A hidden key records that such expiries have been used; without that key, nothing
//! is read.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tercet_commands::{Call, KeyUse, Lookup, Reply, remove_expired_elements};
use tercet_common::{Content, DataType, KeyFilter, PartitionId, UnixMillis};
use tercet_coordinator::{Accuracy, Coordinator, OpError, RowId};
use tercet_core::transactions::names;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};
use tokio::time::sleep;

use super::Failure;

const REAP_INTERVAL: Duration = Duration::from_millis(100);
const REAPED_AT_ONCE: usize = 128;
const RETRY_MILLIS: i64 = 5_000;
/// The pause before a search for hashes with expiring fields, and between attempts at one of its steps.
const SEARCH_DELAY: Duration = Duration::from_secs(1);
const PAGE_KEYS: usize = 100;

/// Removes expired hash fields, and rebuilds their schedule when needed, until the future is dropped.
pub async fn run(coordinator: Coordinator) {
    tokio::join!(keep_reaping(&coordinator), keep_searching(&coordinator));
}

async fn keep_reaping(coordinator: &Coordinator) {
    let mut is_marked = false;
    loop {
        coordinator.hub().field_expiry_schedule().until_used().await;
        sleep(REAP_INTERVAL).await;
        if !is_marked
            && !coordinator.is_read_only()
            && coordinator.hub().field_expiry_schedule().has_had_durable()
        {
            is_marked = coordinator.set(names::field_expiry(), Content::string("", None)).await.is_ok();
        }
        if !tercet_common::time::is_disputed() && !coordinator.is_read_only() {
            reap(coordinator, UnixMillis::now()).await;
        }
    }
}

pub async fn reap(coordinator: &Coordinator, now: UnixMillis) {
    let ending = coordinator.hub().field_expiry_schedule();
    let due = stream::iter(std::iter::from_fn(|| ending.pop_due(now)));
    let deletions = due.for_each_concurrent(REAPED_AT_ONCE, |key| async move {
        // If the key lives on, this call reports its new end, as every call does.
        let removed = async { super::start(coordinator, remove_expired_elements(key.clone()))?.await };
        if !matches!(removed.await, Ok(_) | Err(Failure::Op(OpError::OtherShard))) {
            ending.note(&key, UnixMillis(now.0 + RETRY_MILLIS), coordinator.hub().memory().table_bytes);
            coordinator.hub().tracking().invalidate(&[key], None);
        }
    });
    deletions.await;
}

/// Searches all hashes and sets for expiring elements whenever the schedule may be incomplete: at the start, when a shard has
/// arrived, after a promotion, and after SWAPDB, which leaves the schedule with the wrong databases.
async fn keep_searching(coordinator: &Coordinator) {
    let (numbering, mut searched) = (&coordinator.engine().numbering, None);
    loop {
        sleep(SEARCH_DELAY).await;
        let changes = numbering.changes() + coordinator.shards().map_or(0, |shards| shards.map().arrivals);
        if coordinator.is_read_only() {
            searched = None;
        } else if searched.replace(changes) != Some(changes) {
            search(coordinator).await;
        }
    }
}

async fn search(coordinator: &Coordinator) {
    if retry(|| coordinator.get(names::field_expiry())).await.is_none() {
        return;
    }
    for database in retry(|| coordinator.count(Accuracy::ExactKeysAndBytes)).await.into_keys() {
        for data_type in [DataType::Hash, DataType::Set] {
            let filter = KeyFilter { database, data_type: Some(data_type), ..KeyFilter::default() };
            let mut from = Some(RowId::start_of(PartitionId::MIN));
            while let Some(at) = from {
                from = retry(|| search_page(coordinator, &filter, at)).await;
            }
        }
    }
}

/// Reads one page of hashes or sets, which puts those with expiring elements on the schedule. Returns where the
/// next page begins.
async fn search_page(
    coordinator: &Coordinator,
    filter: &KeyFilter,
    from: RowId,
) -> Result<Option<RowId>, OpError> {
    let backlog = Backlog::of(Partitions::ALL.left_from(from.partition));
    let _step = coordinator.hub().scheduler().next_step(Job::FieldSearch, 0, || backlog).await;
    let page = coordinator.keys(from, PAGE_KEYS, filter.clone()).await?;
    for listed in page.keys {
        // Any call puts the keys that it is shown on the schedule.
        let look = Call::new([KeyUse::read(listed.key)], |_| Ok(Reply::OK)).with_lookup(Lookup::Silent);
        if let Err(Failure::Op(error)) = super::read::start(coordinator, look).await {
            return Err(error);
        }
    }
    Ok(page.next)
}

async fn retry<T, F: Future<Output = Result<T, OpError>>>(attempt: impl Fn() -> F) -> T {
    retry_after(SEARCH_DELAY, attempt).await
}

/// Repeats `attempt` with this pause until it succeeds.
pub(super) async fn retry_after<T, F: Future<Output = Result<T, OpError>>>(
    pause: Duration,
    attempt: impl Fn() -> F,
) -> T {
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(_) => sleep(pause).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Database, Key};
    use tercet_coordinator::memory::MemoryEngine;

    use super::*;
    use crate::tests::{content, run_line as run};

    #[tokio::test]
    async fn a_hash_vanishes_with_its_last_field() {
        let engine = MemoryEngine::new();
        let coordinator = Coordinator::new(engine.clone());
        engine.set_now(UnixMillis(1));
        let keys = ["ends", "prolonged", "stays"];
        for key in keys {
            run(&coordinator, &format!("hsetex {key} pxat 10 fields 1 f v")).await;
        }
        run(&coordinator, "hpexpireat prolonged 20 fields 1 f").await;
        run(&coordinator, "hset stays g v").await;
        // Reads go by the real clock. They do not wait for the deletion.
        assert_eq!(run(&coordinator, "exists ends").await, Reply::Integer(0));
        assert_eq!(run(&coordinator, "ttl ends").await, Reply::Integer(-2));
        for (now, gone) in [(10, 0), (11, 1), (21, 2)] {
            engine.set_now(UnixMillis(now));
            reap(&coordinator, UnixMillis(now)).await;
            for (nth, key) in keys.into_iter().enumerate() {
                assert_eq!(content(&coordinator, key).await.is_none(), nth < gone, "{key} at {now}");
            }
        }
    }

    #[tokio::test]
    async fn a_read_that_meets_an_expired_member_has_it_removed() {
        let engine = MemoryEngine::new();
        let coordinator = Coordinator::new(engine.clone());
        engine.set_now(UnixMillis(1));
        run(&coordinator, "sadd s lasting").await;
        run(&coordinator, "saddex s pxat 10 members 1 brief").await;
        engine.set_now(UnixMillis::now());
        assert_eq!(run(&coordinator, "scard s").await, Reply::Integer(1));
        reap(&coordinator, UnixMillis::now()).await;
        assert!(!content(&coordinator, "s").await.unwrap().may_have_expiring_elements());
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_frontend_removes_expired_fields_of_hashes_that_no_client_reads() {
        let engine = MemoryEngine::new();
        let frontend = || Coordinator::new(engine.clone());
        let work = |frontend| tokio::time::timeout(3 * SEARCH_DELAY, Box::pin(super::run(frontend)));
        let (first, end) = (frontend(), UnixMillis::now().0 + 3_600_000);
        engine.set_now(UnixMillis(1));
        run(&first, &format!("hsetex later pxat {end} fields 1 f v")).await;
        work(first.clone()).await.unwrap_err();
        run(&first, "hsetex over pxat 10 fields 1 f v").await;
        run(&first, "saddex members pxat 10 members 2 a b").await;

        let second = frontend();
        engine.set_now(UnixMillis::now());
        work(second.clone()).await.unwrap_err();
        assert_eq!(content(&second, "over").await, None);
        assert_eq!(content(&second, "members").await, None);
        assert_eq!(
            second.hub().field_expiry_schedule().pop_due(UnixMillis(end + 1)),
            Key::new(Database::ZERO, "later").ok()
        );
    }
}
