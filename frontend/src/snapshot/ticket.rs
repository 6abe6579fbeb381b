//! What writes do for snapshots.

use std::sync::{Arc, OnceLock};

use tercet_common::{Key, Row, UnixMillis};
use tokio::sync::watch;

use super::Snapshot;
use crate::coordinator::api::{Change, OpError, Update, WriteOp, Written};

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

    /// Reports what a write replaces, before anybody can see the write. All keys of one call fall
    /// on the same side of a cut.
    pub fn save<'a>(&self, replaced: impl Iterator<Item = (&'a Key, Option<&'a Row>)> + Clone) {
        for snapshot in self.snapshots() {
            let mut ledger = snapshot.ledger.lock();
            replaced.clone().for_each(|(key, row)| ledger.save(key, row));
        }
    }

    /// For a change that cannot report what it replaces. Readers are given the reason.
    pub fn abort(&self, reason: &'static str) {
        self.snapshots().iter().for_each(|snapshot| snapshot.ledger.lock().abort(reason));
    }

    /// Makes a single-key write report what it replaces.
    pub fn saving(self, op: WriteOp) -> WriteOp {
        let WriteOp { key, level, blind, update } = op;
        let saving = Saving { ticket: self, key: key.clone(), blind, update, included_in: Vec::new() };
        WriteOp { key, level, blind: false, update: Box::new(saving) }
    }
}

struct Saving {
    ticket: Ticket,
    key: Key,
    blind: bool,
    update: Box<dyn Update>,
    /// The snapshots before whose cut the write was decided.
    included_in: Vec<Arc<Snapshot>>,
}

impl Update for Saving {
    fn apply(&mut self, current: Option<&Row>, now: UnixMillis) -> Change {
        let change = self.update.apply(current.filter(|_| !self.blind), now);
        if matches!(change, Change::Write(_)) {
            for snapshot in self.ticket.snapshots() {
                let mut ledger = snapshot.ledger.lock();
                ledger.save(&self.key, current);
                if !ledger.is_cut() {
                    self.included_in.push(snapshot.clone());
                }
            }
        }
        change
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        if outcome.is_err() {
            // The next write to the key may have saved this one's result as the old value.
            for snapshot in &self.included_in {
                snapshot.ledger.lock().abort("a write failed while it began");
            }
        }
        self.update.finish(outcome);
    }
}
