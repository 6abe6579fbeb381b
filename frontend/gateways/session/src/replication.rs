//! A gateway's two roles in replication: the source for its followers, and the second site of another cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, pending};
use tercet_commands::CommandError;
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::replication::ReplicationStatus;
use tercet_coordinator::{Coordinator, OpError};
use tercet_followers::{Shipper, Site, Source};
use tercet_runner::Failure;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::timeout;

/// How long a demotion waits for the outbox's relay.
const RELAY_TIMEOUT: Duration = Duration::from_secs(5);
const UNSETTLED: &str = "ERR the outbox may still hold commands that have run, and the next site would run them again. \
    Try again once the outbox keeps up, or use --force";

/// Holds demotions off while commands that have run may still be in the outbox. Second sites get no receipts.
pub struct DemotionHold {
    _guard: OwnedRwLockReadGuard<()>,
}

pub struct Replication {
    coordinator: Coordinator,
    pub(crate) source: Source,
    pub(crate) site: Site,
    /// A demotion locks this for writing, and each [`DemotionHold`] for reading. It is fair.
    demotions: Arc<RwLock<()>>,
}

impl Replication {
    pub(crate) fn new(source: Source, site: Site, coordinator: Coordinator) -> Self {
        Self { coordinator, source, site, demotions: Arc::default() }
    }

    /// Holds demotions off, once those that are waiting have ended.
    pub async fn hold_demotions(&self) -> DemotionHold {
        DemotionHold { _guard: self.demotions.clone().read_owned().await }
    }

    /// Holds demotions off, unless one is waiting or under way.
    pub fn try_hold_demotions(&self) -> Option<DemotionHold> {
        self.demotions.clone().try_read_owned().ok().map(|guard| DemotionHold { _guard: guard })
    }

    /// Demotes the cluster once nobody holds that off. Only a planned demotion fails if that takes too long.
    pub(crate) async fn demote(&self, is_planned: bool) -> Result<(), Failure> {
        let turn = timeout(RELAY_TIMEOUT, self.demotions.write()).await;
        if is_planned && turn.is_err() {
            return Err(CommandError::text(UNSETTLED).into());
        }
        self.site.demote(is_planned, &self.source.followers()).await
    }

    /// Returns the identity of the demoted cluster that has chosen this one to be promoted, and the token of that
    /// demotion.
    pub async fn predecessor(&self) -> Result<Option<(u64, u64)>, OpError> {
        let former = self.site.progress().await?.and_then(|progress| progress.former_source);
        Ok(former.and_then(|former| {
            let moment = former.moment.filter(|moment| moment.is_demoted && moment.is_heir)?;
            Some((u64::from_str_radix(&former.identity, 16).ok()?, moment.demotion))
        }))
    }

    /// Serves followers for as long as it is polled, which is for one tenure from its recovery on.
    pub fn serve(&self, spool: Option<Arc<Shipper>>) -> BoxFuture<'_, ()> {
        match self.coordinator.shards() {
            Some(_) => Box::pin(pending()),
            None => Box::pin(async { join(self.source.serve(), self.site.serve(spool)).await.0 }),
        }
    }

    /// The replication offset that ROLE, INFO, SENTINEL and CLUSTER report.
    pub fn offset(&self) -> u64 {
        self.source.overview().offset
    }

    pub fn status(&self) -> ReplicationStatus {
        let is_demoted = self.coordinator.role() == Role::Demoted;
        let followers = self.source.followers();
        let absent_sites = self.site.absent_sites(&followers);
        ReplicationStatus { is_demoted, source: self.site.status(), followers, absent_sites }
    }
}
