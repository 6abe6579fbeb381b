//! The command table: from a client's words to a row, checked once when it is built.
//!
//! The rows are given by the caller. This crate also derives what the words of a call say without running it: its keys,
//! its hash slot, the code that it runs, and the arguments that are secret.

mod form;
mod keys;
mod redaction;
mod slots;

use bytes::Bytes;
use hashbrown::HashMap;
use tercet_commands::{
    Args, Argument, Call, CommandError, DatabaseOperation, Flag, KeyUse, Parse, Positions, Property,
    QUOTED_BYTES_MAX, SyntaxError, quoted, quoted_to, wrong_arity,
};
use tercet_common::{Database, UnixMillis};
use tercet_coordinator::Coordinator;
use tercet_messaging::inbox::Viewer;
use tercet_runner::Pending;

pub use self::form::Form;
pub use self::keys::keys_of;
pub use self::redaction::{REDACTED, redacted, shown_to};
pub use self::slots::{CROSSSLOT, slot_of, slot_of_all};

/// The function that runs a data command which needs the coordinator itself. It parses the arguments,
/// submits the work, and returns the reply or a future of it.
///
/// It must have submitted its first coordinator operation when it returns (not only when the future
/// is polled), so that pipelined commands on one key keep their order.
pub type DataHandler = fn(&Coordinator, Args) -> Result<Pending, CommandError>;

/// A function like [`DataHandler`] for a command that lists names of keys. It shows only those that the viewer sees.
pub type ListingHandler = fn(&Coordinator, Viewer, Args) -> Result<Pending, CommandError>;

/// The way in which a command runs.
#[derive(Debug, Clone, Copy)]
pub enum Run {
    /// The command is a function of its keys' values, and this is its parser. [`tercet_runner`] runs the call.
    Call(Parse),
    Data(DataHandler),
    Listing(ListingHandler),
    /// The command needs the client's session or the server's state. Its handler is not in the table, because that
    /// state in turn needs the table.
    Session,
}

/// A row of the table: the description of a command, with the way in which it runs.
pub type Spec = tercet_commands::Spec<Run>;

/// The maximum length of a command's or subcommand's name, in bytes. It bounds the work spent on
/// unknown names.
const NAME_BYTES_MAX: usize = 32;

/// A command or subcommand in the table: its row, and the facts that are derived from the row once.
#[derive(derive_more::Debug)]
#[debug("Entry({name})")]
pub struct Entry {
    /// The index of this entry in [`CommandTable::entries`], by which counters and permissions are
    /// kept.
    pub id: usize,
    pub spec: &'static Spec,
    /// The command's full name in lower case, as Redis writes it: `get` or `client|kill`.
    pub name: &'static str,
    pub overlap: Overlap,
    /// The number of words that name the command: 1, or 2 for a subcommand.
    pub words: usize,
    /// The fixed positions of the command's keys, joined from its key specifications.
    pub positions: Positions,
    /// The tree of the command's arguments, parsed from its syntax.
    pub arguments: Vec<Argument>,
    /// The properties in the command's row, followed by those of its container if it is a subcommand.
    pub properties: Vec<Property>,
    subcommands: HashMap<&'static [u8], usize>,
}

/// How a command may share the pipeline with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    /// The command is one operation on one key.
    OneKey,
    /// The command uses several keys, all of which it names.
    Independent,
    /// The command uses keys that are not known before it runs, or sends a message that must not
    /// overtake earlier writes.
    AnyKeys,
    /// The command may use any keys, and its arguments decide whether it blocks. Unless it does, it
    /// overlaps with others like [`Self::AnyKeys`].
    MayBlock,
    /// The command runs alone: it starts when all earlier commands of the connection are done, and
    /// later ones wait for it.
    Barrier,
}

impl Entry {
    #[inline]
    pub fn has(&self, flag: Flag) -> bool {
        self.spec.flags.contains(&flag)
    }

    /// Returns whether the command has a property, in its own row or in that of its container.
    #[inline]
    pub fn is(&self, property: Property) -> bool {
        self.properties.contains(&property)
    }

    /// Returns whether the command subscribes to channels, shard channels or patterns.
    #[inline]
    pub fn subscribes(&self) -> bool {
        self.is(Property::Subscribes) || self.is(Property::SubscribesToPatterns)
    }

    /// Returns whether the command begins or ends subscriptions.
    #[inline]
    pub fn changes_subscriptions(&self) -> bool {
        self.subscribes() || self.is(Property::Unsubscribes)
    }

    /// Returns the command's operation if it works on whole databases.
    #[inline]
    pub fn database_operation(&self) -> Option<DatabaseOperation> {
        self.properties.iter().find_map(|property| match *property {
            Property::OnDatabase(operation) => Some(operation),
            _ => None,
        })
    }

