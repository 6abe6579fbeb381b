//! Divides the memory that a process may use among its parts. Every default that bounds memory is chosen here. Pure.
//!
//! ```text
//! │ program │ lasting: indexes, caches, backlogs, tables │ work: input, replies, scripts, queries │ reserve │
//!                                                                                            ceiling ┘
//! ```
//!
//! The lasting parts stay full once they have filled, so each has a share of its own. Work comes and goes, so its kinds
//! share the rest: each has a limit, and [`Headroom`] keeps all together below the ceiling.
//!
//! Only the binary does this. The libraries' defaults are constants, so simulations do not depend on their machine.
//! They are also the highest that a limit gets, except for the caches. `docs/settings.md#memory` has the resulting sizes.

use indicatif::HumanBytes;
use tercet_common::memory::{Headroom, MemoryLimits};
use tercet_settings::parse::size;

use super::Reader;

const MIB: usize = 1 << 20;
/// The memory for the program's code, its stacks and its small fixed tables.
const PROGRAM_BYTES: usize = 64 * MIB;
/// The most that a worker's memtable takes. It does not depend on the memory.
const MEMTABLE_BYTES: usize = 64 * MIB;
/// The least memory that is divided. A process with less is sized as if it had this much.
const MEMORY_MIN: usize = 256 * MIB;
/// The most memory that a frontend's caches leave for work, unless a setting asks for more.
const WORK_BYTES_MAX: usize = 4000 * MIB;
/// The memory that the largest value takes on its way, as a multiple of its size.
const VALUE_COPIES: usize = 3;

/// The memory in which a frontend's caches have the library's sizes, as far as the other parts leave room for them.
const FRONTEND_BASE: usize = 1536 * MIB;
/// The same for a worker's cache.
const WORKER_BASE: usize = 768 * MIB;

// Each cache takes the memory beyond the base, divided by its constant. Together that is 56 %, so they fit beside
// PostgreSQL's 25 % even if a frontend and a worker each count on the whole of one machine.
const OWNER_CACHE_DIVISOR: usize = 3;
const COLLECTIONS_DIVISOR: usize = 16;
const ROW_CACHE_DIVISOR: usize = 6;

/// The databases that are caches take one part in this many of a frontend's usable memory.
const CACHE_DATABASES_DIVISOR: usize = 6;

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

/// The outcome of dividing a process's memory, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    memory: usize,
    /// The memory that all parts may take together, with the reserve. It exceeds `memory` only if that is below
    /// [`MEMORY_MIN`], or because of `raised`.
    needed: usize,
    /// The settings that the user has set above the size that would have been chosen.
    raised: Vec<&'static str>,
    /// Whether `memory` comes from the setting `memory-bytes`.
    is_set: bool,
}

impl Plan {
    /// The memory that the process counts on.
    pub(crate) fn memory(&self) -> u64 {
        self.memory as u64
    }

    /// The resident size above which the process takes no large work. Settings that do not fit keep their meaning, so
    /// they raise it.
    pub(crate) fn ceiling(&self) -> usize {
        self.needed.max(self.memory) - reserve(self.memory)
    }

    pub(crate) fn has_raised_settings(&self) -> bool {
        !self.raised.is_empty()
    }

    /// Says why the process may outgrow its memory, and what helps. Returns `None` if all parts fit.
    pub(crate) fn excess(&self) -> Option<(String, String)> {
        let [memory, needed] = [self.memory, self.needed].map(|bytes| HumanBytes(bytes as u64));
        let finding = format!("it may take {needed} of memory, but counts on {memory}");
        let mut advice = "give it more memory, and raise `memory-bytes` if that is set".to_owned();
        if self.has_raised_settings() {
            advice += &format!("; or lower or remove `{}`", self.raised.join("`, `"));
        }
        (self.needed > self.memory).then_some((finding, advice))
    }

    /// Whether the process must not start, because it could not keep a limit that somebody has given it: `memory-bytes`,
    /// or that of its cgroup if it `is_confined`. The size of a small machine is no such limit. It serves a small load,
    /// and its owner may have no other way to reach the data.
    pub(crate) fn breaks_limit(&self, is_confined: bool) -> bool {
        self.needed > self.memory && (self.is_set || is_confined)
    }
}

/// The part of the memory that is not given out: for the allocator's spare pages, the kernel's buffers, and what work
/// adds between two measurements.
fn reserve(memory: usize) -> usize {
    memory.max(MEMORY_MIN) / 8
}

