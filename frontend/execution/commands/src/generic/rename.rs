//! The commands RENAME, RENAMENX and MOVE.

use super::ROW;
use super::copy::SAME_KEY;
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, KeyUse, Keys, Lookup, Part, Property,
    Reply, Syntax, Tips,
};

pub(super) static RENAME: Command = Command {
    name: "rename",
    arity: 3,
    syntax: Syntax("key newkey"),
    flags: &[Flag::Write],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE), KeySpec::at(2, KeyFlags::REPLACE)]),
    tips: Tips::None,
    summary: "Renames a key and overwrites the destination.",
    since: "1.0.0",
    complexity: "O(N) where N is the length of the value, which moves to other workers.",
    run: Some(|args| parse(args, true)),
    ..ROW
};

pub(super) static RENAMENX: Command = Command {
    name: "renamenx",
    syntax: Syntax("key newkey"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE), KeySpec::at(2, KeyFlags::CREATE)]),
    tips: Tips::None,
    summary: "Renames a key only when the target key name doesn't exist.",
    run: Some(|args| parse(args, false)),
    ..RENAME
};

pub(super) static MOVE: Command = Command {
    name: "move",
    syntax: Syntax("key db"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_CHANGE)]),
    tips: Tips::None,
    properties: &[Property::MovesToDatabase],
    summary: "Moves a key to another database.",
    run: Some(move_key),
    ..RENAME
};

fn move_key(mut args: Args) -> Result<Call, CommandError> {
    args.check_one_shard("MOVE")?;
    let source = args.next_key()?;
    let destination = source.clone().within(args.next_database("MOVE")?);
    if source == destination {
        return Err(SAME_KEY);
    }
    let destination = KeyUse { part: Part::Outline, ..KeyUse::update(destination) };
    Ok(Call::new([KeyUse::update(source), destination], |view| {
        let Some(moved) = view.entry(0).cloned().filter(|_| !view.exists(1)) else {
            return Ok(Reply::Integer(0));
        };
        view.replace(1, moved);
        view.delete(0);
        view.notify_only(1, Event::NEW);
        view.notify_only(0, Event::generic("move_from"));
        view.notify_only(1, Event::generic("move_to"));
        Ok(Reply::Integer(1))
    }))
}

fn parse(mut args: Args, overwrites: bool) -> Result<Call, CommandError> {
    let (source, destination) = (args.next_key()?, args.next_key()?);
    let reply = move |moved| if overwrites { Reply::OK } else { Reply::boolean_integer(moved) };
    let no_such_key = CommandError::text("ERR no such key");
    if source == destination {
        let look = move |view: &mut crate::View<'_>| {
            if view.exists(0) { Ok(reply(false)) } else { Err(no_such_key.clone()) }
        };
        return Ok(Call::read(source, look).with_lookup(Lookup::Silent).seeing(Part::Outline));
    }
    let destination = KeyUse { part: Part::Outline, ..KeyUse::update(destination) };
    Ok(Call::new([KeyUse::update(source), destination], move |view| {
        let moved = view.entry(0).cloned().ok_or_else(|| no_such_key.clone())?;
        if !overwrites && view.exists(1) {
            return Ok(reply(false));
        }
        view.replace(1, moved);
        view.delete(0);
        view.notify_only(1, Event::NEW);
        view.notify_only(0, Event::generic("rename_from"));
        view.notify_only(1, Event::generic("rename_to"));
        Ok(reply(true))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn rename_moves_value_and_expiry() {
        Store::check(
            r#"
            rename a b => -ERR no such key
            rename a a => -ERR no such key
            set a v pxat 4000000000000 => +OK
            set b old => +OK
            rename a b => +OK
            exists a => :0
            get b => "v"
            pexpiretime b => :4000000000000
            rename b b => +OK
            get b => "v"
            rpush l 1 2 => :2
            rename l b => +OK
            lrange b 0 -1 => ["1", "2"]
            pexpiretime b => :-1
            rename b => -ERR wrong number of arguments for 'rename' command
            "#,
        );
    }

    #[test]
    fn a_key_moves_to_another_database() {
        Store::check(
            r#"
            move a 1 => :0
            set a v px 100 => +OK
            move a 1 => :1
            exists a => :0
            set a w => +OK
            move a 1 => :0
            move a 9 => -ERR source and destination objects are the same
            move a 16 => -ERR DB index is out of range
            "#,
        );
    }

    #[test]
    fn renamenx_spares_the_destination() {
        Store::check(
            r#"
            renamenx a b => -ERR no such key
            mset a 1 b 2 => +OK
            renamenx a b => :0
            mget a b => ["1", "2"]
            renamenx a a => :0
            del b => :1
            renamenx a b => :1
            mget a b => [nil, "1"]
            "#,
        );
    }
}
