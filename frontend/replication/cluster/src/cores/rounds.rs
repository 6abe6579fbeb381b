//! Begins the read-index checks of all cores together, so that they share their messages.
//!
//! This decides only when a round begins. Each core proves its own reads, from the answers to its own requests.

use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::Notify;

const _: () = assert!(super::CORES_MAX <= u32::BITS as usize);

/// The state that the cores share with the task that begins rounds of read-index checks. Each
/// atomic field is a set of cores, with one bit for each.
///
/// Invariant: a core with new reads stays in `due` or `held` until it is named for a round, and the task is woken
/// whenever such a round can begin.
#[derive(Default)]
pub(super) struct Rounds {
    /// The set of cores with new reads that the task which begins rounds has not seen yet.
    due: AtomicU32,
    /// The set of cores whose read-index checks hold the next round back ([`tercet_core::Core::is_proving`]). A bit changes
    /// only under its core's lock.
    proving: AtomicU32,
    /// The set of cores whose reads wait for the next round, which begins when no core is proving.
    held: AtomicU32,
    changed: Notify,
}

impl Rounds {
    /// Records whether the core at index `cell` has new reads or a read-index check in flight, and
    /// wakes the task that begins rounds if it has work. Must be called after each event of a core.
    pub(super) fn note(&self, cell: usize, has_new_reads: bool, is_proving: bool) {
        let bit = 1 << cell;
        let is_due = has_new_reads && self.due.fetch_or(bit, Ordering::SeqCst) == 0;
        let has_changed = is_proving != (self.proving.load(Ordering::SeqCst) & bit != 0);
        let was_last = has_changed && self.proving.fetch_xor(bit, Ordering::SeqCst) == bit;
        if is_due || was_last && self.held.load(Ordering::SeqCst) != 0 {
            self.changed.notify_one();
        }
    }

    /// Waits until [`Self::next`] may have work.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Whether reads wait for a round that cannot begin yet.
    pub(super) fn has_held(&self) -> bool {
        self.held.load(Ordering::SeqCst) != 0
    }

    /// Returns the indexes of the cores that were proving at their last events.
    pub(super) fn proving(&self) -> impl Iterator<Item = usize> + use<> {
        members(self.proving.load(Ordering::SeqCst))
    }

    /// Returns whether a round begins, and the indexes of its cores. If none begins, it returns the cores with new
    /// reads, which are held for the next round.
    pub(super) fn next(&self) -> (bool, impl Iterator<Item = usize>) {
        let new = self.due.swap(0, Ordering::SeqCst);
        // This comes before the check, so that the last core to end its round sees it.
        self.held.fetch_or(new, Ordering::SeqCst);
        let begins = self.proving.load(Ordering::SeqCst) == 0;
        let set = if begins { self.held.swap(0, Ordering::SeqCst) } else { new };
        (begins, members(set))
    }
}

fn members(set: u32) -> impl Iterator<Item = usize> {
    (0..(u32::BITS - set.leading_zeros()) as usize).filter(move |cell| set & (1 << cell) != 0)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Returns the task's next work, or `None` if it has not been woken.
    fn work(rounds: &Rounds) -> Option<(bool, Vec<usize>)> {
        rounds.changed().now_or_never()?;
        let (begins, cells) = rounds.next();
        Some((begins, cells.collect()))
    }

    #[test]
    fn cores_with_new_reads_share_a_round() {
        let rounds = Rounds::default();
        rounds.note(1, false, false);
        assert_eq!(work(&rounds), None);
        rounds.note(0, true, false);
        rounds.note(7, true, false);
        assert_eq!([work(&rounds), work(&rounds)], [Some((true, vec![0, 7])), None]);
    }

    #[test]
    fn new_reads_are_held_until_the_last_core_has_ended_its_check() {
        let rounds = Rounds::default();
        rounds.note(0, false, true);
        rounds.note(1, false, true);
        rounds.note(2, true, false);
        assert_eq!(work(&rounds), Some((false, vec![2])));
        rounds.note(0, false, false);
        assert_eq!(work(&rounds), None);
        rounds.note(1, false, false);
        assert_eq!(work(&rounds), Some((true, vec![2])));
    }
}
