//! Several keys at once: lock them, look, decide, and change all or none.
//!
//! ```text
//! begin(keys) ─▶ Transaction: what stood there at one moment ─▶ commit(changes)
//!     ▲                                                            │ somebody else may have written
//!     └────────────────────────────── Again ◀─────────────────────┘
//! ```
//!
//! Only the engine of one map (`memory.rs`) can do it so far; the others refuse with [`OpError::NoTransactions`].

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tercet_common::{Content, Key, Row, UnixMillis};

use super::api::{Change, Coordinator, OpError};
use super::room::Taken;
use crate::snapshot::Ticket;

/// Why a transaction was not committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Surely nothing was applied, and somebody else may have written: begin again.
    #[error("the keys may have changed meanwhile; nothing was applied")]
    Again,
    /// As for a write of one key: after an error other than [`OpError::Uncertain`], nothing was applied.
    #[error(transparent)]
    Failed(#[from] OpError),
}

/// What an engine gives of keys that it has locked.
pub struct Locked {
    /// The owner's clock, by which the rows are live.
    pub now: UnixMillis,
    /// In the order of the keys that were asked for.
    pub rows: Vec<Option<Arc<Row>>>,
    pub locks: Box<dyn Locks>,
}

/// Locks of keys. Dropping them frees the keys.
pub trait Locks: Send {
    /// Makes all changes or none, each to one of the locked keys and to none twice, then frees them. It begins when this is
    /// called, and goes on if nobody awaits it. Without changes it proves that what was read stood at one moment.
    fn commit(self: Box<Self>, changes: Vec<(Key, Content)>) -> BoxFuture<'static, Result<(), CommitError>>;
}

/// Keys that are locked for one command, and what stood there. Writes to them wait; reads of a single key still see what
/// stood there before. Dropped without a commit it changes nothing, and the keys are free.
pub struct Transaction {
    now: UnixMillis,
    /// By key, without duplicates.
    keys: Vec<Key>,
    rows: Vec<Option<Arc<Row>>>,
    locks: Box<dyn Locks>,
    taken: Option<Taken>,
    ticket: Ticket,
}

impl Transaction {
    /// The time by which the command decides: rows that are over by now are not shown.
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// Whether the key is one of those that were locked.
    pub fn holds(&self, key: &Key) -> bool {
        self.keys.binary_search(key).is_ok()
    }

    /// The live version of a locked key; `None` for any other one.
    pub fn get(&self, key: &Key) -> Option<&Arc<Row>> {
        let place = self.keys.binary_search(key).ok()?;
        self.rows.get(place)?.as_ref()
    }

    /// Makes all changes or none. Of several changes to one key the last one counts. Without any it proves that what was read
    /// stood at one moment; only then may it be answered. Begins when this is called, and goes on if the future is dropped.
    ///
    /// # Panics
    ///
    /// If a key is to be changed that is not locked: whoever finds out late which keys it needs has to begin again.
    pub fn commit(
        self,
        changes: Vec<(Key, Change)>,
    ) -> impl Future<Output = Result<(), CommitError>> + Send + use<> {
        let mut last = BTreeMap::new();
        for (key, change) in changes {
            assert!(self.holds(&key), "a key is changed that is not locked");
            match change {
                Change::Keep => {}
                Change::Write(content) => drop(last.insert(key, content)),
            }
        }
        self.ticket.save(last.keys().map(|key| (key, self.get(key).map(Arc::as_ref))));
        let committed = self.locks.commit(last.into_iter().collect());
        let held = (self.taken, self.ticket);
        async move {
            let _held = held;
            committed.await
        }
    }
}

impl Coordinator {
    /// Locks these keys for one command and reads their live versions at one moment. Locks are taken in the order of keys, so two
    /// callers never wait for each other in a circle; whoever holds a transaction must not begin another one.
    pub fn begin(&self, keys: Vec<Key>) -> impl Future<Output = Result<Transaction, OpError>> + Send + use<> {
        self.lock(keys, true)
    }

    /// As [`Self::begin`], for a command that looks at no bytes (DEL, EXISTS): a large value may come without them
    /// ([`Content::Large`]). Such a content may be written to its own key again, with another expiry, and to no other one.
    pub fn begin_outline(
        &self,
        keys: Vec<Key>,
    ) -> impl Future<Output = Result<Transaction, OpError>> + Send + use<> {
        self.lock(keys, false)
    }

    fn lock(
        &self,
        mut keys: Vec<Key>,
        whole: bool,
    ) -> impl Future<Output = Result<Transaction, OpError>> + Send + use<> {
        keys.sort_unstable();
        keys.dedup();
        let ticket = self.snapshots().ticket();
        let whole = whole || keys.iter().any(|key| ticket.needs(key));
        let locked = self.engine().begin(keys.clone(), whole);
        let taken = self.taken();
        async move {
            let Locked { now, rows, locks } = locked.await?;
            Ok(Transaction { now, keys, rows, locks, taken, ticket })
        }
    }
}
