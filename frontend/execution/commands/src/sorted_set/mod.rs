//! The commands on sorted sets, including those that block.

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
mod zmove;

use tercet_common::Value;
use tercet_common::value::{Score, SortedSet};

pub(crate) use self::add::{Rules, take_flags};
use super::{Category, Command, CommandError, Event, Reply, View, double};

/// The command table's rows for the sorted set commands.
pub static COMMANDS: &[&Command] = &[
    &add::ZADD,
    &add::ZINCRBY,
    &score::ZSCORE,
    &score::ZMSCORE,
    &score::ZRANK,
    &score::ZREVRANK,
    &count::ZCARD,
    &count::ZCOUNT,
    &count::ZLEXCOUNT,
    &range::ZRANGE,
    &range::ZREVRANGE,
    &range::ZRANGEBYSCORE,
    &range::ZREVRANGEBYSCORE,
    &range::ZRANGEBYLEX,
    &range::ZREVRANGEBYLEX,
    &range::ZRANGESTORE,
    &remove::ZREM,
    &remove::ZREMRANGEBYRANK,
    &remove::ZREMRANGEBYSCORE,
    &remove::ZREMRANGEBYLEX,
    &pop::ZPOPMIN,
    &pop::ZPOPMAX,
    &pop::ZMPOP,
    &zmove::ZMOVE,
    &zmove::ZMOVEMEMBER,
    &zmove::BZMOVE,
    &blocking::BZPOPMIN,
    &blocking::BZPOPMAX,
    &blocking::BZMPOP,
    &random::ZRANDMEMBER,
    &scan::ZSCAN,
    &combine::ZUNION,
    &combine::ZINTER,
    &combine::ZDIFF,
    &combine::ZINTERCARD,
    &combine::ZUNIONSTORE,
    &combine::ZINTERSTORE,
    &combine::ZDIFFSTORE,
];

/// The fields that the rows of this group share.
static ROW: Command = Command::template("sorted-set", &[Category::SortedSet]);

/// Parses a score as ZADD accepts it.
fn parse_score(text: &[u8]) -> Result<Score, CommandError> {
    double::parse(text).and_then(Score::new).ok_or(CommandError::NOT_A_FLOAT)
}

/// Stores `set` in key number `at`, and returns the number of its members as the reply. An empty set deletes
/// the key.
pub(crate) fn store(view: &mut View<'_>, at: usize, set: SortedSet, event: &'static str) -> Reply {
    view.store_result(at, set.len(), Value::SortedSet(set), Event::sorted_set(event))
}

fn pair(name: impl Into<bytes::Bytes>, score: Score) -> (Reply, Reply) {
    (Reply::bulk(name), Reply::Double(score.get()))
}
