//! Where a command's keys are and what becomes of them, as COMMAND INFO and GETKEYSANDFLAGS tell
//! it.
//!
//! Most of it follows from a row. What cannot (whether old values are read, whether keys end,
//! commands that treat their first key unlike the others, keys whose place only other arguments
//! tell) stands here, in the words of Redis's key specifications: RO, RW, OW (overwritten whatever
//! it holds), RM; and `access`, `update`, `insert`, `delete` for what happens to the value.

use bytes::Bytes;
use tercet_commands::{Access, Flag, Keys, Reply};

use crate::command::table::Entry;

pub(super) type Flags = &'static [&'static str];

const READ: Flags = &["RO", "access"];
/// The key flags of a command that reads only a key's metadata, such as its existence or type, and
/// not its value.
const READ_ONLY: Flags = &["RO"];
const CHANGE: Flags = &["RW", "update"];
const READ_CHANGE: Flags = &["RW", "access", "update"];
/// Reads, but may store what it read in another form.
const READ_WRITE: Flags = &["RW", "access"];
const READ_REMOVE: Flags = &["RW", "access", "delete"];
const REMOVE: Flags = &["RM", "delete"];
const GROW: Flags = &["RW", "insert"];
const READ_GROW: Flags = &["RW", "access", "insert"];
const SHRINK: Flags = &["RW", "delete"];
const CHANGE_SHRINK: Flags = &["RW", "update", "delete"];
const REPLACE: Flags = &["OW", "update"];
const CREATE: Flags = &["OW", "insert"];
/// The key flags of a command whose arguments decide whether it reads the key, updates it, or both.
const VARIABLE: Flags = &["RW", "access", "update", "variable_flags"];
const VARIABLE_SHRINK: Flags = &["RW", "delete", "variable_flags"];

/// One key specification of COMMAND INFO: where in a command's arguments the search for keys
/// begins, how to find them from there, and how they are used.
struct KeySpec {
    notes: Option<&'static str>,
    flags: Flags,
    begin: Begin,
    find: Find,
}

