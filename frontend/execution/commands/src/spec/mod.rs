//! The row of a command in the command table, which is the only place that describes the command.
//!
//! A row may take its other fields from a similar row with `..OTHER`, but must state its own [`Syntax`], [`Keys`]
//! and [`Tips`], because hints, users' permissions and cluster clients depend on them. The compiler enforces this:
//! rows are statics, these types are not `Copy`, and nothing can be moved out of a static.

mod category;
mod keys;
mod property;
mod syntax;
mod tips;

pub use self::category::Category;
pub(crate) use self::keys::mentions;
pub use self::keys::{KeyFlags, KeyPlace, KeySpec, Keys, Positions};
pub use self::property::{CodeSource, DatabaseOperation, Property};
pub use self::syntax::{Argument, Repetition, Shape, Syntax, SyntaxError, ValueType};
pub use self::tips::{ResponsePolicy, Tips};
use super::{Args, Call, CommandError, Reply};

/// A row of the command table, which describes one command. `R` is the type of the function that runs it.
#[derive(Debug)]
pub struct Spec<R: 'static> {
    /// The command's name in lower case. A subcommand has only its own name, without that of its container.
    pub name: &'static str,
    /// The number of words that the command takes, including its name. As in Redis, a negative number `-n`
    /// means at least `n`.
    pub arity: i16,
    /// The arguments that follow the name. COMMAND DOCS, HELP and the manual show them.
    pub syntax: Syntax,
    /// The flags that COMMAND INFO lists, in the order in which it lists them.
    pub flags: &'static [Flag],
    /// The command's key specifications, which say where its keys are and which permissions they need.
    pub keys: Keys,
    /// The command's tips, which tell a cluster client where to send it.
    pub tips: Tips,
    /// The command's ACL categories, apart from those that follow from its flags. See [`Self::is_in`].
    pub categories: &'static [Category],
    /// The properties that Tercet acts on, and does not show to clients. The properties of a container also
    /// hold for each of its subcommands.
    pub properties: &'static [Property],
    /// The command's group in COMMAND DOCS, such as `string`, `bitmap`, `hash`, `sorted-set`, `generic`,
    /// `connection` or `server`.
    pub group: &'static str,
    /// One sentence that says what the command does, for COMMAND DOCS and HELP.
    pub summary: &'static str,
    /// The release of Redis that introduced the command.
    pub since: &'static str,
    /// The command's time complexity, as COMMAND DOCS shows it.
    pub complexity: &'static str,
    /// Text for the command's documentation that says how it differs from Redis. It is empty if there is no
    /// difference.
    pub notes: &'static str,
    /// The rows of the command's subcommands. A command that has some is called a container.
    pub subcommands: &'static [&'static Spec<R>],
    /// The function that runs the command, or `None` if the command has only subcommands.
    pub run: Option<R>,
}

impl<R: Copy> Spec<R> {
    /// The template for the row of a container's HELP, which has no arguments, no keys and no tips.
    pub const HELP: Self = Self {
        name: "help",
        arity: 2,
        flags: &[Flag::Loading, Flag::Stale],
        summary: "Returns helpful text about the different subcommands.",
        since: "5.0.0",
        ..Self::template("", &[])
    };

    /// Returns a nameless row from which the rows of a group take the fields that they share. Keep it in a static,
    /// so that each of those rows still has to state its syntax, keys and tips.
    pub const fn template(group: &'static str, categories: &'static [Category]) -> Self {
        Self {
            name: "",
            arity: 1,
            syntax: Syntax::NONE,
            flags: &[],
            keys: Keys::NONE,
            tips: Tips::None,
            categories,
            properties: &[],
            group,
            summary: "",
            since: "",
            complexity: "O(1)",
            notes: "",
            subcommands: &[],
            run: None,
        }
    }

    /// Returns a copy of this row and its subcommands in which each `run` is converted by the given function.
    /// The copy is leaked, so it lives as long as the process.
    pub fn map<S>(&self, run: fn(R) -> S) -> &'static Spec<S> {
        self.map_adding(run, &[])
    }

    /// Like [`Self::map`], for a container that gets these further subcommands.
    pub fn map_adding<S>(&self, run: fn(R) -> S, further: &[&'static Spec<S>]) -> &'static Spec<S> {
        let own = self.subcommands.iter().map(|row| row.map(run));
        let subcommands: Vec<_> = own.chain(further.iter().copied()).collect();
        Box::leak(Box::new(Spec {
            name: self.name,
            arity: self.arity,
            syntax: self.syntax.clone(),
            flags: self.flags,
            keys: self.keys.clone(),
            tips: self.tips.clone(),
            categories: self.categories,
            properties: self.properties,
            group: self.group,
            summary: self.summary,
            since: self.since,
            complexity: self.complexity,
            notes: self.notes,
            subcommands: subcommands.leak(),
            run: self.run.map(run),
        }))
    }

    /// Returns the command's name in capitals, followed by its syntax.
    pub fn usage(&self) -> String {
        format!("{} {}", self.name.to_ascii_uppercase(), self.syntax).trim_end().to_owned()
    }

    /// Returns the reply to this container's HELP, in Redis's layout: a heading, and then the usage and summary
    /// of each subcommand.
    pub fn help(&self) -> Reply {
        let name = self.name.to_ascii_uppercase();
        let heading = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
        let rows = self.subcommands.iter().flat_map(|row| [row.usage(), format!("    {}", row.summary)]);
        Reply::array([heading].into_iter().chain(rows).map(|line| Reply::Simple(line.into())))
    }

    /// Returns whether the command is in an ACL category, because its row lists the category or because its
    /// flags imply it. The implications are those of Redis.
    pub fn is_in(&self, category: Category) -> bool {
        let has = |flag| self.flags.contains(&flag);
        self.categories.contains(&category)
            || match category {
                Category::Read => has(Flag::ReadOnly) && !self.categories.contains(&Category::Scripting),
                Category::Write => has(Flag::Write),
                Category::PubSub => has(Flag::PubSub),
                Category::Admin | Category::Dangerous => has(Flag::Admin),
                Category::Fast => has(Flag::Fast),
                Category::Slow => !has(Flag::Fast),
                Category::Blocking => has(Flag::Blocking),
                _ => false,
            }
    }
}

/// Parses a data command. It gets the arguments behind the command's name (and the subcommand's),
/// at least as many as the row's arity demands. A wrong argument is found here, before any key is
/// looked at.
pub type Parse = fn(Args) -> Result<Call, CommandError>;

/// The row of a data command.
pub type Command = Spec<Parse>;

/// A flag of a command. It is displayed under the name that it has in Redis's COMMAND INFO.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Flag {
    Write,
    #[strum(serialize = "readonly")]
    ReadOnly,
    #[strum(serialize = "denyoom")]
    DenyOom,
    Admin,
    #[strum(serialize = "pubsub")]
    PubSub,
    #[strum(serialize = "noscript")]
    NoScript,
    Loading,
    Stale,
    Fast,
    NoAuth,
    AllowBusy,
    #[strum(serialize = "movablekeys")]
    MovableKeys,
    Blocking,
    NoAsyncLoading,
    NoMulti,
    SkipSlowlog,
    SkipMonitor,
    NoMandatoryKeys,
    Asking,
}
