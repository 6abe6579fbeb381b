//! Transfers of large values (`tercet_common::body`): uploads before the put that refers to them,
//! and downloads before a command that needs the bytes.
//!
//! ```text
//! base is large, somebody looks at its bytes ─▶ fetch them ─▶ apply
//! put of a large value ─▶ bring its bytes to a quorum ─▶ put a row that names them
//! ```
//!
//! The shell moves the bytes and reports back, while the key queue waits. The operation has no
//! effect until its put. So if the partition was taken over meanwhile, the batch simply restarts
//! from a new base. Bytes already transferred are not transferred again.

use std::sync::Arc;

use bytes::Bytes;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Open;
use tercet_common::{Body, Content, DataType, Key, Row};

use crate::arena::Id;
use crate::batch::{Batch, Next, Origin, Outdated};
use crate::cache::OwnerCache;
use crate::collection_cache::CollectionCache;
use crate::op::{Busy, OpError};
use crate::partition::Stamp;
use crate::reach::Reach;
use crate::{Group, Outbox, Packing, Waiter, WorkerIx};

/// The id by which the shell reports the end of a transfer. It names the key queue and its round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransferId {
    /// The key queue that waits for the transfer.
    pub(super) queue: Id,
    /// The queue's round when the transfer began. The end of a transfer from another round is ignored.
    pub(super) round: u32,
}

/// A transfer for the shell, which must call [`crate::Core::moved`] exactly once.
pub struct Transfer {
    /// The id with which to report the end.
    pub id: TransferId,
    /// The key under whose hash the pieces lie.
    pub key: Key,
    /// The name and length of the value's bytes.
    pub body: Body,
    /// The replicas to which the bytes go, or from which they come.
    pub group: Group,
    /// The bytes to store, or the request to fetch them.
    pub payload: Payload,
    /// Whether the transaction log needs the transfer, so that it must not end with [`Moved::NoMemory`].
    pub is_essential: bool,
}

/// The data to transfer.
pub enum Payload {
    /// Upload these bytes to all replicas. Done once a quorum has them.
    Bytes(Bytes),

    /// Download the body from a replica.
    Fetch,
    /// Download a collection and decode it.
    Open(DataType),
}

/// How a transfer ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Moved {
    /// The transfer has succeeded. After a download, this holds the bytes.
    Done(Bytes),
    Opened(Arc<Open>),
    /// The shell has written a collection's pages, and this is the content to put. See [`crate::Core::packed`].
    Packed(Content),
    /// No replica has the body any more, because the value was replaced.
    Gone,
    /// No replica has an intact copy of some piece.
    Damaged,
    /// The transfer has made no progress for as long as an operation may take.
    Stalled,
    /// The frontend has no memory for the download.
    NoMemory,
}

/// A report that a replica has refused a row because it lacks the row's body, which the shell should send to it.
pub struct Lacking {
    /// The replica that has refused the row.
    pub worker: WorkerIx,
    /// The key of the row.
    pub key: Key,
    /// The body that the row names.
    pub body: Body,
}

/// The work on a large value that a batch needs from the shell.
pub(super) enum TransferJob {
    Move(Body, Payload),
    /// Write this collection as pages.
    Pack(Arc<Open>),
}

impl TransferJob {
    pub(super) fn start(self, id: TransferId, key: Key, group: &Group, is_essential: bool, out: &mut Outbox) {
        match self {
            Self::Move(body, payload) => {
                out.transfers.push(Transfer { id, key, body, group: group.clone(), payload, is_essential })
            }
            Self::Pack(open) => out.packings.push(Packing { key, open, waiter: Waiter::Put(id) }),
        }
    }
}

/// A batch that waits for a [`TransferJob`].
///
/// Invariant: `row` is applied or put only if the partition still has the `stamp` under which the job began.
pub(super) struct Moving {
    /// The operations that wait.
    batch: Batch,
    /// The version whose bytes are on their way.
    row: Row,
    /// The body that is being transferred, or `None` while the value is being packed into pages.
    body: Option<Body>,
    /// The step after the transfer. If set, the batch is applied to `row` as a base of this origin. Otherwise `row`
    /// is put.
    apply: Option<Origin>,
    /// The partition's stamp when the job began.
    stamp: Stamp,
}

impl Moving {
    pub(super) fn new(
        batch: Batch,
        row: Row,
        job: &TransferJob,
        apply: Option<Origin>,
        stamp: Stamp,
    ) -> Self {
        let body = if let TransferJob::Move(body, _) = job { Some(*body) } else { None };
        Self { batch, row, body, apply, stamp }
    }

    pub(super) fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Takes the job's result in, and decides how the batch goes on.
    pub(super) fn end(
        self,
        moved: Moved,
        reach: &Reach,
        cache: &mut OwnerCache,
        opened: &mut CollectionCache,
    ) -> (Batch, Next) {
        let Self { mut batch, mut row, body, apply, stamp } = self;
        match moved {
            Moved::Done(fetched) => {
                row.content = row.content.with_bytes(fetched);
                batch.keep_bytes(&row, body);
            }
            Moved::Opened(open) => batch.keep_opened(opened.keep(&row, open)),
            Moved::Packed(content) => row.content = content.in_place_of(&row.content),
            Moved::Gone => return (batch, Next::Restart),
            Moved::Damaged => return (batch, Next::Fail(OpError::Damaged)),
            Moved::Stalled => return (batch, Next::Fail(reach.no_quorum())),
            Moved::NoMemory => return (batch, Next::Fail(OpError::Busy(Busy::Memory))),
        }
        // Time spent on a transfer that made progress does not count against the deadlines.
        batch.extend_deadlines(reach.clock.now() + reach.tuning.request_timeout);
        if apply.is_some() && batch.has_bytes() && matches!(row.content, Content::Value { .. }) {
            cache.keep_fetched(&row, reach.tuning);
        }
        let is_stale = reach.partition.open() != Some(stamp) && !mutants::on(Mutant::StaleBaseAfterTransfer);
        match apply {
            _ if is_stale => (batch, Next::Restart),
            Some(origin) => (batch, Next::Apply(Some(row), origin)),
            // The row needs a fresh ballot: tombstones may have been collected above the one that it had.
            None => (batch, Next::PutAgain(row, Outdated::Own)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::pager;
    use crate::tests::parts::{Parts, row, set};

    #[test]
    fn an_upload_is_followed_by_its_put_only_under_the_same_stamp() {
        let parts = Parts::owned();
        let next = |stamp, moved| {
            let moving =
                Moving { batch: Batch::new(vec![set()]), row: row(1), body: None, apply: None, stamp };
            moving
                .end(moved, &parts.reach(), &mut OwnerCache::new(0), &mut CollectionCache::new(0, pager(1)))
                .1
        };
        let (stamp, packed) = (parts.stamp(), || Moved::Packed(row(1).content));
        assert_eq!(next(stamp, packed()), Next::PutAgain(row(1), Outdated::Own));
        assert_eq!(next(Stamp { generation: 0, ..stamp }, packed()), Next::Restart);
        assert_eq!(next(stamp, Moved::Stalled), Next::Fail(OpError::NotTaken));
        assert_eq!(next(stamp, Moved::NoMemory), Next::Fail(OpError::Busy(Busy::Memory)));
    }
}
