//! Pinned keys: those that [transactions](super::transactions) are working on.
//!
//! The replicas may hold an outdated version of a pinned key. Operations on it are therefore parked
//! until the transactions take them over, or the key is unpinned.

use std::collections::VecDeque;
use std::time::Duration;

use hashbrown::HashMap;
use tercet_common::Key;

use crate::Outbox;
use crate::key_queue::{Item, Queued};
use crate::op::{Busy, OpError};

/// The pinned keys, and the operations that are parked at each.
///
/// Invariant: parked operations keep the order of their arrival, and the transactions are told of the first.
#[derive(Default)]
pub(super) struct Pins(HashMap<Key, VecDeque<Queued>>);

impl Pins {
    pub(super) fn pin(&mut self, key: Key) {
        self.0.insert(key, VecDeque::new());
    }

    /// Unpins a key, and returns the operations that were parked at it.
    pub(super) fn unpin(&mut self, key: &Key) -> VecDeque<Queued> {
        self.0.remove(key).unwrap_or_default()
    }

    pub(super) fn contains_key(&self, key: &Key) -> bool {
        self.0.contains_key(key)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Parks an operation if its key is pinned, and otherwise returns it.
    pub(super) fn park(&mut self, op: Queued, out: &mut Outbox) -> Option<Queued> {
        let Some(parked) = self.0.get_mut(&op.key) else { return Some(op) };
        out.parked.extend(parked.is_empty().then(|| op.key.clone()));
        parked.push_back(op);
        None
    }

    pub(super) fn has_parked(&self, key: &Key) -> bool {
        self.0.get(key).is_some_and(|parked| !parked.is_empty())
    }

    pub(super) fn has_parked_write(&self, key: &Key) -> bool {
        self.0.get(key).into_iter().flatten().any(|op| matches!(op.item, Item::Write { .. }))
    }

    pub(super) fn take_parked(&mut self, key: &Key) -> VecDeque<Queued> {
        self.0.get_mut(key).map_or_default(std::mem::take)
    }

    /// Fails the key's parked operations whose deadline is not after `due`, with [`Busy::Key`].
    pub(super) fn expire_parked(&mut self, key: &Key, due: Duration, out: &mut Outbox) {
        while let Some(op) = self.0.get_mut(key).and_then(|ops| ops.pop_front_if(|op| due >= op.deadline)) {
            op.finish(Err(OpError::Busy(Busy::Key)), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{errors, get, key, ms, set};

    #[test]
    fn operations_are_parked_only_at_pinned_keys_and_until_their_deadlines() {
        let (mut pins, mut out) = (Pins::default(), Outbox::default());
        assert!(pins.park(set(), &mut out).is_some());
        pins.pin(key("k"));
        let mut later = get();
        later.deadline += ms(1);
        assert!(pins.park(set(), &mut out).is_none() && pins.park(later, &mut out).is_none());
        assert!(out.parked == [key("k")] && pins.has_parked_write(&key("k")));
        pins.expire_parked(&key("k"), set().deadline, &mut out);
        assert_eq!(errors(&out), [Some(OpError::Busy(Busy::Key))]);
        assert!(pins.has_parked(&key("k")) && !pins.has_parked_write(&key("k")));
        assert!(pins.unpin(&key("k")).len() == 1 && pins.is_empty());
    }
}
