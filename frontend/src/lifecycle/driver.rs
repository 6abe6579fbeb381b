//! The task that drives a frontend's life cycle. It gathers the ring configuration, the other frontends' reports and
//! the time, passes them to the pure decision logic, and carries out the resulting actions: it begins and ends
//! tenures, proposes configurations, and decides where clients are served.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, StreamExt};
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_common::{Database, Epoch, Incarnation};
use tercet_config::Config;
use tercet_hub::disks::DiskState;
use tercet_membership::MembershipHandle;
use tercet_membership::reconciler::{self, Action, Peer, Reconciler, Situation, period};
use tercet_monitoring::metrics;
use tercet_proto::frontends::{Claim, HandoverState, Placement, Release, Report, Settings};
use tercet_ring::RingConfig;
use tercet_ring::ring_config::Active;
use tercet_ring::shards::Tenure;
use tercet_ring::shards::plan::Stage;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::clients::{Clients, Facts, Way};
use super::contacts::{self, ANYBODY};
use super::election::{PeerStatus, SILENCE, Workers};
use super::gateways::Instance;
use super::health::{self, Health};
use super::peers::{Peers, Upstream, polls};
use super::reported_claims::ReportedClaims;
use super::retention::PeerRetention;
use super::tenure::TenureHandle;
use super::{REPORTS_MAX, RETRY, Route, Shared, TICK, draw_incarnation, mirrors, or_never, settings, wire};

/// How long after its last poll another frontend is forgotten.
const CALLER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a frontend of a sharded cluster waits for another one to offer its hand-over state. After that it
/// assumes that all have just started, and opens without it.
const HANDOVER_STATE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a new leader keeps trying to tell the previous one that it has been replaced.
const NOTIFY_TIMEOUT: Duration = Duration::from_mins(1);

/// The state of the life cycle's task: its knowledge of the ring, the workers and the other frontends, and the
/// tenures that this frontend holds.
pub(crate) struct Driver {
    pub(super) shared: Arc<Shared>,
    /// The settings for the next instance: those of the process, with the cluster's values for the ones that it leaves out.
    pub(super) config: Arc<Config>,
    /// Whether this process has compared its settings with the cluster's.
    pub(super) has_compared: bool,
    pub(super) membership: Arc<MembershipHandle>,
    prometheus: Option<PrometheusHandle>,
    pub(super) origin: Instant,
    pub(super) me: Incarnation,
    pub(super) is_stopping: bool,
    pub(super) ring: Option<Arc<RingConfig>>,
    /// The newest claim to leadership that the workers or another frontend have reported.
    pub(super) claim: Option<Claim>,
    pub(super) reported_claims: ReportedClaims,
    pub(super) peer_retention: PeerRetention,
    pub(super) workers: Workers,
    /// The boot generations of the workers, by which this frontend tells [strangers](super::strangers).
    pub(super) worker_boots: Vec<u64>,
    pub(super) peers: Peers,
    pub(super) upstream: Option<Upstream>,
    pub(super) reconciler: Reconciler,
    pub(super) clients: Clients,
    pub(super) health: Health,
    /// This frontend's values of the settings that frontends compare with each other. They are taken anew every
    /// second, since the password may change.
    pub(super) settings: Settings,
    pub(super) instance: Instance,
    /// The tenures that this frontend holds. All of them run under `instance`.
    pub(super) held: BTreeMap<Tenure, TenureHandle>,
    proposal: Option<(Box<RingConfig>, BoxFuture<'static, ()>)>,
    /// The placement of shards on frontends: this frontend's own while it leads, and otherwise the last one that any
    /// leader of several shards has reported.
    pub(super) placement: Placement,
    /// The last hand-over, and the name of the standby that was chosen for it.
    pub(super) release: Option<(Release, String)>,
    /// The state that the next instance inherits when it opens, from this frontend's previous instance or from
    /// another frontend.
    pub(super) handover_state: Option<HandoverState>,
    pub(super) setting_tried_at: Option<Instant>,
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<Shared>,
        membership: Arc<MembershipHandle>,
        prometheus: Option<PrometheusHandle>,
    ) -> Self {
        let me = draw_incarnation();
        let instance = Instance::new(false, me, &shared.config, &shared, &membership, prometheus.clone());
        let mut clients = Clients::default();
        if shared.config.has_one_database {
            // The only worker is in this process and starts at once, so the first commands can wait for it.
            clients.way = Way::Wait;
        } else {
            shared.route.send_replace(Route::Loading(instance.gateways.clone()));
        }
        metrics::FRONTEND_TAKEOVERS.counter(&[]).increment(0);
        Self {
            settings: settings::to_wire(&shared.config),
            config: shared.config.clone(),
            has_compared: false,
            shared,
            membership,
            prometheus,
            origin: Instant::now(),
            me,
            is_stopping: false,
            ring: None,
            claim: None,
            reported_claims: ReportedClaims::default(),
            peer_retention: PeerRetention::default(),
            workers: Workers::default(),
            worker_boots: Vec::new(),
            peers: Peers::default(),
            upstream: None,
            reconciler: Reconciler::default(),
            clients,
            health: Health::default(),
            instance,
            held: BTreeMap::new(),
            proposal: None,
            placement: Placement::default(),
            release: None,
            handover_state: None,
            setting_tried_at: None,
        }
    }

