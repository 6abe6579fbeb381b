//! The life of a frontend while the cluster has several shards. See `docs/protocol.md#shards`.
//!
//! Every frontend serves its own clients, with one pair of gateways for all the shards that come and go.
//! The frontend of the first shard is the *leader*. The others report to it, do what its placement says,
//! and claim the first shard when it fails.

mod contacts;
mod held;
mod leader;
mod routes;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join, join_all};
use tercet_common::ring_config::Active;
use tercet_common::shards::plan::Stage;
use tercet_common::shards::{Resharding, Tenure};
use tercet_common::{Epoch, Incarnation, RingConfig};
use tercet_proto::frontends::{Inheritance, Phase, Placement, TenureReport};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::contacts::Contacts;
use self::held::{Ending, Held};
use self::leader::Wishes;
use super::election::{Election, Workers};
use super::instance::Gateways;
use super::reports::is_ready;
use super::role::WAIT_MAX;
use super::vigil::Vigil;
use super::watcher::or_never;
use super::{Role, Route};
use crate::coordinator::cluster::ClusterEngine;
use crate::coordinator::shards::{Neighbour, Router, ShardMap, Shards};
use crate::coordinator::{Coordinator, eviction};
use crate::hub::Hub;
use crate::runner::reaper;
use crate::session::command::server::changed_parameters;
use crate::session::neighbours;

/// When the leader fails, each frontend gives this long to each one that has fewer shards, so that they
/// seldom outbid each other.
const CLAIM_STAGGER: Duration = Duration::from_millis(100);
const CLAIM_DELAY_MAX: Duration = Duration::from_millis(400);
/// If no frontend has offered its parameters by then, all have just started.
const INHERITANCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The links of a shard that has just arrived say nothing for this long. On busy workers it would move for ever.
const LINKING: Duration = Duration::from_secs(2);
const PROPOSAL_PAUSE: Duration = Duration::from_millis(10);
/// A stopping frontend redirects its clients for this long, so that busy ones have left when it closes.
const REDIRECT_TIME: Duration = Duration::from_secs(1);

/// The parts of a frontend's report that come from its shards.
#[derive(Default)]
pub(super) struct ShardNews {
    pub(super) tenures: Vec<TenureReport>,
    pub(super) placement: Option<Placement>,
    /// `None` without a running shard.
    pub(super) has_workers: Option<bool>,
}

pub(super) struct Sharded<'a> {
    role: &'a mut Role,
    gateways: Arc<Gateways>,
    shards: Arc<Shards>,
    /// Has each tenure that the configuration gives to this frontend, ended ones too: none may begin twice.
    held: BTreeMap<Tenure, Held>,
    stage_changed: Arc<Notify>,
    contacts: Contacts,
    /// The last one of any leader.
    placement: Placement,
    /// By incarnation.
    neighbours: BTreeMap<u64, Arc<Neighbour>>,
    proposal: Option<BoxFuture<'static, ()>>,
    /// The configuration of the last proposal that it has made as the leader.
    proposed: Option<RingConfig>,
    wishes: Wishes,
    vigil: Vigil,
    is_leader: bool,
    /// Present once it has the values of CONFIG SET, which may have raised `maxmemory`.
    chores: Option<AbortOnDropHandle<((), ())>>,
    began: Instant,
    stopping_since: Option<Instant>,
    redirecting_since: Option<Instant>,
}

impl<'a> Sharded<'a> {
    /// The role's instance stays idle. Its incarnation names this frontend, so it can become the active one
    /// when the shards are merged.
    pub(super) fn new(role: &'a mut Role) -> Self {
        let was_loading = matches!(*role.shared.route.borrow(), Route::Loading(_));
        role.route(Route::Wait);
        if was_loading {
            role.renew();
        }
        let shards = Shards::new(role.shared.config.slow_timeout.clamp(WAIT_MAX, 2 * WAIT_MAX));
        let idle = Arc::new(ClusterEngine(role.instance.cluster.clone())).into();
        let coordinator = Coordinator::sharded(Router { shards: shards.clone(), hub: Hub::default(), idle });
        let gateways = Gateways::over(&role.shared.config, coordinator, role.prometheus.clone());
        role.inheritance.iter().for_each(|inheritance| gateways.inherit(inheritance));
        gateways.resp.failover.await_listeners(0);
        gateways.resp.failover.set_resharded();
        role.shared.own.send_replace(Some(gateways.clone()));
        role.enter(Phase::Sharded);
        Self {
            role,
            gateways,
            shards,
            held: BTreeMap::new(),
            stage_changed: Arc::default(),
            contacts: Contacts::default(),
            placement: Placement::default(),
            neighbours: BTreeMap::new(),
            proposal: None,
            proposed: None,
            wishes: Wishes::default(),
            vigil: Vigil::new(),
            is_leader: false,
            chores: None,
            began: Instant::now(),
            stopping_since: None,
            redirecting_since: None,
        }
    }

