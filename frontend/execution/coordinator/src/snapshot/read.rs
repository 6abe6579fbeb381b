//! Opens snapshots and reads their pages. A page is made by listing or scanning the live keys, each as a quorum has it.
//! The snapshot's coverage then replaces the values that were overwritten after the cut.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Database, Databases, Key, KeyFilter, ListedKey, Row, RowId, UnixMillis};
use tercet_core::transactions::names::Names;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};

use super::coverage::{KeyPosition, place_of, start_of};
use super::survey::Survey;
use super::{Page, Scope, Snapshot, SnapshotError};
use crate::databases::numbering::Numbering;
use crate::{Coordinator, CurrentPage, OpError};

const PAGE_KEYS: usize = 5_000;
/// The most bytes of live values on a page of a snapshot. A larger value has a page of its own, so a page never waits
/// for much memory while it holds much.
const PAGE_BYTES: usize = 32 * 1024 * 1024;
/// The number of concurrent reads for a page of a snapshot. Each brings at most a megabyte, because larger values
/// are fetched one at a time.
const READS_AT_ONCE: usize = 128;
/// The most large values that a page fetches at once.
const BODIES_AT_ONCE: usize = 4;
/// A scan that brings fewer values than this saves too few reads to be continued.
const SCANNED_ROWS_MIN: usize = 64;
/// About this many rows can be scanned for the cost of reading one key. A scan brings every row of its range, so it
/// does not pay if fewer of them are wanted.
const ROWS_SCANNED_PER_READ: usize = 3;

impl Coordinator {
    /// Opens a snapshot. Returns its id, its moment, and the partitions that it covers.
    pub async fn begin_snapshot(&self) -> Result<(String, UnixMillis, Vec<Partitions>), SnapshotError> {
        if let Some(shards) = self.shards() {
            shards.enter_own().await?;
        }
        let scope = self.scope();
        let (id, moment) =
            self.snapshots().begin(scope.clone(), None, self.hub(), || self.listing_numbering()).await?;
        Ok((id, moment, scope.partitions()))
    }

    /// Opens a snapshot that an existing reader of the [change queue](tercet_changes::self as changes) continues. No write is
    /// recorded while `at_cut` runs. Returns the snapshot's id.
    pub async fn begin_followed_snapshot(&self, at_cut: impl FnOnce()) -> Result<String, SnapshotError> {
        let at_cut = || {
            at_cut();
            self.numbering()
        };
        Ok(self.snapshots().begin(self.scope(), Some(self.fence().await?), self.hub(), at_cut).await?.0)
    }

    /// Repeats [`live_rows`] until the snapshot's fence has held throughout.
    async fn fenced_rows(
        &self,
        snapshot: &Snapshot,
        from: KeyPosition,
    ) -> Result<(Vec<Arc<Row>>, Option<KeyPosition>), OpError> {
        loop {
            let read = live_rows(self, snapshot, from).await?;
            if snapshot.fence.lock().as_ref().is_none_or(|has_held| has_held()) {
                return Ok(read);
            }
            // The writes for which the fence waits may need this memory.
            drop(read);
            let fence = self.fence().await?;
            *snapshot.fence.lock() = Some(fence);
            *snapshot.survey.lock() = Survey::default();
        }
    }

    fn scope(&self) -> Scope {
        match self.shards().map(|shards| shards.map()) {
            Some(map) => {
                Scope::Shards { own: map.own().map(|(range, _)| range).collect(), arrivals: map.arrivals }
            }
            None => Scope::All { incarnation: self.status().incarnation },
        }
    }

    /// Returns the numbering of databases that determines the order of a listing, since keys are listed by their
    /// stored names. All shards have the same numbering.
    fn listing_numbering(&self) -> Numbering {
        let of_shard =
            self.shards().and_then(|shards| Some(shards.map().own().next()?.1.coordinator.numbering()));
        of_shard.unwrap_or_else(|| self.numbering())
    }

