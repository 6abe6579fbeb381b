//! Finds the signs that a worker belongs to another application than the store in its schema. Most are for a
//! [sole](crate::sole) worker, which often has an application's URL.

use super::super::{Login, StoreError};
use super::client::Client;
use super::connect::{SILENCE_MAX, within};
use super::conninfo::Conninfo;
use crate::config::SchemaName;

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
    let Some(row) = within(SILENCE_MAX, client.query_unprepared(LACKS_RIGHTS)).await? else {
        return Ok(());
    };
    Err(StoreError::Refused(format!(
        "the role may not write to the schema {}, which belongs to `{}`. Give another application a store of its own with \
         `--schema`. If this process is meant to share the keys, let its role act as that owner",
        client.schema(),
        row.get::<_, &str>(0)
    )))
}

/// Refuses a connection string whose application must not have its store in `schema`. Its tables would lie among
/// Tercet's, or environments that differ only in their URLs' schemas would share the default store.
pub(super) fn check_schemas(conninfo: &Conninfo, schema: &SchemaName) -> Result<(), StoreError> {
    let refusal = if schema.is_default() {
        schemas_in_url(conninfo).map(|_| {
            "`schema` in the database's URL is the application's, and would not keep its keys apart from those of others. \
             Give Tercet a further schema with `--schema`, or leave that option out to use the store in the schema tercet"
                .to_owned()
        })
    } else {
        let paths = [conninfo.application_schemas.clone(), search_path_in_options(conninfo)];
        let is_shared =
            paths.iter().flatten().flat_map(|path| names_in(path)).any(|it| it == schema.as_str());
        is_shared.then(|| {
            format!(
                "the database's URL or PGOPTIONS gives the schema {schema} to an application, whose tables must not lie \
                 among Tercet's. Choose another name for `--schema`, or take this one out of `schema` and `search_path`"
            )
        })
    };
    refusal.map_or(Ok(()), |reason| Err(StoreError::Refused(reason)))
}

/// Returns the application's schemas in the URL, unless they are the usual ones, which tell no environments apart.
fn schemas_in_url(conninfo: &Conninfo) -> Option<&str> {
    conninfo.application_schemas.as_deref().filter(|path| !["public", "tercet"].contains(path))
}

/// Describes the login of a connection that was made with `conninfo`.
pub(super) async fn login(client: &Client, conninfo: &Conninfo) -> Result<Login, StoreError> {
    let row = within(SILENCE_MAX, client.query_one(LOGIN, &[])).await?;
    // A pooler may have kept the options from the server.
    let asked = schemas_in_url(conninfo).map(str::to_owned).or_else(|| search_path_in_options(conninfo));
    let schema = first_schema(asked.as_deref().unwrap_or_else(|| row.get(1)), row.get(2), client.schema());
    Ok(Login {
        database: row.get(0),
        account: format!("{}/{}", conninfo.user, asked.unwrap_or_default()),
        schema,
    })
}

fn search_path_in_options(conninfo: &Conninfo) -> Option<String> {
    conninfo.server_options.as_deref().and_then(search_path_in)
}

/// Returns the `search_path` that these `options` of a connection string set.
fn search_path_in(options: &str) -> Option<String> {
    let options = options.to_lowercase().replace("search-path=", "search_path=").replace("\\ ", "");
    Some(options.rsplit_once("search_path=")?.1.split([' ', '\t']).next()?.to_owned())
}

fn names_in(search_path: &str) -> impl Iterator<Item = &str> {
    search_path.split(',').map(|name| name.trim_matches([' ', '"', '\'']))
}

/// Returns the first schema of a `search_path` that could hold an application's tables. `of_user` is the schema that has
/// the role's name, if there is one, and `own` is that of the store.
fn first_schema(search_path: &str, of_user: Option<&str>, own: &SchemaName) -> String {
    names_in(search_path)
        .filter_map(|name| if name == "$user" { of_user } else { Some(name) })
        .map(str::to_lowercase)
        .find(|name| !["", "tercet", own.as_str(), "pg_catalog", "pg_temp"].contains(&name.as_str()))
        .unwrap_or_else(|| "public".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_search_path_gives_its_first_schema() {
        let jobs: SchemaName = "jobs".parse().unwrap();
        let schema = |options| first_schema(&search_path_in(options).unwrap(), None, &jobs);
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
        let usual = [None, Some("tercet"), Some("jobs"), Some("staging")];
        let usual = usual.map(|of_user| first_schema("\"$user\", public", of_user, &jobs));
        assert_eq!(usual, ["public", "public", "public", "staging"]);
    }

    #[test]
    fn the_schema_in_an_applications_url_needs_another_one_for_the_store() {
        for (query, schema, is_accepted) in [
            ("schema=public", "tercet", true),
            ("schema=tercet", "tercet", true),
            ("schema=staging", "tercet", false),
            ("currentSchema=staging", "tercet", false),
            ("schema=staging", "staging_kv", true),
            ("schema=staging", "staging", false),
            ("search_path=public,Staging", "staging", false),
            ("options=-csearch_path%3Dstaging", "staging", false),
        ] {
            let conninfo = Conninfo::parse(&format!("postgres://u@h/d?{query}"), &|_| None).unwrap();
            match check_schemas(&conninfo, &schema.parse().unwrap()) {
                Ok(()) => assert!(is_accepted, "{query}"),
                Err(error) => assert!(!is_accepted && error.to_string().contains("`--schema`"), "{query}"),
            }
        }
    }
}
