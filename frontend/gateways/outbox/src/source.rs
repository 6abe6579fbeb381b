//! The contract of the database that holds an outbox. A sender may have written any values into its rows.

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The largest size of one SQL transaction's commands, in bytes. Each word counts 100 bytes more, for the memory that it
/// takes while it runs.
pub const TRANSACTION_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The number at which [`Connection::count_failed`] stops counting.
pub const FAILED_COUNT_MAX: u64 = 10_000;

/// The future result of a request to the database. After an error the request may or may not have had its effect, and
/// the connection must be dropped.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, String>>;

/// Names a SQL transaction for good. Its id alone would not, because a restored database gives ids out again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// The time at which the transaction began, in microseconds by the database's clock.
    pub began_at: i64,
    pub xid: i64,
}

/// Says which transactions had ended at one moment: those below `xmax` that are not `running`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// A name for the run of the server and for the table. It changes at a restart, a failover or a restore.
    pub life: String,
    pub xmax: i64,
    pub running: Vec<i64>,
}

/// A committed transaction whose rows are in the outbox.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    pub id: TransactionId,
    /// The size of its commands, as [`TRANSACTION_BYTES_MAX`] counts it. A fetch never returns more.
    pub bytes: usize,
}

/// The result of a poll.
pub struct Listing {
    pub snapshot: Snapshot,
    /// The database's time, in the unit of [`TransactionId::began_at`].
    pub now: i64,
    /// The transactions, in the order in which they sent their last commands.
    pub waiting: Vec<Waiting>,
}

/// One command in the outbox.
#[derive(Clone, Debug)]
pub struct Row {
    /// The row's number, which rises with each command that is sent.
    pub id: i64,
    pub database: i16,
    /// The command's name and arguments. It is empty if the row is malformed, or larger than it claims to be.
    pub words: Vec<Bytes>,
}

/// Commands of one transaction that have failed for good.
#[derive(Clone, Debug)]
pub struct FailedRows {
    pub transaction: TransactionId,
    /// The [number](Row::id) of the failed command, or `None` for all commands of the transaction.
    pub row: Option<i64>,
    /// The error, in printable ASCII, which a database of any encoding can store.
    pub reply: String,
}

/// A database with an outbox.
pub trait Outbox: Send + Sync {
    fn connect(&self) -> Answer<'_, Box<dyn Connection>>;

    /// Whether Tercet's keys are in the same database, so that rows and receipts only go back in time together.
    fn holds_keys(&self) -> bool;
}

/// A connection to an [`Outbox`].
pub trait Connection: Send {
    /// Lists the first `limit` of the committed transactions. With `since`, it lists only those that have ended between
    /// that snapshot and the listing's own.
    fn poll<'a>(&'a mut self, since: Option<&'a Snapshot>, limit: usize) -> Answer<'a, Listing>;

    /// Returns the rows of each transaction, ordered by their numbers. One that has left the outbox has none.
    fn fetch<'a>(&'a mut self, transactions: &'a [TransactionId]) -> Answer<'a, Vec<Vec<Row>>>;

    /// Copies the `failed` rows to the table of failures and deletes all rows of the transactions, in one atomic step. It
    /// fails without a change unless the database is still in this `life`. A crash of the database may undo it.
    fn settle<'a>(
        &'a mut self,
        life: &'a str,
        transactions: &'a [TransactionId],
        failed: &'a [FailedRows],
    ) -> Answer<'a, ()>;

    fn count_failed(&mut self) -> Answer<'_, u64>;
}
