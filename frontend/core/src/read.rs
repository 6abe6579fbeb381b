//! Reads that need no ownership: two replicas that agree are an answer.
//!
//! One replica is asked for the row, and another for its ballot. If they differ, fail or are slow, the third is
//! asked too. Replicas that lack the agreed version are repaired. If no majority holds the highest version, or it
//! has expired, the read goes to the key's queue, which puts a version before it answers.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use hashbrown::HashMap;
use smallvec::SmallVec;
use tercet_common::message::ReplicaVersion;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Key, PartitionId, ReplicaReply, Row};

use crate::arena::{Arena, Id};
use crate::calls::Answer;
use crate::collection_cache::CollectionCache;
use crate::expired::ExpiryClock;
use crate::op::{Found, OpError, ReadLevel, ReadOp};
use crate::reach::Reach;
use crate::transactions::names;
use crate::{Completion, Counts, Group, Outbox, Replicas, Tuning, WorkerIx, earlier};

/// A read with the time of its arrival and its deadline, on whichever way it is answered.
pub(super) struct ReadRequest {
    /// The read, with the callback for its answer.
    pub(super) op: ReadOp,
    /// When the read arrived.
    pub(super) since: Duration,
    /// When the read fails, unless its replicas are merely slow.
    pub(super) deadline: Duration,
}

impl ReadRequest {
    pub(super) fn new(op: ReadOp, now: Duration, tuning: &Tuning) -> Self {
        Self { op, since: now, deadline: now + tuning.request_timeout }
    }

    pub(super) fn complete(
        self,
        mut result: Result<Option<Found>, OpError>,
        opened: &mut CollectionCache,
        out: &mut Outbox,
    ) {
        let Self { op, since, .. } = self;
        if !op.whole && matches!(result, Ok(None)) && names::is_probe(&op.key) {
            let done = Box::new(move |_| op.done.answer(Ok(None)));
            return out.completions.push(Completion::Rewrite { done, result: Ok(()) });
        }
        if let Ok(Some(found)) = &mut result
            && let Some(open) = opened.show(&found.row, op.whole)
        {
            found.row = open;
        }
        out.completions.push(Completion::Read { done: op.done, result, whole: op.whole, since });
    }
}

/// A read under way at the replicas.
///
/// Invariant: `asked` has at most one entry for each replica, and all are of the present `round`.
pub(super) struct Read {
    /// The read to answer.
    request: ReadRequest,
    /// Incremented when the read restarts in a new epoch, so that earlier answers are ignored.
    round: u32,
    /// The replicas that have been asked, with their answers so far.
    asked: SmallVec<Asked, 3>,
    /// The number of times that the read's timer has fired, which sets the next delay.
    attempts: u32,
    /// The partition's generation, if it was owned when the replicas were asked.
    owned: Option<u64>,
}

struct Asked {
    /// The replica that was asked.
    worker: WorkerIx,
    /// Whether the read gets only the ballot from this replica, and not the row.
    digest: bool,
    /// Whether the replica had answered this owner's prepare before it was asked.
    promised: bool,
    /// The replica's answer, or the reason why there is none.
    state: Progress,
}

#[expect(clippy::large_enum_variant, reason = "most of them come to hold the large one")]
enum Progress {
    Pending,
    Failed,
    Answered(ReplicaVersion),
}

/// The conclusion that a read can draw from the replicas' answers so far.
#[expect(clippy::large_enum_variant, reason = "lives for one call")]
enum Conclusion {
    Agreed(Agreed),
    /// A majority holds this version, but only its digest has come so far.
    NeedRow {
        holder: WorkerIx,
    },
    /// Enough replicas have answered, but no majority agrees on the highest version.
    Unequal,
    /// Too few replicas have answered for a conclusion.
    Open,
}

/// A version that a majority holds.
#[derive(PartialEq, Debug)]
pub(super) struct Agreed {
    /// The row, or `None` if the key has no version or only one below a flush.
    pub(super) row: Option<Row>,
    /// The replica whose copy is returned.
    pub(super) source: WorkerIx,
    /// The replicas that need a repair.
    pub(super) stale: Replicas,
}

impl Agreed {
    /// Whether the version has expired. That is answered only once its tombstone is acknowledged, so that no other
    /// clock revives it.
    pub(super) fn needs_tombstone(&self, clock: ExpiryClock) -> bool {
        self.row.as_ref().is_some_and(|row| clock.has_expired(row))
            && !mutants::on(Mutant::ExpiryWithoutTombstone)
    }
}

