//! The permissions that a command needs, and the reasons for denial.

use bytes::Bytes;
use tercet_commands::{CommandError, KeyFlags, Property, quoted};
use tercet_common::Database;
use tercet_table::{Entry, keys_of};

use super::databases::Needed;

/// The access, needed or granted, to the value of a key. To learn only that it exists, its type or
/// its length takes either right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    pub(crate) read: bool,
    pub(crate) write: bool,
}

impl Rights {
    pub const READ: Self = Self { read: true, write: false };
    pub const BOTH: Self = Self { read: true, write: true };

    pub(crate) fn cover(self, needed: Self) -> bool {
        (self.read || !needed.read) && (self.write || !needed.write)
    }
}

static ALL_PREFIXES: [Bytes; 1] = [Bytes::new()];

/// The permissions that one call of a command needs. A single selector of the user must grant all of them.
pub struct Request<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) args: &'a [Bytes],
    pub(crate) databases: Needed,
    /// The keys that the call names, each with the rights that it needs.
    pub(crate) keys: Vec<(Bytes, Rights)>,
    /// The denial for a user who may not read all keys. It is set if the call reads keys that it does not name.
    pub(crate) any_key: Option<Denial>,
    /// Prefixes of keys, and the rights that the call needs on every key that begins with one of them.
    pub(crate) prefixes: (&'a [Bytes], Rights),
}

impl<'a> Request<'a> {
    /// Creates the request for a call of a command, from its row. `words` begins with the command's name,
    /// and `database` is the selected one.
    pub fn new(entry: &'a Entry, words: &'a [Bytes], database: Database) -> Self {
        let rights = |flags: KeyFlags| Rights { read: flags.needs_read(), write: flags.needs_write() };
        // Arguments that cannot be parsed fail before any key is touched.
        let keys = keys_of(entry, words).into_iter().flatten();
        let args = words.get(entry.words..).unwrap_or_default();
        let any_key = if entry.is(Property::ReadsKeysByPattern) {
            sort_lookup(args).map(Denial::SortOption)
        } else {
            entry.is(Property::ReadsAllKeys).then_some(Denial::ALL_KEYS)
        };
        let prefixes: &[Bytes] = if entry.is(Property::ChangesAllKeys) { &ALL_PREFIXES } else { &[] };
        let keys: Vec<_> = keys.map(|(key, flags)| (key, rights(flags))).collect();
        Self {
            entry,
            args,
            databases: Needed::of(entry, args, !keys.is_empty(), database),
            keys,
            any_key,
            prefixes: (prefixes, Rights::BOTH),
        }
    }

    /// Creates the request for a command on a search index, which needs `rights` on all keys under its `prefixes`.
    pub fn of_prefixes(entry: &'a Entry, args: &'a [Bytes], prefixes: &'a [Bytes], rights: Rights) -> Self {
        Self {
            entry,
            args,
            databases: Needed::of(entry, args, true, Database::ZERO),
            keys: Vec::new(),
            any_key: None,
            prefixes: (prefixes, rights),
        }
    }

    /// Returns the channels that the call needs permission for, and whether they are patterns.
    pub(crate) fn channels(&self) -> (&[Bytes], bool) {
        if self.entry.is(Property::Publishes) {
            (self.args.get(..1).unwrap_or_default(), false)
        } else if self.entry.subscribes() {
            (self.args, self.entry.is(Property::SubscribesToPatterns))
        } else {
            (&[], false)
        }
    }
}

/// Returns the name of the first option of SORT that looks other keys up, if there is one.
fn sort_lookup(args: &[Bytes]) -> Option<&'static str> {
    let mut options = args.iter().skip(1);
    while let Some(option) = options.next() {
        match &option.to_ascii_lowercase()[..] {
            b"get" => return Some("GET"),
            name @ (b"by" | b"store") => {
                let is_pattern = options.next()?.contains(&b'*');
                if is_pattern && name == b"by" {
                    return Some("BY");
                }
            }
            _ => {}
        }
    }
    None
}

/// The reason why a selector denies a request. Denials are ordered by how close the selector came to allowing the
/// request, and the closest one is reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    Command(&'static str),
    /// A database is not allowed. It is named by its number, or by `*` if the call needs all.
    Database(Bytes),
    /// A key is not allowed. The number is its position among the request's keys.
    Key(usize, Bytes),
    Channel(usize, Bytes),
    SortOption(&'static str),
}

impl Denial {
    pub const ALL_KEYS: Self = Self::Key(0, Bytes::from_static(b"*"));

    /// Returns the fields `reason` and `object` with which ACL LOG shows this denial.
    pub(crate) fn subject(&self) -> (&'static str, &[u8]) {
        match self {
            Self::Command(name) => ("command", name.as_bytes()),
            Self::Database(number) => ("database", number),
            Self::Key(_, key) => ("key", key),
            Self::Channel(_, channel) => ("channel", channel),
            Self::SortOption(_) => ("key", b"*"),
        }
    }

    /// Returns a message that names the denied command, key or channel. [`Self::brief`] names no key or channel.
    pub fn detailed(&self, user: &[u8]) -> String {
        if let Self::Database(number) = self {
            return format!("User {} has no permissions to access database {}", quoted(user), quoted(number));
        }
        let verb = if let Self::Command(_) = self { "run" } else { "access" };
        let (kind, name) = self.subject();
        format!("User {} has no permissions to {verb} the '{}' {kind}", quoted(user), quoted(name))
    }

    pub fn brief(&self, user: &[u8]) -> String {
        match self {
            Self::Command(_) => self.detailed(user),
            Self::Database(_) => "No permissions to access database".to_owned(),
            Self::Key(..) | Self::Channel(..) => format!("No permissions to access a {}", self.subject().0),
            Self::SortOption(name) => {
                format!("{name} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }

    pub fn error(&self, user: &[u8]) -> CommandError {
        let code = if let Self::SortOption(_) = self { "ERR" } else { "NOPERM" };
        CommandError::text(format!("{code} {}", self.brief(user)))
    }

    /// Returns the error for a command that was allowed when it was queued, and is denied when EXEC runs it.
    pub fn error_in_exec(&self) -> CommandError {
        let what = match self {
            Self::Command(_) => "execute the command or subcommand",
            Self::Database(_) => "access the database",
            Self::Key(..) | Self::SortOption(_) => "touch the specified keys",
            Self::Channel(..) => "access one of the channels used as arguments",
        };
        CommandError::text(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: no permission to {what}"
        ))
    }
}
