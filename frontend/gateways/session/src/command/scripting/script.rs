//! SCRIPT and its subcommands.

use tercet_commands::{Args, CommandError, Flag, Keys, Property, Reply, ResponsePolicy, Syntax, Tips};
use tercet_runner::Pending;
use tercet_scripting::Kind;

use super::{ROW, kill, start};
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, Spec, generic};
use crate::neighbours::documents::flush_scripts;

pub(super) static SCRIPT: Spec = Spec {
    name: "script",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[],
    summary: "A container for the commands that manage Lua scripts.",
    since: "2.6.0",
    complexity: "Depends on subcommand.",
    subcommands: &[
        &Spec {
            name: "debug",
            arity: 3,
            syntax: Syntax("NO"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Accepts NO.",
            since: "3.2.0",
            notes: "There is no debugger: YES and SYNC are refused.",
            run: Some(Handler::Session(debug)),
            ..ROW
        },
        &Spec {
            name: "exists",
            arity: -3,
            syntax: Syntax("sha1 [sha1 ...]"),
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::LogicalAnd),
            properties: &[Property::StoresScript],
            summary: "Tells for each SHA-1 whether its script is stored.",
            since: "2.6.0",
            complexity: "O(N) for N digests",
            run: Some(Handler::Session(exists)),
            ..ROW
        },
        &Spec {
            name: "flush",
            arity: -2,
            syntax: Syntax("[ASYNC | SYNC]"),
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            properties: &[Property::NotRepeatable, Property::DeletesScripts],
            summary: "Deletes all stored scripts.",
            since: "2.6.0",
            complexity: "O(N) for N scripts",
            run: Some(Handler::Session(flush)),
            ..ROW
        },
        &Spec { categories: ROW.categories, group: ROW.group, ..HELP },
        &Spec {
            name: "kill",
            arity: 2,
            syntax: Syntax::NONE,
            flags: &[Flag::NoScript, Flag::AllowBusy],
            keys: Keys::NONE,
            tips: Tips::AllShards(ResponsePolicy::OneSucceeded),
            properties: &[Property::ToleratesStaleUsers],
            summary: "Stops scripts that run for too long.",
            since: "2.6.0",
            notes: "Also stops a script that has written, and discards its changes.",
            run: Some(Handler::Session(|context, _| kill(context, Kind::Script))),
            ..ROW
        },
        &Spec {
            name: "load",
            arity: 3,
            syntax: Syntax("script"),
            flags: &[Flag::NoScript, Flag::Stale],
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            properties: &[Property::StoresScript],
            summary: "Stores a script and returns its SHA-1.",
            since: "2.6.0",
            complexity: "O(N) for N bytes",
            notes: "The script survives restarts.",
            run: Some(Handler::Session(load)),
            ..ROW
        },
    ],
    ..ROW
};

fn debug(_: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    if args.take_keyword("NO") {
        Ok(Pending::Ready(Reply::OK))
    } else if args.take_keyword("YES") || args.take_keyword("SYNC") {
        Err(CommandError::text("ERR Tercet has no Lua debugger"))
    } else {
        Err(CommandError::text("ERR Use SCRIPT DEBUG YES/SYNC/NO"))
    }
}

fn exists(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    start(context, |gateway| async move {
        let mut found = Vec::new();
        for sha in args.rest() {
            found.push(Reply::boolean_integer(gateway.scripting.scripts().find(&sha).await?.is_some()));
        }
        Ok(Reply::Array(found))
    })
}

fn flush(context: &mut SessionContext<'_>, args: Args) -> Result<Pending, CommandError> {
    if generic::flush::parse(args).is_err() {
        return Err(CommandError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    start(context, |gateway| async move { flush_scripts(&gateway).await.map(|()| Reply::OK) })
}

fn load(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let text = args.next_bytes()?;
    start(context, |gateway| async move {
        Ok(Reply::bulk(gateway.scripting.scripts().add(text, true).await?.sha().to_owned()))
    })
}
