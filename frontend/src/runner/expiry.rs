//! Changes expiries without fetching large values, and removes expired hash fields.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tercet_commands::{Call, Change, hash};
use tercet_common::{Content, Row, UnixMillis};

use super::{Pending, limits, rows, update};
use crate::coordinator::announced::Sight;
use crate::coordinator::{self, Coordinator};
use crate::hub::Announcement;
use crate::waiters::News;

const REAP_INTERVAL: Duration = Duration::from_millis(100);
const REAPED_AT_ONCE: usize = 128;
const RETRY_MILLIS: i64 = 5_000;

/// Starts a call that [only changes an expiry](Call::is_expiry_only). It is shown an empty string
/// in place of a large value, and the new expiry is then given to the real one.
pub(super) fn change(coordinator: &Coordinator, mut call: Call) -> Pending {
    let (key, limits) = (call.keys[0].key.clone(), limits(coordinator));
    let mut news = News::new(coordinator.waiters().clone(), key.clone());
    let decide = move |row: Option<&Row>, now, announcement: &mut Announcement| {
        let large = row.filter(|row| row.content.body().is_some());
        let stand_in =
            large.map(|row| Row { content: Content::string("", row.content.expires_at()), ..row.clone() });
        let (change, reply) = update(&mut call, stand_in.as_ref().or(row), now, limits, announcement);
        if let (Change::Write(entry), Some(row)) = (&change, row) {
            return (coordinator::Change::Write(row.content.expiring(entry.expires_at)), reply);
        }
        news.note(&change);
        (rows::change(change), reply)
    };
    Pending::Written(coordinator.write_announced(key, Sight::Outline, decide))
}

/// Removes the expired fields of the hashes that are due, for as long as it is polled.
pub async fn reap_hashes(coordinator: Coordinator) {
    loop {
        tokio::time::sleep(REAP_INTERVAL).await;
        reap(&coordinator, UnixMillis::now()).await;
    }
}

pub(crate) async fn reap(coordinator: &Coordinator, now: UnixMillis) {
    let ending = coordinator.hub().ending_hashes();
    let due = stream::iter(std::iter::from_fn(|| ending.pop_due(now)));
    let deletions = due.for_each_concurrent(REAPED_AT_ONCE, |key| async move {
        // If the hash lives on, this call reports its new end, as every call does.
        if super::change(coordinator, hash::remove_expired_fields(key.clone())).await.is_err() {
            ending.note(&key, UnixMillis(now.0 + RETRY_MILLIS));
            coordinator.hub().tracking().invalidate(&[key], None);
        }
    });
    deletions.await;
}

#[cfg(test)]
mod tests {
    use tercet_commands::Reply;
    use tercet_common::{Body, BodyId, DataType, Incarnation, Key};

    use super::*;
    use crate::coordinator::memory::MemoryEngine;

    async fn run(coordinator: &Coordinator, line: &str) -> Reply {
        let call = tercet_commands::testing::call(line);
        crate::runner::start(coordinator, call).unwrap().await.unwrap()
    }

    async fn content(coordinator: &Coordinator, key: &'static str) -> Option<Content> {
        coordinator.get(Key::new(key).unwrap()).await.unwrap().map(|row| row.content.clone())
    }

    /// This engine has no bodies, so a command that needed the bytes would fail.
    #[tokio::test]
    async fn the_expiry_of_a_large_value_changes_without_its_bytes() {
        for data_type in [DataType::String, DataType::List] {
            let coordinator = Coordinator::new(MemoryEngine::new());
            let body = Body::new(BodyId::new(Incarnation(1), 1), 5_000_000);
            let large =
                |end: Option<i64>| Content::Large { data_type, body, expires_at: end.map(UnixMillis) };
            coordinator.set(Key::new("k").unwrap(), large(None)).await.unwrap();
            for (line, changed, after) in [
                ("expireat k 9000000000", 1, Some(large(Some(9_000_000_000_000)))),
                ("expire k 100 gt", 0, Some(large(Some(9_000_000_000_000)))),
                ("persist k", 1, Some(large(None))),
                ("pexpire k -1", 1, None),
            ] {
                assert_eq!(run(&coordinator, line).await, Reply::Integer(changed), "{line}");
                assert_eq!(content(&coordinator, "k").await, after, "{line}");
            }
        }
    }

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
}
