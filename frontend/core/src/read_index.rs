//! Read-index checks, as in Raft: they prove that this frontend still owns its partitions.
//!
//! One round asks a few workers for their promises, on behalf of all waiting cached reads and
//! flushes of empty partitions. A partition is proven if a quorum has promised nothing above the
//! owner's term. See `docs/protocol/reads.md#from-the-owners-cache`.
//!
//! The frontend remembers each worker's reported promises, and asks only for those raised since. Reads that a
//! round cannot prove go to the replicas instead, and such flushes put a flush ballot.

use std::time::Duration;

use tercet_common::message::Promises;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{PARTITIONS, PartitionId, Promise, ReplicaReply, ReplicaRequest};

use super::arena::{Arena, Id};
use super::cache::CachedRead;
use super::empty_flush::EmptyFlush;
use super::lease::Lease;
use super::timer::Timer;
use super::{Answer, CallId, Core, Group, Replicas, Target, WorkerIx};

/// A core's state for read-index checks: the workers' reported promises, the running rounds, and the work for
/// the next round.
pub(super) struct ReadIndex {
    /// The promises that each worker has reported, indexed by worker.
    reports: Vec<Reported>,
    /// The cached reads that wait for the next round of read-index checks to begin.
    waiting: Vec<CachedRead>,
    /// The flushes of empty partitions that wait for the next round of read-index checks to begin.
    spared: Vec<EmptyFlush>,
    rounds: Arena<Round>,
    /// The number of the last round, which rotates the workers asked.
    turn: usize,
}

/// The promises that a worker has reported.
#[derive(Default)]
struct Reported {
    upto: u64,
    /// The worker's promise for each partition, indexed by partition. A partition without a report has the
    /// zero promise.
    promises: Vec<Promise>,
    /// The time on the lease clock at which the lease ends that the worker granted with its last report.
    lease_end: Duration,
}

impl Reported {
    /// Merges a worker's report of raised promises. Returns `false`, and changes nothing, if the report does
    /// not continue the previous one.
    fn update(&mut self, told: Promises, lease_end: Duration) -> bool {
        if told.since > self.upto || told.upto < self.upto {
            return false;
        }
        (self.upto, self.lease_end) = (told.upto, lease_end);
        for (id, promise) in told.raised {
            if self.promises.len() <= id.index() {
                self.promises.resize(id.index() + 1, Promise::ZERO);
            }
            self.promises[id.index()] = promise;
        }
        true
    }

    fn promise(&self, id: PartitionId) -> Promise {
        self.promises.get(id.index()).copied().unwrap_or(Promise::ZERO)
    }
}

/// One round of asking workers for their promises.
struct Round {
    /// The round's cached reads whose partitions have not been proven yet.
    reads: Vec<CachedRead>,
    flushes: Vec<EmptyFlush>,
    answered: Replicas,
    asked: usize,
    ended: usize,
    /// Whether the round has waited so long for a slow worker that it answers reads as soon as they are
    /// proven.
    late: bool,
}

impl ReadIndex {
    pub(super) fn new() -> Self {
        Self {
            reports: Vec::new(),
            waiting: Vec::new(),
            spared: Vec::new(),
            rounds: Arena::new(CallId::BITS),
            turn: 0,
        }
    }

    /// The number of cached reads that wait for a read-index check, in a running round or for the next one.
    pub(super) fn reads(&self) -> usize {
        self.waiting.len() + self.rounds.iter().map(|(_, round)| round.reads.len()).sum::<usize>()
    }

    /// Queues a cached read for the next round of read-index checks.
    pub(super) fn add_read(&mut self, read: CachedRead) {
        self.waiting.push(read);
    }

    /// Queues the flush of an empty partition for the next round of read-index checks.
    pub(super) fn spare(&mut self, flush: EmptyFlush) {
        self.spared.push(flush);
    }

    fn has_waiting(&self) -> bool {
        !(self.waiting.is_empty() && self.spared.is_empty())
    }

    fn reported(&mut self, worker: WorkerIx) -> &mut Reported {
        let at = usize::from(worker);
        if self.reports.len() <= at {
            self.reports.resize_with(at + 1, Reported::default);
        }
        &mut self.reports[at]
    }

