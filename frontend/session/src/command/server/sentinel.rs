//! SENTINEL. Every frontend plays a sentinel, and the active one plays the master.

use bytes::Bytes;
use tercet_commands::{Args, CommandError, Flag, Message, Notice, Reply};
use tercet_coordinator::status::FrontendStatus;
use tercet_runner::Pending;

use super::{HELP, ROW};
use crate::command::help::help;
use crate::command::{Handler, SessionContext, Spec};
use crate::gateway::Gateway;

type Run = fn(&mut SessionContext<'_>, Args) -> Result<Pending, CommandError>;

/// Questions are not administrative, because applications ask them with their own users.
const fn question(name: &'static str, arity: i16, summary: &'static str, run: Run) -> Spec {
    let flags = &[Flag::NoScript, Flag::Loading, Flag::Stale];
    Spec { name, arity, flags, summary, since: "2.8.4", run: Some(Handler::Session(run)), ..ROW }
}

pub(super) const SENTINEL: Spec = Spec {
    name: "sentinel",
    arity: -2,
    flags: &[],
    summary: "A container for Redis Sentinel commands.",
    since: "2.8.4",
    complexity: "Depends on subcommand.",
    subcommands: &[
        question("ckquorum", 3, "Checks that a standby is ready to take over.", check_quorum),
        Spec { flags: ROW.flags, ..question("failover", 3, "Hands over to a standby.", failover) },
        Spec {
            notes: "Takes any name. See [Sentinel clients](frontends.md#sentinel-clients).",
            ..question("get-master-addr-by-name", 3, "Returns the address of the active frontend.", address)
        },
        Spec { run: Some(Handler::Session(|context, _| help(context, "sentinel"))), ..HELP },
        question("master", 3, "Describes the active frontend.", master),
        question("masters", 2, "Lists the active frontend under each of `sentinel-names`.", masters),
        question("myid", 2, "Returns the run ID of the active frontend.", my_id),
        question("replicas", 3, "Lists the standbys.", replicas),
        question("sentinels", 3, "Lists the other frontends.", sentinels),
        question("slaves", 3, "Lists the standbys.", replicas),
    ],
    ..ROW
};

/// Tells subscribers of `+switch-master` that the active frontend has another address. Clients
/// ignore other names than their own, so it is said for every name that is listed or was asked for.
pub fn announce_switch(gateway: &Gateway, old: &str, new: &str) {
    let ((old_host, old_port), (host, port)) = (split(old), split(new));
    let (listed, asked) = (&gateway.config.sentinel_names, gateway.failover.master_names());
    let names = listed.iter().chain(asked.iter().filter(|name| !listed.contains(name)));
    let messages = names.map(|name| {
        let payload = format!("{name} {old_host} {old_port} {host} {port}").into();
        Message { channel: "+switch-master".into(), payload, is_sharded: false }
    });
    let mut announced = gateway.failover.announced.lock();
    *announced = messages.collect();
    gateway.hub().send(announced.iter().cloned().map(Notice::Message).collect());
}

/// Host and port.
pub(crate) fn split(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_matches(['[', ']']), port)
}

fn check_one_shard(context: &SessionContext<'_>) -> Result<(), CommandError> {
    const SHARDED: &str = "ERR a cluster of several shards has no single master; use a Redis Cluster client";
    context.coordinator.shards().map_or(Ok(()), |_| Err(CommandError::text(SHARDED)))
}

/// The active frontend, and the standbys that are ready.
pub(super) fn frontends(
    context: &SessionContext<'_>,
) -> Result<(FrontendStatus, Vec<FrontendStatus>), CommandError> {
    check_one_shard(context)?;
    let mut all = context.gateway.failover.frontends();
    let active = all.iter().find(|frontend| frontend.active).cloned();
    all.retain(|frontend| frontend.ready && !frontend.active);
    Ok((active.ok_or(CommandError::text("LOADING no frontend is active yet"))?, all))
}

