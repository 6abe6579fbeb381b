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
pub(super) mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_common::{Ballot, Database, Row, UnixMillis};
use tercet_coordinator::api::{OpError, RowId, ScanFilter, ScanPage, WorkerReadError};
use tercet_coordinator::databases::copies::may_have_value;
use tercet_core::op::ReadLevel;
use tercet_proto::v1;

use crate::Cluster;
use crate::scan::moment::Moment;
use crate::scan::pages::{Plan, View};

/// The most rows requested from a worker at once.
const PAGE_ROWS_MAX: usize = 10_000;

pub(super) async fn scan(
    cluster: &Cluster,
    from: RowId,
    filter: ScanFilter,
    now: UnixMillis,
) -> Result<ScanPage, OpError> {
    // A tombstone must be seen to outvote a stale value. Expired rows are judged by a read of each.
    let view = View::of(cluster.formed().ok_or(OpError::STARTING)?);
    let pages = pages_of_all(cluster, &view, from, filter, filter.expired_by.is_none()).await?;
    Ok(merge(pages.into_iter().map(|(_, page)| page).collect(), filter, now))
}

/// Returns a page of rows without their data, with every key that may have a value on the workers, even an outdated or
/// expired one. `level` says how many replicas must answer. Implements [`tercet_coordinator::engine::Flushes::copies`].
pub(super) async fn copies(
    cluster: &Cluster,
    from: RowId,
    limit: usize,
    databases: tercet_common::Databases,
    level: ReadLevel,
) -> Result<ScanPage, OpError> {
    let filter = ScanFilter { limit, with_data: false, expired_by: None, databases };
    let view = View::of(cluster.formed().ok_or(OpError::STARTING)?);
    // Tombstones are many, and matter only if a replica does not answer.
    let mut pages = Vec::new();
    if !view.up().contains(&false) {
        pages = pages_of_all(cluster, &view, from, filter, false).await?;
    }
    if pages.len() < view.ring.workers.len() {
        if level == ReadLevel::All {
            return Err(OpError::ReadUnavailable);
        }
        pages = pages_of_all(cluster, &view, from, filter, true).await?;
    }
    let next = pages.iter().filter_map(|(_, page)| page.next).min();
    let mut keys: BTreeMap<RowId, Vec<_>> = BTreeMap::new();
    for (member, page) in pages {
        // Damaged rows may be of any database.
        for row in page.rows.into_iter().filter(|row| databases.has(row.key.database())) {
            keys.entry(RowId::of(&row.key)).or_default().push((view.ring.workers[member], row));
        }
    }
    keys.retain(|id, copies| {
        next.is_none_or(|next| *id < next) && may_have_value(&view.ring.group(id.partition), copies)
    });
    Ok(ScanPage { rows: keys.into_values().filter_map(|mut copies| Some(copies.pop()?.1)).collect(), next })
}

/// Asks all available members of the ring for a page from `from` on. Returns the index and the page of each member that
/// answers.
async fn pages_of_all(
    cluster: &Cluster,
    view: &View,
    from: RowId,
    filter: ScanFilter,
    with_tombstones: bool,
) -> Result<Vec<(usize, ScanPage)>, OpError> {
    let (from, partitions) = pages::rest_of(cluster.partitions, from);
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
        asked: view.available(partitions)?,
        hedge_after: cluster.config.replica_timeout,
        // A worker that hangs delays the scan by at most this.
        grace: cluster.config.replica_timeout,
    };
    view.gather(plan, &request, page).await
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

/// Decodes a worker's reply to a scan, and fails if a row does not match its checksum. Rows that the worker reports as
/// damaged come as quarantined values at ballot zero, so that a flush deletes their keys.
fn page(reply: v1::ScanReply) -> Result<ScanPage, String> {
    let (has_damage, next) = (!reply.damaged.is_empty(), reply.next.map(pages::position).transpose()?);
    let rows = reply.rows.into_iter().chain(reply.damaged).map(Row::try_from);
    let mut rows = rows.collect::<Result<Vec<_>, _>>().map_err(|e| e.to_string())?;
    if rows.iter().any(Row::is_damaged) {
        return Err("a row fails its checksum".to_owned());
    }
    if has_damage {
        rows.retain(|row| next.is_none_or(|next| RowId::of(&row.key) < next));
        rows.sort_by_cached_key(|row| RowId::of(&row.key));
        rows.dedup_by(|later, first| later.key == first.key);
    }
    Ok(ScanPage { rows, next })
}

/// Returns a page of the live rows, with data, that one worker holds of a database, whether they are current or not.
/// Implements [`tercet_coordinator::engine::Admin::worker_page`].
pub(super) async fn worker_page(
    cluster: &Arc<Cluster>,
    worker: String,
    from: RowId,
    limit: usize,
    database: Database,
) -> Result<ScanPage, WorkerReadError> {
    let peers = cluster.formed().map(|formed| formed.roster.all()).unwrap_or_default();
    // The newest connected peer with this id.
    let link = peers.into_iter().rev().map(|peer| peer.link);
    let Some(link) = link.filter(|link| link.id().as_str() == worker).find(|link| link.client().is_some())
    else {
        return Err(WorkerReadError::Unknown(worker));
    };
    let (moment, limit) = (Moment::take(cluster, database.into()), limit.clamp(1, PAGE_ROWS_MAX));
    let end = logged::put_ahead(cluster, from, limit, database).await;
    let request = v1::ScanRequest {
        with_data: true,
        first_database: database.get().into(),
        last_database: database.get().into(),
        ..pages::request(from, cluster.partitions, limit)
    };
    let mut page = pages::ask(link.clone(), request)
        .await
        .and_then(page)
        .map_err(|error| WorkerReadError::Failed(worker, error))?;
    page.rows.retain(|row| row.key.database() == database && moment.shows(row));
    if let Some(end) = end.filter(|end| page.next.is_none_or(|next| *end < next)) {
        page.rows.retain(|row| RowId::of(&row.key) < end);
        page.next = Some(end);
    }
    cluster
        .fill(page)
        .await
        .map_err(|error| WorkerReadError::Failed(link.id().to_string(), error.to_string()))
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
