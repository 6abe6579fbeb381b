//! CLUSTER, READONLY, READWRITE and ASKING. With `cluster-enabled`, the frontends play one shard of a
//! Redis Cluster: the active one is the master of all slots, and the standbys are its replicas.
//!
//! Every frontend serves every key, so no client is ever redirected.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tercet_commands::{Args, CommandError, Flag, Reply, quoted};
use tercet_common::key::SLOTS;

use super::sentinel::{frontends, split};
use super::{HELP, ROW};
use crate::coordinator::status::FrontendStatus;
use crate::runner::Pending;
use crate::session::command::help::help;
use crate::session::command::{Handler, SessionContext, SessionHandler, Spec};

const LAST_SLOT: i64 = SLOTS as i64 - 1;
/// Clients ask whether they speak to a Redis Cluster; this text, to the letter, says no.
const DISABLED: &str = "ERR This instance has cluster support disabled";

const fn row(name: &'static str, arity: i16, summary: &'static str, run: SessionHandler) -> Spec {
    let (flags, run) = (&[Flag::Stale], Some(Handler::Session(run)));
    Spec { name, arity, flags, group: "cluster", summary, since: "3.0.0", run, ..ROW }
}

const REPLICAS: Spec = Spec {
    flags: &[Flag::Admin, Flag::Stale],
    since: "5.0.0",
    ..row("replicas", 3, "Lists the standbys.", replicas)
};

pub(super) const CLUSTER: Spec = Spec {
    flags: &[],
    complexity: "Depends on subcommand.",
    notes: "Needs the setting `cluster-enabled`, and has only what [cluster clients](frontends.md#cluster-clients) ask.",
    subcommands: &[
        Spec { group: "cluster", run: Some(Handler::Session(|context, _| help(context, "cluster"))), ..HELP },
        row("info", 2, "Returns the state of the cluster.", info),
        row("keyslot", 3, "Returns the hash slot of a key.", key_slot),
        row("myid", 2, "Returns the ID of this frontend.", my_id),
        Spec { since: "7.2.0", ..row("myshardid", 2, "Returns the ID of the only shard.", my_shard_id) },
        row("nodes", 2, "Lists the frontends.", nodes),
        REPLICAS,
        Spec { since: "7.0.0", ..row("shards", 2, "Describes the only shard.", shards) },
        Spec { name: "slaves", since: "3.0.0", ..REPLICAS },
        row("slots", 2, "Returns the frontends, which serve all hash slots.", slots),
    ],
    ..row("cluster", -2, "A container for Redis Cluster commands.", unsupported)
};

pub(super) const READONLY: Spec = Spec {
    flags: &[Flag::Loading, Flag::Stale, Flag::Fast],
    ..row("readonly", 1, "Does nothing: a standby serves all commands anyway.", accept)
};

pub(super) const READWRITE: Spec = Spec { name: "readwrite", ..READONLY };

pub(super) const ASKING: Spec =
    Spec { flags: &[Flag::Fast], ..row("asking", 1, "Does nothing: slots never move.", accept) };

#[derive(Clone)]
struct Node {
    id: String,
    host: String,
    port: i64,
    is_master: bool,
}

impl Node {
    fn new(context: &SessionContext<'_>, name: &str, address: &str, is_master: bool) -> Self {
        let (host, port) = split(address);
        let id = id_of(&context.gateway.config.cluster_id, name);
        Self { id, host: host.to_owned(), port: port.parse().unwrap_or(0), is_master }
    }
}

/// The active frontend first, then the standbys that are ready.
struct Shard {
    nodes: Vec<Node>,
    /// The place of the frontend that the client is connected to.
    asked: usize,
    /// The ring's configuration number, which rises with each change of the active frontend.
    epoch: u64,
}

/// 40 hexadecimal digits, which stay the same when a frontend restarts.
fn id_of(cluster_id: &str, name: &str) -> String {
    format!("{:x}", Bytes::copy_from_slice(&Sha256::digest(format!("{cluster_id} {name}"))[..20]))
}

impl Shard {
    fn of(context: &SessionContext<'_>) -> Result<Self, CommandError> {
        check_enabled(context)?;
        let (active, standbys) = frontends(context)?;
        let all: Vec<FrontendStatus> = [active].into_iter().chain(standbys).collect();
        // Behind a translated address no frontend matches. The master answers for all of them then.
        let asked = all.iter().position(|frontend| frontend.address == context.session.client.peer.local);
        let node = |frontend: &FrontendStatus| {
            Node::new(context, &frontend.name, &frontend.address, frontend.active)
        };
        let epoch = context.gateway.recent_status(std::time::Instant::now()).epoch;
        Ok(Self { nodes: all.iter().map(node).collect(), asked: asked.unwrap_or(0), epoch })
    }

    /// A line of CLUSTER NODES. There is no cluster bus, so its port is 0.
    fn line(&self, at: usize) -> String {
        let (Node { id, host, port, is_master }, epoch) = (&self.nodes[at], self.epoch);
        let myself = if at == self.asked { "myself," } else { "" };
        let (role, master, slots) = match is_master {
            true => ("master", "-", format!(" 0-{LAST_SLOT}")),
            false => ("slave", &*self.nodes[0].id, String::new()),
        };
        format!("{id} {host}:{port}@0 {myself}{role} {master} 0 0 {epoch} connected{slots}")
    }
}

