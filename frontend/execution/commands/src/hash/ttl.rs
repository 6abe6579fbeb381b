//! The commands HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.

use super::ROW;
use super::fields::{BAD_COUNT, next_fields};
use crate::expiring::Elements;
use crate::ttl::{Base, Unit};
use crate::{Args, Call, Command, CommandError, Flag, KeyFlags, KeySpec, Keys, Syntax, Tips};

pub(super) static HTTL: Command = Command {
    name: "httl",
    arity: -5,
    syntax: Syntax("key FIELDS numfields field [field ...]"),
    flags: &[Flag::ReadOnly, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the TTL in seconds of a hash field.",
    since: "7.4.0",
    complexity: "O(N) where N is the number of specified fields",
    run: Some(|args| ttl(args, Unit::Seconds, Base::Now)),
    ..ROW
};

pub(super) static HPTTL: Command = Command {
    name: "hpttl",
    syntax: Syntax("key FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the TTL in milliseconds of a hash field.",
    run: Some(|args| ttl(args, Unit::Millis, Base::Now)),
    ..HTTL
};

pub(super) static HEXPIRETIME: Command = Command {
    name: "hexpiretime",
    syntax: Syntax("key FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the expiration time of a hash field as a Unix timestamp, in seconds.",
    run: Some(|args| ttl(args, Unit::Seconds, Base::Epoch)),
    ..HTTL
};

pub(super) static HPEXPIRETIME: Command = Command {
    name: "hpexpiretime",
    syntax: Syntax("key FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the expiration time of a hash field as a Unix timestamp, in msec.",
    run: Some(|args| ttl(args, Unit::Millis, Base::Epoch)),
    ..HTTL
};

fn ttl(mut args: Args, unit: Unit, base: Base) -> Result<Call, CommandError> {
    Ok(Elements::Fields.ttl(args.next_key()?, next_fields(&mut args, BAD_COUNT), unit, base))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn expiry_is_reported_in_seconds_or_milliseconds_relative_or_absolute() {
        Store::check(
            r#"
            hset h a 1 b 2 => :2
            hpexpire h 1001 fields 1 a => [:1]
            httl h fields 3 a b x => [:2, :-1, :-2]
            hpttl h fields 3 a b x => [:1001, :-1, :-2]
            hexpiretime h fields 3 a b x => [:1700000002, :-1, :-2]
            hpexpiretime h fields 3 a b x => [:1700000001001, :-1, :-2]
            @advance 1000
            httl h fields 1 a => [:1]
            @advance 1
            hpttl h fields 1 a => [:0]
            @advance 1
            httl h fields 1 a => [:-2]
            httl missing fields 2 a b => [:-2, :-2]
            "#,
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            httl h fields 1 => -ERR wrong number of arguments for 'httl' command
            httl h foo 1 a => -ERR Mandatory argument FIELDS is missing or not at the right position
            httl h fields x a => -ERR Number of fields must be a positive integer
            httl h fields 2 a => -ERR The `numfields` parameter must match the number of arguments
            sadd s m => :1
            httl s fields 0 a => -WRONGTYPE Operation against a key holding the wrong kind of value
            "#,
        );
    }
}
