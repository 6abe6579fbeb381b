//! `EXEC`

use std::sync::Arc;
use std::time::{Duration, Instant};

use tercet_commands::{
    Args, CommandError, DatabaseOperation, Flag, Property, Reply, Syntax, Tips, wrong_arity,
};
use tercet_common::{Database, UnixMillis};
use tercet_coordinator::Coordinator;
use tercet_indexes::Plan;
use tercet_runner::Pending;
use tercet_runner::atomic::Keys;
use tercet_runner::batch::{self, QueuedCommand, Start};
use tercet_runner::program::{Program, Scope};
use tercet_runner::watch::Watched;
use tercet_table::{Entry, Form, Run};
use tercet_users::log;

use super::MULTI;
use super::effect::{Effect, check_atomic};
use crate::command::keyspace::Keyspace;
use crate::command::scripting::invocation::Invocation;
use crate::command::table::session_handler;
use crate::command::{Handler, SessionContext, Spec, search};
use crate::gateway::Gateway;
use crate::multi::{Queue, Queued};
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
    check_atomic(&queue.commands, !watched.is_empty(), context.coordinator.shards().is_some())?;
    if !queue.is_long() || !queue.commands.iter().all(|queued| queued.entry.is_data()) {
        return Ok(start(context, queue, watched));
    }
    let (gateway, coordinator, mut session) =
        (context.gateway.clone(), context.coordinator.clone(), context.session.fork());
    session.sequence = context.session.sequence.fork();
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
    let database = context.session.database();
    let is_sharded = context.coordinator.shards().is_some();
    let plan = (!is_sharded && entries.iter().any(|entry| search::changes_index(entry)))
        .then(|| Plan::new(context.gateway.indexes.clone()));
    let mut is_unconditional = watched.is_empty();
    let steps = queue.commands.into_iter().map(|queued| {
        let (entry, effect) = (queued.entry, Effect::of(queued.entry, is_sharded));
        is_unconditional &= !entry.may_write() && !matches!(effect, Effect::Stored | Effect::Server);
        step(context, queued, effect, is_unconditional, plan.as_ref())
    });
    let steps = steps.collect();
    context.session.database_before_exec = (context.session.database() != database).then_some(database);
    let mut replies = batch::start(&mut context.session.sequence, context.coordinator, watched, steps);
    if let Some(plan) = plan {
        replies = tercet_runner::atomic::start(plan.carry_out(replies));
    }
    let gateway = context.gateway.clone();
    Pending::later(async move {
        let replies = replies.await;
        if let Ok(Reply::Array(replies)) = &replies {
            count(&gateway, &entries, replies, started_at.elapsed());
        }
        replies
    })
}

/// Turns a command that works on keys into a step of a transaction that changes no search index.
pub(crate) fn step_on_keys(context: &mut SessionContext<'_>, queued: Queued) -> QueuedCommand {
    step(context, queued, Effect::Keys, false, None)
}

/// Turns a queued command into a step of EXEC. It `is_unconditional` if no key is watched, and neither it nor an
/// earlier command may change anything. There is a `plan` if the transaction changes search indexes.
fn step(
    context: &mut SessionContext<'_>,
    Queued { entry, mut words }: Queued,
    effect: Effect,
    is_unconditional: bool,
    plan: Option<&Arc<Plan>>,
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
        return on_keyspace(context, operation, args, plan);
    }
    let start: Start = match entry.spec.run {
        Some(Run::Call(parse)) => {
            return parse(args).map_or_else(|error| QueuedCommand::Started(Err(error)), QueuedCommand::Call);
        }
        Some(Run::Data(run)) => Box::new(move |coordinator| run(coordinator, args)),
        Some(Run::Listing(run)) => {
            let viewer = context.session.viewer();
            Box::new(move |coordinator| run(coordinator, viewer, args))
        }
        // FT.INFO and FT._LIST have to see which indexes exist at their places.
        Some(Run::Session)
            if effect == Effect::Keys
                || effect == Effect::Nothing && plan.is_some() && entry.spec.group == search::GROUP =>
        {
            return search::step(context, entry, args, plan.cloned());
        }
        Some(Run::Session) if matches!(effect, Effect::Revocable | Effect::Session) => {
            return QueuedCommand::Started(session_handler(entry)(context, args));
        }
        Some(Run::Session) => {
            let (gateway, mut session) = (context.gateway.clone(), context.session.fork());
            Box::new(move |coordinator: &Coordinator| {
                let (gateway, session) = (&gateway, &mut session);
                session_handler(entry)(
                    &mut SessionContext { gateway, session, may_wait: false, coordinator },
                    args,
                )
            })
        }
        None => return QueuedCommand::Started(Err(wrong_arity(entry.name))),
    };
    match effect == Effect::ScriptCache || is_unconditional {
        true => QueuedCommand::Before(start),
        false => QueuedCommand::After(start),
    }
}

fn on_keyspace(
    context: &SessionContext<'_>,
    operation: DatabaseOperation,
    mut args: Args,
    plan: Option<&Arc<Plan>>,
) -> QueuedCommand {
    let (gateway, coordinator) = (context.gateway.clone(), context.coordinator.clone());
    let (name, database, args) = (args.name(), args.database(), args.rest());
    let drops_indexes = operation == DatabaseOperation::FlushAll
        || operation == DatabaseOperation::Flush && database == Database::ZERO;
    let flushed = plan.filter(|_| drops_indexes).cloned();
    let viewer = context.session.viewer().within(database);
    let run = move |scope: &Arc<Scope>| {
        let keyspace =
            Keyspace { viewer: &viewer, gateway: &gateway, coordinator: &coordinator, scope, database };
        keyspace.call(operation, name, args.clone())
    };
    QueuedCommand::Program(Box::pin(async move {
        flushed.inspect(|plan| plan.expect_flush());
        Ok(Program { keys: Keys::default(), run: Box::new(run) })
    }))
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
