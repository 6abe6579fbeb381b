//! The command HSETEX.

use bytes::Bytes;
use tercet_common::value::Field;

use super::ROW;
use super::fields::options_first;
use super::read::field;
use crate::expiring::{Elements, Expiry};
use crate::string::take_presence;
use crate::{
    Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips, parse_i64,
    quoted, wrong_arity,
};

pub(super) static HSETEX: Command = Command {
    name: "hsetex",
    arity: -6,
    syntax: Syntax(
        "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds \
         | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
    ),
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Set the value of one or more fields of a given hash key, and optionally set their expiration.",
    since: "8.0.0",
    complexity: "O(N) where N is the number of fields being set.",
    notes: "NX and XX ask whether the key exists, as in Valkey.",
    run: Some(hsetex),
    ..ROW
};

const ONLY_ONE_TIME: CommandError =
    CommandError::fixed("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");

#[derive(Clone, Copy)]
enum Retime {
    Keep,
    Until(Expiry),
}

#[derive(Default)]
struct Options {
    /// Set the fields only if the key exists (`XX`), or if it does not (`NX`).
    must_exist: Option<bool>,
    /// Set the fields only if all exist (`FXX`), or if none does (`FNX`).
    existing: Option<bool>,
    /// The change to the fields' expiry. With `None`, the fields do not expire.
    retime: Option<Retime>,
}

impl Options {
    /// Parses the options that precede `FIELDS`, and takes that word too.
    fn parse(args: &mut Args) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while !args.take_keyword("FIELDS") {
            if take_presence(args, &mut options.must_exist)? {
                continue;
            }
            if let Some(existing) = args.take_choice(&[("FNX", false), ("FXX", true)]) {
                if options.existing.replace(existing).is_some() {
                    return Err(CommandError::text("ERR Only one of FXX or FNX arguments can be specified"));
                }
                continue;
            }
            let retime = match Expiry::take(args, HSETEX.name) {
                Ok(Some(expiry)) => Retime::Until(expiry),
                Ok(None) if args.take_keyword("KEEPTTL") => Retime::Keep,
                Ok(None) => {
                    let word = args.next_bytes()?;
                    return Err(CommandError::text(format!("ERR unknown argument: {}", quoted(&word))));
                }
                // A second expiry option is refused as such, even if its number is invalid.
                Err(_) if options.retime.is_some() => return Err(ONLY_ONE_TIME),
                Err(error) => return Err(error),
            };
            if options.retime.replace(retime).is_some() {
                return Err(ONLY_ONE_TIME);
            }
        }
        Ok(options)
    }
}

fn hsetex(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let mut args = options_first(args, 2);
    let Options { must_exist, existing, retime } = Options::parse(&mut args)?;
    let count = parse_i64(&args.next_bytes()?).and_then(|count| i32::try_from(count).ok());
    let count = count.and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(CommandError::text("ERR invalid number of fields"))?;
    if count.checked_mul(2) != Some(args.len()) {
        return Err(wrong_arity(HSETEX.name));
    }
    let words = args.rest();
    Ok(Call::update(key, move |view| {
        let now = view.now();
        let until = match retime {
            Some(Retime::Until(expiry)) => Some(expiry.at(now)?),
            Some(Retime::Keep) | None => None,
        };
        if must_exist == Some(view.hash(0)?.is_none()) {
            return Ok(Reply::Integer(0));
        }
        let fields = || words.as_chunks().0.iter().map(|[name, value]: &[Bytes; 2]| (name, value));
        if let Some(existing) = existing {
            for (name, _) in fields() {
                if field(view, name)?.is_some() != existing {
                    return Ok(Reply::Integer(0));
                }
            }
        }
        let hash = view.hash_mut(0)?;
        for (name, value) in fields() {
            let expires_at = match retime {
                Some(Retime::Keep) => hash.get(name, now).and_then(|old| old.expires_at),
                _ => until,
            };
            hash.insert(name.clone(), Field { value: value.clone(), expires_at }, now);
        }
        // If the hash is left empty, the event `del` must follow the expiry's event, and not `hset`.
        if view.exists(0) {
            view.notify(0, Event::hash("hset"));
        } else {
            view.notify_only(0, Event::hash("hset"));
        }
        view.notify_if(until.is_some(), 0, Elements::Fields.event(until, now));
        Ok(Reply::Integer(1))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn setting_with_an_expiry() {
        Store::check(
            r#"
            hsetex h ex 10 fields 2 a 1 b 2 => :1
            hpexpiretime h fields 2 a b => [:1700000010000, :1700000010000]
            hsetex h keepttl fields 2 a 3 c 4 => :1
            hpexpiretime h fields 2 a c => [:1700000010000, :-1]
            hsetex h fields 1 a 5 => :1
            hpexpiretime h fields 1 a => [:-1]
            hgetall h => {"a": "5", "b": "2", "c": "4"}
            hsetex h pxat 1 fields 2 a 1 d 1 => :1
            hgetall h => {"b": "2", "c": "4"}
            hsetex new ex 0 fields 1 a 1 => :1
            hlen new => :0
            "#,
        );
    }

    #[test]
    fn conditions_decide_whether_the_fields_are_set() {
        Store::check(
            r#"
            hsetex h fxx fields 1 a 1 => :0
            hsetex h xx fields 1 a 1 => :0
            hsetex other nx fields 1 a 1 => :1
            hsetex other nx fields 1 b 1 => :0
            hsetex other xx fields 1 b 1 fnx px 50 => :1
            hpttl other fields 2 a b => [:-1, :50]
            hsetex h fnx fields 2 a 1 b 2 => :1
            hsetex h ex 10 fnx fields 2 b 3 c 3 => :0
            hsetex h fxx fields 2 b 3 c 3 => :0
            hsetex h FXX fields 2 a 3 b 4 => :1
            hgetall h => {"a": "3", "b": "4"}
            "#,
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            hsetex h fields 2 a 1 => -ERR wrong number of arguments for 'hsetex' command
            hsetex h fields 1 a 1 b => -ERR wrong number of arguments for 'hsetex' command
            hsetex h fxx ex 10 fields => -ERR wrong number of arguments for 'hsetex' command
            hsetex h fields 0 a 1 => -ERR invalid number of fields
            hsetex h fields 3000000000 a 1 => -ERR invalid number of fields
            hsetex h persist fields 1 a 1 => -ERR unknown argument: persist
            hsetex h fnx fxx fields 1 a 1 => -ERR Only one of FXX or FNX arguments can be specified
            hsetex h ex 10 keepttl fields 1 a 1 => -ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified
            hsetex h keepttl px x fields 1 a 1 => -ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified
            hsetex h ex x foo 1 a 1 => -ERR value is not an integer or out of range
            hsetex h fxx exat 99999999999 fields 1 a 1 => -ERR invalid expire time in 'hsetex' command
            hsetex h ex -1 fields 1 a 1 => -ERR invalid expire time, must be >= 0
            hsetex h ex 9223372036854775807 fields 1 a 1 => -ERR invalid expire time in 'hsetex' command
            sadd s m => :1
            hsetex s fields 1 a 1 => -WRONGTYPE Operation against a key holding the wrong kind of value
            "#,
        );
    }
}
