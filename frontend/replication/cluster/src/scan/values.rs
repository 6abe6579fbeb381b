//! Reads the values of a whole range of keys at once, for snapshots. The rules: `docs/protocol/reads.md#listings`.

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Database, PartitionId, UnixMillis};
use tercet_coordinator::api::{CurrentPage, OpError, RowId, ScanPage};
use tercet_core::transactions::{Changes, Selection, Unapplied};
use tercet_proto::scan::Scanned;
use tercet_proto::v1;
use tercet_ring::{Assignment, Partitions};

use super::PAGE_ROWS_MAX;
use super::moment::Moment;
use super::pages::{self, Plan};
use crate::scan::Scans;

/// Returns a page of about `limit` keys from `from` to the end of the partition `last`, with the rows that a linearizable
/// read would return, as far as the workers' pages show those. Implements
/// [`tercet_coordinator::engine::Listings::current_rows`].
pub(crate) async fn current_rows(
    scans: &Scans,
    from: RowId,
    last: PartitionId,
    limit: usize,
    database: Database,
) -> Result<CurrentPage, OpError> {
    let limit = limit.clamp(1, PAGE_ROWS_MAX);
    let (from, partitions) = pages::rest_of(scans.context.partitions, from);
    // Without this bound, a worker that lacks the partitions in question would fill its page from later ones.
    let partitions = Partitions { last: last.clamp(partitions.first, partitions.last), ..partitions };
    let end = PartitionId::new(partitions.last.get() + 1).filter(|id| scans.context.partitions.has(*id));
    // As in a listing, the moment comes first, then the log, and then the workers.
    let moment = Moment::take(scans, database.into());
    let selection = Selection { from, limit, ..Selection::all(Changes::Unapplied, database.into()) };
    let logged = scans.transactor.unapplied(selection).await?;
    let ring = scans.ring()?;
    let request = v1::ScanRequest {
        with_data: true,
        first_database: database.get().into(),
        last_database: database.get().into(),
        ..pages::request(from, partitions, limit)
    };
    let asked = pages::few(&ring, partitions, ring.available(partitions)?, from.partition.index());
    let plan =
        Plan { partitions, asked, hedge_after: scans.context.config.replica_timeout, grace: Duration::ZERO };
    let mut pages = ring.gather(plan, &request, worker_page).await?;
    // The proof comes last, because until then the workers may have shown a successor's writes.
    scans.transactor.prove_active().await?;
    for (_, WorkerPage { page, .. }) in &mut pages {
        // Damaged rows may be of any database. An expired row then counts as missing, like a tombstone.
        page.rows.retain(|row| row.key.database() == database && moment.shows(row));
    }
    let mut page = merge(pages, logged, end.map(RowId::start_of), |id| ring.config.assignment(id));
    // A read has more to do for other rows: it opens a value in pages, reports damage, or deletes an expired key.
    let now = UnixMillis::now();
    for (_, row) in &mut page.keys {
        row.take_if(|row| !(row.content.is_plain() && row.content.is_live(now)));
    }
    Ok(page)
}

struct WorkerPage {
    page: ScanPage,
    /// The partitions in which the worker may have lost writes. Its rows of those count for no quorum.
    holed: Vec<PartitionId>,
}

fn worker_page(reply: Scanned) -> Result<WorkerPage, String> {
    let holed = reply.holes.iter().map(|(partition, _)| *partition).collect();
    Ok(WorkerPage { page: super::page(reply)?, holed })
}

