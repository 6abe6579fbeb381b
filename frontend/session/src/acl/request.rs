//! The permissions that a command needs, and the reasons for denial.

use bytes::Bytes;
use tercet_commands::{CommandError, quoted};

use crate::command::server::commands::keys_of;
use crate::command::table::Entry;

/// The access, needed or granted, to the value of a key. To learn only that it exists, its type or
/// its length takes either right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    pub(crate) read: bool,
    pub(crate) write: bool,
}

impl Rights {
    pub(crate) const READ: Self = Self { read: true, write: false };
    pub(crate) const BOTH: Self = Self { read: true, write: true };

    pub(super) fn cover(self, needed: Self) -> bool {
        (self.read || !needed.read) && (self.write || !needed.write)
    }
}

static ALL_PREFIXES: [Bytes; 1] = [Bytes::new()];

/// A single selector has to allow all of this.
pub struct Request<'a> {
    pub(crate) entry: &'a Entry,
    pub(super) args: &'a [Bytes],
    pub(crate) keys: Vec<(Bytes, Rights)>,
    /// Set if it reads keys that cannot be named in advance: the denial for who may not read all.
    pub(crate) any_key: Option<Denial>,
    /// It uses all keys that begin with one of these.
    pub(super) prefixes: (&'a [Bytes], Rights),
}

impl<'a> Request<'a> {
    /// For the words of a command, its name first.
    pub(crate) fn new(entry: &'a Entry, words: &'a [Bytes]) -> Self {
        let rights = |flags: &[&str]| Rights {
            read: flags.contains(&"access"),
            write: flags.iter().any(|flag| matches!(*flag, "update" | "insert" | "delete")),
        };
        // Arguments that cannot be parsed fail before any key is touched. The "keys" of sharded
        // Pub/Sub are channels.
        let keys = keys_of(entry, words).into_iter().flatten().filter(|_| entry.spec.group != "pubsub");
        let args = words.get(entry.words..).unwrap_or_default();
        let any_key = match entry.name {
            "sort" | "sort_ro" => sort_lookup(args).map(Denial::SortOption),
            "snapshot|begin" | "snapshot|read" | "sync" | "psync" => Some(Denial::ALL_KEYS),
            _ => None,
        };
        Self {
            entry,
            args,
            keys: keys.map(|(key, flags)| (key, rights(flags))).collect(),
            any_key,
            prefixes: match entry.name {
                "follow|apply" | "follow|begin" | "follow|finish" | "follow|load" | "follow|take" => {
                    (&ALL_PREFIXES, Rights::BOTH)
                }
                _ => (&[], Rights::READ),
            },
        }
    }

    /// For a command on a search index.
    pub(crate) fn of_prefixes(
        entry: &'a Entry,
        args: &'a [Bytes],
        prefixes: &'a [Bytes],
        rights: Rights,
    ) -> Self {
        Self { entry, args, keys: Vec::new(), any_key: None, prefixes: (prefixes, rights) }
    }

    /// The channels, and whether they are patterns.
    pub(super) fn channels(&self) -> (&[Bytes], bool) {
        match self.entry.name {
            "publish" | "spublish" => (self.args.get(..1).unwrap_or_default(), false),
            "subscribe" | "ssubscribe" => (self.args, false),
            "psubscribe" => (self.args, true),
            _ => (&[], false),
        }
    }
}

/// The first option of SORT that looks other keys up.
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

/// Ordered by how close a selector came to allowing the request: the closest one is reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    Command(&'static str),
    /// With its position among the keys.
    Key(usize, Bytes),
    Channel(usize, Bytes),
    SortOption(&'static str),
}

impl Denial {
    pub(crate) const ALL_KEYS: Self = Self::Key(0, Bytes::from_static(b"*"));

    /// The `reason` and `object` of ACL LOG.
    pub(super) fn subject(&self) -> (&'static str, &[u8]) {
        match self {
            Self::Command(name) => ("command", name.as_bytes()),
            Self::Key(_, key) => ("key", key),
            Self::Channel(_, channel) => ("channel", channel),
            Self::SortOption(_) => ("key", b"*"),
        }
    }

    /// Names the key or channel, which [`Self::brief`] does not.
    pub fn detailed(&self, user: &[u8]) -> String {
        let verb = if let Self::Command(_) = self { "run" } else { "access" };
        let (kind, name) = self.subject();
        format!("User {} has no permissions to {verb} the '{}' {kind}", quoted(user), quoted(name))
    }

    pub(crate) fn brief(&self, user: &[u8]) -> String {
        match self {
            Self::Command(_) => self.detailed(user),
            Self::Key(..) | Self::Channel(..) => format!("No permissions to access a {}", self.subject().0),
            Self::SortOption(name) => {
                format!("{name} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }

    pub(crate) fn error(&self, user: &[u8]) -> CommandError {
        let code = if let Self::SortOption(_) = self { "ERR" } else { "NOPERM" };
        CommandError::text(format!("{code} {}", self.brief(user)))
    }

    /// For a command that was allowed when it was queued.
    pub(crate) fn error_in_exec(&self) -> CommandError {
        let what = match self {
            Self::Command(_) => "execute the command or subcommand",
            Self::Key(..) | Self::SortOption(_) => "touch the specified keys",
            Self::Channel(..) => "access one of the channels used as arguments",
        };
        CommandError::text(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: no permission to {what}"
        ))
    }
}
