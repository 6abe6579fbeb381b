//! Runs neighbouring commands of a pipeline together, as one read or one transaction, which is called
//! *squashing*. The rules are in `docs/protocol/transactions.md#pipelines`.
//!
//! ```text
//! gather ─┬─ reads ─▶ one read of the first keys, if they are in memory ─┬─▶ replies, in order
//!         └─ the others, and the rest ─▶ as few transactions as possible ┘
//! ```
//!
//! The lone writes of different clients are squashed too, by [`lone`].
//!
//! Squashing only saves work, and each command still succeeds or fails by itself. A command runs alone if
//! sharing could tie its outcome to another command's.

pub(super) mod lone;
pub(super) mod reads;
mod replies;
pub(super) mod step;
pub(super) mod transactions;

use std::time::Duration;

use tercet_commands::Call;
use tercet_common::value::Open;
use tercet_common::{DataType, Value};
use tercet_coordinator::Coordinator;
use tercet_coordinator::receipts::CommandId;

pub use self::replies::Ticket;
use self::replies::{Replies, Tickets};
use super::Pending;

/// The most commands in a squashed group. Together with [`BYTES_MAX`], the limit on their arguments, it lets
/// their writes fit into the log without holders or parts.
const COMMANDS_MAX: usize = 256;
const BYTES_MAX: usize = 32 * 1024;
/// The factor by which a group's next shared transaction may have more commands than the last one has executed. So after
/// a transaction that ended early, the work on keys that go unused stays in proportion.
const GROWTH: usize = 8;
/// The time after which a squashed read or transaction takes no further command, so that other clients have
/// their turn.
const SLICE: Duration = Duration::from_micros(500);

/// The engine's limits on the size of a value. A commit of squashed commands shows the engine only the last
/// value of each key, so the runner checks the values in between against these limits.
#[derive(Clone, Copy)]
pub struct SizeLimits {
    pub string_bytes_max: usize,
    pub collection_bytes_max: usize,
    pub collection_len_max: usize,
}

impl SizeLimits {
    fn allow(&self, value: &Value) -> bool {
        let bytes = value.stored_len();
        if value.data_type() == DataType::String {
            return bytes <= self.string_bytes_max;
        }
        // An element takes at least a byte.
        let len_max = self.collection_len_max;
        bytes <= self.collection_bytes_max
            && (bytes <= len_max || Open::made(value.clone()).count() <= len_max)
    }
}

/// Whether a group of pipelined commands starts as one shared read, or as transactions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Reads,
    Transactions,
}

/// Neighbouring commands of a pipeline that have been gathered to run together, and have not started.
pub(super) struct Group {
    pub(super) kind: Kind,
    coordinator: Coordinator,
    limits: SizeLimits,
    /// The gathered calls, each with the id for its receipt if it needs one. Each call has keys, all in one
    /// database.
    calls: Vec<(Call, Option<CommandId>)>,
    bytes: usize,
    tickets: Tickets,
    replies: Replies,
}

impl Group {
    pub(super) fn new(kind: Kind, coordinator: Coordinator, limits: SizeLimits) -> Self {
        let (replies, tickets) = replies::channel();
        Self { kind, coordinator, limits, calls: Vec::with_capacity(16), bytes: 0, tickets, replies }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Whether another command can join this group: it must be of the same `kind` and use the same
    /// coordinator, and the group must have room for it and its `bytes` of arguments.
    pub(super) fn takes(&self, kind: Kind, coordinator: &Coordinator, bytes: usize) -> bool {
        self.kind == kind
            && self.coordinator.is_same_handle(coordinator)
            && self.calls.len() < COMMANDS_MAX
            && self.bytes + bytes <= BYTES_MAX
    }

    pub(super) fn add(&mut self, call: Call, id: Option<CommandId>, bytes: usize) -> Pending {
        self.calls.push((call, id));
        self.bytes += bytes;
        Pending::Gathered(self.tickets.issue())
    }
}
