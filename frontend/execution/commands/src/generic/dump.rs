//! The commands DUMP and RESTORE.

use bytes::Bytes;
use tercet_common::{Value, pages};

use super::ROW;
use crate::ttl::{Base, Deadline, Unit};
use crate::{
    Args, Call, Category, Clock, Command, CommandError, Entry, Event, Flag, KeyFlags, KeySpec, Keys, Limits,
    Property, Reply, Syntax, Tips, Usage, View, parse_i64, rdb,
};

/// The size of the largest payload that is decoded in its connection's task.
const INLINE_BYTES_MAX: usize = 16 << 20;

pub(super) static DUMP: Command = Command {
    name: "dump",
    arity: 2,
    syntax: Syntax("key"),
    flags: &[Flag::ReadOnly],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns a serialized representation of the value stored at a key.",
    since: "2.6.0",
    complexity: "O(N) where N is the length of the value.",
    notes: "Redis's RDB format, never compressed; Redis 5 restores the basic types.",
    run: Some(dump),
    ..ROW
};

pub(super) static RESTORE: Command = Command {
    name: "restore",
    arity: -4,
    syntax: Syntax(
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency] [NO-EVICT]",
    ),
    flags: &[Flag::Write, Flag::DenyOom],
    keys: Keys(&[KeySpec::at(1, KeyFlags::REPLACE)]),
    tips: Tips::None,
    categories: &[Category::Keyspace, Category::Dangerous],
    properties: &[Property::TakesPayload],
    summary: "Creates a key from the serialized representation of a value.",
    since: "2.6.0",
    complexity: "O(N) where N is the length of the value.",
    notes: "`NO-EVICT` is not in Redis: it blesses the key, as `BLESS SET` does.",
    run: Some(restore),
    ..ROW
};

pub(super) static RESTORE_ASKING: Command = Command {
    name: "restore-asking",
    syntax: Syntax(
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency] [NO-EVICT]",
    ),
    flags: &[Flag::Write, Flag::DenyOom, Flag::Asking],
    keys: Keys(&[KeySpec::at(1, KeyFlags::REPLACE)]),
    tips: Tips::None,
    summary: "RESTORE, as MIGRATE sends it from a node of a Redis Cluster.",
    since: "3.0.0",
    ..RESTORE
};

