//! Handles keys whose copies are damaged, when too few replicas can vouch for a version to form a quorum.
//!
//! The rules: `docs/protocol/damage.md#damaged-copies`.

use tercet_common::damage::Flaw;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, PartitionId, ReplicaReply, Row};

use crate::Core;
use crate::arena::Id;
use crate::key_queue::{Item, Origin, Queued};
use crate::op::{OpError, ReadLevel, ReadOp};
use crate::transactions::names;

/// Returns the reply unchanged, or [`ReplicaReply::Unknown`] if the row in it was damaged on its way here.
pub(super) fn verified(reply: ReplicaReply) -> ReplicaReply {
    match &reply {
        ReplicaReply::Version(held) | ReplicaReply::Flawed(_, held)
            if held.row.as_ref().is_some_and(Row::is_damaged) =>
        {
            ReplicaReply::Unknown
        }
        _ => reply,
    }
}

impl Core {
    /// Ends a base read that all replicas have answered, of which too few can vouch for the key.
    ///
    /// A client's key is shown as a quarantined value, so that it can be deleted, and the log trimmed. The
    /// stored copies stay as they are unless somebody writes.
    pub(super) fn base_damaged(&mut self, id: Id) {
        let Some(base) = self.take_base(id) else { return };
        let Some(key) = self.queues.get(id).map(|queue| queue.key.clone()) else { return };
        if !self.is_current(key.partition(), &base) {
            return self.resume(id, base.batch);
        }
        let (mut batch, holder) = (base.batch, base.votes[0].worker);
        // A key in a hole may not exist at all.
        let has_row = base
            .votes
            .iter()
            .any(|vote| vote.flaw.map_or(vote.unchecked.is_some(), |flaw| flaw != Flaw::Hole));
        let is_clients = has_row && !key.database().is_hidden();
        if is_clients {
            self.opened.pager.suspect(&key);
        }
        // Seals and rewrites would put the base again.
        let puts_base = |op: &Queued| op.is_seal() || matches!(op.item, Item::Rewrite(_));
        if batch.touched {
            self.fail_batch(id, batch, OpError::Uncertain);
            return self.advance(id);
        }
        for op in batch.ops.extract_if(.., |op| if is_clients { puts_base(op) } else { !op.is_blind() }) {
            self.finish_op(op, Err(OpError::Damaged));
        }
        if batch.ops.is_empty() {
            return self.advance(id);
        }
        let row = self.provisional_row(key, Content::unreadable());
        let origin = Origin::Replicas { chosen: true, ballot: row.ballot, holder };
        self.apply(id, batch, Some(row), origin);
    }

    /// Takes the partition over again under a new term, which fences off earlier puts. Once `done` is called,
    /// any term in which this frontend owns the partition has made no put before this call.
    pub fn renew_term(&mut self, id: PartitionId, done: impl FnOnce() + Send + 'static) {
        if let Some(promise) = self.promise_of(id).filter(|_| !mutants::on(Mutant::HoleClosedUnfenced)) {
            self.retake(id, promise);
        }
        // A base read waits for the take-over.
        let op = ReadOp {
            key: names::probe(id, 0),
            level: ReadLevel::Quorum,
            whole: false,
            done: Box::new(|_| done()),
        };
        self.out.internal_operations += 1;
        self.enqueue_past_pin(Queued::confirm(op, self.now, self.now + self.tuning.request_timeout));
    }
}