/// The decisions of a read after an event.
#[derive(Default, PartialEq, Debug)]
pub(super) struct ReadStep {
    /// The replicas to ask, and for each whether its ballot is enough.
    pub(super) asks: SmallVec<(WorkerIx, bool), 3>,
    /// The delay after which the read's timer has to fire.
    pub(super) timer: Option<Duration>,
    /// How the read has ended, or `None` if it goes on.
    pub(super) outcome: Option<Outcome>,
}

#[derive(PartialEq, Debug)]
#[expect(clippy::large_enum_variant, reason = "lives for one call")]
pub(super) enum Outcome {
    Agreed(Agreed),
    /// The key's queue takes the read over, and makes the highest version chosen before it answers.
    Confirm,
    Unavailable,
}

impl From<Outcome> for ReadStep {
    fn from(outcome: Outcome) -> Self {
        Self { outcome: Some(outcome), ..Self::default() }
    }
}

impl Read {
    pub(super) fn op(&self) -> &ReadOp {
        &self.request.op
    }

    pub(super) fn into_request(self) -> ReadRequest {
        self.request
    }

    pub(super) fn round(&self) -> u32 {
        self.round
    }

    /// Forgets the answers of an epoch that has ended.
    pub(super) fn restart(&mut self) {
        self.round += 1;
        self.asked.clear();
    }

    /// Asks a replica if it is available, and returns whether it is.
    fn ask(&mut self, worker: WorkerIx, digest: bool, reach: &Reach, step: &mut ReadStep) -> bool {
        if !reach.workers.is_available(worker) {
            return false;
        }
        let promised = reach.partition.ownership.has_promised(worker);
        self.asked.retain(|a| a.worker != worker);
        self.asked.push(Asked { worker, digest, promised, state: Progress::Pending });
        step.asks.push((worker, digest));
        true
    }

    /// Asks the next replica in preference order for the row: one not asked yet or, with `again`, one whose
    /// call failed.
    fn ask_next(&mut self, again: bool, reach: &Reach, step: &mut ReadStep) -> bool {
        reach.group().everyone().into_iter().any(|worker| {
            let asked = self.asked.iter().find(|a| a.worker == worker);
            asked.is_none_or(|a| again && matches!(a.state, Progress::Failed))
                && self.ask(worker, false, reach, step)
        })
    }

    /// Asks one more replica, or in a joint epoch all the rest.
    fn ask_more(&mut self, reach: &Reach, step: &mut ReadStep) {
        while self.ask_next(false, reach, step) && reach.group().is_joint() {}
    }

    fn awaits_more(&self) -> bool {
        self.asked.iter().any(|a| matches!(a.state, Progress::Pending))
    }

    fn answers(&self) -> impl Iterator<Item = (&Asked, &ReplicaVersion)> {
        self.asked
            .iter()
            .filter_map(|a| if let Progress::Answered(held) = &a.state { Some((a, held)) } else { None })
    }

    /// Takes a replica's answer in. `is_written` says whether a key has a write of this core under way.
    pub(super) fn answered(
        &mut self,
        worker: WorkerIx,
        answer: Answer,
        reach: &Reach,
        is_written: impl FnOnce(&Key) -> bool,
        counts: &mut Counts,
    ) -> ReadStep {
        let mut step = ReadStep::default();
        let Some(asked) = self.asked.iter_mut().find(|a| a.worker == worker) else { return step };
        match answer {
            Answer::Reply(ReplicaReply::Version(held)) => {
                asked.digest &= held.row.is_none();
                asked.state = Progress::Answered(*held);
            }
            // A damaged copy is left to the base read, which knows how far such an answer can be trusted.
            Answer::Reply(ReplicaReply::Flawed(..)) => return Outcome::Confirm.into(),
            Answer::Reply(_) | Answer::Lost => {
                asked.state = Progress::Failed;
                counts.hedged_failed += 1;
                self.ask_more(reach, &mut step);
            }
        }
        match self.verdict(reach.group()) {
            Conclusion::Agreed(agreed) => step.outcome = Some(Outcome::Agreed(agreed)),
            // The one that was asked for the row is stale or silent.
            Conclusion::NeedRow { holder } => {
                if !self.ask(holder, false, reach, &mut step) {
                    self.ask_next(true, reach, &mut step);
                }
            }
            Conclusion::Unequal => {
                counts.hedged_unequal += 1;
                // If this core's own write is under way, its outcome decides. Else the third replica may.
                let is_written = is_written(&self.request.op.key);
                if !is_written {
                    self.ask_more(reach, &mut step);
                }
                step.outcome = (is_written || !self.awaits_more()).then_some(Outcome::Confirm);
            }
            Conclusion::Open => {}
        }
        step
    }

