//! Databases that are only caches: see docs/caches.md.

use reqwest::Method;

use super::*;

const CACHE: &str = "--cache-databases=1";

async fn start(url: &str, args: &[&str], state: &str) -> Serve {
    let mut serve = Serve::spawn(url, args);
    serve.until(state).await;
    serve
}

async fn client_of_cache(resp: SocketAddr) -> Client {
    let mut client = Client::connect(resp).await;
    assert_eq!(flatten(&client.command("SELECT 1").await), ["OK"]);
    client
}

async fn ask_cache(serve: &Serve, line: &str) -> String {
    flatten(&client_of_cache(serve.resp).await.command(line).await).join(" ")
}

/// Runs a tool that copies keys, and returns whether it has succeeded, with all that it has printed.
async fn transfer(verb: &str, dir: &Path, at: &Serve) -> (bool, String) {
    let output = tercet(&[verb, dir.to_str().expect("a plain path"), &format!("--resp={}", at.resp)]).await;
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_cache_works_while_its_tables_are_locked_and_is_shown_apart() {
    let server = TestPostgres::start(&[]);
    let database = Database::create(&server).await;
    let serve = start(&database.url, &[CACHE], "ready").await;
    assert_eq!(serve.ask("SET job 1").await, "OK");

    // A statement on keys would wait for this lock, and so would the command that has sent it.
    let mut config = tokio_postgres::Config::new();
    let locker = sql::connect(config.host_path(server.socket_dir()).user("postgres").dbname(&database.name));
    let locker = locker.await.expect("the server runs");
    locker.batch_execute("BEGIN; LOCK TABLE tercet.entry").await.expect("the table exists");
    for (line, expected) in [
        ("SET page 1 EX 100", "OK"),
        ("EVAL return(redis.call('GET',KEYS[1])) 1 page", "1"),
        ("MSET a 1 b 2", "OK"),
        ("KEYS p*", "page"),
        ("FLUSHDB", "OK"),
    ] {
        assert_eq!(ask_cache(&serve, line).await, expected, "{line}");
    }
    let rest = Rest::new(serve.rest);
    let put = rest.request(Method::PUT, "/v1/kv/page?db=1").header("content-type", "text/html");
    let put = send(put.header("idempotency-key", "first").body("<p>")).await.unwrap();
    assert!(put.status.is_success(), "{}", put.text());
    let page = rest.get("/v1/kv/page?db=1").await;
    assert_eq!((page.text(), page.header("content-type")), ("<p>", Some("text/html")));
    drop(locker);

    assert_eq!(rest.get("/v1/changes?db=1").await.status, 400);
    let (is_well, text) = serve.tercet(&["status"]).await;
    assert!(is_well && text.contains("database 1 is only in memory") && text.contains("hits"), "{text}");
    let page = send(rest.request(Method::GET, "/").header("accept", "text/html")).await.unwrap();
    assert!(page.text().contains("Cache, not saved"));
    let keys = async || (rest.counter("tercet_cache_database_keys").await == 1).then_some(());
    eventually("the metrics count the key", keys).await;
    serve.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_cache_is_never_mistaken_for_durable() {
    let (server, [whole, partial]) = (TestPostgres::start(&[]), [(); 2].map(|()| directory()));
    let url = Database::create(&server).await.url;
    let serve = start(&url, &[], "ready").await;
    assert_eq!([serve.ask("SET job 1").await, ask_cache(&serve, "SET stored 1").await], ["OK", "OK"]);
    assert!(transfer("backup", whole.path(), &serve).await.0);
    let mut standby = Serve::spawn(&url, &[CACHE]);
    assert_ne!(standby.exit().await, Some(0));
    assert!(standby.log().contains("database 1 has stored keys"), "{}", standby.log());
    serve.stop().await;

    let mut refused = Serve::spawn(&url, &[CACHE]);
    assert_ne!(refused.exit().await, Some(0));
    assert!(refused.log().contains("database 1 has stored keys"), "{}", refused.log());
    let serve = start(&url, &[], "ready").await;
    assert_eq!([ask_cache(&serve, "GET stored").await, ask_cache(&serve, "FLUSHDB").await], ["1", "OK"]);
    serve.stop().await;

    let serve = start(&url, &[CACHE], "ready").await;
    assert_eq!(ask_cache(&serve, "SET page 1").await, "OK");
    let (is_done, text) = transfer("backup", partial.path(), &serve).await;
    assert!(is_done && text.contains("database 1 is a cache, so its keys are left out"), "{text}");
    assert_eq!(serve.ask("FLUSHALL").await, "OK");
    let (is_done, text) = transfer("restore", whole.path(), &serve).await;
    assert!(!is_done && text.contains("database 1 is a cache, which saves nothing"), "{text}");
    assert_eq!(ask_cache(&serve, "SET page 1").await, "OK");
    serve.stop().await;

    let serve = start(&url, &[], "ready").await;
    assert_eq!(ask_cache(&serve, "KEYS *").await, "");
    assert_eq!(serve.ask("FLUSHALL").await, "OK");
    assert!(transfer("restore", partial.path(), &serve).await.0);
    assert_eq!([serve.ask("GET job").await, ask_cache(&serve, "KEYS *").await], ["1", ""]);
    serve.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_holder_that_wakes_from_a_pause_gives_no_replaced_value() {
    let server = TestPostgres::start(&[]);
    let url = Database::create(&server).await.url;
    let holder = start(&url, &[CACHE], "ready").await;
    let mut standby = start(&url, &[CACHE], "standby").await;
    let mut client = client_of_cache(holder.resp).await;
    assert_eq!(flatten(&client.command("SET page old").await), ["OK"]);
    assert_eq!(ask_cache(&standby, "GET page").await, "old");

    holder.signal(Signal::SIGSTOP);
    // The database would take seconds to give up on the paused process.
    execute(&server, "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND granted").await;
    standby.until("ready").await;
    assert_eq!(ask_cache(&standby, "SET page new").await, "OK");
    client.send(&encode(&["GET", "page"])).await;
    holder.signal(Signal::SIGCONT);
    let reply = client.next_or_reset().await;
    assert_ne!(reply.as_ref().map(flatten), Some(vec!["old".to_owned()]));
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_cluster_of_several_shards_has_caches_too() {
    let cluster =
        Cluster::start_with_env(&["--workers=3", "--frontends=2"], &[("TERCET_CACHE_DATABASES", "1")]).await;
    cluster.reshard("2").await;
    let mut redirections = 0;
    for key in ["a", "b", "c", "d"] {
        let (mut at, set) = (cluster.resp(), format!("SET {key} {key}"));
        let mut owner = eventually("the key's shard serves", async || {
            let mut client = client_of_cache(at).await;
            let reply = flatten(&client.command(&set).await).join(" ");
            if let Some((_, to)) = reply.rsplit_once(' ').filter(|_| reply.contains("MOVED")) {
                (at, redirections) = (to.parse().expect("an address"), redirections + 1);
            }
            (reply == "OK").then_some(client)
        })
        .await;
        assert_eq!(flatten(&owner.command(&format!("GET {key}")).await), [key]);
        assert_matches!(cluster.client().await.routed(&format!("GET {key}")).await, Reply::Null);
    }
    assert!(redirections > 0);
    cluster.stop().await;
}
