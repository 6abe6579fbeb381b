//! Keeps the triggers in force that maintain the checksums of the worker's records, the key counters and the seal.
//! Tools for restoring, moving and cleaning databases disable triggers, or leave them out.

use std::time::Duration;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;
use super::migrate::event_triggers_path;
use super::rebuild::{RECOUNT, TIMEOUT};

/// The number of triggers that `tercet.restore_triggers()` creates, and their number in a schema without a seal.
const COUNT: u32 = 27;
const COUNT_UNSEALED: u32 = 8;

/// Returns the condition that fewer than `count` of the worker's triggers are in one of these states of `tgenabled`.
fn are_fewer_than(count: u32, states: &str) -> String {
    format!(
        "(SELECT count(*) < {count} FROM pg_trigger AS t JOIN pg_class AS c ON c.oid = t.tgrelid \
         WHERE c.relnamespace = to_regnamespace('tercet') AND t.tgenabled IN ({states}) AND t.tgname IN \
           ('keep_checksum', 'count_inserted', 'count_updated', 'count_deleted', 'seal_truncated', 'seal_deleted', 'seal_loaded'))"
    )
}

/// Returns the condition that a trigger is missing, or does not fire in every session.
pub(super) fn have_lapsed() -> String {
    are_fewer_than(COUNT, "'A'")
}

/// Returns the condition that a trigger is missing or disabled, as one is until the very end of a restore.
pub(super) fn are_incomplete(is_sealed: bool) -> String {
    are_fewer_than(if is_sealed { COUNT } else { COUNT_UNSEALED }, "'A', 'O', 'R'")
}

/// Restores lapsed triggers, and counts the keys again, since writes may have gone uncounted. The caller is the only
/// writer, and the schema is current.
pub(super) async fn restore(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    if !within(timeout, client.query_one(&format!("SELECT {}", have_lapsed()), &[])).await?.get::<_, bool>(0)
    {
        return Ok(());
    }
    tracing::warn!(
        "somebody has disabled or dropped the worker's triggers; restoring them, and counting the keys"
    );
    let restore = format!(
        "SET LOCAL statement_timeout = 0; {}; SELECT tercet.restore_triggers(); {RECOUNT}",
        event_triggers_path!(local)
    );
    within(TIMEOUT, client.batch_execute(&restore)).await
}
