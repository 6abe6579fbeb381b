//! The commands INCR, DECR, INCRBY and DECRBY.

use std::fmt::NumBuffer;

use bytes::Bytes;
use tercet_common::{Key, Value};

use super::ROW;
use crate::{
    Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips, parse_i64,
};

pub(super) static INCR: Command = Command {
    name: "incr",
    arity: 2,
    syntax: Syntax("key"),
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_CHANGE)]),
    tips: Tips::None,
    summary: "Increments the integer value of a key by one. Uses 0 as initial value if the key doesn't exist.",
    since: "1.0.0",
    complexity: "O(1)",
    run: Some(|mut args| Ok(add(args.next_key()?, 1))),
    ..ROW
};

pub(super) static DECR: Command = Command {
    name: "decr",
    syntax: Syntax("key"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_CHANGE)]),
    tips: Tips::None,
    summary: "Decrements the integer value of a key by one. Uses 0 as initial value if the key doesn't exist.",
    run: Some(|mut args| Ok(add(args.next_key()?, -1))),
    ..INCR
};

pub(super) static INCRBY: Command = Command {
    name: "incrby",
    arity: 3,
    syntax: Syntax("key increment"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_CHANGE)]),
    tips: Tips::None,
    summary: "Increments the integer value of a key by a number. Uses 0 as initial value if the key doesn't exist.",
    run: Some(|mut args| Ok(add(args.next_key()?, args.next_i64()?))),
    ..INCR
};

pub(super) static DECRBY: Command = Command {
    name: "decrby",
    arity: 3,
    syntax: Syntax("key decrement"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_CHANGE)]),
    tips: Tips::None,
    summary: "Decrements a number from the integer value of a key. Uses 0 as initial value if the key doesn't exist.",
    run: Some(|mut args| {
        let (key, decrement) = (args.next_key()?, args.next_i64()?);
        let increment = decrement.checked_neg().ok_or(CommandError::text("ERR decrement would overflow"))?;
        Ok(add(key, increment))
    }),
    ..INCR
};

fn add(key: Key, increment: i64) -> Call {
    Call::update(key, move |view| {
        let old = match view.string(0)? {
            None => 0,
            Some(text) => parse_i64(&text).ok_or(CommandError::NOT_AN_INTEGER)?,
        };
        let new = old
            .checked_add(increment)
            .ok_or(CommandError::text("ERR increment or decrement would overflow"))?;
        let text = Bytes::copy_from_slice(new.format_into(&mut NumBuffer::new()).as_bytes());
        view.set_value(0, Value::String(text));
        view.notify(0, Event::string("incrby"));
        Ok(Reply::Integer(new))
    })
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn integers_are_incremented_and_decremented() {
        Store::check(
            r#"
            incr k => :1
            incrby k 41 => :42
            decr k => :41
            decrby k 42 => :-1
            decrby k -2 => :1
            get k => "1"
            pexpire k 100 => :1
            incr k => :2
            pexpiretime k => :1700000000100
            @advance 101
            decr k => :-1
            pexpiretime k => :-1
            "#,
        );
    }

    #[test]
    fn overflow_of_64_bits_is_refused() {
        Store::check(
            r#"
            set k 9223372036854775806 => +OK
            incr k => :9223372036854775807
            incr k => -ERR increment or decrement would overflow
            incrby k 9223372036854775807 => -ERR increment or decrement would overflow
            get k => "9223372036854775807"
            set k -9223372036854775808 => +OK
            decr k => -ERR increment or decrement would overflow
            decrby k -9223372036854775808 => -ERR decrement would overflow
            incrby k -9223372036854775808 => -ERR increment or decrement would overflow
            incrby k 9223372036854775807 => :-1
            "#,
        );
    }

    #[test]
    fn non_integers_are_rejected() {
        Store::check(
            r#"
            incrby k 1.0 => -ERR value is not an integer or out of range
            incrby k "" => -ERR value is not an integer or out of range
            incrby k 9223372036854775808 => -ERR value is not an integer or out of range
            exists k => :0
            set k " 1" => +OK
            incr k => -ERR value is not an integer or out of range
            set k 01 => +OK
            incr k => -ERR value is not an integer or out of range
            set k "" => +OK
            incr k => -ERR value is not an integer or out of range
            set k "1\x00" => +OK
            incr k => -ERR value is not an integer or out of range
            get k => "1\x00"
            "#,
        );
    }
}
