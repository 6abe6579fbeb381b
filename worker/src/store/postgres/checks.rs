//! Whether a worker may use a database. The checks change nothing, so `tercet doctor` runs them too.

use std::fmt::Display;
use std::time::Duration;

use super::super::StoreError;
use super::super::codec::FORMAT_VERSION;
use super::client::Client;
use super::connect::{Target, connect_within, first_text, within};
use super::server::Server;
use super::service::Service;
use super::{claim, history, migrate, records};
use crate::Config;

const SERVER_VERSION_MIN: i32 = 130_000;
/// The first version with `idle_session_timeout`, without which a paused sole worker would keep its lock.
const SOLE_SERVER_VERSION_MIN: i32 = 140_000;
/// How often a sole worker compares the backends of two connections. A busy pooler passes one comparison by chance, and
/// the worker's session settings would then reach the application's connections.
const SOLE_BACKEND_ROUNDS: usize = 8;

/// The condition that a sole worker runs on Neon or Aurora. Their storage services make commits durable and pages whole,
/// whatever `fsync` and `full_page_writes` say. Aurora has two marks, since not every version lists its functions.
pub(super) const HAS_DURABLE_STORAGE: &str = "(current_setting('tercet.is_sole', true) IS NOT DISTINCT FROM 'on' \
     AND (coalesce(current_setting('neon.safekeepers', true), '') <> '' OR to_regproc('aurora_version') IS NOT NULL \
       OR strpos(coalesce(current_setting('rds.extensions', true), ''), 'aurora_stat_utils') > 0))";

/// The last migration that has changed the columns of the worker's own records.
const RECORDS_VERSION: i32 = 16;

/// The query for a reason why PostgreSQL might hide or lose rows without an error, or NULL. The worker cannot override
/// any of these. It reads only catalogs, so it works on every version of the schema, and waits for no lock.
pub(super) fn obstacle() -> String {
    format!(
        "WITH ours AS (SELECT oid, relname, relpersistence FROM pg_class \
           WHERE relnamespace = to_regnamespace('tercet') AND relname = ANY ({})) \
         SELECT min(reason) FROM ( \
           SELECT format('%s is on and must be off, or rows could vanish unnoticed', name) \
             FROM unnest('{{zero_damaged_pages, ignore_checksum_failure, ignore_invalid_pages, data_sync_retry}}'::text[]) \
               AS name WHERE current_setting(name, true) = 'on' \
           UNION ALL SELECT 'wal_sync_method must be fsync_writethrough on macOS, or a power cut could lose commits' \
             WHERE version() LIKE '%darwin%' AND current_setting('wal_sync_method') <> 'fsync_writethrough' \
           UNION ALL SELECT format('tercet.%s is unlogged, so a crash would empty it', relname) \
             FROM ours WHERE relpersistence <> 'p' \
           UNION ALL SELECT format('row security on tercet.%s applies to the worker, and could hide rows', relname) \
             FROM ours WHERE row_security_active(oid) \
           UNION ALL SELECT format('the rule %s on tercet.%s could change or discard writes', rulename, relname) \
             FROM ours JOIN pg_rewrite ON ev_class = ours.oid WHERE ev_enabled <> 'D' \
           UNION ALL SELECT format('the trigger %s on tercet.%s could change or discard writes', tgname, relname) \
             FROM ours JOIN pg_trigger ON tgrelid = ours.oid \
             WHERE tgtype & {BEFORE_EACH_ROW} = {BEFORE_EACH_ROW} AND tgenabled <> 'D' AND tgname <> 'keep_checksum' \
         ) AS found (reason)",
        records::NAMES
    )
}

/// The bits of `pg_trigger.tgtype` for a trigger that runs before each row, and so can replace it.
const BEFORE_EACH_ROW: u8 = 0b11;

/// The worker and cluster ids from the settings.
pub(super) struct DataOwner {
    pub(super) worker_id: String,
    pub(super) cluster_id: String,
}

impl DataOwner {
    pub(super) fn of(config: &Config) -> Self {
        Self { worker_id: config.id.to_string(), cluster_id: config.cluster_id.clone() }
    }
}

