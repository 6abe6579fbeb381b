//! The asynchronous shell around the pure [`RingManager`].
//!
//! One task passes the registered workers to the ring manager, makes the gRPC calls that it asks for, and feeds the
//! replies back. After each step the task publishes the findings about workers, the reference time and the
//! configuration in force. "Embedded" means that the workers themselves store the ring configuration, without an
//! outside service.

use std::mem::DropGuard;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tercet_common::Epoch;
use tercet_common::sync::HighWaterMark;
use tercet_common::time::{self, Reference};
use tercet_monitoring::metrics;
use tercet_retry::backoff::BackoffPolicy;
use tercet_ring::RingConfig;
use tokio::sync::{Notify, watch};
use tonic::{Code, Status};

use super::MembershipError;
use super::beat::described;
use super::members::Registered;
use super::ring_manager::{
    CALLS_MAX, Call, Kind, Reply, Reread, RingManager, SharedServer, Taken, Waits, WorkerCall,
};
use super::shared::Shared;

/// Runs the ring manager and accepts proposals for new configurations.
pub struct Embedded {
    shared: Arc<Shared>,
    /// The first ring configuration, as built from the settings. It is kept only to log how the workers' stored
    /// configuration differs from it.
    bootstrap: Arc<RingConfig>,
    ring_manager: Mutex<RingManager>,
    proposed: Notify,
    /// Why this frontend founds no cluster, once that is certain.
    refusal: watch::Sender<Option<SharedServer>>,
}

impl Embedded {
    pub(super) fn new(
        shared: Arc<Shared>,
        bootstrap: Arc<RingConfig>,
        retry: BackoffPolicy,
        may_share_server: bool,
    ) -> Self {
        let waits = Waits { witness: shared.timing.witness_grace, retry };
        let mut ring_manager = RingManager::new(shared.incarnation, bootstrap.clone(), waits);
        ring_manager.allow_shared_server(may_share_server);
        let (ring_manager, refusal) = (Mutex::new(ring_manager), watch::Sender::new(None));
        Self { shared, bootstrap, ring_manager, proposed: Notify::new(), refusal }
    }

