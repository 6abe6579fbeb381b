//! The reads and puts of single keys ("register operations") that transactions start in the cores.
//!
//! Each operation carries a [`Purpose`]. When it ends, its [`OperationResult`] comes back as an event through the
//! transactions' inbox, and the purpose selects the code that handles it.

use std::sync::Arc;

use bytes::Bytes;
use tercet_common::{Ballot, Body, BodyId, Content, DataType, Key, PartitionId, Row, UnixMillis};

use super::log::BatchNumber;
use super::steps::Work;
use super::working_set::EntryId;
use super::{Cores, Event, Inbox, TransactionId, names};
use crate::op::{Change, CommitError, Op, OpError, ReadLevel, ReadOp, Update, WriteOp, Written};
use crate::{Packing, Waiter};

/// The result of a read or put that the transactions have started in a core, together with its purpose.
pub struct OperationResult {
    /// Why the operation was started.
    pub(super) purpose: Purpose,
    /// The version that the operation wrote or confirmed, or its error.
    pub(super) result: Result<Box<Written>, CommitError>,
    /// The version that a read found.
    pub(super) row: Option<Arc<Row>>,
}

pub(super) enum Purpose {
    Recovery(Key),
    Head,
    Batch(BatchNumber),
    Load(EntryId),
    /// A put that this transaction's commit waits for: a seal, a holder, a part or a direct put of its key.
    Commit(TransactionId),
    Pages(TransactionId),
    Apply(EntryId, Work),
    /// A read that proves that this frontend is still active, for the round of probes with this id.
    Probe(u64),
    Cleanup,
}

/// The change that an operation of the transactions makes to its key, if any.
pub(super) enum Write {
    /// A read by get-for-write, which fences off the puts of earlier owners.
    Nothing {
        whole: bool,
    },
    Put(Content),
    /// Puts a string whose bytes the replicas have in this body of the key, which a holder keeps alive.
    PutHeld {
        data: Bytes,
        body: BodyId,
        expires_at: Option<UnixMillis>,
        is_blessed: bool,
    },
    /// Applies logged edits and an expiry to the key. A version at or above the ballot `unless` has these
    /// edits already, and is only put again.
    Edit {
        /// The version to edit in place of the stored one.
        base: Option<Box<Row>>,
        edits: Vec<u8>,
        expires_at: Option<UnixMillis>,
        unless: Option<Ballot>,
    },
    /// Replaces the value by a quarantined one, which keeps the stored bytes together with these encoded
    /// steps.
    Quarantine(Vec<u8>),
    /// Puts the key's present content again, and fails with [`CommitError::Again`] unless the present version
    /// has this ballot.
    Seal {
        ballot: Ballot,
        is_open: bool,
    },
}

struct Operation {
    /// What the operation does to its key.
    write: Write,
    /// The version that a read has found, and whether it had expired.
    seen: Option<(Row, bool)>,
    /// Whether the base was not the expected one, so that nothing was written.
    is_refused: bool,
    /// Whether the operation yields to those of clients.
    is_upkeep: bool,
    /// Why the operation was started. It comes back with the result.
    purpose: Purpose,
    /// The receiver of the result.
    inbox: Inbox,
}

