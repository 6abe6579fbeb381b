//! `EXEC`

use std::sync::Arc;
use std::time::{Duration, Instant};

use tercet_commands::{
    Args, CommandError, DatabaseOperation, Flag, Property, Reply, Syntax, Tips, wrong_arity,
};
use tercet_common::UnixMillis;
use tercet_coordinator::Coordinator;
use tercet_runner::Pending;
use tercet_runner::atomic::Keys;
use tercet_runner::batch::{self, QueuedCommand, When};
use tercet_runner::program::{Program, Scope};
use tercet_runner::watch::Watched;

use super::MULTI;
use crate::acl::log;
use crate::command::table::Entry;
use crate::command::{Handler, SessionContext, Spec, search};
use crate::gateway::Gateway;
use crate::keyspace::Keyspace;
use crate::multi::{Queue, Queued};
use crate::scripting::invocation::{Form, Invocation};
use crate::stats::CommandResult;

pub(super) static EXEC: Spec = Spec {
    name: "exec",
    syntax: Syntax::NONE,
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::SkipSlowlog],
    keys: tercet_commands::Keys::NONE,
    tips: Tips::None,
    properties: &[Property::NeverQueued, Property::RunsQueue, Property::NeedsConnection],
    summary: "Executes all commands in a transaction.",
    complexity: "Depends on commands in the transaction",
    run: Some(Handler::Session(exec)),
    ..MULTI
};

fn exec(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let Some(queue) = context.session.multi.take() else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    let watched = context.session.watching.take();
    if queue.is_broken {
        return Err(CommandError::text("EXECABORT Transaction discarded because of previous errors."));
    }
    let Some(watched) = watched else { return Ok(Pending::Ready(Reply::NullArray)) };
    if !queue.is_long() || !queue.commands.iter().all(|queued| queued.entry.is_data()) {
        return Ok(start(context, queue, watched));
    }
    let (gateway, coordinator, mut session) =
        (context.gateway.clone(), context.coordinator.clone(), context.session.fork());
    session.sequence.id = context.session.sequence.id.take();
    let started = tercet_runner::offload(move || {
        let (gateway, coordinator, session) = (&gateway, &coordinator, &mut session);
        start(&mut SessionContext { gateway, session, may_wait: false, coordinator }, queue, watched)
    });
    Ok(tercet_runner::atomic::start(async move { started.await?.await }))
}

fn start(context: &mut SessionContext<'_>, queue: Queue, watched: Vec<Watched>) -> Pending {
    let started_at = Instant::now();
    let entries: Vec<&'static Entry> = queue.commands.iter().map(|queued| queued.entry).collect();
    context.may_wait = false;
    let (mut session, database) = (context.session.fork(), context.session.database());
    let first_write = entries.iter().position(|entry| entry.may_write()).unwrap_or(entries.len());
    let last_script = entries.iter().rposition(|entry| Form::of(entry.spec).is_some()).unwrap_or(0);
    let steps = queue.commands.into_iter().enumerate().map(|(at, queued)| {
        let place = QueuePosition {
            is_unconditional: watched.is_empty() && at < first_write,
            precedes_script: at < last_script,
        };
        step(context, queued, place)
    });
    let steps = steps.collect();
    let replies = batch::start(&mut context.session.sequence, context.coordinator, watched, steps);
    let gateway = context.gateway.clone();
    Pending::later(async move {
        let replies = replies.await;
        match &replies {
            Ok(Reply::Array(replies)) => count(&gateway, &entries, replies, started_at.elapsed()),
            _ => session.select(database),
        }
        replies
    })
}

/// The facts about a queued command's place in its transaction that decide when it may run.
#[derive(Clone, Copy)]
struct QueuePosition {
    /// Whether no key is watched and no earlier command of the transaction writes.
    is_unconditional: bool,
    precedes_script: bool,
}

