//! Connects a gateway and its sessions to replication: serving followers, reporting offsets, and refusing writes at
//! a read-only site. `tercet_followers` does the work.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, pending};
use tercet_commands::{CommandError, Flag, Property};
use tercet_coordinator::OpError;
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::replication::ReplicationStatus;
use tercet_followers::Shipper;
use tercet_runner::Failure;
use tercet_table::Entry;

use crate::Session;
use crate::gateway::Gateway;
use crate::routing::commands_of;

impl Gateway {
    /// Serves followers for as long as it is polled, which is for one tenure from its recovery on.
    pub fn replicate(&self, spool: Option<Arc<Shipper>>) -> BoxFuture<'_, ()> {
        match self.coordinator.shards() {
            Some(_) => Box::pin(pending()),
            None => Box::pin(async { join(self.source.serve(), self.site.serve(spool)).await.0 }),
        }
    }

    /// The replication offset that ROLE, INFO, SENTINEL and CLUSTER report.
    pub fn replication_offset(&self) -> u64 {
        self.source.overview().offset
    }

    pub fn replication(&self) -> ReplicationStatus {
        let is_demoted = self.coordinator.role() == Role::Demoted;
        let followers = self.source.followers();
        let absent_sites = self.site.absent_sites(&followers);
        ReplicationStatus { is_demoted, source: self.site.status(), followers, absent_sites }
    }
}

impl Session {
    /// Refuses a write before it runs or blocks, as a Redis replica does. The coordinator refuses all that get past this.
    pub(crate) fn check_read_only(&mut self, entry: &Entry, words: &[Bytes]) -> Result<(), CommandError> {
        let is_refused = |entry: &Entry| entry.has(Flag::Write) && !entry.is(Property::AllowedOnFollower);
        if commands_of(self, entry, words).any(|(entry, _)| is_refused(entry)) {
            return Err(self.refuse(entry, CommandError::text(Failure::Op(OpError::ReadOnly).line())));
        }
        Ok(())
    }

    /// Takes a command that came after PSYNC. It gets no reply, which would become a part of the stream.
    pub fn hear_follower(&self, words: &[Bytes]) {
        if let (Some(follower), [name, option, number, ..]) = (&self.follower, words)
            && name.eq_ignore_ascii_case(b"replconf")
            && let Ok(number) = String::from_utf8_lossy(number).parse()
        {
            follower.hear(&String::from_utf8_lossy(option).to_ascii_lowercase(), number);
        }
    }
}
