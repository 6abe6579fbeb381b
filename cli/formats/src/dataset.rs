//! The contents of a file or an `appendonlydir`, in any format.
//!
//! The parts are read twice. The first pass finds damage before anything is loaded, and notes the
//! keys that commands name. The second one holds only these keys in memory for the
//! [replay](Replay); all other keys of an RDB base pass straight through.

use std::collections::HashSet;
use std::io::{BufRead, Read};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use tercet_common::UnixMillis;

use crate::aof::{self, Replay};
use crate::command::is;
use crate::effect::Effect;
use crate::replication::{MARK_BYTES, is_wrapper};
use crate::{Entry, Input, Part, jsonl, rdb, shown};

/// The number of leading bytes of a file that are used to recognise its format, and shown if it has none that is known.
const START_BYTES: usize = 16;
/// The most bytes of white space that may precede the first line of a JSON file.
const BLANK_BYTES_MAX: usize = 64 * 1024;
/// The size of the blocks to which Dragonfly fills up its files.
const BLOCK_BYTES: usize = 4096;

pub struct Dataset {
    parts: Vec<Part>,
    value_bytes_max: usize,
    /// The keys that commands name, in any database. `None` if a command may need any key.
    replayed: Option<HashSet<Bytes>>,
    unfinished: Option<String>,
    has_indexes: bool,
}

enum Item<'a> {
    Entry(Entry),
    /// A command of an AOF: its byte position in the file, and its words.
    Command(u64, &'a [Bytes]),
    SearchIndexes,
}

impl Dataset {
    /// Reads all parts to check them. No value may take more than `value_bytes_max`. `progress` is
    /// given each number of stored bytes that was read.
    pub fn check(
        mut parts: Vec<Part>,
        value_bytes_max: usize,
        progress: &dyn Fn(u64),
    ) -> anyhow::Result<Self> {
        let (mut replayed, mut unfinished, count) = (Some(HashSet::new()), None, parts.len());
        let mut has_indexes = false;
        for (nth, part) in parts.iter_mut().enumerate() {
            let label = part.label();
            let mut check = || {
                let mut input = part.input(progress)?;
                // A failed download or an empty pipe must not pass for an empty database.
                ensure!(count > 1 || !input.fill_buf()?.is_empty(), "it is empty");
                let cut = read_part(&mut input, value_bytes_max, |item| match item {
                    Item::Entry(_) if nth > 0 => bail!("at byte 0: only the base file may hold a snapshot"),
                    Item::Entry(_) => Ok(()),
                    Item::SearchIndexes => {
                        has_indexes = true;
                        Ok(())
                    }
                    Item::Command(position, words) => survey(&mut replayed, words, value_bytes_max)
                        .with_context(|| format!("the command at byte {position}")),
                })?;
                let Some(start) = cut else { return Ok(None) };
                let end = input.position();
                let cut = format!(
                    "it is cut off at byte {end}, in a command or transaction that starts at byte {start}"
                );
                ensure!(nth + 1 == count, cut);
                Ok(Some(format!("{label}: {cut}")))
            };
            unfinished = check().with_context(|| format!("reading {label}"))?;
        }
        Ok(Self { parts, value_bytes_max, replayed, unfinished, has_indexes })
    }

    /// Returns a message that says where the last file is cut off, if it is an AOF that ends in an incomplete command
    /// or transaction, as after a crash. Everything before that position is still read.
    pub fn unfinished(&self) -> Option<&str> {
        self.unfinished.as_deref()
    }

    /// Whether the dataset defines search indexes. Their definitions are not among the entries that it yields.
    pub fn has_indexes(&self) -> bool {
        self.has_indexes
    }

    pub fn stored_len(parts: &[Part]) -> u64 {
        parts.iter().map(|part| part.len).sum()
    }

