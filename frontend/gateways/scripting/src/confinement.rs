//! The keys that a script may use in a cluster of several shards.

use bytes::Bytes;
use tercet_commands::CommandError;
use tercet_common::key::hash_slot;
use tercet_coordinator::Coordinator;
use tercet_ring::Partitions;
use tercet_scripts::Flags;
use tercet_table::{Entry, slot_of};

/// The limits on the keys that one run of a script may use in a sharded cluster.
pub struct Confinement {
    /// The coordinator of the script's shard, or of the whole frontend if the script has no shard.
    coordinator: Coordinator,
    /// The hash slot to which the script is confined unless it may cross slots: that of its
    /// declared keys, or else of the first key that it uses.
    slot: Option<u16>,
    may_cross_slots: bool,
}

impl Confinement {
    pub fn new(coordinator: Coordinator, keys: &[Bytes], flags: Option<Flags>) -> Self {
        let may_cross_slots = flags.is_none_or(|flags| flags.allow_cross_slot_keys);
        Self { coordinator, slot: keys.first().map(|key| hash_slot(key)), may_cross_slots }
    }

    pub fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    pub fn check(&mut self, entry: &Entry, words: &[Bytes]) -> Result<(), CommandError> {
        let crosses = |_| {
            CommandError::text(format!(
                "ERR Command '{}' in script attempted to access keys that don't hash to the same slot",
                entry.name
            ))
        };
        let Some(slot) = slot_of(entry, words).map_err(crosses)? else { return Ok(()) };
        let partitions = self.coordinator.partitions();
        // No shard has all partitions, but the handle of a whole frontend says so.
        if partitions == Partitions::ALL || !partitions.slots().contains(&slot) {
            return Err(CommandError::text(
                "ERR Script attempted to access a non local key in a cluster node",
            ));
        }
        if self.may_cross_slots || *self.slot.get_or_insert(slot) == slot {
            Ok(())
        } else {
            Err(CommandError::text("ERR Script attempted to access keys that do not hash to the same slot"))
        }
    }
}
