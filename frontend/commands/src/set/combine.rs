//! SINTER, SUNION and SDIFF, the same with STORE, and SINTERCARD.

use std::ops::Range;

use bytes::Bytes;
use tercet_common::Value;
use tercet_common::value::Set;

use crate::{
    Args, Call, Category, Command, CommandError, Entry, Event, Flag, KeyFlags, KeySpec, KeyUse, Keys, Reply,
    Syntax, Tips, View,
};

pub(super) static SINTER: Command = Command {
    name: "sinter",
    arity: -2,
    syntax: Syntax("key [key ...]"),
    flags: &[Flag::ReadOnly],
    keys: Keys(&[KeySpec::range(1, -1, KeyFlags::READ)]),
    tips: Tips::None,
    categories: &[Category::Set],
    properties: &[],
    group: "set",
    summary: "Returns the intersect of multiple sets.",
    since: "1.0.0",
    complexity: "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of \
                 sets.",
    notes: "",
    subcommands: &[],
    run: Some(|args| reply(args, intersection)),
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
    run: Some(sintercard),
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
    run: Some(|args| store(args, intersection, "sinterstore")),
    ..SINTER
};

pub(super) static SUNION: Command = Command {
    name: "sunion",
    syntax: Syntax("key [key ...]"),
    keys: Keys(&[KeySpec::range(1, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the union of multiple sets.",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    run: Some(|args| reply(args, union)),
    ..SINTER
};

pub(super) static SUNIONSTORE: Command = Command {
    name: "sunionstore",
    syntax: Syntax("destination key [key ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::REPLACE), KeySpec::range(2, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Stores the union of multiple sets in a key.",
    complexity: SUNION.complexity,
    run: Some(|args| store(args, union, "sunionstore")),
    ..SINTERSTORE
};

pub(super) static SDIFF: Command = Command {
    name: "sdiff",
    syntax: Syntax("key [key ...]"),
    keys: Keys(&[KeySpec::range(1, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the difference of multiple sets.",
    run: Some(|args| reply(args, difference)),
    ..SUNION
};

pub(super) static SDIFFSTORE: Command = Command {
    name: "sdiffstore",
    syntax: Syntax("destination key [key ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::REPLACE), KeySpec::range(2, -1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Stores the difference of multiple sets in a key.",
    run: Some(|args| store(args, difference, "sdiffstore")),
    ..SUNIONSTORE
};

/// A set operation, which combines several sets into one.
type Combine = fn(&[&Set]) -> Set;

fn reply(mut args: Args, combine: Combine) -> Result<Call, CommandError> {
    let keys = args.rest_as_keys()?.into_iter().map(KeyUse::read);
    Ok(Call::new(keys, move |view| {
        let combined = combined(view, view.places(), combine)?;
        Ok(Reply::Set(combined.iter().map(Reply::Bulk).collect()))
    }))
}

fn store(mut args: Args, combine: Combine, event: &'static str) -> Result<Call, CommandError> {
    let destination = KeyUse::overwrite(args.next_key()?);
    let sources = args.rest_as_keys()?.into_iter().map(KeyUse::read);
    Ok(Call::new([destination].into_iter().chain(sources), move |view| {
        let combined = combined(view, 1..view.places().end, combine)?;
        let len = combined.len();
        if len == 0 {
            view.delete(0);
        } else {
            view.set(0, Entry { value: Value::Set(combined), expires_at: None });
        }
        view.notify_stored(0, Event::set(event));
        Ok(Reply::length(len))
    }))
}

/// Applies `combine` to the sets at the view's keys `places`. A missing key counts as an empty set.
fn combined(view: &View<'_>, places: Range<usize>, combine: Combine) -> Result<Set, CommandError> {
    let empty = Set::default();
    let sets: Vec<&Set> =
        places.map(|at| Ok(view.set_of(at)?.unwrap_or(&empty))).collect::<Result<_, CommandError>>()?;
    Ok(combine(&sets))
}

/// Returns the members that all sets have, in the order of the smallest.
fn common(sets: &[&Set]) -> impl Iterator<Item = Bytes> {
    let mut sets = sets.to_vec();
    sets.sort_by_key(|set| set.len());
    let smallest = sets.first().copied();
    let is_in_all = move |member: &Bytes| sets.iter().skip(1).all(|set| set.contains(member));
    smallest.into_iter().flat_map(Set::iter).filter(is_in_all)
}

fn intersection(sets: &[&Set]) -> Set {
    common(sets).collect()
}

fn union(sets: &[&Set]) -> Set {
    sets.iter().flat_map(|set| set.iter()).collect()
}

/// Returns the members that only the first set has.
fn difference(sets: &[&Set]) -> Set {
    let Some((first, others)) = sets.split_first() else { return Set::default() };
    let other_members: usize = others.iter().map(|set| set.len()).sum();
    // Takes the cheaper way: visiting all members of the other sets, or looking each member of the first up
    // in every other set.
    if other_members < first.len().saturating_mul(others.len()) {
        let mut rest = (*first).clone();
        for member in others.iter().flat_map(|set| set.iter()) {
            rest.remove(&member);
        }
        return rest.iter().collect();
    }
    let is_only_here = |member: &Bytes| !others.iter().any(|set| set.contains(member));
    first.iter().filter(is_only_here).collect()
}

fn sintercard(mut args: Args) -> Result<Call, CommandError> {
    let count = args.next_at_least(1, "ERR numkeys should be greater than 0")?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > args.len() {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let keys = (0..count).map(|_| args.next_key().map(KeyUse::read)).collect::<Result<Vec<_>, _>>()?;
    let mut limit = usize::MAX;
    while !args.is_empty() {
        if args.len() < 2 || !args.take_keyword("LIMIT") {
            return Err(CommandError::SYNTAX);
        }
        limit = args.next_limit()?;
    }
    Ok(Call::new(keys, move |view| {
        let empty = Set::default();
        let sets = view.places().map(|at| Ok(view.set_of(at)?.unwrap_or(&empty)));
        let sets = sets.collect::<Result<Vec<_>, CommandError>>()?;
        Ok(Reply::length(common(&sets).take(limit).count()))
    }))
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
}
