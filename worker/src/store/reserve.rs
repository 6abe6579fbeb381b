//! When the data must stop growing. Pure: the free space and the data's size go in.
//!
//! PostgreSQL needs space even to delete, so a reserve stays free. Deleting gives no space back to the file system:
//! it makes room inside the tables. So once enough is deleted and vacuumed, the data may grow back to its old
//! size, unless the free space shrinks meanwhile. Each such trial may cost a step of the reserve, so it needs
//! evidence of room:
//!
//! - a tenth of the data has gone since the last vacuum;
//! - the last trial has stored far more than it has cost;
//! - the tables' files are over half empty when the shortage begins;
//! - the worker has just started, so it cannot know what was deleted, and half of the reserve is left.
//!
//! Repairs stop at the reserve too. Copies and index builds stop half a reserve earlier, so that they never cost clients
//! their writes.

use super::{Disk, Room};

/// The reserve is divided into this many steps. Growth into old room may use up one, but never the last.
const STEPS: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unknown,
    Roomy,
    /// The disk is short of space, so the data must not grow. If the tables are known to have room, `room_up_to` is the
    /// size that the data may reach as soon as there is enough free space for a trial.
    Short {
        room_up_to: Option<u64>,
    },
    /// The data may grow into room that deletions have left, until it reaches `size_max` or less than `free_min`
    /// bytes are free. It had `size_before` when this trial began.
    Reusing {
        size_before: u64,
        size_max: Option<u64>,
        free_min: u64,
    },
}

const SHORT: State = State::Short { room_up_to: None };

impl Disk {
    /// The bytes that stay free under this value of `disk-reserve-bytes`. A small disk keeps only a quarter.
    pub fn reserve(self, bytes_max: u64) -> u64 {
        bytes_max.min(self.total_bytes / 4)
    }
}

/// Follows the free space of one disk, and decides what may still be written to it.
pub struct Reserve {
    bytes_max: u64,
    state: State,
    /// The data's size at the last measurement, or `None` if it has not been measured since the disk last had room.
    size: Option<u64>,
    /// The largest size that the tables are known to have held since the last vacuum. It is never below `size`.
    peak: u64,
    /// The free space above the reserve at the last measurement, if there was one.
    margin: Option<u64>,
}

