//! Stores the marker that announces blessed keys, and finds the keys that other frontends have blessed. See
//! [`tercet_hub::blessings`].

use std::time::Duration;

use tercet_common::{Content, Database, KeyFilter, PartitionId};
use tercet_coordinator::{Accuracy, Coordinator, OpError, RowId};
use tercet_core::transactions::names;
use tercet_hub::Hub;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};
use tokio::time::timeout;

/// The longest time for which a command waits for the marker, while it holds its keys.
const MARKER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts. It is short, because every overwrite costs a read meanwhile.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const PAGE_KEYS: usize = 2_000;

/// Stores the marker when a command asks for it, and searches whenever keys have arrived, until the future is dropped.
pub async fn run(coordinator: Coordinator) {
    tokio::join!(mark(&coordinator), keep_searching(&coordinator));
}

/// Waits until the marker is stored, and returns `false` if that takes too long.
pub(super) async fn mark_in_time(hub: &Hub) -> bool {
    timeout(MARKER_TIMEOUT, hub.blessings().until_marked()).await.is_ok()
}

async fn mark(coordinator: &Coordinator) {
    let blessings = coordinator.hub().blessings();
    blessings.until_marker_is_wanted().await;
    retry(|| coordinator.set(names::blessings(), Content::string("", None))).await;
    blessings.marked();
}

async fn keep_searching(coordinator: &Coordinator) {
    let blessings = coordinator.hub().blessings();
    loop {
        let search = blessings.until_in_doubt().await;
        if retry(|| coordinator.get(names::blessings())).await.is_some() {
            blessings.marked();
            // Clients' numbers would not do, because SWAPDB could move keys to where the search has been.
            let stored = coordinator.as_stored();
            for database in retry(|| stored.count(Accuracy::ExactKeysAndBytes)).await.into_keys() {
                let mut from = Some(RowId::start_of(PartitionId::MIN));
                while let Some(at) = from {
                    from = retry(|| search_page(&stored, database, at)).await;
                }
            }
        }
        blessings.searched(search);
    }
}

/// Notes the blessed keys on one page of a database's keys, and returns where the next page begins.
async fn search_page(
    coordinator: &Coordinator,
    database: Database,
    from: RowId,
) -> Result<Option<RowId>, OpError> {
    let (hub, backlog) = (coordinator.hub(), Backlog::of(Partitions::ALL.left_from(from.partition)));
    let _step = hub.scheduler().next_step(Job::FieldSearch, 0, || backlog).await;
    let page = coordinator.keys(from, PAGE_KEYS, KeyFilter { database, ..KeyFilter::default() }).await?;
    page.keys.iter().filter(|listed| listed.is_blessed).for_each(|listed| hub.blessings().note(&listed.key));
    Ok(page.next)
}

async fn retry<T, F: Future<Output = Result<T, OpError>>>(attempt: impl Fn() -> F) -> T {
    super::reaper::retry_after(RETRY_DELAY, attempt).await
}

#[cfg(test)]
mod tests {
    use tercet_commands::Reply;
    use tercet_commands::testing::call;
    use tercet_common::Key;
    use tercet_coordinator::gated::engine;
    use tercet_coordinator::memory::MemoryEngine;

    use super::*;
    use crate::tests::{content, run_line};
    use crate::{Failure, start};

    fn key(name: &'static str) -> Key {
        Key::new(Database::ZERO, name).unwrap()
    }

    async fn is_blessed(coordinator: &Coordinator, name: &'static str) -> bool {
        content(coordinator, name).await.unwrap().is_blessed()
    }

    /// Creates the coordinator of a frontend that takes over, and has not looked for blessed keys yet.
    fn successor(engine: &std::sync::Arc<MemoryEngine>) -> Coordinator {
        let coordinator = Coordinator::new(engine.clone());
        coordinator.hub().blessings().doubt(|| ());
        coordinator
    }

