//! Bounds the memory that transfers of large values hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_coordinator::stall::unless_stalled;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory budgets for downloads and for lagging uploads, with a permit for each KiB.
///
/// Invariant: the permits in use never exceed their budget. A value that is larger than its budget takes all of it.
pub(super) struct TransferMemory {
    /// The budget for all downloaded bodies that are still in use.
    fetched: Arc<Semaphore>,
    /// The size of `fetched`, in KiB.
    fetched_kib_max: usize,
    /// The budget for values that a quorum has stored and that are still being uploaded to a slower replica.
    /// It is half as large as `fetched`.
    lagging: Arc<Semaphore>,
    pieces_fetched: AtomicU64,
}

impl TransferMemory {
    pub(super) fn new(fetched_bytes_max: usize) -> Self {
        let fetched_kib_max = fetched_bytes_max.div_ceil(1024);
        let [fetched, lagging] = [fetched_kib_max, fetched_kib_max / 2].map(Semaphore::new).map(Arc::new);
        Self { fetched, fetched_kib_max, lagging, pieces_fetched: AtomicU64::new(0) }
    }

    /// Reserves `bytes` for a download, waiting in line if necessary. Returns `None` once no download has received a
    /// piece for `timeout`.
    pub(super) async fn reserve(&self, bytes: usize, timeout: Duration) -> Option<OwnedSemaphorePermit> {
        let units = bytes.div_ceil(1024).min(self.fetched_kib_max) as u32;
        let memory = self.fetched.clone().acquire_many_owned(units);
        unless_stalled(timeout, || self.pieces_fetched(), memory).await?.ok()
    }

    /// Reserves `bytes` for an upload that lags behind its quorum, if there is room at once.
    pub(super) fn try_reserve_lagging(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let units = bytes.div_ceil(1024).min(self.fetched_kib_max / 2) as u32;
        self.lagging.clone().try_acquire_many_owned(units).ok()
    }

    /// Records that a download has received a piece, which keeps the waiting ones in line.
    pub(super) fn count_piece(&self) {
        self.pieces_fetched.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn pieces_fetched(&self) -> u64 {
        self.pieces_fetched.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fetch_waits_for_memory_while_others_make_progress() {
        let (memory, timeout) = (TransferMemory::new(1 << 20), Duration::from_secs(2));
        let all = memory.reserve(usize::MAX, timeout).await.unwrap();
        assert!(memory.reserve(1, timeout).await.is_none());
        let slow_fetch = async {
            for _ in 0..10 {
                tokio::time::sleep(timeout / 3).await;
                memory.count_piece();
            }
            drop(all);
        };
        assert!(tokio::join!(memory.reserve(1, timeout), slow_fetch).0.is_some());
    }

    #[test]
    fn lagging_uploads_get_half_as_much_and_do_not_wait() {
        let memory = TransferMemory::new(1 << 20);
        let half = memory.try_reserve_lagging(1 << 19).unwrap();
        assert!(memory.try_reserve_lagging(1).is_none());
        drop(half);
        assert!(memory.try_reserve_lagging(usize::MAX).is_some());
    }
}
