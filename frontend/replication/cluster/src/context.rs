//! The facts and services that every part of a shard's engine may use.

use std::sync::Arc;
use std::time::Instant;

use tercet_common::{Incarnation, Key, UnixMillis};
use tercet_config::Config;
use tercet_coordinator::cache::CacheLease;
use tercet_coordinator::databases::numbering::{CurrentNumbering, NO_EXPIRY};
use tercet_hub::Hub;
use tercet_monitoring::limit::HeldWrites;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};

use crate::readiness::Readiness;

/// The settings and the identity of one tenure of a shard. No field is ever replaced.
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) me: Incarnation,
    /// The cores have these partitions and no others.
    pub(crate) partitions: Partitions,
    /// The instant from which the times of the cores and the transactions count.
    pub(crate) origin: Instant,
    pub(crate) hub: Hub,
    pub(crate) numbering: CurrentNumbering,
    pub(crate) readiness: Readiness,
    pub(crate) cache_lease: Arc<CacheLease>,
}

impl Context {
    pub(crate) fn new(config: Arc<Config>, me: Incarnation, numbering: CurrentNumbering, hub: Hub) -> Self {
        let (partitions, readiness) = (numbering.names().partitions, Readiness::default());
        Self {
            config,
            me,
            partitions,
            origin: Instant::now(),
            hub,
            numbering,
            readiness,
            cache_lease: Arc::default(),
        }
    }

    /// Whether this is the first shard, whose frontend changes the ring.
    pub(crate) fn leads(&self) -> bool {
        self.partitions.first == Partitions::ALL.first
    }

    /// The time by which clients' keys expire. Until the log is recovered, the cluster may be a follower.
    pub(crate) fn expiry_time(&self, now: UnixMillis) -> UnixMillis {
        if self.readiness.knows_layout() && !self.numbering.keeps_expired() { now } else { NO_EXPIRY }
    }

    /// Whether full disks have stopped writes, so that writers wait for the room of deleted values.
    pub(crate) fn are_disks_short(&self) -> bool {
        self.hub.disks().are_short()
    }

    /// Whether the database of `tercet serve` holds writes until its garbage is gone.
    pub(crate) fn holds_writes(&self) -> bool {
        self.hub.disks().state().limit.is_some_and(|limit| limit.held != HeldWrites::None)
    }

    /// Tells the search indexes and the followers that an in-doubt write of this stored key may take effect.
    pub(crate) fn doubt(&self, key: Key) {
        self.hub.changes().record_doubt(&self.numbering.get().shown_key(key));
    }

    /// Tells the scheduler what a job has left to do in this shard.
    pub(crate) fn report(&self, job: Job, backlog: Backlog) {
        self.hub.scheduler().report(job, self.partitions.first.get(), backlog);
    }
}

#[cfg(test)]
impl Context {
    /// Returns the context of the only shard, with the default settings.
    pub(crate) fn for_tests() -> Arc<Self> {
        let config = Arc::new(Config::new(Vec::new()));
        Arc::new(Self::new(config, Incarnation(1), CurrentNumbering::default(), Hub::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_expires_until_the_layout_is_known() {
        let (context, now) = (Context::for_tests(), UnixMillis(5));
        assert_eq!(context.expiry_time(now), NO_EXPIRY);
        context.readiness.open();
        assert_eq!(context.expiry_time(now), now);
    }
}
