//! The general route of a command: a transaction. It locks the keys, runs a program on a draft of their
//! values, and commits all of its changes or none. A run that lacks a key, a page, time or a database is
//! thrown away, and repeated once that is supplied.
//!
//! ```text
//! lock ─▶ run inline ─▶ serve blocked clients ─▶ commit: executed ┄┄▶ durable: answered
//!   ▲         │ a key or a page is not in memory: free the keys, fetch it, run again
//!   └─────────┤ it takes long: run again on a thread, which may wait for keys
//! ```

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use smallvec::SmallVec;
use tercet_commands::{Access, Call, CommandError, Part, Reply};
use tercet_common::memory::{OUT_OF_MEMORY, TRANSACTION_KEY_BYTES};
use tercet_common::pages::{Interrupt, Missed, NodeId};
use tercet_common::{Databases, Key};
use tercet_coordinator::transaction::{Commit, Intent, OpenWrites};
use tercet_coordinator::{Busy, CommitError, Coordinator, Need, OpError, Transaction};
use tercet_monitoring::activity::ACTIVITY;
use tercet_proto::trace;
use tokio::sync::oneshot;

use super::draft::Draft;
use super::program::{Halt, Program, Scope};
use super::scout::{self, Scout, ScoutHistory};
use super::thread::{Start, Thread};
use super::{Failure, Pending, blocking, check_key_count, limits, meter};

/// The most times that a transaction begins again after a conflict, before it fails as busy.
const RESTARTS_MAX: usize = 64;

/// The number of inline runs of a program that may miss keys before the program moves to a thread, where it
/// can wait for them.
const MISSES_MAX: usize = 4;

/// The most times that a program frees its keys to read pages. After that it keeps them and reads on a thread, so that it
/// ends however quickly others change them. That suffices to descend both trees of a large sorted set.
const PAGE_READS_MAX: usize = 8;

/// The most keys with which a program is tried inline, in its client's task. One with more keys starts on a
/// thread.
pub(super) const INLINE_KEYS_MAX: usize = 4_096;

/// The time for which a write that [reads no old value](Keys::are_unread) waits for its client's earlier
/// commands before it calls [`Keys::fetch_ahead`]. Such a write gains from that call only if a partition is
/// unavailable.
pub(super) const BLIND_FETCH_DELAY: Duration = Duration::from_millis(100);

/// The keys that a transaction declares in advance, and a summary of how it uses them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Keys {
    /// The keys to lock. A key may be named more than once.
    pub names: Vec<Key>,
    /// Whether any call needs more of a value than its type, length and expiry.
    pub whole: bool,
    /// Whether all keys are overwritten unseen, so that none has to be read.
    pub is_blind: bool,
    pub only_reads: bool,
    /// Whether the transaction may compute for long, so that it has to run on a thread.
    pub is_slow: bool,
}

