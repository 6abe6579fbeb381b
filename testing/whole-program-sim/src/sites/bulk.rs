//! The data that fills a second site's disks in the story `full-site`, and the size limit of those disks.

use std::ops::Range;
use std::time::Duration;

use tercet_common::Content;
use tercet_worker::store::{self, Reserve, Usage};

use crate::disk::Disk;
use crate::os::clock;
use crate::os::random::pick;

const PREFIX: &str = "bulk";
/// A disk is full once it has this many units.
pub(super) const FULL_UNITS: usize = 8;
/// With this reserve, a full site has room for two units of its stream, or for a copy of three.
const RESERVE_UNITS: usize = 32;
/// The time for which a measurement of a disk is used again.
const MEASURING_INTERVAL: Duration = Duration::from_millis(200);

/// The form of the data, which is written and deleted in *units* of equal size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bulk {
    keys_per_unit: usize,
    /// The number of fields if the keys are hashes, or 0 for strings.
    fields: usize,
    key_bytes: usize,
}

impl Bulk {
    /// Draws small strings, large hashes, or strings that travel in pieces.
    pub(super) fn draw() -> Self {
        let (small, hash) = ((16, 0, 2_000), (1, 32, 64_000));
        let (keys_per_unit, fields, key_bytes) = pick(&[small, small, hash, hash, (1, 0, 1_100_000)]);
        Self { keys_per_unit, fields, key_bytes }
    }

    fn keys(self, units: Range<usize>) -> impl Iterator<Item = String> {
        (units.start * self.keys_per_unit..units.end * self.keys_per_unit).map(|n| format!("{PREFIX}{n}"))
    }

    /// The command that writes one unit. It may be repeated.
    pub(super) fn write(self, unit: usize) -> String {
        let value = "x".repeat(self.key_bytes / self.fields.max(1));
        let pairs =
            |names: Vec<String>| String::from_iter(names.iter().map(|name| format!(" {name} {value}")));
        match self.fields {
            0 => format!("MSET{}", pairs(self.keys(unit..unit + 1).collect())),
            fields => format!("HSET {PREFIX}{unit}{}", pairs((0..fields).map(|n| format!("f{n}")).collect())),
        }
    }

    pub(super) fn delete(self, units: Range<usize>) -> String {
        format!("DEL {}", Vec::from_iter(self.keys(units)).join(" "))
    }

    pub(super) fn limit(self) -> BulkLimit {
        let mut reserve = Reserve::new(u64::MAX);
        // The disk has had room. Otherwise its worker would take itself for restarted, and let the data grow on trial.
        reserve.see_disk(store::Disk { free_bytes: 1, total_bytes: 1 });
        BulkLimit { bulk: self, reserve, last: None }
    }
}

/// The size limit of a disk on which only [`Bulk`] takes space. Deleting frees that space at once.
pub(crate) struct BulkLimit {
    bulk: Bulk,
    reserve: Reserve,
    /// The last measurement, and its time.
    last: Option<(Duration, store::Disk)>,
}

impl BulkLimit {
    /// Returns the disk's usage as the worker's real rules for the reserve judge it.
    pub(crate) fn usage(&mut self, disk: &Disk) -> Usage {
        let measured = match self.last {
            Some((at, measured)) if clock::now() < at + MEASURING_INTERVAL => measured,
            _ => self.last.insert((clock::now(), self.measure(disk))).1,
        };
        self.reserve.see_disk(measured);
        Usage { disk: Some(measured), is_short_of_disk: self.reserve.is_short(), ..Usage::default() }
    }

    fn measure(&self, disk: &Disk) -> store::Disk {
        let Bulk { keys_per_unit, key_bytes, .. } = self.bulk;
        let rows = disk.rows().into_iter().filter(|row| row.content != Content::Tombstone);
        let keys = rows.filter(|row| {
            !row.key.database().is_hidden() && row.key.as_bytes().starts_with(PREFIX.as_bytes())
        });
        let unit_bytes = keys_per_unit * key_bytes;
        let free_bytes =
            ((RESERVE_UNITS + FULL_UNITS) * unit_bytes - 1).saturating_sub(keys.count() * key_bytes);
        // A small disk keeps a quarter as its reserve.
        store::Disk { free_bytes: free_bytes as u64, total_bytes: (4 * RESERVE_UNITS * unit_bytes) as u64 }
    }
}
