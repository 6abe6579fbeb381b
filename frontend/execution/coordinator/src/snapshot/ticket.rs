//! Tickets, through which writes save the old values that open snapshots need, and through which a snapshot waits
//! for the writes that began before it.

use std::sync::{Arc, OnceLock};

use parking_lot::RwLockReadGuard;
use tercet_common::{Key, Row};
use tokio::sync::watch;

use super::Snapshot;

/// The token that a write holds from its submission to its end. It names the snapshots that were open when the write
/// began, and lets later snapshots wait for the write.
#[derive(Clone, Default)]
pub struct Ticket(Arc<Generation>);

#[derive(Default)]
struct Generation {
    snapshots: Vec<Arc<Snapshot>>,
    /// A channel that closes when the last ticket of this generation is dropped.
    alive: watch::Sender<()>,
    /// Keeps the next generation alive, so that waiting for one waits for all before it.
    next: OnceLock<Ticket>,
}

/// A handle for waiting until all writes have ended that hold a ticket from before a renewal.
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
        self.snapshots().iter().any(|snapshot| snapshot.coverage.lock().needs(key))
    }

    /// Returns guards that keep the ticket's snapshots from being cut. So a write falls on the same side of a cut in
    /// the snapshot and in the replication stream.
    pub(crate) fn hold_cuts(&self) -> Vec<RwLockReadGuard<'_, ()>> {
        self.snapshots().iter().map(|snapshot| snapshot.cutting.read()).collect()
    }

    /// Gives the open snapshots the old rows that a write replaces. Call it before anybody can see the write. All
    /// keys of one call fall on the same side of a cut.
    pub(crate) fn save<'a>(
        &self,
        replaced: impl Iterator<Item = (&'a Key, Option<&'a Row>)> + Clone,
        inclusion: &mut Inclusion,
    ) {
        for snapshot in self.snapshots() {
            let mut coverage = snapshot.coverage.lock();
            replaced.clone().for_each(|(key, row)| coverage.save(key, row));
            if !coverage.is_cut() && replaced.clone().any(|(key, _)| coverage.needs(key)) {
                inclusion.0.push(snapshot.clone());
            }
        }
    }

    /// Aborts the ticket's snapshots, for a change that cannot report the values that it replaces. Their readers are
    /// given `reason`.
    pub fn abort(&self, reason: &'static str) {
        self.snapshots().iter().for_each(|snapshot| snapshot.coverage.lock().abort(reason));
    }
}

/// The snapshots before whose cut a write was decided, and which therefore count on it.
#[derive(Default)]
pub(crate) struct Inclusion(Vec<Arc<Snapshot>>);

impl Inclusion {
    /// Aborts the snapshots that counted on a write which has failed. The next write to one of its keys may have
    /// saved the failed write's result as the old value.
    pub(crate) fn write_failed(&self) {
        self.0.iter().for_each(|snapshot| snapshot.coverage.lock().abort("a write failed while it began"));
    }
}
