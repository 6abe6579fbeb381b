//! A frontend process among others: it follows the configuration, leads or obeys the leader, and claims the
//! first shard when that fails. The real one is `standby/{role,splitting}.rs` and `standby/sharded`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use tercet_common::ring_config::Active;
use tercet_common::shards::plan::{Offer, Stage, Step, plan};
use tercet_common::shards::{Shard, Tenure};
use tercet_common::{Database, Incarnation, Partitions, RingConfig};

use super::held::{Ending, Phase};
use super::milestones::Milestone;
use super::reports::{Contact, Report};
use crate::agenda::Time;
use crate::ring::Configuration;
use crate::ring_manager::{RingManager, address};
use crate::world::{Event, World};

/// The tenures that a leader wants to end.
pub(super) type Placement = BTreeMap<Tenure, Ending>;

/// Each `Time` in a pair is a deadline.
#[derive(Debug)]
pub(crate) struct Host {
    pub(super) active: Active,
    /// Has each tenure that the configuration gives to it, ended ones too: none may begin twice.
    pub(super) held: BTreeMap<Tenure, (Shard, Stage)>,
    /// The last one of any leader.
    pub(super) placement: Placement,
    /// By process.
    pub(super) contacts: Vec<Contact>,
    pub(super) report: Option<Rc<Report>>,
    /// It repeats its last report until then.
    pub(super) lags_until: Time,
    pub(super) stops_at: Option<Time>,
    pub(super) order: Option<(usize, Time)>,
    /// Its earlier incarnation that has closed the only log, and where that stored database 0.
    pub(super) closed_by: Option<(Incarnation, Database)>,
    proposal: Option<(Arc<RingConfig>, Time)>,
    claims_at: Option<Time>,
}

impl World {
    pub(crate) fn start_host(&mut self, nth: usize) {
        self.frontends[nth].host = Some(Host {
            active: Active { incarnation: self.sharding.next_incarnation(), address: address(nth) },
            held: BTreeMap::new(),
            placement: Placement::new(),
            contacts: vec![Contact::new(self.now + self.silence()); self.plan.frontends],
            report: None,
            lags_until: 0,
            stops_at: None,
            order: None,
            closed_by: None,
            proposal: None,
            claims_at: None,
        });
    }

    pub(super) fn host(&mut self, nth: usize) -> &mut Host {
        self.frontends[nth].host.as_mut().expect("the process runs")
    }

    /// Schedules [`Self::look`] for a frontend's process.
    pub(crate) fn plan_look(&mut self, nth: usize, at: Time) {
        let frontend = self.frontends[nth].process;
        if self.frontends[frontend].host.is_some() {
            self.agenda.plan(at, Event::Look { frontend, life: self.frontends[frontend].life });
        }
    }

    pub(super) fn running_tenures(&self, nth: usize) -> Vec<usize> {
        self.tenures_of(nth).into_iter().filter(|tenure| !self.frontends[*tenure].has_ended()).collect()
    }

    pub(crate) fn follow_configuration(&mut self, nth: usize, configuration: Arc<Configuration>) {
        let ring = &configuration.ring;
        self.frontends[nth].configuration = Some(configuration.clone());
        for tenure in self.running_tenures(nth) {
            if !ring.holds(&self.held(tenure).shard) {
                self.enter(tenure, Phase::Ended(Stage::Released));
                if self.held(tenure).shard.partitions == Partitions::ALL {
                    self.renew_host(nth);
                }
            }
        }
        self.host(nth).held.retain(|_, (shard, _)| ring.holds(shard));
        for shard in &ring.shards {
            let host = self.host(nth);
            if shard.active == host.active && !host.held.contains_key(&shard.tenure()) {
                host.held.insert(shard.tenure(), (shard.clone(), Stage::Recovering));
                self.hold(nth, shard.clone());
            }
        }
        for tenure in self.running_tenures(nth) {
            self.configure(tenure, configuration.clone());
        }
        self.plan_look(nth, self.now);
    }

    /// An incarnation has the only shard at most once.
    fn renew_host(&mut self, nth: usize) {
        self.host(nth).active.incarnation = self.sharding.next_incarnation();
        self.host(nth).held.clear();
        self.host(nth).placement.clear();
    }

    /// Does all that is due at a host.
    pub(crate) fn look(&mut self, nth: usize) {
        let Some(ring) = self.frontends[nth].configuration.as_ref().map(|known| known.ring.clone()) else {
            return self.publish(nth);
        };
        self.advance_tenures(nth);
        loop {
            self.review(nth, &ring);
            let host = self.host(nth);
            match (ring.leader() == Some(&host.active), host.closed_by.zip(host.order)) {
                (true, _) if ring.is_sharded() => self.lead(nth, &ring),
                (true, _) => self.serve_alone(nth, &ring.shards[0]),
                (false, Some(((_, database), (count, _)))) => self.split(nth, &ring, count, database),
                (false, None) => self.follow_leader(nth, &ring),
            }
            if !self.advance_tenures(nth) {
                break;
            }
        }
        self.publish(nth);
        let (now, host) = (self.now, self.host(nth));
        if host.stops_at.take_if(|at| now >= *at || host.held.is_empty()).is_some() {
            let until = now + self.random.below(self.plan.fault_interval);
            self.crash_frontend(nth, until);
        }
    }

