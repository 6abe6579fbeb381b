//! The contract of the database that holds an outbox. A sender may have written any values into its rows.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tercet_common::home::Home;

/// The largest size of one SQL transaction's commands, in bytes. Each word counts about 100 bytes more, for the memory that it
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

/// The row that says which store reads an outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reader {
    /// The name under which that store polls and deletes. It outlasts the renewals of the claim.
    pub name: String,
    pub claim: String,
}

/// Where an outbox lives. It is a part of the claim, so that a copy of the outbox can be told from its original.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub home: Home,
    /// The time at which the server was started, in microseconds.
    pub server: i64,
}

/// A database with an outbox.
pub trait Outbox: Send + Sync {
    fn connect(&self) -> Answer<'_, Box<dyn Connection>>;

    /// Returns the schema of Tercet's keys, if they are in the same database. Rows and receipts are then only copied
    /// together, and only go back in time together.
    fn schema_of_keys(&self) -> Option<&str>;
}

/// A connection to an [`Outbox`].
pub trait Connection: Send {
    fn reader(&mut self) -> Answer<'_, (Option<Reader>, Location)>;

    /// Stores `reader` if the outbox still has the `earlier` one, and returns whether it has. That is durable, and makes
    /// all earlier deletions durable too.
    fn set_reader<'a>(&'a mut self, earlier: Option<&'a Reader>, reader: &'a Reader) -> Answer<'a, bool>;

    /// Lists the first `limit` of the committed transactions, unless the [reader](Reader::name) is another one. With
    /// `since`, it lists only those that have ended between that snapshot and the listing's own.
    fn poll<'a>(
        &'a mut self,
        reader: &'a str,
        since: Option<&'a Snapshot>,
        limit: usize,
    ) -> Answer<'a, Option<Listing>>;

    /// Returns the rows of each transaction, ordered by their numbers. One that has left the outbox has none.
    fn fetch<'a>(&'a mut self, transactions: &'a [TransactionId]) -> Answer<'a, Vec<Vec<Row>>>;

    /// Copies the `failed` rows to the table of failures and deletes all rows of the transactions, in one atomic step. It
    /// fails without a change unless the database still has this `reader` and this `life`. A crash may undo it.
    fn settle<'a>(
        &'a mut self,
        reader: &'a str,
        life: &'a str,
        transactions: &'a [TransactionId],
        failed: &'a [FailedRows],
    ) -> Answer<'a, ()>;

    fn count_failed(&mut self) -> Answer<'_, u64>;
}
