//! Keeps the records that a rebuild removes, in `tercet.set_aside`. The rules: `docs/protocol/damage.md#broken-databases`.
//!
//! A worker cannot tell damage to its own disk from a cause that has struck all workers alike. If all of them destroyed
//! their records, that would end the cluster.

use std::time::Duration;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;

/// The number of the rebuild that runs in this transaction.
const REBUILD: &str =
    "(SELECT coalesce(max(rebuild), 0) + 1 FROM tercet.set_aside WHERE rebuilt_at <> now())";

/// The query for the seq up to which the redo log is obsolete for each partition. A record that this rebuild has set
/// aside counts too: it may be taken back, and a row that was deleted since must not have returned from the log.
pub(super) const APPLIED_SEQS: &str = "SELECT max(seq) FROM ( \
       SELECT id::integer, applied_seq FROM tercet.partition \
       UNION ALL SELECT (record->>'id')::integer, (record->>'applied_seq')::bigint FROM tercet.set_aside \
         WHERE source = 'partition' AND rebuilt_at = now() \
     ) AS records (id, seq) WHERE id BETWEEN 0 AND 1023 GROUP BY id ORDER BY id";

fn copy(table: &str, among: &str, is_damaged: bool) -> String {
    format!(
        "INSERT INTO tercet.set_aside (rebuild, source, is_damaged, record) \
         SELECT {REBUILD}, '{table}', {is_damaged}, to_jsonb(t) FROM tercet.{table} AS t WHERE {among}"
    )
}

/// The statement that copies the damaged rows with these `ctid`s.
pub(super) fn copy_damaged(table: &str, rows: &[String]) -> String {
    copy(table, &format!("ctid = ANY (ARRAY['{}']::tid[])", rows.join("', '")), true)
}

/// The statements that copy what is left of an identity: its own row, its partitions, and the end of its journal.
pub(super) fn copy_identity() -> String {
    let last = "seq = (SELECT max(seq) FROM tercet.journal)";
    [copy("identity", "true", false), copy("partition", "true", false), copy("journal", last, false)]
        .join("; ")
}

/// The statements that move the holes out of their table. They belong to the identity that is given up.
pub(super) fn move_holes() -> String {
    format!("{}; TRUNCATE tercet.hole", copy("hole", "true", false))
}

/// Takes back an identity whose records pass their checksums after all, unless the cluster has gone on without it.
/// The caller holds the lock, and the schema is current.
pub(super) async fn take_back_if_intact(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    const TAKE_BACK: &str = "SELECT tercet.take_back_records(only_if_intact => true)::text";
    match within(timeout, client.query_one(TAKE_BACK, &[])).await {
        Ok(row) => {
            if let Some(uuid) = row.get::<_, Option<&str>>(0) {
                tracing::warn!(uuid, "took back the records that were set aside, since they are intact");
            }
        }
        // A damaged record may not even parse, and the worker does not need it.
        Err(StoreError::Failed(error)) => tracing::warn!(error, "cannot read the records that are set aside"),
        Err(error) => return Err(error),
    }
    Ok(())
}
