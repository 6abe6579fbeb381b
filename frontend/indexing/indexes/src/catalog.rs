//! The *catalog*: the definitions and aliases of all search indexes. It is stored in one hidden key, so every
//! change is atomic. This module encodes it, changes it by compare-and-set, and checks that each index lies
//! within one shard.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tercet_commands::{CommandError, Reply, quoted};
use tercet_common::key::slot_of_prefix;
use tercet_common::{Content, PartitionId};
use tercet_coordinator::api::data_of;
use tercet_coordinator::{Change, Coordinator, OpError};
use tercet_core::transactions::names;
use tercet_ring::Partitions;
use tercet_runner::Failure;
use tercet_search::{Definition, Request, errors};
use tokio::time::timeout;

/// The most indexes that a cluster may have. They are limited because each write compares its keys with the prefixes
/// of all indexes.
const INDEXES_MAX: usize = 1_000;
const BYTES_MAX: usize = 1024 * 1024;
/// The time for which a flush tries to read the catalog of search indexes, if its frontend knows of no index.
/// After that, the flush assumes that there is none.
const LOOK_TIMEOUT: Duration = Duration::from_millis(500);

/// The definitions and aliases of all search indexes, decoded from the key that stores them.
#[derive(Clone, Default)]
pub(crate) struct Catalog {
    pub(crate) definitions: BTreeMap<Bytes, Definition>,
    /// Maps each alias to the name of its index, which is always in `definitions`.
    aliases: BTreeMap<Bytes, Bytes>,
}

#[derive(Message)]
struct Stored {
    #[prost(message, repeated, tag = "1")]
    indexes: Vec<StoredIndex>,
}

#[derive(Message)]
struct StoredIndex {
    /// The arguments of the FT.CREATE command that defines the index.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    arguments: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    aliases: Vec<Bytes>,
}

impl Catalog {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        let damaged = || CommandError::fatal("ERR the definitions of the search indexes are damaged");
        let stored = (bytes.len() <= BYTES_MAX).then(|| Stored::decode(bytes).ok()).flatten();
        let mut catalog = Self::default();
        for StoredIndex { arguments, aliases } in stored.ok_or_else(damaged)?.indexes {
            let definition = definition_of(&arguments).ok_or_else(damaged)?;
            catalog.aliases.extend(aliases.into_iter().map(|alias| (alias, definition.name().clone())));
            catalog.define(definition);
        }
        Ok(catalog)
    }

    pub(crate) fn encode(&self) -> Result<Content, CommandError> {
        let mut aliases = BTreeMap::<_, Vec<_>>::new();
        self.aliases.iter().for_each(|(alias, name)| aliases.entry(name).or_default().push(alias.clone()));
        let indexes = self.definitions.iter().map(|(name, definition)| StoredIndex {
            arguments: definition.arguments(),
            aliases: aliases.remove(name).unwrap_or_default(),
        });
        let bytes = Stored { indexes: indexes.collect() }.encode_to_vec();
        if self.definitions.len() > INDEXES_MAX || bytes.len() > BYTES_MAX {
            return Err(CommandError::fatal(format!(
                "ERR a cluster has at most {INDEXES_MAX} indexes, with {BYTES_MAX} bytes of definitions and aliases"
            )));
        }
        Ok(if bytes.is_empty() { Content::Tombstone } else { Content::string(bytes, None) })
    }

    /// Returns the definition of the index that has `name` as its name or as an alias.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&Definition> {
        self.definitions.get(name).or_else(|| self.definitions.get(self.aliases.get(name)?))
    }

    /// Returns the reply to FT._LIST.
    pub(crate) fn list(&self) -> Reply {
        Reply::Set(self.definitions.keys().cloned().map(Reply::Bulk).collect())
    }

    pub(crate) fn define(&mut self, definition: Definition) {
        self.definitions.insert(definition.name().clone(), definition);
    }

    /// Removes the indexes for which `is_dropped` returns true from the catalog, together with their aliases.
    pub(crate) fn drop_if(&mut self, is_dropped: impl Fn(&Definition) -> bool) {
        self.definitions.retain(|_, definition| !is_dropped(definition));
        self.aliases.retain(|_, name| self.definitions.contains_key(name));
    }

    pub(crate) fn add_alias(&mut self, alias: &Bytes, definition: &Definition) -> Result<(), CommandError> {
        if self.find(alias).is_some() {
            return Err(errors::ALIAS_EXISTS);
        }
        self.aliases.insert(alias.clone(), definition.name().clone());
        Ok(())
    }

    /// Removes an alias, and returns the definition of the index that it named. Returns `None` if there is no such
    /// alias.
    pub(crate) fn remove_alias(&mut self, alias: &[u8]) -> Option<&Definition> {
        self.definitions.get(&self.aliases.remove(alias)?)
    }

    /// Adds the definitions and aliases of `other`. Where both catalogs have a name, that of `other` wins.
    pub(crate) fn merge(&mut self, other: Self) {
        self.definitions.extend(other.definitions);
        self.aliases.extend(other.aliases);
    }

    pub(crate) fn check_slots(&self) -> Result<(), CommandError> {
        self.definitions.values().try_for_each(|definition| slot_of(definition).map(drop))
    }
}

