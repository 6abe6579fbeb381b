//! Vacuums the tables that change fast, within seconds. Autovacuum comes by once a minute, and by then the
//! redo log or a rewritten large value may have left a gigabyte behind. Waking it more often would be most
//! of what an idle server does.

use std::time::Duration;

use super::super::StoreError;
use super::Session;
use super::connect::within;
use super::monitor::SNAPSHOTS;
use super::read::query;

/// The time limit for a statement that takes time in proportion to the data.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
const SNAPSHOT_POLL: Duration = Duration::from_millis(500);

/// The query for the tables that are due for a vacuum. New rows count as well as dead ones, since a vacuum after the
/// next checkpoint would have to log each of their pages again. Tables with large indexes take long and change slowly
/// for their size, so they are left to autovacuum.
const DUE: &str = "SELECT c.oid::regclass::text FROM pg_class AS c \
     WHERE c.oid = ANY ('{tercet.redo, tercet.journal, tercet.entry, tercet.piece, tercet.key_count_change}'::regclass[]) \
       AND EXISTS (SELECT FROM unnest(ARRAY[c.oid, c.reltoastrelid]) AS t (id) \
         WHERE 4 * pg_stat_get_dead_tuples(id) + pg_stat_get_ins_since_vacuum(id) > 4000 + pg_stat_get_live_tuples(id) / 4 \
           AND pg_indexes_size(c.oid) < 64 << 20)";

pub(super) async fn vacuum(session: &Session) -> Result<(), StoreError> {
    for table in query(session, DUE, &[]).await? {
        let _repair = session.repairs.acquire().await;
        let client = session.writers.get().await?;
        if session.writers.is_scarce() {
            break;
        }
        let sql = format!("VACUUM (SKIP_LOCKED, PARALLEL 0) {}", table.get::<_, &str>(0));
        within(session.timeout, client.batch_execute(&sql)).await?;
    }
    Ok(())
}

/// Waits until no snapshot can see the rows that have been deleted so far, since a vacuum would have to keep those.
pub(super) async fn await_older_snapshots(session: &Session) -> Result<(), StoreError> {
    let next = query(session, "SELECT pg_snapshot_xmax(pg_current_snapshot())::xid::text", &[]).await?;
    let next: Option<&str> = next.first().map(|row| row.get(0));
    let older = format!("{SNAPSHOTS} SELECT FROM snapshots WHERE age(xid) > age($1::text::xid)");
    while !query(session, &older, &[&next]).await?.is_empty() {
        tokio::time::sleep(SNAPSHOT_POLL).await;
    }
    Ok(())
}

/// Makes the room of all deleted data reusable, however long that takes.
pub(super) async fn vacuum_all(session: &Session) -> Result<(), StoreError> {
    // The connection does not go back to the pool with this setting.
    let client = deadpool_postgres::Client::take(session.writers.get().await?);
    within(session.timeout, client.batch_execute("SET statement_timeout = 0")).await?;
    within(BULK_TIMEOUT, client.batch_execute("VACUUM (PARALLEL 0) tercet.entry, tercet.piece, tercet.redo"))
        .await
}
