//! Reads the [home](Home) of a database, by which frontends tell a copy from its original.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tercet_common::home::{Address, Home};
use tokio_postgres::Error;

use super::client::Client;
use super::conninfo::Endpoint;
use super::earlier::IS_KNOWN_COPY;
use super::server::{hash, system_identifier};

/// Returns the address of a server that was reached at one of these `endpoints`, without its directory.
pub(super) fn address(endpoints: &[Endpoint], port: u32, ip: Option<IpAddr>) -> Address {
    let servers = BTreeSet::from_iter(endpoints.iter().map(Endpoint::to_string));
    let ip = ip.map(|ip| ip.to_canonical()).filter(|ip| !ip.is_loopback());
    Address {
        url: hash(&Vec::from_iter(servers).join(",")),
        port,
        ip: ip.map(|ip| hash(&ip.to_string())),
        directory: None,
    }
}

/// Reads the home of a database whose schema is migrated. `endpoints` are those of the worker's URL. It needs no
/// privilege.
///
/// The table is `schema_history`, since its first row never changes. That row's `xmin` outlasts freezing, VACUUM FULL and
/// `pg_upgrade`.
pub(super) async fn read(client: &Client, endpoints: &[Endpoint]) -> Result<Home, Error> {
    let sql = format!(
        "SELECT d.oid, 'tercet.schema_history'::regclass::oid, \
           coalesce((SELECT xmin::text::oid FROM tercet.schema_history ORDER BY version LIMIT 1), 0), \
           (current_setting('server_version_num')::int / 10000)::oid, {IS_KNOWN_COPY}, \
           current_setting('port')::oid, inet_server_addr(), \
           (SELECT setting FROM pg_settings WHERE name = 'data_directory') \
         FROM pg_database AS d WHERE datname = current_database()"
    );
    let row = client.query_one(&sql, &[]).await?;
    let directory = row.get::<_, Option<&str>>(7).map(hash);
    let address = Address { directory, ..address(endpoints, row.get(5), row.get(6)) };
    Ok(Home {
        system: system_identifier(client).await?.map(i64::cast_unsigned),
        database: row.get(0),
        table: row.get(1),
        first_transaction: row.get(2),
        major_version: row.get(3),
        address,
        is_known_copy: row.get(4),
    })
}