    async fn until_searched(coordinator: &Coordinator) {
        tokio::spawn(Box::pin(run(coordinator.clone())));
        // Any key may be blessed until then. It takes all of these to outweigh a chance collision in the filter.
        while ["x", "y", "z"].into_iter().all(|name| coordinator.hub().blessings().may_have(&key(name))) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn overwrites_keep_a_blessing_before_and_after_the_next_frontend_has_found_it() {
        let engine = MemoryEngine::new();
        let first = successor(&engine);
        until_searched(&first).await;
        run_line(&first, "mset a 1 b 1 c 1").await;
        assert!(first.hub().blessings().are_none() && first.get(names::blessings()).await.unwrap().is_none());
        for name in ["a", "b"] {
            assert_eq!(run_line(&first, &format!("bless set {name} no-evict")).await, Reply::Integer(1));
        }

        let second = successor(&engine);
        let marking = second.clone();
        let marker = tokio::spawn(async move { mark(&marking).await });
        run_line(&second, "set a 2").await;
        marker.await.unwrap();
        assert!(is_blessed(&second, "a").await);

        let third = successor(&engine);
        until_searched(&third).await;
        run_line(&third, "mset b 3 c 3").await;
        third.set(key("a"), Content::string("3", None)).await.unwrap();
        for (name, expected) in [("a", true), ("b", true), ("c", false)] {
            assert_eq!(is_blessed(&third, name).await, expected, "{name}");
        }
        assert!(start(&third, call("set x 1")).unwrap().is_direct(), "other keys are still written unread");
    }

    #[tokio::test]
    async fn an_overwrite_that_has_begun_unread_keeps_a_blessing_that_gets_ahead_of_it() {
        let lines = ["set k new", "mset k new other 1"];
        for (line, caches) in
            lines.into_iter().flat_map(|line| [(line, &[][..]), (line, &[Database::ZERO][..])])
        {
            let (_gate, coordinator) = engine();
            let (coordinator, _) =
                coordinator.with_test_caches(caches, 1 << 20, "allkeys-lru".parse().unwrap());
            run_line(&coordinator, "set k old").await;
            let holder = coordinator.begin(vec![key("k")]).await.unwrap();
            let mut overwrite = start(&coordinator, call(line)).unwrap();
            assert!(futures_util::poll!(&mut overwrite).is_pending());
            let blessed = tercet_coordinator::Change::Write(Content::string("old", None).blessed(true));
            holder.commit(vec![(key("k"), blessed)]).await.unwrap();
            assert_eq!(overwrite.await, Ok(Reply::OK));
            assert_eq!(
                content(&coordinator, "k").await,
                Some(Content::string("new", None).blessed(true)),
                "{line} with the caches {caches:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_set_whose_members_have_expired_passes_no_blessing_on() {
        let engine = MemoryEngine::new();
        let coordinator = Coordinator::new(engine.clone());
        engine.set_now(tercet_common::UnixMillis(1));
        run_line(&coordinator, "saddex k pxat 10 members 1 a").await;
        assert_eq!(run_line(&coordinator, "bless set k no-evict").await, Reply::Integer(1));
        engine.set_now(tercet_common::UnixMillis(11));
        run_line(&coordinator, "set k v").await;
        assert!(!is_blessed(&coordinator, "k").await);
    }

    #[tokio::test(start_paused = true)]
    async fn no_key_is_blessed_while_the_marker_cannot_be_stored() {
        let coordinator = successor(&MemoryEngine::new());
        run_line(&coordinator, "set k v").await;
        let refused = start(&coordinator, call("bless set k no-evict")).unwrap();
        let clock = async {
            coordinator.hub().blessings().until_marker_is_wanted().await;
            tokio::time::advance(MARKER_TIMEOUT).await;
        };
        assert_eq!(tokio::join!(refused, clock).0, Err(Failure::Op(OpError::NotTaken)));
        assert!(!is_blessed(&coordinator, "k").await);
    }
}
