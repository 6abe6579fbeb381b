//! A store in memory that fails on demand.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::sync::{Changes, DigestEntry, HighWaterMark, PeerProgress};
use tercet_common::{
    Body, Database, KeyHash, ListedKey, PARTITIONS, PartitionId, Piece, Promise, Row, UnixMillis,
};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::store::{
    CommitBatch, CommitOutcome, Conflict, Identity, KeyCount, KeyCounts, ListOptions, Listed, Listing,
    Loaded, LooseBody, Page, PartitionChange, PartitionRecord, PieceOf, RingRegister, RowAddress, RowId,
    RowOutcome, ScanOptions, ScrubShare, Store, StoreError, Stretch, Usage, Write,
};

/// The outcome of the next commit.
pub(super) enum ScriptedOutcome {
    Abort(StoreError),
    /// The commit's outcome is reported as unknown. `applied` says whether it takes effect.
    Lose {
        applied: bool,
    },
    /// The commit waits, and succeeds once this channel fires.
    Hold(oneshot::Receiver<()>),
}

#[derive(Default)]
pub(super) struct State {
    pub(super) uuid: String,
    pub(super) journal_seq: u64,
    pub(super) generation: u64,
    pub(super) lease: Duration,
    pub(super) register: RingRegister,
    pub(super) witnesses: Vec<HighWaterMark>,
    /// The next time the register is kept, it begins as a commit does, and succeeds once told so.
    pub(super) register_hold: Option<oneshot::Receiver<()>>,
    /// Whether the next renewal of the identity, whose outcome nobody learns, takes place.
    pub(super) lost_renewal: Option<bool>,
    pub(super) partitions: Vec<PartitionRecord>,
    pub(super) rows: BTreeMap<(PartitionId, KeyHash), Row>,
    /// Errors for the next openings and test commits.
    pub(super) openings: VecDeque<StoreError>,
    pub(super) test_commits: VecDeque<StoreError>,
    pub(super) scripted_outcomes: VecDeque<ScriptedOutcome>,
    /// The number of rows in each batch that was committed.
    pub(super) batches: Vec<usize>,
    pub(super) closed: bool,
    pub(super) keys: u64,
}

pub(super) struct ScriptedStore {
    pub(super) state: Mutex<State>,
    /// Permits say that the store is lost, one loss each.
    pub(super) loss: Notify,
    /// Tells of every commit that begins.
    commits_begin: mpsc::UnboundedSender<usize>,
}

impl ScriptedStore {
    pub(super) fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<usize>) {
        let (commits_begin, receiver) = mpsc::unbounded_channel();
        let partitions = vec![PartitionRecord::default(); usize::from(PARTITIONS)];
        let state = State { uuid: "one".into(), partitions, ..State::default() };
        (Arc::new(Self { state: Mutex::new(state), loss: Notify::new(), commits_begin }), receiver)
    }
}

impl State {
    fn apply(&mut self, batch: CommitBatch) -> CommitOutcome {
        self.keep(&batch.promises);
        for (id, ballot, clock) in &batch.flushes {
            let partition = &mut self.partitions[id.index()];
            partition.flush = partition.flush.max(*ballot);
            partition.vector.follow(&mut partition.highest, *ballot, clock);
        }
        self.batches.push(batch.rows.len());
        let rows = batch.rows.into_iter().map(|Write { place: slot, row, .. }| {
            if let Some(held) = self.rows.get(&slot).filter(|held| held.ballot > row.ballot) {
                return RowOutcome::Superseded { ballot: held.ballot };
            }
            let partition = &mut self.partitions[slot.0.index()];
            partition.vector.follow(&mut partition.highest, row.ballot, &row.clock);
            self.rows.insert(slot, Row::clone(&row));
            RowOutcome::Stored
        });
        let rows = rows.collect();
        self.journal_seq += 1;
        CommitOutcome::Committed { journal_seq: self.journal_seq, rows }
    }

    fn keep(&mut self, promises: &[(PartitionId, Promise)]) {
        for (id, promise) in promises {
            let partition = &mut self.partitions[id.index()];
            partition.promise = partition.promise.max(*promise);
        }
    }
}

