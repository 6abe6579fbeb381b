//! The limit on the files of a schema in a shared database, whose disk the worker cannot see. Pure: sizes and times go
//! in, and out come the room for data, the writers' waits, and when to vacuum.
//!
//! Suppose that the files have 3 GiB, that a vacuum has left 2 GiB of live rows in them, and that 0.5 GiB have been
//! written since. Then at most 2.5 GiB are *occupied*, whatever those writes have replaced. The rest is free space, which
//! new rows fill before the files grow. Three sizes are kept apart in this way:
//!
//! ```text
//! size            up to   beyond that
//! live keys        9/16   a store that may evict does so
//!                  3/4    the store is full
//! occupied bytes  13/16   writes that add data wait for a vacuum
//! files            7/8    all writes wait for a vacuum; from 15/16 on, the store itself takes nothing more
//! ```
//!
//! Some values fill PostgreSQL's blocks badly, such as those of 1.5 kB. A store of those is full only when their
//! [nominal size](Counted::nominal_bytes) reaches 3/4, or their real one 7/8. The other bounds then move up with the keys.
//!
//! A vacuum begins when half of the room that the last one left is used. While it runs, writers are paced so that the
//! other half lasts. They are refused only if waiting is futile.
//!
//! Free space serves only the [`Area`] that has it. So the files can reach their bound while they are half empty, as
//! when large values follow small ones. The emptiest area is then *packed*, and PostgreSQL cuts off the end of its file.

mod sizes;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use tercet_monitoring::limit::{HeldWrites, LimitReport};

use self::sizes::Density;
pub(super) use self::sizes::{Area, Counted, Files, ROW_EXTRA_BYTES, Sizes, Survey};
use super::Disk;

/// The limit is divided into this many steps. A change of the sizes by less than one is not worth a reaction.
const STEPS: u64 = 64;
/// The size of the files, in steps, below which the routine vacuums suffice.
const VACUUMED_STEPS_MIN: u64 = 32;
/// The room, in steps, below which vacuums run without pauses.
const TIGHT_STEPS: u64 = 16;
const CACHE_STEPS_MAX: u64 = 36;
const LIVE_STEPS_MAX: u64 = 48;
/// The most space, in steps, for keys whose nominal size is within [`LIVE_STEPS_MAX`].
const BULKY_STEPS_MAX: u64 = 56;
const OCCUPIED_STEPS_MAX: u64 = 52;
/// The space, in steps, that logs and dead rows may occupy beside the keys, even if that exceeds [`OCCUPIED_STEPS_MAX`].
const SPARE_STEPS_MIN: u64 = 6;
/// An area is packed even if that takes long, once the files exceed the bound on the occupied bytes by this many steps.
/// Free space below that bound would soon be needed again.
const PACKED_EXCESS_STEPS: u64 = 2;
const FILE_STEPS_MAX: u64 = 56;
/// The size of the files, in steps, at which the store stops, so that the limit does not depend on a frontend.
const STORED_STEPS_MAX: u64 = 60;
/// The least free space, in steps, for which an area is packed: near the limit, and otherwise.
const URGENT_GAIN_STEPS_MIN: u64 = 4;
const GAIN_STEPS_MIN: u64 = 16;
/// The most that is packed between two vacuums, in steps. Each moved value also leaves a dead row of up to a tenth of its
/// size in another area.
const BATCH_STEPS_MAX: u64 = 8;

/// The least time that a vacuum is expected to take, and the least pause before one is repeated for waiting writers.
const VACUUM_TIME_MIN: Duration = Duration::from_secs(1);
/// The time after which vacuums that make no room count as futile. It outlasts the delay with which replaced large values
/// are deleted, and ends before the waiting commands time out.
const FRUITLESS_TIME_MAX: Duration = Duration::from_secs(25);
/// The least pause after a futile vacuum.
const FUTILE_RETRY_AFTER: Duration = Duration::from_secs(30);
/// The pause after a futile vacuum, and after packing, is at least this multiple of the time that it took.
const PAUSE_FACTOR: u32 = 8;
/// The shortest pause for each kibibyte that is worth imposing on writers.
const WRITE_PAUSE_MIN: Duration = Duration::from_micros(10);

/// The order to move an area's live rows to the beginning of its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packing {
    pub(super) area: Area,
    /// The bytes that the area's live rows need.
    pub(super) live_bytes: u64,
    /// The most bytes to move between two vacuums. They fit into the area's free space.
    pub(super) batch_bytes: u64,
    /// The size of the area's file at which to give up, because its free space has turned out to be unusable.
    pub(super) file_bytes_max: u64,
}

