//! FUNCTION and its subcommands.

use tercet_commands::rdb::restore_functions;
use tercet_commands::{
    Args, CommandError, Flag, Keys, Property, Reply, ResponsePolicy, Syntax, Tips, quoted,
    wrong_subcommand_arity,
};
use tercet_runner::{Failure, Pending};
use tercet_scripting::Kind;
use tercet_scripts::{Libraries, Library, RestorePolicy};
use tercet_table::shown_to;

use super::{ROW, kill, start};
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, Spec, generic};
use crate::freshness::Cached;
use crate::gateway::Gateway;
use crate::neighbours::documents::enforce;

pub(super) static FUNCTION: Spec = Spec {
    name: "function",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[],
    summary: "A container for the commands that manage function libraries.",
    complexity: "Depends on subcommand.",
    subcommands: &[
        &Spec {
            name: "delete",
            arity: 3,
            syntax: Syntax("library"),
            flags: &[Flag::Write, Flag::NoScript],
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::AllSucceeded),
            summary: "Deletes a library.",
            complexity: "O(N) for N bytes of all libraries",
            run: Some(Handler::Session(delete)),
            ..ROW
        },
        &Spec {
            name: "dump",
            arity: 2,
            syntax: Syntax::NONE,
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::ShowsFunctions],
            summary: "Returns all libraries as a payload for FUNCTION RESTORE.",
            complexity: "O(N) for N bytes of all libraries",
            run: Some(Handler::Session(dump)),
            ..ROW
        },
        &Spec {
            name: "flush",
            arity: -2,
            syntax: Syntax("[ASYNC | SYNC]"),
            flags: &[Flag::Write, Flag::NoScript],
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::AllSucceeded),
            summary: "Deletes all libraries.",
            run: Some(Handler::Session(flush)),
            ..ROW
        },
        &Spec { categories: ROW.categories, group: ROW.group, since: ROW.since, ..HELP },
        &Spec {
            name: "kill",
            arity: 2,
            syntax: Syntax::NONE,
            flags: &[Flag::NoScript, Flag::AllowBusy],
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::OneSucceeded),
            properties: &[Property::ToleratesStaleUsers],
            summary: "Stops functions that run for too long.",
            notes: "Also stops a function that has written, and discards its changes.",
            run: Some(Handler::Session(|context, _| kill(context, Kind::Function))),
            ..ROW
        },
        &Spec {
            name: "list",
            arity: -2,
            syntax: Syntax("[LIBRARYNAME pattern] [WITHCODE]"),
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::ShowsFunctions],
            summary: "Describes the libraries and their functions.",
            complexity: "O(N) for N functions",
            run: Some(Handler::Session(list)),
            ..ROW
        },
        &Spec {
            name: "load",
            arity: -3,
            syntax: Syntax("[REPLACE] code"),
            flags: &[Flag::Write, Flag::DenyOom, Flag::NoScript],
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::AllSucceeded),
            summary: "Stores a library.",
            complexity: "O(N) for N bytes of all libraries",
            run: Some(Handler::Session(load)),
            ..ROW
        },
        &Spec {
            name: "restore",
            arity: -3,
            syntax: Syntax("serialized-value [FLUSH | APPEND | REPLACE]"),
            flags: &[Flag::Write, Flag::DenyOom, Flag::NoScript],
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::AllSucceeded),
            summary: "Stores the libraries in a payload of FUNCTION DUMP.",
            complexity: "O(N) for N bytes of all libraries",
            run: Some(Handler::Session(restore)),
            ..ROW
        },
        &Spec {
            name: "stats",
            arity: 2,
            syntax: Syntax::NONE,
            flags: &[Flag::NoScript, Flag::AllowBusy],
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::Special),
            summary: "Shows the longest-running function, and counts libraries and functions.",
            run: Some(Handler::Session(stats)),
            ..ROW
        },
    ],
    ..ROW
};

async fn change(
    gateway: &Gateway,
    edit: impl Fn(&mut Libraries) -> Result<(), String>,
) -> Result<(), Failure> {
    gateway.scripting.functions().change(edit).await?;
    Ok(enforce(gateway, Cached::Functions).await?)
}

/// Removes `library` from `all` if the cluster has several shards and the same text is stored already, so
/// that loading it again is no error. Cluster clients send each change to every master.
fn allow_repetition(gateway: &Gateway, all: &mut Libraries, library: &Library) {
    if gateway.coordinator.shards().is_some() && all.iter().any(|stored| stored.text == library.text) {
        all.delete(&library.name);
    }
}

