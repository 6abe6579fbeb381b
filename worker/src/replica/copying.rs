//! The rows that a joining replica shows of a partition while it copies it.
//!
//! A joining replica may have been a replica before. It may hold deleted values whose tombstones are
//! already collected, or a flush that was never chosen. So it hides anything older than its joint
//! epoch until the copy has passed it:
//!
//! ```text
//!   hash:    00 ─────────────── copied to ─────────────── ff
//!   shown:   every row            │       rows of the joint epoch
//! ```
//!
//! The copy's progress is kept in memory only. After a restart everything is hidden again and the
//! copy starts over, without resending rows that are present.
//!
//! A **finished** copy is durable and final for its epoch. From then on a frontend, even a slow or
//! dying one, may make the joining replica a full replica at any time. A second copy would leave the
//! partition inconsistent until it finished too, so it is refused.

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Epoch, KeyHash};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Copying {
    /// The joint epoch in which the worker joins the partition. Versions with a ballot of this epoch or a later one are
    /// never hidden.
    pub(super) since: Epoch,
    /// The id of the copy that began last, or `None` if none has begun. Once a copy has begun, the partition's flush
    /// ballot comes from the copy's sources and is no longer hidden.
    pub(super) begun: Option<u64>,
    pub(super) copied: Copied,
}

/// The range of a partition's key hashes that a joining replica has copied so far.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Copied {
    /// The rows of all key hashes below this one have been copied.
    Below(KeyHash),
    All,
}

impl Copied {
    pub(super) const NOTHING: Self = Self::Below(KeyHash([0; 16]));
}

impl Copying {
    /// Creates the copy state of a replica that joins in the joint epoch `since`. `finished` is the last epoch in which
    /// a copy of the partition finished: if it equals `since` the copy is complete, and otherwise it starts from the
    /// beginning.
    pub(super) fn new(since: Epoch, finished: Epoch) -> Self {
        let whole = finished == since && !mutants::on(Mutant::CopyAfterFinish);
        Self { since, begun: None, copied: if whole { Copied::All } else { Copied::NOTHING } }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.copied == Copied::All && !mutants::on(Mutant::CopyAfterFinish)
    }

    pub(super) fn hides(&self, hash: KeyHash, ballot: Ballot) -> bool {
        let passed = match self.copied {
            Copied::Below(end) => hash < end,
            Copied::All => true,
        };
        ballot.epoch < self.since && !passed
    }

    pub(super) fn hides_flush(&self, ballot: Ballot) -> bool {
        ballot.epoch < self.since && self.begun.is_none() && !self.is_whole()
    }
}
