//! SENTINEL. Every frontend plays a sentinel, and the active one plays the master.

pub(super) mod events;

use std::time::Instant;

use bytes::Bytes;
use tercet_commands::{Args, CommandError, Flag, Keys, Property, Reply, Syntax, Tips};
use tercet_coordinator::status::FrontendStatus;
use tercet_runner::Pending;
use tercet_table::unknown_command;

use super::ROW;
use crate::clients::Port;
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, SessionHandler, Spec};
use crate::gateway::Gateway;
use crate::roles::{Link, Roles, Upstream, sentinel_address, split};

/// The error with which SENTINEL says that a read-only site has no master. Libraries go on to their next sentinel
/// after this error, which some do not after an empty reply.
const NO_MASTER: &str = "IDONTKNOW this site is read-only and has no master; ask a sentinel of another site";

/// The fields in which Redis Sentinel shows its pings and timers for any server. Frontends watch each other in
/// another way, so these are 0.
const LINK_FIELDS: &[&str] = &[
    "link-pending-commands",
    "link-refcount",
    "last-ping-sent",
    "last-ok-ping-reply",
    "last-ping-reply",
    "down-after-milliseconds",
];

/// Builds the row of a SENTINEL subcommand that only asks a question. It is not administrative, because
/// applications ask with their own users.
const fn question(
    name: &'static str,
    arity: i16,
    syntax: &'static str,
    summary: &'static str,
    run: SessionHandler,
) -> Spec {
    let flags = &[Flag::NoScript, Flag::Loading, Flag::Stale];
    Spec {
        name,
        arity,
        syntax: Syntax(syntax),
        flags,
        keys: Keys::NONE,
        tips: Tips::None,
        properties: &[Property::NeedsNoUserCheck, Property::OpenToDiscovery],
        summary,
        since: "2.8.4",
        run: Some(Handler::Session(run)),
        ..ROW
    }
}

pub(super) static SENTINEL: Spec = Spec {
    name: "sentinel",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::OnSentinelPort, Property::NotOnDataPort],
    summary: "A container for Redis Sentinel commands.",
    since: "2.8.4",
    complexity: "Depends on subcommand.",
    subcommands: &[
        &question("ckquorum", 3, "master-name", "Checks that a standby is ready to take over.", check_quorum),
        &Spec {
            flags: ROW.flags,
            properties: &[Property::NotRepeatable],
            ..question("failover", 3, "master-name", "Hands over to a standby.", failover)
        },
        &Spec {
            notes: "Takes any name. See [Sentinel clients](frontends.md#sentinel-clients).",
            ..question(
                "get-master-addr-by-name",
                3,
                "master-name",
                "Returns the address of the active frontend.",
                address,
            )
        },
        &Spec { properties: &[Property::NeedsNoUserCheck, Property::OpenToDiscovery], ..HELP },
        &question("master", 3, "master-name", "Describes the active frontend.", master),
        &question("masters", 2, "", "Lists the active frontend under each of `sentinel-names`.", masters),
        &question("myid", 2, "", "Returns the ID of this frontend as a sentinel.", my_id),
        &question(
            "replicas",
            3,
            "master-name",
            "Lists the frontends that report themselves as replicas.",
            replicas,
        ),
        &question("sentinels", 3, "master-name", "Lists the other frontends.", sentinels),
        &question(
            "slaves",
            3,
            "master-name",
            "Lists the frontends that report themselves as replicas.",
            replicas,
        ),
    ],
    ..ROW
};

fn check_one_shard(context: &SessionContext<'_>) -> Result<(), CommandError> {
    const SHARDED: &str = "ERR a cluster of several shards has no single master; use a Redis Cluster client";
    context.coordinator.shards().map_or(Ok(()), |_| Err(CommandError::text(SHARDED)))
}

