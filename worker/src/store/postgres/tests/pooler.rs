//! A worker behind a real PgBouncer.

use std::process::{Child, Command, Stdio};

use tercet_harness::tools::skip_without;

use super::*;

struct Pooler {
    process: Child,
    dir: tempfile::TempDir,
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Pooler {
    /// Pools a new database, and returns once it can be reached.
    async fn start(settings: &str) -> Self {
        let server = TestPostgres::shared();
        let (dir, database) = (server.private_dir(), server.create_database());
        let config = format!(
            "[databases]\npooled = {database}\n[pgbouncer]\nunix_socket_dir = {}\nauth_type = any\n{settings}\n",
            dir.path().display()
        );
        std::fs::write(dir.path().join("pgbouncer.ini"), config).unwrap();
        let mut command = Command::new("pgbouncer");
        command.arg(dir.path().join("pgbouncer.ini")).stderr(Stdio::null());
        let pooler = Self { process: server.unprivileged(&mut command).spawn().unwrap(), dir };
        let listening = async {
            while tokio_postgres::connect(&pooler.database(), tokio_postgres::NoTls).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_mins(1), listening).await.expect("PgBouncer starts");
        pooler
    }

    fn database(&self) -> String {
        format!("host={} port=6432 user=tercet dbname=pooled", self.dir.path().display())
    }
}

#[tokio::test]
async fn pooling_by_transaction_is_refused() {
    if skip_without("pgbouncer") {
        return;
    }
    for order in ["server_round_robin = 0", "server_round_robin = 1"] {
        let pooler = Pooler::start(&format!("pool_mode = transaction\n{order}")).await;
        // Leave two idle backends in the pool.
        let clients = [connect(&pooler.database()).await, connect(&pooler.database()).await];
        for statement in ["BEGIN", "COMMIT"] {
            for client in &clients {
                client.batch_execute(statement).await.unwrap();
            }
        }
        let reason = refusal(&store(&pooler.database())).await;
        assert!(reason.contains("PgBouncer in transaction mode"), "{reason}");
        assert_eq!(inspect(&config(&pooler.database())).await.unwrap_err().to_string(), reason);
    }
}

#[tokio::test]
async fn pooling_by_session_works() {
    if skip_without("pgbouncer") {
        return;
    }
    let pooler = Pooler::start("pool_mode = session").await;
    let first = opened(&pooler.database()).await;
    put(&first, row("k", 1, "v")).await;
    assert_eq!(read_one(&first, "k").await, Some(row("k", 1, "v")));
    assert!(refusal(&store(&pooler.database())).await.contains("another worker uses this database"));
}

#[tokio::test]
async fn a_sole_worker_refuses_pooling_by_transaction_before_it_sets_anything() {
    if skip_without("pgbouncer") {
        return;
    }
    let pooler = Pooler::start("pool_mode = transaction\ndefault_pool_size = 1").await;
    let mut sole = crate::sole::Sole::new(&config(&pooler.database()), None).unwrap();
    let Err(crate::RunError::Store(refusal)) = sole.wait_for_lock(|_| {}).await else { panic!("accepted") };
    assert!(refusal.to_string().contains("Connect directly, or pool by session"), "{refusal}");
    let application = connect(&pooler.database()).await;
    let untouched = "DO $$ BEGIN ASSERT current_setting('search_path') LIKE '%public'; END $$";
    application.batch_execute(untouched).await.unwrap();
}

#[tokio::test]
async fn a_sole_worker_runs_behind_pooling_by_session() {
    if skip_without("pgbouncer") {
        return;
    }
    let pooler = Pooler::start("pool_mode = session").await;
    for seq in 1..3 {
        // The end of a life may cut a connection off in its first query. PgBouncer 1.18 then lends that backend out
        // with an answer left over, which fails the next connection. A sole worker tries again, unless it is refused.
        let opening = async {
            loop {
                match guest::open_as_guest(&pooler.database()).await {
                    Ok(store) => break store,
                    Err(StoreError::Refused(reason)) => panic!("{reason}"),
                    Err(error) => eprintln!("trying again after: {error}"),
                }
            }
        };
        let store = tokio::time::timeout(Duration::from_mins(1), opening).await.expect("the store opens");
        put(&store, row("k", seq, "v")).await;
        store.check_lock().await.unwrap();
        store.close().await;
    }
}
