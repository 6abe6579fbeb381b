//! Walks a partition on all disks side by side, and gives its new replicas the versions that stay.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use tercet_common::{Databases, PartitionId, Row, RowId};
use tercet_worker::store::{PartitionChange, ScanOptions};

use super::log;
use super::survivors::Survivors;
use super::values::{bring_pieces, has_pieces};
use super::versions::{Choice, Copies, Held};

/// The limits of what is read from one disk at a time.
const ROWS_MIN: usize = 64;
const ROWS_MAX: usize = 2_048;
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// Keys of one partition in the order of their hashes, each with its fate.
pub(super) type Stretch = Vec<(Copies, Choice)>;

pub(super) struct Walk<'a> {
    survivors: &'a Survivors,
    from: Option<RowId>,
    /// It follows the rows that fit, since a scan looks at that many whatever their size.
    limit: usize,
}

impl<'a> Walk<'a> {
    pub(super) fn new(survivors: &'a Survivors, partition: PartitionId) -> Self {
        Self { survivors, from: Some(RowId::start_of(partition)), limit: ROWS_MAX }
    }

    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Stretch>> {
        let Some(from) = self.from else { return Ok(None) };
        let mut stretch = Vec::new();
        for copies in self.read(from).await? {
            let choice = match &copies.key {
                Some(key) if log::is_discarded(key, &self.survivors.new) => Choice::default(),
                Some(key) if log::is_part_of_log(key) => {
                    Choice { row: log::choose(self.survivors, &copies).await?, doubt: None }
                }
                _ => self.survivors.choose(&copies).await?,
            };
            stretch.push((copies, choice));
        }
        Ok(Some(stretch))
    }

    /// Reads a page of each disk, and keeps the keys that all pages cover.
    async fn read(&mut self, from: RowId) -> anyhow::Result<Vec<Copies>> {
        let disks = &self.survivors.disks;
        let options = ScanOptions {
            last_partition: from.partition,
            limit: self.limit,
            bytes_max: BYTES_MAX,
            with_data: true,
            with_tombstones: true,
            expired_by: None,
            databases: Databases::ALL,
        };
        let pages =
            try_join_all(disks.iter().map(async |disk| disk.named(disk.store.scan(from, options).await)))
                .await?;
        self.from = pages
            .iter()
            .filter_map(|page| page.next)
            .min()
            .map(|(partition, hash)| RowId { partition, hash });
        let mut found = BTreeMap::new();
        for (index, page) in pages.into_iter().enumerate() {
            let damaged = page.damaged.into_iter().map(|row| (row.id, row.key, row.damage.into()));
            let intact = page
                .rows
                .into_iter()
                .map(|row| (RowId::of(&row.key), Some(row.key.clone()), Held::Intact(row)));
            for (id, key, held) in
                damaged.chain(intact).filter(|(id, ..)| self.from.is_none_or(|end| *id < end))
            {
                let copies = found.entry(id).or_insert_with(|| Copies {
                    id,
                    key: None,
                    held: vec![Held::Nothing; disks.len()],
                });
                copies.key = copies.key.take().or(key);
                copies.held[index] = held;
            }
        }
        self.limit = (2 * found.len()).clamp(ROWS_MIN, ROWS_MAX);
        Ok(found.into_values().collect())
    }
}

impl Survivors {
    pub(super) async fn merge(&self, partition: PartitionId) -> anyhow::Result<()> {
        let mut walk = Walk::new(self, partition);
        while let Some(stretch) = walk.next().await? {
            self.store(partition, &stretch).await?;
        }
        let changes =
            self.targets(partition).map(|index| self.disks[index].change(self.catch_up(partition, index)));
        try_join_all(changes).await.map(drop)
    }

    /// Stores rows that the recovery has made up.
    pub(super) async fn put(&self, mut rows: Vec<Row>) -> anyhow::Result<()> {
        rows.sort_by_cached_key(|row| RowId::of(&row.key));
        for rows in rows
            .chunk_by(|a, b| a.key.partition() == b.key.partition())
            .flat_map(|rows| rows.chunks(ROWS_MAX))
        {
            let copies =
                Copies::read(&self.disks, &Vec::from_iter(rows.iter().map(|row| row.key.clone()))).await?;
            let choices = rows.iter().map(|row| Choice { row: Some(row.clone()), doubt: None });
            self.store(rows[0].key.partition(), &copies.into_iter().zip(choices).collect()).await?;
        }
        Ok(())
    }

    /// The disks that replicate a partition in the new cluster. The others keep their rows, as leftovers.
    fn targets(&self, partition: PartitionId) -> impl Iterator<Item = usize> {
        self.new.assignment(partition).replicas.iter().map(|index| usize::from(*index))
    }

    async fn store(&self, partition: PartitionId, stretch: &Stretch) -> anyhow::Result<()> {
        try_join_all(self.targets(partition).map(|index| self.store_on(index, partition, stretch)))
            .await
            .map(drop)
    }

    async fn store_on(&self, index: usize, partition: PartitionId, stretch: &Stretch) -> anyhow::Result<()> {
        let (disk, mut change) = (&self.disks[index], PartitionChange::none(partition));
        for (copies, choice) in stretch {
            let held = &copies.held[index];
            if let Some(row) = &choice.row {
                if held.is(row) && has_pieces(std::slice::from_ref(disk), &row.key, &row.content).await? {
                    continue;
                }
                change.rows.push(bring_pieces(&self.disks, row.clone(), disk).await?);
                if held.row().is_some_and(|own| own.ballot < row.ballot) {
                    continue;
                }
            } else if held.row().is_some_and(|own| own.is_flushed_by(self.flush(partition))) {
                continue;
            }
            change.evict.extend(held.ballot().map(|ballot| (copies.id.hash, ballot)));
        }
        disk.change(change).await
    }

    /// Raises a disk's record of a partition to the highest of all. It must have the rows.
    fn catch_up(&self, partition: PartitionId, index: usize) -> PartitionChange {
        let own = self.disks[index].record(partition);
        let mut change =
            PartitionChange { closes_holes: !own.holes.is_empty(), ..PartitionChange::none(partition) };
        for other in self.disks.iter().map(|disk| disk.record(partition)) {
            if other.gc_threshold > own.gc_threshold.max(change.gc_threshold) {
                change.gc_threshold = other.gc_threshold;
            }
            if other.highest > own.highest.max(change.highest) {
                (change.highest, change.vector) = (other.highest, other.vector.clone());
            }
            if other.flush > change.flush.as_ref().map_or(own.flush, |flush| flush.0) {
                change.flush = Some((other.flush, other.flush_clock.clone()));
            }
        }
        change
    }
}
