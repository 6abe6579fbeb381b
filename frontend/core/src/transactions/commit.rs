//! From a transaction's changes to the log and the working set.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashSet;
use smallvec::SmallVec;
use tercet_common::body::Holder;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::EDITS_BYTES_MAX;
use tercet_common::{Content, Key, Row, RowId};

use super::answers::Waiting;
use super::expiry::expiry_of_deleted;
use super::operations::{Purpose, Write};
use super::record::{self, Position, Redo};
use super::tap::TappedChange;
use super::working_set::{EntryId, LoadFailure, Logged, LoggedStep, Version};
use super::{Caller, Cores, Order, Phase, Transaction, TransactionId, Transactions, tap};
use crate::op::{CommitError, OpError, Written};
use crate::rare::Branch;

/// The puts that one commit has under way, so that other clients' puts do not wait behind many.
const PUTS_MAX: usize = 8;

/// Most records fit into this.
const RECORD_BYTES: usize = 256;

/// The next content of a key.
pub struct KeyChange {
    pub key: Key,
    pub content: Content,
    /// The encoded edits that turn the previous version into `content`, if it can be derived that way.
    edits: Option<Vec<u8>>,
    /// Whether `content` has exactly the bytes of the previous version.
    keeps_bytes: bool,
}

impl KeyChange {
    /// `before` is the version that the transaction was shown. This takes time in proportion to the
    /// change, so callers do it outside the lock around [`Transactions`].
    pub fn new(key: Key, mut content: Content, before: Option<&Row>) -> Self {
        let edits = content.settle(before.map(|row| &row.content));
        let keeps_bytes = before.is_some_and(|before| {
            matches!(content, Content::Value { .. })
                && std::ptr::eq(before.content.inline_data(), content.inline_data())
        });
        Self { key, content, edits, keeps_bytes }
    }

    /// The edits that make it of the previous version, if it was made that way.
    pub fn edits(&self) -> Option<&[u8]> {
        self.edits.as_deref()
    }

    /// Returns the change in the form that the archive stores. The archive has no in-doubt writes to beware of, so it
    /// takes edits wherever there are some. A value of up to `whole_max` bytes is stored whole, since it is no longer
    /// than edits.
    fn archived(&self, whole_max: usize) -> TappedChange {
        let is_short = self.content.data_len() <= whole_max && self.content.body().is_none();
        let redo = if is_short || self.edits.is_none() && !self.keeps_bytes {
            Redo::Put(self.content.clone())
        } else {
            Redo::Edit {
                edits: self.edits.clone().unwrap_or_default(),
                expires_at: self.content.expires_at(),
            }
        };
        TappedChange { key: self.key.clone(), redo, is_logged: false }
    }

    /// About how many bytes it writes.
    pub fn bytes(&self) -> usize {
        self.edits.as_ref().map_or(self.content.data_len(), Vec::len)
    }
}

/// A commit that is being prepared.
pub(super) struct Commit {
    rest: VecDeque<KeyChange>,
    /// Whether the commit's only change is put straight to its key, and not logged.
    is_direct: bool,
    /// Whether this is the commit of a squashed pipeline, which never waits with its locks held. See
    /// [`super::Lock::optional`].
    is_squashed: bool,
    /// A guard that is dropped once no later commit can overtake this one. See [`Order::unplaced`].
    _unplaced: Option<Box<dyn Send>>,
    staged: Vec<Staged>,
    /// The changes for the archive, in the order in which they are first staged, and the number of those that have been.
    tapped: Vec<TappedChange>,
    tapped_staged: usize,
    /// Records that name the parts stored so far, and the records that follow them.
    parts: Vec<u8>,
    records: Vec<u8>,
    /// The holders and parts that the records name.
    named_rows: Vec<Key>,
    roots: Vec<Arc<Row>>,
    weight: usize,
    puts: usize,
    /// The last put that succeeded, and the first error.
    written: Option<Written>,
    error: Option<CommitError>,
}

impl Commit {
    /// Call it before anything that the commit would have to wait for.
    fn check_may_wait(&self) -> Result<(), CommitError> {
        if self.is_squashed { Err(CommitError::Again) } else { Ok(()) }
    }
}

