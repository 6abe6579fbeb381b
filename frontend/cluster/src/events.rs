//! Feeds the cores with the events that no client causes: workers' replies, changes in the state of
//! links, and timers.
//!
//! The top byte of a reply's id is the index of the core that made the call. Changes of a link go
//! to every core.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tercet_common::sync::HighWaterMark;
use tercet_common::{Refusal, ReplicaReply};
use tercet_core::{CallId, Core, WorkerIx};
use tercet_links::link::Events;

use super::pending_requests::PendingRequests;
use super::{Cluster, TICK};

/// If a timer tick is late by more than this, the process is taken to have been stalled.
const HELD_UP: Duration = Duration::from_millis(50);

impl Cluster {
    /// Runs the cores' timers, for as long as it is polled.
    ///
    /// Timers that are late because this process was held up wait until the replies that came
    /// meanwhile have had their turn: otherwise an overload here would look like dead workers.
    pub async fn run_timers(&self) {
        let mut due = Instant::now() + TICK;
        let lateness = tercet_monitoring::metrics::WAIT_SECONDS.histogram(&["thread"]);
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
                lateness.record(due.elapsed());
            } else {
                self.timers_set.notified().await;
            }
        }
    }

    fn micros(&self) -> u64 {
        self.origin.elapsed().as_micros() as u64
    }
}

/// Passes the replies and state changes of the links to workers on to the cores.
impl Events for Cluster {
    fn replies(&self, worker: WorkerIx, mut replies: Vec<(u64, ReplicaReply)>) {
        let Some(formed) = self.formed() else { return };
        if replies.iter().any(|(_, reply)| matches!(reply, ReplicaReply::Refused(Refusal::Epoch { .. }))) {
            self.is_epoch_refused.store(true, Ordering::Relaxed);
        }
        replies
            .extract_if(.., |(id, _)| PendingRequests::owns(*id))
            .for_each(|(id, reply)| self.asks.reply(id, reply));
        let cell_of = |(id, _): &(u64, ReplicaReply)| (id >> CallId::BITS) as usize;
        let call_of = |id: u64| CallId::from_raw(id & ((1 << CallId::BITS) - 1));
        // The sort is stable, so each core gets its replies in their order.
        replies.sort_by_key(cell_of);
        while let Some(cell) = replies.last().map(cell_of) {
            let theirs = replies.drain(replies.partition_point(|reply| cell_of(reply) < cell)..);
            if cell >= self.cores {
                tracing::warn!(worker, "reply to a request that was never made");
                continue;
            }
            self.with_core(formed, cell, |core| {
                core.expect(theirs.as_slice().iter().map(|(id, _)| call_of(*id)));
                theirs.for_each(|(id, reply)| core.reply(call_of(id), reply));
            });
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
