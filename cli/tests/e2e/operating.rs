//! The operator's commands, as the manual shows them.

use std::collections::BTreeMap;

use serde_json::Value;
use tercet_common::{Database, Key};

use crate::support::cluster::directory;
use crate::support::resp::Reply;
use crate::support::{Cluster, alone, eventually, shared, tercet};

/// Runs a command against the cluster with `--json`; it must succeed.
pub(crate) async fn json(cluster: &Cluster, args: &[&str]) -> Value {
    let dir = format!("--data-dir={}", cluster.data_dir().display());
    let output = tercet(&[args, &["--json", &dir]].concat()).await;
    assert!(output.status.success(), "{args:?}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("it prints JSON")
}

/// The key and the value in one line of an export.
fn entry(line: &str) -> (String, String) {
    let line: Value = serde_json::from_str(line).expect("each line is JSON");
    ["key", "value"].map(|field| line[field].as_str().expect("it is text").to_owned()).into()
}

#[tokio::test]
async fn a_backup_under_load_stands_for_one_moment() {
    const KEYS: u64 = 20;
    /// The number of counters that have a twin, which the same transaction writes.
    const TWINS: u64 = 10;
    let (cluster, dir) = (alone().await, directory());
    let [backup, rdb, lines] =
        ["backup", "a.rdb", "a.jsonl"].map(|name| format!("{}/{name}", dir.path().display()));
    let (mut client, mut writer) = (cluster.client().await, cluster.client().await);
    let large = "x".repeat(1_100_000);
    assert_eq!(client.command("FLUSHALL").await, Reply::ok());
    let put = cluster.rest().request(reqwest::Method::PUT, "/v1/kv/large");
    let put = put.header("content-type", "text/csv").body(large.clone());
    assert_eq!(put.send().await.unwrap().status(), 201);

    // At every moment the counters, spread over all databases, hold consecutive numbers.
    let mut write = async |n: u64| {
        let (key, database) = (n % KEYS, n % KEYS % 16);
        assert_eq!(writer.command(&format!("SELECT {database}")).await, Reply::ok());
        let set = if key < TWINS { format!("MSET twin:{key} {n}") } else { "SET".to_owned() };
        assert_eq!(writer.command(&format!("{set} counter:{key} {n}")).await, Reply::ok());
    };
    for n in 0..KEYS {
        write(n).await;
    }
    let done = std::cell::OnceCell::new();
    tokio::join!(async { done.set(json(&cluster, &["backup", &backup]).await).unwrap() }, async {
        for n in (KEYS..u64::MAX).take_while(|_| done.get().is_none()) {
            write(n).await;
        }
    });

    // A flush would leave the record of the content type behind.
    let untyped = cluster.rest().request(reqwest::Method::PUT, "/v1/kv/large").body("x");
    assert_eq!(untyped.send().await.unwrap().status(), 204);
    assert_eq!(client.command("FLUSHALL").await, Reply::ok());
    assert_eq!(json(&cluster, &["restore", &backup]).await["moment"], done.get().unwrap()["moment"]);
    assert_eq!(cluster.rest().get("/v1/kv/large").await.header("content-type"), Some("text/csv"));
    json(&cluster, &["export", &rdb]).await;
    assert_eq!(client.command("FLUSHALL").await, Reply::ok());
    assert_eq!(json(&cluster, &["import", &rdb, "--dry-run"]).await["keys"], KEYS + TWINS + 1);
    assert_eq!(json(&cluster, &["import", &rdb]).await["keys"], KEYS + TWINS + 1);
    json(&cluster, &["export", &lines, "--allow-incomplete"]).await;
    assert_eq!(json(&cluster, &["import", &lines, "--verify"]).await["equal"], KEYS + TWINS + 1);
    assert_eq!(client.command("FLUSHALL").await, Reply::ok());

    let lines = std::fs::read_to_string(lines).unwrap();
    let mut values: BTreeMap<String, String> = lines.lines().map(entry).collect();
    assert!(values.remove("large") == Some(large));
    for key in 0..TWINS {
        assert_eq!(values.remove(&format!("twin:{key}")).as_ref(), values.get(&format!("counter:{key}")));
    }
    let mut numbers: Vec<u64> = values.values().map(|value| value.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(numbers[0]..numbers[0] + KEYS));
}

#[tokio::test]
#[ignore = "long: takes minutes"]
async fn long_an_export_of_full_partitions_is_right_beside_a_stale_replica_and_the_log() {
    let (cluster, dir) = (Cluster::start(&["--workers=3"]).await, directory());
    let (mut redis, mut model) = (cluster.redis().await, BTreeMap::new());
    // The tags lie in neighbouring partitions, of which each fills more than two pages.
    let partition = |tag: &u32| Key::new(Database::ZERO, tag.to_string()).unwrap().partition().get();
    let tags = [7, 8].map(|id| (0..).find(|tag| partition(tag) == id).unwrap());
    let mut write = async |numbers: Vec<usize>, value: Option<&'static str>| {
        for numbers in numbers.chunks(1_000) {
            let mut command = redis::cmd(if value.is_some() { "MSET" } else { "DEL" });
            for key in numbers.iter().map(|n| format!("{{{}}}{n}", tags[n % 2])) {
                command.arg(&key).arg(value);
                model.insert(key, value);
            }
            command.exec_async(&mut redis).await.unwrap();
        }
    };
    let some = |first| Vec::from_iter((first..26_000).step_by(101));
    write(Vec::from_iter(0..24_000), Some("first")).await;
    for (worker, first) in [("w1", 0), ("w2", 2)] {
        cluster.wait_until_whole().await;
        cluster.node("kill", worker).await;
        write(some(first), Some("missed")).await;
        write(some(first + 1), None).await;
        cluster.node("start", worker).await;
    }
    write(some(4), Some("logged")).await;
    write(some(5), None).await;

    let file = format!("{}/a.jsonl", dir.path().display());
    json(&cluster, &["export", &file]).await;
    let mut exported = Vec::from_iter(std::fs::read_to_string(file).unwrap().lines().map(entry));
    exported.sort();
    let expected =
        Vec::from_iter(model.into_iter().filter_map(|(key, value)| Some((key, value?.to_owned()))));
    assert!(exported == expected, "{} keys were exported, of {}", exported.len(), expected.len());
}

