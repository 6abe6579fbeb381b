//! Decides which healing work comes next.
//!
//! ```text
//! copies of ring changes   a partition is one failure from losing its quorum until they are done
//! repairs of damage        scrubs of the partitions that heartbeats name
//! partitions touched       by a fault: replicas may differ, and reads pay for it
//! delta syncs              of workers that were away
//! collections              of tombstones that a comparison has counted, or that deletions have piled up
//! scrubs                   that an operator has ordered, and then those whose turn has come
//! routine comparisons      the partition compared longest ago, for good, at a low rate; one after the other
//!                          while there are some whose replicas have started since
//! ```
//!
//! More urgent kinds go first. A partition has one task at a time, and a worker only a few of each [`Group`]. A scrub
//! that can wait is the exception: it may take minutes, so it keeps only other scrubs out of its partition. A failed
//! task is retried with exponential backoff. How fast the tasks run beside clients is up to the scheduler.
//!
//! Collections, routine scrubs and routine comparisons need all replicas, and restore no redundancy. So they are *set
//! aside* while a replica is slow. Each has a deadline from which it begins all the same, so none starves.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_common::{PARTITIONS, PartitionId};
use tercet_core::WorkerIx;

use super::HealError;

/// A kind of work, the most urgent first. The names are the released ones of metrics and status.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Kind {
    Copy,
    Damage,
    Touched,
    Delta,
    Collect,
    #[strum(serialize = "verify")]
    Scrub,
    #[strum(serialize = "scrub")]
    Routine,
}

impl Kind {
    pub const ALL: [Self; 7] =
        [Self::Copy, Self::Damage, Self::Touched, Self::Delta, Self::Collect, Self::Scrub, Self::Routine];
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Work {
    Copy {
        partition: PartitionId,
        joining: WorkerIx,
    },
    Compare {
        partition: PartitionId,
    },
    Collect {
        partition: PartitionId,
    },
    Scrub {
        partition: PartitionId,
    },
    /// A delta sync. One sync serves all workers that need one.
    Delta,
}

impl Work {
    pub fn partition(self) -> Option<PartitionId> {
        match self {
            Self::Copy { partition, .. }
            | Self::Compare { partition }
            | Self::Collect { partition }
            | Self::Scrub { partition } => Some(partition),
            Self::Delta => None,
        }
    }

    fn group(self) -> Group {
        match self {
            Self::Copy { .. } => Group::Copies,
            Self::Collect { .. } => Group::Collections,
            Self::Compare { .. } | Self::Scrub { .. } | Self::Delta => Group::Others,
        }
    }
}

/// A group of tasks that are counted together. The limits on concurrent tasks apply to each group by itself. They
/// differ between groups, so with a common count, a steady flow of tasks with a higher limit would keep those with a
/// lower limit waiting for ever.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    Copies,
    Collections,
    Others,
}

/// A running task. Pass it to [`Schedule::ended`] when it ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Task {
    pub kind: Kind,
    pub work: Work,
    pub began: Duration,
    /// The workers whose limit of concurrent tasks this task counts against.
    workers: Vec<WorkerIx>,
    failures: u32,
}

/// How a task ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    Done,
    /// The task has failed, and is tried again later.
    Failed,
    /// The task is no longer needed, because the ring has changed.
    Obsolete,
}

impl Ended {
    /// Classifies the outcome of a task. A ring change makes a copy obsolete. All other work is retried in the new
    /// epoch.
    pub fn of(kind: Kind, outcome: &Result<(), HealError>) -> Self {
        match outcome {
            Ok(()) => Self::Done,
            Err(HealError::Moved) if kind == Kind::Copy => Self::Obsolete,
            Err(_) => Self::Failed,
        }
    }
}

