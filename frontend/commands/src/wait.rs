//! The conditions and timeouts of blocking commands.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tercet_common::value::StreamId;
use tercet_common::{UnixMillis, Value};

use super::{Args, CommandError, double, parse_i64};

/// A command that answers null where its keys have nothing to give, and that may wait until they
/// have.
///
/// Where nobody can wait (in a transaction, in a script) null is the answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wait {
    /// `None`: for ever.
    pub timeout: Option<Duration>,
    pub awaited: Awaited,
    /// So many of the call's first keys may give it something.
    pub keys: usize,
    /// Only XREAD has one.
    pub bookmark: Option<Bookmark>,
}

impl Wait {
    pub(crate) fn new(timeout: Option<Duration>, awaited: Awaited, keys: usize) -> Self {
        Self { timeout, awaited, keys, bookmark: None }
    }
}

/// For each stream, the id after which a blocked reader wants entries. The call's first run sets
/// it, which fixes what `$` means. Set it earlier to continue a wait that began elsewhere.
pub type Bookmark = Arc<OnceLock<Vec<StreamId>>>;

/// Clients that wait for the same condition at one key are served in order of arrival.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Awaited {
    /// Items of a list; each goes to one client.
    Items,
    /// Members of a sorted set; each goes to one client.
    Members,
    /// Entries of a stream that this consumer group has not got; each goes to one of its consumers.
    /// With CLAIM, also those that have been pending for so long.
    GroupEntries { group: Bytes, claim_after_ms: Option<i64> },
    /// Entries of a stream, for all who read it.
    Entries,
}

impl Awaited {
    /// When a value will have it without being written again. That time may have passed.
    pub fn due_at(&self, value: &Value) -> Option<UnixMillis> {
        match (self, value) {
            (Self::GroupEntries { group, claim_after_ms: Some(idle_ms) }, Value::Stream(stream)) => {
                crate::stream::next_claim(stream, group, *idle_ms)
            }
            _ => None,
        }
    }
}

/// The time to wait of BLPOP and its kin: seconds with fractions, 0 for ever.
pub(crate) fn next_seconds(args: &mut Args) -> Result<Option<Duration>, CommandError> {
    let word = args.next_bytes()?;
    let seconds = double::parse_clamped(&word);
    let seconds = seconds.ok_or(CommandError::text("ERR timeout is not a float or out of range"))?;
    let millis = (seconds * 1_000.0).ceil();
    if millis < 0.0 {
        return Err(CommandError::text("ERR timeout is negative"));
    }
    if millis >= i64::MAX as f64 {
        return Err(CommandError::text("ERR timeout is out of range"));
    }
    Ok(of_millis(millis as u64))
}

/// The time to wait of XREAD: whole milliseconds, 0 for ever.
pub(crate) fn next_millis(args: &mut Args) -> Result<Option<Duration>, CommandError> {
    let millis = parse_i64(&args.next_bytes()?);
    let millis = millis.ok_or(CommandError::text("ERR timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| CommandError::text("ERR timeout is negative"))?;
    Ok(of_millis(millis))
}

fn of_millis(millis: u64) -> Option<Duration> {
    (millis > 0).then(|| Duration::from_millis(millis))
}
