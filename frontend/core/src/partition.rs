//! The ownership of partitions: take-overs and their retries.
//!
//! Before a frontend puts to a partition, it sends a prepare with a new term to the replicas, and owns the
//! partition once a quorum has promised that term. Key queues and flushes wait meanwhile. A failed take-over
//! is retried after a growing pause with jitter, so that two frontends cannot outbid each other for ever. The
//! rules: `docs/protocol/writes.md#take-over`.

mod flush;

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{
    Ballot, Incarnation, PartitionId, Promise, Refusal, ReplicaReply, ReplicaRequest, Term, VectorClock,
};
use tercet_ring::quorum::QuorumTracker;

use self::flush::Flush;
use super::arena::Id;
use super::empty_flush::Emptied;
use super::filter::Filter;
use super::group::Group;
use super::in_doubt::InDoubtWrites;
use super::timer::Timer;
use super::{Answer, Core, Replicas, Target, WorkerIx};

/// The most entries in a put's clock, which every row stores. More arise only if frontends restart
/// many times between two comparisons.
pub(super) const PUT_CLOCK_ENTRIES_MAX: usize = 32;

/// How often in a row an owner that was outbid takes the partition back at once. After that it backs
/// off, or two frontends could outbid each other for ever.
const PROMPT_RETAKES_MAX: u32 = 3;

/// A core's state for one partition that it owns or may take over.
pub(super) struct Partition {
    pub(super) group: Group,
    /// The versions that the owner has seen: the clock of the highest version that a replica reported at the
    /// take-over, and those of minority versions met since.
    pub(super) context: VectorClock,
    /// The highest term that this frontend has seen for the partition, in any epoch. The next take-over bids
    /// above it. Within an epoch that is necessary, or replicas that have promised a rival would refuse.
    seen: Term,
    /// The last term in which this frontend owned the partition.
    owned_in: Term,
    /// Whether another frontend's term above `owned_in` has been seen since the last take-over.
    had_rival: bool,
    /// Whether this frontend owns the partition, or is taking it over. The promise in it is of the group's
    /// epoch, and names this frontend.
    ownership: Ownership,
    /// The key queues that wait for ownership or for the end of a flush. Each of them is in the phase
    /// `Waiting`.
    pub(super) waiting: BTreeSet<Id>,
    /// The number of the partition's key queues with a put under way. A flush waits until there are none.
    pub(super) puts: usize,
    /// The number of puts that this core has ever started in the partition. If it has not changed since a
    /// flush, this owner has written nothing there.
    pub(super) puts_begun: u64,
    /// The replicas that have answered the current term's prepare.
    promised: Replicas,
    flush: Option<Flush>,
    /// The end of the hold for a ring change, if there is one. No new put begins before then, unless the hold
    /// is released.
    pub(super) held_until: Option<Duration>,
    /// The number of the current prepare, by which answers to earlier prepares are recognized.
    round: u32,
    /// The number of the current flush ballot's round, by which answers to earlier flushes are recognized.
    flush_round: u32,
    /// The number of take-overs that have failed in a row, which sets the pause before the next one.
    attempts: u32,
    /// The number of terms that were lost to rival frontends since an operation last succeeded.
    pub(super) outbid: u32,
    /// The time before which no take-over or flush is retried. A timer for any other time belongs to a
    /// cancelled pause.
    paused_until: Option<Duration>,
    /// A counter that rises with every take-over, flush and new epoch. Versions that were cached under an
    /// earlier generation are invalid.
    generation: u64,
    pub(super) emptied: Option<Emptied>,
    pub(super) filter: Filter,
    pub(super) in_doubt: InDoubtWrites,
}

enum Ownership {
    None,
    /// A prepare has been sent, and waits for a quorum of promises. `rival` is set once a replica refuses
    /// because of a higher term.
    Preparing {
        promise: Promise,
        tracker: QuorumTracker,
        rival: bool,
        /// Whether none of the replicas that have promised so far has ever stored anything of the partition.
        is_blank: bool,
        /// The ballot of the version whose clock is the partition's `context` so far.
        adopted: Ballot,
    },
    Owned {
        promise: Promise,
    },
}

