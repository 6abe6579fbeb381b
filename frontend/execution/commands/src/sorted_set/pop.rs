//! The commands ZPOPMIN, ZPOPMAX and ZMPOP.

use bytes::Bytes;
use tercet_common::value::{Score, SortedSet};

use super::{ROW, pair};
use crate::pop::{MultiPop, next_pop_count};
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips, View,
};

pub(super) static ZPOPMIN: Command = Command {
    name: "zpopmin",
    arity: -2,
    syntax: Syntax("key [count]"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE)]),
    tips: Tips::None,
    summary: "Returns the lowest-scoring members from a sorted set after removing them. Deletes the sorted \
              set if the last member was popped.",
    since: "5.0.0",
    complexity: "O(log(N)*M) with N being the number of elements in the sorted set, and M being the number \
                 of elements popped.",
    run: Some(|args| pop(args, End::Lowest)),
    ..ROW
};

pub(super) static ZPOPMAX: Command = Command {
    name: "zpopmax",
    syntax: Syntax("key [count]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE)]),
    tips: Tips::None,
    summary: "Returns the highest-scoring members from a sorted set after removing them. Deletes the sorted \
              set if the last member was popped.",
    run: Some(|args| pop(args, End::Highest)),
    ..ZPOPMIN
};

pub(super) static ZMPOP: Command = Command {
    name: "zmpop",
    arity: -4,
    syntax: Syntax("numkeys key [key ...] <MIN | MAX> [COUNT count]"),
    flags: &[Flag::Write, Flag::MovableKeys],
    keys: Keys(&[KeySpec::counted(1, KeyFlags::READ_REMOVE)]),
    tips: Tips::None,
    summary: "Returns the highest- or lowest-scoring members from one or more sorted sets after removing \
              them. Deletes the sorted set if the last member was popped.",
    since: "7.0.0",
    complexity: "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements \
                 in the sorted set, and M being the number of elements popped.",
    run: Some(multi_pop),
    ..ZPOPMIN
};

/// The end of a sorted set from which members are popped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    Lowest,
    Highest,
}

impl End {
    pub(super) fn event(self) -> Event {
        Event::sorted_set(if self == Self::Lowest { "zpopmin" } else { "zpopmax" })
    }
}

/// Members with their scores, as they were popped.
pub(super) type Popped = Vec<(Bytes, Score)>;

pub(super) fn pop_from(set: &mut SortedSet, end: End, count: usize) -> Popped {
    let count = count.min(set.len());
    let ranks = if end == End::Lowest { 0..count } else { set.len() - count..set.len() };
    let mut popped: Popped = set.range(ranks.clone()).collect();
    set.remove_range(ranks);
    if end == End::Highest {
        popped.reverse();
    }
    popped
}

/// Pops up to `count` members from the first of the view's keys at `places` that has any, and returns that
/// key's name with the members. Later keys are not checked.
pub(super) fn pop_first(
    view: &mut View<'_>,

    end: End,
    count: usize,
) -> Result<Option<(Bytes, Popped)>, CommandError> {
    for at in view.places() {
        if view.sorted_set(at)?.is_some() {
            let popped = pop_from(view.sorted_set_mut(at)?, end, count);
            view.notify(at, end.event());
            return Ok(Some((view.key(at).bytes(), popped)));
        }
    }
    Ok(None)
}

fn pop(mut args: Args, end: End) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    if args.len() > 1 {
        return Err(CommandError::SYNTAX);
    }
    let count = (!args.is_empty()).then(|| next_pop_count(&mut args)).transpose()?;
    Ok(Call::update(key, move |view| {
        let popped = pop_from(view.sorted_set_mut(0)?, end, count.unwrap_or(1));
        view.notify_if(!popped.is_empty(), 0, end.event());
        let mut pairs = popped.into_iter().map(|(name, score)| pair(name, score));
        // Without a count, a member and its score stand side by side in RESP3 too.
        Ok(match count {
            Some(_) => Reply::Pairs(pairs.collect()),
            None => Reply::Array(pairs.next().map_or(Vec::new(), |(name, score)| vec![name, score])),
        })
    }))
}

pub(super) fn multi_pop(args: Args) -> Result<Call, CommandError> {
    let MultiPop { keys, end, count } = MultiPop::parse(args, [("MIN", End::Lowest), ("MAX", End::Highest)])?;
    Ok(Call::new(keys, move |view| {
        let Some((key, popped)) = pop_first(view, end, count)? else {
            return Ok(Reply::NullArray);
        };
        let member =
            |(name, score): (Bytes, Score)| Reply::array([Reply::Bulk(name), Reply::Double(score.get())]);
        Ok(Reply::array([Reply::Bulk(key), Reply::array(popped.into_iter().map(member))]))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn popping_from_one_key() {
        Store::check(
            r#"
            zpopmin z => []
            zpopmin z 2 => ()
            zadd z 1 a 2 b 3 c 4 d 5 e => :5
            zpopmin z => ["a", ,1]
            zpopmax z => ["e", ,5]
            zpopmin z 0 => ()
            zpopmax z 2 => ("d": ,4, "c": ,3)
            zpopmin z 9 => ("b": ,2)
            zcard z => :0
            zpopmin z -1 => -ERR value is out of range, must be positive
            zpopmin z a => -ERR value is out of range, must be positive
            zpopmin z 1 2 => -ERR syntax error
            "#,
        );
    }

    #[test]
    fn zmpop_pops_from_the_first_nonempty_set() {
        Store::check(
            r#"
            zmpop 2 x y min => nil-array
            zadd y 1 a 2 b 3 c => :3
            zadd z 1 a => :1
            zmpop 3 x y z max => ["y", [["c", ,3]]]
            zmpop 3 x y z min count 5 => ["y", [["a", ,1], ["b", ,2]]]
            zmpop 3 x y z min count 5 => ["z", [["a", ,1]]]
            zmpop 0 z min => -ERR numkeys should be greater than 0
            zmpop a z min => -ERR numkeys should be greater than 0
            zmpop 2 z min => -ERR syntax error
            zmpop 1 z mid => -ERR syntax error
            zmpop 1 z min count 0 => -ERR count should be greater than 0
            zmpop 1 z min count => -ERR syntax error
            zmpop 1 z min count 1 count 1 => -ERR syntax error
            "#,
        );
    }
}
