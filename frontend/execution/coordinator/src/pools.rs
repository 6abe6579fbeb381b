//! The pools of threads and memory that all commands of a frontend share, and may have to wait for. Each has
//! its rank in `docs/protocol/transactions.md#the-order-of-waits`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_common::memory::PoolSizes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::memory_line::MemoryLine;
use crate::page_reads::PageReads;
use crate::rounds::Rounds;
use crate::stall::unless_stalled;
use crate::{Busy, OpError};

/// How long a command waits for a pool whose line stands still.
const STALL_MAX: Duration = Duration::from_secs(30);
/// How many keys the blocking calls of many keys may begin to check in one round. That takes a few milliseconds.
const CHECKED_KEYS_MAX: u32 = 4_096;

/// The limited resources that a frontend's commands share: one pool for each field of [`PoolSizes`], and those that
/// have a fixed limit.
pub struct Pools {
    pub programs: Pool,
    pub readers: Pool,
    pub slow_calls: Pool,
    pub checked_keys: Rounds,
    pub page_reads: PageReads,
    pub(crate) large_writes: MemoryLine,
    pub(crate) loads: MemoryLine,
}

impl Pools {
    pub(crate) fn new(sizes: PoolSizes) -> Self {
        Self {
            programs: Pool::new(sizes.programs, Busy::Threads),
            readers: Pool::new(sizes.readers, Busy::Threads),
            slow_calls: Pool::new(sizes.slow_calls, Busy::Threads),
            checked_keys: Rounds::new(CHECKED_KEYS_MAX),
            page_reads: PageReads::default(),
            large_writes: MemoryLine::default(),
            loads: MemoryLine::default(),
        }
    }
}

impl Default for Pools {
    fn default() -> Self {
        Self::new(PoolSizes::default())
    }
}

/// A semaphore that limits how many commands use a resource at once. Its places are given out first come,
/// first served.
#[derive(Clone)]
pub struct Pool {
    places: Arc<Semaphore>,
    /// How many have waited for a place and got one.
    served: Arc<AtomicU64>,
    /// The cause that a command is given if it gets no place in time.
    cause: Busy,
}

/// One place in a [`Pool`], which is given back when it is dropped.
pub type PoolPermit = OwnedSemaphorePermit;

impl Pool {
    pub fn new(places: usize, cause: Busy) -> Self {
        Self { places: Arc::new(Semaphore::new(places)), served: Arc::default(), cause }
    }

    pub fn try_enter(&self) -> Option<PoolPermit> {
        self.places.clone().try_acquire_owned().ok()
    }

    /// Waits for a place without a deadline. That is only for work that can no longer be refused, in a pool whose
    /// holders end by themselves.
    pub async fn enter(&self) -> PoolPermit {
        let place = self.places.clone().acquire_owned().await.expect("nobody closes it");
        self.served.fetch_add(1, Ordering::Relaxed);
        place
    }

    /// Waits for a place, and fails once nobody has got one for long, as behind scripts that do not end.
    pub async fn enter_in_time(&self) -> Result<PoolPermit, OpError> {
        let place = unless_stalled(STALL_MAX, || self.served.load(Ordering::Relaxed), self.enter());
        place.await.ok_or(OpError::Busy(self.cause))
    }
}

/// Waits for a lock that is no [`Pool`], for as long as a pool's line may stand still.
pub async fn lock_in_time<G>(lock: impl Future<Output = G>, cause: Busy) -> Result<G, OpError> {
    tokio::time::timeout(STALL_MAX, lock).await.map_err(|_| OpError::Busy(cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_command_waits_for_a_place_only_while_the_line_moves() {
        let pool = Pool::new(1, Busy::Listings);
        let work = || async {
            let _place = pool.enter_in_time().await?;
            tokio::time::sleep(STALL_MAX / 3).await;
            Ok::<_, OpError>(())
        };
        futures_util::future::try_join_all([(); 10].map(|()| work())).await.unwrap();
        let _endless = pool.try_enter().unwrap();
        assert_eq!(work().await, Err(OpError::Busy(Busy::Listings)));
    }
}
