//! From a transaction's changes to the records of the log, or to a direct put.

use std::collections::VecDeque;
use std::sync::Arc;

use tercet_common::body::Holder;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::EDITS_BYTES_MAX;
use tercet_common::{Content, Incarnation, Key, Row, RowId, UnixMillis};

use super::expiry::expiry_of_deleted;
use super::log::Log;
use super::names::Names;
use super::operations::{Operations, Purpose, Write};
use super::record::{self, Redo};
use super::release::Staged;
use super::tap::{self, TappedChange};
use super::working_set::WorkingSet;
use super::{Cores, LogLimits, Order, TransactionId};
use crate::op::{CommitError, OpError, Written};
use crate::rare::Branch;

/// The puts that one commit has under way, so that other clients' puts do not wait behind many.
const PUTS_MAX: usize = 8;

/// The size, in bytes, from which a lone command's new key bypasses the log. The checkpoint would put the key anyway,
/// so the log would save only commits, which cost less than writing this many bytes again.
const DIRECT_NEW_BYTES_MIN: usize = 4 * 1024;

/// Most records fit into this.
const RECORD_BYTES: usize = 256;

/// The next content of a key.
pub struct KeyChange {
    /// The key that changes.
    pub key: Key,
    /// The value or tombstone that the key gets.
    pub content: Content,
    /// The encoded edits that turn the previous version into `content`, if it can be derived that way.
    edits: Option<Vec<u8>>,
    /// Whether `content` has exactly the bytes and the blessing of the previous version.
    keeps_bytes: bool,
}

