//! The route of a lone write that replaces one key unseen, such as a plain SET. It takes no lock and bypasses the
//! transaction log: the call runs inside the engine, and its result is put to the key's replicas.
//!
//! A transaction could do the same, but costs more: see `ARCHITECTURE.md#routes-and-observers`.

use tercet_commands::{Call, Change, CommandError, Limits, Reply, View};
use tercet_common::{Row, UnixMillis};
use tercet_coordinator::announced::ValueDetail;
use tercet_coordinator::{Coordinator, Written};
use tercet_hub::Announcement;

use super::{Pending, RANDOM, limits, rows};

/// The result of a write of one key: the engine's report on the write, and the reply of the command's
/// function.
pub(super) type WrittenReply = (Written, Result<Reply, CommandError>);

/// Starts a call that replaces its only key without reading the old value, and returns its future reply.
pub(super) fn start(coordinator: &Coordinator, mut call: Call) -> Pending {
    let (key, limits) = (call.keys[0].key.clone(), limits(coordinator));
    let decide = move |row: Option<&Row>, now, announcement: &mut Announcement| {
        let (change, reply) = run(&mut call, row, now, limits, announcement);
        (rows::change(change), reply)
    };
    Pending::Written(coordinator.write_announced(key, ValueDetail::Blind, decide))
}

/// Runs a call on its only key, and returns the change with the reply.
pub(super) fn run(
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
