//! Starts operations in the cores, and sends requests that belong to no core.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tercet_common::{Ballot, Key, PartitionId, ReplicaReply, ReplicaRequest, VectorClock};
use tercet_coordinator::api::{Busy, Op, OpError};
use tercet_core::WorkerIx;
use tercet_core::transactions::{Event, tap};
use tercet_links::link::{Link, MoreRequests};
use tercet_proto::v1::replica_client::ReplicaClient;
use tokio::sync::oneshot;
use tonic::transport::Channel;

use super::pending_requests::PendingRequests;
use super::{Cluster, Formed};

impl Cluster {
    /// Sends one request outside any core and waits up to `timeout`. On `None` there was no reply,
    /// but the request may have taken effect.
    pub(crate) async fn ask(
        &self,
        worker: WorkerIx,
        request: ReplicaRequest,
        timeout: Duration,
    ) -> Option<ReplicaReply> {
        let link = self.formed()?.roster.get(worker)?.link;
        if !link.is_available() {
            return None;
        }
        let (id, reply) = self.asks.register(worker);
        let forgotten = GiveUp { asks: &self.asks, id };
        let now = Instant::now();
        link.push(id, request, tercet_core::Priority::default(), now).ok()?;
        link.flush(MoreRequests::Likely, now);
        let reply = tokio::time::timeout(timeout, reply).await;
        drop(forgotten);
        reply.ok()?.ok()
    }

    /// Puts the highest version of a key again, under a fresh ballot.
    pub(crate) async fn rewrite(&self, key: Key) -> Result<(), OpError> {
        let formed = self.serving([&key])?;
        let (tx, rx) = oneshot::channel();
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        // The caller may have stopped waiting.
        let done = Box::new(move |result| drop(tx.send(result)));
        self.with_core(formed, self.cell_of(key.partition()), |core| core.rewrite(key, done));
        rx.await.unwrap_or(Err(OpError::Uncertain))
    }

    /// Checks that operations on these keys may start.
    pub(super) fn serving<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) -> Result<&Formed, OpError> {
        let formed = self.formed().ok_or(OpError::STARTING)?;
        self.transactor.check_ready()?;
        for key in keys {
            if !self.partitions.has(key.partition()) {
                return Err(OpError::OtherShard);
            }
        }
        Ok(formed)
    }

    /// Starts an operation of a client.
    pub(super) fn start(&self, op: Op) {
        let key = op.key();
        let formed = match self.serving([key]) {
            Ok(formed) => formed,
            Err(error) => return op.refuse(error),
        };
        let cell = self.cell_of(key.partition());
        if self.in_flight.fetch_add(1, Ordering::Relaxed) >= self.config.operations_max {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            return op.refuse(OpError::Busy(Busy::Operations));
        }
        match op {
            Op::Write(op) if self.transactor.has_tap() && tap::covers(&op.key) => {
                self.handle(Event::Write(op))
            }
            op => _ = self.with_core(formed, cell, |core| core.submit(op)),
        }
    }

    /// A worker's link with a client for its unary calls, if it can be asked.
    pub(super) fn client(&self, worker: WorkerIx) -> Option<(Arc<Link>, ReplicaClient<Channel>)> {
        let link = self.formed()?.roster.get(worker)?.link;
        let client = link.client().filter(|_| link.is_available())?;
        Some((link, client))
    }

    /// Operations of clients under way.
    pub fn load(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed) + self.transactor.in_flight()
    }

    /// Lets the other clients that are ready add their commands to a batch. The clients of a shared batch tend to
    /// come back together, so a lone client skips the wait only if it `was_alone` in the caller's previous batch too.
    pub(super) async fn await_other_clients(&self, was_alone: &mut bool) {
        if !*was_alone || self.load() > 1 {
            tercet_os::idle::wait_for_idle_threads().await;
        }
        *was_alone = self.load() <= 1;
    }

    pub(super) fn repair_flush(
        &self,
        worker: WorkerIx,
        partition: PartitionId,
        ballot: Ballot,
        clock: VectorClock,
    ) {
        if let Some(formed) = self.formed() {
            self.with_core(formed, self.cell_of(partition), |core| {
                core.repair_flush(worker, partition, ballot, clock)
            });
        }
    }
}

/// Forgets a pending request when its caller stops waiting.
struct GiveUp<'a> {
    asks: &'a PendingRequests,
    id: u64,
}

impl Drop for GiveUp<'_> {
    fn drop(&mut self) {
        self.asks.give_up(self.id);
    }
}
