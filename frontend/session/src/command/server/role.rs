//! `ROLE`, `REPLICAOF NO ONE`

use tercet_commands::{Args, CommandError, Flag, Reply};
use tercet_runner::Pending;

use super::ROW;
use crate::clients::Port;
use crate::command::{Handler, SessionContext, Spec};

pub(super) const ROLE: Spec = Spec {
    name: "role",
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast],
    summary: "Returns the replication role.",
    since: "2.8.12",
    notes: "Always a master. It lists [followers](followers.md), but not the workers that keep the copies.",
    run: Some(Handler::Session(role)),
    ..ROW
};

pub(super) const REPLICAOF: Spec = Spec {
    name: "replicaof",
    arity: 3,
    flags: &[Flag::Admin, Flag::NoScript, Flag::Stale, Flag::NoAsyncLoading],
    summary: "Confirms that the server is a master.",
    since: "5.0.0",
    notes: "Only `NO ONE`. [`tercet import --follow`](backup.md#from-a-running-server) follows a Redis.",
    run: Some(Handler::Session(replica_of)),
    ..ROW
};

pub(super) const SLAVEOF: Spec =
    Spec { name: "slaveof", since: "1.0.0", notes: "As REPLICAOF.", ..REPLICAOF };

fn replica_of(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    match args.take_keyword("NO") && args.take_keyword("ONE") {
        true if context.coordinator.is_read_only() => {
            Err(CommandError::text("ERR this cluster is read-only; use `tercet promote`"))
        }
        true => Ok(Pending::Ready(Reply::OK)),
        false => Err(CommandError::text("ERR Tercet cannot be a replica; use `tercet import URL --follow`")),
    }
}

fn role(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let names = context.gateway.config.sentinel_names.iter().cloned().map(Reply::bulk);
    let role = match context.session.client.peer.port {
        Port::Sentinel => vec![Reply::bulk("sentinel"), Reply::array(names)],
        Port::Combined | Port::Data => {
            let source = &context.gateway.source;
            let offset = source.overview().backlog.map_or(0, |(end, _)| end.offset.cast_signed());
            let online = source.followers().into_iter().filter(|it| !it.is_loading);
            let followers = online.map(|it| {
                Reply::array([it.host, it.port.to_string(), it.offset.to_string()].map(Reply::bulk))
            });
            vec![Reply::bulk("master"), Reply::Integer(offset), Reply::array(followers)]
        }
    };
    Ok(Pending::Ready(Reply::Array(role)))
}
