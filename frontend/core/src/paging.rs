//! The core's part in values that lie in pages (`tercet_common::pages`): it asks the shell to write
//! pages before a root is put, and has updates of its own that put single pages and seal keys for
//! sweeps.

use std::sync::Arc;

use tercet_common::value::Open;
use tercet_common::{Content, Key, Row, UnixMillis};

use crate::TransferId;
use crate::op::{Change, OpError, Update, WriteOp, Written};

/// A large value that the shell must write as pages, away from the core's lock. It
/// then calls [`crate::Core::packed`] exactly once.
pub struct Packing {
    /// The key that owns the pages.
    pub key: Key,
    /// The value to write.
    pub open: Arc<Open>,
    /// The part of the core that goes on once the pages are stored.
    pub waiter: Waiter,
}

/// The put or commit that waits for a [`Packing`].
pub enum Waiter {
    Put(TransferId),
    Commit(Box<dyn FnOnce(Option<Content>) + Send>),
}

/// An update that the core makes for its own purposes, not for a client. `done` is given the content that the
/// update saw.
struct Internal<D> {
    /// What the update does to the key.
    kind: Kind,
    /// The content to which the update was last applied.
    seen: Content,
    /// The callback for the outcome.
    done: D,
}

pub(super) enum Kind {
    Put(Content),
    Seal,
    /// Moves a collection from a body into pages.
    Convert,
}

impl<D: FnOnce(Result<Content, OpError>) + Send> Update for Internal<D> {
    fn apply(&mut self, current: Option<&Row>, _: UnixMillis) -> Change {
        self.seen = current.map_or(Content::Tombstone, |row| row.content.clone());
        match (&self.kind, current) {
            (Kind::Put(content), _) => Change::Write(content.clone()),
            (Kind::Convert, Some(row))
                if row.content.open().is_some_and(|open| open.root(&row.key).is_none()) =>
            {
                Change::Write(row.content.clone())
            }
            _ => Change::Keep,
        }
    }

    fn looks_at_bytes(&self) -> bool {
        matches!(self.kind, Kind::Convert)
    }

    fn is_replay(&self) -> bool {
        true
    }

    fn is_seal(&self) -> bool {
        matches!(self.kind, Kind::Seal)
    }

    fn is_internal(&self) -> bool {
        true
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        let Self { seen, done, .. } = *self;
        done(outcome.map(|_| seen));
    }
}

/// Makes the write for one of the core's own updates.
pub(super) fn write(
    key: Key,
    kind: Kind,
    done: impl FnOnce(Result<Content, OpError>) + Send + 'static,
) -> WriteOp {
    let blind = matches!(kind, Kind::Put(_));
    WriteOp { key, blind, update: Box::new(Internal { kind, seen: Content::Tombstone, done }) }
}
