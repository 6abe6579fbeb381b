//! Tells what state the schema is in, and begins a store in a vacant one.
//!
//! Teams dump, restore and empty their databases, and a worker must neither serve the half-done result nor get in the
//! way of the rest. `worker/SCHEMA.md` says what each kind of worker does in each [`State`].

use std::time::Duration;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;
use super::locks::LockKeys;
use super::migrate::event_triggers_path;
use super::polls::Polls;
use super::rebuild::RESTORE_MISSING_ROWS;
use super::{claim, history, notice, records, seal};
use crate::config::SchemaName;

/// The comment on the schema with which an operator lets a running process begin an empty store. It counts once, and
/// only while the schema is vacant.
const REQUEST: &str = "begin afresh";
const REMOVE_REQUEST: &str = concat!(event_triggers_path!(local), "; COMMENT ON SCHEMA tercet IS NULL");

/// The tables of which at least one has a row in any store, and early in any restore of one.
const STORE_TABLES: [&str; 5] = ["identity", "entry", "journal", "redo", "piece"];
/// The tables that every version of the schema has.
const FIRST_TABLES: [&str; 6] = ["identity", "partition", "entry", "journal", "proof", "schema_history"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The schema or its objects do not exist, or its tables have no rows of a store.
    Vacant,
    /// The schema holds one store, and nothing suggests that any of it is missing.
    Whole,
    Unfit(Flaw),
}

/// The reason why the rows in a schema cannot be served as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// Tables or their keys are missing, or another session is loading rows.
    Unfinished,
    /// These tables have lost their rows, or a restore has yet to bring them.
    Emptied(Vec<String>),
    /// The tables have rows of two stores, or of two times of one store.
    Mixed,
}

impl Flaw {
    /// Says what is wrong with the store in `schema`.
    pub(crate) fn describe(&self, schema: &SchemaName) -> String {
        match self {
            Self::Unfinished => {
                format!(
                    "a restore of the schema {schema} has not finished, or some of its tables were dropped"
                )
            }
            Self::Emptied(tables) => format!("{}, or a restore has not finished", emptied(schema, tables)),
            Self::Mixed => {
                format!(
                    "a dump was loaded into the schema {schema} while that held a store, so the two are mixed"
                )
            }
        }
    }

    /// Returns the error of a cluster's worker. It rebuilds tables that were emptied, since the other copies can refill
    /// them.
    pub(super) async fn in_cluster(&self, client: &Client, timeout: Duration) -> StoreError {
        match self {
            Self::Emptied(tables) => StoreError::Broken(emptied(client.schema(), tables).into()),
            Self::Unfinished | Self::Mixed => refusal(client, &self.describe(client.schema()), timeout).await,
        }
    }
}

fn emptied(schema: &SchemaName, tables: &[String]) -> String {
    let tables = Vec::from_iter(tables.iter().map(|table| format!("{schema}.{table}")));
    format!("somebody has emptied {}", tables.join(", "))
}

/// Returns the error that refuses the schema for this `cause`, and names the ways out.
pub(super) async fn refusal(client: &Client, cause: &str, timeout: Duration) -> StoreError {
    match ways_out(client, timeout).await {
        Ok(ways_out) => StoreError::Refused(format!("{cause}. {ways_out}")),
        Err(error) => error,
    }
}

/// Returns the two ways out of every state that cannot be served.
pub(super) async fn ways_out(client: &Client, timeout: Duration) -> Result<String, StoreError> {
    let foreign_object = claim::foreign_object(client, timeout).await?;
    Ok(ways_out_of(client.schema(), foreign_object.as_deref()))
}

/// Words the [`ways_out`]. Nobody is told to drop a schema while it holds an object that is not Tercet's.
pub(crate) fn ways_out_of(schema: &SchemaName, foreign_object: Option<&str>) -> String {
    let afresh = match foreign_object {
        Some(object) => format!("first move {object} out of the schema, since it is not Tercet's"),
        None => format!(
            "run `DROP SCHEMA IF EXISTS {schema} CASCADE; CREATE SCHEMA {schema}; \
             COMMENT ON SCHEMA {schema} IS '{REQUEST}'` as Tercet's role"
        ),
    };
    format!(
        "To restore it, create the schema if it is gone, and run \
         `pg_restore --clean --if-exists --schema={schema} --dbname=URL DUMP`. To begin without data, {afresh}"
    )
}

pub(super) struct Finding {
    pub(super) state: State,
    /// The number of the last migration, or 0 if that cannot be told.
    pub(super) version: i32,
    /// Whether the schema has the comment [`REQUEST`].
    pub(super) is_requested: bool,
}

/// Returns the query for what the catalogs say about the schema. A restore creates the types first, then the tables,
/// and their keys after all rows.
fn catalog() -> String {
    format!(
        "WITH ours AS (SELECT oid, relname FROM pg_class \
           WHERE relnamespace = to_regnamespace('tercet') AND relname = ANY ({names})) \
         SELECT {has_objects} AS has_objects, {knows_version} AS knows_version, \
           ARRAY(SELECT relname::text FROM ours ORDER BY 1) AS tables, \
           (SELECT count(*) FROM ours) = cardinality({names}) AS has_all_tables, \
           EXISTS (SELECT FROM ours WHERE relname NOT IN ('hole', 'key_count_change', 'set_aside', 'seal') \
             AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = ours.oid AND indisprimary)) AS lacks_keys, \
           obj_description(to_regnamespace('tercet'), 'pg_namespace') IS NOT DISTINCT FROM '{REQUEST}' AS is_requested",
        names = records::NAMES,
        has_objects = history::HAS_OBJECTS,
        knows_version = history::KNOWS_VERSION,
    )
}

