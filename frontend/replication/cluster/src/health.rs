//! Decides from the workers' heartbeats which of them are sent requests, and whether the data may
//! grow.
//!
//! A worker whose database fails or is slow has its link marked as unhealthy. Commands that add
//! data are refused once some partition has no quorum of replicas with disk space to spare.

use std::time::Duration;

use tercet_common::{PartitionId, WorkerIx};
use tercet_hub::disks::{DiskState, ShortDisk};
use tercet_links::link::Events;
use tercet_membership::beat::Report;
use tercet_membership::{MembersView, MembershipHandle};

use crate::context::Context;
use crate::roster::{Peer, RingState};

/// How long a commit of a worker's database may run before the worker counts as slow, and gets no
/// requests unless a quorum needs it.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a silent worker still counts as a replica with free disk space. So its restart stops no
/// writes, even if another replica's disk is short of space.
const RESTART_TIME_MAX: Duration = Duration::from_mins(2);

/// Marks each worker's link as healthy or not from its last heartbeat, and records whether
/// disks are too full for the data to grow.
///
/// A worker whose database does not commit is left out. One that is slow, or fails at its real
/// reads and writes, is left out unless some partition needs it for a quorum.
pub(super) fn judge_databases(
    context: &Context,
    peers: &[Peer],
    ring: &RingState,
    members: &MembersView,
    events: &dyn Events,
) {
    let peer = |worker: WorkerIx| peers.get(usize::from(worker));
    let report = |worker| Some(members.get(&peer(worker)?.id)?.seen.as_ref()?.report);
    let is_quick = |worker| {
        report(worker).is_some_and(|report| report.database_commits && !report.work_fails)
            && peer(worker).is_some_and(|peer| peer.link.is_heard())
    };
    let is_damaged =
        |worker, id| report(worker).and_then(|report| report.damage).is_some_and(|it| it.is_in(id));
    let is_needed = |worker| {
        context.partitions.iter().any(|id| {
            let group = ring.group(id);
            group.contains(worker) && !group.is_quorum(|other| is_quick(other) && !is_damaged(other, id))
        })
    };
    for peer in peers {
        let is_healthy =
            report(peer.ix).is_none_or(|Report { database_commits, commit_running, work_fails, .. }| {
                let is_prompt = database_commits || commit_running.is_some_and(|time| time < COMMIT_TIME_MAX);
                is_prompt && !work_fails
                    || (database_commits || commit_running.is_some()) && is_needed(peer.ix)
            });
        peer.link.set_healthy(is_healthy, events);
    }

    let is_short = |worker| report(worker).is_some_and(|report| report.is_short_of_disk);
    let is_gone = |worker| {
        let seen = peer(worker).and_then(|peer| members.get(&peer.id)?.seen.as_ref());
        seen.map_or(context.origin.elapsed(), |seen| seen.age) > RESTART_TIME_MAX
    };
    let lacks_room = |id| {
        let group = ring.group(id);
        group.is_quorum(|worker| !is_gone(worker))
            && !group.is_quorum(|worker| !is_gone(worker) && !is_short(worker))
    };
    let are_short = peers.iter().any(|peer| is_short(peer.ix)) && PartitionId::all().any(lacks_room);
    let disks = peers.iter().filter(|peer| is_short(peer.ix) && !is_gone(peer.ix)).filter_map(|peer| {
        let Report { disk_free_bytes, disk_reserve_bytes, .. } = report(peer.ix)?;
        Some(ShortDisk { free_bytes: disk_free_bytes, reserve_bytes: disk_reserve_bytes })
    });
    let percent_left = |disk: &ShortDisk| disk.free_bytes.saturating_mul(100).checked_div(disk.reserve_bytes);
    context.hub.set_disks(DiskState {
        is_short: are_short,
        tightest: disks.min_by_key(percent_left).unwrap_or_default(),
        limit: peers.iter().find_map(|peer| report(peer.ix)?.limit),
    });
}

/// Calls `refresh` as soon as another worker reports that its disk is short of space, or the state of its limit changes,
/// because a second of writes may use much of its reserve. Runs for as long as it is polled.
pub(super) async fn follow_disks(membership: &MembershipHandle, refresh: impl Fn()) {
    let summary = |view: &MembersView| {
        let reports = || view.workers.iter().flat_map(|worker| &worker.seen).map(|seen| &seen.report);
        (
            reports().filter(|report| report.is_short_of_disk).count(),
            reports().find_map(|report| report.limit),
        )
    };
    let (mut views, mut known) = (membership.subscribe(), (0, None));
    while views.changed().await.is_ok() {
        let (short, limit) = summary(&views.borrow_and_update());
        let (short_before, limit_before) = std::mem::replace(&mut known, (short, limit));
        if short > short_before || limit != limit_before {
            refresh();
        }
    }
}
