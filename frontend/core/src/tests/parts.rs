//! Fixtures for the tests of a core's parts, which need no core.

use std::time::Duration;

use tercet_common::message::{Promises, ReplicaVersion};
use tercet_common::{
    Ballot, Content, Epoch, Incarnation, Promise, Refusal, ReplicaReply, Row, Term, UnixMillis, VectorClock,
    WorkerId,
};

use super::world::{self, Recorded};
pub(crate) use super::world::{TUNING, key};
use crate::calls::Answer;
use crate::key_queue::Queued;
use crate::op::{Change, OpError, ReadLevel, ReadOp, WriteOp};
use crate::partition::{Partition, Partitions, Stamp};
use crate::reach::Reach;
use crate::read::ReadRequest;
use crate::timer::Clock;
use crate::workers::Workers;
use crate::{Completion, Group, Outbox, Tuning, WorkerIx};

pub(crate) const ME: Incarnation = Incarnation(7);

/// The parts that make up a [`Reach`] for the key `k`.
pub(crate) struct Parts {
    pub(crate) partitions: Partitions,
    pub(crate) workers: Workers,
    pub(crate) clock: Clock,
    pub(crate) tuning: Tuning,
}

impl Parts {
    /// Returns parts in which the partition is owned under [`promise`], which replicas 0 and 1 have given.
    pub(crate) fn owned() -> Self {
        let partitions = Partitions::new(ME, [(key("k").partition(), group())]);
        let mut parts = Self { partitions, workers: workers(), clock: Clock::default(), tuning: TUNING };
        parts.partition_mut().take_over(&workers());
        for worker in 0..2 {
            parts.partition_mut().prepare_answered(1, worker, prepared(), &workers(), &mut Outbox::default());
        }
        parts
    }

    pub(crate) fn reach(&self) -> Reach<'_> {
        let partition = &self.partitions[key("k").partition()];
        Reach { partition, workers: &self.workers, clock: &self.clock, tuning: &self.tuning }
    }

    pub(crate) fn partition_mut(&mut self) -> &mut Partition {
        self.partitions.get_mut(key("k").partition()).unwrap()
    }

    pub(crate) fn stamp(&self) -> Stamp {
        self.reach().partition.open().unwrap()
    }

    pub(crate) fn lose(&mut self, workers: &[WorkerIx]) {
        workers.iter().for_each(|worker| _ = self.workers.set_available(*worker, false, self.clock.now()));
    }
}

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn group() -> Group {
    Group::stable(Epoch(1), 0..3)
}

/// Returns three available workers.
pub(crate) fn workers() -> Workers {
    let mut workers = Workers::new(["w1", "w2", "w3"].map(|name| WorkerId::new(name).unwrap()).into());
    (0..3).for_each(|worker| _ = workers.set_available(worker, true, ms(0)));
    workers
}

/// The promise of this frontend's first take-over.
pub(crate) fn promise() -> Promise {
    Promise { epoch: Epoch(1), term: Term { n: 1, incarnation: ME } }
}

/// The promise of another frontend's term with this number.
pub(crate) fn rival(n: u64) -> Promise {
    Promise { epoch: Epoch(1), term: Term { n, incarnation: Incarnation(9) } }
}

/// The version of `k` that this frontend has put with this sequence number.
pub(crate) fn row(seq: u64) -> Row {
    let (ballot, content) = (promise().ballot(seq), Content::string("v", None));
    Row { key: key("k"), ballot, clock: VectorClock::new(), content, checksum: None }.with_checksum()
}

pub(crate) fn prepared() -> Answer {
    Answer::Reply(ReplicaReply::Prepared { vector: VectorClock::new(), highest: Ballot::ZERO })
}

pub(crate) fn stored() -> Answer {
    Answer::Reply(ReplicaReply::Stored)
}

pub(crate) fn refused(refusal: Refusal) -> Answer {
    Answer::Reply(ReplicaReply::Refused(refusal))
}

pub(crate) fn version(seq: u64) -> Answer {
    let version = ReplicaVersion { ballot: row(seq).ballot, row: Some(row(seq)), gc_threshold: Ballot::ZERO };
    Answer::Reply(ReplicaReply::Version(Box::new(version)))
}

/// A worker's first report, which shows this promise for the partition of `k`.
pub(crate) fn report(promise: Promise) -> Promises {
    Promises { since: 0, upto: 1, raised: vec![(key("k").partition(), promise)], lease: ms(0) }
}

pub(crate) fn read_request() -> ReadRequest {
    let op = ReadOp { key: key("k"), level: ReadLevel::Quorum, whole: true, done: Box::new(drop) };
    ReadRequest::new(op, ms(0), &TUNING)
}

pub(crate) fn get() -> Queued {
    Queued::confirm(read_request())
}

pub(crate) fn set() -> Queued {
    let f = |_: Option<&Row>, _: UnixMillis| Change::Write(Content::string("v", None));
    let update = Box::new(Recorded { f, answer: world::Answer::default() });
    Queued::write(WriteOp { key: key("k"), blind: true, update }, ms(0), TUNING.request_timeout)
}

/// The error of each completion, or `None` for one that has succeeded.
pub(crate) fn errors(out: &Outbox) -> Vec<Option<OpError>> {
    let error = |completion: &Completion| match completion {
        Completion::Read { result, .. } => result.as_ref().err().cloned(),
        Completion::Write { outcome, .. } => outcome.as_ref().err().cloned(),
        Completion::Flush { result, .. } | Completion::Rewrite { result, .. } => result.clone().err(),
    };
    out.completions.iter().map(error).collect()
}
