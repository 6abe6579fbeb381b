//! The work that writes do for snapshots.

use std::sync::{Arc, OnceLock};

use parking_lot::RwLockReadGuard;
use tercet_common::{Key, Row, UnixMillis};
use tokio::sync::watch;

use super::Snapshot;
use crate::api::{Change, OpError, Update, WriteOp, Written};

/// Names the snapshots that were open when a write began.
#[derive(Clone, Default)]
pub struct Ticket(Arc<Generation>);

#[derive(Default)]
struct Generation {
    snapshots: Vec<Arc<Snapshot>>,
    /// Closes when the last ticket is dropped.
    alive: watch::Sender<()>,
    /// Keeps the next generation alive, so that waiting for one waits for all before it.
    next: OnceLock<Ticket>,
}

/// The writes that hold a ticket from before a renewal.
pub(super) struct OlderWrites(watch::Receiver<()>);

impl OlderWrites {
    pub(super) async fn ended(mut self) {
        // Nothing is ever sent: this returns when the channel closes.
        let _ = self.0.changed().await;
    }
}

impl Ticket {
    pub(super) fn snapshots(&self) -> &[Arc<Snapshot>] {
        &self.0.snapshots
    }

    /// Starts the next generation, with an edited list of snapshots.
    pub(super) fn renew(&mut self, edit: impl FnOnce(&mut Vec<Arc<Snapshot>>)) -> OlderWrites {
        let mut snapshots = self.0.snapshots.clone();
        edit(&mut snapshots);
        let older = OlderWrites(self.0.alive.subscribe());
        let next = || Self(Arc::new(Generation { snapshots, ..Generation::default() }));
        *self = self.0.next.get_or_init(next).clone();
        older
    }

    /// Whether a write to this key must read the whole value that it replaces.
    pub fn needs(&self, key: &Key) -> bool {
        self.snapshots().iter().any(|snapshot| snapshot.ledger.lock().needs(key))
    }

    /// No snapshot is cut while the result lives. So a write is on the same side of a cut in the snapshot and in
    /// the replication stream.
    pub(crate) fn hold_cuts(&self) -> Vec<RwLockReadGuard<'_, ()>> {
        self.snapshots().iter().map(|snapshot| snapshot.cutting.read()).collect()
    }

    /// Reports what a write replaces, before anybody can see the write. All keys of one call fall
    /// on the same side of a cut.
    pub fn save<'a>(&self, replaced: impl Iterator<Item = (&'a Key, Option<&'a Row>)> + Clone) -> Inclusion {
        let mut inclusion = Inclusion::default();
        for snapshot in self.snapshots() {
            let mut ledger = snapshot.ledger.lock();
            replaced.clone().for_each(|(key, row)| ledger.save(key, row));
            if !ledger.is_cut() {
                inclusion.0.push(snapshot.clone());
            }
        }
        inclusion
    }

    /// For a change that cannot report what it replaces. Readers are given the reason.
    pub fn abort(&self, reason: &'static str) {
        self.snapshots().iter().for_each(|snapshot| snapshot.ledger.lock().abort(reason));
    }

    /// Makes a single-key write report what it replaces.
    pub fn saving(self, op: WriteOp) -> WriteOp {
        let WriteOp { key, blind, update } = op;
        let saving =
            Saving { ticket: self, key: key.clone(), blind, update, inclusion: Inclusion::default() };
        WriteOp { key, blind: false, update: Box::new(saving) }
    }
}

/// The snapshots before whose cut a write was decided, and which therefore count on it.
#[derive(Default)]
pub struct Inclusion(Vec<Arc<Snapshot>>);

impl Inclusion {
    /// The next write to a key may have saved the failed one's result as the old value.
    pub fn write_failed(&self) {
        self.0.iter().for_each(|snapshot| snapshot.ledger.lock().abort("a write failed while it began"));
    }
}

struct Saving {
    ticket: Ticket,
    key: Key,
    blind: bool,
    update: Box<dyn Update>,
    inclusion: Inclusion,
}

impl Update for Saving {
    fn apply(&mut self, current: Option<&Row>, now: UnixMillis) -> Change {
        let _cuts = self.ticket.hold_cuts();
        let change = self.update.apply(current.filter(|_| !self.blind), now);
        if matches!(change, Change::Write(_)) {
            self.inclusion.0.extend(self.ticket.save(std::iter::once((&self.key, current))).0);
        }
        change
    }

    fn needs_ballots(&self) -> bool {
        self.update.needs_ballots()
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        if outcome.is_err() {
            self.inclusion.write_failed();
        }
        self.update.finish(outcome);
    }
}