    /// Returns the page with this number, counted from 0, of the snapshot `id`. It must be the next page, or the
    /// last one again. Cancel-safe.
    pub fn snapshot_page<'a>(
        &'a self,
        id: &'a str,
        number: u64,
    ) -> BoxFuture<'a, Result<Arc<Page>, SnapshotError>> {
        Box::pin(async move {
            let unknown = SnapshotError::Gone("it was closed, or its frontend has stopped");
            let snapshot = self.snapshots().find(id).ok_or(unknown)?;
            snapshot.activity.notify_one();
            let mut progress = snapshot.progress.lock().await;
            match &*progress {
                (next, Some(page)) if next - 1 == number => return Ok(page.clone()),
                &(next, _) if next != number => return Err(SnapshotError::WrongPage { next }),
                _ if mutants::on(Mutant::SnapshotKeepsPage) => {}
                // The next page may need the memory.
                _ => progress.1 = None,
            }
            let unread = snapshot.coverage.lock().unread()?;
            let (rows, next) = match unread {
                Some(from) => self.fenced_rows(&snapshot, from).await?,
                None => (Vec::new(), None),
            };
            // A listing may lack keys that a successor has deleted. A read beside the log proves that there is none.
            if let (None, Scope::Shards { own, .. }) = (next, &snapshot.scope) {
                for &partitions in own {
                    self.outline(Names { partitions }.flushed()).await?;
                }
            }
            if self.scope() != snapshot.scope {
                snapshot.coverage.lock().abort("another frontend was active meanwhile");
            }
            let mut page = snapshot.coverage.lock().page(rows, next)?;
            // A follower also writes to spares.
            page.rows.retain(|row| row.key.database().get() < self.databases());
            let page = Arc::new(page);
            *progress = (number + 1, Some(page.clone()));
            Ok(page)
        })
    }
}

/// Live rows from a place on, and where the following ones start. Each value is one that a
/// linearizable read has returned, or would have.
///
/// Keys that were written after the cut are left out, since the coverage would drop their values. Reading those would
/// make a snapshot chase a bulk load, which adds keys about as fast as they can be read.
async fn live_rows(
    coordinator: &Coordinator,
    snapshot: &Snapshot,
    (mut database, from): KeyPosition,
) -> Result<(Vec<Arc<Row>>, Option<KeyPosition>), OpError> {
    let urgency = coordinator.snapshots().urgency();
    let backlog = Backlog { urgency, ..Backlog::of(Partitions::ALL.left_from(from.partition)) };
    let step = coordinator.hub().scheduler().next_step(Job::Backup, 0, || backlog).await;
    // A page waits for a value while it holds others. So the ledger must be able to grant the pages of all snapshots at
    // once, whatever else the frontend holds.
    let pages = coordinator.snapshots().ticket().snapshots().len().max(2);
    let page_bytes = PAGE_BYTES.min(coordinator.hub().memory().transit_bytes / 2 / pages);
    let (limit, bytes_max) = (step.size(PAGE_KEYS), step.size(page_bytes));
    if Databases::OTHERS.has(database) && (database, from) == start_of(database) {
        match next_used(coordinator, snapshot, database, limit).await? {
            Some(used) => database = used,
            None => return Ok((Vec::new(), Some((database, from)))),
        }
    }
    let scanned = match snapshot.is_dense.load(Ordering::Relaxed) {
        _ if coordinator.is_cache(database) => Some(CurrentPage::default()),
        true => coordinator.engine.current_rows(from, from.partition, limit, database).await.ok(),
        false => None,
    };
    let CurrentPage { mut keys, next } = match scanned {
        Some(page) => page,
        None => list(coordinator, snapshot, (database, from), limit, bytes_max).await?,
    };
    let found = keys.len();
    {
        let coverage = snapshot.coverage.lock();
        keys.retain(|(key, _)| !coverage.is_overwritten(key));
    }
    let scanned = keys.iter().filter(|(_, row)| row.is_some()).count();
    let is_narrow = next.is_some_and(|next| next.partition.get() <= from.partition.get() + 1);
    snapshot
        .is_dense
        .store(is_narrow && scanned >= SCANNED_ROWS_MIN && pays(scanned, found), Ordering::Relaxed);
    let reads = stream::iter(keys).map(|(key, scanned)| async move {
        match scanned {
            Some(row) => Ok::<_, OpError>(Some(Arc::new(row))),
            None => Ok(coordinator.outline(key).await?.map(|found| found.row)),
        }
    });
    let mut reads = reads.buffered(READS_AT_ONCE);
    let (mut outlines, mut bytes, mut stopped_at) = (Vec::new(), 0, None);
    while let Some(row) = reads.try_next().await? {
        let Some(row) = row else { continue };
        if !outlines.is_empty() && bytes + row.content.data_len() > bytes_max {
            stopped_at = Some(place_of(&coordinator.listing_numbering(), &row.key));
            break;
        }
        bytes += row.content.data_len();
        outlines.push(row);
    }
    // The outlines behind the page may have come with their bytes, whose memory the page's own values may need.
    drop(reads);
    let fetches = stream::iter(outlines).map(|row| async move {
        if row.content.body().is_some() { coordinator.get(row.key.clone()).await } else { Ok(Some(row)) }
    });
    let rows = fetches
        .buffered(BODIES_AT_ONCE)
        .try_filter_map(|row| std::future::ready(Ok(row)))
        .try_collect()
        .await?;
    if stopped_at.is_some() {
        return Ok((rows, stopped_at));
    }
    let next_database = match database.get() + 1 {
        next if next < coordinator.databases() && coordinator.shards().is_none() => Database::new(next),
        _ => (database != Database::MEDIA_TYPES).then_some(Database::MEDIA_TYPES),
    };
    Ok((rows, next.map(|next| (database, next)).or(next_database.map(start_of))))
}

