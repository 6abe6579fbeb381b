//! The effect on the data of a command in an AOF or in a replication stream.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use bytes::Bytes;
use tercet_commands::{Access, Args, Call, Command, CommandError, GROUPS, Limits, wrong_arity};
use tercet_common::{Database, UnixMillis};

use crate::command::{is, number};
use crate::shown;

/// The upper bound on the size of a string during a replay, in bytes. It is twice Redis's default limit.
const STRING_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The commands that Tercet lacks and that change only the key in their first argument: those of arrays,
/// compressed bitmaps, path hashes, vector sets and dictionaries of suggestions.
#[rustfmt::skip]
const OF_FIRST_KEY: &[&str] = &[
    "ardel", "ardelrange", "arinsert", "armset", "arring", "arseek", "arset",
    "bitconvert",
    "phdel", "phmset", "phpathdel", "phset",
    "vadd", "vrem", "vsetattr",
    "ft.sugadd", "ft.sugdel",
];
/// The prefixes of the commands for other types of Redis's modules. Such a key is made by a command that has it as its
/// first argument, and no key of another type is changed.
const MODULE_PREFIXES: &[&str] = &["cf.", "cms.", "tdigest.", "topk.", "ts."];

static ROWS: LazyLock<HashMap<&[u8], &Command>> =
    LazyLock::new(|| GROUPS.iter().copied().flatten().map(|row| (row.name.as_bytes(), *row)).collect());

pub enum Effect {
    /// The command changes no key and no function.
    None,
    Select(u64),
    /// The command empties this database, or all databases if it is `None`.
    Flush(Option<u64>),
    /// A node of a Redis Cluster drops the keys of these slots.
    FlushSlots(Vec<RangeInclusive<u16>>),
    Swap(u64, u64),
    Function,
    /// A script, which may change keys that it does not declare. Since version 5, Redis logs its effects instead.
    Script,
    /// A data command that writes. The row is that of the command, not of its subcommand.
    Call(&'static Command, Call),
    /// A command that Tercet cannot run, with all the keys that it may change.
    Unsupported {
        keys: Vec<Bytes>,
        reason: String,
    },
    /// A command of which Tercet cannot tell which keys it changes.
    Unknown,
}

impl Effect {
    /// Classifies the command `words`, which runs with `database` selected. No value may grow beyond `value_bytes_max`.
    pub fn of(database: u64, words: &[Bytes], value_bytes_max: usize) -> Self {
        let Some((name, args)) = words.split_first() else { return Self::None };
        let name = name.to_ascii_lowercase();
        let name = if name == b"restore-asking" { b"restore" } else { &name[..] };
        // This is KeyDB's expiry of a member. It fails unless the key is a hash, and the key is then named.
        if let (b"pexpirememberat", [key, member, at]) = (name, args) {
            let words =
                ["hpexpireat".into(), key.clone(), at.clone(), "FIELDS".into(), "1".into(), member.clone()];
            return Self::of(database, &words, value_bytes_max);
        }
        if let Some(row) = ROWS.get(name) {
            return match parse(row, database, words, limits(value_bytes_max)) {
                Ok(call) if call.only_reads() => Self::None,
                Ok(call) => Self::Call(row, call),
                // Options that Tercet lacks may move the keys, and those of COPY and MOVE lead to another database.
                Err(_) if row.keys.are_movable() || matches!(row.name, "copy" | "move") => Self::Unknown,
                Err(error) => {
                    Self::Unsupported { keys: keys_by_row(row, words), reason: failure(row, &error) }
                }
            };
        }
        let known = match (name, args) {
            (b"select", [database]) => number(database).map(Self::Select),
            (b"flushdb", _) => Some(Self::Flush(Some(database))),
            (b"flushall", _) => Some(Self::Flush(None)),
            (b"swapdb", [a, b]) => number(a).zip(number(b)).map(|(a, b)| Self::Swap(a, b)),
            (b"trimslots", [_, _, ends @ ..]) => {
                let range = |[first, last]: &[Bytes; 2]| Some(number(first)?..=number(last)?);
                ends.as_chunks().0.iter().map(range).collect::<Option<_>>().map(Self::FlushSlots)
            }
            (b"cluster", [subcommand, slot, ..]) if is(subcommand, "flushslot") => {
                number(slot).map(|slot| Self::FlushSlots(vec![slot..=slot]))
            }
            (b"function", _) => Some(Self::Function),
            (b"eval" | b"evalsha" | b"fcall", _) => Some(Self::Script),
            (b"multi" | b"exec" | b"ping" | b"replconf" | b"publish" | b"spublish", _) => Some(Self::None),
            (b"script" | b"cluster", _) => Some(Self::None),
            (_, [key, ..]) if changes_only_first_key(name) => Some(Self::Unsupported {
                keys: vec![key.clone()],
                reason: format!("it was written by the command {}, which Tercet does not have", shown(name)),
            }),
            // The other search commands name an index.
            _ if name.starts_with(b"ft.") || name.starts_with(b"_ft.") => Some(Self::None),
            _ => None,
        };
        known.unwrap_or(Self::Unknown)
    }