impl Update for Operation {
    fn apply(&mut self, current: Option<&Row>, now: UnixMillis) -> Change {
        let current =
            if let Write::Edit { base: Some(base), .. } = &self.write { Some(&**base) } else { current };
        let content = match (&self.write, current) {
            (Write::Nothing { .. }, row) => {
                self.seen = row.map(|row| (row.clone(), row.content.is_expired(now)));
                return Change::Keep;
            }
            (Write::Put(content), _) => Some(content.clone()),
            (Write::PutHeld { data, expires_at, is_blessed, .. }, _) => {
                Some(Content::string(data.clone(), *expires_at).blessed(*is_blessed))
            }
            // An earlier attempt has got this far.
            (Write::Quarantine(steps), Some(Row { content, .. }))
                if content.is_quarantined() && content.inline_data().ends_with(steps) =>
            {
                Some(content.clone())
            }
            (Write::Quarantine(steps), row) => {
                let stored = row
                    .map(|row| row.content.as_root(&row.key).unwrap_or_else(|| row.content.clone().packed()));
                let stored = stored.unwrap_or(Content::Tombstone);
                Some(Content::quarantined(
                    stored.data_type().unwrap_or(DataType::String),
                    stored.inline_data(),
                    steps,
                ))
            }
            (Write::Seal { ballot, .. }, row) => {
                row.filter(|row| row.ballot == *ballot).map(|row| row.content.clone())
            }
            // The edits were applied earlier, and the value has been deleted since.
            (Write::Edit { .. }, None) => Some(Content::Tombstone),
            (Write::Edit { unless: Some(ballot), .. }, Some(row)) if row.ballot >= *ballot => {
                Some(row.content.clone())
            }
            (Write::Edit { edits, expires_at, .. }, Some(row)) if edits.is_empty() => {
                Some(row.content.expiring(*expires_at))
            }
            (Write::Edit { edits, expires_at, .. }, Some(row)) => {
                row.content.replayed(edits).map(|content| content.expiring(*expires_at))
            }
        };
        self.is_refused = content.is_none();
        content.map_or(Change::Keep, Change::Write)
    }

    fn looks_at_bytes(&self) -> bool {
        match &self.write {
            Write::Nothing { whole } => *whole,
            Write::Quarantine(_) => true,
            Write::Put(_) | Write::PutHeld { .. } | Write::Edit { base: Some(_), .. } => false,
            Write::Edit { edits, .. } => !edits.is_empty(),
            // Otherwise the core would close the collection.
            Write::Seal { is_open, .. } => *is_open,
        }
    }

    fn is_replay(&self) -> bool {
        true
    }

    fn is_essential(&self) -> bool {
        !matches!(self.write, Write::Nothing { .. })
    }

    fn uploaded(&self) -> Option<(&Bytes, Body)> {
        let Write::PutHeld { data, body, .. } = &self.write else { return None };
        Some((data, Body::new(*body, data.len() as u64)))
    }

    fn is_upkeep(&self) -> bool {
        self.is_upkeep
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        let (result, row) = match (outcome, self.seen) {
            (Err(error), _) => (Err(error.into()), None),
            (Ok(_), _) if self.is_refused => (Err(CommitError::Again), None),
            // A client's operation in the same put may have replaced it with a tombstone.
            (Ok(written), Some((row, true))) if row.ballot != written.ballot => {
                (Err(CommitError::Again), None)
            }
            (Ok(written), seen) => {
                let row = seen.map(|(row, _)| {
                    Arc::new(Row { ballot: written.ballot, clock: written.clock.clone(), ..row })
                });
                (Ok(Box::new(written)), row)
            }
        };
        (self.inbox)(Event::Ended(OperationResult { purpose: self.purpose, result, row }));
    }
}

/// Starts register operations, and has the result of each sent to the inbox.
///
/// Invariant: each operation that reaches a core ends in one [`Event::Ended`] with its purpose, and none is parked at a
/// pinned key, where it would wait for the transactions that wait for it.
pub(super) struct Operations {
    /// The receiver of all results.
    inbox: Inbox,
}

impl Operations {
    pub(super) fn new(inbox: Inbox) -> Self {
        Self { inbox }
    }

    pub(super) fn start(&self, cores: &mut impl Cores, key: Key, write: Write, purpose: Purpose) {
        submit(cores, self.prepare(key, write, purpose, false));
    }

    /// Returns an operation for the caller to submit. With `is_upkeep`, it yields to those of clients.
    pub(super) fn prepare(&self, key: Key, write: Write, purpose: Purpose, is_upkeep: bool) -> WriteOp {
        let blind =
            matches!(write, Write::Put(_) | Write::PutHeld { .. } | Write::Edit { base: Some(_), .. });
        let inbox = self.inbox.clone();
        let update = Box::new(Operation { write, seen: None, is_refused: false, is_upkeep, purpose, inbox });
        WriteOp { key, blind, update }
    }

