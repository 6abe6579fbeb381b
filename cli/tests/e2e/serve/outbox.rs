//! Commands from SQL transactions: see docs/protocol/outbox.md.

use tercet_harness::tools::skip_without;
use tokio_postgres::error::SqlState;

use super::*;

/// An application's database with an outbox, which the ordinary role [`ROLE`] owns.
struct Shop {
    server: TestPostgres,
    database: String,
    owner: tokio_postgres::Client,
}

async fn connect(database: &str) -> tokio_postgres::Client {
    sql::connect(&database.parse().expect("a connection string")).await.expect("the server runs")
}

async fn run(session: &tokio_postgres::Client, statements: &str) {
    in_time(statements, session.batch_execute(statements)).await.expect(statements);
}

async fn serve_outbox(database: &str, args: &[&str]) -> Serve {
    let mut serve = Serve::spawn(database, args);
    serve.until("ready").await;
    serve
}

async fn migrate(owner: &tokio_postgres::Client) {
    run(owner, &String::from_utf8(tercet(&["outbox-sql"]).await.stdout).expect("text")).await;
}

async fn drained(owner: &tokio_postgres::Client) {
    let rows =
        async || owner.execute("SELECT FROM tercet_outbox.pending", &[]).await.expect("the table exists");
    eventually("the outbox is empty", async || (rows().await == 0).then_some(())).await;
}

impl Shop {
    async fn open() -> Self {
        let server = TestPostgres::start(&["max_prepared_transactions=2"]);
        let database = server.create_database();
        let shop = Self { owner: connect(&database).await, server, database };
        shop.migrate().await;
        shop
    }

    async fn migrate(&self) {
        migrate(&self.owner).await;
    }

    /// Makes a role without any right, and returns its connection string.
    async fn role(&self, name: &str) -> String {
        execute(&self.server, &format!("CREATE ROLE {name} LOGIN")).await;
        self.database.replace(&format!("user={ROLE}"), &format!("user={name}"))
    }

    async fn text(&self, query: &str) -> String {
        self.owner.query_one(&format!("SELECT concat(({query}))"), &[]).await.expect(query).get(0)
    }

    async fn drained(&self) {
        drained(&self.owner).await;
    }

    /// Returns the first word of each failed command's reply.
    async fn failures(&self) -> String {
        self.drained().await;
        self.text("SELECT string_agg(split_part(reply, ' ', 1), ' ' ORDER BY id) FROM tercet_outbox.failed")
            .await
    }
}

fn push(item: &str) -> String {
    format!("SELECT tercet_outbox.send('RPUSH', 'q', '{item}')")
}

/// Makes an outbox and serves it, until a command has run whose row cannot be deleted. Also returns the owner's session.
pub(super) async fn serve_with_a_row_left(database: &str) -> (Serve, tokio_postgres::Client) {
    let owner = connect(database).await;
    migrate(&owner).await;
    run(&owner, &format!("REVOKE DELETE ON tercet_outbox.pending FROM {ROLE}; {}", push("ran"))).await;
    let serve = serve_outbox(database, &["--outbox=yes"]).await;
    eventually("the command runs", async || (serve.ask("LLEN q").await == "1").then_some(())).await;
    (serve, owner)
}

