//! Batches: the operations on one key that share a put.
//!
//! A batch reads its base if it needs one (`base`), is applied to it, may wait for a transfer (`transfer`), and is
//! put (`put`). It outlives a put that is refused, and remembers every ballot that it has sent.

mod large;
mod queued;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Open;
use tercet_common::{Ballot, Body, Content, Key, Promise, Row, UnixMillis, VectorClock};

pub(super) use self::queued::{Item, Queued};
use crate::collection_cache::{CollectionCache, is_collection};
use crate::expired::{ExpiredKeys, ExpiryClock};
use crate::op::{Busy, Change, OpError, Written};
use crate::pins::Pins;
use crate::rare::Branch;
use crate::{Counts, Group, Missed, Outbox, SideEffects, Tuning, WorkerIx};

/// Bytes of values that combined operations may produce on the way; bounds the work of APPEND
/// storms.
const COMBINE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Operations that share one put and its outcome.
///
/// Invariant: the ballots in `sent` rise. Once the batch is `touched`, it stays so, and fails only as uncertain.
#[derive(Default)]
pub(super) struct Batch {
    /// The operations, in the order of their arrival.
    ops: Vec<Queued>,
    /// Ballots under which the operations' present results were sent.
    sent: SmallVec<Ballot, 1>,
    /// The ballots of earlier attempts to apply the operations, whose puts were found not to have happened.
    abandoned: SmallVec<Ballot, 1>,
    /// Whether a minority may hold one of the batch's puts, which a read could make chosen. So the operations cannot
    /// be reported as unapplied until a higher put is acknowledged.
    touched: bool,
    /// Whether the batch's put replaces an expired version whose expiry has yet to be announced.
    expires: bool,
    /// Whether the batch's put repeats a version from an earlier term.
    adopts: bool,
    /// The bytes last transferred for this batch, and their body.
    moved: Option<(Bytes, Body)>,
    /// The base with its collection decoded, if that had to be fetched.
    opened: Option<Arc<Row>>,
    /// The decoded form of the collection that the batch puts.
    open: Option<Arc<Open>>,
}

/// Where a batch's base comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// No base was read, because the batch's first operation is a blind write.
    Blind,
    /// The base is the owner's own last acknowledged put, or an expired version from its cache.
    LastPut,
    /// The base was read from a quorum with get-for-write. `chosen` says whether a majority holds that very version.
    Replicas { chosen: bool, ballot: Ballot, holder: WorkerIx },
}

impl Origin {
    /// Whether the base was chosen under the owner's `promise`, so that no earlier put can outrank it. An
    /// uncertain put would have ended that term.
    fn is_sealed(self, promise: Promise) -> bool {
        matches!(self, Self::Replicas { chosen: true, ballot, .. }
            if ballot.promise() == promise || mutants::on(Mutant::SweepUnsealed))
    }
}

/// What happens to a batch next.
#[derive(PartialEq, Debug)]
pub(super) enum Next {
    ReadBase,
    /// The batch starts over with a base read, as soon as its partition is ready.
    Restart,
    Apply(Option<Row>, Origin),
    /// The batch's operations have made this version.
    Put(Row),
    /// This row's content is put under a fresh ballot.
    PutAgain(Row, Outdated),
    /// The batch has changed nothing, and is answered with the version that this replica holds.
    Answer(Ballot, VectorClock, WorkerIx),
    /// The operations that are left in the batch, if any, fail: see [`Batch::fail`].
    Fail(OpError),
    /// The batch's puts have an unknown outcome: see [`Batch::fail_sent`].
    FailSent,
}

/// The versions of a batch's operations that a fresh ballot replaces, when a row is put again.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Outdated {
    All,
    /// The ballots of the batch's puts, including those of attempts that no replica holds.
    Sent,
    /// The row's own ballot.
    Own,
}

impl Batch {
    pub(super) fn new(ops: Vec<Queued>) -> Self {
        Self { ops, ..Self::default() }
    }

