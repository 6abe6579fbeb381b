//! Locks ahead for a script that goes through the keys of its own KEYS or SCAN.
//!
//! Each key that is not in memory would cost such a script a round trip. As long as it takes the
//! listed keys in order, it gets twice as many at each request. So it locks at most twice the keys
//! that it uses. If a request fails, the script starts again without this help, since a key that it
//! does not need may be the cause.

use std::collections::VecDeque;

use tercet_common::Key;

const WINDOW_MAX: usize = 512;
/// After a request that brought more than this, the window starts from nothing again.
const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The keys of a transaction's last listing that it has not reached yet.
#[derive(Default)]
pub(super) struct Listed {
    keys: VecDeque<Key>,
    /// How many follow the next key that is wanted in order.
    window: usize,
    pub(super) has_locked_ahead: bool,
}

impl Listed {
    pub(super) fn replace(&mut self, keys: impl IntoIterator<Item = Key>) {
        (self.keys, self.window) = (keys.into_iter().collect(), 0);
    }

    /// The keys to lock together with `wanted`.
    pub(super) fn following(&mut self, wanted: &[Key], is_locked: impl Fn(&Key) -> bool) -> Vec<Key> {
        while self.keys.pop_front_if(|key| is_locked(key)).is_some() {}
        if self.keys.pop_front_if(|next| wanted.contains(next)).is_none() {
            return Vec::new();
        }
        let count = self.window.min(self.keys.len());
        self.window = (2 * self.window + 1).min(WINDOW_MAX);
        self.has_locked_ahead |= count > 0;
        self.keys.drain(..count).filter(|key| !is_locked(key)).collect()
    }

    /// Records the size of the values that a request has brought.
    pub(super) fn fetched(&mut self, bytes: usize) {
        if bytes > REQUEST_BYTES_MAX {
            self.window = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use tercet_common::Database;

    use super::*;

    fn key(number: usize) -> Key {
        Key::new(Database::ZERO, number.to_string()).unwrap()
    }

    /// The requests and the locked keys of a script that has listed 10,000 keys, and uses these.
    fn walk(used: impl IntoIterator<Item = usize>, value_bytes: usize) -> (usize, usize) {
        let (mut listed, mut locked, mut requests) = (Listed::default(), HashSet::new(), 0);
        listed.replace((0..10_000).map(key));
        for key in used.into_iter().map(key) {
            if !locked.contains(&key) {
                let following = listed.following(std::slice::from_ref(&key), |key| locked.contains(key));
                listed.fetched((following.len() + 1) * value_bytes);
                locked.extend(following.into_iter().chain([key]));
                requests += 1;
            }
        }
        (requests, locked.len())
    }

    #[test]
    fn a_walk_in_order_takes_few_requests() {
        assert_eq!(walk(0..10_000, 100), (28, 10_000));
        assert_eq!(walk([5, 1].into_iter().chain(0..10_000), 100).1, 10_000);
    }

    #[test]
    fn a_walk_that_ends_early_locks_at_most_twice_its_keys() {
        for used in [1, 2, 3, 100, 2_000] {
            assert!((used..2 * used).contains(&walk(0..used, 100).1), "{used}");
        }
    }

    #[test]
    fn large_values_are_hardly_locked_ahead() {
        assert_eq!(walk(0..64, REQUEST_BYTES_MAX - 1).1, 64);
    }

    #[test]
    fn other_keys_are_locked_alone() {
        assert_eq!(walk((1..100).rev(), 100), (99, 99));
        assert_eq!(walk(20_000..20_010, 100), (10, 10));
    }
}
