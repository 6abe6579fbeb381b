//! The commands TTL, PTTL, EXPIRETIME and PEXPIRETIME.

use tercet_common::UnixMillis;

use super::ROW;
use crate::ttl::{Base, Unit};
use crate::{
    Args, Call, Command, CommandError, Flag, KeyFlags, KeySpec, Keys, Lookup, Outline, Part, Reply, Syntax,
    Tips,
};

pub(super) static TTL: Command = Command {
    name: "ttl",
    arity: 2,
    syntax: Syntax("key"),
    flags: &[Flag::ReadOnly, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the expiration time in seconds of a key.",
    since: "1.0.0",
    complexity: "O(1)",
    run: Some(|args| parse(args, Unit::Seconds, Base::Now)),
    ..ROW
};

pub(super) static PTTL: Command = Command {
    name: "pttl",
    syntax: Syntax("key"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the expiration time in milliseconds of a key.",
    since: "2.6.0",
    run: Some(|args| parse(args, Unit::Millis, Base::Now)),
    ..TTL
};

pub(super) static EXPIRETIME: Command = Command {
    name: "expiretime",
    syntax: Syntax("key"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the expiration time of a key as a Unix timestamp.",
    since: "7.0.0",
    run: Some(|args| parse(args, Unit::Seconds, Base::Epoch)),
    ..TTL
};

pub(super) static PEXPIRETIME: Command = Command {
    name: "pexpiretime",
    syntax: Syntax("key"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the expiration time of a key as a Unix milliseconds timestamp.",
    since: "7.0.0",
    run: Some(|args| parse(args, Unit::Millis, Base::Epoch)),
    ..TTL
};

const NO_KEY: i64 = -2;
const NO_EXPIRY: i64 = -1;

fn parse(mut args: Args, unit: Unit, base: Base) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let answer =
        Call::read(key, move |view| Ok(Reply::Integer(answer(view.outline(0), unit, base, view.now()))));
    Ok(answer.seeing(Part::Outline).with_lookup(Lookup::Peek))
}

fn answer(outline: Option<Outline>, unit: Unit, base: Base, now: UnixMillis) -> i64 {
    match (outline.map(|outline| outline.expires_at), base) {
        (None, _) => NO_KEY,
        (Some(None), _) => NO_EXPIRY,
        (Some(Some(at)), Base::Epoch) => unit.of_millis(at.0),
        // The key was found alive, so its remaining time is at least 0.
        (Some(Some(at)), Base::Now) => unit.of_millis(at.0.saturating_sub(now.0).max(0)),
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::DataType;

    use super::*;
    use crate::testing::Store;

    #[test]
    fn no_key_and_no_expiry() {
        for command in ["ttl", "pttl", "expiretime", "pexpiretime"] {
            Store::check(&format!("{command} k => :-2\nset k v => +OK\n{command} k => :-1"));
        }
        Store::check(
            r#"
            set k v pxat 4000000000499 => +OK
            expiretime k => :4000000000
            set k v pxat 4000000000500 => +OK
            expiretime k => :4000000001
            pexpiretime k => :4000000000500
            "#,
        );
    }

    #[test]
    fn remaining_time_is_rounded_to_the_unit() {
        let outline = |at| Outline {
            data_type: DataType::String,
            len: 0,
            expires_at: Some(UnixMillis(at)),
            is_blessed: false,
        };
        let left = |at, unit| answer(Some(outline(at)), unit, Base::Now, UnixMillis(10_000));
        assert_eq!(left(20_000, Unit::Seconds), 10);
        assert_eq!(left(20_499, Unit::Seconds), 10);
        assert_eq!(left(20_500, Unit::Seconds), 11);
        assert_eq!(left(20_499, Unit::Millis), 10_499);
        assert_eq!(left(10_001, Unit::Seconds), 0);
        assert_eq!(left(9_000, Unit::Millis), 0);
        assert_eq!(left(i64::MAX, Unit::Millis), i64::MAX - 10_000);
    }
}