/// The account of a schema's files against their limit.
#[derive(Debug)]
pub(super) struct Allowance {
    limit: u64,
    /// The last measurement.
    sizes: Sizes,
    baseline: Baseline,
    density: Density,
    /// The figure for [`LimitReport::data_bytes_max`].
    data_bytes_max: Steady,
    /// The figure for [`LimitReport::cache_bytes_max`].
    cache_bytes_max: Steady,
    /// Whether the room is used up. That ends once half a step is free.
    is_out_of_room: bool,
    vacuums: Vacuums,
    packer: Packer,
    /// The bytes of each [`Area`] that seem free, but that packing has failed to use. Each further try would grow the file.
    unusable: [u64; Area::ALL.len()],
}

/// A figure that follows only changes of over one part in [`STEPS`], because the frontend counts its keys anew after each.
#[derive(Debug, Default)]
struct Steady(u64);

impl Steady {
    fn follow(&mut self, figure: u64) {
        if figure.abs_diff(self.0) > self.0 / STEPS {
            self.0 = figure;
        }
    }
}

/// The state after the last vacuum. Before the first, it is an estimate from the start of the process.
#[derive(Debug)]
struct Baseline {
    /// The bytes of the live rows in each [`Area`]. It is `None` before the first vacuum.
    surveyed: Option<[u64; Area::ALL.len()]>,
    /// The bytes of the live rows in all areas.
    live_bytes: u64,
    /// The bytes that the clients' keys needed.
    key_bytes: u64,
    /// [`Sizes::written`] when the vacuum began. Later writes may have left dead rows that it has not removed.
    written: u64,
    /// The size of all files.
    file_bytes: u64,
}

#[derive(Debug, Default)]
struct Vacuums {
    /// When the running vacuum began, and [`Sizes::written`] at that time.
    running: Option<(Instant, u64)>,
    /// When the last vacuum ended or failed, and how long it took.
    last: Option<(Instant, Duration)>,
    /// Whether the running vacuum has waited long for an older snapshot.
    is_held_back: bool,
    /// When the first vacuum ended without room. It is `None` while no writer waits for a vacuum.
    fruitless_since: Option<Instant>,
    /// Whether vacuums have ended without room for [`FRUITLESS_TIME_MAX`].
    are_futile: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Packer {
    Idle,
    Running { since: Instant, packing: Packing },
    Pausing { until: Instant },
}

impl Allowance {
    /// Creates the allowance of a schema that has these sizes at the start. Until a vacuum has shown better, the keys
    /// are taken to be as compact as keys can be, and all other space to be free. So a takeover evicts no key, and holds
    /// no writer up.
    pub(super) fn new(limit: u64, sizes: Sizes) -> Self {
        let is_vacuum_due = sizes.files.total() >= limit / STEPS * VACUUMED_STEPS_MIN;
        let density = if is_vacuum_due { Density::COMPACT } else { Density::USUAL };
        let key_bytes = density.key_bytes(&sizes);
        let baseline = Baseline {
            surveyed: None,
            live_bytes: key_bytes,
            key_bytes,
            written: sizes.written,
            file_bytes: sizes.files.total(),
        };
        let mut allowance = Self {
            limit,
            sizes,
            baseline,
            density,
            data_bytes_max: Steady::default(),
            cache_bytes_max: Steady::default(),
            is_out_of_room: false,
            vacuums: Vacuums::default(),
            packer: Packer::Idle,
            unusable: [0; Area::ALL.len()],
        };
        allowance.see(sizes);
        allowance
    }

    /// Takes a new measurement.
    pub(super) fn see(&mut self, sizes: Sizes) {
        self.sizes = sizes;
        let [live, bulky] = [LIVE_STEPS_MAX, BULKY_STEPS_MAX]
            .map(|steps| self.density.data_bytes_in(self.steps(steps), &sizes, self.steps(1)));
        let nominal = sizes.counted.data_bytes_in(self.steps(LIVE_STEPS_MAX), self.steps(1));
        self.data_bytes_max.follow(nominal.min(bulky).max(live));
        self.cache_bytes_max.follow(live / LIVE_STEPS_MAX * CACHE_STEPS_MAX);
        self.is_out_of_room = self.room() <= if self.is_out_of_room { self.steps(1) / 2 } else { 0 };
        if !self.is_vacuum_awaited() {
            self.vacuums.fruitless_since = None;
            self.vacuums.are_futile = false;
        }
    }

    /// The keys at the last measurement.
    pub(super) fn counted(&self) -> Counted {
        self.sizes.counted
    }

    fn steps(&self, count: u64) -> u64 {
        self.limit / STEPS * count
    }

    fn written_since_vacuum(&self) -> u64 {
        self.sizes.written.saturating_sub(self.baseline.written)
    }

