//! The rows of `tercet.notice`, through which the processes of a [sole](crate::sole) worker tell each other things.
//!
//! A dump or a clone has the rows too. So each names its origin, and counts only there.

use std::time::Duration;

use super::super::StoreError;
use super::client::Client;
use super::connect::within;
use super::fence::is_not_replaced;

/// How long a loss of writes is reported. Nothing can cure that condition.
const LOSS_SHOWN_FOR: &str = "1 hour";

#[derive(Clone, Copy, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Topic {
    /// The note of the process that holds the lock, or has held it last.
    Holder,
    /// The latest loss of writes that any process has noticed.
    Loss,
    /// The store was begun at an operator's request, so the absence of the former keys is no loss.
    Afresh,
}

impl Topic {
    /// Returns the expression for the origin of a notice that is written here and now. It names the database and its
    /// tables. That of a note also names the run of the server, since the standbys of a physical clone must not lead
    /// their clients to the process that serves the original.
    fn origin(self) -> String {
        let run = if matches!(self, Self::Holder) {
            "extract(epoch FROM pg_postmaster_start_time())"
        } else {
            "NULL"
        };
        format!(
            "(SELECT concat_ws('/', oid, to_regclass('tercet.journal')::oid, {run}) \
             FROM pg_database WHERE datname = current_database())"
        )
    }

    /// Returns the expression for the message on this topic if it meets an SQL condition, or else NULL.
    fn message_if(self, condition: &str) -> String {
        format!("(SELECT message FROM tercet.notice WHERE topic = '{self}' AND {condition})")
    }

    /// Returns the expression for the message on this topic, or NULL unless it has been written here.
    pub(super) fn message(self) -> String {
        self.message_if(&format!("origin = {}", self.origin()))
    }

    /// Returns the expression for the message on this topic, wherever it has been written.
    pub(super) fn message_of_any_origin(self) -> String {
        self.message_if("true")
    }
}

/// Returns the expression for the cause of a loss that is still to be reported, or NULL.
pub(super) fn recent_loss() -> String {
    let origin = Topic::Loss.origin();
    Topic::Loss.message_if(&format!("origin = {origin} AND posted_at > now() - interval '{LOSS_SHOWN_FOR}'"))
}

/// Returns the statement that records a store as begun on request. The table must have no such row yet.
pub(super) fn begun_afresh() -> String {
    format!("INSERT INTO tercet.notice VALUES ('{}', {}, '')", Topic::Afresh, Topic::Afresh.origin())
}

/// Stores a message in the place of the former one on its topic.
pub(super) async fn post(
    client: &Client,
    topic: Topic,
    message: &str,
    timeout: Duration,
) -> Result<(), StoreError> {
    let sql = format!(
        "INSERT INTO tercet.notice SELECT '{topic}', {}, $1::text WHERE {} \
         ON CONFLICT (topic) DO UPDATE SET origin = excluded.origin, message = excluded.message, posted_at = now()",
        topic.origin(),
        is_not_replaced!()
    );
    within(timeout, client.execute(&sql, &[&message])).await.map(drop)
}
