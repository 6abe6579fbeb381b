//! Locking and loading the keys of a transaction.
//!
//! All queues agree on the order of any two waiting transactions ([`Rank`]), so there are no
//! deadlocks. A lock is held while its transaction computes, and never while the log is written.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tercet_common::{Content, Key, Row, UnixMillis};

use super::answers::Seen;
use super::expiry::SeenExpiries;
use super::operations::{Purpose, Write};
use super::working_set::{Entry, EntryId, LoadFailure, Logged, Rank, Version};
use super::{Caller, Cores, KeyChange, Lock, Order, Phase, Transaction, TransactionId, Transactions};
use crate::key_queue::{Item, Queued};
use crate::op::{Busy, Change, CommitError, Need, OpError, Versions};
use crate::rare::Branch;

/// The number of keys from which on a read prefetches their cache entries, so that the CPU cache misses of
/// the lookups overlap.
const PREFETCHED_KEYS_MIN: usize = 4;

/// Whether a loaded version gives a transaction all that it needs. That is so unless it needs the whole
/// value, and the bytes of a live large value are missing.
pub(super) fn suffices(row: Option<&Arc<Row>>, need: Need, wall: UnixMillis) -> bool {
    need != Need::Whole || row.is_none_or(|row| row.content.body().is_none() || row.content.is_expired(wall))
}

impl Entry {
    /// Loads the key's version from the owner cache, if its partition is owned and no operation on the key is
    /// under way. The entry must have no steps.
    pub(super) fn load_from_cache(&mut self, cores: &mut impl Cores, need: Need) {
        cores.with(self.partition, |core| {
            if core.is_settled(&self.key) {
                // This is as good as a load that succeeds, even if an earlier one has failed.
                self.load_failure = None;
                let cached =
                    if need == Need::Nothing { None } else { core.peek(&self.key, need == Need::Whole) };
                self.version = cached.map_or(Version::Unread, Version::Loaded);
            }
        });
    }

    pub(super) fn satisfies(&self, need: Need, wall: UnixMillis) -> bool {
        match &self.version {
            Version::Unfenced => false,
            Version::Unread => need == Need::Nothing,
            Version::Loaded(row) => suffices(row.as_ref(), need, wall),
        }
    }
}

impl Caller {
    /// Whether the caller is a write of one key that relies on stored ballots. See
    /// [`crate::op::Update::needs_ballots`].
    pub(super) fn needs_ballots(&self) -> bool {
        matches!(self, Self::Single(op) if matches!(&op.item, Item::Write { update, .. } if update.needs_ballots()))
    }
}

impl Transaction {
    fn new(need: Need, deadline: Duration, phase: Phase, caller: Caller) -> Self {
        let (keys, expired, seen) = (SmallVec::new(), Vec::new(), Seen::default());
        Self {
            keys,
            optional: None,
            need,
            loaded_bytes: 0,
            wall: None,
            expired,
            expiries: SeenExpiries::default(),
            seen,
            deadline,
            phase,
            caller,
        }
    }

    fn is_extending(&self) -> bool {
        matches!(self.phase, Phase::Locking { rank: Rank::Extending, .. })
    }
}

impl Transactions {
    pub(super) fn begin(&mut self, cores: &mut impl Cores, lock: Lock, deadline: Duration) {
        if self.is_paused(&lock.keys) {
            return self.barriers.paused.push_back((deadline, lock));
        }
        let Lock { id, keys, optional, need, granted } = lock;
        let rank = if keys.len() > self.limits.slice_keys { Rank::Large(id) } else { Rank::Ordinary };
        let phase = Phase::Locking { from: 0, missing: 0, rest: keys.into_iter(), rank };
        let transaction = Transaction::new(need, deadline, phase, Caller::Lock(granted));
        self.open_and_queue(cores, id, Transaction { optional, ..transaction });
    }

    pub(super) fn begin_read(&mut self, cores: &mut impl Cores, lock: Lock) {
        if !self.is_admitting() || self.is_paused(&lock.keys) || lock.keys.len() > self.limits.slice_keys {
            return self.admit(cores, lock);
        }
        let mut seen = Seen::default();
        let rows = cores.at_one_moment(|cores| {
            if lock.keys.len() >= PREFETCHED_KEYS_MIN {
                cores.each_of(&lock.keys, |core| core.prefetch(&lock.keys));
            }
            let rows = lock.keys.iter().map(|key| self.committed_version(cores, key, lock.need, &mut seen));
            let mut rows = rows.collect::<Option<_>>()?;
            if let Some(optional) = &lock.optional {
                self.read_optional(cores, (optional, lock.need), &mut rows, &mut seen);
            }
            Some(rows)
        });
        let Some(rows) = rows else { return self.admit(cores, lock) };
        let transaction = Transaction::new(lock.need, self.deadline(), Phase::Running, Caller::Nobody);
        self.open.insert(lock.id, Transaction { seen, ..transaction });
        (lock.granted)(Ok(Versions { now: self.wall, rows }));
    }

