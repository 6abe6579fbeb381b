//! Carries calls out over the coordinator, for every gateway.
//!
//! ```text
//! one key that is only read  read ─▶ function ─▶ reply
//! one key that may change    update, with the function inside ─▶ reply, once the change is durable
//! several keys               a transaction ([`atomic`])
//! ```

pub mod atomic;
pub mod batch;
pub mod blocking;
pub mod draft;
pub mod expiry;
mod look;
mod pending;
pub mod program;
pub mod reaper;
pub(crate) mod rows;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::sync::Arc;

use smallvec::SmallVec;
use tercet_commands::{Access, Call, Change, CommandError, Entry, KeyUse, Limits, Part, Random, Reply, View};
use tercet_common::{DataType, Row, UnixMillis};

use self::look::SingleRead;
pub(crate) use self::look::aside;
pub use self::pending::{Failure, Pending};
use crate::coordinator::announced::Sight;
use crate::coordinator::{Answer, Coordinator, Found, ReadLevel, Written};
use crate::hub::Announcement;
use crate::waiters::News;

/// Keys that one command may name. All its operations are submitted together, so this is also what
/// one command can put into the coordinator's queues; the coordinator's own limit lies above it.
const KEYS_MAX: usize = 65_536;

const OLD_WORKERS: CommandError = CommandError::Text(std::borrow::Cow::Borrowed(
    "ERR a worker is from a release that stores only strings; update it first",
));

/// What was read of some keys, in their order.
type Rows = SmallVec<[Option<Arc<Row>>; 1]>;

thread_local! {
    /// Seeded once; the commands of a thread go on where the one before has stopped.
    static RANDOM: RefCell<Random> = RefCell::new(Random::new(rand::random()));
}

/// Starts a call. Its first operation is submitted when this returns (not only when the reply is
/// polled), so that pipelined commands on one key keep their order.
pub fn start(coordinator: &Coordinator, call: Call) -> Result<Pending, CommandError> {
    check_key_count(call.keys.len())?;
    if call.only_reads() {
        return Ok(read(coordinator, call));
    }
    if call.keys.len() == 1 {
        return Ok(change(coordinator, call));
    }
    Ok(atomic::start(atomic::call(coordinator.clone(), call, Vec::new())))
}

pub fn check_key_count(count: usize) -> Result<(), CommandError> {
    if count <= KEYS_MAX {
        return Ok(());
    }
    Err(CommandError::text(format!("ERR a command may name at most {KEYS_MAX} keys")))
}

/// What the arguments and the result of a call must not exceed.
pub fn limits(coordinator: &Coordinator) -> Limits {
    Limits { value_bytes_max: coordinator.value_bytes_max(), databases: coordinator.databases() }
}

fn read(coordinator: &Coordinator, call: Call) -> Pending {
    if call.keys.is_empty() {
        return Pending::later(look::answer(coordinator.clone(), call, Rows::new()));
    }
    coordinator.hub().track(&call);
    if let [used] = &call.keys[..] {
        let found = look_up(coordinator, used);
        return Pending::Read(Box::new(SingleRead { found, call, coordinator: coordinator.clone() }));
    }
    let order = call.keys.iter().map(|used| used.key.clone()).collect();
    let found = atomic::ahead(atomic::look(coordinator.clone(), atomic::Keys::of([&call]), order));
    let coordinator = coordinator.clone();
    Pending::later(async move { look::answer(coordinator, call, found.await?).await })
}

/// Where a call does not need the whole of a value, the bytes of a large one stay where they are.
fn look_up(coordinator: &Coordinator, used: &KeyUse) -> Answer<Option<Found>> {
    match used.part {
        Part::Whole => coordinator.read(used.key.clone(), ReadLevel::Quorum),
        Part::Outline | Part::Slice { .. } => coordinator.outline(used.key.clone()),
    }
}

fn change(coordinator: &Coordinator, mut call: Call) -> Pending {
    if call.is_expiry_only {
        return expiry::change(coordinator, call);
    }
    let (used, limits) = (call.keys[0].clone(), limits(coordinator));
    Pending::Written(write(coordinator, used, move |row, now, announcement| {
        update(&mut call, row, now, limits, announcement)
    }))
}

/// What a write yields: how it went, and the reply of the function that decided it.
type WrittenReply = (Written, Result<Reply, CommandError>);

fn write<T: Send + 'static>(
    coordinator: &Coordinator,
    used: KeyUse,
    mut decide: impl FnMut(Option<&Row>, UnixMillis, &mut Announcement) -> (Change, Result<T, CommandError>)
    + Send
    + 'static,
) -> Answer<(Written, Result<T, CommandError>)> {
    let only_strings = coordinator.engine().stores_only_strings();
    let mut news = News::new(coordinator.waiters().clone(), used.key.clone());
    let decide =
        move |row: Option<&Row>, now, announcement: &mut Announcement| match decide(row, now, announcement) {
            (Change::Write(entry), _) if only_strings && is_collection(&entry) => {
                announcement.notices.clear();
                (rows::change(Change::Keep), Err(OLD_WORKERS))
            }
            (change, reply) => {
                news.note(&change);
                (rows::change(change), reply)
            }
        };
    let sight = match (used.access, used.part) {
        (Access::Overwrite, _) => Sight::Blind,
        (_, Part::Outline) => Sight::Outline,
        _ => Sight::Whole,
    };
    coordinator.write_announced(used.key, sight, decide)
}

fn is_collection(entry: &Entry) -> bool {
    entry.value.data_type() != DataType::String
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
