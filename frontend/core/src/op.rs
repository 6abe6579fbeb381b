//! The types in which callers give operations on keys to the core, and get their results and errors.
//!
//! An [`Op`] is a read or a write of one key, and ends with exactly one call of its callback. Transactions
//! use [`Need`], [`Versions`] and [`CommitError`].

use std::sync::Arc;

use bytes::Bytes;
use tercet_common::value::Damaged;
use tercet_common::{Ballot, Body, Content, Database, Key, Row, UnixMillis, VectorClock, WorkerId};

/// Why an operation gave no result. An answer is the result or exactly one of these:
/// `docs/protocol.md#guarantees`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpError {
    /// A write reached no quorum, and no put of it is left: it was not applied and never will be.
    #[error("{available} of {needed} replicas needed for the write can be reached; it was not applied")]
    NoQuorum { needed: usize, available: usize },
    /// A write was not applied, although enough replicas were reachable. They refused the write, or were in a
    /// ring change, until its deadline.
    #[error("too few replicas took the write in time, although enough can be reached; it was not applied")]
    NotTaken,
    /// The outcome of a write is unknown: it may have been applied, or may apply later.
    #[error("the write may or may not have been applied: not enough replicas answered in time")]
    Uncertain,
    /// The operation was refused because of overload or a long wait, before it had any effect.
    #[error("{0}; nothing was done")]
    Busy(Busy),
    /// A read reached no quorum.
    #[error("not enough replicas answered the read")]
    ReadUnavailable,
    /// This frontend does not serve the key at the moment.
    #[error(transparent)]
    Loading(Loading),
    /// The value is larger than the configured limit.
    #[error("value of {len} bytes is larger than the limit of {max} bytes")]
    ValueTooLarge { len: usize, max: usize },
    /// A collection would have more elements than it may.
    #[error("collection of {len} elements is larger than the limit of {max} elements")]
    TooManyElements { len: usize, max: usize },
    /// A value that the operation needs cannot be decoded, or has too few intact copies. Trying again does not help.
    #[error("{}", Damaged)]
    Damaged,
    /// Too few replicas can vouch for the key until one that is out of reach returns.
    #[error("one copy of the key is damaged, and another one is out of reach; nothing was done")]
    Abstained,
    /// A key belongs to another shard than the transaction, or to another frontend.
    #[error("a key belongs to another shard; nothing was done")]
    OtherShard,
    /// A swap of databases was refused, because an in-doubt write could take effect after it.
    #[error(
        "the databases cannot be swapped until their replicas have been checked for uncertain writes, \
         and a worker is missing or busy; nothing was applied"
    )]
    Unsettled,
    /// A write was refused because the cluster follows another one, or was demoted. The text is Redis's,
    /// which clients look for.
    #[error("You can't write against a read only replica.")]
    ReadOnly,
    /// A command or a transaction would use both this cache and something durable.
    #[error(
        "database {0} is a cache, so a command or transaction cannot use it together with durable data; nothing was done"
    )]
    MixesCache(Database),
    /// A write to a cache does not fit, even after all that the policy allows has been evicted.
    #[error("command not allowed when the caches would exceed 'cache-maxmemory'")]
    CacheFull,
}

/// The cause of [`OpError::Busy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Busy {
    #[error("too many operations are in flight")]
    Operations,
    #[error("the commands in flight take too much memory")]
    Memory,
    #[error("other commands have held all threads for too long")]
    Threads,
    #[error("the workers have not stored earlier large values in time")]
    LargeWrites,
    #[error("other listings of keys have not ended in time")]
    Listings,
    #[error("an earlier change of the users, functions, scripts or indexes has not ended in time")]
    Definitions,
    #[error("other commands have held a key for too long")]
    Key,
    #[error("a flush or a swap holds the database")]
    Database,
    #[error("earlier commands have not ended in time")]
    EarlierCommands,
    #[error("the transaction log is waiting for a checkpoint")]
    Checkpoint,
    #[error("eviction has not freed enough memory in time")]
    Eviction,
    #[error("a vacuum has not made room within 'database-bytes-max' in time")]
    Vacuum,
    #[error("a search index has not caught up with the writes in time")]
    Indexing,
    #[error("the workers have too much to do")]
    Workers,
}

