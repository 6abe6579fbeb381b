//! The events that no client causes: replies, changes of links, and timers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tercet_common::sync::HighWaterMark;
use tercet_common::{Refusal, ReplicaReply};
use tercet_core::{CallId, Core, WorkerIx};
use tercet_links::link::Events;

use super::asks::Asks;
use super::{Cluster, Formed, TICK};

/// With more cores than this, each handles its replies in its own task. The links' tasks would limit
/// that work to one thread for each worker.
const INLINE_CORES_MAX: usize = 2;

/// A tick that is later than this says that the process was held up.
const HELD_UP: Duration = Duration::from_millis(50);

impl Cluster {
    /// Runs the cores' timers, for as long as it is polled.
    ///
    /// Timers that are late because this process was held up wait until the replies that came
    /// meanwhile have had their turn: otherwise an overload here would look like dead workers.
    pub async fn run_timers(&self) {
        let mut due = Instant::now() + TICK;
        loop {
            if due.elapsed() > HELD_UP {
                tokio::time::sleep(TICK).await;
            }
            due = Instant::now() + TICK;
            let Some(formed) = self.formed() else {
                self.timers_set.notified().await;
                continue;
            };
            let now = self.micros();
            let mut set = false;
            for cell in 0..formed.cells.len() {
                let next = formed.cells[cell].next_timer.load(Ordering::Relaxed);
                if next <= now {
                    self.with_core(formed, cell, Core::tick);
                }
                set |= next != u64::MAX;
            }
            if set {
                tokio::time::sleep(TICK).await;
            } else {
                self.timers_set.notified().await;
            }
        }
    }

    /// One task for each core, which handles its replies and begins its rounds of read-index checks.
    pub fn core_tasks(self: &Arc<Self>) -> impl Iterator<Item = impl Future<Output = ()> + use<>> {
        (0..self.cores).map(|cell| self.clone().run_core(cell))
    }

    async fn run_core(self: Arc<Self>, cell: usize) {
        loop {
            self.core_due[cell].notified().await;
            let Some(formed) = self.formed() else { continue };
            let replies = std::mem::take(&mut *formed.cells[cell].replies.lock());
            self.handle_replies(formed, cell, replies);
            if formed.cells[cell].read_index_due.load(Ordering::Relaxed) {
                // Yield, so that other ready tasks can add their reads to the round.
                tokio::task::yield_now().await;
                formed.cells[cell].read_index_due.store(false, Ordering::Relaxed);
                self.with_core(formed, cell, Core::prove);
            }
        }
    }

    fn handle_replies(&self, formed: &Formed, cell: usize, replies: Vec<(CallId, ReplicaReply)>) {
        if !replies.is_empty() {
            self.with_core(formed, cell, |core| {
                core.expect(replies.iter().map(|(call, _)| *call));
                replies.into_iter().for_each(|(call, reply)| core.reply(call, reply));
            });
        }
    }

    fn micros(&self) -> u64 {
        self.origin.elapsed().as_micros() as u64
    }
}

/// The links' way back into the cores.
impl Events for Cluster {
    fn replies(&self, worker: WorkerIx, replies: Vec<(u64, ReplicaReply)>) {
        let Some(formed) = self.formed() else { return };
        let capacity = replies.len().div_ceil(self.cores);
        let mut by_cell: SmallVec<[Vec<_>; INLINE_CORES_MAX]> =
            (0..self.cores).map(|_| Vec::with_capacity(capacity)).collect();
        for (id, reply) in replies {
            if let ReplicaReply::Refused(Refusal::Epoch { .. }) = reply {
                self.is_epoch_refused.store(true, Ordering::Relaxed);
            }
            if Asks::owns(id) {
                self.asks.reply(id, reply);
                continue;
            }
            let (cell, call) = ((id >> CallId::BITS) as usize, id & ((1 << CallId::BITS) - 1));
            match by_cell.get_mut(cell) {
                Some(replies) => replies.push((CallId::from_raw(call), reply)),
                None => tracing::warn!(worker, id, "reply to a request that was never made"),
            }
        }
        for (cell, replies) in by_cell.into_iter().enumerate() {
            if self.cores <= INLINE_CORES_MAX {
                self.handle_replies(formed, cell, replies);
            } else if !replies.is_empty() {
                formed.cells[cell].replies.lock().extend(replies);
                self.core_due[cell].notify_one();
            }
        }
    }

    fn keepalive(&self, worker: WorkerIx) {
        self.each_core(|core| core.keepalive(worker));
    }

    fn lost(&self, worker: WorkerIx) {
        self.asks.lost(worker);
        self.each_core(|core| core.link_lost(worker));
    }

    fn available(&self, worker: WorkerIx, available: bool) {
        self.each_core(|core| core.peer(worker, available));
        if available && !self.is_recovered() {
            // Recovery begins before the links are up, and all clients would wait for its backoff.
            self.with_partition(self.names().partition(), |core| core.take_over(self.names().partition()));
        }
    }

    fn left(&self, last: HighWaterMark) {
        self.membership.answered(last);
    }
}
