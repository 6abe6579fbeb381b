//! The commands SADD, SREM and SMOVE.

use super::ROW;

use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, KeyUse, Keys, Reply, Syntax, Tips,
};

pub(super) static SADD: Command = Command {
    name: "sadd",
    arity: -3,
    syntax: Syntax("key member [member ...]"),
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::GROW)]),
    tips: Tips::None,
    summary: "Adds one or more members to a set. Creates the key if it doesn't exist.",
    since: "1.0.0",
    complexity: "O(1) for each element added, so O(N) to add N elements when the command is called with \
                 multiple arguments.",
    run: Some(sadd),
    ..ROW
};

pub(super) static SREM: Command = Command {
    name: "srem",
    syntax: Syntax("key member [member ...]"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::SHRINK)]),
    tips: Tips::None,
    summary: "Removes one or more members from a set. Deletes the set if the last member was removed.",
    complexity: "O(N) where N is the number of members to be removed.",
    run: Some(srem),
    ..SADD
};

pub(super) static SMOVE: Command = Command {
    name: "smove",
    arity: 4,
    syntax: Syntax("source destination member"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE), KeySpec::at(2, KeyFlags::GROW)]),
    tips: Tips::None,
    summary: "Moves a member from one set to another.",
    complexity: "O(1)",
    run: Some(smove),
    ..SADD
};

fn sadd(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let members = args.rest();
    Ok(Call::update(key, move |view| {
        let set = view.set_of_mut(0)?;
        set.prefetch(&members);
        let added = members.iter().filter(|member| set.insert((*member).clone())).count();
        view.notify_if(added > 0, 0, Event::set("sadd"));
        Ok(Reply::length(added))
    }))
}

fn srem(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let members = args.rest();
    Ok(Call::update(key, move |view| {
        let set = view.set_of_mut(0)?;
        set.prefetch(&members);
        let removed = members.iter().filter(|member| set.remove(member)).count();
        view.notify_if(removed > 0, 0, Event::set("srem"));
        Ok(Reply::length(removed))
    }))
}

fn smove(mut args: Args) -> Result<Call, CommandError> {
    let (source, destination) = (args.next_key()?, args.next_key()?);
    let member = args.next_bytes()?;
    if source == destination {
        return Ok(Call::read(source, move |view| {
            Ok(Reply::boolean_integer(view.set_of(0)?.is_some_and(|set| set.contains(&member))))
        }));
    }
    Ok(Call::new([KeyUse::update(source), KeyUse::update(destination)], move |view| {
        // As in Redis, the destination's type is not checked if the source is missing.
        if view.set_of(0)?.is_none() {
            return Ok(Reply::Integer(0));
        }
        view.set_of(1)?;
        let Some(expires_at) = view.set_of(0)?.and_then(|set| set.expiry(&member)) else {
            return Ok(Reply::Integer(0));
        };
        view.set_of_mut(0)?.remove(&member);
        view.notify(0, Event::set("srem"));
        // The member brings its expiry along, even if the destination has it with another.
        let destination = view.set_of_mut(1)?;
        let had_expiry = destination.has_expiries() && destination.expiry(&member).flatten().is_some();
        let is_added = destination.insert_until(member.clone(), expires_at);
        view.notify_if(is_added, 1, Event::set("sadd"));
        let event = Event::set(if expires_at.is_some() { "sexpire" } else { "spersist" });
        view.notify_if(had_expiry || expires_at.is_some(), 1, event);
        Ok(Reply::Integer(1))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn adding_and_removing() {
        Store::check(
            r#"
            sadd s b a b => :2
            sadd s b c => :1
            smembers s => ["b", "a", "c"]
            srem s a x a => :1
            srem missing a => :0
            srem s b c => :2
            scard s => :0
            sadd s => -ERR wrong number of arguments for 'sadd' command
            hset h f v => :1
            sadd h a => -WRONGTYPE Operation against a key holding the wrong kind of value
            srem h a => -WRONGTYPE Operation against a key holding the wrong kind of value
            "#,
        );
    }

    #[test]
    fn smove_moves_a_member() {
        Store::check(
            r#"
            sadd a 1 2 => :2
            smove a b 1 => :1
            smove a b 1 => :0
            smembers b => ["1"]
            smove a a 2 => :1
            smove a a 1 => :0
            smove a b 2 => :1
            smembers a => []
            smembers b => ["1", "2"]
            hset h f v => :1
            smove missing h 1 => :0
            smove b h 9 => -WRONGTYPE Operation against a key holding the wrong kind of value
            smove b h 1 => -WRONGTYPE Operation against a key holding the wrong kind of value
            smove h b 1 => -WRONGTYPE Operation against a key holding the wrong kind of value
            scard b => :2
            "#,
        );
    }
}