/// The factor by which the limits on concurrent tasks are raised for copies of a partition that has lost a replica.
/// Such a partition is one failure away from losing its quorum.
const URGENT: usize = 2;
/// The divisor by which the limits on concurrent tasks are lowered for copies whose replicas are all usable. Such a
/// copy is part of a planned change, and can wait.
const PLANNED: usize = 2;
/// The most tasks of [`Kind::Scrub`] that run at once. They mostly pause while clients are active, so they have this
/// limit of their own, and do not count against a worker's tasks.
const SCRUBS_AT_ONCE: usize = 4;
/// How long after a scrub the heartbeats that report damage in its partition are ignored, since they may describe
/// the time before it. The wait doubles with each scrub that leaves damage, because such a scrub renews the
/// partition's term.
const RESCRUB_AFTER: Duration = Duration::from_secs(2);
const RESCRUB_AFTER_MAX: Duration = Duration::from_mins(5);
/// The longest time for which a collection, a routine scrub or a partition's first routine comparison is set aside.
const SET_ASIDE_MAX: Duration = Duration::from_mins(5);
/// The age of a partition's last comparison up to which the next routine one is set aside. That is twice the usual age.
const COMPARISON_AGE_MAX: Duration = Duration::from_hours(2);

/// The limits on concurrent healing tasks, and the intervals of routine comparisons and retries.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// The most tasks of one [`Group`] that run at once. `at_once_per_worker` is the limit for each worker.
    /// [`URGENT`] and [`PLANNED`] change both for copies.
    pub at_once: usize,
    pub at_once_per_worker: usize,
    /// Time between two routine comparisons. Comparing the whole ring takes 1024 times as long.
    pub routine_every: Duration,
    /// No routine comparison begins before this time.
    pub first_routine: Duration,
    /// How long a task waits after its first failure; the wait doubles up to `retry_after_max`.
    pub retry_after: Duration,
    pub retry_after_max: Duration,
}

/// Pending work, for status and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Backlog {
    pub copies: usize,
    pub damaged: usize,
    pub touched: usize,
    pub deltas: usize,
    pub collections: usize,
    pub scrubs: usize,
    pub under_way: usize,
    /// Partitions that were not compared since this frontend or one of their replicas started.
    pub uncompared: usize,
    /// Age of the oldest comparison, among the partitions that were compared at all.
    pub oldest_compare: Option<Duration>,
}

impl Backlog {
    pub fn of(&self, kind: Kind) -> usize {
        match kind {
            Kind::Copy => self.copies,
            Kind::Damage => self.damaged,
            Kind::Touched => self.touched,
            Kind::Delta => self.deltas,
            Kind::Collect => self.collections,
            Kind::Scrub => self.scrubs,
            Kind::Routine => self.uncompared,
        }
    }
}

/// The schedule's state of one partition.
#[derive(smart_default::SmartDefault)]
struct PartitionEntry {
    /// The partition's replicas, including both sides of a ring change. It is empty until they are known.
    workers: Vec<WorkerIx>,
    joint: bool,
    /// The kind of the task that has the partition. It is never [`Kind::Scrub`], which sets `is_scrubbed` instead.
    busy: Option<Kind>,
    is_scrubbed: bool,
    /// Whether the partition's collection waits for a replica that is behind.
    is_held: bool,
    compared: Option<Duration>,
    /// The deadline of the partition's next routine comparison. A restart of a replica does not move it.
    #[default(SET_ASIDE_MAX)]
    routine_deadline: Duration,
    /// Whether a replica has restarted since the partition's running task began, so that the task does not count as
    /// a comparison.
    outdated: bool,
    /// The backoff for scrubs of this partition: how many in a row have left damage, and the time from which reports
    /// of damage count again.
    rescrub: Waiting,
}

/// The retry state of a waiting task: how often it has failed, and the earliest time at which it may begin.
#[derive(Clone, Copy, Default)]
struct Waiting {
    failures: u32,
    not_before: Duration,
    /// The time from which the task begins even beside a slow replica. It is zero for one that is never set aside. That
    /// includes every retry, which has had its wait.
    deadline: Duration,
}

impl Waiting {
    /// Returns the state of a new task that may be set aside.
    fn patient(due: Duration) -> Self {
        Self { failures: 0, not_before: due, deadline: due + SET_ASIDE_MAX }
    }
}

/// The number of running tasks of one [`Group`], in all and for each worker that has any.
#[derive(Default)]
struct Running {
    tasks: usize,
    by_worker: BTreeMap<WorkerIx, usize>,
}

impl Running {
    fn add(&mut self, workers: &[WorkerIx]) {
        self.tasks += 1;
        workers.iter().for_each(|worker| *self.by_worker.entry(*worker).or_default() += 1);
    }

    fn remove(&mut self, workers: &[WorkerIx]) {
        self.tasks -= 1;
        self.by_worker.retain(|worker, tasks| {
            *tasks -= usize::from(workers.contains(worker));
            *tasks > 0
        });
    }
}