    pub(super) fn ops(&self) -> &[Queued] {
        &self.ops
    }

    pub(super) fn deadline(&self) -> Duration {
        self.ops.first().map_or(Duration::ZERO, |op| op.deadline)
    }

    /// Whether the batch only replays transactions, which have judged expiry and limits themselves.
    pub(super) fn is_replay(&self) -> bool {
        self.ops.iter().all(Queued::is_replay)
    }

    pub(super) fn is_essential(&self) -> bool {
        self.ops.iter().any(Queued::is_essential)
    }

    /// Whether no client waits for the batch. A client's operation that shares the put lends it its class.
    pub(super) fn is_upkeep(&self) -> bool {
        self.ops.iter().all(Queued::is_upkeep)
    }

    pub(super) fn is_touched(&self) -> bool {
        self.touched
    }

    pub(super) fn adopts(&self) -> bool {
        self.adopts
    }

    /// The ballots of all puts whose outcome the batch still has to learn.
    pub(super) fn ballots(&self) -> impl Iterator<Item = Ballot> {
        self.sent.iter().chain(&self.abandoned).copied()
    }

    /// The first step of a new batch, given the key's last chosen version if the owner knows it.
    pub(super) fn start(&self, known: Option<Row>) -> Next {
        match known {
            Some(_) => Next::Apply(known, Origin::LastPut),
            None if self.ops.first().is_some_and(Queued::is_blind) => Next::Apply(None, Origin::Blind),
            None => Next::ReadBase,
        }
    }

    /// Whether the batch must treat its base as expired, which [a replay](Self::is_replay) never does. If so,
    /// it takes on the announcement of that expiry, unless
    /// a collection has made it.
    pub(super) fn meet_expiry(
        &mut self,
        key: &Key,
        base: &Row,
        clock: ExpiryClock,
        expired: &mut ExpiredKeys,
    ) -> bool {
        let expiry = base.content.expires_at().filter(|_| clock.has_expired(base) && !self.is_replay());
        let Some(at) = expiry else { return false };
        expired.note(key, at);
        self.expires |= !expired.is_announced(key);
        true
    }

    /// Returns the step that has to come before the operations run, if one of them is a seal. A seal needs a base from
    /// the replicas, and is refused rather than put a pinned key.
    pub(super) fn screen_seals(
        &mut self,
        base: Option<&Row>,
        origin: Origin,
        promise: Promise,
        pins: &Pins,
        opened: &mut CollectionCache,
        out: &mut Outbox,
    ) -> Option<Next> {
        let key = &self.ops.iter().find(|op| op.is_seal())?.key;
        let Origin::Replicas { .. } = origin else { return Some(Next::ReadBase) };
        if !base.is_some_and(is_collection) {
            // A flushed value would otherwise pin its pages until it is evicted.
            opened.forget(key);
        }
        let busy = OpError::Busy(Busy::Key);
        (!origin.is_sealed(promise) && pins.contains_key(key)).then(|| {
            match self.refuse(Queued::is_seal, &busy, out) {
                true => Next::Apply(base.cloned(), origin),
                false => Next::Fail(busy),
            }
        })
    }

