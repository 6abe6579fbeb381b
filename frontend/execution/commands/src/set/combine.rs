//! SINTER, SUNION and SDIFF, and the same with STORE and with CARD.

use std::ops::Range;

use bytes::Bytes;
use hashbrown::HashSet;
use tercet_common::Value;
use tercet_common::value::Set;

use super::ROW;
use crate::sieve::{self, Source};
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, KeyUse, Keys, Reply, Syntax, Tips,
    View,
};

pub(super) static SINTER: Command = Command {
    name: "sinter",
    arity: -2,
    syntax: Syntax("key [key ...]"),
    flags: &[Flag::ReadOnly],
    keys: Keys(&[KeySpec::range(1, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the intersect of multiple sets.",
    since: "1.0.0",
    complexity: "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of \
                 sets.",
    run: Some(|args| reply(args, Operation::Intersection)),
    ..ROW
};

pub(super) static SINTERCARD: Command = Command {
    name: "sintercard",
    arity: -3,
    syntax: Syntax("numkeys key [key ...] [LIMIT limit]"),
    flags: &[Flag::ReadOnly, Flag::MovableKeys],
    keys: Keys(&[KeySpec::counted(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the number of members of the intersect of multiple sets.",
    since: "7.0.0",
    run: Some(|args| count(args, Operation::Intersection)),
    ..SINTER
};

pub(super) static SINTERSTORE: Command = Command {
    name: "sinterstore",
    arity: -3,
    syntax: Syntax("destination key [key ...]"),
    flags: &[Flag::Write, Flag::DenyOom],
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE), KeySpec::range(2, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Stores the intersect of multiple sets in a key.",
    run: Some(|args| store(args, Operation::Intersection, "sinterstore")),
    ..SINTER
};

pub(super) static SUNION: Command = Command {
    name: "sunion",
    syntax: Syntax("key [key ...]"),
    keys: Keys(&[KeySpec::range(1, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the union of multiple sets.",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    run: Some(|args| reply(args, Operation::Union)),
    ..SINTER
};

pub(super) static SUNIONSTORE: Command = Command {
    name: "sunionstore",
    syntax: Syntax("destination key [key ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::REPLACE), KeySpec::range(2, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Stores the union of multiple sets in a key.",
    complexity: SUNION.complexity,
    run: Some(|args| store(args, Operation::Union, "sunionstore")),
    ..SINTERSTORE
};

pub(super) static SDIFF: Command = Command {
    name: "sdiff",
    syntax: Syntax("key [key ...]"),
    keys: Keys(&[KeySpec::range(1, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the difference of multiple sets.",
    run: Some(|args| reply(args, Operation::Difference)),
    ..SUNION
};

pub(super) static SDIFFSTORE: Command = Command {
    name: "sdiffstore",
    syntax: Syntax("destination key [key ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::REPLACE), KeySpec::range(2, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Stores the difference of multiple sets in a key.",
    run: Some(|args| store(args, Operation::Difference, "sdiffstore")),
    ..SUNIONSTORE
};

pub(super) static SUNIONCARD: Command = Command {
    name: "sunioncard",
    syntax: Syntax("numkeys key [key ...] [APPROX] [LIMIT limit]"),
    keys: Keys(&[KeySpec::counted(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the number of members of the union of multiple sets.",
    since: "8.10.0",
    complexity: SUNION.complexity,
    notes: "The count is exact with APPROX too.",
    run: Some(|args| count(args, Operation::Union)),
    ..SINTERCARD
};

pub(super) static SDIFFCARD: Command = Command {
    name: "sdiffcard",
    syntax: Syntax("numkeys key [key ...] [LIMIT limit]"),
    keys: Keys(&[KeySpec::counted(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the number of members of the difference of multiple sets.",
    since: "8.10.0",
    complexity: SUNION.complexity,
    run: Some(|args| count(args, Operation::Difference)),
    ..SINTERCARD
};

/// The most members of all its sources for which a union tries to reply without building a set.
const SMALL_UNION_MAX: usize = 4096;

#[derive(Clone, Copy)]
enum Operation {
    Intersection,
    Union,
    Difference,
}

fn reply(mut args: Args, operation: Operation) -> Result<Call, CommandError> {
    let keys = args.rest_as_keys()?.into_iter().map(KeyUse::read);
    Ok(Call::new(keys, move |view| {
        let members = combined(sources(view, view.places())?, operation);
        let members = match operation {
            Operation::Intersection | Operation::Difference => Set::order_subset(members),
            Operation::Union if members.len() <= SMALL_UNION_MAX => Set::order_distinct(distinct(members)),
            Operation::Union => Set::from_iter(members).iter().collect(),
        };
        Ok(Reply::Set(members.into_iter().map(Reply::Bulk).collect()))
    }))
}

fn store(mut args: Args, operation: Operation, event: &'static str) -> Result<Call, CommandError> {
    let destination = KeyUse::overwrite(args.next_key()?);
    let read = args.rest_as_keys()?.into_iter().map(KeyUse::read);
    Ok(Call::new([destination].into_iter().chain(read), move |view| {
        let sources = sources(view, 1..view.places().end)?;
        let mut combined = Set::from_iter(combined(sources.clone(), operation));
        inherit_expiries(&mut combined, &sources, operation);
        Ok(view.store_result(0, combined.len(), Value::Set(combined), Event::set(event)))
    }))
}

/// Gives the members of a result the expiries that they have in its sources. As in Redis, a union takes the latest and
/// an intersection the earliest, and a source in which a member has none does not count.
fn inherit_expiries(result: &mut Set, sources: &[Source<'_>], operation: Operation) {
    let timed = Vec::from_iter(sources.iter().filter_map(|source| match source {
        Source::Plain(set) if set.stored().has_expiries() => Some(*set),
        _ => None,
    }));
    if timed.is_empty() {
        return;
    }
    for member in result.clone().iter() {
        let times = timed.iter().filter_map(|set| set.expiry(&member).flatten());
        let expires_at = if matches!(operation, Operation::Union) { times.max() } else { times.min() };
        result.insert_until(member, expires_at);
    }
}

/// Returns the sets at the view's keys `places`.
fn sources<'a>(view: &'a View<'_>, places: Range<usize>) -> Result<Vec<Source<'a>>, CommandError> {
    places.map(|at| Ok(view.set_of(at)?.map_or(Source::Missing, Source::Plain))).collect()
}

/// Returns the members of the result in the order in which they are added to it. Those of a union may repeat.
fn combined(mut sources: Vec<Source<'_>>, operation: Operation) -> Vec<Bytes> {
    match operation {
        Operation::Intersection => {
            sources.sort_by_key(Source::len);
            sieve::intersection(&sources, usize::MAX, |(), _, _| ()).map(|(name, ())| name).collect()
        }
        Operation::Union => sources.iter().flat_map(Source::iter).map(|(name, _)| name).collect(),
        Operation::Difference => {
            let mut members: Vec<_> = sieve::difference(&sources).map(|(name, _)| name).collect();
            // The rest of a large first set has the order that this set would have without the other members.
            if sieve::is_first_above_average(&sources) {
                Set::sort_if_integers(&mut members);
            }
            members
        }
    }
}

/// Keeps the first occurrence of each member.
fn distinct(members: Vec<Bytes>) -> Vec<Bytes> {
    let mut seen = HashSet::with_capacity(members.len());
    let is_first: Vec<_> = members.iter().map(|member| seen.insert(&member[..])).collect();
    drop(seen);
    members.into_iter().zip(is_first).filter_map(|(member, is_first)| is_first.then_some(member)).collect()
}

fn count(mut args: Args, operation: Operation) -> Result<Call, CommandError> {
    let count = args.next_count(1, "ERR numkeys should be greater than 0")?;
    if count > args.len() {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let keys = (0..count).map(|_| args.next_key().map(KeyUse::read)).collect::<Result<Vec<_>, _>>()?;
    let mut limit = usize::MAX;
    while !args.is_empty() {
        if matches!(operation, Operation::Union) && args.take_keyword("APPROX") {
            continue;
        }
        if args.len() < 2 || !args.take_keyword("LIMIT") {
            return Err(CommandError::SYNTAX);
        }
        limit = args.next_limit()?;
    }
    Ok(Call::new(keys, move |view| {
        let mut sources = sources(view, view.places())?;
        Ok(Reply::length(match operation {
            Operation::Intersection => {
                sources.sort_by_key(Source::len);
                sieve::count_intersection(&sources, limit)
            }
            Operation::Union => count_union(sources, limit),
            Operation::Difference => sieve::difference(&sources).take(limit).count(),
        }))
    }))
}

/// Counts the members that any source has, up to `limit`. It holds none of the largest source's members in memory.
fn count_union(mut sources: Vec<Source<'_>>, limit: usize) -> usize {
    sources.sort_by_key(Source::len);
    let Some(largest) = sources.pop() else { return 0 };
    let mut others = HashSet::new();
    for (name, _) in sources.iter().flat_map(Source::iter) {
        if largest.len() + others.len() >= limit {
            break;
        }
        if largest.score(&name).is_none() {
            others.insert(name);
        }
    }
    limit.min(largest.len() + others.len())
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    const SETS: &str = "sadd a 1 2 3 4 => :4\nsadd b 3 x 4 5 => :4\nsadd c 4 3 => :2\nhset h f v => :1";

    #[test]
    fn union_intersection_and_difference_are_computed() {
        let mut store = Store::default();
        store.script(SETS);
        store.script(
            r#"
            sinter a b c => ["3", "4"]
            sinter a => ["1", "2", "3", "4"]
            sinter a missing => []
            sunion a b => ["1", "2", "3", "4", "x", "5"]
            sunion missing => []
            sdiff a c => ["1", "2"]
            sdiff c a => []
            sdiff b c missing a => ["x", "5"]
            sdiff b b => []
            sdiff missing a => []
            sinter missing h => -WRONGTYPE Operation against a key holding the wrong kind of value
            sunion missing h => -WRONGTYPE Operation against a key holding the wrong kind of value
            sdiff missing h => -WRONGTYPE Operation against a key holding the wrong kind of value
            "#,
        );
    }

    #[test]
    fn combined_sets_are_stored() {
        let mut store = Store::default();
        store.script(SETS);
        store.script(
            r#"
            sinterstore d a b => :2
            smembers d => ["3", "4"]
            sunionstore d d c a => :4
            sdiffstore a a c => :2
            smembers a => ["1", "2"]
            sdiffstore h a missing => :2
            smembers h => ["1", "2"]
            sinterstore d a c => :0
            smembers d => []
            "#,
        );
        assert_eq!(store.entries.len(), 4);
    }

    #[test]
    fn sintercard_counts_the_intersection() {
        let mut store = Store::default();
        store.script(SETS);
        store.script(
            r#"
            sintercard 2 a b => :2
            sintercard 2 a b limit 1 => :1
            sintercard 2 a b limit 0 => :2
            sintercard 2 a missing => :0
            sintercard 2 missing h => -WRONGTYPE Operation against a key holding the wrong kind of value
            sintercard 0 a => -ERR numkeys should be greater than 0
            sintercard x a => -ERR numkeys should be greater than 0
            sintercard 2 a => -ERR Number of keys can't be greater than number of args
            sintercard 1 a limit => -ERR syntax error
            sintercard 1 a b 1 => -ERR syntax error
            sintercard 1 a limit -1 => -ERR LIMIT can't be negative
            sintercard 1 a limit x => -ERR LIMIT can't be negative
            "#,
        );
    }

    #[test]
    fn unions_and_differences_are_counted_up_to_a_limit() {
        Store::check(&format!(
            "{SETS}
            sunioncard 4 a b c none => :6
            sunioncard 3 a b b approx => :6
            sunioncard 2 a b limit 5 approx => :5
            sunioncard 2 a b limit 2 => :2
            sunioncard 2 c a limit 0 => :4
            sunioncard 1 none => :0
            sdiffcard 3 a none b => :2
            sdiffcard 2 a c limit 1 => :1
            sdiffcard 1 a limit 0 => :4
            sdiffcard 2 a a => :0
            sdiffcard 2 none a => :0
            sdiffcard 1 a approx => -ERR syntax error
            sintercard 1 a approx => -ERR syntax error
            sunioncard 1 a limit => -ERR syntax error
            sunioncard 1 a limit -1 => -ERR LIMIT can't be negative
            sunioncard 0 a => -ERR numkeys should be greater than 0
            sdiffcard 2 a => -ERR Number of keys can't be greater than number of args
            sunioncard 2 a h limit 1 => -WRONGTYPE Operation against a key holding the wrong kind of value
            sdiffcard 2 none h => -WRONGTYPE Operation against a key holding the wrong kind of value"
        ));
    }
}
