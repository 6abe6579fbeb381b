//! Rows that are committed to the redo log and not in the table yet.
//!
//! Many small rows are cheap to commit as one log row, and expensive as rows of an indexed table.
//! So known writes go to the redo log, and stay here until the table has them. A hot key is usually
//! overwritten before that, and only its last version reaches the table. This resembles Bigtable's
//! memtable (Chang et al. 2006, section 5.3), with a table that is updated in place.
//!
//! ```text
//!   commit ──▶ redo log ──▶ memtable ──apply──▶ table ──▶ the log's old end is deleted
//! ```
//!
//! This module is pure: the store reports what was committed and applied, and asks what to do next.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use tercet_common::{Ballot, KeyHash, PARTITIONS, PartitionId, Row};

use super::Place;

/// The limit on the rows' weight. Applying starts at half of it; at the limit, new rows bypass the
/// log. Startup and exact counts must wait until all are applied.
const MEMTABLE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The log size at which applying starts, to keep restarts short. At twice this, new rows bypass
/// the log.
const REDO_BYTES_TARGET: usize = 128 * 1024 * 1024;
/// The target for how long a row may stay out of the table.
const AGE_MAX: Duration = Duration::from_secs(30);
/// Everything is applied after this long without a commit.
const QUIET: Duration = Duration::from_secs(1);

/// How many log entries a batch may examine per wanted row. Commits are blocked meanwhile.
const LOOKED_AT_FOR_EACH: usize = 16;

/// The unapplied rows, by partition and by commit.
#[derive(Debug)]
pub(super) struct Memtable {
    partitions: Vec<Partition>,
    /// The rows of each commit, by seq, including those overwritten since.
    log: BTreeMap<u64, Logged>,
    /// The size of the commits in `log`.
    log_bytes: usize,
    /// Weight of all rows.
    bytes: usize,
    rows: usize,
    last_insert: Option<Instant>,
    /// How many rows were ever superseded by a direct write to the table.
    outdated: u64,
    /// What is being applied.
    out: Out,
}

/// The batch that is being applied.
#[derive(Debug, Default)]
struct Out {
    /// The seq of the oldest commit in the batch, and the log size of all its commits.
    oldest: Option<u64>,
    bytes: usize,
    /// The batch's partitions. A row that has left the memtable meanwhile may still be written.
    partitions: BTreeSet<PartitionId>,
}

#[derive(Debug, Default)]
struct Partition {
    rows: HashMap<KeyHash, Held>,
    /// How many of the rows have an expiry.
    expiring: usize,
}

#[derive(Debug)]
struct Held {
    row: Arc<Row>,
    /// The seq of its commit.
    seq: u64,
    /// Set when a newer version went directly to the table, to the memtable's `outdated` count at
    /// that time.
    outdated: Option<u64>,
}

/// A point in time, measured by the memtable's `outdated` count.
#[derive(Clone, Copy, Debug)]
pub(super) struct Since(u64);

/// The memtable as seen by a reader whose table read began at `since`, and may have missed later
/// direct writes.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    memtable: &'a Memtable,
    since: Since,
}

#[derive(Debug)]
struct Logged {
    places: Vec<Place>,
    bytes: usize,
    at: Instant,
}

/// Rows to bring into the table, in the order of their places.
pub(super) type Batch = Vec<(Place, Arc<Row>)>;

impl Held {
    fn counts(&self, since: Since) -> bool {
        self.outdated.is_none_or(|nth| nth > since.0)
    }
}

impl Memtable {
    pub(super) fn new() -> Self {
        Self {
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            log: BTreeMap::new(),
            log_bytes: 0,
            bytes: 0,
            rows: 0,
            last_insert: None,
            outdated: 0,
            out: Out::default(),
        }
    }

    /// Whether another commit may go to the log.
    pub(super) fn has_room(&self) -> bool {
        self.bytes < MEMTABLE_BYTES_MAX && self.log_bytes < 2 * REDO_BYTES_TARGET
    }

