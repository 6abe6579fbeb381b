//! Tells this frontend's gateways where the shards and the other frontends are.

use std::sync::Arc;

use tercet_common::Incarnation;
use tercet_coordinator::shards::{Neighbour, ShardMap, ShardOwner, Shards};
use tercet_coordinator::status::{FrontendStatus, ShardStatus, is_same_address};
use tercet_monitoring::metrics;
use tercet_proto::frontends::Report;
use tercet_ring::RingConfig;
use tercet_ring::shards::Shard;
use tercet_ring::shards::plan::Stage;
use tercet_session::command::server::update_frontends;

use super::{Driver, wire};

impl Driver {
    /// Updates the gateway's routing table of shards, its list of frontends, and its flags about this frontend's role.
    pub(super) fn update_map(&self, ring: &RingConfig) {
        let gateway = &self.instance.gateways.resp;
        self.held.values().for_each(|held| held.cluster.set_shards_here(self.held.len()));
        gateway.freshness().set_fenced(self.held.values().all(|held| held.has_fenced));
        gateway.failover.set_standby(self.claim.is_some() && self.held.is_empty());
        if ring.resharding.is_some() {
            gateway.failover.set_resharded();
        }
        match self.instance.shards() {
            Some(shards) => self.route_shards(ring, shards),
            None if self.held.values().any(|held| held.stage() > Stage::Recovering) => {
                self.list_frontends(ring, &ShardMap::default())
            }
            None => {}
        }
    }

    fn route_shards(&self, ring: &RingConfig, shards: &Shards) {
        let (old, gateway) = (shards.map(), &self.instance.gateways.resp);
        let meet = |report: &Report| {
            let (incarnation, resp_address) = (Incarnation(report.incarnation), report.resp_address.clone());
            let known = old.neighbours.iter().find(|known| {
                known.incarnation == incarnation
                    && known.resp_address == resp_address
                    && known.peer.address() == report.address
            });
            known.cloned().or_else(|| {
                let peer = tercet_links::peer(&self.shared.config, &wire::active(report)?.address)
                    .ok()?
                    .in_cluster(ring.identity);
                let shares_address = is_same_address(&resp_address, &self.resp_address());
                // Otherwise it is an earlier incarnation of this frontend.
                if shares_address && report.address != self.address() {
                    tracing::error!(
                        other = report.name,
                        resp_address,
                        "two frontends have the same `resp-advertise`"
                    );
                }
                Some(Arc::new(Neighbour { incarnation, resp_address, shares_address, peer }))
            })
        };
        let neighbours: Vec<_> = self.others().filter_map(meet).collect();
        let places: Vec<_> =
            ring.shards.iter().map(|shard| (shard.partitions, self.place_of(shard, &neighbours))).collect();
        let is_same = neighbours.iter().map(Arc::as_ptr).eq(old.neighbours.iter().map(Arc::as_ptr))
            && places == old.places
            && ring.epoch.0 == old.ring_epoch;
        let arrived = places
            .iter()
            .filter(|at| matches!(at.1, ShardOwner::Here(_)) && !old.places.contains(at))
            .count() as u64;
        let new = ShardMap {
            places,
            ring_epoch: ring.epoch.0,
            placed_in: ring.shards.iter().map(|shard| shard.since.0).max().unwrap_or(0),
            neighbours,
            arrivals: old.arrivals + arrived,
            ..ShardMap::default()
        };
        self.list_frontends(ring, &new);
        if is_same {
            return;
        }
        let has_other_shards = arrived > 0 || new.own().count() != old.own().count();
        if arrived > 0 {
            gateway.hub().blessings().doubt(|| shards.set(new))
        } else {
            shards.set(new)
        }
        if has_other_shards {
            gateway.coordinator.shards_changed();
        }
        metrics::FRONTEND_TAKEOVERS.counter(&[]).increment(arrived);
        gateway.clients.wake_all();
    }

    /// Returns the reports of all frontends in the leader's placement except this one.
    pub(super) fn others(&self) -> impl Iterator<Item = &Report> {
        self.placement.frontends.iter().filter(|report| report.incarnation != self.me.0)
    }

    fn place_of(&self, shard: &Shard, neighbours: &[Arc<Neighbour>]) -> ShardOwner {
        if let Some(state) = self.held.get(&shard.tenure()).map(|held| &held.state) {
            return state
                .own
                .clone()
                .filter(|_| state.stage < Stage::Released)
                .map_or(ShardOwner::Pending, ShardOwner::Here);
        }
        let id = shard.active.incarnation;
        let is_served = self.placement.serving.contains(&wire::tenure(shard.tenure()))
            && self.peers.contacts.all.get(&id).is_none_or(|contact| contact.failure.is_none());
        neighbours
            .iter()
            .find(|other| is_served && other.incarnation == id)
            .cloned()
            .map_or(ShardOwner::Moving, ShardOwner::There)
    }

    /// Gives the gateway the list of frontends that the status shows. Active ones come in the order of their first
    /// shards, and the standbys last.
    fn list_frontends(&self, ring: &RingConfig, map: &ShardMap) {
        let status = |report: &Report| {
            let is_its = |shard: &Shard| shard.active.incarnation.0 == report.incarnation;
            let shards = ring.shards.iter().zip(&map.places).filter(|(shard, _)| is_its(shard)).map(
                |(_, (range, place))| {
                    let (first_slot, last_slot) = range.slots().into_inner();
                    ShardStatus {
                        first_slot,
                        last_slot,
                        served: matches!(place, ShardOwner::Here(_) | ShardOwner::There(_)),
                    }
                },
            );
            FrontendStatus {
                name: report.name.clone(),
                address: report.resp_address.clone(),
                peer_address: report.address.clone(),
                sentinel_port: report.sentinel_port.try_into().ok().filter(|port| *port != 0),
                incarnation: format!("{:016x}", report.incarnation),
                active: ring.shards.iter().any(is_its),
                ready: wire::is_ready(report),
                clock_skew_seconds: report.clock_skew_seconds,
                version: Some(report.program_version.clone()),
                shards: shards.collect(),
            }
        };
        let (own, gateway) = (self.report(), &self.instance.gateways.resp);
        let mut frontends: Vec<_> = self.others().chain([&own]).map(status).collect();
        frontends.sort_by_cached_key(|it| {
            (!it.active, it.shards.first().map(|shard| shard.first_slot), it.name.clone())
        });
        let ready = frontends.iter().filter(|it| it.ready && !it.active).count()
            + gateway.failover.standbys().iter().filter(|it| it.ready).count();
        metrics::STANDBYS.gauge(&[]).set(ready as f64);
        gateway.failover.set_own_name(own.name);
        update_frontends(gateway, frontends);
    }
}
