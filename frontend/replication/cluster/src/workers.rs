//! The workers as a shard sees them: the ring in force, which of them can be reached, and requests that belong to no
//! core.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::RwLock;
use tercet_common::{Content, Key, PartitionId, Refusal, ReplicaReply, ReplicaRequest};
use tercet_coordinator::OpError;
use tercet_core::{Group, Priority, WorkerIx};
use tercet_links::link::{Link, MoreRequests};
use tercet_proto::v1::replica_client::ReplicaClient;
use tercet_ring::{Member, RingConfig};
use tonic::transport::Channel;

use crate::context::Context;
use crate::pending_requests::PendingRequests;
use crate::roster::{Peer, RingState, Roster};

/// The ring in force, and the links to all workers that are or were its members.
///
/// Invariant: the ring's epoch only rises, and each of its members is in the roster.
#[derive(Default)]
pub(crate) struct Workers {
    pub(crate) roster: Roster,
    /// The ring is unset until the cluster has formed.
    ring: OnceLock<RwLock<Arc<RingState>>>,
    asks: PendingRequests,
    is_epoch_refused: AtomicBool,
}

impl Workers {
    /// Gives every member of the configuration its worker index. Returns the resulting ring, which is not in force yet,
    /// and the members that are new. Those have got a link, which the caller must start.
    pub(crate) fn enroll(&self, config: &Arc<RingConfig>, context: &Context) -> (RingState, Vec<Peer>) {
        let (mut new, settings) = (Vec::new(), &context.config);
        let enroll = |member: &Member| {
            self.roster.find_member(&member.id, &member.uuid).unwrap_or_else(|| {
                let peer = self.roster.add(|ix| {
                    let seed = context.me.0.wrapping_add(u64::from(ix)) | 1;
                    let (secret, scheduler) =
                        (settings.cluster_secret.clone(), context.hub.scheduler().clone());
                    let link = Link::new(ix, member.id.clone(), secret, scheduler, seed);
                    link.limit_queues(settings.memory.transit_bytes);
                    Peer::new(ix, member.id.clone(), &member.uuid, link)
                });
                new.push(peer.clone());
                peer.ix
            })
        };
        let workers: Vec<_> = config.members.iter().map(enroll).collect();
        let links = self.roster.with_links(|peers| {
            peers.iter().for_each(|peer| peer.link.set_cluster(config.identity));
            workers.iter().map(|ix| peers[usize::from(*ix)].link.clone()).collect()
        });
        (RingState { config: config.clone(), workers, links }, new)
    }

    /// Puts a ring from [`Self::enroll`] in force. With the first one, the cluster has formed.
    pub(crate) fn adopt(&self, ring: RingState) {
        assert!(self.ring().is_none_or(|old| old.config.epoch < ring.config.epoch), "the epoch only rises");
        match self.ring.get() {
            Some(current) => *current.write() = Arc::new(ring),
            None => _ = self.ring.set(RwLock::new(Arc::new(ring))),
        }
    }

    pub(crate) fn is_formed(&self) -> bool {
        self.ring.get().is_some()
    }

    /// Returns the ring in force, or `None` before the cluster has formed.
    pub(crate) fn ring(&self) -> Option<Arc<RingState>> {
        Some(self.ring.get()?.read().clone())
    }

    /// Returns a partition's epoch and the worker indexes of its replicas, or `None` before the cluster has formed.
    pub(crate) fn group(&self, id: PartitionId) -> Option<Group> {
        Some(self.ring()?.group(id))
    }

    /// Returns whether the link to a worker is available for requests at present.
    pub(crate) fn is_available(&self, worker: WorkerIx) -> bool {
        self.available_link(worker).is_some()
    }

    fn available_link(&self, worker: WorkerIx) -> Option<Arc<Link>> {
        Some(self.roster.get(worker)?.link).filter(|link| link.is_available())
    }

    /// Returns a worker's link with a client for its unary calls, if it can be asked.
    pub(crate) fn client(&self, worker: WorkerIx) -> Option<(Arc<Link>, ReplicaClient<Channel>)> {
        let link = self.available_link(worker)?;
        link.client().map(|client| (link, client))
    }

    /// Reads a small key of any shard from its replicas. Fails unless a quorum has the same version within `timeout`.
    pub(crate) async fn read_agreed(&self, key: Key, timeout: Duration) -> Result<Option<Content>, OpError> {
        let group = self.group(key.partition()).ok_or(OpError::MOVING)?;
        let get = &ReplicaRequest::Get { epoch: group.epoch, key, digest: false };
        let ask = |worker| async move { (worker, self.ask(worker, get.clone(), timeout).await) };
        let mut replies = FuturesUnordered::from_iter(group.everyone().into_iter().map(ask));
        let mut ballots = Vec::new();
        while let Some((worker, reply)) = replies.next().await {
            let Some(ReplicaReply::Version(held)) = reply else { continue };
            ballots.push((worker, held.ballot));
            if group.is_quorum(|worker| ballots.contains(&(worker, held.ballot))) {
                return Ok(held.row.map(|row| row.content).filter(|content| content.data_type().is_some()));
            }
        }
        Err(OpError::ReadUnavailable)
    }

