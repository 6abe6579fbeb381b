//! The commands on the expiry of set members: SEXPIRE, STTL and their relatives, SPERSIST and SADDEX.

use bytes::Bytes;

use super::ROW;
use crate::expiring::{Elements, Expiry, Request};
use crate::generic::expire::Condition;
use crate::ttl::{Base, DEADLINES, Unit};
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips, parse_i64,
    quoted,
};

pub(super) static SEXPIRE: Command = Command {
    name: "sexpire",
    arity: -6,
    flags: &[Flag::Write, Flag::Fast],
    since: "8.12.0",
    complexity: "O(N) where N is the number of members that are named.",
    syntax: Syntax("key seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Lets members of a set expire after a number of seconds.",
    run: Some(|args| expire(args, Unit::Seconds, Base::Now, SEXPIRE.name)),
    ..ROW
};

pub(super) static SPEXPIRE: Command = Command {
    name: "spexpire",
    syntax: Syntax("key milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Lets members of a set expire after a number of milliseconds.",
    run: Some(|args| expire(args, Unit::Millis, Base::Now, SPEXPIRE.name)),
    ..SEXPIRE
};

pub(super) static SEXPIREAT: Command = Command {
    name: "sexpireat",
    syntax: Syntax("key unix-time-seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Lets members of a set expire at a Unix time in seconds.",
    run: Some(|args| expire(args, Unit::Seconds, Base::Epoch, SEXPIREAT.name)),
    ..SEXPIRE
};

pub(super) static SPEXPIREAT: Command = Command {
    name: "spexpireat",
    syntax: Syntax("key unix-time-milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Lets members of a set expire at a Unix time in milliseconds.",
    run: Some(|args| expire(args, Unit::Millis, Base::Epoch, SPEXPIREAT.name)),
    ..SEXPIRE
};

pub(super) static SPERSIST: Command = Command {
    name: "spersist",
    arity: -5,
    syntax: Syntax("key MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Removes the expiry of members of a set.",
    run: Some(|mut args| Ok(Elements::Members.persist(args.next_key()?, only_members(args)))),
    ..SEXPIRE
};

pub(super) static STTL: Command = Command {
    name: "sttl",
    flags: &[Flag::ReadOnly, Flag::Fast],
    syntax: Syntax("key MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the seconds that members of a set have left.",
    run: Some(|args| ttl(args, Unit::Seconds, Base::Now)),
    ..SPERSIST
};

pub(super) static SPTTL: Command = Command {
    name: "spttl",
    syntax: Syntax("key MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the milliseconds that members of a set have left.",
    run: Some(|args| ttl(args, Unit::Millis, Base::Now)),
    ..STTL
};

pub(super) static SEXPIRETIME: Command = Command {
    name: "sexpiretime",
    syntax: Syntax("key MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the Unix time in seconds at which members of a set expire.",
    run: Some(|args| ttl(args, Unit::Seconds, Base::Epoch)),
    ..STTL
};

pub(super) static SPEXPIRETIME: Command = Command {
    name: "spexpiretime",
    syntax: Syntax("key MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the Unix time in milliseconds at which members of a set expire.",
    run: Some(|args| ttl(args, Unit::Millis, Base::Epoch)),
    ..STTL
};

pub(super) static SADDEX: Command = Command {
    name: "saddex",
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    syntax: Syntax(
        "key [MNX | MXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds \
         | PXAT unix-time-milliseconds | KEEPTTL] MEMBERS nummembers member [member ...]",
    ),
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Adds members to a set, and sets or removes their expiry.",
    run: Some(saddex),
    ..SPERSIST
};

const NO_MEMBERS: CommandError = CommandError::fixed("ERR missing MEMBERS argument");

/// Takes `MEMBERS`, a count, and that many members, which must end the command.
fn only_members(mut args: Args) -> Result<Vec<Bytes>, CommandError> {
    if !args.take_keyword("MEMBERS") {
        return Err(CommandError::text(
            "ERR Mandatory argument MEMBERS is missing or not at the right position",
        ));
    }
    if args.next_count(1, "ERR Number of members must be a positive integer")? != args.len() {
        return Err(CommandError::text("ERR The `nummembers` parameter must match the number of arguments"));
    }
    Ok(args.rest())
}

/// The words for the mistakes in a list of members that options may follow. They differ between commands.
struct Mistakes {
    /// The number of words that must follow `MEMBERS`, and the error if there are fewer.
    too_short: (usize, CommandError),
    bad_count: &'static str,
}

/// Takes `MEMBERS`, a count, and that many members into `members`, if that word comes next.
fn take_members(
    args: &mut Args,
    members: &mut Option<Vec<Bytes>>,
    mistakes: &Mistakes,
) -> Result<bool, CommandError> {
    if !args.take_keyword("MEMBERS") {
        return Ok(false);
    }
    if members.is_some() {
        return Err(CommandError::text("ERR MEMBERS keyword specified multiple times"));
    }
    if args.len() < mistakes.too_short.0 {
        return Err(mistakes.too_short.1.clone());
    }
    let count = parse_i64(&args.next_bytes()?).filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(CommandError::text(mistakes.bad_count))? as usize;
    if count > args.len() {
        return Err(CommandError::text("ERR wrong number of arguments"));
    }
    *members = Some((0..count).map(|_| args.next_bytes()).collect::<Result<_, _>>()?);
    Ok(true)
}

fn unknown_argument(args: &Args) -> CommandError {
    CommandError::text(format!("ERR unknown argument: {}", quoted(args.peek().map_or(&[], |word| word))))
}

fn request(mut args: Args, unit: Unit, base: Base, command: &'static str) -> Result<Request, CommandError> {
    let mistakes = Mistakes {
        too_short: (
            2,
            CommandError::text("ERR MEMBERS requires at least nummembers and one member argument"),
        ),
        bad_count: "ERR Parameter `numMembers` should be greater than 0",
    };
    let expiry = Expiry::next(&mut args, unit, base, command)?;
    // Redis refuses a time that is too late before it looks at the other arguments.
    expiry.at(args.clock()())?;
    let (mut members, mut condition) = (None, Condition::default());
    while !args.is_empty() {
        if !take_members(&mut args, &mut members, &mistakes)? && !condition.take(&mut args) {
            return Err(unknown_argument(&args));
        }
    }
    let names = members.ok_or(NO_MEMBERS)?;
    if condition.count() > 1 {
        return Err(CommandError::text("ERR Multiple condition flags specified"));
    }
    Ok(Request { expiry, condition, names })
}

fn expire(mut args: Args, unit: Unit, base: Base, command: &'static str) -> Result<Call, CommandError> {
    Ok(Elements::Members.expire(args.next_key()?, request(args, unit, base, command)))
}

fn ttl(mut args: Args, unit: Unit, base: Base) -> Result<Call, CommandError> {
    Ok(Elements::Members.ttl(args.next_key()?, only_members(args), unit, base))
}

/// The arguments of SADDEX, after the key.
#[derive(Default)]
struct Addition {
    members: Vec<Bytes>,
    /// Add the members only if all exist (`MXX`), or if none does (`MNX`).
    existing: Option<bool>,
    expiry: Option<Expiry>,
    keeps_expiry: bool,
}

impl Addition {
    fn parse(mut args: Args) -> Result<Self, CommandError> {
        let mistakes =
            Mistakes { too_short: (1, args.wrong_arity()), bad_count: "ERR invalid number of members" };
        let (mut members, mut addition) = (None, Self::default());
        while !args.is_empty() {
            if take_members(&mut args, &mut members, &mistakes)? {
                continue;
            }
            if let Some(existing) = args.take_choice(&[("MNX", false), ("MXX", true)]) {
                if addition.existing.replace(existing).is_some() {
                    return Err(CommandError::text("ERR Only one of MXX or MNX arguments can be specified"));
                }
                continue;
            }
            let deadline = DEADLINES.into_iter().find(|(word, ..)| args.take_keyword(word));
            if deadline.is_none() && !args.take_keyword("KEEPTTL") {
                return Err(unknown_argument(&args));
            }
            if addition.expiry.is_some() || addition.keeps_expiry {
                return Err(CommandError::text(
                    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
                ));
            }
            match deadline {
                None => addition.keeps_expiry = true,
                Some(_) if args.is_empty() => return Err(CommandError::text("ERR missing expire time")),
                Some((_, unit, base)) => {
                    let expiry = Expiry::next(&mut args, unit, base, SADDEX.name)?;
                    addition.expiry = expiry.at(args.clock()()).map(|_| Some(expiry))?;
                }
            }
        }
        Ok(Self { members: members.ok_or(NO_MEMBERS)?, ..addition })
    }
}

fn saddex(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let Addition { members, existing, expiry, keeps_expiry } = Addition::parse(args)?;
    Ok(Call::update(key, move |view| {
        let now = view.now();
        let until = expiry.map(|expiry| expiry.at(now)).transpose()?;
        if until.is_some() {
            view.check_no_earlier_release()?;
        }
        let set = view.set_of_mut(0)?;
        set.prefetch(&members);
        if existing.is_some_and(|existing| members.iter().any(|member| set.contains(member) != existing)) {
            return Ok(Reply::Integer(0));
        }
        let is_past = until.is_some_and(|at| at.has_come(now));
        let change = |member: &&Bytes| match set.expiry(member) {
            _ if is_past => set.remove(member),
            Some(old) if keeps_expiry || old == until => false,
            _ => {
                set.insert_until((*member).clone(), until);
                true
            }
        };
        let is_changed = members.iter().filter(change).count() > 0;
        view.notify_if(is_changed && !is_past, 0, Event::set("sadd"));
        view.notify_if(is_changed && until.is_some(), 0, Elements::Members.event(until, now));
        Ok(Reply::boolean_integer(is_changed))
    }))
}

#[cfg(test)]
mod tests {
    use tercet_common::value::Set;
    use tercet_common::{UnixMillis, Value};

    use crate::testing::{Store, call, show, words};
    use crate::{Entry, Limits, Random, Server, Slot, View, rdb};

    #[test]
    fn expiries_are_set_read_and_removed() {
        Store::check(
            r#"
            sadd s a b c => :3
            sexpire s 10 members 2 a x => [:1, :-2]
            spexpire s 1001 members 1 b nx => [:1]
            sttl s members 4 a b c x => [:10, :2, :-1, :-2]
            spttl s members 1 b => [:1001]
            sexpiretime s members 1 b => [:1700000002]
            spexpireat s 1700000005000 gt members 3 a b c => [:0, :1, :0]
            spexpiretime s members 2 a b => [:1700000010000, :1700000005000]
            sadd s a => :0
            spersist s members 3 a c x => [:1, :-1, :-2]
            object encoding s => "listpackex"
            sexpireat s 1 members 4 a b c c => [:2, :2, :2, :-2]
            exists s => :0
            sexpire s 1 members 1 a => [:-2]
            "#,
        );
    }

    #[test]
    fn no_command_sees_an_expired_member() {
        for (command, reply) in [
            ("scard s", ":1"),
            ("smismember s 1 2", "[:0, :1]"),
            ("sismember s 1", ":0"),
            ("sscan s 0", r#"["0", ["2"]]"#),
            ("srandmember s -2", r#"["2", "2"]"#),
            ("srandmember s 5", r#"["2"]"#),
            ("srandmember s", r#""2""#),
            ("spop s", r#""2""#),
            ("sintercard 2 s all", ":1"),
            ("sunioncard 1 s", ":1"),
            ("sdiffstore d all s", ":1"),
            ("sunionstore d s", ":1"),
            ("zunionstore d 1 s", ":1"),
            ("zinter 2 all s", r#"["2"]"#),
            ("sort s", r#"["2"]"#),
            ("sort s by nosort limit 0 1", r#"["2"]"#),
            ("smove s d 1", ":0"),
            ("smove s s 1", ":0"),
            ("srem s 1", ":0"),
            ("sadd s 1", ":1"),
            ("saddex s mxx members 1 1", ":0"),
            ("spersist s members 1 1", "[:-2]"),
            ("sttl s members 1 1", "[:-2]"),
        ] {
            Store::check(&format!(
                "sadd all 1 2 => :2\nsadd s 1 2 => :2\nspexpire s 5 members 1 1 => [:1]\n@advance 6\n{command} => {reply}"
            ));
        }
    }

    #[test]
    fn a_set_ends_with_its_last_member() {
        Store::check(
            r#"
            saddex s px 5 members 2 a b => :1
            expire s 100 => :1
            @advance 5
            scard s => :2
            @advance 1
            type s => +none
            sadd s a => :1
            ttl s => :-1
            sttl s members 2 a b => [:-1, :-2]
            "#,
        );
    }

    #[test]
    fn saddex_answers_whether_anything_has_changed() {
        Store::check(
            r#"
            saddex s mxx members 1 a => :0
            saddex s pxat 1 members 1 a => :0
            saddex s members 2 a b ex 10 mnx => :1
            saddex s ex 10 members 1 a => :0
            saddex s mnx members 2 a c => :0
            saddex s keepttl members 2 a c => :1
            saddex s mxx members 1 b => :1
            sttl s members 3 a b c => [:10, :-1, :-1]
            saddex s ex 0 members 2 a x => :1
            scard s => :2
            "#,
        );
    }

    #[test]
    fn an_expiry_moves_with_its_member_and_survives_a_dump() {
        let mut store = Store::default();
        store.script(
            r#"
            saddex s ex 10 members 2 a b => :1
            saddex d ex 20 members 2 a c => :1
            sadd s c => :1
            smove s d a => :1
            smove s d c => :1
            sttl d members 2 a c => [:10, :-1]
            saddex e ex 30 members 2 a c => :1
            sunionstore u d e => :2
            sttl u members 2 a c => [:30, :30]
            sinterstore u d e => :2
            sttl u members 2 a c => [:10, :30]
            sdiffstore u d s => :2
            sttl u members 2 a c => [:10, :-1]
            "#,
        );
        let payload = show(&store.run(&words("dump d")));
        store.script(&format!("restore r 0 {payload} => +OK\nsttl r members 2 a c => [:10, :-1]"));
    }

    #[test]
    fn a_dump_has_no_expiry_that_redis_would_refuse() {
        let mut set = Set::default();
        for (member, at) in [("early", -1), ("late", i64::MAX)] {
            set.insert_until(member.into(), Some(UnixMillis(at)));
        }
        let restored = rdb::restore(&rdb::dump(&Value::Set(set)), &Limits::default()).unwrap();
        assert_eq!(
            [restored.next_expiry(), restored.end()],
            [0, (1 << 48) - 1].map(|at| Some(UnixMillis(at)))
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            sexpire s x members 1 a => -ERR value is not an integer or out of range
            sexpire s 99999999999 foo 1 a => -ERR invalid expire time in 'sexpire' command
            sexpire s 1 members 0 a => -ERR Parameter `numMembers` should be greater than 0
            sexpire s 1 members 2 a => -ERR wrong number of arguments
            sexpire s 1 members 1 a b => -ERR unknown argument: b
            sexpire s 1 nx nx nx => -ERR missing MEMBERS argument
            sexpire s 1 nx members 1 a gt => -ERR Multiple condition flags specified
            sexpire s 1 nx members 1 => -ERR MEMBERS requires at least nummembers and one member argument
            sexpire s 1 members 1 a members 1 a => -ERR MEMBERS keyword specified multiple times
            sttl s fields 1 a => -ERR Mandatory argument MEMBERS is missing or not at the right position
            spersist s members 2 a => -ERR The `nummembers` parameter must match the number of arguments
            saddex s members x a => -ERR invalid number of members
            saddex s members 1 a ex => -ERR missing expire time
            saddex s mnx mxx members 1 a => -ERR Only one of MXX or MNX arguments can be specified
            saddex s keepttl ex x members 1 a => -ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified
            set s v => +OK
            sttl s members 0 a => -WRONGTYPE Operation against a key holding the wrong kind of value
            "#,
        );
    }

    #[test]
    fn nothing_is_written_that_an_earlier_release_in_the_cluster_would_take_for_damage() {
        struct Mixed;
        impl Server for Mixed {
            fn has_earlier_release(&self) -> bool {
                true
            }
        }
        let mut store = Store::default();
        store.script("sadd lasting a => :1\nsaddex timed ex 9 members 1 a => :1");
        let [lasting, timed]: [Value; 2] =
            Vec::from_iter(store.entries.into_values().map(|it| it.value)).try_into().unwrap();
        let restore =
            |value, more| format!("restore k 0 \"{}\" replace {more}", rdb::dump(value).escape_ascii());
        for (line, is_refused) in [
            ("sexpire k 9 members 1 a", true),
            ("saddex k ex 9 members 1 a", true),
            ("bless set k no-evict", true),
            (&restore(&timed, ""), true),
            (&restore(&lasting, "no-evict"), true),
            (&restore(&lasting, ""), false),
            ("saddex k members 1 b", false),
            ("bless clear k no-evict", false),
        ] {
            let (mut call, mut random) = (call(line), Random::new(1));
            let mut slots = [Slot::whole(call.keys[0].key.clone(), Some(Entry::new(lasting.clone(), None)))];
            let mut view =
                View::new(&mut slots, Store::START, &mut random, Limits::default()).with_server(&Mixed);
            let refusal = call.run(&mut view).err().map(|error| error.line().contains("finish the upgrade"));
            assert_eq!(refusal, is_refused.then_some(true), "{line}");
        }
    }
}