    /// Runs the life cycle until the future `listeners` has ended, which it does some time after `shutdown` is
    /// cancelled.
    pub(crate) async fn run(
        &mut self,
        mut calls: mpsc::Receiver<Report>,
        shutdown: CancellationToken,
        listeners: impl Future,
    ) {
        let (mut listeners, mut ring) = (pin!(listeners), self.membership.ring());
        let mut resumed = self.shared.pauses.subscribe();
        let mut tick = tercet_os::beat::interval(TICK);
        loop {
            let gateway = self.instance.gateways.resp.clone();
            tokio::select! {
                _ = &mut listeners => return,
                () = shutdown.cancelled(), if !self.is_stopping => self.is_stopping = true,
                _ = tick.tick() => self.tick(),
                Ok(()) = ring.changed() => {}
                Ok(()) = resumed.changed() => self.shared.wake_clients(),
                () = self.shared.changed.notified() => {}
                () = or_never(self.proposal.as_mut().map(|(_, decided)| decided)) => self.proposal = None,
                () = or_never(self.upstream.as_mut().map(Upstream::changed)) => {}
                order = gateway.failover.reshardings().next() => self.take_order(order),
                name = gateway.failover.ordered() => self.reconciler.order_successor(name),
                Some(report) = calls.recv() => if !self.hear_call(report) { continue },
                Some((id, polled)) = self.peers.polls.next() => if !self.hear_answer(id, polled.ok()) { continue },
            }
            self.ring = ring.borrow_and_update().clone();
            self.check_releases();
            self.step();
        }
    }

    /// Ends the tenures, and waits for their last operations.
    pub(crate) async fn stop(self) {
        if let Some(leader) =
            self.claim.as_ref().filter(|_| !self.is_named()).map(|claim| claim.address.clone())
        {
            // One last report, so that the leader does not count on this frontend.
            let _ = timeout(TICK, polls(self.shared.clone(), leader).next()).await;
        }
        let Self { shared, held, instance, .. } = self;
        join_all(held.values().map(|held| held.cluster.finish_archive())).await;
        drop(held);
        instance.retire(shared.clone()).await;
        shared.ending.close();
        shared.ending.wait().await;
    }

