//! A look at the database of a [sole](crate::sole) worker, which is a guest on an application's server.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tercet_monitoring::limit::{HeldWrites, LimitReport};
use tercet_tls::Verify;

use super::super::super::StoreError;
use super::super::super::allowance::Allowance;
use super::super::checks::{self, DataOwner};
use super::super::client::Client;
use super::super::connect::{sole_names, within};
use super::super::conninfo::{Conninfo, Endpoint};
use super::super::monitor::SNAPSHOTS;
use super::super::polls::Polls;
use super::super::schema::{self, State};
use super::super::{PostgresStore, claim, migrate, stranger, survey};
use crate::Config;

#[derive(Debug)]
pub struct GuestInspection {
    /// Names the database for people, without the password.
    pub database: String,
    /// The reasons why a worker would not use the database. Each has to be mended separately.
    pub refusals: Vec<StoreError>,
    /// Whether a server on another machine gets the login without having proved who it is.
    pub trusts_any_server: bool,
    /// The most connections that the worker opens.
    pub connections_max: usize,
    pub connection_limits: Vec<ConnectionLimit>,
    /// Names the holder of the oldest snapshot, if that keeps vacuums from removing dead rows.
    pub old_snapshot: Option<String>,
    /// `None` if there is no store, or none that may be served.
    pub fullness: Option<Result<Fullness, StoreError>>,
}

#[derive(Debug)]
pub struct ConnectionLimit {
    /// The object of a `CONNECTION LIMIT` in SQL, such as `ROLE shop`, or `None` for `max_connections`.
    pub object: Option<String>,
    /// The connections that an ordinary role can get.
    pub max: usize,
    /// How many of them are in use by others than the sole workers of this store.
    pub taken: usize,
}

/// The size of a store, measured against its limit.
#[derive(Debug)]
pub struct Fullness {
    /// The size of the schema's files.
    pub file_bytes: u64,
    /// Whether the files are so large that writes would wait for a vacuum after a start.
    pub awaits_vacuum: bool,
    pub report: LimitReport,
}

/// Inspects the database of a sole worker whose schema may take `bytes_max`.
pub async fn inspect_as_guest(config: &Config, bytes_max: u64) -> Result<GuestInspection, StoreError> {
    let store = PostgresStore::sole(config, Some(bytes_max))?;
    let control = store.connect().await?;
    let (client, timeout) = (&control.client, store.target.timeout());
    let server = checks::server(client, timeout).await;
    let publications = checks::publications(client, timeout).await;
    let state = admit(client, &store.owner, timeout).await;
    let fullness = match state {
        Ok(State::Whole) => Some(fullness(client, bytes_max, timeout).await),
        _ => None,
    };
    Ok(GuestInspection {
        database: store.name(),
        refusals: [server.err(), publications.err(), state.err()].into_iter().flatten().collect(),
        trusts_any_server: trusts_any_server(store.target.conninfo()),
        connections_max: store.target.connections_max(),
        connection_limits: connection_limits(client, timeout).await?,
        old_snapshot: old_snapshot(client, timeout).await?,
        fullness,
    })
}

/// Returns the state of the schema, unless this role could not serve it as `owner`.
async fn admit(client: &Client, owner: &DataOwner, timeout: Duration) -> Result<State, StoreError> {
    stranger::check_rights(client).await?;
    claim::check(client, timeout).await?;
    let found = schema::inspect(client, &Polls::default(), timeout).await?;
    if let State::Unfit(flaw) = found.state {
        return Err(schema::refusal(client, &flaw.describe(client.schema()), timeout).await);
    }
    checks::schema(client, owner, timeout).await?;
    if found.version < migrate::latest_version() {
        check_rights_to_migrate(client, timeout).await?;
    }
    Ok(found.state)
}

/// Refuses a role that may not create or alter tables in a schema that exists. A start finds that out by trying.
async fn check_rights_to_migrate(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    const REMEDY: &str = "SELECT coalesce( \
         (SELECT format('let the role act as their owner, %s', relowner::regrole) FROM pg_class \
          WHERE oid = to_regclass('tercet.entry') AND NOT pg_has_role(relowner, 'USAGE')), \
         (SELECT format('run `GRANT CREATE ON SCHEMA %I TO %I`', nspname, current_user) FROM pg_namespace \
          WHERE oid = to_regnamespace('tercet') AND NOT has_schema_privilege(oid, 'CREATE')))";
    let remedy: Option<String> = within(timeout, client.query_one(REMEDY, &[])).await?.get(0);
    remedy.map_or(Ok(()), |remedy| {
        Err(StoreError::Refused(format!("the role may not create or upgrade Tercet's tables: {remedy}")))
    })
}