    /// Runs until the cluster has one shard again.
    pub(super) async fn run(mut self) {
        let gateway = self.gateways.resp.clone();
        let _neighbours = AbortOnDropHandle::new(tokio::spawn(neighbours::run(gateway.clone())));
        let mut users = pin!(timeout(WAIT_MAX, self.gateways.load_users()).fuse());
        while let Some((ring, resharding)) = self.configuration() {
            self.step(&ring, resharding);
            loop {
                tokio::select! {
                    is_news = self.role.next_event() => if !is_news { continue },
                    () = self.stage_changed.notified() => {}
                    () = or_never(self.proposal.as_mut()) => self.proposal = None,
                    _ = &mut users => self.role.route(Route::Local(self.gateways.clone())),
                    order = gateway.reshardings.next() => self.take_order(order),
                    name = gateway.failover.ordered() => self.wishes.successor = Some(name),
                    Some((id, polled)) = self.contacts.next() => {
                        self.role.hear_of(polled.as_ref().ok().and_then(|report| report.claim.clone()));
                        if !self.contacts.hear(id, polled.ok(), self.role.origin.elapsed()) {
                            continue;
                        }
                    }
                }
                break;
            }
        }
        self.leave().await;
    }

    fn me(&self) -> Incarnation {
        self.role.instance.cluster.me
    }

    fn configuration(&mut self) -> Option<(Arc<RingConfig>, Resharding)> {
        let ring = self.role.read_ring().filter(|ring| ring.is_sharded())?;
        Some((ring.clone(), ring.resharding?))
    }

    fn step(&mut self, ring: &Arc<RingConfig>, resharding: Resharding) {
        self.start_chores();
        self.follow_configuration(ring, resharding);
        self.report();
        match self.is_leader {
            true => self.lead(ring, resharding),
            false => self.follow_leader(ring),
        }
        for (tenure, held) in &self.held {
            if self.placement.close.contains(&wire::tenure(*tenure)) {
                held.end(Ending::Close);
            } else if self.placement.release.contains(&wire::tenure(*tenure)) {
                held.end(Ending::Release);
            }
        }
        self.update_routes(ring);
        self.report();
        self.check_health();
        self.close_if_due();
    }

    /// A frontend that has just started takes the parameters of the first other one that it hears.
    fn start_chores(&mut self) {
        if self.chores.is_some() {
            return;
        }
        let offered =
            self.contacts.all.values().find_map(|contact| contact.report.as_ref()?.inheritance.as_ref());
        offered.inspect(|inheritance| self.gateways.inherit(inheritance));
        if self.role.inheritance.is_some() || offered.is_some() || self.began.elapsed() >= INHERITANCE_TIMEOUT
        {
            let coordinator = &self.gateways.resp.coordinator;
            let chores = join(reaper::run(coordinator.clone()), eviction::run(coordinator.clone()));
            self.chores = Some(AbortOnDropHandle::new(tokio::spawn(chores)));
        }
    }

    fn follow_configuration(&mut self, ring: &Arc<RingConfig>, resharding: Resharding) {
        let (me, gateway) = (self.me(), &self.gateways.resp);
        self.held.retain(|_, held| ring.holds(&held.shard));
        for shard in ring.shards.iter().filter(|shard| shard.active.incarnation == me) {
            let begin =
                || Held::begin(self.role, gateway, (ring, resharding), shard, self.stage_changed.clone());
            self.held.entry(shard.tenure()).or_insert_with(begin);
        }
        self.held.values().for_each(|held| held.cluster.set_shards_here(self.held.len()));
        // Another frontend's word is enough to stop leading.
        let is_leader = ring.shards[0].active.incarnation == me && self.role.is_named();
        if std::mem::replace(&mut self.is_leader, is_leader) && !is_leader {
            self.role.deposed_at = Some(self.role.origin.elapsed());
            (self.wishes, self.contacts, self.proposal) = Default::default();
        }
        self.role.membership.set_active(is_leader);
    }

    /// Polls these frontends, and decides which of them have failed.
    fn watch(&mut self, mut wanted: Vec<Active>, deposed_at: Option<Duration>, workers: Workers) {
        let (me, now) = (self.me(), self.role.origin.elapsed());
        wanted.retain(|active| active.incarnation != me);
        self.contacts.keep(&wanted, &self.role.shared, now, || Election::new(deposed_at, now));
        self.contacts.judge(workers, now);
    }

