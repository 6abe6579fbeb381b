//! Passes the events of the links to the cores, and the outputs of the cores to the other parts.

use std::time::Duration;

use smallvec::SmallVec;
use tercet_common::sync::HighWaterMark;
use tercet_common::{Key, ReplicaReply};
use tercet_coordinator::databases::numbering::Layout;
use tercet_core::{
    CallKind, CallOutcome, Completion, Lacking, Missed, Outbox, Packing, SideEffects, Transfer, WorkerIx,
};
use tercet_links::link::Events;

use super::Cluster;
use crate::context::Context;
use crate::cores::Outputs;

impl Events for Cluster {
    fn replies(&self, worker: WorkerIx, mut replies: Vec<(u64, ReplicaReply)>) {
        self.workers.take_replies(&mut replies);
        self.cores.replies(worker, replies);
    }

    fn keepalive(&self, worker: WorkerIx) {
        self.cores.each(|core| core.keepalive(worker));
    }

    fn lost(&self, worker: WorkerIx) {
        self.workers.lost(worker);
        self.cores.each(|core| core.link_lost(worker));
    }

    fn available(&self, worker: WorkerIx, available: bool) {
        self.cores.each(|core| core.peer(worker, available));
        if available && !self.context.readiness.is_serving() {
            // Recovery begins before the links are up, and all clients would wait for its backoff.
            let log = self.context.numbering.names().partition();
            self.cores.with_partition(log, |core| core.take_over(log));
        }
    }

    fn left(&self, last: HighWaterMark) {
        self.membership.answered(last);
    }
}

impl Outputs for Cluster {
    fn parked(&self, keys: Vec<Key>) {
        self.transactor.parked(keys);
    }

    fn start_jobs(&self, transfers: Vec<Transfer>, lacking: Vec<Lacking>, packings: Vec<Packing>) {
        packings.into_iter().for_each(|packing| drop(tokio::spawn(self.pages.clone().pack(packing))));
        self.bodies.start(transfers, lacking);
    }

    fn missed(&self, missed: Vec<(WorkerIx, Missed)>) {
        let workers: SmallVec<WorkerIx, 4> = missed.iter().map(|(worker, _)| *worker).collect();
        // Queue it first, so that healing never hears of a miss that the queue does not have yet.
        self.repairs.add(missed);
        self.healing.suspects.missed(workers);
    }

    fn finished(&self, results: Outbox, operations_left: Option<usize>, now: Duration) {
        if !results.tombstones.is_empty() {
            self.inspector.remember_names(&results.tombstones);
            self.healing.deletions.deleted(&results.tombstones);
        }
        self.account(&results, operations_left, now);
        let Outbox { completions, side_effects, .. } = results;
        // First, so that `expired` precedes the events of the write that has replaced the key.
        announce(&self.context, side_effects);
        completions.into_iter().for_each(|completion| self.bodies.deliver(completion));
    }
}

impl Cluster {
    /// Tells the parts that count operations and calls of the results of one event.
    fn account(&self, results: &Outbox, operations_left: Option<usize>, now: Duration) {
        let Outbox { completions, ended, counts, .. } = results;
        if let Some(left) = operations_left {
            let has_succeeded = |done: &Completion| {
                matches!(
                    done,
                    Completion::Read { result: Ok(_), .. } | Completion::Write { outcome: Ok(_), .. }
                )
            };
            if !self.context.readiness.is_serving() && completions.iter().any(has_succeeded) {
                self.traffic.count_recovery_step();
            }
            let is_write =
                |done: &&Completion| matches!(done, Completion::Write { .. } | Completion::Flush { .. });
            let is_internal =
                |done: &&Completion| matches!(done, Completion::Write { update, .. } if update.is_internal());
            self.census.wrote(completions.iter().filter(is_write).count() as u64 + counts.expired);
            if counts.expired > 0 || completions.iter().filter(is_write).any(|done| !is_internal(&done)) {
                self.census.note_change();
            }
            self.instruments.completions(completions, now, left);
        }
        self.instruments.calls(ended);
        self.healing.time_calls(ended, now);
        self.traffic.count_expired(counts.expired);
        self.healing.deletions.count_expiries(counts);
        self.instruments.counts(counts);
        // The digests for the Bloom filters may be slow on a cold disk, and come so many at once that they would open the
        // breaker of a healthy worker.
        let timeouts =
            ended.iter().filter(|call| call.outcome == CallOutcome::Timeout && call.kind != CallKind::Sync);
        for peer in timeouts.filter_map(|call| self.workers.roster.get(call.worker)) {
            peer.link.timed_out(self);
        }
    }
}

fn announce(
    Context { hub, numbering, .. }: &Context,
    SideEffects { expired, doubtful, had_rival }: SideEffects,
) {
    if had_rival {
        hub.tracking().invalidate_all();
    }
    hub.tracking().invalidate(&doubtful, None);
    if !expired.is_empty() {
        // Clients hear nothing of the keys of a retired database, which is being emptied.
        let Layout { numbering, retired, .. } = numbering.layout();
        let expired = expired.into_iter().filter(|key| !retired.contains(&key.database()));
        hub.expired(&expired.map(|key| numbering.shown_key(key)).collect::<Vec<_>>());
    }
}
