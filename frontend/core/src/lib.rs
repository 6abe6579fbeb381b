//! The coordinator's rules, without sockets, tasks or a clock of their own.
//!
//! Events go in ([`Core::submit`], [`Core::reply`], [`Core::peer`], [`Core::tick`]), each after
//! [`Core::at`] has set the time. Requests and completions come out through [`Core::out`]. A core
//! serves a subset of the partitions and never talks to other cores.
//!
//! # The parts of a core
//!
//! Each part owns a few private fields, takes events, and returns decisions. No part knows the [`Core`], whose
//! methods are all in `wiring` and pass events between the parts.
//!
//! | Part | The question that it answers |
//! |---|---|
//! | `Clock`, `ExpiryClock` | Which timer is due? Has this version expired? |
//! | `Sequence` | Which ballot or body id comes next? |
//! | `Workers` | Is a worker available, distant, slow or failed? `Reach` answers that for a partition's quorum. |
//! | `Calls` | Which requests are unanswered, and what has a replica missed if one fails? |
//! | `Partition`, with `Ownership` and `Flusher` | May a put begin, and under which promise? |
//! | `InDoubtWrites` | Which keys may have a version that can still become chosen? |
//! | `Pins` | Which operations wait for the transactions? |
//! | `KeyQueues` | Which operations on a key go next? |
//! | `Batch` | What do these operations make of their base, and what may they be told? |
//! | `Base`, `Moving`, `Put` | How does this step of a batch end? |
//! | `Reads` | Do enough replicas agree on a version? |
//! | `OwnerCache`, `CollectionCache`, `Filters` | What does the owner know of a key without reading it? |
//! | `ReadIndex`, with `Reports`; `Lease` | Was the partition still owned when a cached read arrived? |
//! | `ExpiredKeys` | Who announces this expiry? |
//!
//! # What happens to a write
//!
//! ```text
//! submit ─▶ the key's queue ─────── ─┬─ blind ───────────────────────▶ put ─▶ two of three stored ─▶ answer
//!                                    ├─ base known from the last put ▶ put     (the third goes on)
//!                                    └─ else: base from a quorum of
//!                                       get-for-write ──────────────▶ put
//! ```
//!
//! Each key has at most one put in flight. Operations that arrive meanwhile wait in its key queue,
//! then share the next put and its outcome. Reads of a busy key join that queue. Other reads are
//! answered from the owner cache after a read-index check (`cache`, `read_index`) or under a `lease`, or
//! ask two replicas, which needs no ownership.
//!
//! # Being deposed
//!
//! A replica that has promised a higher term refuses a put. The operations then wait while the
//! partition is taken over again, and get-for-write reveals the put's fate. If its ballot is the
//! highest, it is put again and acknowledged. If the highest is below all that were sent, it never
//! happened and never will, so the operations are applied again. Otherwise the answer is UNCERTAIN.
//! See `docs/protocol/writes.md#bases`.
//!
//! # Ring changes
//!
//! A partition's replicas and epoch come and change from outside: see [`Core::reconfigure`].
//!
//! # Forgetting
//!
//! A key's last put serves as the base of writes only while more operations wait behind it, or once it has expired. After
//! an uncertain put the partition gets a new term, which makes the next base read safe.

mod arena;
mod base;
mod batch;
mod cache;
mod calls;
mod collection_cache;
mod deadlines;
mod earlier;
mod expired;
mod filter;
mod group;
mod in_doubt;
mod key_queue;
mod lease;
pub mod op;
mod outbox;
mod paging;
mod partition;
mod pins;
mod put;
pub mod rare;
mod reach;
mod read;
mod read_index;
mod sequence;
mod straggler;
#[cfg(test)]
mod tests;
mod timer;
pub mod transactions;
mod transfer;
mod tuning;
mod wiring;
mod workers;

pub use tercet_common::WorkerIx;

pub use self::calls::{CallId, CallKind, CallOutcome, Ended};
pub use self::deadlines::put_life;
pub use self::filter::FilterBudget;
pub use self::group::{Group, Replicas};
pub use self::lease::LeaseClock;
pub use self::outbox::{
    Completion, Counts, FlushDone, Missed, Outbox, Outgoing, Priority, ReadDone, SideEffects,
};
pub use self::paging::{Packing, Waiter};
pub use self::transfer::{Lacking, Moved, Payload, Transfer, TransferId};
pub use self::tuning::Tuning;
pub use self::wiring::Core;