impl Keys {
    pub fn of<'a>(calls: impl IntoIterator<Item = &'a Call>) -> Self {
        let mut keys = Self { is_blind: true, only_reads: true, ..Self::default() };
        for call in calls {
            for used in &call.keys {
                keys.names.push(used.key.clone());
                keys.whole |= used.part != Part::Outline;
                keys.only_reads &= used.access == Access::Read;
            }
            keys.is_blind &= is_blind(call);
            keys.is_slow |= call.is_slow;
        }
        keys
    }

    /// Returns the keys of a call that is the only one in its transaction. If the call only changes an
    /// expiry, no whole value has to be read.
    pub(super) fn of_single(call: &Call) -> Self {
        let keys = Self::of([call]);
        Self { whole: keys.whole && !call.is_expiry_only, ..keys }
    }

    /// Adds keys that must be fetched whole, because it is unknown how they will be used. The transaction
    /// then counts as one that both reads and writes.
    pub fn extend(&mut self, names: impl IntoIterator<Item = Key>) {
        self.names.extend(names);
        (self.whole, self.is_blind, self.only_reads) = (true, false, false);
    }

    pub(super) fn intent(&self, coordinator: &Coordinator) -> Intent {
        // A key is tracked under its lock, or a write in between would go unnoticed.
        if self.only_reads && !coordinator.hub().is_caching() { Intent::Read } else { Intent::Write }
    }

    pub(super) fn need(&self, coordinator: &Coordinator) -> Need {
        let hub = coordinator.hub();
        let may_be_blessed = || self.names.iter().any(|key| hub.blessings().may_have(key));
        match (self.is_blind, self.whole) {
            (true, _) if !hub.needs_old_version() && !may_be_blessed() => Need::Nothing,
            (false, true) => Need::Whole,
            _ => Need::Outline,
        }
    }

    /// Whether no old value of these keys has to be read: the calls overwrite them unseen, and no observer of
    /// writes, such as a search index, needs their old versions.
    pub(super) fn are_unread(&self, coordinator: &Coordinator) -> bool {
        self.is_blind && !self.names.iter().any(coordinator.old_version_test())
    }

    /// Whether these keys may be overwritten unread because one of them cannot be read. That ends their blessings, which
    /// must not happen to a key that is intact.
    fn may_go_unread(&self, coordinator: &Coordinator) -> bool {
        let clients = || self.names.iter().filter(|key| !key.database().is_hidden());
        self.is_blind
            && (clients().count() <= 1 || !clients().any(|key| coordinator.hub().blessings().may_have(key)))
    }

    /// Brings the keys into memory, and holds none of them afterwards. If they [are unread](Self::are_unread), this
    /// only waits until their partitions are available.
    pub(super) async fn fetch(self, coordinator: &Coordinator) -> Result<(), Failure> {
        if self.names.len() > INLINE_KEYS_MAX {
            return Ok(());
        }
        let need = if self.are_unread(coordinator) { Need::Nothing } else { Need::Outline };
        let fetched = coordinator.lock(self.names, need, Intent::Read).await;
        fetched.map(drop).map_err(|error| failure(error, self.only_reads))
    }

    /// Brings the keys of a command into memory while the command waits for its client's earlier ones. An
    /// error that this returns becomes the command's answer, because trying again would add up the timeouts
    /// of a whole pipeline. Errors that the command may not meet in its turn are ignored.
    pub(super) async fn fetch_ahead(self, coordinator: &Coordinator) -> Result<(), Failure> {
        match self.fetch(coordinator).await {
            // An earlier command may have held the key.
            Err(Failure::Op(OpError::Busy(_))) => Ok(()),
            // This command or an earlier one may overwrite the unreadable key.
            Err(Failure::Op(OpError::Damaged | OpError::Abstained)) => Ok(()),
            fetched => fetched,
        }
    }
}

/// Whether a call overwrites all its keys without looking at their old values.
pub(super) fn is_blind(call: &Call) -> bool {
    call.keys.iter().all(|used| used.access == Access::Overwrite)
}

/// Whether a call overwrites all its keys unseen, and no observer needs their old versions.
/// `needs_old_version` comes from [`Coordinator::old_version_test`].
pub(super) fn reads_nothing(call: &Call, needs_old_version: &impl Fn(&Key) -> bool) -> bool {
    is_blind(call) && !call.keys.iter().any(|used| needs_old_version(&used.key))
}

/// Converts the error of a commit into the error for its client. Later commands may have executed since, so
/// it is too late to begin again, and [`CommitError::Again`] becomes [`OpError::NotTaken`].
pub(super) fn commit_error(error: CommitError) -> OpError {
    match error {
        CommitError::Again => OpError::NotTaken,
        CommitError::Failed(error) => error,
    }
}

/// Converts an error into a command's failure. If the command `only_reads`, an error that speaks of a write becomes
/// [`OpError::ReadUnavailable`].
pub fn failure(error: OpError, only_reads: bool) -> Failure {
    match error {
        OpError::NoQuorum { .. } | OpError::NotTaken | OpError::Uncertain if only_reads => {
            OpError::ReadUnavailable.into()
        }
        error => error.into(),
    }
}

/// A transaction that has executed, so that later commands see its changes. Its output may be given to the
/// client only once the commit is durable.
pub struct Executed<T> {
    output: T,
    commit: Commit,
    only_reads: bool,
}

impl<T> Executed<T> {
    pub(super) fn written_bytes(&self) -> usize {
        self.commit.bytes
    }

    pub(super) async fn placed(&mut self) {
        self.commit.placed().await;
    }

    pub async fn durable(self) -> Result<T, Failure> {
        match self.commit.await {
            Ok(()) => Ok(self.output),
            Err(error) => Err(failure(commit_error(error), self.only_reads)),
        }
    }
}

