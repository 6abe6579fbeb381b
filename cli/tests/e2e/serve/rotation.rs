//! A database's URL that changes while `tercet serve` runs.

use super::*;

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_new_url_in_the_file_is_used_once_the_database_accepts_it() {
    let server = TestPostgres::start(&[]);
    let database = Database::create(&server).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("\u{feff}{} \r\n", database.url)).unwrap();
    let flag = format!("--postgres-file={}", file.path().display());
    let start = async |state| {
        // The file beats the variable.
        let mut serve = Serve::spawn("host=/nonexistent", &[&flag]);
        serve.until(state).await;
        serve
    };
    let pair = [start("ready").await, start("standby").await];
    assert_eq!(pair[1].ask("SET kept 1").await, "OK");

    let mut client = Client::connect(pair[0].resp).await;
    let rotated = database.url.replace(&format!("{ROLE}:"), "rotated:");
    let unused = Database::create(&server).await.url;
    for (text, cause) in [("", "the file is empty"), (&*unused, "holds no store"), (&*rotated, "rotated")] {
        std::fs::write(&file, text).unwrap();
        eventually(cause, async || pair.iter().all(|it| it.log().contains(cause)).then_some(())).await;
        assert_eq!(flatten(&client.command("GET kept").await), ["1"]);
    }

    let is_served = async || {
        for serve in &pair {
            let read =
                async || send(Rest::new(serve.rest).request(reqwest::Method::GET, "/v1/kv/kept")).await;
            eventually("the key is served at the same port", async || {
                read().await.ok().filter(|it| it.text() == "1")
            })
            .await;
        }
    };
    // The next life keeps the former URL too.
    let former = format!("FROM pg_stat_activity WHERE usename = '{ROLE}'");
    execute(&server, &format!("SELECT pg_terminate_backend(pid) {former}")).await;
    eventually("the lock is lost", async || pair[0].log().contains("begins again").then_some(())).await;
    is_served().await;

    let role = format!("CREATE ROLE rotated IN ROLE {ROLE}, pg_signal_backend");
    for statement in [&role, &format!("ALTER ROLE rotated SET role = {ROLE}"), "ALTER ROLE rotated LOGIN"] {
        execute(&server, statement).await;
    }
    let has_ended = async || (execute(&server, &format!("SELECT {former}")).await == 0).then_some(());
    eventually("the former login has ended", has_ended).await;
    is_served().await;
    for serve in pair {
        serve.stop().await;
    }
}