    pub(super) fn is_named(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| claim.incarnation == self.me.0)
    }

    pub(super) fn leader(&self) -> Option<Active> {
        self.claim.as_ref().map(|claim| Active {
            incarnation: Incarnation(claim.incarnation),
            address: claim.address.clone(),
        })
    }

    pub(super) fn is_sharded(&self) -> bool {
        self.instance.shards().is_some()
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &TenureHandle> {
        self.held.values().filter(|held| held.stage() != Stage::Released)
    }

    fn tick(&mut self) {
        let gateway = &self.instance.gateways.resp;
        // Only a tenure can tell when the disks have room again.
        if self.held.is_empty() {
            gateway.hub().set_disks(DiskState::default());
        }
        self.held.values_mut().for_each(|held| held.check(gateway, self.workers));
        gateway.admission.report_backlogs(self.running().flat_map(|held| held.cluster.backlogs()));
        if self.running().any(|held| held.cluster.take_epoch_refusal()) {
            self.membership.membership().reread();
        }
        self.check_disks();
        self.upstream.iter().filter_map(Upstream::uplink).for_each(|uplink| uplink.pulse());
        self.shared.commands.pulse();
    }

    /// Tells the gateways whether the workers' disks are stalled. While the active frontend changes, only the workers'
    /// heartbeats can tell.
    fn check_disks(&self) {
        let gateway = &self.instance.gateways.resp;
        let is_stalled = |silence| self.held.values().any(|held| held.cluster.are_disks_stalled(silence));
        let is_changing =
            self.clients.way == Way::Wait || self.instance.shards().is_some_and(|it| !it.map().is_served());
        gateway.stall().set(
            gateway.stall().silence_min().is_some_and(is_stalled) || is_changing && self.workers.are_slow,
        );
        if gateway.stall().is_on() {
            gateway.clients.wake_all();
        }
    }

    /// Records the report of a frontend that polls this one. Returns whether the report is new, so that the driver
    /// has to act.
    fn hear_call(&mut self, mut report: Report) -> bool {
        if self.is_stranger(&report) || self.is_refuted(&report) {
            return false;
        }
        self.hear_claim(&report);
        let mut is_news = false;
        // A frontend that does not know this cluster's identity could not take it over, and has no say in its
        // settings.
        if !self.is_of_cluster(&report) {
            (report.has_workers, report.keeping, report.settings) = (false, None, None);
        }
        // If this frontend does not hear its workers either, the broken network is its own.
        if health::is_cut_off(&report) && self.running().any(|held| held.cluster.hears_majority()) {
            report.has_workers = false;
        }
        if let Some((release, _)) = self.release.as_mut().filter(|(_, name)| *name == report.name) {
            // A standby may have been chosen under its previous incarnation.
            release.successor = if report.is_stopping { ANYBODY } else { report.incarnation };
        }
        let callers = &self.peers.callers;
        if self.is_named()
            && report.incarnation != self.me.0
            && (callers.len() < REPORTS_MAX || callers.contains_key(&report.name))
        {
            is_news |= callers.get(&report.name).is_none_or(|(_, last)| last.version != report.version);
            self.peers.callers.insert(report.name.clone(), (self.origin.elapsed(), report));
        }
        is_news
    }

    /// Records the outcome of polling the frontend `id`: its report, or `None` after a failure. Returns whether the
    /// outcome is new, so that the driver has to act.
    fn hear_answer(&mut self, id: Incarnation, polled: Option<Report>) -> bool {
        // A stranger counts as silent. So a copy's frontend claims the copy, whose workers hear no active one.
        if polled.as_ref().is_some_and(|report| self.is_stranger(report)) {
            return false;
        }
        let status = contacts::status_of(id, polled.as_ref(), self.me);
        if let Some(report) = polled.as_ref().filter(|_| status != PeerStatus::Replaced) {
            let is_upstream = self.upstream.as_ref().is_some_and(|it| it.tenure.0.incarnation == id);
            if is_upstream {
                let checked = self.check_terms(report);
                match (&mut self.upstream, checked) {
                    (Some(upstream), Ok(())) => upstream.hear(report, &self.shared.config),
                    (Some(upstream), Err(reason)) => upstream.withhold(reason),
                    (None, _) => {}
                }
            }
            let is_leader = self.claim.as_ref().is_some_and(|claim| claim.incarnation == id.0);
            if report.handover_state.is_some() && (is_leader || self.handover_state.is_none()) {
                self.handover_state.clone_from(&report.handover_state);
            }
        }
        polled.iter().for_each(|report| self.hear_claim(report));
        self.peers.contacts.hear(id, status, polled, self.origin.elapsed())
    }

    /// Adopts a claim to leadership if it is newer than the known one. If this frontend has become the leader, it
    /// tells the previous one.
    pub(super) fn learn(&mut self, claim: Option<Claim>) {
        let Some(claim) =
            claim.filter(|claim| self.claim.as_ref().is_none_or(|known| known.epoch < claim.epoch))
        else {
            return;
        };
        let incarnation = claim.incarnation;
        let Some(previous) = self.claim.replace(claim).filter(|known| known.incarnation != incarnation)
        else {
            return;
        };
        self.clients.wait_longer();
        if previous.incarnation == self.me.0 {
            tracing::info!("another frontend has taken over");
            self.peers = Peers { deposed_at: Some(self.origin.elapsed()), ..Peers::default() };
        } else if self.is_named() && !self.workers.know_only_us {
            self.peers.deposed_at = None;
            // A frontend that has lost the workers can learn of its successor in no other way.
            let told =
                polls(self.shared.clone(), previous.address).any(|polled| std::future::ready(polled.is_ok()));
            tokio::spawn(
                self.shared.closing.clone().run_until_cancelled_owned(timeout(NOTIFY_TIMEOUT, told)),
            );
        }
    }

    fn step(&mut self) {
        let now = self.origin.elapsed();
        self.follow_fitness();
        self.held.values_mut().for_each(TenureHandle::refresh);
        self.workers = self.survey_workers();
        self.worker_boots = self.survey_boots();
        if let Some(ring) = self.ring.clone() {
            self.learn_leader(&ring, now);
            // Only the leader moves shards, so it need not fear taking turns with another frontend.
            let hear_active = self.workers.hear_active && !self.is_named();
            self.peers.contacts.judge(Workers { hear_active, ..self.workers }, now);
            while self.reconcile(&ring, now) {}
            self.place(&ring);
            self.reconcile_retention(now);
        }
        self.serve_clients(now);
        self.examine(now);
        self.publish();
        self.follow_setting();
    }

    fn situation<'a>(&self, ring: &'a RingConfig, now: Duration) -> Situation<'a> {
        let decode = |report: &Report| wire::decode(report, ring.epoch);
        let active = |report: &Report| Active {
            incarnation: Incarnation(report.incarnation),
            address: report.address.clone(),
        };
        let contacts = self.peers.contacts.all.values().map(|contact| Peer {
            active: contact.active.clone(),
            report: contact.report.as_ref().map(decode),
            failure: contact.failure,
            is_trusted: now >= contact.trusted_from,
        });
        let callers = self.peers.unwatched().map(|report| Peer {
            active: active(report),
            report: Some(decode(report)),
            failure: None,
            is_trusted: !ring.is_sharded(),
        });
        let held = self.held.values().map(|held| reconciler::OwnTenure {
            shard: held.shard.clone(),
            is_stuck: held.watchdog.is_stuck(),
            database: held.coordinator.numbering().stored(Database::ZERO),
        });
        let own = self.report();
        Situation {
            now,
            ring,
            leader: self.leader(),
            me: active(&own),
            own: decode(&own),
            held: held.collect(),
            peers: contacts.chain(callers).collect(),
            listed: self.successors().filter_map(wire::active).collect(),
            workers_hear_leader: self.workers.hear_active,
            setting: self.shared.config.shards,
        }
    }

    /// The other frontends that are ready.
    fn successors(&self) -> impl Iterator<Item = &Report> {
        self.others().filter(|other| wire::is_ready(other))
    }

    /// Asks the reconciler for its next actions, and carries them out. Returns whether they have changed the
    /// situation, so that another round is due.
    fn reconcile(&mut self, ring: &Arc<RingConfig>, now: Duration) -> bool {
        if self.held.is_empty() && ring.is_sharded() != self.is_sharded() {
            self.replace_instance();
        }
        let actions = self.reconciler.next(&self.situation(ring, now));
        let (goes_on, mut open) = (actions.iter().any(Action::changes_situation), self.proposal.take());
        for action in actions {
            match action {
                Action::Begin(shard) => {
                    let held = TenureHandle::begin(
                        shard,
                        ring.clone(),
                        &self.instance,
                        self.membership.clone(),
                        self.shared.clone(),
                    );
                    self.held.insert(held.shard.tenure(), held);
                }
                Action::End(tenure, ending) => {
                    _ = self.held.get(&tenure).map(|held| held.ending.send_replace(Some(ending)))
                }
                Action::Drop(tenure) => drop(self.held.remove(&tenure)),
                Action::Renew { successor } => self.renew(successor),
                Action::Watch(named) => {
                    // A frontend gets one of several shards only once the leader can reach it.
                    let callers = self.peers.callers.values().filter(|_| ring.is_sharded());
                    // A frontend knows its own address best, so the callers come first.
                    let wanted =
                        Vec::from_iter(callers.filter_map(|(_, report)| wire::active(report)).chain(named));
                    self.peers.watch(&wanted, &self.shared, now);
                }
                // An open proposal may take as long as the disks need.
                Action::Propose(next, reason) => {
                    self.proposal = open
                        .take_if(|(open, _)| *open == next)
                        .or_else(|| Some((next.clone(), self.propose(*next, reason))))
                }
                Action::Reread => _ = self.membership.membership().reread(),
                Action::GiveUp => tracing::warn!(
                    "the number of shards stays as it is, because not all logs were closed in time"
                ),
            }
        }
        goes_on
    }

    /// Returns a future that proposes `next` as the ring configuration, and pauses after a failure. The caller
    /// learns the outcome from the ring.
    fn propose(&self, next: RingConfig, reason: &'static str) -> BoxFuture<'static, ()> {
        if let Err(error) = Active::new(self.me, self.address()) {
            tracing::error!(%error, "the setting `advertise` cannot be used");
            return std::future::pending().boxed();
        }
        tracing::info!(reason, number = next.epoch.0, shards = next.shards.len(), "placing the shards");
        let register = self.membership.membership();
        Box::pin(async move {
            if register.compare_and_swap(Epoch(next.epoch.0 - 1), next).await.is_err() {
                sleep(RETRY).await;
            }
        })
    }

    pub(super) fn renew(&mut self, successor: Option<Incarnation>) {
        let old = std::mem::replace(&mut self.me, draw_incarnation());
        self.release = successor.map(|successor| {
            let own = self.report();
            let chosen = self.peers.alive().find(|other| other.incarnation == successor.0).unwrap_or(&own);
            tracing::info!(successor = chosen.name, "handing over");
            (Release { incarnation: old.0, successor: chosen.incarnation }, chosen.name.clone())
        });
        self.peers.callers.clear();
        self.placement = Placement::default();
        self.replace_instance();
    }

    /// Replaces the present gateways, which must have no tenure, with fresh ones, and sends their clients on.
    fn replace_instance(&mut self) {
        assert!(self.held.is_empty());
        if self.instance.is_open {
            let listeners = self.instance.gateways.listeners() as u64;
            self.handover_state =
                Some(HandoverState { listeners, ..self.instance.handover_state(self.resp_address()) });
        }
        let resharded = self.ring.as_ref().filter(|ring| ring.resharding.is_some());
        // This incarnation may have had the only shard before the split.
        let writer = resharded.map_or(self.me, |_| draw_incarnation());
        let fresh = Instance::new(
            resharded.is_some_and(|ring| ring.is_sharded()),
            writer,
            &self.config,
            &self.shared,
            &self.membership,
            self.prometheus.clone(),
        );
        let old = std::mem::replace(&mut self.instance, fresh);
        self.clients.way = Way::Wait;
        self.shared.route.send_replace(Route::Wait);
        old.gateways.leave();
        self.shared.ending.spawn(old.retire(self.shared.clone()).boxed());
    }

    fn serve_clients(&mut self, now: Duration) {
        let relayed = self
            .leader()
            .zip(self.ring.as_deref().map(period))
            .filter(|_| !self.is_named() && !self.is_sharded());
        if self.upstream.as_ref().map(|upstream| &upstream.tenure) != relayed.as_ref() {
            self.upstream = relayed.map(Upstream::new);
        }
        let uplink = self.upstream.as_ref().and_then(Upstream::uplink).cloned();
        if uplink.is_some() && self.clients.way == Way::Loading {
            self.replace_instance();
        }
        self.instance.mirroring = self.upstream.as_ref().filter(|_| uplink.is_some()).and_then(|upstream| {
            let running = self.instance.mirroring.take();
            running.or_else(|| {
                mirrors::follow(&upstream.tenure.0, self.instance.gateways.resp.clone(), &self.shared)
            })
        });
        let map = || self.instance.shards().map(|shards| Arc::as_ptr(&shards.map()));
        let old_map = self.instance.shards().map(|shards| shards.map());
        self.ring.iter().for_each(|ring| self.update_map(ring));
        if map() != old_map.as_ref().map(Arc::as_ptr) {
            self.shared.pauses.count_failover();
        }
        let facts = self.facts(uplink.is_some());
        let can_inherit =
            self.handover_state.is_some() || self.instance.began.elapsed() >= HANDOVER_STATE_TIMEOUT;
        if !self.instance.is_open && facts.is_open && (can_inherit || !facts.is_sharded) {
            self.instance.open(self.handover_state.take(), self.resp_address());
        }
        let (verdict, gateways) = (self.clients.next(facts, now), self.instance.gateways.clone());
        // On one database, a successor is in touch with neither this frontend nor its worker.
        let is_shared = facts.is_sharded
            || self.config.has_one_database
            || self.clients.knows_another
            || self.workers.know_another;
        gateways.resp.freshness().set_shared(is_shared);
        if verdict.is_catching_up {
            self.membership.membership().reread();
        } else {
            self.peers.callers.retain(|_, (heard_at, _)| now < *heard_at + CALLER_TIMEOUT);
            gateways
                .resp
                .failover
                .trust_until(self.clients.knows_another.then(|| self.origin + now + SILENCE));
        }
        self.route(match verdict.way {
            Way::Local => Route::Local(gateways.clone()),
            Way::Loading => Route::Loading(gateways.clone()),
            Way::Relay | Way::Wait => uplink.map_or(Route::Wait, Route::Relay),
        });
        if self.shared.is_cut_off.send_if_modified(|was| std::mem::replace(was, verdict.is_cut_off) != *was) {
            match verdict.is_cut_off {
                true => tracing::warn!("this frontend is cut off, and sends its clients away"),
                false => tracing::info!("this frontend takes clients again"),
            }
        }
        if verdict.closes {
            self.shared.closing.cancel();
            gateways.close();
        }
    }

    fn facts(&self, has_uplink: bool) -> Facts {
        let (gateway, is_sharded) = (&self.instance.gateways.resp, self.is_sharded());
        let only = self.held.get(&Tenure::ONLY).map(TenureHandle::stage);
        let leader = self.leader().and_then(|leader| self.peers.contacts.all.get(&leader.incarnation));
        let follows = !is_sharded && leader.is_some_and(|leader| leader.failure.is_none());
        Facts {
            is_sharded,
            is_leader: self.is_named(),
            is_open: only == Some(Stage::Serving) || is_sharded && gateway.users.is_loaded(),
            has_uplink,
            is_held_up: only > Some(Stage::Serving) || self.workers.are_slow && !self.is_stopping,
            has_company: self.peers.contacts.has_company() || self.peers.unwatched().next().is_some(),
            reaches_workers: self.running().any(|held| held.is_linking() || held.cluster.reaches_a_quorum()),
            is_stopping: self.is_stopping,
            has_successor: !self.shared.closing.is_cancelled()
                && (follows || self.successors().next().is_some()),
            has_handed_over: self.held.is_empty()
                && self.instance.shards().is_none_or(|shards| shards.map().is_served()),
            has_clients: !gateway.clients.is_empty(),
        }
    }

    /// Publishes where clients are served, unless that is unchanged. It is enough to compare the kinds of local
    /// routes, because the route changes to [`Route::Wait`] with every new instance.
    fn route(&self, route: Route) {
        match (&*self.shared.route.borrow(), &route) {
            (Route::Relay(old), Route::Relay(new)) if Arc::ptr_eq(old, new) => return,
            (_, Route::Relay(_)) => tracing::info!("this frontend is a standby"),
            (old, new) if std::mem::discriminant(old) == std::mem::discriminant(new) => return,
            (_, Route::Loading(_)) if !self.is_stopping => {
                tracing::warn!("no active frontend can be reached")
            }
            (_, Route::Local(_)) if !self.is_sharded() => {
                metrics::FRONTEND_TAKEOVERS.counter(&[]).increment(1);
                tracing::info!(incarnation = format!("{:016x}", self.me.0), "this frontend is active");
            }
            _ => {}
        }
        self.shared.pauses.count_failover();
        self.shared.route.send_replace(route);
    }
}
