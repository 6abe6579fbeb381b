//! Self-healing: dead workers are replaced, returning ones rejoin, and workers are added and
//! drained, all without losing an acknowledged write.

use redis::AsyncCommands;
use serde_json::Value;
use tercet_coordinator::health::Condition;
use tercet_coordinator::status::Role;
use tercet_monitoring::symptom::Name;

use crate::support::cluster::directory;
use crate::support::http::{acknowledgement, value_and_source};
use crate::support::load::Load;
use crate::support::{Cluster, eventually, tercet};

/// How many commands must be answered between two events, so that each event happens under load.
const STRETCH: u64 = 200;
const CLIENTS: usize = 3;

/// Returns the keys and values that one worker holds, or `None` if the REST request fails.
async fn listing(cluster: &Cluster, worker: &str) -> Option<Value> {
    let answer = cluster.rest().get(&format!("/api/kv/worker/{worker}")).await;
    (answer.status == 200).then(|| answer.json())
}

/// Waits until each key is listed with the given value by exactly three of the workers.
pub(crate) async fn wait_for_three_copies(cluster: &Cluster, keys: &[(String, String)], workers: &[&str]) {
    eventually("every key has its three copies", async || {
        let mut copies = vec![0; keys.len()];
        for worker in workers {
            let held = listing(cluster, worker).await?;
            for (n, (key, value)) in keys.iter().enumerate() {
                copies[n] += usize::from(held[key] == Value::String(value.clone()));
            }
        }
        copies.iter().all(|n| *n == 3).then_some(())
    })
    .await;
}

