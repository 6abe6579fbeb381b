//! A gateway's two roles in replication: the source for its followers, and the second site of another cluster.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join, pending};
use tercet_coordinator::Coordinator;
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::replication::ReplicationStatus;
use tercet_followers::{Shipper, Site, Source};

pub struct Replication {
    coordinator: Coordinator,
    pub(crate) source: Source,
    pub(crate) site: Site,
}

impl Replication {
    pub(crate) fn new(source: Source, site: Site, coordinator: Coordinator) -> Self {
        Self { coordinator, source, site }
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
