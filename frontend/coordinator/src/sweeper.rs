//! Removes expired keys that nobody reads.
//!
//! Workers only list rows whose time has passed. Whether they are expired is for the owner to say,
//! and an ordinary read makes it do so: it answers "expired" once a tombstone is acknowledged. See
//! `docs/protocol/deletion.md#expiry`.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use tercet_common::{Databases, PartitionId, UnixMillis};

use super::api::{Coordinator, ReadLevel, RowId, ScanFilter};

/// Keys looked at in one page.
const PAGE: usize = 2_000;
/// Reads under way at once: enough to share commits, and to keep up with clients that write.
const AT_ONCE: usize = 128;

/// Runs for as long as it is polled.
pub async fn run(coordinator: Coordinator, interval: Duration) {
    let mut from = None;
    loop {
        tokio::time::sleep(interval).await;
        if coordinator.status().ready && !tercet_common::time::is_disputed() {
            from = sweep(&coordinator, from).await;
        }
    }
}

/// Runs one round: lists expired keys from `from` on and reads them. Returns where the next round
/// continues after an error, or `None` at the end.
pub async fn sweep(coordinator: &Coordinator, from: Option<RowId>) -> Option<RowId> {
    let expired_by = Some(UnixMillis::latest_over(UnixMillis::now()));
    let filter = ScanFilter { limit: PAGE, with_data: false, expired_by, databases: Databases::ALL };
    // Read from all replicas if possible, which repairs one that missed the deletion.
    let whole = coordinator.status().partitions.under_replicated == 0;
    let level = if whole { ReadLevel::All } else { ReadLevel::Quorum };
    let mut from = from.or_else(|| PartitionId::new(0).map(RowId::start_of));
    while let Some(position) = from {
        let page = coordinator.scan(position, filter).await;
        let Some(page) = coordinator.hub().background().note("looking for expired keys", page) else { break };
        let reads = page.rows.into_iter().map(|row| coordinator.read(row.key, level));
        // Keys that fail are found again in the next round.
        stream::iter(reads).buffer_unordered(AT_ONCE).for_each(|_| async {}).await;
        from = page.next;
    }
    from
}
