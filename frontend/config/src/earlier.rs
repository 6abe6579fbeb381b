//! Code that only earlier releases need.

/// Returns `search-memory-bytes` as it is compared. The default suits each machine, so it must not count as a
/// difference. It is given as 1 GiB, because frontends of 0.8.0 report it so.
pub(crate) fn as_index_limit(bytes: &Option<usize>) -> String {
    bytes.unwrap_or(1 << 30).to_string()
}
