//! A command's static properties: its row in the table.

use super::{Args, Call, CommandError};

/// A row of the command table, which describes one command. `R` is the type of the function that runs it.
#[derive(Debug)]
pub struct Spec<R: 'static> {
    /// The command's name in lower case. A subcommand has only its own name, without that of its container.
    pub name: &'static str,
    /// The number of words that the command takes, including its name. As in Redis, a negative number `-n`
    /// means at least `n`.
    pub arity: i16,
    pub flags: &'static [Flag],
    pub keys: Keys,
    /// The command's group in COMMAND DOCS, such as `string`, `bitmap`, `hash`, `sorted-set`, `generic`,
    /// `connection` or `server`.
    pub group: &'static str,
    pub summary: &'static str,
    pub since: &'static str,
    pub complexity: &'static str,
    /// Text for the command's documentation that says how it differs from Redis. It is empty if there is no
    /// difference.
    pub notes: &'static str,
    pub subcommands: &'static [Spec<R>],
    /// The function that runs the command, or `None` if the command has only subcommands.
    pub run: Option<R>,
}

impl<R: Copy> Spec<R> {
    /// Returns a copy of this row and its subcommands in which each `run` is converted by the given function.
    /// The new list of subcommands is leaked, so it lives as long as the process.
    pub fn map<S>(&self, run: fn(R) -> S) -> Spec<S> {
        let subcommands: Vec<Spec<S>> = self.subcommands.iter().map(|row| row.map(run)).collect();
        Spec {
            name: self.name,
            arity: self.arity,
            flags: self.flags,
            keys: self.keys,
            group: self.group,
            summary: self.summary,
            since: self.since,
            complexity: self.complexity,
            notes: self.notes,
            subcommands: subcommands.leak(),
            run: self.run.map(run),
        }
    }
}

/// Parses a data command. It gets the arguments behind the command's name (and the subcommand's),
/// at least as many as the row's arity demands. A wrong argument is found here, before any key is
/// looked at.
pub type Parse = fn(Args) -> Result<Call, CommandError>;

/// The row of a data command.
pub type Command = Spec<Parse>;

/// A property of a command. Redis's COMMAND INFO lists these flags under the same names, in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    Write,
    ReadOnly,
    DenyOom,
    Admin,
    PubSub,
    NoScript,
    Loading,
    Stale,
    Fast,
    NoAuth,
    AllowBusy,
    MovableKeys,
    Blocking,
    NoAsyncLoading,
    NoMulti,
    SkipSlowlog,
    SkipMonitor,
    NoMandatoryKeys,
    Asking,
}

/// Positions of the keys among the arguments, the command's name at 0. `last` may count from the
/// end (-1 is the last).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keys {
    pub first: i16,
    pub last: i16,
    pub step: i16,
}

impl Keys {
    pub const NONE: Self = Self { first: 0, last: 0, step: 0 };
    pub const FIRST: Self = Self { first: 1, last: 1, step: 1 };
    pub const ALL: Self = Self { first: 1, last: -1, step: 1 };
    pub const PAIRS: Self = Self { first: 1, last: -1, step: 2 };
}
