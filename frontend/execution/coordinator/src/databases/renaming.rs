//! Swapping databases inside a transaction. No key moves: the new [`Layout`] is one more change of
//! the transaction, so it commits with the others or not at all.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tercet_changes::ChangeStep;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, Database, Databases, Key};
use tercet_core::rare::Branch;
use tokio::sync::oneshot;

use super::locks::Exclusive;
use super::numbering::{Layout, Numbering};
use crate::api::{Change, Coordinator, OpError};
use crate::transaction::{CommitError, Intent, KeyChange, Need, Order, Transaction};

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The state of a transaction that holds databases exclusively.
pub struct Renaming {
    /// The coordinator's handle that holds the exclusive locks on the databases.
    pub coordinator: Coordinator,
    /// Maps the database numbers that the transaction uses after its swaps to those that other clients use until it
    /// commits.
    pub names: Numbering,
    pub(super) layout: Layout,
    /// The stored databases that the transaction has put in the place of flushed ones.
    pub(super) spares: BTreeSet<Database>,
    pub(super) has_flushed: bool,
    /// The numbering of the caches after the transaction, if it has swapped or flushed any.
    pub(super) caches: Option<Numbering>,
    /// Whether the transaction has flushed all databases, so that the caches are emptied when it commits.
    pub(super) clears_caches: bool,
    /// The transaction's swaps, and its flushes that do not delete keys one by one, in order. They go to the change
    /// queue.
    pub(crate) steps: Vec<ChangeStep>,
    /// All databases that the transaction holds, once a swap was refused because their in-doubt writes are not
    /// settled. Otherwise it is empty.
    pub unsettled: Vec<Databases>,
}

impl Renaming {
    pub(crate) fn new(coordinator: Coordinator) -> Box<Self> {
        let (names, layout) = (Numbering::default(), coordinator.engine.numbering.layout());
        Box::new(Self {
            coordinator,
            names,
            layout,
            spares: BTreeSet::new(),
            has_flushed: false,
            caches: None,
            clears_caches: false,
            steps: Vec::new(),
            unsettled: Vec::new(),
        })
    }

    /// Whether the transaction has swapped databases that are durable.
    fn has_swapped(&self) -> bool {
        self.names.moved().any(|(database, _)| !self.coordinator.is_cache(database))
    }

    /// Prepares the commit: adds the new layout to `changes`, and removes the changes to databases that the
    /// transaction flushed afterwards. A flush or swap also closes the search indexes and aborts open snapshots.
    pub(crate) fn prepare(&mut self, changes: &mut Vec<(Key, Change)>) {
        changes
            .retain(|(key, _)| !self.layout.retired.contains(&self.layout.numbering.stored(key.database())));
        let layout = self.layout.changes_from(&self.coordinator.engine.numbering);
        changes.extend(layout.into_iter().map(|(key, content)| (key, Change::Write(content))));
        if self.has_flushed || self.has_swapped() {
            self.coordinator.close_indexes();
        }
        if self.has_flushed {
            self.coordinator.snapshots().ticket().abort("a database was flushed");
        } else if self.has_swapped() {
            self.coordinator.snapshots().ticket().abort("two databases were swapped");
        }
    }

    /// Commits the layout in a transaction of its own, which also deletes these stored keys. Their
    /// deletions cause no keyspace events.
    pub(super) async fn commit(self, deleted: Vec<Key>) -> Result<(), OpError> {
        let outcome = self.store(deleted).await;
        self.end(&outcome);
        outcome.map_err(CommitError::refusal)
    }

