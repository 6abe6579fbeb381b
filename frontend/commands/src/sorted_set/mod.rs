//! Sorted sets.

mod add;
mod blocking;
mod bounds;
mod combine;
mod count;
mod pop;
mod random;
mod range;
mod remove;
mod scan;
mod score;

use tercet_common::Value;
use tercet_common::value::{Score, SortedSet};

pub(crate) use self::add::{Outcome, Rules, take_flags};
use super::{Command, CommandError, Entry, Event, Reply, View, double};

/// The rows of this group.
pub const COMMANDS: &[Command] = &[
    add::ZADD,
    add::ZINCRBY,
    score::ZSCORE,
    score::ZMSCORE,
    score::ZRANK,
    score::ZREVRANK,
    count::ZCARD,
    count::ZCOUNT,
    count::ZLEXCOUNT,
    range::ZRANGE,
    range::ZREVRANGE,
    range::ZRANGEBYSCORE,
    range::ZREVRANGEBYSCORE,
    range::ZRANGEBYLEX,
    range::ZREVRANGEBYLEX,
    range::ZRANGESTORE,
    remove::ZREM,
    remove::ZREMRANGEBYRANK,
    remove::ZREMRANGEBYSCORE,
    remove::ZREMRANGEBYLEX,
    pop::ZPOPMIN,
    pop::ZPOPMAX,
    pop::ZMPOP,
    blocking::BZPOPMIN,
    blocking::BZPOPMAX,
    blocking::BZMPOP,
    random::ZRANDMEMBER,
    scan::ZSCAN,
    combine::ZUNION,
    combine::ZINTER,
    combine::ZDIFF,
    combine::ZINTERCARD,
    combine::ZUNIONSTORE,
    combine::ZINTERSTORE,
    combine::ZDIFFSTORE,
];

/// A score as ZADD takes it.
fn parse_score(text: &[u8]) -> Result<Score, CommandError> {
    double::parse(text).and_then(Score::new).ok_or(CommandError::NOT_A_FLOAT)
}

/// Replaces what the key at `at` holds. The reply is the number of members; without any the key is
/// deleted.
pub(crate) fn store(view: &mut View<'_>, at: usize, set: SortedSet, event: &'static str) -> Reply {
    let reply = Reply::length(set.len());
    if set.is_empty() {
        view.delete(at);
    } else {
        view.set(at, Entry { value: Value::SortedSet(set), expires_at: None });
    }
    view.notify_stored(at, Event::sorted_set(event));
    reply
}

fn pair(name: impl Into<bytes::Bytes>, score: Score) -> (Reply, Reply) {
    (Reply::bulk(name), Reply::Double(score.get()))
}
