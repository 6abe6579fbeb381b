//! A core's partitions, and the rule for when a put may begin in one.
//!
//! A put needs the partition's `ownership`, and waits while a `flush` or a ring change holds new puts back.
//!
//! If the owner has put nothing since its last flush, another flush has nothing to delete, and needs no flush
//! ballot. It only waits for a read-index check, which proves that no other frontend has written there. If
//! that check fails, an ordinary flush runs. The rules: `docs/protocol/deletion.md#flushes`.

mod flush;
pub(super) mod ownership;

use std::collections::BTreeSet;
use std::ops::Index;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{
    Ballot, Epoch, Incarnation, Key, PartitionId, Promise, Refusal, ReplicaReply, VectorClock,
};

use self::flush::Flusher;
use self::ownership::{Jitter, Ownership, TakeOverEnd};
use crate::arena::Id;
use crate::calls::Answer;
use crate::in_doubt::InDoubtWrites;
use crate::op::OpError;
use crate::sequence::Sequence;
use crate::workers::Workers;
use crate::{FlushDone, Group, Outbox, Replicas, Tuning, WorkerIx};

/// The promise and the generation under which the owner has learned a version. If either changes, that knowledge is
/// void: another owner or a flush may have intervened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stamp {
    /// The promise under which this frontend owned the partition.
    pub(super) promise: Promise,
    /// The partition's generation at that time.
    pub(super) generation: u64,
}

/// The next action that a partition asks of its core.
#[derive(PartialEq, Debug)]
pub(super) enum Action {
    /// Send a prepare to the available replicas.
    Prepare { promise: Promise, round: u32 },
    /// Try the take-over or the flush again after [a pause](Partitions::pause).
    Pause,
    /// Take the partition over with a term above this promise.
    Retake(Promise),
    /// A new term has begun. If `is_blank`, its quorum has never stored anything in the partition.
    Owned { is_blank: bool },
    /// Send the flush ballot to these replicas. Unless `is_complete`, others have to be tried after a pause.
    SendFlush { to: Replicas, round: u32, version: (Ballot, VectorClock), is_complete: bool },
    /// Check the flush's deadline again later.
    WatchFlush,
    /// Call [`Partition::end_flush`] with this result.
    EndFlush(Result<(), OpError>),
}

/// A core's state for one partition that it owns or may take over.
///
/// Invariant: the owner's promise is of the group's epoch. A flush ballot is made only while no put is under way, and
/// `generation` rises whenever a version that the owner knows may have become outdated without a put of its own.
pub(super) struct Partition {
    /// The partition's replicas. Only [`Self::enter`] may change them.
    pub(super) group: Group,
    /// Whether this frontend owns the partition, and its attempts to take it over.
    pub(super) ownership: Ownership,
    /// The partition's flush, if one is under way.
    pub(super) flusher: Flusher,
    /// The writes that a minority of the replicas may hold.
    pub(super) in_doubt: InDoubtWrites,
    /// The key queues that wait for ownership or for the end of a flush. Each of them is in the phase `Waiting`.
    waiting: BTreeSet<Id>,
    /// The number of the partition's key queues with a put under way. A flush waits until there are none.
    puts: usize,
    /// The end of the hold for a ring change, if there is one. No new put begins before then, unless the hold
    /// is released.
    held_until: Option<Duration>,
    /// A counter that rises with every take-over, flush and new epoch. Versions that were cached under an
    /// earlier generation are invalid.
    generation: u64,
    /// The promise of this owner's last chosen flush, unless it has begun a put since.
    emptied_under: Option<Promise>,
}

