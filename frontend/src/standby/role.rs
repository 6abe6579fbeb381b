//! The life of a frontend process: stand by, claim, recover, serve, leave, and stand by again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_common::ring_config::Active;
use tercet_common::{RingConfig, metrics};
use tercet_proto::frontends::{Claim, Inheritance, Phase, Release, Report};
use tokio::sync::{mpsc, watch};
use tokio::time::{Interval, MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::election::{Election, PeerStatus, Workers};
use super::instance::Instance;
use super::isolation::Isolation;
use super::reports::{is_ready, status_of};
use super::sharded::{ShardNews, Sharded};
use super::vigil::Vigil;
use super::watcher::{self, ANYBODY, Watcher, or_never};
use super::{REPORTS_MAX, Route, Shared};
use crate::coordinator::cluster::Cluster;
use crate::membership::beat::Report as Beat;
use crate::membership::{Health, MembershipHandle, Standing};
use crate::session::command::server::announce_switch;
use crate::session::gateway::Gateway;
use crate::session::resharding::Order;

const TICK: Duration = Duration::from_millis(100);
/// How long commands wait for the next active frontend before they get errors.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(5);
/// While most workers have been at one commit for this long, [`WAIT_MAX`] does not run: no frontend can
/// claim or recover until their disks go on.
const SLOW_COMMIT: Duration = Duration::from_millis(500);
/// A standby that has not polled for this long is forgotten.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long commands wait for the subscribers of the previous frontend.
const LISTENERS_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the previous frontend is sent the news that it has been replaced.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Role {
    pub(super) shared: Arc<Shared>,
    pub(super) membership: Arc<MembershipHandle>,
    pub(super) prometheus: Option<PrometheusHandle>,
    shutdown: CancellationToken,
    pub(super) is_stopping: bool,
    pub(super) origin: Instant,
    tick: Interval,
    pub(super) ring: watch::Receiver<Option<Arc<RingConfig>>>,
    reports: mpsc::Receiver<Report>,
    pub(super) instance: Instance,
    /// Earlier instances that are still stopping.
    pub(super) retired: TaskTracker,
    phase: Phase,
    /// The newest claim that the workers or another frontend have told of, and the one before it.
    claim: Option<Claim>,
    previous: Option<Claim>,
    /// The last hand-over, and the name of the standby that was chosen for it.
    pub(super) release: Option<(Release, String)>,
    pub(super) inheritance: Option<Inheritance>,
    /// When it last lost the cluster without handing it over.
    pub(super) deposed_at: Option<Duration>,
    /// Since when the route has been [`Route::Wait`].
    waiting_since: Option<Instant>,
    /// The last report of each standby, by name.
    pub(super) standbys: BTreeMap<String, (Instant, Report)>,
    pub(super) isolation: Isolation,
    pub(super) shard_news: ShardNews,
    pub(super) setting_tried_at: Option<Instant>,
}

/// Why the only active frontend leaves service of its own accord.
enum Exit {
    HandOver(Box<Report>),
    Split(usize),
}

impl Role {
    pub(crate) fn new(
        shared: Arc<Shared>,
        reports: mpsc::Receiver<Report>,
        membership: Arc<MembershipHandle>,
        prometheus: Option<PrometheusHandle>,
        shutdown: CancellationToken,
    ) -> Self {
        let instance = Instance::new(&shared.config, &membership, prometheus.clone());
        shared.own.send_replace(Some(instance.gateways.clone()));
        shared.route.send_replace(Route::Loading(instance.gateways.clone()));
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            ring: membership.ring(),
            shared,
            membership,
            prometheus,
            shutdown,
            is_stopping: false,
            origin: Instant::now(),
            tick,
            reports,
            instance,
            retired: TaskTracker::new(),
            phase: Phase::Standby,
            claim: None,
            previous: None,
            release: None,
            inheritance: None,
            deposed_at: None,
            waiting_since: None,
            standbys: BTreeMap::new(),
            isolation: Isolation::default(),
            shard_news: ShardNews::default(),
            setting_tried_at: None,
        }
    }

    /// Runs until `listeners` has ended, which it does some time after the shutdown signal.
    pub(crate) async fn run(mut self, listeners: impl Future) {
        let alternate = async {
            loop {
                self.enter(Phase::Standby);
                let ring = self.stand_by().await;
                if ring.is_sharded() {
                    Box::pin(Sharded::new(&mut self).run()).await;
                    continue;
                }
                if self.lead(ring).await.is_none() {
                    tracing::warn!("another frontend has taken over");
                    self.deposed_at = Some(self.origin.elapsed());
                    self.route(Route::Wait);
                    self.renew();
                }
            }
        };
        tokio::select! {
            _ = Box::pin(alternate) => {}
            _ = listeners => {}
        }
        if let Some(active) = self.claim.as_ref().filter(|_| !self.is_named()) {
            // One last report, so that the active frontend does not count on this one.
            let _ = timeout(TICK, watcher::polls(self.shared.clone(), active.address.clone()).next()).await;
        }
        self.instance.cluster.finish_archive().await;
        self.retired.spawn(self.instance.stop());
        self.retired.close();
        self.retired.wait().await;
    }

    /// Relays to one active frontend after another, until a configuration names this one or has several shards.
    async fn stand_by(&mut self) -> Arc<RingConfig> {
        loop {
            let ring = self.read_ring();
            match (self.claim.clone(), ring) {
                (_, Some(ring)) if ring.is_sharded() => return ring,
                (Some(active), _) if !self.is_named() => self.follow(active).await,
                (Some(_), Some(ring)) if ring.is_active(self.instance.cluster.me) => return ring,
                (None, Some(_)) if !self.is_stopping => {
                    let mut claiming = self.begin_claim("no frontend is active");
                    while self.claim.is_none() {
                        tokio::select! {
                            _ = self.next_event() => {}
                            () = &mut claiming => break,
                        }
                    }
                }
                _ => _ = self.next_event().await,
            }
        }
    }

    /// Watches one active incarnation until it has been replaced, by this frontend or another.
    async fn follow(&mut self, active: Claim) {
        let mut election = Election::new(self.deposed_at, self.origin.elapsed());
        let mut watcher = Watcher::new(self.shared.clone(), active.clone());
        let mut claiming = None;
        while self.claim.as_ref().is_some_and(|claim| claim.incarnation == active.incarnation) {
            self.relay_over(&watcher, &active);
            match election.look(self.workers(), self.origin.elapsed()) {
                Some(_) if self.is_stopping => self.close(),
                Some(reason) => _ = claiming.get_or_insert_with(|| self.begin_claim(reason)),
                None => claiming = None,
            }
            tokio::select! {
                _ = self.next_event() => {}
                () = or_never(claiming.as_mut()) => claiming = None,
                polled = watcher.next() => if let Some((peer_status, report)) = polled {
                    election.hear(peer_status, self.origin.elapsed());
                    let Report { claim, inheritance, .. } = report.unwrap_or_default();
                    self.hear_of(claim);
                    if peer_status != PeerStatus::Replaced && inheritance.is_some() {
                        self.inheritance = inheritance;
                    }
                }
            }
            if self.read_ring().is_some_and(|ring| ring.is_sharded()) {
                break;
            }
        }
        if matches!(*self.shared.route.borrow(), Route::Relay(_)) {
            self.route(Route::Wait);
        }
    }

    fn relay_over(&mut self, watcher: &Watcher, active: &Claim) {
        let route = self.shared.route.borrow().clone();
        match (route, watcher.uplink()) {
            (Route::Relay(old), Some(uplink)) if Arc::ptr_eq(&old, uplink) => {}
            (route, Some(uplink)) => {
                tracing::info!(active = active.address, "this frontend is a standby");
                self.isolation.meet_another();
                self.route(Route::Relay(uplink.clone()));
                if let Route::Loading(_) = route {
                    self.renew();
                }
            }
            (Route::Relay(_), None) => self.route(Route::Wait),
            (_, None) => {}
        }
    }

    /// Proposes a configuration that names this frontend. The ring shows the outcome.
    pub(super) fn begin_claim(&self, reason: &'static str) -> BoxFuture<'static, ()> {
        let (register, ring) = (self.membership.membership(), self.ring.borrow().clone());
        let ring = ring.filter(|ring| self.claim.as_ref().is_none_or(|claim| claim.epoch <= ring.epoch.0));
        let me = Active::new(self.instance.cluster.me, self.address());
        async move {
            match (ring, me) {
                (Some(ring), Ok(me)) => {
                    tracing::info!(reason, "claiming the cluster");
                    if register.compare_and_swap(ring.epoch, ring.claimed_by(me)).await.is_ok() {
                        return;
                    }
                }
                (_, Err(error)) => tracing::error!(%error, "the setting `advertise` cannot be used"),
                (None, _) => register.reread(),
            }
            tokio::time::sleep(TICK).await;
        }
        .boxed()
    }

    /// Is the active frontend until it has handed over and is renewed. `None` if it was deposed instead.
    async fn lead(&mut self, ring: Arc<RingConfig>) -> Option<()> {
        self.enter(Phase::Recovering);
        self.notify_previous();
        self.while_named(self.instance.activate(ring, self.membership.clone())).await?;
        self.open();
        let exit = self.serve().await?;
        let gateways = self.instance.gateways.clone();
        gateways.resp.failover.trust_until(None);
        self.route(Route::Wait);
        self.enter(Phase::Leaving);
        self.while_named(gateways.settle()).await?;
        let listeners = gateways.listeners() as u64;
        self.inheritance = Some(Inheritance { listeners, ..self.instance.inheritance(self.resp_address()) });
        let me = self.instance.cluster.me;
        match exit {
            Exit::HandOver(successor) => {
                tracing::info!(successor = successor.name, "handing over");
                self.release =
                    Some((Release { incarnation: me.0, successor: successor.incarnation }, successor.name));
                self.route(Route::Wait);
                self.renew();
            }
            Exit::Split(count) => self.split(count).await?,
        }
        Some(())
    }

    /// A frontend that has lost the workers can learn of its successor in no other way.
    fn notify_previous(&self) {
        let Some(previous) = self.previous.as_ref().filter(|_| !self.workers().know_only_us) else { return };
        let polls = watcher::polls(self.shared.clone(), previous.address.clone());
        let told = timeout(NOTIFY_TIMEOUT, polls.any(|polled| std::future::ready(polled.is_ok())));
        tokio::spawn(self.shared.closing.clone().run_until_cancelled_owned(told));
    }

    /// Lets the clients in.
    fn open(&mut self) {
        let gateways = self.instance.gateways.clone();
        if let Some(inheritance) = self.inheritance.take() {
            self.instance.inherit(&inheritance);
            let (gateway, address) = (gateways.resp.clone(), self.resp_address());
            tokio::spawn(async move {
                tokio::time::sleep(LISTENERS_TIMEOUT).await;
                gateway.failover.await_listeners(0);
                announce_switch(&gateway, &inheritance.resp_address, &address);
            });
        }
        self.instance.start_chores();
        self.list_frontends();
        self.route(Route::Local(gateways));
        self.enter(Phase::Active);
        metrics::FRONTEND_TAKEOVERS.counter(&[]).increment(1);
        let incarnation = format!("{:016x}", self.instance.cluster.me.0);
        tracing::info!(incarnation, "this frontend is active");
    }

    /// Serves until there is a standby to hand over to, or an order for shards. `None` if it was deposed.
    async fn serve(&mut self) -> Option<Exit> {
        let gateway = self.instance.gateways.resp.clone();
        let mut vigil = Vigil::new();
        let mut ordered = None;
        while self.is_named() {
            if vigil.keep(self, &gateway, !self.standbys.is_empty()) {
                self.list_frontends();
            }
            self.follow_setting(&gateway);
            let must_leave = self.is_stopping && !self.shared.closing.is_cancelled();
            let mut ready =
                self.standbys.values().map(|(_, standby)| standby).filter(|standby| is_ready(standby));
            match ready.find(|standby| must_leave || ordered.as_ref() == Some(&standby.name)) {
                Some(successor) => return Some(Exit::HandOver(Box::new(successor.clone()))),
                None if must_leave => self.close(),
                None => {}
            }
            ordered = tokio::select! {
                _ = self.next_event() => None,
                name = gateway.failover.ordered() => Some(name),
                Order { count, taken } = gateway.reshardings.next() => {
                    let checked = if count > 1 { self.check_releases() } else { Ok(()) };
                    if taken.send(checked.clone()).is_ok() && checked.is_ok() && count > 1 {
                        return Some(Exit::Split(count));
                    }
                    None
                }
            };
        }
        None
    }

    pub(super) fn forget_silent_standbys(&mut self) {
        self.standbys.retain(|_, (heard_at, _)| heard_at.elapsed() < STANDBY_TIMEOUT);
    }

    fn list_frontends(&mut self) {
        self.forget_silent_standbys();
        let mut frontends = vec![status_of(&self.shared.report.borrow(), true)];
        frontends.extend(self.standbys.values().map(|(_, standby)| status_of(standby, false)));
        let ready = frontends[1..].iter().filter(|standby| standby.ready).count();
        metrics::STANDBYS.gauge(&[]).set(ready as f64);
        self.instance.gateways.resp.failover.set_frontends(frontends);
    }

    /// Waits for `work`. `None` if this frontend is deposed first.
    pub(super) async fn while_named<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        while self.is_named() {
            tokio::select! {
                _ = self.next_event() => {}
                output = &mut work => return Some(output),
            }
        }
        None
    }

    /// Waits for `work`, whatever happens.
    pub(super) async fn meanwhile<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                _ = self.next_event() => {}
                output = &mut work => return output,
            }
        }
    }

    /// Does what is due in every phase, and waits for an event. Returns `false` if that was a poll of a known
    /// frontend. Cancel-safe.
    pub(super) async fn next_event(&mut self) -> bool {
        if matches!(self.phase, Phase::Standby | Phase::Recovering) {
            if self.waiting_since.is_some() && !self.is_stopping && self.workers().are_slow {
                self.waiting_since = Some(Instant::now());
            }
            if self.waiting_since.is_some_and(|since| since.elapsed() >= WAIT_MAX) {
                tracing::warn!("no active frontend can be reached");
                self.route(Route::Loading(self.instance.gateways.clone()));
            }
            if self.is_stopping && self.waiting_since.is_none() {
                self.close();
            }
        }
        tokio::select! {
            _ = self.tick.tick() => {
                if self.phase != Phase::Sharded {
                    self.check_clusters(&self.instance.gateways.resp, [&*self.instance.cluster].into_iter());
                    self.check_isolation();
                }
                self.shared.commands.pulse();
                self.publish();
            }
            Ok(()) = self.ring.changed() => drop(self.read_ring()),
            Some(report) = self.reports.recv() => return self.hear(report),
            () = self.shutdown.cancelled(), if !self.is_stopping => {
                self.is_stopping = true;
                self.publish();
            }
        }
        true
    }

    /// Does not return while a core is stuck.
    pub(super) fn check_clusters<'a>(&self, gateway: &Gateway, clusters: impl Iterator<Item = &'a Cluster>) {
        let mut debt = 0.0;
        for cluster in clusters {
            cluster.check_cores();
            debt = cluster.checkpoint_debt().max(debt);
            if cluster.take_epoch_refusal() {
                self.membership.membership().reread();
            }
        }
        gateway.admission.set_debt(debt);
    }

    fn check_isolation(&mut self) {
        let is_alone = match *self.shared.route.borrow() {
            Route::Local(_) => self.standbys.is_empty() && !self.instance.cluster.reaches_a_worker(),
            Route::Loading(_) => !self.is_named(),
            Route::Relay(_) | Route::Wait => false,
        };
        self.note_isolation(is_alone);
    }

    pub(super) fn note_isolation(&mut self, is_alone: bool) {
        let is_cut_off = self.isolation.is_cut_off(is_alone, self.origin.elapsed());
        if is_cut_off != *self.shared.is_cut_off.borrow() {
            self.shared.is_cut_off.send_replace(is_cut_off);
            match is_cut_off {
                true => tracing::warn!("this frontend is cut off, and sends its clients away"),
                false => tracing::info!("this frontend takes clients again"),
            }
        }
    }

    /// Returns whether a frontend has appeared.
    fn hear(&mut self, report: Report) -> bool {
        self.hear_of(report.claim.clone());
        if let Some((release, name)) = &mut self.release
            && *name == report.name
            && self.phase == Phase::Standby
        {
            // A standby that has only just begun to relay was chosen under its previous incarnation.
            release.successor = if report.is_stopping { ANYBODY } else { report.incarnation };
            self.publish();
        }
        let has_capacity = self.standbys.len() < REPORTS_MAX || self.standbys.contains_key(&report.name);
        if self.is_named() && report.incarnation != self.instance.cluster.me.0 && has_capacity {
            self.isolation.meet_another();
            return self.standbys.insert(report.name.clone(), (Instant::now(), report)).is_none();
        }
        false
    }

    /// Another frontend's word is enough to leave service and to relay, but not to begin serving.
    pub(super) fn hear_of(&mut self, claim: Option<Claim>) {
        if claim.is_some_and(|claim| self.learn(claim)) {
            self.membership.membership().reread();
        }
    }

    pub(super) fn read_ring(&mut self) -> Option<Arc<RingConfig>> {
        let ring = self.ring.borrow_and_update().clone()?;
        if let Some(Active { incarnation, address }) = ring.leader().cloned() {
            self.learn(Claim { epoch: ring.epoch.0, incarnation: incarnation.0, address });
        }
        Some(ring)
    }

    /// Returns whether the claim is news.
    fn learn(&mut self, claim: Claim) -> bool {
        if self.claim.as_ref().is_some_and(|known| known.epoch >= claim.epoch) {
            return false;
        }
        let incarnation = claim.incarnation;
        if let Some(previous) = self.claim.replace(claim).filter(|known| known.incarnation != incarnation) {
            self.previous = Some(previous);
            // There is a successor, and it gets its own time to recover.
            self.waiting_since = self.waiting_since.map(|_| Instant::now());
        }
        self.publish();
        true
    }

    pub(super) fn is_named(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| claim.incarnation == self.instance.cluster.me.0)
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        let is_active = !matches!(phase, Phase::Standby | Phase::Sharded);
        self.membership.set_active(is_active);
        metrics::FRONTEND_ACTIVE.gauge(&[]).set(f64::from(is_active));
        metrics::FRONTEND_TAKEOVERS.counter(&[]).increment(0);
        self.publish();
    }

    pub(super) fn route(&mut self, route: Route) {
        self.waiting_since = matches!(route, Route::Wait).then(Instant::now);
        self.shared.route.send_replace(route);
    }

    /// Replaces the instance. The route must not lead to the old one any more.
    pub(super) fn renew(&mut self) {
        let fresh = Instance::new(&self.shared.config, &self.membership, self.prometheus.clone());
        self.shared.own.send_replace(Some(fresh.gateways.clone()));
        if self.shared.closing.is_cancelled() {
            fresh.gateways.close();
        }
        let old = std::mem::replace(&mut self.instance, fresh);
        old.gateways.leave();
        self.retired.spawn(old.stop());
        self.standbys.clear();
        self.enter(Phase::Standby);
    }

    /// Closes the listeners, and each connection once it has its answers.
    pub(super) fn close(&mut self) {
        if self.waiting_since.is_some() {
            self.route(Route::Loading(self.instance.gateways.clone()));
        }
        if !self.shared.closing.is_cancelled() {
            self.shared.closing.cancel();
            self.instance.gateways.close();
        }
    }

    /// Updates the report that other frontends get.
    pub(super) fn publish(&mut self) {
        self.instance.gateways.resp.failover.set_standby(self.claim.is_some() && !self.is_named());
        if self.phase == Phase::Active {
            self.inheritance = Some(self.instance.inheritance(self.resp_address()));
        }
        let (config, workers) = (&self.shared.config, self.workers());
        let placement = &self.shard_news.placement;
        let has_new_placement = *self.shared.placement.lock() != *placement;
        if has_new_placement {
            self.shared.placement.lock().clone_from(placement);
        }
        let mut report = Report {
            version: 0,
            cluster_id: config.cluster_id.clone(),
            name: config.name.clone().unwrap_or_else(|| self.address()),
            resp_address: self.resp_address(),
            program_version: self.shared.config.version.to_owned(),
            sentinel_port: self.shared.config.sentinel_listen.map_or(0, |address| address.port().into()),
            incarnation: self.instance.cluster.me.0,
            phase: self.phase.into(),
            address: self.address(),
            workers: workers.count,
            tenures: self.shard_news.tenures.clone(),
            placement: None,
            has_workers: match self.is_named() && self.phase != Phase::Sharded {
                // Workers that answer, but are slow or refuse, would do the same to a successor.
                true => self.instance.cluster.hears_majority(),
                false => self.shard_news.has_workers.unwrap_or(workers.are_alive),
            },
            keeps_receipts: self.instance.cluster.is_log_up(),
            is_stopping: self.is_stopping,
            claim: self.claim.clone(),
            release: self.release.as_ref().map(|(release, _)| *release),
            inheritance: self.inheritance.clone(),
        };
        self.shared.report.send_if_modified(|published| {
            report.version = published.version;
            let has_changed = has_new_placement || *published != report;
            *published = Report { version: report.version + u64::from(has_changed), ..report };
            has_changed
        });
    }

    pub(super) fn workers(&self) -> Workers {
        let Some(ring) = self.ring.borrow().clone() else { return Workers::default() };
        let view = self.membership.subscribe().borrow().clone();
        let alive = view.workers.iter().filter(|worker| {
            worker.standing == Standing::Member && matches!(worker.health, Health::Alive | Health::Suspect)
        });
        let beats: Vec<Beat> = alive.filter_map(|worker| Some(worker.seen.as_ref()?.report)).collect();
        let staying = ring.members.iter().filter(|member| !member.leaving).count();
        let majority = |says: fn(&&Beat) -> bool| 2 * beats.iter().filter(says).count() > staying;
        let slow = SLOW_COMMIT..self.shared.config.slow_timeout;
        let commits = beats.iter().filter_map(|beat| beat.commit_running);
        Workers {
            count: beats.len() as u32,
            are_slow: 2 * commits.filter(|time| slow.contains(time)).count() > staying,
            are_alive: majority(|beat| beat.database_commits),
            // Without a majority's word to the contrary, assume that they do.
            hear_active: !majority(|beat| !beat.hears_active) && beats.iter().any(|beat| beat.hears_active),
            know_only_us: majority(|beat| beat.has_one_frontend),
        }
    }

    /// Where other frontends reach this one. By default, that is where the workers do.
    fn address(&self) -> String {
        self.shared.config.advertise.clone().unwrap_or_else(|| self.membership.reached_at().to_string())
    }

    /// Where Redis clients reach this frontend.
    pub(super) fn resp_address(&self) -> String {
        let config = &self.shared.config;
        let host = config.advertise.as_deref().and_then(|address| address.rsplit_once(':'));
        match (&config.resp_advertise, config.resp_listen, host) {
            (Some(address), ..) => address.clone(),
            (None, listen, _) if !listen.ip().is_unspecified() => listen.to_string(),
            (None, listen, Some((host, _))) => format!("{host}:{}", listen.port()),
            (None, listen, None) => {
                SocketAddr::new(self.membership.reached_at().ip(), listen.port()).to_string()
            }
        }
    }
}
