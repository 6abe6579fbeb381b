//! The shell of a cluster's [`Transactions`].
//!
//! Clients lock and commit in their own tasks, under a mutex that is never held while a command
//! computes. One task takes the turns: it sends the log's batches and gives the answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{MappedMutexGuard, Mutex};
use smallvec::SmallVec;
use tercet_common::message::KNOWS_HOLDERS;
use tercet_common::{Content, Database, Key, KeyFilter, PartitionId, Row, UnixMillis};
use tercet_coordinator::api::{Coordinator, Loading, OpError, RowId};
use tercet_coordinator::locking::{self, ask};
use tercet_coordinator::transaction::{Intent, Locked, Need};
use tercet_core::op::WriteOp;
use tercet_core::transactions::names::Names;
use tercet_core::transactions::record::Position;
use tercet_core::transactions::tap::Taken;
use tercet_core::transactions::{Cores, Event, ExpiryTimes, LogLimits, Selection, Transactions, Unapplied};
use tercet_core::{Core, FlushDone};
use tercet_monitoring::metrics as m;
use tercet_os::fail_stop::or_abort;
use tercet_scheduler::{Backlog, Job};
use tokio::sync::{Notify, mpsc};

use super::{CORES_MAX, Cluster, Formed};

/// The most events of one turn; other tasks run between turns.
const TURN_EVENTS_MAX: usize = 4_096;

const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The number of holders and parts that are listed at once.
const PAGE_KEYS: usize = 1_000;
/// The most keys that are looked up for a search before the transactions' mutex is released.
const LOOKUPS_AT_ONCE: usize = 512;

/// The way into the task. Every event belongs to a command or an operation that is under way, so
/// their limits bound the queue.
#[derive(Clone)]
struct Events(mpsc::UnboundedSender<Event>);

impl Events {
    fn send(&self, event: Event) {
        // If the task has ended, the event's callback is dropped and its caller gets an error.
        let _ = self.0.send(event);
    }
}

pub(super) struct Transactor {
    /// Present from the start of the task until the tenure ends.
    transactions: Mutex<Option<Transactions>>,
    turn_due: Notify,
    in_flight: AtomicUsize,
    /// A copy of [`Transactions::has_tap`], so that a write that bypasses the log needs no mutex.
    has_tap: AtomicBool,
    events: Events,
    /// Taken by the task.
    inbox: Mutex<Option<mpsc::UnboundedReceiver<Event>>>,
    next_id: AtomicU64,
    is_ready: AtomicBool,
    became_ready: Notify,
    /// Whether the last attempt to load the numbering of the databases has met damage.
    is_numbering_damaged: AtomicBool,
    /// Once it is set, no operation starts.
    is_stopped: AtomicBool,
}

/// No transaction runs in database 0 while this exists.
pub(super) struct Paused(Events);

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.send(Event::Resume);
    }
}