/// Chooses the sizes that the user has not set, and notes those that were set higher.
struct Chooser<'a> {
    is_set: &'a dyn Fn(&str) -> bool,
    raised: Vec<&'static str>,
}

impl Chooser<'_> {
    /// Gives a setting the size `chosen` unless it is set, and returns the size that it then has.
    fn choose(&mut self, key: &'static str, setting: &mut usize, chosen: usize) -> usize {
        if !(self.is_set)(key) {
            *setting = chosen;
        }
        self.raised.extend((*setting > chosen).then_some(key));
        // No machine has this much, and sums of such sizes cannot overflow.
        (*setting).min(usize::MAX / 64)
    }

    fn plan(self, memory: usize, needed: usize) -> Plan {
        Plan { memory, needed, raised: self.raised, is_set: (self.is_set)("memory-bytes") }
    }
}

fn addressable(memory: u64) -> usize {
    usize::try_from(memory).unwrap_or(usize::MAX).min(usize::MAX / 64)
}

/// Chooses a frontend's limits on memory, except for those that are set. All its settings must be in `config`.
pub(super) fn plan_frontend(reader: &Reader<'_>, config: &mut tercet_config::Config, memory: u64) -> Plan {
    let (usual, most) = (tercet_config::Config::new(Vec::new()), MemoryLimits::default());
    let mut chooser = Chooser { is_set: &|key| reader.is_set(key), raised: Vec::new() };
    let memory = addressable(memory);
    let total = memory.max(MEMORY_MIN);
    let usable = total - PROGRAM_BYTES - reserve(total);

    // The limit for each kind of work. The largest value must pass through all that carry it.
    let (each, value) = ((total - 2 * PROGRAM_BYTES) / 8, config.value_bytes_max);
    let carrying = each.max(2 * value);
    config.memory = MemoryLimits {
        input_bytes: each.min(most.input_bytes),
        input_passes: (each / (5 * usual.value_bytes_max)).clamp(1, most.input_passes),
        read_ahead_bytes: each.min(most.read_ahead_bytes),
        scripts_bytes: usable / 4,
        lua_bytes: (usable / 8).min(most.lua_bytes),
        script_cache_bytes: (usable / 64).min(most.script_cache_bytes),
        index_bytes: (usable / 5).min(most.index_bytes),
        index_margin_bytes: (usable / 12).min(most.index_margin_bytes),
        query_bytes: each.min(most.query_bytes),
        kept_writes_bytes: carrying.min(most.kept_writes_bytes),
        transit_bytes: carrying.max(128 * MIB).min(most.transit_bytes),
        large_write_bytes: most.large_write_bytes,
        site_frame_bytes: each.max(value + 16 * MIB),
        table_bytes: (usable / 64).min(most.table_bytes),
        headroom: Headroom::default(),
    };
    let chosen = carrying.min(usual.operation_bytes_max);
    let operations = chooser.choose("operation-bytes-max", &mut config.operation_bytes_max, chosen);
    let mut work = (usable / 3).min(WORK_BYTES_MAX) + operations.saturating_sub(chosen);
    if value > usual.value_bytes_max && VALUE_COPIES * value > work {
        chooser.raised.push("value-bytes-max");
        work = VALUE_COPIES * value;
    }

    let mut indexes = config.index_bytes_max();
    let indexes = chooser.choose("search-memory-bytes", &mut indexes, config.memory.index_bytes)
        + config.index_margin_bytes().min(usize::MAX / 64);
    let chosen = (usable / 32).min(usual.follower_backlog_bytes);
    // There is a backlog for Redis 8, and one for other followers.
    let backlogs = 2 * chooser.choose("follower-backlog-bytes", &mut config.follower_backlog_bytes, chosen);
    let tables = 2 * config.memory.table_bytes + config.memory.script_cache_bytes;
    let cache_databases = match config.cache_databases.is_empty() {
        true => 0,
        false => {
            chooser.choose("cache-maxmemory", &mut config.cache_bytes_max, usable / CACHE_DATABASES_DIVISOR)
        }
    };
    let others = work + indexes + backlogs + tables + cache_databases;

    // The caches give way to all other parts, down to a least size. Filters take up to half as much as the owner cache.
    let (least, with_filters) = (usable / 64, |bytes: usize| bytes + bytes / 2);
    let wanted = |usual, divisor| scale(usual, total, FRONTEND_BASE, divisor);
    let owner_least = if reader.is_set("owner-cache-bytes") { config.owner_cache_bytes } else { least };
    let room = usable.saturating_sub(others + with_filters(owner_least.min(usable))).max(least);
    let chosen = wanted(usual.collection_memory_bytes, COLLECTIONS_DIVISOR).min(usable / 10).min(room);
    let collections = chooser.choose("collection-memory-bytes", &mut config.collection_memory_bytes, chosen);
    let room = (usable.saturating_sub(others + collections) / 3 * 2).max(least);
    let chosen = wanted(usual.owner_cache_bytes, OWNER_CACHE_DIVISOR).min(room);
    let owner = with_filters(chooser.choose("owner-cache-bytes", &mut config.owner_cache_bytes, chosen));

    let plan = chooser.plan(memory, total - usable + others + collections + owner);
    config.memory.headroom = Headroom::new(plan.ceiling());
    plan
}

