//! Tracks which keys may have an in-doubt write: a version that an uncertain put has left on a minority, and
//! that can still become chosen.
//!
//! The owner lists the keys of its own uncertain puts. Those of earlier frontends are unknown until the
//! partition's replicas have been compared under a higher promise, and so are its own if the list overflows.
//! The rules: `docs/protocol/deletion.md#in-doubt-writes`.

use std::collections::BTreeSet;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Epoch, Key, Promise};

/// The most memory, in bytes, for one partition's list of keys with in-doubt writes. Each key counts for its
/// length and [`KEY_OVERHEAD`].
const BYTES_MAX: usize = 128 * 1024;
const KEY_OVERHEAD: usize = 128;

/// The epoch of a cluster's first active frontend. Configuration 1 names no active frontend, so the one that
/// serves in this epoch has no predecessor.
const FIRST_CLAIM: Epoch = Epoch(2);

/// The owner's knowledge of one partition's in-doubt writes. If such a write can change the value of a
/// client's key, one of the two fields covers it, or that key has a put under way.
pub(super) struct InDoubtWrites {
    /// Keys with a put that may be stored and was not acknowledged, and with no acknowledged one since.
    keys: BTreeSet<Key>,
    /// If set, any key of the partition may have an in-doubt write from this promise or a lower one. The
    /// default promise stands for the promises of earlier frontends.
    unknown_upto: Option<Promise>,
}

impl InDoubtWrites {
    pub(super) fn new() -> Self {
        let unknown_upto = (!mutants::on(Mutant::LeftoversUncompared)).then(Promise::default);
        Self { keys: BTreeSet::new(), unknown_upto }
    }

    /// Records that a put of `key` ended unacknowledged and may be stored. If the list of keys overflows, all
    /// keys count as in doubt up to `highest`, above which no put of this frontend has had a promise.
    pub(super) fn abandoned(&mut self, key: &Key, highest: Promise) {
        if key.database().is_hidden() || mutants::on(Mutant::LeftoversForgotten) {
            return;
        }
        self.keys.insert(key.clone());
        if self.keys.iter().map(|key| key.as_bytes().len() + KEY_OVERHEAD).sum::<usize>() > BYTES_MAX {
            *self = Self { keys: BTreeSet::new(), unknown_upto: Some(highest) };
        }
    }

    pub(super) fn acknowledged(&mut self, key: &Key) {
        self.keys.remove(key);
    }

    /// Records a take-over whose quorum has never stored anything. In the epoch of the cluster's first
    /// frontend, this proves that no predecessor has left an in-doubt write.
    pub(super) fn found_blank(&mut self, epoch: Epoch) {
        self.unknown_upto.take_if(|upto| *upto == Promise::default() && epoch == FIRST_CLAIM);
    }

    /// The keys that may have an in-doubt write. `None` if the replicas have to be compared first.
    pub(super) fn keys(&self) -> Option<Vec<Key>> {
        self.unknown_upto.is_none().then(|| self.keys.iter().cloned().collect())
    }

    /// The promise above which the replicas have to be compared, if they have to.
    pub(super) fn needs_fence_above(&self) -> Option<Promise> {
        self.unknown_upto
    }

    /// Records that all replicas were compared and repaired after they had promised `fence`, but for the `skipped`
    /// keys.
    pub(super) fn compared<'a>(&mut self, fence: Promise, skipped: impl Iterator<Item = &'a Key>) {
        if self.unknown_upto.take_if(|upto| *upto < fence).is_some() {
            self.keys.extend(skipped.filter(|key| !key.database().is_hidden()).cloned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{key, rival};

    #[test]
    fn after_an_overflow_only_a_comparison_above_the_puts_makes_the_keys_known() {
        let mut writes = InDoubtWrites::new();
        writes.found_blank(FIRST_CLAIM);
        writes.abandoned(&key("a"), rival(3));
        assert_eq!(writes.keys(), Some(vec![key("a")]));
        (0..BYTES_MAX / KEY_OVERHEAD).for_each(|n| writes.abandoned(&key(&n.to_string()), rival(3)));
        writes.compared(rival(3), [].iter());
        assert_eq!((writes.keys(), writes.needs_fence_above()), (None, Some(rival(3))));
        writes.compared(rival(4), [key("skipped")].iter());
        assert!(writes.keys().unwrap().contains(&key("skipped")));
        writes.acknowledged(&key("skipped"));
        assert!(!writes.keys().unwrap().contains(&key("skipped")));
    }
}
