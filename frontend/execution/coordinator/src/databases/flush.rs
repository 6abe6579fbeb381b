//! Flushing databases. One commit decides a flush, so it is all or nothing.
//!
//! The commit deletes the keys of a small database. It *retires* a large one, which is emptied
//! afterwards, and gives clients a *spare* instead: an empty database that they could not select.

use std::collections::{BTreeSet, HashSet};

use tercet_changes::ChangeStep;
use tercet_common::{Database, Databases, Key, PartitionId};
use tercet_core::op::ReadLevel;
use tercet_core::rare::Branch;
use tercet_core::transactions::names;

use super::copies::with_values;
use super::renaming::Renaming;
use crate::api::{Accuracy, Coordinator, OpError, RowId};
use crate::transaction::Transaction;

/// The most pages that a flush lists to find a database's keys. If that finds them all, and they are at most
/// [`SMALL_KEYS_MAX`], they are deleted one by one. Otherwise the database is retired.
const SMALL_PAGES_MAX: usize = 32;
pub(super) const SMALL_KEYS_MAX: usize = 1_000;

/// How to flush a range of stored databases.
enum Plan {
    /// Delete these keys, which are all that the databases hold.
    Delete(Vec<Key>),
    /// Retire the first database of each pair, and put the second, an empty spare, in its place. A database without
    /// a spare is paired with itself.
    Retire(Vec<(Database, Database)>),
}

/// Splits off stored database 0, because workers list the others by an index without its rows.
fn listed_apart(range: Databases) -> impl Iterator<Item = Databases> {
    let others = Databases { first: range.first.max(Databases::OTHERS.first), ..range };
    let zero = range.has(Database::ZERO).then(|| Database::ZERO.into());
    (others.first <= others.last).then_some(others).into_iter().chain(zero)
}

impl Renaming {
    pub(super) fn is_spare(&self, stored: Database) -> bool {
        self.layout.numbering.shown(stored).get() >= self.coordinator.databases()
            && !self.layout.retired.contains(&stored)
            && !self.layout.role.staging().contains(&stored)
            && self.coordinator.engine.numbering.resharding().is_none()
    }

    /// Returns the key that holds the definitions of the search indexes, if a flush of these stored databases must
    /// delete it and it may exist.
    fn indexes_of(&self, range: Databases) -> Option<Key> {
        let is_flushed =
            range.has(self.layout.numbering.stored(Database::ZERO)) && self.coordinator.shards().is_none();
        is_flushed.then(names::indexes).filter(|key| !self.coordinator.engine.remembers_absence(key))
    }

    /// Lists the keys in a range of stored databases, leaving out retired ones. Returns `None` if that takes more
    /// than `pages_max` pages or finds more than `keys_max` keys.
    async fn list(
        &self,
        range: Databases,
        pages_max: usize,
        keys_max: usize,
    ) -> Result<Option<Vec<Key>>, OpError> {
        let (flushes, mut from) =
            (&self.coordinator.engine.stored.flushes, RowId::start_of(PartitionId::MIN));
        let is_flushed = |key: &Key| !self.layout.retired.contains(&key.database());
        let unapplied = flushes.unapplied(range).await?.keys;
        let logged: HashSet<&Key> = unapplied.iter().map(|logged| &logged.key).collect();
        let mut keys: Vec<Key> = with_values(&unapplied).filter(is_flushed).collect();
        for _ in 0..pages_max {
            let page = flushes.copies(from, SMALL_KEYS_MAX + 1, range, ReadLevel::Quorum).await?;
            let found = page.rows.into_iter().map(|row| row.key);
            keys.extend(found.filter(|key| is_flushed(key) && !logged.contains(key)));
            match page.next {
                _ if keys.len() > keys_max => break,
                Some(next) => from = next,
                None => return Ok(Some(keys)),
            }
        }
        Ok(None)
    }

    async fn plan(&self, range: Databases) -> Result<Plan, OpError> {
        let (engine, numbering) = (&self.coordinator.engine.stored, &self.layout.numbering);
        if range.first == range.last && self.spares.contains(&range.first) {
            return Ok(Plan::Delete(Vec::new()));
        }
        if let Some(keys) = self.list(range, SMALL_PAGES_MAX, SMALL_KEYS_MAX).await? {
            return Ok(Plan::Delete(keys));
        }
        // A database out of reach has keys if the setting `databases` was once higher.
        let occupied = engine.listings.count(Accuracy::Any).await?;
        let all = || (0..Database::CLIENTS_MAX).rev().filter_map(Database::new);
        let is_free = |stored: &Database| self.is_spare(*stored) && !occupied.contains_key(stored);
        let is_flushed = |stored: &Database| {
            range.has(*stored)
                && !is_free(stored)
                && !self.layout.retired.contains(stored)
                && !self.spares.contains(stored)
        };
        let mut spares = all().filter(|stored| stored.get() >= engine.properties.databases()).filter(is_free);
        let with_spare = |stored| {
            if self.is_spare(stored) {
                return (stored, stored);
            }
            let spare = Some(numbering.shown(stored)).filter(is_free).or_else(|| spares.next());
            (stored, spare.unwrap_or(stored))
        };
        Ok(Plan::Retire(all().filter(is_flushed).map(with_spare).collect()))
    }

