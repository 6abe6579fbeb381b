//! Runs scheduled work as tokio tasks: copies, comparisons, delta syncs, scrubs and tombstone collections.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tercet_common::sync::PeerProgress;
use tercet_common::{Epoch, PARTITIONS, PartitionId, SyncRequest, UnixMillis};
use tercet_coordinator::scrub::Findings;
use tercet_coordinator::status::HealingStatus;
use tercet_core::{Group, WorkerIx, put_life};
use tercet_healing::absences::{Absences, Compare, Presence};
use tercet_healing::collect::{self, Collected};
use tercet_healing::compare::{self, Compared};
use tercet_healing::copy::{self, Copied, CopyJob};
use tercet_healing::delta::{self, Delta, DeltaJob, Peer};
use tercet_healing::instruments::Instruments;
use tercet_healing::positions::Positions;
use tercet_healing::rotation::Rotation;
use tercet_healing::schedule::{Ended, Kind, Schedule, Task, Tuning, Work};
use tercet_healing::scrub::{self, Scrubbed};
use tercet_healing::tombstones::{Selection, Tombstones};
use tercet_healing::{HealError, Peers};
use tercet_membership::{MembersView, Seen};
use tercet_ring::Partitions;
use tokio::task::JoinSet;

use super::HealedShard;
use super::jobs::{self, job_of};
use super::peers::TaskPeers;
use crate::healing::ShardHealing;

/// The limits and intervals of the healing schedule.
const TUNING: Tuning = Tuning {
    at_once: 16,
    at_once_per_worker: 8,
    // At this rate, all partitions are compared within an hour.
    routine_every: Duration::from_millis(3_500),
    first_routine: super::HEAD_START,
    retry_after: Duration::from_millis(250),
    retry_after_max: Duration::from_secs(15),
};

/// The time after which a new frontend can be expected to own all partitions, if each has a quorum. From then on,
/// absences of workers are tracked even if it does not.
const OWNING_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies a copy by partition, joint epoch and joining replica.
pub(super) type CopyName = (PartitionId, Epoch, WorkerIx);

/// Runs the healing tasks of one shard and tracks their results. The times that it gives to the schedule count from
/// its creation.
pub(super) struct Tasks {
    shard: Arc<HealedShard>,
    instruments: Arc<Instruments>,
    schedule: Schedule,
    rotation: Option<Rotation>,
    positions: Positions,
    /// Whether this frontend has at some time owned all partitions, so that no further put of an earlier frontend
    /// can be chosen.
    pub(super) owned_all: bool,
    running: JoinSet<Outcome>,
    /// Running tasks by tokio id, to identify one that ends or panics.
    names: HashMap<tokio::task::Id, Task>,
    began: Instant,
    /// The copies that were scheduled for the current ring change. Those that are done are also in `copied`.
    called_for: BTreeSet<CopyName>,
    copied: BTreeSet<CopyName>,
    /// The copies that have failed because some key has too few intact replicas, and are not done yet.
    blocked: BTreeSet<CopyName>,
    /// All workers that replicate some partition, including both sides of a ring change.
    workers: BTreeSet<WorkerIx>,
    absences: Absences,
}

/// A task that has ended, and what it found.
pub(super) struct Finished {
    task: Task,
    outcome: Result<(), HealError>,
    found: Found,
}

/// How a task has ended, and what it has found.
type Outcome = (Result<(), HealError>, Found);

enum Found {
    /// The task was a copy, made in this joint epoch.
    Copy(Epoch),
    Compare(Compared),
    /// The task was a comparison that [is needless](Schedule::is_needless), and has read nothing.
    Skipped,
    Collect(Collected),
    Scrub(Scrubbed),
    /// The task was this delta sync, with this result.
    Delta(DeltaJob, Delta),
    /// The task has no result, because the ring changed before it could begin or because it panicked.
    Nothing,
}

/// Returns the schedule's tuning for a shard with these partitions. It is scaled so that all shards together put
/// about the same load on a worker as a single shard does.
fn tuning_of(partitions: Partitions) -> Tuning {
    let shards = (f64::from(PARTITIONS) / partitions.count() as f64).round() as usize;
    Tuning {
        at_once_per_worker: TUNING.at_once_per_worker.div_ceil(shards),
        routine_every: TUNING.routine_every * shards as u32,
        ..TUNING
    }
}