    /// Commits the layout and the deletion of these stored keys, like [`Self::commit`], but the caller has to pass
    /// the outcome to [`Self::end`].
    pub(super) async fn store(&self, deleted: Vec<Key>) -> Result<(), CommitError> {
        let engine = &self.coordinator.engine;
        // A transaction without changes must read, to prove that this frontend is still active.
        let need = if deleted.is_empty() { Need::Whole } else { Need::Nothing };
        let mark = deleted
            .iter()
            .any(|key| key.database() == Database::ZERO)
            .then(|| engine.numbering.names().flushed());
        let mut changes: Vec<_> = deleted.into_iter().map(|key| (key, Content::Tombstone)).collect();
        changes.extend(mark.map(|key| (key, Content::string("", None))));
        let keys = changes.iter().map(|(key, _)| key.clone()).chain(engine.numbering.keys()).collect();
        changes.extend(self.layout.changes_from(&engine.numbering));
        let changes = changes.into_iter().map(|(key, content)| KeyChange::new(key, content, None)).collect();
        let (locked, (tell, told)) =
            (engine.stored.operations.begin(keys, need, Intent::Write).await?, oneshot::channel());
        locked.locks.commit(changes, Order::default(), Box::new(|outcome| drop(tell.send(outcome))));
        told.await.unwrap_or(Err(OpError::Uncertain.into()))
    }

    /// Acts on the outcome of the commit: adopts the new layout after a success, and starts finding out which layout
    /// is stored if the outcome is uncertain.
    pub(crate) fn end(mut self, outcome: &Result<(), CommitError>) {
        if matches!(outcome, Ok(()) | Err(CommitError::Failed(OpError::Uncertain))) {
            if let Some(numbering) = self.caches.take() {
                self.coordinator.renumber_caches(numbering);
            }
            // While another site takes the writes, its clients replace values that the caches here would still have.
            let changes_role = self.layout.role != self.coordinator.role();
            if self.clears_caches || changes_role {
                self.coordinator.clear_caches();
            }
            if changes_role && self.coordinator.engine.cache.is_some() {
                self.coordinator.hub().tracking().invalidate_all();
            }
        }
        let is_new = self.layout != self.coordinator.engine.numbering.layout();
        match outcome {
            Ok(()) => self.adopt(),
            Err(CommitError::Failed(OpError::Uncertain))
                if is_new && !mutants::on(Mutant::LayoutUnresolved) =>
            {
                // Without a runtime, the commit was dropped because the process ends.
                drop(tokio::runtime::Handle::try_current().map(|runtime| runtime.spawn(self.resolve())));
            }
            Err(_) => {}
        }
    }

    pub(super) fn adopt(self) {
        let (was_read_only, has_swapped) = (self.coordinator.is_read_only(), self.has_swapped());
        self.coordinator.engine.numbering.set(self.layout);
        if self.has_flushed || has_swapped {
            self.coordinator.databases_changed();
        } else if self.coordinator.is_read_only() != was_read_only {
            // Blocked clients stop waiting when the cluster becomes read-only.
            self.coordinator.waiters().recheck_all();
        }
    }

    /// Keeps the databases closed until it is known which layout a successor would find, and clients
    /// can select no retired database in it.
    pub(super) async fn resolve(self) {
        let Self { coordinator, .. } = self;
        Branch::LayoutUncertain.reached();
        coordinator.exclusive().inspect(|exclusive| exclusive.refuse_others());
        loop {
            let resolved = async {
                coordinator.engine.numbering.set(coordinator.read_layout().await?);
                coordinator.empty_shown().await
            };
            match resolved.await {
                Ok(()) => return coordinator.databases_changed(),
                // This frontend is no longer the active one.
                Err(OpError::MOVING) => return,
                Err(_) => tokio::time::sleep(RETRY_AFTER).await,
            }
        }
    }
}

impl Transaction {
    /// Locks the keys that store the layout of the databases. Fails if the cluster has several shards, since no
    /// transaction has a whole database there.
    pub(super) async fn lock_layout(&mut self) -> Result<(), OpError> {
        let coordinator = &self.renaming()?.coordinator;
        if coordinator.shards().is_some() {
            return Err(OpError::OtherShard);
        }
        let keys = coordinator.engine.numbering.keys();
        self.extend(keys).await.map_err(CommitError::refusal)
    }

