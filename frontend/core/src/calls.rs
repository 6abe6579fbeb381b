//! Calls: the requests to replicas that have not been answered yet.

use std::time::Duration;

use tercet_common::{Ballot, Body, Key, PartitionId, Refusal, ReplicaReply, ReplicaRequest, Row};

use crate::arena::{Arena, Id};
use crate::deadlines::Unanswered;
use crate::{Group, Lacking, Missed, Outbox, WorkerIx};

/// The id of one request to one replica. Its top byte is zero, and free for the shell's use.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct CallId(u64);

impl CallId {
    /// The number of low bits of a call id that the core uses.
    pub const BITS: u32 = 56;

    pub fn raw(self) -> u64 {
        self.0
    }

    pub fn from_raw(raw: u64) -> Self {
        Self(raw)
    }
}

/// A replica call that ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The worker that was called.
    pub worker: WorkerIx,
    /// The kind of the request.
    pub kind: CallKind,
    /// How the call ended.
    pub outcome: CallOutcome,
    /// The time from sending the request to its end.
    pub took: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    Prepare,
    Put,
    Get,
    GetForWrite,
    Replicate,
    Flush,
    Promises,
    Sync,
}

impl CallKind {
    /// The metric labels of the kinds of calls, in the order of their discriminants.
    pub const NAMES: [&str; 8] =
        ["prepare", "put", "get", "get_for_write", "replicate", "flush", "promises", "sync"];

    fn of(request: &ReplicaRequest) -> Self {
        match request {
            ReplicaRequest::Prepare { .. } => Self::Prepare,
            ReplicaRequest::Put { .. } => Self::Put,
            ReplicaRequest::Get { .. } => Self::Get,
            ReplicaRequest::GetForWrite { .. } => Self::GetForWrite,
            ReplicaRequest::Replicate { .. } => Self::Replicate,
            ReplicaRequest::Flush { .. } => Self::Flush,
            ReplicaRequest::Promises { .. } => Self::Promises,
            ReplicaRequest::Sync(_) => Self::Sync,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    Ok,
    Refused,
    Unknown,
    Timeout,
    Unreachable,
}

impl CallOutcome {
    /// The metric labels of the outcomes of calls, in the order of their discriminants.
    pub const NAMES: [&str; 5] = ["ok", "refused", "unknown", "timeout", "unreachable"];
}

/// The operation that a call to a replica belongs to, and that gets its answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// The call belongs to this read, in this round. Answers to earlier rounds are stale.
    Read(Id, u32),
    /// The call belongs to this key queue, in this round.
    KeyQueue(Id, u32),
    Prepare(PartitionId, u32),
    Flush(PartitionId, u32),
    /// The call reads a range of a partition's key hashes, to fill its Bloom filter.
    Filter(PartitionId, u32),
    /// A round of read-index checks, or else the renewal of a lease. `asked_at` is on the [`crate::LeaseClock`].
    Promises {
        round: Option<Id>,
        asked_at: Duration,
    },
    /// A repair of a row or a flush. No client waits for it.
    Repair(PartitionId),
}

/// How a call ended.
pub(super) enum Answer {
    Reply(ReplicaReply),
    /// No answer will come, because the call timed out or the link broke. The request may still have taken effect.
    Lost,
}

impl Answer {
    /// Turns a reply into its call's answer and outcome. A row that was damaged on its way here counts as
    /// [`ReplicaReply::Unknown`].
    pub(super) fn of(reply: ReplicaReply) -> (Self, CallOutcome) {
        let outcome = match &reply {
            ReplicaReply::Refused(_) => CallOutcome::Refused,
            ReplicaReply::Unknown => CallOutcome::Unknown,
            ReplicaReply::Version(held) | ReplicaReply::Flawed(_, held)
                if held.row.as_ref().is_some_and(Row::is_damaged) =>
            {
                return (Self::Reply(ReplicaReply::Unknown), CallOutcome::Ok);
            }
            ReplicaReply::Prepared { .. }
            | ReplicaReply::Stored
            | ReplicaReply::Version(_)
            | ReplicaReply::Flawed(..)
            | ReplicaReply::Promises(_)
            | ReplicaReply::Synced(_) => CallOutcome::Ok,
        };
        (Self::Reply(reply), outcome)
    }
}

/// A request to a replica that has not been answered yet.
pub(super) struct Call {
    /// The worker that was called.
    worker: WorkerIx,
    /// The part of the core that gets the answer.
    target: Target,
    /// The kind of the request.
    kind: CallKind,
    /// When the request was handed to the shell.
    sent: Duration,
    /// The request's approximate size in bytes, which counts towards its worker's bytes in flight.
    weight: usize,
    /// The version that a put or repair carries. The call may outlive its key queue.
    row: Option<(Key, Ballot)>,
    /// The key and body of the large value that the request's row refers to, if any.
    body: Option<Box<(Key, Body)>>,
}

impl Call {
    /// The worker that was asked, and the operation that gets its answer.
    pub(super) fn route(&self) -> (WorkerIx, Target) {
        (self.worker, self.target)
    }