enum Begin {
    Index(i16),
    /// The keys begin after this keyword, which is searched for from the given argument index on.
    Keyword(&'static str, i16),
    /// Only the command's parser can tell where the keys begin.
    Unknown,
}

enum Find {
    /// `last` counts from the first key, or from the end where it is negative. Of what is left, one
    /// part in `limit` is keys.
    Range {
        last: i16,
        step: i16,
        limit: i16,
    },
    /// The keys are preceded by an argument that gives their number.
    Counted {
        step: i16,
    },
    Unknown,
}

const ONE_KEY: Find = Find::Range { last: 0, step: 1, limit: 0 };
const COUNTED_KEYS: Find = Find::Counted { step: 1 };
const SCRIPT_WRITES: &str = "We cannot tell how the keys will be used so we assume the worst, RW and UPDATE";
const SCRIPT_READS: &str = "We cannot tell how the keys will be used so we assume the worst, RO and ACCESS";
const BY_AND_GET: &str = "For the optional BY/GET keyword. It is marked 'unknown' because the key names derive from the \
                          content of the key we sort";
const STORE: &str = "For the optional STORE keyword. It is marked 'unknown' because the keyword can appear anywhere in \
                     the argument array";

/// Returns the specifications of a command's keys whose positions depend on other arguments, such
/// as a count or a keyword.
fn searched_keys(entry: &Entry) -> Vec<KeySpec> {
    let counted = |flags, at| vec![KeySpec::new(flags, Begin::Index(at), COUNTED_KEYS)];
    let scripted = |flags, notes| {
        vec![KeySpec { notes: Some(notes), ..KeySpec::new(flags, Begin::Index(2), COUNTED_KEYS) }]
    };
    let streams = |from| {
        let half_of_the_rest = Find::Range { last: -1, step: 1, limit: 2 };
        vec![KeySpec::new(READ, Begin::Keyword("STREAMS", from), half_of_the_rest)]
    };
    let stored = |from| {
        let behind = |word| KeySpec::new(REPLACE, Begin::Keyword(word, from), ONE_KEY);
        vec![behind("STORE"), behind("STOREDIST")]
    };
    match entry.name {
        "evalsha" => counted(READ_CHANGE, 2),
        "evalsha_ro" => counted(READ, 2),
        "eval" | "fcall" => scripted(READ_CHANGE, SCRIPT_WRITES),
        "eval_ro" | "fcall_ro" => scripted(READ, SCRIPT_READS),
        "lmpop" | "zmpop" => counted(READ_REMOVE, 1),
        "blmpop" | "bzmpop" => counted(READ_REMOVE, 2),
        "sintercard" | "zdiff" | "zinter" | "zintercard" | "zunion" => counted(READ, 1),
        "zdiffstore" | "zinterstore" | "zunionstore" => counted(READ, 2),
        "msetex" => vec![KeySpec::new(REPLACE, Begin::Index(1), Find::Counted { step: 2 })],
        "xread" => streams(1),
        "xreadgroup" => streams(4),
        "georadius" => stored(6),
        "georadiusbymember" => stored(5),
        "sort" => vec![KeySpec::unknown(READ, BY_AND_GET), KeySpec::unknown(REPLACE, STORE)],
        "sort_ro" => vec![KeySpec::unknown(READ, BY_AND_GET)],
        _ => Vec::new(),
    }
}

/// The places that COMMAND reports as keys. Redis counts shard channels among them.
pub(super) fn routed_by(entry: &Entry) -> Keys {
    match entry.name {
        "spublish" => Keys::FIRST,
        "ssubscribe" | "sunsubscribe" => Keys::ALL,
        _ => entry.spec.keys,
    }
}

/// Returns the specifications of a command's keys at the fixed positions that its row names.
fn fixed_keys(entry: &Entry) -> Vec<KeySpec> {
    let Keys { first, last, step } = routed_by(entry);
    if first == 0 {
        return Vec::new();
    }
    let (flags, others) = flags_of(entry);
    let notes = match entry.name {
        "set" => Some("RW and ACCESS due to the optional `GET` argument"),
        "bitfield" => Some("This command allows both access and modification of the key"),
        "getex" => Some("RW and UPDATE because it changes the TTL"),
        "pfcount" => {
            Some("RW because it may change the internal representation of the key, and propagate to replicas")
        }
        "xadd" => Some("UPDATE instead of INSERT because of the optional trimming feature"),
        _ => None,
    };
    let range = |first: i16, last: i16| Find::Range {
        last: if last < 0 { last } else { last - first },
        step,
        limit: 0,
    };
    let first_of_all = |find| KeySpec { notes, ..KeySpec::new(flags, Begin::Index(first), find) };
    match others {
        None => vec![first_of_all(range(first, last))],
        Some(others) => {
            let others = KeySpec::new(others, Begin::Index(first + 1), range(first + 1, last));
            vec![first_of_all(ONE_KEY), others]
        }
    }
}

/// Returns the key flags of a command's keys at fixed positions. The second value is set if the
/// keys after the first have different flags, as the sources of a destination do.
fn flags_of(entry: &Entry) -> (Flags, Option<Flags>) {
    let flags = match entry.name {
        "bitfield" | "set" => VARIABLE,
        "bitop" | "geosearchstore" | "sdiffstore" | "sunionstore" | "zrangestore" => {
            return (REPLACE, Some(READ));
        }
        "sinterstore" => return (CHANGE, Some(READ)),
        "pfmerge" => return (READ_GROW, Some(READ)),
        "copy" => return (READ, Some(REPLACE)),
        "rename" => return (READ_REMOVE, Some(REPLACE)),
        "renamenx" => return (READ_REMOVE, Some(CREATE)),
        "blmove" | "brpoplpush" | "lmove" | "rpoplpush" | "smove" => return (READ_REMOVE, Some(GROW)),
        "append"
        | "hsetnx"
        | "linsert"
        | "lpush"
        | "lpushx"
        | "pfadd"
        | "rpush"
        | "rpushx"
        | "sadd"
        | "xgroup|create"
        | "xgroup|createconsumer" => GROW,
        "hdel" | "lrem" | "ltrim" | "srem" | "xautoclaim" | "xdel" | "xgroup|delconsumer"
        | "xgroup|destroy" | "xtrim" | "zrem" | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore" => {
            SHRINK
        }
        "blpop" | "brpop" | "bzpopmax" | "bzpopmin" | "getdel" | "lpop" | "rpop" | "spop" | "zpopmax"
        | "zpopmin" => READ_REMOVE,
        "decr" | "decrby" | "getex" | "getset" | "hincrby" | "hincrbyfloat" | "incr" | "incrby"
        | "incrbyfloat" | "move" | "setbit" | "zincrby" => READ_CHANGE,
        "hgetdel" => READ_REMOVE,
        "hgetex" | "increx" => READ_CHANGE,
        "delex" => VARIABLE_SHRINK,
        "xdelex" => SHRINK,
        "xackdel" => CHANGE_SHRINK,
        "del" | "delifeq" | "unlink" => REMOVE,
        "json.arrpop" => READ_REMOVE,
        "json.numincrby" | "json.nummultby" | "json.numpowby" | "json.toggle" => READ_CHANGE,
        "mset" | "psetex" | "restore" | "restore-asking" | "setex" | "zdiffstore" | "zinterstore"
        | "zunionstore" => REPLACE,
        "msetnx" | "setnx" => CREATE,
        "exists" | "hexists" | "hlen" | "hstrlen" | "llen" | "memory|usage" | "scard" | "sismember"
        | "strlen" | "touch" | "type" | "watch" | "xlen" | "zcard" => READ_ONLY,
        name if name.starts_with("object|") => READ_ONLY,
        "pfcount" | "pfdebug" => READ_WRITE,
        "georadius" | "georadiusbymember" | "sort" => READ,
        _ if entry.has(Flag::PubSub) => &["not_key"],
        _ if entry.has(Flag::Write) => CHANGE,
        _ => READ,
    };
    (flags, None)
}