impl Tasks {
    pub(super) fn new(shard: Arc<HealedShard>) -> Self {
        let config = &shard.context.config;
        let put_life = put_life(config.replica_timeout, config.slow_timeout);
        // With several shards, reports of the writes that a worker has missed elsewhere arrive with a delay.
        let is_only = shard.context.partitions == Partitions::ALL;
        let delay = if is_only { Duration::ZERO } else { config.heartbeat_timeout };
        let positions = Positions::new(put_life + delay, config.heartbeat_timeout);
        let tuning = tuning_of(shard.context.partitions);
        Self {
            rotation: Rotation::new(config.scrub_interval),
            shard,
            instruments: Arc::default(),
            schedule: Schedule::new(tuning, rand::random_range(..usize::from(PARTITIONS))),
            positions,
            owned_all: false,
            running: JoinSet::new(),
            names: HashMap::new(),
            began: Instant::now(),
            called_for: BTreeSet::new(),
            copied: BTreeSet::new(),
            blocked: BTreeSet::new(),
            workers: BTreeSet::new(),
            absences: Absences::default(),
        }
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Follows a new configuration: schedules copies for joining replicas and drops work for former
    /// replicas.
    pub(super) fn placed(&mut self) {
        let mut workers = BTreeSet::new();
        let mut epochs = BTreeMap::new();
        for partition in PartitionId::all() {
            let Some(group) = self.shard.workers.group(partition) else { continue };
            let everyone = group.everyone().to_vec();
            workers.extend(everyone.iter().copied());
            if !self.shard.context.partitions.has(partition) {
                continue;
            }
            let joining_replicas: Vec<WorkerIx> =
                everyone.iter().copied().filter(|worker| !group.replicas.contains(worker)).collect();
            self.schedule.place(partition, everyone, &joining_replicas);
            epochs.insert(partition, group.epoch);
            for joining in joining_replicas {
                if self.called_for.insert((partition, group.epoch, joining)) {
                    self.schedule.copy(partition, joining);
                }
            }
        }
        let is_current = |(partition, epoch, _): &CopyName| epochs.get(partition) == Some(epoch);
        self.called_for.retain(is_current);
        self.copied.retain(is_current);
        for worker in &workers {
            self.positions.add(*worker);
        }
        for gone in self.workers.difference(&workers) {
            self.positions.remove(*gone);
        }
        self.absences.retain(|worker| workers.contains(&worker));
        self.workers = workers;
    }

    pub(super) fn has_copied(&self, name: &CopyName) -> bool {
        self.copied.contains(name)
    }

    pub(super) fn is_copying(&self) -> bool {
        self.names.values().any(|task| task.kind == Kind::Copy)
    }

    /// Checks the workers' state, advances journal positions and publishes the backlog.
    pub(super) fn look(&mut self, members: &MembersView) {
        let now = self.now();
        for worker in self.shard.healing.suspects.take_missed() {
            self.positions.missed(worker);
        }
        if !self.owned_all && self.shard.cores.owns_all() {
            self.owned_all = true;
            // This frontend cannot know which writes of earlier frontends were missed.
            self.workers.iter().for_each(|worker| self.positions.lost_track(*worker, now));
        }
        self.positions.resume(&self.out_of_reach(), now);
        let seen = self.seen(members);
        if self.owned_all && self.shard.context.leads() {
            for (worker, seen) in &seen {
                self.positions.observe(*worker, &seen.identity.uuid, seen.journal_seq, now);
            }
        }
        for worker in self.workers.iter().copied() {
            let repairs = self.shard.repairs.standing_with(&self.shard.cores, worker);
            self.positions.repairs(worker, repairs, now);
            let id = self.shard.workers.roster.id_of(worker);
            if id.is_some_and(|id| self.shard.healing.others.lock().behind.contains(&id)) {
                self.positions.missed(worker);
            }
            let present = self.shard.workers.is_available(worker).then(|| Presence {
                life: seen.get(&worker).map(|seen| seen.identity.boot_generation),
                forgotten: repairs.forgotten,
            });
            if self.owned_all || now > OWNING_TIMEOUT {
                match self.absences.observe(worker, present, self.owned_all) {
                    Some(Compare::AtOnce) => {
                        self.shard.healing.suspects.suspect(self.schedule.partitions_of(worker));
                        self.schedule.touched_worker(worker, now);
                    }
                    Some(Compare::InPassing) => self.schedule.started(worker),
                    None => {}
                }
                if present.is_some() && !self.positions.awaits_sync(worker) {
                    let is_left_out = |id| self.positions.is_left_out(worker, id);
                    self.shard.repairs.synced(usize::from(worker), repairs, is_left_out);
                }
                if !self.positions.needs_sync(worker) {
                    let is_open =
                        |id| self.positions.is_left_out(worker, id) || self.shard.healing.suspects.has(id);
                    self.shard.repairs.restored(usize::from(worker), repairs, is_open);
                }
            }
            if present.is_some() && self.positions.is_due(worker, now) {
                self.schedule.delta();
            }
        }
        match self.shard.context.leads() {
            true => self.remember(),
            false => *self.shard.healing.own.lock() = Some(self.summary()),
        }
        self.schedule.set_slow(self.shard.slow_workers(), now);
        self.schedule_scrubs(&seen);
        self.blocked.retain(|name| self.called_for.contains(name) && !self.copied.contains(name));
        self.shard.healing.progress.blocked(self.blocked.len());
        let backlog = self.schedule.backlog(now);
        self.schedule_collections();
        jobs::report(&self.shard, &self.schedule, &backlog, self.names.values(), &self.workers);
        self.instruments.backlog(&backlog);
        self.shard.healing.progress.heals(HealingStatus {
            missed_keys: self.shard.repairs.len(),
            suspect_partitions: backlog.touched,
            oldest_compare_seconds: (backlog.uncompared == 0)
                .then(|| backlog.oldest_compare.unwrap_or_default().as_secs()),
        });
    }

    fn schedule_collections(&mut self) {
        let (now, deletions) = (self.now(), &self.shard.healing.deletions);
        // The tombstones that usually wait take a sixth of the smallest `database-bytes-max`.
        let due = match self.shard.context.holds_writes() {
            true => deletions.with_tombstones(Tombstones::all_due),
            false => deletions.with_tombstones(Tombstones::due),
        };
        due.into_iter().for_each(|partition| self.schedule.collect(partition, now));
        let (shard, peers) = (&self.shard, TaskPeers::new(&self.shard, None));
        self.schedule.hold_collections(|id| peers.stable(id).is_some_and(|group| peers.is_behind(&group)));
        // A partition that lacks a replica, is being copied, is held back or is set aside cannot be collected, however
        // slow the writers are.
        let can_collect = self.called_for.is_empty()
            && self.workers.iter().all(|worker| self.shard.workers.is_available(*worker));
        let overdue =
            deletions.with_tombstones(|it| it.overdue(|id| can_collect && !self.schedule.is_held(id)));
        // A backlog that a slow worker hinders is urgent but slows no writer, so no other condition shows it.
        let is_behind = deletions.note_overdue(overdue, !shard.slow_workers().is_empty());
        let outcome = if is_behind { Err("their collection waits for a slow worker") } else { Ok(()) };
        let first = Some(shard.context.partitions.first);
        shard.context.hub.background().note_in("keeping up with tombstones", first, outcome);
    }

    /// Schedules scrubs of the partitions that heartbeats name as damaged, and of those that are due in the regular
    /// rotation.
    fn schedule_scrubs(&mut self, seen: &BTreeMap<WorkerIx, &Seen>) {
        let (now, own) = (self.now(), self.shard.context.partitions);
        for seen in seen.values() {
            let Some(damage) = seen.report.damage.filter(|damage| damage.partitions() > 0) else { continue };
            for partition in own.iter().filter(|id| damage.is_in(*id)) {
                self.schedule.damaged(partition, now.saturating_sub(seen.age));
            }
        }
        let due = self.rotation.iter_mut().flat_map(|rotation| rotation.due(now, UnixMillis::now()));
        due.filter(|id| own.has(*id)).for_each(|partition| self.schedule.scrub(partition, now));
    }

    /// Schedules scrubs that an operator has ordered. The operator waits for them, so they go before those of the
    /// regular rotation.
    pub(super) fn order_scrubs(&mut self, partitions: Vec<PartitionId>) {
        partitions.into_iter().for_each(|partition| self.schedule.order_scrub(partition));
    }

    /// Schedules the collection of the tombstones that a reading of the whole partition has counted.
    fn collect_counted(&mut self, partition: PartitionId, tombstones: u64) {
        if tombstones > 0 {
            self.shard.healing.deletions.with_tombstones(|it| it.counted(partition, tombstones));
            self.schedule.collect(partition, self.now());
        }
    }

    fn scrub_ended(&mut self, partition: PartitionId, scrubbed: Scrubbed, error: Option<&HealError>) {
        let Scrubbed { compared, found, left } = scrubbed;
        self.instruments.repaired(&compared);
        // Otherwise a routine comparison finds them soon enough.
        if self.workers.len() == 1 {
            self.collect_counted(partition, compared.tombstones);
        }
        if error.is_none() {
            self.schedule.scrubbed(partition, left > 0, self.now());
        }
        let named = |(worker, count)| Some((self.shard.workers.roster.id_of(worker)?, count));
        let found: BTreeMap<_, _> = found.into_iter().filter_map(named).collect();
        if !found.is_empty() {
            tracing::warn!(partition = partition.get(), ?found, left, "a scrub has found damaged copies");
        }
        let failure = error.map(|error| error.describe(|worker| self.shard.workers.roster.id_of(worker)));
        self.shard.healing.scrubs.ended(partition, Findings { rows: compared.rows, found, left }, failure);
    }

    fn summary(&self) -> ShardHealing {
        let mut copied: BTreeSet<_> = self.copied.iter().map(|&(id, epoch, _)| (id, epoch)).collect();
        for &(id, epoch, _) in self.called_for.difference(&self.copied) {
            copied.remove(&(id, epoch));
        }
        let behind =
            self.workers.iter().filter(|worker| !self.owned_all || !self.positions.is_whole(**worker));
        let behind = behind.filter_map(|worker| self.shard.workers.roster.id_of(*worker)).collect();
        ShardHealing { copied, behind }
    }

    /// Sends each worker the positions in its peers' journals that it is confirmed to have reached, for it to store.
    /// If a message is lost, a later one replaces it.
    fn remember(&mut self) {
        for (target, positions) in self.positions.take_confirmed() {
            let peers = TaskPeers::new(&self.shard, None);
            let memory = PeerProgress { positions, witnesses: Vec::new() };
            tokio::spawn(async move { peers.ask(target, SyncRequest::Remember { memory }).await.is_ok() });
        }
    }

    /// The partitions that cannot be compared, because one of their replicas is away.
    fn out_of_reach(&self) -> BTreeSet<PartitionId> {
        let away = self.workers.iter().filter(|worker| !self.shard.workers.is_available(**worker));
        away.flat_map(|worker| self.schedule.partitions_of(*worker)).collect()
    }

    /// The last heartbeat of each member.
    fn seen<'a>(&self, members: &'a MembersView) -> BTreeMap<WorkerIx, &'a Seen> {
        let seen = members.workers.iter().filter_map(|worker| Some((&worker.id, worker.seen.as_ref()?)));
        seen.filter_map(|(id, seen)| Some((self.shard.workers.roster.find(id, &seen.identity.uuid)?, seen)))
            .collect()
    }

    /// Starts every task that may start now.
    pub(super) fn start(&mut self, members: impl Fn() -> MembersView) {
        let now = self.now();
        let is_available = |worker: &WorkerIx| self.shard.workers.is_available(*worker);
        let usable: BTreeSet<WorkerIx> = self.workers.iter().copied().filter(is_available).collect();
        let is_paused = |kind: &Kind| self.shard.context.hub.scheduler().is_paused(job_of(*kind));
        self.schedule.pause(Kind::ALL.into_iter().filter(is_paused).collect());
        while let Some(task) = self.schedule.next(now, |worker| usable.contains(&worker)) {
            let (peers, instruments) =
                (TaskPeers::new(&self.shard, Some(job_of(task.kind))), self.instruments.clone());
            let run = match task.work {
                Work::Copy { partition, joining } => run_copy(peers, instruments, partition, joining).boxed(),
                Work::Compare { .. } if self.schedule.is_needless(&task) => {
                    std::future::ready((Ok(()), Found::Skipped)).boxed()
                }
                Work::Compare { partition } => run_compare(peers, instruments, partition).boxed(),
                Work::Collect { partition } => {
                    let selection = self.shard.healing.deletions.with_tombstones(|it| it.take(partition));
                    run_collect(peers, instruments, partition, selection).boxed()
                }
                Work::Scrub { partition } => {
                    self.shard.healing.scrubs.began(partition);
                    run_scrub(peers, partition).boxed()
                }
                Work::Delta => {
                    let is_due = |worker: &WorkerIx| self.positions.is_due(*worker, now);
                    let targets: Vec<WorkerIx> = usable.iter().copied().filter(is_due).collect();
                    let (partitions, left_out) = (self.shard.context.partitions, self.out_of_reach());
                    let in_reach = partitions.iter().filter(|id| !left_out.contains(id));
                    let groups = in_reach.filter_map(|id| self.shard.workers.group(id));
                    let shared = groups.filter(|group| targets.iter().any(|target| group.contains(*target)));
                    let sharers: BTreeSet<WorkerIx> = shared.flat_map(|group| group.everyone()).collect();
                    let members = members();
                    let seen = self.seen(&members).into_iter().filter(|(worker, _)| sharers.contains(worker));
                    let peer = |(worker, seen): (WorkerIx, &Seen)| Peer {
                        worker,
                        uuid: seen.identity.uuid.clone(),
                        journal_seq: seen.journal_seq,
                    };
                    let job = DeltaJob { partitions, left_out, targets, peers: seen.map(peer).collect() };
                    run_delta(peers, instruments, job).boxed()
                }
            };
            self.names.insert(self.running.spawn(run).id(), task);
        }
    }

    /// Waits for a task to end, or forever if none is running. Cancel-safe.
    pub(super) async fn finished(&mut self) -> Option<Finished> {
        let Some(ended) = self.running.join_next_with_id().await else { return std::future::pending().await };
        let (name, (outcome, found)) = ended.unwrap_or_else(|error| {
            tracing::error!(%error, "a healing task has panicked; it will be tried again");
            (error.id(), (Err(HealError::Panicked), Found::Nothing))
        });
        Some(Finished { task: self.names.remove(&name)?, outcome, found })
    }

    pub(super) fn ended(&mut self, Finished { task, outcome, found }: Finished) {
        let (now, kind, began) = (self.now(), task.kind, task.began);
        let id_of = |worker| self.shard.workers.roster.id_of(worker);
        let error = outcome.as_ref().err().map(|error| error.describe(id_of));
        if let Some(error) = &error {
            tracing::debug!(kind = kind.into_str(), work = ?task.work, %error, "a healing task failed; will try again");
        }
        let how = Ended::of(kind, &outcome);
        // Work that meets a ring change, or a replica that is catching up, has only to wait.
        let is_failure = !matches!(outcome, Err(HealError::Moved | HealError::Behind));
        let noted = error.filter(|_| is_failure).map_or(Ok(()), Err);
        let is_out_of_room = outcome.as_ref().is_err_and(HealError::is_lack_of_room);
        if kind == Kind::Touched {
            // If all comparisons fail, a partition's next turn may come too late to continue its series of failures.
            self.shard.context.hub.background().note(activity(kind), noted.clone());
        }
        // Copies are given up together, and the next change may never get to the same partition.
        let partition = task.work.partition().filter(|_| kind != Kind::Copy);
        self.shard.context.hub.background().note_in(activity(kind), partition, noted);
        match (found, task.work) {
            (Found::Copy(epoch), Work::Copy { partition, joining })
                if how == Ended::Done && self.copied.insert((partition, epoch, joining)) =>
            {
                self.shard.healing.progress.copied();
            }
            (Found::Copy(epoch), Work::Copy { partition, joining }) if outcome == Err(HealError::Damaged) => {
                self.blocked.insert((partition, epoch, joining));
            }
            (found, Work::Scrub { partition }) => {
                let scrubbed =
                    if let Found::Scrub(scrubbed) = found { scrubbed } else { Scrubbed::default() };
                self.scrub_ended(partition, scrubbed, outcome.as_ref().err());
            }
            (Found::Compare(compared), Work::Compare { partition }) => {
                if how == Ended::Done || is_out_of_room {
                    let is_waiting = || self.schedule.pending(partition).any(|kind| kind == Kind::Touched);
                    self.shard.healing.suspects.compared(partition, is_waiting);
                }
                self.collect_counted(partition, compared.tombstones);
                if !compared.unsettled.is_empty() {
                    self.schedule.unsettled(partition, now);
                }
            }
            (Found::Skipped, Work::Compare { partition })
                if self.shard.healing.deletions.with_tombstones(|it| it.review(partition)) =>
            {
                self.schedule.collect(partition, now);
            }
            (Found::Collect(found), Work::Collect { partition }) if how == Ended::Done => {
                self.shard.healing.deletions.with_tombstones(|it| it.put_back(partition, found.left));
            }
            (_, Work::Collect { partition }) => {
                self.shard.healing.deletions.with_tombstones(|it| it.add_nameless(partition))
            }
            (Found::Delta(DeltaJob { targets, left_out, .. }, delta), _) => {
                self.shard.healing.suspects.suspect(delta.later.iter().copied());
                delta.later.iter().for_each(|partition| self.schedule.touched(*partition, now));
                if how == Ended::Done || is_out_of_room {
                    targets.iter().for_each(|target| self.positions.left_out(*target, &left_out));
                }
                if is_out_of_room {
                    for target in &targets {
                        let is_full = delta.compared.out_of_room.contains(target);
                        self.positions.ran_out_of_room(*target, began, is_full);
                    }
                }
                if how == Ended::Done {
                    targets.iter().for_each(|target| self.positions.synced(*target, began));
                    tracing::debug!(
                        ?targets,
                        keys = delta.keys,
                        rows = delta.compared.replicated,
                        "delta sync done"
                    );
                }
            }
            _ => {}
        }
        self.instruments.ended(kind, how);
        self.schedule.ended(task, how, now);
    }
}