/// Chooses a worker's limits on memory, except for those that are set. All its settings must be in `config`.
pub(super) fn plan_worker(reader: &Reader<'_>, config: &mut tercet_worker::Config, memory: u64) -> Plan {
    let usual = tercet_worker::Config::default();
    let mut chooser = Chooser { is_set: &|key| reader.is_set(key), raised: Vec::new() };
    let memory = addressable(memory);
    let total = memory.max(MEMORY_MIN);
    let usable = total - PROGRAM_BYTES - MEMTABLE_BYTES - reserve(total);

    // Writes and copied rows have a queue each, and a frontend has two streams with large replies.
    let chosen = (usable / 5).min(usual.queue_bytes_max);
    config.reply_bytes_max = (usable / 8).min(usual.reply_bytes_max);
    let others =
        2 * (chooser.choose("queue-bytes-max", &mut config.queue_bytes_max, chosen) + config.reply_bytes_max);
    let room = usable.saturating_sub(others).max(usable / 64);
    let chosen = scale(usual.cache_bytes, total, WORKER_BASE, ROW_CACHE_DIVISOR).min(room);
    let cache = chooser.choose("cache-bytes", &mut config.cache_bytes, chosen);
    chooser.plan(memory, total - usable + others + cache)
}

/// Chooses the limits of a frontend and a worker that share one process. The worker gets little, because the frontend's
/// cache answers most reads, and PostgreSQL has one too.
pub(super) fn plan_both(
    reader: &Reader<'_>,
    frontend: &mut tercet_config::Config,
    worker: &mut tercet_worker::Config,
    memory: u64,
) -> Plan {
    let for_worker = (memory / 4).clamp(MEMORY_MIN as u64, WORKER_BASE as u64);
    let mut plan = plan_frontend(reader, frontend, memory.saturating_sub(for_worker));
    let Plan { needed, raised, .. } = plan_worker(reader, worker, for_worker);
    (plan.memory, plan.needed) = (addressable(memory), plan.needed + needed);
    plan.raised.extend(raised);
    // The headroom is measured for the whole process.
    frontend.memory.headroom = Headroom::new(plan.ceiling());
    plan
}

/// The size of a cache that has `usual` bytes in `base` bytes of memory. With less memory it shrinks in proportion.
/// With more, it grows by a share of the excess.
fn scale(usual: usize, memory: usize, base: usize, divisor: usize) -> usize {
    (usual as u64 * memory.min(base) as u64 / base as u64) as usize + memory.saturating_sub(base) / divisor
}

/// How `tercet up` divides its memory, in bytes. `None` means that the memory is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LocalMemory {
    pub(crate) per_frontend: Option<u64>,
    /// The memory of one worker and its PostgreSQL together.
    pub(crate) per_worker: Option<u64>,
}

impl LocalMemory {
    /// The least memory that gives each of so many frontends and workers enough.
    pub(super) fn least(frontends: usize, workers: usize) -> u64 {
        2 * frontends.max(workers) as u64 * MEMORY_MIN as u64
    }

    /// Divides `memory` among the parts of a local cluster: the frontends share one half, and the workers the
    /// other.
    pub(crate) fn divide(memory: Option<u64>, frontends: usize, workers: usize) -> Self {
        let each = |count: usize| memory.map(|memory| (memory / 2 / count.max(1) as u64).max(1));
        Self { per_frontend: each(frontends), per_worker: each(workers) }
    }
}

