//! Keys whose stored bytes are wrong on every replica.

use crate::operating::json;
use crate::support::cluster::directory;
use crate::support::resp::Reply;
use crate::support::{Cluster, eventually, tercet};

const WORKERS: [&str; 3] = ["w1", "w2", "w3"];
const DAMAGED: [&str; 5] = ["lost", "page", "replayed", "root", "row"];
const DAMAGE: &str = r"
    UPDATE tercet.entry SET value = '\x01ff' WHERE key = 'row';
    UPDATE tercet.entry SET value = '\x03ff' WHERE key = 'root';
    UPDATE tercet.entry SET value = '\xff', kind = 3 WHERE key = 'replayed';
    UPDATE tercet.entry SET value = substr(value, 1, 30) WHERE database = 16388 AND substr(value, 3, 4) = 'page';
    DELETE FROM tercet.entry WHERE database = 16388 AND substr(value, 3, 4) = 'lost'";

async fn wait_for_damaged(cluster: &Cluster, count: usize) {
    cluster.wait_for_status("the damaged keys are listed", |status| status.damaged.count == count).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_damaged_key_is_named_and_harms_no_other() {
    let (cluster, dir) = (Cluster::start_single_threaded(&["--workers=3"]).await, directory());
    cluster.wait_until_whole().await;
    let mut client = cluster.client().await;
    let fields: String = (0..1_000).map(|n| format!(" {n:040} v")).collect();
    for key in DAMAGED.iter().chain(&["intact"]) {
        let written = client.command(&format!("HSETEX {key} EX 9000 FIELDS 1000{fields}")).await;
        assert_eq!(written, Reply::Integer(1));
    }
    assert_eq!(client.command("WAIT 2 0").await, Reply::Integer(2));
    for worker in WORKERS {
        let sql = cluster.sql(worker).await;
        let is_applied =
            async || sql.query("SELECT FROM tercet.redo", &[]).await.unwrap().is_empty().then_some(());
        eventually("the rows are in the table", is_applied).await;
    }
    // All of these have the rows in their caches.
    let parts = || ["frontend"].into_iter().chain(WORKERS);
    for part in parts() {
        cluster.node("kill", part).await;
    }
    for worker in WORKERS {
        let sql = cluster.sql(worker).await;
        for statement in DAMAGE.split(';') {
            assert_ne!(sql.execute(statement, &[]).await.unwrap(), 0, "{worker}: {statement}");
        }
    }
    for part in parts() {
        cluster.node("start", part).await;
    }
    cluster.wait_until_whole().await;

    let backup = json(&cluster, &["backup", dir.path().to_str().unwrap(), "--allow-incomplete"]).await;
    assert_eq!((backup["keys"].as_u64(), backup["damaged"].as_array().map(Vec::len)), (Some(1), Some(5)));
    wait_for_damaged(&cluster, 5).await;
    cluster.node("kill", "frontend").await;
    cluster.node("start", "frontend").await;
    wait_for_damaged(&cluster, 5).await;
    cluster.wait_until_whole().await;
    assert_eq!(cluster.rest().counter("tercet_damaged_keys").await, 5);
    let doctor = tercet(&["doctor", &format!("--data-dir={}", cluster.data_dir().display())]).await;
    assert!(String::from_utf8_lossy(&doctor.stdout).contains(r#"5 damaged keys: "lost" in database 0"#));

    let mut client = cluster.client().await;
    for key in DAMAGED {
        for command in ["HGETALL #", "HSET # f v", "RENAME # other"].map(|command| command.replace('#', key))
        {
            let reply = client.command(&command).await.to_string();
            assert!(reply.contains("ERR a stored value is damaged"), "{command}: {reply}");
        }
        for route in ["/v1/kv", "/api/kv"] {
            cluster.rest().get(&format!("{route}/{key}")).await.assert_problem(500, "damaged");
        }
    }
    assert_eq!(cluster.rest().get("/api/kv/worker/w1").await.json().as_object().unwrap().len(), 6);
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(6));
    assert_eq!(client.command("DEL page replayed").await, Reply::Integer(2));
    assert_eq!(client.command("SET row new XX KEEPTTL").await, Reply::ok());
    assert_eq!(client.command("SET root new").await, Reply::ok());
    wait_for_damaged(&cluster, 1).await;
    assert_eq!(client.command("FLUSHALL").await, Reply::ok());
    wait_for_damaged(&cluster, 0).await;

    cluster.node("kill", "w1").await;
    cluster.node("kill", "w2").await;
    let is_named = |obstacle: &String| obstacle.contains("the users") && obstacle.contains("w2");
    cluster
        .wait_for_status("it says what a start lacks", |status| status.start_obstacles.iter().any(is_named))
        .await;
    cluster.stop().await;
}
