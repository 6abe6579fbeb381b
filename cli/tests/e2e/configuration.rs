//! `maxmemory`, SAVE and `requirepass` on a running cluster, also through a failover and a restart.

use std::net::SocketAddr;
use std::path::Path;

use reqwest::Method;
use tercet_harness::redis::Redis;
use tercet_harness::tools::skip_without;

use crate::support::cluster::directory;
use crate::support::http::{self, Rest};
use crate::support::resp::{Client, Reply, encode};
use crate::support::{Cluster, eventually};

const MIB: u64 = 1 << 20;

/// Returns a numeric field of INFO. It polls, because INFO leaves out a field that takes too long to count.
async fn info(client: &mut Client, field: &str) -> u64 {
    let value = async || {
        let info = client.command("INFO").await.expect_text();
        info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok())
    };
    eventually(field, value).await
}

async fn until_size(client: &mut Client, what: &str, is_so: impl Fn(u64) -> bool) {
    eventually(what, async || is_so(info(client, "used_memory_dataset").await).then_some(())).await;
}

/// Writes keys that begin with `prefix`: a list that is stored in pages, a string that is stored outside its row,
/// and 200 strings of 10,000 bytes.
async fn fill(client: &mut Client, prefix: &str) {
    let (small, large) = ("v".repeat(10_000), "v".repeat(1_500_000));
    let mut commands = vec![encode(&["SET", &format!("{prefix}:body"), &large])];
    commands.extend((0..50).map(|_| encode(&["RPUSH", &format!("{prefix}:list"), &small])));
    commands.extend((0..200).map(|n| encode(&["SET", &format!("{prefix}:{n}"), &small])));
    for command in commands {
        client.send(&command).await;
        let reply = client.reply().await;
        assert!(!matches!(reply, Reply::Error(_)), "{reply}");
    }
}

async fn the_size_is_the_sum_of_all_keys(client: &mut Client) {
    let Reply::Array(keys) = client.command("KEYS *").await else { panic!("an array") };
    let mut sum = 0;
    for key in keys {
        let Reply::Integer(bytes) = client.command(&format!("MEMORY USAGE {}", key.expect_text())).await
        else {
            panic!("a size")
        };
        sum += bytes.cast_unsigned();
    }
    until_size(client, "the workers count every key", |size| size == sum).await;
}

async fn writes_are_refused_over_both_gateways(client: &mut Client, rest: &Rest) {
    assert_eq!(client.command("CONFIG SET maxmemory 1mb").await, Reply::ok());
    let is_refused = async || client.command("SET probe v").await.to_string().contains("OOM ").then_some(());
    eventually("writes are refused", is_refused).await;
    let batch = r#"{"atomic": true, "operations": [{"op": "delete", "key": "old:0"},
        {"op": "put", "key": "k", "type": "list", "value": ["v"]}]}"#;
    for (path, body) in [("/api/kv/k", "v"), ("/v1/lists/k/items", r#"["v"]"#), ("/v1/batch", batch)] {
        rest.post(path, body).await.assert_problem(507, "full");
    }
    assert_eq!(rest.delete("/v1/kv/old:0").await.status, 204);
}

async fn redis_loads_the_saved_file(client: &mut Client, dir: &Path) {
    assert_eq!(client.command("SAVE").await, Reply::ok());
    if skip_without("redis-server") {
        return;
    }
    let redis = Redis::start(&["--dir", &dir.display().to_string()]).expect("Redis loads the file");
    for command in ["DBSIZE", "LRANGE old:list 0 -1", "GET old:body", "GET old:7"] {
        let theirs = redis
            .connect()
            .expect("Redis runs")
            .call(&Vec::from_iter(command.split(' ')))
            .expect("Redis answers");
        assert!(theirs == client.command(command).await, "{command}");
    }
}

