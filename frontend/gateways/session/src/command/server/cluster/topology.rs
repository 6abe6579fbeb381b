//! The frontends as nodes of a Redis Cluster.
//!
//! With one shard, the active frontend is the master and its replicas are those of [`Roles`]. With several,
//! every frontend is a master. One without a shard has no slots: as a replica it would be sent reads,
//! which it can only redirect.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use sha2::{Digest, Sha256};
use tercet_commands::{CommandError, Reply};
use tercet_common::key::SLOTS;
use tercet_coordinator::OpError;
use tercet_coordinator::shards::{ShardMap, ShardOwner};
use tercet_coordinator::status::FrontendStatus;
use tercet_os::net::resolve;
use tercet_runner::Pending;
use tokio::time::timeout;

use super::check_enabled;
use crate::command::SessionContext;
use crate::command::server::sentinel::one_shard;
use crate::gateway::Gateway;
use crate::roles::{Roles, split};

/// How long an answer waits for shards that are on their way. ioredis gives up after a second.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// How long an answer waits for a name server to resolve a frontend's host name.
const RESOLVE_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Default)]
pub(super) struct Node {
    pub(super) id: String,
    /// The host that the frontend announces to clients: a name or an IP address.
    pub(super) host: String,
    /// The node's IP address. If `host` is a name, this is the address at which the other frontends
    /// reach it, or the name again if that is not known.
    pub(super) ip: String,
    peer_address: String,
    pub(super) port: i64,
    /// Whether the node is a master. Otherwise it is a replica of the first node in the topology.
    pub(super) is_master: bool,
    /// The node's configuration epoch, which changes whenever its slots do. A replica has that of
    /// its master.
    pub(super) epoch: u64,
    /// The node's replication offset. It is 0 for the frontend of another shard, whose offset is
    /// not known here.
    pub(super) offset: u64,
    /// The ranges of hash slots that the node serves, in ascending order. No two are adjacent.
    pub(super) slots: Vec<RangeInclusive<u16>>,
}

impl Node {
    pub(super) fn new(gateway: &Gateway, name: &str, address: &str, is_master: bool) -> Self {
        let ((host, port), id) = (split(address), id_of(gateway, name));
        let port = port.parse().unwrap_or(0);
        Self { id, host: host.to_owned(), ip: host.to_owned(), port, is_master, ..Self::default() }
    }

    fn of(gateway: &Gateway, it: &FrontendStatus, is_master: bool) -> Self {
        Self { peer_address: it.peer_address.clone(), ..Self::new(gateway, &it.name, &it.address, is_master) }
    }

    pub(super) fn hostname(&self) -> Option<&str> {
        self.host.parse::<IpAddr>().is_err().then_some(&self.host)
    }

    async fn resolve(&mut self) {
        if self.hostname().is_some()
            && let Ok(Some(ip)) = timeout(RESOLVE_MAX, resolve(&self.peer_address)).await
        {
            self.ip = ip.to_string();
        }
    }
}

/// Returns the Redis Cluster node id for a name: 40 hexadecimal digits, which stay the same when a
/// frontend restarts.
pub(super) fn id_of(gateway: &Gateway, name: &str) -> String {
    let digest = Sha256::digest(format!("{} {name}", gateway.config.cluster_id));
    format!("{:x}", Bytes::copy_from_slice(&digest[..20]))
}

/// The epoch of the first master in a cluster that has had shards; the others count on from it. Slots are shown
/// differently in each `phase` of a placement: while its shards arrive, once all are served, and after one has failed.
fn first_epoch(placed_in: u64, phase: u64) -> u64 {
    (placed_in * 10 + phase) * 1000
}

/// The frontends as the nodes of a Redis Cluster, from which the CLUSTER commands answer. Every
/// slot has exactly one master.
pub(super) struct Topology {
    pub(super) nodes: Vec<Node>,
    /// The index in `nodes` of the frontend that the client is connected to.
    pub(super) asked: usize,
}

