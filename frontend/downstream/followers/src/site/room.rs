//! Decides what a second site stores while its disks are short of space. Pure. The rules:
//! `docs/protocol/followers.md#a-full-site`.
//!
//! Only the source can delete the site's data, and its deletions stand behind ordinary writes in the stream. So the site
//! keeps its reserve until the source has shrunk, and then spends a part of it to reach those deletions.

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_hub::disks::ShortDisk;

/// The bytes of a disk that one byte of new data may take for a while. It is written to the log, the row and
/// PostgreSQL's own log, and several workers may share the disk.
const DISK_BYTES_PER_BYTE: u64 = 8;
/// The pause after a frame that takes all the room there is, in which the workers report their disks again. A smaller
/// frame is followed by its share of that.
const REPORT_TIME: Duration = Duration::from_secs(2);

/// What a second site knows about its disks and its data during a shortage. Sizes of data are in bytes, as `maxmemory`
/// counts them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortage {
    pub(super) disk: ShortDisk,
    /// The most data that the site has held during this shortage, including `staged_bytes`.
    pub(super) held_bytes: u64,
    /// The size of the part of a copy that has arrived.
    pub(super) staged_bytes: u64,
    /// Whether flushed databases are still being emptied, which makes room.
    pub(super) is_emptying: bool,
}

/// What a site does with the next frame, given the room that it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FrameAction {
    /// The site stores the frame, and then pauses for this long.
    Store(Duration),
    /// The frame has to wait until the flushed databases are empty.
    AwaitEmptying,
    /// Catching up would make no room. The source has to shrink to this many bytes.
    AwaitDeletions { goal_bytes: u64 },
    /// The stream does not fit, but a copy of the source does.
    Copy,
    /// Neither fits beside the site's data.
    NoRoom { goal_bytes: u64 },
}

impl Shortage {
    /// Judges a frame that adds `added` bytes. `source_bytes` is the present size of the source's data, unless the
    /// source's release does not send that.
    pub(super) fn judge(self, added: u64, is_of_copy: bool, source_bytes: Option<u64>) -> FrameAction {
        let Self { held_bytes, staged_bytes, .. } = self;
        // The workers let the data grow again once a tenth is deleted.
        let goal_bytes = held_bytes - held_bytes / 10;
        if added == 0 || mutants::on(Mutant::SiteIntoReserve) {
            return FrameAction::Store(Duration::ZERO);
        } else if self.is_emptying {
            return FrameAction::AwaitEmptying;
        }
        let Some(source_bytes) = source_bytes else { return FrameAction::NoRoom { goal_bytes } };
        // Both sizes are estimates, so a smaller difference proves nothing.
        if source_bytes >= held_bytes - held_bytes / 20 {
            return FrameAction::AwaitDeletions { goal_bytes };
        }
        // Deleting ends a shortage only while a quarter of the reserve is free.
        let (for_stream, for_copy) = (self.room_above(2), self.room_above(4));
        let store = |room: u64| FrameAction::Store(REPORT_TIME.mul_f64(added as f64 / room as f64));
        // A copy that has outgrown its source needs the deletions in the stream, like the data that clients see.
        if is_of_copy && staged_bytes <= source_bytes.saturating_add(for_copy) {
            let rest = source_bytes.saturating_sub(staged_bytes).max(added);
            if rest <= for_copy { store(for_copy) } else { FrameAction::NoRoom { goal_bytes } }
        } else if added <= for_stream {
            store(for_stream)
        } else if source_bytes <= for_copy {
            FrameAction::Copy
        } else {
            FrameAction::NoRoom { goal_bytes }
        }
    }

    /// The bytes of data that fit on the tightest disk, if the `nth` part of its reserve is to stay free.
    fn room_above(self, nth: u64) -> u64 {
        match self.disk {
            ShortDisk { reserve_bytes: 0, .. } => 0,
            ShortDisk { free_bytes, reserve_bytes } => {
                free_bytes.saturating_sub(reserve_bytes / nth) / DISK_BYTES_PER_BYTE
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_ROOM: FrameAction = FrameAction::NoRoom { goal_bytes: 900 };

    /// A site that holds 1,000 bytes. With its whole reserve free, it has room for 100 bytes of the stream, and for a
    /// copy of 150.
    fn site(free_bytes: u64, staged_bytes: u64) -> Shortage {
        let disk = ShortDisk { free_bytes, reserve_bytes: 1_600 };
        Shortage { disk, held_bytes: 1_000, staged_bytes, is_emptying: false }
    }

    #[test]
    fn the_stream_gets_half_of_the_reserve_once_the_source_has_shrunk() {
        for (free, added, source, verdict) in [
            (0, 0, None, FrameAction::Store(Duration::ZERO)),
            (1_600, 1, None, NO_ROOM),
            (1_600, 1, Some(950), FrameAction::AwaitDeletions { goal_bytes: 900 }),
            (1_600, 1, Some(u64::MAX), FrameAction::AwaitDeletions { goal_bytes: 900 }),
            (1_600, 50, Some(900), FrameAction::Store(REPORT_TIME / 2)),
            (1_600, 101, Some(900), NO_ROOM),
            (1_600, 101, Some(150), FrameAction::Copy),
            (800, 1, Some(51), NO_ROOM),
            (800, 1, Some(50), FrameAction::Copy),
            (0, 1, Some(0), FrameAction::Copy),
        ] {
            assert_eq!(site(free, 0).judge(added, false, source), verdict, "{free} {added} {source:?}");
        }
        let emptying = Shortage { is_emptying: true, ..site(1_600, 0) };
        assert_eq!(emptying.judge(1, false, Some(0)), FrameAction::AwaitEmptying);
        let unknown_reserve = ShortDisk { free_bytes: 1_600, reserve_bytes: 0 };
        assert_eq!(Shortage { disk: unknown_reserve, ..site(0, 0) }.judge(1, false, Some(900)), NO_ROOM);
    }

    #[test]
    fn a_copy_goes_on_only_if_its_rest_fits_and_begins_again_if_it_has_outgrown_its_source() {
        for (free, staged, source, verdict) in [
            (1_600, 0, 151, NO_ROOM),
            (1_600, 100, 250, FrameAction::Store(REPORT_TIME / 2)),
            (1_600, 900, 500, FrameAction::Store(REPORT_TIME * 3 / 4)),
            (800, 900, 500, NO_ROOM),
            (800, 900, 50, FrameAction::Copy),
        ] {
            assert_eq!(site(free, staged).judge(75, true, Some(source)), verdict, "{free} {staged} {source}");
        }
    }
}