    /// Returns a key's live version for a read without locks, and adds it to `seen`. The outer `None` means
    /// that the read needs locks after all, because the key is not in memory, has expired, or has a write on
    /// its way.
    pub(super) fn committed_version(
        &self,
        cores: &mut impl Cores,
        key: &Key,
        need: Need,
        seen: &mut Seen,
    ) -> Option<Option<Arc<Row>>> {
        let partition = key.partition();
        let (row, changed_in) = match self.entries.find(key).map(|id| &self.entries[id]) {
            None => {
                let cached = cores.with(partition, |core| {
                    core.is_settled(key).then(|| core.peek(key, need == Need::Whole))
                });
                (cached??, 0)
            }
            Some(entry) => {
                let is_running =
                    |id| matches!(self.open.get(id), Some(Transaction { phase: Phase::Running, .. }));
                let is_current = entry.queue.iter().all(|(_, id)| is_running(id))
                    && !cores.with(partition, |core| core.has_parked(key))
                    && !self.has_renewable_field(entry);
                (entry.loaded().filter(|_| is_current)?.clone(), entry.changed_in)
            }
        };
        // An expired key needs its tombstone first.
        let is_expired = row.as_ref().is_some_and(|row| row.content.is_expired(self.wall));
        (!is_expired && suffices(row.as_ref(), need, self.wall)).then(|| {
            seen.add(partition, changed_in);
            row.filter(|row| row.content.is_live(self.wall))
        })
    }

    /// Locks further keys for a running transaction, which goes ahead of all transactions that have not begun
    /// to run. It never waits for one that is waiting for more keys itself, so waits cannot form a circle.
    pub(super) fn extend(&mut self, cores: &mut impl Cores, Lock { id, keys, need, granted, .. }: Lock) {
        let deadline = self.deadline();
        let Some(transaction) = self.open.get_mut(&id) else { return granted(Err(CommitError::Again)) };
        let (from, rest) = (transaction.keys.len(), keys.into_iter());
        transaction.phase = Phase::Locking { from, missing: 0, rest, rank: Rank::Extending };
        (transaction.need, transaction.deadline, transaction.caller) =
            (need, deadline, Caller::Lock(granted));
        self.join_queues(cores, id);
    }

    fn has_extending(&self, entry: EntryId) -> bool {
        let ahead = self.entries[entry].queue.iter().enumerate();
        let mut ahead = ahead.take_while(|(place, (rank, _))| *place == 0 || *rank <= Rank::Extending);
        ahead.any(|(_, (_, id))| self.open.get(id).is_some_and(Transaction::is_extending))
    }

    /// Queues a transaction at its next slice of keys.
    pub(super) fn join_queues(&mut self, cores: &mut impl Cores, id: TransactionId) {
        if let Some(transaction) = self.open.remove(&id) {
            self.open_and_queue(cores, id, transaction);
        }
    }

    /// Adds a transaction to the open ones, and queues it at its next slice of keys. If waiting for them
    /// could deadlock, the transaction ends with [`CommitError::Again`] instead.
    fn open_and_queue(&mut self, cores: &mut impl Cores, id: TransactionId, mut transaction: Transaction) {
        let mut must_restart = false;
        if let Phase::Locking { missing, rest, rank, .. } = &mut transaction.phase {
            for key in rest.take(self.limits.slice_keys) {
                let entry = match self.entries.find(&key) {
                    Some(entry) => {
                        must_restart |= *rank == Rank::Extending && self.has_extending(entry);
                        self.adopt_parked(cores, entry);
                        entry
                    }
                    // The flush may have begun, and does not wait for this transaction.
                    None if self.entries.flushable == 0 && self.is_paused([&key]) => {
                        must_restart = true;
                        break;
                    }
                    None => self.entries.pin(cores, key, self.now),
                };
                self.join_queue(entry, *rank, id);
                transaction.keys.push(entry);
                *missing += 1;
            }
        }
        self.open.insert(id, transaction);
        if must_restart {
            Branch::DeadlockAvoided.reached();
            self.finish(cores, id, Err(CommitError::Again))
        } else {
            self.run_if_ready(cores, id)
        }
    }