fn dump(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    Ok(Call::read(key, |view| {
        Ok(view.entry(0).map_or(Reply::Null, |entry| Reply::Bulk(rdb::dump(&entry.value))))
    }))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Options {
    replace: bool,
    absolute_ttl: bool,
    blesses: bool,
    usage: Option<Usage>,
}

impl Options {
    fn parse(args: &mut Args) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let (mut idle_time, mut frequency) = (false, false);
        while !args.is_empty() {
            if args.take_keyword("REPLACE") {
                options.replace = true;
            } else if args.take_keyword("ABSTTL") {
                options.absolute_ttl = true;
            } else if args.take_keyword("NO-EVICT") {
                options.blesses = true;
            } else if !frequency && args.len() >= 2 && args.take_keyword("IDLETIME") {
                idle_time = true;
                let Ok(seconds) = u64::try_from(args.next_i64()?) else {
                    return Err(CommandError::text("ERR Invalid IDLETIME value, must be >= 0"));
                };
                options.usage = Some(Usage::IdleSeconds(seconds.try_into().unwrap_or(u32::MAX)));
            } else if !idle_time && args.len() >= 2 && args.take_keyword("FREQ") {
                frequency = true;
                let Ok(count) = u8::try_from(args.next_i64()?) else {
                    return Err(CommandError::text("ERR Invalid FREQ value, must be >= 0 and <= 255"));
                };
                options.usage = Some(Usage::Frequency(count));
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(options)
    }
}

fn restore(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let ttl = args.next_bytes()?;
    let payload = args.next_bytes()?;
    let options = Options::parse(&mut args)?;
    let clock = args.clock();
    let busy = || Err(CommandError::text("BUSYKEY Target key name already exists."));
    if rdb::is_of_module(&payload) || payload.len() > INLINE_BYTES_MAX {
        // A document or a large collection may hold millions of values, so it is decoded where the call can move to a
        // thread.
        return Ok(Call::update(key, move |view| {
            if !options.replace && view.exists(0) {
                return busy();
            }
            pages::spend(payload.len() / 64);
            let (value, deadline) = parse(&ttl, &payload, options, &view.limits, clock)?;
            put(view, value, deadline, options)
        }));
    }
    let parsed = parse(&ttl, &payload, options, &args.limits(), clock);
    if options.replace {
        let (value, deadline) = parsed?;
        return Ok(Call::overwrite(key, move |view| put(view, value.clone(), deadline, options)));
    }
    // As in Redis, a key in the way is reported before a wrong payload is.
    Ok(Call::update(key, move |view| {
        if view.exists(0) {
            return busy();
        }
        let (value, deadline) = parsed.clone()?;
        put(view, value, deadline, options)
    }))
}

fn put(
    view: &mut View<'_>,
    value: Value,
    deadline: Option<Deadline>,
    options: Options,
) -> Result<Reply, CommandError> {
    if options.blesses || value.has_expiring_members() {
        view.check_no_earlier_release()?;
    }
    let expires_at = deadline.map(|deadline| deadline.at(view.now()));
    match expires_at {
        Some(at) if at.has_come(view.now()) => view.delete(0),
        _ => {
            view.set(0, Entry { value, expires_at, is_blessed: options.blesses });
            view.notify_only(0, Event::NEW);
        }
    }
    view.notify_stored(0, Event::generic("restore"));
    if let Some(usage) = options.usage {
        view.server.set_usage(view.key(0), usage, view.now());
    }
    Ok(Reply::OK)
}

/// Decodes the arguments of RESTORE, and returns the value with its expiry, if it has one.
fn parse(
    ttl: &[u8],
    payload: &Bytes,
    options: Options,
    limits: &Limits,
    clock: Clock,
) -> Result<(Value, Option<Deadline>), CommandError> {
    let ttl = parse_i64(ttl).ok_or(CommandError::NOT_AN_INTEGER)?;
    if ttl < 0 {
        return Err(CommandError::text("ERR Invalid TTL value, must be >= 0"));
    }
    let base = if options.absolute_ttl { Base::Epoch } else { Base::Now };
    let deadline =
        if ttl == 0 { None } else { Some(Deadline::new(ttl, Unit::Millis, base, RESTORE.name, clock)?) };
    let value = rdb::restore(payload, limits).map_err(|error| match error {
        rdb::RestoreError::TooLarge { .. } => CommandError::fatal(format!("ERR {error}")),
        _ => CommandError::text(format!("ERR {error}")),
    })?;
    Ok((value, deadline))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::testing::Store;

    #[test]
    fn payloads_dumped_by_redis_are_restored() {
        // Dumped by Redis: "v" by 2.6, the others by 7.0.
        Store::check(
            r#"
            restore k 0 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" => +OK
            get k => "v"
            restore-asking moved 0 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" => +OK
            restore k 0 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" => -BUSYKEY Target key name already exists.
            restore k 0 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" replace => +OK
            restore k 5000 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" replace => +OK
            pexpiretime k => :1700000005000
            restore k 4000000000000 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" replace absttl => +OK
            pexpiretime k => :4000000000000
            restore k 1 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" replace absttl => +OK
            exists k => :0
            restore k 0 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" IDLETIME 1000 => +OK
            restore k 0 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" freq 255 REPLACE => +OK
            "#,
        );
    }

    #[test]
    fn a_checksum_of_zero_means_none() {
        Store::check(
            r#"
            restore k 0 "\x00\x01v\xff\x00\x00\x00\x00\x00\x00\x00\x00\x00" => -ERR DUMP payload version or checksum are wrong
            restore k 0 "\x00\x35v\x06\x00\x00\x00\x00\x00\x00\x00\x00\x00" => -ERR Bad data format
            restore k 0 "\x00\x01v\x06\x00\x00\x00\x00\x00\x00\x00\x00\x00" => +OK
            get k => "v"
            "#,
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            restore k 0 junk => -ERR DUMP payload version or checksum are wrong
            restore k 0 "\x00\x01w\x06\x00\x07\xe5\xa62\xecm\xb6]" => -ERR DUMP payload version or checksum are wrong
            restore k -1 "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" => -ERR Invalid TTL value, must be >= 0
            restore k x "\x00\x01v\x06\x00\x07\xe5\xa62\xecm\xb6]" => -ERR value is not an integer or out of range
            restore k 0 junk nonsense => -ERR syntax error
            restore k 0 junk idletime => -ERR syntax error
            restore k 0 junk idletime -1 => -ERR Invalid IDLETIME value, must be >= 0
            restore k 0 junk idletime x => -ERR value is not an integer or out of range
            restore k 0 junk freq 256 => -ERR Invalid FREQ value, must be >= 0 and <= 255
            restore k 0 junk idletime 1 freq 1 => -ERR syntax error
            exists k => :0
            set k v => +OK
            restore k 0 junk => -BUSYKEY Target key name already exists.
            restore k 0 junk replace => -ERR DUMP payload version or checksum are wrong
            get k => "v"
            "#,
        );
    }

    #[test]
    fn a_dump_restores_to_the_same_value() {
        let mut store = Store::default();
        let mut run =
            |words: &[&[u8]]| store.run(&words.iter().map(|w| Bytes::copy_from_slice(w)).collect::<Vec<_>>());
        for value in [&b""[..], b"v", b"\x00\xff", b"-128", b"32767", b"2147483648", &[b'x'; 20_000]] {
            run(&[b"set", b"k", value]);
            let Reply::Bulk(dumped) = run(&[b"dump", b"k"]) else { panic!("no dump") };
            assert_eq!(run(&[b"restore", b"copy", b"0", &dumped, b"replace"]), Reply::OK);
            assert_eq!(run(&[b"get", b"copy"]), Reply::Bulk(Bytes::copy_from_slice(value)));
        }
        assert_eq!(run(&[b"dump", b"missing"]), Reply::Null);
    }
}
