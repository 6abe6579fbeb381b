//! Runs the commands of an AOF in memory, with the functions that the frontend uses.
//!
//! They cannot be sent to the cluster. There a key would expire half way through its history
//! (`SET k 1 PXAT yesterday`, `PERSIST k`), a flush would delete keys that are not the file's, and
//! a command whose reply is lost could not be repeated.
//!
//! A key that an unsupported command has written is *skipped*: we keep the reason instead of a value.
//! So is every key that is computed from it, until it is deleted or overwritten.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use tercet_commands::rdb::restore_functions;
use tercet_commands::{self as commands, Access, Call, Change, Command, CommandError, Random, Slot, View};
use tercet_common::{Database, Key, UnixMillis, Value};

use crate::command::is;
use crate::effect::{Effect, failure, limits};
use crate::{Entry, Record, shown};

/// The time at which commands run. Nothing has expired by then: Redis logs each expiry as a deletion.
const FROZEN: UnixMillis = UnixMillis(0);

/// The replay's state of one key: its value and expiry, or the reason why the key is skipped.
type ReplayedKey = Result<commands::Entry, String>;

pub(crate) struct Replay {
    databases: BTreeMap<u64, HashMap<Bytes, ReplayedKey>>,
    /// The source text of each function library, by the library's name.
    libraries: BTreeMap<Vec<u8>, Bytes>,
    selected: u64,
    random: Random,
    /// The time for commands that depend on it, such as EXPIRE.
    now: UnixMillis,
    value_bytes_max: usize,
}

impl Replay {
    pub(crate) fn new(now: UnixMillis, value_bytes_max: usize) -> Self {
        let (databases, libraries) = Default::default();
        Self { databases, libraries, selected: 0, random: Random::new(1), now, value_bytes_max }
    }

    /// Adds an entry of the AOF's base snapshot to the state on which later commands run.
    pub(crate) fn insert(&mut self, entry: Entry) {
        match entry {
            Entry::Record(record) => {
                self.keys(record.database).insert(record.key.clone(), Ok(record.to_entry()));
            }
            Entry::Skipped { database, key, reason } => drop(self.keys(database).insert(key, Err(reason))),
            Entry::Library(text) => self.add_library(text),
            Entry::MediaType(_) => {}
        }
    }

    /// Selects database 0, in which every file of an AOF starts. Call it before the commands of each file.
    pub(crate) fn begin_file(&mut self) {
        self.selected = 0;
    }

    pub(crate) fn run(&mut self, words: &[Bytes]) -> anyhow::Result<()> {
        match Effect::of(self.selected, words, self.value_bytes_max) {
            Effect::None => {}
            Effect::Select(database) => self.selected = database,
            Effect::Flush(Some(database)) => drop(self.databases.remove(&database)),
            Effect::Flush(None) => self.databases.clear(),
            Effect::FlushSlots(slots) => {
                let is_dropped = |key: Key| slots.iter().any(|range| range.contains(&key.slot()));
                for keys in self.databases.values_mut() {
                    keys.retain(|name, _| !Key::new(Database::ZERO, name.clone()).is_ok_and(is_dropped));
                }
            }
            Effect::Swap(a, b) => {
                let of_a = std::mem::take(self.keys(a));
                let of_b = std::mem::replace(self.keys(b), of_a);
                if a != b {
                    *self.keys(a) = of_b;
                }
            }
            Effect::Function => self.function(&words[1..])?,
            Effect::Script => {
                bail!("it is a script, as Redis before 5 logs them: run BGREWRITEAOF, or import an RDB file")
            }
            Effect::Call(row, mut call) => {
                // XIDMPRECORD fails for an entry that was deleted, which is no reason to skip the stream.
                if let Err(reason) = self.call(row, &mut call, words)
                    && row.name != "xidmprecord"
                {
                    for used in call.keys.iter().filter(|used| used.access != Access::Read) {
                        self.put(&used.key, Err(reason.clone()));
                    }
                }
            }
            Effect::Unknown => bail!(
                "Tercet cannot tell which keys this {} changes: run BGREWRITEAOF, or import an RDB file or the \
                 running server",
                shown(&words[0])
            ),
            Effect::Unsupported { keys, reason } => {
                for key in keys {
                    let held = self.keys(self.selected).entry(key).or_insert_with(|| Err(reason.clone()));
                    if held.is_ok() {
                        *held = Err(reason.clone());
                    }
                }
            }
        }
        Ok(())
    }

