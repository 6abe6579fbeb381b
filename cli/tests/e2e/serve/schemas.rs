//! Several stores in one database, each in the schema that `--schema` names: see docs/serve.md.

use super::*;

async fn start(url: &str, schema: &str, state: &str) -> Serve {
    let mut serve = Serve::spawn(url, &["--schema", schema]);
    serve.until(state).await;
    serve
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_takeover_and_a_cleaner_of_one_store_leave_its_neighbour_alone() {
    let server = TestPostgres::start(&[]);
    let Database { url, name } = Database::create(&server).await;
    let prisma = format!("{url}&schema=staging");
    for args in [&[][..], &["--schema=staging"]] {
        let mut refused = Serve::spawn(&prisma, args);
        assert_ne!(refused.exit().await, Some(0));
        assert!(refused.log().contains("`--schema`"));
    }
    let (holder, neighbour) =
        tokio::join!(start(&url, "jobs", "ready"), start(&prisma, "staging_kv", "ready"));
    assert!((holder.log() + &holder.printed).contains("in the schema `jobs`"));
    let mut standby = start(&url, "jobs", "standby").await;
    let mut client = Client::connect(neighbour.resp).await;
    assert_eq!(flatten(&client.command("SET owner staging").await), ["OK"]);
    assert_eq!([standby.ask("EXISTS owner").await, standby.ask("SET owner jobs").await], ["0", "OK"]);
    let written = write(holder.resp, "k").await;

    holder.signal(Signal::SIGKILL);
    standby.until("ready").await;
    written.verify(standby.resp).await;
    assert_eq!(standby.ask("GET owner").await, "jobs");

    let mut login = tokio_postgres::Config::new();
    let cleaner = sql::connect(login.host_path(server.socket_dir()).user(ROLE).dbname(&name)).await.unwrap();
    // The cleaner may lose a deadlock with the worker.
    let run = async |statement: &str| {
        eventually(statement, async || cleaner.batch_execute(statement).await.ok()).await
    };
    run("TRUNCATE jobs.partition").await;
    let command = eventually("the way out is named", async || {
        standby.log().split('`').find(|part| part.starts_with("DROP SCHEMA")).map(str::to_owned)
    })
    .await;
    assert!(!command.contains("tercet") && standby.log().contains("--schema=jobs"), "{command}");
    run(&command).await;
    standby.until("ready").await;
    assert_eq!(standby.ask("DBSIZE").await, "0");

    // This connection would have been closed if the neighbour had lost its lock.
    assert_eq!(flatten(&client.command("KEYS *").await), ["owner"]);
    assert_eq!(flatten(&client.command("GET owner").await), ["staging"]);
    let default = cleaner.query("SELECT FROM pg_namespace WHERE nspname = 'tercet'", &[]).await.unwrap();
    assert!(default.is_empty());

    neighbour.stop().await;
    let recover = ["recover", "--dry-run", "--postgres", &url];
    let without = tercet(&recover).await;
    assert!(!without.status.success() && String::from_utf8_lossy(&without.stderr).contains("--schema"));
    let with = tercet(&[&recover[..], &["--schema=staging_kv"]].concat()).await;
    assert!(with.status.success(), "{}", String::from_utf8_lossy(&with.stderr));
}