    /// Adds the rows of a commit that takes `bytes` in the log. An older version never replaces a
    /// newer one. Returns whether applying is now due earlier.
    pub(super) fn insert(
        &mut self,
        seq: u64,
        rows: impl IntoIterator<Item = (Place, Arc<Row>)>,
        bytes: usize,
        now: Instant,
    ) -> bool {
        let (empty, pressed) = (self.log.is_empty(), self.is_pressed());
        let rows: Vec<_> = rows.into_iter().collect();
        self.approach(&rows);
        let mut places = Vec::with_capacity(rows.len());
        for (place, row) in rows {
            let partition = &mut self.partitions[place.0.index()];
            let (expires, weight) = (row.content.expires_at().is_some(), row.weight());
            let new = |row| Held { row, seq, outdated: None };
            let old = match partition.rows.entry(place.1) {
                Entry::Occupied(held) if held.get().row.ballot >= row.ballot => continue,
                Entry::Occupied(mut held) => Some(held.insert(new(row))),
                Entry::Vacant(free) => {
                    free.insert(new(row));
                    None
                }
            };
            partition.expiring += usize::from(expires);
            self.bytes += weight;
            self.rows += 1;
            if let Some(old) = old {
                self.gone(place.0, &old.row);
            }
            places.push(place);
        }
        self.last_insert = Some(now);
        self.log_bytes += bytes;
        self.log.insert(seq, Logged { places, bytes, at: now });
        empty || !pressed && self.is_pressed()
    }

    /// Prefetches the entries that these rows will replace. In a tight loop the cache misses
    /// overlap. The computed sum only forces the loads.
    fn approach(&self, rows: &[(Place, Arc<Row>)]) {
        let held: Vec<_> = rows.iter().filter_map(|(place, _)| self.held(place)).collect();
        black_box(held.iter().map(|held| held.row.weight()).sum::<usize>());
    }

    /// Whether there is so much that applying must not wait.
    fn is_pressed(&self) -> bool {
        self.bytes >= MEMTABLE_BYTES_MAX / 2 || self.log_bytes >= REDO_BYTES_TARGET
    }

    /// Updates the counters for a removed row.
    fn gone(&mut self, partition: PartitionId, row: &Row) {
        self.partitions[partition.index()].expiring -= usize::from(row.content.expires_at().is_some());
        self.bytes -= row.weight();
        self.rows -= 1;
    }

    /// The newest version of a key, unless the table has it.
    pub(super) fn get(&self, place: &Place) -> Option<&Row> {
        self.held(place).filter(|held| held.outdated.is_none()).map(|held| &*held.row)
    }

    /// The current point in time. Take it before reading the table.
    pub(super) fn now(&self) -> Since {
        Since(self.outdated)
    }

