//! FOLLOW, on which `tercet import --follow`, `tercet promote` and `tercet demote` are built.
//!
//! A frame may be divided anywhere, so that no argument exceeds `value-bytes-max`.

use tercet_commands::{Args, CommandError, Flag, Keys, Property, Reply, Syntax, Tips};
use tercet_coordinator::{Busy, OpError};
use tercet_followers::Applied;
use tercet_runner::{Failure, Pending, atomic};

use super::ROW;
use super::sentinel::events::announce_site_role;
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, Spec};
use crate::gateway::Gateway;

const NAME_BYTES_MAX: usize = 256;
/// The size of the arguments into which the importer divides a frame.
const PIECE_BYTES: usize = 64 * 1024;

static OWN: Spec = Spec {
    syntax: Syntax::NONE,
    since: "7.2.0",
    flags: &[Flag::Write, Flag::Admin, Flag::NoScript, Flag::NoMulti],
    keys: Keys::NONE,
    tips: Tips::None,
    ..ROW
};

pub(super) static FOLLOW: Spec = Spec {
    name: "follow",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::AllowedOnFollower],
    summary: "A container for commands that let a cluster follow another one.",
    complexity: "Depends on subcommand.",
    notes: "Not in Redis. The commands for [a second site](followers.md#a-second-site) are built on it.",
    subcommands: &[
        &Spec {
            name: "demote",
            arity: -2,
            syntax: Syntax("[PLANNED]"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Makes the cluster refuse writes.",
            run: Some(Handler::Session(demote)),
            ..OWN
        },
        &Spec {
            name: "discard",
            arity: 2,
            syntax: Syntax::NONE,
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::ChangesAllKeys],
            summary: "Deletes the data of a second site, to make room for a new copy.",
            run: Some(Handler::Session(discard)),
            ..OWN
        },
        &Spec {
            name: "forget",
            arity: 3,
            syntax: Syntax("identity"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Stops keeping changes for the second site with this identity.",
            run: Some(Handler::Session(forget)),
            ..OWN
        },
        &Spec {
            name: "hello",
            arity: 2,
            syntax: Syntax::NONE,
            flags: ROW.flags,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Describes the cluster, so that a source can decide whether it may follow.",
            run: Some(Handler::Session(hello)),
            ..OWN
        },
        &HELP,
        &Spec {
            name: "promote",
            arity: -2,
            syntax: Syntax("[FORCE]"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Lets the cluster take writes. Returns the source's moment that it holds.",
            run: Some(Handler::Session(promote)),
            ..OWN
        },
        &Spec {
            name: "status",
            arity: 2,
            syntax: Syntax::NONE,
            flags: ROW.flags,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Returns the cluster's role, its cursor, and the source's moment that it holds.",
            run: Some(Handler::Session(status)),
            ..OWN
        },
        &Spec {
            name: "take",
            arity: -3,
            syntax: Syntax("frame [frame ...]"),
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::ChangesAllKeys],
            summary: "Stores a frame of the source's stream.",
            complexity: "O(N) where N is the size of the steps.",
            run: Some(Handler::Session(take)),
            ..OWN
        },
    ],
    ..OWN
};

/// Takes the next argument as the identity of a cluster, which must be short and printable ASCII.
fn next_name(args: &mut Args) -> Result<String, CommandError> {
    let name = args.next_bytes()?;
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(u8::is_ascii_graphic) {
        true => Ok(String::from_utf8_lossy(&name).into_owned()),
        false => Err(CommandError::SYNTAX),
    }
}

/// The size of the largest frame that fits into one FOLLOW TAKE. Its arguments count a little more than their bytes.
fn frame_bytes_max(gateway: &Gateway) -> usize {
    match gateway.config.value_bytes_max {
        max @ ..PIECE_BYTES => max,
        _ => gateway.command_bytes_max() - gateway.command_bytes_max() / 256,
    }
}

fn status(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let gateway = context.gateway.clone();
    Ok(Pending::later(async move {
        let (cursor, moment) =
            gateway.replication.site.progress().await?.map(|it| (it.cursor, it.moment)).unzip();
        let time = moment.flatten().map_or(Reply::Null, |moment| Reply::Integer(moment.time_ms));
        Ok(Reply::array([
            Reply::bulk(gateway.coordinator.role().into_str()),
            cursor.map_or(Reply::Null, Reply::bulk),
            time,
        ]))
    }))
}

fn hello(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (site, frame_bytes_max) =
        (context.gateway.replication.site.clone(), frame_bytes_max(context.gateway));
    Ok(Pending::later(async move {
        let (hello, may_follow) = site.hello(frame_bytes_max).await?;
        Ok(Reply::array([Reply::bulk(hello), Reply::Integer(may_follow.into())]))
    }))
}

fn discard(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let site = context.gateway.replication.site.clone();
    Ok(atomic::start(async move { site.discard().await.map(|()| Reply::OK) }))
}

fn forget(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (site, identity) = (context.gateway.replication.site.clone(), next_name(&mut args)?);
    let limit = context.gateway.config.request_timeout;
    Ok(atomic::start(async move {
        let was_known =
            tokio::time::timeout(limit, site.forget(&identity)).await.map_err(|_| OpError::Uncertain)?;
        Ok(Reply::Integer(was_known.into()))
    }))
}

fn take(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    // A search index has yet to take in earlier frames.
    if context.gateway.indexes.are_behind(0) {
        return Ok(Err(Failure::from(OpError::Busy(Busy::Indexing))).into());
    }
    let (gateway, frame, mut applied) = (context.gateway.clone(), args.rest().concat(), Applied::default());
    Ok(atomic::start(async move {
        let outcome = Box::pin(gateway.replication.site.take(&frame, &mut applied)).await;
        if applied.functions {
            gateway.scripting.functions().reread().await;
        }
        if applied.indexes {
            gateway.indexes.reread();
        }
        outcome.map(|wants_promotion| Reply::Integer(wants_promotion.into()))
    }))
}

fn promote(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (gateway, force) = (context.gateway.clone(), args.take_keyword("FORCE"));
    args.finish()?;
    Ok(atomic::start(async move {
        let moment = gateway.replication.site.promote(force).await?;
        announce_site_role(&gateway);
        Ok(moment.map_or(Reply::Null, |at| Reply::Integer(at.0)))
    }))
}

fn demote(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (gateway, is_planned) = (context.gateway.clone(), args.take_keyword("PLANNED"));
    args.finish()?;
    Ok(atomic::start(async move {
        gateway.replication.demote(is_planned).await?;
        announce_site_role(&gateway);
        Ok(Reply::OK)
    }))
}
