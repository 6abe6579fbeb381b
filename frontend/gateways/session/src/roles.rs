//! The frontends as the masters and replicas of a Redis deployment.
//!
//! Client libraries compare what ROLE, HELLO, INFO, SENTINEL and CLUSTER say, and give up on a server whose answers
//! differ. So all five commands answer from one [`Roles`]. Its rule is that a frontend is listed as a replica exactly
//! if it tells its own clients that it is one. A standby that is not listed answers as the active frontend does,
//! which is what clients behind a load balancer need.

use tercet_config::ReportedRole;
use tercet_coordinator::replication::SourceStatus;
use tercet_coordinator::status::{FrontendStatus, is_same_address};

use crate::clients::Peer;
use crate::gateway::Gateway;

/// The address that a second site reports for its master. It does not know where its source is, since the importer
/// connects the two. Redis Sentinel also writes `?` for a master that it does not know.
pub(crate) const UNKNOWN_ADDRESS: &str = "?:0";

/// The lag, in milliseconds, above which a second site reports the link to its master as down. It is Redis's
/// default `repl-timeout`.
const LINK_TIMEOUT_MS: u64 = 60_000;

/// The state of a replica's connection to its master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    Up,
    /// The replica is receiving a snapshot from its master.
    Loading,
    Down,
}

impl Link {
    /// The link of a read-only cluster to its source. A demoted cluster has no source.
    fn to_source(source: Option<SourceStatus>) -> Self {
        match source {
            Some(SourceStatus { is_loading: true, .. }) => Self::Loading,
            Some(SourceStatus { lag_ms: Some(..=LINK_TIMEOUT_MS), .. }) => Self::Up,
            _ => Self::Down,
        }
    }
}

/// The master that a replica follows.
#[derive(Clone, Debug)]
pub(crate) struct Upstream {
    pub(crate) address: String,
    pub(crate) link: Link,
}

/// The roles of all frontends, as one client is to see them.
pub(crate) struct Roles {
    /// The frontends that clients can use, the active ones first. It is empty until a frontend is active.
    frontends: Vec<FrontendStatus>,
    /// The index in `frontends` of the one that the client has connected to, if that one is among them.
    asked: Option<usize>,
    /// Whether standbys are replicas of the active frontend. They never are with several shards.
    are_standbys_replicas: bool,
    /// Set if the whole cluster reports itself as a replica of another site. It then has no master.
    source: Option<Upstream>,
}

impl Roles {
    /// The roles for the client at `peer`.
    pub(crate) fn new(gateway: &Gateway, peer: &Peer) -> Self {
        let (config, is_sharded) = (&gateway.config, gateway.coordinator.shards().is_some());
        let name = peer.standby.clone().unwrap_or_else(|| gateway.failover.own_name());
        let mut frontends = gateway.failover.frontends();
        frontends.retain(|it| it.active || it.ready || is_sharded && it.name == name);
        frontends.sort_by_key(|it| !it.active);
        let asked = frontends.iter().position(|it| it.name == name);

        // Cluster clients find a successor only among the replicas, and read only slots that have a master.
        let is_cluster = gateway.is_cluster();
        let are_standbys_replicas =
            !is_sharded && config.standby_role.map_or(is_cluster, |role| role == ReportedRole::Replica);
        let is_replica_site = config.read_only_role == ReportedRole::Replica
            && !is_cluster
            && gateway.coordinator.is_read_only();
        let source = is_replica_site.then(|| Upstream {
            address: UNKNOWN_ADDRESS.to_owned(),
            link: Link::to_source(gateway.replication.site.status()),
        });
        Self { frontends, asked, are_standbys_replicas, source }
    }

    /// The frontends that clients can use, the active ones first. Each of them also plays a sentinel.
    pub(crate) fn frontends(&self) -> &[FrontendStatus] {
        &self.frontends
    }

    /// The frontend that the client has connected to, or the active one if that is not known.
    pub(crate) fn asked(&self) -> Option<&FrontendStatus> {
        self.asked.map(|index| &self.frontends[index]).or(self.active())
    }

    /// The active frontend. With several shards, it is the one that has the first.
    pub(crate) fn active(&self) -> Option<&FrontendStatus> {
        self.frontends.first().filter(|it| it.active)
    }

    /// Whether all frontends report themselves as replicas of another site.
    pub(crate) fn is_replica_site(&self) -> bool {
        self.source.is_some()
    }

    /// The master of the frontend that the client has connected to. `None` if that frontend is a master.
    pub(crate) fn upstream(&self) -> Option<Upstream> {
        self.asked().map_or_else(|| self.source.clone(), |asked| self.upstream_of(asked))
    }

    /// The frontends that are replicas, each with its master.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (&FrontendStatus, Upstream)> {
        self.frontends.iter().filter_map(|it| Some((it, self.upstream_of(it)?)))
    }

    /// The frontends that ROLE and INFO list as replicas of the one that the client has connected to.
    pub(crate) fn own_replicas(&self) -> impl Iterator<Item = &FrontendStatus> {
        let is_master = self.upstream().is_none();
        self.replicas().filter(move |_| is_master).map(|(replica, _)| replica)
    }

    fn upstream_of(&self, frontend: &FrontendStatus) -> Option<Upstream> {
        self.source.clone().or_else(|| {
            // Frontends that announce one address, such as a load balancer's, are one server to their clients.
            let active =
                self.active().filter(|active| !is_same_address(&active.address, &frontend.address))?;
            self.are_standbys_replicas.then(|| Upstream { address: active.address.clone(), link: Link::Up })
        })
    }
}

/// The address at which a frontend answers SENTINEL.
pub(crate) fn sentinel_address(frontend: &FrontendStatus) -> String {
    match (frontend.sentinel_port, frontend.address.rsplit_once(':')) {
        (Some(port), Some((host, _))) => format!("{host}:{port}"),
        _ => frontend.address.clone(),
    }
}

/// Splits an address into its host and its port. As in Redis's replies, an IPv6 host has no brackets.
pub(crate) fn split(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_matches(['[', ']']), port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_site_has_a_link_only_while_it_keeps_up_with_its_source() {
        let link = |lag_ms, is_loading| {
            Link::to_source(Some(SourceStatus { identity: String::new(), lag_ms, is_loading }))
        };
        assert_eq!(link(Some(LINK_TIMEOUT_MS), false), Link::Up);
        assert_eq!(link(Some(LINK_TIMEOUT_MS + 1), false), Link::Down);
        assert_eq!([link(None, true), link(Some(0), true)], [Link::Loading; 2]);
        assert_eq!([link(None, false), Link::to_source(None)], [Link::Down; 2]);
    }
}
