//! Chooses which workers to ask for a page, and decides when enough have answered.
//!
//! If the answering workers include a quorum of every partition, their pages show every
//! acknowledged key at least once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tercet_common::Ballot;
use tercet_common::damage::{Flaw, Holes, Tally, Vote};
use tercet_coordinator::api::{OpError, RowId};
use tercet_links::link::Link;
use tercet_proto::scan::{Scanned, scanned_from_wire};
use tercet_proto::v1;
use tercet_ring::quorum::majority;
use tercet_ring::{Assignment, Partitions};

use crate::roster::RingState;

/// The deadline for one worker to return a page of a listing. The connection to a worker that hangs
/// ends sooner.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The plan for gathering one page of a listing: which workers to ask first, and how long to wait
/// for them.
pub(super) struct Plan {
    pub(super) partitions: Partitions,
    pub(super) asked: Vec<usize>,
    /// How long to wait without enough answers before all other available workers are asked too.
    /// After a failure they are asked at once.
    pub(super) hedge_after: Duration,
    /// How long to wait for each further answer once enough workers have answered.
    pub(super) grace: Duration,
}

impl RingState {
    /// Returns the positions of the available workers among the ring's members. Fails if they do
    /// not include a quorum of each of `partitions`.
    pub(super) fn available(&self, partitions: Partitions) -> Result<Vec<usize>, OpError> {
        let up = self.up();
        if !covers(self, partitions, &up) {
            return Err(OpError::ReadUnavailable);
        }
        Ok((0..up.len()).filter(|ix| up[*ix]).collect())
    }

    /// Sends a scan request to the planned workers, and to more if needed, until the answers
    /// include a quorum of every partition and of every hole. Returns each page as `read` gives it, with its
    /// worker's position among the members.
    pub(super) async fn gather<T>(
        &self,
        plan: Plan,
        request: &v1::ScanRequest,
        read: impl Fn(Scanned) -> Result<T, String>,
    ) -> Result<Vec<(usize, T)>, OpError> {
        let Plan { partitions, mut asked, hedge_after, grace } = plan;
        let ask = |ix: usize| {
            let (reply, read) = (ask(self.links[ix].clone(), request.clone()), &read);
            async move { (ix, reply.await.and_then(|reply| Ok((reply.holes.clone(), read(reply)?)))) }
        };
        let mut calls: FuturesUnordered<_> = asked.iter().copied().map(&ask).collect();
        let mut answered = vec![false; self.links.len()];
        let (mut pages, mut holes) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        let deadline = Instant::now() + PAGE_TIMEOUT;
        loop {
            let has_quorums = covers(self, partitions, &answered);
            let covered = has_quorums
                && holes
                    .iter()
                    .all(|(id, holes)| covers_holes(self.config.assignment(*id), &answered, holes));
            let timeout = match covered {
                true if grace.is_zero() => return Ok(pages),
                true => grace,
                // The workers that have answered have holes, and cannot vouch for some keys.
                false
                    if has_quorums
                        && self.up().iter().enumerate().any(|(ix, up)| *up && !asked.contains(&ix)) =>
                {
                    Duration::ZERO
                }
                false => hedge_after,
            };
            match tokio::time::timeout(timeout, calls.next()).await {
                Ok(Some((ix, Ok((own, page))))) => {
                    own.into_iter().for_each(|(id, own)| holes.entry(id).or_default().push((ix, own)));
                    answered[ix] = true;
                    pages.push((ix, page));
                    continue;
                }
                Ok(Some((ix, Err(error)))) => {
                    tracing::debug!(worker = %self.links[ix].id(), %error, "a worker did not answer a scan");
                }
                Ok(None) | Err(_) if covered => return Ok(pages),
                Ok(None) | Err(_) => {}
            }
            // Ask all remaining workers, including those that were unavailable at first.
            let up = self.up();
            let others: Vec<usize> = (0..up.len()).filter(|ix| up[*ix] && !asked.contains(ix)).collect();
            calls.extend(others.iter().copied().map(&ask));
            asked.extend(others);
            if !covered && (calls.is_empty() || Instant::now() >= deadline) {
                tracing::warn!("too few workers answered a scan");
                return Err(match (has_quorums, answered.contains(&false)) {
                    (true, false) => OpError::Damaged,
                    (true, true) => OpError::Abstained,
                    (false, _) => OpError::ReadUnavailable,
                });
            }
        }
    }
}

/// Returns whether the flagged workers include a quorum of each of `partitions`. `workers` has one
/// flag for each member of the ring.
fn covers(ring: &RingState, partitions: Partitions, workers: &[bool]) -> bool {
    let has_quorum = |id| is_quorum(ring.config.assignment(id), |member| workers[member]);
    !workers.contains(&false) || partitions.iter().all(has_quorum)
}

