//! The sizes of a frontend's pools.

/// The sizes of what commands take turns at. They are no settings: only tests and simulations change them.
#[derive(Clone, Copy, Debug)]
pub struct PoolSizes {
    /// Threads for transactions and scripts. This also bounds the memory of their sandboxes.
    pub programs: usize,
    /// Threads for reads that wait for pages.
    pub readers: usize,
    /// Commands that compute for long, such as LCS.
    pub slow_calls: usize,
    /// Large values on their way to replicas. At 10 MB/s they are written within the time that an operation has.
    pub large_value_bytes: usize,
}

impl Default for PoolSizes {
    fn default() -> Self {
        Self { programs: 32, readers: 64, slow_calls: 2, large_value_bytes: 32 * 1024 * 1024 }
    }
}
