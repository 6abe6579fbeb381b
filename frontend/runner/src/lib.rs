//! Carries calls out over the coordinator, for every gateway.
//!
//! ```text
//! one key that is only read     read ─▶ function ─▶ reply
//! one key that is overwritten   function ─▶ put ─▶ reply
//! anything else                 a transaction ([`atomic`])
//! ```
//!
//! The commands of a pipeline share their reads and transactions: [`Sequence::gather`].

pub mod atomic;
pub mod batch;
pub mod blocking;
pub mod draft;
mod look;
mod pending;
pub mod program;
pub mod reaper;
mod receipts;
pub mod rows;
mod scout;
mod sequence;
mod squash;
#[cfg(test)]
mod tests;
mod thread;
pub mod watch;

use std::cell::RefCell;
use std::sync::Arc;

use smallvec::SmallVec;
use tercet_commands::{Call, Change, CommandError, KeyUse, Limits, Part, Random, Reply, View};
use tercet_common::{Row, UnixMillis};
use tercet_coordinator::announced::ValueDetail;
use tercet_coordinator::{Answer, Coordinator, Found, ReadLevel, Written};
use tercet_hub::Announcement;

use self::look::SingleRead;
pub use self::look::aside;
pub use self::pending::{Failure, Pending};
pub use self::sequence::Sequence;
pub use self::squash::{SizeLimits, Ticket};

/// Keys that one command or transaction may name. All of them are in memory while it runs.
pub const KEYS_MAX: usize = 1 << 20;

/// The rows read for some keys, in their order.
type Rows = SmallVec<[Option<Arc<Row>>; 1]>;

thread_local! {
    /// Seeded once; the commands of a thread go on where the one before has stopped.
    static RANDOM: RefCell<Random> = RefCell::new(Random::new(rand::random()));
}

/// Starts a call that follows no other.
pub fn start(coordinator: &Coordinator, call: Call) -> Result<Pending, CommandError> {
    Sequence::default().start(coordinator, call)
}

pub fn check_key_count(count: usize) -> Result<(), CommandError> {
    if count <= KEYS_MAX {
        return Ok(());
    }
    Err(CommandError::text(format!("ERR a command may name at most {KEYS_MAX} keys")))
}

/// The limits on a call's arguments and result.
pub fn limits(coordinator: &Coordinator) -> Limits {
    Limits {
        value_bytes_max: coordinator.value_bytes_max(),
        databases: coordinator.databases(),
        is_sharded: coordinator.shards().is_some(),
    }
}

/// Starts a call that reads at most one key.
fn read(coordinator: &Coordinator, call: Call) -> Pending {
    let Some(used) = call.keys.first() else {
        return atomic::start(look::answer(coordinator.clone(), call, Rows::new(), UnixMillis::now()));
    };
    coordinator.hub().track(&call);
    Pending::Read(Box::new(SingleRead {
        asked_at: UnixMillis::now(),
        found: look_up(coordinator, used),
        call,
        coordinator: coordinator.clone(),
    }))
}

/// Where a call does not need the whole of a value, the bytes of a large one stay where they are.
fn look_up(coordinator: &Coordinator, used: &KeyUse) -> Answer<Option<Found>> {
    match used.part {
        Part::Whole => coordinator.read(used.key.clone(), ReadLevel::Quorum),
        Part::Outline | Part::Slice { .. } => coordinator.outline(used.key.clone()),
    }
}

/// A write's outcome, and the reply of the function that decided it.
type WrittenReply = (Written, Result<Reply, CommandError>);

/// Starts a call that replaces its only key unseen.
fn overwrite(coordinator: &Coordinator, mut call: Call) -> Pending {
    let (key, limits) = (call.keys[0].key.clone(), limits(coordinator));
    let decide = move |row: Option<&Row>, now, announcement: &mut Announcement| {
        let (change, reply) = update(&mut call, row, now, limits, announcement);
        (rows::change(change), reply)
    };
    Pending::Written(coordinator.write_announced(key, ValueDetail::Blind, decide))
}

/// Runs a call on its only key, and returns the change with the reply.
fn update(
    call: &mut Call,
    row: Option<&Row>,
    now: UnixMillis,
    limits: Limits,
    announcement: &mut Announcement,
) -> (Change, Result<Reply, CommandError>) {
    let mut slots = match rows::slot(&call.keys[0], row, None) {
        Ok(slot) => [slot],
        Err(error) => return (Change::Keep, Err(error)),
    };
    let reply = RANDOM.with_borrow_mut(|random| {
        let mut view = View::new(&mut slots, now, random, limits).with_server(announcement.hub());
        let reply = call.run(&mut view)?;
        announcement.notices = view.into_notices();
        Ok(reply)
    });
    let [slot] = slots;
    match reply {
        Ok(reply) => (slot.into_change(now), Ok(reply)),
        Err(error) => (Change::Keep, Err(error)),
    }
}
