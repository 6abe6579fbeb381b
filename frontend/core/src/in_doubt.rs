//! Tracks which keys may have an in-doubt write: a version that an uncertain put has left on a minority, and
//! that can still become chosen.
//!
//! The owner lists the keys of its own uncertain puts. Those of earlier frontends are unknown until the
//! partition's replicas have been compared under a higher promise, and so are its own if the list overflows.
//! The rules: `docs/protocol/deletion.md#in-doubt-writes`.

use std::collections::BTreeSet;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Epoch, Key, PartitionId, Promise};

use super::Core;
use super::key_queue::Phase;

/// The most memory, in bytes, for one partition's list of keys with in-doubt writes. Each key counts for its
/// length and [`KEY_OVERHEAD`].
const BYTES_MAX: usize = 128 * 1024;
const KEY_OVERHEAD: usize = 128;

/// The epoch of a cluster's first active frontend. Configuration 1 names no active frontend, so the one that
/// serves in this epoch has no predecessor.
const FIRST_CLAIM: Epoch = Epoch(2);

/// The owner's knowledge of one partition's in-doubt writes. If such a write can change the value of a
/// client's key, one of the two fields covers it, or that key has a put under way.
pub(super) struct InDoubtWrites {
    /// Keys with a put that may be stored and was not acknowledged, and with no acknowledged one since.
    keys: BTreeSet<Key>,
    /// If set, any key of the partition may have an in-doubt write from this promise or a lower one. The
    /// default promise stands for the promises of earlier frontends.
    unknown_upto: Option<Promise>,
}

impl InDoubtWrites {
    pub(super) fn new() -> Self {
        let unknown_upto = (!mutants::on(Mutant::LeftoversUncompared)).then(Promise::default);
        Self { keys: BTreeSet::new(), unknown_upto }
    }

    /// Records that a put of `key` ended unacknowledged and may be stored. If the list of keys overflows, all
    /// keys count as in doubt up to `highest`, above which no put of this frontend has had a promise.
    pub(super) fn abandoned(&mut self, key: &Key, highest: Promise) {
        if key.database().is_hidden() || mutants::on(Mutant::LeftoversForgotten) {
            return;
        }
        self.keys.insert(key.clone());
        if self.keys.iter().map(|key| key.as_bytes().len() + KEY_OVERHEAD).sum::<usize>() > BYTES_MAX {
            *self = Self { keys: BTreeSet::new(), unknown_upto: Some(highest) };
        }
    }

    pub(super) fn acknowledged(&mut self, key: &Key) {
        self.keys.remove(key);
    }

    /// Records a take-over whose quorum has never stored anything. In the epoch of the cluster's first
    /// frontend, this proves that no predecessor has left an in-doubt write.
    pub(super) fn found_blank(&mut self, epoch: Epoch) {
        self.unknown_upto.take_if(|upto| *upto == Promise::default() && epoch == FIRST_CLAIM);
    }
}

impl Core {
    /// The keys that may have an in-doubt write. `None` if the replicas have to be compared first.
    pub fn in_doubt(&self, id: PartitionId) -> Option<Vec<Key>> {
        let InDoubtWrites { keys, unknown_upto } = &self.partition(id)?.in_doubt;
        unknown_upto.is_none().then(|| keys.iter().cloned().collect())
    }

    /// Reports again the keys whose bases were in-doubt writes and are still being written back, for a search
    /// index that has missed the first report.
    pub fn repeat_in_doubt_bases(&mut self) {
        let adopts = |phase: &Phase| match phase {
            Phase::Put(put) => put.batch.adopts,
            Phase::Moving(moving) => moving.batch.adopts,
            // Queues in these phases have yet to read their base.
            Phase::Idle | Phase::Waiting { .. } | Phase::Base(_) => false,
        };
        let queues = self.queues.iter().filter(|(_, queue)| adopts(&queue.phase));
        self.out.in_doubt_bases.extend(queues.map(|(_, queue)| queue.key.clone()));
    }

    /// Prepares the comparison of replicas that finds a partition's unknown in-doubt writes, and returns the
    /// promise that all replicas must give before it. That promise is above all those writes, and so are the
    /// puts in flight.
    ///
    /// Takes the partition over again if need be. Returns `None` if no comparison is needed, while there is
    /// no such promise, or while a replica is unreachable.
    pub fn fence_in_doubt_writes(&mut self, id: PartitionId) -> Option<Promise> {
        let upto = self.partition(id)?.in_doubt.unknown_upto?;
        self.retake(id, upto);
        let is_ready = self.replicas(id).into_iter().all(|worker| self.is_available(worker))
            && self.lowest_in_flight(id).is_none_or(|lowest| lowest.promise() > upto);
        self.promise_of(id).filter(|_| is_ready)
    }

    /// Reports that all replicas were compared and repaired after they had promised `fence`.
    pub fn in_doubt_writes_compared(&mut self, id: PartitionId, fence: Promise) {
        let Some(Some(partition)) = self.partitions.get_mut(id.index()) else { return };
        if partition.in_doubt.unknown_upto.take_if(|upto| *upto < fence).is_some() {
            // A comparison skips the keys that are being put.
            let queues = self.queues.iter().map(|(_, queue)| queue);
            let skipped =
                queues.filter(|queue| queue.partition == id && matches!(queue.phase, Phase::Put(_)));
            let keys = skipped.map(|queue| queue.key.clone());
            partition.in_doubt.keys.extend(keys.filter(|key| !key.database().is_hidden()));
        }
    }
}
