//! Commands that work on keys of any type, such as DEL, EXPIRE, RENAME and DUMP.

pub mod bless;
mod copy;
mod del;
mod dump;
pub(crate) mod encoding;
mod exists;
pub(crate) mod expire;
mod object;
mod rename;
mod ttl;
mod type_of;

use super::{Category, Command};

/// The command table's rows for the commands that work on keys of any type.
pub static COMMANDS: &[&Command] = &[
    &bless::BLESS,
    &copy::COPY,
    &del::DEL,
    &dump::DUMP,
    &exists::EXISTS,
    &expire::EXPIRE,
    &expire::EXPIREAT,
    &ttl::EXPIRETIME,
    &object::OBJECT,
    &expire::PERSIST,
    &expire::PEXPIRE,
    &expire::PEXPIREAT,
    &ttl::PEXPIRETIME,
    &ttl::PTTL,
    &rename::MOVE,
    &rename::RENAME,
    &rename::RENAMENX,
    &dump::RESTORE,
    &dump::RESTORE_ASKING,
    &exists::TOUCH,
    &ttl::TTL,
    &type_of::TYPE,
    &del::UNLINK,
];

/// The fields that the rows of this group share.
static ROW: Command = Command::template("generic", &[Category::Keyspace]);