async fn log_in(resp: SocketAddr, rest: &Rest) -> Client {
    let mut client = Client::connect(resp).await;
    assert!(client.command("GET k").await.expect_error().starts_with("NOAUTH"));
    assert_eq!(client.command("AUTH secret").await, Reply::ok());
    rest.get("/v1/kv/k").await.assert_problem(401, "unauthorized");
    let request = rest.request(Method::GET, "/v1/kv/k").bearer_auth("secret");
    http::send(request).await.expect("an answer").assert_problem(404, "key-not-found");
    client
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_limit_saves_and_a_password_are_set_while_it_runs() {
    let saves = directory();
    let env = [("TERCET_SNAPSHOT_DIR", saves.path().to_str().unwrap())];
    let cluster = Cluster::start_with_env(&["--workers=3", "--frontends=2"], &env).await;
    cluster
        .wait_for_status("a standby is ready", |status| status.frontends.get(1).is_some_and(|f| f.ready))
        .await;
    let standby = cluster.status().await.unwrap().frontends[1].address.parse().unwrap();
    let mut client = Client::connect(standby).await;
    fill(&mut client, "old").await;
    the_size_is_the_sum_of_all_keys(&mut client).await;
    redis_loads_the_saved_file(&mut client, saves.path()).await;
    writes_are_refused_over_both_gateways(&mut client, cluster.rest()).await;

    // Reads over REST count as use, too.
    assert_eq!(client.command("CONFIG SET maxmemory 5mb maxmemory-policy allkeys-lfu").await, Reply::ok());
    for path in ["/api/kv/old:1", "/v1/kv/old:2"].repeat(3) {
        assert_eq!(cluster.rest().get(path).await.status, 200);
    }
    fill(&mut client, "new").await;
    until_size(&mut client, "keys are evicted", |size| size <= 5 * MIB).await;
    assert_eq!(client.command("EXISTS old:1 old:2").await, Reply::Integer(2));
    // Which of the equally used keys go is not defined.
    let unused = Vec::from_iter((3..200).map(|n| format!("old:{n}")));
    let left = client.command(&format!("EXISTS {}", unused.join(" "))).await;
    assert!(matches!(left, Reply::Integer(left) if left < unused.len() as i64), "{left}");

    assert_eq!(client.command("CONFIG SET requirepass secret").await, Reply::ok());
    cluster.node("kill", "frontend").await;
    let rest = cluster.rest_of("frontend2").await;
    let mut client = log_in(standby, &rest).await;
    assert_eq!(info(&mut client, "maxmemory").await, 5 * MIB);
    fill(&mut client, "later").await;
    // Until its first count, the successor knows only the size of the writes since the takeover.
    let evicts = async || (info(&mut client, "evicted_keys").await > 0).then_some(());
    eventually("the successor evicts", evicts).await;
    until_size(&mut client, "the successor meets the limit", |size| size <= 5 * MIB).await;

    cluster.node("stop", "frontend2").await;
    cluster.node("start", "frontend").await;
    eventually("it serves", async || (cluster.rest().get("/readyz").await.status == 200).then_some(())).await;
    log_in(cluster.resp(), cluster.rest()).await;
}

/// There are more keys than the frontend compares, so single replicas list the candidates.
#[tokio::test]
#[ignore = "long: takes minutes"]
async fn long_a_full_cache_keeps_the_keys_in_use_and_stays_near_its_limit() {
    const KEYS: u64 = 18_000;
    const LIMIT: u64 = KEYS * 200;
    let cluster = Cluster::start_with_env(&["--workers=4"], &[]).await;
    let mut client = cluster.client().await;
    assert_eq!(
        client.command(&format!("CONFIG SET maxmemory {LIMIT} maxmemory-policy allkeys-lru")).await,
        Reply::ok()
    );
    let use_some = format!("TOUCH{}", String::from_iter((0..200).map(|n| format!(" {n:06}"))));
    for first in (0..KEYS * 3 / 2).step_by(200) {
        let pairs = String::from_iter((first..first + 200).map(|n| format!(" {n:06} {n:034}")));
        assert_eq!(client.command(&format!("MSET{pairs}")).await, Reply::ok());
        assert_eq!(client.command(&use_some).await, Reply::Integer(200));
    }
    until_size(&mut client, "keys are evicted", |size| size <= LIMIT).await;
    let left = client.command("DBSIZE").await;
    assert!(matches!(left, Reply::Integer(left) if left as u64 >= KEYS * 15 / 16), "{left}");
    assert_eq!(client.command(&use_some).await, Reply::Integer(200));
}