/// The flags of each of the command's keys, in their order.
pub(super) fn flags_in(entry: &Entry, words: &[Bytes]) -> impl Iterator<Item = Flags> + use<> {
    // SET's value and BITFIELD's key are no options.
    let first_option = if entry.name == "set" { 3 } else { 2 };
    let has =
        |name: &str| words.iter().skip(first_option).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let compares = || ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].into_iter().any(has);
    let (first, others) = match entry.name {
        "set" if has("GET") => (READ_CHANGE, None),
        "set" => (if compares() { CHANGE } else { REPLACE }, None),
        "delex" => (if compares() { SHRINK } else { REMOVE }, None),
        "bitfield" => (if has("SET") || has("INCRBY") { READ_CHANGE } else { READ }, None),
        _ => flags_of(entry),
    };
    std::iter::once(first).chain(std::iter::repeat(others.unwrap_or(first)))
}

/// Returns the key flags for a key whose position only the arguments tell, from the way that the
/// parsed command accesses it.
pub(super) fn flags_of_use(access: Access) -> Flags {
    match access {
        Access::Read => READ,
        // LMPOP and ZMPOP; no other command looks for the key to change.
        Access::Update => READ_REMOVE,
        Access::Overwrite => REPLACE,
    }
}

/// Returns the key flags of the keys that are passed to a script or function.
pub(super) fn flags_of_script(is_read_only: bool) -> Flags {
    if is_read_only { READ } else { READ_CHANGE }
}

pub(super) fn status_set(names: impl Iterator<Item = String>) -> Reply {
    Reply::Set(names.map(|name| Reply::Simple(name.into())).collect())
}

pub(super) fn flag_set(flags: Flags) -> Reply {
    status_set(flags.iter().map(|flag| (*flag).to_owned()))
}

/// All specifications, as COMMAND INFO shows them.
pub(super) fn describe(entry: &Entry) -> Reply {
    let specs = fixed_keys(entry).into_iter().chain(searched_keys(entry));
    Reply::Set(specs.map(KeySpec::describe).collect())
}

impl KeySpec {
    fn new(flags: Flags, begin: Begin, find: Find) -> Self {
        Self { notes: None, flags, begin, find }
    }

    fn unknown(flags: Flags, notes: &'static str) -> Self {
        Self { notes: Some(notes), ..Self::new(flags, Begin::Unknown, Find::Unknown) }
    }

    fn describe(self) -> Reply {
        let field = |name: &'static str, value| (Reply::bulk(name), value);
        let number = |name, n: i16| field(name, Reply::Integer(n.into()));
        let typed = |kind: &'static str, spec| {
            Reply::Map(vec![field("type", Reply::bulk(kind)), field("spec", Reply::Map(spec))])
        };
        let begin = match self.begin {
            Begin::Index(index) => typed("index", vec![number("index", index)]),
            Begin::Keyword(word, from) => {
                typed("keyword", vec![field("keyword", Reply::bulk(word)), number("startfrom", from)])
            }
            Begin::Unknown => typed("unknown", Vec::new()),
        };
        let find = match self.find {
            Find::Range { last, step, limit } => {
                typed("range", vec![number("lastkey", last), number("keystep", step), number("limit", limit)])
            }
            Find::Counted { step } => {
                typed("keynum", vec![number("keynumidx", 0), number("firstkey", 1), number("keystep", step)])
            }
            Find::Unknown => typed("unknown", Vec::new()),
        };
        let notes = self.notes.map(|notes| field("notes", Reply::bulk(notes)));
        let rest =
            [field("flags", flag_set(self.flags)), field("begin_search", begin), field("find_keys", find)];
        Reply::Map(notes.into_iter().chain(rest).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::TABLE;

    fn flags(line: &str) -> Vec<String> {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let entry = TABLE.resolve(&words).unwrap();
        let keys = entry.key_places(words.len()).count();
        flags_in(entry, &words).take(keys).map(|flags| flags.join(" ")).collect()
    }

    #[test]
    fn key_flags_follow_the_command_and_its_options() {
        assert_eq!(flags("SET a 1"), ["OW update"]);
        assert_eq!(flags("SET get 1"), ["OW update"], "a key is no option");
        assert_eq!(flags("SET a 1 get"), ["RW access update"]);
        assert_eq!(flags("SET a 1 IFEQ 0"), ["RW update"]);
        assert_eq!(flags("DELEX a"), ["RM delete"]);
        assert_eq!(flags("DELEX a IFNE 0"), ["RW delete"]);
        assert_eq!(flags("BITFIELD a GET u8 0"), ["RO access"]);
        assert_eq!(flags("BITFIELD a INCRBY u8 0 1"), ["RW access update"]);
        assert_eq!(flags("BITOP AND d a b"), ["OW update", "RO access", "RO access"]);
        assert_eq!(flags("COPY a b"), ["RO access", "OW update"]);
        assert_eq!(flags("DEL a b"), ["RM delete", "RM delete"]);
        assert_eq!(flags("OBJECT ENCODING a"), ["RO"]);
    }
}