/// Returns whether the members for which `counts` holds are a majority of a partition's replicas, and during a ring
/// change also of its next replicas.
pub(super) fn is_quorum(row: &Assignment, counts: impl Fn(usize) -> bool) -> bool {
    let has_majority =
        |set: &[u16]| set.iter().filter(|ix| counts(usize::from(**ix))).count() >= majority(set.len());
    has_majority(&row.replicas) && row.next.as_deref().is_none_or(has_majority)
}

/// Returns whether, wherever a replica of this partition has a hole (a range in which it may have
/// lost rows), a majority of the replicas has answered and can vouch for the keys.
fn covers_holes(row: &Assignment, answered: &[bool], holes: &[(usize, Holes)]) -> bool {
    let is_covered = |hash| {
        let vote = |&worker: &u16| {
            let is_in_hole =
                holes.iter().any(|(ix, holes)| *ix == usize::from(worker) && holes.contains(hash));
            Vote {
                worker,
                ballot: Ballot::ZERO,
                flaw: Flaw::combined(None, is_in_hole),
                unchecked: None,
                checksum: None,
            }
        };
        // The old replicas have every key, also in a joint epoch.
        let votes = Vec::from_iter(row.replicas.iter().filter(|ix| answered[usize::from(**ix)]).map(vote));
        Tally::of(&votes, votes.len() == row.replicas.len()).voters.len() >= majority(row.replicas.len())
    };
    holes.iter().flat_map(|(_, holes)| holes.starts()).all(is_covered)
}

/// Returns a subset of `workers` that still has a quorum of each partition, and from which none can
/// be dropped. `turn` rotates the choice, to spread the load.
pub(super) fn few(
    ring: &RingState,
    partitions: Partitions,
    mut workers: Vec<usize>,
    turn: usize,
) -> Vec<usize> {
    let among = |workers: &[usize]| {
        let mut flags = vec![false; ring.workers.len()];
        workers.iter().for_each(|ix| flags[*ix] = true);
        flags
    };
    let first = turn % workers.len().max(1);
    workers.rotate_left(first);
    let mut at = 0;
    while at < workers.len() {
        let spared = workers.remove(at);
        if !covers(ring, partitions, &among(&workers)) {
            workers.insert(at, spared);
            at += 1;
        }
    }
    workers
}

pub(super) async fn ask(link: Arc<Link>, request: v1::ScanRequest) -> Result<Scanned, String> {
    let database = request.first_database;
    let mut client = link.client().ok_or_else(|| "the worker is not connected".to_owned())?;
    let call = client.scan(link.authorize(request));
    let reply = tokio::time::timeout(PAGE_TIMEOUT, call).await.map_err(|_| "no answer in time".to_owned())?;
    let reply = reply.map_err(|status| status.message().to_owned())?.into_inner();
    scanned_from_wire(reply, database).map_err(|error| error.to_string())
}

/// Returns the first position in the shard at or after `from`, and the shard's partitions from that
/// position on.
pub(super) fn rest_of(shard: Partitions, from: RowId) -> (RowId, Partitions) {
    debug_assert!(from.partition <= shard.last);
    let from = from.max(RowId::start_of(shard.first));
    (from, Partitions { first: from.partition, ..shard })
}

/// Builds a scan request for up to `limit` rows, from position `from` to the end of `partitions`.
pub(super) fn request(from: RowId, partitions: Partitions, limit: usize) -> v1::ScanRequest {
    v1::ScanRequest {
        first_partition: from.partition.get().into(),
        last_partition: partitions.last.get().into(),
        from_hash: from.hash.0.to_vec().into(),
        limit: u32::try_from(limit.max(1)).unwrap_or(u32::MAX),
        ..v1::ScanRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fewest_workers_with_a_quorum_of_every_partition_are_asked() {
        for members in 3..8 {
            let ring = crate::workers::tests::ring(members as u16);
            let partitions = Partitions::ALL;
            for turn in 0..members {
                let asked = few(&ring, partitions, (0..members).collect(), turn);
                let is_asked = |ix: usize| asked.contains(&ix);
                assert!(
                    asked.len() < members
                        && covers(&ring, partitions, &(0..members).map(is_asked).collect::<Vec<_>>())
                );
                for left_out in &asked {
                    let rest: Vec<_> = (0..members).map(|ix| is_asked(ix) && ix != *left_out).collect();
                    assert!(!covers(&ring, partitions, &rest));
                }
            }
        }
    }
}