/// Returns every key before `end` that a worker shows or the log has changed, as far as all pages reach. A key has its
/// row if a quorum shows that, no worker shows another version, and the log has not changed it.
fn merge<'a>(
    pages: Vec<(usize, WorkerPage)>,
    logged: Unapplied,
    end: Option<RowId>,
    assignment: impl Fn(PartitionId) -> &'a Assignment,
) -> CurrentPage {
    let next = pages.iter().filter_map(|(_, it)| it.page.next).chain(logged.next).chain(end).min();
    // Each copy has the worker that vouches for it, if any. The log's keys have no row.
    let mut copies =
        Vec::from_iter(logged.keys.into_iter().map(|logged| (logged.id, None, logged.key, None)));
    for (worker, WorkerPage { page, holed }) in pages {
        copies.extend(page.rows.into_iter().map(|row| {
            let voter = (!holed.contains(&row.key.partition())).then_some(worker);
            (RowId::of(&row.key), voter, row.key.clone(), Some(row))
        }));
    }
    copies.retain(|(id, ..)| next.is_none_or(|next| *id < next));
    copies.sort_by_key(|(id, ..)| *id);
    let mut keys = Vec::new();
    for copies in copies.chunk_by(|one, other| one.0 == other.0) {
        let (id, _, key, row) = &copies[0];
        let holds = |member| copies.iter().any(|(_, voter, ..)| *voter == Some(member));
        let is_chosen = pages::is_quorum(assignment(id.partition), holds)
            && copies.iter().all(|(.., other)| other == row);
        let is_taken = is_chosen || mutants::on(Mutant::SnapshotTrustsOne);
        keys.push((key.clone(), row.as_ref().filter(|_| is_taken).cloned()));
    }
    CurrentPage { keys, next }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Ballot, Content, Epoch, Key, Row, VectorClock};
    use tercet_core::transactions::LoggedKey;

    use super::*;

    fn row(seq: u64) -> Row {
        Row {
            key: Key::new(Database::ZERO, "k").unwrap(),
            ballot: Ballot { seq, ..Ballot::ZERO },
            clock: VectorClock::new(),
            content: Content::string("v", None),
            checksum: None,
        }
    }

    fn page(&(worker, seq): &(usize, u64)) -> (usize, WorkerPage) {
        (worker, WorkerPage { page: ScanPage { rows: vec![row(seq)], next: None }, holed: Vec::new() })
    }

    /// Workers 0, 1 and 2 are the replicas.
    fn assignment(joining: Option<[u16; 3]>) -> Assignment {
        let next = joining.map(|set| set.into_iter().collect());
        Assignment { epoch: Epoch(1), replicas: (0..3).collect(), next }
    }

    /// Each copy is a worker and the version that it shows.
    fn is_taken(copies: &[(usize, u64)], joining: Option<[u16; 3]>, logged: Unapplied) -> bool {
        let assignment = assignment(joining);
        let merged = merge(copies.iter().map(page).collect(), logged, None, |_| &assignment);
        merged.keys.iter().any(|(_, row)| row.is_some())
    }

    #[test]
    fn a_key_without_a_trusted_row_is_still_listed_once() {
        let (key, assignment) = (row(1).key, assignment(None));
        let logged = || Unapplied { keys: vec![LoggedKey::new(key.clone(), &row(2).content)], next: None };
        let holed = |copy| {
            let (worker, page) = page(copy);
            (worker, WorkerPage { holed: vec![key.partition()], ..page })
        };
        for (pages, logged) in [
            (vec![page(&(0, 1))], Unapplied::default()),
            (vec![page(&(0, 1)), page(&(1, 2))], Unapplied::default()),
            (vec![page(&(0, 1)), holed(&(1, 1))], Unapplied::default()),
            (vec![holed(&(1, 1))], Unapplied::default()),
            (vec![page(&(0, 1)), page(&(1, 1))], logged()),
            (Vec::new(), logged()),
        ] {
            assert_eq!(merge(pages, logged, None, |_| &assignment).keys, [(key.clone(), None)]);
        }
    }

    #[test]
    fn a_page_ends_with_the_partitions_that_the_workers_were_asked_for() {
        let (logged, assignment) = (LoggedKey::new(row(1).key, &row(1).content), assignment(None));
        let end = Some(RowId::start_of(logged.id.partition));
        let logged =
            Unapplied { next: RowId::after(logged.id.partition, logged.id.hash), keys: vec![logged] };
        assert_eq!(
            merge(Vec::new(), logged, end, |_| &assignment),
            CurrentPage { keys: Vec::new(), next: end }
        );
    }

    #[test]
    fn a_row_is_taken_only_if_a_quorum_shows_the_same_version() {
        let is_chosen = |copies: &[(usize, u64)], joining| is_taken(copies, joining, Unapplied::default());
        assert!(is_chosen(&[(0, 1), (2, 1)], None));
        assert!(!is_chosen(&[(0, 1)], None));
        assert!(!is_chosen(&[(0, 1), (2, 2)], None));
        assert!(!is_chosen(&[(0, 1), (3, 1)], None), "worker 3 is no replica");
        assert!(!is_chosen(&[(0, 1), (1, 1)], Some([1, 2, 3])));
        assert!(is_chosen(&[(0, 1), (1, 1), (3, 1)], Some([1, 2, 3])));
    }

    #[test]
    fn a_row_from_one_replica_is_noticed() {
        assert!(mutants::fails_without(
            Mutant::SnapshotTrustsOne,
            a_row_is_taken_only_if_a_quorum_shows_the_same_version
        ));
    }

    #[test]
    fn a_row_is_not_taken_if_the_log_may_have_a_later_version() {
        let (copies, logged) = ([(0, 1), (1, 1)], LoggedKey::new(row(1).key, &Content::Tombstone));
        assert!(!is_taken(&copies, None, Unapplied { keys: Vec::new(), next: Some(logged.id) }));
        assert!(!is_taken(&copies, None, Unapplied { keys: vec![logged], next: None }));
    }
}
