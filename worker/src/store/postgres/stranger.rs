//! Finds the signs that a [sole](crate::sole) worker belongs to another application than the store in its database.

use tokio_postgres::Client;

use super::super::{Login, StoreError};
use super::connect::{SILENCE_MAX, within};
use super::conninfo::Conninfo;

/// The query for the database, the role's usual `search_path`, and the schema that `$user` stands for there.
const LOGIN: &str = "SELECT (SELECT concat_ws('/', datname, oid) FROM pg_database WHERE datname = current_database()), \
       (SELECT reset_val FROM pg_settings WHERE name = 'search_path'), \
       (SELECT nspname::text FROM pg_namespace WHERE nspname = current_user)";

/// The query for the schema's owner. It has a row only if the role may not read and write the keys.
const LACKS_RIGHTS: &str = "SELECT pg_get_userbyid(nspowner)::text FROM pg_namespace AS n WHERE nspname = 'tercet' \
     AND (NOT has_schema_privilege(n.oid, 'USAGE') OR EXISTS ( \
       SELECT FROM pg_class AS c, unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed \
       WHERE relnamespace = n.oid AND relname = 'entry' AND NOT has_table_privilege(c.oid, needed)))";

/// Refuses a role that could not serve the store. As a standby, it would give its clients the holder's rights.
pub(super) async fn check_rights(client: &Client) -> Result<(), StoreError> {
    let Some(row) = within(SILENCE_MAX, client.query_typed_opt(LACKS_RIGHTS, &[])).await? else {
        return Ok(());
    };
    Err(StoreError::Refused(format!(
        "the role may not write to the schema tercet, which belongs to `{}`. A database holds one store, so give another \
         application a database of its own. If this process is meant to share the keys, let its role act as that owner",
        row.get::<_, &str>(0)
    )))
}

/// Describes the login of a connection that was made with `conninfo`.
pub(super) async fn login(client: &Client, conninfo: &Conninfo) -> Result<Login, StoreError> {
    let row = within(SILENCE_MAX, client.query_one(LOGIN, &[])).await?;
    // A pooler may have kept the options from the server.
    let asked = conninfo.server_options.as_deref().and_then(search_path_in);
    let schema = first_schema(asked.as_deref().unwrap_or_else(|| row.get(1)), row.get(2));
    Ok(Login {
        database: row.get(0),
        account: format!("{}/{}", conninfo.user, asked.unwrap_or_default()),
        schema,
    })
}

/// Returns the `search_path` that these `options` of a connection string set.
fn search_path_in(options: &str) -> Option<String> {
    let options = options.to_lowercase().replace("search-path=", "search_path=").replace("\\ ", "");
    Some(options.rsplit_once("search_path=")?.1.split([' ', '\t']).next()?.to_owned())
}

/// Returns the first schema of a `search_path` that could hold an application's tables. `of_user` is the schema that has
/// the role's name, if there is one.
fn first_schema(search_path: &str, of_user: Option<&str>) -> String {
    search_path
        .split(',')
        .map(|name| name.trim_matches([' ', '"', '\'']))
        .filter_map(|name| if name == "$user" { of_user } else { Some(name) })
        .map(str::to_lowercase)
        .find(|name| !["", "tercet", "pg_catalog", "pg_temp"].contains(&name.as_str()))
        .unwrap_or_else(|| "public".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_search_path_gives_its_first_schema() {
        let schema = |options| first_schema(&search_path_in(options).unwrap(), None);
        for options in [
            "-csearch_path=staging",
            "-c search_path=Staging,public -c jit=off",
            "--search-path=\"staging\",\\ public",
            "-csearch_path=first -cSEARCH_PATH=staging",
            "-csearch_path=pg_catalog,$user,tercet,staging",
        ] {
            assert_eq!(schema(options), "staging", "{options}");
        }
        assert_eq!((schema("-csearch_path="), search_path_in("-cjit=off")), ("public".to_owned(), None));
        let usual = [None, Some("tercet"), Some("staging")].map(|own| first_schema("\"$user\", public", own));
        assert_eq!(usual, ["public", "public", "staging"]);
    }
}
