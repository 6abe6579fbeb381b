//! Describes the healing tasks to the scheduler: which job each belongs to, how many are left, and how urgent they are.

use std::collections::BTreeSet;

use tercet_core::WorkerIx;
use tercet_healing::schedule::{self, Kind, Schedule, Task};
use tercet_scheduler::{Backlog, Job};

use super::HealedShard;
use crate::repair;

/// The urgency of copies and repairs while one more failure could cost a quorum. They then always have a step under
/// way, whatever the clients' delay.
const MISSING_REPLICA_URGENCY: f64 = 0.2;
/// The urgency of a comparison or a scrub for whose partition other work waits. It then runs about as fast as that would.
const IN_THE_WAY_URGENCY: f64 = 0.5;

pub(super) fn job_of(kind: Kind) -> Job {
    match kind {
        Kind::Copy => Job::Copy,
        Kind::Damage | Kind::Touched | Kind::Delta => Job::Repair,
        Kind::Collect => Job::Collection,
        Kind::Scrub => Job::Scrub,
        Kind::Routine => Job::Comparison,
    }
}

/// Reports the `waiting` and the `running` tasks of a shard whose partitions lie on `workers`.
pub(super) fn report<'a>(
    shard: &HealedShard,
    schedule: &Schedule,
    waiting: &schedule::Backlog,
    running: impl Iterator<Item = &'a Task> + Clone,
    workers: &BTreeSet<WorkerIx>,
) {
    let lacks_worker = !workers.iter().all(|worker| shard.workers.is_available(*worker));
    for job in BTreeSet::from(Kind::ALL.map(job_of)) {
        let kinds = Kind::ALL.into_iter().filter(|kind| job_of(*kind) == job);
        let own = running.clone().filter(|task| job_of(task.kind) == job);
        let (is_in_the_way, running) = (own.clone().any(|task| schedule.is_in_the_way(task)), own.count());
        let is_set_aside = kinds.clone().any(|kind| schedule.has_set_aside(kind));
        // Routine comparisons have no backlog after their first pass, but an operator must see that they wait.
        let left = (running + kinds.map(|kind| waiting.of(kind)).sum::<usize>()).max(is_set_aside.into());
        let urgency = match job {
            // Work that cannot run must not count as the cause of the clients' delay.
            _ if lacks_worker && running == 0 => 0.0,
            Job::Copy if lacks_worker => MISSING_REPLICA_URGENCY,
            Job::Repair if waiting.damaged > 0 => MISSING_REPLICA_URGENCY,
            Job::Repair if !lacks_worker => {
                MISSING_REPLICA_URGENCY.min(shard.repairs.len() as f64 / repair::KEYS_MAX as f64)
            }
            Job::Collection if shard.context.holds_writes() => 1.0,
            Job::Collection => shard.healing.deletions.collection_urgency(),
            _ if is_in_the_way => IN_THE_WAY_URGENCY,
            _ => 0.0,
        };
        let obstacle = match running {
            _ if left == 0 => None,
            0 if lacks_worker => Some("a worker that is away"),
            0 if job != Job::Copy && shard.healing.progress.is_changing() => Some("the ring change"),
            0 if is_set_aside => Some("a slow worker"),
            0 if job == Job::Collection && !shard.repairs.is_empty() => Some("a worker to catch up"),
            0 => None,
            _ => (!shard.slow_workers().is_empty()).then_some("a slow worker"),
        };
        shard.context.report(job, Backlog { left, urgency, obstacle });
    }
}
