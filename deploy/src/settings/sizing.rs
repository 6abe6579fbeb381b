//! Sizes the caches that the user has not set, from the memory that a process may use.
//!
//! Only the binary does this. The libraries' defaults are constants, so simulations do not depend on their machine.
//! `docs/settings.md#memory` gives the rules in words.

use indicatif::HumanBytes;
use tercet_settings::parse::size;

use super::Reader;

const MIB: u64 = 1 << 20;
/// The memory in which a frontend runs with the library's defaults.
const FRONTEND_BASE: u64 = 1536 * MIB;
/// The memory in which a worker runs with the library's defaults.
const WORKER_BASE: u64 = 768 * MIB;

// Each cache takes the memory beyond the base, divided by its constant. Together that is 56 %, so they fit beside
// PostgreSQL's 25 % even if a frontend and a worker each count on the whole of one machine. The rest is for Bloom
// filters, search indexes, commands in flight and the allocator's spare pages.
const OWNER_CACHE_DIVISOR: u64 = 3;
const COLLECTIONS_DIVISOR: u64 = 16;
const ROW_CACHE_DIVISOR: u64 = 6;

/// The value of the setting `memory-bytes`: a size, or a share of the available memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoryShare {
    Bytes(u64),
    /// A percentage of the memory that the process may use.
    Percent(u64),
}

impl MemoryShare {
    pub(crate) const ALL: Self = Self::Percent(100);

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let share = match text.strip_suffix('%') {
            Some(number) => number.parse().ok().filter(|n| (1..=100).contains(n)).map(Self::Percent),
            None => size(text).ok().map(|bytes| Self::Bytes(bytes as u64)),
        };
        share.ok_or_else(|| "a size such as 8GiB, or a share from 1% to 100%".to_owned())
    }

    /// The bytes that a process may count on, which never exceed its limit. `None` means that they are unknown.
    pub(crate) fn within(self, limit: Option<u64>) -> Option<u64> {
        match self {
            Self::Bytes(bytes) => Some(bytes.min(limit.unwrap_or(bytes))),
            Self::Percent(percent) => Some(limit?.saturating_mul(percent) / 100),
        }
    }
}

/// Reads the sizes of a frontend's caches, and chooses those that are not set. Its other settings must be in `config`.
pub(super) fn read_frontend(
    reader: &mut Reader<'_>,
    config: &mut tercet_config::Config,
    memory: Option<u64>,
) {
    let usual = tercet_config::Config::new(Vec::new());
    reader.set("owner-cache-bytes", config);
    reader.set("collection-memory-bytes", config);
    let claimed = excess(&[
        (config.owner_cache_bytes, usual.owner_cache_bytes),
        (config.collection_memory_bytes, usual.collection_memory_bytes),
        (config.search_memory_bytes, usual.search_memory_bytes),
        (config.operation_bytes_max, usual.operation_bytes_max),
        (config.follower_backlog_bytes, usual.follower_backlog_bytes),
    ]);
    let choose = |usual, divisor| scale(usual, memory, FRONTEND_BASE, claimed, divisor);
    if !reader.is_set("owner-cache-bytes") {
        config.owner_cache_bytes = choose(usual.owner_cache_bytes, OWNER_CACHE_DIVISOR);
    }
    if !reader.is_set("collection-memory-bytes") {
        config.collection_memory_bytes = choose(usual.collection_memory_bytes, COLLECTIONS_DIVISOR);
    }
}

/// Reads the size of a worker's cache, or chooses it. The worker's other settings must be in `config`.
pub(super) fn read_worker(reader: &mut Reader<'_>, config: &mut tercet_worker::Config, memory: Option<u64>) {
    let usual = tercet_worker::Config::new(config.id.clone(), "");
    let claimed = excess(&[(config.queue_bytes_max, usual.queue_bytes_max)]);
    config.cache_bytes = scale(usual.cache_bytes, memory, WORKER_BASE, claimed, ROW_CACHE_DIVISOR);
    reader.set("cache-bytes", config);
}

/// The bytes by which settings exceed their defaults, given as pairs of a setting and its default.
fn excess(settings: &[(usize, usize)]) -> u64 {
    settings.iter().map(|(set, usual)| set.saturating_sub(*usual) as u64).fold(0, u64::saturating_add)
}

/// The size of a cache that has `usual` bytes in `base` bytes of memory. With less memory it shrinks in proportion.
/// With more, it grows by a share of the memory that other settings have not `claimed`.
fn scale(usual: usize, memory: Option<u64>, base: u64, claimed: u64, divisor: u64) -> usize {
    let memory = memory.unwrap_or(base);
    let spare = memory.saturating_sub(base).saturating_sub(claimed);
    usize::try_from(usual as u64 * memory.min(base) / base + spare / divisor).unwrap_or(usize::MAX / 4)
}