impl Partition {
    pub(super) fn new(group: Group) -> Self {
        Self {
            group,
            context: VectorClock::new(),
            seen: Term::default(),
            owned_in: Term::default(),
            had_rival: false,
            ownership: Ownership::None,
            waiting: BTreeSet::new(),
            puts: 0,
            puts_begun: 0,
            promised: Replicas::new(),
            flush: None,
            held_until: None,
            round: 0,
            flush_round: 0,
            attempts: 0,
            outbid: 0,
            paused_until: None,
            generation: 0,
            emptied: None,
            filter: Filter::default(),
            in_doubt: InDoubtWrites::new(),
        }
    }

    /// The promise under which this frontend owns the partition, or `None` if it does not own it.
    pub(super) fn promise(&self) -> Option<Promise> {
        match self.ownership {
            Ownership::Owned { promise } => Some(promise),
            _ => None,
        }
    }

    /// The promise under which a new put may begin. `None` if the partition is not owned, or while a flush or
    /// a ring change holds new puts back.
    pub(super) fn open_promise(&self) -> Option<Promise> {
        let flushes = self.flush.is_some() && !mutants::on(Mutant::FlushWithoutHold);
        self.promise().filter(|_| !flushes && self.held_until.is_none())
    }

    /// Enters a new epoch, which voids the term and cached versions and ends any hold. Returns
    /// whether the partition was owned or being taken over.
    pub(super) fn enter(&mut self, group: Group) -> bool {
        self.group = group;
        self.generation += 1;
        self.attempts = 0;
        self.held_until = None;
        let before = std::mem::replace(&mut self.ownership, Ownership::None);
        !matches!(before, Ownership::None) || self.flush.is_some() || self.paused_until.is_some()
    }

    pub(super) fn awaits_prepare(&self, round: u32) -> bool {
        self.round == round && matches!(self.ownership, Ownership::Preparing { .. })
    }

    pub(super) fn awaits_flush(&self, round: u32) -> bool {
        self.flush_round == round && self.is_flush_sent()
    }