/// Returns the first database from `first` on that has to be read. If the [`Survey`] is not complete even after one more
/// step, it returns `None`.
async fn next_used(
    coordinator: &Coordinator,
    snapshot: &Snapshot,
    first: Database,
    limit: usize,
) -> Result<Option<Database>, OpError> {
    if !snapshot.survey.lock().is_complete() {
        // The step works on a copy, since it may fail or be cancelled.
        let survey = snapshot.survey.lock().clone();
        let survey = survey.step(coordinator, limit).await?;
        *snapshot.survey.lock() = survey;
    }
    let survey = snapshot.survey.lock();
    Ok(survey.is_complete().then(|| survey.first_used(coordinator, first).unwrap_or(Database::MEDIA_TYPES)))
}

/// Whether scanning a range with this many keys is cheaper than reading the `wanted` ones among them.
fn pays(wanted: usize, keys: usize) -> bool {
    wanted * ROWS_SCANNED_PER_READ >= keys
}

/// Lists a page of live keys, and adds the rows that are cheap to scan. Unlike a scan, a listing passes quickly over
/// tombstones, other databases and sparse partitions, and moves no value that the snapshot would drop.
async fn list(
    coordinator: &Coordinator,
    snapshot: &Snapshot,
    (database, from): KeyPosition,
    limit: usize,
    bytes_max: usize,
) -> Result<CurrentPage, OpError> {
    let listed = coordinator.keys(from, limit, KeyFilter { database, ..KeyFilter::default() }).await?;
    let unchanged = {
        let coverage = snapshot.coverage.lock();
        listed.keys.iter().filter(|listed| !coverage.is_overwritten(&listed.key)).count()
    };
    let mut scanned = match pays(unchanged, listed.keys.len()) {
        true => scan_values(coordinator, database, &listed.keys, bytes_max).await,
        false => HashMap::new(),
    };
    let with_row = |ListedKey { key, .. }| {
        let row = scanned.remove(&key);
        (key, row)
    };
    Ok(CurrentPage { keys: listed.keys.into_iter().map(with_row).collect(), next: listed.next })
}

/// Fetches as many values of the `listed` keys as scans of their range bring cheaply. After an error it returns
/// those that it has, since the caller reads all others one by one.
async fn scan_values(
    coordinator: &Coordinator,
    database: Database,
    mut listed: &[ListedKey],
    bytes_max: usize,
) -> HashMap<Key, Row> {
    let (mut rows, mut bytes) = (HashMap::new(), 0);
    while let Some(&ListedKey { place: (partition, hash), .. }) = listed.first()
        && let Some(&ListedKey { place: (last, _), .. }) = listed.last()
        && bytes < bytes_max
        && let Ok(page) =
            coordinator.engine.current_rows(RowId { partition, hash }, last, listed.len(), database).await
    {
        let scanned = Vec::from_iter(page.keys.into_iter().filter_map(|(key, row)| Some((key, row?))));
        let next = page.next.filter(|_| scanned.len() >= SCANNED_ROWS_MIN);
        bytes += scanned.iter().map(|(_, row)| row.weight()).sum::<usize>();
        rows.extend(scanned);
        let Some(next) = next else { break };
        listed = &listed[listed.partition_point(|key| key.place < (next.partition, next.hash))..];
    }
    rows
}