    /// Finds the stored databases in a range whose client database can move back to the stored database of its own
    /// number, because that is an empty spare. Returns each together with that spare.
    async fn returning(&self, range: Databases) -> Result<Vec<(Database, Database)>, OpError> {
        let moved = self.layout.numbering.moved().map(|(own, stored)| (stored, own));
        let mut pairs: Vec<_> = moved
            .filter(|(stored, own)| {
                range.has(*stored) && own.get() < self.coordinator.databases() && self.is_spare(*own)
            })
            .collect();
        if !pairs.is_empty() {
            let occupied = self.coordinator.engine.stored.listings.count(Accuracy::Any).await?;
            pairs.retain(|(_, own)| !occupied.contains_key(own));
        }
        Ok(pairs)
    }

    /// Retires the first stored database of each pair. Returns the client databases to be swapped.
    pub(super) fn retire(&mut self, pairs: &[(Database, Database)]) -> Vec<(Database, Database)> {
        Branch::DatabaseRetired.reached_if(!pairs.is_empty());
        self.layout.retired.extend(pairs.iter().map(|(stored, _)| *stored));
        self.spares.extend(pairs.iter().map(|(_, spare)| *spare));
        let shown = |stored: &Database| self.layout.numbering.shown(*stored);
        pairs.iter().map(|(stored, spare)| (shown(stored), shown(spare))).collect()
    }
}

impl Transaction {
    /// Flushes one client database or all, which the transaction must hold exclusively. Returns the
    /// keys that the caller still has to delete, or `None` if those are more than `keys_max`.
    pub async fn flush(
        &mut self,
        databases: Databases,
        keys_max: usize,
    ) -> Result<Option<Vec<Key>>, OpError> {
        if let Some(caches) = self.renaming()?.coordinator.only_caches(databases) {
            return self.flush_caches(caches, keys_max).await;
        }
        // Even a flush that finds no key must read, to prove that this frontend is still active.
        self.lock_layout().await?;
        let renaming = self.renaming()?;
        renaming.has_flushed = true;
        renaming.clears_caches |= databases == Databases::CLIENTS;
        let mut keys = Vec::from_iter(renaming.indexes_of(renaming.layout.numbering.stored_range(databases)));
        for range in listed_apart(renaming.layout.numbering.stored_range(databases)) {
            let renaming = self.renaming()?;
            match renaming.plan(range).await? {
                Plan::Delete(listed) => keys.extend(listed),
                Plan::Retire(pairs) if pairs.iter().all(|(_, spare)| renaming.is_spare(*spare)) => {
                    let swaps = renaming.retire(&pairs);
                    let selectable = renaming.coordinator.databases();
                    self.renumber(&swaps).await?;
                    let flushed =
                        swaps.iter().map(|(shown, _)| *shown).filter(|shown| shown.get() < selectable);
                    self.renaming()?.steps.extend(flushed.map(|shown| ChangeStep::Flush(shown.into())));
                }
                // The transaction may write to the database next, so it cannot retire it in place.
                Plan::Retire(_) => match renaming.list(range, usize::MAX, keys_max).await? {
                    Some(listed) => keys.extend(listed),
                    None => return Ok(None),
                },
            }
        }
        let numbering = &self.renaming()?.layout.numbering;
        let mut keys: BTreeSet<Key> = keys.into_iter().map(|key| numbering.shown_key(key)).collect();
        // No listing shows the keys that the transaction has created.
        keys.extend(self.keys().iter().filter(|key| databases.has(key.database())).cloned());
        Ok(Some(keys.into_iter().collect()))
    }

    /// Flushes databases that are caches, like [`Self::flush`]. The caller has to delete all their keys.
    async fn flush_caches(
        &mut self,
        databases: Vec<Database>,
        keys_max: usize,
    ) -> Result<Option<Vec<Key>>, OpError> {
        let mut keys = BTreeSet::new();
        for database in databases {
            self.check_unmixed(database)?;
            let Renaming { coordinator, names, caches, .. } = self.renaming()?;
            let cache = coordinator.engine.cache_of(database).ok_or(OpError::OtherShard)?;
            caches.get_or_insert_with(|| cache.numbering.get());
            let listed = cache.names(names.stored(database), keys_max.saturating_add(1));
            keys.extend(listed.await?.into_iter().map(|key| key.within(database)));
            keys.extend(self.keys().iter().filter(|key| key.database() == database).cloned());
        }
        Ok((keys.len() <= keys_max).then(|| keys.into_iter().collect()))
    }
}