    fn join_queue(&mut self, entry: EntryId, rank: Rank, id: TransactionId) {
        self.due.push_back(entry);
        let entry = &mut self.entries[entry];
        let mut place = entry.queue.len();
        if rank != Rank::Ordinary
            && let Some(&(first_rank, first)) = entry.queue.front()
        {
            // All but the first are sorted.
            place = entry.queue.partition_point(|(other, id)| *other <= rank || *id == first);
            // A transaction that has not begun to run gives the key back.
            if first_rank > rank
                && let Some(Transaction { phase: Phase::Locking { missing, .. }, wall: None, .. }) =
                    self.open.get_mut(&first)
            {
                Branch::LockGivenBack.reached();
                *missing += usize::from(std::mem::take(&mut entry.is_granted));
                place = 0;
            }
        }
        entry.queue.insert(place, (rank, id));
    }

    /// Queues the operations that are parked at a key, each as a transaction.
    pub(super) fn adopt_parked(&mut self, cores: &mut impl Cores, entry: EntryId) {
        let Entry { key, partition, .. } = &self.entries[entry];
        for op in cores.with(*partition, |core| core.take_parked(key)) {
            self.begin_single(cores, entry, op);
        }
    }

    pub(super) fn begin_single(&mut self, cores: &mut impl Cores, entry: EntryId, op: Queued) {
        let need = match &op.item {
            Item::Write { blind: true, .. } => Need::Nothing,
            Item::Write { update, .. } if update.looks_at_bytes() => Need::Whole,
            Item::Confirm { op, .. } if op.whole => Need::Whole,
            Item::Write { .. } | Item::Confirm { .. } => Need::Outline,
            // Healing tries again later.
            Item::Rewrite(_) => {
                return cores
                    .with(op.key.partition(), |core| core.finish_op(op, Err(OpError::Busy(Busy::Key))));
            }
        };
        let (id, deadline, caller) = (self.next_own_id(), op.deadline, Caller::Single(Box::new(op)));
        let rank = if caller.needs_ballots() { Rank::Ordinary } else { Rank::Single };
        let phase = Phase::Locking { from: 0, missing: 1, rest: Default::default(), rank };
        let mut transaction = Transaction::new(need, deadline, phase, caller);
        transaction.keys.push(entry);
        self.open.insert(id, transaction);
        self.join_queue(entry, rank, id);
    }

    /// Gives the key to the first transaction in its queue, loading it if need be. Unpins a key
    /// that is no longer needed.
    pub(super) fn grant(&mut self, cores: &mut impl Cores, at: EntryId) {
        let entry = &self.entries[at];
        let Some(id) = entry.first_in_queue() else {
            if entry.is_recovered() {
                self.work_on(cores, at);
            } else if entry.logged == Logged::No && !entry.is_working && !self.keeps_parked(cores, entry) {
                self.entries.unpin(cores, at);
            }
            return;
        };
        let Some(transaction) = self.open.get(&id) else { return };
        match transaction.phase {
            Phase::Locking { .. } if !entry.is_granted => {}
            Phase::Applying if entry.steps.is_empty() => return self.finish_applied(cores, id, at),
            Phase::Applying => return self.work_on(cores, at),
            _ => return,
        }
        let (need, wall) = (transaction.need, transaction.wall.unwrap_or(self.wall));
        let needs_register = transaction.caller.needs_ballots() || !entry.satisfies(need, wall);
        // Waiting in vain for a quorum would hold up every command that needs the transaction's other keys.
        if transaction.keys.len() > 1
            && needs_register
            && self.now >= self.tuning.quorum_grace
            && let Some(error) = cores.with(entry.partition, |core| {
                (!core.has_quorum(entry.partition)).then(|| core.no_quorum(entry.partition))
            })
        {
            return self.finish(cores, id, Err(error.into()));
        }
        if entry.is_recovered() || needs_register && !entry.steps.is_empty() {
            return self.work_on(cores, at);
        }
        if !self.load(cores, at, need, wall) {
            return;
        }
        let entry = &mut self.entries[at];
        (entry.is_granted, entry.progress_at) = (true, self.now);
        if let Some(Transaction { phase: Phase::Locking { missing, .. }, .. }) = self.open.get_mut(&id) {
            *missing -= 1;
            if *missing == 0 {
                self.run_if_ready(cores, id);
            }
        }
    }