/// A change that is checked and encoded.
struct Staged {
    entry: EntryId,
    row: Arc<Row>,
    redo: Redo,
}

/// The locks of a transaction that has ended, and its changes, which enter the working set first.
pub(super) struct Unlock {
    id: TransactionId,
    keys: SmallVec<[EntryId; 4]>,
    staged: Vec<Staged>,
    position: Position,
}

impl Transactions {
    pub(super) fn commit(
        &mut self,
        cores: &mut impl Cores,
        id: TransactionId,
        mut changes: Vec<KeyChange>,
        Order { is_announced, follows_write, unplaced }: Order,
    ) {
        let Some(transaction) = self.open.get(&id) else { return };
        if !transaction.expired.is_empty() && !mutants::on(Mutant::ExpiryWithoutTombstone) {
            // Without a tombstone, a frontend whose clock is behind would show the value again.
            let changed: HashSet<Key> = changes.iter().map(|change| change.key.clone()).collect();
            let expired = transaction.expired.iter().filter(|key| !changed.contains(*key));
            changes.extend(expired.map(|key| KeyChange::new(key.clone(), Content::Tombstone, None)));
        }
        let Some(first) = changes.first() else { return self.end_unchanged(cores, id, is_announced) };
        let tapped =
            changes.iter().take_while(|_| self.tap.is_some()).filter(|change| tap::covers(&change.key));
        let tapped: Vec<_> = tapped.map(|change| change.archived(self.limits.whole_collection_max)).collect();
        let is_independent =
            matches!(transaction.keys[..], [only] if self.entries[only].logged == Logged::No);
        let is_large = first.edits.is_none() && first.content.data_len() > self.limits.inline_value_max;
        let is_direct = is_independent
            && !follows_write
            && (tapped.is_empty() || mutants::on(Mutant::WritePastArchive))
            && (is_large || transaction.caller.needs_ballots() || !self.log.is_up(cores));
        let commit = Commit {
            staged: Vec::with_capacity(changes.len()),
            records: Vec::with_capacity(RECORD_BYTES * changes.len().min(self.limits.slice_keys)),
            rest: changes.into(),
            tapped,
            tapped_staged: 0,
            is_direct,
            is_squashed: transaction.optional.is_some(),
            _unplaced: unplaced,
            parts: Vec::new(),
            named_rows: Vec::new(),
            roots: Vec::new(),
            weight: 0,
            puts: 0,
            written: None,
            // Once it is in the log, a transaction can no longer be reported as not applied.
            error: if is_direct { None } else { self.log.refusal(cores).map(Into::into) },
        };
        self.advance_commit(cores, id, commit);
    }

    fn end_unchanged(&mut self, cores: &mut impl Cores, id: TransactionId, is_announced: bool) {
        let Some(Transaction { keys, mut seen, caller, .. }) = self.open.remove(&id) else { return };
        if is_announced && self.log.is_up(cores) {
            seen.batch = self.append(&[], 0).batch;
        }
        self.await_read(cores, Waiting::read(caller, seen, self.deadline()));
        self.unlock(Unlock { id, keys, staged: Vec::new(), position: Position::default() });
    }

    pub(super) fn continue_commit(&mut self, cores: &mut impl Cores, id: TransactionId) {
        if let Some(transaction) = self.open.get_mut(&id)
            && let Phase::Committing(commit) = std::mem::replace(&mut transaction.phase, Phase::Running)
        {
            self.advance_commit(cores, id, *commit);
        }
    }

    /// Stages the next slice of changes, and ends the commit once nothing is left to wait for.
    fn advance_commit(&mut self, cores: &mut impl Cores, id: TransactionId, mut commit: Commit) {
        for _ in 0..self.limits.slice_keys {
            if commit.error.is_some() || commit.puts >= PUTS_MAX {
                break;
            }
            let Some(change) = commit.rest.pop_front() else { break };
            commit.error = self.stage(cores, id, &mut commit, change).err();
        }
        if commit.error.is_none() && !commit.rest.is_empty() {
            commit.error = commit.check_may_wait().err();
        }
        if commit.puts > 0 || commit.error.is_none() && !commit.rest.is_empty() {
            if commit.puts == 0 {
                self.sliced.push(id);
            }
            if let Some(transaction) = self.open.get_mut(&id) {
                transaction.phase = Phase::Committing(Box::new(commit));
            }
            return;
        }
        let outcome = match (commit.error.take(), commit.is_direct) {
            (None, false) => return self.log_commit(id, commit),
            (None, true) => Ok(commit.written.unwrap_or_default()),
            // Whatever became of that put, the transaction is not in the log.
            (Some(CommitError::Failed(OpError::Uncertain)), false) => Err(OpError::NotTaken.into()),
            (Some(error), _) => Err(error),
        };
        commit.named_rows.into_iter().for_each(|name| self.delete(cores, name));
        self.finish(cores, id, outcome);
    }