    /// Returns whether these words of the command ask for the first page of a database's keys.
    pub fn begins_scan(&self, words: &[Bytes]) -> bool {
        self.is(Property::OnDatabase(DatabaseOperation::Page)) && words[self.words] == "0"
    }

    /// Returns whether the command writes, or runs a script that may.
    #[inline]
    pub fn may_write(&self) -> bool {
        self.has(Flag::Write) || self.has(Flag::NoMandatoryKeys) && !self.has(Flag::ReadOnly)
    }

    /// Returns whether the command is a read that may run again after its reply was lost. FT.CURSOR
    /// is not, because it would skip rows.
    #[inline]
    pub fn is_repeatable_read(&self) -> bool {
        self.has(Flag::ReadOnly) && !self.is(Property::NotRepeatable)
    }

    /// Returns whether the command needs only keys and values, and no session.
    #[inline]
    pub fn is_data(&self) -> bool {
        matches!(self.spec.run, Some(Run::Call(_) | Run::Data(_) | Run::Listing(_)))
    }

    /// Returns whether all effects of the command are part of one transaction, which can then store
    /// its receipt.
    #[inline]
    pub fn is_transactional(&self) -> bool {
        matches!(self.spec.run, Some(Run::Call(_))) || self.has(Flag::NoMandatoryKeys)
    }

    /// Parses the words of this command into a call. Returns `None` if the command is not a function of its keys'
    /// values.
    pub fn parse(&self, words: &[Bytes]) -> Option<Result<Call, CommandError>> {
        let Some(Run::Call(parse)) = self.spec.run else { return None };
        Some(parse(Args::new(self.name, Database::ZERO, words[self.words..].to_vec(), UnixMillis::now)))
    }

    /// Finds a command's keys by parsing its words, for commands whose keys are not all at the
    /// fixed positions of [`Self::key_places`].
    pub fn parsed_keys(&self, words: &[Bytes]) -> Result<Vec<KeyUse>, CommandError> {
        self.parse(words).map_or(Ok(Vec::new()), |call| Ok(call?.keys.into_vec()))
    }

    /// Iterates over the indexes of the keys in a call of `argc` words, going by the fixed
    /// positions in the command's row. Positions past the last word are left out.
    #[inline]
    pub fn key_places(&self, argc: usize) -> impl Iterator<Item = usize> + use<> {
        self.positions.within(argc)
    }

    /// Iterates over the command's subcommands, in the order of their rows.
    pub fn subcommands<'a>(&'a self, table: &'a CommandTable) -> impl Iterator<Item = &'a Entry> {
        self.spec
            .subcommands
            .iter()
            .filter_map(|spec| self.subcommands.get(spec.name.as_bytes()).map(|id| &table.entries[*id]))
    }
}

/// A mistake in a row that keeps the command table from being built. A test finds it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    #[error("`{0}` is no name for a command: 1 to {NAME_BYTES_MAX} of a-z, 0-9, `-`, `_`")]
    Name(String),
    #[error("two rows are named `{0}`")]
    Duplicate(String),
    #[error("`{0}` has an arity that its own name does not meet")]
    Arity(String),
    #[error("`{0}` has keys where there can be no arguments, or in no order")]
    Keys(String),
    #[error("`{0}` has key specifications that contradict its flags")]
    KeyFlags(String),
    #[error("`{0}` has neither handler nor subcommands, or subcommands of subcommands")]
    Subcommands(String),
    #[error("`{0}` has a mistake in its syntax: {1}")]
    Syntax(String, SyntaxError),
}

/// All commands and subcommands, with their lookup by name. The rows are validated once, when the
/// table is built.
#[derive(Debug)]
pub struct CommandTable {
    entries: Vec<Entry>,
    names: HashMap<&'static [u8], usize>,
}

