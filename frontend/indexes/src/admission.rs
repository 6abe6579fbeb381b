//! Bounds the memory of all running queries together, by admitting only so many of each size.
//!
//! A query's size is not known in advance. The query begins in the smallest size class, and begins again in
//! the next if it outgrows that class. It holds at most one permit at a time, so waiting queries cannot
//! deadlock.

use tercet_search::QUERY_BYTES_MAX;
use tokio::sync::Semaphore;

const MIB: usize = 1024 * 1024;

pub(crate) struct SizeClass {
    /// The most memory, in bytes, that each query in this size class may use.
    pub(crate) bytes_max: usize,
    pub(crate) permits: Semaphore,
}

pub(crate) type SizeClasses = [SizeClass; 3];

/// Creates the three size classes of queries, each with its memory limit and number of permits. The
/// larger classes together leave some of [`crate::work::SEARCHES`] to the smallest.
pub(crate) fn size_classes() -> SizeClasses {
    [(2 * MIB, 512), (64 * MIB, 8), (QUERY_BYTES_MAX, 2)]
        .map(|(bytes_max, queries)| SizeClass { bytes_max, permits: Semaphore::new(queries) })
}