/// The state of one program across all its runs, until one of them is committed.
struct Execution<T> {
    coordinator: Coordinator,
    program: Program<T>,
    earlier: Option<OpenWrites>,
    /// The seed for the program's random numbers, so that each run draws the same ones.
    seed: u64,
    misses: usize,
    /// One node of each read of pages for which the program has freed its keys. `None` until it has missed a page.
    page_reads: Option<Vec<NodeId>>,
    restarts: usize,
    /// Whether the keys that the last run missed are needed only by blocked clients, and not by the program
    /// itself.
    has_missed_for_others: bool,
    serves_others: bool,
    /// The state that the scout, which predicts a script's keys, passes from one run to the next. `None`
    /// turns scouting off, once a guessed key may have caused an error.
    scout_history: Option<ScoutHistory>,
    /// The number of keys that the program declared at the start. Restarts append further keys after these.
    declared: usize,
    /// Whether some run has tried to swap databases, so that they must be locked for a swap.
    swaps: bool,
}

/// The result of one run of a program: it was committed, or the reason why it must be repeated.
enum RunResult<T> {
    Executed(Executed<T>),
    Missed(Box<Draft>),
    MissedPages(Box<Draft>, Missed),
    NeedsThread(Box<Draft>),
    Outdated,
    /// The program flushes or swaps these databases, and must run again with them held exclusively.
    NeedsDatabases(Vec<Databases>),
}

/// Runs a program and commits its changes, all or none. This waits only for keys that are locked or
/// not in memory, and for a program that takes long.
pub fn execute<T: Send + 'static>(
    coordinator: Coordinator,
    program: Program<T>,
) -> impl Future<Output = Result<Executed<T>, Failure>> {
    execute_after(None, coordinator, program)
}

/// Runs a program and commits its changes like [`execute`], for a client whose `earlier` writes may not be
/// durable yet. The commit keeps its order behind them.
pub(super) async fn execute_after<T: Send + 'static>(
    earlier: Option<OpenWrites>,
    coordinator: Coordinator,
    mut program: Program<T>,
) -> Result<Executed<T>, Failure> {
    check_key_count(program.keys.names.len())?;
    if !coordinator.hub().memory().headroom.allows(program.keys.names.len() * TRANSACTION_KEY_BYTES) {
        return Err(CommandError::text(OUT_OF_MEMORY).into());
    }
    let Keys { names, whole, is_blind, only_reads, .. } = &program.keys;
    if (*is_blind || !whole) && !only_reads && names.iter().any(|key| coordinator.waiters().has(key)) {
        // The calls of blocked clients need whole values.
        program.keys.extend([]);
    }
    let (seed, declared) = (rand::random(), program.keys.names.len());
    let mut this = Execution {
        coordinator,
        program,
        earlier,
        seed,
        misses: 0,
        page_reads: None,
        restarts: 0,
        has_missed_for_others: false,
        serves_others: true,
        scout_history: Some(ScoutHistory::default()),
        declared,
        swaps: false,
    };
    if this.program.keys.names.len() > INLINE_KEYS_MAX {
        return this.on_thread(Start::Unlocked).await;
    }
    let transaction = match this.lock().await {
        // Only an index, an event or a blessing has asked for the old versions.
        Err(Failure::Op(OpError::Damaged | OpError::Abstained))
            if this.program.keys.may_go_unread(&this.coordinator) =>
        {
            Box::pin(this.coordinator.lock_unread(this.program.keys.names.clone())).await?
        }
        locked => locked?,
    };
    match this.run(transaction, None)? {
        RunResult::Executed(executed) => Ok(executed),
        ran => Box::pin(this.rerun_inline(ran)).await,
    }
}