/// Checks the successor at `resp` of the process that [`serve_with_a_row_left`] has started.
pub(super) async fn check_that_the_row_has_run_once(owner: &tokio_postgres::Client, resp: SocketAddr) {
    run(owner, &format!("GRANT DELETE ON tercet_outbox.pending TO {ROLE}; {}", push("new"))).await;
    drained(owner).await;
    assert_eq!(flatten(&Client::connect(resp).await.command("LPOP q 9").await), ["ran", "new"]);
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn commands_run_after_their_commit_and_failed_ones_can_be_sent_again() {
    let shop = Shop::open().await;
    let (owner, other) = (&shop.owner, &connect(&shop.database).await);
    run(owner, &push("waiting")).await;
    shop.migrate().await;
    let serve = serve_outbox(&shop.database, &["--outbox=yes"]).await;
    let mut consumer = Client::connect(serve.resp).await;
    assert_eq!(flatten(&consumer.command("BLPOP q 0").await), ["q", "waiting"]);

    let never = push("never");
    run(owner, &format!("BEGIN; {never}; ROLLBACK")).await;
    run(
        owner,
        &format!("BEGIN; {}; SAVEPOINT s; {never}; ROLLBACK TO s; {}; COMMIT", push("a"), push("é\\x")),
    )
    .await;
    run(other, &format!("BEGIN; {}; PREPARE TRANSACTION 'p'; BEGIN; {}", push("prepared"), push("slow")))
        .await;
    run(owner, &push("quick")).await;
    shop.drained().await;
    run(other, "COMMIT").await;
    run(owner, &push("b")).await;
    shop.drained().await;
    run(owner, "COMMIT PREPARED 'p'").await;
    run(owner, &push("c")).await;
    shop.drained().await;
    assert_eq!(serve.ask("LRANGE q 0 -1").await, "a é\\x quick slow b prepared c");

    let resp =
        [&["MULTI"][..], &["SET", "user:7", "\r\n"], &["SELECT", "2"], &["INCR", "n"], &["EXEC"]].map(encode);
    owner.execute("SELECT tercet_outbox.send_resp($1)", &[&resp.concat()]).await.unwrap();
    let binary: [&[u8]; 3] = [b"SET", b"binary", b"\0\xff"];
    owner.execute("SELECT tercet_outbox.send_to(2, VARIADIC $1::bytea[])", &[&&binary[..]]).await.unwrap();
    shop.drained().await;
    assert_eq!(serve.ask("GET user:7").await, "\r\n");
    consumer.command("SELECT 2").await;
    assert_eq!(
        consumer.command("MGET n binary").await,
        Reply::Array(vec![Reply::bulk("1"), Reply::bulk(b"\0\xff")])
    );

    run(
        owner,
        "CREATE TABLE users AS SELECT generate_series(1, 3000) AS id; \
         CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             PERFORM tercet_outbox.send('DEL', 'user:' || OLD.id); RETURN NULL; END $$; \
         CREATE TRIGGER forget AFTER UPDATE ON users FOR EACH ROW EXECUTE FUNCTION forget(); \
         UPDATE users SET id = id",
    )
    .await;
    shop.drained().await;
    assert_eq!(serve.ask("EXISTS user:7").await, "0");

    run(owner, "SELECT tercet_outbox.send('INCR', 'visits'), tercet_outbox.send('INCR', 'q')").await;
    assert_eq!(shop.failures().await, "WRONGTYPE");
    let is_told = async || serve.conditions().await.iter().any(|name| name == "OutboxFailures");
    eventually("the failure is reported", async || is_told().await.then_some(())).await;
    assert_eq!(Rest::new(serve.rest).counter("tercet_outbox_failed_commands").await, 1);
    serve.ask("DEL q").await;
    assert_eq!(shop.text("SELECT tercet_outbox.resend()").await, "1");
    assert_eq!([shop.failures().await, serve.ask("MGET visits q").await], ["", "1 1"]);

    // A full store lets the deletion pass, and holds the rest back.
    serve.ask("CONFIG SET maxmemory 1").await;
    eventually("the store is full", async || {
        serve.ask("SET filler 1").await.starts_with("-OOM").then_some(())
    })
    .await;
    run(owner, "SELECT tercet_outbox.send('DEL', 'q')").await;
    run(owner, "SELECT tercet_outbox.send('EVAL', 'return redis.call(\"RPUSH\", KEYS[1], 1)', '1', 'q')")
        .await;
    run(owner, &push("2")).await;
    eventually("the key is deleted", async || (serve.ask("EXISTS q").await == "0").then_some(())).await;
    serve.ask("CONFIG SET maxmemory 0").await;
    assert_eq!([shop.failures().await, serve.ask("LRANGE q 0 -1").await], ["", "1 2"]);
    eventually("the condition ends", async || (!is_told().await).then_some(())).await;
    serve.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn wrong_calls_fail_in_their_transaction_and_a_sender_can_only_send() {
    let shop = Shop::open().await;
    let (sender, relay) = (connect(&shop.role("sender").await).await, shop.role("relay").await);
    let refusal =
        async |statement: &str| sender.batch_execute(statement).await.expect_err(statement).code().cloned();
    assert_eq!(refusal(&push("a")).await, Some(SqlState::INSUFFICIENT_PRIVILEGE));
    run(&shop.owner, "SELECT tercet_outbox.grant_send('sender'), tercet_outbox.grant_relay('relay')").await;
    shop.migrate().await;
    for statement in [
        "SELECT FROM tercet_outbox.pending",
        "SELECT FROM tercet_outbox.failed",
        "DELETE FROM tercet_outbox.pending",
        "DELETE FROM tercet_outbox.reader",
        "INSERT INTO tercet_outbox.pending (xid, bytes, db, words) VALUES (1, 1, 0, '{}')",
        "SELECT tercet_outbox.resend()",
        "SELECT tercet_outbox.grant_relay('sender')",
    ] {
        assert_eq!(refusal(statement).await, Some(SqlState::INSUFFICIENT_PRIVILEGE), "{statement}");
    }
    let refused = ["GET", "BLPOP", "SELECT", "CONFIG", "NONSENSE", "SET", "SET k"]
        .map(|name| format!("send('{name}', 'k')"));
    let malformed = [
        "",
        "DEL k\\r\\n",
        "*0\\r\\n",
        "*2\\r\\n$3\\r\\nDEL\\r\\n",
        "*2\\r\\n$3\\r\\nDEL\\r\\n$9\\r\\nk\\r\\n",
        "*2\\r\\n$-1\\r\\n",
    ];
    let malformed = malformed.map(|bytes| format!("send_resp(convert_to(E'{bytes}', 'UTF8'))"));
    let others = [
        "send('DEL', NULL)",
        "send('INCR', 'a', 'b')",
        "send_to(-1, 'DEL', 'k')",
        "send_resp(NULL)",
        "send(VARIADIC '{}'::text[])",
    ];
    for call in refused.into_iter().chain(malformed).chain(others.map(str::to_owned)) {
        let code = refusal(&format!("SELECT tercet_outbox.{call}")).await;
        assert_eq!(code, Some(SqlState::INVALID_PARAMETER_VALUE), "{call}");
    }
    let large = "SELECT tercet_outbox.send('SET', 'k', repeat('x', 12000000)) FROM generate_series(1, 3)";
    assert_eq!(refusal(large).await, Some(SqlState::PROGRAM_LIMIT_EXCEEDED));
    let large = r"SELECT tercet_outbox.send_resp(convert_to(E'*2\r\n$3\r\nDEL\r\n$9000000\r\n' || repeat('x', 9000000)
        || E'\r\n', 'UTF8')) FROM generate_series(1, 4)";
    assert_eq!(refusal(large).await, Some(SqlState::PROGRAM_LIMIT_EXCEEDED));

    // Functions that somebody has put into the sender's search path are not called.
    for signature in [
        "cardinality(bytea[])",
        "cardinality(text[])",
        "pg_column_size(text[])",
        "array_position(text[], text)",
    ] {
        let trap = "RETURNS integer LANGUAGE plpgsql AS $$ BEGIN RAISE 'called'; END $$";
        run(&shop.owner, &format!("CREATE FUNCTION public.{signature} {trap}")).await;
    }

    // A sender can get past those checks, but not past Tercet's.
    for row in [
        "999, 0, '{ACL,SETUSER,intruder}'",
        "999, 16393, '{DEL,q}'",
        "999, 0, '{RPUSH,q,NULL}'",
        "999, 0, '{{RPUSH,q},{a,b}}'",
        "999, 0, '{}'",
        "-5, 0, '{RPUSH,q,small}'",
        "2147483647, 0, '{RPUSH,q,large}'",
    ] {
        for column in ["words", "texts"] {
            run(&sender, &format!("INSERT INTO tercet_outbox.pending (bytes, db, {column}) VALUES ({row})"))
                .await;
        }
    }
    run(&sender, "SELECT tercet_outbox.send('EVAL', 'return {err = \"ODD \" .. string.char(255, 1)}', '0')")
        .await;
    run(&sender, "SELECT tercet_outbox.send('SET', 'secret', '1')").await;
    run(&sender, &push("a")).await;
    let outbox = format!("--outbox={relay}");
    let serve = serve_outbox(&shop.server.create_database(), &[&outbox, "--outbox-user=jobs"]).await;
    serve.ask("ACL SETUSER jobs on ~q +@all").await;
    assert_eq!(shop.failures().await, format!("{}ODD EXECABORT", "EXECABORT ".repeat(14)));
    assert_eq!([serve.ask("LRANGE q 0 -1").await, serve.ask("ACL USERS").await], ["a", "default jobs"]);
    serve.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_dump_of_keys_and_outbox_together_repeats_and_loses_nothing() {
    let shop = Shop::open().await;
    let (mut serve, _) = serve_with_a_row_left(&shop.database).await;
    serve.signal(Signal::SIGKILL);
    serve.exit().await;
    run(&shop.owner, &format!("GRANT DELETE ON tercet_outbox.pending TO {ROLE}; {}", push("waiting"))).await;

    let (server, dump) = (TestPostgres::start(&[]), tempfile::NamedTempFile::new().unwrap());
    let database = server.create_database();
    for (program, options) in [
        ("pg_dump", &["--format=custom", "--dbname", &shop.database, "--file"][..]),
        ("pg_restore", &["--exit-on-error", "--dbname", &database]),
    ] {
        let status =
            Command::new(postgres::programs().join(program)).args(options).arg(dump.path()).status().await;
        assert!(status.unwrap().success(), "{program}");
    }
    let restored = Shop { owner: connect(&database).await, server, database };
    // The new server may give out an id that the old rows have.
    let twin = "UPDATE tercet_outbox.pending SET xid = (SELECT min(xid) FROM tercet_outbox.pending) WHERE began_at = now()";
    run(&restored.owner, &format!("{}; {twin}", push("new"))).await;
    assert_eq!(Serve::spawn(&restored.database, &[]).exit().await, Some(2), "the outbox is left out");
    let serve = serve_outbox(&restored.database, &["--outbox=yes"]).await;
    assert_eq!([restored.failures().await, serve.ask("LRANGE q 0 -1").await], ["", "ran waiting new"]);
    serve.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn only_one_store_reads_an_outbox_until_it_is_handed_over() {
    async fn refusal(serve: &Serve) -> String {
        let code = async || {
            let status = status(serve.rest).await?;
            let refusal = status.conditions().iter().find(|it| it.name == "NotTheOriginal")?;
            Some(refusal.cause.split_once("--replace-original ")?.1[..16].to_owned())
        };
        eventually("the outbox is refused", code).await
    }
    let shop = Shop::open().await;
    let (keys, outbox) = (shop.server.create_database(), format!("--outbox={}", shop.database));
    run(&shop.owner, &push("a")).await;
    let production = serve_outbox(&keys, &[&outbox]).await;
    shop.drained().await;
    production.stop().await;

    // Neither a copy nor a new store gets it, even while its owner is away and a test cleaner empties it.
    let copy = serve_outbox(&shop.server.copy_database(&keys), &[&outbox]).await;
    let neighbour = serve_outbox(&shop.database, &["--outbox=yes", "--schema=other"]).await;
    run(&shop.owner, &push("gone")).await;
    let (_, code) = (refusal(&copy).await, refusal(&neighbour).await);
    run(&shop.owner, "TRUNCATE tercet_outbox.pending, tercet_outbox.reader RESTART IDENTITY").await;
    run(&shop.owner, &push("b")).await;
    let production = serve_outbox(&keys, &[&outbox]).await;
    shop.drained().await;
    assert_eq!([production.ask("LRANGE q 0 -1").await, copy.ask("LRANGE q 0 -1").await], ["a b", "a"]);
    copy.stop().await;
    neighbour.stop().await;

    let heir =
        serve_outbox(&shop.database, &["--outbox=yes", "--schema=other", "--replace-original", &code]).await;
    refusal(&production).await;
    run(&shop.owner, &push("c")).await;
    shop.drained().await;
    assert_eq!(heir.ask("LRANGE q 0 -1").await, "c");
    heir.stop().await;

    // The outbox stays with that schema when its store begins afresh.
    run(&shop.owner, &format!("DROP SCHEMA other CASCADE; {}", push("d"))).await;
    let afresh = serve_outbox(&shop.database, &["--outbox=yes", "--schema=other"]).await;
    shop.drained().await;
    assert_eq!([afresh.ask("LRANGE q 0 -1").await, production.ask("LRANGE q 0 -1").await], ["d", "a b"]);
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_planned_switch_of_sites_hands_the_outbox_over_and_runs_nothing_twice() {
    let shop = Shop::open().await;
    let outbox = format!("--outbox={}", shop.database);
    let first = serve_outbox(&shop.server.create_database(), &[&outbox]).await;
    run(&shop.owner, "SELECT tercet_outbox.send('DEL', 'n')").await;
    shop.drained().await;
    let second = serve_outbox(&shop.server.create_database(), &[&outbox]).await;
    let at = |serve: &Serve| format!("--resp={}", serve.resp);
    let mut importer =
        Command::from(command(&["import", &format!("redis://{}", first.resp), "--follow", &at(&second)]));
    let _importer = importer.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    first.ask("SET n 0").await;
    eventually("the site follows", async || (second.ask("GET n").await == "0").then_some(())).await;

    let (switched, mut sent) = (CancellationToken::new(), 0);
    let load = async {
        while !switched.is_cancelled() {
            run(&shop.owner, "SELECT tercet_outbox.send('INCR', 'n')").await;
            sent += 1;
        }
    };
    let switch = async {
        for (step, site) in [("demote", &first), ("promote", &second)] {
            let output = tercet(&[step, &at(site)]).await;
            assert!(output.status.success(), "{output:?}");
        }
        switched.cancel();
    };
    tokio::join!(load, switch);
    assert_eq!([shop.failures().await, second.ask("GET n").await], [String::new(), sent.to_string()]);
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn text_arrives_as_utf8_from_a_database_with_another_encoding() {
    let server = TestPostgres::start(&[]);
    execute(
        &server,
        &format!("CREATE DATABASE old TEMPLATE template0 ENCODING WIN1252 LOCALE 'C' OWNER {ROLE}"),
    )
    .await;
    let database = url(&[&server], "old");
    let shop = Shop { owner: connect(&database).await, server, database };
    shop.migrate().await;
    // No character has this byte.
    let invalid = r"ARRAY['RPUSH', 'q', E'\x81']";
    shop.owner.batch_execute(&format!("SELECT tercet_outbox.send(VARIADIC {invalid})")).await.unwrap_err();
    run(
        &shop.owner,
        &format!("INSERT INTO tercet_outbox.pending (bytes, db, texts) VALUES (999, 0, {invalid})"),
    )
    .await;
    run(&shop.owner, &push("é")).await;
    let serve = serve_outbox(&shop.server.create_database(), &[&format!("--outbox={}", shop.database)]).await;
    assert_eq!([shop.failures().await, serve.ask("LRANGE q 0 -1").await], ["EXECABORT", "é"]);
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_cluster_relays_through_a_pooler_and_its_receipts_survive_a_resharding() {
    if skip_without("pgbouncer") {
        return;
    }
    let shop = Shop::open().await;
    let dir = shop.server.private_dir();
    let (place, file) = (dir.path().display(), dir.path().join("pgbouncer.ini"));
    let settings = format!(
        "unix_socket_dir = {place}\nauth_type = any\npool_mode = transaction\nserver_round_robin = 1"
    );
    std::fs::write(&file, format!("[databases]\nshop = {}\n[pgbouncer]\n{settings}\n", shop.database))
        .unwrap();
    let mut pooler = std::process::Command::new("pgbouncer");
    shop.server.unprivileged(pooler.arg(&file).stderr(Stdio::null()));
    let _pooler = Command::from(pooler).kill_on_drop(true).spawn().unwrap();
    let pooled = format!("host={place} port=6432 user={ROLE} dbname=shop");
    let sender =
        eventually("PgBouncer starts", async || sql::connect(&pooled.parse().unwrap()).await.ok()).await;

    let keys = ["a", "b", "c", "d"];
    for key in keys {
        run(&sender, &format!("BEGIN; SELECT tercet_outbox.send('INCR', '{key}'); COMMIT")).await;
    }
    let across = "SELECT tercet_outbox.send('INCR', 'a'), tercet_outbox.send('INCR', 'b')";
    run(&sender, across).await;
    run(&sender, "CREATE TABLE lagging AS TABLE tercet_outbox.pending").await;
    let cluster = Cluster::start(&["--workers=3", "--frontends=2", &format!("--outbox={pooled}")]).await;
    shop.drained().await;
    cluster.reshard("2").await;

    // The rows come back, as after a failover to a replica that has not seen them deleted.
    run(&sender, "INSERT INTO tercet_outbox.pending OVERRIDING SYSTEM VALUE TABLE lagging").await;
    run(&sender, across).await;
    for key in keys {
        run(&sender, &format!("SELECT tercet_outbox.send('INCRBY', '{key}', '10')")).await;
    }
    // This makes a new index, as a restore does, and so leads to a full poll at once.
    run(&sender, "REINDEX TABLE tercet_outbox.pending").await;
    assert_eq!(shop.failures().await, "EXECABORT EXECABORT");

    // Transactions that are sent again together stay apart, so one that fails again takes no other with it.
    for key in ["c", "d"] {
        run(&sender, &format!("SELECT tercet_outbox.send_to(1, 'INCR', '{key}')")).await;
    }
    assert_eq!(shop.failures().await, ["EXECABORT"; 4].join(" "));
    run(&sender, "UPDATE tercet_outbox.failed SET db = 0; SELECT tercet_outbox.resend()").await;
    assert_eq!(shop.failures().await, "EXECABORT EXECABORT");
    let mut client = cluster.client().await;
    for key in keys {
        assert_eq!(client.routed(&format!("GET {key}")).await, Reply::bulk("12"), "{key}");
    }
}
