//! `maxmemory`: the limit, the size of the data, and what follows from them for a write.
//!
//! The workers know the size, and the coordinator's eviction asks them. In between, every write
//! adds what it has changed. A blind write cannot subtract what it replaces, and expiry goes unseen,
//! so this estimate errs on the high side. Alone it only decides when to ask again and when writers
//! wait: keys are evicted, and writes refused, only as far as the workers confirm it.
//!
//! Under `tercet serve`, the room in the database is a second limit on the same size, and the lower one
//! [is in effect](Settings::effective_max).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};

use crate::eviction::EvictionPolicy;
use serde::{Deserialize, Serialize};
use tercet_common::{Content, Key, Row};
use tokio::sync::watch;

/// The divisor that gives the slack: writers may exceed the limit by this fraction of it before they wait for
/// eviction, or by [`SLACK_BYTES_MIN`] if that is more.
const SLACK_SHARE: i64 = 16;
const SLACK_BYTES_MIN: i64 = 256 * 1024;
/// A sampled count agrees with the estimate if they differ by at most this fraction. It is less than the slack, so an
/// estimate at which writers wait agrees only with a sample that exceeds the limit.
pub const TOLERANCE_SHARE: i64 = 2 * SLACK_SHARE;

/// The limit `maxmemory` and the estimated size of the data, shared between writers and eviction.
#[derive(smart_default::SmartDefault)]
pub struct SizeLimit {
    state: watch::Sender<State>,
    /// The size in bytes above which writes are refused if nothing can be evicted, or 0 unless the limit
    /// [is enforced](Settings::is_enforced). It is a copy from the settings, which commands read without a lock.
    bytes_max: AtomicI64,
    /// The estimated size of the data in this frontend's shards, in bytes.
    size: AtomicI64,
    /// The bytes in other frontends' shards that count against the limit here. `excused` has the rest of
    /// their size.
    elsewhere: AtomicI64,
    excused: AtomicI64,
    /// The value of `size`, in bytes, from which on writers wait for fresh sizes of the other shards.
    #[default(i64::MAX.into())]
    own_ceiling: AtomicI64,
    /// The size in bytes, other shards included, from which on writers wait for counting and eviction to
    /// catch up.
    #[default(i64::MAX.into())]
    ceiling: AtomicI64,
    /// Whether the last count was above the limit and found nothing to evict. Writes are then refused while
    /// the size is above the limit.
    is_stuck: AtomicBool,
    /// The number of keys that were evicted since the statistics were reset.
    evicted_keys: AtomicU64,
    /// `maxmemory-samples`: how many keys are looked at for each that is evicted.
    #[default(5.into())]
    samples: AtomicU32,
}

#[derive(Default)]
struct State {
    settings: Settings,
    /// The last [`Settings::version`] whose limit has been met, or found out of reach.
    enforced: u64,
    /// The bytes in this frontend's shards at the last count under these settings, less those evicted since.
    /// `None` before that count, and after a failure.
    counted: Option<i64>,
    /// Whether this frontend had to evict in its last round, and found no key to evict.
    is_exhausted: bool,
}

/// The size of a frontend's shards and its settings for `maxmemory`, as it reports them to the other
/// frontends.
#[derive(Serialize, Deserialize)]
pub struct Holding {
    pub bytes_max: i64,
    pub policy: String,
    pub estimate: i64,
    /// The bytes of `estimate` that a count by the workers has confirmed.
    pub confirmed: i64,
    pub can_evict: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    /// The limit `maxmemory` in bytes, or 0 for no limit.
    pub bytes_max: i64,
    pub policy: EvictionPolicy,
    /// The room in the database of `tercet serve`. It is `None` in a cluster.
    pub database: Option<DatabaseRoom>,
    /// A number that rises with each change of the settings and with each flush. Both invalidate a count that
    /// is under way. A [change of the room](SizeLimit::move_room) does not.
    pub version: u64,
}

/// The sizes of the data, in bytes, that a single database has room for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DatabaseRoom {
    /// The size at which it is full.
    pub bytes_max: i64,
    /// The size that leaves room for the rows of evicted keys.
    pub cache_bytes_max: i64,
}

impl Settings {
    /// The size in bytes from which keys are evicted or, without eviction, writes are refused. It is the lower of
    /// `maxmemory` and the room in the database, and 0 if there is neither.
    pub fn effective_max(self) -> i64 {
        self.lower_of(
            self.database.map(|room| if self.evicts() { room.cache_bytes_max } else { room.bytes_max }),
        )
    }