impl Coordinator {
    /// Deletes all keys of one client database or of all, at one moment. After an error other than
    /// [`OpError::Uncertain`], no key was deleted. The future must be polled to its end.
    ///
    /// With several shards it flushes those of this handle, each at its own moment.
    pub async fn flush(&self, databases: Databases) -> Result<(), OpError> {
        let Some(shards) = self.shards() else { return self.flush_shard(databases).await };
        if !databases.has(Database::ZERO) && !self.is_cache(databases.first) {
            return Err(OpError::OtherShard);
        }
        if self.is_of_shard() {
            return self.flush_shard(databases).await;
        }
        for (nth, guard) in shards.enter_for_flush().await?.iter().enumerate() {
            let flushed = guard.coordinator().flush_shard(databases).await;
            flushed.map_err(|error| if nth == 0 { error } else { OpError::Uncertain })?;
        }
        Ok(())
    }

    async fn flush_shard(&self, asked: Databases) -> Result<(), OpError> {
        if let Some(cache) = self.engine.cache_of(asked.first).filter(|_| asked.first == asked.last) {
            return self.flush_cache(cache, asked.first).await;
        }
        // The only durable database of several shards is 0.
        let databases = if self.shards().is_some() { Database::ZERO.into() } else { asked };
        let waiting = self.engine.progress.begin(&[databases.first]);
        self.prepare_flush_ballots(databases).await?;
        let this = self.excluding(vec![asked]).await?;
        if this.is_read_only() {
            return Err(OpError::ReadOnly);
        }
        let ticket = self.snapshots().ticket();
        ticket.abort("a database was flushed");
        this.close_indexes();
        let stored = this.numbering().stored_range(databases);
        let recorded = self.hub().changes().record_flush(databases);
        let outcome = Box::pin(this.flush_stored(stored)).await;
        recorded.end(&outcome);
        if matches!(outcome, Ok(()) | Err(OpError::Uncertain)) {
            if asked == Databases::CLIENTS {
                this.clear_caches();
            }
            this.databases_changed();
        }
        outcome.inspect(|()| waiting.succeeded())
    }

    /// A large stored database 0 is emptied by flush ballots, which must follow the checkpoint of its keys. This waits
    /// for the bulk of that checkpoint while other clients can still use the database.
    async fn prepare_flush_ballots(&self, databases: Databases) -> Result<(), OpError> {
        let flushes = &self.engine.stored.flushes;
        if self.numbering().stored_range(databases).has(Database::ZERO)
            && flushes.unapplied(Database::ZERO.into()).await?.keys.len() > SMALL_KEYS_MAX
        {
            // If it fails, the flush can still retire the database.
            let _ = flushes.checkpoint().await;
        }
        Ok(())
    }

    async fn flush_stored(&self, stored: Databases) -> Result<(), OpError> {
        let (mut renaming, mut keys, mut spare_for_zero) = (Renaming::new(self.clone()), Vec::new(), None);
        if let Some(indexes) = renaming.indexes_of(stored)
            && self.outline(indexes.clone()).await != Ok(None)
        {
            keys.push(indexes);
        }
        for range in listed_apart(stored) {
            let pairs = match renaming.plan(range).await? {
                Plan::Delete(listed) => {
                    keys.extend(listed);
                    renaming.returning(range).await?
                }
                Plan::Retire(pairs) => {
                    if let [(Database::ZERO, spare)] = pairs[..] {
                        spare_for_zero = Some(spare);
                    }
                    pairs
                }
            };
            let swaps = renaming.retire(&pairs);
            renaming.layout.numbering = renaming.layout.numbering.swapped(&swaps);
        }
        renaming.commit(keys).await?;
        self.engine.stored.flushes.emptied(stored);
        // The flush is durable. The remaining steps only free its rows.
        if self.shows_retired() {
            if self.empty_shown().await.is_err() {
                tokio::spawn(Renaming::new(self.clone()).resolve());
            }
        } else if let Some(spare) = spare_for_zero
            && let Err(error) = self.return_to_zero(spare).await
        {
            tracing::debug!(%error, "stored database 0 is left to be emptied in the background");
        }
        Ok(())
    }

    /// Empties stored database 0 by flush ballots, whose cost does not depend on its size, and swaps it
    /// back for its unused spare. So SQL queries find the next keys under the same number.
    async fn return_to_zero(&self, spare: Database) -> Result<(), OpError> {
        self.engine.stored.flushes.flush().await?;
        let mut renaming = Renaming::new(self.clone());
        let numbering = &mut renaming.layout.numbering;
        *numbering = numbering.swapped(&[(numbering.shown(Database::ZERO), numbering.shown(spare))]);
        renaming.layout.retired.remove(&Database::ZERO);
        renaming.commit(Vec::new()).await
    }
}