impl Store for ScriptedStore {
    fn open(&self) -> BoxFuture<'_, Result<Loaded, StoreError>> {
        let mut state = self.state.lock();
        if let Some(error) = state.openings.pop_front() {
            return async { Err(error) }.boxed();
        }
        state.generation += 1;
        let identity = Identity {
            worker_uuid: state.uuid.clone(),
            boot_generation: state.generation,
            journal_seq: state.journal_seq,
            register: state.register.clone(),
        };
        let loaded =
            Loaded { identity, partitions: state.partitions.clone(), lease: state.lease, was_rebuilt: false };
        async { Ok(loaded) }.boxed()
    }

    fn commit(&self, batch: CommitBatch) -> BoxFuture<'_, CommitOutcome> {
        let _ = self.commits_begin.send(batch.rows.len());
        async move {
            let scripted_outcome = self.state.lock().scripted_outcomes.pop_front();
            match scripted_outcome {
                Some(ScriptedOutcome::Abort(error)) => return CommitOutcome::Aborted(error),
                Some(ScriptedOutcome::Lose { applied }) => {
                    if applied {
                        self.state.lock().apply(batch);
                    }
                    return CommitOutcome::Unknown(StoreError::Unreachable("connection reset".into()));
                }
                Some(ScriptedOutcome::Hold(go)) => go.await.unwrap(),
                None => {}
            }
            self.state.lock().apply(batch)
        }
        .boxed()
    }

    fn read(&self, keys: Vec<(PartitionId, KeyHash)>) -> BoxFuture<'_, Result<Vec<Option<Row>>, StoreError>> {
        let state = self.state.lock();
        let rows = keys.iter().map(|slot| state.rows.get(slot).cloned()).collect();
        async { Ok(rows) }.boxed()
    }

    fn scan(&self, from: RowId, options: ScanOptions) -> BoxFuture<'_, Result<Page, StoreError>> {
        let state = self.state.lock();
        let mut rows = state
            .rows
            .range((from.partition, from.hash)..)
            .filter(|(slot, _)| slot.0 <= options.last_partition)
            .map(|(slot, row)| (*slot, row.clone()));
        let page = rows.by_ref().take(options.limit).map(|(_, row)| row).collect();
        let next = rows.next().map(|(slot, _)| slot);
        let page = Page { rows: page, next, damaged: Vec::new() };
        async { Ok(page) }.boxed()
    }

    fn list(&self, from: RowId, options: ListOptions) -> BoxFuture<'_, Result<Listing, StoreError>> {
        let state = self.state.lock();
        let rows = state.rows.range((from.partition, from.hash)..);
        let listed = |(place, row): (&(PartitionId, KeyHash), &Row)| {
            let key = ListedKey::of(row, *place).filter(|key| key.is_live(options.now))?;
            Some(Listed { key, ballot: row.ballot })
        };
        let keys = rows.filter_map(listed).filter(|listed| options.filter.wants(&listed.key)).collect();
        async { Ok(Listing { keys, next: None, damaged: Vec::new() }) }.boxed()
    }

    fn count(
        &self,
        partitions: Vec<PartitionId>,
        _: BTreeSet<RowId>,
        now: UnixMillis,
    ) -> BoxFuture<'_, Result<KeyCounts, StoreError>> {
        let state = self.state.lock();
        let live = |slot: &(PartitionId, KeyHash), row: &Row| {
            partitions.contains(&slot.0) && row.content.is_live(now)
        };
        let live = state.rows.iter().filter(|(slot, row)| live(slot, row)).count() as u64;
        async move { Ok(KeyCounts::from([(Database::ZERO, KeyCount { live, ..KeyCount::default() })])) }
            .boxed()
    }

    fn keep_register(&self, register: RingRegister) -> BoxFuture<'_, Result<(), StoreError>> {
        async move {
            let hold = self.state.lock().register_hold.take();
            if let Some(go) = hold {
                let _ = self.commits_begin.send(0);
                go.await.unwrap();
            }
            self.state.lock().register = register;
            Ok(())
        }
        .boxed()
    }

    fn keep_lease(&self, length: Duration) -> BoxFuture<'_, Result<(), StoreError>> {
        self.state.lock().lease = length;
        async { Ok(()) }.boxed()
    }

    fn renew_identity(&self) -> BoxFuture<'_, Result<String, StoreError>> {
        let mut state = self.state.lock();
        let lost = state.lost_renewal.take();
        if lost != Some(false) {
            state.uuid.push_str(" renewed");
        }
        let renewed = match lost {
            None => Ok(state.uuid.clone()),
            Some(_) => {
                self.loss.notify_one();
                Err(StoreError::Unreachable("connection reset".into()))
            }
        };
        async { renewed }.boxed()
    }

    fn remember(&self, progress: PeerProgress) -> BoxFuture<'_, Result<(), StoreError>> {
        self.state.lock().witnesses.extend(progress.witnesses);
        async { Ok(()) }.boxed()
    }

    // What no test of the engine over this store asks for.

    fn change(&self, _: PartitionChange) -> BoxFuture<'_, CommitOutcome> {
        async { CommitOutcome::Aborted(unscripted()) }.boxed()
    }

    fn digest(&self, _: PartitionId, _: KeyHash, _: usize) -> BoxFuture<'_, Result<Stretch, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn look(&self, _: PartitionId, _: Vec<KeyHash>) -> BoxFuture<'_, Result<Vec<DigestEntry>, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn changes(&self, _: u64, _: usize) -> BoxFuture<'_, Result<Changes, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn recall(&self) -> BoxFuture<'_, Result<PeerProgress, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn drop_leftovers(&self, _: Vec<PartitionId>, _: usize) -> BoxFuture<'_, Result<u64, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn keep_piece(&self, _: PieceOf, _: Piece) -> BoxFuture<'_, Result<(), StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn check_files(&self, _: ScrubShare) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { Ok(()) })
    }

    fn read_piece(&self, _: PieceOf) -> BoxFuture<'_, Result<Option<Piece>, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn find_body(&self, _: RowAddress, _: Body) -> BoxFuture<'_, Result<Option<Body>, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn loose_bodies(&self) -> BoxFuture<'_, Result<Vec<LooseBody>, StoreError>> {
        async { Ok(Vec::new()) }.boxed()
    }

    fn drop_bodies(&self, _: Vec<LooseBody>) -> BoxFuture<'_, Result<(), StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn keep_conflict(&self, _: Conflict) -> BoxFuture<'_, Result<bool, StoreError>> {
        async { Err(unscripted()) }.boxed()
    }

    fn probe_commit(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        let failure = self.state.lock().test_commits.pop_front();
        async { failure.map_or(Ok(()), Err) }.boxed()
    }

    fn keep_promises(&self, promises: Vec<(PartitionId, Promise)>) -> BoxFuture<'_, Result<(), StoreError>> {
        self.state.lock().keep(&promises);
        async { Ok(()) }.boxed()
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        self.loss.notified().boxed()
    }

    fn usage(&self) -> Usage {
        Usage { keys: self.state.lock().keys, ..Usage::default() }
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.state.lock().closed = true;
        async {}.boxed()
    }
}

fn unscripted() -> StoreError {
    StoreError::Failed("the script says nothing of this".to_owned())
}
