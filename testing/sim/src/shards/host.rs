//! A *host*: a frontend process in a schedule with shards. It carries out the actions of the real [`Reconciler`], which
//! begin and end its tenures and propose configurations.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::Database;
use tercet_membership::reconciler::{Action, OwnTenure, Reconciler, Situation};
use tercet_ring::RingConfig;
use tercet_ring::ring_config::Active;
use tercet_ring::shards::plan::Stage;
use tercet_ring::shards::{Shard, Tenure};

use super::milestones::Milestone;
use super::reports::{Contact, Report};
use super::tenure::Phase;
use crate::agenda::Time;
use crate::ring::Configuration;
use crate::ring_manager::{RingManager, address};
use crate::world::{Event, World};

#[derive(Debug)]
pub(crate) struct Host {
    pub(super) active: Active,
    /// Every tenure that the configuration gives to this host, with its shard and stage. Ended ones are included, so
    /// that none begins twice.
    pub(super) held: BTreeMap<Tenure, (Shard, Stage)>,
    pub(super) reconciler: Reconciler,
    /// The stored database under which this host's first shard keeps database 0.
    database: Database,
    /// This host's knowledge of each process, indexed by process.
    pub(super) contacts: Vec<Contact>,
    pub(super) report: Option<Rc<Report>>,
    /// The time until which this host keeps repeating its last report, however stale.
    pub(super) lags_until: Time,
    pub(super) stops_at: Option<Time>,
    /// This host's open proposal, and the time at which it is withdrawn. It may be made again afterwards.
    proposal: Option<(Arc<RingConfig>, Time)>,
}

impl World {
    pub(crate) fn start_host(&mut self, nth: usize) {
        self.frontends[nth].host = Some(Host {
            active: Active { incarnation: self.sharding.next_incarnation(), address: address(nth) },
            held: BTreeMap::new(),
            reconciler: Reconciler::default(),
            database: Database::ZERO,
            contacts: vec![Contact::new(self.now + self.silence()); self.plan.frontends],
            report: None,
            lags_until: 0,
            stops_at: None,

            proposal: None,
        });
    }

    pub(super) fn host(&mut self, nth: usize) -> &mut Host {
        self.frontends[nth].host.as_mut().expect("the process runs")
    }