/// Parses the arguments of FT.CREATE into a definition, or returns `None` if they are invalid. This is the reverse
/// of [`Definition::arguments`].
pub(crate) fn definition_of(arguments: &[Bytes]) -> Option<Definition> {
    let Ok(Request::Create(definition)) = Request::parse("ft.create", arguments) else { return None };
    Some(definition)
}

/// Returns the hash slot that all keys of an index are in. Fails unless its prefixes share one hash tag, which an
/// index needs in a cluster with several shards.
pub(crate) fn slot_of(definition: &Definition) -> Result<u16, CommandError> {
    let slots = definition.prefixes().iter().map(|prefix| slot_of_prefix(prefix));
    slots.reduce(|all, slot| all.filter(|_| all == slot)).flatten().ok_or_else(|| {
        CommandError::text(format!(
            "ERR with several shards, the prefixes of the index '{}' need one hash tag, as in PREFIX 1 {{docs}}:",
            quoted(definition.name())
        ))
    })
}

/// Whether every key that the index can cover lies in the partitions of `shard`.
pub(crate) fn is_within(definition: &Definition, shard: Partitions) -> bool {
    shard == Partitions::ALL || slot_of(definition).is_ok_and(|slot| shard.has(PartitionId::of_slot(slot)))
}

/// Reads the encoded catalog of search indexes, in the form in which backups keep it. The result is empty if
/// there is no index.
pub async fn dump(coordinator: &Coordinator) -> Result<Bytes, OpError> {
    Ok(coordinator.get(names::indexes()).await?.as_deref().map_or_default(data_of))
}

/// Applies `edit` to the stored catalog of search indexes, by compare-and-set. If somebody else changes the
/// catalog meanwhile, `edit` runs again on the new one.
pub(crate) async fn change(
    coordinator: &Coordinator,
    edit: impl Fn(&mut Catalog) -> Result<(), Failure>,
) -> Result<(), Failure> {
    loop {
        let stored = dump(coordinator).await?;
        let mut catalog = Catalog::decode(&stored)?;
        edit(&mut catalog)?;
        let content = catalog.encode()?;
        if content.inline_data() == stored {
            return Ok(());
        }
        let replaced = coordinator.write(names::indexes(), false, move |row, _| {
            let is_same = row.map_or_default(data_of) == stored;
            (if is_same { Change::Write(content.clone()) } else { Change::Keep }, is_same)
        });
        if replaced.await?.1 {
            return Ok(());
        }
    }
}

/// Checks that the cluster can be divided into several shards. Fails if the keys of any search index could
/// span several shards, because its prefixes do not share one hash tag.
pub async fn check_resharding(coordinator: &Coordinator) -> Result<(), Failure> {
    Ok(Catalog::decode(&dump(coordinator).await?)?.check_slots()?)
}

/// Drops the definitions of the search indexes in the shards that `coordinator` has just flushed. It does
/// nothing in a cluster of one shard, where the flush's own transaction drops them.
pub async fn drop_flushed(coordinator: &Coordinator) -> Result<(), Failure> {
    let Some(shards) = coordinator.shards() else { return Ok(()) };
    let mut flushed = Vec::from_iter(shards.map().own().map(|(shard, _)| shard));
    flushed.retain(|shard| coordinator.partitions().has(shard.first));
    let (frontend, changes) = (coordinator.for_frontend(), coordinator.hub().changes());
    // This frontend knows of no index, but a shard that has just arrived may have one all the same. No flush
    // may fail on that suspicion alone.
    if changes.index_statuses(coordinator.partitions()).is_empty()
        && !matches!(timeout(LOOK_TIMEOUT, frontend.outline(names::indexes())).await, Ok(Ok(Some(_))))
    {
        return Ok(());
    }
    let edit = |catalog: &mut Catalog| {
        catalog.drop_if(|definition| flushed.iter().any(|shard| is_within(definition, *shard)));
        Ok(())
    };
    change(&frontend, edit).await.map_err(|_| OpError::Uncertain)?;
    // Closing the indexes makes the shards' tenures read the catalog again.
    changes.close_indexes(coordinator.partitions());
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn damaged_definitions_undo_the_transaction_that_reads_them() {
        assert!(matches!(Catalog::decode(b"\xff"), Err(CommandError::Fatal(_))));
    }
}