/// The waiting and running healing tasks.
#[derive(derive_new::new)]
pub struct Schedule {
    tuning: Tuning,
    #[new(value = "(0..PARTITIONS).map(|_| PartitionEntry::default()).collect()")]
    places: Vec<PartitionEntry>,
    #[new(default)]
    waiting: BTreeMap<(Kind, Work), Waiting>,
    /// The running tasks, indexed by their [`Group`].
    #[new(default)]
    running: [Running; 3],
    /// The kinds of which no task begins.
    #[new(default)]
    paused: Vec<Kind>,
    /// The workers that are slow, and the time at which that was stated. Deadlines are judged by that time.
    #[new(default)]
    slow: (Vec<WorkerIx>, Duration),
    #[new(default)]
    syncing: bool,
    /// The number of running tasks of [`Kind::Scrub`].
    #[new(default)]
    scrubs: usize,
    #[new(default)]
    next_routine: Duration,
    #[new(default)]
    routine_runs: bool,
    /// The partition that goes first among those that are equally due for a routine comparison. Choose it at
    /// random, so that frequent failovers do not keep the routine comparison among the same partitions.
    routine_from: usize,
}

impl Schedule {
    /// Sets a partition's replicas, old and new. Drops waiting copies to workers that are not among
    /// `joining_replicas`.
    pub fn place(&mut self, partition: PartitionId, workers: Vec<WorkerIx>, joining_replicas: &[WorkerIx]) {
        let place = &mut self.places[partition.index()];
        (place.workers, place.joint) = (workers, !joining_replicas.is_empty());
        let copy_to = |joining| (Kind::Copy, Work::Copy { partition, joining });
        let copies = copy_to(WorkerIx::MIN)..=copy_to(WorkerIx::MAX);
        let is_void =
            |work: &Work| !matches!(work, Work::Copy { joining, .. } if joining_replicas.contains(joining));
        self.waiting.extract_if(copies, |(_, work), _| is_void(work)).for_each(drop);
    }

    /// Sets the kinds of which no further task begins. Running tasks go on, since they keep others from their partitions.
    pub fn pause(&mut self, kinds: Vec<Kind>) {
        self.paused = kinds;
    }

    /// Sets the workers that are slow. Call it regularly, since only this call lets deadlines pass. Running tasks go on.
    pub fn set_slow(&mut self, workers: Vec<WorkerIx>, now: Duration) {
        self.slow = (workers, now);
    }

    /// Whether work with this deadline waits because one of its workers is slow.
    fn is_set_aside(&self, work: Work, deadline: Duration) -> bool {
        let (slow, now) = &self.slow;
        *now < deadline && slow.iter().any(|worker| self.workers_of(work).contains(worker))
    }

    fn is_routine_set_aside(&self, partition: PartitionId) -> bool {
        self.is_set_aside(Work::Compare { partition }, self.places[partition.index()].routine_deadline)
    }

    /// Whether some task of this kind waits because one of its workers is slow.
    pub fn has_set_aside(&self, kind: Kind) -> bool {
        if kind == Kind::Routine {
            return PartitionId::all().any(|partition| self.is_routine_set_aside(partition));
        }
        self.waiting.iter().any(|((of, work), it)| *of == kind && self.is_set_aside(*work, it.deadline))
    }

    pub fn copy(&mut self, partition: PartitionId, joining: WorkerIx) {
        self.wait(Kind::Copy, Work::Copy { partition, joining });
    }

    /// Schedules a comparison, because the replicas may differ. The one that has been due for longest goes first.
    pub fn touched(&mut self, partition: PartitionId, due: Duration) {
        let new = Waiting { not_before: due, ..Waiting::default() };
        self.waiting.entry((Kind::Touched, Work::Compare { partition })).or_insert(new);
    }

    /// Schedules another comparison of a partition whose last one met keys that were being written. It begins after
    /// a pause, so that it does not keep other partitions waiting.
    pub fn unsettled(&mut self, partition: PartitionId, now: Duration) {
        self.touched(partition, now + self.tuning.retry_after);
    }

    /// Schedules a comparison of all partitions of a worker that missed unknown writes.
    pub fn touched_worker(&mut self, worker: WorkerIx, now: Duration) {
        self.partitions_of(worker).into_iter().for_each(|partition| self.touched(partition, now));
    }