    /// Swaps each pair of databases, which the transaction must hold through `excluding_for_swap`. Its keys
    /// take their new names at once.
    pub async fn swap(&mut self, pairs: &[(Database, Database)]) -> Result<(), OpError> {
        if let Some(cache) = self.renaming()?.coordinator.cache_for_swap(pairs)? {
            pairs.iter().try_for_each(|(one, _)| self.check_unmixed(*one))?;
            cache.confirm().await?;
            let Renaming { names, caches, .. } = self.renaming()?;
            *names = names.swapped(pairs);
            *caches = Some(caches.take().unwrap_or_else(|| cache.numbering.get()).swapped(pairs));
            let swaps = Numbering::default().swapped(pairs);
            self.rename_keys(|key| swaps.shown_key(key));
            return Ok(());
        }
        let Renaming { coordinator, unsettled, .. } = self.renaming()?;
        if !coordinator.may_swap() && pairs.iter().any(|(one, other)| one != other) {
            *unsettled = coordinator.exclusive().map_or_default(Exclusive::databases);
            return Err(OpError::Unsettled);
        }
        self.swap_unsettled(pairs).await
    }

    /// Swaps each pair of databases without requiring that in-doubt writes are settled. This is for a follower: all
    /// its writes go through the log, so none has to be.
    pub async fn swap_unsettled(&mut self, pairs: &[(Database, Database)]) -> Result<(), OpError> {
        self.renumber(pairs).await?;
        self.renaming()?.steps.extend(pairs.iter().map(|(one, other)| ChangeStep::Swap(*one, *other)));
        Ok(())
    }

    /// Exchanges the stored databases behind each pair of client databases, and renames the transaction's keys to
    /// match. Unlike in [`Self::swap`], in-doubt writes are not settled first, and move along with their stored
    /// databases.
    pub(super) async fn renumber(&mut self, pairs: &[(Database, Database)]) -> Result<(), OpError> {
        if !pairs.is_empty() {
            self.lock_layout().await?;
            let Renaming { names, layout, .. } = self.renaming()?;
            (*names, layout.numbering) = (names.swapped(pairs), layout.numbering.swapped(pairs));
            let swaps = Numbering::default().swapped(pairs);
            self.rename_keys(|key| swaps.shown_key(key));
        }
        Ok(())
    }

    /// Undoes all swaps and flushes, for another run under the same locks.
    pub fn undo_swaps(&mut self) {
        if let Ok(renaming) = self.renaming() {
            let undone = std::mem::replace(renaming, *Renaming::new(renaming.coordinator.clone()));
            self.rename_keys(|key| undone.names.stored_key(key));
        }
    }
}

impl Coordinator {
    /// Swaps two databases at one moment.
    pub async fn swap(&self, one: Database, other: Database) -> Result<(), OpError> {
        if let Some(cache) = self.cache_for_swap(&[(one, other)])? {
            return self.swap_caches(&cache, (one, other)).await;
        }
        let mut transaction = self
            .excluding_for_swap(vec![one.into(), other.into()])
            .await?
            .begin(self.engine.numbering.keys())
            .await?;
        transaction.swap(&[(one, other)]).await?;
        transaction.commit(Vec::new()).await.map_err(CommitError::refusal)
    }

    async fn read_layout(&self) -> Result<Layout, OpError> {
        let transaction = self.begin(self.engine.numbering.keys()).await?;
        let layout = self.engine.numbering.decode(transaction.rows())?;
        transaction.commit(Vec::new()).await.map(|()| layout).map_err(CommitError::refusal)
    }

    /// Closes the search indexes before a flush or a swap, unless this handle exclusively holds only databases other
    /// than 0. Only database 0 has indexes.
    pub(super) fn close_indexes(&self) {
        if self.exclusive().is_none_or(|exclusive| exclusive.covers(Database::ZERO.into())) {
            self.hub().changes().close_indexes(self.partitions());
        }
    }

    /// Tells scans, indexes, client-side caches, blocked clients and eviction that any key may have changed.
    pub(super) fn databases_changed(&self) {
        self.close_indexes();
        self.ahead().forget(Instant::now());
        self.hub().tracking().invalidate_all();
        self.waiters().recheck_all();
        self.hub().size_limit().flushed();
    }
}
