//! Answers questions about the cluster's present state: which workers can be reached, which
//! partitions are owned or have a quorum, and which replicas lack writes.
//!
//! The answers come from the links, the cores and the repair queue, without a request to any
//! worker.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tercet_common::{PARTITIONS, PartitionId, WorkerId};
use tercet_core::{Group, WorkerIx};
use tercet_healing::positions::Standing;
use tercet_links::link::Link;
use tercet_ring::RingConfig;

use super::gather::Survey;
use super::repair::RepairQueue;
use super::roster::{Peer, RingState};
use super::{Cluster, Formed, TICK};

impl Formed {
    /// Returns the link to the worker at position `member` in the ring configuration's list of
    /// members.
    pub(super) fn link(&self, ring: &RingState, member: usize) -> Option<Arc<Link>> {
        self.roster.get(*ring.workers.get(member)?).map(|peer| peer.link)
    }

    /// Returns, for each member of the ring configuration in order, whether its link is available
    /// for requests.
    pub(super) fn up(&self, ring: &RingState) -> Vec<bool> {
        self.ask_links(ring, Link::is_available)
    }

    fn ask_links(&self, ring: &RingState, question: fn(&Link) -> bool) -> Vec<bool> {
        self.roster.with_links(|peers| {
            ring.workers.iter().map(|ix| question(&peers[usize::from(*ix)].link)).collect()
        })
    }

    /// Returns each pair of a partition and a replica that has yet to answer a write to that
    /// partition.
    pub(super) fn being_written(&self) -> HashSet<(PartitionId, WorkerIx)> {
        self.cores().flat_map(|core| core.being_written().collect::<Vec<_>>()).collect()
    }

    /// Returns each pair of a partition and a replica that may lack a write to it, because the
    /// write is unanswered or waits in the repair queue.
    pub(super) fn behind(&self) -> HashSet<(PartitionId, WorkerIx)> {
        // Read the cores first, because a failed write moves from them to the repair queue.
        let mut behind = self.being_written();
        behind.extend(self.repairs.missed());
        behind
    }

    /// Returns the number of partitions that this frontend owns at present.
    pub(super) fn owned(&self) -> usize {
        self.cores().map(|core| core.owned()).sum()
    }
}

impl Cluster {
    /// Returns a partition's epoch and the worker indexes of its replicas, or `None` before the
    /// cluster has formed.
    pub(crate) fn group(&self, id: PartitionId) -> Option<Group> {
        self.formed().map(|formed| formed.ring().group(id))
    }

    /// Translates a position in the list of members of `config` into a worker index. Returns `None`
    /// unless `config` is the configuration that the cores are using.
    pub(crate) fn number_of(&self, config: &RingConfig, member: u16) -> Option<WorkerIx> {
        let ring = self.formed()?.ring();
        (ring.config.epoch == config.epoch).then(|| ring.workers.get(usize::from(member)).copied())?
    }

    /// The index of the worker with this id and uuid, if it is or was a member.
    pub(crate) fn find_worker(&self, id: &WorkerId, uuid: &str) -> Option<WorkerIx> {
        self.formed()?.roster.find(id, uuid)
    }

    pub(crate) fn worker_id(&self, worker: WorkerIx) -> Option<WorkerId> {
        Some(self.formed()?.roster.get(worker)?.id)
    }

    /// Returns the number of partitions for which no quorum of replicas can be reached. Before the
    /// cluster has formed, all partitions count.
    pub fn unavailable_partitions(&self) -> usize {
        let survey = |formed: &Formed| Survey::of(formed, &formed.ring()).partitions.unavailable;
        self.formed().map_or(usize::from(PARTITIONS), survey)
    }

    /// Returns the number of entries in the repair queue: the keys and flushes that workers have
    /// missed.
    pub(crate) fn missed_keys(&self) -> usize {
        self.formed().map_or(0, |formed| formed.repairs.len())
    }

    pub(crate) fn repairs_of(&self, worker: WorkerIx) -> Standing {
        let Some(formed) = self.formed() else { return Standing::default() };
        // In this order: a key leaves the queue once its repair is under way.
        let mut standing = formed.repairs.standing(usize::from(worker));
        standing.is_done &= !formed.cores().any(|core| core.is_repairing(worker));
        standing
    }

    /// Returns whether this frontend owns every partition of its shard. If so, earlier owners can
    /// no longer commit anything that becomes chosen.
    pub fn owns_all(&self) -> bool {
        self.formed().is_some_and(|formed| formed.owned() == self.partitions.count())
    }

    /// Returns whether a majority of the voting workers is sending replies to this frontend,
    /// however late.
    pub fn hears_majority(&self) -> bool {
        self.formed().is_some_and(|formed| {
            let ring = formed.ring();
            let members = formed.ask_links(&ring, Link::is_heard).into_iter().zip(ring.config.voters());
            let voters: Vec<bool> =
                members.filter_map(|(is_heard, votes)| votes.then_some(is_heard)).collect();
            2 * voters.iter().filter(|is_heard| **is_heard).count() > voters.len()
        })
    }

    /// Returns whether at least one partition of this shard has a quorum of replicas that answer,
    /// however late.
    pub fn reaches_a_quorum(&self) -> bool {
        self.formed().is_some_and(|formed| {
            let ring = formed.ring();
            let answer = formed.ask_links(&ring, |link| link.is_heard() || link.is_available());
            let answers =
                |worker| ring.workers.iter().zip(&answer).any(|(other, is_so)| *other == worker && *is_so);
            answer.contains(&true) && self.partitions.iter().any(|id| ring.group(id).is_quorum(answers))
        })
    }

    /// Returns whether a worker has refused a request for its epoch since the last call, and clears
    /// that flag. Such a refusal suggests that another frontend has become active.
    pub fn take_epoch_refusal(&self) -> bool {
        self.is_epoch_refused.swap(false, Ordering::Relaxed)
    }

    /// Returns whether the link to a worker is available for requests at present.
    pub(crate) fn is_available(&self, worker: WorkerIx) -> bool {
        let peer = self.formed().and_then(|formed| formed.roster.get(worker));
        peer.is_some_and(|peer| peer.link.is_available())
    }

    pub(super) fn repairs(&self) -> Option<&RepairQueue> {
        self.formed().map(|formed| &formed.repairs)
    }

    /// Returns the indexes of the workers that have entries in the repair queue and whose links are
    /// available.
    pub(super) fn workers_to_repair(&self) -> Vec<usize> {
        let Some(formed) = self.formed() else { return Vec::new() };
        let wants = |peer: &Peer| formed.repairs.depth(usize::from(peer.ix)) > 0 && peer.link.is_available();
        let peers = formed.roster.all().into_iter().filter(wants);
        peers.map(|peer| usize::from(peer.ix)).collect()
    }

    /// Returns once every replica has answered every write, or after `timeout`. Cancel-safe.
    pub async fn writes_answered(&self, timeout: Duration) {
        let unanswered = |formed: &Formed| formed.cores().any(|core| core.being_written().next().is_some());
        let answered = async {
            while self.formed().is_some_and(unanswered) {
                tokio::time::sleep(TICK).await;
            }
        };
        // A later comparison repairs any copy that is still missing.
        let _ = tokio::time::timeout(timeout, answered).await;
    }
}
