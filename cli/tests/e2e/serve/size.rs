//! The one limit on the size of the data, at the smallest `database-bytes-max`.

use super::*;

const LIMIT: u64 = 64 << 20;
const SCHEMA_BYTES: &str = "SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class \
     WHERE relnamespace = 'tercet'::regnamespace AND relkind = 'r'";

/// A process with the limit, and a session of the application in its database.
async fn start(server: &TestPostgres) -> (Serve, tokio_postgres::Client) {
    let database = Database::create(server).await;
    let mut serve = Serve::spawn(&database.url, &[&format!("--database-bytes-max={LIMIT}")]);
    serve.until("ready").await;
    let mut login = tokio_postgres::Config::new();
    login.host_path(server.socket_dir()).user(ROLE).dbname(&database.name);
    (serve, sql::connect(&login).await.expect("the database takes logins"))
}

/// Stores a value of this length that PostgreSQL cannot compress, and returns the error if there is one.
async fn set(client: &mut Client, key: String, len: usize) -> Result<(), String> {
    let mut value = vec![0; len];
    rand::fill(&mut value[..]);
    match client.call(&[b"SET".as_slice(), key.as_bytes(), &value]).await {
        Reply::Error(error) => Err(error),
        _ => Ok(()),
    }
}

async fn assert_within_limit(application: &tokio_postgres::Client) {
    let bytes: i64 = application.query_one(SCHEMA_BYTES, &[]).await.expect("the size").get(0);
    assert!(bytes.cast_unsigned() <= LIMIT, "{bytes}");
}

#[tokio::test]
#[ignore = "long: turns a cache over"]
async fn long_a_cache_whose_maxmemory_does_not_fit_takes_every_write_and_shows_one_limit() {
    let server = TestPostgres::start(&[]);
    let (serve, application) = start(&server).await;
    assert_eq!(serve.ask("CONFIG SET maxmemory 60mb maxmemory-policy allkeys-lru").await, "OK");
    let mut client = Client::connect(serve.resp).await;
    // The values have a mean of 55 kB, so together they are twice as large as the limit.
    for nth in 0..2_400 {
        assert_eq!(
            set(&mut client, format!("page:{nth}"), 10_000 + nth % 10 * 10_000).await,
            Ok(()),
            "{nth}"
        );
    }
    assert_within_limit(&application).await;
    let shown = eventually("INFO, the status and the metrics agree", async || {
        let limit = status(serve.rest).await?.size_limit?;
        let is_in_info = serve.ask("INFO memory").await.contains(&format!("maxmemory:{}", limit.bytes_max));
        let metric = Rest::new(serve.rest).counter("tercet_maxmemory_bytes").await;
        (is_in_info && metric == limit.bytes_max && limit.bytes <= limit.bytes_max).then_some(limit)
    })
    .await;
    assert_eq!(shown.set_by, "database-bytes-max");
    assert!(shown.bytes > LIMIT * 2 / 5, "too much was evicted: {shown:?}");
}

/// MSET is acknowledged once it is in the transaction log, where short keys take a third of their later room.
#[tokio::test]
#[ignore = "long: fills a database with short keys"]
async fn long_a_bulk_load_of_transactions_is_refused_in_time_for_its_logged_keys_to_fit() {
    let server = TestPostgres::start(&[]);
    let (serve, application) = start(&server).await;
    let load = async |writer: usize| {
        let (mut client, mut value) = (Client::connect(serve.resp).await, [0; 100]);
        rand::fill(&mut value);
        for batch in 0..1_000 {
            let keys = Vec::from_iter((0..250).map(|nth| format!("{writer}:{batch}:{nth}")));
            let pairs = keys.iter().flat_map(|key| [key.as_bytes(), &value]);
            let words = Vec::from_iter([b"MSET".as_slice()].into_iter().chain(pairs));
            if matches!(client.call(&words).await, Reply::Error(error) if error.starts_with("OOM")) {
                break;
            }
        }
    };
    tokio::join!(load(0), load(1), load(2), load(3));
    let keys: i64 = serve.ask("DBSIZE").await.parse().unwrap();
    eventually("all keys are in the table", async || {
        let stored = application.query_one("SELECT count(*) FROM tercet.entry WHERE database = 0", &[]).await;
        (stored.unwrap().get::<_, i64>(0) >= keys).then_some(())
    })
    .await;
    assert_within_limit(&application).await;
    assert!(keys > 100_000, "only {keys} keys were taken");
}

#[tokio::test]
#[ignore = "long: fills a database twice"]
async fn long_the_room_that_a_long_transaction_has_taken_returns_for_values_of_another_size() {
    let server = TestPostgres::start(&[]);
    let (serve, application) = start(&server).await;
    application.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT").await.unwrap();
    let (mut client, mut nth) = (Client::connect(serve.resp).await, 0);
    let refusal = loop {
        nth += 1;
        if let Err(refusal) = set(&mut client, format!("page:{}", nth % 20), 150_000).await {
            break refusal;
        }
    };
    assert!(refusal.starts_with("OOM") && refusal.contains("long transactions"), "{refusal}");
    application.batch_execute("COMMIT").await.unwrap();
    eventually("writes resume", async || (serve.ask("SET small 1").await == "OK").then_some(())).await;
    for nth in 0..LIMIT / 2 / 1_500_000 {
        assert_eq!(set(&mut client, format!("document:{nth}"), 1_500_000).await, Ok(()), "{nth}");
    }
    assert_within_limit(&application).await;
    assert_eq!(serve.ask("STRLEN page:0").await, "150000");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for the search for unused pages to rest twice"]
async fn long_the_search_for_unused_pages_rests_until_a_client_writes() {
    let (server, snapshots) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    let database = Database::create(&server).await;
    // The claim on the directory is renewed all the time, and the search seals each key that has pages.
    let snapshots = format!("--snapshot-dir={}", snapshots.path().display());
    let mut serve = Serve::spawn(&database.url, &[&snapshots, "--log=tercet_cluster::pages=debug"]);
    serve.until("ready").await;
    let fields = String::from_iter((0..5_000).map(|nth| format!(" field:{nth} {nth:050}")));
    assert_eq!(serve.ask(&format!("HSET large{fields}")).await, "5000");
    for rests in 1..=2 {
        let has_rested = async || (serve.log().matches("unused pages rests").count() >= rests).then_some(());
        within(Duration::from_mins(3), Duration::from_secs(1), || "the search rests", has_rested).await;
        assert_eq!(serve.ask("SET k v").await, "OK");
    }
}
