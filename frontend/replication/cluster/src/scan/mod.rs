//! Scans that want rows, not only keys: what has expired, what one worker holds.
//!
//! Every worker that can be reached gives its page of the same range, and the pages are merged. A
//! key that a quorum acknowledged is on two of its three replicas; as long as at most one replica
//! of each partition is out of reach, at least one page has it. For each key the highest ballot
//! wins, tombstones included, so a stale copy does not show a deleted key. Weak all the same: pages
//! are read one after the other, and while clients write.

pub(super) mod count;
pub(super) mod exact;
pub(super) mod expired;
pub(super) mod fence;
pub(super) mod listing;
mod logged;
mod moment;
mod overlay;
mod pages;
pub(super) mod sample;
pub(super) mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_common::{Ballot, Database, Row, UnixMillis};
use tercet_coordinator::api::{Coordinator, OpError, RowId, ScanFilter, ScanPage, WorkerReadError};
use tercet_coordinator::databases::copies::may_have_value;
use tercet_core::op::ReadLevel;
use tercet_proto::scan::Scanned;
use tercet_proto::v1;
use tercet_ring::Partitions;

use crate::context::Context;
use crate::cores::Cores;
use crate::repair::RepairQueue;
use crate::roster::RingState;
use crate::scan::exact::LargeCounts;
use crate::scan::logged::ExitMarkers;
use crate::scan::moment::Moment;
use crate::scan::pages::Plan;
use crate::transactor::Transactor;
use crate::workers::Workers;

/// The most rows requested from a worker at once.
const PAGE_ROWS_MAX: usize = 10_000;

/// Makes a coordinator for the shard's own engine, or returns `None` if that is gone.
type NewCoordinator = Box<dyn Fn() -> Option<Coordinator> + Send + Sync>;

/// The sources of listings and counts, and the two results that these share.
pub(crate) struct Scans {
    context: Arc<Context>,
    workers: Arc<Workers>,
    cores: Arc<Cores>,
    transactor: Arc<Transactor>,
    repairs: Arc<RepairQueue>,
    /// Listings read single keys as a client would, if the workers' pages leave those in doubt.
    coordinator: NewCoordinator,
    exit_markers: ExitMarkers,
    large_counts: LargeCounts,
}

impl Scans {
    pub(crate) fn new(
        context: &Arc<Context>,
        workers: &Arc<Workers>,
        cores: &Arc<Cores>,
        transactor: &Arc<Transactor>,
        repairs: &Arc<RepairQueue>,
        coordinator: NewCoordinator,
    ) -> Arc<Self> {
        let (context, workers, cores) = (context.clone(), workers.clone(), cores.clone());
        let (transactor, repairs) = (transactor.clone(), repairs.clone());
        let (exit_markers, large_counts) = Default::default();
        Arc::new(Self {
            context,
            workers,
            cores,
            transactor,
            repairs,
            coordinator,
            exit_markers,
            large_counts,
        })
    }

    fn ring(&self) -> Result<Arc<RingState>, OpError> {
        self.workers.ring().ok_or(OpError::STARTING)
    }
}

/// Returns a page of the rows that `filter` selects. Implements [`tercet_coordinator::engine::Listings::scan`].
pub(super) async fn scan(scans: &Scans, from: RowId, filter: ScanFilter) -> Result<ScanPage, OpError> {
    // The time comes first, so that the workers have every renewal up to it.
    let now = UnixMillis::now();
    // A search for expired keys need not wait: the next one finds the keys that only the
    // log holds.
    if filter.expired_by.is_none() {
        scans.transactor.applied().await?;
    }
    // A tombstone must be seen to outvote a stale value. Expired rows are judged by a read of each.
    let ring = scans.ring()?;
    let pages = pages_of_all(scans, &ring, from, filter, filter.expired_by.is_none()).await?;
    Ok(merge(pages.into_iter().map(|(_, page)| page).collect(), filter, now))
}