fn check_enabled(context: &SessionContext<'_>) -> Result<(), CommandError> {
    if context.gateway.is_cluster() { Ok(()) } else { Err(CommandError::text(DISABLED)) }
}

fn accept(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    check_enabled(context).map(|()| Pending::Ready(Reply::OK))
}

fn unsupported(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    check_enabled(context)?;
    let name = args.next_bytes()?;
    Err(CommandError::text(format!("ERR unknown subcommand '{}'. Try CLUSTER HELP.", quoted(&name))))
}

/// The state is always `ok`. Some clients would not connect otherwise, although most keys have a quorum.
fn info(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let Shard { nodes, epoch, .. } = Shard::of(context)?;
    let numbers = [
        ("slots_assigned", SLOTS.into()),
        ("slots_ok", SLOTS.into()),
        ("slots_pfail", 0),
        ("slots_fail", 0),
        ("known_nodes", nodes.len() as u64),
        ("size", 1),
        ("current_epoch", epoch),
        ("my_epoch", epoch),
        ("stats_messages_sent", 0),
        ("stats_messages_received", 0),
    ];
    let lines = numbers.map(|(name, number)| format!("cluster_{name}:{number}\r\n")).concat();
    Ok(Pending::Ready(Reply::Verbatim(format!("cluster_state:ok\r\n{lines}").into())))
}

fn key_slot(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    check_enabled(context)?;
    Ok(Pending::Ready(Reply::Integer(args.next_key()?.slot().into())))
}

fn my_id(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let Shard { mut nodes, asked, .. } = Shard::of(context)?;
    Ok(Pending::Ready(Reply::bulk(nodes.swap_remove(asked).id)))
}

fn my_shard_id(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    check_enabled(context)?;
    Ok(Pending::Ready(Reply::bulk(id_of(&context.gateway.config.cluster_id, ""))))
}

fn nodes(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let shard = Shard::of(context)?;
    let lines: String = (0..shard.nodes.len()).map(|at| shard.line(at) + "\n").collect();
    Ok(Pending::Ready(Reply::Verbatim(lines.into())))
}

fn replicas(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (shard, id) = (Shard::of(context)?, args.next_bytes()?);
    match shard.nodes.iter().position(|node| node.id == id) {
        Some(0) => {
            Ok(Pending::Ready(Reply::array((1..shard.nodes.len()).map(|at| Reply::bulk(shard.line(at))))))
        }
        Some(_) => Err(CommandError::text("ERR The specified node is not a master")),
        None => Err(CommandError::text(format!("ERR Unknown node {}", quoted(&id)))),
    }
}

fn shards(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let describe = |Node { id, host, port, is_master }| {
        let fields = [
            ("id", Reply::bulk(id)),
            ("port", Reply::Integer(port)),
            ("ip", Reply::bulk(host.clone())),
            ("endpoint", Reply::bulk(host)),
            ("role", Reply::bulk(if is_master { "master" } else { "replica" })),
            ("replication-offset", Reply::Integer(0)),
            ("health", Reply::bulk("online")),
        ];
        Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
    };
    let shard = vec![
        (Reply::bulk("slots"), Reply::array([0, LAST_SLOT].map(Reply::Integer))),
        (Reply::bulk("nodes"), Reply::array(Shard::of(context)?.nodes.into_iter().map(describe))),
    ];
    Ok(Pending::Ready(Reply::array([Reply::Map(shard)])))
}

fn slots(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let describe = |Node { id, host, port, .. }| {
        Reply::array([Reply::bulk(host), Reply::Integer(port), Reply::bulk(id), Reply::Map(Vec::new())])
    };
    let range = |last, nodes: &[Node]| {
        Reply::array([0, last].map(Reply::Integer).into_iter().chain(nodes.iter().cloned().map(describe)))
    };
    let nodes = Shard::of(context)?.nodes;
    let reminder = absent_peer(context, &nodes).map(|peer| range(0, &[nodes[0].clone(), peer]));
    Ok(Pending::Ready(Reply::array([range(LAST_SLOT, &nodes)].into_iter().chain(reminder))))
}

/// The frontend that redis-py has to be reminded of while there is no standby.
///
/// That library replaces its configured addresses with those of CLUSTER SLOTS, and asks again only
/// after an error. Told of one frontend alone, it could not find that one's successor. It keeps the
/// nodes of a repeated range, but sends them no keys. Other libraries keep their configured
/// addresses, and ioredis would send reads to the dead node.
fn absent_peer(context: &SessionContext<'_>, nodes: &[Node]) -> Option<Node> {
    let [master] = nodes else { return None };
    let is_redis_py = context.session.client.labels.lock().lib_name.starts_with("redis-py");
    let address = context.gateway.failover.last_peer().filter(|_| is_redis_py)?;
    let peer = Node::new(context, &address, &address, false);
    ((&peer.host, peer.port) != (&master.host, master.port)).then_some(peer)
}