    /// The size in bytes above which writes are refused if the policy finds nothing to evict. Such a store has no
    /// turnover, so it may use all the room in the database.
    fn refusing_max(self) -> i64 {
        self.lower_of(self.database.map(|room| room.bytes_max))
    }

    /// The figure for [`SizeLimit::bytes_max`].
    fn enforced_max(self) -> i64 {
        if self.is_enforced() { self.refusing_max() } else { 0 }
    }

    fn lower_of(self, room: Option<i64>) -> i64 {
        room.filter(|room| self.bytes_max == 0 || *room < self.bytes_max).unwrap_or(self.bytes_max)
    }

    /// Whether the room in the database sets [`Self::effective_max`], and not `maxmemory`.
    pub fn is_set_by_database(self) -> bool {
        self.effective_max() != self.bytes_max
    }

    /// Whether it is the room in the database, and not `maxmemory`, for which writes [are refused](Verdict::Refuse).
    pub fn is_refused_by_database(self) -> bool {
        self.refusing_max() != self.bytes_max
    }

    pub fn evicts(self) -> bool {
        self.policy.order().is_some()
    }

    /// Whether the frontend has to follow the data's size. A database that is merely full needs no counts here, since its
    /// worker reports that.
    pub fn is_enforced(self) -> bool {
        self.bytes_max > 0 || self.evicts() && self.database.is_some()
    }

    pub fn slack(self) -> i64 {
        SLACK_BYTES_MIN.max(self.effective_max() / SLACK_SHARE)
    }

    fn ceiling(self) -> i64 {
        self.effective_max().saturating_add(self.slack())
    }
}

/// The decision that `maxmemory` makes for a command that may add data: it runs, waits or is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Proceed,
    /// The command must wait until counting or eviction has caught up.
    Wait,
    Refuse,
}

/// How a round of counting and eviction has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum EvictionResult {
    /// This frontend has evicted its share of the excess, or there was none.
    Done,
    /// This frontend has nothing to evict, but another one may have.
    Exhausted,
    /// No frontend has anything to evict, so writes are refused while the data exceeds the limit.
    Stuck,
}

/// A key's size towards the limit: the same as MEMORY USAGE.
pub fn size_of_key(key: &Key, content: &Content) -> i64 {
    match content {
        Content::Tombstone => 0,
        _ if key.database().is_hidden() => 0,
        _ => Row::weight_of(key, content.data_len()) as i64,
    }
}

impl SizeLimit {
    /// Whether a limit [is enforced](Settings::is_enforced), so that the size of the data is estimated.
    pub fn is_set(&self) -> bool {
        self.bytes_max.load(Relaxed) > 0
    }

    pub fn settings(&self) -> Settings {
        self.state.borrow().settings
    }

    /// The estimated size of the whole cluster's data, in bytes. `None` without a limit, because no estimate
    /// is kept then.
    pub fn size(&self) -> Option<i64> {
        self.is_set().then(|| (self.limited_size() + self.excused.load(Relaxed)).max(0))
    }

    pub fn samples(&self) -> u32 {
        self.samples.load(Relaxed)
    }

    pub fn set_samples(&self, samples: u32) {
        self.samples.store(samples, Relaxed);
    }

    pub fn evicted_keys(&self) -> u64 {
        self.evicted_keys.load(Relaxed)
    }

    pub fn count_eviction(&self) {
        self.evicted_keys.fetch_add(1, Relaxed);
    }

    /// Resets the number of evicted keys, and returns it.
    pub fn take_evicted_keys(&self) -> u64 {
        self.evicted_keys.swap(0, Relaxed)
    }

    pub fn own_size(&self) -> i64 {
        self.size.load(Relaxed)
    }

    /// The estimated size in bytes that is compared with the limit: this frontend's shards, and the part of
    /// the others that counts here.
    pub fn limited_size(&self) -> i64 {
        self.own_size() + self.elsewhere.load(Relaxed)
    }

    pub fn holding(&self) -> Option<Holding> {
        let State { settings: Settings { bytes_max, policy, .. }, counted, is_exhausted, .. } =
            *self.state.borrow();
        let estimate = self.own_size().max(0);
        let confirmed = counted?.min(estimate);
        let can_evict = policy.order().is_some() && confirmed > 0 && !is_exhausted;
        Some(Holding { bytes_max, policy: policy.to_string(), estimate, confirmed, can_evict })
    }

