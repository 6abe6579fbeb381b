//! The commands on hashes, including the expiry of single fields.

mod edit;
mod expire;
mod fields;
mod getex;
mod incr;
mod random;
mod read;
mod scan;
mod setex;
mod ttl;

use super::{Category, Command};

/// The command table's rows for the hash commands.
pub static COMMANDS: &[&Command] = &[
    &edit::HDEL,
    &read::HEXISTS,
    &expire::HEXPIRE,
    &expire::HEXPIREAT,
    &ttl::HEXPIRETIME,
    &read::HGET,
    &read::HGETALL,
    &getex::HGETDEL,
    &getex::HGETEX,
    &incr::HINCRBY,
    &incr::HINCRBYFLOAT,
    &read::HKEYS,
    &read::HLEN,
    &read::HMGET,
    &edit::HMSET,
    &expire::HPERSIST,
    &expire::HPEXPIRE,
    &expire::HPEXPIREAT,
    &ttl::HPEXPIRETIME,
    &ttl::HPTTL,
    &random::HRANDFIELD,
    &scan::HSCAN,
    &edit::HSET,
    &setex::HSETEX,
    &edit::HSETNX,
    &read::HSTRLEN,
    &ttl::HTTL,
    &read::HVALS,
];

/// The fields that the rows of this group share.
static ROW: Command = Command::template("hash", &[Category::Hash]);