    /// Notes that a worker has restarted. It should lack nothing, so its partitions only move to the front of the
    /// routine comparison.
    pub fn started(&mut self, worker: WorkerIx) {
        for partition in self.partitions_of(worker) {
            let place = &mut self.places[partition.index()];
            (place.compared, place.outdated) = (None, place.busy.is_some());
        }
        // Begin with the first of them now.
        self.next_routine = Duration::ZERO;
    }

    /// The partitions of which the worker is a replica.
    pub fn partitions_of(&self, worker: WorkerIx) -> Vec<PartitionId> {
        let holds = |id: &PartitionId| self.places[id.index()].workers.contains(&worker);
        PartitionId::all().filter(holds).collect()
    }

    /// Schedules a delta sync. Ignored while one is running; the caller asks again afterwards.
    pub fn delta(&mut self) {
        if !self.syncing {
            self.wait(Kind::Delta, Work::Delta);
        }
    }

    /// Schedules the collection of the partition's tombstones. The one that has been due for longest goes first.
    pub fn collect(&mut self, partition: PartitionId, now: Duration) {
        self.waiting.entry((Kind::Collect, Work::Collect { partition })).or_insert(Waiting::patient(now));
    }

    /// Decides anew which of the waiting collections are held back, because a replica of their partition is behind.
    pub fn hold_collections(&mut self, is_behind: impl Fn(PartitionId) -> bool) {
        let of = |partition| (Kind::Collect, Work::Collect { partition });
        let waiting = self.waiting.range(of(PartitionId::MIN)..=of(PartitionId::MAX));
        for partition in waiting.filter_map(|((_, work), _)| work.partition()) {
            self.places[partition.index()].is_held = is_behind(partition);
        }
    }

    /// Whether the partition's collection, if one waits, is [held back](Self::hold_collections), set aside, or kept
    /// out by a task of another kind.
    pub fn is_held(&self, partition: PartitionId) -> bool {
        let (place, work) = (&self.places[partition.index()], Work::Collect { partition });
        place.is_held
            || place.busy.is_some_and(|kind| kind != Kind::Collect)
            || self.waiting.get(&(Kind::Collect, work)).is_some_and(|it| self.is_set_aside(work, it.deadline))
    }

    /// Schedules a scrub of a partition that a heartbeat, received at `heard`, reports as damaged. A report from too
    /// soon after the last scrub is ignored.
    pub fn damaged(&mut self, partition: PartitionId, heard: Duration) {
        if heard >= self.places[partition.index()].rescrub.not_before {
            self.wait(Kind::Damage, Work::Scrub { partition });
        }
    }

    /// Schedules a routine scrub. The one that has been due for longest goes first.
    pub fn scrub(&mut self, partition: PartitionId, due: Duration) {
        let new = Waiting::patient(due);
        let waiting = self.waiting.entry((Kind::Scrub, Work::Scrub { partition })).or_insert(new);
        waiting.not_before = waiting.not_before.min(due);
    }

    /// Schedules a scrub that an operator waits for. It goes before the routine ones, and is never set aside.
    pub fn order_scrub(&mut self, partition: PartitionId) {
        let waiting = self.waiting.entry((Kind::Scrub, Work::Scrub { partition })).or_default();
        (waiting.not_before, waiting.deadline) = (Duration::ZERO, Duration::ZERO);
    }

    /// Notes that a scrub has reached the end of the partition, which settles all reports of damage so far. If it
    /// has left damage, the wait before the next one doubles.
    pub fn scrubbed(&mut self, partition: PartitionId, has_left_damage: bool, now: Duration) {
        self.waiting.remove(&(Kind::Damage, Work::Scrub { partition }));
        let rescrub = &mut self.places[partition.index()].rescrub;
        rescrub.failures = if has_left_damage { rescrub.failures.saturating_add(1) } else { 0 };
        rescrub.not_before = now + (RESCRUB_AFTER * (1 << rescrub.failures.min(16))).min(RESCRUB_AFTER_MAX);
    }

    fn wait(&mut self, kind: Kind, work: Work) {
        self.waiting.entry((kind, work)).or_default();
    }