    /// Records the size of the other frontends' shards: `elsewhere` bytes count against the limit here, and
    /// `excused` bytes do not. Writers may add `allowance` bytes before they wait for the next report.
    /// Ignored if `settings` are outdated.
    pub fn hear(&self, settings: Settings, elsewhere: i64, excused: i64, allowance: i64) {
        self.if_current(settings, |_| {
            self.lower_ceiling(settings, (self.elsewhere.load(Relaxed) - elsewhere).max(0));
            self.elsewhere.store(elsewhere, Relaxed);
            self.excused.store(excused, Relaxed);
            self.own_ceiling.store(self.own_size().saturating_add(allowance), Relaxed);
        });
    }

    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Relaxed)
    }

    /// Decides from the estimated size whether a command that may add data runs, waits for eviction, or is
    /// refused. It takes no lock.
    pub fn verdict(&self) -> Verdict {
        let bytes_max = self.bytes_max.load(Relaxed);
        if bytes_max == 0 {
            return Verdict::Proceed;
        }
        let size = self.limited_size();
        match self.is_stuck() {
            true if size > bytes_max => Verdict::Refuse,
            false if size >= self.ceiling.load(Relaxed) => Verdict::Wait,
            _ if self.own_size() >= self.own_ceiling.load(Relaxed) => Verdict::Wait,
            _ => Verdict::Proceed,
        }
    }

    /// Changes the settings, invalidates the last count, and returns the new settings. No write is refused,
    /// or waits for eviction, until the next count.
    pub fn change(&self, change: impl FnOnce(&mut Settings)) -> Settings {
        let mut changed = Settings::default();
        self.state.send_modify(|State { settings, counted, is_exhausted, .. }| {
            (*counted, *is_exhausted) = (None, false);
            change(settings);
            settings.version += 1;
            self.bytes_max.store(settings.enforced_max(), Relaxed);
            self.ceiling.store(i64::MAX, Relaxed);
            self.is_stuck.store(false, Relaxed);
            changed = *settings;
        });
        changed
    }

    /// Replaces the room in the database, which must have been [set](Self::change) before. The room changes often while
    /// the database fills. So counts and evictions that are under way go on, and the next round has the new figures.
    pub fn move_room(&self, room: DatabaseRoom) {
        self.state.send_modify(|State { settings, .. }| {
            settings.database = Some(room);
            self.bytes_max.store(settings.enforced_max(), Relaxed);
        });
    }

    /// Whether a count or an eviction that began under these settings is still valid.
    pub fn is_current(&self, settings: Settings) -> bool {
        self.settings().version == settings.version
    }

    /// Invalidates the last count of the data's size. Call it when any number of keys may be gone, as after a
    /// flush.
    pub fn flushed(&self) {
        self.change(|_| {});
    }

    pub fn grow(&self, bytes: i64) {
        if bytes != 0 {
            self.size.fetch_add(bytes, Relaxed);
        }
    }

    /// Waits until there is a limit.
    pub async fn until_set(&self) {
        _ = self.state.subscribe().wait_for(|state| state.settings.is_enforced()).await;
    }

    /// Waits until the present limit has been met, or writes are refused for it.
    pub async fn until_enforced(&self) {
        let version = self.settings().version;
        let is_done = |state: &State| state.enforced >= version || !state.settings.is_enforced();
        _ = self.state.subscribe().wait_for(is_done).await;
    }

    /// Begins a count of this frontend's data. Call it before the workers are asked, and call the returned
    /// function with their answer in bytes.
    ///
    /// The answer may include any part of the writes in between. The estimate stays if that explains the
    /// difference. Otherwise it becomes the answer plus those writes.
    pub fn begin_count(&self, settings: Settings) -> impl FnOnce(i64) {
        let before = self.size.load(Relaxed);
        move |counted| {
            let after = self.size.load(Relaxed);
            let is_explained = (before.min(after)..=before.max(after)).contains(&counted);
            let error = if is_explained { 0 } else { counted - before };
            self.size.fetch_add(error, Relaxed);
            self.confirm(settings, counted);
        }
    }

    /// Begins a check of the estimate by a sampled count. It is called like [`Self::begin_count`], but leaves the
    /// estimate as it is, because the sample may be the one that is wrong.
    ///
    /// If the two agree, the returned function confirms the lower one and returns it. Otherwise only an exact count can
    /// tell the size.
    pub fn begin_check(&self, settings: Settings) -> impl FnOnce(i64) -> Option<i64> {
        let before = self.own_size();
        move |sampled| {
            let (after, tolerance) = (self.own_size(), sampled / TOLERANCE_SHARE);
            let agrees = (before.min(after) - tolerance..=before.max(after) + tolerance).contains(&sampled);
            agrees.then_some(sampled.min(after)).inspect(|bytes| self.confirm(settings, *bytes))
        }
    }

    fn confirm(&self, settings: Settings, bytes: i64) {
        self.if_current(settings, |state| {
            state.counted = Some(bytes);
            self.ceiling.store(settings.ceiling().max(self.limited_size()), Relaxed);
        });
    }

    /// Lowers the size at which writers wait by half of the `freed` bytes, but not below the limit plus its
    /// slack. Far above the limit, as after it was lowered, writers thus go on, and the size falls all the
    /// same.
    fn lower_ceiling(&self, settings: Settings, freed: i64) {
        self.ceiling.store(settings.ceiling().max(self.ceiling.load(Relaxed) - freed / 2), Relaxed);
    }

    pub fn freed(&self, settings: Settings, bytes: i64) {
        self.if_current(settings, |state| {
            (state.counted, state.is_exhausted) = (state.counted.map(|counted| counted - bytes), false);
            self.is_stuck.store(false, Relaxed);
            self.lower_ceiling(settings, bytes);
        });
    }

    pub fn conclude(&self, settings: Settings, outcome: EvictionResult) {
        self.if_current(settings, |state| {
            self.is_stuck.store(outcome == EvictionResult::Stuck, Relaxed);
            state.is_exhausted = outcome != EvictionResult::Done;
            state.enforced = settings.version;
        });
    }

    /// Lets writers go on while counts or evictions fail. Keys that have a quorum stay available.
    pub fn suspend(&self) {
        self.state.send_modify(|state| state.counted = None);
        self.ceiling.store(i64::MAX, Relaxed);
    }

    fn if_current(&self, settings: Settings, update: impl FnOnce(&mut State)) {
        self.state.send_modify(|state| {
            if state.settings.version == settings.version {
                update(state);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i64 = 1 << 20;

    fn counted(bytes_max: i64, size: i64) -> (SizeLimit, Settings) {
        let limit = SizeLimit::default();
        let settings = limit.change(|settings| settings.bytes_max = bytes_max);
        limit.begin_count(settings)(size);
        (limit, settings)
    }

    fn after(limit: &SizeLimit, bytes: i64) -> Verdict {
        limit.grow(bytes);
        limit.verdict()
    }

    #[test]
    fn an_estimate_makes_writers_wait_and_only_a_count_refuses_them() {
        let (limit, settings) = counted(16 * MIB, 15 * MIB);
        assert_eq!(after(&limit, 2 * MIB - 1), Verdict::Proceed);
        assert_eq!(after(&limit, 1), Verdict::Wait);
        limit.conclude(settings, EvictionResult::Stuck);
        assert_eq!(limit.verdict(), Verdict::Refuse);
        assert_eq!(after(&limit, -MIB), Verdict::Proceed, "a deletion helps at once");
        assert_eq!(after(&limit, 1), Verdict::Refuse);
    }

    #[test]
    fn the_lower_of_maxmemory_and_the_room_in_the_database_is_in_effect() {
        for (bytes_max, policy, has_database, effective, is_enforced) in [
            (0, "allkeys-lru", false, 0, false),
            (900, "allkeys-lru", false, 900, true),
            (0, "noeviction", true, 800, false),
            (900, "noeviction", true, 800, true),
            (0, "allkeys-lru", true, 600, true),
            (700, "allkeys-lru", true, 600, true),
            (500, "allkeys-lru", true, 500, true),
        ] {
            let database = has_database.then_some(DatabaseRoom { bytes_max: 800, cache_bytes_max: 600 });
            let settings = Settings { bytes_max, policy: policy.parse().unwrap(), database, version: 0 };
            assert_eq!(
                (settings.effective_max(), settings.is_enforced()),
                (effective, is_enforced),
                "{settings:?}"
            );
        }
    }

    #[test]
    fn a_store_with_nothing_to_evict_may_use_all_the_room_in_the_database() {
        let limit = SizeLimit::default();
        let settings = limit.change(|settings| {
            settings.policy = "volatile-lru".parse().unwrap();
            settings.database = Some(DatabaseRoom { bytes_max: 16 * MIB, cache_bytes_max: 12 * MIB });
        });
        limit.begin_count(settings)(12 * MIB);
        assert_eq!(after(&limit, MIB), Verdict::Wait);
        limit.conclude(settings, EvictionResult::Stuck);
        assert_eq!(after(&limit, 3 * MIB), Verdict::Proceed);
        assert_eq!(after(&limit, 1), Verdict::Refuse);
    }

    #[test]
    fn a_change_of_the_room_neither_releases_the_writers_nor_voids_an_eviction() {
        let (limit, room) = (SizeLimit::default(), |mib| DatabaseRoom {
            bytes_max: 2 * mib * MIB,
            cache_bytes_max: mib * MIB,
        });
        let settings = limit.change(|settings| {
            settings.policy = "allkeys-lru".parse().unwrap();
            settings.database = Some(room(32));
        });
        limit.begin_count(settings)(40 * MIB);
        limit.move_room(room(31));
        assert_eq!((limit.verdict(), limit.settings().effective_max()), (Verdict::Wait, 31 * MIB));
        assert!(limit.is_current(settings));
        limit.freed(settings, 2 * MIB);
        assert_eq!(after(&limit, -2 * MIB), Verdict::Proceed);
        assert_eq!(after(&limit, MIB), Verdict::Wait);
    }

    #[test]
    fn writers_cannot_outrun_the_news_of_other_shards() {
        let (limit, settings) = counted(16 * MIB, 0);
        limit.hear(settings, 0, 0, MIB);
        assert_eq!(after(&limit, MIB), Verdict::Wait);
        limit.hear(settings, 16 * MIB, 0, MIB);
        assert_eq!((limit.size(), limit.verdict()), (Some(17 * MIB), Verdict::Wait));
        limit.hear(settings, 10 * MIB, 6 * MIB, MIB);
        assert_eq!((limit.size(), limit.verdict()), (Some(17 * MIB), Verdict::Proceed));
        assert_eq!(limit.holding().map(|own| (own.estimate, own.confirmed)), Some((MIB, 0)));
    }

    #[test]
    fn far_above_the_limit_writers_get_half_of_what_is_freed() {
        let (limit, settings) = counted(16 * MIB, 100 * MIB);
        assert_eq!(limit.verdict(), Verdict::Wait);
        limit.freed(settings, 2 * MIB);
        assert_eq!(after(&limit, -2 * MIB), Verdict::Proceed);
        assert_eq!(after(&limit, MIB), Verdict::Wait);
        limit.suspend();
        assert_eq!(limit.verdict(), Verdict::Proceed);
    }

    #[test]
    fn a_count_keeps_the_writes_during_it_and_is_void_after_a_flush() {
        let (limit, settings) = counted(MIB, 500);
        let end_count = limit.begin_count(settings);
        after(&limit, 30);
        limit.flushed();
        end_count(9 * MIB);
        limit.conclude(settings, EvictionResult::Stuck);
        assert_eq!((limit.size(), limit.verdict()), (Some(9 * MIB + 30), Verdict::Proceed));
    }

    #[test]
    fn a_sample_confirms_the_lower_figure_or_none_and_never_changes_the_estimate() {
        for (sampled, confirmed) in [(60, None), (63, Some(63)), (66, Some(65)), (68, None), (-1, None)] {
            let (limit, settings) = counted(64 * MIB, 50 * MIB);
            limit.grow(14 * MIB);
            let end_check = limit.begin_check(settings);
            limit.grow(MIB);
            assert_eq!(end_check(sampled * MIB), confirmed.map(|size| size * MIB), "{sampled}");
            let Holding { estimate, confirmed: reported, .. } = limit.holding().unwrap();
            assert_eq!((estimate, reported), (65 * MIB, confirmed.unwrap_or(50) * MIB));
        }
    }

    #[test]
    fn a_write_that_a_count_has_seen_is_not_added_twice() {
        for (written, seen) in [(4, 0), (4, 1), (4, 4), (-4, 0), (-4, -4)] {
            let (limit, settings) = counted(16 * MIB, 7 * MIB);
            let end_count = limit.begin_count(settings);
            limit.grow(written * MIB);
            end_count((7 + seen) * MIB);
            assert_eq!(limit.size(), Some((7 + written) * MIB), "{seen} of {written}");
        }
    }
}