impl Partition {
    fn new(me: Incarnation, group: Group) -> Self {
        Self {
            group,
            ownership: Ownership::new(me),
            flusher: Flusher::default(),
            in_doubt: InDoubtWrites::new(),
            waiting: BTreeSet::new(),
            puts: 0,
            held_until: None,
            generation: 0,
            emptied_under: None,
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// The partition's present stamp, or `None` if it is not owned.
    pub(super) fn owned(&self) -> Option<Stamp> {
        Some(Stamp { promise: self.ownership.promise()?, generation: self.generation })
    }

    /// The stamp under which a new put may begin. `None` if the partition is not owned, or while a flush or
    /// a ring change holds new puts back.
    pub(super) fn open(&self) -> Option<Stamp> {
        let flushes = self.flusher.is_flushing() && !mutants::on(Mutant::FlushWithoutHold);
        self.owned().filter(|_| !flushes && self.held_until.is_none())
    }

    /// The [open](Self::open) stamp, if this owner has written nothing since its last flush.
    pub(super) fn empty_under(&self) -> Option<Stamp> {
        self.open().filter(|stamp| self.emptied_under == Some(stamp.promise))
    }

    /// Whether no put and no flush ballot is under way.
    pub(super) fn is_drained(&self) -> bool {
        self.puts == 0 && self.flusher.ballot().is_none()
    }

    /// Whether any operation waits for ownership.
    pub(super) fn is_wanted(&self) -> bool {
        self.flusher.is_flushing() || !self.waiting.is_empty()
    }

    /// The key queues that wait for the partition.
    pub(super) fn waiting(&self) -> &BTreeSet<Id> {
        &self.waiting
    }

    /// Puts a key queue to sleep until the partition is owned and not being flushed.
    pub(super) fn wait(&mut self, queue: Id, workers: &Workers) -> Option<Action> {
        self.waiting.insert(queue);
        self.ensure_owned(workers)
    }

    pub(super) fn stop_waiting(&mut self, queue: Id) {
        self.waiting.remove(&queue);
    }

    pub(super) fn wake_all(&mut self) -> BTreeSet<Id> {
        std::mem::take(&mut self.waiting)
    }

    /// Starts a take-over at once, unless the partition is owned or being taken over.
    pub(super) fn take_over(&mut self, workers: &Workers) -> Option<Action> {
        self.ownership.bid(&self.group, workers)
    }

    /// Starts a take-over like [`Self::take_over`], but not during the pause after a failed attempt.
    pub(super) fn ensure_owned(&mut self, workers: &Workers) -> Option<Action> {
        if self.ownership.is_paused() { None } else { self.take_over(workers) }
    }

    /// Takes the partition over again with a term above the promise `over`, after a refusal or to fence an
    /// uncertain put. A higher term that is already held is enough, unless it has been overtaken too.
    pub(super) fn retake(&mut self, over: Promise, workers: &Workers) -> Option<Action> {
        if self.ownership.give_up(over) { Some(Action::Pause) } else { self.ensure_owned(workers) }
    }

    /// Abandons a take-over that no operation waits for, and resets its backoff, which could otherwise use up
    /// the next operation's deadline.
    pub(super) fn leave_unwanted(&mut self) {
        if !self.is_wanted() {
            self.ownership.reset_backoff();
        }
    }

    pub(super) fn prepare_answered(
        &mut self,
        round: u32,
        worker: WorkerIx,
        answer: Answer,
        workers: &Workers,
        out: &mut Outbox,
    ) -> Option<Action> {
        let verdict = self.ownership.answered(round, worker, answer)?;
        out.counts.takeovers_failed += u64::from(!matches!(verdict, TakeOverEnd::Won { .. }));
        match verdict {
            TakeOverEnd::Won { is_blank, had_rival } => {
                self.generation += 1;
                if is_blank {
                    self.in_doubt.found_blank(self.group.epoch);
                }
                out.side_effects.had_rival |= had_rival;
                out.counts.takeovers += 1;
                Some(Action::Owned { is_blank })
            }
            TakeOverEnd::TermUnknown => self.take_over(workers),
            // Another frontend is using the partition and this one is not, so leave it there.
            TakeOverEnd::Outbid if !self.is_wanted() => {
                self.ownership.reset_backoff();
                None
            }
            TakeOverEnd::Outbid | TakeOverEnd::Unanswered => Some(Action::Pause),
        }
    }

    /// Enters a new epoch, which voids the term and cached versions and ends any hold. Returns
    /// whether the partition was owned or being taken over.
    pub(super) fn enter(&mut self, group: Group) -> bool {
        assert!(group.epoch > self.group.epoch, "epochs only rise");
        self.group = group;
        self.generation += 1;
        self.held_until = None;
        self.ownership.void() || self.flusher.is_flushing()
    }

    /// Holds new puts back for a ring change.
    pub(super) fn hold(&mut self, until: Duration) {
        self.held_until = Some(until);
    }

    /// Ends a hold that does not last beyond `by`, and returns whether there was one.
    pub(super) fn release(&mut self, by: Duration) -> bool {
        self.held_until.take_if(|until| *until <= by).is_some()
    }

    pub(super) fn put_began(&mut self) {
        self.puts += 1;
        self.emptied_under.take_if(|_| !mutants::on(Mutant::FlushSparedAfterPut));
    }

    /// Records that a put of `key` has ended unacknowledged, and may be stored.
    pub(super) fn put_abandoned(&mut self, key: &Key) {
        self.in_doubt.abandoned(key, self.ownership.highest_promise(&self.group));
    }

    /// Records the end of a put, with any outcome, and goes on with a flush that has waited for it.
    pub(super) fn put_ended(&mut self, sequence: &mut Sequence, workers: &Workers) -> Option<Action> {
        self.puts -= 1;
        self.drive_flush(sequence, workers)
    }

    /// Sends the flush ballot, or sends it again, if the partition is owned and its puts have ended.
    pub(super) fn drive_flush(&mut self, sequence: &mut Sequence, workers: &Workers) -> Option<Action> {
        let is_due = self.flusher.is_flushing() && (self.puts == 0 || mutants::on(Mutant::FlushWithoutHold));
        let promise = self.ownership.promise().filter(|_| is_due)?;
        if self.flusher.ballot().is_none() && self.held_until.is_none() {
            self.flusher.begin(self.ownership.version(promise, sequence.next()), &self.group);
        }
        self.flusher.send(workers)
    }

    pub(super) fn flush_answered(&mut self, round: u32, worker: WorkerIx, answer: Answer) -> Option<Action> {
        match &answer {
            Answer::Reply(ReplicaReply::Refused(Refusal::Promise { promised })) => {
                self.ownership.saw(*promised)
            }
            Answer::Reply(ReplicaReply::Refused(Refusal::Superseded { ballot })) => {
                self.ownership.saw(ballot.promise());
            }
            _ => {}
        }
        self.flusher.answered(round, worker, answer)
    }

    /// Ends the flush. Returns the step that has to follow, and the requests that need a flush of their own.
    pub(super) fn end_flush(
        &mut self,
        id: PartitionId,
        result: &Result<(), OpError>,
        out: &mut Outbox,
    ) -> (Option<Action>, Vec<FlushDone>) {
        let (chosen, late) = self.flusher.end(id, &self.group, result, out);
        self.generation += 1;
        if chosen.is_some() {
            // If the partition was taken over meanwhile, another owner may have written after the flush.
            self.emptied_under = chosen.filter(|_| self.ownership.promise() == chosen);
        }
        // A failed flush ballot may still land, so a new term fences it before the next base is read.
        (result.is_err().then(|| Action::Retake(self.ownership.highest_promise(&self.group))), late)
    }

    /// Checks the invariants, given the number of the partition's key queues that have a put under way.
    pub(super) fn check_invariants(&self, puts: usize) {
        assert_eq!(self.puts, puts);
        self.ownership.check_invariants(&self.group);
    }
}

/// The partitions that a core serves.
///
/// Indexing also works for any other partition. That one has no replicas and is never owned, so its operations fail
/// for want of a quorum.
pub(super) struct Partitions {
    /// The served partitions, by index. It is no longer than needed, because the simulation creates thousands of
    /// cores per second.
    table: Vec<Option<Partition>>,
    /// The stand-in for every partition that this core does not serve.
    unserved: Partition,
    /// The source of the random part of the pauses between take-overs.
    jitter: Jitter,
}

impl Partitions {
    pub(super) fn new(me: Incarnation, groups: impl IntoIterator<Item = (PartitionId, Group)>) -> Self {
        let mut table = Vec::new();
        for (id, group) in groups {
            table.resize_with(table.len().max(id.index() + 1), || None);
            table[id.index()] = Some(Partition::new(me, group));
        }
        Self { table, unserved: Partition::new(me, Group::stable(Epoch(0), [])), jitter: Jitter::new(me) }
    }

    pub(super) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.table.get(id.index())?.as_ref()
    }

    pub(super) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.table.get_mut(id.index())?.as_mut()
    }

