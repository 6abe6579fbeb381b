//! Numbered databases.

use redis::AsyncCommands;
use tercet_harness::client::library;

use crate::support::resp::Reply;
use crate::support::{Cluster, DEADLINE, alone, eventually};

/// Celery's results, Django's cache and most test suites put the database number in the URL.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: sends hundreds of commands one by one"]
async fn a_database_number_in_the_url_selects_separate_keys() {
    let cluster = alone().await;
    let connect =
        async |number: u8| library(format!("{}/{number}", cluster.resp()), Some(DEADLINE)).await.unwrap();
    let (mut zero, mut one) = (connect(0).await, connect(1).await);
    let (): () = zero.flushall().await.unwrap();
    for n in 0..100 {
        let (): () = zero.set(format!("k{n}"), "zero").await.unwrap();
        let (): () = one.set(format!("k{n}"), "one").await.unwrap();
    }
    let (): () = one.del("k0").await.unwrap();
    assert_eq!(zero.get::<_, String>("k0").await.unwrap(), "zero");
    assert_eq!(one.get::<_, Option<String>>("k0").await.unwrap(), None);

    let mut client = cluster.client().await;
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(100));
    assert_eq!(client.command("SELECT 1").await, Reply::ok());
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(99));
    let Reply::Array(keys) = client.command("KEYS *").await else { panic!("a list") };
    assert_eq!(keys.len(), 99);
    assert_eq!(client.command("MOVE k1 2").await, Reply::Integer(1));
    let counted =
        async || Some(client.command("INFO keyspace").await.expect_text()).filter(|it| it.contains("keys="));
    let keyspace = eventually("INFO has a count", counted).await;
    for line in ["db0:keys=100,", "db1:keys=98,", "db2:keys=1,"] {
        assert!(keyspace.contains(line), "{line} in {keyspace}");
    }

    assert_eq!(client.command("FLUSHDB").await, Reply::ok());
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(0));
    assert_eq!(zero.get::<_, String>("k5").await.unwrap(), "zero");
    assert_eq!(client.command("SELECT 2").await, Reply::ok());
    assert_eq!(client.command("GET k1").await, Reply::bulk("one"));
    assert_eq!(client.command("FLUSHALL").await, Reply::ok());
    assert_eq!(client.command("GET k1").await, Reply::Null);
    assert_eq!(client.command("INFO keyspace").await.expect_text(), "# Keyspace\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_and_flushes_see_writes_that_only_the_log_holds() {
    let cluster = alone().await;
    let mut client = cluster.client().await;
    for (command, keys) in [
        ("FLUSHALL", ""),
        ("MSET a 1 b 2 c 3", "abc"),
        ("INCR a", "abc"),
        ("RENAME b d", "acd"),
        ("DEL a c", "d"),
        ("RPUSH e 1", "de"),
        ("FLUSHDB", ""),
    ] {
        client.command(command).await;
        let Reply::Array(listed) = client.command("KEYS *").await else { panic!("a list") };
        let mut listed: Vec<_> = listed.into_iter().map(|key| key.expect_text()).collect();
        listed.sort();
        assert_eq!(listed.concat(), keys, "{command}");
        assert_eq!(client.command("DBSIZE").await, Reply::Integer(keys.len() as i64), "{command}");
    }
    client.command("MSET a 1 b 2").await;
    client.command("FLUSHDB").await;
    assert_eq!(client.command("EXISTS a b").await, Reply::Integer(0));
}

/// The test runs long enough for checkpoints to begin and end between its counts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs through several checkpoints"]
async fn a_count_is_exact_after_each_logged_creation_and_deletion() {
    let cluster = alone().await;
    let mut client = cluster.client().await;
    client.command("FLUSHALL").await;
    for n in 1..=150 {
        client.command(&format!("MSET a{n} 1 b{n} 1")).await;
        client.command(&format!("DEL a{} b{n}", n + 1)).await;
        assert_eq!(client.command("DBSIZE").await, Reply::Integer(n));
    }
}

/// The keys share a hash tag, and are more than a page, a turn or an ordinary request for a count takes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn listings_are_exact_amid_many_logged_keys_and_amid_recovered_ones() {
    const KEYS: usize = 17_000;
    let cluster = Cluster::start(&["--workers=3"]).await;
    let mut client = cluster.client().await;
    assert_eq!(client.command("MSET {t}deleted 1 stored 1").await, Reply::ok());
    client.command("WAIT 2 0").await;
    let pairs = String::from_iter((2..KEYS).map(|n| format!(" {{t}}{n} 1")));
    assert_eq!(client.command(&format!("MSET rare 1{pairs}")).await, Reply::ok());
    assert_eq!(client.command("DEL {t}deleted absent").await, Reply::Integer(1));
    for is_recovered in [false, true] {
        if is_recovered {
            cluster.node("kill", "frontend").await;
            cluster.node("start", "frontend").await;
            cluster.wait_for_status("it serves", |status| status.ready).await;
            client = cluster.client().await;
        }
        assert_eq!(client.command("KEYS ra*").await, Reply::Array(vec![Reply::bulk("rare")]));
        assert_eq!(client.command("KEYS {t}d*").await, Reply::Array(Vec::new()));
        assert_eq!(client.command("DBSIZE").await, Reply::Integer(KEYS as i64));
        let Reply::Array(keys) = client.command("KEYS *").await else { panic!("a list") };
        assert_eq!(keys.len(), KEYS);
    }
    cluster.stop().await;
}

/// w1 has missed the value, an uncertain deletion has reached only w2, and w3 misses the flush.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_flush_deletes_a_value_that_only_an_absent_worker_shows() {
    let cluster = Cluster::start_single_threaded(&["--workers=3"]).await;
    assert_eq!(cluster.client().await.command("SET k v").await, Reply::ok());
    for (worker, change) in [
        ("w3", ""),
        (
            "w2",
            "UPDATE tercet.entry SET kind = 0, value = NULL, seq = seq + 1, checksum = NULL, header_checksum = NULL WHERE key = 'k'",
        ),
        ("w1", "SET tercet.is_worker = on; DELETE FROM tercet.entry WHERE key = 'k'"),
    ] {
        let sql = cluster.sql(worker).await;
        let applied = "SELECT FROM tercet.entry WHERE key = 'k' AND NOT EXISTS (SELECT FROM tercet.redo)";
        eventually("the row is in the table", async || sql.query_opt(applied, &[]).await.unwrap()).await;
        sql.batch_execute(change).await.unwrap();
    }
    for (action, parts) in [("kill", &["w3", "w2", "w1"][..]), ("start", &["w1", "w2"])] {
        for part in parts {
            cluster.node(action, part).await;
        }
    }
    let flush = async || (cluster.client().await.command("FLUSHALL").await == Reply::ok()).then_some(());
    eventually("the flush succeeds", flush).await;
    cluster.node("kill", "w2").await;
    cluster.node("start", "w3").await;
    let read = async || match cluster.client().await.command("EXISTS k").await {
        Reply::Integer(count) => Some(count),
        _ => None,
    };
    // A new frontend has nothing in its cache.
    cluster.node("kill", "frontend").await;
    cluster.node("start", "frontend").await;
    cluster.wait_for_status("it serves", |status| status.ready).await;
    assert_eq!(eventually("the key can be read", read).await, 0);
    cluster.stop().await;
}