/// Refuses a pooler that lends a backend for one transaction at a time, as PgBouncer's transaction
/// mode does. The advisory lock belongs to a backend, so two workers could both hold it.
///
/// Such a pooler either gives the same idle backend to both clients, or another one each time.
/// Also refuses a proxy that sends this connection's reads to another server than its writes.
pub(super) async fn own_backend(client: &Client, target: &Target) -> Result<(), StoreError> {
    let (other, timeout) = (&connect_within(target, drop).await?.0, target.timeout());
    let backend_of = async |client: &Client| {
        // PgBouncer 1.18 may lend a backend out with an answer left over. That says nothing about its mode.
        let backend = first_text(client, "SELECT pg_catalog.pg_backend_pid()", timeout).await?;
        backend.ok_or_else(|| StoreError::Unreachable("the answer to another query has come".into()))
    };
    let backend = backend_of(client).await?;
    for _ in 0..if target.is_sole { SOLE_BACKEND_ROUNDS } else { 1 } {
        if backend != backend_of(client).await? || backend == backend_of(other).await? {
            return refuse_pooler(Service::of(client, timeout).await?);
        }
    }
    let server = within(timeout, Server::of(client)).await?;
    if !within(timeout, server.answers(client)).await? {
        return refuse("a proxy sends reads to another server than writes. Connect to the primary directly");
    }
    Ok(())
}

/// Refuses the address of a service's pooler for a sole worker, whose session settings must never reach the
/// application's connections.
pub(super) fn address(target: &Target) -> Result<(), StoreError> {
    match Service::pooling_at(&target.conninfo().endpoints[0]) {
        Some(service) if target.is_sole => refuse_pooler(Some(service)),
        _ => Ok(()),
    }
}

fn refuse_pooler(service: Option<&Service>) -> Result<(), StoreError> {
    refuse(format!(
        "connections share their backends, as behind PgBouncer in transaction mode, so the lock against a \
         second worker would not hold. Connect directly, or pool by session{}",
        service.map_or_default(|service| format!(": {}", service.way_past_pooler))
    ))
}

fn refuse(reason: impl Display) -> Result<(), StoreError> {
    Err(StoreError::Refused(format!("the database must not be used: {reason}")))
}

/// Checks the server's settings, the role's rights, the schema's version and the data's owner.
pub(super) async fn database(
    client: &Client,
    owner: &DataOwner,
    timeout: Duration,
) -> Result<(), StoreError> {
    server(client, timeout).await?;
    claim::check(client, timeout).await?;
    publications(client, timeout).await?;
    schema(client, owner, timeout).await
}

/// Refuses to create tables that a publication would send to subscribers which lack them. Their replication would stop,
/// also for the application's tables. A store that is published already may get further tables while nobody subscribes.
pub(super) async fn publications(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    // PostgreSQL 15 has added publications of schemas.
    const PUBLISHES_SCHEMAS: &str = "SELECT to_regclass('pg_publication_namespace') IS NOT NULL";
    let has_schema = match within(timeout, client.query_one(PUBLISHES_SCHEMAS, &[])).await?.get(0) {
        true => {
            "oid IN (SELECT pnpubid FROM pg_publication_namespace WHERE pnnspid = to_regnamespace('tercet'))"
        }
        false => "false",
    };
    let covering = format!(
        "SELECT quote_ident(pubname), quote_ident(current_database()), puballtables FROM pg_publication \
         WHERE (puballtables OR {has_schema}) AND to_regclass('tercet.seal') IS NULL \
           AND (to_regclass('tercet.journal') IS NULL \
             OR EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database())) \
           AND current_setting('tercet.allow_publication', true) IS DISTINCT FROM 'on' ORDER BY 1 LIMIT 1"
    );
    let Some(found) = within(timeout, client.query_opt(&covering, &[])).await? else { return Ok(()) };
    let scope =
        if found.get(2) { "ALL TABLES".to_owned() } else { format!("TABLES IN SCHEMA {}", client.schema()) };
    let (publication, database): (&str, &str) = (found.get(0), found.get(1));
    refuse(format!(
        "the publication {publication} is FOR {scope}, so the tables that Tercet has to create would stop the \
         replication of every subscriber that lacks them. Give Tercet a database of its own, or limit the publication \
         to the application's tables, as with FOR TABLES IN SCHEMA public. If the subscribers will get Tercet's tables \
         or ignore them, run `ALTER DATABASE {database} SET tercet.allow_publication = on`"
    ))
}

