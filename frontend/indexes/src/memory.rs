//! Accounts for the memory of all search indexes and mirrors of a frontend, and compares it with the setting
//! `search-memory-bytes`.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tercet_common::metrics::SEARCH_LIMIT_BYTES;

/// The error for a write that would add to a search index while the indexes exceed their memory limit.
pub const FULL: &str = "OOM command not allowed when search indexes use more than 'search-memory-bytes'";

/// The least number of bytes by which the indexes may exceed their memory limit before one is given
/// up. It is more than the writes that were accepted before the limit was reached can add.
const MARGIN_MIN: usize = 256 * 1024 * 1024;

pub(crate) struct Memory {
    used: AtomicUsize,
    /// The memory limit of all indexes, in bytes. Above it, writes that would add to an index are
    /// refused, and no new index is built.
    limit: usize,
}

impl Memory {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        SEARCH_LIMIT_BYTES.gauge(&[]).set(limit as f64);
        Arc::new(Self { used: AtomicUsize::new(0), limit })
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used.load(Relaxed) > self.limit
    }

    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.used.load(Relaxed).saturating_add(bytes) <= self.limit
    }

    /// Whether the indexes exceed their memory limit by so much that one which grows further must be given
    /// up. The margin above the limit lets full indexes be built again after a failover.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used.load(Relaxed) > self.limit.saturating_add(MARGIN_MIN.max(self.limit / 4))
    }
}

/// The memory that is accounted to one index. Dropping it subtracts that from the total.
pub(crate) struct Charge {
    pub(crate) memory: Arc<Memory>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn new(memory: Arc<Memory>) -> Self {
        Self { memory, bytes: 0 }
    }

    /// Sets the memory that is accounted to this index, in bytes. Returns whether it has grown.
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.memory.used.fetch_add(bytes.wrapping_sub(before), Relaxed);
        bytes > before
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