    /// Runs the operations in order. The first sees the base, or its decoded form `open`, and each later one sees the
    /// result of those before. `make_row` gives each write a version.
    ///
    /// Returns the next step, or `None` if nothing has changed, and the operations beyond the work limit.
    pub(super) fn run(
        &mut self,
        base: Option<&Row>,
        open: Option<&Row>,
        origin: Origin,
        wall: UnixMillis,
        tuning: &Tuning,
        mut make_row: impl FnMut(Content) -> Row,
    ) -> (Option<Next>, Vec<Queued>) {
        let mut next: Option<Row> = None;
        let mut bytes = 0;
        let mut applied = 0;
        for op in &mut self.ops {
            if bytes > COMBINE_BYTES_MAX && self.abandoned.is_empty() {
                break;
            }
            applied += 1;
            op.error = None;
            let before = next.as_ref().or(open).or(base);
            op.version = before.map(|row| (row.ballot, row.clock.clone()));
            let is_replay = op.is_replay();
            let counts = |content: &Content| content.is_live(wall) || is_replay && content.is_expired(wall);
            let live = before.filter(|row| counts(&row.content));
            match &mut op.item {
                Item::Confirm { seen, .. } => *seen = live.cloned().map(Box::new),
                Item::Rewrite(_) => {}
                Item::Write { update, blind, .. } => {
                    let mut change = update.apply(if *blind { None } else { live }, wall);
                    let made = match &mut change {
                        Change::Write(content) => content.settle(live.map(|row| &row.content)),
                        Change::Keep => None,
                    };
                    let refused = match &change {
                        Change::Write(content) if !is_replay => tuning.check(content).err(),
                        _ => None,
                    };
                    match change {
                        Change::Keep => {}
                        Change::Write(_) if refused.is_some() => op.error = refused,
                        Change::Write(content) => {
                            bytes += made.as_ref().map_or(content.data_len(), Vec::len);
                            // Store an already expired value as a tombstone, so that no slower
                            // clock can see it.
                            let over = !counts(&content) && !mutants::on(Mutant::ExpiryWithoutTombstone);
                            let content = if over { Content::Tombstone } else { content };
                            // Each write gets its own version although only the last is put, so
                            // that earlier ETags no longer match.
                            let row = next.insert(make_row(content));
                            op.version = Some((row.ballot, row.clock.clone()));
                            op.sent = true;
                        }
                    }
                }
            }
            if origin == Origin::Blind && next.is_none() {
                // A blind write failed, so the operations after it need the real base.
                return (Some(Next::ReadBase), Vec::new());
            }
        }
        self.open = next.as_ref().or(open).and_then(|row| row.content.open().cloned());
        (next.map(Next::Put), self.ops.split_off(applied))
    }

    /// Decides how a batch that has changed nothing learns that its base is chosen, so that it may be answered.
    pub(super) fn confirm(
        &mut self,
        key: &Key,
        base: Option<Row>,
        origin: Origin,
        is_expired: bool,
        promise: Promise,
        counts: &mut Counts,
    ) -> Next {
        // A rewrite is put even if the quorum has no row: a tombstone supersedes the minority's version.
        let puts_base = |op: &Queued| op.is_rewrite() || op.is_seal() && !origin.is_sealed(promise);
        let must_put = self.touched || self.ops.iter().any(puts_base);
        match origin {
            // Nothing changed, and a quorum holds this very version: it is the answer, as for a
            // read (`docs/protocol/writes.md#puts`). Not after an earlier attempt that did change
            // something: only a put above that one keeps it from coming back.
            Origin::Replicas { chosen: true, ballot, holder }
                if !must_put && (!is_expired || mutants::on(Mutant::ExpiryWithoutTombstone)) =>
            {
                Next::Answer(ballot, base.map_or_default(|row| row.clock), holder)
            }
            // Nothing changed, but the base is only this owner's last put, and the owner may have
            // been deposed. A transaction that loads a key gets its own read-index check later.
            Origin::LastPut if self.is_replay() || mutants::on(Mutant::GetFromOwnerMemory) => {
                let (ballot, clock) = base.map_or_default(|row| (row.ballot, row.clock));
                Next::Answer(ballot, clock, 0)
            }
            Origin::LastPut | Origin::Blind if !is_expired => Next::ReadBase,
            // The put proves that the owner is not deposed.
            Origin::LastPut | Origin::Blind | Origin::Replicas { .. } => {
                counts.expired += u64::from(is_expired && self.expires);
                counts.repairs_rewritten += u64::from(!is_expired);
                self.adopts |= base.as_ref().is_some_and(|row| row.ballot.promise() != promise);
                let content = base.filter(|_| !is_expired).map_or(Content::Tombstone, |row| row.content);
                let (key, ballot, clock) = (key.clone(), Ballot::ZERO, VectorClock::new());
                Next::PutAgain(Row { key, ballot, clock, content, checksum: None }, Outdated::All)
            }
        }
    }