fn delete(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let name = args.next_bytes()?;
    // See `allow_repetition`.
    let may_be_gone = args.limits().is_sharded;
    let delete = move |all: &mut Libraries| match all.delete(&String::from_utf8_lossy(&name)) || may_be_gone {
        true => Ok(()),
        false => Err("ERR Library not found".to_owned()),
    };
    start(context, |gateway| async move { change(&gateway, delete).await.map(|()| Reply::OK) })
}

fn dump(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    start(context, |gateway| async move {
        Ok(Reply::Bulk(gateway.scripting.functions().catalog().await?.dump.clone()))
    })
}

fn flush(context: &mut SessionContext<'_>, args: Args) -> Result<Pending, CommandError> {
    if args.len() > 1 {
        return Err(wrong_subcommand_arity("FUNCTION", "FLUSH"));
    }
    if generic::flush::parse(args).is_err() {
        return Err(CommandError::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    start(context, |gateway| async move {
        change(&gateway, |all| all.restore(Vec::new(), RestorePolicy::Flush)).await?;
        Ok(Reply::OK)
    })
}

fn list(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (mut pattern, mut with_code) = (None, false);
    while !args.is_empty() {
        if !with_code && args.take_keyword("WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.take_keyword("LIBRARYNAME") {
            let missing = |_| CommandError::text("ERR library name argument was not given");
            pattern = Some(args.next_bytes().map_err(missing)?);
        } else {
            return Err(CommandError::text(format!("ERR Unknown argument {}", quoted(&args.next_bytes()?))));
        }
    }
    start(context, |gateway| async move {
        Ok(gateway.scripting.functions().catalog().await?.libraries.list(pattern.as_deref(), with_code))
    })
}

fn load(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let replace = args.len() > 1;
    while args.len() > 1 {
        if !args.take_keyword("REPLACE") {
            return Err(CommandError::text(format!(
                "ERR Unknown option given: {}",
                quoted(&args.next_bytes()?)
            )));
        }
    }
    let text = args.next_bytes()?;
    start(context, |gateway| async move {
        let functions = gateway.scripting.functions();
        let library = functions.compile(&text).await?;
        change(&gateway, |all| {
            allow_repetition(&gateway, all, &library);
            all.add(library.clone(), replace)
        })
        .await?;
        Ok(Reply::bulk(library.name))
    })
}

fn restore(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    if args.len() > 2 {
        return Err(wrong_subcommand_arity("FUNCTION", "RESTORE"));
    }
    let payload = args.next_bytes()?;
    let policy = if args.is_empty() || args.take_keyword("APPEND") {
        RestorePolicy::Append
    } else if args.take_keyword("REPLACE") {
        RestorePolicy::Replace
    } else if args.take_keyword("FLUSH") {
        RestorePolicy::Flush
    } else {
        return Err(CommandError::text(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    };
    let texts = restore_functions(&payload, args.limits().value_bytes_max).map_err(CommandError::text)?;
    start(context, |gateway| async move {
        let functions = gateway.scripting.functions();
        let mut libraries = Vec::new();
        for text in texts {
            libraries.push(functions.compile(&text).await?);
        }
        change(&gateway, |all| {
            libraries.iter().for_each(|library| allow_repetition(&gateway, all, library));
            all.restore(libraries.clone(), policy)
        })
        .await?;
        Ok(Reply::OK)
    })
}

fn stats(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let viewer = context.session.viewer();
    start(context, |gateway| async move {
        let libraries = &gateway.scripting.functions().catalog().await?.libraries;
        let running = gateway.scripting.running().oldest(Kind::Function).map_or(Reply::Null, |run| {
            let millis = i64::try_from(run.started_at.elapsed().as_millis()).unwrap_or(i64::MAX);
            Reply::fields([
                ("name", Reply::bulk_or_null(run.words.get(1).cloned())),
                ("command", Reply::array(shown_to(&viewer, &run.words).into_iter().map(Reply::Bulk))),
                ("duration_ms", Reply::Integer(millis)),
            ])
        });
        let counts = Reply::fields([
            ("libraries_count", Reply::length(libraries.iter().count())),
            ("functions_count", Reply::length(libraries.function_count())),
        ]);
        Ok(Reply::fields([("running_script", running), ("engines", Reply::fields([("LUA", counts)]))]))
    })
}
