//! The commands on sets.

mod combine;
mod edit;
mod expire;
mod random;
mod read;
mod scan;

use super::{Category, Command};

/// The command table's rows for the set commands.
pub static COMMANDS: &[&Command] = &[
    &edit::SADD,
    &expire::SADDEX,
    &read::SCARD,
    &combine::SDIFF,
    &combine::SDIFFCARD,
    &combine::SDIFFSTORE,
    &expire::SEXPIRE,
    &expire::SEXPIREAT,
    &expire::SEXPIRETIME,
    &combine::SINTER,
    &combine::SINTERCARD,
    &combine::SINTERSTORE,
    &read::SISMEMBER,
    &read::SMEMBERS,
    &read::SMISMEMBER,
    &edit::SMOVE,
    &expire::SPERSIST,
    &expire::SPEXPIRE,
    &expire::SPEXPIREAT,
    &expire::SPEXPIRETIME,
    &random::SPOP,
    &expire::SPTTL,
    &random::SRANDMEMBER,
    &edit::SREM,
    &scan::SSCAN,
    &expire::STTL,
    &combine::SUNION,
    &combine::SUNIONCARD,
    &combine::SUNIONSTORE,
];

/// The fields that the rows of this group share.
static ROW: Command = Command::template("set", &[Category::Set]);