    /// Returns the highest version and the replicas that lack it, if it is not chosen. To repair them with it is the
    /// deliberate bug of the mutant `repair-without-promise`.
    pub(super) fn unchosen_repair(&self, group: &Group) -> Option<(Row, Replicas)> {
        if !mutants::on(Mutant::RepairWithoutPromise) || !matches!(self.verdict(group), Conclusion::Unequal) {
            return None;
        }
        let row = self.answers().filter_map(|(_, held)| held.row.as_ref()).max_by_key(|row| row.ballot)?;
        Some((row.clone(), self.below(row.ballot)))
    }

    /// The replicas that have shown a lower ballot than this.
    fn below(&self, ballot: Ballot) -> Replicas {
        self.answers().filter(|(_, held)| held.ballot < ballot).map(|(a, _)| a.worker).collect()
    }

    /// Gives the read up, or asks all replicas whose answers are not on their way.
    pub(super) fn timed_out(&mut self, reach: &Reach, counts: &mut Counts) -> ReadStep {
        self.attempts += 1;
        let is_late = match self.request.op.level {
            ReadLevel::Quorum => reach.is_late(self.request.deadline),
            // A read of all replicas gets no extra time from a slow quorum, and no client waits for it.
            ReadLevel::All => reach.clock.now() >= self.request.deadline,
        };
        if is_late || reach.is_hopeless(self.request.since) && !self.awaits_more() {
            return Outcome::Unavailable.into();
        } else if self.attempts == 1 {
            counts.hedged_slow += 1;
        } else if matches!(self.verdict(reach.group()), Conclusion::Unequal) {
            // The replica that could decide is slow, and the others suffice for a put.
            return Outcome::Confirm.into();
        }
        let mut step =
            ReadStep { timer: Some(reach.tuning.resend_delay(self.attempts)), ..ReadStep::default() };
        while self.ask_next(true, reach, &mut step) {}
        step
    }

    /// Returns the generation and the holders with which the agreed version may be cached. That needs a quorum that
    /// had already answered this owner's prepare. At any other replica an earlier owner's put might still land and
    /// become chosen.
    pub(super) fn cacheable(&self, group: &Group) -> Option<(u64, Replicas)> {
        let (generation, highest) = (self.owned?, self.answers().map(|(_, held)| held.ballot).max()?);
        let counts = |a: &Asked| a.promised || mutants::on(Mutant::RememberUnpromised);
        let holders = self.answers().filter(|(a, held)| held.ballot == highest && counts(a));
        let holders: Replicas = holders.map(|(a, _)| a.worker).collect();
        group.is_quorum(|w| holders.contains(&w)).then_some((generation, holders))
    }

    fn verdict(&self, group: &Group) -> Conclusion {
        let has_answered = |w: WorkerIx| self.answers().any(|(a, _)| a.worker == w);
        let enough = match self.request.op.level {
            ReadLevel::Quorum => group.is_quorum(has_answered),
            ReadLevel::All => group.everyone().into_iter().all(has_answered),
        };
        let Some(highest) = self.answers().map(|(_, held)| held.ballot).max().filter(|_| enough) else {
            return Conclusion::Open;
        };
        let holders = || self.answers().filter(|(_, held)| held.ballot == highest);
        if !mutants::on(Mutant::GetUnrewritten) && !group.is_quorum(|w| holders().any(|(a, _)| a.worker == w))
        {
            return Conclusion::Unequal;
        }
        // The answer needs the row, unless there is nothing to fetch because nobody ever wrote the key.
        let whole = holders().find(|(a, held)| !a.digest || held.ballot == Ballot::ZERO);
        let need_row =
            holders().find(|(a, _)| a.digest).map(|(a, _)| Conclusion::NeedRow { holder: a.worker });
        let Some((source, ReplicaVersion { row, .. })) = whole else {
            return need_row.unwrap_or(Conclusion::Open);
        };
        if let Some(row) = row.as_ref().filter(|row| earlier::needs_second_copy(row)) {
            if let Some(need_row) = need_row {
                return need_row;
            } else if holders().any(|(_, held)| held.row.as_ref().map(Row::sum) != Some(row.sum())) {
                return Conclusion::Unequal;
            }
        }
        Conclusion::Agreed(Agreed { row: row.clone(), source: source.worker, stale: self.below(highest) })
    }
}

/// The reads that are under way at the replicas.
///
/// Invariant: a read leaves as [cacheable](Read::cacheable) only if no put of its key has begun since it asked.
#[derive(Default)]
pub(super) struct Reads {
    /// The reads, by the ids that calls and timers carry.
    reads: Arena<Read>,
    /// The read of each key whose answer may be cached. A put of the key removes the entry.
    cacheable: HashMap<Key, Id>,
}

