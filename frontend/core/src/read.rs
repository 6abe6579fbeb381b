//! Reads that need no ownership: two replicas that agree are an answer.
//!
//! One replica is asked for the row, and another for its ballot. If they differ, fail or are slow, the third is
//! asked too. Replicas that lack the agreed version are repaired. If no majority holds the highest version, or it
//! has expired, the read goes to the key's queue, which puts a version before it answers.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tercet_common::message::ReplicaVersion;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Key, PartitionId, ReplicaReply, ReplicaRequest, Row};

use super::arena::Id;
use super::key_queue::Queued;
use super::timer::Timer;
use super::{Answer, Core, Group, Replicas, Target, WorkerIx};
use crate::op::{Found, OpError, ReadLevel, ReadOp};

/// A read under way.
pub(super) struct Read {
    op: ReadOp,
    partition: PartitionId,
    since: Duration,
    deadline: Duration,
    /// Incremented when the read restarts in a new epoch, so that earlier answers are ignored.
    round: u32,
    asked: SmallVec<[Asked; 3]>,
    attempts: u32,
    /// The partition's generation, if it was owned when the replicas were asked.
    owned: Option<u64>,
}

impl Read {
    pub(super) fn awaits_quorum(&self, round: u32) -> bool {
        self.round == round && self.op.level == ReadLevel::Quorum
    }
}

struct Asked {
    worker: WorkerIx,
    digest: bool,
    /// Whether the replica had answered this owner's prepare before it was asked.
    promised: bool,
    state: State,
}

#[expect(clippy::large_enum_variant, reason = "most of them come to hold the large one")]
enum State {
    Pending,
    Failed,
    Answered(ReplicaVersion),
}

/// The conclusion that a read can draw from the replicas' answers so far.
#[expect(clippy::large_enum_variant, reason = "lives for one call")]
enum Verdict {
    /// A majority holds the version `row`, which is `None` if the key has no version or only one below a flush. The
    /// `stale` replicas need a repair.
    Agreed { row: Option<Row>, source: WorkerIx, stale: SmallVec<[(WorkerIx, Ballot); 1]> },
    /// A majority holds this version, but only its digest has come so far.
    NeedRow { holder: WorkerIx },
    /// Enough replicas have answered, but no majority agrees on the highest version.
    Unequal,
    /// Too few replicas have answered for a conclusion.
    Open,
}

impl Core {
    pub(super) fn start_read(&mut self, op: ReadOp, since: Duration, deadline: Duration) {
        let partition = op.key.partition();
        let id = self.reads.insert(Read {
            op,
            partition,
            since,
            deadline,
            round: 0,
            asked: SmallVec::new(),
            attempts: 0,
            owned: None,
        });
        self.ask_first(id);
        self.set_read_timer(id, self.tuning.hedge_after);
    }

    fn ask_first(&mut self, id: Id) {
        let Some(read) = self.reads.get(id) else { return };
        let owned = self.ownership_for(&read.op.key);
        let Some(group) = self.partition(read.partition).map(|p| &p.group) else { return };
        let up = |w: WorkerIx| self.is_available(w);
        let first: Replicas = match read.op.level {
            ReadLevel::Quorum => self.quorum_to_read(read.partition),
            ReadLevel::All => group.everyone().into_iter().filter(|w| up(*w)).collect(),
        };
        if let Some(read) = self.reads.get_mut(id) {
            read.owned = owned;
            if owned.is_some() {
                self.cacheable.entry(read.op.key.clone()).or_insert(id);
            }
        }
        for (nth, worker) in first.into_iter().enumerate() {
            // The first is asked for the row, the others for its ballot.
            self.ask_worker(id, worker, nth > 0);
        }
    }

    /// A minimal reachable quorum. Prefers replicas that have answered this owner's prepare, so
    /// that the result may be cached.
    fn quorum_to_read(&self, id: PartitionId) -> Replicas {
        let Some(partition) = self.partition(id) else { return Replicas::new() };
        let group = &partition.group;
        let promised = group.smallest_quorum(|w| self.is_available(w) && partition.has_promised(w));
        match group.is_quorum(|w| promised.contains(&w)) {
            true => promised,
            false => self.quorum_in_reach(id),
        }
    }