/// Measures a store as its worker does. In one that is at least half full, that reads the lengths of all rows.
async fn fullness(client: &Client, bytes_max: u64, timeout: Duration) -> Result<Fullness, StoreError> {
    let (sizes, now) = (survey::from_outside(client, timeout).await?, Instant::now());
    let mut allowance = Allowance::new(bytes_max, sizes);
    let awaits_vacuum = allowance.report(now).held == HeldWrites::All;
    if allowance.wants_vacuum(now) {
        allowance.begin_vacuum(now);
        allowance.end_vacuum(Some((survey::live_rows(client).await?, sizes)), now);
    }
    Ok(Fullness { file_bytes: sizes.files.total(), awaits_vacuum, report: allowance.report(now) })
}

/// Returns the limits that bind this role: that of the server, and those of the role and the database.
pub(super) async fn connection_limits(
    client: &Client,
    timeout: Duration,
) -> Result<Vec<ConnectionLimit>, StoreError> {
    // The kind of another role's backend is hidden, but only a client's has both a role and a database.
    const LIMITS: &str = "WITH others AS (SELECT usename, datname FROM pg_stat_activity \
           WHERE usename IS NOT NULL AND datname IS NOT NULL \
             AND NOT (datname = current_database() AND application_name ~ $1::text)) \
         SELECT * FROM ( \
           SELECT format('ROLE %I', rolname), rolconnlimit AS max, (SELECT count(*) FROM others WHERE usename = rolname) \
             FROM pg_roles WHERE rolname = session_user \
           UNION ALL SELECT format('DATABASE %I', datname), datconnlimit, \
               (SELECT count(*) FROM others WHERE datname = d.datname) \
             FROM pg_database AS d WHERE datname = current_database() \
         ) AS limits WHERE max >= 0 AND current_setting('is_superuser') = 'off' \
         UNION ALL SELECT NULL, current_setting('max_connections')::integer \
             - current_setting('superuser_reserved_connections')::integer \
             - coalesce(current_setting('reserved_connections', true)::integer, 0), (SELECT count(*) FROM others)";
    let rows = within(timeout, client.query(LIMITS, &[&sole_names(client.schema())])).await?;
    Ok(Vec::from_iter(rows.iter().map(|row| ConnectionLimit {
        object: row.get(0),
        max: row.get::<_, i32>(1) as usize,
        taken: row.get::<_, i64>(2) as usize,
    })))
}

/// Names the holder of the oldest snapshot that has lasted for a minute, or has held over 1,000 commits back for some
/// seconds. The start of another role's transaction is usually hidden, and the commits alone count then.
async fn old_snapshot(client: &Client, timeout: Duration) -> Result<Option<String>, StoreError> {
    // All snapshots reach back to the oldest transaction that writes, so that one goes first.
    let sql = format!(
        "{SNAPSHOTS} SELECT who FROM snapshots LEFT JOIN sessions AS s USING (who) LEFT JOIN pg_stat_activity USING (pid) \
         WHERE xid IS NOT NULL AND xact_start < now() - interval '1 minute' \
           OR age(xid) > 1000 AND coalesce(xact_start < now() - interval '5 seconds', true) \
         ORDER BY age(xid) DESC, s.backend_xid = xid DESC NULLS LAST, xact_start LIMIT 1"
    );
    Ok(within(timeout, client.query_opt(&sql, &[])).await?.map(|row| row.get(0)))
}

fn trusts_any_server(conninfo: &Conninfo) -> bool {
    let is_local = |server: &Endpoint| match server.address.or_else(|| server.host.parse::<IpAddr>().ok()) {
        Some(address) => address.is_loopback(),
        None => server.socket().is_some() || server.host == "localhost",
    };
    let verifies = conninfo.tls.as_ref().is_some_and(|tls| tls.is_required && tls.verify != Verify::Nothing);
    !verifies && !conninfo.endpoints.iter().all(is_local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_on_another_machine_has_to_be_verified() {
        let trusts = |text| trusts_any_server(&Conninfo::parse(text, &|_| None).unwrap());
        for text in ["host=/run,localhost,::1", "host=db hostaddr=127.0.0.1", "host=db sslmode=verify-full"] {
            assert!(!trusts(text), "{text}");
        }
        for text in ["host=/run,db", "host=192.0.2.1 sslmode=require", "host=db sslmode=disable"] {
            assert!(trusts(text), "{text}");
        }
    }
}