impl Transactor {
    pub(super) fn new() -> Self {
        let (events, inbox) = mpsc::unbounded_channel();
        Self {
            transactions: Mutex::new(None),
            turn_due: Notify::new(),
            in_flight: AtomicUsize::new(0),
            has_tap: AtomicBool::new(false),
            events: Events(events),
            inbox: Mutex::new(Some(inbox)),
            next_id: AtomicU64::new(0),
            is_ready: AtomicBool::new(false),
            became_ready: Notify::new(),
            is_numbering_damaged: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Operations may start from [`Transactions::is_ready`] until [`Cluster::stop_serving`].
    pub(super) fn check_ready(&self) -> Result<(), OpError> {
        match (self.is_stopped.load(Ordering::Acquire), self.is_ready.load(Ordering::Acquire)) {
            (true, _) => Err(OpError::MOVING),
            (false, false) => Err(OpError::Loading(Loading::Recovering)),
            (false, true) => Ok(()),
        }
    }

    pub(super) fn knows_layout(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Names the data whose damage keeps this tenure from ever serving, if there is any.
    pub(super) fn damaged_at_start(&self) -> Option<&'static str> {
        if self.is_ready.load(Ordering::Acquire) {
            None
        } else if self.transactions.lock().as_ref().is_some_and(Transactions::is_log_damaged) {
            Some("the transaction log")
        } else {
            self.is_numbering_damaged.load(Ordering::Relaxed).then_some("the numbering of the databases")
        }
    }

    /// Drops all transactions.
    pub(super) fn end(&self) {
        let transactions = self.transactions.lock().take();
        drop(transactions);
        self.in_flight.store(0, Ordering::Relaxed);
    }

    /// Whether the log is still held in memory, where it pins the pages of its roots.
    pub(super) fn is_running(&self) -> bool {
        self.transactions.lock().is_some()
    }

    /// Returns roughly the number of transactions that have not been answered. See [`Transactions::in_flight`].
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns whether the tap is open, so that single writes have to go through the log. See
    /// [`Transactions::has_tap`].
    pub(super) fn has_tap(&self) -> bool {
        self.has_tap.load(Ordering::SeqCst)
    }

    /// Tells the transactor that operations on single keys wait at these pinned keys. See [`Event::Parked`].
    pub(super) fn parked(&self, keys: Vec<Key>) {
        self.events.send(Event::Parked(keys));
    }

    async fn barrier(&self, event: fn(FlushDone) -> Event) -> Result<(), OpError> {
        ask(OpError::MOVING, |done| self.events.send(event(done))).await
    }

    /// Waits until the workers' own listings show all acknowledged transactions.
    pub(super) async fn applied(&self) -> Result<(), OpError> {
        self.check_ready()?;
        self.barrier(Event::AwaitApplied).await
    }

    /// Returns the selected logged keys whose latest state their replicas may lack, without waiting for a checkpoint.
    /// See [`Event::Unapplied`].
    pub(super) async fn unapplied(&self, selection: Selection) -> Result<Unapplied, OpError> {
        self.check_ready()?;
        ask(OpError::MOVING, |done| self.events.send(Event::Unapplied(selection, done))).await
    }

    /// Waits until it is proven that this frontend was still active when this was called. See [`Event::ProveActive`].
    pub(super) async fn prove_active(&self) -> Result<(), OpError> {
        self.barrier(Event::ProveActive).await
    }

    /// Returns a pinned key's version if that is loaded and durable, or `None` if the key has to be read. See
    /// [`Event::Peek`].
    pub(super) async fn peek(&self, key: Key) -> Option<Option<Arc<Row>>> {
        ask((), |done| self.events.send(Event::Peek(key, done))).await.ok()
    }

    /// Holds new transactions back from database 0, and waits until no key is pinned there. The pause lasts until the
    /// result is dropped. See [`Event::Pause`].
    pub(super) async fn pause(&self) -> Result<Paused, OpError> {
        self.check_ready()?;
        let paused = Paused(self.events.clone());
        self.barrier(Event::Pause).await.map(|()| paused)
    }
}

/// The cores during one event or turn. Their decisions are carried out together at its end.
///
/// Only the holder of the transactions' mutex locks several cores, so their order does not matter.
struct LockedCores<'a> {
    cluster: &'a Cluster,
    formed: &'a Formed,
    time: (Duration, UnixMillis),
    /// The time by which the expiry of clients' keys is judged, which may differ from the time of day. See
    /// [`Core::expire_by`].
    expiry_time: UnixMillis,
    locked: SmallVec<[(usize, MappedMutexGuard<'a, Core>); 4]>,
    keeps_locks: bool,
    /// The cores that have decided something.
    due: SmallVec<[usize; 4]>,
    /// Operations and their cores, to be submitted once the transactions' mutex is free.
    unsubmitted: Vec<(usize, WriteOp)>,
}

impl LockedCores<'_> {
    fn unlock(&mut self) {
        for (cell, core) in self.locked.drain(..) {
            let timer = self.formed.cells[cell].next_timer.load(Ordering::Relaxed);
            let has_new_timer = core.next_timer().is_some_and(|at| (at.as_micros() as u64) < timer);
            if (core.out.is_urgent() || has_new_timer) && !self.due.contains(&cell) {
                self.due.push(cell);
            }
        }
    }
}

impl Cores for LockedCores<'_> {
    fn with<T>(&mut self, partition: PartitionId, event: impl FnOnce(&mut Core) -> T) -> T {
        let cell = self.cluster.cell_of(partition);
        let at = self.locked.iter().position(|(locked, _)| *locked == cell).unwrap_or_else(|| {
            if !self.keeps_locks {
                self.unlock();
            }
            let mut core = self.formed.cells[cell].lock().expect("the cores outlive the transactions");
            core.at(self.time.0, self.time.1);
            core.expire_by(self.expiry_time);
            self.locked.push((cell, core));
            self.locked.len() - 1
        });
        event(&mut self.locked[at].1)
    }

    fn announce(&mut self, partition: PartitionId, event: impl FnOnce(&mut Core)) {
        self.unlock();
        self.cluster.with_partition(partition, event);
    }

    fn submit_soon(&mut self, op: WriteOp) {
        self.unsubmitted.push((self.cluster.cell_of(op.key.partition()), op));
    }

    fn each_of(&mut self, keys: &[Key], mut visit: impl FnMut(&mut Core)) {
        let mut is_visited = [false; CORES_MAX];
        for partition in keys.iter().map(Key::partition) {
            if !std::mem::replace(&mut is_visited[self.cluster.cell_of(partition)], true) {
                self.with(partition, &mut visit);
            }
        }
    }

    fn at_one_moment<T>(&mut self, look: impl FnOnce(&mut Self) -> T) -> T {
        self.keeps_locks = true;
        let seen = look(self);
        self.keeps_locks = false;
        seen
    }

    fn has_memory_for(&self, loaded_bytes: usize) -> bool {
        self.cluster.config.memory.headroom.allows(loaded_bytes)
    }
}

impl Cluster {
    /// Runs `work` with the transactions locked and with access to the cores. Returns `None`, without running it,
    /// unless the transactor's task runs.
    fn with_transactions<T>(
        &self,
        work: impl FnOnce(&mut Transactions, &mut LockedCores<'_>) -> T,
    ) -> Option<T> {
        let (formed, mut guard) = (self.formed()?, self.transactor.transactions.lock());
        let (transactions, time_of_day) = (guard.as_mut()?, UnixMillis::now());
        let (time, expiry_time) = ((self.origin.elapsed(), time_of_day), self.expiry_time(time_of_day));
        let mut cells = LockedCores {
            cluster: self,
            formed,
            time,
            expiry_time,
            locked: SmallVec::new(),
            keeps_locks: false,
            due: SmallVec::new(),
            unsubmitted: Vec::new(),
        };
        transactions.at(time.0, time_of_day);
        transactions.expire_by(expiry_time);
        let output = or_abort(|| work(transactions, &mut cells));
        self.transactor.in_flight.store(transactions.in_flight(), Ordering::Relaxed);
        cells.unlock();
        drop(guard);
        cells.due.iter().for_each(|cell| _ = self.with_core(formed, *cell, |_| ()));
        self.submit_past_pins(formed, cells.unsubmitted);
        Some(output)
    }

    /// Locks each core once.
    fn submit_past_pins(&self, formed: &Formed, mut ops: Vec<(usize, WriteOp)>) {
        while let Some(&(cell, _)) = ops.first() {
            let own = ops.extract_if(.., |(other, _)| *other == cell);
            if self.with_core(formed, cell, |core| own.for_each(|(_, op)| core.submit_past_pin(op))).is_none()
            {
                return;
            }
        }
    }

    /// Returns how far checkpoints are behind, from 0 to 1. Bulk writers should have stopped at 1. See
    /// [`Transactions::debt`].
    pub fn checkpoint_debt(&self) -> f64 {
        self.transactor.transactions.lock().as_ref().map_or(0.0, Transactions::debt)
    }

    /// Returns whether the next transaction can be expected to become durable. See [`Transactions::is_log_up`].
    pub fn is_log_up(&self) -> bool {
        self.with_transactions(|transactions, cores| transactions.is_log_up(cores)) == Some(true)
    }

    /// Returns, for each key, whether a transaction that has its lock could use the whole value without asking a
    /// worker. See [`Transactions::is_in_memory`].
    pub(super) fn are_in_memory(&self, keys: &[Key]) -> Vec<bool> {
        self.with_transactions(|transactions, cores| {
            keys.iter().map(|key| transactions.is_in_memory(cores, key)).collect()
        })
        .unwrap_or_else(|| vec![false; keys.len()])
    }

    /// Returns the times by which an observer without locks, such as a listing, judges expiry. See
    /// [`Transactions::observe_expiry`].
    pub(super) fn observe_expiry(&self) -> ExpiryTimes {
        self.with_transactions(|transactions, _| transactions.observe_expiry())
            .unwrap_or_else(|| ExpiryTimes::at(UnixMillis::now()))
    }

    /// Returns, for each key, the time of the running transaction that holds it, if any. See
    /// [`Transactions::holder_time`].
    pub(super) fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>> {
        let look_up = |keys: &[Key]| -> Vec<_> {
            self.with_transactions(|transactions, _| {
                keys.iter().map(|key| transactions.holder_time(key)).collect()
            })
            .unwrap_or_else(|| vec![None; keys.len()])
        };
        keys.chunks(LOOKUPS_AT_ONCE).flat_map(look_up).collect()
    }

    /// [`Transactions::observe_expiry`] and [`Transactions::held_past_expiry`], at one moment.
    pub(super) fn observe_held_keys(&self) -> (ExpiryTimes, Vec<Arc<Row>>) {
        self.with_transactions(|transactions, _| {
            (transactions.observe_expiry(), transactions.held_past_expiry().cloned().collect())
        })
        .unwrap_or_else(|| (ExpiryTimes::at(UnixMillis::now()), Vec::new()))
    }

    /// See [`Transactions::close`]. The future is ready once the log is closed.
    pub fn close_log(&self) -> impl Future<Output = ()> {
        self.with_transactions(|transactions, _| transactions.close());
        self.transactor.turn_due.notify_one();
        async {
            while self.with_transactions(|transactions, _| transactions.is_closed()) != Some(true) {
                tokio::time::sleep(super::TICK).await;
            }
        }
    }

    /// Refuses all further operations.
    pub fn stop_serving(&self) {
        self.transactor.is_stopped.store(true, Ordering::Release);
    }

    /// Asks for the tap on the log to be opened or closed, and returns whether it is open. See
    /// [`Transactions::want_tap`].
    pub(super) fn want_tap(&self, is_wanted: bool) -> bool {
        let is_open =
            self.with_transactions(|transactions, _| transactions.want_tap(is_wanted)) == Some(true);
        if is_open != is_wanted {
            self.transactor.turn_due.notify_one();
        }
        is_open
    }

    pub(super) fn take_tapped(&self) -> Option<Taken> {
        self.with_transactions(|transactions, _| transactions.take_tapped())?
    }

    pub(super) fn release_tapped(&self, upto: Position) {
        self.with_transactions(|transactions, _| transactions.release_tapped(upto));
        self.transactor.turn_due.notify_one();
    }

    pub(super) fn handle(&self, event: Event) {
        let mut event = Some(event);
        let is_at_rest = self.with_transactions(|transactions, cores| {
            if let Some(event) = event.take() {
                transactions.handle(cores, event);
            }
            transactions.is_at_rest()
        });
        if let Some(Event::Commit { done, .. }) = event {
            done(Err(OpError::MOVING.into()));
        }
        if is_at_rest == Some(false) {
            self.transactor.turn_due.notify_one();
        }
    }

    pub(super) fn begin(
        self: &Arc<Self>,
        keys: Vec<Key>,
        need: Need,
        intent: Intent,
    ) -> BoxFuture<'static, Result<Locked, OpError>> {
        let id = self.transactor.next_id.fetch_add(1, Ordering::Relaxed);
        let this = self.clone();
        locking::begin(id, keys, need, intent, move |event| this.handle(event))
    }