    fn follow_leader(&mut self, ring: &RingConfig) {
        let leader = &ring.shards[0].active;
        let (me, workers) = (self.me(), self.role.workers());
        let mut others = Vec::new();
        if self.contacts.all.get(&leader.incarnation).is_some_and(|contact| contact.failure.is_some()) {
            others.extend(self.placement.frontends.iter().filter_map(wire::active));
            others.retain(|other| ![me, leader.incarnation].contains(&other.incarnation));
        }
        self.watch(others.iter().chain([leader]).cloned().collect(), self.role.deposed_at, workers);
        let Some(contact) = self.contacts.all.get(&leader.incarnation) else { return };
        if let Some(placement) = contact.report.as_ref().and_then(|report| report.placement.as_ref()) {
            self.placement.clone_from(placement);
        }
        let Some((reason, since)) = contact.failure else { return self.proposal = None };
        let rank = |id| (ring.shards.iter().filter(|shard| shard.active.incarnation.0 == id).count(), id);
        let ahead = self.placement.frontends.iter().filter(|other| {
            is_ready(other)
                && other.incarnation != leader.incarnation.0
                && rank(other.incarnation) < rank(self.me().0)
        });
        let is_due =
            self.role.origin.elapsed() >= since + CLAIM_DELAY_MAX.min(CLAIM_STAGGER * ahead.count() as u32);
        // If none of the others answers either, the fault is probably here. As the leader it would take all their shards.
        let is_alone = !others.is_empty() && !self.contacts.has_company() && workers.hear_active;
        if is_due && !is_alone && !self.role.is_stopping && self.proposal.is_none() {
            self.proposal = Some(self.role.begin_claim(reason));
        }
    }

    /// Replaces the open proposal unless that is the same, which may take as long as the disks need. The ring
    /// shows the outcome.
    fn propose(&mut self, next: Option<RingConfig>) {
        if self.proposal.is_some() && self.proposed == next {
            return;
        }
        self.proposed.clone_from(&next);
        let register = self.role.membership.membership();
        self.proposal = next.map(|next| {
            tracing::info!(number = next.epoch.0, shards = next.shards.len(), "placing the shards");
            async move {
                if register.compare_and_swap(Epoch(next.epoch.0 - 1), next).await.is_err() {
                    sleep(PROPOSAL_PAUSE).await;
                }
            }
            .boxed()
        });
    }

    fn running(&self) -> impl Iterator<Item = &Held> {
        self.held.values().filter(|held| held.stage() < Stage::Released)
    }

    fn report(&mut self) {
        let tenures = self.held.iter().map(|(tenure, held)| {
            wire::tenure_report(*tenure, held.stage(), held.cluster.healing.own.lock().as_ref())
        });
        let linked = self.running().filter(|held| held.began.elapsed() > LINKING);
        self.role.shard_news = ShardNews {
            tenures: tenures.collect(),
            placement: self.is_leader.then(|| self.placement.clone()),
            has_workers: linked.map(|held| held.cluster.hears_majority()).max(),
        };
        self.role.inheritance = self.chores.as_ref().map(|_| Inheritance {
            parameters: changed_parameters(&self.gateways.resp).collect(),
            ..Inheritance::default()
        });
        self.role.publish();
    }

    fn check_health(&mut self) {
        let gateway = &self.gateways.resp;
        self.role.check_clusters(gateway, self.running().map(|held| &*held.cluster));
        self.vigil.keep(self.role, gateway, !self.neighbours.is_empty());
        let has_company = self.contacts.has_company();
        if has_company {
            self.role.isolation.meet_another();
        }
        let may_reach_workers =
            |held: &Held| held.began.elapsed() < LINKING || held.cluster.reaches_a_worker();
        let is_alone =
            !has_company && self.began.elapsed() >= LINKING && !self.running().any(may_reach_workers);
        self.role.note_isolation(is_alone);
    }

    /// A frontend that is told to stop closes once its shards have moved, or cannot.
    fn close_if_due(&mut self) {
        if !self.role.is_stopping || self.gateways.resp.is_draining() {
            return;
        }
        let is_late = self.stopping_since.get_or_insert_with(Instant::now).elapsed() >= WAIT_MAX;
        let has_successor =
            self.placement.frontends.iter().any(|other| is_ready(other) && other.incarnation != self.me().0);
        let have_moved = self.held.is_empty() && self.shards.map().is_served();
        let have_left = have_moved
            && (self.gateways.resp.clients.is_empty()
                || self.redirecting_since.get_or_insert_with(Instant::now).elapsed() >= REDIRECT_TIME);
        if is_late || !has_successor || have_left {
            self.role.close();
            self.gateways.close();
        }
    }

    /// Sends the clients on to the only shard.
    async fn leave(mut self) {
        let gateways = self.gateways.clone();
        self.held.clear();
        self.role.route(Route::Wait);
        self.role.shard_news = ShardNews::default();
        gateways.resp.failover.trust_until(None);
        self.shards.set(ShardMap::default());
        self.role.meanwhile(gateways.settle()).await;
        self.role.inheritance = Some(gateways.inheritance(self.role.resp_address()));
        self.role.shared.own.send_replace(Some(self.role.instance.gateways.clone()));
        gateways.leave();
    }
}

impl Drop for Sharded<'_> {
    fn drop(&mut self) {
        // The map and the coordinators of its shards hold each other.
        self.shards.set(ShardMap::default());
        let held = std::mem::take(&mut self.held).into_values();
        self.role.retired.spawn(join_all(held.map(|held| async move {
            held.cluster.finish_archive().await;
            drop(held);
        })));
    }
}