async fn run_copy(
    peers: TaskPeers,
    instruments: Arc<Instruments>,
    partition: PartitionId,
    joining: WorkerIx,
) -> Outcome {
    let shard = &peers.shard;
    let is_joining =
        |group: &Group| group.is_joint() && group.contains(joining) && !group.replicas.contains(&joining);
    let Some(group) = shard.workers.group(partition).filter(is_joining) else {
        return (Err(HealError::Moved), Found::Nothing);
    };
    let (up, down): (Vec<WorkerIx>, Vec<WorkerIx>) =
        group.replicas.iter().partition(|worker| shard.workers.is_available(**worker));
    let (old, name) = ([up, down].concat(), rand::random());
    let job = CopyJob { partition, epoch: group.epoch, old, joining, name };
    let (mut done, mut told) = (Copied::default(), Copied::default());
    let mut progress = |now: &Copied| {
        instruments.copied(&told, now);
        shard.healing.progress.sent(&told, now);
        told = *now;
    };
    let outcome = copy::copy(&peers, &job, &mut done, &mut progress).await;
    progress(&done);
    if done.is_acknowledged {
        shard.healing.own_copies.lock().insert(partition, joining, job.epoch);
    }
    (outcome, Found::Copy(job.epoch))
}

async fn run_compare(peers: TaskPeers, instruments: Arc<Instruments>, partition: PartitionId) -> Outcome {
    let mut done = Compared::default();
    let outcome = match peers.stable(partition) {
        Some(group) => compare::compare(&peers, &group, &mut done).await,
        None => Err(HealError::Moved),
    };
    match &outcome {
        Ok(()) => instruments.compared(&done),
        Err(_) => instruments.repaired(&done),
    }
    (outcome, Found::Compare(done))
}