/// Returns the frontends' roles as this client is to see them, and the active frontend. Fails if the cluster has
/// several shards, or no frontend is active yet.
pub(super) fn one_shard(context: &SessionContext<'_>) -> Result<(Roles, FrontendStatus), CommandError> {
    check_one_shard(context)?;
    let roles = Roles::new(context.gateway, &context.session.client.peer);
    let active = roles.active().cloned().ok_or(CommandError::text("LOADING no frontend is active yet"))?;
    Ok((roles, active))
}

/// Returns the frontends' roles and the active frontend like [`one_shard`], but also fails if that frontend does
/// not report itself as a master.
fn with_master(context: &SessionContext<'_>) -> Result<(Roles, FrontendStatus), CommandError> {
    let (roles, active) = one_shard(context)?;
    if roles.is_replica_site() { Err(CommandError::text(NO_MASTER)) } else { Ok((roles, active)) }
}

/// The masters as INFO describes them. The list is empty whenever SENTINEL names no master.
pub(super) fn master_summaries(context: &SessionContext<'_>) -> Vec<String> {
    let Ok((roles, master)) = with_master(context) else { return Vec::new() };
    let (host, port) = split(&master.address);
    let (replicas, sentinels) = (roles.replicas().count(), roles.frontends().len());
    let state = format!("status=ok,address={host}:{port},slaves={replicas},sentinels={sentinels}");
    context.gateway.config.sentinel_names.iter().map(|name| format!("name={name},{state}")).collect()
}

/// The fields of one server in the reply to MASTER, REPLICAS or SENTINELS. They are in Redis's order, because
/// Predis finds them by their positions.
struct Fields(Vec<(Reply, Reply)>);

impl Fields {
    fn new(name: Bytes, address: &str, run_id: &str, flags: &str) -> Self {
        let (host, port) = split(address);
        let fields = Self(vec![(Reply::bulk("name"), Reply::Bulk(name))]);
        fields
            .with("ip", host)
            .with("port", port)
            .with("runid", run_id)
            .with("flags", flags)
            .zeros(LINK_FIELDS)
    }

    fn with(mut self, field: &'static str, value: impl ToString) -> Self {
        self.0.push((Reply::bulk(field), Reply::bulk(value.to_string())));
        self
    }

