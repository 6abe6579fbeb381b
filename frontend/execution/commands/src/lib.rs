//! Data commands as functions.
//!
//! A data command parses its arguments into a [`Call`], which names the keys that it needs. Given a
//! [`View`] of these keys it answers with a reply and leaves its changes in the view. It knows no
//! coordinator, no futures and no wire format; the time and random numbers are part of the view. So
//! RESP, REST, transactions and scripts all run the same function:
//!
//! ```text
//! words ─parse─▶ Call { keys, run } ─┐
//!                                    ├─▶ reply, changes
//! values of the keys ─────▶ View ────┘
//! ```
//!
//! A function may be run several times for one command, and only the last run counts: it decides
//! from its arguments and the view alone.
//!
//! To add a command: a file in the directory of its group with its row ([`Command`]), its parser,
//! its function and scripts that test it ([`testing`]); then the row's name in the group's list.
//! The row alone describes the command, including the permissions that its keys need ([`Keys`]).

mod args;
pub mod bits;
pub mod bloom;
mod call;
pub mod decimal;
pub mod double;
mod draw;
mod event;
mod expiring;
pub mod generic;
pub mod geo;
pub mod glob;
pub mod hash;
mod help;
pub mod hyperloglog;
mod index;
pub mod inline;
pub mod json;
pub mod list;
mod pop;
pub mod rdb;
mod reply;
mod scan;
mod server;
pub mod set;
mod sieve;
pub mod sort;
pub mod sorted_set;
mod spec;
pub mod stream;
pub mod string;
pub mod testing;
pub mod ttl;
mod view;
mod wait;

pub use self::args::{
    Args, Clock, QUOTED_BYTES_MAX, key, parse_i64, quoted, quoted_to, wrong_arity, wrong_subcommand_arity,
};
pub use self::call::{Access, Call, KeyUse, Lookup, Part};
pub use self::event::{Event, EventClasses};
pub use self::expiring::remove_expired_elements;
pub use self::generic::encoding::EncodingLimits;
pub use self::reply::{CommandError, Reply};
pub use self::server::{Message, Notice, Server, Usage};
pub use self::spec::{
    Argument, Category, CodeSource, Command, DatabaseOperation, Flag, KeyFlags, KeyPlace, KeySpec, Keys,
    Parse, Positions, Property, Repetition, ResponsePolicy, Shape, Spec, Syntax, SyntaxError, Tips,
    ValueType,
};
pub use self::view::{Change, Entry, Limits, Outline, Random, Slot, View};
pub use self::wait::{Awaited, Bookmark, Wait, next_millis};

/// The command table's rows for all data commands, with one slice for each group.
pub static GROUPS: &[&[&Command]] = &[
    string::COMMANDS,
    bits::COMMANDS,
    generic::COMMANDS,
    hash::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    sorted_set::COMMANDS,
    stream::COMMANDS,
    hyperloglog::COMMANDS,
    geo::COMMANDS,
    sort::COMMANDS,
    json::COMMANDS,
    bloom::COMMANDS,
];