impl Reserve {
    /// Creates the tracker for a disk that has not been measured yet. `bytes_max` is the setting `disk-reserve-bytes`.
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, state: State::Unknown, size: None, peak: 0, margin: None }
    }

    pub(super) fn bytes(&self, disk: Disk) -> u64 {
        disk.reserve(self.bytes_max)
    }

    /// The free space that one trial of the tables' room may use up.
    pub(super) fn step(&self, disk: Disk) -> u64 {
        self.bytes(disk) / STEPS
    }

    /// The free space that copies and index builds leave.
    pub(super) fn copy_floor(&self, disk: Disk) -> u64 {
        self.bytes(disk) + self.bytes(disk) / 2
    }

    /// The room for copies and repairs. `reusable` estimates the room that deletions have made inside the tables. If
    /// the free space falls to just above the reserve, that estimate has proved wrong, and no longer counts.
    pub fn room(&self, disk: Disk, reusable: u64) -> Room {
        let reserve = self.bytes(disk);
        let usable = match self.state {
            State::Short { .. } => return Room::default(),
            State::Unknown | State::Roomy if disk.free_bytes < reserve + reserve / STEPS => disk.free_bytes,
            State::Unknown | State::Roomy | State::Reusing { .. } => disk.free_bytes.saturating_add(reusable),
        };
        Room {
            copy_bytes: usable.saturating_sub(self.copy_floor(disk)),
            repair_bytes: usable.saturating_sub(reserve),
        }
    }

    /// Whether the data must not grow.
    pub fn is_short(&self) -> bool {
        matches!(self.state, State::Short { .. })
    }

    /// Whether the free space has fallen to the reserve, so that the data's size must be tracked to decide when it may
    /// grow.
    pub(super) fn is_reached(&self) -> bool {
        !matches!(self.state, State::Unknown | State::Roomy)
    }

    /// Whether this many further bytes would take the free space down to the reserve.
    pub(super) fn is_within(&self, bytes: u64) -> bool {
        self.margin.is_some_and(|margin| margin <= bytes)
    }

    /// Takes a new measurement of the free space.
    pub fn see_disk(&mut self, disk: Disk) {
        let (reserve, step, free) = (self.bytes(disk), self.step(disk), disk.free_bytes);
        self.margin = Some(free.saturating_sub(reserve));
        let size = self.size.unwrap_or(0);
        let trial = |size_max| State::Reusing { size_before: size, size_max, free_min: free - step };
        self.state = match self.state {
            State::Short { room_up_to: size_max } | State::Reusing { size_max, .. }
                if free >= reserve + step =>
            {
                // The room is still there when the disk runs short again.
                (self.size, self.peak) = (None, self.peak.max(size_max.unwrap_or(0)));
                State::Roomy
            }
            State::Unknown | State::Roomy if free >= reserve => State::Roomy,
            State::Unknown if free >= reserve / 2 => trial(None),
            State::Unknown | State::Roomy => SHORT,
            State::Short { room_up_to: size_max @ Some(_) } if free >= 2 * step => trial(size_max),
            // If most of the new data has found room, something else has taken the space, such as the journal.
            State::Reusing { size_before, size_max, free_min } if free < free_min => {
                State::Short { room_up_to: size_max.filter(|_| size > size_before + 2 * step) }
            }
            state => state,
        };
    }

    /// Records the data's size in bytes, which includes deleted data until its rows are gone. `reusable` estimates the
    /// room inside the tables. Returns whether a vacuum is due: more than a tenth of the data, or more than the reserve,
    /// has gone since the last one.
    pub(super) fn see_size(&mut self, size: u64, reusable: u64, disk: Disk) -> bool {
        if !self.is_reached() {
            return false;
        }
        let is_first = self.size.replace(size).is_none();
        let is_half_empty = is_first && reusable > size.max(self.step(disk));
        self.peak = self.peak.max(if is_half_empty { size + reusable } else { size });
        if matches!(self.state, State::Reusing { size_max: Some(size_max), .. } if size >= size_max) {
            self.state = SHORT;
        }
        self.peak - size > self.bytes(disk).min(self.peak / 10)
    }

    /// Lets the data grow into the room that deletions have left. Call it after the vacuum that [`Self::see_size`] asked
    /// for.
    pub(super) fn vacuumed(&mut self, disk: Disk) {
        let Some(size) = self.size else { return };
        let peak = std::mem::replace(&mut self.peak, size);
        match &mut self.state {
            State::Short { room_up_to: limit } | State::Reusing { size_max: limit @ Some(_), .. } => {
                *limit = Some(peak.max(limit.unwrap_or(0)));
            }
            State::Reusing { size_max: None, .. } | State::Roomy | State::Unknown => {}
        }
        self.see_disk(disk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the disk is short after each pair of free bytes and size.
    fn shortages(reserve: u64, looks: &[(u64, u64)]) -> Vec<bool> {
        shortages_of(Reserve { state: State::Roomy, ..Reserve::new(reserve) }, looks)
    }

    fn shortages_of(mut reserve: Reserve, looks: &[(u64, u64)]) -> Vec<bool> {
        let look = |&(free_bytes, size)| {
            let disk = Disk { free_bytes, total_bytes: 1_000 };
            reserve.see_disk(disk);
            if reserve.see_size(size, 0, disk) {
                reserve.vacuumed(disk);
            }
            reserve.is_short()
        };
        looks.iter().map(look).collect()
    }

    #[test]
    fn deleting_or_more_space_ends_a_shortage() {
        assert_eq!(shortages(80, &[(80, 500), (79, 500), (85, 500), (90, 500)]), [false, true, true, false]);
        let looks = [(79, 500), (79, 460), (79, 440), (75, 499), (75, 500), (75, 400)];
        assert_eq!(shortages(80, &looks), [true, true, false, false, true, false]);
    }

    #[test]
    fn room_that_is_not_reused_does_not_use_the_reserve_up() {
        assert_eq!(shortages(80, &[(79, 500), (79, 200), (68, 210), (68, 210)]), [true, false, true, true]);
        assert_eq!(shortages(80, &[(19, 500), (19, 0)]), [true, true]);
    }

    #[test]
    fn deletions_count_whenever_they_reach_the_tables() {
        // Writers use up the first trial before the rest of the deletion has arrived.
        let looks = [(79, 500), (79, 440), (68, 445), (68, 20), (68, 300)];
        assert_eq!(shortages(80, &looks), [true, false, true, false, false]);
        // The rest arrives during the trial.
        let looks = [(79, 500), (79, 440), (79, 20), (79, 499), (79, 500)];
        assert_eq!(shortages(80, &looks), [true, false, false, false, true]);
        // It arrives while too little is free, or the disk has room for a while.
        assert_eq!(shortages(80, &[(19, 500), (19, 20), (40, 20)]), [true, true, false]);
        assert_eq!(shortages(80, &[(79, 500), (79, 400), (95, 400), (79, 400)]), [true, false, false, false]);
    }

    #[test]
    fn a_trial_that_has_found_room_is_repeated_but_never_takes_the_last_step() {
        let looks = [(79, 500), (79, 20), (75, 100), (68, 110), (68, 110), (57, 120), (57, 120)];
        assert_eq!(shortages(80, &looks), [true, false, false, true, false, true, true]);
        let looks = [(25, 500), (25, 20), (20, 100), (14, 200), (14, 200)];
        assert_eq!(shortages(80, &looks), [true, false, false, true, true]);
    }

    #[test]
    fn half_empty_tables_get_one_trial_although_no_deletion_was_seen() {
        let (mut reserve, disk) = (Reserve::new(80), Disk { free_bytes: 30, total_bytes: 1_000 });
        reserve.see_disk(disk);
        assert!(reserve.is_short() && reserve.see_size(100, 400, disk));
        reserve.vacuumed(disk);
        assert!(!reserve.is_short() && !reserve.see_size(100, 400, disk));
    }

    #[test]
    fn a_restarted_worker_finds_the_room_that_earlier_deletions_have_made() {
        assert_eq!(shortages_of(Reserve::new(80), &[(70, 0), (70, 500), (59, 510)]), [false, false, true]);
        assert_eq!(shortages_of(Reserve::new(80), &[(39, 0)]), [true]);
    }

    #[test]
    fn copies_stop_above_the_reserve_and_repairs_at_it() {
        let room = |state, free_bytes, reusable| {
            let (mut reserve, disk) =
                (Reserve { state, ..Reserve::new(80) }, Disk { free_bytes, total_bytes: 1_000 });
            reserve.see_disk(disk);
            let Room { copy_bytes, repair_bytes } = reserve.room(disk, reusable);
            (copy_bytes, repair_bytes)
        };
        assert_eq!(room(State::Roomy, 200, 0), (80, 120));
        assert_eq!(room(State::Roomy, 120, 0), (0, 40));
        assert_eq!(room(State::Roomy, 90, 300), (270, 310));
        assert_eq!(
            room(State::Roomy, 89, 300),
            (0, 9),
            "the tables were to have room, but the disk has filled"
        );
        assert_eq!(room(State::Roomy, 79, 300), (0, 0));
        assert_eq!(
            room(State::Reusing { size_before: 200, size_max: Some(500), free_min: 60 }, 70, 300),
            (250, 290)
        );
    }

    #[test]
    fn a_small_disk_keeps_a_quarter_and_zero_keeps_nothing() {
        assert_eq!(shortages(u64::MAX, &[(250, 1), (249, 1)]), [false, true]);
        assert_eq!(shortages(0, &[(0, 1)]), [false]);
    }
}