    /// Schedules a run of the host ([`Self::look`]) of the process to which frontend `nth` belongs, at the time `at`.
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
        self.frontends[nth].configuration = Some(configuration.clone());
        for tenure in self.running_tenures(nth) {
            if configuration.ring.holds(&self.held(tenure).shard) {
                self.configure(tenure, configuration.clone());
            }
        }
        self.plan_look(nth, self.now);
    }

    /// Runs a host: takes any order for shards, reconciles and advances its tenures until nothing changes, and
    /// publishes its report.
    pub(crate) fn look(&mut self, nth: usize) {
        let Some(configuration) = self.frontends[nth].configuration.clone() else { return self.publish(nth) };
        self.take_order(nth, &configuration.ring);
        while self.reconcile(nth, &configuration) | self.advance_tenures(nth) {}
        self.publish(nth);
        let (now, host) = (self.now, self.host(nth));
        if host.stops_at.take_if(|at| now >= *at || host.held.is_empty()).is_some() {
            let until = now + self.random.below(self.plan.fault_interval);
            self.crash_frontend(nth, until);
        }
    }

    /// Advances each running tenure of a host. Returns whether any has reached another stage.
    fn advance_tenures(&mut self, nth: usize) -> bool {
        let mut has_changed = false;
        for place in self.running_tenures(nth) {
            let tenure = self.held(place).shard.tenure();
            self.advance(place);
            let (stage, database) = (self.held(place).stage(), self.stored_database(place));
            let host = self.host(nth);
            let (shard, known) = host.held.get_mut(&tenure).expect("a running tenure is held");
            has_changed |= std::mem::replace(known, stage) != stage;
            if shard.partitions.first.get() == 0 {
                host.database = database;
            }
        }
        has_changed
    }

    fn take_order(&mut self, nth: usize, ring: &RingConfig) {
        let host = self.host(nth);
        let is_free = ring.leader() == Some(&host.active) && host.reconciler.ordered_count().is_none();
        if let Some(count) = self.sharding.order.take_if(|_| is_free) {
            self.trace.say(self.now, || format!("f{} is to make {count} shards", nth + 1));
            let until = self.patience();
            self.host(nth).reconciler.order_shards(count, ring, Duration::from_micros(until));
            self.plan_look(nth, until);
        }
    }

    /// Asks the reconciler of host `nth` for its next actions, and carries them out. Returns whether they changed the
    /// situation, so that it must be asked again.
    fn reconcile(&mut self, nth: usize, configuration: &Arc<Configuration>) -> bool {
        let (now, ring, host) = (self.now, &*configuration.ring, self.host(nth));
        let held = host.held.values().map(|(shard, _)| OwnTenure {
            shard: shard.clone(),
            is_stuck: false,
            database: host.database,
        });
        let actions = host.reconciler.next(&Situation {
            now: Duration::from_micros(now),
            ring,
            leader: ring.leader().cloned(),
            me: host.active.clone(),
            own: host.says(ring.epoch.0),
            held: held.collect(),
            peers: host.peers(ring, now),
            listed: Vec::new(),
            workers_hear_leader: false,
            setting: None,
        });
        let (goes_on, mut wanted) = (actions.iter().any(Action::changes_situation), None);
        for action in actions {
            match action {
                Action::Begin(shard) => {
                    let tenure = shard.tenure();
                    self.host(nth).held.insert(tenure, (shard.clone(), Stage::Recovering));
                    self.hold(nth, shard);
                    self.place_of(nth, tenure).inspect(|place| self.configure(*place, configuration.clone()));
                }
                Action::End(tenure, ending) => {
                    _ = self.place_of(nth, tenure).inspect(|place| self.held(*place).ending = Some(ending))
                }
                Action::Drop(tenure) => {
                    self.place_of(nth, tenure)
                        .inspect(|place| self.enter(*place, Phase::Ended(Stage::Released)));
                    self.host(nth).held.remove(&tenure);
                }
                // Every host claims the cluster then.
                Action::Renew { .. } => self.host(nth).active.incarnation = self.sharding.next_incarnation(),
                Action::Propose(next, _) => wanted = Some(self.narrowed(*next)),
                Action::GiveUp => self.pass_if(true, Milestone::OrderGivenUp),
                // Each host hears all others.
                Action::Watch(_) | Action::Reread => {}
            }
        }
        if let Some((open, _)) =
            self.host(nth).proposal.take_if(|(open, until)| wanted.as_ref() != Some(open) || now >= *until)
            && let Some(ring_manager) = self.ring_manager(nth)
        {
            ring_manager.withdraw(&open);
        }
        wanted.into_iter().for_each(|next| self.propose_shards(nth, next));
        goes_on
    }

    /// Returns the index in the list of frontends of a tenure of host `nth`, or `None` once the tenure has ended.
    fn place_of(&mut self, nth: usize, tenure: Tenure) -> Option<usize> {
        self.running_tenures(nth).into_iter().find(|place| self.held(*place).shard.tenure() == tenure)
    }

    /// Proposes `next` as the ring configuration on behalf of host `nth`, unless an earlier proposal of that host is
    /// still open.
    fn propose_shards(&mut self, nth: usize, next: RingConfig) {
        let (now, next) = (self.now, Arc::new(next));
        // If the proposal is stale, a newer configuration is about to come into force.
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
        let wants_nothing = |host: &Host| {
            host.reconciler.ordered_count().is_none()
                && host.proposal.is_none()
                && host.reconciler.endings().is_empty()
        };
        frontend.number() == ring.epoch.0
            && frontend.host.as_ref().is_some_and(wants_nothing)
            && frontend.ring_manager.as_ref().is_some_and(RingManager::is_at_rest)
    }
}