    /// Forgets a worker's reports and answers. The next stream may reach a restarted worker.
    pub(super) fn link_lost(&mut self, worker: WorkerIx) {
        *self.reported(worker) = Reported::default();
        for round in self.rounds.iter_mut() {
            round.answered.retain(|answered| *answered != worker);
        }
    }

    /// Whether the worker has reported no promise above `promise` for the partition. A worker without any
    /// report counts as such.
    pub(super) fn stands(&self, worker: WorkerIx, id: PartitionId, promise: Promise) -> bool {
        let reported = self.reports.get(usize::from(worker));
        reported.is_none_or(|reported| reported.promise(id) <= promise)
    }

    /// The promise in a worker's last report, and the end of the lease that came with it.
    pub(super) fn grant(&self, worker: WorkerIx, id: PartitionId) -> Option<(Promise, Duration)> {
        self.reports.get(usize::from(worker)).map(|reported| (reported.promise(id), reported.lease_end))
    }

    /// Whether so many replicas have reported a higher promise that no read-index check can pass.
    pub(super) fn is_outranked(&self, id: PartitionId, promise: Promise, group: &Group) -> bool {
        !group.is_quorum(|w| self.stands(w, id, promise))
    }
}

impl Core {
    /// Whether a round of read-index checks is under way that is not late and still lacks most of its
    /// answers. No new round begins meanwhile.
    pub fn is_proving(&self) -> bool {
        let rounds = &self.read_index.rounds;
        rounds.len() > 0 && rounds.iter().any(|(_, round)| !round.late && round.ended * 2 < round.asked)
    }

    /// Looks up new reads and starts a round of read-index checks, unless it [is proving](Self::is_proving). Call it
    /// soon after [`super::Outbox::read_index_due`] is set; reads that arrive until then join the round.
    pub fn prove(&mut self) {
        self.prove_in_round(self.read_index.turn.wrapping_add(1));
    }

    /// Starts a round of read-index checks like [`Self::prove`], and returns whether one began. `number`
    /// selects the workers to ask, so cores that are given the same number prefer the same workers.
    pub fn prove_in_round(&mut self, number: usize) -> bool {
        self.look_up();
        if !self.read_index.has_waiting() || self.is_proving() {
            return false;
        }
        self.read_index.turn = number;
        let reads = std::mem::take(&mut self.read_index.waiting);
        let flushes = std::mem::take(&mut self.read_index.spared);
        let workers = self.provers(&reads, &flushes);
        let id = self.read_index.rounds.insert(Round {
            reads,
            flushes,
            answered: Replicas::new(),
            asked: 0,
            ended: 0,
            late: false,
        });
        let mut asked = 0;
        for worker in workers {
            asked += usize::from(self.ask_promises(worker, Some(id)));
        }
        if let Some(round) = self.read_index.rounds.get_mut(id) {
            round.asked = asked;
        }
        self.timers.set(self.now + self.late_after(), Timer::ReadIndex(id));
        self.judge_round(id);
        true
    }

    /// Asks a worker for the promises that it has raised since its last report, and for a lease if one is
    /// wanted. Returns whether the request could be sent.
    pub(super) fn ask_promises(&mut self, worker: WorkerIx, round: Option<Id>) -> bool {
        let since = self.read_index.reported(worker).upto;
        let asked_at = self.lease.as_ref().map_or(Duration::ZERO, Lease::now);
        let lease = self.lease_request(asked_at);
        self.call(worker, Target::Promises { round, asked_at }, ReplicaRequest::Promises { since, lease })
    }

    /// A minimal set of reachable workers that gives each provable partition a quorum. The choice
    /// rotates between rounds.
    fn provers(&self, reads: &[CachedRead], flushes: &[EmptyFlush]) -> Replicas {
        let mut workers: Replicas =
            (0..self.names.len() as WorkerIx).filter(|w| self.is_available(*w)).collect();
        let first = self.read_index.turn % workers.len().max(1);
        workers.rotate_left(first);
        // Consider each partition once.
        let mut seen = [false; PARTITIONS as usize];
        let first = |(id, _): &(PartitionId, Promise)| !std::mem::replace(&mut seen[id.index()], true);
        let group_of = |(id, promise)| Some((&self.partition(id)?.group, id, promise));
        let reads = reads.iter().map(|read| (read.partition, read.promise));
        let flushes = flushes.iter().map(|flush| (flush.partition, flush.promise));
        let groups: smallvec::SmallVec<[_; 2]> =
            reads.chain(flushes).filter(first).filter_map(group_of).collect();
        let mut at = 0;
        while at < workers.len() {
            let spared = workers[at];
            let others = |w: WorkerIx| w != spared && workers.contains(&w);
            // A partition that has no quorum anyway does not need this worker.
            let lost = |(group, id, promise): &(&Group, PartitionId, Promise)| {
                let stands = |w: WorkerIx| self.read_index.stands(w, *id, *promise);
                !group.is_quorum(|w| others(w) && stands(w))
                    && group.is_quorum(|w| workers.contains(&w) && stands(w))
            };
            if groups.iter().any(lost) {
                at += 1;
            } else {
                workers.remove(at);
            }
        }
        workers
    }