    /// The ids of all partitions up to the last one that is served.
    pub(super) fn ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        PartitionId::all().take(self.table.len())
    }

    /// Begins the pause before the next attempt of a partition's take-over or flush, unless one is running, and
    /// returns its length.
    pub(super) fn pause(&mut self, id: PartitionId, now: Duration, tuning: &Tuning) -> Option<Duration> {
        self.table.get_mut(id.index())?.as_mut()?.ownership.pause(now, tuning, &mut self.jitter)
    }
}

impl Index<PartitionId> for Partitions {
    type Output = Partition;

    fn index(&self, id: PartitionId) -> &Partition {
        self.get(id).unwrap_or(&self.unserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{ME, Parts, key, ms, stored, workers};

    #[test]
    fn a_flush_holds_new_puts_waits_for_the_others_and_leaves_the_partition_empty() {
        let (mut parts, mut sequence, workers) = (Parts::owned(), Sequence::new(ME), workers());
        let partition = parts.partition_mut();
        let before = partition.open().unwrap();
        partition.put_began();
        partition.flusher.request(Box::new(drop), ms(0), ms(100));
        assert_eq!((partition.open(), partition.drive_flush(&mut sequence, &workers)), (None, None));
        let Some(Action::SendFlush { round, .. }) = partition.put_ended(&mut sequence, &workers) else {
            panic!()
        };
        partition.flush_answered(round, 0, stored());
        assert_eq!(partition.flush_answered(round, 1, stored()), Some(Action::EndFlush(Ok(()))));
        partition.end_flush(key("k").partition(), &Ok(()), &mut Outbox::default());
        assert_eq!(partition.empty_under(), Some(Stamp { generation: before.generation + 1, ..before }));
        partition.put_began();
        assert_eq!(partition.empty_under(), None);
        partition.check_invariants(1);
    }

    #[test]
    fn a_hold_ends_with_its_time_or_its_epoch() {
        let mut parts = Parts::owned();
        let partition = parts.partition_mut();
        partition.hold(ms(10));
        assert!(!partition.release(ms(9)) && partition.open().is_none() && partition.owned().is_some());
        assert!(partition.release(ms(10)) && partition.open().is_some());
        partition.hold(ms(20));
        assert!(partition.enter(Group::stable(Epoch(2), 0..3)));
        assert!(!partition.release(Duration::MAX) && partition.owned().is_none());
    }

    #[test]
    fn a_partition_that_is_not_served_has_no_quorum_and_cannot_be_changed() {
        let (mut partitions, id) = (Partitions::new(ME, []), key("k").partition());
        assert!(!partitions[id].group.is_quorum(|_| true) && partitions.get_mut(id).is_none());
    }
}
