//! Tells servers apart. A list of hosts, a name in DNS or a proxy can lead each connection to another server, and only
//! the one on which the worker holds its lock has all its commits.

use std::time::SystemTime;

use tokio_postgres::{Client, Error};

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

    /// Whether this server answers the connection's reads.
    pub(super) async fn answers(self, client: &Client) -> Result<bool, Error> {
        Ok(self == Self(client.query_one("SELECT pg_catalog.pg_postmaster_start_time()", &[]).await?.get(0)))
    }
}
