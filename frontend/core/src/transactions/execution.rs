//! Passes a transaction from part to part: admission, locks, commit, release and answer.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, Row};

use super::answers::{Seen, Waiting};
use super::caller::refuse;
use super::commit::{Author, Commit, CommitAction, Prepared};
use super::locks::{Ended, KeyAction, LockedKeys, RunAction, Transaction};
use super::operations::{Purpose, Write};
use super::reads::UnlockedRead;
use super::release::Release;
use super::working_set::EntryId;
use super::{Committed, Cores, KeyChange, Lock, Order, TransactionId, Transactions};
use crate::key_queue::Queued;
use crate::op::{Busy, CommitError, OpError, Versions, WriteOp, Written};

impl Transactions {
    /// Whether new transactions may begin: the log is recovered, and its open segment is not too long. A log
    /// that has failed takes no more steps, so its length is then no reason to wait.
    fn is_admitting(&self) -> bool {
        self.is_ready() && (self.checkpoints.has_capacity() || self.log.has_failed())
    }

    pub(super) fn admit(&mut self, cores: &mut impl Cores, lock: Lock) {
        if let Some(request) = self.barriers.admit((self.clock.deadline(), lock), self.is_admitting()) {
            self.begin(cores, request);
        }
    }

    pub(super) fn admit_parked(&mut self, cores: &mut impl Cores, keys: Vec<Key>) {
        for key in keys {
            let Some(at) = self.entries.find(&key) else { continue };
            if self.tap.is_open() {
                // It may be pinned only for writes that have expired since.
                self.entries.wake(at);
            }
            if self.is_admitting() && !self.barriers.is_paused([&key]) {
                self.locks.adopt_parked(cores, &mut self.entries, at);
                continue;
            }
            if let Some(due) = self.overdue_by() {
                cores.with(key.partition(), |core| core.pins.expire_parked(&key, due, &mut core.out));
            }
            self.barriers.park(key);
        }
    }

    pub(super) fn admit_held_back(&mut self, cores: &mut impl Cores, is_tick: bool) {
        let (is_open, due) = (self.is_admitting(), self.overdue_by());
        if is_open || is_tick {
            let parked = self.barriers.take_parked();
            self.admit_parked(cores, parked);
        }
        while let Some(request) = self.barriers.next_resumed(due) {
            self.begin(cores, request);
        }
        while let Some(request) = self.barriers.next_admitted(is_open, due) {
            self.begin(cores, request);
        }
    }

    /// Pins the key even if the write has to wait, so that later operations stay behind it.
    pub(super) fn write_through_log(&mut self, cores: &mut impl Cores, op: WriteOp) {
        let op = Queued::write(op, self.clock.now(), self.clock.deadline());
        // Flush ballots empty only a retired database, which no client can write to.
        if self.barriers.is_paused([&op.key]) {
            return refuse(cores, op, OpError::Busy(Busy::Database));
        }
        let at = self.entries.find_or_pin(cores, &op.key, self.clock.now());
        if self.is_admitting() {
            self.locks.adopt_parked(cores, &mut self.entries, at);
            self.locks.begin_single(cores, &mut self.entries, at, op);
        } else {
            cores.with(op.key.partition(), |core| core.enqueue(op));
        }
    }

    fn begin(&mut self, cores: &mut impl Cores, (deadline, lock): (Duration, Lock)) {
        self.queue(cores, lock.id, self.locks.begin(lock, deadline));
    }

    pub(super) fn begin_read(&mut self, cores: &mut impl Cores, lock: Lock) {
        if !self.is_admitting() || self.barriers.is_paused(&lock.keys) || lock.keys.len() > self.slice_keys {
            return self.admit(cores, lock);
        }
        let (mut seen, wall) = (Seen::default(), self.clock.wall());
        let read = UnlockedRead { entries: &self.entries, locks: &self.locks, need: lock.need, wall };
        let rows = cores.at_one_moment(|cores| {
            let mut rows = read.all(cores, &lock.keys, &mut seen)?;
            if let Some(optional) = &lock.optional {
                let keys = self.eligible(cores, optional, lock.keys.len());
                read.some(cores, keys, &mut rows, &mut seen);
                let added = (rows.len() - lock.keys.len()) as u64;
                cores.with(self.partition, |core| core.out.counts.cached += added);
            }
            Some(rows)
        });
        let Some(rows) = rows else { return self.admit(cores, lock) };
        self.locks.add_read(lock.id, lock.need, seen, self.clock.deadline());
        (lock.granted)(Ok(Versions { now: wall, rows }));
    }

