//! Creates the schema, and brings it up to date. If it is up to date, no DDL is sent: event triggers would hear of that,
//! and some teams forbid it outside their own migrations.

use std::time::Duration;

use refinery::Migration;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;
use super::error::statement_error;
use super::locks::LockKeys;
use super::{history, schema};
use crate::config::SchemaName;

pub(super) mod embedded {
    refinery::embed_migrations!("migrations");
}

/// Expands to the statement that must come before any DDL. If the database has event triggers, it gives the transaction
/// (`local`) or the `session` the role's usual `search_path`, since their functions may name tables without a schema.
/// PostgreSQL's own objects stay first.
macro_rules! event_triggers_path {
    (local) => {
        event_triggers_path!("true")
    };
    (session) => {
        event_triggers_path!("false")
    };
    ($is_local:literal) => {
        concat!(
            "SELECT set_config(name, concat(CASE WHEN reset_val ~* 'pg_catalog' THEN 'pg_catalog, ' END, reset_val), ",
            $is_local,
            ") FROM pg_settings WHERE name = 'search_path' AND EXISTS (SELECT FROM pg_event_trigger WHERE evtenabled <> 'D')"
        )
    };
}
pub(super) use event_triggers_path;

/// Returns all migrations in their order.
pub(super) fn migrations() -> Vec<Migration> {
    let mut all = embedded::migrations::runner().get_migrations().clone();
    all.sort();
    all
}

/// Returns the number of the last migration that this program has.
pub(super) fn latest_version() -> i32 {
    migrations().last().map_or(0, Migration::version)
}

/// Returns the refusal of a schema that a later release has migrated.
pub(super) fn too_new(version: i32) -> StoreError {
    let known = latest_version();
    StoreError::Refused(format!("the database has schema version {version}, this binary knows up to {known}"))
}

/// Brings the schema up to date. A migration may read every row, so only its waits for locks have a deadline.
pub(super) async fn migrate(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    let version = match history::version(client, timeout).await? {
        None => return create(client, timeout).await,
        Some(0) => return Err(schema::refusal(client, "the schema does not say its version", timeout).await),
        Some(version) if version > latest_version() => return Err(too_new(version)),
        Some(version) => version,
    };
    history::complete(client, timeout).await?;
    for migration in migrations().iter().filter(|migration| migration.version() > version) {
        tracing::info!(version = migration.version(), "migrating the schema");
        apply(client, &statements(migration, client.schema())).await?;
    }
    Ok(())
}

/// Runs all migrations in one transaction, so that nobody takes their work for an unfinished restore.
async fn create(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    // `IF NOT EXISTS` would need the right to create schemas, which a role with a ready-made one may lack.
    const LACKS_SCHEMA: &str = "SELECT to_regnamespace('tercet') IS NULL";
    let lacks_schema: bool = within(timeout, client.query_one(LACKS_SCHEMA, &[])).await?.get(0);
    let mut all = Vec::from_iter(lacks_schema.then(|| "CREATE SCHEMA tercet".to_owned()));
    all.push(history::CREATE.to_owned());
    all.extend(migrations().iter().map(|migration| statements(migration, client.schema())));
    apply(client, &all.join(";\n")).await
}

/// Returns the statements that apply a migration and record it.
///
/// A released migration cannot change, since databases record its checksum. So two of them are corrected here, in ways
/// that later migrations make good for every database. A function that takes the worker's lock gets the key of `schema`.
fn statements(migration: &Migration, schema: &SchemaName) -> String {
    let sql = migration.sql().expect("an embedded migration has its text");
    let sql = match migration.version() {
        // It updates a new table without a key, which PostgreSQL refuses if a publication covers all tables.
        15 => sql.replacen("DO $$", "ALTER TABLE tercet.hole REPLICA IDENTITY FULL; DO $$", 1),
        // Its first function sends DDL, and so has to keep the path for event triggers.
        18 => sql.replacen(" SET search_path = pg_catalog", "", 1),
        _ => sql.to_owned(),
    };
    let sql = sql.replace(&LockKeys::DEFAULT.worker_literal(), &LockKeys::of(schema).worker_literal());
    format!("{sql};\n{}", history::record(migration))
}

/// Runs statements with DDL in one transaction.
async fn apply(client: &Client, statements: &str) -> Result<(), StoreError> {
    let sql = format!("SET LOCAL statement_timeout = 0; {}; {statements}", event_triggers_path!(local));
    client.batch_execute(&sql).await.map_err(|error| statement_error(&error))
}