/// The cause of [`OpError::Loading`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Loading {
    #[error("the cluster is still starting: waiting for workers to register, or for an active frontend")]
    Starting,
    #[error("this frontend is recovering the transaction log; nothing was done")]
    Recovering,
    #[error("a failover or a resharding is moving the keys to another frontend; nothing was done")]
    Moving,
    #[error("a flushed database is still being emptied; nothing was done")]
    Flushing,
    #[error("the users cannot be read from the workers yet")]
    Users,
    #[error("the functions cannot be read from the workers yet")]
    Functions,
    #[error("the search index is being built; `tercet status` shows the progress")]
    Index,
}

impl OpError {
    pub const STARTING: Self = Self::Loading(Loading::Starting);
    pub const MOVING: Self = Self::Loading(Loading::Moving);
}

impl From<Damaged> for OpError {
    fn from(_: Damaged) -> Self {
        Self::Damaged
    }
}

/// How many replicas must answer a read. Both levels are linearizable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReadLevel {
    /// A quorum of the replicas answers. All reads of clients have this level.
    #[default]
    Quorum,
    /// Every replica answers, so that read repair reaches all of them.
    All,
}

/// The decision of a read-modify-write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Leave the key as it is. The answer is still linearizable: the engine confirms the base
    /// before it replies.
    Keep,
    Write(Content),
}

/// The result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Written {
    /// The ballot of the key's version after the write. After [`Change::Keep`], it is that of the version
    /// that was confirmed.
    pub ballot: Ballot,
    /// The vector clock of the version with that ballot.
    pub clock: VectorClock,
    /// Replicas whose commit was waited for, in preference order.
    pub synchronous: Vec<WorkerId>,
    /// The replica that was sent the write and not waited for.
    pub asynchronous: Option<WorkerId>,
}

/// Whether a ballot names a version that only the transaction log holds. That version gets another
/// ballot when it is put to its key.
pub fn is_provisional(ballot: Ballot) -> bool {
    ballot.epoch == Ballot::ZERO.epoch && ballot.term != Ballot::ZERO.term
}

/// A successful read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The key's live version. The allocation is shared with the owner cache.
    pub row: Arc<Row>,
    /// The replica from which the row was read.
    pub source: WorkerId,
}

/// A read-modify-write of one key, or a blind write.
pub trait Update: Send {
    /// Decides the key's next content. `current` is the live version: never a tombstone, never an
    /// expired one.
    ///
    /// May be called several times (after a takeover or ring change the operation is applied
    /// afresh), so it must decide from its arguments alone. The last call is the one that counts.
    /// Runs inside the coordinator: it must not block, and its cost should be linear in the value.
    fn apply(&mut self, current: Option<&Row>, now: UnixMillis) -> Change;

    /// Whether the update needs the bytes of the current value. If not, a large value may be passed as
    /// [`Content::Large`] without being fetched.
    fn looks_at_bytes(&self) -> bool {
        true
    }

    /// Whether the update carries out a decision that a transaction has already made. Expiry and limits were
    /// judged then, so such an update is shown an expired version too, and its content is stored as it is.
    fn is_replay(&self) -> bool {
        false
    }

    /// Whether the transaction log cannot be trimmed without this update, so that it must not fail for lack of memory.
    fn is_essential(&self) -> bool {
        self.is_replay()
    }

    /// The bytes that the update writes, with a body of the key that a quorum has them in, if there is one. The caller
    /// must keep that body alive until the update has ended.
    fn uploaded(&self) -> Option<(&Bytes, Body)> {
        None
    }

    /// Whether no client waits for the update, so that its put may yield to others at the workers.
    fn is_upkeep(&self) -> bool {
        false
    }