    /// Waits until this frontend refuses to found a cluster, which only other settings can cure. Cancel-safe.
    pub async fn refusal(&self) -> SharedServer {
        let mut refusal = self.refusal.subscribe();
        loop {
            if let Some(refusal) = refusal.borrow_and_update().clone() {
                return refusal;
            }
            // Never an error: the sender is borrowed.
            let _ = refusal.changed().await;
        }
    }

    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.ring_manager.lock().is_idle()
    }

    /// Asks the workers for the newest ring configuration at once, rather than at the next periodic reminder. The
    /// result can be passed to [`Self::refutes`].
    pub fn reread(&self) -> Reread {
        let reread = self.ring_manager.lock().reread();
        self.proposed.notify_one();
        reread
    }

    /// Whether the voters' answers since `reread` prove that configuration `number` was not in force at that time. See
    /// [`RingManager::refutes`].
    pub fn refutes(&self, number: Epoch, reread: Reread) -> bool {
        self.ring_manager.lock().refutes(number, reread)
    }

    /// Sets whether this frontend may propose an identity for a cluster that has none. See
    /// [`RingManager::allow_identity`].
    pub fn allow_identity(&self, is_allowed: bool) {
        self.ring_manager.lock().allow_identity(is_allowed);
    }

    /// Returns a message for the operator if the registered workers cannot serve without missing workers or a recovery.
    /// See [`RingManager::obstacle`].
    pub fn obstacle(&self) -> Option<String> {
        self.ring_manager.lock().obstacle()
    }

    /// Proposes `next` as the successor of configuration `expected`, and returns once it is in
    /// force. There is no deadline.
    ///
    /// If the future is dropped, or fails with anything but [`MembershipError::Stale`], `next` is
    /// withdrawn. It may still be decided later if a worker was already asked to vote for it.
    pub async fn compare_and_swap(&self, expected: Epoch, next: RingConfig) -> Result<(), MembershipError> {
        if expected == Epoch(0) {
            return Err(MembershipError::NotFormed);
        }
        if next.epoch.0 != expected.0 + 1 {
            return Err(MembershipError::NotNext { expected, next: next.epoch });
        }
        let next = Arc::new(next);
        let mut ring = self.shared.ring.subscribe();
        let proposed = self.ring_manager.lock().propose(next.clone(), self.shared.now());
        proposed.map_err(|stale| MembershipError::Stale { expected, current: stale.current })?;
        // The proposal is withdrawn when this stops waiting, unless a worker may already have voted for it.
        let _proposal = DropGuard::new((), |()| self.ring_manager.lock().withdraw(&next));
        self.proposed.notify_one();
        let is_later =
            |ring: &Option<Arc<RingConfig>>| ring.as_ref().is_some_and(|ring| ring.epoch > expected);
        let decided = tokio::select! {
            decided = ring.wait_for(is_later) => decided.map_err(|_| MembershipError::Stopped)?.clone(),
            () = self.shared.stop.cancelled() => return Err(MembershipError::Stopped),
        };
        match decided {
            Some(decided) if decided == next => Ok(()),
            decided => {
                let current = tercet_ring::ring_register::number(decided.as_ref());
                Err(MembershipError::Stale { expected, current })
            }
        }
    }

    /// Drives the ring manager until the frontend stops. It takes a step whenever a reply arrives, the registry
    /// changes, a configuration is proposed or a timer is due.
    pub(super) async fn tend(self: Arc<Self>) {
        let mut members = self.shared.view.subscribe();
        let mut calls = FuturesUnordered::new();
        let mut reminders = tercet_os::beat::interval(self.shared.timing.remind_interval);
        let mut missing_founders = None;
        loop {
            members.borrow_and_update();
            let due = self.step(CALLS_MAX.saturating_sub(calls.len()));
            calls.extend(due.into_iter().map(|worker_call| self.call(worker_call)));
            let wake = self.ring_manager.lock().wakes_at(calls.len() < CALLS_MAX);
            let wake = wake.map(|at| self.shared.instant(at));
            tokio::select! {
                Some((worker_call, reply)) = calls.next() => self.take(&worker_call, reply),
                changed = members.changed() => if changed.is_err() { return },
                () = self.proposed.notified() => {}
                _ = reminders.tick() => {
                    self.remind();
                    self.log_missing_founders(&mut missing_founders);
                }
                () = async { tokio::time::sleep_until(wake.unwrap_or_else(tokio::time::Instant::now)).await },
                    if wake.is_some() => {}
                () = self.shared.stop.cancelled() => return,
            }
        }
    }

    /// Steps the ring manager and publishes its findings. Returns up to `capacity` calls to make to workers.
    fn step(&self, capacity: usize) -> Vec<WorkerCall> {
        let workers = self.shared.read(|members, _| members.registered());
        self.shared.peers.keep(workers.iter().map(|worker| worker.address.as_str()));
        let findings = self.ring_manager.lock().step(&workers, self.shared.now());
        for (worker, found) in &findings {
            if let Some(error) = found.foreign {
                tracing::warn!(worker = %worker.id(), address = worker.address, %error, "refused a worker");
            }
            if found.is_trusted_early && !worker.findings.is_trusted_early {
                tracing::warn!(worker = %worker.id(),
                    "worker may vote although a member is down that could detect a rollback of its disk; \
                    the other members found none");
            }
        }
        self.shared.change_if(|members| {
            let news = findings
                .into_iter()
                .filter(|(worker, found)| members.found(&worker.mark, *found, self.shared.now()));
            news.count() > 0
        });
        if let refusal @ Some(_) = self.ring_manager.lock().refusal() {
            self.refusal.send_replace(refusal);
        }
        self.settle_time(&workers);
        // A frontend begins to serve only once it knows the time.
        if self.shared.epoch() > Epoch(0) || !self.shared.clocks.lock().is_undecided() {
            self.publish();
        }
        self.ring_manager.lock().due(&workers, capacity, self.shared.now())
    }

    /// Recomputes the median of the voters' clocks, and installs it as this process's reference time if it has moved.
    fn settle_time(&self, workers: &[Registered]) {
        let ring = self.ring_manager.lock().in_force().cloned();
        let mut clocks = self.shared.clocks.lock();
        clocks.keep(|id| workers.binary_search_by(|worker| worker.id().cmp(id)).is_ok());
        if let Some(time) = ring.and_then(|ring| clocks.settle(&ring, self.shared.moment())) {
            Reference::showing(time).install();
        }
    }

    /// Logs for which workers a new cluster waits, if that differs from `logged`. Until some worker has registered,
    /// nothing suggests that the cluster is new.
    fn log_missing_founders(&self, logged: &mut Option<String>) {
        let has_workers = self.shared.view.borrow().workers.iter().any(|worker| worker.seen.is_some());
        let missing = self.ring_manager.lock().missing_founders().filter(|_| has_workers);
        if let Some(missing) = missing.as_ref().filter(|_| missing != *logged) {
            tracing::warn!("{missing}");
        }
        *logged = missing;
    }

    fn remind(&self) {
        self.ring_manager.lock().remind();
        // This machine's clock is far from the reference. Read the workers' clocks again, because they may have made
        // the same jump, as when they all run on this machine.
        if time::is_disputed() {
            self.reread();
        }
    }

    fn call(
        &self,
        worker_call: WorkerCall,
    ) -> impl Future<Output = (WorkerCall, Result<Reply, Status>)> + use<> {
        let shared = self.shared.clone();
        async move {
            let (peers, to) = (&shared.peers, &worker_call.to);
            let reply = match &worker_call.call {
                Call::Decide(ask) => peers.decide(to, ask).await.map(|(state, reading)| {
                    reading
                        .into_iter()
                        .for_each(|reading| shared.clocks.lock().read(&to.mark, reading, shared.moment()));
                    Reply::State(state)
                }),
                Call::Recall => peers.recall(to).await.map(Reply::Marks),
                Call::Renew => peers.renew(to).await.map(Reply::NewUuid),
                Call::Remember(witnesses) => {
                    peers.remember(to, witnesses.clone()).await.map(|()| Reply::Remembered)
                }
            };
            (worker_call, reply)
        }
    }

    /// Passes the result of a call to the ring manager and logs failures. Tells the registry if the worker has taken a
    /// new uuid.
    fn take(&self, worker_call: &WorkerCall, reply: Result<Reply, Status>) {
        let (reply, error) = match reply {
            Ok(reply) => (Some(reply), None),
            Err(status) => (None, Some(status)),
        };
        let taken = self.ring_manager.lock().answered(worker_call, reply, self.shared.now());
        let (worker, call) = (&worker_call.to.mark, worker_call.call.kind());
        let id = &worker.worker;
        match (taken, error) {
            (Taken::Void, _) | (Taken::Noted, None) => {}
            (Taken::Renewed(uuid), _) => {
                let HighWaterMark { uuid: was, boot_generation, journal_seq, .. } = worker;
                tracing::warn!(worker = %id, was, uuid, boot_generation, journal_seq,
                    "worker has lost acknowledged data and has taken a new identity");
                self.shared.change(|members, _, _| members.renewed(worker));
            }
            // Heartbeats and the breaker already report a worker that is down or restarting, and
            // reminders are retried anyway. Vetting reports one that is foreign. Other errors need an operator.
            (Taken::Noted, Some(status))
                if call == Kind::Remember
                    || call == Kind::Recall && status.code() == Code::FailedPrecondition
                    || matches!(
                        status.code(),
                        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted
                    ) =>
            {
                tracing::debug!(worker = %id, ?call, error = %status, "worker did not answer");
            }
            (Taken::Noted, Some(status)) => {
                tracing::warn!(worker = %id, ?call, error = %status, "worker refused a call");
            }
        }
    }

    /// Publishes the ring configuration in force, if it is new.
    fn publish(&self) {
        let in_force = self.ring_manager.lock().in_force().cloned();
        if let Some(config) = in_force.filter(|config| config.epoch > self.shared.epoch()) {
            if self.shared.epoch() == Epoch(0) {
                self.compare_with_settings(&config);
            }
            tracing::info!(
                number = config.epoch.0,
                members = config.member_list(),
                identity = config.identity.map(tracing::field::display),
                "ring configuration in force"
            );
            report_ring(self.shared.ring.borrow().as_deref(), &config);
            self.shared.peers.set_identity(config.identity);
            self.shared.change(|members, _, _| members.set_ring(config.clone()));
            self.shared.ring.send_replace(Some(config));
        }
    }

    fn compare_with_settings(&self, config: &RingConfig) {
        let mut given = RingConfig::clone(&self.bootstrap);
        // The setting may leave the zones to the workers.
        for member in given.members.iter_mut().filter(|member| member.zone.is_empty()) {
            if let Some(index) = config.index_of(&member.id) {
                member.zone.clone_from(&config.members[index].zone);
            }
        }
        let (held, given) = (described(config), described(&given));
        if held == given {
            return;
        }
        if config.epoch == self.bootstrap.epoch {
            tracing::warn!(
                held,
                given,
                "the stored ring differs from the `workers` setting, which only applies at the first start"
            );
        } else {
            tracing::info!(
                number = config.epoch.0,
                held,
                given,
                "using the stored ring, which has changed since the first start"
            );
        }
    }
}

/// Updates the gauges for the ring's epoch and each worker's share of the replicas. The share of a worker that was in
/// `previous` but is not in `config` is set to 0.
fn report_ring(previous: Option<&RingConfig>, config: &RingConfig) {
    for dropped in
        previous.iter().flat_map(|ring| &ring.members).filter(|it| config.index_of(&it.id).is_none())
    {
        metrics::RING_OWNERSHIP.gauge(&[dropped.id.as_str()]).set(0.0);
    }
    metrics::RING_EPOCH.gauge(&[]).set(config.epoch.0 as f64);
    for (member, owned) in config.members.iter().zip(config.ownership()) {
        metrics::RING_OWNERSHIP.gauge(&[member.id.as_str()]).set(owned.replica_share);
    }
}
