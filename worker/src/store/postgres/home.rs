//! Reads the [home](Home) of a database, by which frontends tell a copy from its original.

use tercet_common::home::Home;
use tokio_postgres::{Client, Error};

use super::earlier::IS_KNOWN_COPY;
use super::server::system_identifier;

/// Reads the home of a database whose schema is migrated. It needs no privilege.
///
/// The table is `schema_history`, since its first row never changes. That row's `xmin` outlasts freezing, VACUUM FULL and
/// `pg_upgrade`.
pub(super) async fn read(client: &Client) -> Result<Home, Error> {
    let sql = format!(
        "SELECT d.oid, 'tercet.schema_history'::regclass::oid, \
           coalesce((SELECT xmin::text::oid FROM tercet.schema_history ORDER BY version LIMIT 1), 0), \
           (current_setting('server_version_num')::int / 10000)::oid, {IS_KNOWN_COPY} \
         FROM pg_database AS d WHERE datname = current_database()"
    );
    let row = client.query_one(&sql, &[]).await?;
    Ok(Home {
        system: system_identifier(client).await?.map(i64::cast_unsigned),
        database: row.get(0),
        table: row.get(1),
        first_transaction: row.get(2),
        major_version: row.get(3),
        is_known_copy: row.get(4),
    })
}
