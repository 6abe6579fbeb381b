//! Whether a schema is Tercet's to use under its present name. The checks read only catalogs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;
use super::locks::LockKeys;
use super::migrate::migrations;
use super::{history, records};

/// The condition that the schema has an object that only Tercet would create. One of them exists at each step of a restore,
/// and after an interrupted first start of an earlier release.
const HAS_OWN_OBJECTS: &str = "(to_regproc('tercet.break_seal') IS NOT NULL \
     OR EXISTS (SELECT FROM pg_class \
       WHERE relnamespace = to_regnamespace('tercet') AND relkind = 'c' AND relname IN ('ballot', 'promise')) \
     OR EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('tercet.schema_history') AND attname = 'applied_on'))";

/// Refuses a schema whose store was created under another name, and one in which a new store would lie among an
/// application's objects. A store that exists is served whatever somebody has put beside it.
pub(super) async fn check(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    let has_objects = format!("SELECT {HAS_OWN_OBJECTS} AND {}", history::HAS_OBJECTS);
    match within(timeout, client.query_one(&has_objects, &[])).await?.get(0) {
        true => check_name(client, timeout).await,
        false => check_free(client, timeout).await,
    }
}

/// Refuses a schema that was renamed, or restored under another name. The bodies of its functions still name the former
/// schema, so its triggers would write to whichever store has that name now.
///
/// `take_back_records` shows this by the key of its lock, which no edit of a dump adapts. A store without that function
/// is of a release that knew only the default schema.
async fn check_name(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    const FUNCTION: &str = "SELECT to_regclass('tercet.identity') IS NOT NULL, (SELECT prosrc FROM pg_proc \
         WHERE pronamespace = to_regnamespace('tercet') AND proname = 'take_back_records' ORDER BY oid LIMIT 1)";
    let (schema, found) = (client.schema(), within(timeout, client.query_one(FUNCTION, &[])).await?);
    let (has_tables, function): (bool, Option<&str>) = (found.get(0), found.get(1));
    let is_at_home = match function {
        Some(body) => body.contains(&LockKeys::of(schema).worker_literal()),
        None => schema.is_default() || !has_tables,
    };
    if is_at_home {
        return Ok(());
    }
    Err(StoreError::Refused(format!(
        "the store in the schema {schema} was created under another name, on which its functions depend. Rename the \
         schema back, or restore its dump unchanged. To give the keys another schema, move them with `tercet backup` and \
         `tercet restore`"
    )))
}

/// Refuses to create a store in a schema that an application uses, or would use from then on.
async fn check_free(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    // PostgreSQL's default `search_path` puts the schema that has the role's name before `public`.
    const IS_APPLICATIONS_ROLE: &str = "SELECT FROM pg_class \
         WHERE relowner = to_regrole('tercet') AND relnamespace = to_regnamespace('public') LIMIT 1";
    let schema = client.schema();
    let reason = if let Some(object) = foreign_object(client, timeout).await? {
        format!("it holds {object}, which is not Tercet's")
    } else if !schema.is_default()
        && within(timeout, client.query_opt(IS_APPLICATIONS_ROLE, &[])).await?.is_some()
    {
        "the role of that name has tables in the schema public, and would look for them in this one first"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(StoreError::Refused(format!(
        "the schema {schema} must not be used: {reason}. Give Tercet a schema of its own with `--schema`"
    )))
}

/// Describes one of the objects in the schema that Tercet has not created. Returns `None` if there is none.
///
/// Names alone would not do: an application may well have a table `notice`, which a migration would drop.
pub(super) async fn foreign_object(client: &Client, timeout: Duration) -> Result<Option<String>, StoreError> {
    let sql = format!(
        "SELECT min(pg_describe_object(classid, objid, 0)) FROM pg_depend AS d \
         WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('tercet') AND deptype = 'n' \
           AND NOT EXISTS (SELECT FROM pg_depend \
             WHERE (classid, objid, objsubid, deptype) = (d.classid, d.objid, 0, 'i')) \
           AND ({HAS_OWN_OBJECTS} AND CASE classid \
             WHEN 'pg_class'::regclass THEN (SELECT relname FROM pg_class WHERE oid = objid) \
             WHEN 'pg_proc'::regclass THEN (SELECT proname FROM pg_proc WHERE oid = objid) \
             WHEN 'pg_type'::regclass THEN (SELECT typname FROM pg_type WHERE oid = objid) \
           END = ANY ({} || $1::name[])) IS NOT TRUE",
        records::NAMES
    );
    let names = Vec::from_iter(names_in_migrations());
    Ok(within(timeout, client.query_one(&sql, &[&names])).await?.get(0))
}

/// Returns each name that a migration qualifies with the schema.
fn names_in_migrations() -> BTreeSet<String> {
    let migrations = migrations();
    let qualified = migrations.iter().filter_map(|it| it.sql()).flat_map(|sql| sql.split("tercet.").skip(1));
    let names =
        qualified.filter_map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next());
    names.map(str::to_owned).collect()
}
