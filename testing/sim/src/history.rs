//! Records every operation of a schedule with its outcome, and extracts the history of each key for the linearizability
//! check.

use std::collections::BTreeSet;

use tercet_common::{Ballot, PartitionId, Promise, VectorClock};
use tercet_core::WorkerIx;
use tercet_history_checker::{Operation, OperationOutcome};

use crate::agenda::Time;
use crate::model::{Answer, Command};

/// The reason why an operation was issued, which decides how its outcome is handled and checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Client(usize),
    /// The operation is a further command of the transaction that the previous operation belongs to.
    Part,
    /// The operation begins a transaction that is sent behind another without waiting for its answer, or is the direct
    /// write of an exit from the log. No client waits for it.
    Pipelined,
    /// The repair queue reads a key that this worker missed.
    Repair(WorkerIx),
    /// The operation is issued after all faults have ended, and must be answered.
    Final,
}

/// An operation that was given to a frontend.
#[derive(Clone, Debug)]
pub(crate) struct Issued {
    pub purpose: Purpose,
    pub frontend: usize,
    /// The incarnation of the frontend that took the operation, as counted by its `life`.
    pub life: u64,
    /// The index of the operation's key. For a flush, it is any key of the flushed partition.
    pub key: usize,
    pub command: Command,
    pub called: Time,
    /// How the operation ended, or `None` while it is under way.
    pub outcome: Option<OperationOutcome<Answer>>,
}

impl Issued {
    /// Whether this operation is included in the linearizability check. Reads of the repair queue are left out, because
    /// there are too many of them.
    pub(crate) fn counts(&self) -> bool {
        !matches!(self.purpose, Purpose::Repair(_))
    }
}

/// A version of a key that a client has read or written, and that is therefore chosen.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub key: usize,
    pub ballot: Ballot,
    pub clock: VectorClock,
}

#[derive(Default)]
pub(crate) struct Record {
    pub issued: Vec<Issued>,
    pub versions: Vec<Version>,
    /// The partitions whose vector clocks an owner has pruned, each with the promise under which it did.
    pub pruned: BTreeSet<(PartitionId, Promise)>,
    unanswered: usize,
}

impl Record {
    pub(crate) fn begin(&mut self, issued: Issued) -> usize {
        self.unanswered += 1;
        self.issued.push(issued);
        self.issued.len() - 1
    }

    /// Records the outcome of an operation. Returns false if the operation had already ended.
    pub(crate) fn end(&mut self, operation: usize, outcome: OperationOutcome<Answer>) -> bool {
        let before = self.issued[operation].outcome.replace(outcome);
        self.unanswered -= usize::from(before.is_none());
        before.is_none()
    }

    /// Counts the operations selected by `concerns` whose outcome is uncertain, so that they may yet take effect.
    pub(crate) fn uncertain(&self, concerns: impl Fn(&Issued) -> bool) -> usize {
        let open = |o: &&Issued| matches!(o.outcome, Some(OperationOutcome::Uncertain)) && concerns(o);
        self.issued.iter().filter(open).count()
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered
    }

    /// Returns the numbers of the unfinished operations that a frontend took in its incarnation `life`.
    pub(crate) fn open_at(&self, frontend: usize, life: u64) -> Vec<usize> {
        let open = |o: &Issued| o.outcome.is_none() && o.frontend == frontend && o.life == life;
        (0..self.issued.len()).filter(|&i| open(&self.issued[i])).collect()
    }

    /// Returns the history of a key, including the flushes of its partition. `same_partition` says whether the key with
    /// a given index is in that partition.
    pub(crate) fn history(
        &self,
        key: usize,
        same_partition: impl Fn(usize) -> bool,
    ) -> Vec<Operation<Command, Answer>> {
        let concerns = |o: &&Issued| match o.command {
            Command::Flush => same_partition(o.key),
            _ => o.key == key && o.counts(),
        };
        let operation = |o: &Issued| Operation {
            command: o.command,
            called: o.called,
            outcome: o.outcome.clone().unwrap_or(OperationOutcome::Uncertain),
        };
        self.issued.iter().filter(concerns).map(operation).collect()
    }
}
