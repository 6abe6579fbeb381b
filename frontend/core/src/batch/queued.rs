//! Single operations on their way through a key queue.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::{Ballot, Key, Row, VectorClock};

use crate::op::{Found, OpError, ReadOp, Update, WriteOp, Written};
use crate::read::ReadRequest;
use crate::{Completion, FlushDone, Outbox};

/// An operation that waits in a key queue or travels with a put.
pub(crate) struct Queued {
    /// The key that the operation reads or writes.
    pub(crate) key: Key,
    /// The work to do, with the callback for its outcome.
    pub(crate) item: Item,
    /// When the operation arrived.
    pub(crate) since: Duration,
    /// When the operation fails, unless its replicas are merely slow.
    pub(crate) deadline: Duration,
    /// Whether the operation's change has been sent in a put, so that the outcome of that put matters to it.
    pub(super) sent: bool,
    /// The error with which this operation fails even if the put that it shares succeeds.
    pub(super) error: Option<OpError>,
    /// The ballot and clock of the version that the operation wrote or saw. That differs from the put's if a later
    /// operation in the batch wrote again.
    pub(crate) version: Option<(Ballot, VectorClock)>,
}

pub(crate) enum Item {
    Write {
        update: Box<dyn Update>,
        blind: bool,
    },
    /// A read that needs the key's state confirmed by a put or by agreeing replicas.
    Confirm {
        op: ReadOp,
        seen: Option<Box<Row>>,
    },
    /// A request of healing to put the key's current version again, under a fresh ballot.
    Rewrite(FlushDone),
}

impl Queued {
    pub(crate) fn write(op: WriteOp, since: Duration, deadline: Duration) -> Self {
        let item = Item::Write { update: op.update, blind: op.blind };
        Self::new(op.key, item, since, deadline)
    }

    pub(crate) fn confirm(ReadRequest { op, since, deadline }: ReadRequest) -> Self {
        Self::new(op.key.clone(), Item::Confirm { op, seen: None }, since, deadline)
    }

    pub(crate) fn rewrite(key: Key, done: FlushDone, since: Duration, deadline: Duration) -> Self {
        Self::new(key, Item::Rewrite(done), since, deadline)
    }

    fn new(key: Key, item: Item, since: Duration, deadline: Duration) -> Self {
        Self { key, item, since, deadline, sent: false, error: None, version: None }
    }

    pub(super) fn is_blind(&self) -> bool {
        matches!(self.item, Item::Write { blind: true, .. })
    }

    pub(super) fn is_seal(&self) -> bool {
        matches!(&self.item, Item::Write { update, .. } if update.is_seal())
    }

    pub(super) fn is_replay(&self) -> bool {
        matches!(&self.item, Item::Write { update, .. } if update.is_replay())
    }

    pub(super) fn is_essential(&self) -> bool {
        matches!(&self.item, Item::Write { update, .. } if update.is_essential())
    }

    pub(super) fn is_upkeep(&self) -> bool {
        matches!(&self.item, Item::Write { update, .. } if update.is_upkeep())
    }

    pub(super) fn is_rewrite(&self) -> bool {
        matches!(self.item, Item::Rewrite(_))
    }

    /// Gives the operation its outcome, with its own version and error in place of those of the shared put.
    pub(crate) fn finish(self, outcome: Result<Written, OpError>, out: &mut Outbox) {
        let outcome = outcome.and_then(|mut written| {
            if let Some(version) = self.version {
                (written.ballot, written.clock) = version;
            }
            self.error.map_or(Ok(written), Err)
        });
        let completion = match self.item {
            Item::Write { update, blind, .. } => {
                Completion::Write { update, outcome, blind, since: self.since }
            }
            Item::Confirm { op: read, seen } => {
                let result = match outcome {
                    Ok(written) => Ok(found(seen, &written)),
                    Err(error @ (OpError::Busy(_) | OpError::Damaged | OpError::Abstained)) => Err(error),
                    Err(_) => Err(OpError::ReadUnavailable),
                };
                Completion::Read { done: read.done, result, whole: read.whole, since: self.since }
            }
            Item::Rewrite(done) => Completion::Rewrite { done, result: outcome.map(|_| ()) },
        };
        out.completions.push(completion);
    }
}

/// Makes the answer for a read that shared a put: the row that it saw, under the ballot and clock in `written`.
fn found(seen: Option<Box<Row>>, written: &Written) -> Option<Found> {
    let row = Row { ballot: written.ballot, clock: written.clock.clone(), ..*seen? };
    let source = written.synchronous.first()?.clone();
    Some(Found { row: Arc::new(row), source })
}