/// Returns the query for whether a session other than a worker's is writing to a table. Its rows may not be visible yet.
fn is_being_loaded(schema: &SchemaName) -> String {
    let LockKeys { worker, pool } = LockKeys::of(schema);
    format!(
        "WITH locks AS (SELECT * FROM pg_locks \
           WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())) \
         SELECT EXISTS (SELECT FROM locks AS l JOIN pg_class AS c ON c.oid = l.relation \
           WHERE c.relnamespace = to_regnamespace('tercet') AND c.relkind = 'r' AND l.mode = 'RowExclusiveLock' \
             AND NOT EXISTS (SELECT FROM locks WHERE pid = l.pid AND locktype = 'advisory' \
               AND (classid::bigint << 32 | objid::bigint) IN ({worker}, {pool})))"
    )
}

/// Returns the condition that one of these tables has a row.
fn has_rows<'a>(tables: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(tables.into_iter().map(|table| format!("EXISTS (TABLE tercet.{table})"))).join(" OR ")
}

/// Finds the state of the schema, which another process may be using. Changes nothing.
pub(super) async fn inspect(
    client: &Client,
    polls: &Polls,
    timeout: Duration,
) -> Result<Finding, StoreError> {
    let ask = async |sql: &str| polls.ask(client, sql, timeout).await;
    let catalog = ask(&catalog()).await?;
    let found = |state, version| Ok(Finding { state, version, is_requested: catalog.get("is_requested") });
    let tables: Vec<&str> = catalog.get("tables");
    let has_table = |table: &&str| tables.contains(table);
    if !catalog.get::<_, bool>("has_objects") {
        return found(State::Vacant, 0);
    }
    if catalog.get("lacks_keys") || !FIRST_TABLES.iter().all(has_table) {
        return found(State::Unfit(Flaw::Unfinished), 0);
    }

    let rows = ask(&format!(
        "SELECT {} AS version, {} AS has_rows, {} AS has_history, {}",
        history::version_expression(catalog.get("knows_version")),
        has_rows(STORE_TABLES.into_iter().filter(has_table)),
        has_rows(["schema_history"]),
        if has_table(&"seal") { seal::COLUMNS } else { "NULL" },
    ))
    .await?;
    let version: i32 = rows.get("version");
    let is_sealed = version >= seal::VERSION;
    if is_sealed && !catalog.get::<_, bool>("has_all_tables") {
        return found(State::Unfit(Flaw::Unfinished), version);
    }
    // A restore loads the tables in the order of their names, or the large ones first. Either way, the keys are loaded or
    // being loaded by the time of the seal, and of the history in a schema without one.
    let state = match (rows.get("has_rows"), is_sealed) {
        (false, _) => State::Vacant,
        (true, true) => seal::flaw(&rows).map_or(State::Whole, State::Unfit),
        (true, false) if rows.get("has_history") => State::Whole,
        (true, false) => State::Unfit(Flaw::Emptied(vec!["schema_history".to_owned()])),
    };
    let is_in_use = state == State::Whole && is_sealed && rows.get("is_original");
    if !is_in_use && ask(&is_being_loaded(client.schema())).await?.get(0) {
        return found(State::Unfit(Flaw::Unfinished), version);
    }
    found(state, version)
}

/// Gives a vacant schema the rows of a store that has never been used, and uses an operator's request up. Fails if a
/// restore has brought rows meanwhile. The caller holds the lock, and the schema is current.
pub(super) async fn begin(client: &Client, is_requested: bool, timeout: Duration) -> Result<(), StoreError> {
    const LEFT_OVER: [&str; 7] =
        ["hole", "peer_position", "witness", "tail", "key_count", "key_count_change", "notice"];
    let mut statements = vec![
        format!("LOCK tercet.{} IN SHARE MODE", STORE_TABLES.join(", tercet.")),
        format!(
            "DO $$ BEGIN IF {} THEN RAISE 'a restore of the schema has begun'; END IF; END $$",
            has_rows(STORE_TABLES)
        ),
        // The migrations leave several dead versions of each partition's row. Only TRUNCATE frees them at once, but it
        // would wait for a running dump.
        "DO $$ BEGIN LOCK tercet.partition NOWAIT; TRUNCATE tercet.partition; \
         EXCEPTION WHEN lock_not_available THEN DELETE FROM tercet.partition; END $$"
            .to_owned(),
    ];
    statements.extend(LEFT_OVER.map(|table| format!("DELETE FROM tercet.{table}")));
    statements.extend([RESTORE_MISSING_ROWS, seal::REPLACE].map(str::to_owned));
    if is_requested {
        statements.extend([notice::begun_afresh(), REMOVE_REQUEST.to_owned()]);
    }
    within(timeout, client.batch_execute(&statements.join("; "))).await
}

/// Removes a request from a schema that holds a store, as when the operator has restored a dump after all. Otherwise it
/// would count in the middle of the next restore. A role that may not remove it can still serve the store.
pub(super) async fn withdraw_request(client: &Client, timeout: Duration) {
    if let Err(error) = within(timeout, client.batch_execute(REMOVE_REQUEST)).await {
        let schema = client.schema();
        tracing::warn!(%error, "the schema {schema} holds a store, so remove its comment '{REQUEST}'");
    }
}