    /// The view to merge with a table read that began at `since`.
    pub(super) fn since(&self, since: Since) -> View<'_> {
        View { memtable: self, since }
    }

    fn held(&self, (partition, hash): &Place) -> Option<&Held> {
        self.partitions[partition.index()].rows.get(hash)
    }

    pub(super) fn len(&self) -> usize {
        self.rows
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub(super) fn log_bytes(&self) -> usize {
        self.log_bytes
    }

    pub(super) fn len_of(&self, partition: PartitionId) -> usize {
        self.partitions[partition.index()].rows.len()
    }

    /// Whether the table has all there is of a partition, and nothing is being written to it.
    pub(super) fn is_settled(&self, partition: PartitionId) -> bool {
        self.len_of(partition) == 0 && !self.out.partitions.contains(&partition)
    }

    /// Records that a newer version went directly to the table. Earlier table reads still see the
    /// older one here.
    pub(super) fn outdate(&mut self, (partition, hash): Place, ballot: Ballot) {
        let held = self.partitions[partition.index()].rows.get_mut(&hash);
        if let Some(held) = held.filter(|held| held.row.ballot < ballot) {
            self.outdated += 1;
            held.outdated = Some(self.outdated);
        }
    }

    /// Drops a row because the table has this version or a higher one.
    fn in_table(&mut self, (partition, hash): Place, ballot: Ballot) {
        let rows = &mut self.partitions[partition.index()].rows;
        if rows.get(&hash).is_some_and(|held| held.row.ballot <= ballot)
            && let Some(held) = rows.remove(&hash)
        {
            self.gone(partition, &held.row);
        }
    }

    /// When applying is due next, if nothing comes in between; `None`: there is nothing to apply.
    pub(super) fn due_at(&self) -> Option<Instant> {
        let oldest = self.log.first_key_value()?.1.at;
        if self.is_pressed() {
            return Some(oldest);
        }
        let quiet = self.last_insert.unwrap_or(oldest) + QUIET;
        Some(quiet.min(oldest + AGE_MAX))
    }

    /// The pause after applying a batch, as a multiple of its duration, to leave room for commits.
    /// Zero under pressure.
    pub(super) fn rest(&self) -> u32 {
        if self.is_pressed() { 0 } else { 4 }
    }

    /// Takes a batch of current rows from the oldest commits: about `rows_max` (commits are not
    /// split), or fewer if most were overwritten. Call [`Self::applied`] or [`Self::not_applied`]
    /// before taking another.
    pub(super) fn oldest(&mut self, rows_max: usize) -> Batch {
        let (mut rows, mut looked_at) = (Vec::new(), 0);
        while rows.len() < rows_max && looked_at < rows_max * LOOKED_AT_FOR_EACH {
            let Some((seq, logged)) = self.log.pop_first() else { break };
            looked_at += logged.places.len();
            self.log_bytes -= logged.bytes;
            self.out.bytes += logged.bytes;
            let before = rows.len();
            for place in logged.places {
                let held = self.partitions[place.0.index()].rows.get(&place.1);
                rows.extend(held.filter(|held| held.seq == seq).map(|held| (place, held.row.clone())));
            }
            if rows.len() > before {
                self.out.oldest.get_or_insert(seq);
            }
        }
        self.begin(rows)
    }

    /// All rows of these partitions. As [`Self::oldest`].
    pub(super) fn all_of(&mut self, partitions: &[PartitionId]) -> Batch {
        let of = |id: &PartitionId| {
            let id = *id;
            self.partitions[id.index()].rows.iter().map(move |(hash, held)| ((id, *hash), held.row.clone()))
        };
        let rows = partitions.iter().flat_map(of).collect();
        self.begin(rows)
    }

    fn begin(&mut self, mut rows: Batch) -> Batch {
        rows.sort_unstable_by_key(|(place, _)| *place);
        // Rows from a failed batch are listed twice.
        rows.dedup_by_key(|(place, _)| *place);
        self.out.partitions.extend(rows.iter().map(|(place, _)| place.0));
        rows
    }

    /// Records that the batch is durably in the table. Rows overwritten meanwhile stay.
    pub(super) fn applied(&mut self, batch: &[(Place, Arc<Row>)]) {
        for (place, row) in batch {
            self.in_table(*place, row.ballot);
        }
        self.out = Out::default();
        self.forget_empty();
    }

    /// Records that the batch failed and must be retried.
    pub(super) fn not_applied(&mut self, batch: &[(Place, Arc<Row>)], now: Instant) {
        for (place, row) in batch {
            let held = self.partitions[place.0.index()].rows.get(&place.1);
            if let Some(held) = held.filter(|held| held.row.ballot == row.ballot) {
                let none = || Logged { places: Vec::new(), bytes: 0, at: now };
                self.log.entry(held.seq).or_insert_with(none).places.push(*place);
            }
        }
        let bytes = mem::take(&mut self.out).bytes;
        if let Some(mut oldest) = self.log.first_entry() {
            oldest.get_mut().bytes += bytes;
            self.log_bytes += bytes;
        }
    }

    /// Forgets the oldest commits of which nothing is left here.
    fn forget_empty(&mut self) {
        while let Some(mut oldest) = self.log.first_entry() {
            let (seq, logged) = (*oldest.key(), oldest.get_mut());
            let lives = |(partition, hash): &Place| {
                let held = self.partitions[partition.index()].rows.get(hash);
                held.is_some_and(|held| held.seq == seq)
            };
            // Pop from the end, so that stale entries are examined only once.
            while logged.places.last().is_some_and(|place| !lives(place)) {
                logged.places.pop();
            }
            if !logged.places.is_empty() {
                return;
            }
            self.log_bytes -= mem::take(&mut logged.bytes);
            oldest.remove();
        }
    }

    /// The seq of the oldest commit with unapplied rows.
    pub(super) fn oldest_seq(&self) -> Option<u64> {
        let logged = self.log.first_key_value().map(|(seq, _)| *seq);
        self.out.oldest.into_iter().chain(logged).min()
    }
}

