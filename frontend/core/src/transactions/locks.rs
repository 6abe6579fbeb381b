//! Locking the keys of a transaction.
//!
//! All queues agree on the order of any two waiting transactions ([`Rank`]), so there are no
//! deadlocks. A lock is held while its transaction computes, and never while the log is written.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use smallvec::SmallVec;
use tercet_common::{Key, Row, UnixMillis};

use super::answers::Seen;
use super::barriers::Barriers;
use super::caller::{Caller, refuse};
use super::clock::Clock;
use super::commit::{Author, Commit};
use super::entry::Entry;
use super::expiry::ExpiryView;
use super::lock_queue::Rank;
use super::working_set::{EntryId, WorkingSet};
use super::{Committed, Cores, KeyChange, Lock, TransactionId};
use crate::earlier::needs_new_body;
use crate::key_queue::{Item, Queued};
use crate::op::{Busy, CommitError, Need, OpError};
use crate::rare::Branch;

/// The keys that a transaction holds or waits for.
pub(super) type LockedKeys = SmallVec<EntryId, 4>;

/// A transaction that has not released its locks yet.
pub(super) struct Transaction {
    /// The keys in whose queues the transaction stands.
    keys: LockedKeys,
    /// See [`Lock::optional`]. Empty once it has begun to run.
    optional: Option<Vec<Key>>,
    /// What the transaction needs to know of its keys.
    need: Need,
    /// The size of the values that were read from the workers for it, in bytes.
    loaded_bytes: usize,
    /// The time by which the transaction judges expiry, and the keys that this has affected.
    view: ExpiryView,
    /// The versions that the transaction has read, for which its answer has to wait.
    seen: Seen,
    /// When the present wait fails. It begins again whenever the transaction gets the keys that it has asked for.
    deadline: Duration,
    /// The transaction's state in the diagram of [`Locks`].
    phase: Phase,
    /// The receiver of the transaction's next answer.
    caller: Caller,
}

enum Phase {
    /// Holds the keys before index `from`, waits for `missing` of the others, and has yet to queue
    /// at the `rest`.
    Locking { from: usize, missing: usize, rest: std::vec::IntoIter<Key>, rank: Rank },
    /// The transaction holds its locks, and the caller computes its changes.
    Running,
    /// Waits for the puts that have to precede its entry in the log, or that take its place.
    Committing(Box<Commit>),
    /// Is in the log, and keeps its key until a put has given the version a real ballot.
    Applying,
}

impl Transaction {
    fn new(need: Need, deadline: Duration, phase: Phase, caller: Caller) -> Self {
        let (keys, view, seen) = Default::default();
        Self { keys, optional: None, need, loaded_bytes: 0, view, seen, deadline, phase, caller }
    }
}

/// The remains of a transaction that has ended. Its keys have yet to be released, and its caller to be answered.
pub(super) struct Ended {
    /// The keys to release.
    pub(super) keys: LockedKeys,
    /// The receiver of the answer.
    pub(super) caller: Caller,
    /// The versions that the transaction has read, for which its answer has to wait.
    pub(super) seen: Seen,
    /// The keys that it was shown as absent because they had expired.
    pub(super) expired: Vec<Key>,
}

/// The next thing that the caller must do for a key. See [`Locks::grant`].
#[derive(PartialEq, Eq, Debug)]
pub(super) enum KeyAction {
    /// Apply the key's steps.
    Apply,
    /// Read the key.
    Load { whole: bool },
    /// Unpin the key if nothing else needs it, since no transaction does.
    Unpin,
    /// Call [`Locks::run`] for this transaction, which has got the last key that it was waiting for.
    Run(TransactionId),
    /// End this transaction, whose logged change has got its real ballot.
    Applied(TransactionId),
    /// End this transaction with an error.
    Fail(TransactionId, OpError),
}

/// The next thing that the caller must do for a transaction. See [`Locks::run`].
pub(super) enum RunAction {
    /// Call [`Locks::lock_optional`] with those of these keys that a transaction with `others` keys may take.
    LockOptional { keys: Vec<Key>, others: usize },
    /// Commit the change, if any, that an operation on one key has made.
    Commit(Vec<KeyChange>),
    /// End it with [`CommitError::Again`].
    Restart,
}