#[tokio::test]
async fn doctor_and_top_show_a_running_cluster() {
    let cluster = shared().await;
    let frame = json(&cluster, &["top", "--count=1", "--interval=10ms"]).await;
    assert_eq!(frame["status"]["ready"], true);
    assert!(frame["commands"][0]["per_second"].as_f64().unwrap() > 0.0, "{frame}");

    // Its exit code depends on this machine's disk.
    let output = tercet(&["doctor", &format!("--data-dir={}", cluster.data_dir().display())]).await;
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text.matches("commits durably").count(), 4, "{text}");
    assert!(text.contains("clock agrees") && !text.contains('\x1b'), "{text}");

    let status = String::from_utf8(cluster.tercet(&["status"]).await.stdout).unwrap();
    // A command is never wrapped, so that it can be copied.
    assert!(
        status.lines().all(|line| line.chars().count() <= 100 || line.contains("--data-dir")),
        "{status}"
    );
    for output in [&*text, &status] {
        assert!(output.contains("costs all access: no standby is ready"), "{output}");
    }
}

#[tokio::test]
async fn a_value_that_was_saved_from_rest_is_imported() {
    let (cluster, dir) = (shared().await, directory());
    let (rest, path) = (cluster.rest(), "/v1/kv/saved:%ff");
    let put =
        rest.request(reqwest::Method::PUT, &format!("{path}?ttl=3600")).header("content-type", "image/png");
    assert_eq!(put.body(&b"\x89PNG"[..]).send().await.unwrap().status(), 201);
    let get = async || {
        let request = rest.request(reqwest::Method::GET, path).header("accept", "application/json");
        request.send().await.unwrap().text().await.unwrap()
    };
    let (saved, file) = (get().await, dir.path().join("saved.json"));
    std::fs::write(&file, &saved).unwrap();
    assert_eq!(rest.delete(path).await.status, 204);
    assert_eq!(json(&cluster, &["import", file.to_str().unwrap(), "--merge"]).await["keys"], 1);
    assert_eq!(get().await, saved);
    assert_eq!(rest.delete(path).await.status, 204);
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn up_reads_its_file_and_the_doctor_corrects_a_database() {
    let dir = directory();
    let file = dir.path().join("tercet.toml");
    std::fs::write(&file, "workers = 3\ndatabases = 2\nmemory-bytes = '1536MiB'").unwrap();
    let config = format!("--config={}", file.display());
    let cluster = Cluster::start_with_env(&[&config], &[]).await;
    assert_eq!(cluster.status().await.unwrap().workers.len(), 3);
    assert!(cluster.client().await.command("SELECT 2").await.expect_error().contains("out of range"));

    let log = std::fs::read_to_string(cluster.part("frontend").await.log).unwrap();
    // The frontend gets half of the memory, and each worker and its database share a sixth.
    assert!(log.contains("768.00 MiB of memory: owner-cache-bytes is 64.00 MiB"), "{log}");
    let buffers = cluster.sql("w1").await.query_one("SHOW shared_buffers", &[]).await.unwrap();
    assert_eq!(buffers.get::<_, &str>(0), "64MB");
    // A second start with the same ports is told of this cluster, and not of "another program".
    let second = cluster.tercet(&["up", &format!("--resp={}", cluster.resp()), "--rest=127.0.0.1:0"]).await;
    assert!(String::from_utf8_lossy(&second.stderr).contains("another `tercet up` runs"), "{second:?}");
    Box::pin(the_doctors_statements_correct_a_database(&cluster)).await;
    cluster.stop().await;
}

async fn the_doctors_statements_correct_a_database(cluster: &Cluster) {
    let doctor = async || String::from_utf8(cluster.tercet(&["doctor"]).await.stdout).ok();
    // A worker that opens its database again ends the other sessions.
    let execute = async |statement: &str| {
        eventually(statement, async || cluster.sql("w1").await.batch_execute(statement).await.ok()).await;
    };
    for (name, wrong) in [("autovacuum", "off"), ("track_counts", "off"), ("max_connections", "16")] {
        let apply = async |statement: &str| {
            execute(statement).await;
            if name == "max_connections" {
                cluster.node("stop", "w1-db").await;
                cluster.node("start", "w1-db").await;
            } else {
                execute("SELECT pg_reload_conf()").await;
            }
        };
        let start = format!("ALTER SYSTEM SET {name} = ");
        apply(&format!("{start}{wrong}")).await;
        let advised = eventually("the doctor prints a statement", async || {
            let text = doctor().await?;
            Some(text[text.find(&start)?..].split_once(',')?.0.to_owned())
        })
        .await;
        apply(&advised).await;
        eventually("the doctor accepts the setting", async || {
            doctor()
                .await
                .filter(|text| text.matches("commits durably").count() == 3 && !text.contains(&start))
        })
        .await;
    }
    cluster.wait_until_whole().await;
    let mut client = cluster.client().await;
    eventually("writes go on", async || (client.command("SET k v").await == Reply::ok()).then_some(())).await;
}

#[tokio::test]
async fn doctor_names_what_would_stop_a_start() {
    let (dir, listener) = (directory(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let (dir, taken) = (dir.path().display(), listener.local_addr().unwrap());
    for (args, expected) in [
        (format!("up --data-dir={dir} --resp={taken} --rest=127.0.0.1:0"), "is taken by another program"),
        (format!("up --data-dir={dir} --resp={taken} --rest={taken}"), "need a port each"),
        (
            format!("up --data-dir={dir} --resp=127.0.0.1:0 --rest=127.0.0.1:0 --password-file={dir}/none"),
            "password",
        ),
        ("frontend --workers=w1".to_owned(), "workers"),
        (
            format!(
                "worker --id=w1 --postgres=host={dir} --frontends={taken} --listen={taken} --metrics-listen=off"
            ),
            "start PostgreSQL",
        ),
    ] {
        let output = tercet(&Vec::from_iter(["doctor", "--json"].into_iter().chain(args.split(' ')))).await;
        let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        let is_it = |finding: &Value| finding["level"] == "problem" && finding.to_string().contains(expected);
        assert!(findings.iter().any(is_it) && output.status.code() == Some(1), "{args}: {output:?}");
    }
}

#[tokio::test]
async fn man_pages_and_completions_cover_the_commands() {
    let dir = directory();
    assert!(tercet(&["man", dir.path().to_str().unwrap()]).await.status.success());
    for (page, word) in
        [("tercet.1", "backup"), ("tercet-restore.1", "merge"), ("tercet-node-kill.1", "SIGKILL")]
    {
        assert!(std::fs::read_to_string(dir.path().join(page)).unwrap().contains(word), "{page}");
    }
    for shell in ["bash", "zsh", "fish"] {
        assert!(String::from_utf8_lossy(&tercet(&["completions", shell]).await.stdout).contains("follow"));
    }
}
