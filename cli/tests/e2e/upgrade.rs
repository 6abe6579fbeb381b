//! Opens the clusters that releases left after a crash. `testing/upgrade/crashed/make` made
//! the dumps, and shows what was written.

use std::collections::BTreeSet;
use std::fs::File;

use flate2::read::GzDecoder;
use tercet_common::Database;
use tercet_harness::ports::free_port;
use tercet_harness::postgres::TestPostgres;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::support::cluster::{command, sql};
use crate::support::resp::{Client, Reply};
use crate::support::{eventually, tercet};

const DUMPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../testing/upgrade/crashed");
/// Words to search for in the dumps: one from each write that only the transaction log held at the crash.
const LOGGED: [&str; 7] = [
    "logged-field",
    "logged-item",
    "logged-large",
    "logged-small",
    "logged-script",
    "logged-receipt",
    "logged-root",
];

fn start(line: &str, env: &[(&str, &str)]) -> Child {
    let mut role = Command::from(command(&line.split(' ').collect::<Vec<_>>()));
    role.arg("--log=error").envs(env.iter().copied()).kill_on_drop(true).spawn().expect("tercet can be run")
}

/// The stored databases in which a value has this word, or a key is named so.
async fn databases_with(client: &tokio_postgres::Client, word: &str) -> BTreeSet<Database> {
    let query = "SELECT database::smallint FROM tercet.entry WHERE key = $1 OR position($1 IN value) > 0";
    client
        .query(query, &[&word.as_bytes()])
        .await
        .expect("a valid query")
        .iter()
        .map(|row| Database::new(row.get::<_, i16>(0).cast_unsigned()).expect("a database"))
        .collect()
}

/// The processes of a cluster, which end with this.
type Parts = Vec<Child>;