/// Returns a page of rows without their data, with every key that may have a value on the workers, even an outdated or
/// expired one. `level` says how many replicas must answer. Implements [`tercet_coordinator::engine::Flushes::copies`].
pub(super) async fn copies(
    scans: &Scans,
    from: RowId,
    limit: usize,
    databases: tercet_common::Databases,
    level: ReadLevel,
) -> Result<ScanPage, OpError> {
    let filter = ScanFilter { limit, with_data: false, expired_by: None, databases };
    let ring = scans.ring()?;
    // Tombstones are many, and matter only if a replica does not answer.
    let mut pages = Vec::new();
    if !ring.up().contains(&false) {
        pages = pages_of_all(scans, &ring, from, filter, false).await?;
    }
    if pages.len() < ring.workers.len() {
        if level == ReadLevel::All {
            return Err(OpError::ReadUnavailable);
        }
        pages = pages_of_all(scans, &ring, from, filter, true).await?;
    }
    let next = pages.iter().filter_map(|(_, page)| page.next).min();
    let mut keys: BTreeMap<RowId, Vec<_>> = BTreeMap::new();
    for (member, page) in pages {
        // Damaged rows may be of any database.
        for row in page.rows.into_iter().filter(|row| databases.has(row.key.database())) {
            keys.entry(RowId::of(&row.key)).or_default().push((ring.workers[member], row));
        }
    }
    keys.retain(|id, copies| {
        next.is_none_or(|next| *id < next) && may_have_value(&ring.group(id.partition), copies)
    });
    Ok(ScanPage { rows: keys.into_values().filter_map(|mut copies| Some(copies.pop()?.1)).collect(), next })
}

/// Asks all available members of the ring for a page from `from` on. Returns the index and the page of each member that
/// answers.
async fn pages_of_all(
    scans: &Scans,
    ring: &RingState,
    from: RowId,
    filter: ScanFilter,
    with_tombstones: bool,
) -> Result<Vec<(usize, ScanPage)>, OpError> {
    pages_within(scans, ring, pages::rest_of(scans.context.partitions, from), filter, with_tombstones).await
}

/// Does what [`pages_of_all`] does, but from `from` only to the end of `partitions`.
async fn pages_within(
    scans: &Scans,
    ring: &RingState,
    (from, partitions): (RowId, Partitions),
    filter: ScanFilter,
    with_tombstones: bool,
) -> Result<Vec<(usize, ScanPage)>, OpError> {
    let request = v1::ScanRequest {
        with_data: filter.with_data,
        expired_by_ms: filter.expired_by.map(|at| at.0),
        with_tombstones,
        first_database: filter.databases.first.get().into(),
        last_database: filter.databases.last.get().into(),
        ..pages::request(from, partitions, filter.limit.min(PAGE_ROWS_MAX))
    };
    let plan = Plan {
        partitions,
        asked: ring.available(partitions)?,
        hedge_after: scans.context.config.replica_timeout,
        // A worker that hangs delays the scan by at most this.
        grace: scans.context.config.replica_timeout,
    };
    ring.gather(plan, &request, page).await
}

/// Merges pages of the same range. What lies past the end of the shortest unfinished page is not
/// known yet, so the merged page ends there.
fn merge(pages: Vec<ScanPage>, filter: ScanFilter, now: UnixMillis) -> ScanPage {
    let next = pages.iter().filter_map(|page| page.next).min();
    let mut newest: BTreeMap<RowId, Row> = BTreeMap::new();
    for row in pages.into_iter().flat_map(|page| page.rows).filter(|row| row.ballot > Ballot::ZERO) {
        let place = RowId { partition: row.key.partition(), hash: row.key.hash() };
        if next.is_some_and(|next| place >= next) {
            continue;
        }
        match newest.get(&place) {
            Some(other) if other.ballot >= row.ballot => {}
            _ => drop(newest.insert(place, row)),
        }
    }
    let wanted = |row: &Row| match filter.expired_by {
        None => row.content.is_live(now),
        Some(by) => row.content.expires_at().is_some_and(|at| at <= by),
    };
    ScanPage { rows: newest.into_values().filter(wanted).collect(), next }
}

