//! Checks and restores `tercet.schema_history`. It has no checksums, but follows from `tercet.schema_version()`.

use std::time::Duration;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio_postgres::Row;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;
use super::migrate::migrations;

pub(super) const CREATE: &str = "CREATE TABLE IF NOT EXISTS tercet.schema_history ( \
     version int4 PRIMARY KEY, name varchar(255), applied_on varchar(255), checksum varchar(255))";

/// The condition that the schema has the object that the first migration begins with.
pub(super) const HAS_OBJECTS: &str = "to_regtype('tercet.promise') IS NOT NULL";
/// The condition that the schema has the function that says its version, as it does from migration 15 on.
pub(super) const KNOWS_VERSION: &str = "to_regproc('tercet.schema_version') IS NOT NULL";

/// Returns the expression for the number of the last migration. The function counts before the history, which is empty
/// in a dump of only the schema.
pub(super) fn version_expression(knows_version: bool) -> &'static str {
    match knows_version {
        true => "tercet.schema_version()",
        false => "(SELECT coalesce(max(version), 0) FROM tercet.schema_history)",
    }
}

/// Returns the number of the last migration, or 0 if that cannot be told. Returns `None` if none has run.
pub(super) async fn version(client: &Client, timeout: Duration) -> Result<Option<i32>, StoreError> {
    let found =
        within(timeout, client.query_one(&format!("SELECT {HAS_OBJECTS}, {KNOWS_VERSION}"), &[])).await?;
    if !found.get::<_, bool>(0) {
        return Ok(None);
    }
    let version = format!("SELECT {}", version_expression(found.get(1)));
    Ok(within(timeout, client.query_one(&version, &[])).await?.get(0))
}

/// The version, name and checksum of each applied migration, in SQL. `None` if the schema cannot say its version, or
/// is of a later release.
async fn expected(client: &Client, timeout: Duration) -> Option<String> {
    let version: i32 =
        within(timeout, client.query_one("SELECT tercet.schema_version()", &[])).await.ok()?.get(0);
    let all = migrations();
    let applied = || all.iter().filter(|m| m.version() <= version);
    let rows = applied().map(|m| format!("({}, '{}', '{}')", m.version(), m.name(), m.checksum()));
    applied()
        .any(|m| m.version() == version)
        .then(|| format!("(VALUES {}) AS m (version, name, checksum)", Vec::from_iter(rows).join(", ")))
}

/// The statement that lists a migration as applied.
pub(super) fn record(migration: &refinery::Migration) -> String {
    format!(
        "INSERT INTO tercet.schema_history (version, name, applied_on, checksum) \
         VALUES ({}, '{}', to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"'), '{}')",
        migration.version(),
        migration.name(),
        migration.checksum()
    )
}

/// Fails if a row of the history is damaged. Missing rows are no damage: see [`complete`].
pub(super) async fn check(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    let Some(expected) = expected(client, timeout).await else { return Ok(()) };
    let dates = format!(
        "SELECT CASE WHEN m.version IS NOT NULL THEN applied_on END FROM {expected} NATURAL RIGHT JOIN tercet.schema_history"
    );
    let is_intact =
        |row: &Row| row.try_get(0).is_ok_and(|date| OffsetDateTime::parse(date, &Rfc3339).is_ok());
    if within(timeout, client.query(&dates, &[])).await?.iter().all(is_intact) {
        return Ok(());
    }
    Err(StoreError::Broken(format!("{}.schema_history does not match the schema", client.schema()).into()))
}

/// Adds the rows that the history lacks, as after a dump of only the schema.
pub(super) async fn complete(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    let Some(expected) = expected(client, timeout).await else { return Ok(()) };
    within(timeout, client.batch_execute(&insert(&expected))).await
}

/// Replaces a history that may be damaged.
pub(super) async fn restore(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    let Some(expected) = expected(client, timeout).await else { return Ok(()) };
    within(timeout, client.batch_execute(&format!("TRUNCATE tercet.schema_history; {}", insert(&expected))))
        .await
}

fn insert(expected: &str) -> String {
    format!(
        "INSERT INTO tercet.schema_history SELECT version, name, '1970-01-01T00:00:00Z', checksum FROM {expected} \
         ON CONFLICT DO NOTHING"
    )
}
