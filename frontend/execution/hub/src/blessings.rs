//! Tells which keys may be blessed, so that all others can be overwritten without being read.
//!
//! A blessing is stored in its key's row and outlasts a new value, so a write has to see the row that it replaces. This
//! frontend notes every blessed row that it writes. Those of earlier frontends are found by `tercet_runner::blessings`,
//! and until then any key may be blessed. That search is needed only if the cluster has a hidden *marker*, which is
//! therefore stored before the first blessing.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tercet_common::Key;
use tokio::sync::watch;

/// The size of the filter, in words of 64 bits. With 100,000 blessed keys, one other key in twenty is taken for one.
const WORDS: usize = 32 * 1024;

/// The default suits a store whose keys have all been written through this hub, and which needs no marker.
#[derive(Default)]
pub struct Blessings {
    /// A bit for the name of each key that has been seen blessed, in any database. Bits are never cleared.
    filter: OnceLock<Box<[AtomicU64]>>,
    /// Whether the filter may lack blessed keys. It changes only under the lock of `state`.
    is_in_doubt: AtomicBool,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The number of times that keys have come from elsewhere.
    arrivals: u64,
    marker: Marker,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Marker {
    #[default]
    Stored,
    Unknown,
    /// A command waits to bless a key.
    Wanted,
}

/// Shows which arrivals of keys a search has begun after.
pub struct Search(u64);

fn bit_of(key: &Key) -> (usize, u64) {
    let hash = key.name_hash() as usize;
    (hash / 64 % WORDS, 1 << (hash % 64))
}

impl Blessings {
    /// Whether a write that replaces this key has to read it first.
    pub fn may_have(&self, key: &Key) -> bool {
        self.is_in_doubt.load(Ordering::Acquire) && !key.database().is_hidden() || self.has_noted(key)
    }

    /// Whether this key may have been [noted](Self::note). A write that has begun without a read asks this again
    /// when its turn comes, since a blessing may have got ahead of it.
    pub fn has_noted(&self, key: &Key) -> bool {
        self.filter.get().is_some_and(|filter| {
            let (word, bit) = bit_of(key);
            filter[word].load(Ordering::Acquire) & bit != 0 && !key.database().is_hidden()
        })
    }

    /// Whether it is certain that none of this frontend's keys is blessed.
    pub fn are_none(&self) -> bool {
        !self.is_in_doubt.load(Ordering::Acquire) && self.filter.get().is_none()
    }

    /// Records that a key is blessed. A write calls it before anything else can change the key.
    pub fn note(&self, key: &Key) {
        let filter = self.filter.get_or_init(|| (0..WORDS).map(|_| AtomicU64::new(0)).collect());
        let (word, bit) = bit_of(key);
        filter[word].fetch_or(bit, Ordering::Release);
    }

    /// Runs `take_over`, after which this frontend serves keys that others have written. Any key then counts as
    /// blessed until a later search has ended.
    pub fn doubt(&self, take_over: impl FnOnce()) {
        self.state.send_modify(|state| {
            if state.arrivals == 0 {
                state.marker = Marker::Unknown;
            }
            state.arrivals += 1;
            self.is_in_doubt.store(true, Ordering::Release);
            take_over();
        });
    }

    /// Waits until a search for blessed keys is needed. Cancel-safe.
    pub async fn until_in_doubt(&self) -> Search {
        self.until(|_| self.is_in_doubt.load(Ordering::Acquire)).await
    }

    /// Records that a search has noted every blessed key. That ends the doubt unless further keys have come meanwhile.
    pub fn searched(&self, search: Search) {
        self.state.send_modify(|state| self.is_in_doubt.store(state.arrivals != search.0, Ordering::Release));
    }

    /// Whether the marker is known to be stored, so that a key may be blessed.
    pub fn is_marked(&self) -> bool {
        self.state.borrow().marker == Marker::Stored
    }

    /// Asks for the marker, and waits until it is stored. Cancel-safe.
    pub async fn until_marked(&self) {
        self.state.send_modify(|state| {
            if state.marker == Marker::Unknown {
                state.marker = Marker::Wanted;
            }
        });
        self.until(|state| state.marker == Marker::Stored).await;
    }

    /// Waits until a command asks for the marker. Cancel-safe.
    pub async fn until_marker_is_wanted(&self) {
        self.until(|state| state.marker == Marker::Wanted).await;
    }

    /// Records that a quorum has the marker.
    pub fn marked(&self) {
        self.state.send_modify(|state| state.marker = Marker::Stored);
    }

    async fn until(&self, condition: impl FnMut(&State) -> bool) -> Search {
        Search(self.state.subscribe().wait_for(condition).await.expect("this holds the sender").arrivals)
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Database;

    use super::*;

    #[tokio::test]
    async fn a_search_does_not_cover_the_keys_that_arrive_during_it() {
        let (blessings, key) = (Blessings::default(), Key::new(Database::ZERO, "k").unwrap());
        blessings.doubt(|| ());
        let outdated = blessings.until_in_doubt().await;
        blessings.doubt(|| ());
        blessings.searched(outdated);
        assert!(blessings.may_have(&key) && !blessings.has_noted(&key) && !blessings.are_none());
        blessings.searched(blessings.until_in_doubt().await);
        assert!(!blessings.may_have(&key) && blessings.are_none());
        blessings.note(&key.clone().within(Database::new(7).unwrap()));
        assert!(blessings.may_have(&key), "SWAPDB may bring it here");
    }
}