    /// Returns the keys that the command names and may change, each with its database. `selected` is the database in
    /// which the command runs. A script and an unknown command give none, although they may change any.
    pub fn written_keys(&self, selected: u64) -> Vec<(u64, Bytes)> {
        match self {
            Self::Call(_, call) => {
                let written = call.keys.iter().filter(|used| used.access != Access::Read);
                written.map(|used| (used.key.database().get().into(), used.key.bytes())).collect()
            }
            Self::Unsupported { keys, .. } => keys.iter().map(|key| (selected, key.clone())).collect(),
            _ => Vec::new(),
        }
    }
}

fn changes_only_first_key(name: &[u8]) -> bool {
    OF_FIRST_KEY.iter().any(|known| name == known.as_bytes())
        || MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

pub(crate) fn limits(value_bytes_max: usize) -> Limits {
    Limits {
        value_bytes_max: value_bytes_max.min(STRING_BYTES_MAX),
        databases: Database::CLIENTS_MAX,
        is_sharded: false,
    }
}

/// Returns the message that explains why the keys of a failed command are not loaded.
pub(crate) fn failure(row: &Command, error: &CommandError) -> String {
    format!("its command {} fails in Tercet: {error}", row.name.to_uppercase())
}

fn parse(
    mut row: &'static Command,
    database: u64,
    words: &[Bytes],
    limits: Limits,
) -> Result<Call, CommandError> {
    let database = u16::try_from(database).ok().and_then(Database::new).filter(|known| !known.is_hidden());
    let database = database.ok_or(CommandError::text("ERR DB index is out of range"))?;
    let mut args = &words[1..];
    if !row.subcommands.is_empty() {
        let (name, rest) = args.split_first().ok_or_else(|| wrong_arity(row.name))?;
        row = row.subcommands.iter().copied().find(|row| is(name, row.name)).ok_or(CommandError::SYNTAX)?;
        args = rest;
    }
    let arity = usize::from(row.arity.unsigned_abs());
    let fits = if row.arity < 0 { words.len() >= arity } else { words.len() == arity };
    let parse = row.run.filter(|_| fits).ok_or_else(|| wrong_arity(row.name))?;
    parse(Args::new(row.name, database, args.to_vec(), UnixMillis::now).within(limits))
}

/// Returns the keys of a command that cannot be parsed, going by the key positions in its row of the command table.
fn keys_by_row(row: &Command, words: &[Bytes]) -> Vec<Bytes> {
    let keys = row.keys.positions();
    let (first, last) = match (usize::try_from(keys.first), usize::try_from(keys.last)) {
        (Ok(0) | Err(_), _) if row.subcommands.is_empty() => (1, 1),
        (Ok(0) | Err(_), _) => (2, 2),
        (Ok(first), Ok(last)) => (first, last),
        (Ok(first), Err(_)) => (first, words.len().saturating_sub(keys.last.unsigned_abs().into())),
    };
    words.iter().take(last + 1).skip(first).step_by(keys.step.max(1).unsigned_abs().into()).cloned().collect()
}

/// Whether this is an idempotent XADD that has added nothing. Redis logs such a duplicate with `*`,
/// and every other XADD with its id. Replayed after its receipt has expired, it would add an entry.
pub(crate) fn is_duplicate_xadd(words: &[Bytes]) -> bool {
    if !words.first().is_some_and(|name| is(name, "xadd")) {
        return false;
    }
    let (mut at, mut is_idempotent) = (2, false);
    while let Some(word) = words.get(at) {
        let has_operator = words.get(at + 1).is_some_and(|next| next == "=" || next == "~");
        is_idempotent |= is(word, "idmp") || is(word, "idmpauto");
        at += match &word.to_ascii_lowercase()[..] {
            b"idmp" => 3,
            b"idmpauto" => 2,
            b"nomkstream" | b"keepref" | b"delref" | b"acked" => 1,
            b"maxlen" | b"minid" | b"limit" => 2 + usize::from(has_operator),
            id => return is_idempotent && id == b"*",
        };
    }
    false
}
