//! Whether a worker may use a database. The checks change nothing, so `tercet doctor` runs them too.

use std::time::Duration;

use tokio_postgres::{Client, SimpleQueryMessage};

use super::super::StoreError;
use super::super::codec::FORMAT_VERSION;
use super::connect::{Target, connect_within, within};
use super::open::migrations;
use super::{history, records};
use crate::Config;

const SERVER_VERSION_MIN: i32 = 130_000;

/// The worker and cluster ids from the settings.
pub(super) struct Owner {
    pub(super) worker_id: String,
    pub(super) cluster_id: String,
}

impl Owner {
    pub(super) fn of(config: &Config) -> Self {
        Self { worker_id: config.id.to_string(), cluster_id: config.cluster_id.clone() }
    }
}

/// Refuses a pooler that lends a backend for one transaction at a time, as PgBouncer's transaction
/// mode does. The advisory lock belongs to a backend, so two workers could both hold it.
///
/// Such a pooler either gives the same idle backend to both clients, or another one each time.
pub(super) async fn own_backend(client: &Client, target: &Target) -> Result<(), StoreError> {
    let (other, timeout) = (&connect_within(target, drop).await?.0, target.timeout());
    let backend_of = async |client: &Client| {
        // A prepared statement might not reach the backend that prepared it.
        let messages = within(timeout, client.simple_query("SELECT pg_catalog.pg_backend_pid()")).await?;
        Ok::<_, StoreError>(messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        }))
    };
    let backend = backend_of(client).await?;
    if backend == backend_of(client).await? && backend != backend_of(other).await? {
        return Ok(());
    }
    Err(StoreError::Refused(
        "the database must not be used: connections share their backends, as behind PgBouncer in transaction \
         mode, so the lock against a second worker would not hold. Connect directly, or pool by session"
            .to_owned(),
    ))
}

/// Checks the server's settings, the role's rights, the schema's version and the data's owner.
pub(super) async fn database(client: &Client, owner: &Owner, timeout: Duration) -> Result<(), StoreError> {
    server(client, timeout).await?;
    schema(client, owner, timeout).await
}

/// The settings that "acknowledged means durable" rests on. Asked before the session changes any.
async fn server(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    const SETTINGS: &str = "SELECT current_setting('server_version_num')::int, current_setting('server_version'), \
         current_setting('fsync'), current_setting('full_page_writes'), current_setting('synchronous_commit'), \
         pg_is_in_recovery(), current_setting('default_transaction_read_only')::boolean";
    let row = within(timeout, client.query_one(SETTINGS, &[])).await?;
    let refuse =
        |reason: String| Err(StoreError::Refused(format!("the database must not be used: {reason}")));
    if row.get::<_, i32>(0) < SERVER_VERSION_MIN {
        return refuse(format!("PostgreSQL {} is older than 13", row.get::<_, &str>(1)));
    }
    for (name, column) in [("fsync", 2), ("full_page_writes", 3), ("synchronous_commit", 4)] {
        let value: &str = row.get(column);
        // `remote_apply` is `on` and more; `local` and `remote_write` do less than a standby was
        // configured for.
        if value != "on" && !(name == "synchronous_commit" && value == "remote_apply") {
            return refuse(format!("{name} is {value} and must be on, or acknowledged writes could be lost"));
        }
    }
    if row.get(5) {
        return refuse("the server is a standby".to_owned());
    }
    if row.get(6) {
        return refuse("default_transaction_read_only is on, and a worker has to write".to_owned());
    }
    Ok(())
}

async fn schema(client: &Client, owner: &Owner, timeout: Duration) -> Result<(), StoreError> {
    const STATE: &str = "SELECT to_regnamespace('tercet') IS NOT NULL OR has_database_privilege(current_database(), 'CREATE'), \
         to_regclass('tercet.identity') IS NOT NULL, to_regproc('tercet.checksum_of') IS NOT NULL";
    const VERSION: &str = "SELECT coalesce(max(version), 0), count(*)::integer FROM tercet.schema_history";
    const IDENTITY: &str = "SELECT worker_id, cluster_id, format_version FROM tercet.identity";
    let state = within(timeout, client.query_one(STATE, &[])).await?;
    let (may_have_schema, has_tables): (bool, bool) = (state.get(0), state.get(1));
    if !may_have_schema {
        return Err(StoreError::Refused(
            "the role may not create a schema: make it the owner of the database".to_owned(),
        ));
    }
    if !has_tables {
        return Ok(());
    }
    let known = migrations::migrations::runner()
        .get_migrations()
        .iter()
        .map(|m| m.version())
        .max()
        .unwrap_or_default();
    let listed = within(timeout, client.query_one(VERSION, &[])).await?;
    let (found, migrations, has_checksums): (i32, i32, bool) = (listed.get(0), listed.get(1), state.get(2));
    if found > known && migrations > known {
        return Err(StoreError::Refused(format!(
            "the database has schema version {found}, this binary knows up to {known}"
        )));
    }
    if has_checksums {
        records::check(client, "identity", "true", timeout).await?;
    }
    let Some(identity) = within(timeout, client.query_opt(IDENTITY, &[])).await? else { return Ok(()) };
    let (worker, cluster, format): (&str, &str, i32) = (identity.get(0), identity.get(1), identity.get(2));
    if (worker, cluster, format) == (&owner.worker_id, &owner.cluster_id, FORMAT_VERSION) {
        return if has_checksums { history::check(client, timeout).await } else { Ok(()) };
    }
    Err(StoreError::Refused(format!(
        "the database belongs to worker `{worker}` of cluster `{cluster}` (format version {format}), \
         this is worker `{}` of cluster `{}` (format version {FORMAT_VERSION})",
        owner.worker_id, owner.cluster_id
    )))
}

/// Whether the server runs on macOS without the one `wal_sync_method` that flushes the drive's cache.
pub(super) async fn stops_at_drive_cache(client: &Client, timeout: Duration) -> Result<bool, StoreError> {
    const SQL: &str =
        "SELECT version() LIKE '%darwin%' AND current_setting('wal_sync_method') <> 'fsync_writethrough'";
    Ok(within(timeout, client.query_one(SQL, &[])).await?.get(0))
}