/// Checks the server's version, that it is a writable primary, and the settings that "acknowledged means durable" rests
/// on. The session overrides `synchronous_commit`, so this asks for the value that it would have otherwise. A sole worker
/// relies on that override, since its server's default is the application's choice.
pub(super) async fn server(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    let settings = format!(
        "SELECT current_setting('server_version_num')::int, current_setting('server_version'), \
         current_setting('fsync'), current_setting('full_page_writes'), \
         (SELECT reset_val FROM pg_settings WHERE name = 'synchronous_commit'), \
         pg_is_in_recovery(), current_setting('default_transaction_read_only')::boolean, \
         current_setting('tercet.is_sole')::boolean, {HAS_DURABLE_STORAGE}"
    );
    let row = within(timeout, client.query_one(&settings, &[])).await?;
    let (is_sole, has_durable_storage): (bool, bool) = (row.get(7), row.get(8));
    let version_min = if is_sole { SOLE_SERVER_VERSION_MIN } else { SERVER_VERSION_MIN };
    if row.get::<_, i32>(0) < version_min {
        return refuse(format!(
            "PostgreSQL {} is older than {}",
            row.get::<_, &str>(1),
            version_min / 10_000
        ));
    }
    let required = [
        ("fsync", 2, !has_durable_storage),
        ("full_page_writes", 3, !has_durable_storage),
        ("synchronous_commit", 4, !is_sole),
    ];
    for (name, column, _) in required.into_iter().filter(|(.., is_required)| *is_required) {
        let value: &str = row.get(column);
        // `remote_apply` is `on` and more; `local` and `remote_write` do less than a standby was
        // configured for.
        if value != "on" && !(name == "synchronous_commit" && value == "remote_apply") {
            return refuse(format!("{name} is {value} and must be on, or acknowledged writes could be lost"));
        }
    }
    if row.get(5) {
        return refuse("the server is a standby");
    }
    if row.get(6) {
        return refuse("default_transaction_read_only is on, and a worker has to write");
    }
    let found = within(timeout, client.query_one(&obstacle(), &[])).await?;
    found.get::<_, Option<&str>>(0).map_or(Ok(()), refuse)
}

pub(super) async fn schema(client: &Client, owner: &DataOwner, timeout: Duration) -> Result<(), StoreError> {
    const STATE: &str = "SELECT to_regnamespace('tercet') IS NOT NULL OR has_database_privilege(current_database(), 'CREATE'), \
         to_regclass('tercet.identity') IS NOT NULL, to_regproc('tercet.checksum_of') IS NOT NULL";
    const VERSION: &str = "SELECT coalesce(max(version), 0), count(*)::integer FROM tercet.schema_history";
    let state = within(timeout, client.query_one(STATE, &[])).await?;
    let (may_have_schema, has_tables): (bool, bool) = (state.get(0), state.get(1));
    if !may_have_schema {
        return Err(StoreError::Refused(format!(
            "the role may not create a schema: make it the owner of the database, or of an empty schema {}",
            client.schema()
        )));
    }
    if !has_tables {
        return Ok(());
    }
    let known = migrate::latest_version();
    let listed = within(timeout, client.query_one(VERSION, &[])).await?;
    let (found, migrations, has_checksums): (i32, i32, bool) = (listed.get(0), listed.get(1), state.get(2));
    if found > known && migrations > known {
        return Err(migrate::too_new(found));
    }
    if has_checksums && found >= RECORDS_VERSION {
        records::check_definitions(client, timeout).await?;
    }
    if has_checksums {
        records::check(client, "identity", "true", timeout).await?;
    }
    if is_own(client, owner, timeout).await? && has_checksums {
        history::check(client, timeout).await?;
    }
    Ok(())
}

/// Returns whether the table `identity` names this owner, or `false` if it is empty. Fails if it names another.
pub(super) async fn is_own(
    client: &Client,
    owner: &DataOwner,
    timeout: Duration,
) -> Result<bool, StoreError> {
    const IDENTITY: &str = "SELECT worker_id, cluster_id, format_version FROM tercet.identity";
    let Some(identity) = within(timeout, client.query_opt(IDENTITY, &[])).await? else { return Ok(false) };
    let (worker, cluster, format): (&str, &str, i32) = (identity.get(0), identity.get(1), identity.get(2));
    if (worker, cluster, format) == (&owner.worker_id, &owner.cluster_id, FORMAT_VERSION) {
        return Ok(true);
    }
    Err(StoreError::Refused(format!(
        "the schema {} belongs to worker `{worker}` of cluster `{cluster}` (format version {format}), \
         this is worker `{}` of cluster `{}` (format version {FORMAT_VERSION})",
        client.schema(),
        owner.worker_id,
        owner.cluster_id
    )))
}