/// Indexing is for the steps that a read has begun itself. A late answer or timer uses [`Reads::get`].
impl Index<Id> for Reads {
    type Output = Read;

    #[track_caller]
    fn index(&self, id: Id) -> &Read {
        self.get(id).expect("a read is removed only by its own outcome")
    }
}

impl IndexMut<Id> for Reads {
    #[track_caller]
    fn index_mut(&mut self, id: Id) -> &mut Read {
        self.get_mut(id).expect("a read is removed only by its own outcome")
    }
}

impl Reads {
    pub(super) fn len(&self) -> usize {
        self.reads.len()
    }

    pub(super) fn get(&self, id: Id) -> Option<&Read> {
        self.reads.get(id)
    }

    pub(super) fn get_mut(&mut self, id: Id) -> Option<&mut Read> {
        self.reads.get_mut(id)
    }

    pub(super) fn ids_in(&self, partition: PartitionId) -> Vec<Id> {
        self.reads.ids_where(|read| read.op().key.partition() == partition)
    }

    pub(super) fn insert(&mut self, request: ReadRequest) -> Id {
        self.reads.insert(Read { request, round: 0, asked: SmallVec::new(), attempts: 0, owned: None })
    }

    /// Asks the first replicas of a read's round. Its answer may be cached if the key is `owned` in some generation.
    pub(super) fn begin(&mut self, id: Id, owned: Option<u64>, reach: &Reach) -> ReadStep {
        let mut step = ReadStep::default();
        let read = self.reads.get_mut(id).expect("a read begins a round only while it is under way");
        read.owned = owned;
        if owned.is_some() {
            self.cacheable.entry(read.op().key.clone()).or_insert(id);
        }
        let first = match read.op().level {
            // Replicas that have answered this owner's prepare are preferred, so that the result may be cached.
            ReadLevel::Quorum => Some(reach.quorum(|w| reach.partition.ownership.has_promised(w)))
                .filter(|promised| reach.group().is_quorum(|w| promised.contains(&w)))
                .unwrap_or_else(|| reach.quorum(|_| true)),
            ReadLevel::All => reach.group().everyone(),
        };
        for worker in first {
            // The first is asked for the row, the others for its ballot.
            read.ask(worker, !step.asks.is_empty(), reach, &mut step);
        }
        step
    }

    pub(super) fn put_began(&mut self, key: &Key) {
        self.cacheable.remove(key);
    }

    pub(super) fn remove(&mut self, id: Id) -> Option<Read> {
        let mut read = self.reads.remove(id)?;
        if self.cacheable.get(&read.op().key) == Some(&id) {
            self.cacheable.remove(&read.op().key);
        } else {
            read.owned = None;
        }
        Some(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{Parts, group, key, read_request, row, version};

    /// Begins a read, gives it these versions from replicas 0, 1 and so on, and returns the last step.
    fn read(reads: &mut Reads, versions: &[u64], is_written: bool) -> (Id, ReadStep) {
        let (parts, id) = (Parts::owned(), reads.insert(read_request()));
        let mut step = reads.begin(id, Some(1), &parts.reach());
        assert_eq!(step.asks.as_slice(), [(0, false), (1, true)]);
        for (worker, seq) in (0..).zip(versions) {
            let read = reads.get_mut(id).unwrap();
            step =
                read.answered(worker, version(*seq), &parts.reach(), |_| is_written, &mut Counts::default());
        }
        (id, step)
    }

    #[test]
    fn the_third_replica_or_the_key_queue_decides_between_two_that_differ() {
        let step = |versions, is_written| read(&mut Reads::default(), versions, is_written).1;
        assert_eq!(step(&[4, 3], false).asks.as_slice(), [(2, false)]);
        let agreed = Agreed { row: Some(row(4)), source: 0, stale: Replicas::from([1]) };
        assert_eq!(step(&[4, 3, 4], false), Outcome::Agreed(agreed).into());
        assert_eq!(step(&[4, 3, 3], false), Outcome::Confirm.into());
        assert_eq!(step(&[4, 3], true), Outcome::Confirm.into());
    }

    #[test]
    fn a_read_is_cached_only_if_promised_replicas_agree_and_no_put_has_overlapped_it() {
        let cacheable = |versions, overlaps: bool| {
            let mut reads = Reads::default();
            let (id, _) = read(&mut reads, versions, false);
            overlaps.then(|| reads.put_began(&key("k")));
            reads.remove(id).unwrap().cacheable(&group())
        };
        assert_eq!(cacheable(&[4, 4], false), Some((1, Replicas::from([0, 1]))));
        assert_eq!(cacheable(&[4, 4], true), None);
        assert_eq!(cacheable(&[4, 3, 4], false), None, "replica 2 has not promised");
    }
}
