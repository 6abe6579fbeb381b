//! Tells cluster clients that the shards are merged.
//!
//! A standby relays every command, so a cluster client would go on taking it for a master, and count all keys
//! twice. Other clients of that standby cannot follow MOVED. No client says which kind it is, but its commands give
//! hints.

use bytes::Bytes;
use tercet_commands::DatabaseOperation::{Count, List, Page};
use tercet_commands::{CommandError, Property};
use tercet_coordinator::status::shared_address;
use tercet_table::{Entry, slot_of};

use super::moved;
use crate::gateway::Gateway;
use crate::state::Session;

/// The number of different slots that a client must send to the right frontend, without a MOVED between them, to be
/// taken for a cluster client.
const HITS_MIN: u32 = 8;
const MERGED: &str = "the shards have been merged; read CLUSTER SLOTS and send the command again";

impl Session {
    pub(crate) fn is_redis_py(&self) -> bool {
        let name = &self.client.labels.lock().lib_name;
        name.starts_with("redis-py") || name.starts_with("valkey-py")
    }

    /// Updates the hints that the client is a cluster client, from a command that it has sent while other frontends
    /// have shards too. `is_here` says whether this frontend serves the command's `slot`.
    pub(crate) fn note_command(&mut self, entry: &Entry, slot: Option<u16>, is_here: bool) {
        self.client_hints.knows_of_merge = false;
        match slot {
            Some(slot) if is_here => self.client_hints.hits |= 1 << (slot % 64),
            Some(_) => self.client_hints.hits = 0,
            // Of redis-py's clients, only the one for clusters begins with COMMAND.
            None if entry.is(Property::HintsAtClusterClient) && entry.words == 1 && self.is_redis_py() => {
                self.client_hints.hits = u64::MAX
            }
            None => {
                self.client_hints.has_listed |=
                    matches!(entry.database_operation(), Some(Count | List | Page))
            }
        }
    }

    /// After the shards have been merged into one, refuses a command of a likely cluster client
    /// with MOVED or CLUSTERDOWN, so that it reads the slots again.
    pub(crate) fn check_merge(
        &mut self,
        gateway: &Gateway,
        (entry, words): (&Entry, &[Bytes]),
        is_relayed: bool,
    ) -> Result<(), CommandError> {
        let knows_slots = self.client_hints.hits.count_ones() >= HITS_MIN;
        // A client that followed MOVED would lose its WATCH, or its place in a stream.
        if !(knows_slots || self.client_hints.has_listed)
            || self.watching.is_active()
            || self.interrupted.is_some()
        {
            return Ok(());
        }
        // Without cluster mode there are no slots that the client could read.
        if !gateway.is_cluster() {
            return Ok(());
        }
        // These have no slot for a MOVED. After CLUSTERDOWN, redis-py reads the slots and repeats them.
        let lists = matches!(entry.database_operation(), Some(Count | List)) || entry.begins_scan(words);
        if lists && self.multi.is_none() && self.is_redis_py() && !self.client_hints.knows_of_merge {
            self.client_hints.knows_of_merge = true;
            return Err(CommandError::ClusterDown(MERGED.into()));
        }
        if is_relayed
            && knows_slots
            && entry.spec.group != "pubsub"
            && (entry.may_write()
                || entry.is(Property::GuardsTransaction)
                || !self.client_hints.reads_replicas)
            && let Ok(Some(slot)) = slot_of(entry, words)
            && let frontends = gateway.failover.frontends()
            && let Some(active) =
                frontends.iter().find(|it| it.active && shared_address(&frontends).is_none())
        {
            return Err(moved(slot, &active.address));
        }
        Ok(())
    }
}
