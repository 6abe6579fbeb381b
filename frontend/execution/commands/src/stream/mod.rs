//! The commands on streams and their consumer groups.

mod allowance;
mod group;
mod id;
mod idempotence;
mod nodes;
mod progress;
mod reading;
mod references;
mod reply;
mod trim;
mod xack;
mod xadd;
mod xautoclaim;
mod xclaim;
mod xdel;
mod xdelex;
mod xgroup;
mod xinfo;
mod xlen;
mod xnack;
mod xpending;
mod xrange;
mod xread;
mod xreadgroup;
mod xsetid;
mod xtrim;

use tercet_common::value::Stream;

pub(crate) use self::idempotence::{DURATION_SECS_MAX, RECEIPTS_MAX};
pub(crate) use self::progress::{added_up_to, capped};
pub(crate) use self::xreadgroup::next_claim;
use super::{Category, Command, CommandError, View};

/// The command table's rows for the stream commands.
pub static COMMANDS: &[&Command] = &[
    &xack::XACK,
    &xdelex::XACKDEL,
    &xadd::XADD,
    &xautoclaim::XAUTOCLAIM,
    &idempotence::XCFGSET,
    &xclaim::XCLAIM,
    &xdel::XDEL,
    &xdelex::XDELEX,
    &xgroup::XGROUP,
    &idempotence::XIDMPRECORD,
    &xinfo::XINFO,
    &xlen::XLEN,
    &xnack::XNACK,
    &xpending::XPENDING,
    &xrange::XRANGE,
    &xrange::XREVRANGE,
    &xread::XREAD,
    &xreadgroup::XREADGROUP,
    &xsetid::XSETID,
    &xtrim::XTRIM,
];

/// The fields that the rows of this group share.
static ROW: Command = Command::template("stream", &[Category::Stream]);

/// The value at which an entry's delivery count saturates. XNACK FATAL marks entries with it.
const DELIVERIES_MAX: u64 = i64::MAX as u64;

fn one_more(deliveries: u64) -> u64 {
    deliveries.saturating_add(1).min(DELIVERIES_MAX)
}

/// Returns the stream in the view's first key, to be changed in place. Unlike `View::stream_mut`, it fails if
/// the key is missing, and does not create a stream.
fn existing_mut<'a>(view: &'a mut View<'_>) -> Result<&'a mut Stream, CommandError> {
    existing(view)?;
    view.stream_mut(0)
}

/// Returns the stream at the command's key, or an error if there is none.
fn existing<'a>(view: &'a View<'_>) -> Result<&'a Stream, CommandError> {
    view.stream(0)?.ok_or(CommandError::text("ERR no such key"))
}