    pub(super) fn has_promised(&self, worker: WorkerIx) -> bool {
        self.promised.contains(&worker)
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the vector clock for the owner's put with this seq: its context plus the put's dot, cut to the
    /// limit on entries.
    pub(super) fn put_clock(&self, owner: Incarnation, seq: u64) -> VectorClock {
        let mut clock = self.context.with_dot(owner, seq);
        clock.cut(PUT_CLOCK_ENTRIES_MAX, owner);
        clock
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether any operation waits for ownership.
    fn is_wanted(&self) -> bool {
        self.flush.is_some() || !self.waiting.is_empty()
    }

    /// Returns an upper bound on the promises under which this frontend has put anything to the partition.
    pub(super) fn highest_promise(&self) -> Promise {
        Promise { epoch: self.group.epoch, term: self.seen }
    }

    pub(super) fn saw(&mut self, promise: Promise) {
        self.seen = self.seen.max(promise.term);
        self.had_rival |=
            promise.term > self.owned_in && promise.term.incarnation != self.owned_in.incarnation;
    }
}

impl Core {
    /// Puts a key queue to sleep until the partition is owned and not being flushed.
    pub(super) fn wait_for_partition(&mut self, id: PartitionId, queue: Id) {
        if let Some(partition) = self.partition_mut(id) {
            partition.waiting.insert(queue);
        }
        self.ensure_owned(id);
    }

    pub(super) fn stop_waiting(&mut self, id: PartitionId, queue: Id) {
        if let Some(partition) = self.partition_mut(id) {
            partition.waiting.remove(&queue);
        }
    }

    pub(super) fn ensure_owned(&mut self, id: PartitionId) {
        let may_try = |p: &Partition| matches!(p.ownership, Ownership::None) && p.paused_until.is_none();
        if self.partition(id).is_some_and(may_try) {
            self.prepare(id);
        }
    }

    /// Takes the partition over again with a term above the promise `over`, after a refusal or to fence an
    /// uncertain put. A higher term that is already held is enough, unless it has been overtaken too, so that
    /// late refusals do not each cost a take-over.
    pub(super) fn retake(&mut self, id: PartitionId, over: Promise) {
        let Some(partition) = self.partition_mut(id) else { return };
        if let Ownership::Owned { promise } = partition.ownership
            && (promise <= over || promise.term < partition.seen)
        {
            partition.ownership = Ownership::None;
            partition.outbid += u32::from(promise.term < partition.seen);
            if partition.outbid > PROMPT_RETAKES_MAX {
                partition.attempts = partition.outbid - PROMPT_RETAKES_MAX;
                return self.retry_partition(id);
            }
        }
        self.ensure_owned(id);
    }

    /// Starts a take-over at once, unless the partition is owned or being taken over. The pause after a
    /// failed attempt is not waited for.
    pub fn take_over(&mut self, id: PartitionId) {
        if self.partition(id).is_some_and(|p| matches!(p.ownership, Ownership::None)) {
            self.prepare(id);
        }
    }

    /// The replicas that have not answered the present term's prepare.
    pub fn unpromised(&self, id: PartitionId) -> impl Iterator<Item = WorkerIx> {
        let has_promised = move |worker| self.partition(id).is_some_and(|p| p.has_promised(worker));
        self.replicas(id).into_iter().filter(move |worker| !has_promised(*worker))
    }

    /// Prunes earlier owners from the vector clocks of the partition's future puts. Call it when a comparison
    /// that ran entirely under `promise` has found the replicas equal.
    pub fn passed(&mut self, id: PartitionId, promise: Promise) {
        if let Some(partition) = self.partition_mut(id).filter(|p| p.promise() == Some(promise)) {
            partition.context = VectorClock::new();
        }
    }

    /// Resumes the flush and the key queues that wait for the partition.
    pub(super) fn go_on(&mut self, id: PartitionId) {
        self.drive_flush(id);
        self.wake_waiting(id);
    }

    /// Starts a take-over: sends a prepare with a term above all that were seen to the partition's replicas.
    /// If no quorum is reachable, it only schedules a retry.
    fn prepare(&mut self, id: PartitionId) {
        if !self.is_reachable(id) {
            if let Some(partition) = self.partition_mut(id) {
                partition.attempts += 1;
            }
            return self.retry_partition(id);
        }
        let me = self.me;
        let Some(partition) = self.partition_mut(id) else { return };
        let term = Term { n: partition.seen.n + 1, incarnation: me };
        let promise = Promise { epoch: partition.group.epoch, term };
        partition.seen = term;
        partition.round += 1;
        partition.promised.clear();
        // Start from an empty context, so that pruned entries stay pruned. The quorum reports all
        // that is chosen.
        partition.context = VectorClock::new();
        let round = partition.round;
        let mut tracker = partition.group.tracker();
        for worker in self.replicas(id) {
            if !self.call(
                worker,
                Target::Prepare(id, round),
                ReplicaRequest::Prepare { partition: id, promise },
            ) {
                tracker.fail(worker);
            }
        }
        if let Some(partition) = self.partition_mut(id) {
            partition.ownership = Ownership::Preparing {
                promise,
                tracker,
                rival: false,
                is_blank: true,
                adopted: Ballot::ZERO,
            };
        }
    }

    pub(super) fn prepare_answer(&mut self, id: PartitionId, round: u32, worker: WorkerIx, answer: Answer) {
        let Some(partition) = self.partition_mut(id) else { return };
        let rivals = match &answer {
            Answer::Reply(ReplicaReply::Refused(Refusal::Promise { promised })) => Some(*promised),
            // A replica that was repaired may hold what a quorum has chosen in a term that it never
            // promised.
            Answer::Reply(ReplicaReply::Prepared { highest, .. }) => Some(highest.promise()),
            Answer::Reply(_) | Answer::Lost => None,
        };
        if let Some(rivals) = rivals {
            partition.saw(rivals);
        }
        if partition.round != round {
            return;
        }
        if matches!(answer, Answer::Reply(ReplicaReply::Prepared { .. })) {
            partition.promised.push(worker);
        }
        let Ownership::Preparing { promise, tracker, rival, is_blank, adopted } = &mut partition.ownership
        else {
            return;
        };
        let promise = *promise;
        let outranked = match &answer {
            Answer::Reply(ReplicaReply::Refused(Refusal::Promise { .. })) => true,
            _ => rivals.is_some_and(|rivals| rivals > promise),
        };
        *rival |= outranked;
        let rival = *rival;
        match answer {
            Answer::Reply(ReplicaReply::Prepared { vector, highest }) if !outranked => {
                *is_blank &= highest == Ballot::ZERO;
                tracker.ack(worker);
                // The highest version's writer had seen all that was chosen below it. A lower vector, such as
                // that of a worker which returns to the partition, would only bring pruned entries back.
                // Late answers are left out: they may cover puts of a higher term, which this one must not
                // claim to have seen.
                partition.context.follow_report(adopted, highest, &vector);
            }
            Answer::Reply(_) | Answer::Lost => tracker.fail(worker),
        }
        if tracker.reached() {
            let is_blank = *is_blank;
            partition.ownership = Ownership::Owned { promise };
            partition.generation += 1;
            partition.attempts = 0;
            partition.owned_in = promise.term;
            if is_blank {
                partition.in_doubt.found_blank(promise.epoch);
            }
            let had_rival = std::mem::take(&mut partition.had_rival);
            self.out.side_effects.had_rival |= had_rival;
            self.out.counts.takeovers += 1;
            self.reset_filter(id, is_blank);
            self.go_on(id);
        } else if tracker.unreachable() {
            partition.ownership = Ownership::None;
            partition.attempts += 1;
            let (attempts, wanted) = (partition.attempts, partition.is_wanted());
            self.out.counts.takeovers_failed += 1;
            match rival {
                // The first attempt simply did not know the current term. Retry at once.
                true if attempts == 1 => self.prepare(id),
                // Another frontend is using the partition and this one is not, so leave it there.
                true if !wanted => self.leave_unwanted(id),
                _ => self.retry_partition(id),
            }
        }
    }

    /// Abandons a take-over that no operation waits for, and resets its backoff, which could otherwise use up
    /// the next operation's deadline.
    pub(super) fn leave_unwanted(&mut self, id: PartitionId) {
        let idle = |p: &&mut Partition| matches!(p.ownership, Ownership::None) && !p.is_wanted();
        if let Some(partition) = self.partition_mut(id).filter(idle) {
            partition.attempts = 0;
            partition.paused_until = None;
        }
    }

    /// Schedules the next attempt of the partition's take-over or flush. The pause grows with each failure,
    /// and has jitter so that rival frontends do not retry at the same moment.
    fn retry_partition(&mut self, id: PartitionId) {
        let Some(partition) = self.partition(id) else { return };
        if partition.paused_until.is_some() {
            return;
        }
        // With its jitter, the pause leaves half of an operation's time for the take-over.
        let delay = self.resend_delay(partition.attempts).min(self.tuning.request_timeout / 4);
        let until = self.now + delay + self.jitter(delay);
        self.timers.set(until, Timer::Partition(id));
        if let Some(partition) = self.partition_mut(id) {
            partition.paused_until = Some(until);
        }
    }

    pub(super) fn partition_timer(&mut self, id: PartitionId) {
        let now = self.now;
        let Some(partition) = self.partition_mut(id) else { return };
        if partition.paused_until.take_if(|until| now >= *until).is_none() {
            return;
        }
        if partition.is_wanted() || self.is_reachable(id) {
            self.ensure_owned(id);
            self.drive_flush(id);
        }
    }

    /// Resumes the partitions of a worker that is available again.
    pub(super) fn wake_partitions_of(&mut self, worker: WorkerIx) {
        for id in PartitionId::all().take(self.partitions.len()) {
            if self.partition(id).is_some_and(|p| !p.waiting.is_empty() && p.group.contains(worker)) {
                self.ensure_owned(id);
                if self.partition(id).is_some_and(|p| p.open_promise().is_some()) {
                    self.wake_waiting(id);
                }
            }
        }
    }

    fn wake_waiting(&mut self, id: PartitionId) {
        let Some(partition) = self.partition_mut(id) else { return };
        for queue in std::mem::take(&mut partition.waiting) {
            self.advance(queue);
        }
    }

    pub(super) fn put_began(&mut self, id: PartitionId) {
        if let Some(partition) = self.partition_mut(id) {
            partition.puts += 1;
            partition.puts_begun += 1;
        }
    }

    pub(super) fn put_ended(&mut self, id: PartitionId) {
        if let Some(partition) = self.partition_mut(id) {
            partition.puts -= 1;
        }
        self.drive_flush(id);
    }
}