impl KeyChange {
    /// `before` is the version that the transaction was shown. This takes time in proportion to the
    /// change, so callers do it outside the lock around [`super::Transactions`].
    pub fn new(key: Key, mut content: Content, before: Option<&Row>) -> Self {
        let edits = content.settle(before.map(|row| &row.content));
        let keeps_bytes = before.is_some_and(|before| {
            matches!(content, Content::Value { .. })
                && before.content.is_blessed() == content.is_blessed()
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

/// The facts about a transaction on which its commit depends.
#[derive(Clone, Copy, Default)]
pub(super) struct Author {
    /// The transaction that commits.
    pub(super) id: TransactionId,
    /// The time by which it has judged expiry.
    pub(super) wall: Option<UnixMillis>,
    /// Whether it has only one key, which the log does not name.
    pub(super) is_independent: bool,
    /// Whether it is independent, and its key is known to have had no value. A key that is written often has one, and
    /// so goes through the log, where its writes are merged.
    pub(super) is_absent: bool,
    /// See [`super::caller::Caller::needs_ballots`].
    pub(super) needs_ballots: bool,
    /// Whether it runs squashed commands, whose commit never waits with its locks held. See [`super::Lock::optional`].
    pub(super) is_squashed: bool,
    /// See [`Order::further_clients`].
    pub(super) further_clients: usize,
}

/// The part of a commit that is checked and encoded.
#[derive(Default)]
pub(super) struct Prepared {
    /// The changes that the keys' entries get once the records are in the log.
    pub(super) staged: Vec<Staged>,
    /// The changes for the archive, in the order in which they are first staged.
    pub(super) tapped: Vec<TappedChange>,
    /// The encoded records, which enter the log together.
    pub(super) records: Vec<u8>,
    /// The holders and parts that the records name.
    pub(super) named_rows: Vec<Key>,
    /// The size of the contents of `named_rows`, in bytes.
    pub(super) weight: usize,
    /// The paged versions whose roots the records name.
    pub(super) roots: Vec<Arc<Row>>,
}

/// A commit that is being prepared.
///
/// Invariant: it enters the log or ends only when none of its puts is under way. So the log names only rows that are
/// stored, and no put outlives the locks.
#[derive(Default)]
pub(super) struct Commit {
    /// The transaction whose changes these are.
    author: Author,
    /// The changes that have yet to be checked and encoded.
    rest: VecDeque<KeyChange>,
    /// Whether the commit's only change is put straight to its key, and not logged.
    is_direct: bool,
    /// A guard that is dropped once no later commit can overtake this one. See [`Order::unplaced`].
    _unplaced: Option<Box<dyn Send>>,
    /// The changes that have been checked and encoded.
    prepared: Prepared,
    /// The number of the changes for the archive that have been staged.
    tapped_staged: usize,
    /// Records that name the parts stored so far.
    parts: Vec<u8>,
    /// The number of the commit's puts that are under way.
    puts: usize,
    /// The result of the last put that succeeded.
    written: Option<Written>,
    /// The first error. No further change is prepared after it.
    error: Option<CommitError>,
}

/// The next thing that the caller must do for a commit.
pub(super) enum CommitAction {
    /// Keep it until one of its puts ends, or until the next turn if it `is_sliced`.
    Wait { is_sliced: bool },
    /// Append it to the log, and then drop the commit.
    Log(Author, Prepared),
    /// End its transaction without the log, and delete these hidden rows.
    End(Result<Written, CommitError>, Vec<Key>),
}

impl Commit {
    /// Call it before anything that the commit would have to wait for.
    fn check_may_wait(&self) -> Result<(), CommitError> {
        if self.author.is_squashed { Err(CommitError::Again) } else { Ok(()) }
    }

    pub(super) fn put_ended(&mut self, outcome: Result<Written, CommitError>) {
        self.puts -= 1;
        match outcome {
            Ok(written) => self.written = Some(written),
            Err(error @ CommitError::Failed(OpError::Uncertain)) => self.error = Some(error),
            Err(error) => _ = self.error.get_or_insert(error),
        }
    }

    /// Has a change staged again, now that its value has a root. There is no `row` after a failure.
    pub(super) fn pages_written(&mut self, row: Option<Arc<Row>>) {
        self.puts -= 1;
        match row.map(Arc::unwrap_or_clone) {
            Some(Row { key, content, .. }) => {
                self.rest.push_front(KeyChange { key, content, edits: None, keeps_bytes: false })
            }
            None => _ = self.error.get_or_insert(OpError::NotTaken.into()),
        }
    }

    #[inline]
    fn next_action(&mut self) -> CommitAction {
        if self.error.is_none() && !self.rest.is_empty() {
            self.error = self.check_may_wait().err();
        }
        if self.puts > 0 || self.error.is_none() && !self.rest.is_empty() {
            return CommitAction::Wait { is_sliced: self.puts == 0 };
        }
        let mut prepared = std::mem::take(&mut self.prepared);
        let outcome = match (self.error.take(), self.is_direct) {
            (None, false) => {
                prepared.records.extend_from_slice(&self.parts);
                return CommitAction::Log(self.author, prepared);
            }
            (None, true) => Ok(self.written.take().unwrap_or_default()),
            // Whatever became of that put, the transaction is not in the log.
            (Some(CommitError::Failed(OpError::Uncertain)), false) => Err(OpError::NotTaken.into()),
            (Some(error), _) => Err(error),
        };
        CommitAction::End(outcome, prepared.named_rows)
    }
}

/// Decides in which form each change of a commit is stored, and starts the puts that must precede its records.
///
/// Invariant: no two parts of this frontend have the same name.
pub(super) struct Stager {
    /// This frontend, which the names of its parts contain.
    me: Incarnation,
    /// The names of the shard's hidden keys.
    names: Names,
    /// The sizes that decide the form of a change.
    limits: LogLimits,
    /// The means to start puts.
    operations: Operations,
    /// The number in the name of the latest part.
    last_part: u64,
    /// Whether a large value gets a [`Holder`]. Otherwise it goes into a part.
    has_holders: bool,
}

impl Stager {
    pub(super) fn new(me: Incarnation, names: Names, limits: LogLimits, operations: Operations) -> Self {
        Self { me, names, limits, operations, last_part: u64::MAX / 2, has_holders: false }
    }

    pub(super) fn use_holders(&mut self, has_holders: bool) {
        self.has_holders = has_holders;
    }

    /// Begins a commit of at least one change, and decides whether it goes through the log.
    pub(super) fn begin(
        &self,
        cores: &mut impl Cores,
        author: Author,
        changes: Vec<KeyChange>,
        Order { follows_write, is_lone, further_clients, unplaced, .. }: Order,
        log: &Log,
        has_tap: bool,
    ) -> Commit {
        let tapped = changes.iter().take_while(|_| has_tap).filter(|change| tap::covers(&change.key));
        let tapped: Vec<_> = tapped.map(|change| change.archived(self.limits.whole_collection_max)).collect();
        let KeyChange { content, edits, .. } = &changes[0];
        let len = if edits.is_none() { content.data_len() } else { 0 };
        // A paged value would need one round trip for its pages, and another for its root.
        let is_lone_creation = is_lone && author.is_absent && !author.is_squashed && !content.is_paged();
        let is_large = len > self.limits.inline_value_max || is_lone_creation && len >= DIRECT_NEW_BYTES_MIN;
        let is_direct = author.is_independent
            && !follows_write
            && (tapped.is_empty() || mutants::on(Mutant::WritePastArchive))
            && (is_large || author.needs_ballots || !log.is_up(cores));
        let staged = Vec::with_capacity(changes.len());
        let records = Vec::with_capacity(RECORD_BYTES * changes.len().min(self.limits.slice_keys));
        let (prepared, rest) = (Prepared { staged, tapped, records, ..Prepared::default() }, changes.into());
        // Once it is in the log, a transaction can no longer be reported as not applied.
        let error = if is_direct { None } else { log.refusal(cores).map(Into::into) };
        let author = Author { further_clients, ..author };
        Commit { author, rest, is_direct, _unplaced: unplaced, prepared, error, ..Commit::default() }
    }

    /// Stages the next slice of changes. `wall` counts only for a transaction without a time of its own.
    pub(super) fn advance(
        &mut self,
        cores: &mut impl Cores,
        entries: &mut WorkingSet,
        commit: &mut Commit,
        wall: UnixMillis,
    ) -> CommitAction {
        for _ in 0..self.limits.slice_keys {
            if commit.error.is_some() || commit.puts >= PUTS_MAX {
                break;
            }
            let Some(change) = commit.rest.pop_front() else { break };
            commit.error =
                self.stage(cores, entries, commit, change, commit.author.wall.unwrap_or(wall)).err();
        }
        commit.next_action()
    }

    /// Checks a change and decides how to log it.
    fn stage(
        &mut self,
        cores: &mut impl Cores,
        entries: &mut WorkingSet,
        commit: &mut Commit,
        change: KeyChange,
        wall: UnixMillis,
    ) -> Result<(), CommitError> {
        let KeyChange { key, content, edits, .. } = change;
        let is_tapped = commit.prepared.tapped.get(commit.tapped_staged).is_some_and(|next| next.key == key);
        commit.tapped_staged += usize::from(is_tapped);
        let edits = edits.filter(|edits| edits.len() <= EDITS_BYTES_MAX);
        let id = commit.author.id;
        let at = entries
            .find(&key)
            .filter(|at| entries[*at].queue.holder() == Some(id))
            .ok_or(OpError::NotTaken)?;
        let (content, edits) =
            if content.is_live(wall) { (content, edits) } else { (Content::Tombstone, None) };
        let entry = &mut entries[at];
        let (row, promise) = cores.with(entry.partition, |core| {
            core.tuning.check(&content)?;
            // More steps that cannot be applied would only fill the log.
            if !core.has_quorum(entry.partition) || entry.refuses_steps() {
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
            entry.begin_direct_put();
            self.put_for(cores, commit, key, Write::Put(content.clone()));
            return Ok(());
        }
        // A minority may hold a higher version than the base, left over from an uncertain put. A put
        // in the present term outranks it, so that the edits never meet it.
        let base = entry.row().map(|base| (base.ballot, base.content.open().is_some()));
        let is_sealed = entry.steps.named_in().is_some() && !entry.steps.is_recovered()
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
                    entry.begin_seal();
                    self.put_for(cores, commit, key.clone(), Write::Seal { ballot, is_open });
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
                    self.operations.write_pages(cores, row, Purpose::Pages(id));
                    return Ok(());
                };
                commit.prepared.roots.push(row.clone());
                Redo::Put(root)
            }
            None => {
                commit.check_may_wait()?;
                let name = self.holder_for(cores, &key);
                self.put_named_row(cores, commit, name.clone(), content.expiring(None));
                Redo::Apart { name, content: Some(content.clone()), expires_at }
            }
        };
        redo.encode(&key, None, &mut commit.prepared.records);
        if is_tapped {
            commit.prepared.tapped[commit.tapped_staged - 1].note_logged(&redo);
        }
        if commit.prepared.records.len() > self.limits.batch_max {
            commit.check_may_wait()?;
            let part = Content::string(std::mem::take(&mut commit.prepared.records), None);
            let name = self.next_part();
            record::encode_part(&name, &mut commit.parts);
            self.put_named_row(cores, commit, name, part);
        }
        if !redo.replaces() && has_bytes && paged.is_none() && len <= self.limits.carried_whole_max {
            redo = Redo::Put(content.clone());
        }
        commit.prepared.staged.push(Staged { entry: at, row, redo });
        Ok(())
    }

    fn next_part(&mut self) -> Key {
        self.last_part += 1;
        self.names.part(self.me, self.last_part)
    }

    /// Returns the name of a new hidden row for a large value of `key`.
    fn holder_for(&mut self, cores: &mut impl Cores, key: &Key) -> Key {
        if !self.has_holders {
            return self.next_part();
        }
        Holder { owner: RowId::of(key), body: cores.with(key.partition(), |core| core.next_body_id()) }.key()
    }

    /// Stores a holder or a part, which the commit's batch is to name.
    fn put_named_row(&self, cores: &mut impl Cores, commit: &mut Commit, name: Key, content: Content) {
        commit.prepared.weight += content.data_len();
        commit.prepared.named_rows.push(name.clone());
        self.put_for(cores, commit, name, Write::Put(content));
    }

    fn put_for(&self, cores: &mut impl Cores, commit: &mut Commit, key: Key, write: Write) {
        commit.puts += 1;
        self.operations.start(cores, key, write, Purpose::Commit(commit.author.id));
    }
}

#[cfg(test)]
mod tests {

    use super::super::lock_queue::Rank;
    use super::super::record::Record;
    use super::super::testing::{core, key, millis, pin_loaded};
    use super::*;

    /// Commits a string of this length while values above 8 bytes are large. Its puts end with `outcome`. Returns their
    /// number and the commit's last action.
    fn commit(author: Author, len: usize, outcome: Result<Written, CommitError>) -> (usize, CommitAction) {
        let (core, mut entries) = (&mut core(), WorkingSet::default());
        let at = pin_loaded(core, &mut entries, "k");
        entries[at].queue.join(Rank::Ordinary, 0, |_, _| false);
        entries[at].grant(millis(0));
        let limits = LogLimits { inline_value_max: 8, ..LogLimits::default() };
        let mut stager =
            Stager::new(Incarnation(1), Names::UNSHARDED, limits, Operations::new(Arc::new(drop)));
        let changes = vec![KeyChange::new(key("k"), Content::string(vec![0; len], None), None)];
        let mut commit = stager.begin(core, author, changes, Order::default(), &Log::default(), false);
        for puts in 0.. {
            match stager.advance(core, &mut entries, &mut commit, UnixMillis(0)) {
                CommitAction::Wait { .. } => commit.put_ended(outcome.clone()),
                action => return (puts, action),
            }
        }
        unreachable!()
    }

    #[test]
    fn a_large_value_is_stored_ahead_of_the_record_that_names_it() {
        for (len, expected) in [(8, 0), (9, 1)] {
            let (puts, CommitAction::Log(_, prepared)) =
                commit(Author::default(), len, Ok(Written::default()))
            else {
                panic!()
            };
            let [Record::Step { redo, .. }] = &record::decode(&prepared.records).unwrap().records[..] else {
                panic!()
            };
            let is_apart = matches!(redo, Redo::Apart { name, .. } if prepared.named_rows.contains(name));
            assert_eq!((puts, usize::from(is_apart)), (expected, expected));
        }
    }

    #[test]
    fn an_uncertain_put_makes_only_a_direct_commit_uncertain() {
        for (is_independent, error, rows) in [(true, OpError::Uncertain, 0), (false, OpError::NotTaken, 1)] {
            let (_, action) =
                commit(Author { is_independent, ..Author::default() }, 9, Err(OpError::Uncertain.into()));
            let CommitAction::End(outcome, named_rows) = action else { panic!() };
            assert_eq!((outcome, named_rows.len()), (Err(error.into()), rows));
        }
    }

    #[test]
    fn a_squashed_commit_is_refused_instead_of_waiting() {
        let ended = commit(Author { is_squashed: true, ..Author::default() }, 9, Ok(Written::default()));
        assert!(matches!(ended, (0, CommitAction::End(Err(CommitError::Again), _))));
    }
}
