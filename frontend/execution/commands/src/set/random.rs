//! The commands SPOP and SRANDMEMBER.

use bytes::Bytes;
use tercet_common::value::LiveSet;

use super::ROW;
use crate::draw::{draw, next_count, places};
use crate::pop::next_pop_count;
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips, View,
};

pub(super) static SPOP: Command = Command {
    name: "spop",
    arity: -2,
    syntax: Syntax("key [count]"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE)]),
    tips: Tips::None,
    summary: "Returns one or more random members from a set after removing them. Deletes the set if the last \
              member was popped.",
    since: "1.0.0",
    complexity: "Without the count argument O(1), otherwise O(N) where N is the value of the passed count.",
    run: Some(spop),
    ..ROW
};

pub(super) static SRANDMEMBER: Command = Command {
    name: "srandmember",
    syntax: Syntax("key [count]"),
    flags: &[Flag::ReadOnly],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Get one or multiple random members from a set",
    complexity: "Without the count argument O(1), otherwise O(N) where N is the absolute value of the passed \
                 count.",
    notes: "A negative count whose reply would take more memory than the largest value is refused.",
    run: Some(srandmember),
    ..SPOP
};

fn spop(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    if args.is_empty() {
        return Ok(Call::update(key, |view| {
            let member = one(view)?;
            if let Some(member) = &member {
                view.set_of_mut(0)?.remove(member);
                view.notify(0, Event::set("spop"));
            }
            Ok(Reply::bulk_or_null(member))
        }));
    }
    let count = next_pop_count(&mut args);
    args.finish()?;
    let count = count?;
    Ok(Call::update(key, move |view| {
        let members = pop(view, count)?;
        view.notify_if(!members.is_empty(), 0, Event::set("spop"));
        Ok(Reply::Set(members.into_iter().map(Reply::Bulk).collect()))
    }))
}

fn pop(view: &mut View<'_>, count: usize) -> Result<Vec<Bytes>, CommandError> {
    let Some(set) = view.set_of(0)? else { return Ok(Vec::new()) };
    if count >= set.len() {
        let all = set.iter().collect();
        view.delete(0);
        return Ok(all);
    }
    let len = set.len();
    let places = places(view.random, count, len);
    let set = view.set_of_mut(0)?;
    let members: Vec<Bytes> = places.into_iter().filter_map(|place| set.at(place)).collect();
    for member in &members {
        set.remove(member);
    }
    Ok(members)
}

fn srandmember(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    if args.is_empty() {
        return Ok(Call::read(key, |view| one(view).map(Reply::bulk_or_null)));
    }
    let count = next_count(&mut args);
    args.finish()?;
    let count = count?;
    Ok(Call::read(key, move |view| {
        let Some(set) = view.set_of(0)?.map(LiveSet::to_set) else { return Ok(Reply::Array(Vec::new())) };
        if usize::try_from(count).is_ok_and(|count| count >= set.len()) {
            return Ok(Reply::array(set.iter().map(Reply::Bulk)));
        }
        let member = |place| set.at(place).map(|member| (member.clone(), member.len()));
        Ok(Reply::array(draw(view, count, set.len(), member)?.into_iter().map(Reply::Bulk)))
    }))
}

fn one(view: &mut View<'_>) -> Result<Option<Bytes>, CommandError> {
    let Some(set) = view.set_of(0)?.map(LiveSet::to_set) else { return Ok(None) };
    Ok(set.at(view.random.below(set.len())))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{Store, show, words};

    /// Returns the set members in a command's reply as strings.
    fn members(reply: &Reply) -> Vec<String> {
        match reply {
            Reply::Array(members) | Reply::Set(members) => members.iter().map(show).collect(),
            Reply::Bulk(_) => vec![show(reply)],
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn popping_takes_each_member_once() {
        let mut store = Store::default();
        store.run(&words("sadd s a b c d e f g h"));
        let mut seen = Vec::new();
        for command in ["spop s", "spop s 3", "spop s 0", "spop s", "spop s 9"] {
            seen.extend(members(&store.run(&words(command))));
        }
        assert_eq!(seen.len(), 8);
        assert_eq!(seen.iter().collect::<BTreeSet<_>>().len(), 8);
        assert!(store.entries.is_empty());
    }

    #[test]
    fn drawing_leaves_the_set_alone() {
        let mut store = Store::default();
        store.run(&words("sadd s a b c d"));
        for (command, len) in [("srandmember s", 1), ("srandmember s 3", 3), ("srandmember s -9", 9)] {
            let drawn = members(&store.run(&words(command)));
            assert_eq!(drawn.len(), len, "{command}");
            let different = drawn.iter().collect::<BTreeSet<_>>().len();
            assert!(different == len || different <= 4 && len == 9, "{command} {drawn:?}");
        }
        store.script("srandmember s 4 => [\"a\", \"b\", \"c\", \"d\"]\nsrandmember s 0 => []\nscard s => :4");
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            spop s => nil
            spop s 1 => []
            spop s -1 => -ERR value is out of range, must be positive
            spop s x => -ERR value is out of range, must be positive
            spop s 1 2 => -ERR syntax error
            srandmember s => nil
            srandmember s 1 => []
            srandmember s x => -ERR value is not an integer or out of range
            srandmember s 1 2 => -ERR syntax error
            srandmember s -9223372036854775808 => -ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807
            sadd s 1 => :1
            srandmember s -9223372036854775807 => -ERR value is out of range
            "#,
        );
    }
}
