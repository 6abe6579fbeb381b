//! Bounds the memory of all queries together.
//!
//! A query's size is not known in advance. It begins in the smallest size class, and begins again in the next
//! if it outgrows that. It holds one permit at most, so waits cannot form a circle.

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