    /// Returns whether the entry's version satisfies `need`, after trying the owner cache. If it does not, an
    /// operation on the key is under way, which this starts if need be.
    fn load(&mut self, cores: &mut impl Cores, at: EntryId, need: Need, wall: UnixMillis) -> bool {
        let (entry, whole) = (&mut self.entries[at], need == Need::Whole);
        if entry.is_working || entry.satisfies(need, wall) {
            return entry.satisfies(need, wall);
        }
        assert!(entry.steps.is_empty(), "a key is loaded only when its replicas have all its changes");
        entry.load_from_cache(cores, need);
        if entry.satisfies(need, wall) {
            return true;
        }
        (entry.is_working, entry.version) = (true, Version::Unfenced);
        let key = entry.key.clone();
        self.start(cores, key, Write::Nothing { whole }, Purpose::Load(at));
        false
    }

    pub(super) fn loaded(
        &mut self,
        cores: &mut impl Cores,
        at: EntryId,
        row: Result<Option<Arc<Row>>, CommitError>,
    ) {
        let entry = &mut self.entries[at];
        entry.work_ended(row.is_err().then_some(LoadFailure::NotLoaded), self.now);
        self.due.push_back(at);
        match (row, entry.first_in_queue()) {
            (Ok(row), first) => {
                let bytes = row.as_ref().map_or(0, |row| row.content.inline_data().len());
                entry.version = Version::Loaded(row);
                if let Some(id) = first {
                    self.count_loaded(cores, id, bytes);
                }
            }
            (Err(CommitError::Failed(error)), Some(id)) => {
                // Loading may put the same content again, which changes nothing for the client.
                let error = if error == OpError::Uncertain { OpError::NotTaken } else { error };
                self.finish(cores, id, Err(error.into()));
            }
            (Err(_), _) => {}
        }
    }

    /// Counts a value that was loaded for a transaction, and ends the transaction if its values outgrow the memory.
    /// The first value is always allowed, so that whatever was stored can be read.
    fn count_loaded(&mut self, cores: &mut impl Cores, id: TransactionId, bytes: usize) {
        if let Some(Transaction { phase: Phase::Locking { .. }, loaded_bytes, .. }) = self.open.get_mut(&id) {
            let earlier = *loaded_bytes;
            *loaded_bytes += bytes;
            if !cores.has_memory_for(earlier) {
                self.finish(cores, id, Err(OpError::Busy(Busy::Memory).into()));
            }
        }
    }

    /// Lets a transaction run once it holds all its keys: hands it their versions, or applies and commits an
    /// operation on one key. It must begin again if the keys' expiries fit no single moment.
    fn run_if_ready(&mut self, cores: &mut impl Cores, id: TransactionId) {
        let (deadline, observed_until) = (self.deadline(), self.observed_until());
        let Some(transaction) = self.open.get_mut(&id) else { return };
        let Phase::Locking { from, missing: 0, ref rest, .. } = transaction.phase else { return };
        if rest.len() > 0 {
            transaction.deadline = deadline;
            if !self.sliced.contains(&id) {
                self.sliced.push(id);
            }
            return;
        }
        if transaction.optional.as_ref().is_some_and(|optional| !optional.is_empty()) {
            self.lock_optional(cores, id);
            return self.run_if_ready(cores, id);
        }
        transaction.phase = Phase::Running;
        let wall = *transaction.wall.get_or_insert(self.wall);
        let mut would_revive_a_key = false;
        let mut rows = Vec::with_capacity(transaction.keys.len() - from);
        for entry in transaction.keys[from..].iter().map(|at| &self.entries[*at]) {
            transaction.seen.add(entry.partition, entry.changed_in);
            let row = entry.row().filter(|_| transaction.need != Need::Nothing);
            match row.and_then(|row| Some((row, row.content.expires_at()?))) {
                Some((_, at)) if at.is_over(wall) => {
                    cores.with(entry.partition, |core| core.expired.note(&entry.key, at));
                    transaction.expired.push(entry.key.clone());
                }
                Some((row, at)) => {
                    would_revive_a_key |= at.is_over(observed_until);
                    transaction.expiries.add_live(row.clone(), at);
                }
                // Time stands still for the transaction, but not for those who delete expired keys.
                None if wall < self.wall && row.is_none_or(|row| row.content == Content::Tombstone) => {
                    let expired_at = cores.with(entry.partition, |core| core.expired.latest(&entry.key));
                    transaction.expiries.add_absent(expired_at);
                }
                None => {}
            }
            rows.push(row.filter(|row| row.content.is_live(wall)).cloned());
        }
        if would_revive_a_key || transaction.expiries.are_contradictory(self.wall) {
            return self.finish(cores, id, Err(CommitError::Again));
        }
        if let Caller::Single(op) = &mut transaction.caller {
            let change = run_single(op, rows[0].as_deref(), wall);
            self.commit(cores, id, change.into_iter().collect(), Order::default());
        } else if let Caller::Lock(granted) = std::mem::replace(&mut transaction.caller, Caller::Nobody) {
            granted(Ok(Versions { now: wall, rows }));
        }
    }

