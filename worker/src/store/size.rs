//! The size of a row, as `maxmemory` counts it. `tercet.size_of` is the same in SQL.
//!
//! A value in pages counts with the length that its root states. The pages themselves do not count,
//! so a deletion frees its size at once, and not only after the next sweep.

use std::sync::{Arc, LazyLock};

use tercet_common::pages::{MemorySource, Pager};
use tercet_common::value::Open;
use tercet_common::{Incarnation, Row};

/// A pager without any pages, for parsing roots. Opening a root reads no page.
static PAGER: LazyLock<Arc<Pager>> =
    LazyLock::new(|| Pager::new(Incarnation(0), 0, Arc::new(MemorySource::default())));

/// A longer value has an [`outer_len`] wherever it lies, by which the index of the largest keys finds it.
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// The length of a value that lies in pieces or pages, or is not small.
pub(super) fn outer_len(Row { key, content, .. }: &Row) -> Option<u64> {
    let Some(root) = content.root() else {
        let len = content.data_len();
        return (content.body().is_some() || len > SMALL_BYTES_MAX).then_some(len as u64);
    };
    Some(Open::from_root(&PAGER, key, content.data_type()?, root).ok()?.stored_len() as u64)
}

pub(super) fn size(row: &Row) -> u64 {
    Row::weight_of(&row.key, 0) as u64 + outer_len(row).unwrap_or(row.content.data_len() as u64)
}
