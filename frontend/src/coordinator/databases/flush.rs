//! Flushing databases, in a time that does not depend on their size.
//!
//! A large database is swapped for an empty *spare*, one with a number that clients cannot select,
//! and is emptied later. A small one keeps its stored number, which people see in SQL: its keys are
//! deleted. Outside a transaction, stored database 0 has flush ballots, which need neither.

use std::collections::BTreeSet;

use futures_util::future;
use tercet_common::{DataType, Database, Databases, Key, PartitionId};

use super::renaming::{Renaming, refusal};
use crate::coordinator::api::{Coordinator, OpError, RowId};
use crate::coordinator::transaction::Transaction;

/// A database is small if a listing of this many pages finds all its keys, and no more than these.
const SMALL_PAGES_MAX: usize = 8;
pub(super) const SMALL_KEYS_MAX: usize = 1_000;

/// How to flush a range of stored databases.
enum Plan {
    /// These are all its keys.
    Delete(Vec<Key>),
    /// Each database, and the spare that takes its place.
    Retire(Vec<(Database, Database)>),
    /// It is large, and there are too few spares.
    DeleteAll,
}

/// The part of a range that flush ballots do not cover.
fn beyond_zero(range: Databases) -> Option<Databases> {
    Some(Databases { first: range.first.max(Databases::OTHERS.first), ..range })
        .filter(|rest| rest.first <= rest.last)
}

impl Renaming {
    fn is_spare(&self, stored: Database) -> bool {
        self.layout.numbering.shown(stored).get() >= self.coordinator.databases()
            && !self.layout.retired.contains(&stored)
    }

    /// The keys of stored databases that are not retired. `None` if a limit is exceeded.
    async fn list(
        &self,
        range: Databases,
        pages_max: usize,
        keys_max: usize,
    ) -> Result<Option<Vec<Key>>, OpError> {
        let (mut from, mut keys) = (RowId::start_of(PartitionId::MIN), Vec::new());
        for _ in 0..pages_max {
            let page = self.coordinator.engine.stored.copies(from, SMALL_KEYS_MAX + 1, range).await?;
            let found = page.rows.into_iter().map(|row| row.key);
            keys.extend(found.filter(|key| !self.layout.retired.contains(&key.database())));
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
        if !engine.stores(DataType::Hash) || range.last.is_hidden() {
            return Ok(Plan::DeleteAll);
        }
        // A database out of reach has keys if the setting `databases` was once higher.
        let occupied = engine.last_count().await?;
        let all = || (0..Database::CLIENTS_MAX).rev().filter_map(Database::new);
        let is_free = |stored: &Database| self.is_spare(*stored) && !occupied.contains_key(stored);
        let is_flushed = |stored: &Database| {
            range.has(*stored)
                && !is_free(stored)
                && !self.layout.retired.contains(stored)
                && !self.spares.contains(stored)
        };
        let mut spares = all().filter(|stored| stored.get() >= engine.databases()).filter(is_free);
        let with_spare = |stored| match self.is_spare(stored) {
            true => Some((stored, stored)),
            false => Some((stored, Some(numbering.shown(stored)).filter(is_free).or_else(|| spares.next())?)),
        };
        Ok(all()
            .filter(is_flushed)
            .map(with_spare)
            .collect::<Option<_>>()
            .map_or(Plan::DeleteAll, Plan::Retire))
    }

    /// The databases in a range that can go back to their own number, because that is a spare.
    fn returning(&self, range: Databases) -> Vec<(Database, Database)> {
        let moved =
            self.layout.numbering.moved().filter(|(shown, _)| shown.get() < self.coordinator.databases());
        moved
            .filter(|(shown, stored)| range.has(*stored) && self.is_spare(*shown))
            .map(|(own, stored)| (stored, own))
            .collect()
    }
}

impl Transaction {
    async fn retire(&mut self, pairs: Vec<(Database, Database)>) -> Result<(), OpError> {
        let Renaming { layout, spares, .. } = self.renaming()?;
        let shown = |stored: &Database| layout.numbering.shown(*stored);
        let swaps: Vec<_> = pairs.iter().map(|(stored, spare)| (shown(stored), shown(spare))).collect();
        layout.retired.extend(pairs.iter().map(|(stored, _)| *stored));
        spares.extend(pairs.iter().map(|(_, spare)| *spare));
        self.swap(&swaps).await
    }

    /// Flushes one client database or all, which the transaction must hold exclusively. Returns the
    /// keys that the caller still has to delete, or `None` if those are more than `keys_max`.
    pub async fn flush(
        &mut self,
        databases: Databases,
        keys_max: usize,
    ) -> Result<Option<Vec<Key>>, OpError> {
        let renaming = self.renaming()?;
        renaming.has_flushed = true;
        let stored = renaming.layout.numbering.stored_range(databases);
        let zero = stored.has(Database::ZERO).then(|| Database::ZERO.into());
        let mut keys = Vec::new();
        for range in beyond_zero(stored).into_iter().chain(zero) {
            match self.renaming()?.plan(range).await? {
                Plan::Delete(listed) => keys.extend(listed),
                Plan::Retire(pairs) => self.retire(pairs).await?,
                Plan::DeleteAll => match self.renaming()?.list(range, usize::MAX, keys_max).await? {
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
}

impl Coordinator {
    /// Deletes all keys of one database, or of all. After an error some may be left.
    pub async fn flush(&self, databases: Databases) -> Result<(), OpError> {
        let this = self.excluding(vec![databases]).await?;
        let ticket = self.snapshots().ticket();
        ticket.abort("a database was flushed");
        let stored = this.numbering().stored_range(databases);
        let zero = async { if stored.has(Database::ZERO) { this.engine().flush().await } else { Ok(()) } };
        let (zero, others) = future::join(zero, Box::pin(this.flush_beyond_zero(stored))).await;
        this.databases_changed();
        zero.and(others)
    }

    async fn flush_beyond_zero(&self, stored: Databases) -> Result<(), OpError> {
        let Some(range) = beyond_zero(stored) else { return Ok(()) };
        let renaming = Renaming::new(self.clone());
        let pairs = match renaming.plan(range).await? {
            Plan::Retire(pairs) => pairs,
            Plan::DeleteAll => return self.delete_all(range, |_| true, 0).await,
            Plan::Delete(keys) => {
                self.delete_stored(keys).await?;
                let mut pairs = renaming.returning(range);
                if !pairs.is_empty() {
                    let occupied = self.engine.stored.last_count().await?;
                    pairs.retain(|(_, own)| !occupied.contains_key(own));
                }
                pairs
            }
        };
        if pairs.is_empty() {
            return Ok(());
        }
        let mut transaction = self.begin(super::numbering::Layout::keys()).await?;
        transaction.retire(pairs).await?;
        transaction.commit(Vec::new()).await.map_err(refusal)
    }
}