    /// Checks a change and decides how to log it.
    fn stage(
        &mut self,
        cores: &mut impl Cores,
        id: TransactionId,
        commit: &mut Commit,
        change: KeyChange,
    ) -> Result<(), CommitError> {
        let KeyChange { key, content, edits, .. } = change;
        let is_tapped = commit.tapped.get(commit.tapped_staged).is_some_and(|next| next.key == key);
        commit.tapped_staged += usize::from(is_tapped);
        let edits = edits.filter(|edits| edits.len() <= EDITS_BYTES_MAX);
        let at =
            self.entries.find(&key).filter(|at| self.entries[*at].is_held_by(id)).ok_or(OpError::NotTaken)?;
        let wall = self.open.get(&id).and_then(|transaction| transaction.wall).unwrap_or(self.wall);
        let (content, edits) =
            if content.is_live(wall) { (content, edits) } else { (Content::Tombstone, None) };
        let entry = &mut self.entries[at];
        let (row, promise) = cores.with(entry.partition, |core| {
            core.tuning.check(&content)?;
            // More steps that cannot be applied would only fill the log.
            if !core.has_quorum(entry.partition)
                || matches!(entry.load_failure, Some(LoadFailure::NotApplied { .. }))
            {
                return Err(core.no_quorum(entry.partition));
            }
            if let (Content::Tombstone, Some(before)) = (&content, entry.row())
                && let Some(at) = expiry_of_deleted(&before.content, wall)
            {
                core.expired.note(&key, at);
            }
            Ok((Arc::new(core.provisional_row(entry.key.clone(), content)), core.promise_of(entry.partition)))
        })?;
        let (content, len, expires_at) = (&row.content, row.content.data_len(), row.content.expires_at());
        if commit.is_direct {
            commit.check_may_wait()?;
            Branch::DirectCommit.reached();
            assert_eq!(entry.logged, Logged::No, "a replay would overwrite a direct put");
            entry.version = Version::Unfenced;
            self.put_for(cores, id, commit, key, Write::Put(content.clone()));
            return Ok(());
        }
        // A minority may hold a higher version than the base, left over from an uncertain put. A put
        // in the present term outranks it, so that the edits never meet it.
        let base = entry.row().map(|base| (base.ballot, base.content.open().is_some()));
        let is_sealed = matches!(entry.logged, Logged::Sealed { .. })
            || base.map(|(ballot, _)| ballot.promise()) == promise
            || mutants::on(Mutant::EditUnsealed);
        let whole_max =
            if is_sealed { self.limits.whole_collection_max } else { self.limits.inline_value_max };
        // A value that comes without its bytes has only got a new expiry.
        let has_bytes = content.body().is_none();
        let (is_small, paged) =
            (len <= self.limits.inline_value_max, content.open().filter(|open| open.is_paged()));
        let mut redo = match edits.filter(|_| !has_bytes || len > whole_max || content.is_paged()) {
            Some(edits) => {
                if !is_sealed {
                    commit.check_may_wait()?;
                    Branch::BaseSealed.reached();
                    let (ballot, is_open) = base.ok_or(OpError::NotTaken)?;
                    entry.version = Version::Unread;
                    self.put_for(cores, id, commit, key.clone(), Write::Seal { ballot, is_open });
                }
                Branch::EditLogged.reached();
                Redo::Edit { edits, expires_at }
            }
            None if !has_bytes => return Err(OpError::NotTaken.into()),
            None if is_small && paged.is_none() => Redo::Put(content.clone()),
            // It is encoded at once, because its nodes may be evicted later.
            None if is_small && paged.is_some_and(|open| open.is_new()) => {
                Redo::Put(content.clone().packed())
            }
            None if paged.is_some() => {
                let Some(root) = content.as_root(&key) else {
                    commit.check_may_wait()?;
                    commit.puts += 1;
                    self.write_pages(cores, row, Purpose::Pages(id));
                    return Ok(());
                };
                commit.roots.push(row.clone());
                Redo::Put(root)
            }
            None => {
                commit.check_may_wait()?;
                let name = self.holder_for(cores, &key);
                self.put_named_row(cores, id, commit, name.clone(), content.expiring(None));
                Redo::Apart { name, content: Some(content.clone()), expires_at }
            }
        };
        redo.encode(&key, None, &mut commit.records);
        if is_tapped {
            commit.tapped[commit.tapped_staged - 1].note_logged(&redo);
        }
        if commit.records.len() > self.limits.batch_max {
            commit.check_may_wait()?;
            let part = Content::string(std::mem::take(&mut commit.records), None);
            let name = self.names.part(self.me, self.next_own_id());
            record::encode_part(&name, &mut commit.parts);
            self.put_named_row(cores, id, commit, name, part);
        }
        if !redo.replaces() && has_bytes && paged.is_none() && len <= self.limits.carried_whole_max {
            redo = Redo::Put(content.clone());
        }
        commit.staged.push(Staged { entry: at, row, redo });
        Ok(())
    }