fn step(
    context: &mut SessionContext<'_>,
    Queued { entry, mut words }: Queued,
    place: QueuePosition,
) -> QueuedCommand {
    if let Err(denial) = context.session.permit(context.gateway, entry, &words, log::Context::Multi) {
        return QueuedCommand::Started(Err(denial.error_in_exec()));
    }
    words.drain(..entry.words);
    let args = Args::new(entry.name, context.session.database(), words, UnixMillis::now)
        .within(tercet_runner::limits(context.coordinator))
        .in_resp3(context.session.is_resp3());
    if let Some(form) = Form::of(entry.spec) {
        return QueuedCommand::Program(Box::pin(Invocation::new(context, form, args).into_program()));
    }
    if let Some(operation) = entry.database_operation() {
        return on_keyspace(context, operation, args);
    }
    match entry.spec.run {
        Some(Handler::Call(parse)) => {
            parse(args).map_or_else(|error| QueuedCommand::Started(Err(error)), QueuedCommand::Call)
        }
        Some(Handler::Data(run)) => {
            let when = if entry.has(Flag::Write) { When::Between } else { When::After };
            QueuedCommand::Outside(when, Box::new(move |coordinator| run(coordinator, args)))
        }
        Some(Handler::Session(_)) if search::is_query(entry) => search::step(context, entry, args),
        Some(Handler::Session(run)) => {
            let Some(when) = when(entry, place) else { return QueuedCommand::Started(run(context, args)) };
            let (gateway, mut session) = (context.gateway.clone(), context.session.fork());
            let start = move |coordinator: &Coordinator| {
                let (gateway, session) = (&gateway, &mut session);
                run(&mut SessionContext { gateway, session, may_wait: false, coordinator }, args)
            };
            QueuedCommand::Outside(when, Box::new(start))
        }
        None => QueuedCommand::Started(Err(wrong_arity(entry.name))),
    }
}

/// Returns when, relative to its transaction, a queued command about the server runs. Returns
/// `None` for one that needs the connection's own session.
fn when(entry: &Entry, place: QueuePosition) -> Option<When> {
    match entry.spec.group {
        "connection" | "transactions" | "pubsub" => None,
        _ if entry.is(Property::StartsStream) => None,
        // Queries have to see which indexes exist at their places.
        search::GROUP if entry.has(Flag::Write) => Some(When::Between),
        _ if place.is_unconditional => Some(When::Before),
        _ if place.precedes_script && entry.is(Property::StoresScript) => Some(When::Before),
        // The script has to see which code is stored by then.
        _ if place.precedes_script && (entry.has(Flag::Write) || entry.is(Property::DeletesScripts)) => {
            Some(When::Between)
        }
        _ => Some(When::After),
    }
}

fn on_keyspace(context: &SessionContext<'_>, operation: DatabaseOperation, mut args: Args) -> QueuedCommand {
    let (gateway, coordinator) = (context.gateway.clone(), context.coordinator.clone());
    let (name, database, args) = (args.name(), args.database(), args.rest());
    let run = move |scope: &Arc<Scope>| {
        let keyspace = Keyspace { gateway: &gateway, coordinator: &coordinator, scope, database };
        keyspace.call(operation, name, args.clone())
    };
    let program = Program { keys: Keys::default(), run: Box::new(run) };
    QueuedCommand::Program(Box::pin(std::future::ready(Ok(program))))
}

/// Records each command of a transaction in the statistics, with its own outcome and an equal share
/// of the time.
fn count(gateway: &Gateway, entries: &[&'static Entry], replies: &[Reply], took: Duration) {
    let share = took / u32::try_from(entries.len().max(1)).unwrap_or(u32::MAX);
    for (entry, reply) in entries.iter().zip(replies) {
        let outcome = match reply {
            Reply::Error(line) => CommandResult::Failed(line),
            _ => CommandResult::Ok,
        };
        gateway.stats.record(Some((entry.id, entry.name)), share, outcome);
    }
}