    /// Whether the key makes no progress, so that waiting for it is pointless. The transfer of a large value
    /// counts as progress: it may take longer than a command's deadline, and ends by itself if it stalls.
    pub(super) fn is_stalled(&self, entry: &Entry) -> bool {
        let holder = entry.first_in_queue().map(|id| self.open.get(&id).map(|holder| &holder.phase));
        let is_moving = entry.is_working
            || matches!(holder, Some(None | Some(Phase::Committing(_) | Phase::Locking { rank: Rank::Large(_), .. })) if entry.is_granted);
        entry.load_failure.is_some()
            || !is_moving && self.now >= entry.progress_at + self.tuning.replica_timeout
    }

    /// How long past its deadline a transaction waits for a stalled key.
    fn overtime_at(&self, entry: &Entry, blocks_other_keys: bool) -> Duration {
        match entry.first_in_queue().and_then(|id| self.open.get(&id)) {
            _ if entry.load_failure.is_some() => Duration::ZERO,
            // A script that does not end must not hold up the waiter's other keys for long.
            Some(Transaction { phase: Phase::Running, .. }) if blocks_other_keys => {
                self.log_overtime.min(self.tuning.request_timeout)
            }
            _ => self.log_overtime,
        }
    }

    /// Extends a waiting transaction's deadline to the latest deadline among the holders of its keys. A
    /// script's deadline begins again whenever it asks for more keys, so no transaction gives up behind a
    /// script that makes progress, or behind its waiters.
    fn inherit_deadline(&mut self, id: TransactionId) {
        let Transaction { keys, phase: Phase::Locking { .. }, .. } = &self.open[&id] else { return };
        let entries = keys.iter().rev().take(self.limits.slice_keys).map(|at| &self.entries[*at]);
        let holders = entries.filter(|entry| entry.is_granted).filter_map(Entry::first_in_queue);
        let latest = holders.filter_map(|holder| Some(self.open.get(&holder)?.deadline)).max();
        if let (Some(latest), Some(transaction)) = (latest, self.open.get_mut(&id)) {
            transaction.deadline = transaction.deadline.max(latest);
        }
    }

    /// Ends the transactions that have waited past their deadline.
    pub(super) fn expire_transactions(&mut self, cores: &mut impl Cores) {
        let late = self.open.iter().filter(|(_, transaction)| self.now >= transaction.deadline);
        let mut late: Vec<TransactionId> = late.map(|(id, _)| *id).collect();
        // A simulation has to replay exactly.
        late.sort_unstable();
        for id in late {
            self.inherit_deadline(id);
            let Transaction { keys, phase, deadline, .. } = &self.open[&id];
            let is_lost = |entry: &Entry| {
                self.is_stalled(entry) && self.now >= *deadline + self.overtime_at(entry, keys.len() > 1)
            };
            let mut entries = keys.iter().rev().take(self.limits.slice_keys).map(|at| &self.entries[*at]);
            let error = match phase {
                Phase::Locking { .. } => {
                    match entries.find(|entry| !entry.is_held_by(id) && is_lost(entry)) {
                        Some(&Entry { load_failure: Some(_), partition, .. }) => {
                            cores.with(partition, |core| core.no_quorum(partition))
                        }
                        Some(_) => OpError::Busy(Busy::Key),
                        None => continue,
                    }
                }
                Phase::Applying if entries.any(is_lost) => OpError::Uncertain,
                _ => continue,
            };
            self.finish(cores, id, Err(error.into()));
        }
    }
}

fn run_single(op: &mut Queued, row: Option<&Row>, wall: UnixMillis) -> Option<KeyChange> {
    op.version = row.map(|row| (row.ballot, row.clock.clone()));
    match &mut op.item {
        Item::Write { update, .. } => {
            if let Change::Write(content) = update.apply(row, wall) {
                return Some(KeyChange::new(op.key.clone(), content, row));
            }
        }
        Item::Confirm { seen, .. } => *seen = row.cloned().map(Box::new),
        Item::Rewrite(_) => {}
    }
    None
}
