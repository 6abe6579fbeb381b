//! ACL and its subcommands. The rules themselves are in [`tercet_users`].

use bytes::Bytes;
use strum::VariantNames;
use tercet_commands::{
    Args, Category, CommandError, Flag, Keys, Property, Reply, ResponsePolicy, Syntax, Tips, quoted,
    wrong_subcommand_arity,
};
use tercet_runner::{Pending, atomic};
use tercet_table::Unresolved;
use tercet_users::{DEFAULT_USER, Directory, is_word};

use super::ROW;
use crate::command::help::HELP;
use crate::command::table::TABLE;
use crate::command::{Handler, SessionContext, Spec};
use crate::freshness::Cached;
use crate::neighbours::documents::enforce;
use crate::revocation::disconnect_revoked;

const NOT_ADMIN: &[Flag] = &[Flag::NoScript, Flag::Loading, Flag::Stale];
const PASSWORD_BITS_DEFAULT: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4_096;
const LOG_COUNT_DEFAULT: i64 = 10;

pub(super) static ACL: Spec = Spec {
    name: "acl",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "A container for Access List Control commands.",
    since: "6.0.0",
    complexity: "Depends on subcommand.",
    subcommands: &[
        &Spec {
            name: "cat",
            arity: -2,
            syntax: Syntax("[category]"),
            flags: NOT_ADMIN,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Lists the categories, or the commands in one.",
            since: "6.0.0",
            run: Some(Handler::Session(cat)),
            ..ROW
        },
        &Spec {
            name: "deluser",
            arity: -3,
            syntax: Syntax("username [username ...]"),
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            properties: &[Property::GrantsAccess, Property::NotRepeatable],
            summary: "Deletes users and disconnects their clients.",
            since: "6.0.0",
            complexity: "O(N) for N users",
            run: Some(Handler::Session(deluser)),
            ..ROW
        },
        &Spec {
            name: "dryrun",
            arity: -4,
            syntax: Syntax("username command [arg ...]"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Tells whether a user may run a command.",
            since: "7.0.0",
            run: Some(Handler::Session(dryrun)),
            ..ROW
        },
        &Spec {
            name: "genpass",
            arity: -2,
            syntax: Syntax("[bits]"),
            flags: NOT_ADMIN,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Returns a random password.",
            since: "6.0.0",
            run: Some(Handler::Session(genpass)),
            ..ROW
        },
        &Spec {
            name: "getuser",
            arity: 3,
            syntax: Syntax("username"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Describes a user.",
            since: "6.0.0",
            run: Some(Handler::Session(getuser)),
            ..ROW
        },
        &HELP,
        &Spec {
            name: "list",
            arity: 2,
            syntax: Syntax::NONE,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Returns the rules of all users.",
            since: "6.0.0",
            complexity: "O(N) for N users",
            run: Some(Handler::Session(list)),
            ..ROW
        },
        &Spec {
            name: "load",
            arity: 2,
            syntax: Syntax::NONE,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Reads the stored users again.",
            since: "6.0.0",
            complexity: "O(N) for N users",
            notes: "Reads them from the workers: there is no ACL file.",
            run: Some(Handler::Session(load)),
            ..ROW
        },
        &Spec {
            name: "log",
            arity: -2,
            syntax: Syntax("[count | RESET]"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Returns or clears the recent denials and failed logins.",
            since: "6.0.0",
            run: Some(Handler::Session(log)),
            ..ROW
        },
        &Spec {
            name: "save",
            arity: 2,
            syntax: Syntax::NONE,
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            summary: "Confirms that the users are stored.",
            since: "6.0.0",
            notes: "Does nothing: every change is durable when it is answered.",
            run: Some(Handler::Session(save)),
            ..ROW
        },
        &Spec {
            name: "setuser",
            arity: -3,
            syntax: Syntax("username [rule ...]"),
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            properties: &[
                Property::GrantsAccess,
                Property::Secrets { after: &["setuser"], count: usize::MAX },
                Property::NotRepeatable,
            ],
            summary: "Creates a user or changes its rules.",
            since: "6.0.0",
            complexity: "O(N) for N users",
            run: Some(Handler::Session(setuser)),
            ..ROW
        },
        &Spec {
            name: "users",
            arity: 2,
            syntax: Syntax::NONE,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Returns the names of all users.",
            since: "6.0.0",
            complexity: "O(N) for N users",
            run: Some(Handler::Session(users)),
            ..ROW
        },
        &Spec {
            name: "whoami",
            arity: 2,
            syntax: Syntax::NONE,
            flags: NOT_ADMIN,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Returns the authenticated username of the current connection.",
            since: "6.0.0",
            run: Some(Handler::Session(whoami)),
            ..ROW
        },
    ],
    ..ROW
};

fn cat(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let names: Vec<_> = match &args.rest()[..] {
        [] => Category::VARIANTS.to_vec(),
        [name] => {
            let unknown = || CommandError::text(format!("ERR Unknown category '{}'", quoted(name)));
            let category = Category::named(name).ok_or_else(unknown)?;
            let entries = context.gateway.table.entries().iter();
            entries.filter(|entry| entry.spec.is_in(category)).map(|entry| entry.name).collect()
        }
        _ => return Err(wrong_subcommand_arity("ACL", "CAT")),
    };
    Ok(Pending::Ready(Reply::array(names.into_iter().map(Reply::bulk))))
}

fn deluser(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let names = args.rest();
    if names.iter().any(|name| name == DEFAULT_USER) {
        return Err(CommandError::text("ERR The 'default' user cannot be removed"));
    }
    if names.contains(&context.session.account.name) {
        // A client that deletes its own user gets the reply, and is disconnected then.
        context.session.client.labels.lock().user = DEFAULT_USER.into();
        context.session.close = true;
    }
    change(context, names.clone(), move |users| {
        Ok(Reply::length(names.iter().filter_map(|name| users.remove(name)).count()))
    })
}

fn dryrun(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (name, words) = (args.next_bytes()?, args.rest());
    let not_found =
        |what, name: &[u8]| CommandError::text(format!("ERR {what} '{}' not found", quoted(name)));
    let account = context.gateway.users.get(&name).ok_or_else(|| not_found("User", &name))?;
    let entry = context.gateway.table.try_resolve(&words).map_err(|error| match error {
        Unresolved::Command | Unresolved::Subcommand(_) => not_found("Command", &words[0]),
        Unresolved::Arity(name) => tercet_commands::wrong_arity(name),
    })?;
    let denial = account.check(entry, &words, context.session.database()).err();
    Ok(Pending::Ready(denial.map_or(Reply::OK, |denial| Reply::bulk(denial.detailed(&name)))))
}

fn genpass(_: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let bits = match args.len() {
        0 => PASSWORD_BITS_DEFAULT,
        1 => args.next_i64()?,
        _ => return Err(wrong_subcommand_arity("ACL", "GENPASS")),
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(CommandError::text(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number \
             up to {PASSWORD_BITS_MAX}"
        )));
    }
    // The thread's generator is a cryptographic one, seeded by the operating system.
    let digits = (0..bits).step_by(4).filter_map(|_| char::from_digit(rand::random_range(0..16), 16));
    Ok(Pending::Ready(Reply::bulk(digits.collect::<String>())))
}

fn getuser(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let account = context.gateway.users.get(&args.next_bytes()?);
    Ok(Pending::Ready(account.map_or(Reply::Null, |account| account.user().describe())))
}

fn list(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let accounts = context.gateway.users.all().into_iter();
    Ok(Pending::Ready(Reply::array(accounts.map(|account| Reply::bulk(account.user().line(&account.name))))))
}

fn load(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    change(context, [], |_| Ok(Reply::OK))
}

fn log(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let log = context.gateway.users.log();
    let count = match args.len() {
        0 => LOG_COUNT_DEFAULT,
        1 if args.take_keyword("RESET") => {
            log.clear();
            return Ok(Pending::Ready(Reply::OK));
        }
        1 => args.next_i64()?,
        _ => return Err(wrong_subcommand_arity("ACL", "LOG")),
    };
    Ok(Pending::Ready(log.latest(usize::try_from(count).unwrap_or(0), &context.session.viewer())))
}

fn save(_: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Ok(Pending::Ready(Reply::OK))
}

fn setuser(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (name, rules) = (Bytes::copy_from_slice(&args.next_bytes()?), args.rest());
    if !is_word(&name) {
        return Err(CommandError::text("ERR Usernames can't contain spaces or null characters"));
    }
    change(context, [name.clone()], move |users| {
        users.entry(name).or_default().apply_all(&TABLE, &rules).map(|()| Reply::OK)
    })
}

fn users(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let accounts = context.gateway.users.all().into_iter();
    Ok(Pending::Ready(Reply::array(accounts.map(|account| Reply::Bulk(account.name.clone())))))
}

fn whoami(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Ok(Pending::Ready(Reply::Bulk(context.session.account.name.clone())))
}

/// Stores a change that concerns only the users with these `names`.
fn change(
    context: &SessionContext<'_>,
    names: impl IntoIterator<Item = Bytes>,
    edit: impl FnOnce(&mut Directory) -> Result<Reply, CommandError> + Clone + Send + 'static,
) -> Result<Pending, CommandError> {
    let (gateway, author) = (context.gateway.clone(), context.session.account.name.clone());
    let names = names.into_iter().chain([author.clone()]).collect();
    // Another frontend may have deleted the author since the command was admitted.
    let edit = move |users: &mut Directory| match users.contains_key(&author) {
        true => edit(users),
        false => Err(CommandError::text("NOPERM the user of this connection has been deleted")),
    };
    Ok(atomic::start(async move {
        let reply = gateway.users.change_named(names, edit).await?;
        disconnect_revoked(&gateway);
        enforce(&gateway, Cached::Users).await?;
        Ok(reply)
    }))
}
