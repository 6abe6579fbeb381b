//! `ROLE`, `REPLICAOF NO ONE`

use tercet_commands::{Args, Category, CommandError, Flag, Keys, Property, Reply, Syntax, Tips};
use tercet_runner::Pending;

use super::ROW;
use crate::clients::Port;
use crate::command::{Handler, SessionContext, Spec};
use crate::roles::{Link, Roles, Upstream, split};

pub(super) static ROLE: Spec = Spec {
    name: "role",
    syntax: Syntax::NONE,
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Admin, Category::Dangerous],
    properties: &[
        Property::NeedsNoUserCheck,
        Property::Diagnostic,
        Property::OnSentinelPort,
        Property::OpenToDiscovery,
    ],
    summary: "Returns the replication role.",
    since: "2.8.12",
    notes: "A master, unless [the settings or cluster mode](frontends.md#roles) make it a replica. It does not list the workers that keep the copies.",
    run: Some(Handler::Session(role)),
    ..ROW
};

pub(super) static REPLICAOF: Spec = Spec {
    name: "replicaof",
    arity: 3,
    syntax: Syntax("NO ONE"),
    flags: &[Flag::Admin, Flag::NoScript, Flag::Stale, Flag::NoAsyncLoading],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Confirms that the server is a master.",
    since: "5.0.0",
    notes: "Only `NO ONE`. [`tercet import --follow`](backup.md#from-a-running-server) follows a Redis.",
    run: Some(Handler::Session(replica_of)),
    ..ROW
};

pub(super) static SLAVEOF: Spec = Spec {
    name: "slaveof",
    syntax: Syntax("NO ONE"),
    keys: Keys::NONE,
    tips: Tips::None,
    since: "1.0.0",
    notes: "As REPLICAOF.",
    ..REPLICAOF
};

fn replica_of(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    match args.take_keyword("NO") && args.take_keyword("ONE") {
        true if context.coordinator.is_read_only() => {
            Err(CommandError::text("ERR this cluster is read-only; use `tercet promote`"))
        }
        true if Roles::new(context.gateway, &context.session.client.peer).upstream().is_some() => {
            Err(CommandError::text("ERR this frontend is a standby; use `tercet failover`"))
        }
        true => Ok(Pending::Ready(Reply::OK)),
        false => Err(CommandError::text("ERR Tercet cannot be a replica; use `tercet import URL --follow`")),
    }
}

fn role(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (gateway, peer) = (context.gateway, &context.session.client.peer);
    if peer.port == Port::Sentinel {
        let names = gateway.config.sentinel_names.iter().cloned().map(Reply::bulk);
        return Ok(Pending::Ready(Reply::array([Reply::bulk("sentinel"), Reply::array(names)])));
    }
    let (roles, offset) = (Roles::new(gateway, peer), gateway.replication().offset());
    if let Some(upstream) = roles.upstream() {
        return Ok(Pending::Ready(describe_replica(&upstream, offset)));
    }
    let followers = gateway.replication.source.followers().into_iter().filter(|it| !it.is_loading);
    let followers = followers.map(|it| [it.host, it.port.to_string(), it.offset.to_string()]);
    let standbys = roles.own_replicas().map(|standby| {
        let (host, port) = split(&standby.address);
        [host.to_owned(), port.to_owned(), offset.to_string()]
    });
    let replicas = Reply::array(followers.chain(standbys).map(|words| Reply::array(words.map(Reply::bulk))));
    Ok(Pending::Ready(Reply::array([Reply::bulk("master"), Reply::Integer(offset.cast_signed()), replicas])))
}

fn describe_replica(upstream: &Upstream, offset: u64) -> Reply {
    let (host, port) = split(&upstream.address);
    let (state, offset) = match upstream.link {
        Link::Up => ("connected", offset.cast_signed()),
        Link::Loading => ("sync", -1),
        Link::Down => ("connect", -1),
    };
    Reply::array([
        Reply::bulk("slave"),
        Reply::bulk(host.to_owned()),
        Reply::Integer(port.parse().unwrap_or(0)),
        Reply::bulk(state),
        Reply::Integer(offset),
    ])
}