impl<T: Send + 'static> Execution<T> {
    fn lock(&self) -> impl Future<Output = Result<Transaction, Failure>> + use<T> {
        let keys @ &Keys { only_reads, .. } = &self.program.keys;
        let intent = keys.intent(&self.coordinator);
        let locked = self.coordinator.lock(keys.names.clone(), keys.need(&self.coordinator), intent);
        locked.map(move |locked| locked.map_err(|error| failure(error, only_reads)))
    }

    /// Runs the program once on a new draft, serves blocked clients, and commits. If the run lacked keys,
    /// time or databases, nothing is committed, and the result says what the next run needs.
    fn run(&mut self, transaction: Transaction, thread: Option<&Thread>) -> Result<RunResult<T>, Failure> {
        let Keys { whole, is_blind, only_reads, is_slow, .. } = self.program.keys;
        // Keys that were not read whole may be needed whole by the calls that need more keys.
        let may_extend = whole && !is_blind && !only_reads;
        let mut draft = Draft::new(transaction, is_blind, may_extend, self.seed, limits(&self.coordinator));
        if thread.is_none() && (is_slow || self.misses >= MISSES_MAX) {
            return Ok(RunResult::NeedsThread(draft));
        }
        draft.slow_calls = thread.map(|_| self.coordinator.pools().slow_calls.clone());
        draft.runtime = thread.map(|thread| thread.runtime().clone());
        draft.headroom = thread.map(|_| self.coordinator.hub().memory().headroom.clone());
        draft.takes_hints = self.page_reads.is_some();
        draft.scout = thread.and(self.scout_history).map(Scout::new);
        let scope = Scope::new(draft);
        let output = (self.program.run)(&scope);
        let mut draft = scope.end();
        self.scout_history = draft.scout.take().map(|scout| scout.end()).or(self.scout_history);
        self.has_missed_for_others = draft.missing.is_empty();
        let output = match output {
            _ if !draft.missing.is_empty() => return Ok(RunResult::Missed(draft)),
            _ if draft.interrupt == Some(Interrupt::WouldBlock) => {
                return Ok(match draft.missed_pages.take().filter(|missed| self.may_free_keys_for(missed)) {
                    Some(missed) => RunResult::MissedPages(draft, missed),
                    None => RunResult::NeedsThread(draft),
                });
            }
            _ if draft.interrupt.is_some() => {
                draft.deferred.run();
                return Err(match (draft.interrupt, draft.refusal.take()) {
                    (_, Some(CommitError::Failed(error))) => error.into(),
                    (Some(Interrupt::OutOfMemory), _) => CommandError::text(OUT_OF_MEMORY).into(),
                    _ => failure(OpError::NotTaken, only_reads),
                });
            }
            _ if !draft.wanted_databases.is_empty() => {
                self.swaps |= !draft.unsettled().is_empty();
                return Ok(RunResult::NeedsDatabases(draft.wanted_databases));
            }
            Ok(output) => output,
            Err(Halt::NeedsThread) => return Ok(RunResult::NeedsThread(draft)),
            Err(Halt::Failed(failure)) => {
                draft.deferred.run();
                return Err(failure);
            }
        };
        let waiters = self.coordinator.waiters();
        if may_extend && self.serves_others {
            blocking::serve_changed(waiters, &mut draft);
        } else {
            draft.changed().for_each(|(key, _)| waiters.ring(key));
        }
        if !draft.missing.is_empty() {
            return Ok(RunResult::Missed(draft));
        }
        if let Some(interrupt) = draft.interrupt {
            self.serves_others = interrupt == Interrupt::WouldBlock;
            return Ok(RunResult::NeedsThread(draft));
        }
        draft.transaction.follow(self.earlier.clone());
        let (keys, deferred) = (draft.transaction.keys().len(), std::mem::take(&mut draft.deferred));
        let mut commit = commit(draft, [keys]);
        if commit.must_begin_again() {
            return Ok(RunResult::Outdated);
        }
        deferred.run();
        Ok(RunResult::Executed(Executed { output, commit, only_reads }))
    }

    /// Runs the program again inline, starting from the result `ran` of its last run, until a run is
    /// committed or the program has to move to a thread.
    async fn rerun_inline(mut self, mut ran: RunResult<T>) -> Result<Executed<T>, Failure> {
        loop {
            let transaction = match ran {
                RunResult::Executed(executed) => return Ok(executed),
                RunResult::NeedsThread(draft) => {
                    return self.on_thread(Start::Locked(Box::new(draft.into_transaction()))).await;
                }
                RunResult::Missed(draft) => self.supply(draft).await?,
                RunResult::MissedPages(draft, missed) => self.supply_pages(draft, missed).await?,
                RunResult::NeedsDatabases(databases) => {
                    return self.on_thread(Start::Excluding(databases)).await;
                }
                RunResult::Outdated => self.restart()?.await?,
            };
            ran = self.run(transaction, None)?;
        }
    }

    /// Whether it is worth freeing the keys to read these pages. It is not if they were read before, since they are
    /// damaged then, or do not stay in memory.
    fn may_free_keys_for(&self, missed: &Missed) -> bool {
        let earlier = self.page_reads.as_deref().unwrap_or_default();
        earlier.len() < PAGE_READS_MAX && !missed.needed().any(|id| earlier.contains(&id))
    }

    /// Returns a transaction for the program's next run, after the inline run on `draft` has missed pages. They are read
    /// with no lock held, so the commands behind this one run meanwhile, and have their own pages read at the same time.
    async fn supply_pages(&mut self, mut draft: Box<Draft>, missed: Missed) -> Result<Transaction, Failure> {
        let Some(page_reads) = &mut self.page_reads else {
            // The next run takes hints, and so may name more pages for the same round trip.
            self.page_reads = Some(Vec::new());
            return Ok(draft.into_transaction());
        };
        page_reads.extend(missed.needed().next());
        let deferred = std::mem::take(&mut draft.deferred);
        drop(draft.into_transaction());
        let pools = self.coordinator.pools();
        let error = match pools.page_reads.read(&missed, &pools.readers).await {
            // Only a run that holds the keys can tell whether the damage is in their present values.
            Ok(()) | Err(OpError::Damaged) => return self.lock().await,
            Err(OpError::ReadUnavailable) => OpError::NotTaken,
            Err(error) => error,
        };
        deferred.run();
        Err(failure(error, self.program.keys.only_reads))
    }

    /// Returns a transaction for the program's next run, after the run on `draft` has missed keys. The keys
    /// of the first miss are fetched with no lock held, so that nobody waits for that. After later misses the
    /// locks are kept, because a busy key could otherwise name another key each time.
    async fn supply(&mut self, mut draft: Box<Draft>) -> Result<Transaction, Failure> {
        let (missing, refusal) = (std::mem::take(&mut draft.missing), draft.refusal.take());
        let has_guessed = self.scout_history.is_some_and(|history| history.has_guessed);
        let mut transaction = draft.into_transaction();
        self.misses += 1;
        let error = match refusal {
            Some(error) => error,
            None if has_guessed => match scout::lock_found(&mut transaction, &missing).await {
                Ok(()) => return Ok(transaction),
                Err(error) => error,
            },
            None if self.misses == 1 && !self.has_missed_for_others => {
                drop(transaction);
                Keys { names: missing, ..Keys::default() }.fetch(&self.coordinator).await?;
                return self.lock().await;
            }
            None => match transaction.extend(missing.clone()).await {
                Ok(()) => return Ok(transaction),
                Err(error) => error,
            },
        };
        match error {
            CommitError::Again => {
                self.program.keys.names.truncate(self.declared);
                self.program.keys.extend(transaction.keys().iter().cloned().chain(missing));
            }
            CommitError::Failed(_) if self.has_missed_for_others => self.serves_others = false,
            CommitError::Failed(_) if has_guessed => self.stop_guessing(),
            CommitError::Failed(error) => return Err(error.into()),
        }
        drop(transaction);
        match self.restart()?.await {
            Err(_) if has_guessed && self.scout_history.is_some() => self.stop_guessing(),
            locked => return locked,
        }
        self.lock().await
    }

    /// Turns scouting off, and drops the keys that the program did not declare. A guessed key that the
    /// program does not need must not make it fail.
    fn stop_guessing(&mut self) {
        self.scout_history = None;
        self.program.keys.names.truncate(self.declared);
    }

    /// Locks the program's keys again, with `databases` held exclusively. It must run on a thread already:
    /// the holder of a database cannot wait for a thread, because the programs that have the threads may be
    /// waiting for the databases.
    fn exclude(&mut self, thread: &Thread, databases: Vec<Databases>) -> Result<Transaction, Failure> {
        self.coordinator = self.coordinator.with_exclusive(None);
        self.coordinator = match self.swaps {
            true => thread.wait(self.coordinator.excluding_for_swap(databases))?,
            false => thread.wait(self.coordinator.excluding(databases))?,
        };
        thread.wait(self.lock())
    }

    fn restart(&mut self) -> Result<impl Future<Output = Result<Transaction, Failure>> + use<T>, OpError> {
        self.restarts += 1;
        ACTIVITY.restarted.increment(1);
        if self.restarts > RESTARTS_MAX { Err(OpError::Busy(Busy::Key)) } else { Ok(self.lock()) }
    }

    fn on_thread(self, start: Start) -> BoxFuture<'static, Result<Executed<T>, Failure>> {
        Box::pin(Thread::run(self.coordinator.clone(), start, |thread, start| {
            self.run_blocking(thread, start)
        }))
    }

    fn run_blocking(mut self, thread: &Thread, start: Start) -> Result<Executed<T>, Failure> {
        let mut transaction = match start {
            Start::Unlocked => thread.wait(self.lock())?,
            Start::Locked(transaction) => *transaction,
            Start::Excluding(databases) => self.exclude(thread, databases)?,
        };
        loop {
            transaction = match self.run(transaction, Some(thread))? {
                RunResult::Executed(executed) => return Ok(executed),
                RunResult::Missed(draft) => thread.wait(self.supply(draft))?,
                RunResult::NeedsDatabases(databases) => self.exclude(thread, databases)?,
                ran => {
                    drop(ran);
                    thread.wait(self.restart()?)?
                }
            };
        }
    }
}