/// Returns the rows of a worker's reply, and fails if a row does not match its checksum. Rows that the worker reports as
/// damaged come as quarantined values at ballot zero, so that a flush deletes their keys.
fn page(Scanned { mut rows, damaged, next, .. }: Scanned) -> Result<ScanPage, String> {
    let has_damage = !damaged.is_empty();
    rows.extend(damaged);
    if rows.iter().any(Row::is_damaged) {
        return Err("a copy fails its checksum".to_owned());
    }
    if has_damage {
        rows.retain(|row| next.is_none_or(|next| RowId::of(&row.key) < next));
        rows.sort_by_cached_key(|row| RowId::of(&row.key));
        rows.dedup_by(|later, first| later.key == first.key);
    }
    Ok(ScanPage { rows, next })
}

/// Returns a page of the live rows that one worker holds of a database, whether they are current or not.
/// The rows have their data, except for the bodies and pages of large values.
pub(super) async fn worker_page(
    scans: &Scans,
    worker: &str,
    from: RowId,
    limit: usize,
    database: Database,
) -> Result<ScanPage, WorkerReadError> {
    let peers = scans.workers.roster.all();
    // The newest connected peer with this id.
    let link = peers.into_iter().rev().map(|peer| peer.link);
    let Some(link) = link.filter(|link| link.id().as_str() == worker).find(|link| link.client().is_some())
    else {
        return Err(WorkerReadError::Unknown(worker.to_owned()));
    };
    let (moment, limit) = (Moment::take(scans, database.into()), limit.clamp(1, PAGE_ROWS_MAX));
    let end = logged::put_ahead(scans, from, limit, database).await;
    let request = v1::ScanRequest {
        with_data: true,
        first_database: database.get().into(),
        last_database: database.get().into(),
        ..pages::request(from, scans.context.partitions, limit)
    };
    let mut page = pages::ask(link, request)
        .await
        .and_then(page)
        .map_err(|error| WorkerReadError::Failed(worker.to_owned(), error))?;
    page.rows.retain(|row| row.key.database() == database && moment.shows(row));
    if let Some(end) = end.filter(|end| page.next.is_none_or(|next| *end < next)) {
        page.rows.retain(|row| RowId::of(&row.key) < end);
        page.next = Some(end);
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use tercet_common::{Ballot, Content, Databases, Key, VectorClock};

    use super::*;

    const KEYS: ScanFilter =
        ScanFilter { limit: 10, with_data: true, expired_by: None, databases: Databases::ALL };

    fn row(key: &str, seq: u64, content: Content) -> Row {
        let key = Key::new(Database::ZERO, key.to_owned()).unwrap();
        Row {
            key,
            ballot: Ballot { seq, ..Ballot::ZERO },
            clock: VectorClock::new(),
            content,
            checksum: None,
        }
    }

    fn value(text: &'static str) -> Content {
        Content::string(text, None)
    }

    #[test]
    fn the_highest_ballot_wins_also_as_a_tombstone() {
        let stale = ScanPage { rows: vec![row("a", 1, value("old")), row("b", 1, value("b"))], next: None };
        let fresh = ScanPage { rows: vec![row("a", 2, Content::Tombstone)], next: None };
        let page = merge(vec![stale, fresh], KEYS, UnixMillis(0));
        assert_eq!(page.rows, [row("b", 1, value("b"))]);
    }

    #[test]
    fn a_page_ends_where_the_shortest_unfinished_one_does() {
        let mut rows: Vec<Row> = (0..20).map(|n| row(&format!("k{n}"), 1, value("v"))).collect();
        rows.sort_by_key(|row| (row.key.partition(), row.key.hash()));
        let place = |row: &Row| RowId { partition: row.key.partition(), hash: row.key.hash() };
        let short = ScanPage { rows: rows[..5].to_vec(), next: Some(place(&rows[5])) };
        let long = ScanPage { rows: rows[..12].to_vec(), next: Some(place(&rows[12])) };
        let page = merge(vec![long, short], KEYS, UnixMillis(0));
        assert_eq!((page.rows.as_slice(), page.next), (&rows[..5], Some(place(&rows[5]))));
    }
}
