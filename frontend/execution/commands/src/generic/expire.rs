//! The commands EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT and PERSIST.

use tercet_common::UnixMillis;

use super::ROW;
use crate::ttl::{Base, Deadline, Unit};
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips, parse_i64,
    quoted,
};

pub(super) static EXPIRE: Command = Command {
    name: "expire",
    arity: -3,
    syntax: Syntax("key seconds [NX | XX] [GT | LT]"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Sets the expiration time of a key in seconds.",
    since: "1.0.0",
    complexity: "O(1)",
    run: Some(|args| parse(args, Unit::Seconds, Base::Now, EXPIRE.name)),
    ..ROW
};

pub(super) static PEXPIRE: Command = Command {
    name: "pexpire",
    syntax: Syntax("key milliseconds [NX | XX] [GT | LT]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Sets the expiration time of a key in milliseconds.",
    since: "2.6.0",
    run: Some(|args| parse(args, Unit::Millis, Base::Now, PEXPIRE.name)),
    ..EXPIRE
};

pub(super) static EXPIREAT: Command = Command {
    name: "expireat",
    syntax: Syntax("key unix-time-seconds [NX | XX] [GT | LT]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Sets the expiration time of a key to a Unix timestamp.",
    since: "1.2.0",
    run: Some(|args| parse(args, Unit::Seconds, Base::Epoch, EXPIREAT.name)),
    ..EXPIRE
};

pub(super) static PEXPIREAT: Command = Command {
    name: "pexpireat",
    syntax: Syntax("key unix-time-milliseconds [NX | XX] [GT | LT]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Sets the expiration time of a key to a Unix milliseconds timestamp.",
    since: "2.6.0",
    run: Some(|args| parse(args, Unit::Millis, Base::Epoch, PEXPIREAT.name)),
    ..EXPIRE
};

pub(super) static PERSIST: Command = Command {
    name: "persist",
    arity: 2,
    syntax: Syntax("key"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Removes the expiration time of a key.",
    since: "2.2.0",
    run: Some(persist),
    ..EXPIRE
};

/// The options NX, XX, GT and LT of EXPIRE and HEXPIRE, which decide whether a key or field gets the new expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Condition {
    /// NX: the expiry is set only if the key has none.
    nx: bool,
    /// XX: the expiry is set only if the key already has one.
    xx: bool,
    /// GT: the expiry is set only if it is later than the current one. A key without an expiry counts as
    /// expiring last.
    gt: bool,
    /// LT: the expiry is set only if it is earlier than the current one.
    lt: bool,
}

impl Condition {
    /// Takes the next argument if it is one of the options, and tells whether it was.
    pub(crate) fn take(&mut self, args: &mut Args) -> bool {
        let mut options =
            [("NX", &mut self.nx), ("XX", &mut self.xx), ("GT", &mut self.gt), ("LT", &mut self.lt)];
        let said = options.iter_mut().find(|(word, _)| args.take_keyword(word));
        said.map(|(_, is_set)| **is_set = true).is_some()
    }

    /// Returns the number of different options that were given.
    pub(crate) fn count(self) -> usize {
        [self.nx, self.xx, self.gt, self.lt].into_iter().filter(|is_set| *is_set).count()
    }

    fn parse(args: &mut Args) -> Result<Self, CommandError> {
        let mut this = Self::default();
        while this.take(args) {}
        if let Some(option) = args.peek() {
            return Err(CommandError::text(format!("ERR Unsupported option {}", quoted(option))));
        }
        if this.nx && (this.xx || this.gt || this.lt) {
            return Err(CommandError::text(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if this.gt && this.lt {
            return Err(CommandError::text("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(this)
    }

    pub(crate) fn allows(self, old: Option<UnixMillis>, new: UnixMillis) -> bool {
        let refused = self.nx && old.is_some()
            || self.xx && old.is_none()
            || self.gt && old.is_none_or(|old| new <= old)
            || self.lt && old.is_some_and(|old| new >= old);
        !refused
    }
}

fn parse(mut args: Args, unit: Unit, base: Base, name: &str) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let number = args.next_bytes()?;
    let condition = Condition::parse(&mut args)?;
    let number = parse_i64(&number).ok_or(CommandError::NOT_AN_INTEGER)?;
    let deadline = Deadline::new(number, unit, base, name, args.clock())?;
    let call = Call::update(key, move |view| {
        let at = deadline.at(view.now());
        let allowed = view.entry(0).is_some_and(|entry| condition.allows(entry.expires_at, at));
        if allowed {
            view.set_expiry(0, Some(at));
            view.notify_stored(0, Event::EXPIRE);
        }
        Ok(Reply::boolean_integer(allowed))
    });
    Ok(call.expiry_only())
}

fn persist(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let call = Call::update(key, |view| {
        let expires = view.entry(0).is_some_and(|entry| entry.expires_at.is_some());
        if expires {
            view.set_expiry(0, None);
            view.notify(0, Event::PERSIST);
        }
        Ok(Reply::boolean_integer(expires))
    });
    Ok(call.expiry_only())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Store;

    #[test]
    fn expiry_is_given_in_seconds_or_milliseconds_relative_or_absolute() {
        Store::check(
            r#"
            expire k 10 => :0
            set k v => +OK
            expire k 10 => :1
            pexpiretime k => :1700000010000
            pexpire k 10 => :1
            pexpiretime k => :1700000000010
            expireat k 4000000000 => :1
            pexpiretime k => :4000000000000
            pexpireat k 4000000000001 => :1
            pexpiretime k => :4000000000001
            persist k => :1
            persist k => :0
            persist missing => :0
            pexpiretime k => :-1
            get k => "v"
            "#,
        );
    }

    #[test]
    fn a_time_in_the_past_deletes() {
        for command in
            ["expire k 0", "expire k -1", "pexpire k -9223372036854775808", "expireat k 1", "pexpireat k 0"]
        {
            Store::check(&format!("set k v => +OK\n{command} => :1\nexists k => :0\n{command} => :0"));
        }
    }

    #[test]
    fn nx_xx_gt_and_lt_decide_whether_the_expiry_is_set() {
        let (early, late) = (Some(UnixMillis(10)), Some(UnixMillis(20)));
        let none = Condition::default();
        for (condition, old, new, allowed) in [
            (none, None, 20, true),
            (none, late, 10, true),
            (Condition { nx: true, ..none }, None, 20, true),
            (Condition { nx: true, ..none }, early, 20, false),
            (Condition { xx: true, ..none }, None, 20, false),
            (Condition { xx: true, ..none }, early, 20, true),
            (Condition { gt: true, ..none }, early, 20, true),
            (Condition { gt: true, ..none }, late, 20, false),
            (Condition { gt: true, ..none }, None, 20, false),
            (Condition { lt: true, ..none }, late, 10, true),
            (Condition { lt: true, ..none }, early, 10, false),
            (Condition { lt: true, ..none }, None, 10, true),
            (Condition { xx: true, lt: true, ..none }, None, 10, false),
        ] {
            assert_eq!(condition.allows(old, UnixMillis(new)), allowed, "{condition:?} {old:?} {new}");
        }
        Store::check(
            r#"
            set k v => +OK
            expire k 10 xx => :0
            expire k 10 gt => :0
            expire k 10 nx => :1
            expire k 20 nx => :0
            expire k 20 lt => :0
            expire k 20 gt => :1
            pexpiretime k => :1700000020000
            expire k 15 xx LT => :1
            pexpiretime k => :1700000015000
            expire k -1 gt => :0
            expire k -1 lt => :1
            exists k => :0
            "#,
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            set k v => +OK
            expire k => -ERR wrong number of arguments for 'expire' command
            expire k abc => -ERR value is not an integer or out of range
            expire k 10 nonsense => -ERR Unsupported option nonsense
            expire k abc "a\x00b" => -ERR Unsupported option a
            expire k 10 nx xx => -ERR NX and XX, GT or LT options at the same time are not compatible
            expire k 10 nx gt => -ERR NX and XX, GT or LT options at the same time are not compatible
            expire k 10 gt lt => -ERR GT and LT options at the same time are not compatible
            expire k 9223372036854775807 => -ERR invalid expire time in 'expire' command
            expire k 9223372036854775 => -ERR invalid expire time in 'expire' command
            expire k -9223372036854775808 => -ERR invalid expire time in 'expire' command
            pexpire k 9223372036854775807 => -ERR invalid expire time in 'pexpire' command
            expireat k 9223372036854775807 => -ERR invalid expire time in 'expireat' command
            pexpireat k 9223372036854775807 => :1
            "#,
        );
    }
}