    /// Recovers the transaction log and runs transactions, for as long as it is polled. The cluster
    /// must have formed.
    pub(crate) async fn run_transactions(self: &Arc<Self>) {
        let open = async {
            // No transaction begins before the log is recovered.
            while let Err(error) = self.load_numbering().await {
                self.transactor.is_numbering_damaged.store(error == OpError::Damaged, Ordering::Relaxed);
                tokio::time::sleep(RETRY_AFTER).await;
            }
            self.transactor.is_ready.store(true, Ordering::Release);
            self.transactor.became_ready.notify_waiters();
        };
        tokio::join!(biased; self.take_turns(), open);
    }

    async fn load_numbering(self: &Arc<Self>) -> Result<(), OpError> {
        let locked = self.begin(self.numbering.keys(), Need::Whole, Intent::Write).await?;
        self.numbering.set(self.numbering.decode(&locked.versions.rows)?);
        Ok(())
    }

    async fn take_turns(&self) {
        let Some(mut inbox) = self.transactor.inbox.lock().take() else { return };
        let sender = self.transactor.events.clone();
        let sender = Arc::new(move |event| sender.send(event));
        let mut transactions =
            Transactions::new(self.me, self.names(), &self.tuning(), LogLimits::default(), sender);
        if self.config.archive.is_some() {
            transactions.open_tap();
        } else if self.names() == Names::UNSHARDED {
            transactions.inherit_tap();
        }
        *self.transactor.transactions.lock() = Some(transactions);
        let (mut events, mut was_alone) = (Vec::new(), true);
        let mut timer = std::pin::pin!(tokio::time::sleep_until(self.origin.into()));
        let (log_waits, mut keys_left) = (m::WAIT_SECONDS.histogram(&["log"]), 0);
        self.refresh();
        loop {
            let had_keys_left = keys_left > 0;
            let checkpoint_window = self.hub.scheduler().window(Job::Checkpoint);
            let next = self.with_transactions(|transactions, cores| {
                transactions.limit_checkpoints(checkpoint_window);
                transactions.use_holders(self.all_workers_know(KNOWS_HOLDERS));
                events
                    .drain(..)
                    .chain(std::iter::from_fn(|| inbox.try_recv().ok()))
                    .take(TURN_EVENTS_MAX)
                    .for_each(|event| transactions.handle(cores, event));
                transactions.turn(cores);
                if self.transactor.has_tap() != transactions.has_tap() {
                    self.transactor.has_tap.store(transactions.has_tap(), Ordering::SeqCst);
                }
                if let Some(awaited) = transactions.awaited_release() {
                    self.archive.hurry(awaited);
                }
                if let Some(wait) = transactions.take_log_wait() {
                    log_waits.record(wait);
                }
                keys_left = transactions.checkpoint_keys_left();
                transactions.next_timer()
            });
            if had_keys_left || keys_left > 0 {
                self.hub.scheduler().report(
                    Job::Checkpoint,
                    self.partitions.first.get(),
                    Backlog::of(keys_left),
                );
            }
            let due = next.flatten().map(|at| tokio::time::Instant::from(self.origin + at));
            if due.is_some_and(|due| due <= tokio::time::Instant::now()) {
                tokio::task::yield_now().await;
                continue;
            }
            if let Some(due) = due.filter(|due| *due != timer.deadline()) {
                timer.as_mut().reset(due);
            }
            tokio::select! {
                biased;
                _ = inbox.recv_many(&mut events, TURN_EVENTS_MAX) => {}
                () = self.transactor.turn_due.notified() => self.await_other_clients(&mut was_alone).await,
                () = &mut timer, if due.is_some() => {}
            }
        }
    }

    /// Waits until the previous frontend's transactions are taken over and clients can be served.
    pub async fn recovered(&self) {
        let became_ready = self.transactor.became_ready.notified();
        if !self.is_recovered() {
            became_ready.await;
        }
    }

    /// Deletes the holders and parts that earlier frontends have left behind. None is needed once the
    /// recovered steps are applied.
    pub(crate) async fn delete_old_log_parts(&self, coordinator: &Coordinator) -> Result<(), OpError> {
        self.recovered().await;
        self.transactor.applied().await?;
        let filter = KeyFilter { database: Database::LOG_PARTS, ..KeyFilter::default() };
        let mut from = Some(RowId::start_of(self.names().partition()));
        while let Some(at) = from {
            let page = coordinator.keys(at, PAGE_KEYS, filter.clone()).await?;
            for listed in
                page.keys.into_iter().filter(|listed| !self.names().is_written_by(&listed.key, self.me))
            {
                coordinator.set(listed.key, Content::Tombstone).await?;
            }
            from = page.next;
        }
        Ok(())
    }
}
