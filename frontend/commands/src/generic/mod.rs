//! Commands on keys whatever they hold.

mod copy;
mod del;
mod dump;
pub(crate) mod encoding;
mod exists;
mod expire;
mod object;
mod rename;
mod ttl;
mod type_of;

use super::{Args, Call, Command, CommandError, Reply};

/// The rows of this group.
pub const COMMANDS: &[Command] = &[
    copy::COPY,
    del::DEL,
    dump::DUMP,
    exists::EXISTS,
    expire::EXPIRE,
    expire::EXPIREAT,
    ttl::EXPIRETIME,
    object::OBJECT,
    expire::PERSIST,
    expire::PEXPIRE,
    expire::PEXPIREAT,
    ttl::PEXPIRETIME,
    ttl::PTTL,
    rename::MOVE,
    rename::RENAME,
    rename::RENAMENX,
    dump::RESTORE,
    dump::RESTORE_ASKING,
    exists::TOUCH,
    ttl::TTL,
    type_of::TYPE,
    del::UNLINK,
];

/// A HELP subcommand.
fn help(args: Args, lines: &'static [&'static str]) -> Result<Call, CommandError> {
    args.finish()?;
    let reply = Reply::array(lines.iter().map(|line| Reply::Simple((*line).into())));
    Ok(Call::new([], move |_| Ok(reply.clone())))
}