    /// Gives a row that is put again its fresh ballot and clock, and updates the operations' versions to match.
    pub(super) fn restamp(
        &mut self,
        row: Row,
        (ballot, clock): (Ballot, VectorClock),
        outdated: Outdated,
    ) -> Row {
        for op in &mut self.ops {
            let is_outdated = op.version.as_ref().is_none_or(|(version, _)| match outdated {
                Outdated::All => true,
                Outdated::Sent => self.sent.contains(version),
                Outdated::Own => *version == row.ballot,
            });
            if is_outdated {
                op.version = Some((ballot, clock.clone()));
            }
        }
        Row { ballot, clock, ..row }
    }

    /// Records that the batch's present results are being put under this ballot.
    pub(super) fn put_began(&mut self, ballot: Ballot) {
        assert!(self.sent.last().is_none_or(|last| *last < ballot), "each put has a higher ballot");
        self.sent.push(ballot);
    }

    /// Records that the batch's put has ended unacknowledged.
    pub(super) fn put_abandoned(&mut self, may_be_stored: bool) {
        self.touched |= may_be_stored;
    }

    /// Goes on after a base read, which has found the `highest` ballot with its `row`, and that tombstones up to
    /// `collected` may be gone. If the batch has sent a put before, this decides whether that put is completed,
    /// applied afresh, or reported as uncertain.
    pub(super) fn judge_puts(
        &mut self,
        highest: Ballot,
        row: Option<Row>,
        collected: Ballot,
        origin: Origin,
    ) -> Next {
        if self.sent.contains(&highest) {
            // The put did arrive somewhere and nothing came after it: make it chosen, and
            // acknowledge.
            Branch::PutFound.reached_if(row.is_some());
            return row.map_or(Next::Fail(OpError::Uncertain), |row| Next::PutAgain(row, Outdated::Sent));
        }
        // If no row is found, the put may have been applied, deleted and collected.
        if !mutants::on(Mutant::RetryOverCollected) && self.ballots().any(|ballot| collected >= ballot) {
            Branch::PutBelowGcThreshold.reached();
            return Next::FailSent;
        }
        if !mutants::on(Mutant::RetryUncertain) && self.ballots().any(|ballot| highest >= ballot) {
            Branch::PutOverwritten.reached();
            return Next::FailSent;
        }
        // The base is below every ballot that was sent. A quorum has promised a higher term, so those puts
        // can never be chosen as they are.
        self.abandoned.append(&mut self.sent);
        Next::Apply(row, origin)
    }

    /// Fails the operations that cannot run on a key with too few intact copies, and returns whether others are left
    /// to run on a quarantined value. Only a client's key is shown as one; other keys take only blind writes.
    pub(super) fn refuse_damaged(&mut self, is_clients: bool, out: &mut Outbox) -> bool {
        // Seals and rewrites would put the base again.
        let is_refused =
            |op: &Queued| if is_clients { op.is_seal() || op.is_rewrite() } else { !op.is_blind() };
        !self.touched && self.refuse(is_refused, &OpError::Damaged, out)
    }

    /// Fails some of the operations, and returns whether any are left.
    fn refuse(&mut self, is_refused: impl Fn(&Queued) -> bool, error: &OpError, out: &mut Outbox) -> bool {
        self.ops.extract_if(.., |op| is_refused(op)).for_each(|op| op.finish(Err(error.clone()), out));
        !self.ops.is_empty()
    }

    /// Reports what the batch's put has changed beyond its operations, once that put is acknowledged or uncertain.
    pub(super) fn announce(&self, key: &Key, is_acknowledged: bool, effects: &mut SideEffects) {
        if self.expires && is_acknowledged {
            effects.expired.push(key.clone());
        } else if self.expires || self.adopts {
            effects.doubtful.push(key.clone());
        }
    }