    /// Restarts a partition's reads after its epoch has changed.
    pub(super) fn restart_reads(&mut self, partition: PartitionId) {
        let of_partition = self.reads.iter().filter(|(_, read)| read.partition == partition);
        let reads: Vec<Id> = of_partition.map(|(id, _)| id).collect();
        for id in reads {
            if let Some(read) = self.reads.get_mut(id) {
                read.round += 1;
                read.asked.clear();
                // The copy of a ring change may have spread a version that a transaction did not
                // see.
                if read.op.level == ReadLevel::Quorum && self.pins.contains_key(&read.op.key) {
                    self.confirm(id);
                    continue;
                }
            }
            self.ask_first(id);
        }
    }

    fn set_read_timer(&mut self, id: Id, delay: Duration) {
        self.timers.set(self.now + delay, Timer::Read(id));
    }

    /// Asks the next replica in preference order: one not asked yet or, with `again`, one whose
    /// call failed.
    fn ask(&mut self, id: Id, digest: bool, again: bool) -> bool {
        let Some(read) = self.reads.get(id) else { return false };
        let state_of = |w: WorkerIx| read.asked.iter().find(|a| a.worker == w).map(|a| &a.state);
        let Some(group) = self.partition(read.partition).map(|p| &p.group) else { return false };
        let open = |w: WorkerIx| state_of(w).is_none_or(|state| again && matches!(state, State::Failed));
        let open: Replicas = group.everyone().into_iter().filter(|w| open(*w)).collect();
        open.into_iter().any(|worker| self.ask_worker(id, worker, digest))
    }

    /// Asks one more replica, or in a joint epoch all the rest. Returns `false` if none was left.
    fn ask_more(&mut self, id: Id) -> bool {
        let mut asked = self.ask(id, false, false);
        let partition = self.reads.get(id).and_then(|read| self.partition(read.partition));
        if partition.is_some_and(|p| p.group.is_joint()) {
            while self.ask(id, false, false) {
                asked = true;
            }
        }
        asked
    }

    fn ask_worker(&mut self, id: Id, worker: WorkerIx, digest: bool) -> bool {
        let Some(read) = self.reads.get(id) else { return false };
        let Some(partition) = self.partition(read.partition) else { return false };
        let promised = partition.has_promised(worker);
        let request = ReplicaRequest::Get { epoch: partition.group.epoch, key: read.op.key.clone(), digest };
        if !self.call(worker, Target::Read(id, read.round), request) {
            return false;
        }
        if let Some(read) = self.reads.get_mut(id) {
            read.asked.retain(|a| a.worker != worker);
            read.asked.push(Asked { worker, digest, promised, state: State::Pending });
        }
        true
    }

    pub(super) fn read_answer(&mut self, id: Id, round: u32, worker: WorkerIx, answer: Answer) {
        let Some(read) = self.reads.get_mut(id).filter(|read| read.round == round) else { return };
        let Some(asked) = read.asked.iter_mut().find(|a| a.worker == worker) else { return };
        match answer {
            Answer::Reply(ReplicaReply::Version(held)) => {
                asked.digest &= held.row.is_none();
                asked.state = State::Answered(*held);
            }
            // A damaged copy is left to the base read, which knows how far such an answer can be trusted.
            Answer::Reply(ReplicaReply::Flawed(..)) => return self.confirm(id),
            Answer::Reply(_) | Answer::Lost => {
                asked.state = State::Failed;
                self.out.counts.hedged_failed += 1;
                self.ask_more(id);
            }
        }
        self.judge_read(id);
    }

    fn judge_read(&mut self, id: Id) {
        let Some(read) = self.reads.get(id) else { return };
        let Some(group) = self.partition(read.partition).map(|p| &p.group) else { return };
        match verdict(read, group) {
            Verdict::Agreed { row, source, stale } => self.agreed(id, row, source, &stale),
            Verdict::NeedRow { holder } => {
                // The one that was asked for the row is stale or silent.
                if !self.ask_worker(id, holder, false) {
                    self.ask(id, false, true);
                }
            }
            Verdict::Unequal => {
                let busy = self.queue_of.contains_key(&read.op.key);
                if mutants::on(Mutant::RepairWithoutPromise) {
                    self.repair_unchosen(id);
                }
                self.out.counts.hedged_unequal += 1;
                // Our own write is under way: its outcome decides. Else the third replica may.
                if busy || (!self.ask_more(id) && !self.awaits_more(id)) {
                    self.confirm(id);
                }
            }
            Verdict::Open => {}
        }
    }

