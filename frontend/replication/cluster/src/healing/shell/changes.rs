//! Carries ring changes out. See `docs/protocol/ring-changes.md#ring-changes`.
//!
//! ```text
//! plan ─▶ hold and drain the partitions ─▶ decide the configuration ─▶ cores take it ─▶ copy ─▶ plan …
//! ```
//!
//! `tercet_ring::ring_change` plans the next step, the ring register decides it, and joining replicas
//! copy (`tasks`). Progress is not stored: after a frontend restart the copies run again, but send
//! little.

use std::mem::Discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tercet_common::PartitionId;
use tercet_coordinator::DrainError;
use tercet_healing::copy::Copied;
use tercet_links::link::Target;
use tercet_membership::sightings::{Sightings, retirable};
use tercet_membership::{Embedded, MembersView, MembershipHandle, Seen, Standing, WorkerView};
use tercet_os::fail_stop::vital;
use tercet_ring::RingConfig;
use tercet_ring::ring_change::{self, Change, ChangeKind, Decision, Planner, Sighting, Situation, Wait};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::HealedShard;
use super::tasks::Tasks;
use crate::Cluster;
use crate::healing::drain_orders::Order;
use crate::roster::Peer;

/// The interval between two runs of the planner of ring changes.
const TICK: Duration = Duration::from_millis(300);
/// A starting frontend takes over this many partitions per tick, so that those which clients ask
/// for do not wait behind all the others.
const STARTING_BATCH: usize = 128;
const STARTING_TICK: Duration = Duration::from_millis(20);
/// The divisor that sets the batch size for completing a ring change. Copied partitions are
/// switched to their new replicas once they are at least 1/`COMPLETE_SHARE` of the joint
/// partitions, or after [`COMPLETE_EVERY`].
const COMPLETE_SHARE: usize = 4;
/// The time since the last configuration after which copied partitions are switched to their new
/// replicas, however few they are. A drained worker also stays in the ring for this long.
const COMPLETE_EVERY: Duration = Duration::from_secs(5);
/// The least time between two switches while further copies run beside interactive clients. Each switch holds up the
/// writes of its partitions for several commits, and all writes if the transaction log is among them.
const COMPLETE_BESIDE_CLIENTS_EVERY: Duration = Duration::from_mins(2);
/// How long to wait for puts in flight before changing their partition anyway. They are not lost:
/// the new epoch determines their outcome.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(300);
const DRAIN_POLL: Duration = Duration::from_millis(5);
const DECIDING: &str = "deciding a ring change";
/// How long the frontend waits for the workers to decide a proposed ring configuration.
const DECIDE_TIMEOUT: Duration = Duration::from_secs(5);

/// Heals a shard and follows ring changes, from the configuration `first` until its tenure ends. The
/// first shard also plans the changes. Links and transactions run until `until` is cancelled.
pub(crate) async fn run(
    cluster: &Arc<Cluster>,
    shard: &Arc<HealedShard>,
    first: Arc<RingConfig>,
    membership: &Arc<MembershipHandle>,
    tasks: &TaskTracker,
    until: &CancellationToken,
) {
    let own = first.shards.iter().find(|own| own.partitions == shard.context.partitions);
    let own = own.expect("the first configuration has this shard").clone();
    let mut ring = membership.ring();
    ring.mark_changed();
    let Some(mut orders) = shard.healing.drains.take_receiver() else { return };
    let mut driver = Driver {
        cluster: cluster.clone(),
        shard: shard.clone(),
        membership: membership.clone(),
        register: membership.membership(),
        tasks: tasks.clone(),
        until: until.clone(),
        config: first.clone(),
        planner: Planner::default(),
        sightings: Sightings::default(),
        began: Instant::now(),
        healer: Tasks::new(shard.clone()),
        last_change: None,
        adopted: false,
        not_taken: shard.context.partitions.iter().collect(),
        waits_for: None,
        deciding: None,
    };
    driver.adopt(first);
    let _settling = super::in_doubt::start(shard);
    let transacting = cluster.clone();
    let transactions = vital(async move { transacting.run_transactions().await });
    tasks.spawn(until.clone().run_until_cancelled_owned(transactions));
    let mut tick = tercet_os::beat::interval(TICK);
    let mut starting = tokio::time::interval(STARTING_TICK);
    // A check may take longer than a tick, and must not starve other tasks.
    starting.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            changed = ring.changed() => {
                if changed.is_err() {
                    return;
                }
                let newest = ring.borrow_and_update().clone();
                match newest.filter(|config| config.holds(&own)) {
                    Some(config) => driver.adopt(config),
                    None => return,
                }
            }
            Some(order) = orders.recv(), if driver.deciding.is_none() => driver.obey(order),
            partitions = shard.healing.scrubs.take_new() => driver.healer.order_scrubs(partitions),
            finished = driver.healer.finished() => finished.into_iter().for_each(|done| driver.healer.ended(done)),
            outcome = decision(&mut driver.deciding) => driver.decided(outcome),
            _ = starting.tick(), if !driver.not_taken.is_empty() => driver.take_over(),
            _ = tick.tick() => driver.step(),
        }
        driver.healer.start(|| driver.membership.members_now());
    }
}

