//! Gives back the space of partitions that went to other workers.

use tercet_common::{Databases, PartitionId};

use super::super::StoreError;
use super::Session;
use super::columns::smallint;
use super::connect::within;
use super::fence::is_not_replaced;
use super::redo;

/// The most leftover rows that one transaction deletes.
const STEP_ROWS_MAX: usize = 500;

/// The statement that deletes up to `$2` rows of the partitions `$1`. It finds them through the primary key, and locks
/// them in its order.
pub(super) const DROP: &str = concat!(
    "DELETE FROM tercet.entry WHERE ctid = ANY (ARRAY(SELECT e.ctid \
       FROM unnest($1::smallint[]) AS u (id) CROSS JOIN LATERAL (SELECT ctid FROM tercet.entry \
         WHERE partition = u.id ORDER BY key_hash LIMIT $2::bigint FOR UPDATE) AS e LIMIT $2)) AND ",
    is_not_replaced!()
);

pub(super) async fn drop_leftovers(
    session: &Session,
    partitions: &[PartitionId],
    limit: usize,
) -> Result<u64, StoreError> {
    redo::settle(session, partitions).await?;
    let mut ids: Vec<i16> = partitions.iter().copied().map(smallint).collect();
    ids.sort_unstable();
    ids.dedup();
    let mut dropped = 0;
    while dropped < limit {
        let step = STEP_ROWS_MAX.min(limit - dropped);
        let _repair = session.writers.repair_turn().await;
        let client = session.writers.get().await?;
        let gone = within(session.timeout, client.execute(DROP, &[&ids, &(step as i64)])).await;
        // Even a failed statement may have deleted rows.
        partitions.iter().for_each(|id| session.memo.lock().deleted(*id, Databases::ALL));
        let gone = gone?;
        dropped += usize::try_from(gone).unwrap_or(usize::MAX);
        if gone < step as u64 {
            break;
        }
    }
    Ok(dropped as u64)
}
