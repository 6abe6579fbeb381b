//! Tells this frontend's gateways where the shards are.

use std::sync::Arc;

use tercet_common::shards::Shard;
use tercet_common::shards::plan::Stage;
use tercet_common::{RingConfig, metrics};
use tercet_proto::frontends::Report;

use super::{Sharded, wire};
use crate::coordinator::shards::{Neighbour, Place, ShardMap};
use crate::coordinator::status::{FrontendStatus, ShardStatus};
use crate::peer::Peer;
use crate::standby::reports::status_of;

impl Sharded<'_> {
    pub(super) fn update_routes(&mut self, ring: &RingConfig) {
        let has_new_neighbours = self.meet_neighbours();
        let places: Vec<_> =
            ring.shards.iter().map(|shard| (shard.partitions, self.place_of(shard))).collect();
        self.list_frontends(ring);
        let (old, gateway) = (self.shards.map(), &self.gateways.resp);
        if !has_new_neighbours && places == old.places && ring.resharding == old.resharding {
            return;
        }
        let arrived =
            places.iter().filter(|at| matches!(at.1, Place::Here(_)) && !old.places.contains(at)).count()
                as u64;
        let neighbours = self.neighbours.values().cloned().collect();
        let new =
            ShardMap { places, resharding: ring.resharding, neighbours, arrivals: old.arrivals + arrived };
        let has_other_shards = arrived > 0 || new.own().count() != old.own().count();
        self.shards.set(new);
        if has_other_shards {
            gateway.coordinator.shards_changed();
        }
        metrics::FRONTEND_TAKEOVERS.counter(&[]).increment(arrived);
        gateway.clients.wake_all();
    }

    /// Returns whether they have changed.
    fn meet_neighbours(&mut self) -> bool {
        let (me, mut old) = (self.me(), std::mem::take(&mut self.neighbours));
        let mut has_new = false;
        for report in self.placement.frontends.iter().filter(|report| report.incarnation != me.0) {
            let known =
                old.remove(&report.incarnation).filter(|known| known.resp_address == report.resp_address);
            let neighbour = known.or_else(|| {
                let peer = Peer::new(&self.role.shared.config, &wire::active(report)?.address).ok()?;
                has_new = true;
                Some(Arc::new(Neighbour { resp_address: report.resp_address.clone(), peer }))
            });
            self.neighbours.extend(neighbour.map(|neighbour| (report.incarnation, neighbour)));
        }
        has_new || !old.is_empty()
    }

    fn place_of(&self, shard: &Shard) -> Place {
        let id = shard.active.incarnation;
        let is_served = self.placement.serving.contains(&wire::tenure(shard.tenure()))
            && self.contacts.all.get(&id).is_none_or(|contact| contact.failure.is_none());
        match (self.held.get(&shard.tenure()), self.neighbours.get(&id.0)) {
            (Some(held), _) if matches!(held.stage(), Stage::Serving | Stage::Leaving) => {
                Place::Here(held.own.clone())
            }
            (Some(_), _) => Place::Pending,
            (None, Some(neighbour)) if is_served => Place::There(neighbour.clone()),
            (None, _) => Place::Moving,
        }
    }

    /// In the order of their first shards, and the standbys last.
    fn list_frontends(&self, ring: &RingConfig) {
        let describe = |shard: &Shard| {
            let (first_slot, last_slot) = shard.partitions.slots().into_inner();
            ShardStatus {
                first_slot,
                last_slot,
                served: matches!(self.place_of(shard), Place::Here(_) | Place::There(_)),
            }
        };
        let status = |report: &Report| {
            let shards = ring.shards.iter().filter(|shard| shard.active.incarnation.0 == report.incarnation);
            let shards: Vec<_> = shards.map(describe).collect();
            FrontendStatus { active: !shards.is_empty(), shards, ..status_of(report, false) }
        };
        let own = status(&self.role.shared.report.borrow());
        let others = self.placement.frontends.iter().filter(|report| report.incarnation != self.me().0);
        let mut frontends: Vec<_> = others.map(status).chain([own.clone()]).collect();
        frontends.sort_by_cached_key(|it| {
            (it.shards.first().map_or(u16::MAX, |shard| shard.first_slot), it.name.clone())
        });
        metrics::FRONTEND_ACTIVE.gauge(&[]).set(f64::from(own.active));
        metrics::STANDBYS.gauge(&[]).set(frontends.iter().filter(|it| it.ready && !it.active).count() as f64);
        self.gateways.resp.failover.set_standby(!own.active);
        self.gateways.resp.failover.set_own_name(own.name);
        self.gateways.resp.failover.set_frontends(frontends);
    }
}
