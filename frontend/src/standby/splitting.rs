//! The way of the only active frontend to several shards, and the setting `shards`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tercet_common::message::KNOWS_SHARDS;
use tercet_common::{Database, Incarnation};
use tercet_proto::frontends::{Release, Report};

use super::reports::can_take_shards;
use super::role::WAIT_MAX;
use super::sharded::wire;
use super::{Role, Route};
use crate::session::gateway::Gateway;

/// The pause between two attempts to follow the setting. One that fails may have held clients up.
const SETTING_RETRY: Duration = Duration::from_secs(300);

impl Role {
    /// Orders the number of shards that the setting asks for, if that has changed. For the leader only.
    pub(super) fn follow_setting(&mut self, gateway: &Arc<Gateway>) {
        let (Some(count), Some(ring)) = (self.shared.config.shards, self.ring.borrow().clone()) else {
            return;
        };
        let is_met = ring.shards.len() == usize::from(count)
            || ring.resharding.is_some_and(|last| last.setting == count);
        if is_met
            || self.setting_tried_at.is_some_and(|at| at.elapsed() < SETTING_RETRY)
            || !gateway.coordinator.status().ready
        {
            return;
        }
        self.setting_tried_at = Some(Instant::now());
        let gateway = gateway.clone();
        tokio::spawn(async move {
            if let Err(reason) = gateway.reshard(count.into()).await {
                tracing::error!(reason, "the setting `shards` cannot be followed; will try again");
            }
        });
    }

    /// Refuses while a part of the cluster is of a release without shards.
    pub(super) fn check_releases(&self) -> Result<(), String> {
        let workers = self.membership.members_now().workers.into_iter();
        let workers = workers
            .filter(|worker| worker.seen.as_ref().is_some_and(|seen| seen.report.features < KNOWS_SHARDS));
        let frontends = self.standbys.values().filter(|(_, report)| wire::active(report).is_none());
        let old: Vec<_> = workers
            .map(|worker| worker.id.to_string())
            .chain(frontends.map(|(_, report)| report.name.clone()))
            .collect();
        if old.is_empty() {
            Ok(())
        } else {
            Err(format!("shards need a newer release on {}", old.join(", ")))
        }
    }

    /// Closes the log, and proposes the shards under a new incarnation. If that fails, this frontend claims
    /// the cluster again as its own successor. `None` if it was deposed first.
    pub(super) async fn split(&mut self, count: usize) -> Option<()> {
        let closed = self.while_named(self.instance.runtime.close()).await?;
        let (closed_by, name) = (self.instance.cluster.me, self.shared.report.borrow().name.clone());
        let standbys: Vec<_> = self.standbys.values().map(|(_, report)| report.clone()).collect();
        // The standbys must never see the new incarnation without the release, or they would claim the cluster.
        let release = |successor: Incarnation| {
            Some((Release { incarnation: closed_by.0, successor: successor.0 }, name.clone()))
        };
        self.release = release(closed_by);
        self.route(Route::Wait);
        self.renew();
        self.release = release(self.instance.cluster.me);
        match closed {
            Ok(database) => self.propose_shards(count, closed_by, database, &standbys).await,
            Err(reason) => tracing::warn!(reason, "the cluster keeps its one shard"),
        }
        self.publish();
        Some(())
    }

    async fn propose_shards(
        &mut self,
        count: usize,
        closed_by: Incarnation,
        database: Database,
        standbys: &[Report],
    ) {
        let (own, began) = (self.shared.report.borrow().clone(), Instant::now());
        let hosts =
            [&own].into_iter().chain(standbys.iter().filter(|standby| can_take_shards(standby, &own)));
        let actives: Vec<_> = hosts.filter_map(wire::active).collect();
        let (register, setting) = (self.membership.membership(), self.shared.config.shards);
        tracing::info!(shards = count, "resharding");
        // A ring change may come in between.
        while let Some(ring) = self.read_ring().filter(|ring| ring.is_active(closed_by))
            && !actives.is_empty()
            && let Some(left) = WAIT_MAX.checked_sub(began.elapsed())
        {
            let setting = setting.or(ring.resharding.map(|last| last.setting)).unwrap_or(0);
            let next =
                ring.resharded(actives.iter().cycle().take(count).cloned().collect(), database, setting);
            let decided = tokio::time::timeout(left, register.compare_and_swap(ring.epoch, next));
            if !matches!(self.meanwhile(decided).await, Ok(Ok(()))) {
                self.next_event().await;
            }
        }
    }
}
