//! The commands HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT and HPERSIST.

use super::ROW;
use super::fields::{BAD_COUNT, next_fields, options_first};
use crate::expiring::{Elements, Expiry, Request};
use crate::generic::expire::Condition;
use crate::ttl::{Base, Unit};
use crate::{Args, Call, Command, CommandError, Flag, KeyFlags, KeySpec, Keys, Syntax, Tips};

pub(super) static HEXPIRE: Command = Command {
    name: "hexpire",
    arity: -6,
    syntax: Syntax("key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Set expiry for hash field using relative time to expire (seconds)",
    since: "7.4.0",
    complexity: "O(N) where N is the number of specified fields",
    run: Some(|args| expire(args, Unit::Seconds, Base::Now, HEXPIRE.name)),
    ..ROW
};

pub(super) static HPEXPIRE: Command = Command {
    name: "hpexpire",
    syntax: Syntax("key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Set expiry for hash field using relative time to expire (milliseconds)",
    run: Some(|args| expire(args, Unit::Millis, Base::Now, HPEXPIRE.name)),
    ..HEXPIRE
};

pub(super) static HEXPIREAT: Command = Command {
    name: "hexpireat",
    syntax: Syntax("key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Set expiry for hash field using an absolute Unix timestamp (seconds)",
    run: Some(|args| expire(args, Unit::Seconds, Base::Epoch, HEXPIREAT.name)),
    ..HEXPIRE
};

pub(super) static HPEXPIREAT: Command = Command {
    name: "hpexpireat",
    syntax: Syntax("key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Set expiry for hash field using an absolute Unix timestamp (milliseconds)",
    run: Some(|args| expire(args, Unit::Millis, Base::Epoch, HPEXPIREAT.name)),
    ..HEXPIRE
};

pub(super) static HPERSIST: Command = Command {
    name: "hpersist",
    arity: -5,
    syntax: Syntax("key FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Removes the expiration time for each specified field",
    run: Some(persist),
    ..HEXPIRE
};

fn request(mut args: Args, unit: Unit, base: Base, command: &'static str) -> Result<Request, CommandError> {
    let expiry = Expiry::next(&mut args, unit, base, command)?;
    // Unlike EXPIRE, these commands take at most one option.
    let mut condition = Condition::default();
    condition.take(&mut args);
    let names = next_fields(&mut args, "ERR Parameter `numFields` should be greater than 0")?;
    Ok(Request { expiry, condition, names })
}

fn expire(mut args: Args, unit: Unit, base: Base, command: &'static str) -> Result<Call, CommandError> {
    Ok(Elements::Fields.expire(args.next_key()?, request(options_first(args, 1), unit, base, command)))
}

fn persist(mut args: Args) -> Result<Call, CommandError> {
    Ok(Elements::Fields.persist(args.next_key()?, next_fields(&mut args, BAD_COUNT)))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn expiry_is_given_in_seconds_or_milliseconds_relative_or_absolute() {
        Store::check(
            r#"
            hset h a 1 b 2 => :2
            hexpire h 10 fields 2 a x => [:1, :-2]
            hpexpiretime h fields 2 a b => [:1700000010000, :-1]
            hpexpire h 10 fields 1 a => [:1]
            hpexpiretime h fields 1 a => [:1700000000010]
            hexpireat h 4000000000 fields 1 a => [:1]
            hpexpiretime h fields 1 a => [:4000000000000]
            hpexpireat h 4000000000001 fields 1 a => [:1]
            hpexpiretime h fields 1 a => [:4000000000001]
            hpersist h fields 3 a b x => [:1, :-1, :-2]
            hpexpiretime h fields 1 a => [:-1]
            hexpire missing 10 fields 2 a b => [:-2, :-2]
            hpersist missing fields 1 a => [:-2]
            "#,
        );
    }

    #[test]
    fn a_time_in_the_past_deletes() {
        Store::check(
            r#"
            hset h a 1 b 2 c 3 => :3
            hexpire h 0 fields 2 a a => [:2, :-2]
            hpexpireat h 1 fields 1 b => [:2]
            hgetall h => {"c": "3"}
            hexpireat h 1 fields 1 c => [:2]
            sadd h m => :1
            "#,
        );
    }

    #[test]
    fn nx_xx_gt_and_lt_decide_whether_the_expiry_is_set() {
        Store::check(
            r#"
            hset h a 1 => :1
            hexpire h 10 xx fields 1 a => [:0]
            hexpire h 10 gt fields 1 a => [:0]
            hexpire h 0 gt fields 1 a => [:0]
            hexpire h 10 lt fields 1 a => [:1]
            hexpire h 20 nx fields 1 a => [:0]
            hexpire h 10 lt fields 1 a => [:0]
            hexpire h 10 gt fields 1 a => [:0]
            hexpire h 20 GT fields 1 a => [:1]
            hexpire h 10 xx fields 1 a => [:1]
            hpersist h fields 1 a => [:1]
            hexpire h 10 nx fields 1 a => [:1]
            hpexpiretime h fields 1 a => [:1700000010000]
            hset h a 2 => :0
            hpexpiretime h fields 1 a => [:-1]
            "#,
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            hexpire h 10 fields 1 => -ERR wrong number of arguments for 'hexpire' command
            hexpire h 10 nx fields => -ERR wrong number of arguments for 'hexpire' command
            hexpire h x foo 1 a => -ERR value is not an integer or out of range
            hexpire h -1 foo 1 a => -ERR invalid expire time, must be >= 0
            hexpire h 9223372036854775807 fields 1 a => -ERR invalid expire time in 'hexpire' command
            hpexpireat h 70368744177664 fields 1 a => -ERR invalid expire time in 'hpexpireat' command
            hpexpireat h 70368744177663 fields 1 a => [:-2]
            hexpire h 10 foo 1 a => -ERR Mandatory argument FIELDS is missing or not at the right position
            hexpire h 10 nx xx fields 1 a => -ERR Mandatory argument FIELDS is missing or not at the right position
            hexpire h 10 fields 0 a => -ERR Parameter `numFields` should be greater than 0
            hexpire h 10 fields 2 a => -ERR The `numfields` parameter must match the number of arguments
            hexpire h 10 fields 1 a foo => -ERR The `numfields` parameter must match the number of arguments
            hpersist h fields 0 a => -ERR Number of fields must be a positive integer
            hpersist h fields 2 a => -ERR The `numfields` parameter must match the number of arguments
            hpersist h foo 1 a => -ERR Mandatory argument FIELDS is missing or not at the right position
            sadd s m => :1
            hexpire s x fields 1 a => -WRONGTYPE Operation against a key holding the wrong kind of value
            hpersist s fields 0 a => -WRONGTYPE Operation against a key holding the wrong kind of value
            "#,
        );
    }
}
