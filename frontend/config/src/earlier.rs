//! Code that only earlier releases need.

/// Returns `search-memory-bytes` as it is compared. The default suits each machine, so it must not count as a
/// difference. It is given as 1 GiB, because frontends of 0.6.0 report that size and no setting in the same way.
pub(crate) fn as_index_limit(bytes: &Option<usize>) -> String {
    bytes.unwrap_or(1 << 30).to_string()
}
