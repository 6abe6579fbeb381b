//! Empties the stored databases that flushes have retired, and makes them spares again.
//!
//! A flush of a large database only replaces it by an empty spare, and marks the old one as retired. A
//! background task then deletes the retired keys page by page. The database becomes a spare once its in-doubt
//! writes are settled, or as soon as it is empty if clients are waiting for it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, Database, Databases, Key, PartitionId, Row, UnixMillis};
use tercet_core::op::ReadLevel;
use tercet_core::rare::Branch;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};
use tokio::sync::oneshot;

use super::copies::with_values;
use super::renaming::Renaming;
use crate::api::{Accuracy, Change, Coordinator, Op, OpError, RowId, Update, WriteOp, Written};
use crate::engine::Settling;
use crate::transaction::CommitError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PAGE_KEYS: usize = 2_000;
/// The most deletions that are under way at once while a database is emptied.
const AT_ONCE: usize = 500;

/// A deletion that causes no keyspace event, and that no snapshot saves.
struct Delete(oneshot::Sender<Result<(), OpError>>);

impl Update for Delete {
    fn apply(&mut self, _: Option<&Row>, _: UnixMillis) -> Change {
        Change::Write(Content::Tombstone)
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        // The caller may be gone.
        let _ = self.0.send(outcome.map(drop));
    }
}

impl Coordinator {
    /// Deletes keys that are given with their stored database numbers. Even after an error, this returns only
    /// when no deletion is under way any more.
    async fn delete_stored(&self, keys: Vec<Key>) -> Result<(), OpError> {
        let delete = |key| {
            let (tell, told) = oneshot::channel();
            self.engine.stored.operations.submit(Op::Write(WriteOp {
                key,
                blind: true,
                update: Box::new(Delete(tell)),
            }));
            async { told.await.unwrap_or(Err(OpError::Uncertain)) }
        };
        let outcomes: Vec<_> = stream::iter(keys).map(delete).buffer_unordered(AT_ONCE).collect().await;
        outcomes.into_iter().collect()
    }

    async fn empty(&self, retired: &BTreeSet<Database>, level: ReadLevel) -> Result<(), OpError> {
        if mutants::on(Mutant::SpareNotEmptied) {
            return Ok(());
        }
        if retired.contains(&Database::ZERO) {
            self.engine.stored.flushes.flush().await?;
        }
        let Some((&first, &last)) = retired.range(Databases::OTHERS.first..).next().zip(retired.last())
        else {
            return Ok(());
        };
        let unapplied = self.engine.stored.flushes.unapplied(Databases { first, last }).await?.keys;
        self.delete_stored(with_values(&unapplied).filter(|key| retired.contains(&key.database())).collect())
            .await?;
        let mut from = Some(RowId::start_of(PartitionId::MIN));
        while let Some(at) = from {
            let step = self.hub().scheduler().next_step(Job::FlushedKeys, 0, || self.backlog_from(at)).await;
            let limit = step.size(PAGE_KEYS);
            let page = self.engine.stored.flushes.copies(at, limit, Databases { first, last }, level).await?;
            let keys =
                page.rows.into_iter().map(|row| row.key).filter(|key| retired.contains(&key.database()));
            self.delete_stored(keys.collect()).await?;
            // Clients may be waiting for this database, but the shard is not stuck.
            self.engine.progress.begin(&[first]).succeeded();
            from = page.next;
        }
        Ok(())
    }

    /// Describes the emptying from `at` on. It is urgent if clients wait for a database, or for room on the disks.
    fn backlog_from(&self, at: RowId) -> Backlog {
        let is_awaited = self.shows_retired() || self.hub().disks().need_room();
        Backlog { urgency: f64::from(is_awaited), ..Backlog::of(Partitions::ALL.left_from(at.partition)) }
    }

    /// Whether clients could select a retired database, because it had no spare or the setting
    /// `databases` was raised. They must not use it until it is empty.
    pub fn shows_retired(&self) -> bool {
        !self.shown_retired().is_empty()
    }

    fn shown_retired(&self) -> BTreeSet<Database> {
        self.engine.numbering.layout().shown_retired(self.databases())
    }

    /// Empties the retired databases that clients could select, which this handle holds exclusively.
    /// After an error the stored layout is unknown: see [`Renaming::resolve`].
    pub(super) async fn empty_shown(&self) -> Result<(), OpError> {
        let shown = self.shown_retired();
        if !shown.is_empty() {
            self.empty(&shown, ReadLevel::Quorum).await?;
            let mut renaming = Renaming::new(self.clone());
            renaming.layout.retired.retain(|stored| !shown.contains(stored));
            renaming.store(Vec::new()).await.map_err(CommitError::refusal)?;
            renaming.adopt();
        }
        Ok(())
    }

    /// Runs the background loop that empties retired databases and makes them spares again. It never returns.
    pub async fn keep_reclaiming(&self) {
        let mut emptied = BTreeSet::new();
        loop {
            tercet_os::beat::sleep(CHECK_INTERVAL).await;
            self.hub().background().note("emptying flushed databases", self.reclaim(&mut emptied).await);
        }
    }

    /// Settles the in-doubt writes of retired databases, and returns whether that has succeeded. Otherwise
    /// such a write could appear in whichever client database gets the spare.
    async fn try_settle(&self, retired: &BTreeSet<Database>) -> bool {
        let job = Settling {
            databases: retired.iter().map(|stored| (*stored).into()).collect(),
            may_compare: false,
        };
        mutants::on(Mutant::SpareUnsettled) || self.engine.stored.flushes.settle(job).await.is_ok()
    }

    /// Empties the retired databases, and makes them spares if that is safe.
    ///
    /// `emptied` keeps the databases that were emptied while a worker was away. That worker may hold the only
    /// copy of an uncertain write, so they are gone through again before they become spares.
    pub(super) async fn reclaim(&self, emptied: &mut BTreeSet<Database>) -> Result<(), OpError> {
        if self.engine.numbering.layout().retired.is_empty() {
            return Ok(());
        }
        // A flush may be emptying them itself, or an earlier attempt may not have its outcome yet.
        let turn = self.excluding(Vec::new()).await?;
        // Those that clients wait for come first, and only they are freed without all workers.
        let (awaited, all) = (turn.shown_retired(), turn.engine.numbering.layout().retired);
        drop(turn);
        let is_awaited = !awaited.is_empty();
        let mut retired = if is_awaited { awaited } else { all };
        if retired.is_empty() {
            return Ok(());
        }
        let may_free = || self.status().partitions.are_all_replicas_reachable() || is_awaited;
        let could_free = may_free() && (is_awaited || self.try_settle(&retired).await);
        retired.retain(|stored| could_free || !emptied.contains(stored));
        let level = if could_free && !is_awaited { ReadLevel::All } else { ReadLevel::Quorum };
        self.empty(&retired, level).await?;
        if !(could_free && may_free()) {
            emptied.append(&mut retired);
            return Ok(());
        }
        Branch::SpareFreed.reached();
        emptied.retain(|stored| !retired.contains(stored));
        // The last count must not show their keys any more.
        self.count(Accuracy::ExactKeysAndBytes).await?;
        let mut renaming = Renaming::new(self.excluding(Vec::new()).await?);
        renaming.layout.retired.retain(|stored| !retired.contains(stored));
        renaming.commit(Vec::new()).await
    }
}
