//! A copy of the database is served beside its original: see docs/serve.md.

use super::*;

/// Waits until the store says that both its places are another's, and returns the code that it names.
async fn refusal(serve: &Serve) -> String {
    eventually("the archive and the directory are refused", async || {
        let status = status(serve.rest).await?;
        let refusals = Vec::from_iter(status.conditions().iter().filter(|it| it.name == "NotTheOriginal"));
        let (_, code) = refusals.get(1)?.cause.split_once("--replace-original ")?;
        Some(code[..16].to_owned())
    })
    .await
}

async fn identity(serve: &Serve) -> String {
    status(serve.rest).await.and_then(|status| status.identity).expect("an identity")
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_copy_leaves_the_places_of_its_original_alone_until_it_is_told_to_replace_it() {
    let (server, dir) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    execute(&server, "CREATE DATABASE shop").await;
    let superuser =
        tokio_postgres::Config::new().host_path(server.socket_dir()).user("postgres").dbname("shop").clone();
    // Some managed services hide the system identifier.
    let denial = "REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC";
    sql::connect(&superuser).await.unwrap().execute(denial, &[]).await.unwrap();
    let places =
        ["archive", "snapshot-dir"].map(|name| format!("--{name}={}", dir.path().join(name).display()));
    let start = async |database: &str, more: &[&str]| {
        execute(&server, &format!("GRANT CREATE ON DATABASE {database} TO {ROLE}")).await;
        let mut serve =
            Serve::spawn(&url(&[&server], database), &[&[&*places[0], &places[1]], more].concat());
        serve.until("ready").await;
        serve
    };
    let saved = || std::fs::read(dir.path().join("snapshot-dir/dump.rdb")).unwrap();

    let original = start("shop", &[]).await;
    for line in ["SET order paid", "SAVE"] {
        assert_eq!(original.ask(line).await, "OK");
    }
    eventually("the archive has a base", async || {
        status(original.rest).await?.archive?.has_base.then_some(())
    })
    .await;
    let (own, file) = (identity(&original).await, saved());
    original.stop().await;
    execute(&server, "CREATE DATABASE staging TEMPLATE shop").await;

    let copy = start("staging", &[]).await;
    assert_eq!([copy.ask("GET order").await, copy.ask("SET order test").await], ["paid", "OK"]);
    assert!(copy.ask("SAVE").await.contains("another copy") && saved() == file);
    assert_ne!(identity(&copy).await, own);
    let code = refusal(&copy).await;
    copy.stop().await;

    let original = start("shop", &[]).await;
    assert_eq!((original.ask("SAVE").await, identity(&original).await), ("OK".to_owned(), own.clone()));
    let heir = start("staging", &["--replace-original", &code]).await;
    assert_eq!((heir.ask("SAVE").await, identity(&heir).await), ("OK".to_owned(), own));
    assert_ne!(refusal(&original).await, code);
    assert!(original.ask("SAVE").await.contains("another copy") && saved() != file);
}
