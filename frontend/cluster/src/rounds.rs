//! Begins the read-index checks of all cores together, so that they share their messages.
//!
//! This decides only when a round begins. Each core proves its own reads, from the answers to its own requests.

use std::sync::atomic::{AtomicU32, Ordering};

use tercet_core::Core;
use tercet_links::link::MoreRequests;
use tokio::sync::Notify;

use super::cores::Unflushed;
use super::{CORES_MAX, Cluster};

const _: () = assert!(CORES_MAX <= u32::BITS as usize);

/// The state that the cores share with the task that begins rounds of read-index checks. Each
/// atomic field is a set of cores, with one bit for each.
#[derive(Default)]
pub(super) struct Rounds {
    /// The set of cores with new reads that the task which begins rounds has not seen yet.
    due: AtomicU32,
    /// The set of cores with a read-index check in flight ([`Core::is_proving`]). A bit changes
    /// only under its core's lock.
    proving: AtomicU32,
    /// The set of cores whose reads wait for the next round, which begins when no core has a
    /// read-index check in flight.
    held: AtomicU32,
    changed: Notify,
}

impl Rounds {
    /// Records whether the core at index `cell` has new reads or a read-index check in flight, and
    /// wakes the task that begins rounds if it has work. Must be called after each event of a core.
    pub(super) fn note(&self, cell: usize, core: &mut Core) {
        let bit = 1 << cell;
        let is_due =
            std::mem::take(&mut core.out.read_index_due) && self.due.fetch_or(bit, Ordering::SeqCst) == 0;
        let has_changed = core.is_proving() != (self.proving.load(Ordering::SeqCst) & bit != 0);
        let was_last = has_changed && self.proving.fetch_xor(bit, Ordering::SeqCst) == bit;
        if is_due || was_last && self.held.load(Ordering::SeqCst) != 0 {
            self.changed.notify_one();
        }
    }
}

impl Cluster {
    /// Begins a round of read-index checks on all waiting cores whenever the previous round has
    /// ended. Runs for as long as it is polled.
    pub async fn run_rounds(&self) {
        let Rounds { due, proving, held, changed } = &self.rounds;
        let cells = |set: u32| (0..self.cores).filter(move |cell| set & (1 << cell) != 0);
        let (mut number, mut was_alone) = (0usize, true);
        loop {
            changed.notified().await;
            let Some(formed) = self.formed() else { continue };
            self.await_other_clients(&mut was_alone).await;
            let new = due.swap(0, Ordering::SeqCst);
            // This comes before the check, so that the last core to end its round sees it.
            held.fetch_or(new, Ordering::SeqCst);
            let mut unflushed = Unflushed::default();
            if proving.load(Ordering::SeqCst) == 0 {
                let mut has_begun = false;
                for cell in cells(held.swap(0, Ordering::SeqCst)) {
                    self.feed(formed, cell, &mut unflushed, |core| has_begun |= core.prove_in_round(number));
                }
                number = number.wrapping_add(has_begun.into());
            } else {
                // Reads that miss the cache need no round.
                cells(new).for_each(|cell| _ = self.feed(formed, cell, &mut unflushed, Core::look_up));
            }
            unflushed.flush(formed, MoreRequests::Unlikely);
        }
    }
}
