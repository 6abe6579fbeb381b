//! Runs the commands that an application's SQL transactions have left in its *outbox*, a table in its own database. The
//! rules are in `docs/protocol/outbox.md`.
//!
//! ```text
//! poll ─▶ committed transactions, in order ─┬─▶ fetch a batch ─▶ run it, with receipts ─▶ delete its rows ─┐
//!                                           └───────────────────────────────────────────────────────────────┘
//! ```
//!
//! | Module | Subject |
//! |---|---|
//! | `source` | the contract of the database, which the binary implements in SQL |
//! | `claim` | which store may read an outbox |
//! | `tenancy` | reads, writes and renews that claim |
//! | `polls` | when to poll, and for which transactions |
//! | `relay` | the loop above, and its answers to errors |
//! | `batch` | one attempt to run some SQL transactions as one transaction of Tercet |
//! | `caches` | the commands for caches, which run just before or after that |
//! | `receipts` | the stored record of the transactions that have run |
//! | `progress` | metrics and symptoms |

mod batch;
mod caches;
mod claim;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
mod polls;
mod progress;
mod receipts;
mod relay;
mod source;
mod tenancy;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use tercet_session::command::table::TABLE;
use tercet_session::outbox::accepts;

pub use self::progress::{Progress, examine};
pub use self::relay::Relay;
pub use self::source::{
    Answer, Connection, FAILED_COUNT_MAX, FailedRows, Listing, Location, Outbox, Reader, Row, Snapshot,
    TRANSACTION_BYTES_MAX, TransactionId, Waiting,
};
pub use self::tenancy::Claimants;

/// Returns the name and the arity of each command that the outbox takes, itself or as one of its subcommands.
pub fn accepted_commands() -> BTreeMap<&'static str, i16> {
    let accepted = TABLE.commands().filter(|entry| accepts(entry) || entry.subcommands(&TABLE).any(accepts));
    accepted.map(|entry| (entry.name, entry.spec.arity)).collect()
}
