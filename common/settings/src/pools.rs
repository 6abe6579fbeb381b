//! The sizes of a frontend's pools.

/// The sizes of the frontend's limited resources, for which commands wait their turn. They are not settings: only tests
/// and simulations change them.
#[derive(Clone, Copy, Debug)]
pub struct PoolSizes {
    /// The number of threads for transactions and scripts. It also bounds the memory of their sandboxes.
    pub programs: usize,
    /// The number of threads for reads that wait for pages of large values.
    pub readers: usize,
    /// The number of long computations, such as LCS, that may run at once.
    pub slow_calls: usize,
    /// The total bytes of large values that may be on their way to replicas at once. At 10 MB/s, the default amount is
    /// written within an operation's timeout.
    pub large_value_bytes: usize,
}

impl Default for PoolSizes {
    fn default() -> Self {
        Self { programs: 32, readers: 64, slow_calls: 2, large_value_bytes: 32 * 1024 * 1024 }
    }
}