    /// The size of the files after the last vacuum, or 0 before the first. Files that a vacuum has left above a bound may
    /// still grow a little, so that their free space can be used, and data above a lowered limit can be deleted.
    fn vacuumed_file_bytes(&self) -> u64 {
        self.baseline.surveyed.map_or(0, |_| self.baseline.file_bytes)
    }

    fn occupied_bytes_max(&self) -> u64 {
        let needed = self.baseline.key_bytes + self.density.idle_index_bytes() + self.steps(SPARE_STEPS_MIN);
        needed.clamp(self.steps(OCCUPIED_STEPS_MAX), self.steps(STORED_STEPS_MAX))
    }

    /// The bytes that may still be written before writers have to wait for a vacuum.
    pub(super) fn room(&self) -> u64 {
        let files = self.sizes.files;
        let in_areas = files.in_areas().min(self.baseline.live_bytes + self.written_since_vacuum());
        let occupied = in_areas + files.indexes + files.rest;
        let file_bytes_max = (self.vacuumed_file_bytes() + self.steps(1))
            .clamp(self.steps(FILE_STEPS_MAX), self.steps(STORED_STEPS_MAX));
        let inside = self.occupied_bytes_max().saturating_sub(occupied);
        inside.min(file_bytes_max.saturating_sub(files.total()))
    }

    /// Whether so little room is left that vacuums must not pause. In files of gigabytes, one that does outlasts the
    /// writers' patience.
    pub(super) fn is_tight(&self) -> bool {
        self.room() < self.steps(TIGHT_STEPS)
    }

    fn held(&self) -> HeldWrites {
        let file_bytes_max = self.steps(FILE_STEPS_MAX).max(self.vacuumed_file_bytes() + self.steps(2));
        match self.is_out_of_room {
            _ if self.sizes.files.total() >= file_bytes_max => HeldWrites::All,
            true => HeldWrites::Growing,
            false => HeldWrites::None,
        }
    }

    fn is_blocked(&self) -> bool {
        self.vacuums.is_held_back || self.vacuums.are_futile
    }

    /// Whether nothing at all may be stored. All clients' writes are held before that, and a vacuum ends it.
    pub(super) fn is_used_up(&self) -> bool {
        self.sizes.files.total() >= self.steps(STORED_STEPS_MAX).max(self.baseline.file_bytes + self.steps(3))
    }

    /// Returns the pause for each kibibyte at which the room lasts for as long as a vacuum takes. The pause grows as the
    /// room shrinks, so writers slow down steadily, and do not all stop for the rest of a long vacuum.
    fn write_pause(&self, now: Instant) -> Duration {
        let Some((began, _)) = self.vacuums.running.filter(|_| !self.is_blocked() && !self.is_out_of_room)
        else {
            return Duration::ZERO;
        };
        let last_took = self.vacuums.last.map_or_default(|(_, took)| took);
        let expected = VACUUM_TIME_MIN.max(last_took).max(now - began);
        let pause = expected.div_f64((self.room() / 1024).max(1) as f64);
        if pause < WRITE_PAUSE_MIN { Duration::ZERO } else { pause }
    }

    pub(super) fn report(&self, now: Instant) -> LimitReport {
        LimitReport {
            data_bytes: self.sizes.counted.bytes,
            data_bytes_max: self.data_bytes_max.0,
            cache_bytes_max: self.cache_bytes_max.0,
            pause: self.write_pause(now),
            held: self.held(),
            is_blocked: self.is_blocked(),
        }
    }

    /// Shows the allowance as a disk of the limit's size, whose reserve is a quarter. Dead rows count only while no
    /// vacuum can remove them.
    pub(super) fn as_disk(&self) -> Disk {
        let reserve = self.steps(STEPS - LIVE_STEPS_MAX);
        let used = self.sizes.counted.bytes as f64 / self.data_bytes_max.0 as f64;
        let for_keys = (self.steps(LIVE_STEPS_MAX) as f64 * (1.0 - used).max(0.0)) as u64;
        let free_bytes = match if self.is_blocked() { for_keys.min(self.room()) } else { for_keys } {
            0 => self.limit.saturating_sub(self.sizes.files.total()).min(reserve),
            room => room + reserve,
        };
        Disk { free_bytes, total_bytes: self.limit }
    }

    /// Whether held writes depend on a vacuum alone. Those that add data to a full store need deletions first.
    fn is_vacuum_awaited(&self) -> bool {
        match self.held() {
            HeldWrites::None => false,
            HeldWrites::Growing => self.sizes.counted.bytes < self.data_bytes_max.0,
            HeldWrites::All => true,
        }
    }