/// A proposed configuration that is not decided yet.
struct Deciding {
    outcome: JoinHandle<Result<(), String>>,
    change: Change,
    /// The partitions that the proposal changes. Their new puts are held back until it is decided
    /// or fails.
    held: Vec<PartitionId>,
    /// Whether the proposal begins a ring change, by going from a stable configuration to a joint
    /// one.
    starts: bool,
    /// Where to report the outcome, if an operator ordered the change.
    order: Option<oneshot::Sender<Result<(), DrainError>>>,
}

/// Waits for the pending decision, or forever if there is none.
async fn decision(deciding: &mut Option<Deciding>) -> Result<(), String> {
    match deciding {
        Some(deciding) => (&mut deciding.outcome).await.unwrap_or_else(|error| Err(error.to_string())),
        None => std::future::pending().await,
    }
}

/// The state of the task that adopts ring configurations and runs the healing tasks of one shard.
/// In the first shard it also plans and proposes ring changes.
struct Driver {
    /// The receiver of the configurations, and of the events of the links.
    cluster: Arc<Cluster>,
    shard: Arc<HealedShard>,
    membership: Arc<MembershipHandle>,
    register: Arc<Embedded>,
    tasks: TaskTracker,
    until: CancellationToken,
    config: Arc<RingConfig>,
    planner: Planner,
    sightings: Sightings,
    began: Instant,
    healer: Tasks,
    last_change: Option<Instant>,
    /// Whether the first configuration has been adopted. From then on, only a higher epoch counts
    /// as a change.
    adopted: bool,
    /// Partitions that [`Self::take_over`] has not come to yet.
    not_taken: Vec<PartitionId>,
    /// The kind of the last logged reason for postponing a ring change. It keeps the same reason
    /// from being logged at every tick.
    waits_for: Option<Discriminant<Wait>>,
    /// The proposed configuration that is awaiting its decision. There is at most one at a time.
    deciding: Option<Deciding>,
}

impl Driver {
    /// Hands a decided configuration to the cores and links.
    fn adopt(&mut self, config: Arc<RingConfig>) {
        for peer in self.cluster.apply(&config) {
            let (address, members) = (watch::channel(None), self.membership.subscribe());
            let follower = follow(peer.clone(), members, address.0);
            self.tasks.spawn(self.until.clone().run_until_cancelled_owned(vital(follower)));
            let tls = self.shard.context.config.cluster_tls.clone();
            self.tasks.spawn(vital(peer.link.run(address.1, tls, self.cluster.clone(), self.until.clone())));
        }
        if config.epoch <= self.config.epoch && self.adopted {
            return;
        }
        self.adopted = true;
        // A proposal that has timed out may have been decided after all.
        self.shard.context.hub.background().note(DECIDING, Ok::<_, &str>(()));
        self.config = config;
        self.healer.placed();
        let progress = &self.shard.healing.progress;
        if self.config.is_stable() {
            if let Some((what, took, copies, sent)) = progress.ended() {
                let Copied { rows, bytes, kept, evicted, .. } = sent;
                tracing::info!(what, copies, rows, bytes, kept, evicted, ?took, "ring change complete");
            }
        } else if !progress.is_changing() {
            let copies = self.copies(&self.config);
            progress.began("a ring change that was under way".to_owned(), copies);
        }
    }

