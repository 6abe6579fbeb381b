//! Scripts for the tests of data commands, and a store of one map that runs them.
//!
//! A script is a list of lines, each a command, `=>` and the reply that it must get:
//!
//! ```text
//! set k "a\x00b" px 100   => +OK
//! get k                   => "a\x00b"
//! @advance 101
//! mget k other            => [nil, nil]
//! ```
//!
//! Replies read `+simple`, `-ERR text`, `:1`, `"bulk"`, `nil`, `nil-array`, `[array]`,
//! `{map: value}`, `(pairs: 1)`, `<map or pairs: 1>`, `,1.5`, `#true`. Time stands still but for
//! `@advance MILLISECONDS`.

use std::collections::BTreeMap;

use bytes::Bytes;
use hashbrown::HashMap;
use tercet_common::{Database, Key, UnixMillis};

use super::args::wrong_arity;
use super::{Access, Args, Change, Command, CommandError, Entry, GROUPS, Limits, Random, Reply, Slot, View};

/// Keys and values in memory, for tests: every command takes effect at once.
pub struct Store {
    pub entries: BTreeMap<Key, Entry>,
    pub now: UnixMillis,
    pub limits: Limits,
    pub is_resp3: bool,
    /// Whether values stay as commands leave them, with their edits, instead of being encoded and decoded
    /// after each command.
    pub keeps_edits: bool,
    random: Random,
}

impl Default for Store {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            now: Self::START,
            limits: Limits::default(),
            is_resp3: false,
            keeps_edits: false,
            random: Random::new(7),
        }
    }
}

impl Store {
    /// The database in which test commands run. It is not 0, so that a command which loses track of its
    /// database fails its tests.
    pub const DATABASE: Database = Database::new(9).expect("a small number");
    /// The time on the test store's clock when a script begins: 2023-11-14T22:13:20Z.
    pub const START: UnixMillis = UnixMillis(1_700_000_000_000);

    /// Runs a test script on a new, empty store.
    #[track_caller]
    pub fn check(script: &str) {
        Self::default().script(script);
    }

    /// Runs a test script on this store, with the data that earlier scripts left. Each line is
    /// `command => reply`, whose reply is asserted, or `@advance` with milliseconds for the clock.
    #[track_caller]
    pub fn script(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            if let Some(millis) = line.strip_prefix("@advance ") {
                self.now.0 += millis.parse::<i64>().expect("a number of milliseconds");
                continue;
            }
            let (command, expected) = line.split_once("=>").expect("a line is `command => reply`");
            assert_eq!(show(&self.run(&words(command))), expected.trim(), "{line}");
        }
    }

    /// Runs one command, and returns its reply. An error becomes an error reply.
    pub fn run(&mut self, command: &[Bytes]) -> Reply {
        self.try_run(command).unwrap_or_else(|error| Reply::Error(error.line()))
    }

    fn try_run(&mut self, words: &[Bytes]) -> Result<Reply, CommandError> {
        let (command, args) = resolve(words)?;
        let parse = command.run.ok_or_else(|| wrong_arity(command.name))?;
        let mut call = parse(
            Args::new(command.name, Store::DATABASE, args, || Store::START)
                .within(self.limits)
                .in_resp3(self.is_resp3),
        )?;
        let (now, mut others) = (self.now, HashMap::new());
        loop {
            let live = |key: &Key| {
                let live = |entry: &&Entry| entry.expires_at.is_none_or(|at| !at.is_over(now));
                self.entries.get(key).filter(live).cloned()
            };
            let slot = |used: &super::KeyUse| {
                // The runner reads a key before it is overwritten only if it is blessed.
                let shown =
                    live(&used.key).filter(|entry| used.access != Access::Overwrite || entry.is_blessed);
                Slot::whole(used.key.clone(), shown)
            };
            let mut slots: Vec<Slot> = call.keys.iter().map(slot).collect();
            let view = View::new(&mut slots, now, &mut self.random, self.limits).with_others(&others);
            let reply = match { view }.run_with(&mut call) {
                Err(CommandError::Undeclared(keys)) => {
                    let found: Vec<_> = keys.into_iter().map(|key| (live(&key), key)).collect();
                    others.extend(found.into_iter().map(|(entry, key)| (key, entry)));
                    continue;
                }
                reply => reply?,
            };
            for (used, slot) in call.keys.iter().zip(slots) {
                let change = slot.into_change(now);
                assert!(used.access != Access::Read || change == Change::Keep, "{words:?} only reads");
                match change {
                    Change::Keep => {}
                    Change::Delete => drop(self.entries.remove(&used.key)),
                    Change::Write(entry)
                        if self.keeps_edits || matches!(entry.value, tercet_common::Value::Rope(_)) =>
                    {
                        self.entries.insert(used.key.clone(), entry);
                    }
                    // Values are stored in encoded form.
                    Change::Write(entry) => {
                        let value =
                            tercet_common::Value::decode(entry.value.data_type(), &entry.value.encode());
                        let value = value.expect("a value reads what it wrote");
                        self.entries.insert(used.key.clone(), Entry { value, ..entry });
                    }
                }
            }
            return Ok(reply);
        }
    }
}

