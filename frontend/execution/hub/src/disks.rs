//! What the workers have last said about the room on their disks, or in the database of `tercet serve`.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tercet_monitoring::limit::{HeldWrites, LimitReport};

/// The room that the workers have for data.
#[derive(Clone, Copy, Default, Debug)]
pub struct DiskState {
    /// Whether some partition has no quorum of workers with room for more data.
    pub is_short: bool,
    /// Of the disks that are short of space, the one with the smallest share of its reserve left.
    pub tightest: ShortDisk,
    /// The state of `database-bytes-max`, if that applies.
    pub limit: Option<LimitReport>,
}

/// A worker's disk that is short of space.
#[derive(Clone, Copy, Default, Debug)]
pub struct ShortDisk {
    pub free_bytes: u64,
    /// The bytes that are to stay free, or 0 if the worker does not say.
    pub reserve_bytes: u64,
}

/// The present [`DiskState`], shared between the shards that learn it and the commands that depend on it.
#[derive(Default)]
pub struct Disks {
    state: Mutex<DiskState>,
    /// Whether `state` refuses or holds any write. It changes under that lock, and commands read it without.
    affects_writes: AtomicBool,
}

impl Disks {
    pub(crate) fn set(&self, new: DiskState) {
        let mut state = self.state.lock();
        *state = new;
        let holds_writes = new.limit.is_some_and(|limit| limit.held != HeldWrites::None);
        self.affects_writes.store(new.is_short || holds_writes, Ordering::Relaxed);
    }

    pub fn state(&self) -> DiskState {
        *self.state.lock()
    }

    /// Returns the state if it refuses or holds any write. Otherwise this takes no lock.
    #[inline]
    pub fn shortage(&self) -> Option<DiskState> {
        self.affects_writes.load(Ordering::Relaxed).then(|| self.state())
    }

    /// Whether the data must not grow, because some partition has no quorum of workers with room.
    pub fn are_short(&self) -> bool {
        self.shortage().is_some_and(|state| state.is_short)
    }

    /// Whether writers are refused, held or slowed down for lack of room, so that deleting garbage is urgent.
    pub fn need_room(&self) -> bool {
        let state = self.state();
        state.is_short || state.limit.is_some_and(|limit| limit.is_behind())
    }
}
