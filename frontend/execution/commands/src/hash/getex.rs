//! The commands HGETEX and HGETDEL.

use bytes::Bytes;
use tercet_common::value::Field;

use super::ROW;
use super::fields::{BAD_COUNT, next_fields, options_first};
use crate::expiring::{Elements, Expiry};
use crate::{Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips};

pub(super) static HGETEX: Command = Command {
    name: "hgetex",
    arity: -5,
    syntax: Syntax(
        "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds \
         | PERSIST] FIELDS numfields field [field ...]",
    ),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_CHANGE)]),
    tips: Tips::None,
    summary: "Get the value of one or more fields of a given hash key, and optionally set their expiration.",
    since: "8.0.0",
    complexity: "O(N) where N is the number of specified fields",
    run: Some(hgetex),
    ..ROW
};

pub(super) static HGETDEL: Command = Command {
    name: "hgetdel",
    syntax: Syntax("key FIELDS numfields field [field ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE)]),
    tips: Tips::None,
    summary: "Returns the value of a field and deletes it from the hash.",
    run: Some(hgetdel),
    ..HGETEX
};

/// HGETEX's change to the expiry of the fields.
enum Retime {
    Keep,
    Persist,
    Until(Expiry),
}

fn parse(mut args: Args) -> Result<(Retime, Vec<Bytes>), CommandError> {
    let retime = match Expiry::take(&mut args, HGETEX.name)? {
        Some(expiry) => Retime::Until(expiry),
        None if args.take_keyword("PERSIST") => Retime::Persist,
        None => Retime::Keep,
    };
    Ok((retime, next_fields(&mut args, BAD_COUNT)?))
}

fn hgetex(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let request = parse(options_first(args, 1));
    Ok(Call::update(key, move |view| {
        // As in Redis, a key of another type is reported before an invalid argument.
        view.hash(0)?;
        let (retime, fields) = request.as_ref().map_err(Clone::clone)?;
        let now = view.now();
        let expires_at = match retime {
            Retime::Until(expiry) => Some(expiry.at(now)?),
            Retime::Keep | Retime::Persist => None,
        };
        let hash = view.hash_mut(0)?;
        let mut is_changed = false;
        let get = |name: &Bytes| {
            let Some(field) = hash.get(name, now) else { return Reply::Null };
            let value = field.value.clone();
            if !matches!(retime, Retime::Keep) && field.expires_at != expires_at {
                hash.insert(name.clone(), Field { expires_at, ..field }, now);
                is_changed = true;
            }
            Reply::Bulk(value)
        };
        let values = Reply::array(fields.iter().map(get));
        view.notify_if(is_changed, 0, Elements::Fields.event(expires_at, now));
        Ok(values)
    }))
}

fn hgetdel(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let fields = next_fields(&mut args, BAD_COUNT);
    Ok(Call::update(key, move |view| {
        view.hash(0)?;
        let fields = fields.as_ref().map_err(Clone::clone)?;
        let now = view.now();
        let hash = view.hash_mut(0)?;
        let take = |name: &Bytes| Reply::bulk_or_null(hash.remove(name, now).map(|field| field.value));
        let values: Vec<Reply> = fields.iter().map(take).collect();
        view.notify_if(values.iter().any(|value| *value != Reply::Null), 0, Event::hash("hdel"));
        Ok(Reply::Array(values))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn getting_and_changing_the_expiry() {
        Store::check(
            r#"
            hset h a 1 b 2 => :2
            hgetex h ex 10 fields 2 a x => ["1", nil]
            hgetex h fields 2 a b => ["1", "2"]
            hpexpiretime h fields 2 a b => [:1700000010000, :-1]
            hgetex h pxat 4000000000000 fields 1 a => ["1"]
            hpexpiretime h fields 1 a => [:4000000000000]
            hgetex h fields 1 a px 50 => ["1"]
            hpexpire h 90 fields 1 a nx => [:0]
            hpttl h fields 1 a => [:50]
            hgetex h persist fields 1 a => ["1"]
            hpexpiretime h fields 1 a => [:-1]
            hgetex h px 0 fields 2 a a => ["1", nil]
            hgetall h => {"b": "2"}
            hgetex missing ex 10 fields 2 a b => [nil, nil]
            "#,
        );
    }

    #[test]
    fn getting_and_deleting() {
        Store::check(
            r#"
            hset h a 1 b 2 => :2
            hgetdel h fields 3 a a x => ["1", nil, nil]
            hgetall h => {"b": "2"}
            hgetdel h fields 1 b => ["2"]
            sadd h m => :1
            hgetdel missing fields 1 a => [nil]
            "#,
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        Store::check(
            r#"
            hgetex h ex x foo 1 a => -ERR value is not an integer or out of range
            hgetex h ex -1 fields 1 a => -ERR invalid expire time, must be >= 0
            hgetex h exat 99999999999 fields 1 a => -ERR invalid expire time in 'hgetex' command
            hgetex h ex 10 px 10 fields 1 a => -ERR Mandatory argument FIELDS is missing or not at the right position
            hgetex h keepttl fields 1 a => -ERR Mandatory argument FIELDS is missing or not at the right position
            hgetex h fields 0 a => -ERR Number of fields must be a positive integer
            hgetex h fields 1 a b => -ERR The `numfields` parameter must match the number of arguments
            hgetdel h fields 0 a => -ERR Number of fields must be a positive integer
            hgetdel h fields 2 a => -ERR The `numfields` parameter must match the number of arguments
            hgetdel h foo 1 a => -ERR Mandatory argument FIELDS is missing or not at the right position
            sadd s m => :1
            hgetex s ex x fields 1 a => -WRONGTYPE Operation against a key holding the wrong kind of value
            hgetdel s fields 0 a => -WRONGTYPE Operation against a key holding the wrong kind of value
            "#,
        );
    }
}