    /// Has the shell store the pages of a version. The operation's outcome carries the version with its root,
    /// or no row after a failure.
    pub(super) fn write_pages(&self, cores: &mut impl Cores, row: Arc<Row>, purpose: Purpose) {
        let open = row.content.open().cloned().expect("a version with unwritten pages is open");
        let (key, inbox) = (row.key.clone(), self.inbox.clone());
        let waiter = Waiter::Commit(Box::new(move |packed| {
            let content = packed.map(|content| content.in_place_of(&row.content));
            let row = content.map(|content| Arc::new(Row { content, ..Row::clone(&row) }));
            inbox(Event::Ended(OperationResult { purpose, result: Ok(Box::default()), row }));
        }));
        cores.with(key.partition(), |core| core.out.packings.push(Packing { key, open, waiter }));
    }

    /// Deletes a hidden key that is no longer needed. A failure costs only its space.
    pub(super) fn delete(&self, cores: &mut impl Cores, name: Key, is_upkeep: bool) {
        submit(cores, self.prepare(name, Write::Put(Content::Tombstone), Purpose::Cleanup, is_upkeep));
    }

    /// Starts a read whose success proves that the partition still belongs to this frontend. It is an
    /// ordinary read, so that it shares the rounds of read-index checks with all others.
    pub(super) fn probe(&self, cores: &mut impl Cores, partition: PartitionId, round: u64) {
        let inbox = self.inbox.clone();
        let done = Box::new(move |result: Result<_, OpError>| {
            let result = result.map(|_| Box::default()).map_err(Into::into);
            inbox(Event::Ended(OperationResult { purpose: Purpose::Probe(round), result, row: None }));
        });
        cores.with(partition, |core| {
            core.out.internal_operations += 1;
            // A flush may lock the key. A read of it would then be a transaction that needs a probe itself.
            let mut keys = (0..).map(|nth| names::probe(partition, nth));
            let key = keys.find(|key| !core.pins.contains_key(key)).expect("only so many keys are pinned");
            core.submit(Op::Read(ReadOp { key, level: ReadLevel::Quorum, whole: false, done }));
        });
    }
}

