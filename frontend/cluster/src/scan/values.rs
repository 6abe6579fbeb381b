//! Reads the values of a whole range of keys at once, for snapshots. The rules: `docs/protocol/reads.md#listings`.

use std::collections::HashSet;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::quorum::majority;
use tercet_common::{Assignment, Database, PartitionId, Partitions, UnixMillis};
use tercet_coordinator::api::{OpError, RowId, ScanPage};
use tercet_core::transactions::{Changes, Selection, Unapplied};
use tercet_proto::v1;

use super::PAGE_ROWS_MAX;
use super::pages::{self, Plan, View};
use crate::Cluster;

/// Returns a page of about `limit` rows from `from` to the end of the partition `last`, each as a linearizable read would
/// return it. Any key may be left out, so the caller has to read the others. Implements
/// [`tercet_coordinator::engine::Listings::current_rows`].
pub(crate) async fn current_rows(
    cluster: &Cluster,
    from: RowId,
    last: PartitionId,
    limit: usize,
    database: Database,
) -> Result<ScanPage, OpError> {
    let limit = limit.clamp(1, PAGE_ROWS_MAX);
    let (from, partitions) = pages::rest_of(cluster.partitions, from);
    // Without this bound, a worker that lacks the partitions in question would fill its page from later ones.
    let partitions = Partitions { last: last.clamp(partitions.first, partitions.last), ..partitions };
    let selection = Selection { from, limit, ..Selection::all(Changes::Unapplied, database.into()) };
    let logged = cluster.transactor.unapplied(selection).await?;
    let view = View::of(cluster.formed().ok_or(OpError::STARTING)?);
    let request = v1::ScanRequest {
        with_data: true,
        first_database: database.get().into(),
        last_database: database.get().into(),
        ..pages::request(from, partitions, limit)
    };
    let asked = pages::few(&view.ring, partitions, view.available(partitions)?, from.partition.index());
    let plan = Plan { partitions, asked, hedge_after: cluster.config.replica_timeout, grace: Duration::ZERO };
    let pages = view.gather(plan, &request, vouched_page).await?;
    // The proof comes last, because until then the workers may have shown a successor's writes.
    cluster.transactor.prove_active().await?;
    let (mut page, now) = (agreed(pages, &logged, |id| view.ring.config.assignment(id)), UnixMillis::now());
    // A read has more to do for other rows: it opens a value in pages, reports damage, or deletes an expired key.
    page.rows
        .retain(|row| row.key.database() == database && row.content.is_plain() && row.content.is_live(now));
    Ok(page)
}

/// A worker's page without the partitions in which it may have lost writes.
fn vouched_page(reply: v1::ScanReply) -> Result<ScanPage, String> {
    let holed: HashSet<u32> = reply.holes.iter().map(|holes| holes.partition).collect();
    let mut page = super::page(reply)?;
    page.rows.retain(|row| !holed.contains(&u32::from(row.key.partition().get())));
    Ok(page)
}

/// The rows that a quorum shows, of which no worker shows another version, and which the log has not changed.
fn agreed<'a>(
    pages: Vec<(usize, ScanPage)>,
    logged: &Unapplied,
    assignment: impl Fn(PartitionId) -> &'a Assignment,
) -> ScanPage {
    let next = pages.iter().filter_map(|(_, page)| page.next).chain(logged.next).min();
    let changed: HashSet<RowId> = logged.keys.iter().map(|logged| logged.id).collect();
    let mut copies = Vec::new();
    for (worker, page) in pages {
        copies.extend(page.rows.into_iter().map(|row| (RowId::of(&row.key), worker, row)));
    }
    copies.retain(|(id, ..)| next.is_none_or(|next| *id < next) && !changed.contains(id));
    copies.sort_by_key(|(id, ..)| *id);
    let mut rows = Vec::new();
    for copies in copies.chunk_by(|one, other| one.0 == other.0) {
        let (id, _, row) = &copies[0];
        let has_majority = |set: &[u16]| {
            let holds = |member: &&u16| copies.iter().any(|(_, worker, _)| *worker == usize::from(**member));
            set.iter().filter(holds).count() >= majority(set.len())
        };
        let Assignment { replicas, next: joining, .. } = assignment(id.partition);
        let is_chosen = has_majority(replicas)
            && joining.as_deref().is_none_or(has_majority)
            && copies.iter().all(|(.., other)| other == row);
        if is_chosen || mutants::on(Mutant::SnapshotTrustsOne) {
            rows.push(row.clone());
        }
    }
    ScanPage { rows, next }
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

    /// Workers 0, 1 and 2 are the replicas. Each copy is a worker and the version that it shows.
    fn is_taken(copies: &[(usize, u64)], joining: Option<[u16; 3]>, logged: Unapplied) -> bool {
        let next = joining.map(|set| set.into_iter().collect());
        let assignment = Assignment { epoch: Epoch(1), replicas: (0..3).collect(), next };
        let page = |&(worker, seq): &(usize, u64)| (worker, ScanPage { rows: vec![row(seq)], next: None });
        !agreed(copies.iter().map(page).collect(), &logged, |_| &assignment).rows.is_empty()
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
