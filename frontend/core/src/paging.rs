//! The core's part in values that lie in pages (`tercet_common::pages`): it asks the shell to write
//! pages before a root is put, carries the reads and puts of single pages, and seals keys for
//! sweeps.

use std::sync::Arc;

use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Open;
use tercet_common::{Content, Database, Key, Row, UnixMillis};

use super::key_queue::{Origin, Queued};
use super::op::{Change, OpError, ReadLevel, ReadOp, Update, WriteOp, Written};
use super::{Core, FlushDone, Moved, ReadDone, TransferId};

/// A large value that the shell must write as pages, away from the core's lock. It
/// then calls [`Core::packed`] exactly once.
pub struct Packing {
    pub key: Key,
    pub open: Arc<Open>,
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
    kind: Kind,
    seen: Content,
    done: D,
}

enum Kind {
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

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        let Self { seen, done, .. } = *self;
        done(outcome.map(|_| seen));
    }
}

impl Core {
    /// Reports the result of a [`Packing`], and resumes its waiter.
    ///
    /// `packed` is the open value with its root, whose expiry is ignored, or `None` after a transient
    /// failure. Quarantined content says that the value is damaged: a put stores that content, and a commit
    /// fails.
    pub fn packed(&mut self, waiter: Waiter, packed: Option<Content>) {
        match waiter {
            Waiter::Put(id) => self.moved(id, packed.map_or(Moved::Stalled, Moved::Packed)),
            Waiter::Commit(done) => {
                self.out.internal_operations += 1;
                let done = Box::new(move |_| done(packed));
                self.out.completions.push(super::Completion::Rewrite { done, result: Ok(()) });
            }
        }
    }

    pub fn read_page(&mut self, key: Key, done: ReadDone) {
        self.out.internal_operations += 1;
        let op = ReadOp { key, level: ReadLevel::Quorum, whole: true, done };
        self.ask_replicas(op, self.now, self.now + self.tuning.request_timeout);
    }

    /// Stores a page, or deletes it with a tombstone.
    pub fn put_page(&mut self, key: Key, content: Content, done: FlushDone) {
        let put = self.internal(key, Kind::Put(content), |result| done(result.map(drop)));
        self.enqueue(put);
    }

    /// Finds the key's stored version, expired or not, and makes sure that no version from before this call
    /// can outrank it. Success also proves that this frontend still owns the partition.
    ///
    /// The call fails with [`OpError::Busy`] rather than put a pinned key, whose ballots matter to the
    /// transactions.
    pub fn seal(&mut self, key: Key, done: impl FnOnce(Result<Content, OpError>) + Send + 'static) {
        let seal = self.internal(key, Kind::Seal, done);
        self.enqueue_past_pin(seal);
    }

    /// Whether a base was chosen in the partition's present term, so that no earlier put can outrank it. An
    /// uncertain put would have ended that term.
    pub(super) fn is_sealed(&self, key: &Key, origin: Origin) -> bool {
        let promise = self.partition(key.partition()).and_then(|partition| partition.promise());
        matches!(origin, Origin::Replicas { chosen: true, ballot, .. }
            if Some(ballot.promise()) == promise || mutants::on(Mutant::SweepUnsealed))
    }

    /// Caches a collection that was decoded from a body for a read, and returns the row with it. Unless the
    /// key is in use or belongs to the log, this also starts to move the collection into pages.
    pub fn keep_open(&mut self, row: &Row, open: Arc<Open>) -> Arc<Row> {
        let kept = self.opened.keep(row, open);
        if !self.is_in_use(&row.key) && row.key.database() != Database::LOG_PARTS {
            let convert = self.internal(row.key.clone(), Kind::Convert, drop);
            self.enqueue(convert);
        }
        kept
    }

    fn internal(
        &mut self,
        key: Key,
        kind: Kind,
        done: impl FnOnce(Result<Content, OpError>) + Send + 'static,
    ) -> Queued {
        self.out.internal_operations += 1;
        let blind = matches!(kind, Kind::Put(_));
        let update = Box::new(Internal { kind, seen: Content::Tombstone, done });
        Queued::write(WriteOp { key, blind, update }, self.now, self.now + self.tuning.request_timeout)
    }
}