    /// Returns whether any has reached another stage.
    fn advance_tenures(&mut self, nth: usize) -> bool {
        let mut has_changed = false;
        for place in self.running_tenures(nth) {
            let tenure = self.held(place).shard.tenure();
            if let Some(&ending) = self.host(nth).placement.get(&tenure) {
                self.held(place).ending = Some(ending);
            }
            self.advance(place);
            let (stage, database) = (self.held(place).stage(), self.stored_database(place));
            let host = self.host(nth);
            let (shard, known) = host.held.get_mut(&tenure).expect("a running tenure is held");
            has_changed |= std::mem::replace(known, stage) != stage;
            if shard.partitions == Partitions::ALL && stage >= Stage::Released {
                host.closed_by = (stage == Stage::Closed).then_some((host.active.incarnation, database));
                self.renew_host(nth);
            }
        }
        has_changed
    }

    /// Ends a proposal or an order that is met, overtaken or late, and takes the next order.
    fn review(&mut self, nth: usize, ring: &RingConfig) {
        let (now, host) = (self.now, self.host(nth));
        let leads = ring.leader() == Some(&host.active);
        let splits = host.closed_by.is_some_and(|(closed_by, _)| ring.is_active(closed_by));
        host.order.take_if(|(count, _)| *count == ring.shards.len());
        let is_given_up = host.order.take_if(|(_, until)| now >= *until || !leads && !splits).is_some();
        host.closed_by.take_if(|_| !splits || host.order.is_none());
        let serves = ring.is_sharded() || host.held.values().any(|(_, stage)| *stage == Stage::Serving);
        let takes_order = leads && serves && host.order.is_none();
        if let Some((next, _)) =
            host.proposal.take_if(|(next, until)| ring.epoch >= next.epoch || now >= *until)
            && let Some(ring_manager) = self.ring_manager(nth)
        {
            ring_manager.withdraw(&next);
        }
        self.pass_if(is_given_up, Milestone::OrderGivenUp);
        if let Some(count) = self.sharding.order.take_if(|_| takes_order).filter(|n| *n != ring.shards.len())
        {
            self.trace.say(now, || format!("f{} is to make {count} shards", nth + 1));
            let until = self.patience();
            self.host(nth).order = Some((count, until));
            self.plan_look(nth, until);
        }
    }

    fn serve_alone(&mut self, nth: usize, shard: &Shard) {
        let host = self.host(nth);
        let ending = host.order.map(|_| Ending::Close).or(host.stops_at.map(|_| Ending::Release));
        host.placement = ending.map(|ending| (shard.tenure(), ending)).into_iter().collect();
    }

    fn split(&mut self, nth: usize, ring: &RingConfig, count: usize, database: Database) {
        let hosts = self.hosts(nth, ring);
        let takers = hosts[..1].iter().chain(hosts[1..].iter().filter(|host| host.offer == Offer::Takes));
        let actives = takers.cycle().take(count).map(|host| host.active.clone()).collect();
        self.propose_shards(nth, self.narrowed(ring.resharded(actives, database, 0)));
    }

    fn lead(&mut self, nth: usize, ring: &RingConfig) {
        let (hosts, mut placement) = (self.hosts(nth, ring), Placement::new());
        match plan(ring, &hosts, self.host(nth).order.map(|(count, _)| count)) {
            Step::Release(tenures) => placement.extend(tenures.into_iter().map(|one| (one, Ending::Release))),
            Step::Close => placement.extend(ring.shards.iter().map(|shard| (shard.tenure(), Ending::Close))),
            Step::Move(moves) => self.propose_shards(nth, ring.moved(moves)),
            Step::Reshard(actives) => {
                let database = ring.resharding.expect("there are several shards").database;
                self.propose_shards(nth, self.narrowed(ring.resharded(actives, database, 0)));
            }
        }
        self.host(nth).placement = placement;
    }

    fn follow_leader(&mut self, nth: usize, ring: &RingConfig) {
        let (now, host) = (self.now, self.host(nth));
        if !ring.is_sharded() {
            host.placement.clear();
        } else if let Some(report) = host.report_of(&ring.shards[0].active) {
            host.placement = report.placement.clone();
        }
        if host.stops_at.is_some() || ring.leader().is_some_and(|leader| !host.sees_failed(leader, now)) {
            host.claims_at = None;
        } else if host.claims_at.take_if(|at| now >= *at).is_some() {
            let next = ring.claimed_by(host.active.clone());
            self.propose_shards(nth, next);
        } else if host.claims_at.is_none() && host.proposal.is_none() {
            let at = now + self.random.below(20 * self.plan.round_trip());
            self.host(nth).claims_at = Some(at);
            self.plan_look(nth, at);
        }
    }

    /// Does nothing while an earlier proposal is open.
    fn propose_shards(&mut self, nth: usize, next: RingConfig) {
        let (now, next) = (self.now, Arc::new(next));
        // If it is stale, a newer configuration is about to come into force.
        if self.host(nth).proposal.is_none()
            && self.ring_manager(nth).is_some_and(|manager| manager.propose(next.clone(), now).is_ok())
        {
            self.trace.say(now, || format!("f{} proposes #{} with {:?}", nth + 1, next.epoch.0, next.shards));
            let until = self.patience();
            self.host(nth).proposal = Some((next, until));
            self.plan_look(nth, until);
            self.plan_attend(nth, now);
        }
    }

    pub(super) fn is_host_at_rest(&self, nth: usize, ring: &RingConfig) -> bool {
        let frontend = &self.frontends[nth];
        let wants_nothing =
            |host: &Host| host.order.is_none() && host.proposal.is_none() && host.placement.is_empty();
        frontend.number() == ring.epoch.0
            && frontend.host.as_ref().is_some_and(wants_nothing)
            && frontend.ring_manager.as_ref().is_some_and(RingManager::is_at_rest)
    }
}
