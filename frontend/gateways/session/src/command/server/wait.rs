//! WAIT and WAITAOF, which report the copies on the workers as Redis reports its replicas.
//!
//! A write is acknowledged when a quorum has committed it, so that many copies are there already.
//! The last one follows soon, or once its worker is back.

use std::time::Duration;

use tercet_commands::{
    Args, Category, CommandError, Flag, Keys, Property, Reply, ResponsePolicy, Syntax, Tips, next_millis,
};
use tercet_runner::{Failure, Pending};

use super::ROW;
use crate::command::{Handler, SessionContext, Spec};

pub(super) static WAIT: Spec = Spec {
    name: "wait",
    arity: 3,
    syntax: Syntax("numreplicas milliseconds"),
    flags: &[Flag::NoScript],
    keys: Keys::NONE,
    tips: Tips::AllShards(ResponsePolicy::Min),
    categories: &[Category::Connection],
    properties: &[
        Property::NeedsNoUserCheck,
        Property::WaitsForReplicas,
        Property::CoversOneFrontend,
        Property::AllowedInScripts,
    ],
    group: "generic",
    summary: "Blocks until the asynchronous replication of all preceding write commands sent by the \
              connection is completed.",
    since: "3.0.0",
    notes: "Counts the copies beside the first one. Every acknowledged write has a quorum of them, so WAIT 1 \
            never waits. Where more are asked for, it waits until no write of any client lacks a copy.",
    run: Some(Handler::Session(wait)),
    ..ROW
};

pub(super) static WAITAOF: Spec = Spec {
    name: "waitaof",
    arity: 4,
    syntax: Syntax("numlocal numreplicas milliseconds"),
    keys: Keys::NONE,
    tips: Tips::AllShards(ResponsePolicy::Min),
    properties: &[Property::NeedsNoUserCheck, Property::WaitsForReplicas, Property::CoversOneFrontend],
    summary: "Blocks until all of the preceding write commands sent by the connection are written to the \
              append-only file of the master and/or replicas.",
    since: "7.2.0",
    notes: "Every copy is on disk when it counts: the first number is always 1, the second one WAIT's.",
    run: Some(Handler::Session(wait_aof)),
    ..WAIT
};

fn wait(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let wanted = args.next_i64()?;
    let timeout = next_millis(&mut args)?;
    let copies = copies(context, wanted, timeout);
    Ok(Pending::later(async move { Ok(Reply::Integer(copies.await?)) }))
}

fn wait_aof(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let local = args.next_i64().ok().filter(|local| (0..=1).contains(local));
    local.ok_or(CommandError::text("ERR value is out of range, must be between 0 and 1"))?;
    let wanted = args.next_at_least(0, "ERR value is out of range, must be positive")?;
    let timeout = next_millis(&mut args)?;
    let (copies, is_saved) = (copies(context, wanted, timeout), !context.session.is_in_cache());
    Ok(Pending::later(async move {
        Ok(Reply::array([Reply::boolean_integer(is_saved), Reply::Integer(copies.await?)]))
    }))
}

/// Returns how many copies beside the first every acknowledged write has, which is the answer of WAIT. If a quorum
/// has fewer than `wanted`, it waits up to `timeout` for the remaining replicas.
fn copies(
    context: &SessionContext<'_>,
    wanted: i64,
    timeout: Option<Duration>,
) -> impl Future<Output = Result<i64, Failure>> + Send + use<> {
    // The keys of a cache have no other copy, and never will.
    let (replicas, wanted) =
        if context.session.is_in_cache() { (0, 0) } else { (context.coordinator.status().replicas, wanted) };
    let further = |copies: usize| i64::try_from(copies.saturating_sub(1)).unwrap_or(i64::MAX);
    let (acknowledged, all) = (further(replicas / 2 + 1), further(replicas));
    let timeout = if context.may_wait { timeout } else { Some(Duration::ZERO) };
    let (coordinator, client) = (context.coordinator.clone(), context.session.client.clone());
    async move {
        if wanted <= acknowledged {
            return Ok(acknowledged);
        }
        tokio::select! {
            biased;
            are_copied = coordinator.copied(timeout) => Ok(if are_copied { all } else { acknowledged }),
            unblocked = client.unblocked() => unblocked.map(|_| acknowledged),
        }
    }
}