/// Commits a draft's changes, and arranges the announcements and the replies to the blocked clients that it
/// has served. `key_counts` has the number of keys of each command: metrics count a command with several as a
/// transaction.
#[allow(clippy::boxed_local)] // A draft is large, and would be copied out of its box.
pub(super) fn commit(mut draft: Box<Draft>, key_counts: impl IntoIterator<Item = usize>) -> Commit {
    let (changes, served, now) = (draft.take_changes(), draft.served, draft.transaction.now());
    draft.tentative_hub.into_iter().for_each(|hub| hub.apply(now));
    served.iter().for_each(|(claim, _)| claim.waiter().leave_lines());
    let key_counts: SmallVec<_, 2> = key_counts.into_iter().filter(|keys| *keys > 1).collect();
    draft.transaction.announce(draft.notices, draft.unblocked);
    draft.transaction.commit_then(changes, move |outcome| {
        served.into_iter().for_each(|(claim, reply)| claim.end(reply, outcome));
        for keys in key_counts {
            ACTIVITY.transaction_keys.record(keys as f64);
            match outcome {
                Ok(()) => ACTIVITY.committed.increment(1),
                Err(CommitError::Failed(_)) => ACTIVITY.failed.increment(1),
                Err(CommitError::Again) => {}
            }
        }
    })
}