/// The masters as INFO describes them. There is none with several shards, or before a frontend is active.
pub(super) fn master_summaries(context: &SessionContext<'_>) -> Vec<String> {
    let Ok((active, standbys)) = frontends(context) else { return Vec::new() };
    let ((host, port), standbys) = (split(&active.address), standbys.len());
    let state = format!("status=ok,address={host}:{port},slaves={standbys},sentinels={}", standbys + 1);
    context.gateway.config.sentinel_names.iter().map(|name| format!("name={name},{state}")).collect()
}

fn describe(frontend: &FrontendStatus, name: Bytes, flags: &str, more: &[(&'static str, &str)]) -> Reply {
    let (host, port) = split(&frontend.address);
    let run_id = format!("{:0>40}", frontend.incarnation);
    let fields = [("ip", host), ("port", port), ("runid", &run_id), ("flags", flags)];
    let fields = fields.iter().chain(more).map(|(field, value)| (*field, Bytes::from(value.to_string())));
    let fields = [("name", name)].into_iter().chain(fields);
    Reply::Map(fields.map(|(field, value)| (Reply::bulk(field), Reply::Bulk(value))).collect())
}

fn describe_master(context: &SessionContext<'_>, name: Bytes) -> Result<Reply, CommandError> {
    let (active, standbys) = frontends(context)?;
    let others = standbys.len().to_string();
    let more = [
        ("role-reported", "master"),
        ("num-slaves", &others),
        ("num-other-sentinels", &others),
        ("quorum", "1"),
    ];
    Ok(describe(&active, name, "master", &more))
}

/// Takes the client's name for the master, and remembers it for [`announce_switch`]. A client that has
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
    let (active, _) = frontends(context)?;
    let (host, port) = split(&active.address);
    Ok(Pending::Ready(Reply::array([host, port].map(|part| Reply::bulk(part.to_owned())))))
}

fn master(context: &mut SessionContext<'_>, args: Args) -> Result<Pending, CommandError> {
    describe_master(context, master_name(context, args)?).map(Pending::Ready)
}

fn masters(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let names = context.gateway.config.sentinel_names.iter().cloned();
    let masters = names.map(|name| describe_master(context, name.into()));
    Ok(Pending::Ready(Reply::Array(masters.collect::<Result<_, _>>()?)))
}

fn replicas(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (active, standbys) = frontends(context)?;
    let (host, port) = split(&active.address);
    let more = [
        ("role-reported", "slave"),
        ("master-link-status", "ok"),
        ("master-host", host),
        ("master-port", port),
    ];
    let replicas =
        standbys.iter().map(|standby| describe(standby, standby.address.clone().into(), "slave", &more));
    Ok(Pending::Ready(Reply::array(replicas)))
}

fn sentinels(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (active, standbys) = frontends(context)?;
    let asked = &context.session.client.peer.local;
    let all = [active].into_iter().chain(standbys).map(|mut frontend| {
        if let (Some(port), Some((host, _))) = (frontend.sentinel_port, frontend.address.rsplit_once(':')) {
            frontend.address = format!("{host}:{port}");
        }
        frontend
    });
    let others = all.filter(|frontend| frontend.address != *asked);
    let others = others.map(|frontend| describe(&frontend, frontend.name.clone().into(), "sentinel", &[]));
    Ok(Pending::Ready(Reply::array(others)))
}

fn my_id(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Ok(Pending::Ready(Reply::bulk(format!("{:0>40}", frontends(context)?.0.incarnation))))
}

fn check_quorum(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    match frontends(context)?.1.len() {
        0 => Err(CommandError::text("NOQUORUM no standby is ready to take over")),
        standbys => Ok(Pending::Ready(Reply::Simple(format!("OK {} usable Sentinels", standbys + 1).into()))),
    }
}

fn failover(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    check_one_shard(context)?;
    match context.gateway.failover.order(None) {
        Some(_) => Ok(Pending::Ready(Reply::OK)),
        None => Err(CommandError::text("NOGOODSLAVE no standby is ready to take over")),
    }
}