    /// Runs a data command on the keys in memory and stores its changes. The error is the reason to skip the keys that
    /// the command writes.
    fn call(&mut self, row: &Command, call: &mut Call, words: &[Bytes]) -> Result<(), String> {
        // DEL, RENAME, EXPIRE and the like do not look into the value, so a stand-in will do.
        let is_blind = row.group == "generic" && row.name != "sort";
        let mut before = Vec::new();
        for used in &call.keys {
            // A blessing outlasts the value that is overwritten.
            let is_needed = |held: &&ReplayedKey| {
                used.access != Access::Overwrite || held.as_ref().is_ok_and(|entry| entry.is_blessed)
            };
            let entry = match self.get(&used.key).filter(is_needed) {
                Some(Err(_)) if is_blind => Some(commands::Entry::string("", None)),
                held => held.cloned().transpose()?,
            };
            before.push((used.key.clone(), entry));
        }
        let source = call.keys.first().filter(|_| is_blind && row.name != "restore");
        let inherited = source.and_then(|used| self.get(&used.key)?.as_ref().err().cloned());

        let now = if depends_on_time(row, words) { self.now } else { FROZEN };
        let mut others = Default::default();
        let slots = loop {
            let mut slots =
                Vec::from_iter(before.iter().cloned().map(|(key, entry)| Slot::whole(key, entry)));
            let view = View::new(&mut slots, now, &mut self.random, limits(self.value_bytes_max));
            match call.run(&mut view.with_others(&others)) {
                // Redis has other false positives, so its filter may have taken more items.
                Ok(commands::Reply::Array(replies))
                    if row.group == commands::bloom::MODULE_NAME
                        && matches!(replies.last(), Some(commands::Reply::Error(_))) =>
                {
                    return Err("it is a Bloom filter that has no room for all its items".to_owned());
                }
                Ok(_) => break slots,
                Err(CommandError::Undeclared(keys)) => {
                    let found =
                        keys.into_iter().map(|key| Ok((key.clone(), self.get(&key).cloned().transpose()?)));
                    Extend::extend(&mut others, found.collect::<Result<Vec<_>, String>>()?);
                }
                Err(error) => return Err(failure(row, &error)),
            }
        };
        for (used, slot) in call.keys.iter().zip(slots) {
            match slot.into_change(FROZEN) {
                Change::Keep => {}
                Change::Delete => {
                    drop(self.keys(used.key.database().get().into()).remove(used.key.as_bytes()))
                }
                Change::Write(entry) => self.put(&used.key, inherited.clone().map_or(Ok(entry), Err)),
            }
        }
        Ok(())
    }

    fn keys(&mut self, database: u64) -> &mut HashMap<Bytes, ReplayedKey> {
        self.databases.entry(database).or_default()
    }

    fn get(&self, key: &Key) -> Option<&ReplayedKey> {
        self.databases.get(&key.database().get().into())?.get(key.as_bytes())
    }

    fn put(&mut self, key: &Key, held: ReplayedKey) {
        self.keys(key.database().get().into()).insert(key.bytes(), held);
    }

    fn function(&mut self, args: &[Bytes]) -> anyhow::Result<()> {
        let (subcommand, args) = args.split_first().context("FUNCTION has no subcommand")?;
        match (&subcommand.to_ascii_lowercase()[..], args) {
            (b"load", [.., text]) => self.add_library(text.clone()),
            (b"delete", [name]) => drop(self.libraries.remove(&name[..])),
            (b"flush", _) => self.libraries.clear(),
            (b"restore", [payload, policy @ ..]) => {
                let texts =
                    restore_functions(payload, self.value_bytes_max).map_err(|error| anyhow!(error))?;
                if policy.iter().any(|word| is(word, "flush")) {
                    self.libraries.clear();
                }
                texts.into_iter().for_each(|text| self.add_library(text));
            }
            _ => bail!("it is no form of FUNCTION that Redis logs"),
        }
        Ok(())
    }

    /// Stores a function library under the name in its first line, which looks like `#!lua name=mylib`.
    fn add_library(&mut self, text: Bytes) {
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let words = line.split(u8::is_ascii_whitespace).filter_map(|word| word.split_at_checked(5));
        let name = { words }.find(|(start, _)| is(start, "name=")).map_or(&text[..], |(_, name)| name);
        self.libraries
            .insert(name.iter().copied().filter(|byte| !b"\"'".contains(byte)).collect(), text.clone());
    }

    pub(crate) fn into_entries(self) -> impl Iterator<Item = Entry> {
        let keys = self.databases.into_iter().flat_map(|(database, keys)| {
            keys.into_iter().map(move |(key, held)| match held {
                Ok(entry) => {
                    let value = entry.value.string().map_or(entry.value, Value::String);
                    Entry::Record(Box::new(Record::new(database, key, commands::Entry { value, ..entry })))
                }
                Err(reason) => Entry::Skipped { database, key, reason },
            })
        });
        self.libraries.into_values().map(Entry::Library).chain(keys)
    }
}

/// Whether a command must run at the real time instead of [`FROZEN`].
///
/// That is so for relative expiries: Redis logs absolute times, but other programs write such files too. It is also so
/// for stream commands, which record when a consumer was seen.
fn depends_on_time(row: &Command, words: &[Bytes]) -> bool {
    let has_relative_expiry = |skipped: usize| {
        let options =
            words.iter().skip(skipped).take_while(|word| !is(word, "fields") && !is(word, "members"));
        { options }.any(|word| is(word, "ex") || is(word, "px"))
    };
    match row.name {
        "expire" | "pexpire" | "setex" | "psetex" | "hexpire" | "hpexpire" | "sexpire" | "spexpire" => true,
        "set" => has_relative_expiry(3),
        "getex" | "hgetex" | "hsetex" | "saddex" | "increx" => has_relative_expiry(2),
        "msetex" => crate::command::number(&words[1])
            .is_some_and(|pairs: u32| has_relative_expiry(2 + 2 * pairs as usize)),
        "restore" => !words.iter().skip(4).any(|word| is(word, "absttl")),
        _ => row.group == "stream",
    }
}