impl<'a> View<'a> {
    pub(super) fn is_empty(self) -> bool {
        self.memtable.is_empty()
    }

    /// The newest version of a key, unless the table that was read had a newer one.
    pub(super) fn newest(self, place: &Place) -> Option<&'a Row> {
        self.memtable.held(place).filter(|held| held.counts(self.since)).map(|held| &*held.row)
    }

    /// The newest versions in a partition from a hash on, unordered.
    pub(super) fn newest_from(self, (partition, from): Place) -> impl Iterator<Item = (KeyHash, &'a Row)> {
        let rows = self.memtable.partitions[partition.index()].rows.iter();
        let rows = rows.filter(move |(hash, held)| **hash >= from && held.counts(self.since));
        rows.map(|(hash, held)| (*hash, &*held.row))
    }

    /// Whether any row of a partition expires.
    pub(super) fn has_expiring(self, partition: PartitionId) -> bool {
        self.memtable.partitions[partition.index()].expiring > 0
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::UnixMillis;

    use super::super::{place_of, suite};
    use super::*;

    fn row(key: &str, seq: u64) -> (Place, Arc<Row>) {
        let row = suite::row(key, seq, "v");
        (place_of(&row), row.into())
    }

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn keys(batch: &Batch) -> Vec<(String, u64)> {
        let mut keys: Vec<_> = batch
            .iter()
            .map(|(_, row)| (String::from_utf8_lossy(row.key.as_bytes()).into_owned(), row.ballot.seq))
            .collect();
        keys.sort();
        keys
    }

    fn named(names: &[(&str, u64)]) -> Vec<(String, u64)> {
        names.iter().map(|(name, seq)| ((*name).to_owned(), *seq)).collect()
    }

    fn get(table: &Memtable, key: &str) -> Option<u64> {
        table.get(&row(key, 0).0).map(|row| row.ballot.seq)
    }

    #[test]
    fn only_the_last_version_of_a_key_is_applied() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(1, [row("a", 1), row("b", 2)], 10, now);
        table.insert(2, [row("a", 3)], 10, now);
        let batch = table.oldest(1);
        assert_eq!(keys(&batch), named(&[("b", 2)]), "a is in the later commit");
        table.applied(&batch);
        assert_eq!((get(&table, "a"), get(&table, "b"), table.len()), (Some(3), None, 1));
        assert_eq!(keys(&table.oldest(9)), named(&[("a", 3)]));
    }

    #[test]
    fn what_is_written_over_while_it_is_applied_stays() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(1, [row("a", 1)], 10, now);
        let batch = table.oldest(9);
        table.insert(2, [row("a", 2)], 10, now);
        table.applied(&batch);
        assert_eq!((get(&table, "a"), table.oldest_seq()), (Some(2), Some(2)));
    }

    #[test]
    fn an_older_version_never_replaces_a_newer_one() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(2, [row("a", 5)], 10, now);
        table.insert(1, [row("a", 4)], 10, now);
        assert_eq!((get(&table, "a"), table.len()), (Some(5), 1));
    }

    #[test]
    fn the_log_is_needed_until_all_of_a_commit_is_in_the_table() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(7, [row("a", 1), row("b", 1)], 10, now);
        table.insert(8, [row("c", 1)], 10, now);
        let batch = table.oldest(1);
        assert_eq!(table.oldest_seq(), Some(7), "it may fail yet");
        table.not_applied(&batch, now);
        assert_eq!(table.oldest_seq(), Some(7));
        let batch = table.oldest(1);
        assert_eq!(keys(&batch), named(&[("a", 1), ("b", 1)]), "tried again");
        table.applied(&batch);
        assert_eq!(table.oldest_seq(), Some(8));
        let batch = table.all_of(&[row("c", 1).0.0]);
        table.applied(&batch);
        assert_eq!((table.oldest_seq(), table.len(), table.log_bytes()), (None, 0, 0));
    }

    #[test]
    fn a_row_that_went_to_the_table_at_once_outdates_the_one_here() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(1, [row("a", 3)], 10, now);
        let place = row("a", 0).0;
        table.outdate(place, row("a", 2).1.ballot);
        assert_eq!(get(&table, "a"), Some(3), "the table has an older one");
        let before = table.now();
        table.outdate(place, row("a", 4).1.ballot);
        assert_eq!(get(&table, "a"), None);
        assert!(
            table.since(before).newest(&place).is_some(),
            "who read the table before may have seen nothing"
        );
        assert!(table.since(table.now()).newest(&place).is_none());
        let batch = table.oldest(9);
        table.applied(&batch);
        assert!(table.is_empty() && table.is_settled(place.0));
    }

    #[test]
    fn a_partition_is_not_settled_while_a_row_of_it_may_still_be_written() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(1, [row("a", 3)], 10, now);
        let partition = row("a", 0).0.0;
        let batch = table.oldest(9);
        // As if something else had brought it there meanwhile.
        table.in_table(row("a", 3).0, row("a", 3).1.ballot);
        assert!(table.len_of(partition) == 0 && !table.is_settled(partition));
        table.applied(&batch);
        assert!(table.is_settled(partition));
    }

    #[test]
    fn what_cannot_be_applied_keeps_the_log_as_long_as_it_is() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(1, [row("a", 1)], 10, now);
        table.insert(2, [row("a", 2)], 10, now);
        for _ in 0..3 {
            let batch = table.oldest(9);
            table.not_applied(&batch, now);
            assert_eq!(table.log_bytes(), 20);
            let batch = table.all_of(&[row("a", 0).0.0]);
            table.not_applied(&batch, now);
        }
        assert_eq!(keys(&table.oldest(9)), named(&[("a", 2)]), "once");
    }

    #[test]
    fn applying_is_due_when_it_is_quiet_or_old_or_much() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        assert_eq!(table.due_at(), None);
        table.insert(1, [row("a", 1)], 10, now);
        assert_eq!(table.due_at(), Some(now + QUIET));
        for second in 1..60 {
            table.insert(1 + second, [row("b", second)], 10, now + seconds(second));
        }
        assert_eq!(table.due_at(), Some(now + AGE_MAX), "never quiet");
        table.insert(99, [row("c", 1)], REDO_BYTES_TARGET, now + seconds(60));
        assert_eq!(table.due_at(), Some(now), "at once");
        assert!(table.has_room());
        table.insert(100, [row("d", 1)], REDO_BYTES_TARGET, now + seconds(60));
        assert!(!table.has_room());
    }

    #[test]
    fn applying_rests_unless_there_is_much() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        table.insert(1, [row("a", 1)], 10, now);
        assert!(table.rest() > 0);
        table.insert(2, [row("b", 1)], REDO_BYTES_TARGET, now);
        assert_eq!(table.rest(), 0);
    }

    #[test]
    fn what_expires_is_counted() {
        let (mut table, now) = (Memtable::new(), Instant::now());
        let mut expiring = row("a", 1);
        Arc::make_mut(&mut expiring.1).content = tercet_common::Content::string("v", Some(UnixMillis(5)));
        let id = expiring.0.0;
        table.insert(1, [expiring], 10, now);
        assert!(table.since(table.now()).has_expiring(id));
        table.insert(2, [row("a", 2)], 10, now);
        let view = table.since(table.now());
        assert!(!view.has_expiring(id));
        assert_eq!(view.newest_from((id, KeyHash([0; 16]))).count(), 1);
        assert_eq!(view.newest_from((id, KeyHash([0xff; 16]))).count(), 0);
    }
}
