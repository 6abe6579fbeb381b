//! Decides from heartbeats which workers' databases are worth asking.

use std::time::Duration;

use tercet_common::WorkerIx;
use tercet_membership::MembersView;
use tercet_membership::beat::Report;

use super::{Cluster, Formed};

/// A commit may take this long before its worker is left out.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(2);

impl Cluster {
    /// Leaves out a database that fails, and a slow one unless some partition needs it for a quorum.
    pub(super) fn judge_databases(&self, formed: &Formed, members: &MembersView) {
        let (peers, ring) = (formed.roster.all(), formed.ring());
        let peer = |worker: WorkerIx| peers.get(usize::from(worker));
        let report = |worker| Some(members.get(&peer(worker)?.id)?.seen.as_ref()?.report);
        let is_quick = |worker| {
            report(worker).is_some_and(|report| report.database_commits)
                && peer(worker).is_some_and(|peer| peer.link.is_heard())
        };
        let is_needed = |worker| {
            let mut groups = self.partitions.iter().map(|id| ring.group(id));
            groups.any(|group| group.contains(worker) && !group.is_quorum(is_quick))
        };
        for peer in &peers {
            let is_healthy =
                report(peer.ix).is_none_or(|Report { database_commits, commit_running, .. }| {
                    database_commits
                        || commit_running.is_some_and(|time| time < COMMIT_TIME_MAX || is_needed(peer.ix))
                });
            peer.link.set_healthy(is_healthy, self);
        }
    }
}
