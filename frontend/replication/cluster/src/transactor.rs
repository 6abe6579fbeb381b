//! The shell of a cluster's [`Transactions`].
//!
//! Clients lock and commit in their own tasks, under a mutex that is never held while a command
//! computes. One task takes the turns: it sends the log's batches and gives the answers.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::{Content, Database, Key, KeyFilter, Row, UnixMillis};
use tercet_coordinator::api::{Busy, Coordinator, Op, OpError, RowId};
use tercet_coordinator::locking::{self, ask};
use tercet_coordinator::transaction::{Intent, Locked, Need};
use tercet_core::FlushDone;
use tercet_core::transactions::record::Position;
use tercet_core::transactions::tap::{self, Awaited, Taken};
use tercet_core::transactions::{Event, ExpiryTimes, LogLimits, Selection, Transactions, Unapplied};
use tercet_monitoring::metrics as m;
use tercet_os::fail_stop::or_abort;
use tercet_scheduler::{Backlog, Job};
use tokio::sync::{Notify, mpsc};

use crate::context::Context;
use crate::cores::{Cores, LockedCores};

/// The most events of one turn; other tasks run between turns.
const TURN_EVENTS_MAX: usize = 4_096;

const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The number of holders and parts that are listed at once.
const PAGE_KEYS: usize = 1_000;
/// The most keys that are looked up for a search before the transactions' mutex is released.
const LOOKUPS_AT_ONCE: usize = 512;

/// The wait for a transaction's locks.
type Locking = BoxFuture<'static, Result<Locked, OpError>>;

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

/// Runs a shard's transactions and their log.
///
/// Invariant: the mutex of the transactions is taken before the lock of any core, and never under one. So the cores
/// reach the transactions only through the queue of events.
pub(super) struct Transactor {
    context: Arc<Context>,
    cores: Arc<Cores>,
    /// Present from the start of the task until the tenure ends.
    transactions: Mutex<Option<Transactions>>,
    turn_due: Notify,
    /// A copy of [`Transactions::has_tap`], so that a write that bypasses the log needs no mutex.
    has_tap: AtomicBool,
    events: Events,
    /// Taken by the task.
    inbox: Mutex<Option<mpsc::UnboundedReceiver<Event>>>,
    next_id: AtomicU64,
    /// Whether the last attempt to load the numbering of the databases has met damage.
    is_numbering_damaged: AtomicBool,
}

impl Transactor {
    pub(super) fn new(context: &Arc<Context>, cores: &Arc<Cores>) -> Arc<Self> {
        let (events, inbox) = mpsc::unbounded_channel();
        Arc::new(Self {
            context: context.clone(),
            cores: cores.clone(),
            transactions: Mutex::new(None),
            turn_due: Notify::new(),
            has_tap: AtomicBool::new(false),
            events: Events(events),
            inbox: Mutex::new(Some(inbox)),
            next_id: AtomicU64::new(0),
            is_numbering_damaged: AtomicBool::new(false),
        })
    }

    /// Names the data whose damage keeps this tenure from ever serving, if there is any.
    pub(super) fn damaged_at_start(&self) -> Option<&'static str> {
        if self.context.readiness.knows_layout() {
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
        self.cores.load.note_transactions(0);
    }

    /// Whether the log is still held in memory, where it pins the pages of its roots.
    pub(super) fn is_running(&self) -> bool {
        self.transactions.lock().is_some()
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
        self.context.readiness.check()?;
        self.barrier(Event::AwaitApplied).await
    }