    /// Returns the time for which the call has been under way, if it is a read that waits for no commit.
    pub(super) fn read_time(&self, now: Duration) -> Option<Duration> {
        let is_read = matches!(self.kind, CallKind::Get | CallKind::Promises);
        is_read.then(|| now.saturating_sub(self.sent))
    }

    /// Returns the key and ballot that the call writes, if it is a put.
    fn put(&self) -> Option<&(Key, Ballot)> {
        self.row.as_ref().filter(|_| self.kind == CallKind::Put)
    }

    fn is_repair(&self) -> bool {
        matches!(self.target, Target::Repair(_))
    }

    /// The partition that the call writes to, if it is a put, a flush or a repair.
    pub(super) fn written_partition(&self) -> Option<PartitionId> {
        match self.target {
            Target::Flush(id, _) | Target::Repair(id) => Some(id),
            _ => self.put().map(|(key, _)| key.partition()),
        }
    }

    /// Tells the shell how the call has ended, and whether its worker lacks the body that the row names.
    pub(super) fn report(&self, answer: &Answer, outcome: CallOutcome, now: Duration, out: &mut Outbox) {
        let (worker, kind) = (self.worker, self.kind);
        if let (Answer::Reply(ReplicaReply::Refused(Refusal::NoBody)), Some((key, body))) =
            (answer, self.body.as_deref())
        {
            out.lacking.push(Lacking { worker, key: key.clone(), body: *body });
        }
        out.ended.push(Ended { worker, kind, outcome, took: now.saturating_sub(self.sent) });
    }

    /// Returns the write that the worker lacks after this answer to a repair, or to a put that has already ended.
    /// A failure counts, unless the replica has a newer version or can never take this one. A repair is tried again
    /// only after a temporary failure.
    pub(super) fn missed(self, answer: &Answer, group: &Group) -> Option<Missed> {
        let is_retried = match answer {
            Answer::Lost | Answer::Reply(ReplicaReply::Unknown) => true,
            Answer::Reply(ReplicaReply::Refused(refusal)) => match refusal {
                // A missing body is being sent meanwhile.
                Refusal::Busy | Refusal::NoBody => true,
                // A joining replica gets the key through its copy.
                _ if self.is_repair() && !group.replicas.contains(&self.worker) => return None,
                Refusal::Unavailable
                | Refusal::NoRoom
                | Refusal::Promise { .. }
                | Refusal::GcThreshold { .. }
                | Refusal::Epoch { .. }
                | Refusal::NotMember => !self.is_repair(),
                Refusal::Superseded { .. } | Refusal::KeyCollision | Refusal::Invalid | Refusal::Damaged => {
                    return None;
                }
            },
            Answer::Reply(_) => return None,
        };
        // Such a replica has usually just collected the tombstone that the others still hold.
        let is_below_threshold =
            matches!(answer, Answer::Reply(ReplicaReply::Refused(Refusal::GcThreshold { .. })));
        match (self.kind, self.target, self.row) {
            (CallKind::Flush, Target::Repair(partition), _) => Some(Missed::UncertainFlush(partition)),
            (_, _, Some((key, _))) if is_retried => Some(Missed::Key(key)),
            (_, _, Some((key, _))) if is_below_threshold => Some(Missed::Doubtful(key.partition())),
            (_, _, Some((key, _))) => Some(Missed::Unrepaired(key.partition())),
            // The call carried no version that is known to be chosen.
            (_, _, None) => None,
        }
    }
}

/// A core's unanswered calls.
///
/// Invariant: each worker's entry in `loads` is the sum over its calls.
#[derive(Default)]
pub(super) struct Calls {
    /// The calls, by the ids that their answers carry.
    calls: Arena<Call>,
    /// The work that each worker has been sent and not answered, by worker index.
    loads: Vec<Load>,
}

#[derive(Clone, Default, PartialEq, Debug)]
struct Load {
    /// The sum of the calls' weights.
    bytes: usize,
    /// The number of calls that repair a copy.
    repairs: usize,
}

impl Calls {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Records a request that is being sent.
    pub(super) fn begin(
        &mut self,
        worker: WorkerIx,
        target: Target,
        request: &ReplicaRequest,
        sent: Duration,
    ) -> Id {
        let row = match request {
            ReplicaRequest::Put { row } | ReplicaRequest::Replicate { row, chosen: true, .. } => {
                Some((row.key.clone(), row.ballot))
            }
            _ => None,
        };
        let body = request.bodies().first().map(|&(key, body)| Box::new((key.clone(), body)));
        let (kind, weight, at) = (CallKind::of(request), request.weight(), usize::from(worker));
        if self.loads.len() <= at {
            self.loads.resize(at + 1, Load::default());
        }
        self.loads[at].bytes += weight;
        self.loads[at].repairs += usize::from(matches!(target, Target::Repair(_)));
        self.calls.insert(Call { worker, target, kind, sent, weight, row, body })
    }