    /// The next task, if one may begin now. `usable` says whether a worker can be asked; it is
    /// called for each waiting task.
    pub fn next(&mut self, now: Duration, usable: impl Fn(WorkerIx) -> bool) -> Option<Task> {
        // Sorted by kind first.
        let ready = self
            .waiting
            .iter()
            .filter(|((kind, _), waiting)| waiting.not_before <= now && !self.paused.contains(kind));
        let mut startable = ready
            .filter(|((_, work), waiting)| !self.is_set_aside(*work, waiting.deadline))
            .filter(|((kind, work), _)| {
                (*kind != Kind::Scrub || self.scrubs < SCRUBS_AT_ONCE) && self.may_begin(*work, &usable)
            })
            .peekable();
        // Within a kind that may never run out of work, the task that has been due for longest goes first.
        let found = startable
            .next_if(|((kind, _), _)| *kind < Kind::Touched)
            .or_else(|| startable.min_by_key(|((kind, _), waiting)| (*kind, waiting.not_before)));
        let (kind, work, failures) = match found {
            Some((&(kind, work), waiting)) => (kind, work, waiting.failures),
            None => (Kind::Routine, self.routine(now, &usable)?, 0),
        };
        self.waiting.remove(&(kind, work));
        Some(self.begin(kind, work, failures, now))
    }

    fn workers_of(&self, work: Work) -> &[WorkerIx] {
        work.partition().map_or(&[], |partition| &self.places[partition.index()].workers)
    }

    fn may_begin(&self, work: Work, usable: &impl Fn(WorkerIx) -> bool) -> bool {
        if let Some(place) = work.partition().map(|partition| &self.places[partition.index()]) {
            let copies = matches!(work, Work::Copy { .. });
            let is_held = place.is_held && work.group() == Group::Collections;
            let is_taken = place.busy.is_some() || place.is_scrubbed && matches!(work, Work::Scrub { .. });
            if is_taken || place.workers.is_empty() || place.joint != copies || is_held {
                return false;
            }
        }
        let workers = self.workers_of(work);
        let Tuning { at_once, at_once_per_worker: each, .. } = self.tuning;
        let (at_once, each) = match work {
            Work::Copy { .. } if workers.iter().all(|worker| usable(*worker)) => {
                (at_once.div_ceil(PLANNED), each.div_ceil(PLANNED))
            }
            Work::Copy { .. } => (at_once * URGENT, each * URGENT),
            _ => (at_once, each),
        };
        let running = &self.running[work.group() as usize];
        if running.tasks >= at_once {
            return false;
        }
        let free = |worker: &WorkerIx| running.by_worker.get(worker).is_none_or(|tasks| *tasks < each);
        match work {
            // A copy does not need the old replicas that are gone.
            Work::Copy { joining, .. } => {
                usable(joining) && workers.iter().filter(|worker| usable(**worker)).all(free)
            }
            _ => workers.iter().all(|worker| usable(*worker) && free(worker)),
        }
    }

    /// Returns the next routine comparison, if one is due: that of the partition which was compared longest ago.
    /// Partitions that were never compared take turns, however often their replicas restart.
    fn routine(&self, now: Duration, usable: &impl Fn(WorkerIx) -> bool) -> Option<Work> {
        if self.routine_runs
            || self.paused.contains(&Kind::Routine)
            || now < self.next_routine.max(self.tuning.first_routine)
        {
            return None;
        }
        let ring =
            PartitionId::all().skip(self.routine_from).chain(PartitionId::all().take(self.routine_from));
        let mut oldest: Option<(Option<Duration>, Work)> = None;
        for partition in ring {
            let (compared, work) = (self.compared(partition), Work::Compare { partition });
            // A failed comparison waits among the other tasks; the routine comparison goes on with the next
            // partition.
            if oldest.is_none_or(|(at, _)| compared < at)
                && !self.waiting.contains_key(&(Kind::Touched, work))
                && !self.is_routine_set_aside(partition)
                && self.may_begin(work, usable)
            {
                if compared.is_none() {
                    return Some(work);
                }
                oldest = Some((compared, work));
            }
        }
        oldest.map(|(_, work)| work)
    }

    fn running_mut(&mut self, work: Work) -> &mut Running {
        &mut self.running[work.group() as usize]
    }