/// Runs `work` as a transaction on a draft of `keys`, and commits its changes, even if it returns an error.
/// Returns the result of `work` once the commit is durable.
///
/// `work` runs again from the start if need be, so it must decide from its arguments and the draft alone.
pub async fn transact<T: Send + 'static>(
    coordinator: Coordinator,
    keys: Keys,
    mut work: impl FnMut(&mut Draft) -> Result<T, CommandError> + Send + 'static,
) -> Result<T, Failure> {
    let run = Box::new(move |scope: &Arc<Scope>| Ok(work(&mut scope.draft())));
    Ok(Box::pin(execute(coordinator, Program { keys, run })).await?.durable().await??)
}

/// Polls a command's future at once, and spawns it if it is not ready. So the command goes on whether or not
/// anybody waits for the reply.
pub fn start(reply: impl Future<Output = Result<Reply, Failure>> + Send + 'static) -> Pending {
    let mut reply = Box::pin(reply);
    match reply.as_mut().now_or_never() {
        Some(result) => Pending::later(ready(result)),
        None => spawn(reply),
    }
}

/// Awaits a read, unless the sender of `left` is dropped first, because nobody waits for the reply any more.
pub(super) async fn unless_left<T>(
    left: Option<oneshot::Receiver<()>>,
    read: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        Some(_) = OptionFuture::from(left) => Err(OpError::ReadUnavailable.into()),
        result = read => result,
    }
}

pub(super) fn spawn(reply: BoxFuture<'static, Result<Reply, Failure>>) -> Pending {
    let task = tokio::spawn(meter::carry(trace::carry(reply)));
    // The task ends early only when the runtime shuts down.
    Pending::later(async move { task.await.unwrap_or(Err(OpError::Uncertain.into())) })
}