    pub(super) fn succeed(self, written: Written, out: &mut Outbox) {
        let each = std::iter::repeat_n(written, self.ops.len());
        self.ops.into_iter().zip(each).for_each(|(op, written)| op.finish(Ok(written), out));
    }

    /// Fails all operations: with `error` if none of the batch's puts can take effect, and otherwise as uncertain.
    /// After an uncertain outcome it also reports the key for repair, since the replicas may differ now or later.
    pub(super) fn fail(self, error: OpError, group: &Group, out: &mut Outbox) {
        let error = if self.touched { OpError::Uncertain } else { error };
        if let Some(Queued { key, .. }) = self.ops.first().filter(|_| error == OpError::Uncertain) {
            for worker in group.everyone() {
                out.report_missed(group, worker, Missed::Key(key.clone()));
                out.report_missed(group, worker, Missed::Doubtful(key.partition()));
            }
        }
        self.ops.into_iter().for_each(|op| op.finish(Err(error.clone()), out));
    }

    /// Fails the operations whose changes were sent as uncertain. Returns the reads and no-ops, which start over,
    /// since a write-back has no effect of its own.
    pub(super) fn fail_sent(mut self, group: &Group, out: &mut Outbox) -> Vec<Queued> {
        let fresh = self.ops.extract_if(.., |op| !op.sent).collect();
        self.fail(OpError::Uncertain, group, out);
        fresh
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::tests::parts::{TUNING, errors, get, group, key, promise, row, set};

    fn chosen(seq: u64) -> Origin {
        Origin::Replicas { chosen: true, ballot: row(seq).ballot, holder: 1 }
    }

    /// A batch of a write and a read whose put under sequence number 5 was refused, and may be stored.
    fn refused() -> Batch {
        let mut batch = Batch::new(vec![set(), get()]);
        let (next, rest) = batch.run(None, None, Origin::Blind, UnixMillis(0), &TUNING, |_| row(5));
        assert_eq!((next, rest.len()), (Some(Next::Put(row(5))), 0));
        batch.put_began(row(5).ballot);
        batch.put_abandoned(true);
        batch
    }

    #[test]
    fn the_base_decides_the_fate_of_a_refused_put() {
        let fate = |seq, collected| {
            refused().judge_puts(row(seq).ballot, Some(row(seq)), row(collected).ballot, chosen(seq))
        };
        assert_eq!(fate(5, 0), Next::PutAgain(row(5), Outdated::Sent));
        assert_eq!(fate(4, 0), Next::Apply(Some(row(4)), chosen(4)));
        assert_eq!([fate(6, 0), fate(4, 5)], [Next::FailSent, Next::FailSent]);
    }

    #[test]
    fn a_batch_that_may_be_stored_fails_only_as_uncertain() {
        let mut out = Outbox::default();
        refused().fail(OpError::NotTaken, &group(), &mut out);
        assert_eq!(errors(&out), [Some(OpError::Uncertain), Some(OpError::ReadUnavailable)]);
        assert!(out.missed.contains(&(2, Missed::Key(key("k")))));
        let mut out = Outbox::default();
        assert_eq!(refused().fail_sent(&group(), &mut out).len(), 1, "the read starts over");
        assert_eq!(errors(&out), [Some(OpError::Uncertain)]);
    }

    #[test]
    fn an_unchanged_base_is_the_answer_only_if_a_quorum_holds_it_and_no_put_can_come_back() {
        let confirm = |mut batch: Batch, origin| {
            batch.confirm(&key("k"), Some(row(4)), origin, false, promise(), &mut Counts::default())
        };
        let reads = || Batch::new(vec![get()]);
        assert_eq!(confirm(reads(), chosen(4)), Next::Answer(row(4).ballot, row(4).clock, 1));
        assert_eq!(confirm(reads(), Origin::LastPut), Next::ReadBase);
        assert_matches!(confirm(refused(), chosen(4)), Next::PutAgain(_, Outdated::All));
    }
}