    /// Whether a vacuum of all tables is due.
    pub(super) fn wants_vacuum(&self, now: Instant) -> bool {
        if self.sizes.files.total() < self.steps(VACUUMED_STEPS_MIN) {
            return false;
        }
        let Some((ended, took)) = self.vacuums.last else { return true };
        let pause = match self.vacuums.are_futile {
            true => FUTILE_RETRY_AFTER.max(took * PAUSE_FACTOR),
            false => VACUUM_TIME_MIN,
        };
        // The rows of replaced large values are deleted later, which no measurement shows. So vacuums are repeated.
        if self.is_vacuum_awaited() && now >= ended + pause {
            return true;
        }
        let deleted = self.baseline.key_bytes.saturating_sub(self.density.key_bytes(&self.sizes));
        self.written_since_vacuum() + deleted >= self.room().max(self.steps(1))
    }

    /// Notes that a vacuum begins, with its wait for older snapshots.
    pub(super) fn begin_vacuum(&mut self, now: Instant) {
        self.vacuums.running = Some((now, self.sizes.written));
    }

    /// Records whether the running vacuum has waited long for an older snapshot, and still does.
    pub(super) fn see_snapshot(&mut self, is_held_back: bool, now: Instant) {
        // That wait says nothing about how long a vacuum takes.
        if let Some((began, _)) = self.vacuums.running.as_mut().filter(|_| self.vacuums.is_held_back) {
            *began = now;
        }
        self.vacuums.is_held_back = is_held_back;
    }

    /// Ends the running vacuum. `found` has the state of the schema after it, unless it has failed.
    pub(super) fn end_vacuum(&mut self, found: Option<(Survey, Sizes)>, now: Instant) {
        let Some((began, written)) = self.vacuums.running.take() else { return };
        self.vacuums.last = Some((now, now - began));
        self.vacuums.is_held_back = false;
        if let Some((survey, sizes)) = found {
            self.density = Density::measure(&survey, &sizes.files, self.steps(1));
            let surveyed = Area::ALL.map(|area| survey.areas[area as usize].min(sizes.files.of(area)));
            self.baseline = Baseline {
                surveyed: Some(surveyed),
                live_bytes: surveyed.iter().sum(),
                key_bytes: self.density.key_bytes(&sizes),
                written,
                file_bytes: sizes.files.total(),
            };
            self.see(sizes);
            self.unusable = Area::ALL.map(|area| self.unusable[area as usize].min(self.free_in(area)));
        }
        if self.is_vacuum_awaited() && !matches!(self.packer, Packer::Running { .. }) {
            let since = *self.vacuums.fruitless_since.get_or_insert(now);
            self.vacuums.are_futile = now >= since + FRUITLESS_TIME_MAX;
        }
    }

    /// The free space in an area's file, according to the last survey.
    fn free_in(&self, area: Area) -> u64 {
        self.baseline.surveyed.map_or(0, |live| self.sizes.files.of(area).saturating_sub(live[area as usize]))
    }

    /// Returns the area to pack after a vacuum, if any. Packing writes an area's live rows again, so far from the limit
    /// it must gain at least twice as much as it moves.
    pub(super) fn begin_packing(&mut self, now: Instant) -> Option<Packing> {
        if matches!(self.packer, Packer::Pausing { until } if now < until) {
            return None;
        }
        let (files, live) = (self.sizes.files, self.baseline.surveyed?);
        let free = |area: Area| self.free_in(area).saturating_sub(self.unusable[area as usize]);
        let area = Area::ALL.into_iter().max_by_key(|area| free(*area))?;
        let live_bytes = live[area as usize];
        let urgent_from =
            (self.occupied_bytes_max() + self.steps(PACKED_EXCESS_STEPS)).min(self.steps(STORED_STEPS_MAX));
        let gain_min = match files.total() >= urgent_from {
            true => self.steps(URGENT_GAIN_STEPS_MIN),
            false => self.steps(GAIN_STEPS_MIN).max(2 * live_bytes),
        };
        if free(area) < gain_min {
            return None;
        }
        let file_bytes_max = files.of(area) + self.steps(1);
        let batch_bytes = (free(area) / 2).min(self.steps(BATCH_STEPS_MAX));
        let packing = Packing { area, live_bytes, batch_bytes, file_bytes_max };
        self.packer = Packer::Running { since: now, packing };
        Some(packing)
    }

    pub(super) fn end_packing(&mut self, now: Instant) {
        let Packer::Running { since, packing } = self.packer else { return };
        self.packer = Packer::Pausing { until: now + (now - since) * PAUSE_FACTOR };
        if self.sizes.files.of(packing.area) > packing.file_bytes_max {
            self.unusable[packing.area as usize] = self.free_in(packing.area);
        }
    }
}