    /// Whether the update relies on the ballots of the version that it sees and of the one that it writes. A
    /// key in the transaction log has provisional ballots, so it is put to its replicas first.
    fn needs_ballots(&self) -> bool {
        false
    }

    /// Whether the update is a seal, which makes sure that no earlier put can outrank the key's stored
    /// version. See [`crate::Core::seal`].
    fn is_seal(&self) -> bool {
        false
    }

    /// Whether the update is one of the core's own, which change the value of no client's key.
    fn is_internal(&self) -> bool {
        false
    }

    /// Receives the outcome of the write, exactly once. After an error other than [`OpError::Uncertain`],
    /// nothing was applied.
    fn finish(self: Box<Self>, outcome: Result<Written, OpError>);
}

/// A read of one key. `done` is answered exactly once, with `None` if no live version exists.
pub struct ReadOp {
    /// The key to read.
    pub key: Key,
    /// The replicas that have to vouch for the answer.
    pub level: ReadLevel,
    /// Whether the reader needs the value's bytes. If not, a large value may be returned without them
    /// ([`Content::Large`]).
    pub whole: bool,
    /// The callback for the answer.
    pub done: Box<dyn Reader>,
}

/// The receiver of a read's result. A closure will do.
pub trait Reader: Send {
    fn answer(self: Box<Self>, result: Result<Option<Found>, OpError>);

    /// Whether nobody waits for the result any more, so that a large value need not be fetched.
    fn has_left(&self) -> bool {
        false
    }
}

impl<F: FnOnce(Result<Option<Found>, OpError>) + Send> Reader for F {
    fn answer(self: Box<Self>, result: Result<Option<Found>, OpError>) {
        self(result);
    }
}

/// A write of one key. Its `update` decides the new content, and receives the outcome.
pub struct WriteOp {
    /// The key to write.
    pub key: Key,
    /// Whether the update ignores the key's current version, as a plain SET does. It is then applied to
    /// `None`, and costs no read.
    pub blind: bool,
    /// The function from the current version to the next, with the callback for the outcome.
    pub update: Box<dyn Update>,
}

/// One single-key operation.
pub enum Op {
    Read(ReadOp),
    Write(WriteOp),
}

impl Op {
    pub fn key(&self) -> &Key {
        match self {
            Self::Read(op) => &op.key,
            Self::Write(op) => &op.key,
        }
    }

    /// Ends an operation that was not started, by passing `error` to its callback.
    pub fn refuse(self, error: OpError) {
        match self {
            Self::Read(op) => op.done.answer(Err(error)),
            Self::Write(op) => op.update.finish(Err(error)),
        }
    }
}

/// Why a transaction was not committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Nothing was applied, and another client may have written the keys. The caller should begin the
    /// transaction again.
    #[error("the keys may have changed meanwhile; nothing was applied")]
    Again,
    /// The transaction failed with this error. Unless the error is [`OpError::Uncertain`], nothing was
    /// applied.
    #[error(transparent)]
    Failed(#[from] OpError),
}

impl CommitError {
    /// Converts the error for a caller that does not retry. [`Self::Again`] becomes a refusal because of a
    /// busy key.
    pub fn refusal(self) -> OpError {
        match self {
            Self::Again => OpError::Busy(Busy::Key),
            Self::Failed(error) => error,
        }
    }
}

/// The information that a transaction needs about its keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Need {
    /// The transaction overwrites all its keys, so they are not read, and are shown as absent.
    Nothing,
    /// The transaction needs each value's type, length and expiry. A large value may come without its bytes
    /// ([`Content::Large`]); such content may be written back to its own key with another expiry, and to no
    /// other key.
    Outline,
    Whole,
}

/// The live versions of locked keys.
pub struct Versions {
    /// The transaction's time, by which the expiry of its keys was judged.
    pub now: UnixMillis,
    /// Each key's live version, or `None` if it has none, in the order in which the keys were asked for.
    pub rows: Vec<Option<Arc<Row>>>,
}
