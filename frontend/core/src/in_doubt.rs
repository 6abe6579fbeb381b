//! Which keys may have an in-doubt write that can still take effect. The rules:
//! `docs/protocol/deletion.md#in-doubt-writes`.

use std::collections::BTreeSet;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Epoch, Key, PartitionId, Promise};

use super::Core;
use super::key_queue::Phase;

/// The memory for one partition's keys, each of which counts for its length and [`KEY_OVERHEAD`].
const BYTES_MAX: usize = 128 * 1024;
const KEY_OVERHEAD: usize = 128;

/// Configuration 1 names no active frontend, so the one that serves in this epoch has no predecessor.
const FIRST_CLAIM: Epoch = Epoch(2);

/// Of one partition. If an in-doubt write can change the value of a client's key, one of the two fields
/// covers it, or that key has a put under way.
pub(super) struct InDoubtWrites {
    /// Keys with a put that may be stored and was not acknowledged, and with no acknowledged one since.
    keys: BTreeSet<Key>,
    /// Any key may have an in-doubt write from this promise or a lower one. The default promise stands for
    /// those of earlier frontends.
    unknown_upto: Option<Promise>,
}

impl InDoubtWrites {
    pub(super) fn new() -> Self {
        let unknown_upto = (!mutants::on(Mutant::LeftoversUncompared)).then(Promise::default);
        Self { keys: BTreeSet::new(), unknown_upto }
    }

    /// Notes a put that may be stored. No put of this frontend has had a promise above `highest`.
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

    /// Notes a take-over whose quorum has never stored anything.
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

    /// Reports the in-doubt bases again that are still being written back, for an index that has missed them.
    pub fn repeat_in_doubt_bases(&mut self) {
        let adopts = |phase: &Phase| match phase {
            Phase::Put(put) => put.batch.adopts,
            Phase::Moving(moving) => moving.batch.adopts,
            // These have yet to read their base.
            Phase::Idle | Phase::Waiting { .. } | Phase::Base(_) => false,
        };
        let queues = self.queues.iter().filter(|(_, queue)| adopts(&queue.phase));
        self.out.in_doubt_bases.extend(queues.map(|(_, queue)| queue.key.clone()));
    }

    /// The promise that all replicas must give before that comparison. It is above all unknown in-doubt
    /// writes, and so are the puts in flight. `None` while there is no such promise, or a replica is out of
    /// reach.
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