/// The open transactions. It decides where each stands in the queues of its keys, when it runs, and when it has
/// waited too long.
///
/// ```text
/// locking ◀─▶ running ─▶ committing ─▶ applying
/// ```
///
/// Invariant: a transaction is once in the queue of each of its keys. It holds all of them, except for as many as it
/// counts as missing while it is locking.
#[derive(Default)]
pub(super) struct Locks {
    /// The transactions that have not released their locks yet.
    open: HashMap<TransactionId, Transaction>,
    /// Large transactions that go on with their next slice of keys in the next turn.
    sliced: Vec<TransactionId>,
    /// The number of operations on one key that have become transactions.
    singles: u64,
    /// See [`super::LogLimits::slice_keys`].
    slice_keys: usize,
    /// See [`crate::Tuning::quorum_grace`].
    quorum_grace: Duration,
}

impl Locks {
    pub(super) fn new(slice_keys: usize, quorum_grace: Duration) -> Self {
        Self { slice_keys, quorum_grace, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn has_sliced(&self) -> bool {
        !self.sliced.is_empty()
    }

    /// Returns the transactions for which [`Self::take_locking`] or [`Self::resume_commit`] is due.
    pub(super) fn take_sliced(&mut self) -> Vec<TransactionId> {
        std::mem::take(&mut self.sliced)
    }

    /// Returns a new transaction, to be passed to [`Self::queue`].
    #[inline]
    pub(super) fn begin(&self, lock: Lock, deadline: Duration) -> Transaction {
        let Lock { id, keys, optional, need, granted } = lock;
        let rank = if keys.len() > self.slice_keys { Rank::Large(id) } else { Rank::Ordinary };
        let phase = Phase::Locking { from: 0, missing: 0, rest: keys.into_iter(), rank };
        Transaction { optional, ..Transaction::new(need, deadline, phase, Caller::Lock(granted)) }
    }

    /// Adds a running transaction that has read its keys without locks.
    pub(super) fn add_read(&mut self, id: TransactionId, need: Need, seen: Seen, deadline: Duration) {
        let transaction = Transaction::new(need, deadline, Phase::Running, Caller::Nobody);
        self.open.insert(id, Transaction { seen, ..transaction });
    }

    /// Takes out a running transaction that needs further keys, to be passed to [`Self::queue`]. It goes ahead of all
    /// transactions that have not begun to run. It never waits for one that is waiting for more keys itself, so waits
    /// cannot form a circle.
    pub(super) fn extend(&mut self, lock: Lock, deadline: Duration) -> Option<Transaction> {
        let Lock { id, keys, need, granted, .. } = lock;
        let Some(transaction) = self.open.remove(&id) else {
            granted(Err(CommitError::Again));
            return None;
        };
        let (from, rest) = (transaction.keys.len(), keys.into_iter());
        let phase = Phase::Locking { from, missing: 0, rest, rank: Rank::Extending };
        Some(Transaction { phase, need, deadline, caller: Caller::Lock(granted), ..transaction })
    }

    /// Takes out a transaction that is locking, to be passed to [`Self::queue`].
    pub(super) fn take_locking(&mut self, id: TransactionId) -> Option<Transaction> {
        matches!(self.phase(id)?, Phase::Locking { .. }).then(|| self.open.remove(&id))?
    }

    fn phase(&self, id: TransactionId) -> Option<&Phase> {
        self.open.get(&id).map(|transaction| &transaction.phase)
    }

    /// Adds a transaction to the open ones, and queues it at its next slice of keys. Returns whether it must begin
    /// again, because waiting for them could deadlock.
    pub(super) fn queue(
        &mut self,
        cores: &mut impl Cores,
        entries: &mut WorkingSet,
        barriers: &Barriers,
        id: TransactionId,
        mut transaction: Transaction,
        now: Duration,
    ) -> bool {
        let mut must_restart = false;
        if let Phase::Locking { missing, rest, rank, .. } = &mut transaction.phase {
            for key in rest.take(self.slice_keys) {
                let at = match entries.find(&key) {
                    Some(at) => {
                        must_restart |= *rank == Rank::Extending && self.has_extending(&entries[at]);
                        self.adopt_parked(cores, entries, at);
                        at
                    }
                    // The flush may have begun, and does not wait for this transaction.
                    None if !entries.has_flushable() && barriers.is_paused([&key]) => {
                        must_restart = true;
                        break;
                    }
                    None => entries.pin(cores, key, now),
                };
                self.join(entries.wake(at), *rank, id);
                transaction.keys.push(at);
                *missing += 1;
            }
        }
        self.open.insert(id, transaction);
        Branch::DeadlockAvoided.reached_if(must_restart);
        must_restart
    }

    fn has_extending(&self, entry: &Entry) -> bool {
        let mut ahead = entry.queue.ahead_of(Rank::Extending);
        ahead.any(|id| matches!(self.phase(id), Some(Phase::Locking { rank: Rank::Extending, .. })))
    }

    fn join(&mut self, entry: &mut Entry, rank: Rank, id: TransactionId) {
        entry.queue.join(rank, id, |first, is_holder| match self.open.get_mut(&first) {
            // A transaction that has not begun to run gives the key back.
            Some(Transaction { phase: Phase::Locking { missing, .. }, view, .. })
                if view.wall().is_none() =>
            {
                Branch::LockGivenBack.reached();
                *missing += usize::from(is_holder);
                true
            }
            _ => false,
        });
    }

    /// Queues the operations that are parked at a key, each as a transaction.
    pub(super) fn adopt_parked(&mut self, cores: &mut impl Cores, entries: &mut WorkingSet, at: EntryId) {
        let Entry { key, partition, .. } = &entries[at];
        for op in cores.with(*partition, |core| core.pins.take_parked(key)) {
            self.begin_single(cores, entries, at, op);
        }
    }

    /// Queues an operation at its key, as a transaction.
    pub(super) fn begin_single(
        &mut self,
        cores: &mut impl Cores,
        entries: &mut WorkingSet,
        at: EntryId,
        op: Queued,
    ) {
        let need = match &op.item {
            Item::Write { blind: true, .. } => Need::Nothing,
            Item::Write { update, .. } if update.looks_at_bytes() => Need::Whole,
            // A read fetches a large value once it has freed its key, so that it can wait for memory.
            Item::Write { .. } | Item::Confirm { .. } => Need::Outline,
            // Healing tries again later.
            Item::Rewrite(_) => return refuse(cores, op, OpError::Busy(Busy::Key)),
        };
        self.singles += 1;
        let (id, deadline, caller) = (u64::MAX / 2 + self.singles, op.deadline, Caller::Single(Box::new(op)));
        let rank = if caller.needs_ballots() { Rank::Ordinary } else { Rank::Single };
        let phase = Phase::Locking { from: 0, missing: 1, rest: Default::default(), rank };
        let mut transaction = Transaction::new(need, deadline, phase, caller);
        transaction.keys.push(at);
        self.open.insert(id, transaction);
        self.join(entries.wake(at), rank, id);
    }

    /// Gives a key to the first transaction in its queue, or says what has to happen first.
    pub(super) fn grant(
        &mut self,
        cores: &mut impl Cores,
        entry: &mut Entry,
        clock: &Clock,
    ) -> Option<KeyAction> {
        let Some(id) = entry.queue.first() else {
            return Some(if entry.steps.is_recovered() { KeyAction::Apply } else { KeyAction::Unpin });
        };
        let Transaction { phase, need, view, caller, keys, .. } = self.open.get_mut(&id)?;
        let missing = match phase {
            Phase::Locking { missing, .. } if entry.queue.holder().is_none() => missing,
            Phase::Applying if entry.steps.is_empty() => return Some(KeyAction::Applied(id)),
            Phase::Applying => return Some(KeyAction::Apply),
            _ => return None,
        };
        // A put may have replaced such a body, so the read could not fetch it later.
        if caller.reads_whole() && entry.row().and_then(|row| row.content.body()).is_some_and(needs_new_body)
        {
            *need = Need::Whole;
        }
        let (need, wall) = (*need, view.wall().unwrap_or(clock.wall()));
        let needs_register = caller.needs_ballots() || !entry.satisfies(need, wall);
        // Waiting in vain for a quorum would hold up every command that needs the transaction's other keys.
        if keys.len() > 1
            && needs_register
            && clock.now() >= self.quorum_grace
            && let Some(error) = cores.with(entry.partition, |core| {
                (!core.has_quorum(entry.partition)).then(|| core.no_quorum(entry.partition))
            })
        {
            return Some(KeyAction::Fail(id, error));
        }
        if entry.steps.is_recovered() || needs_register && !entry.steps.is_empty() {
            return Some(KeyAction::Apply);
        }
        if needs_register && entry.load(cores, need, wall) {
            return Some(KeyAction::Load { whole: need == Need::Whole });
        }
        if needs_register && !entry.satisfies(need, wall) {
            return None;
        }
        entry.grant(clock.now());
        *missing -= 1;
        (*missing == 0).then_some(KeyAction::Run(id))
    }

    /// Takes in the size of a value that was loaded for a transaction, or the error. Returns the error with which the
    /// transaction must end, also if its values outgrow the memory. The first value is always allowed, so that whatever
    /// was stored can be read.
    pub(super) fn loaded(
        &mut self,
        cores: &impl Cores,
        id: TransactionId,
        bytes: Result<usize, CommitError>,
    ) -> Option<OpError> {
        match (bytes, self.open.get_mut(&id)?) {
            (Ok(bytes), Transaction { phase: Phase::Locking { .. }, loaded_bytes, .. }) => {
                let earlier = std::mem::replace(loaded_bytes, *loaded_bytes + bytes);
                (!cores.has_memory_for(earlier)).then_some(OpError::Busy(Busy::Memory))
            }
            // The load was for another transaction, which this one has passed in the queue.
            (Err(CommitError::Failed(OpError::Busy(Busy::Memory))), it) if it.need != Need::Whole => None,
            // Loading may put the same content again, which changes nothing for the client.
            (Err(CommitError::Failed(OpError::Uncertain)), _) => Some(OpError::NotTaken),
            (Err(CommitError::Failed(error)), _) => Some(error),
            (Ok(_) | Err(CommitError::Again), _) => None,
        }
    }

    /// Lets a transaction run once it holds all its keys: hands it their versions, or applies an operation on one key.
    pub(super) fn run(
        &mut self,
        cores: &mut impl Cores,
        entries: &WorkingSet,
        id: TransactionId,
        clock: &Clock,
    ) -> Option<RunAction> {
        let Transaction { keys, optional, need, view, seen, deadline, phase, caller, .. } =
            self.open.get_mut(&id)?;
        let Phase::Locking { from, missing: 0, ref rest, .. } = *phase else { return None };
        if rest.len() > 0 {
            *deadline = clock.deadline();
            if !self.sliced.contains(&id) {
                self.sliced.push(id);
            }
            return None;
        }
        if let Some(optional) = optional.as_mut().filter(|optional| !optional.is_empty()) {
            return Some(RunAction::LockOptional { keys: std::mem::take(optional), others: keys.len() });
        }
        *phase = Phase::Running;
        let shown = keys[from..].iter().map(|at| &entries[*at]);
        let shown = shown.inspect(|entry| seen.add(entry.partition, entry.steps.changed_in()));
        let Some(versions) = view.show(cores, shown, *need, clock) else { return Some(RunAction::Restart) };
        if let Caller::Single(_) = caller {
            let change = caller.run_single(versions.rows[0].as_deref(), versions.now);
            return Some(RunAction::Commit(change.into_iter().collect()));
        }
        if let Caller::Lock(granted) = std::mem::replace(caller, Caller::Nobody) {
            granted(Ok(versions));
        }
        None
    }

    /// Locks optional keys of squashed commands in order, up to the first one that is locked, expired or not in
    /// memory. The transaction holds all its other keys already. The commands whose keys are left out run later. The
    /// rules: `docs/protocol/transactions.md#pipelines`.
    pub(super) fn lock_optional(
        &mut self,
        cores: &mut impl Cores,
        entries: &mut WorkingSet,
        id: TransactionId,
        keys: &[Key],
        clock: &Clock,
    ) {
        let transaction = self.open.get_mut(&id).expect("a transaction that runs is open");
        for key in keys {
            let at = entries.find_or_pin(cores, key, clock.now());
            let entry = &mut entries[at];
            if !entry.can_grant_at_once(cores, transaction.need, clock.wall()) {
                // It may have to be unpinned again.
                entries.wake(at);
                break;
            }
            entry.queue.join(Rank::Ordinary, id, |_, _| false);
            entry.grant(clock.now());
            transaction.keys.push(at);
        }
    }

    /// Begins the commit of a transaction, and adds the tombstones that it owes to its `changes`. A `done` becomes its
    /// caller, and is told at once if the transaction has ended.
    #[inline]
    pub(super) fn begin_commit(
        &mut self,
        entries: &WorkingSet,
        id: TransactionId,
        changes: &mut Vec<KeyChange>,
        done: Option<Committed>,
    ) -> Option<Author> {
        let Some(Transaction { keys, optional, view, caller, .. }) = self.open.get_mut(&id) else {
            done?(Err(CommitError::Again));
            return None;
        };
        if let Some(done) = done {
            *caller = Caller::Commit(done);
        }
        view.add_tombstones(changes);
        let is_independent = matches!(keys[..], [only] if entries[only].steps.named_in().is_none());
        let is_absent = is_independent && entries[keys[0]].is_absent();
        let (needs_ballots, is_squashed) = (caller.needs_ballots(), optional.is_some());
        Some(Author {
            id,
            wall: view.wall(),
            is_independent,
            is_absent,
            needs_ballots,
            is_squashed,
            further_clients: 0,
        })
    }

    /// Keeps a commit that has to wait for its puts, or for the next turn if it `is_sliced`.
    pub(super) fn suspend_commit(&mut self, id: TransactionId, commit: Commit, is_sliced: bool) {
        self.sliced.extend(is_sliced.then_some(id));
        let transaction = self.open.get_mut(&id).expect("a commit's transaction is open");
        transaction.phase = Phase::Committing(Box::new(commit));
    }

    /// Takes out a transaction's suspended commit, if it has one.
    pub(super) fn resume_commit(&mut self, id: TransactionId) -> Option<Commit> {
        let transaction = self.open.get_mut(&id).filter(|it| matches!(it.phase, Phase::Committing(_)))?;
        let phase = std::mem::replace(&mut transaction.phase, Phase::Running);
        if let Phase::Committing(commit) = phase { Some(*commit) } else { None }
    }

    /// Lets a transaction that is in the log keep its key, until a put has given the version a real ballot.
    pub(super) fn await_ballot(&mut self, entries: &mut WorkingSet, id: TransactionId, deadline: Duration) {
        let transaction = self.open.get_mut(&id).expect("a commit's transaction is open");
        transaction.keys.iter().for_each(|at| _ = entries.wake(*at));
        transaction.phase = Phase::Applying;
        transaction.deadline = deadline;
    }

    #[inline]
    pub(super) fn end(&mut self, id: TransactionId) -> Option<Ended> {
        let Transaction { keys, caller, seen, view, .. } = self.open.remove(&id)?;
        Some(Ended { keys, caller, seen, expired: view.into_expired() })
    }

    /// Whether no transaction in the key's queue is waiting or committing, so that no write is on its way.
    pub(super) fn are_all_running(&self, entry: &Entry) -> bool {
        entry.queue.ahead_of(Rank::Ordinary).all(|id| matches!(self.phase(id), Some(Phase::Running)))
    }

    /// The time of the running transaction that holds this key, if there is one.
    pub(super) fn time_of_holder(&self, entry: &Entry) -> Option<UnixMillis> {
        self.open.get(&entry.queue.holder()?)?.view.wall()
    }

    /// The times by which the running transactions judge expiry.
    pub(super) fn times(&self) -> impl Iterator<Item = UnixMillis> {
        self.open.values().filter_map(|transaction| transaction.view.wall())
    }

    /// The versions that have expired by `now`, since a running transaction was shown them.
    pub(super) fn outlived(&self, now: UnixMillis) -> impl Iterator<Item = &Arc<Row>> {
        self.open.values().flat_map(move |transaction| transaction.view.outlived(now))
    }

    /// Returns the transactions that are past their deadline, each to be passed to [`Self::check_deadline`].
    pub(super) fn late(&self, now: Duration) -> Vec<TransactionId> {
        let mut late: Vec<_> =
            self.open.iter().filter(|(_, it)| now >= it.deadline).map(|(id, _)| *id).collect();
        // A simulation has to replay exactly.
        late.sort_unstable();
        late
    }

    /// Returns the error with which a late transaction must end, unless its keys still make progress.
    pub(super) fn check_deadline(
        &mut self,
        cores: &mut impl Cores,
        entries: &WorkingSet,
        id: TransactionId,
        clock: &Clock,
    ) -> Option<OpError> {
        self.inherit_deadline(entries, id);
        let Transaction { keys, phase, deadline, .. } = &self.open[&id];
        let is_lost = |entry: &Entry| {
            self.overtime_at(entry, keys.len() > 1, clock).is_some_and(|more| clock.now() >= *deadline + more)
        };
        let mut last = keys.iter().rev().take(self.slice_keys).map(|at| &entries[*at]);
        match phase {
            Phase::Locking { .. } => {
                let lost = last.find(|entry| entry.queue.holder() != Some(id) && is_lost(entry))?;
                let no_quorum = || cores.with(lost.partition, |core| core.no_quorum(lost.partition));
                Some(lost.has_failed().then(no_quorum).unwrap_or(OpError::Busy(Busy::Key)))
            }
            Phase::Applying => last.any(is_lost).then_some(OpError::Uncertain),
            Phase::Running | Phase::Committing(_) => None,
        }
    }

    /// How long past its deadline a transaction waits for a key, or `None` while the key makes progress.
    fn overtime_at(&self, entry: &Entry, blocks_other_keys: bool, clock: &Clock) -> Option<Duration> {
        let first = entry.queue.first().and_then(|id| self.phase(id));
        let is_moving =
            matches!(first, None | Some(Phase::Committing(_) | Phase::Locking { rank: Rank::Large(_), .. }));
        entry.is_stalled(is_moving && entry.queue.holder().is_some(), clock).then(|| match first {
            _ if entry.has_failed() => Duration::ZERO,
            // A script that does not end must not hold up the waiter's other keys for long.
            Some(Phase::Running) if blocks_other_keys => clock.short_overtime(),
            _ => clock.overtime(),
        })
    }

    /// Extends a waiting transaction's deadline to the latest deadline among the holders of its keys. A
    /// script's deadline begins again whenever it asks for more keys, so no transaction gives up behind a
    /// script that makes progress, or behind its waiters.
    fn inherit_deadline(&mut self, entries: &WorkingSet, id: TransactionId) {
        let Transaction { keys, phase: Phase::Locking { .. }, .. } = &self.open[&id] else { return };
        let holders = keys.iter().rev().take(self.slice_keys).filter_map(|at| entries[*at].queue.holder());
        let latest = holders.filter_map(|holder| Some(self.open.get(&holder)?.deadline)).max();
        if let (Some(latest), Some(transaction)) = (latest, self.open.get_mut(&id)) {
            transaction.deadline = transaction.deadline.max(latest);
        }
    }

    pub(super) fn check_invariants(&self, entries: &WorkingSet) {
        for (&id, transaction) in &self.open {
            let queues = || transaction.keys.iter().map(|at| &entries[*at].queue);
            assert!(queues().all(|queue| queue.ahead_of(Rank::Ordinary).filter(|it| *it == id).count() == 1));
            let missing = if let Phase::Locking { missing, .. } = transaction.phase { missing } else { 0 };
            assert_eq!(queues().filter(|queue| queue.holder() != Some(id)).count(), missing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Outcomes, clock_at, core, key, loaded, millis, pin_loaded, row};
    use super::*;
    use crate::Core;
    use crate::op::{ReadLevel, ReadOp};

    /// Locks over the loaded keys `a` and `b`. Transactions have their deadline at the time 1000.
    struct TwoKeys {
        core: Core,
        entries: WorkingSet,
        locks: Locks,
        outcomes: Outcomes<CommitError>,
    }

    impl TwoKeys {
        fn new() -> Self {
            let (mut core, mut entries) = (core(), WorkingSet::default());
            ["a", "b"].into_iter().for_each(|name| _ = pin_loaded(&mut core, &mut entries, name));
            Self { core, entries, locks: Locks::new(8, millis(0)), outcomes: Outcomes::new() }
        }

        /// Begins or extends a transaction, and returns whether it must begin again.
        fn lock(&mut self, id: TransactionId, names: &[&'static str]) -> bool {
            let (lock, locks) = (self.outcomes.lock(id, names), &mut self.locks);
            let transaction = match locks.phase(id) {
                Some(_) => locks.extend(lock, millis(1000)).unwrap(),
                None => locks.begin(lock, millis(1000)),
            };
            locks.queue(&mut self.core, &mut self.entries, &Barriers::default(), id, transaction, millis(0))
        }

        /// Grants the keys that are due, and returns the transactions that thereby run.
        fn grant(&mut self) -> Vec<TransactionId> {
            let Self { core, entries, locks, outcomes } = self;
            while let Some(at) = entries.next_due() {
                if let Some(KeyAction::Run(id)) = locks.grant(core, &mut entries[at], &clock_at(0)) {
                    assert!(locks.run(core, entries, id, &clock_at(0)).is_none());
                }
            }
            locks.check_invariants(entries);
            outcomes.take().into_iter().map(|(id, outcome)| outcome.map(|()| id).unwrap()).collect()
        }
    }

    #[test]
    fn a_running_transaction_takes_a_key_from_one_that_still_waits() {
        let mut all = TwoKeys::new();
        assert!(!all.lock(1, &["a"]) && !all.lock(2, &["a", "b"]));
        assert_eq!(all.grant(), [1]);
        assert!(!all.lock(1, &["b"]));
        assert_eq!(all.grant(), [1]);
        for at in all.locks.end(1).unwrap().keys {
            assert!(all.entries.wake(at).queue.leave(1));
        }
        assert_eq!(all.grant(), [2]);
    }

    #[test]
    fn a_transaction_begins_again_instead_of_closing_a_circle() {
        let mut all = TwoKeys::new();
        assert!(!all.lock(1, &["a"]) && !all.lock(2, &["b"]));
        assert_eq!(all.grant(), [1, 2]);
        assert_eq!([all.lock(1, &["b"]), all.lock(2, &["a"])], [false, true]);
    }

    #[test]
    fn a_read_of_a_pinned_key_loads_no_large_value_and_survives_the_refusal_of_one() {
        let mut all = TwoKeys::new();
        assert!(!all.lock(1, &["cold"]));
        let TwoKeys { core, entries, locks, .. } = &mut all;
        let (at, clock) = (entries.find(&key("cold")).unwrap(), clock_at(0));
        assert_eq!(locks.grant(core, &mut entries[at], &clock), Some(KeyAction::Load { whole: true }));
        let op = ReadOp { key: key("cold"), level: ReadLevel::Quorum, whole: true, done: Box::new(drop) };
        let read = crate::read::ReadRequest { op, since: millis(0), deadline: millis(1000) };
        locks.begin_single(core, entries, at, Queued::confirm(read));
        let (read, full) = (entries[at].queue.first().unwrap(), OpError::Busy(Busy::Memory));
        let refused = entries[at].load_ended(Err(full.clone().into()), millis(0));
        assert_eq!([read, 1].map(|id| locks.loaded(core, id, refused.clone())), [None, Some(full)]);
        assert_eq!(locks.grant(core, &mut entries[at], &clock), Some(KeyAction::Load { whole: false }));
    }

    #[test]
    fn a_read_of_a_pinned_key_loads_a_large_value_of_an_early_format() {
        use tercet_common::{Ballot, Body, BodyId, Content, DataType};

        let TwoKeys { core, entries, locks, .. } = &mut TwoKeys::new();
        let body = Body::new(BodyId::in_row(Ballot::ZERO), 2_000_000);
        let content =
            Content::Large { data_type: DataType::String, body, expires_at: None, is_blessed: false };
        let at = entries.pin(core, key("old"), Duration::ZERO);
        entries[at] = loaded(core, "old", Some(Arc::new(Row { content, ..Row::clone(&row("old", None)) })));
        let op = ReadOp { key: key("old"), level: ReadLevel::Quorum, whole: true, done: Box::new(drop) };
        let read = crate::read::ReadRequest { op, since: millis(0), deadline: millis(1000) };
        locks.begin_single(core, entries, at, Queued::confirm(read));
        assert_eq!(locks.grant(core, &mut entries[at], &clock_at(0)), Some(KeyAction::Load { whole: true }));
    }

    #[test]
    fn a_late_waiter_fails_and_its_running_holder_does_not() {
        let mut all = TwoKeys::new();
        assert!(!all.lock(1, &["a"]) && !all.lock(2, &["a"]));
        assert_eq!(
            (all.grant(), all.locks.late(millis(999)), all.locks.late(millis(1000))),
            (vec![1], vec![], vec![1, 2])
        );
        let errors =
            [1, 2].map(|id| all.locks.check_deadline(&mut all.core, &all.entries, id, &clock_at(1000)));
        assert_eq!(errors, [None, Some(OpError::Busy(Busy::Key))]);
    }
}