    /// Returns the number of partition copies that `config` requires of this shard: one for each
    /// joining replica of each of its partitions.
    fn copies(&self, config: &RingConfig) -> usize {
        self.shard.context.partitions.iter().map(|id| config.assignment(id).joining_replicas().len()).sum()
    }

    /// Takes over the next partitions, so that first writes need not wait. Until the transaction
    /// log is recovered and each partition has a quorum, they are taken over on demand only.
    fn take_over(&mut self) {
        if self.shard.context.readiness.is_serving() && self.cluster.unavailable_partitions() == 0 {
            let batch = self.not_taken.split_off(self.not_taken.len().saturating_sub(STARTING_BATCH));
            self.shard.cores.with_partitions(&batch, |core, id| core.take_over(id));
        }
    }

    /// Runs the planner once and acts on its decision.
    fn step(&mut self) {
        // A take-over that nobody waits for is given up when its quorum is out of reach for a
        // moment, and delta sync begins only once all partitions are owned.
        if self.not_taken.is_empty() && !self.healer.owned_all {
            self.not_taken = self.shard.context.partitions.iter().collect();
        }
        self.healer.look(&self.membership.members_now());
        if self.deciding.is_some() || !self.shard.context.leads() {
            return;
        }
        let (decision, unfit_losses) =
            self.ask_planner(|planner, situation| (planner.plan(situation), planner.unfit_losses(situation)));
        self.shard.healing.progress.foresees(unfit_losses);
        match decision {
            Decision::Rest | Decision::Wait(Wait::Copying { .. }) => self.waits(None),
            Decision::Wait(why) => self.waits(Some(why)),
            Decision::Change(change) => {
                self.waits(None);
                if self.is_due(&change) {
                    self.decide(*change, None);
                }
            }
        }
    }

