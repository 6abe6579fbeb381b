//! Writes the cold keys: keys that no client reads or changes, and that only take space. They fill the disks for the
//! fault `TightDisks`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tercet_common::Key;

use super::connection::{call_owner, spawn_with_timeout};
use crate::run::Run;

pub(crate) const KEYS: u64 = 96;
pub(crate) const VALUE_BYTES: u64 = 2_000;
const PREFIX: &str = "cold:";
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tries once to write each cold key. Faults may keep some of them from being written.
pub(crate) async fn write(run: &Arc<Run>) {
    let value = "c".repeat(VALUE_BYTES as usize);
    let set = |key| {
        spawn_with_timeout(WRITE_TIMEOUT, call_owner(run.clone(), format!("SET {PREFIX}{key} {value}")))
    };
    join_all((0..KEYS).map(set)).await;
}

pub(crate) fn is_cold(key: &Key) -> bool {
    key.as_bytes().starts_with(PREFIX.as_bytes())
}