    fn zeros(self, fields: &[&'static str]) -> Self {
        fields.iter().fold(self, |all, field| all.with(field, 0))
    }

    fn with_role(self, role: &str) -> Self {
        self.with("info-refresh", 0).with("role-reported", role).with("role-reported-time", 0)
    }

    fn finish(self) -> Reply {
        Reply::Map(self.0)
    }
}

/// The 40 digits that identify a frontend as a sentinel or a replica.
fn id_of(frontend: &FrontendStatus) -> String {
    format!("{:0>40}", frontend.incarnation)
}

fn describe_master(gateway: &Gateway, roles: &Roles, master: &FrontendStatus, name: Bytes) -> Reply {
    Fields::new(name, &master.address, &gateway.identity.run_id, "master")
        .with_role("master")
        .with("config-epoch", gateway.recent_status(Instant::now()).epoch)
        .with("num-slaves", roles.replicas().count())
        .with("num-other-sentinels", roles.frontends().len() - 1)
        .with("quorum", 1)
        .zeros(&["failover-timeout", "parallel-syncs"])
        .finish()
}

fn describe_replica(replica: &FrontendStatus, upstream: &Upstream, offset: u64) -> Reply {
    let (host, port) = split(&upstream.address);
    Fields::new(replica.address.clone().into(), &replica.address, &id_of(replica), "slave")
        .with_role("slave")
        .with("master-link-down-time", 0)
        .with("master-link-status", if upstream.link == Link::Up { "ok" } else { "err" })
        .with("master-host", host)
        .with("master-port", port)
        .with("slave-priority", 100)
        .with("slave-repl-offset", offset)
        .with("replica-announced", 1)
        .finish()
}

fn describe_sentinel(frontend: &FrontendStatus) -> Reply {
    Fields::new(frontend.name.clone().into(), &sentinel_address(frontend), &id_of(frontend), "sentinel")
        .with("last-hello-message", 0)
        .with("voted-leader", "?")
        .with("voted-leader-epoch", 0)
        .finish()
}

/// Takes the client's name for the master, and remembers it for the [`events`]. A client that has
/// not logged in must not push the names of others out.
fn master_name(context: &SessionContext<'_>, mut args: Args) -> Result<Bytes, CommandError> {
    let name = args.next_bytes()?;
    if context.session.authenticated {
        context.gateway.failover.remember_master_name(str::from_utf8(&name).unwrap_or_default());
    }
    Ok(name)
}

fn address(context: &mut SessionContext<'_>, args: Args) -> Result<Pending, CommandError> {
    master_name(context, args)?;
    let (_, master) = with_master(context)?;
    let (host, port) = split(&master.address);
    Ok(Pending::Ready(Reply::array([host, port].map(|part| Reply::bulk(part.to_owned())))))
}

fn master(context: &mut SessionContext<'_>, args: Args) -> Result<Pending, CommandError> {
    let name = master_name(context, args)?;
    let (roles, master) = with_master(context)?;
    Ok(Pending::Ready(describe_master(context.gateway, &roles, &master, name)))
}

/// Whether the client sends SENTINEL MASTERS only to learn what kind of server this is.
///
/// StackExchange.Redis 2 does so on every data connection. If the command succeeds, it takes the server for a
/// sentinel, unless INFO then corrects that. Its older releases do not give their name, and applications can change
/// it, so the library is also recognized by the CONFIG GET that it sends first. Its connections to sentinels send
/// neither the name nor that command.
fn is_probe(context: &SessionContext<'_>) -> bool {
    let session = &context.session;
    let may_ask_info = || {
        let info = context.gateway.table.find(b"info");
        info.is_some_and(|info| {
            session.account.check(info, &[Bytes::from_static(b"info")], session.database()).is_ok()
        })
    };
    let has_its_name = session.client.labels.lock().lib_name.starts_with("SE.Redis");
    session.client.peer.port == Port::Combined
        && (has_its_name || session.client_hints.was_denied_config && !may_ask_info())
}

fn masters(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    if is_probe(context) {
        return Err(unknown_command(&["SENTINEL", "MASTERS"].map(Bytes::from)));
    }
    let (roles, active) = one_shard(context)?;
    let names = context.gateway.config.sentinel_names.iter().filter(|_| !roles.is_replica_site());
    let masters = names.map(|name| describe_master(context.gateway, &roles, &active, name.clone().into()));
    Ok(Pending::Ready(Reply::array(masters)))
}

fn replicas(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (roles, offset) = (one_shard(context)?.0, context.gateway.replication().offset());
    let replicas = roles.replicas().map(|(replica, upstream)| describe_replica(replica, &upstream, offset));
    Ok(Pending::Ready(Reply::array(replicas)))
}

fn sentinels(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (roles, _) = one_shard(context)?;
    let others = roles.frontends().iter().filter(|frontend| Some(*frontend) != roles.asked());
    Ok(Pending::Ready(Reply::array(others.map(describe_sentinel))))
}

fn my_id(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (roles, active) = one_shard(context)?;
    Ok(Pending::Ready(Reply::bulk(id_of(roles.asked().unwrap_or(&active)))))
}

fn check_quorum(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    match one_shard(context)?.0.frontends().len() {
        1 => Err(CommandError::text("NOQUORUM no standby is ready to take over")),
        sentinels => Ok(Pending::Ready(Reply::Simple(format!("OK {sentinels} usable Sentinels").into()))),
    }
}

fn failover(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    check_one_shard(context)?;
    match context.gateway.failover.order(None) {
        Some(_) => Ok(Pending::Ready(Reply::OK)),
        None => Err(CommandError::text("NOGOODSLAVE no standby is ready to take over")),
    }
}
