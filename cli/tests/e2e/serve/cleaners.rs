//! Somebody empties the tables under running processes: see worker/SCHEMA.md.

use super::*;

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn after_a_cleaner_no_old_key_is_served_and_the_named_command_begins_an_empty_store() {
    const CLEAN: &str = "DO $$ BEGIN EXECUTE (SELECT 'TRUNCATE ' || string_agg('tercet.' || tablename, ', ') \
         FROM pg_tables WHERE schemaname = 'tercet'); END $$";
    let server = TestPostgres::start(&[]);
    let database = Database::create(&server).await;
    let mut serve = Serve::start(&database.url, "ready").await;
    assert_eq!([serve.ask("SET old 1").await, serve.ask("GET old").await], ["OK", "1"]);

    let mut login = tokio_postgres::Config::new();
    login.host_path(server.socket_dir()).user(ROLE).dbname(&database.name);
    let cleaner = sql::connect(&login).await.unwrap();
    // The cleaner may lose a deadlock with the worker.
    eventually("the tables are emptied", async || cleaner.batch_execute(CLEAN).await.ok()).await;
    let command = eventually("the way out is named", async || {
        serve.log().split('`').find(|part| part.starts_with("DROP SCHEMA")).map(str::to_owned)
    })
    .await;
    eventually("the schema is made again", async || cleaner.batch_execute(&command).await.ok()).await;

    serve.until("ready").await;
    assert_eq!([serve.ask("EXISTS old").await, serve.ask("SET new 1").await], ["0", "OK"]);
    assert!(!serve.conditions().await.iter().any(|name| name == "WritesLost"));
    serve.stop().await;
    assert_eq!(Serve::start(&database.url, "ready").await.ask("KEYS *").await, "new");
}
