//! The command COPY.

use super::ROW;
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, KeyUse, Keys, Part, Property, Reply,
    Syntax, Tips,
};

pub(super) static COPY: Command = Command {
    name: "copy",
    arity: -3,
    syntax: Syntax("source destination [DB db] [REPLACE]"),
    flags: &[Flag::Write, Flag::DenyOom],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ), KeySpec::at(2, KeyFlags::REPLACE)]),
    tips: Tips::None,
    properties: &[Property::CopiesToDatabase],
    summary: "Copies the value of a key to a new key.",
    since: "6.2.0",
    complexity: "O(N) where N is the length of the value.",
    run: Some(parse),
    ..ROW
};

pub(super) const SAME_KEY: CommandError =
    CommandError::fixed("ERR source and destination objects are the same");

fn parse(mut args: Args) -> Result<Call, CommandError> {
    let (source, mut destination) = (args.next_key()?, args.next_key()?);
    let mut replaces = false;
    while !args.is_empty() {
        if args.take_keyword("REPLACE") {
            replaces = true;
        } else if args.len() >= 2 && args.take_keyword("DB") {
            destination = destination.within(args.next_database("Copying to another database")?);
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if source == destination {
        return Err(SAME_KEY);
    }
    let destination = KeyUse { part: Part::Outline, ..KeyUse::update(destination) };
    Ok(Call::new([KeyUse::read(source), destination], move |view| {
        let Some(copied) = view.entry(0).cloned().filter(|_| replaces || !view.exists(1)) else {
            return Ok(Reply::Integer(0));
        };
        view.replace(1, copied);
        view.notify_only(1, Event::NEW);
        view.notify_only(1, Event::generic("copy_to"));
        Ok(Reply::Integer(1))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn copy_keeps_the_source() {
        Store::check(
            r#"
            copy a b => :0
            set a v pxat 4000000000000 => +OK
            copy a b => :1
            mget a b => ["v", "v"]
            pexpiretime b => :4000000000000
            set a w => +OK
            copy a b => :0
            get b => "v"
            copy a b replace => :1
            get b => "w"
            pexpiretime b => :-1
            copy a c DB 9 REPLACE => :1
            copy missing c REPLACE => :0
            get c => "w"
            sadd s 1 2 => :2
            copy s c replace => :1
            smembers c => ["1", "2"]
            copy a a db 3 => :1
            copy a a db 3 => :0
            copy a a => -ERR source and destination objects are the same
            copy a b db => -ERR syntax error
            copy a b db x => -ERR value is not an integer or out of range
            copy a b db 99 => -ERR DB index is out of range
            copy a b nonsense => -ERR syntax error
            "#,
        );
    }
}