    /// Says whether all workers keep a body for its [`Holder`]. They are taken not to at the start.
    pub fn use_holders(&mut self, workers_know_them: bool) {
        self.workers_know_holders = workers_know_them;
    }

    /// Returns the name of a new hidden row for a large value of `key`. Until all workers know holders, that is a row
    /// beside the log which has the bytes itself, as a part does.
    fn holder_for(&mut self, cores: &mut impl Cores, key: &Key) -> Key {
        if !self.workers_know_holders {
            return self.names.part(self.me, self.next_own_id());
        }
        Holder { owner: RowId::of(key), body: cores.with(key.partition(), |core| core.next_body_id()) }.key()
    }

    /// Stores a holder or a part, which the commit's batch is to name.
    fn put_named_row(
        &mut self,
        cores: &mut impl Cores,
        id: TransactionId,
        commit: &mut Commit,
        name: Key,
        content: Content,
    ) {
        commit.weight += content.data_len();
        commit.named_rows.push(name.clone());
        self.put_for(cores, id, commit, name, Write::Put(content));
    }

    fn put_for(
        &self,
        cores: &mut impl Cores,
        id: TransactionId,
        commit: &mut Commit,
        key: Key,
        write: Write,
    ) {
        commit.puts += 1;
        self.start(cores, key, write, Purpose::Commit(id));
    }

    pub(super) fn commit_put_ended(
        &mut self,
        cores: &mut impl Cores,
        id: TransactionId,
        outcome: Result<Written, CommitError>,
    ) {
        let Some(Transaction { phase: Phase::Committing(commit), .. }) = self.open.get_mut(&id) else {
            return;
        };
        commit.puts -= 1;
        match outcome {
            Ok(written) => commit.written = Some(written),
            Err(error @ CommitError::Failed(OpError::Uncertain)) => commit.error = Some(error),
            Err(error) => _ = commit.error.get_or_insert(error),
        }
        self.continue_commit(cores, id);
    }

    /// Stages a change again, now that its value has a root.
    pub(super) fn pages_written(&mut self, cores: &mut impl Cores, id: TransactionId, row: Option<Arc<Row>>) {
        let Some(Transaction { phase: Phase::Committing(commit), .. }) = self.open.get_mut(&id) else {
            return;
        };
        commit.puts -= 1;
        match row.map(Arc::unwrap_or_clone) {
            Some(Row { key, content, .. }) => {
                commit.rest.push_front(KeyChange { key, content, edits: None, keeps_bytes: false })
            }
            None => _ = commit.error.get_or_insert(OpError::NotTaken.into()),
        }
        self.continue_commit(cores, id);
    }