    /// Calls `question` with the planner and the present state of the ring, the workers and the
    /// finished copies, and returns its result.
    fn ask_planner<T>(&mut self, question: impl FnOnce(&mut Planner, &Situation<'_>) -> T) -> T {
        let workers = self.sightings();
        let copied_elsewhere = self.shard.healing.others.lock().copied.clone();
        // Positions among the members name workers only in the configuration that the cores are using.
        let ring = self.shard.workers.ring().filter(|ring| ring.config.epoch == self.config.epoch);
        let copied = |partition: PartitionId, member: u16| {
            let epoch = self.config.assignment(partition).epoch;
            let joining = ring.as_ref().and_then(|ring| ring.workers.get(usize::from(member)));
            joining.is_some_and(|joining| self.healer.has_copied(&(partition, epoch, *joining)))
                || copied_elsewhere.contains(&(partition, epoch))
        };
        let situation = Situation {
            config: &self.config,
            workers: &workers,
            listening_for: self.began.elapsed(),
            copied: &copied,
        };
        question(&mut self.planner, &situation)
    }

    /// Returns whether a planned change should be proposed now. Two kinds are delayed: copied
    /// partitions are completed in batches, and a drained worker stays in the ring for a moment, so
    /// that every frontend learns that it left on an operator's order.
    fn is_due(&self, change: &Change) -> bool {
        let pause = match &change.what {
            ChangeKind::Complete if change.next.is_stable() => None,
            ChangeKind::Complete
                if self.healer.is_copying() && self.shard.context.hub.scheduler().share().is_some() =>
            {
                Some(COMPLETE_BESIDE_CLIENTS_EVERY)
            }
            ChangeKind::Complete => {
                let left = self.config.joint_partitions().count();
                (change.partitions * COMPLETE_SHARE < left).then_some(COMPLETE_EVERY)
            }
            ChangeKind::Out(worker) if change.partitions == 0 => {
                let index = self.config.index_of(worker);
                index.is_some_and(|index| self.config.members[index].leaving).then_some(COMPLETE_EVERY)
            }
            _ => None,
        };
        pause.zip(self.last_change).is_none_or(|(pause, at)| at.elapsed() >= pause)
    }

    fn waits(&mut self, why: Option<Wait>) {
        let kind = why.as_ref().map(std::mem::discriminant);
        if let Some(why) = &why
            && kind != self.waits_for
        {
            tracing::info!(%why, "ring change postponed");
        }
        self.waits_for = kind;
        self.shard.healing.progress.waits(why);
    }

    /// Returns the present state of each registered worker, as input for the planner of ring
    /// changes.
    fn sightings(&mut self) -> Vec<Sighting> {
        let shard = &self.shard;
        let is_connected = |worker: &WorkerView, seen: &Seen| {
            let worker = shard.workers.roster.find(&worker.id, &seen.identity.uuid)?;
            Some(shard.workers.is_available(worker))
        };
        self.sightings.look(&self.membership.members_now(), is_connected, self.began.elapsed())
    }

    /// Proposes the change's configuration to the workers, in a task of its own. New puts of the
    /// affected partitions are held back until the decision. `order` receives the outcome if an
    /// operator asked for the change.
    fn decide(&mut self, change: Change, order: Option<oneshot::Sender<Result<(), DrainError>>>) {
        let Change { next, what, partitions } = &change;
        let changed = |id: &PartitionId| next.assignment(*id).epoch != self.config.assignment(*id).epoch;
        let held: Vec<PartitionId> = self.shard.context.partitions.iter().filter(changed).collect();
        let starts = self.config.is_stable() && !next.is_stable();
        if starts {
            let copies: usize = next.partitions.iter().map(|row| row.joining_replicas().len()).sum();
            let (what, about_keys) = (described(what), self.about_keys(copies));
            let number = next.epoch.0;
            tracing::info!(what, partitions, copies, about_keys, number, "starting proactive re-replication");
            self.shard.healing.progress.began(what, self.copies(next));
        }
        let (shard, register) = (self.shard.clone(), self.register.clone());
        let (expected, next, drained) = (self.config.epoch, next.clone(), held.clone());
        let outcome = tokio::spawn(async move {
            drain(&shard, &drained).await;
            match tokio::time::timeout(DECIDE_TIMEOUT, register.compare_and_swap(expected, next)).await {
                Ok(decided) => decided.map_err(|error| error.to_string()),
                Err(_) => Err("too few workers have answered".to_owned()),
            }
        });
        self.deciding = Some(Deciding { outcome, change, held, starts, order });
    }

    /// Ends the pending proposal: adopts its configuration if it was decided, and otherwise
    /// releases the held partitions. Reports the outcome to the operator who ordered it, if any.
    fn decided(&mut self, outcome: Result<(), String>) {
        let Some(Deciding { change, held, starts, order, .. }) = self.deciding.take() else { return };
        let what = described(&change.what);
        self.shard.context.hub.background().note(DECIDING, outcome.as_ref());
        match &outcome {
            Ok(()) => {
                self.last_change = Some(Instant::now());
                tracing::debug!(what, number = change.next.epoch.0, "configuration decided");
                self.adopt(Arc::new(change.next));
            }
            Err(error) => {
                // If it is decided after all, the ring watch reports it.
                tracing::warn!(what, error, "a configuration was not decided");
                self.shard.cores.with_partitions(&held, |core, id| core.release(id));
                if starts {
                    let _ = self.shard.healing.progress.ended();
                }
            }
        }
        if let Some(order) = order {
            // The caller may have stopped waiting.
            let _ = order.send(outcome.map_err(DrainError::Undecided));
        }
    }

    /// Estimates how many rows `copies` partition copies will move, from the average number of keys
    /// in a replica of a partition. The figure is only logged.
    fn about_keys(&self, copies: usize) -> u64 {
        let view = self.membership.members_now();
        let keys: u64 =
            view.workers.iter().filter_map(|w| w.seen.as_ref()).map(|seen| seen.report.keys).sum();
        let held: usize = self.config.partitions.iter().map(|row| row.replicas.len()).sum();
        keys * copies as u64 / held.max(1) as u64
    }

    /// Carries out an operator's order to drain a worker or to stop draining it, by proposing a
    /// configuration. A drain is refused if the other workers' disks have no room.
    fn obey(&mut self, order: Order) {
        let Order { worker, leaving, decided } = order;
        let seen = self.sightings().into_iter().find(|seen| leaving && seen.id == worker);
        let sighting = seen.clone().and_then(retirable);
        let retire = || ring_change::retire(&self.config, sighting.as_ref()?);
        let outcome = match ring_change::mark(&self.config, &worker, leaving).or_else(retire) {
            Some(change) => match self.ask_planner(|planner, now| planner.drain_shortfall(now, &worker)) {
                Some(shortfall) if leaving => Err(DrainError::NoRoom(shortfall)),
                _ => return self.decide(change, Some(decided)),
            },
            // The configuration already says so.
            None if self.config.index_of(&worker).is_some() => Ok(()),
            // A drained worker that was down has been dropped from the ring, and its drain order
            // with it. It rejoins like any other worker.
            None if !leaving && self.membership.members_now().get(&worker).is_some() => Ok(()),
            None if seen.is_some() && sighting.is_none() => Err(DrainError::Unvetted(worker.to_string())),
            None => Err(DrainError::Unknown(worker.to_string())),
        };
        let _ = decided.send(outcome);
    }
}

/// Holds back new puts of these partitions, and waits up to [`DRAIN_TIMEOUT`] for the puts in
/// flight to end.
async fn drain(shard: &HealedShard, partitions: &[PartitionId]) {
    shard.cores.with_partitions(partitions, |core, id| core.hold(id));
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        let mut left = 0;
        shard.cores.with_partitions(partitions, |core, id| left += usize::from(!core.is_drained(id)));
        if left == 0 || Instant::now() >= deadline {
            return;
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
}

fn described(what: &ChangeKind) -> String {
    match what {
        ChangeKind::Out(worker) => format!("{worker} goes out"),
        ChangeKind::Drain(worker) => format!("{worker} hands over"),
        ChangeKind::In(worker) => format!("{worker} comes in"),
        ChangeKind::InTogether(one, other) => format!("{one} and {other} come in"),
        ChangeKind::Replace(worker) => format!("{worker} is replaced"),
        ChangeKind::Complete => "newcomers take over".to_owned(),
        ChangeKind::Abort => "newcomers are given up".to_owned(),
        ChangeKind::Tidy => "partitions go where they belong".to_owned(),
        ChangeKind::Mark(worker) => format!("{worker} is told to leave or stay"),
    }
}

/// Publishes a worker's address and identity to its link whenever the membership changes them.
/// Publishes `None` while the worker must not be asked: it is not a member, or runs on other data.
async fn follow(
    peer: Peer,
    mut members: watch::Receiver<Arc<MembersView>>,
    address: watch::Sender<Option<Target>>,
) {
    loop {
        let now = {
            let view = members.borrow_and_update();
            let worker = view.get(&peer.id).filter(|worker| worker.standing == Standing::Member);
            let seen = worker.and_then(|worker| worker.seen.as_ref());
            seen.filter(|seen| peer.is_over(&seen.identity.uuid)).map(|seen| Target {
                address: seen.address.clone(),
                uuid: seen.identity.uuid.clone(),
                boot_generation: seen.identity.boot_generation,
            })
        };
        address.send_if_modified(|before| {
            let changed = *before != now;
            *before = now;
            changed
        });
        if members.changed().await.is_err() {
            return;
        }
    }
}
