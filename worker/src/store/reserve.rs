//! When the data must stop growing. Pure: the free space and the data's size go in.
//!
//! PostgreSQL needs space even to delete, so a reserve stays free. Deleting gives no space back to the file system:
//! it makes room inside the tables. So once enough is deleted and vacuumed, the data may grow back to its old
//! size, unless the free space shrinks meanwhile. A worker that starts does not know how much was deleted, so it
//! tries whether there is such room, as long as half of the reserve is left.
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
    /// The disk is short of space, so the data must not grow. `size` is the largest size that the data has had since
    /// the shortage began.
    Short {
        size: u64,
    },
    /// The data may grow into room that deletions have left, until it reaches `size` again or less than `free_min`
    /// bytes are free.
    Reusing {
        size: u64,
        free_min: u64,
    },
}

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
}

impl Reserve {
    /// Creates the tracker for a disk that has not been measured yet. `bytes_max` is the setting `disk-reserve-bytes`.
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, state: State::Unknown }
    }

    pub(super) fn bytes(&self, disk: Disk) -> u64 {
        disk.reserve(self.bytes_max)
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

    /// Takes a new measurement of the free space.
    pub fn see_disk(&mut self, disk: Disk) {
        let (reserve, free) = (self.bytes(disk), disk.free_bytes);
        self.state = match self.state {
            _ if free >= reserve + reserve / STEPS => State::Roomy,
            State::Unknown | State::Roomy if free >= reserve => State::Roomy,
            State::Unknown if free >= reserve / 2 => {
                State::Reusing { size: u64::MAX, free_min: free - reserve / STEPS }
            }
            State::Unknown | State::Roomy => State::Short { size: 0 },
            State::Reusing { free_min, .. } if free < free_min => State::Short { size: 0 },
            state => state,
        };
    }

    /// Records the data's present size, `now`, in bytes. Returns whether enough was deleted during a shortage for a
    /// vacuum to end it: more than a tenth of the data, or more than the reserve.
    pub(super) fn see_size(&mut self, now: u64, disk: Disk) -> bool {
        let reserve = self.bytes(disk);
        match &mut self.state {
            State::Short { size } => {
                *size = now.max(*size);
                return *size - now > reserve.min(*size / 10) && disk.free_bytes >= 2 * (reserve / STEPS);
            }
            State::Reusing { size, .. } if now >= *size => self.state = State::Short { size: now },
            State::Reusing { .. } | State::Roomy | State::Unknown => {}
        }
        false
    }

    /// Ends a shortage, so that the data may grow into the room that deletions have left. Call it after the vacuum that
    /// [`Self::see_size`] asked for.
    pub(super) fn vacuumed(&mut self, disk: Disk) {
        if let State::Short { size } = self.state {
            let step = self.bytes(disk) / STEPS;
            self.state = State::Reusing { size, free_min: disk.free_bytes.saturating_sub(step).max(step) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the disk is short after each pair of free bytes and size.
    fn shortages(reserve: u64, looks: &[(u64, u64)]) -> Vec<bool> {
        shortages_of(Reserve { bytes_max: reserve, state: State::Roomy }, looks)
    }

    fn shortages_of(mut reserve: Reserve, looks: &[(u64, u64)]) -> Vec<bool> {
        let look = |&(free_bytes, size)| {
            let disk = Disk { free_bytes, total_bytes: 1_000 };
            reserve.see_disk(disk);
            if reserve.see_size(size, disk) {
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
    fn a_restarted_worker_finds_the_room_that_earlier_deletions_have_made() {
        assert_eq!(shortages_of(Reserve::new(80), &[(70, 0), (70, 500), (59, 510)]), [false, false, true]);
        assert_eq!(shortages_of(Reserve::new(80), &[(39, 0)]), [true]);
    }

    #[test]
    fn copies_stop_above_the_reserve_and_repairs_at_it() {
        let room = |state, free_bytes, reusable| {
            let (mut reserve, disk) =
                (Reserve { bytes_max: 80, state }, Disk { free_bytes, total_bytes: 1_000 });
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
        assert_eq!(room(State::Reusing { size: 500, free_min: 60 }, 70, 300), (250, 290));
    }

    #[test]
    fn a_small_disk_keeps_a_quarter_and_zero_keeps_nothing() {
        assert_eq!(shortages(u64::MAX, &[(250, 1), (249, 1)]), [false, true]);
        assert_eq!(shortages(0, &[(0, 1)]), [false]);
    }
}