impl Topology {
    pub(super) fn answer(
        context: &SessionContext<'_>,
        reply: impl FnOnce(Self) -> Result<Reply, CommandError> + Send + 'static,
    ) -> Result<Pending, CommandError> {
        check_enabled(context)?;
        let Some(shards) = context.coordinator.shards().cloned() else {
            let topology = Self::of_one_shard(context)?;
            return Ok(Pending::later(async move { Ok(reply(topology.resolved().await)?) }));
        };
        let (gateway, may_wait) = (context.gateway.clone(), context.may_wait);
        let client = context.session.client.clone();
        Ok(Pending::later(async move {
            if may_wait {
                let _ = timeout(WAIT_MAX, shards.wait_for(|map| map.is_served().then_some(()))).await;
            }
            let roles = Roles::new(&gateway, &client.peer);
            let topology = Self::of_shards(&gateway, &roles, &shards.map()).ok_or(OpError::MOVING)?;
            Ok(reply(topology.resolved().await)?)
        }))
    }

    async fn resolved(mut self) -> Self {
        join_all(self.nodes.iter_mut().map(Node::resolve)).await;
        self
    }

    fn of_one_shard(context: &SessionContext<'_>) -> Result<Self, CommandError> {
        let (gateway, (roles, active)) = (context.gateway, one_shard(context)?);
        let all = Vec::from_iter([&active].into_iter().chain(roles.replicas().map(|(replica, _)| replica)));
        // A standby that is no replica answers as the master.
        let asked = all.iter().position(|frontend| Some(*frontend) == roles.asked());
        let mut nodes: Vec<_> = all.iter().map(|it| Node::of(gateway, it, it.active)).collect();
        nodes[0].slots.push(0..=SLOTS - 1);
        let epoch = gateway.recent_status(Instant::now()).epoch;
        let epoch = if gateway.failover.was_resharded() { first_epoch(epoch, 0) } else { epoch };
        let offset = gateway.replication().offset();
        nodes.iter_mut().for_each(|node| (node.epoch, node.offset) = (epoch, offset));
        Ok(Self { nodes, asked: asked.unwrap_or(0) })
    }

    /// Builds the topology of a sharded cluster, in which every frontend is a master. A shard that
    /// is moving counts as this frontend's, where its commands wait to be redirected.
    fn of_shards(gateway: &Gateway, roles: &Roles, map: &ShardMap) -> Option<Self> {
        let (all, own_name) = (roles.frontends(), gateway.failover.own_name());
        let asked = all.iter().position(|it| it.name == own_name).filter(|_| !map.places.is_empty())?;
        let mut nodes: Vec<_> = all.iter().map(|it| Node::of(gateway, it, true)).collect();
        nodes[asked].offset = gateway.replication().offset();
        for (partitions, place) in &map.places {
            let owner = match place {
                ShardOwner::There(other) => all
                    .iter()
                    .position(|it| u64::from_str_radix(&it.incarnation, 16) == Ok(other.incarnation.0)),
                _ => None,
            };
            let (slots, (first, last)) =
                (&mut nodes[owner.unwrap_or(asked)].slots, partitions.slots().into_inner());
            let adjacent = slots.pop_if(|before| before.end() + 1 == first);
            slots.push(adjacent.map_or(first, |before| *before.start())..=last);
        }
        let phase = if map.is_served() { 1 } else { 2 * u64::from(map.was_served) };
        nodes
            .iter_mut()
            .zip(first_epoch(map.placed_in, phase)..)
            .for_each(|(node, epoch)| node.epoch = epoch);
        Some(Self { nodes, asked })
    }

    /// Iterates over the groups of nodes, each a master followed by its replicas.
    pub(super) fn groups(&self) -> impl Iterator<Item = &[Node]> {
        self.nodes.chunk_by(|_, next| !next.is_master)
    }

    /// A line of CLUSTER NODES. There is no cluster bus, so its port is 0.
    pub(super) fn line(&self, node: &Node) -> String {
        let Node { id, ip, port, is_master, epoch, slots, .. } = node;
        let hostname = node.hostname().map_or_default(|name| format!(",{name}"));
        let myself = if *id == self.nodes[self.asked].id { "myself," } else { "" };
        let (role, master) = if *is_master { ("master", "-") } else { ("slave", &*self.nodes[0].id) };
        let slots: Vec<_> = slots.iter().map(|range| format!(" {}-{}", range.start(), range.end())).collect();
        format!(
            "{id} {ip}:{port}@0{hostname} {myself}{role} {master} 0 0 {epoch} connected{}",
            slots.concat()
        )
    }
}
