//! Which files the worker has the kernel write, wherever `postgres-data` points.

use std::path::{Path, PathBuf};

use tercet_harness::postgres::ROLE;

use super::super::writeback::{begin_writing, run};
use super::*;

/// Returns the first file that is written under this `postgres-data`, or `None` if the work ends without one.
async fn first_written(database: &str, postgres_data: Option<&Path>) -> Option<PathBuf> {
    let config = Config { postgres_data: postgres_data.map(Path::to_owned), ..config(database) };
    let store = PostgresStore::new(&config).unwrap();
    store.open().await.unwrap();
    let (session, (tell, mut written)) = (store.session().unwrap(), tokio::sync::mpsc::unbounded_channel());
    let write = move |file: &Path| begin_writing(file).map(|()| _ = tell.send(file.to_owned()));
    let first = async {
        tokio::select! {
            () = run(&session, write) => None,
            file = written.recv() => file,
        }
    };
    tokio::time::timeout(Duration::from_mins(1), first).await.expect("it writes a file or ends")
}

#[tokio::test]
async fn large_files_are_written_if_the_setting_names_the_data_directory_or_one_above_it() {
    // The role gets a right that would change what other tests see on the shared server.
    let server = TestPostgres::start(&[]);
    let (database, data) = (server.create_database(), server.data().canonicalize().unwrap());
    let admin = connect(&server.as_superuser(&database)).await;
    let large = "CREATE TABLE large AS SELECT repeat('x', 1000) FROM generate_series(1, 2000)";
    admin.batch_execute(&format!("GRANT pg_monitor TO {ROLE}; {large}")).await.unwrap();
    let file: String = admin.query_one("SELECT pg_relation_filepath('large')", &[]).await.unwrap().get(0);
    let elsewhere = tempfile::tempdir().unwrap();
    let mounted = elsewhere.path().join("mounted");
    std::os::unix::fs::symlink(&data, &mounted).unwrap();

    for (setting, found_in) in [
        (None, Some(&data)),
        (data.parent(), Some(&data)),
        (Some(&mounted), Some(&mounted)),
        (Some(elsewhere.path()), None),
    ] {
        assert_eq!(first_written(&database, setting).await, found_in.map(|it| it.join(&file)), "{setting:?}");
    }
}
