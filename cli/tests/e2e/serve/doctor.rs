//! `tercet doctor serve`, before the first start and beside a running process.

use serde_json::Value;

use super::*;

/// Runs the doctor, and returns its findings as lines such as `problem start: … → …`.
async fn doctor(url: &str, args: &[&str]) -> String {
    let mut command = Command::from(command(&[&["doctor", "--json", "serve", url], args].concat()));
    let output = in_time("the doctor", command.env_remove("TERCET_WRITERS").output()).await.expect("it runs");
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).expect("a list of findings");
    let line = |finding: &Value| {
        let [level, subject, text, advice] = ["level", "subject", "finding", "advice"]
            .map(|field| finding[field].as_str().unwrap_or_default());
        format!("{level} {subject}: {text} → {advice}\n")
    };
    let text = String::from_iter(findings.iter().map(line));
    assert_eq!(output.status.success(), !text.contains("\nproblem "), "{text}");
    assert!(!text.contains(DATABASE_PASSWORD), "{text}");
    text
}

/// Asserts that `text` has a line for each pair, which begins with its first part and contains the second.
#[track_caller]
fn assert_finds(text: &str, expected: &[(&str, &str)]) {
    for (start, part) in expected {
        assert!(text.lines().any(|it| it.starts_with(start) && it.contains(part)), "{start} {part}:\n{text}");
    }
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn the_doctor_names_what_would_stop_a_first_start_and_creates_nothing() {
    let server = TestPostgres::start(&[]);
    let Database { name, url } = Database::create(&server).await;
    let mut login = tokio_postgres::Config::new();
    login.host_path(server.socket_dir()).user("postgres").dbname(&name).application_name("report");
    let [admin, report] = [sql::connect(&login).await.unwrap(), sql::connect(&login).await.unwrap()];
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("--resp={}", listener.local_addr().unwrap());
    let text = doctor(&url, &[&taken, "--rest=127.0.0.1:0", "--memory-bytes=300MiB"]).await;
    assert_finds(
        &text,
        &[("ok start", "would serve"), ("problem port", "`resp`"), ("problem memory", ""), ("ok vacuum", "")],
    );
    assert_eq!(admin.execute("SELECT FROM pg_namespace WHERE nspname = 'tercet'", &[]).await.unwrap(), 0);

    report.batch_execute("BEGIN; SELECT pg_current_xact_id()").await.unwrap();
    for statement in [
        "DO $$ BEGIN FOR n IN 0..1000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$",
        "CREATE PUBLICATION everything FOR ALL TABLES",
        &format!("CREATE SCHEMA tercet; GRANT USAGE ON SCHEMA tercet TO {ROLE}"),
        &format!("ALTER DATABASE {name} CONNECTION LIMIT 7"),
    ] {
        admin.batch_execute(statement).await.unwrap();
    }
    assert_finds(
        &doctor(&url, &FREE_PORTS).await,
        &[
            ("problem start", "the publication everything"),
            ("problem start", "GRANT CREATE ON SCHEMA tercet"),
            ("problem connections", "CONNECTION LIMIT 10"),
            ("warning vacuum", "(report)"),
        ],
    );

    admin.batch_execute(&format!("ALTER ROLE {ROLE} NOLOGIN")).await.unwrap();
    assert_finds(&doctor(&url, &FREE_PORTS).await, &[("problem database", "`postgres-password-file`")]);
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn the_doctor_judges_a_store_beside_its_process_and_leaves_that_alone() {
    let server = TestPostgres::start(&[]);
    let Database { name, url } = Database::create(&server).await;
    let archive = tempfile::tempdir().unwrap();
    let archive = format!("--archive={}", archive.path().display());
    let mut serve = Serve::spawn(&url, &["--database-bytes-max=64MiB", &archive]);
    serve.until("ready").await;
    let mut client = Client::connect(serve.resp).await;
    assert_eq!(client.command("SETRANGE large 2000000 x").await, Reply::Integer(2_000_001));

    let ports = [format!("--resp={}", serve.resp), format!("--rest={}", serve.rest)];
    let look = async |args: &[&str]| doctor(&url, &[args, &[&ports[0], &ports[1]]].concat()).await;
    let text = look(&[&archive]).await;
    assert_finds(&text, &[("ok start", "stand by"), ("ok size", "of 64.00 MiB"), ("warning port", "in use")]);
    assert!(!text.contains("\nproblem "), "{text}");
    assert_finds(&look(&[]).await, &[("problem start", "--archive off")]);
    assert_finds(&look(&[&archive, "--cluster-id=staging"]).await, &[("problem start", "staging")]);
    eventually("the key has reached the table, and fills a lower limit", async || {
        look(&[&archive, "--maxmemory=1MiB"]).await.contains("problem size").then_some(())
    })
    .await;
    assert_eq!(client.command("SET small 1").await, Reply::ok());
    serve.stop().await;

    let mut login = tokio_postgres::Config::new();
    login.host_path(server.socket_dir()).user(ROLE).dbname(&name);
    sql::connect(&login).await.unwrap().batch_execute("TRUNCATE tercet.entry").await.unwrap();
    assert_finds(&doctor(&url, &FREE_PORTS).await, &[("problem start", "pg_restore")]);
}