async fn run_collect(
    peers: TaskPeers,
    instruments: Arc<Instruments>,
    partition: PartitionId,
    selection: Selection,
) -> Outcome {
    let mut done = Collected::default();
    let outcome = match peers.stable(partition) {
        Some(group) => collect::collect(&peers, &group, &selection, &mut done).await,
        None => Err(HealError::Moved),
    };
    instruments.collected(&done);
    peers.shard.healing.deletions.collected(done.collected);
    (outcome, Found::Collect(done))
}

async fn run_scrub(owner: TaskPeers, partition: PartitionId) -> Outcome {
    let mut done = Scrubbed::default();
    let outcome = match owner.stable(partition) {
        Some(group) => Box::pin(scrub::scrub(&owner, &group, &mut done)).await,
        None => Err(HealError::Moved),
    };
    (outcome, Found::Scrub(done))
}

async fn run_delta(peers: TaskPeers, instruments: Arc<Instruments>, job: DeltaJob) -> Outcome {
    let mut done = Delta::default();
    let outcome = delta::delta(&peers, &job, &mut done).await;
    instruments.delta(&done);
    (outcome, Found::Delta(job, done))
}

/// Describes a kind of task in words for operators, who see them in reports of failing background work.
fn activity(kind: Kind) -> &'static str {
    match kind {
        Kind::Copy => "copying partitions",
        Kind::Damage | Kind::Scrub => "scrubbing",
        Kind::Touched | Kind::Routine => "comparing replicas",
        Kind::Delta => "the delta sync",
        Kind::Collect => "collecting tombstones",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_that_meets_a_ring_change_does_not_count_as_failing() {
        let partition = PartitionId::MIN;
        for schedule in [Schedule::touched, Schedule::collect, Schedule::scrub] {
            for (error, is_reported) in [(HealError::Moved, false), (HealError::Damaged, true)] {
                let (_cluster, shard) = crate::Cluster::for_tests().await;
                let mut tasks = Tasks::new(shard.clone());
                tasks.schedule.place(partition, vec![0, 1, 2], &[]);
                schedule(&mut tasks.schedule, partition, Duration::ZERO);
                let task = tasks.schedule.next(Duration::ZERO, |_| true).unwrap();

                let (background, work) =
                    (shard.context.hub.background(), (activity(task.kind), Some(partition)));
                let earlier = Instant::now().checked_sub(Duration::from_secs(20)).unwrap();
                background.note_at(work, Some("w1 is away".to_owned()), earlier);
                tasks.ended(Finished { task, outcome: Err(error), found: Found::Nothing });

                assert_eq!(background.symptoms(Instant::now()).len(), usize::from(is_reported), "{work:?}");
                assert_eq!(tasks.schedule.pending(partition).count(), 1, "{work:?} is tried again");
            }
        }
    }

    #[test]
    fn a_failure_names_the_worker_by_its_id() {
        let why = tercet_healing::Unanswered::Refused(tercet_common::Refusal::NoRoom);
        let id_of = |worker| tercet_common::WorkerId::new(["kv-a", "kv-b"][usize::from(worker)]).ok();
        assert_eq!(HealError::Worker { worker: 1, why: why.clone() }.describe(id_of), format!("kv-b: {why}"));
        assert_eq!(HealError::Malformed { worker: 0 }.describe(id_of), "kv-a gave a malformed answer");
        assert_eq!(HealError::Moved.describe(id_of), HealError::Moved.to_string());
    }

    #[test]
    fn the_shards_share_a_workers_tasks_and_each_has_one() {
        for (shards, tasks) in [(1, 8), (2, 4), (3, 3), (8, 1), (64, 1)] {
            for tuning in Partitions::split(shards).map(tuning_of) {
                assert_eq!(
                    (tuning.at_once_per_worker, tuning.routine_every),
                    (tasks, TUNING.routine_every * shards as u32)
                );
            }
        }
    }
}
