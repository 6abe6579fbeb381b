//! The workers known to this frontend, by index, and the configuration in terms of those indexes.
//!
//! A worker gets its index and link when it first appears in a configuration, and keeps both for
//! the life of the frontend. So an index never refers to another worker.

use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use tercet_common::{PartitionId, RingConfig, WorkerId};
use tercet_core::{Group, Replicas, WorkerIx};
use tercet_links::link::Link;

/// A member's index, identity and link.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) ix: WorkerIx,
    pub(crate) id: WorkerId,
    /// Unset until the configuration has it.
    uuid: Arc<OnceLock<String>>,
    pub(crate) link: Arc<Link>,
}

impl Peer {
    pub(crate) fn new(ix: WorkerIx, id: WorkerId, uuid: &str, link: Arc<Link>) -> Self {
        let peer = Self { ix, id, uuid: Arc::default(), link };
        peer.name(uuid);
        peer
    }

    /// Sets the uuid if it is not known yet.
    fn name(&self, uuid: &str) {
        if !uuid.is_empty() {
            // If it is already set, it is the same.
            let _ = self.uuid.set(uuid.to_owned());
        }
    }

    /// Whether the peer has this uuid. A peer without one matches any.
    pub(crate) fn is_over(&self, uuid: &str) -> bool {
        self.uuid.get().is_none_or(|own| own == uuid)
    }
}

#[derive(Default)]
pub(super) struct Roster(RwLock<Vec<Peer>>);

impl Roster {
    pub(super) fn get(&self, worker: WorkerIx) -> Option<Peer> {
        self.0.read().get(usize::from(worker)).cloned()
    }

    /// The index of the worker with this id and uuid.
    pub(super) fn find(&self, id: &WorkerId, uuid: &str) -> Option<WorkerIx> {
        let peers = self.0.read();
        let is_it = |p: &&Peer| p.id == *id && p.uuid.get().is_some_and(|own| own == uuid);
        peers.iter().find(is_it).map(|peer| peer.ix)
    }

    /// A member's index. A new uuid takes over the peer with its id only if that has no uuid yet,
    /// so two identities never share an index.
    pub(super) fn find_member(&self, id: &WorkerId, uuid: &str) -> Option<WorkerIx> {
        if let Some(known) = self.find(id, uuid) {
            return Some(known);
        }
        let peers = self.0.read();
        let unnamed = peers.iter().find(|p| p.id == *id && p.uuid.get().is_none())?;
        unnamed.name(uuid);
        Some(unnamed.ix)
    }

    pub(super) fn add(&self, make: impl FnOnce(WorkerIx) -> Peer) -> Peer {
        let mut peers = self.0.write();
        let peer = make(peers.len() as WorkerIx);
        peers.push(peer.clone());
        peer
    }

    pub(super) fn all(&self) -> Vec<Peer> {
        self.0.read().clone()
    }

    /// Runs `f` with all peers, under the lock. It must be brief.
    pub(super) fn with_links<T>(&self, f: impl FnOnce(&[Peer]) -> T) -> T {
        f(&self.0.read())
    }
}

/// A configuration in force, and the number of each of its members.
pub(super) struct RingState {
    pub(super) config: Arc<RingConfig>,
    pub(super) workers: Vec<WorkerIx>,
}

impl RingState {
    pub(super) fn group(&self, partition: PartitionId) -> Group {
        let row = self.config.assignment(partition);
        let numbers = |set: &tercet_common::ring_config::Replicas| -> Replicas {
            set.iter().map(|member| self.workers[usize::from(*member)]).collect()
        };
        Group { epoch: row.epoch, replicas: numbers(&row.replicas), next: row.next.as_ref().map(numbers) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(roster: &Roster, id: &str, uuid: &str) -> WorkerIx {
        let id = WorkerId::new(id).unwrap();
        roster.add(|ix| Peer::new(ix, id.clone(), uuid, Link::new(ix, id.clone(), None, 1))).ix
    }

    #[test]
    fn a_member_that_was_named_late_does_not_share_its_number_with_who_replaces_it() {
        let (roster, w3) = (Roster::default(), WorkerId::new("w3").unwrap());
        let unnamed = add(&roster, "w3", "");
        assert_eq!(roster.find(&w3, "first"), None);
        assert_eq!(roster.find_member(&w3, "first"), Some(unnamed));
        assert_eq!(roster.find(&w3, "first"), Some(unnamed));
        assert_eq!(roster.find_member(&w3, "second"), None, "other data is somebody else");
        let second = add(&roster, "w3", "second");
        assert_eq!((roster.find(&w3, "first"), roster.find(&w3, "second")), (Some(unnamed), Some(second)));
    }
}