    /// Sends the highest version to stale replicas although it is not chosen. This is the deliberate bug of the
    /// mutant `repair-without-promise`.
    fn repair_unchosen(&mut self, id: Id) {
        let Some(read) = self.reads.get(id) else { return };
        let held = read.asked.iter().filter_map(|a| match &a.state {
            State::Answered(held) => Some((a.worker, held.clone())),
            _ => None,
        });
        let held: Vec<(WorkerIx, ReplicaVersion)> = held.collect();
        let highest = held.iter().filter_map(|(_, held)| held.row.clone()).max_by_key(|row| row.ballot);
        let Some(row) = highest else { return };
        let stale: Vec<_> =
            held.iter().map(|(w, held)| (*w, held.ballot)).filter(|s| s.1 < row.ballot).collect();
        self.repair(read.partition, &row, &stale);
    }

    fn is_unequal(&self, id: Id) -> bool {
        let Some(read) = self.reads.get(id) else { return false };
        self.partition(read.partition).is_some_and(|p| matches!(verdict(read, &p.group), Verdict::Unequal))
    }

    fn awaits_more(&self, id: Id) -> bool {
        self.reads.get(id).is_some_and(|read| read.asked.iter().any(|a| matches!(a.state, State::Pending)))
    }

    fn agreed(&mut self, id: Id, row: Option<Row>, source: WorkerIx, stale: &[(WorkerIx, Ballot)]) {
        let expired = row.as_ref().is_some_and(|row| self.has_expired(row));
        if expired && !mutants::on(Mutant::ExpiryWithoutTombstone) {
            // "Expired" is answered only once its tombstone is acknowledged, so that no other clock
            // revives it.
            return self.confirm(id);
        }
        let Some(read) = self.take_read(id) else { return };
        self.cache_read(&read, row.as_ref());
        if let Some(row) = &row {
            self.repair(read.partition, row, stale);
        }
        if read.op.level == ReadLevel::Quorum {
            self.note_read(read.partition, &read.op.key, row.as_ref());
        }
        let wall = self.wall_of(&read.op.key);
        let live = row.filter(|row| row.content.is_live(wall));
        let found = live.map(|row| Found { row: Arc::new(row), source: self.name(source) });
        self.complete_read(read.op, read.since, Ok(found));
    }

    /// Removes a read. It stays `owned` only if no put of its key has begun meanwhile.
    fn take_read(&mut self, id: Id) -> Option<Read> {
        let mut read = self.reads.remove(id)?;
        if self.cacheable.get(&read.op.key) == Some(&id) {
            self.cacheable.remove(&read.op.key);
        } else {
            read.owned = None;
        }
        Some(read)
    }

    /// The generation of the key's partition; `None` if it is not owned or the key is busy.
    fn ownership_for(&self, key: &Key) -> Option<u64> {
        let partition = self.partition(key.partition())?;
        let promise = partition.open_promise().filter(|_| !self.queue_of.contains_key(key))?;
        if self.read_index.is_outranked(key.partition(), promise, &partition.group) {
            return None;
        }
        Some(partition.generation())
    }

    /// Caches an answer if the replicas that gave it had already answered this owner's prepare. At
    /// any other replica an earlier owner's put might still land and become chosen.
    fn cache_read(&mut self, read: &Read, row: Option<&Row>) {
        let Some(owned) = read.owned.filter(|owned| self.ownership_for(&read.op.key) == Some(*owned)) else {
            return;
        };
        let answered = || {
            read.asked.iter().filter_map(|a| match &a.state {
                State::Answered(held) => Some((a, held.ballot)),
                _ => None,
            })
        };
        let highest = answered().map(|(_, ballot)| ballot).max();
        let unpromised = mutants::on(Mutant::RememberUnpromised);
        let holders = answered().filter(|(a, ballot)| Some(*ballot) == highest && (a.promised || unpromised));
        let holders: Replicas = holders.map(|(a, _)| a.worker).collect();
        if self.is_quorum(read.partition, |w| holders.contains(&w)) {
            self.cache.keep(&read.op.key, owned, row, holders);
        }
    }