/// The sentence with which a frontend or a worker reports the sizes of its caches and queues.
pub(crate) fn report(plan: Option<&Plan>, caches: &[(&str, usize)]) -> String {
    let sizes = caches.iter().map(|(setting, bytes)| format!("{setting} is {}", HumanBytes(*bytes as u64)));
    let memory = plan.map_or("an unknown amount".to_owned(), |plan| HumanBytes(plan.memory()).to_string());
    format!("counting on {memory} of memory: {}", Vec::from_iter(sizes).join(", "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::flags;
    use super::super::{frontend, local, worker};
    use super::*;

    const GIB: u64 = 1 << 30;

    fn frontend_config(pairs: &[(&str, &str)]) -> tercet_config::Config {
        frontend::read(flags(&[pairs, &[("workers", "a,b,c")]].concat()), &BTreeMap::new()).unwrap().config
    }

    fn frontend_plan(pairs: &[(&str, &str)]) -> Plan {
        let pairs = [pairs, &[("workers", "a,b,c")]].concat();
        frontend::read(flags(&pairs), &BTreeMap::new()).unwrap().plan.unwrap()
    }

    fn worker_plan(pairs: &[(&str, &str)]) -> Plan {
        let pairs = [pairs, &[("id", "a"), ("postgres", "host=/")]].concat();
        worker::read(flags(&pairs), &BTreeMap::new()).unwrap().plan.unwrap()
    }

    fn plans(pairs: &[(&str, &str)]) -> [Plan; 2] {
        [frontend_plan(pairs), worker_plan(pairs)]
    }

    /// The owner cache and the memory for collections, in MiB.
    fn frontend_caches(pairs: &[(&str, &str)]) -> [usize; 2] {
        let config = frontend_config(pairs);
        [config.owner_cache_bytes >> 20, config.collection_memory_bytes >> 20]
    }

    /// The row cache, in MiB.
    fn worker_cache(pairs: &[(&str, &str)]) -> usize {
        let pairs = [pairs, &[("id", "a"), ("postgres", "host=/")]].concat();
        worker::read(flags(&pairs), &BTreeMap::new()).unwrap().config.cache_bytes >> 20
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
            [("384MiB", [31, 27], 72), ("1536MiB", [128, 128], 384), ("24GiB", [7_808, 1_952], 4_224)]
        {
            let pairs = [("memory-bytes", memory)];
            assert_eq!((frontend_caches(&pairs), worker_cache(&pairs)), (frontend, worker), "{memory}");
        }
        assert_eq!((frontend_caches(&[]), worker_cache(&[])), ([128, 512], 256), "the memory is unknown");
    }

    #[test]
    fn the_defaults_fit_into_any_memory_from_the_least_on() {
        let sizes = std::iter::successors(Some(MEMORY_MIN), |bytes| Some(bytes + bytes / 7));
        for memory in sizes.take_while(|bytes| *bytes < 1 << 42) {
            let text = memory.to_string();
            for plan in plans(&[("memory-bytes", &text)]) {
                assert_eq!((plan.excess(), plan.ceiling()), (None, memory - memory / 8), "{plan:?}");
            }
        }
        assert!(plans(&[("memory-bytes", "128MiB")]).iter().all(|plan| plan.excess().is_some()));
    }

    #[test]
    fn a_limit_that_cannot_be_kept_is_broken_but_a_small_machine_is_no_limit() {
        let breaks = |pairs: &[(&str, &str)]| plans(pairs).map(|plan| plan.breaks_limit(false));
        assert_eq!(breaks(&[("memory-bytes", "255MiB")]), [true; 2]);
        assert_eq!(breaks(&[("memory-bytes", "256MiB")]), [false; 2]);
        let raised = frontend_plan(&[("memory-bytes", "1GiB"), ("owner-cache-bytes", "2GiB")]);
        assert!(raised.breaks_limit(false));
        let of_machine = Plan { is_set: false, ..raised };
        assert_eq!([false, true].map(|is_confined| of_machine.breaks_limit(is_confined)), [false, true]);
    }

    #[test]
    fn plenty_of_memory_lowers_no_limit_that_refuses_work() {
        let (config, usual) = (frontend_config(&[("memory-bytes", "10GiB")]), frontend_config(&[]));
        let limits = |config: &tercet_config::Config| {
            let MemoryLimits { input_bytes, input_passes, read_ahead_bytes, lua_bytes, .. } = config.memory;
            let MemoryLimits { query_bytes, kept_writes_bytes, transit_bytes, .. } = config.memory;
            [
                [input_bytes, input_passes, read_ahead_bytes, lua_bytes],
                [query_bytes, kept_writes_bytes, transit_bytes, config.operation_bytes_max],
                [
                    config.index_bytes_max(),
                    config.index_margin_bytes(),
                    config.follower_backlog_bytes,
                    config.memory.site_frame_bytes.min(3 * config.value_bytes_max),
                ],
            ]
        };
        assert_eq!(limits(&config), limits(&usual));
    }

    #[test]
    fn explicit_settings_stay_and_leave_less_for_the_caches() {
        let memory = ("memory-bytes", "24GiB");
        assert_eq!(frontend_caches(&[memory, ("owner-cache-bytes", "0")]), [0, 1_952]);
        assert_eq!(frontend_caches(&[memory, ("owner-cache-bytes", "30GiB")]), [30_720, 335]);
        assert_eq!(frontend_caches(&[memory, ("collection-memory-bytes", "20GiB")]), [335, 20_480]);
        assert_eq!(frontend_caches(&[memory, ("search-memory-bytes", "8GiB")]), [2_773, 1_952]);
        assert_eq!(worker_cache(&[memory, ("cache-bytes", "0")]), 0);
        assert_eq!(worker_cache(&[memory, ("queue-bytes-max", "24GiB")]), 334);
    }

    #[test]
    fn a_setting_that_cannot_fit_is_named_and_raises_the_ceiling() {
        for (role, key) in [
            (0, "search-memory-bytes"),
            (0, "owner-cache-bytes"),
            (0, "collection-memory-bytes"),
            (0, "operation-bytes-max"),
            (0, "follower-backlog-bytes"),
            (1, "cache-bytes"),
            (1, "queue-bytes-max"),
        ] {
            let plan = |size| match role {
                0 => frontend_plan(&[("memory-bytes", "1GiB"), (key, size)]),
                _ => worker_plan(&[("memory-bytes", "1GiB"), (key, size)]),
            };
            assert_eq!(plan("100MiB").excess(), None, "{key}");
            let (_, advice) = plan("1GiB").excess().unwrap();
            assert!(
                advice.ends_with(&format!("remove `{key}`")) && plan("1GiB").ceiling() > 1 << 30,
                "{advice}"
            );
        }
        let plan = frontend_plan(&[("memory-bytes", "1GiB"), ("value-bytes-max", "512MiB")]);
        assert!(plan.excess().unwrap().1.ends_with("`value-bytes-max`"));
    }

    #[test]
    fn frontends_on_different_machines_agree_on_the_shared_settings() {
        let shared = |memory| frontend_config(&[("memory-bytes", memory)]).shared_settings();
        assert_eq!(shared("512MiB"), shared("512GiB"));
    }

    #[test]
    fn a_local_cluster_refuses_a_limit_that_it_cannot_keep_and_warns_on_a_small_machine() {
        let settings = |memory: &str| {
            let environment = BTreeMap::from([("TERCET_MEMORY_BYTES", memory)]);
            let supplied = |_: &mut Reader<'_>| local::Supplied::default();
            local::read(None, &environment, supplied).unwrap()
        };
        assert_eq!(settings("1536MiB").check_memory(3, 3, true).unwrap(), [""; 0]);
        for (memory, frontends, workers) in
            [("512MiB", 1, 3), ("1535MiB", 1, 3), ("1536MiB", 4, 3), ("1536MiB", 1, 4)]
        {
            let refusal = settings(memory).check_memory(frontends, workers, false).unwrap_err().to_string();
            let least = HumanBytes(LocalMemory::least(frontends, workers));
            assert!(refusal.contains(&format!("needs {least}")), "{refusal}");
        }
        let small_machine = local::LocalSettings { parts: Default::default(), ..settings("1GiB") };
        assert_eq!(small_machine.check_memory(1, 4, false).unwrap().len(), 1);
        assert!(small_machine.check_memory(1, 4, true).is_err());
    }

    #[test]
    fn the_parts_of_a_local_cluster_share_its_memory() {
        let divided = LocalMemory::divide(Some(24 * GIB), 2, 4);
        assert_eq!(divided, LocalMemory { per_frontend: Some(6 * GIB), per_worker: Some(3 * GIB) });
    }
}