/// Starts a cluster over the dumps. Also returns the databases that had each word before the frontend started.
async fn open(format: &str, words: &[&str]) -> (Parts, Client, Vec<BTreeSet<Database>>) {
    let [resp, rest, grpc] = [(); 3].map(|()| free_port().expect("a free port"));
    let (mut parts, mut cluster_id) = (Vec::new(), String::new());
    let mut found = vec![BTreeSet::new(); words.len()];
    for id in ["w1", "w2", "w3"] {
        let (database, metrics) =
            (TestPostgres::shared().create_database(), free_port().expect("a free port"));
        let dump = GzDecoder::new(File::open(format!("{DUMPS}/{format}/{id}.sql.gz")).expect("a sound dump"));
        let client = sql(&database).await;
        client
            .batch_execute(&std::io::read_to_string(dump).expect("a sound dump"))
            .await
            .expect("a sound dump");
        cluster_id = client
            .query_one("SELECT cluster_id FROM tercet.identity", &[])
            .await
            .expect("a sound dump")
            .get(0);
        parts.push(start(
            &format!("worker --id={id} --listen=127.0.0.1:0 --frontends={grpc} --metrics-listen={metrics}"),
            &[("TERCET_CLUSTER_ID", &cluster_id), ("TERCET_POSTGRES", &database)],
        ));

        // A ready worker has applied its own redo log, so its table has all its rows.
        let url = format!("http://{metrics}/readyz");
        eventually(id, async || tercet(&["healthcheck", &url]).await.status.success().then_some(())).await;
        let client = sql(&database).await;
        for (word, databases) in words.iter().zip(&mut found) {
            databases.extend(databases_with(&client, word).await);
        }
    }
    parts.push(start(
        &format!("frontend --workers=w1,w2,w3 --resp={resp} --rest={rest} --listen={grpc}"),
        &[("TERCET_CLUSTER_ID", &cluster_id)],
    ));
    eventually("the frontend listens", async || TcpStream::connect(resp).await.ok()).await;
    let client = eventually("the frontend serves", async || {
        // The gateways that first find the kept settings may be replaced, but they are never ready.
        let is_ready = tercet(&["healthcheck", &format!("http://{rest}/readyz")]).await.status.success();
        let mut client = Client::connect(resp).await;
        let reply = client.command("GET absent").await;
        (is_ready && (!matches!(reply, Reply::Error(_)) || reply.to_string().contains("NOAUTH")))
            .then_some(client)
    })
    .await;

    (parts, client, found)
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_6_opens_with_the_log_of_every_shard() {
    let (_parts, mut client, found) = open("format_6", &["logged-item"]).await;
    assert_eq!(found, [[Database::TRANSACTIONS].into()]);
    for key in ["a", "b", "c"] {
        let items = ["stored", "logged-item"].map(Reply::bulk);
        assert_eq!(client.command(&format!("LRANGE {key} 0 -1")).await, Reply::Array(items.into()));
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_4_opens_with_every_write_in_its_log() {
    opens_with_every_write_in_its_log("format_4").await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_7_opens_with_every_write_in_its_log() {
    opens_with_every_write_in_its_log("format_7").await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_9_opens_with_every_write_in_its_log() {
    opens_with_every_write_in_its_log("format_9").await;
}

async fn info(client: &mut Client, section: &str, name: &str) -> String {
    let text = client.command(&format!("INFO {section}")).await.expect_text();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect(name).to_owned()
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn crashed_sites_of_format_12_continue_without_a_copy() {
    Box::pin(sites_continue_without_a_copy("format_12", &[])).await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn crashed_sites_of_format_13_continue_and_keep_their_protections() {
    let (_parts, mut source) = Box::pin(sites_continue_without_a_copy("format_13", &[])).await;
    assert_eq!(info(&mut source, "memory", "maxmemory").await, "1073741824");
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_18_opens_with_its_blessings_and_expiring_members() {
    let (_parts, mut client, found) = open("format_18", &["logged-receipt"]).await;
    assert_eq!(found, [[Database::TRANSACTIONS].into()]);
    let times = client.command("SPEXPIRETIME large MEMBERS 3 1 2 3").await;
    assert_eq!(times.to_string(), "[4102444800123, 4102444800456, -1]");
    for (key, is_blessed) in [("large", true), ("stored", true), ("logged", true), ("plain", false)] {
        assert_eq!(client.command(&format!("SET {key} 2")).await, Reply::ok());
        let flags = Vec::from_iter(is_blessed.then(|| Reply::bulk("NO-EVICT")));
        assert_eq!(client.command(&format!("BLESS GET {key}")).await, Reply::Array(flags), "{key}");
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_17_opens_as_a_copy_of_its_original() {
    let (_parts, mut client, _) = open("format_17", &[]).await;
    assert_eq!(client.command("AUTH second").await, Reply::ok());
    assert_eq!(client.command("GET kept").await, Reply::bulk("logged"));
    assert_eq!(info(&mut client, "memory", "maxmemory").await, "2147483648");
    // Data without a recorded home would count as the original, and keep its identity.
    let Reply::Bulk(original) = client.command("GET identity").await else { panic!("the key is lost") };
    let own = info(&mut client, "replication", "tercet_identity").await;
    assert!(own.len() == original.len() && own.as_bytes() != original, "{own}");
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_16_opens_with_its_kept_settings() {
    let (_parts, mut client, _) = open("format_16", &[]).await;
    assert!(client.command("GET kept").await.expect_error().starts_with("NOAUTH"));
    for line in ["AUTH second", "SELECT 31"] {
        assert_eq!(client.command(line).await, Reply::ok());
    }
    assert_eq!(client.command("GET kept").await, Reply::bulk("logged"));
    assert_eq!(info(&mut client, "memory", "maxmemory").await, "2147483648");
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn crashed_sites_of_format_14_continue_through_a_thin_frame() {
    Box::pin(sites_continue_without_a_copy("format_14", &["thin frame"])).await;
}

/// Opens a source and its second site, and lets the site catch up. Returns the source, whose spool must have had the
/// words `spooled`.
async fn sites_continue_without_a_copy(format: &str, spooled: &[&str]) -> (Parts, Client) {
    let (source_parts, mut source, found) = Box::pin(open(format, spooled)).await;
    assert!(found.iter().all(|databases| databases.contains(&Database::TRANSACTIONS)), "{found:?}");
    let (_site_parts, mut site, _) = Box::pin(open(&format!("{format}_site"), &[])).await;
    assert_eq!(site.command("LRANGE list 0 -1").await, Reply::Array(vec![Reply::bulk("copied")]));
    let from = format!("redis://127.0.0.1:{}", info(&mut source, "server", "tcp_port").await);
    let to = format!("127.0.0.1:{}", info(&mut site, "server", "tcp_port").await);
    let mut import = Command::from(command(&["import", &from, "--follow", "--resp", &to]));
    let _importer = import.kill_on_drop(true).spawn().expect("tercet can be run");
    let all = Reply::Array(["copied", "spooled", "logged"].map(Reply::bulk).into());
    let has_all = async || (site.command("LRANGE list 0 -1").await == all).then_some(());
    eventually("the site has the source's last writes", has_all).await;
    assert!(site.command("GET noise").await == source.command("GET noise").await);
    assert_eq!(info(&mut source, "stats", "sync_full").await, "0");
    (source_parts, source)
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_10_opens_with_its_bloom_filters() {
    let (_parts, mut client, found) = open("format_10", &["logged-receipt"]).await;
    assert_eq!(found, [[Database::TRANSACTIONS].into()]);
    for (key, items) in [("large", 302), ("small", 2)] {
        let answers = client.command(&format!("BF.MEXISTS {key} stored logged absent")).await;
        assert_eq!(answers.to_string(), "[1, 1, 0]");
        assert_eq!(client.command(&format!("BF.CARD {key}")).await, Reply::Integer(items));
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_8_opens_with_its_search_index() {
    let (_parts, mut client, found) = open("format_8", &["logged-title"]).await;
    assert_eq!(found, [[Database::TRANSACTIONS].into()]);
    let books = client.command("FT.SEARCH shelf title NOCONTENT SORTBY year").await;
    assert_eq!(books, Reply::Array(vec![Reply::Integer(2), Reply::bulk("book:2"), Reply::bulk("book:1")]));
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_crashed_cluster_of_format_15_opens_with_the_value_of_a_holder() {
    let (_parts, mut client, found) = open("format_15", &["logged-receipt", "9999,10000"]).await;
    assert_eq!(found, [[Database::TRANSACTIONS].into(), [].into()]);
    for (key, first) in [("stored", 1), ("logged", 2)] {
        let value = Vec::from_iter((first..=10_000).map(|n| n.to_string())).join(",");
        assert!(client.command(&format!("GET {key}")).await.expect_text() == value, "{key}");
    }
}

async fn opens_with_every_write_in_its_log(format: &str) {
    let items: Vec<String> = (1..=1000).map(|n| format!("{n:040}")).collect();
    let (_parts, mut client, mut logged) = open(format, &[&LOGGED[..], &[&items[499]]].concat()).await;
    assert_eq!(logged.pop(), Some([Database::PAGES].into()));
    for (word, databases) in LOGGED.into_iter().zip(logged) {
        // A script's text is stored, and so is the name of the key that a page belongs to.
        let other = match word {
            "logged-script" => Some(Database::SCRIPTS),
            "logged-root" => Some(Database::PAGES),
            _ => None,
        };
        assert_eq!(databases, other.into_iter().chain([Database::TRANSACTIONS]).collect(), "{word}");
    }

    let list = |items: &[String]| Reply::Array(items.iter().map(Reply::bulk).collect());
    let and = |items: &[String], last: &str| [items, &[last.to_owned()]].concat();
    let every_other = |first| items.iter().skip(first).step_by(2).cloned().collect::<Vec<_>>();
    for (line, expected) in [
        ("MGET from to gone", Reply::Array(vec![Reply::bulk("70"), Reply::bulk("30"), Reply::Null])),
        ("GET receipt", Reply::bulk("logged-receipt")),
        ("PEXPIRETIME receipt", Reply::Integer(4_102_444_800_000)),
        ("HLEN hash", Reply::Integer(501)),
        (
            &format!("HMGET hash {} field", every_other(0).join(" ")),
            list(&and(&every_other(1), "logged-field")),
        ),
        ("LRANGE list 0 -1", list(&and(&items[1..], "logged-item"))),
        ("LRANGE logged-root 0 -1", list(&items)),
        ("JSON.GET large", Reply::bulk(serde_json::json!(and(&items, "logged-large")).to_string())),
        ("JSON.GET small", Reply::bulk(r#"{"tags":["stored","logged-small"]}"#)),
        ("RPUSH list new", Reply::Integer(1001)),
        ("DBSIZE", Reply::Integer(8)),
        ("SELECT 3", Reply::ok()),
        ("GET other", Reply::bulk("logged-script")),
    ] {
        assert_eq!(client.command(line).await, expected, "{line:.40}");
    }
}