/// Submits an operation at once, although its key may be pinned.
pub(super) fn submit(cores: &mut impl Cores, op: WriteOp) {
    cores.with(op.key.partition(), |core| core.submit_past_pin(op));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver};

    use tercet_common::value::{Open, Rope};
    use tercet_common::{ReplicaRequest, Value};

    use super::super::testing::{core, key, millis, row};
    use super::*;
    use crate::{Completion, Core};

    const NOW: UnixMillis = UnixMillis(10);

    fn operations() -> (Operations, Receiver<OperationResult>) {
        let (tell, told) = mpsc::channel();
        let inbox = move |event| match event {
            Event::Ended(result) => tell.send(result).unwrap(),
            _ => panic!("operations report only their ends"),
        };
        (Operations::new(Arc::new(inbox)), told)
    }

    fn deliver(core: &mut Core) {
        core.out.completions.drain(..).for_each(Completion::deliver);
    }

    fn ballot(seq: u64) -> Ballot {
        Ballot { seq, ..Ballot::ZERO }
    }

    fn version(seq: u64, content: Content) -> Row {
        Row { ballot: ballot(seq), content, ..Row::clone(&row("k", None)) }
    }

    /// Applies a write to `current`, and acknowledges it under the ballot 9.
    fn run(write: Write, current: Option<&Row>) -> (Change, OperationResult) {
        let (operations, ended) = operations();
        let mut update = operations.prepare(key("k"), write, Purpose::Head, false).update;
        let change = update.apply(current, NOW);
        update.finish(Ok(Written { ballot: ballot(9), ..Written::default() }));
        (change, ended.try_recv().unwrap())
    }

    #[test]
    fn each_operation_passes_the_pins_and_ends_once_with_its_purpose() {
        let ((operations, ended), core) = (operations(), &mut core());
        let partition = key("a").partition();
        [key("a"), key("b"), names::probe(partition, 0)].into_iter().for_each(|key| core.pins.pin(key));
        operations.start(core, key("a"), Write::Nothing { whole: true }, Purpose::Commit(7));
        operations.delete(core, key("b"), true);
        operations.probe(core, partition, 3);
        core.look_up();
        let free = names::probe(partition, 1);
        let is_probe = |request: &_| matches!(request, ReplicaRequest::Get { key, .. } if *key == free);
        assert!(core.out.sends.iter().any(|send| is_probe(&send.request)));
        for time in (0..60_000).step_by(100) {
            core.at(millis(time), NOW);
            core.tick();
        }
        assert_eq!((core.out.parked.len(), core.out.internal_operations), (0, 3));
        deliver(core);
        let mut purposes =
            Vec::from_iter(ended.try_iter().map(|ended| match (ended.purpose, ended.result) {
                (Purpose::Commit(7), Err(_)) => "commit",
                (Purpose::Cleanup, Err(_)) => "cleanup",
                (Purpose::Probe(3), Err(_)) => "probe",
                _ => "other",
            }));
        purposes.sort_unstable();
        assert_eq!(purposes, ["cleanup", "commit", "probe"]);
    }

    #[test]
    fn a_seal_puts_only_the_version_that_it_names() {
        let stored = version(5, Content::string("v", None));
        let seal = |seq| {
            let (change, ended) = run(Write::Seal { ballot: ballot(seq), is_open: false }, Some(&stored));
            (change, ended.result.err())
        };
        assert_eq!(seal(5), (Change::Write(stored.content.clone()), None));
        assert_eq!(seal(4), (Change::Keep, Some(CommitError::Again)));
    }

    #[test]
    fn a_repeated_edit_or_quarantine_changes_nothing_more() {
        let (old, expires_at) = (Content::string("v", None), Some(UnixMillis(99)));
        let edit = |current: Option<Row>| {
            let write = Write::Edit { base: None, edits: Vec::new(), expires_at, unless: Some(ballot(5)) };
            run(write, current.as_ref()).0
        };
        assert_eq!(edit(Some(version(4, old.clone()))), Change::Write(old.expiring(expires_at)));
        assert_eq!(edit(Some(version(5, old.clone()))), Change::Write(old.clone()));
        assert_eq!(edit(None), Change::Write(Content::Tombstone));

        let kept = Content::quarantined(DataType::String, b"v", b"steps");
        for stored in [old, kept.clone()] {
            let (change, _) = run(Write::Quarantine(b"steps".to_vec()), Some(&version(5, stored)));
            assert_eq!(change, Change::Write(kept.clone()));
        }
    }

    #[test]
    fn a_read_gets_the_confirmed_ballot_unless_its_expired_version_may_have_been_replaced() {
        let read = |seq, expires_at| {
            let stored = version(seq, Content::string("v", expires_at));
            let (change, ended) = run(Write::Nothing { whole: true }, Some(&stored));
            assert_eq!(change, Change::Keep);
            ended.result.map(|_| ended.row.unwrap().ballot)
        };
        assert_eq!(read(5, None), Ok(ballot(9)));
        assert_eq!(read(9, Some(UnixMillis(1))), Ok(ballot(9)));
        assert_eq!(read(5, Some(UnixMillis(1))), Err(CommitError::Again));
    }

    #[test]
    fn written_pages_keep_the_expiry_of_their_version_and_a_failure_gives_no_row() {
        let ((operations, ended), core) = (operations(), &mut core());
        let open = Arc::new(Open::made(Value::Rope(Rope::from(&b"bytes"[..]))));
        let unwritten =
            Arc::new(version(5, Content::Open { open, expires_at: Some(NOW), is_blessed: false }));
        let root = |expires_at| Content::string("root", expires_at);
        for (packed, expected) in [(Some(root(None)), Some(version(5, root(Some(NOW))))), (None, None)] {
            operations.write_pages(core, unwritten.clone(), Purpose::Pages(7));
            let waiter = core.out.packings.pop().unwrap().waiter;
            core.packed(waiter, packed);
            deliver(core);
            let OperationResult { purpose, row, .. } = ended.try_recv().unwrap();
            assert!(matches!(purpose, Purpose::Pages(7)));
            assert_eq!(row.as_deref(), expected.as_ref());
        }
    }
}