    /// Returns the prefix of the [optional](Lock::optional) keys that a transaction with `others` keys may try to take.
    /// It ends at the size of a slice, or at a key that is paused or in another shard, and is empty while the log is
    /// down.
    fn eligible<'a>(&self, cores: &mut impl Cores, optional: &'a [Key], others: usize) -> &'a [Key] {
        let room = if self.log.is_up(cores) { self.slice_keys.saturating_sub(others) } else { 0 };
        let is_open = |key: &&Key| self.gate.covers(key) && !self.barriers.is_paused([*key]);
        &optional[..optional.iter().take(room).take_while(is_open).count()]
    }

    /// Returns a pinned key's live version for [`super::Event::Peek`], or `None` unless that version is in
    /// memory and durable. The key's holder may yet renew it, so that transaction's time decides whether it
    /// has expired.
    pub(super) fn peek(&mut self, key: &Key) -> Option<Option<Arc<Row>>> {
        let entry = &self.entries[self.entries.find(key)?];
        let is_durable = entry.steps.changed_in() <= self.log.durable_position().batch;
        let version = entry.loaded().cloned().filter(|_| is_durable && self.releases.is_empty())?;
        let now = self.locks.time_of_holder(entry).unwrap_or(self.clock.wall());
        if version.as_ref().is_some_and(|row| row.content.is_expired(now)) {
            self.clock.observe([]);
        }
        Some(version.filter(|row| row.content.is_live(now)))
    }

    pub(super) fn queue(&mut self, cores: &mut impl Cores, id: TransactionId, transaction: Transaction) {
        match self.locks.queue(cores, &mut self.entries, &self.barriers, id, transaction, self.clock.now()) {
            true => self.finish(cores, id, Err(CommitError::Again)),
            false => self.run(cores, id),
        }
    }

    /// Takes each changed entry a step further: applies its steps, grants its lock, or unpins it.
    pub(super) fn advance_due(&mut self, cores: &mut impl Cores) {
        while let Some(at) = self.entries.next_due() {
            let entry = &mut self.entries[at];
            let partition = entry.partition;
            let is_reachable = || cores.with(partition, |core| core.is_reachable(partition));
            if self.checkpoints.needs_applied(at, entry, is_reachable, self.clock.now()) {
                self.apply_steps(cores, at);
            }
            self.grant(cores, at);
        }
    }

    fn grant(&mut self, cores: &mut impl Cores, at: EntryId) {
        let entry = &mut self.entries[at];
        let Some(action) = self.locks.grant(cores, entry, &self.clock) else { return };
        match action {
            KeyAction::Apply => self.apply_steps(cores, at),
            KeyAction::Load { whole } => {
                self.operations.start(cores, entry.key.clone(), Write::Nothing { whole }, Purpose::Load(at))
            }
            KeyAction::Unpin => self.entries.unpin_if_unused(cores, at, self.tap.is_open()),
            KeyAction::Run(id) => self.run(cores, id),
            KeyAction::Applied(id) => {
                let (ballot, clock) = entry.row().map_or_default(|row| (row.ballot, row.clock.clone()));
                self.finish(cores, id, Ok(Written { ballot, clock, ..self.log.written().clone() }));
            }
            KeyAction::Fail(id, error) => self.finish(cores, id, Err(error.into())),
        }
    }

    fn run(&mut self, cores: &mut impl Cores, id: TransactionId) {
        while let Some(action) = self.locks.run(cores, &self.entries, id, &self.clock) {
            match action {
                RunAction::LockOptional { keys, others } => {
                    let keys = self.eligible(cores, &keys, others);
                    self.locks.lock_optional(cores, &mut self.entries, id, keys, &self.clock);
                }
                RunAction::Commit(changes) => return self.commit(cores, id, changes, Order::default(), None),
                RunAction::Restart => return self.finish(cores, id, Err(CommitError::Again)),
            }
        }
    }

    pub(super) fn commit(
        &mut self,
        cores: &mut impl Cores,
        id: TransactionId,
        mut changes: Vec<KeyChange>,
        order: Order,
        done: Option<Committed>,
    ) {
        let Some(author) = self.locks.begin_commit(&self.entries, id, &mut changes, done) else { return };
        if !changes.is_empty() {
            let commit = self.stager.begin(cores, author, changes, order, &self.log, self.tap.is_open());
            return self.advance_commit(cores, id, commit);
        }
        let Ended { keys, caller, mut seen, .. } =
            self.locks.end(id).expect("a commit's transaction is open");
        if order.is_announced && self.log.is_up(cores) {
            seen.wait_for(self.append(&[], 0).batch);
        }
        self.await_read(cores, Waiting::read(caller, seen, self.clock.deadline()));
        self.release(Release { id, keys, ..Release::default() });
    }

    pub(super) fn advance_commit(&mut self, cores: &mut impl Cores, id: TransactionId, mut commit: Commit) {
        match self.stager.advance(cores, &mut self.entries, &mut commit, self.clock.wall()) {
            CommitAction::Wait { is_sliced } => self.locks.suspend_commit(id, commit, is_sliced),
            CommitAction::Log(author, prepared) => self.log_commit(author, prepared),
            CommitAction::End(outcome, named_rows) => {
                self.delete(cores, named_rows);
                self.finish(cores, id, outcome);
            }
        }
    }

    /// Adds the changes to the log and releases the locks. The next transactions may build on them
    /// at once, because a batch counts only together with all before it.
    fn log_commit(
        &mut self,
        Author { id, wall, needs_ballots, further_clients, .. }: Author,
        prepared: Prepared,
    ) {
        let Prepared { staged, tapped, records, named_rows, weight, roots } = prepared;
        if !self.tap.has_room_for(&tapped) {
            self.close_batch(false);
        }
        self.tap_changes(self.log.complete_after(), self.log.open_position(), tapped, wall);
        self.log.add_clients(further_clients);
        let position = self.append(&records, weight + staged.len() * size_of::<Row>());
        self.checkpoints
            .keep(named_rows, roots.into_iter().filter(|_| !mutants::on(Mutant::LoggedRootUnpinned)));
        if needs_ballots {
            self.locks.await_ballot(&mut self.entries, id, self.clock.deadline());
            return self.release(Release { id, keys: LockedKeys::new(), staged, position });
        }
        let Ended { keys, mut caller, expired, .. } =
            self.locks.end(id).expect("a commit's transaction is open");
        if let [only] = &staged[..] {
            caller.report(Some(&only.row));
        }
        self.answers.await_batch(Waiting::write(caller, position.batch, expired, self.clock.deadline()));
        self.release(Release { id, keys, staged, position });
    }

    fn release(&mut self, release: Release) {
        self.releases.begin(&mut self.entries, &mut self.checkpoints, release);
    }

    /// Ends a transaction that does not wait for the log: frees its keys and tells its caller.
    pub(super) fn finish(
        &mut self,
        cores: &mut impl Cores,
        id: TransactionId,
        outcome: Result<Written, CommitError>,
    ) {
        let Some(Ended { keys, mut caller, expired, .. }) = self.locks.end(id) else { return };
        self.release(Release { id, keys, ..Release::default() });
        caller.report(None);
        caller.answer(cores, expired, outcome.as_ref().map(Some).map_err(Clone::clone));
    }

    pub(super) fn await_read(&mut self, cores: &mut impl Cores, read: Waiting) {
        let has_lease =
            || self.uses_leases && cores.with(self.partition, |core| core.read_under_lease(self.partition));
        if self.answers.await_read(read, self.log.open_position().batch, has_lease) {
            self.answers.answer_durable(cores, self.log.durable_position().batch, self.log.written());
        }
    }

    pub(super) fn drive_answers(&mut self, cores: &mut impl Cores, is_tick: bool) {
        let log = (self.answers.has_unproven() && self.log.is_up(cores)).then_some(self.partition);
        self.answers
            .begin_probes(log, self.clock.now(), &mut |of, round| self.operations.probe(cores, of, round));
        self.answers.answer_durable(cores, self.log.durable_position().batch, self.log.written());
        if is_tick {
            self.answers.hedge(self.clock.now(), &mut |of, round| self.operations.probe(cores, of, round));
            if self.log.has_stalled(&self.clock) {
                self.answers.fail_late(cores, &self.clock);
            }
        }
    }
}