impl View<'_> {
    fn run_with(mut self, call: &mut super::Call) -> Result<Reply, CommandError> {
        call.run(&mut self)
    }
}

/// Parses a test's command line into a call on database 0. It panics if the command or its arguments are
/// invalid.
pub fn call(line: &str) -> super::Call {
    let (command, args) = resolve(&words(line)).expect("the arity is right");
    command.run.expect("it can be run")(Args::new(command.name, Database::ZERO, args, || Store::START))
        .expect("the arguments are right")
}

fn resolve(words: &[Bytes]) -> Result<(&'static Command, Vec<Bytes>), CommandError> {
    let find = |mut rows: Box<dyn Iterator<Item = &'static Command>>, word: &Bytes| {
        let name = String::from_utf8_lossy(word).to_ascii_lowercase();
        rows.find(|row| row.name == name).unwrap_or_else(|| panic!("no command {name}"))
    };
    let mut command = find(Box::new(GROUPS.iter().copied().flatten().copied()), &words[0]);
    let mut args = words[1..].to_vec();
    let mut name = command.name.to_owned();
    if !command.subcommands.is_empty() {
        command = find(Box::new(command.subcommands.iter().copied()), &args.remove(0));
        name = format!("{name}|{}", command.name);
    }
    let count = i16::try_from(words.len()).expect("a short command");
    let fits = if command.arity < 0 { count >= -command.arity } else { count == command.arity };
    if fits { Ok((command, args)) } else { Err(wrong_arity(&name)) }
}

/// Splits a command at white space. `"…"` is one word, in which `\xNN`, `\r`, `\n`, `\t`, `\"`,
/// `\\` are bytes.
pub fn words(line: &str) -> Vec<Bytes> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => unquote(quoted),
            None => {
                let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
                (rest.as_bytes()[..end].to_vec(), &rest[end..])
            }
        };
        words.push(word.into());
        rest = after.trim_start();
    }
    words
}

fn unquote(quoted: &str) -> (Vec<u8>, &str) {
    let mut word = Vec::new();
    let mut chars = quoted.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return (word, &quoted[at + 1..]),
            '\\' => match chars.next().expect("an escape").1 {
                'x' => {
                    let code: String = chars.by_ref().take(2).map(|(_, c)| c).collect();
                    word.push(u8::from_str_radix(&code, 16).expect("two hex digits"));
                }
                'r' => word.push(b'\r'),
                'n' => word.push(b'\n'),
                't' => word.push(b'\t'),
                other => word.push(u8::try_from(other).expect("an escaped ASCII character")),
            },
            c => word.extend(c.to_string().as_bytes()),
        }
    }
    panic!("unbalanced quotes: {quoted}")
}

/// Formats a reply in the notation that test scripts use for expected replies.
pub fn show(reply: &Reply) -> String {
    let list = |items: &[Reply]| items.iter().map(show).collect::<Vec<_>>().join(", ");
    match reply {
        Reply::Simple(text) => format!("+{text}"),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Null => "nil".to_owned(),
        Reply::NullArray => "nil-array".to_owned(),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => format!("[{}]", list(items)),
        Reply::Map(pairs) => {
            let pairs = pairs.iter().map(|(k, v)| format!("{}: {}", show(k), show(v)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        Reply::Pairs(pairs) => {
            let pairs = pairs.iter().map(|(k, v)| format!("{}: {}", show(k), show(v)));
            format!("({})", pairs.collect::<Vec<_>>().join(", "))
        }
        Reply::MapOrPairs(pairs) => {
            let pairs = pairs.iter().map(|(k, v)| format!("{}: {}", show(k), show(v)));
            format!("<{}>", pairs.collect::<Vec<_>>().join(", "))
        }
        Reply::Double(number) => format!(",{number}"),
        Reply::Number(text) => format!(",{text}"),
        Reply::BigNumber(text) => format!("({text}"),
        Reply::Boolean(flag) => format!("#{flag}"),
        Reply::Verbatim(text) => format!("={}", text.escape_ascii()),
    }
}
