//! The tasks that make the group commits and the reads of keys, each kind at its [`Pace`].

use std::pin::pin;
use std::time::Duration;

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tercet_common::round_trip::{Distance, ROUNDS_MAX};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::pace::Pace;
use super::{Engine, failure};
use crate::replica::{CommitId, Replica};
use crate::store::CommitBatch;

/// The state that the tasks for one kind of call share.
///
/// Invariant: while work waits, a task is woken for it, sleeps until the pace allows it, or has a call under way and
/// looks for work at its end. The pace is locked after the replica.
pub(super) struct Calls {
    pace: Mutex<Pace>,
    due: Notify,
}

impl Calls {
    pub(super) fn new(connections: usize) -> Self {
        Self { pace: Mutex::new(Pace::new(connections)), due: Notify::new() }
    }

    /// Returns the number of tasks, which is the most calls that can be under way.
    pub(super) fn tasks(&self, may_be_distant: bool) -> usize {
        self.pace.lock().connections().max(if may_be_distant { ROUNDS_MAX } else { 0 })
    }

    /// Wakes a task for work that waits, unless a call has to end first.
    pub(super) fn wake(&self) {
        if self.pace.lock().due_at().is_some() {
            self.due.notify_one();
        }
    }
}

/// The thing that a task does next.
enum Next<Work> {
    /// It makes the call for this work, which counts as begun at this time.
    Call(Work, Duration),
    /// It waits until it is woken, or until this time if work waits for the pace.
    Rest(Option<Duration>),
}

impl Engine {
    pub(super) fn set_distance(&self, distance: Option<Distance>) {
        [&self.commits, &self.reads].iter().for_each(|calls| calls.pace.lock().distance = distance);
    }

    pub(super) async fn commit_until(&self, stop: &CancellationToken) {
        let commit = |(id, batch)| async move {
            let spans = self.traces.commit(&batch);
            let outcome = self.watched(&self.health.writes, self.store.commit(batch)).await;
            spans.ended(&outcome);
            self.note("group commit", &outcome);
            move |replica: &mut Replica| replica.on_commit(id, outcome)
        };
        self.call_until(stop, &self.commits, |replica| self.begin_commit(replica), commit).await;
    }

    /// Takes the next group commit, and records how long its oldest put has waited for a writer.
    fn begin_commit(&self, replica: &mut Replica) -> Option<(CommitId, CommitBatch)> {
        let (id, batch) = replica.next_commit()?;
        if let Some(arrived_us) = replica.first_arrival_us(id) {
            self.metrics.writer_waits.record(self.now_us().saturating_sub(arrived_us) as f64 / 1e6);
        }
        Some((id, batch))
    }

    pub(super) async fn read_until(&self, stop: &CancellationToken) {
        let read = |(id, keys)| async move {
            let outcome = self.watched(&self.health.reads, self.store.read(keys)).await;
            if let Some(error) = failure(&outcome) {
                warn!(%error, "a batch of reads failed");
            }
            move |replica: &mut Replica| replica.on_read(id, outcome)
        };
        self.call_until(stop, &self.reads, Replica::next_read, read).await;
    }

    /// Makes one call after another, until it finds no work after `stop`. `take` takes work from the replica, and `call`
    /// does it and returns the function that gives the outcome to the replica.
    async fn call_until<Work, Call: Future<Output: FnOnce(&mut Replica)>>(
        &self,
        stop: &CancellationToken,
        calls: &Calls,
        take: impl Fn(&mut Replica) -> Option<Work>,
        call: impl Fn(Work) -> Call,
    ) {
        let next_of = |replica: &mut Replica| {
            let (mut pace, now) = (calls.pace.lock(), self.started.elapsed());
            match pace.due_at() {
                Some(due_at) if due_at <= now => take(replica).map_or(Next::Rest(None), |work| {
                    pace.begin(now);
                    Next::Call(work, now)
                }),
                due_at => Next::Rest(due_at),
            }
        };
        let mut stopped = pin!(stop.cancelled());
        loop {
            let gate = self.gate.read().await;
            // Through `Self::with`, tasks that wait for the pace would keep waking each other.
            let mut next = next_of(&mut self.replica.lock());
            if let Next::Call(..) = next {
                self.with(|_| ());
            }
            let due_at = loop {
                let (work, began_at) = match next {
                    Next::Call(work, began_at) => (work, began_at),
                    Next::Rest(due_at) => break due_at,
                };
                let report = call(work).await;
                next = self.with(|replica| {
                    report(replica);
                    calls.pace.lock().end(self.started.elapsed() - began_at);
                    next_of(replica)
                });
            };
            drop(gate);
            let due = due_at.map(|due_at| tokio::time::sleep_until((self.started + due_at).into()));
            tokio::select! {
                biased;
                () = calls.due.notified() => {}
                Some(()) = OptionFuture::from(due) => {}
                () = &mut stopped => return,
            }
        }
    }
}