    /// Read repair: re-sends the chosen version to replicas that were seen to lack it.
    fn repair(&mut self, partition: PartitionId, row: &Row, stale: &[(WorkerIx, Ballot)]) {
        let Some(epoch) = self.partition(partition).map(|p| p.group.epoch) else { return };
        for (worker, _) in stale {
            let request = ReplicaRequest::Replicate { row: row.clone(), chosen: true, epoch };
            if self.call(*worker, Target::Repair(partition), request) {
                self.out.counts.repairs_replicated += 1;
            } else {
                self.missed(*worker, &row.key);
            }
        }
    }

    /// Hands the read to the key's queue, which makes the highest version chosen before it answers.
    fn confirm(&mut self, id: Id) {
        let Some(read) = self.take_read(id) else { return };
        self.enqueue(Queued::confirm(read.op, read.since, read.deadline));
    }

    pub(super) fn read_timer(&mut self, id: Id) {
        let now = self.now;
        let Some(read) = self.reads.get_mut(id) else { return };
        let attempts = read.attempts;
        read.attempts += 1;
        let (since, deadline, partition) = (read.since, read.deadline, read.partition);
        let is_late = match read.op.level {
            ReadLevel::Quorum => self.is_late(partition, deadline),
            // A read of all replicas gets no extra time from a slow quorum, and no client waits for it.
            ReadLevel::All => now >= deadline,
        };
        let hopeless = !self.has_quorum(partition);
        if is_late || (hopeless && now >= since + self.tuning.quorum_grace && !self.awaits_more(id)) {
            let Some(read) = self.take_read(id) else { return };
            return self.complete_read(read.op, read.since, Err(OpError::ReadUnavailable));
        }
        if attempts == 0 {
            self.out.counts.hedged_slow += 1;
        } else if self.is_unequal(id) {
            // The replica that could decide is slow, and the others suffice for a put.
            return self.confirm(id);
        }
        while self.ask(id, false, true) {}
        self.set_read_timer(id, self.resend_delay(attempts + 1));
    }
}

fn verdict(read: &Read, group: &Group) -> Verdict {
    let answers = read.asked.iter().filter_map(|a| match &a.state {
        State::Answered(held) => Some((a.worker, a.digest, held)),
        _ => None,
    });
    let answers: SmallVec<[(WorkerIx, bool, &ReplicaVersion); 3]> = answers.collect();
    let has_answered = |w: WorkerIx| answers.iter().any(|(worker, ..)| *worker == w);
    let enough = match read.op.level {
        ReadLevel::Quorum => group.is_quorum(has_answered),
        ReadLevel::All => group.everyone().into_iter().all(has_answered),
    };
    if !enough {
        return Verdict::Open;
    }
    let Some(highest) = answers.iter().map(|(_, _, held)| held.ballot).max() else { return Verdict::Open };
    let holders = || answers.iter().filter(|(_, _, held)| held.ballot == highest);
    let is_holder = |w: WorkerIx| holders().any(|(worker, ..)| *worker == w);
    let minority_will_do = mutants::on(Mutant::GetUnrewritten);
    if !minority_will_do && !group.is_quorum(is_holder) {
        return Verdict::Unequal;
    }
    let stale = answers.iter().filter(|(_, _, held)| held.ballot < highest);
    let stale = stale.map(|(worker, _, held)| (*worker, held.ballot)).collect();
    // A whole answer, or nothing to fetch because nobody ever wrote the key.
    let whole = holders().find(|(_, digest, held)| !digest || held.ballot == Ballot::ZERO);
    let unchecked = whole.and_then(|(_, _, held)| held.row.as_ref()).filter(|row| row.checksum.is_none());
    if let Some(row) = unchecked.filter(|_| !mutants::on(Mutant::UncheckedFromOne)) {
        // Only another copy can confirm these bytes.
        if let Some((holder, ..)) = holders().find(|(_, digest, _)| *digest) {
            return Verdict::NeedRow { holder: *holder };
        }
        if holders().any(|(_, _, held)| held.row.as_ref().map(Row::sum) != Some(row.sum())) {
            return Verdict::Unequal;
        }
    }
    match (whole, holders().next()) {
        (Some((source, _, held)), _) => Verdict::Agreed { row: held.row.clone(), source: *source, stale },
        (None, Some((holder, _, _))) => Verdict::NeedRow { holder: *holder },
        (None, None) => Verdict::Open,
    }
}