    /// Sends one request outside any core and waits up to `timeout`. On `None` there was no reply,
    /// but the request may have taken effect.
    pub(crate) async fn ask(
        &self,
        worker: WorkerIx,
        request: ReplicaRequest,
        timeout: Duration,
    ) -> Option<ReplicaReply> {
        let link = self.available_link(worker)?;
        let (pending, reply) = self.asks.register(worker);
        let now = Instant::now();
        link.push(pending.id(), request, Priority::default(), now).ok()?;
        link.flush(MoreRequests::Likely, now);
        tokio::time::timeout(timeout, reply).await.ok()?.ok()
    }

    /// Takes note of a batch of replies. It delivers those to [`Self::ask`], and leaves those to the cores' calls.
    pub(crate) fn take_replies(&self, replies: &mut Vec<(u64, ReplicaReply)>) {
        if replies.iter().any(|(_, reply)| matches!(reply, ReplicaReply::Refused(Refusal::Epoch { .. }))) {
            self.is_epoch_refused.store(true, Ordering::Relaxed);
        }
        let own = replies.extract_if(.., |(id, _)| PendingRequests::owns(*id));
        own.for_each(|(id, reply)| self.asks.reply(id, reply));
    }

    /// Fails the requests of [`Self::ask`] to a worker whose link has broken.
    pub(crate) fn lost(&self, worker: WorkerIx) {
        self.asks.lost(worker);
    }

    /// Returns whether a worker has refused a request for its epoch since the last call.
    pub(crate) fn take_epoch_refusal(&self) -> bool {
        self.is_epoch_refused.swap(false, Ordering::Relaxed)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures_util::FutureExt;
    use tercet_common::{Epoch, WorkerId};
    use tercet_ring::REPLICAS;

    use super::*;

    /// Returns a configuration whose members have these numbers in their ids and uuids.
    pub(crate) fn config(epoch: u64, members: impl IntoIterator<Item = u16>) -> Arc<RingConfig> {
        let member = |n| Member::named(WorkerId::new(&format!("w{n}")).unwrap(), 32, "");
        let member = |n| Member { uuid: format!("u{n}"), ..member(n) };
        let members = members.into_iter().map(member).collect();
        Arc::new(RingConfig::new("c", Epoch(epoch), REPLICAS, members).unwrap())
    }

    /// Returns a ring of so many workers, whose links are not connected.
    pub(crate) fn ring(members: u16) -> RingState {
        Workers::default().enroll(&config(1, 0..members), &Context::for_tests()).0
    }

    #[test]
    fn a_worker_keeps_its_index_and_link_from_ring_to_ring() {
        let (workers, context) = (Workers::default(), Context::for_tests());
        let (first, new) = workers.enroll(&config(1, [0, 1, 2]), &context);
        assert_eq!((new.len(), workers.is_formed()), (3, false));
        let link = first.links[2].clone();
        workers.adopt(first);
        let (second, new) = workers.enroll(&config(2, [1, 2, 3]), &context);
        assert_eq!((second.workers.as_slice(), new.len(), new[0].ix), (&[1, 2, 3][..], 1, 3));
        assert!(Arc::ptr_eq(&second.links[1], &link));
        assert_eq!(workers.ring().unwrap().config.epoch, Epoch(1));
        workers.adopt(second);
        assert_eq!(workers.ring().unwrap().config.epoch, Epoch(2));
    }

    #[test]
    #[should_panic(expected = "the epoch only rises")]
    fn an_outdated_ring_is_never_adopted() {
        let workers = Workers::default();
        workers.adopt(ring(3));
        workers.adopt(ring(3));
    }

    #[test]
    fn a_worker_that_is_not_connected_is_not_asked() {
        let workers = Workers::default();
        workers.enroll(&config(1, 0..3), &Context::for_tests());
        let request = ReplicaRequest::Sync(Box::new(tercet_common::SyncRequest::Recall));
        assert_eq!(workers.ask(0, request, Duration::MAX).now_or_never(), Some(None));
    }

    #[test]
    fn replies_to_the_cores_are_left_to_them() {
        let workers = Workers::default();
        let (pending, mut reply) = workers.asks.register(0);
        let mut replies = vec![(7, ReplicaReply::Unknown), (pending.id(), ReplicaReply::Stored)];
        workers.take_replies(&mut replies);
        assert_eq!((replies, reply.try_recv()), (vec![(7, ReplicaReply::Unknown)], Ok(ReplicaReply::Stored)));
        assert!(!workers.take_epoch_refusal());
    }
}