    /// Returns the selected logged keys whose latest state their replicas may lack, without waiting for a checkpoint.
    /// See [`Event::Unapplied`].
    pub(super) async fn unapplied(&self, selection: Selection) -> Result<Unapplied, OpError> {
        self.context.readiness.check()?;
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
    pub(super) async fn pause(&self) -> Result<impl Send + Sync + use<>, OpError> {
        self.context.readiness.check()?;
        let paused = DropGuard::new(self.events.clone(), |events| events.send(Event::Resume));
        self.barrier(Event::Pause).await.map(|()| paused)
    }

    /// Runs `work` with the transactions locked and with access to the cores. Returns `None`, without running it,
    /// unless the transactor's task runs.
    fn with_transactions<T>(
        &self,
        work: impl FnOnce(&mut Transactions, &mut LockedCores<'_>) -> T,
    ) -> Option<T> {
        let mut guard = self.transactions.lock();
        let (transactions, time_of_day) = (guard.as_mut()?, UnixMillis::now());
        let (now, expiry_time) = (self.context.origin.elapsed(), self.context.expiry_time(time_of_day));
        let mut cores = LockedCores::new(&self.cores, (now, time_of_day), expiry_time);
        transactions.at(now, time_of_day);
        transactions.expire_by(expiry_time);
        let output = or_abort(|| work(transactions, &mut cores));
        self.cores.load.note_transactions(transactions.in_flight());
        cores.finish(guard);
        Some(output)
    }

    /// Returns how far checkpoints are behind, from 0 to 1. Bulk writers should have stopped at 1. See
    /// [`Transactions::debt`].
    pub(super) fn debt(&self) -> f64 {
        self.transactions.lock().as_ref().map_or(0.0, Transactions::debt)
    }

    /// Returns whether the next transaction can be expected to become durable. See [`Transactions::is_log_up`].
    pub(super) fn is_log_up(&self) -> bool {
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
    pub(super) fn close(&self) -> impl Future<Output = ()> {
        self.with_transactions(|transactions, _| transactions.close());
        self.turn_due.notify_one();
        async {
            while self.with_transactions(|transactions, _| transactions.is_closed()) != Some(true) {
                tokio::time::sleep(crate::TICK).await;
            }
        }
    }

    /// Asks for the tap on the log to be opened or closed, and returns whether it is open. See
    /// [`Transactions::want_tap`].
    pub(super) fn want_tap(&self, is_wanted: bool) -> bool {
        let is_open =
            self.with_transactions(|transactions, _| transactions.want_tap(is_wanted)) == Some(true);
        if is_open != is_wanted {
            self.turn_due.notify_one();
        }
        is_open
    }

    pub(super) fn take_tapped(&self) -> Option<Taken> {
        self.with_transactions(|transactions, _| transactions.take_tapped())?
    }

    pub(super) fn release_tapped(&self, upto: Position) {
        self.with_transactions(|transactions, _| transactions.release_tapped(upto));
        self.turn_due.notify_one();
    }

    /// Starts a client's operation on a single key. While the tap is open, a write goes through the log.
    pub(super) fn submit(&self, op: Op) {
        match (self.cores.admit(op.key()), op) {
            (Err(error), op) => op.refuse(error),
            (Ok(_), Op::Write(op)) if self.has_tap.load(Ordering::SeqCst) && tap::covers(&op.key) => {
                self.handle(Event::Write(op))
            }
            (Ok(partition), op) => _ = self.cores.with_partition(partition, |core| core.submit(op)),
        }
    }

    fn handle(&self, event: Event) {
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
            self.turn_due.notify_one();
        }
    }

    /// Begins a client's transaction, unless the shard does not serve its keys or has too much under way.
    pub(super) fn begin(self: &Arc<Self>, keys: Vec<Key>, need: Need, intent: Intent) -> Locking {
        let refusal = match self.cores.serving(&keys) {
            Ok(()) if self.cores.load.total() >= self.context.config.operations_max => {
                OpError::Busy(Busy::Operations)
            }
            Ok(()) => return self.lock(keys, need, intent),
            Err(error) => error,
        };
        Box::pin(async { Err(refusal) })
    }

    fn lock(self: &Arc<Self>, keys: Vec<Key>, need: Need, intent: Intent) -> Locking {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let this = self.clone();
        locking::begin(id, keys, need, intent, move |event| this.handle(event))
    }

    /// Recovers the transaction log and runs transactions, for as long as it is polled. The cluster
    /// must have formed. `hurry` is called under the mutex whenever a checkpoint waits for the spool. `prepare` runs
    /// between the recovery and the first client.
    pub(crate) async fn run(
        self: &Arc<Self>,
        limits: LogLimits,
        hurry: impl Fn(Awaited),
        prepare: impl Future<Output = ()>,
    ) {
        let open = async {
            // No transaction begins before the log is recovered.
            while let Err(error) = self.load_numbering().await {
                self.is_numbering_damaged.store(error == OpError::Damaged, Ordering::Relaxed);
                tokio::time::sleep(RETRY_AFTER).await;
            }
            prepare.await;
            self.context.readiness.open();
        };
        tokio::join!(biased; self.take_turns(limits, hurry), open);
    }

    async fn load_numbering(self: &Arc<Self>) -> Result<(), OpError> {
        let numbering = &self.context.numbering;
        let locked = self.lock(numbering.keys(), Need::Whole, Intent::Write).await?;
        numbering.set(numbering.decode(&locked.versions.rows)?);
        Ok(())
    }

    async fn take_turns(&self, limits: LogLimits, hurry: impl Fn(Awaited)) {
        let Context { config, me, origin, hub, numbering, .. } = &*self.context;
        let Some(mut inbox) = self.inbox.lock().take() else { return };
        let sender = self.events.clone();
        let sender = Arc::new(move |event| sender.send(event));
        let mut transactions =
            Transactions::new(*me, numbering.names(), &self.cores.tuning(), limits, sender);
        transactions.use_holders(true);
        if config.archive.is_some() {
            transactions.open_tap();
        } else {
            // The cluster may have second sites, or an archive that this frontend has left out.
            transactions.inherit_tap();
        }
        *self.transactions.lock() = Some(transactions);
        let (mut events, mut was_alone) = (Vec::new(), true);
        let mut timer = std::pin::pin!(tokio::time::sleep_until((*origin).into()));
        let (log_waits, mut keys_left) = (m::WAIT_SECONDS.histogram(&["log"]), 0);
        loop {
            let had_keys_left = keys_left > 0;
            let checkpoint_window = hub.scheduler().window(Job::Checkpoint);
            let next = self.with_transactions(|transactions, cores| {
                transactions.limit_checkpoints(checkpoint_window);
                events
                    .drain(..)
                    .chain(std::iter::from_fn(|| inbox.try_recv().ok()))
                    .take(TURN_EVENTS_MAX)
                    .for_each(|event| transactions.handle(cores, event));
                transactions.turn(cores);
                if self.has_tap.load(Ordering::SeqCst) != transactions.has_tap() {
                    self.has_tap.store(transactions.has_tap(), Ordering::SeqCst);
                }
                if let Some(awaited) = transactions.awaited_release() {
                    hurry(awaited);
                }
                if let Some(wait) = transactions.take_log_wait() {
                    log_waits.record(wait);
                }
                keys_left = transactions.checkpoint_keys_left();
                transactions.next_timer()
            });
            if had_keys_left || keys_left > 0 {
                self.context.report(Job::Checkpoint, Backlog::of(keys_left));
            }
            let due = next.flatten().map(|at| tokio::time::Instant::from(*origin + at));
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
                () = self.turn_due.notified() => {
                    self.cores.load.await_other_clients(&mut was_alone).await;
                    if !was_alone {
                        // The lone writes that have just been read are executed by a task of their own, which comes next.
                        tokio::task::yield_now().await;
                    }
                }
                () = &mut timer, if due.is_some() => {}
            }
        }
    }

    /// Deletes the holders and parts that earlier frontends have left behind. None is needed once the
    /// recovered steps are applied.
    pub(crate) async fn delete_old_log_parts(&self, coordinator: &Coordinator) -> Result<(), OpError> {
        let (names, me) = (self.context.numbering.names(), self.context.me);
        self.context.readiness.recovered().await;
        self.applied().await?;
        let filter = KeyFilter { database: Database::LOG_PARTS, ..KeyFilter::default() };
        let mut from = Some(RowId::start_of(names.partition()));
        while let Some(at) = from {
            let page = coordinator.keys(at, PAGE_KEYS, filter.clone()).await?;
            for listed in page.keys.into_iter().filter(|listed| !names.is_written_by(&listed.key, me)) {
                coordinator.set(listed.key, Content::Tombstone).await?;
            }
            from = page.next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tercet_coordinator::api::Loading;

    use super::*;
    use crate::cores::tests::Unconnected;

    #[tokio::test]
    async fn clients_are_refused_until_the_log_is_recovered_and_nothing_is_left_after_the_end() {
        let shard = Unconnected::new();
        let transactor = Transactor::new(&shard.context, &shard.cores);
        let refusal = || transactor.begin(Vec::new(), Need::Whole, Intent::Write).now_or_never()?.err();
        assert_eq!((refusal(), transactor.is_running()), (Some(OpError::STARTING), false));

        shard.form();
        let mut run = Box::pin(transactor.run(LogLimits::default(), drop, async {}));
        assert_eq!(run.as_mut().now_or_never(), None);
        assert_eq!((refusal(), transactor.is_running()), (Some(OpError::Loading(Loading::Recovering)), true));

        drop(run);
        transactor.end();
        assert!(!transactor.is_running() && !transactor.is_log_up());
    }
}
