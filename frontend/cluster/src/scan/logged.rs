//! Asks the transaction log for the keys whose latest state the workers may lack. The rules:
//! `docs/protocol/transactions.md#listings-and-the-log`.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tercet_common::{Database, Key, KeyFilter, Row, UnixMillis};
use tercet_coordinator::api::{Change, Coordinator, OpError, RowId};
use tercet_core::transactions::{Changes, Selection, Unapplied, names};
use tokio::time::timeout;

use super::listing::{self, PAGE_KEYS_MAX};
use super::overlay::Overlay;
use crate::{Cluster, ClusterEngine};

/// The most keys that [`put_ahead`] puts at once.
const PUTS_AT_ONCE: usize = 256;

/// The selected keys. One that is still marked as `may_be_void` has to be read.
///
/// Exit markers are very rare. So one listing rules them out for all recovered keys, instead of a read for each.
pub(super) async fn select(cluster: &Cluster, selection: Selection) -> Result<Unapplied, OpError> {
    let has_markers = &cluster.has_exit_markers;
    let was_ruled_out = has_markers.get() == Some(&false);
    let mut found = cluster.transactor.unapplied(selection.clone()).await?;
    if !was_ruled_out {
        if !found.keys.iter().any(|logged| logged.may_be_void)
            || has_markers.get_or_try_init(|| find_exit_marker(cluster)).await != Ok(&false)
        {
            return Ok(found);
        }
        // A checkpoint may have deleted a marker since the first answer, but then its key is no longer recovered.
        found = cluster.transactor.unapplied(selection).await?;
    }
    found.keys.iter_mut().for_each(|logged| logged.may_be_void = false);
    Ok(found)
}

/// Whether a worker lists an exit marker in this shard. A frontend writes one only to replace another.
async fn find_exit_marker(cluster: &Cluster) -> Result<bool, OpError> {
    // The prefix lets the workers skip the keys of other databases through their prefix index.
    let filter = KeyFilter { database: Database::TRANSACTIONS, prefix: "{".into(), data_type: None };
    let workers_only = Overlay::empty(&filter, UnixMillis::now());
    let mut next = Some(RowId::start_of(cluster.partitions.first));
    while let Some(from) = next {
        let page = listing::at_workers(cluster, from, PAGE_KEYS_MAX, &workers_only).await?;
        if page.keys.iter().chain(&page.in_doubt).any(|listed| names::is_exit_marker(&listed.key)) {
            return Ok(true);
        }
        next = page.next;
    }
    Ok(false)
}

/// Reads keys by their stored names, for a listing or a count that may run inside a script.
pub(super) struct Reader<'a> {
    cluster: &'a Cluster,
    coordinator: Coordinator,
}

impl<'a> Reader<'a> {
    /// The most reads that a caller should have under way.
    pub(super) const AT_ONCE: usize = 64;

    pub(super) fn new(cluster: &'a Arc<Cluster>) -> Self {
        Self { cluster, coordinator: coordinator_of(cluster) }
    }

    /// The key's live version, perhaps without the bytes of its value.
    pub(super) async fn read(&self, key: Key) -> Result<Option<Arc<Row>>, OpError> {
        // A read would wait for the key's lock, which the script that lists may hold.
        match self.cluster.transactor.peek(key.clone()).await {
            Some(row) => Ok(row),
            None => Ok(self.coordinator.outline(key).await?.map(|found| found.row)),
        }
    }
}

/// Puts the first `limit` logged keys at or after `from` ahead of their checkpoint, and returns the next logged key.
/// Failures are ignored, because a worker's rows are worth showing even while a transaction cannot be applied.
pub(super) async fn put_ahead(
    cluster: &Arc<Cluster>,
    from: RowId,
    limit: usize,
    database: Database,
) -> Option<RowId> {
    let selection = Selection { from, limit, ..Selection::all(Changes::Unapplied, database.into()) };
    let Unapplied { keys, next } = cluster.transactor.unapplied(selection).await.ok()?;
    if !keys.is_empty() {
        let coordinator = coordinator_of(cluster);
        // An update is shown real ballots, so the key's steps are put first.
        let puts = stream::iter(keys)
            .map(move |logged| coordinator.update_outline(logged.key, |_, _| (Change::Keep, ())));
        let _ = timeout(cluster.config.request_timeout, puts.buffer_unordered(PUTS_AT_ONCE).count()).await;
    }
    next
}

fn coordinator_of(cluster: &Arc<Cluster>) -> Coordinator {
    Coordinator::new(Arc::new(ClusterEngine(cluster.clone()))).as_stored()
}
