//! New connections of a worker while a listed server is silent, or the role's password has changed.

use futures_util::future::join_all;

use super::super::connect::{Target, connect_within};
use super::*;

#[tokio::test]
async fn a_server_that_never_answers_is_passed_over_and_not_tried_first_again() {
    let (database, _) = database().await;
    // Like a frozen server, it leaves its connections in the kernel's queue.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    frozen.set_nonblocking(true).unwrap();
    let port = frozen.local_addr().unwrap().port();
    let target = |connection: String| {
        Target::new(&Config { connect_timeout: Duration::from_millis(250), ..config(&connection) }).unwrap()
    };
    let alone = connect_within(&target(format!("host=127.0.0.1 port={port}")), drop).await.unwrap_err();
    assert_eq!(alone, StoreError::Unreachable(format!("127.0.0.1:{port}: connecting took too long").into()));

    let listed = target(format!("{} port={port},5432", database.replace("host=", "host=127.0.0.1,")));
    until("the second server is reached", async || connect_within(&listed, drop).await.is_ok()).await;
    until("a connection goes straight to the second server", async || {
        while frozen.accept().is_ok() {}
        connect_within(&listed, drop).await.is_ok() && frozen.accept().is_err()
    })
    .await;
}

#[tokio::test]
async fn after_a_change_of_the_password_the_open_connections_serve_and_a_symptom_says_why() {
    let mut server = TestPostgres::start(&[]);
    let database = server.create_database();
    server.kill();
    std::fs::write(
        server.data().join("pg_hba.conf"),
        "local all postgres trust\nlocal all all scram-sha-256\n",
    )
    .unwrap();
    server.resume();
    let admin = connect(&server.as_superuser(&database)).await;
    let change = async |password: &str| {
        admin.batch_execute(&format!("ALTER ROLE tercet PASSWORD '{password}'")).await.unwrap()
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = Config { postgres_password_file: Some(file.path().to_owned()), ..config(&database) };
    let store = PostgresStore::new(&config).unwrap();
    let is_named = || store.symptoms().iter().any(|it| it.cause.contains("password authentication failed"));

    change("one").await;
    std::fs::write(&file, "wrong").unwrap();
    assert!(refusal(&store).await.contains("password authentication failed"));
    std::fs::write(&file, "one").unwrap();
    store.open().await.unwrap();
    put(&store, row("first", 1, "v")).await;

    // One pooled connection is left, which has to serve both reads and writes.
    change("two").await;
    let session = store.session().unwrap();
    let kept = session.writers.get().await.unwrap();
    while session.readers.occupancy() != (0, 0) {
        drop(super::super::pool::Pooled::take(session.readers.get().await.unwrap()));
    }
    drop((kept, session));
    let work = async |n: u64| {
        let key = n.to_string();
        put(&store, row(&key, 1, "v")).await;
        assert_eq!(read_one(&store, &key).await, Some(row(&key, 1, "v")));
    };
    join_all((0..20).map(work)).await;
    assert!(is_named() && store.lost().now_or_never().is_none());

    std::fs::write(&file, "two").unwrap();
    until("the symptom passes", async || !is_named()).await;

    // Without any connection, the worker waits for the new password instead of ending.
    change("three").await;
    end_backends(&admin).await;
    let error = store.open().await.err().unwrap();
    assert!(matches!(error, StoreError::Unreachable(_)) && error.is_refused_login() && is_named());
    std::fs::write(&file, "three").unwrap();
    store.open().await.unwrap();
    assert!(!is_named());
}