    /// Removes a call. Returns `None` if it has ended already.
    pub(super) fn end(&mut self, id: Id) -> Option<Call> {
        let call = self.calls.remove(id)?;
        let load = &mut self.loads[usize::from(call.worker)];
        load.bytes -= call.weight;
        load.repairs -= usize::from(call.is_repair());
        Some(call)
    }

    pub(super) fn get(&self, id: Id) -> Option<&Call> {
        self.calls.get(id)
    }

    pub(super) fn unanswered(&self, call: &Call, is_awaited: bool) -> Unanswered {
        Unanswered { sent: call.sent, worker_bytes: self.loads[usize::from(call.worker)].bytes, is_awaited }
    }

    pub(super) fn to(&self, worker: WorkerIx) -> Vec<Id> {
        self.calls.ids_where(|call| call.worker == worker)
    }

    pub(super) fn being_written(&self) -> impl Iterator<Item = (PartitionId, WorkerIx)> {
        self.calls.values().filter_map(|call| Some((call.written_partition()?, call.worker)))
    }

    /// The lowest ballot among the unanswered puts to a partition.
    pub(super) fn lowest_put(&self, id: PartitionId) -> Option<Ballot> {
        let puts = self.calls.values().filter_map(Call::put);
        puts.filter(|(key, _)| key.partition() == id).map(|(_, ballot)| *ballot).min()
    }

    pub(super) fn is_repairing(&self, worker: WorkerIx) -> bool {
        self.loads.get(usize::from(worker)).is_some_and(|load| load.repairs > 0)
    }

    pub(super) fn is_repairing_in(&self, id: PartitionId) -> bool {
        self.loads.iter().any(|load| load.repairs > 0)
            && self.calls.values().any(|call| matches!(call.target, Target::Repair(of) if of == id))
    }

    pub(super) fn check_invariants(&self) {
        let mut sums = vec![Load::default(); self.loads.len()];
        for call in self.calls.values() {
            sums[usize::from(call.worker)].bytes += call.weight;
            sums[usize::from(call.worker)].repairs += usize::from(call.is_repair());
        }
        assert_eq!(sums, self.loads);
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Epoch;

    use super::*;
    use crate::tests::parts::{group, key, ms, refused, row};

    fn repair() -> (Target, ReplicaRequest) {
        let request = ReplicaRequest::Replicate { row: row(1), chosen: true, epoch: Epoch(1) };
        (Target::Repair(key("k").partition()), request)
    }

    fn missed(
        (target, request): (Target, ReplicaRequest),
        worker: WorkerIx,
        answer: Answer,
    ) -> Option<Missed> {
        let mut calls = Calls::default();
        let id = calls.begin(worker, target, &request, ms(0));
        calls.end(id).unwrap().missed(&answer, &group())
    }

    #[test]
    fn a_call_counts_towards_its_worker_until_it_ends_once() {
        let (mut calls, (target, request)) = (Calls::default(), repair());
        let id = calls.begin(2, target, &request, ms(0));
        calls.check_invariants();
        assert_eq!([1, 2, 3].map(|worker| calls.is_repairing(worker)), [false, true, false]);
        assert_eq!([calls.end(id).is_some(), calls.end(id).is_some()], [true, false]);
        assert!(!calls.is_repairing_in(key("k").partition()));
        calls.check_invariants();
    }

    #[test]
    fn a_refused_put_is_repaired_and_a_refused_repair_is_left_to_a_delta_sync() {
        let put = || (Target::KeyQueue(Id::from_raw(0), 0), ReplicaRequest::Put { row: row(1) });
        let unrepaired = Missed::Unrepaired(key("k").partition());
        assert_eq!(missed(put(), 0, refused(Refusal::NoRoom)), Some(Missed::Key(key("k"))));
        assert_eq!(missed(put(), 0, refused(Refusal::Invalid)), None);
        assert_eq!(missed(repair(), 0, refused(Refusal::NoRoom)), Some(unrepaired));
        let collected = refused(Refusal::GcThreshold { gc_threshold: row(1).ballot });
        assert_eq!(missed(repair(), 0, collected), Some(Missed::Doubtful(key("k").partition())));
        assert_eq!(missed(repair(), 0, Answer::Lost), Some(Missed::Key(key("k"))));
        assert_eq!(missed(repair(), 3, refused(Refusal::NoRoom)), None, "it is joining");
    }
}