    fn begin(&mut self, kind: Kind, work: Work, failures: u32, now: Duration) -> Task {
        let workers = if kind == Kind::Scrub { Vec::new() } else { self.workers_of(work).to_vec() };
        self.scrubs += usize::from(kind == Kind::Scrub);
        self.running_mut(work).add(&workers);
        if let Some(partition) = work.partition() {
            match kind {
                Kind::Scrub => self.places[partition.index()].is_scrubbed = true,
                _ => self.places[partition.index()].busy = Some(kind),
            }
        }
        self.syncing |= work == Work::Delta;
        if kind == Kind::Routine {
            self.routine_runs = true;
            self.routine_from = work.partition().map_or(0, |partition| partition.index() + 1);
            self.next_routine = now + self.tuning.routine_every;
        }
        Task { kind, work, began: now, workers, failures }
    }

    /// Records the end of a task, and schedules a retry if it failed.
    pub fn ended(&mut self, task: Task, how: Ended, now: Duration) {
        self.running_mut(task.work).remove(&task.workers);
        self.scrubs -= usize::from(task.kind == Kind::Scrub);
        if let Some(partition) = task.work.partition() {
            let place = &mut self.places[partition.index()];
            match task.kind {
                Kind::Scrub => place.is_scrubbed = false,
                _ => place.busy = None,
            }
            let outdated = task.kind != Kind::Scrub && std::mem::take(&mut place.outdated);
            if task.kind == Kind::Routine {
                self.routine_runs = false;
                if place.compared.is_none() {
                    self.next_routine = now;
                }
            }
            if how == Ended::Done && matches!(task.work, Work::Compare { .. }) && !outdated {
                (place.compared, place.routine_deadline) = (Some(now), now + COMPARISON_AGE_MAX);
            }
        }
        self.syncing &= task.work != Work::Delta;
        if how == Ended::Failed {
            let kind = if task.kind == Kind::Routine { Kind::Touched } else { task.kind };
            let failures = task.failures.saturating_add(1);
            let wait = self.tuning.retry_after.saturating_mul(1 << task.failures.min(16));
            let not_before = now + wait.min(self.tuning.retry_after_max);
            // It may have been asked for again meanwhile.
            self.waiting.insert((kind, task.work), Waiting { failures, not_before, ..Waiting::default() });
        }
    }

    /// Whether a task is a routine comparison that could find nothing new: its partition has one replica, and has been
    /// read since that started. Reading it again would draw every row from a database that may charge for its traffic.
    pub fn is_needless(&self, task: &Task) -> bool {
        let place = task.work.partition().map(|partition| &self.places[partition.index()]);
        task.kind == Kind::Routine && place.is_some_and(|it| it.workers.len() == 1 && it.compared.is_some())
    }

    /// When the partition was last compared in full by this frontend.
    pub fn compared(&self, partition: PartitionId) -> Option<Duration> {
        self.places[partition.index()].compared
    }

    /// The kinds of work waiting for a partition, most urgent first.
    pub fn pending(&self, partition: PartitionId) -> impl Iterator<Item = Kind> {
        let of_it = self.waiting.keys().filter(move |(_, work)| work.partition() == Some(partition));
        of_it.map(|(kind, _)| *kind)
    }

    /// Whether a running routine comparison or scrub keeps more urgent work out of its partition.
    pub fn is_in_the_way(&self, task: &Task) -> bool {
        let keeps_out = match task.kind {
            Kind::Routine => Kind::Copy..=Kind::Collect,
            Kind::Scrub => Kind::Damage..=Kind::Damage,
            _ => return false,
        };
        self.waiting.iter().any(|((kind, work), waiting)| {
            keeps_out.contains(kind)
                && work.partition() == task.work.partition()
                && !self.is_set_aside(*work, waiting.deadline)
        })
    }

    pub fn backlog(&self, now: Duration) -> Backlog {
        let waiting = |kind| self.waiting.keys().filter(|(of, _)| *of == kind).count();
        let known = || self.places.iter().filter(|place| !place.workers.is_empty());
        Backlog {
            copies: waiting(Kind::Copy),
            damaged: waiting(Kind::Damage),
            touched: waiting(Kind::Touched),
            deltas: waiting(Kind::Delta),
            collections: waiting(Kind::Collect),
            scrubs: waiting(Kind::Scrub),
            under_way: self.running.iter().map(|group| group.tasks).sum(),
            uncompared: known().filter(|place| place.compared.is_none()).count(),
            oldest_compare: known().filter_map(|place| place.compared).min().map(|at| now.saturating_sub(at)),
        }
    }
}