    pub(super) fn promises_answer(
        &mut self,
        round: Option<Id>,
        asked_at: Duration,
        worker: WorkerIx,
        answer: Answer,
    ) {
        let told = match answer {
            Answer::Reply(ReplicaReply::Promises(told)) => {
                let lease_end =
                    self.lease.as_ref().map_or(Duration::ZERO, |lease| lease.end(asked_at, told.lease));
                self.read_index.reported(worker).update(told, lease_end)
            }
            Answer::Reply(_) | Answer::Lost => false,
        };
        let Some(id) = round else { return };
        if let Some(round) = self.read_index.rounds.get_mut(id) {
            round.ended += 1;
            if told {
                round.answered.push(worker);
            }
            self.judge_round(id);
        }
        self.out.read_index_due |= self.read_index.has_waiting();
    }

    /// Answers the reads and flushes that a round of read-index checks has proven. Those that it can no
    /// longer prove go to the replicas.
    fn judge_round(&mut self, id: Id) {
        let Some(round) = self.read_index.rounds.get_mut(id) else { return };
        let over = round.ended == round.asked;
        // Wait for all answers unless the round is late. Answering some reads early would cost a
        // second pass and smaller reply batches.
        if !over && !round.late {
            return;
        }
        let (reads, answered) = (std::mem::take(&mut round.reads), Replicas::from_slice(&round.answered));
        let flushes = std::mem::take(&mut round.flushes);
        let mut left = Vec::new();
        self.out.completions.reserve(reads.len());
        for read in reads {
            match self.proven_by(&read, &answered) {
                Some(source) => self.answer_cached(read, source),
                None => left.push(read),
            }
        }
        let flushes = self.judge_spared(flushes, &answered);
        if over || left.is_empty() && flushes.is_empty() {
            self.read_index.rounds.remove(id);
            self.reread(left);
            self.spare_no_more(flushes);
        } else if let Some(round) = self.read_index.rounds.get_mut(id) {
            (round.reads, round.flushes) = (left, flushes);
        }
    }

    /// Whether the workers that have `answered` prove that nothing was chosen in the partition above
    /// `promise` when their round began.
    pub(super) fn is_proven(&self, id: PartitionId, promise: Promise, answered: &[WorkerIx]) -> bool {
        let Some(partition) = self.partition(id) else { return false };
        let stands = |w: WorkerIx| answered.contains(&w) && self.read_index.stands(w, id, promise);
        match mutants::on(Mutant::ProofOfOne) {
            true => partition.group.everyone().into_iter().any(stands),
            false => partition.group.is_quorum(stands),
        }
    }

    /// How long a round of read-index checks waits for all its answers before it counts as late, and answers
    /// the reads that it can. This is a fraction of the hedge delay.
    fn late_after(&self) -> Duration {
        self.tuning.hedge_after / 4
    }

    /// Marks a round as late, or ends it if it already was.
    pub(super) fn read_index_timer(&mut self, id: Id) {
        let late_after = self.late_after();
        let Some(round) = self.read_index.rounds.get_mut(id) else { return };
        if !std::mem::replace(&mut round.late, true) {
            self.timers.set(self.now + self.tuning.hedge_after - late_after, Timer::ReadIndex(id));
            self.judge_round(id);
        } else if let Some(round) = self.read_index.rounds.remove(id) {
            self.reread(round.reads);
            self.spare_no_more(round.flushes);
        }
        self.out.read_index_due |= self.read_index.has_waiting();
    }
}
