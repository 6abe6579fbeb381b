//! The row of `tercet.seal`, which shows whether the tables hold one whole store.
//!
//! A trigger changes the row when somebody empties a table. A cleaner of all tables removes it, and a restore into
//! existing tables adds another one. Each of these gives the table other row versions, so a worker that is
//! [bound](super::fence::Binding) to the one that it has found commits nothing from that moment on. `VACUUM FULL` and
//! `CLUSTER` keep the versions.

use std::time::Duration;

use tokio_postgres::Row;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;
use super::rebuild::{RECOUNT, TIMEOUT};
use super::schema::Flaw;
use super::{count, triggers};

/// The migration that adds the seal, and `tercet.notice`.
pub(super) const VERSION: i32 = 19;

/// The tables whose loss costs nothing, because their rows follow from `tercet.entry`.
const COUNTERS: [&str; 2] = ["key_count", "key_count_change"];

/// The columns that [`flaw`] reads, and `is_original`: whether the row is as a worker has written it.
pub(super) const COLUMNS: &str = "(SELECT count(*) FROM tercet.seal) AS seals, \
     ARRAY(SELECT unnest(emptied)::text FROM tercet.seal ORDER BY 1) AS emptied, \
     EXISTS (SELECT FROM tercet.seal WHERE xmin = sealed_in) AS is_original";

/// The statements that seal the tables as they are.
pub(super) const REPLACE: &str =
    "DELETE FROM tercet.seal; INSERT INTO tercet.seal (sealed_in) VALUES (pg_current_xact_id()::xid)";

/// Returns what is wrong with a store according to the [`COLUMNS`] of its seal.
pub(super) fn flaw(seal: &Row) -> Option<Flaw> {
    let mut emptied: Vec<String> = seal.get("emptied");
    emptied.retain(|table| !COUNTERS.contains(&table.as_str()));
    match seal.get::<_, i64>("seals") {
        0 => Some(Flaw::Emptied(vec!["seal".to_owned()])),
        1 => (!emptied.is_empty()).then_some(Flaw::Emptied(emptied)),
        _ => Some(Flaw::Mixed),
    }
}

/// Returns the tables that somebody has emptied. `seal` is among them if the others are unknown.
pub(super) async fn emptied(client: &Client, timeout: Duration) -> Result<Vec<String>, StoreError> {
    let seal = within(timeout, client.query_one(&format!("SELECT {COLUMNS}"), &[])).await?;
    Ok(match flaw(&seal) {
        None => Vec::new(),
        Some(Flaw::Emptied(tables)) => tables,
        Some(Flaw::Mixed | Flaw::Unfinished) => vec!["seal".to_owned()],
    })
}

/// Breaks the seal if `tercet.entry` was emptied while its triggers were disabled or did not exist yet, and returns whether
/// it did. Only the key counters show that, so call it before the keys are counted again.
pub(super) async fn break_if_keys_are_missing(
    client: &Client,
    timeout: Duration,
) -> Result<bool, StoreError> {
    const BREAK: &str = "UPDATE tercet.seal SET emptied = emptied || 'entry'::name";
    let is_suspect = format!(
        "SELECT FROM tercet.seal WHERE xmin = sealed_in AND ({} OR pg_relation_size('tercet.entry') = 0)",
        triggers::have_lapsed()
    );
    if within(timeout, client.query(&is_suspect, &[])).await?.is_empty()
        || !count::lacks_rows(client, TIMEOUT).await?
    {
        return Ok(false);
    }
    within(timeout, client.batch_execute(BREAK)).await.map(|()| true)
}

/// Makes a seal without a flaw this worker's own, if it was restored or the key counters were emptied. The keys are
/// counted again then: a restore of only the data brings the counters, and also fires the triggers that add to them.
pub(super) async fn renew(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    const IS_DUE: &str = "SELECT FROM tercet.seal WHERE xmin IS DISTINCT FROM sealed_in";
    if within(timeout, client.query(IS_DUE, &[])).await?.is_empty() {
        return Ok(());
    }
    let renew = format!(
        "SET LOCAL statement_timeout = 0; {RECOUNT}; \
         UPDATE tercet.seal SET sealed_in = pg_current_xact_id()::xid, emptied = '{{}}' WHERE emptied <@ '{{{}}}'",
        COUNTERS.join(", ")
    );
    within(TIMEOUT, client.batch_execute(&renew)).await
}