    /// Adds the changes to the log and releases the locks. The next transactions may build on them
    /// at once, because a batch counts only together with all before it.
    fn log_commit(&mut self, id: TransactionId, commit: Commit) {
        let Some(mut transaction) = self.open.remove(&id) else { return };
        let Commit { staged, tapped, parts, mut records, named_rows, roots, weight, .. } = commit;
        records.extend_from_slice(&parts);
        self.make_room_in_tap(&tapped);
        self.tap_changes(self.log.open_position(), tapped, transaction.wall);
        let position = self.append(&records, weight + staged.len() * size_of::<Row>());
        self.segment.hidden_keys.extend(named_rows);
        if !mutants::on(Mutant::LoggedRootUnpinned) {
            self.segment.roots.extend(roots);
        }
        if transaction.caller.needs_ballots() {
            self.due.extend(transaction.keys.iter().copied());
            (transaction.phase, transaction.deadline) = (Phase::Applying, self.deadline());
            self.open.insert(id, transaction);
            return self.unlock(Unlock { id, keys: SmallVec::new(), staged, position });
        }
        let Transaction { keys, expired, mut caller, .. } = transaction;
        if let (Caller::Single(op), [Staged { row, .. }]) = (&mut caller, &staged[..]) {
            op.version = Some((row.ballot, row.clock.clone()));
        }
        self.await_batch(Waiting::write(caller, position.batch, expired, self.deadline()));
        self.unlock(Unlock { id, keys, staged, position });
    }

    /// Handles one slice of the changes or keys, and leaves the rest for the next turn.
    pub(super) fn unlock(&mut self, mut unlock: Unlock) {
        let Unlock { id, keys, staged, position } = &mut unlock;
        for Staged { entry: at, row, redo } in
            staged.drain(staged.len().saturating_sub(self.limits.slice_keys)..)
        {
            let entry = &mut self.entries[at];
            let result = row.content.open().is_some().then(|| row.clone());
            let counted = |row: &Arc<Row>| (row.content.data_type().is_some(), row.content.expires_at());
            if entry.row().map(counted) != Some(counted(&row)) {
                entry.recounted_in = Some(self.segment.number);
            }
            (entry.version, entry.changed_in) = (Version::Loaded(Some(row)), position.batch);
            self.add_step(at, LoggedStep { redo, result, position: *position, segment: self.segment.number });
        }
        let kept =
            if staged.is_empty() { keys.len().saturating_sub(self.limits.slice_keys) } else { keys.len() };
        for at in keys.drain(kept..) {
            let entry = &mut self.entries[at];
            if entry.queue.pop_front_if(|(_, first)| first == id).is_some() {
                entry.is_granted = false;
                self.due.push_back(at);
            } else if let Some(place) = entry.queue.iter().position(|(_, other)| other == id) {
                entry.queue.remove(place);
            }
        }
        if !keys.is_empty() {
            self.unlocking.push(unlock);
        }
    }

    /// The last durable batch whose steps have all reached their entries. Those of a large transaction
    /// arrive slice by slice.
    pub(super) fn complete_position(&self) -> Position {
        let arriving = self.unlocking.iter().filter(|unlock| !unlock.staged.is_empty());
        let ahead =
            arriving.map(|Unlock { position, .. }| Position { batch: position.batch - 1, ..*position });
        ahead.fold(self.log.durable_position(), Position::min)
    }

    /// Answers an operation whose logged change has got its real ballot.
    pub(super) fn finish_applied(&mut self, cores: &mut impl Cores, id: TransactionId, at: EntryId) {
        let entry = &self.entries[at];
        let (ballot, clock) = entry.row().map(|row| (row.ballot, row.clock.clone())).unwrap_or_default();
        self.finish(cores, id, Ok(Written { ballot, clock, ..self.log.written.clone() }));
    }

    /// Ends a transaction that does not wait for the log: frees its keys and tells its caller.
    pub(super) fn finish(
        &mut self,
        cores: &mut impl Cores,
        id: TransactionId,
        outcome: Result<Written, CommitError>,
    ) {
        let Some(Transaction { keys, mut caller, expired, .. }) = self.open.remove(&id) else { return };
        self.unlock(Unlock { id, keys, staged: Vec::new(), position: Position::default() });
        if let Caller::Single(op) = &mut caller {
            op.version = None;
        }
        caller.answer(cores, expired, outcome.as_ref().map(Some).map_err(Clone::clone));
    }
}