/// How `tercet up` divides its memory, in bytes. `None` means that the memory is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LocalMemory {
    pub(crate) per_frontend: Option<u64>,
    /// The memory of one worker and its PostgreSQL together.
    pub(crate) per_worker: Option<u64>,
}

impl LocalMemory {
    /// Divides `memory` among the parts of a local cluster: the frontends share one half, and the workers the
    /// other.
    pub(crate) fn divide(memory: Option<u64>, frontends: usize, workers: usize) -> Self {
        let each = |count: usize| memory.map(|memory| (memory / 2 / count.max(1) as u64).max(1));
        Self { per_frontend: each(frontends), per_worker: each(workers) }
    }
}

/// The sentence with which a frontend or a worker reports the sizes of its caches.
pub(crate) fn report(memory: Option<u64>, caches: &[(&str, usize)]) -> String {
    let sizes = caches.iter().map(|(setting, bytes)| format!("{setting} is {}", HumanBytes(*bytes as u64)));
    let memory = memory.map_or("an unknown amount".to_owned(), |bytes| HumanBytes(bytes).to_string());
    format!("counting on {memory} of memory: {}", Vec::from_iter(sizes).join(", and "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::flags;
    use super::super::{frontend, worker};
    use super::*;

    const GIB: u64 = 1 << 30;

    fn frontend_config(pairs: &[(&str, &str)]) -> tercet_config::Config {
        frontend::read(flags(&[pairs, &[("workers", "a,b,c")]].concat()), &BTreeMap::new()).unwrap().0
    }

    /// The owner cache and the memory for collections, in MiB.
    fn frontend_caches(pairs: &[(&str, &str)]) -> [usize; 2] {
        let config = frontend_config(pairs);
        [config.owner_cache_bytes >> 20, config.collection_memory_bytes >> 20]
    }

    /// The row cache, in MiB.
    fn worker_cache(pairs: &[(&str, &str)]) -> usize {
        let pairs = [pairs, &[("id", "a"), ("postgres", "host=/")]].concat();
        worker::read(flags(&pairs), &BTreeMap::new()).unwrap().0.cache_bytes >> 20
    }

    #[test]
    fn a_share_never_exceeds_the_limit_of_the_container() {
        let within = |text| MemoryShare::parse(text).unwrap().within(Some(8 * GIB)).unwrap() / GIB;
        assert_eq!(["100%", "50%", "2GiB", "1TiB"].map(within), [8, 4, 2, 8]);
        assert_eq!((MemoryShare::ALL.within(None), MemoryShare::Bytes(7).within(None)), (None, Some(7)));
        for wrong in ["0", "0%", "101%", "%", "1.5%", "-5%", "half"] {
            assert!(MemoryShare::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn caches_shrink_and_grow_with_the_memory() {
        for (memory, frontend, worker) in
            [("384MiB", [32, 128], 128), ("1536MiB", [128, 512], 384), ("24GiB", [7_808, 1_952], 4_224)]
        {
            let pairs = [("memory-bytes", memory)];
            assert_eq!((frontend_caches(&pairs), worker_cache(&pairs)), (frontend, worker), "{memory}");
        }
        assert_eq!((frontend_caches(&[]), worker_cache(&[])), ([128, 512], 256), "the memory is unknown");
    }

    #[test]
    fn explicit_settings_stay_and_leave_less_for_the_others() {
        let memory = ("memory-bytes", "24GiB");
        assert_eq!(frontend_caches(&[memory, ("owner-cache-bytes", "0")]), [0, 1_952]);
        assert_eq!(frontend_caches(&[memory, ("owner-cache-bytes", "30GiB")]), [30_720, 512]);
        assert_eq!(frontend_caches(&[memory, ("collection-memory-bytes", "20GiB")]), [1_152, 20_480]);
        assert_eq!(frontend_caches(&[memory, ("search-memory-bytes", "22GiB")]), [640, 608]);
        assert_eq!(worker_cache(&[memory, ("cache-bytes", "0")]), 0);
        assert_eq!(worker_cache(&[memory, ("queue-bytes-max", "24GiB")]), 256);
    }

    #[test]
    fn frontends_on_different_machines_agree_on_the_shared_settings() {
        let shared = |memory| frontend_config(&[("memory-bytes", memory)]).shared_settings();
        assert_eq!(shared("512MiB"), shared("512GiB"));
    }

    #[test]
    fn the_parts_of_a_local_cluster_share_its_memory() {
        let divided = LocalMemory::divide(Some(24 * GIB), 2, 4);
        assert_eq!(divided, LocalMemory { per_frontend: Some(6 * GIB), per_worker: Some(3 * GIB) });
    }
}