    /// Gives every entry to `take`. `now` is the time for commands with a relative expiry.
    pub fn read(
        mut self,
        now: UnixMillis,
        progress: &dyn Fn(u64),
        mut take: impl FnMut(Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut replay = Replay::new(now, self.value_bytes_max);
        let is_replayed = |key: &Bytes| self.replayed.as_ref().is_none_or(|keys| keys.contains(key));
        for part in &mut self.parts {
            replay.begin_file();
            read_part(&mut part.input(progress)?, self.value_bytes_max, |item| match item {
                Item::Command(_, words) => replay.run(words),
                Item::SearchIndexes => Ok(()),
                Item::Entry(entry) => {
                    let is_held = match &entry {
                        Entry::Record(record) => is_replayed(&record.key),
                        Entry::Skipped { key, .. } => is_replayed(key),
                        Entry::Library(_) => true,
                        Entry::MediaType(_) => false,
                    };
                    if !is_held {
                        return take(entry);
                    }
                    replay.insert(entry);
                    Ok(())
                }
            })?;
        }
        replay.into_entries().try_for_each(take)
    }
}

/// Adds the keys that a command needs to `replayed`, or sets it to `None` if the command may need any key. Fails if
/// replaying the command would fail.
fn survey(
    replayed: &mut Option<HashSet<Bytes>>,
    words: &[Bytes],
    value_bytes_max: usize,
) -> anyhow::Result<()> {
    let mut note =
        |keys: &mut dyn Iterator<Item = Bytes>| replayed.iter_mut().for_each(|all| all.extend(&mut *keys));
    match Effect::of(0, words, value_bytes_max) {
        Effect::None | Effect::Select(_) => {}
        // The patterns of SORT name further keys.
        Effect::Call(row, _) if row.name == "sort" && words.iter().any(|word| word.contains(&b'*')) => {
            *replayed = None
        }
        Effect::Call(_, call) => note(&mut call.keys.iter().map(|used| used.key.bytes())),
        // The commands that follow would run in the wrong database.
        Effect::Unknown if is(&words[0], "select") || is(&words[0], "swapdb") => {
            bail!("its arguments are not numbers of databases")
        }
        Effect::Unknown if is_wrapper(words) => {
            bail!("it is from another active replica of KeyDB: run BGREWRITEAOF, or import an RDB file")
        }
        Effect::Function | Effect::Script | Effect::Unknown => {
            Replay::new(UnixMillis(0), value_bytes_max).run(words)?
        }
        Effect::Unsupported { keys, .. } => note(&mut keys.into_iter()),
        Effect::Flush(_) | Effect::FlushSlots(_) | Effect::Swap(..) => *replayed = None,
    }
    Ok(())
}

/// Detects the format of one file and passes each of its items to `take`. If the file ends in an incomplete command or
/// transaction, returns the byte position at which that begins.
fn read_part(
    input: &mut Input<impl Read>,
    value_bytes_max: usize,
    mut take: impl FnMut(Item<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<Option<u64>> {
    let start = input.peek(BLANK_BYTES_MAX)?;
    let first = start.trim_ascii_start().first().copied();
    let start = &start[..start.len().min(START_BYTES)];
    match start {
        _ if first == Some(b'[') => {
            jsonl::array::read(input, value_bytes_max, |entry| take(Item::Entry(entry)))?;
            return Ok(None);
        }
        _ if first == Some(b'{') => {
            jsonl::read(input, value_bytes_max, |entry| take(Item::Entry(entry)))?;
            return Ok(None);
        }
        _ if start.starts_with(b"REDIS") || start.starts_with(b"VALKEY") => {
            let mut reader = rdb::Reader::new(input, value_bytes_max)?;
            while let Some(entry) = reader.entry()? {
                take(Item::Entry(entry))?;
            }
            if reader.has_indexes {
                take(Item::SearchIndexes)?;
            }
            if reader.is_padded {
                let rest = input.peek(BLOCK_BYTES)?.len();
                if rest < BLOCK_BYTES && (input.position() + rest as u64).is_multiple_of(BLOCK_BYTES as u64) {
                    return Ok(None);
                }
            }
            // `redis-cli --rdb -` passes on the mark with which the server ends the transfer.
            let rest = input.peek(MARK_BYTES + 1)?;
            if rest.len() == MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit) {
                return Ok(None);
            }
        }
        [] | [b'*', ..] | [b'#', b'T', b'S', ..] => {}
        _ if start.starts_with(b"user ") => {
            bail!("at byte 0: it is an ACL file; import from the running server with --users instead")
        }
        _ => bail!(
            "at byte 0: {} is not the start of an RDB file, an AOF or JSON lines. If it is a string from \
             REST, fetch that with `Accept: application/json`, which adds its key",
            shown(start)
        ),
    }
    aof::read(input, |position, words| match &words[0].to_ascii_lowercase()[..] {
        b"ft.create" | b"ft._createifnx" | b"_ft.create" | b"_ft._createifnx" => take(Item::SearchIndexes),
        _ => take(Item::Command(position, words)),
    })
}