async fn is_caught_up(cluster: &Cluster, worker: &str) -> bool {
    let url = format!("{}/readyz?scope=replica", cluster.part(worker).await.address);
    tercet(&["healthcheck", &url]).await.status.success()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_worker_is_ready_for_the_next_restart_only_once_it_has_caught_up() {
    let cluster = Cluster::start(&["--workers=3"]).await;
    let caught_up = async |worker: &str| {
        eventually(worker, async || is_caught_up(&cluster, worker).await.then_some(())).await;
    };
    caught_up("w1").await;
    cluster.node("kill", "w2").await;
    cluster.node("kill", "frontend").await;
    cluster.node("start", "w2").await;
    // A worker that has caught up stays ready without a frontend.
    caught_up("w1").await;
    assert!(!is_caught_up(&cluster, "w2").await);
    cluster.node("start", "frontend").await;
    caught_up("w2").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: takes minutes"]
async fn long_deletions_have_tombstones_collected_without_waiting_for_a_comparison() {
    let cluster = Cluster::start(&["--workers=3"]).await;
    let mut redis = cluster.redis().await;
    // The keys share one partition, so routine comparisons alone would cause one collection an hour.
    for batch in 0..50 {
        let keys: Vec<String> = (0..256).map(|n| format!("{{job}}{batch}:{n}")).collect();
        let mut commands = redis::pipe();
        for key in &keys {
            commands.set(key, "done").ignore();
        }
        assert_eq!(commands.del(&keys).query_async::<(usize,)>(&mut redis).await.unwrap(), (keys.len(),));
    }
    eventually("the tombstones are collected", async || {
        (cluster.rest().counter("tercet_collected_tombstones_total").await >= 12_000).then_some(())
    })
    .await;
}

/// The original project's proactive re-replication scenario, and what follows it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_dead_worker_is_replaced_and_a_second_failure_costs_nothing() {
    let cluster = Cluster::start(&[]).await;
    let rest = cluster.rest();
    let stored = rest.store_on_three("/api/kv/story", "Persistent Data").await;
    let replicas = acknowledgement("Stored", stored.text());
    let primary = replicas.synchronous[0].clone();
    let all = ["w1", "w2", "w3", "w4"];
    let holders: Vec<String> = replicas.synchronous.into_iter().chain(replicas.asynchronous).collect();
    let spare = all.into_iter().find(|id| !holders.iter().any(|h| h == id)).expect("three of four hold it");
    assert!(listing(&cluster, spare).await.unwrap()["story"].is_null(), "it holds nothing of the key");

    let mut load = Load::start(cluster.resp(), "story", CLIENTS);
    load.proceed(STRETCH).await;
    cluster.node("kill", &primary).await;
    let read = rest.get("/api/kv/story").await;
    assert_eq!(read.status, 200, "{}", read.text());
    assert_eq!(value_and_source(read.text()).0, "Persistent Data");

    let left: Vec<&str> = all.into_iter().filter(|id| *id != primary).collect();
    cluster.wait_for_ring(&left).await;
    eventually("the spare worker holds the key", async || {
        let held = listing(&cluster, spare).await?;
        (held["story"] == "Persistent Data").then_some(())
    })
    .await;
    let log = std::fs::read_to_string(cluster.data_dir().join("logs/frontend.log")).unwrap();
    assert!(log.contains("starting proactive re-replication"), "{log}");
    load.proceed(STRETCH).await;

    // After a second death all keys stay available, but with two workers left the ring removes
    // none.
    let second = left[0];
    cluster.node("kill", second).await;
    load.proceed(STRETCH).await;
    cluster.wait_for_status("nobody can be let go", |status| status.ring.waiting.is_some()).await;
    load.proceed(STRETCH).await;

    for id in [second, primary.as_str()] {
        cluster.node("start", id).await;
    }
    cluster.wait_for_ring(&all).await;
    load.proceed(STRETCH).await;
    load.finish().await.verify(cluster.resp()).await;
    wait_for_three_copies(&cluster, &[("story".to_owned(), "Persistent Data".to_owned())], &all).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: takes minutes"]
async fn long_workers_come_and_go_on_order_and_clients_notice_nothing() {
    const KEYS: usize = 300;
    let cluster = Cluster::start(&["--workers", "3"]).await;
    let mut redis = cluster.redis().await;
    let keys: Vec<(String, String)> = (0..KEYS).map(|n| (format!("kept:{n}"), n.to_string())).collect();
    for (key, value) in &keys {
        redis.set::<_, _, ()>(key, value).await.unwrap();
    }
    for n in 0..KEYS {
        redis.set::<_, _, ()>(format!("gone:{n}"), "x").await.unwrap();
        redis.del::<_, i64>(format!("gone:{n}")).await.unwrap();
    }
    let mut load = Load::start(cluster.resp(), "moving", CLIENTS);
    load.proceed(STRETCH).await;

    let refused = cluster.tercet(&["drain", "w9"]).await;
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");

    let added = cluster.tercet(&["node", "add"]).await;
    assert!(added.status.success(), "{added:?}");
    cluster.wait_for_ring(&["w1", "w2", "w3", "w4"]).await;
    load.proceed(STRETCH).await;

    let drained = cluster.tercet(&["drain", "w2"]).await;
    assert!(drained.status.success(), "{drained:?}");
    let status = cluster.status().await.unwrap();
    let w2 = status.workers.iter().find(|w| w.id.as_str() == "w2").unwrap();
    assert_eq!((w2.partitions, w2.role), (0, Role::Leaving));
    assert_eq!(listing(&cluster, "w2").await.unwrap(), serde_json::json!({}), "it holds nothing any more");
    cluster.node("stop", "w2").await;
    load.proceed(STRETCH).await;
    load.finish().await.verify(cluster.resp()).await;

    for (key, value) in &keys {
        assert_eq!(redis.get::<_, String>(key).await.unwrap(), *value);
    }
    for n in 0..KEYS {
        assert_eq!(redis.exists::<_, i64>(format!("gone:{n}")).await.unwrap(), 0, "gone:{n} came back");
    }
    wait_for_three_copies(&cluster, &keys, &["w1", "w3", "w4"]).await;

    // Cancelling the drain lets it rejoin with its remaining data, even after the ring has
    // forgotten both the worker and the drain.
    cluster.wait_until_forgotten("w2").await;
    cluster.wait_for_status("w2 is out of the ring", |now| now.epoch > status.epoch).await;
    cluster.node("start", "w2").await;
    let stays = cluster.tercet(&["drain", "w2", "--cancel"]).await;
    assert!(stays.status.success(), "{stays:?}");
    cluster.wait_for_ring(&["w1", "w2", "w3", "w4"]).await;
    for n in 0..KEYS {
        assert_eq!(redis.exists::<_, i64>(format!("gone:{n}")).await.unwrap(), 0, "gone:{n} came back");
    }
    wait_for_three_copies(&cluster, &keys, &["w1", "w2", "w3", "w4"]).await;
    cluster.stop().await;
}

/// Half of the workers are drained, and a further one is lost for good.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: takes minutes"]
async fn long_removed_workers_leave_nothing_behind_and_are_not_needed_for_a_restart() {
    let dir = directory();
    let cluster = Cluster::start_in(dir.path(), &["--workers=7"]).await;
    cluster.redis().await.set::<_, _, ()>("kept", "1").await.unwrap();
    let drain = async |worker| {
        let drained = cluster.tercet(&["drain", worker]).await;
        assert!(drained.status.success(), "{drained:?}");
    };
    cluster.node("kill", "w7").await;
    let is_gone = |it: &Condition| it.is(Name::WorkerGone) && it.part == "w7";
    cluster.wait_for_status("w7 is replaced", |status| status.conditions().iter().any(is_gone)).await;
    drain("w7").await;
    cluster.wait_until_forgotten("w7").await;
    for worker in ["w1", "w2", "w3"] {
        drain(worker).await;
    }
    cluster.stop().await;

    let removed = ["w1", "w2", "w3", "w7"];
    for worker in removed {
        std::fs::remove_dir_all(dir.path().join("databases").join(worker)).unwrap();
    }
    let cluster = Cluster::start_in(dir.path(), &[]).await;
    assert_eq!(cluster.redis().await.get::<_, String>("kept").await.unwrap(), "1");
    for worker in removed {
        cluster.wait_until_forgotten(worker).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: takes half a minute"]
async fn long_a_frontend_that_restarts_reads_the_ring_back_from_the_workers() {
    let cluster = Cluster::start(&[]).await;
    let mut redis = cluster.redis().await;
    redis.set::<_, _, ()>("kept", "1").await.unwrap();
    cluster.node("kill", "w3").await;
    cluster.wait_for_ring(&["w1", "w2", "w4"]).await;
    let number = cluster.status().await.unwrap().epoch;
    assert!(number > 1);
    cluster.node("kill", "frontend").await;
    cluster.node("start", "frontend").await;
    cluster.wait_for_ring(&["w1", "w2", "w4"]).await;
    assert!(cluster.status().await.unwrap().epoch >= number);
    let mut redis = cluster.redis().await;
    assert_eq!(redis.get::<_, String>("kept").await.unwrap(), "1");
    cluster.node("start", "w3").await;
    cluster.wait_for_ring(&["w1", "w2", "w3", "w4"]).await;
    cluster.stop().await;
}

/// A worker that returns with an empty database is a new member, and votes only after it has
/// copied.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_lost_disk_is_noticed_and_filled_again() {
    const KEYS: usize = 200;
    for with_frontend in [false, true] {
        let cluster = Cluster::start(&["--workers", "3"]).await;
        let mut redis = cluster.redis().await;
        let keys: Vec<(String, String)> = (0..KEYS).map(|n| (format!("kept:{n}"), n.to_string())).collect();
        for (key, value) in &keys {
            redis.set::<_, _, ()>(key, value).await.unwrap();
        }
        wait_for_three_copies(&cluster, &keys, &["w1", "w2", "w3"]).await;
        cluster.node("stop", "w3").await;
        if with_frontend {
            cluster.node("kill", "frontend").await;
        }
        empty_database(&cluster, "w3").await;
        if with_frontend {
            cluster.node("start", "frontend").await;
        }
        cluster.node("start", "w3").await;
        cluster.wait_for_ring(&["w1", "w2", "w3"]).await;
        wait_for_three_copies(&cluster, &keys, &["w1", "w2", "w3"]).await;
        let mut redis = cluster.redis().await;
        for (key, value) in &keys {
            assert_eq!(redis.get::<_, String>(key).await.unwrap(), *value);
        }
        cluster.stop().await;
    }
}

/// Removes all of the worker's tables, as if its disk had been replaced.
async fn empty_database(cluster: &Cluster, worker: &str) {
    cluster.sql(worker).await.batch_execute("DROP SCHEMA tercet CASCADE").await.expect("nobody uses it");
}