impl CommandTable {
    pub fn new(groups: &[&[&'static Spec]]) -> Result<Self, TableError> {
        let mut table = Self { entries: Vec::new(), names: HashMap::new() };
        for &spec in groups.iter().copied().flatten() {
            let id = table.add(spec, spec.name, None)?;
            if table.names.insert(spec.name.as_bytes(), id).is_some() {
                return Err(TableError::Duplicate(spec.name.to_owned()));
            }
            for &sub in spec.subcommands {
                // Names live as long as the table, which lives as long as the process.
                let full: &'static str = format!("{}|{}", spec.name, sub.name).leak();
                let sub_id = table.add(sub, full, Some(spec))?;
                if table.entries[id].subcommands.insert(sub.name.as_bytes(), sub_id).is_some() {
                    return Err(TableError::Duplicate(full.to_owned()));
                }
            }
        }
        Ok(table)
    }

    /// Checks a row and appends its entry, whose index it returns. `container` is given for a subcommand.
    fn add(
        &mut self,
        spec: &'static Spec,
        name: &'static str,
        container: Option<&Spec>,
    ) -> Result<usize, TableError> {
        let words = if container.is_some() { 2 } else { 1 };
        check(spec, name, words)?;
        let arguments =
            spec.syntax.arguments().map_err(|error| TableError::Syntax(name.to_owned(), error))?;
        let id = self.entries.len();
        let (overlap, positions) = (overlap(spec), spec.keys.positions());
        let inherited: &[Property] = container.map_or(&[], |container| container.properties);
        let properties = [spec.properties, inherited].concat();
        self.entries.push(Entry {
            id,
            spec,
            name,
            overlap,
            words,
            positions,
            arguments,
            properties,
            subcommands: HashMap::new(),
        });
        Ok(id)
    }

    #[inline]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Iterates over the top-level commands, leaving out subcommands.
    pub fn commands(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.words == 1)
    }

    /// Looks up a command or subcommand by its name in any case, such as `client` or `client|kill`.
    pub fn find(&self, name: &[u8]) -> Option<&Entry> {
        let mut parts = name.splitn(2, |b| *b == b'|');
        let command = look_up(&self.names, parts.next()?)?;
        match parts.next() {
            None => Some(&self.entries[command]),
            Some(sub) => look_up(&self.entries[command].subcommands, sub).map(|id| &self.entries[id]),
        }
    }

    /// Finds the command or subcommand that a client's words name, and checks the number of
    /// arguments. The error is the one that Redis would give.
    #[inline]
    pub fn resolve(&self, words: &[Bytes]) -> Result<&Entry, CommandError> {
        self.try_resolve(words).map_err(|error| match error {
            Unresolved::Command => unknown_command(words),
            Unresolved::Subcommand(container) => unknown_subcommand(container, &words[1]),
            Unresolved::Arity(name) => wrong_arity(name),
        })
    }

    /// Like [`Self::resolve`], for callers that word the error themselves.
    pub fn try_resolve(&self, words: &[Bytes]) -> Result<&Entry, Unresolved> {
        let command = words.first().and_then(|name| look_up(&self.names, name)).ok_or(Unresolved::Command)?;
        let mut entry = &self.entries[command];
        if let (false, Some(sub)) = (entry.subcommands.is_empty(), words.get(1)) {
            match look_up(&entry.subcommands, sub) {
                Some(id) => entry = &self.entries[id],
                // A handler of a container that cannot be called bare is for its other subcommands.
                None if entry.spec.run.is_some() && entry.spec.arity < -1 => {}
                None => return Err(Unresolved::Subcommand(entry.spec.name)),
            }
        }
        if arity_fits(entry.spec.arity, words.len()) { Ok(entry) } else { Err(Unresolved::Arity(entry.name)) }
    }
}

/// Why a client's words name nothing that can run.
pub enum Unresolved {
    Command,
    /// The command of this name has no such subcommand.
    Subcommand(&'static str),
    /// The command or subcommand of this name takes another number of arguments.
    Arity(&'static str),
}

fn look_up(names: &HashMap<&'static [u8], usize>, name: &[u8]) -> Option<usize> {
    let mut lower = [0; NAME_BYTES_MAX];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    names.get(&*lower).copied()
}

fn arity_fits(arity: i16, words: usize) -> bool {
    let named = usize::from(arity.unsigned_abs());
    if arity >= 0 { words == named } else { words >= named }
}

fn overlap(spec: &Spec) -> Overlap {
    let Positions { first, last, .. } = spec.keys.positions();
    let has = |flag| spec.flags.contains(&flag);
    match spec.run {
        _ if spec.properties.contains(&Property::BlocksOnRequest) => Overlap::MayBlock,
        _ if has(Flag::Blocking) => Overlap::Barrier,
        _ if spec.properties.contains(&Property::OpensQueue) => Overlap::Independent,
        // Scripts and functions.
        _ if has(Flag::NoMandatoryKeys) => Overlap::AnyKeys,
        Some(Run::Call(_)) if has(Flag::MovableKeys) || first == 0 => Overlap::AnyKeys,
        Some(Run::Call(_)) if first == last => Overlap::OneKey,
        Some(Run::Call(_)) => Overlap::Independent,
        _ => Overlap::Barrier,
    }
}

fn check(spec: &Spec, name: &str, words: usize) -> Result<(), TableError> {
    let legal = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.".contains(&b);
    if spec.name.is_empty() || spec.name.len() > NAME_BYTES_MAX || !spec.name.bytes().all(legal) {
        return Err(TableError::Name(name.to_owned()));
    }
    let least = usize::from(spec.arity.unsigned_abs());
    if least < words {
        return Err(TableError::Arity(name.to_owned()));
    }
    let Positions { first, last, step } = spec.keys.positions();
    let none = spec.keys.positions() == Positions::NONE;
    // The last fixed place of a key must be among the words that every call has.
    let reach = |at: i16| usize::try_from(at).is_ok_and(|at| at >= words && at < least);
    if !(none || step > 0 && reach(first) && (last < 0 || last >= first && reach(last))) {
        return Err(TableError::Keys(name.to_owned()));
    }
    let has = |flag| spec.flags.contains(&flag);
    let uses_keys = matches!(spec.run, Some(Run::Call(_))) && (has(Flag::Write) || has(Flag::ReadOnly));
    if has(Flag::MovableKeys) != spec.keys.are_movable() || uses_keys && spec.keys.0.is_empty() {
        return Err(TableError::KeyFlags(name.to_owned()));
    }
    let nested = words == 2 && !spec.subcommands.is_empty();
    // COMMAND may be called bare as well, so a handler beside subcommands is fine.
    if nested || spec.run.is_none() && spec.subcommands.is_empty() {
        return Err(TableError::Subcommands(name.to_owned()));
    }
    Ok(())
}

pub fn unknown_command(words: &[Bytes]) -> CommandError {
    let name = words.first().map_or("".into(), |name| quoted(name));
    let mut text = format!("ERR unknown command '{name}', with args beginning with: ");
    let mut length = 0;
    for word in words.iter().skip(1) {
        if length >= QUOTED_BYTES_MAX {
            break;
        }
        let word = quoted_to(word, QUOTED_BYTES_MAX - length);
        length += word.len() + 3;
        text.push_str(&format!("'{word}' "));
    }
    CommandError::text(text)
}

fn unknown_subcommand(container: &str, sub: &[u8]) -> CommandError {
    let (sub, container) = (quoted(sub), container.to_ascii_uppercase());
    CommandError::text(format!("ERR unknown subcommand '{sub}'. Try {container} HELP."))
}

#[cfg(test)]
mod tests {

    use tercet_commands::{KeyFlags, KeySpec, Keys, Syntax, Tips};

    use super::*;

    const ROW: Spec = Spec {
        name: "test",
        arity: -1,
        syntax: Syntax::NONE,
        flags: &[],
        keys: Keys::NONE,
        tips: Tips::None,
        categories: &[],
        properties: &[],
        group: "generic",
        summary: "",
        since: "1.0.0",
        complexity: "O(1)",
        notes: "",
        subcommands: &[],
        run: Some(Run::Session),
    };

    #[test]
    fn impossible_rows_are_refused() {
        let refusal = |row: Spec| CommandTable::new(&[&[Box::leak(Box::new(row))]]).unwrap_err();
        assert_eq!(CommandTable::new(&[&[&ROW, &ROW]]).unwrap_err(), TableError::Duplicate("test".into()));
        assert_eq!(refusal(Spec { arity: 0, ..ROW }), TableError::Arity("test".into()));
        assert_eq!(refusal(Spec { name: "Test", ..ROW }), TableError::Name("Test".into()));
        assert_eq!(refusal(Spec { run: None, ..ROW }), TableError::Subcommands("test".into()));
        let unclosed = TableError::Syntax("test".into(), SyntaxError::Unclosed);
        assert_eq!(refusal(Spec { syntax: Syntax("[key"), ..ROW }), unclosed);
        const FIRST: Keys = Keys(&[KeySpec::at(1, KeyFlags::READ)]);
        assert_eq!(refusal(Spec { keys: FIRST, ..ROW }), TableError::Keys("test".into()));

        const COUNTED: Keys = Keys(&[KeySpec::counted(1, KeyFlags::READ)]);
        let function = Some(Run::Call(|_| Err(CommandError::SYNTAX)));
        for row in [
            Spec { keys: COUNTED, ..ROW },
            Spec { flags: &[Flag::MovableKeys], ..ROW },
            Spec { flags: &[Flag::Write], run: function, ..ROW },
        ] {
            assert_eq!(refusal(row), TableError::KeyFlags("test".into()));
        }
    }

    #[test]
    fn words_resolve_to_a_command_or_its_subcommand_if_their_number_fits() {
        const SUB: Spec = Spec { name: "sub", arity: 3, ..ROW };
        let table =
            CommandTable::new(&[&[&Spec { arity: -2, subcommands: &[&SUB], run: None, ..ROW }]]).unwrap();
        let resolve =
            |line| table.try_resolve(&tercet_commands::testing::words(line)).map(|entry| entry.name);
        assert!(matches!(resolve("TEST Sub x"), Ok("test|sub")));
        assert!(matches!(resolve("test sub"), Err(Unresolved::Arity("test|sub"))));
        assert!(matches!(resolve("test other"), Err(Unresolved::Subcommand("test"))));
        assert!(matches!(resolve("other"), Err(Unresolved::Command)));
    }
}
