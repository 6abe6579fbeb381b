//! An in-memory copy of all rows of some small databases, without their values, so that scanning these databases needs
//! no query.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tercet_common::{Databases, PartitionId, Row};

use super::super::RowAddress;
use super::Moment;

/// The most rows that an excerpt holds. Databases with more rows, or with keys longer than `EXCERPT_KEY_BYTES_MAX`, are
/// read from the table each time.
pub(in crate::store) const EXCERPT_ROWS_MAX: usize = 4_096;
pub(in crate::store) const EXCERPT_KEY_BYTES_MAX: usize = 512;

pub(in crate::store) struct Excerpt {
    pub(super) databases: Databases,
    /// The databases' rows without their values, including tombstones and flushed rows. Rows of the partitions in
    /// `unknown` are outdated.
    rows: BTreeMap<RowAddress, Row>,
    /// The partitions whose rows must be read from the table again. Unless the databases are small, that is all of
    /// them.
    unknown: BTreeSet<PartitionId>,
    changed_at: Vec<Moment>,
    size: Size,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Small,
    Large,
    /// The databases were too large for an excerpt, but rows have been deleted since.
    Shrunk,
}

impl Excerpt {
    pub(super) fn new(databases: Databases, now: Moment) -> Self {
        Self {
            databases,
            rows: BTreeMap::new(),
            unknown: PartitionId::all().collect(),
            changed_at: PartitionId::all().map(|_| now).collect(),
            size: Size::Small,
        }
    }

    pub(super) fn changed(&mut self, id: PartitionId, now: Moment) {
        self.changed_at[id.index()] = now;
        if self.is_small() {
            self.unknown.insert(id);
        }
    }

    pub(super) fn shrank(&mut self, id: PartitionId, now: Moment) {
        self.changed(id, now);
        if self.size == Size::Large {
            self.size = Size::Shrunk;
        }
    }

    pub(in crate::store) fn is_small(&self) -> bool {
        self.size == Size::Small
    }

    pub(in crate::store) fn give_up(&mut self) {
        (self.size, self.rows, self.unknown) = (Size::Large, BTreeMap::new(), PartitionId::all().collect());
    }

    /// Treats the databases as small again if rows were deleted since they were found too large, so that an excerpt is
    /// tried once more.
    pub(in crate::store) fn retry(&mut self) {
        if self.size == Size::Shrunk {
            self.size = Size::Small;
        }
    }

    pub(in crate::store) fn unknown(
        &self,
        among: RangeInclusive<PartitionId>,
    ) -> impl Iterator<Item = PartitionId> {
        self.unknown.range(*among.start()..).copied().take_while(move |id| id <= among.end())
    }

    /// Fills the excerpt from a table read that began at `read_at`. `rows` must have all rows of `partitions`. Rows of
    /// other partitions are ignored.
    pub(in crate::store) fn keep(
        &mut self,
        partitions: &[PartitionId],
        rows: Vec<(RowAddress, Row)>,
        read_at: Moment,
    ) {
        if !self.is_small() {
            return;
        }
        self.rows.retain(|(id, _), _| !self.unknown.contains(id));
        let is_news = |id: &PartitionId| self.changed_at[id.index()] <= read_at && self.unknown.remove(id);
        let learned: BTreeSet<_> = partitions.iter().copied().filter(is_news).collect();
        self.rows.extend(rows.into_iter().filter(|((id, _), _)| learned.contains(id)));
        if self.rows.len() > EXCERPT_ROWS_MAX {
            self.give_up();
        }
    }

    /// Iterates over the excerpt's rows in order of place, starting at `from`. The caller must stop at the first
    /// unknown partition.
    pub(in crate::store) fn rows_from(&self, from: RowAddress) -> impl Iterator<Item = (RowAddress, &Row)> {
        self.rows.range(from..).map(|(place, row)| (*place, row))
    }
}
