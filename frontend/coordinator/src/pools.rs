//! The pools of threads and memory that all commands of a frontend share, and may have to wait for. Each has
//! its rank in `docs/protocol/transactions.md#the-order-of-waits`.

use std::sync::Arc;

use tercet_common::memory::PoolSizes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::memory_budget::MemoryBudget;

/// The limited resources that a frontend's commands share: one pool for each field of [`PoolSizes`].
pub struct Pools {
    pub programs: Pool,
    pub readers: Pool,
    pub slow_calls: Pool,
    pub(crate) large_values: MemoryBudget,
}

impl Pools {
    pub(crate) fn new(sizes: PoolSizes) -> Self {
        Self {
            programs: Pool::new(sizes.programs),
            readers: Pool::new(sizes.readers),
            slow_calls: Pool::new(sizes.slow_calls),
            large_values: MemoryBudget::new(sizes.large_value_bytes),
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
pub struct Pool(Arc<Semaphore>);

/// One place in a [`Pool`], which is given back when it is dropped.
pub type PoolPermit = OwnedSemaphorePermit;

impl Pool {
    pub fn new(places: usize) -> Self {
        Self(Arc::new(Semaphore::new(places)))
    }

    pub fn try_enter(&self) -> Option<PoolPermit> {
        self.0.clone().try_acquire_owned().ok()
    }

    pub async fn enter(&self) -> PoolPermit {
        self.0.clone().acquire_owned().await.expect("nobody closes it")
    }
}
