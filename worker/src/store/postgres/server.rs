//! Tells servers apart. A list of hosts, a name in DNS or a proxy can lead each connection to another server, and only
//! the one on which the worker holds its lock has all its commits.

use std::time::{SystemTime, UNIX_EPOCH};

use tokio_postgres::Error;

use super::client::Client;
use super::error::is_clean_abort;

pub(super) const ANOTHER_SERVER: &str = "a new connection has reached another server than the worker's own";

/// One run of one PostgreSQL server, known by the microsecond at which it started. A standby or a restored copy shares
/// the system identifier and all data with its original, but not that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Server(SystemTime);

impl Server {
    /// Identifies the server that runs this connection's writes. The query has a volatile function, because a proxy
    /// that spreads reads over standbys treats such a statement as a write.
    pub(super) async fn of(client: &Client) -> Result<Self, Error> {
        const SQL: &str = "SELECT pg_catalog.pg_postmaster_start_time(), pg_catalog.pg_is_in_recovery()";
        Ok(Self(client.query_one(SQL, &[]).await?.get(0)))
    }

    /// Returns a number that all workers on this server compute alike, and those on other servers do not.
    ///
    /// Servers that are started together can start in the same microsecond. If they are copies of one `initdb` on one
    /// machine, their first processes tell them apart, and in containers their system identifiers do.
    pub(super) async fn fingerprint(self, client: &Client) -> Result<u64, Error> {
        const FIRST_PROCESS: &str =
            "SELECT min(pid) FROM pg_stat_activity WHERE datid IS NULL AND usesysid IS NULL";
        let system = system_identifier(client).await?;
        let process: Option<i32> = client.query_one(FIRST_PROCESS, &[]).await?.get(0);
        let started = self.0.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let facts = format!("{started} {} {}", system.unwrap_or_default(), process.unwrap_or_default());
        Ok(hash(&facts))
    }

    /// Whether this server answers the connection's reads.
    pub(super) async fn answers(self, client: &Client) -> Result<bool, Error> {
        Ok(self == Self(client.query_one("SELECT pg_catalog.pg_postmaster_start_time()", &[]).await?.get(0)))
    }
}

/// Returns a short hash that every release computes alike.
pub(super) fn hash(text: &str) -> u64 {
    let hash = blake3::hash(text.as_bytes());
    u64::from_le_bytes(std::array::from_fn(|nth| hash.as_bytes()[nth]))
}

/// Reads the number that `initdb` has given the server, or returns `None` if a managed service keeps it from its users.
pub(super) async fn system_identifier(client: &Client) -> Result<Option<i64>, Error> {
    match client.query_one("SELECT system_identifier FROM pg_control_system()", &[]).await {
        Ok(row) => Ok(row.get(0)),
        Err(error) if is_clean_abort(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
