//! The leader's part: it places the shards, and tells all frontends where they are served.

use std::time::Instant;

use tercet_common::RingConfig;
use tercet_common::shards::plan::{Host, Offer, Stage, Step, plan, stage_of};
use tercet_common::shards::{Resharding, Shard};
use tercet_proto::frontends::{Placement, Report};

use super::{Sharded, wire};
use crate::coordinator::cluster::healing::ShardHealing;
use crate::session::resharding::Order;
use crate::standby::election::Workers;
use crate::standby::reports::can_take_shards;
use crate::standby::runtime::CLOSE_TIMEOUT;

/// An operator's wishes. They end with the leadership.
#[derive(Default)]
pub(super) struct Wishes {
    /// A number of shards, and since when.
    count: Option<(usize, Instant)>,
    /// The logs are being closed for it.
    is_closing: bool,
    /// The name of the standby that is to lead.
    pub(super) successor: Option<String>,
}

impl Sharded<'_> {
    pub(super) fn take_order(&mut self, Order { count, taken }: Order) {
        let _ = taken.send(match self.wishes.count {
            _ if !self.role.is_named() => Err("the leader has just changed; try again".to_owned()),
            Some((other, _)) if other != count => Err(format!("the cluster is changing to {other} shards")),
            _ => {
                self.wishes.count.get_or_insert((count, Instant::now()));
                Ok(())
            }
        });
    }

    pub(super) fn lead(&mut self, ring: &RingConfig, resharding: Resharding) {
        self.role.forget_silent_standbys();
        self.role.follow_setting(&self.gateways.resp);
        let mut wanted: Vec<_> = ring.shards.iter().map(|shard| shard.active.clone()).collect();
        wanted.extend(self.role.standbys.values().filter_map(|(_, report)| wire::active(report)));
        // Only the leader moves shards, so it need not fear taking turns with another frontend.
        self.watch(wanted, None, Workers { hear_active: false, ..self.role.workers() });

        let own = self.role.shared.report.borrow().clone();
        let hosts = self.hosts(&own);
        self.review_order(ring);
        let stage = |shard| stage_of(shard, &hosts);
        let (mut placement, mut next) = (Placement::default(), None);
        // Nobody closes a log only to wait for a shard that cannot recover.
        self.wishes.is_closing |= self.wishes.count.is_some()
            && ring.shards.iter().all(|shard| stage(shard) == Some(Stage::Serving));
        match plan(ring, &hosts, self.wishes.count.filter(|_| self.wishes.is_closing).map(|(count, _)| count))
        {
            Step::Release(tenures) => placement.release = tenures.into_iter().map(wire::tenure).collect(),
            Step::Close => {
                placement.close = ring.shards.iter().map(Shard::tenure).map(wire::tenure).collect()
            }
            Step::Move(moves) => next = Some(ring.moved(moves)),
            Step::Reshard(actives) => {
                let setting = self.role.shared.config.shards.unwrap_or(resharding.setting);
                next = Some(ring.resharded(actives, resharding.database, setting));
            }
        }
        self.propose(next);
        let serving = ring.shards.iter().filter(|shard| stage(shard) == Some(Stage::Serving));
        placement.serving = serving.map(|shard| wire::tenure(shard.tenure())).collect();

        let alive = self.contacts.all.values().filter(|contact| contact.failure.is_none());
        let reports: Vec<_> =
            [&own].into_iter().chain(alive.filter_map(|contact| contact.report.as_ref())).collect();
        let outdated =
            self.role.standbys.values().map(|(_, report)| report).filter(|report| report.address.is_empty());
        placement.frontends = reports.iter().copied().chain(outdated).map(wire::summary).collect();
        if let Some(first) = self.held.get(&ring.shards[0].tenure()) {
            *first.cluster.healing.others.lock() = healing_of_others(ring, &reports);
        }
        self.placement = placement;
    }

    /// The chosen successor first, then this frontend, then the others by name.
    fn hosts(&mut self, own: &Report) -> Vec<Host> {
        let (now, unheard) = (self.role.origin.elapsed(), Report::default());
        let alive = self.contacts.all.values().filter(|contact| contact.failure.is_none());
        let others = alive.map(|contact| {
            (contact.active.clone(), contact.report.as_ref().unwrap_or(&unheard), now >= contact.trusted_from)
        });
        let mut all: Vec<_> =
            wire::active(own).map(|active| (active, own, true)).into_iter().chain(others).collect();
        self.wishes.successor.take_if(|name| {
            !all.iter().any(|(_, other, _)| other.name == *name && can_take_shards(other, own))
        });
        let successor = self.wishes.successor.as_ref();
        all.sort_by_key(|(_, report, _)| {
            (Some(&report.name) != successor, report.incarnation != own.incarnation, &report.name)
        });
        let host = |(active, report, is_trusted): (_, &Report, bool)| {
            let offer = if report.is_stopping || report.incarnation == own.incarnation && successor.is_some()
            {
                Offer::Leaves
            } else if is_trusted && can_take_shards(report, own) {
                Offer::Takes
            } else {
                Offer::Keeps
            };
            Host { active, offer, stages: wire::stages(report) }
        };
        all.into_iter().map(host).collect()
    }

    fn review_order(&mut self, ring: &RingConfig) {
        self.wishes.count.take_if(|(count, _)| *count == ring.shards.len());
        if self.wishes.count.take_if(|(_, since)| since.elapsed() >= CLOSE_TIMEOUT).is_some() {
            tracing::warn!("the number of shards stays as it is, because not all logs were closed in time");
        }
        self.wishes.is_closing &= self.wishes.count.is_some();
    }
}

/// A shard that has not reported may have missed a write of any worker.
fn healing_of_others(ring: &RingConfig, reports: &[&Report]) -> ShardHealing {
    let mut all = ShardHealing::default();
    for shard in &ring.shards[1..] {
        let report = reports.iter().find(|report| report.incarnation == shard.active.incarnation.0);
        match report.and_then(|report| wire::healing(report, shard.tenure())) {
            Some(ShardHealing { copied, behind }) => {
                all.copied.extend(copied);
                all.behind.extend(behind);
            }
            None => all.behind.extend(ring.members.iter().map(|member| member.id.clone())),
        }
    }
    all
}
