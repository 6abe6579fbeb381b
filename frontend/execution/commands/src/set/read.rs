//! The commands SCARD, SISMEMBER, SMISMEMBER and SMEMBERS.

use tercet_common::value::LiveSet;

use super::ROW;
use crate::{Args, Call, Command, CommandError, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips};

pub(super) static SCARD: Command = Command {
    name: "scard",
    arity: 2,
    syntax: Syntax("key"),
    flags: &[Flag::ReadOnly, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::INSPECT)]),
    tips: Tips::None,
    summary: "Returns the number of members in a set.",
    since: "1.0.0",
    complexity: "O(1)",
    run: Some(scard),
    ..ROW
};

pub(super) static SISMEMBER: Command = Command {
    name: "sismember",
    arity: 3,
    syntax: Syntax("key member"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::INSPECT)]),
    tips: Tips::None,
    summary: "Determines whether a member belongs to a set.",
    run: Some(sismember),
    ..SCARD
};

pub(super) static SMISMEMBER: Command = Command {
    name: "smismember",
    arity: -3,
    syntax: Syntax("key member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Determines whether multiple members belong to a set.",
    since: "6.2.0",
    complexity: "O(N) where N is the number of elements being checked for membership",
    run: Some(smismember),
    ..SCARD
};

pub(super) static SMEMBERS: Command = Command {
    name: "smembers",
    syntax: Syntax("key"),
    flags: &[Flag::ReadOnly],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns all members of a set.",
    complexity: "O(N) where N is the set cardinality.",
    run: Some(smembers),
    ..SCARD
};

fn scard(mut args: Args) -> Result<Call, CommandError> {
    Ok(Call::read(args.next_key()?, |view| Ok(Reply::length(view.set_of(0)?.map_or(0, LiveSet::len)))))
}

fn sismember(mut args: Args) -> Result<Call, CommandError> {
    let (key, member) = (args.next_key()?, args.next_bytes()?);
    Ok(Call::read(key, move |view| {
        Ok(Reply::boolean_integer(view.set_of(0)?.is_some_and(|set| set.contains(&member))))
    }))
}

fn smismember(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let members = args.rest();
    Ok(Call::read(key, move |view| {
        let set = view.set_of(0)?.inspect(|set| set.stored().prefetch(&members));
        let is_member = |member: &[u8]| set.is_some_and(|set| set.contains(member));
        Ok(Reply::array(members.iter().map(|member| Reply::boolean_integer(is_member(member)))))
    }))
}

fn smembers(mut args: Args) -> Result<Call, CommandError> {
    Ok(Call::read(args.next_key()?, |view| {
        let members = view.set_of(0)?.into_iter().flat_map(LiveSet::iter);
        Ok(Reply::Set(members.map(Reply::Bulk).collect()))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn members_are_counted_tested_and_listed() {
        Store::check(
            r#"
            sadd s 10 -2 3 => :3
            smembers s => ["-2", "3", "10"]
            sadd s x 1 => :2
            smembers s => ["-2", "3", "10", "x", "1"]
            scard s => :5
            sismember s x => :1
            sismember s y => :0
            smismember s x y 3 => [:1, :0, :1]
            scard missing => :0
            sismember missing x => :0
            smismember missing x y => [:0, :0]
            smembers missing => []
            "#,
        );
        for command in ["scard h", "sismember h a", "smismember h a b", "smembers h"] {
            Store::check(&format!(
                "hset h f v => :1
                {command} => -WRONGTYPE Operation against a key holding the wrong kind of value"
            ));
        }
    }
}
