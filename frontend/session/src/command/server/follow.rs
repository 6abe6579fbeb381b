//! `FOLLOW STATUS`, `FOLLOW BEGIN source role cursor`, `FOLLOW LOAD|FINISH|APPLY from to steps…`,
//! `FOLLOW PROMOTE [FORCE]`, `FOLLOW DEMOTE`: what `tercet import --follow`, `tercet promote` and `tercet demote` are built on.
//!
//! The steps may be divided anywhere, so that no argument exceeds `value-bytes-max`.

use std::sync::atomic::Ordering;

use tercet_commands::{Args, CommandError, Flag, Reply};
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::{Busy, OpError};
use tercet_followers::{Applied, Part};
use tercet_runner::{Pending, atomic};

use super::sentinel::events::announce_site_role;
use super::{HELP, ROW};
use crate::command::help::help;
use crate::command::{Handler, SessionContext, Spec};
use crate::growth::DISKS_SHORT;

const NAME_BYTES_MAX: usize = 256;

const OWN: Spec =
    Spec { since: "7.2.0", flags: &[Flag::Write, Flag::Admin, Flag::NoScript, Flag::NoMulti], ..ROW };
const STEPS: Spec = Spec { arity: -4, complexity: "O(N) where N is the size of the steps.", ..OWN };

pub(super) const FOLLOW: Spec = Spec {
    name: "follow",
    arity: -2,
    flags: &[],
    summary: "A container for commands that let a cluster follow another one.",
    complexity: "Depends on subcommand.",
    notes: "Not in Redis. The commands for [a second site](followers.md#a-second-site) are built on it.",
    subcommands: &[
        Spec {
            name: "apply",
            summary: "Applies transactions of the source.",
            run: Some(Handler::Session(|context, args| apply(context, args, Part::Writes))),
            ..STEPS
        },
        Spec {
            name: "begin",
            arity: 5,
            summary: "Prepares for a snapshot of the source.",
            run: Some(Handler::Session(begin)),
            ..OWN
        },
        Spec {
            name: "demote",
            arity: 2,
            summary: "Makes the cluster refuse writes.",
            run: Some(Handler::Session(demote)),
            ..OWN
        },
        Spec {
            name: "finish",
            summary: "Puts the snapshot in the place of the cluster's data.",
            run: Some(Handler::Session(|context, args| apply(context, args, Part::SnapshotEnd))),
            ..STEPS
        },
        Spec { run: Some(Handler::Session(|context, _| help(context, "follow"))), ..HELP },
        Spec {
            name: "load",
            summary: "Stores a part of the snapshot beside the cluster's data.",
            run: Some(Handler::Session(|context, args| apply(context, args, Part::Snapshot))),
            ..STEPS
        },
        Spec {
            name: "promote",
            arity: -2,
            summary: "Lets the cluster take writes. Returns the source's moment that it holds.",
            run: Some(Handler::Session(promote)),
            ..OWN
        },
        Spec {
            name: "status",
            arity: 2,
            flags: ROW.flags,
            summary: "Returns the cluster's role, its cursor, and the source's moment that it holds.",
            run: Some(Handler::Session(status)),
            ..OWN
        },
    ],
    ..OWN
};

/// An identity or a cursor.
fn next_name(args: &mut Args) -> Result<String, CommandError> {
    let name = args.next_bytes()?;
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(u8::is_ascii_graphic) {
        true => Ok(String::from_utf8_lossy(&name).into_owned()),
        false => Err(CommandError::SYNTAX),
    }
}

/// Like a Redis replica, a follower leaves `maxmemory` to its source.
fn check_disks(context: &SessionContext<'_>) -> Result<(), CommandError> {
    let are_short = context.gateway.hub().size_limit().are_disks_short.load(Ordering::Relaxed);
    if are_short { Err(CommandError::text(DISKS_SHORT)) } else { Ok(()) }
}

fn status(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let gateway = context.gateway.clone();
    Ok(Pending::later(async move {
        let (cursor, moment) = gateway.site.progress().await?.map(|it| (it.cursor, it.moment)).unzip();
        let time = moment.flatten().map_or(Reply::Null, |moment| Reply::Integer(moment.time_ms));
        Ok(Reply::array([
            Reply::bulk(gateway.coordinator.role().name()),
            cursor.map_or(Reply::Null, Reply::bulk),
            time,
        ]))
    }))
}

fn begin(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (source, role, cursor) = (next_name(&mut args)?, next_name(&mut args)?, next_name(&mut args)?);
    check_disks(context)?;
    let (gateway, is_primary) = (context.gateway.clone(), role == Role::Primary.name());
    Ok(atomic::start(
        async move { gateway.site.begin(source, is_primary, &cursor).await.map(|()| Reply::OK) },
    ))
}

fn apply(context: &mut SessionContext<'_>, mut args: Args, part: Part) -> Result<Pending, CommandError> {
    let (gateway, from, to) = (context.gateway.clone(), next_name(&mut args)?, next_name(&mut args)?);
    check_disks(context)?;
    if gateway.hub().changes().is_an_index_behind() {
        return Ok(Err(OpError::Busy(Busy::Indexing).into()).into());
    }
    let (steps, mut applied) = (args.rest().concat(), Applied::default());
    Ok(atomic::start(async move {
        let outcome = gateway.site.apply(part, (&from, &to), &steps, &mut applied).await;
        if applied.functions {
            gateway.scripting.functions.reread().await;
        }
        if applied.indexes {
            gateway.indexes.reread();
        }
        outcome.map(|()| Reply::OK)
    }))
}

fn promote(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (gateway, force) = (context.gateway.clone(), args.take_keyword("FORCE"));
    args.finish()?;
    Ok(atomic::start(async move {
        let moment = gateway.site.promote(force).await?;
        announce_site_role(&gateway);
        Ok(moment.map_or(Reply::Null, |at| Reply::Integer(at.0)))
    }))
}

fn demote(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let gateway = context.gateway.clone();
    Ok(atomic::start(async move {
        gateway.site.demote().await?;
        announce_site_role(&gateway);
        Ok(Reply::OK)
    }))
}
