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
//! Rows are applied in *rounds*. A round takes the oldest commits, and goes through their rows partition
//! by partition, so that one statement touches few pages of the index.
//!
//! This module is pure: the store reports what was committed and applied, and asks what to do next.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use smallvec::SmallVec;
use smart_default::SmartDefault;
use tercet_common::{Ballot, Database, Databases, KeyHash, PARTITIONS, PartitionId, Row};

use super::RowAddress;

/// The limit on the total weight of the memtable's rows, in bytes. Applying them to the table starts at half of it, and
/// at the limit new rows bypass the redo log. Startup must wait until all are applied.
const MEMTABLE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The weight up to which a row is cheaper to log and apply in a batch than to write to the table by itself.
const SMALL_ROW_BYTES: usize = 2 * 1024;
/// The weight above which no row is logged. The bytes of such a row cost far more than its place in the table.
pub(crate) const LOGGED_ROW_BYTES_MAX: usize = 96 * 1024;
/// The weight of the memtable up to which it takes the larger rows of further keys. It is below that at which applying
/// starts, so those rows stay long enough to be overwritten.
const SPARE_BYTES: usize = MEMTABLE_BYTES_MAX * 3 / 8;
/// The log size at which applying starts, to keep restarts short. At twice this, new rows bypass
/// the log.
const REDO_BYTES_TARGET: usize = 128 * 1024 * 1024;
/// The disk space that a full redo log takes, with the rows that wait for a vacuum.
pub(super) const REDO_DISK_BYTES: u64 = 4 * REDO_BYTES_TARGET as u64;
/// The target for how long a row may stay out of the table.
const AGE_MAX: Duration = Duration::from_secs(30);
/// The age from which a round that applies old rows takes a row along. Younger rows stay, because they may still be
/// overwritten.
const AGE_MIN: Duration = Duration::from_secs(22);
/// The time without a new row after which all rows of the memtable are applied to the table.
const QUIET: Duration = Duration::from_secs(1);

/// About how many rows a batch may examine. Commits are blocked meanwhile.
const EXAMINED_MAX: usize = 16_384;

/// The rows that are committed to the redo log but not yet applied to the table, by partition.
#[derive(Debug, SmartDefault)]
pub(super) struct Memtable {
    #[default((0..PARTITIONS).map(|_| Partition::default()).collect())]
    partitions: Vec<Partition>,
    /// The commits in the redo log, by journal seq. Every row in the memtable has its commit here.
    log: BTreeMap<u64, Logged>,
    /// The total size of the commits in `log`, in bytes.
    log_bytes: usize,
    /// The total weight of the memtable's rows, in bytes.
    bytes: usize,
    rows: usize,
    last_insert: Option<Instant>,
    /// How many rows were ever superseded by a direct write to the table.
    outdated: u64,
    round: Option<Round>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    last_seq: u64,
    /// The partitions before this index have no row up to `last_seq`.
    next: usize,
}

#[derive(Debug, Default)]
struct Partition {
    rows: HashMap<KeyHash, MemtableRow>,
    /// The number of this partition's memtable rows that have an expiry time.
    expiring: usize,
    /// The number of this partition's memtable rows in each database. Databases without rows have no entry.
    databases: SmallVec<(Database, u32), 2>,
}

#[derive(Debug)]
struct MemtableRow {
    row: Arc<Row>,
    /// The journal seq of the commit that wrote the row to the redo log.
    seq: u64,
    /// If a newer version of the key went directly to the table, the value of the memtable's `outdated` counter at that
    /// time.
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
    bytes: usize,
    at: Instant,
}

/// Rows to bring into the table, in the order of their places.
pub(super) type Batch = Vec<(RowAddress, Arc<Row>)>;

impl MemtableRow {
    fn counts(&self, since: Since) -> bool {
        self.outdated.is_none_or(|nth| nth > since.0)
    }
}

impl Memtable {
    /// Whether the memtable and the redo log are below their limits, so that another commit may go to the log.
    pub(super) fn has_capacity(&self) -> bool {
        self.bytes < MEMTABLE_BYTES_MAX && self.log_bytes < 2 * REDO_BYTES_TARGET
    }

    /// Whether a row should go to the redo log, and not straight to the table.
    ///
    /// A row that is not small gains only if it is overwritten before it is applied, and is otherwise written twice. So
    /// such rows get only the room that is spare. Keys that are written often find a place there and keep it, and the
    /// cost rises evenly with the size of the values. On a nearly full disk they go to the table, whose room can be reused.
    pub(super) fn admits(&self, place: &RowAddress, row: &Row, is_disk_tight: bool) -> bool {
        let may_be_overwritten = || match row.key.database() {
            // The slots of the transaction log are used again within seconds.
            Database::TRANSACTIONS => true,
            Database::PAGES => false,
            _ if is_disk_tight || self.urgency() >= 1.0 => false,
            _ => self.bytes < SPARE_BYTES || self.held(place).is_some(),
        };
        let weight = row.weight();
        self.has_capacity()
            && row.content.body().is_none()
            && (weight <= SMALL_ROW_BYTES || weight <= LOGGED_ROW_BYTES_MAX && may_be_overwritten())
    }

    /// Adds the rows of a commit that takes `bytes` in the log. An older version never replaces a
    /// newer one. Returns whether applying is now due earlier.
    pub(super) fn insert(
        &mut self,
        seq: u64,
        rows: impl IntoIterator<Item = (RowAddress, Arc<Row>)>,
        bytes: usize,
        now: Instant,
    ) -> bool {
        let (empty, pressed) = (self.log.is_empty(), self.is_pressed());
        let rows: Vec<_> = rows.into_iter().collect();
        if rows.len() > 1 {
            self.approach(&rows);
        }
        // A collection adds no row. Collections go on long after a load, and must not keep its rows from the table.
        if !rows.is_empty() {
            self.last_insert = Some(now);
        }
        for (place, row) in rows {
            let partition = &mut self.partitions[place.0.index()];
            let (expires, weight) = (row.content.expires_at().is_some(), row.weight());
            let database = row.key.database();
            let new = |row| MemtableRow { row, seq, outdated: None };
            let old = match partition.rows.entry(place.1) {
                Entry::Occupied(held) if held.get().row.ballot >= row.ballot => continue,
                Entry::Occupied(mut held) => Some(held.insert(new(row))),
                Entry::Vacant(free) => {
                    free.insert(new(row));
                    None
                }
            };
            partition.expiring += usize::from(expires);
            match partition.databases.iter_mut().find(|(held, _)| *held == database) {
                Some((_, rows)) => *rows += 1,
                None => partition.databases.push((database, 1)),
            }
            self.bytes += weight;
            self.rows += 1;
            if let Some(old) = old {
                self.gone(place.0, &old.row);
            }
        }
        // Commits end in any order, so the round may have passed these rows' partitions.
        self.round.take_if(|round| seq <= round.last_seq);
        self.log_bytes += bytes;
        self.log.insert(seq, Logged { bytes, at: now });
        empty || !pressed && self.is_pressed()
    }

    /// Prefetches the entries that these rows will replace. In a tight loop the cache misses
    /// overlap. The computed sum only forces the loads.
    fn approach(&self, rows: &[(RowAddress, Arc<Row>)]) {
        let held: Vec<_> = rows.iter().filter_map(|(place, _)| self.held(place)).collect();
        black_box(held.iter().map(|held| held.row.weight()).sum::<usize>());
    }

    /// Whether the memtable or the redo log is so large that rows must be applied without delay.
    fn is_pressed(&self) -> bool {
        self.pressure() >= 1.0
    }

    /// The size of the memtable or of the redo log, whichever is fuller, as a multiple of that at which applying starts.
    fn pressure(&self) -> f64 {
        (self.bytes as f64 / (MEMTABLE_BYTES_MAX / 2) as f64)
            .max(self.log_bytes as f64 / REDO_BYTES_TARGET as f64)
    }

    /// Updates the counters for a removed row.
    fn gone(&mut self, partition: PartitionId, row: &Row) {
        let partition = &mut self.partitions[partition.index()];
        partition.databases.retain_mut(|(database, rows)| {
            *rows -= u32::from(*database == row.key.database());
            *rows > 0
        });
        partition.expiring -= usize::from(row.content.expires_at().is_some());
        self.bytes -= row.weight();
        self.rows -= 1;
    }

    /// Returns the memtable's version of a key, or `None` if it has none or a newer one went directly to the table.
    pub(super) fn get(&self, place: &RowAddress) -> Option<&Row> {
        self.held(place).filter(|held| held.outdated.is_none()).map(|held| &*held.row)
    }

    /// Whether this version of a key, or a newer one, is still waiting to be applied.
    pub(super) fn holds(&self, place: &RowAddress, ballot: Ballot) -> bool {
        self.held(place).is_some_and(|held| held.row.ballot >= ballot)
    }

    /// The current point in time. Take it before reading the table.
    pub(super) fn now(&self) -> Since {
        Since(self.outdated)
    }

    /// The view to merge with a table read that began at `since`.
    pub(super) fn since(&self, since: Since) -> View<'_> {
        View { memtable: self, since }
    }

    fn held(&self, (partition, hash): &RowAddress) -> Option<&MemtableRow> {
        self.partitions[partition.index()].rows.get(hash)
    }

    pub(super) fn len(&self) -> usize {
        self.rows
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// The total weight of the rows, in bytes.
    pub(super) fn weight(&self) -> usize {
        self.bytes
    }

    pub(super) fn log_bytes(&self) -> usize {
        self.log_bytes
    }

    pub(super) fn len_of(&self, partition: PartitionId) -> usize {
        self.partitions[partition.index()].rows.len()
    }

    /// Whether the table has all committed rows of a partition, and no batch is being applied to it. The second follows
    /// from the first, since the rows of a batch stay in the memtable until it is applied.
    pub(super) fn is_settled(&self, partition: PartitionId) -> bool {
        self.len_of(partition) == 0
    }

    /// Records that a newer version went directly to the table. Earlier table reads still see the
    /// older one here.
    pub(super) fn outdate(&mut self, (partition, hash): RowAddress, ballot: Ballot) {
        let held = self.partitions[partition.index()].rows.get_mut(&hash);
        if let Some(held) = held.filter(|held| held.row.ballot < ballot) {
            self.outdated += 1;
            held.outdated = Some(self.outdated);
        }
    }

    /// Drops a row because the table has this version or a higher one.
    fn in_table(&mut self, (partition, hash): RowAddress, ballot: Ballot) {
        let rows = &mut self.partitions[partition.index()].rows;
        if rows.get(&hash).is_some_and(|held| held.row.ballot <= ballot)
            && let Some(held) = rows.remove(&hash)
        {
            self.gone(partition, &held.row);
        }
    }

    /// Returns the time at which rows are next due to be applied to the table, unless more commits arrive. Returns
    /// `None` if there is nothing to apply.
    pub(super) fn due_at(&self) -> Option<Instant> {
        let oldest = self.log.first_key_value()?.1.at;
        if self.is_pressed() {
            return Some(oldest);
        }
        let quiet = self.last_insert.unwrap_or(oldest) + QUIET;
        Some(quiet.min(oldest + AGE_MAX))
    }

    /// How urgently rows must be applied. It rises from 0 when the memtable comes under pressure, and reaches 1 halfway
    /// from there to the size at which rows bypass it.
    pub(super) fn urgency(&self) -> f64 {
        (2.0 * (self.pressure() - 1.0)).clamp(0.0, 1.0)
    }

    /// The seq up to which a new round applies the log.
    fn last_due(&self, now: Instant) -> u64 {
        let is_quiet = self.last_insert.is_some_and(|at| at + QUIET <= now);
        let mut excess = if self.is_pressed() { self.log_bytes / 2 } else { 0 };
        let due = self.log.iter().take_while(|(_, logged)| {
            let is_due = is_quiet || excess > 0 || logged.at + AGE_MIN <= now;
            excess = excess.saturating_sub(logged.bytes);
            is_due
        });
        due.last().map_or(0, |(seq, _)| *seq)
    }

    /// Returns the next rows of the current round to apply to the table, up to about `bytes_max` in weight. The batch
    /// may be empty. The same rows are returned again until they are reported as [`Self::applied`].
    pub(super) fn next_batch(&mut self, bytes_max: usize, now: Instant) -> Batch {
        let mut round = self.round.unwrap_or_else(|| Round { last_seq: self.last_due(now), next: 0 });
        let (mut batch, mut bytes, mut examined) = (Vec::new(), 0, 0);
        for id in PartitionId::all().skip(round.next) {
            let rows = &self.partitions[id.index()].rows;
            for (hash, held) in rows.iter().filter(|(_, held)| held.seq <= round.last_seq) {
                batch.push(((id, *hash), held.row.clone()));
                bytes += held.row.weight();
                if bytes >= bytes_max {
                    break;
                }
            }
            round.next += usize::from(batch.is_empty());
            examined += rows.len();
            if bytes >= bytes_max || examined >= EXAMINED_MAX {
                break;
            }
        }
        self.round = Some(round);
        if round.next == self.partitions.len() {
            self.end_round(round.last_seq);
        }
        sorted(batch)
    }

    /// Forgets the commits up to `last_seq`, of which no row may be left.
    fn end_round(&mut self, last_seq: u64) {
        self.round = None;
        while let Some(oldest) = self.log.first_entry().filter(|oldest| *oldest.key() <= last_seq) {
            self.log_bytes -= oldest.remove().bytes;
        }
    }

    /// All rows of these partitions.
    pub(super) fn all_of(&self, partitions: &[PartitionId]) -> Batch {
        let of = |id: &PartitionId| {
            let id = *id;
            self.partitions[id.index()].rows.iter().map(move |(hash, held)| ((id, *hash), held.row.clone()))
        };
        sorted(partitions.iter().flat_map(of).collect())
    }

    /// Records that the batch is durably in the table, or evicted. Rows overwritten meanwhile stay.
    pub(super) fn applied(&mut self, batch: &[(RowAddress, Arc<Row>)]) {
        for (place, row) in batch {
            self.in_table(*place, row.ballot);
        }
        if self.is_empty() {
            self.end_round(u64::MAX);
        }
    }

    /// Returns the seq of the oldest commit that may still have unapplied rows, or `None` if there is none. The redo
    /// log before it can be deleted.
    pub(super) fn oldest_seq(&self) -> Option<u64> {
        self.log.first_key_value().map(|(seq, _)| *seq)
    }
}

/// Divides rows into consecutive parts of at most `rows_max` rows, each of which ends once it weighs `bytes_max`.
pub(super) fn parts(
    mut rest: &[(RowAddress, Arc<Row>)],
    rows_max: usize,
    bytes_max: usize,
) -> Vec<&[(RowAddress, Arc<Row>)]> {
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (mut len, mut bytes) = (0, 0);
        while len < rest.len().min(rows_max) && bytes < bytes_max {
            (len, bytes) = (len + 1, bytes + rest[len].1.weight());
        }
        parts.extend(rest.split_off(..len));
    }
    parts
}

fn sorted(mut rows: Batch) -> Batch {
    rows.sort_unstable_by_key(|(place, _)| *place);
    rows.dedup_by_key(|(place, _)| *place);
    rows
}

impl<'a> View<'a> {
    pub(super) fn is_empty(self) -> bool {
        self.memtable.is_empty()
    }

    /// The newest version of a key, unless the table that was read had a newer one.
    pub(super) fn newest(self, place: &RowAddress) -> Option<&'a Row> {
        self.memtable.held(place).filter(|held| held.counts(self.since)).map(|held| &*held.row)
    }

    /// The newest versions in a partition from a hash on, unordered.
    pub(super) fn newest_from(
        self,
        (partition, from): RowAddress,
    ) -> impl Iterator<Item = (KeyHash, &'a Row)> {
        let rows = self.memtable.partitions[partition.index()].rows.iter();
        let rows = rows.filter(move |(hash, held)| **hash >= from && held.counts(self.since));
        rows.map(|(hash, held)| (*hash, &*held.row))
    }

    /// Whether a partition has a row of these databases.
    pub(super) fn has_any(self, partition: PartitionId, databases: Databases) -> bool {
        self.memtable.partitions[partition.index()].databases.iter().any(|(held, _)| databases.has(*held))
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

    fn row(key: &str, seq: u64) -> (RowAddress, Arc<Row>) {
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
    fn larger_rows_get_only_spare_room_and_keep_it_while_they_are_overwritten() {
        let sized = |key: usize, len| suite::row(&key.to_string(), 1, &"v".repeat(len));
        let admits = |table: &Memtable, row: Row| table.admits(&place_of(&row), &row, false);
        let (mut table, mut keys, len) = (Memtable::default(), 0, LOGGED_ROW_BYTES_MAX / 2);
        assert!(!admits(&table, sized(0, LOGGED_ROW_BYTES_MAX)));
        while admits(&table, sized(keys, len)) {
            let row = sized(keys, len);
            table.insert(keys as u64, [(place_of(&row), row.into())], len, Instant::now());
            keys += 1;
        }
        assert!(table.bytes >= SPARE_BYTES && !table.is_pressed());
        assert!(admits(&table, sized(0, len)) && admits(&table, sized(keys, 100)));
        let held = sized(0, len);
        assert!(!table.admits(&place_of(&held), &held, true), "a full disk has no room for the log to grow");
    }

    #[test]
    fn a_part_ends_at_either_limit() {
        let rows = ["a", "b", "c", "d", "e"].map(|key| row(key, 1));
        let lens = |rows_max, bytes_max| {
            Vec::from_iter(parts(&rows, rows_max, bytes_max).into_iter().map(<[_]>::len))
        };
        assert_eq!(lens(3, usize::MAX), [3, 2]);
        assert_eq!(lens(3, 2 * rows[0].1.weight()), [2, 2, 1]);
        assert_eq!(lens(3, 1), [1; 5]);
    }

    #[test]
    fn only_the_last_version_of_a_key_is_applied() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        table.insert(1, [row("a", 1), row("b", 2)], 10, now);
        table.insert(2, [row("a", 3)], 10, now);
        assert_eq!(keys(&table.next_batch(usize::MAX, now + QUIET)), named(&[("a", 3), ("b", 2)]));
    }

    #[test]
    fn a_row_overwritten_while_it_is_applied_stays() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        table.insert(1, [row("a", 1)], 10, now);
        let batch = table.next_batch(usize::MAX, now + QUIET);
        table.insert(2, [row("a", 2)], 10, now);
        table.applied(&batch);
        assert_eq!(table.next_batch(usize::MAX, now + QUIET), [], "the round ends");
        assert_eq!((get(&table, "a"), table.oldest_seq()), (Some(2), Some(2)));
    }

    #[test]
    fn an_older_version_never_replaces_a_newer_one() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        table.insert(2, [row("a", 5)], 10, now);
        table.insert(1, [row("a", 4)], 10, now);
        assert_eq!((get(&table, "a"), table.len()), (Some(5), 1));
    }

    #[test]
    fn a_round_takes_the_old_rows_in_order_and_keeps_their_log_to_its_end() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        table.insert(7, (0..300).map(|n| row(&n.to_string(), 1)), 10, now);
        table.insert(8, [row("young", 1)], 10, now + AGE_MAX);
        let mut partitions = Vec::new();
        while table.oldest_seq() == Some(7) {
            let batch = table.next_batch(1_000, now + AGE_MAX);
            assert!(batch.len() < 10);
            assert_eq!(table.next_batch(1_000, now + AGE_MAX), batch, "as after a failure");
            partitions.extend(batch.iter().map(|(place, _)| place.0));
            table.applied(&batch);
        }
        assert!(partitions.is_sorted());
        assert_eq!((partitions.len(), get(&table, "young"), table.log_bytes()), (300, Some(1), 10));
        table.applied(&table.all_of(&[row("young", 1).0.0]));
        assert_eq!((table.oldest_seq(), table.len(), table.log_bytes()), (None, 0, 0));
    }

    #[test]
    fn a_row_that_went_to_the_table_at_once_outdates_the_one_here() {
        let (mut table, now) = (Memtable::default(), Instant::now());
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
        let batch = table.next_batch(usize::MAX, now + QUIET);
        table.applied(&batch);
        assert!(table.is_empty() && table.is_settled(place.0));
    }

    #[test]
    fn a_commit_that_ends_late_keeps_its_log_although_the_round_has_passed_its_rows() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        let mut rows = [row("a", 1), row("b", 1)];
        rows.sort_by_key(|(place, _)| *place);
        let [passed, later] = rows;
        table.insert(2, [later], 10, now);
        let batch = table.next_batch(usize::MAX, now + QUIET);
        table.insert(1, [passed.clone()], 10, now);
        table.applied(&batch);
        assert_eq!(table.next_batch(usize::MAX, now + QUIET), [passed]);
        assert_eq!(table.oldest_seq(), Some(1));
    }

    #[test]
    fn applying_is_due_on_idleness_age_or_size() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        assert_eq!(table.due_at(), None);
        table.insert(1, [row("a", 1)], 10, now);
        assert_eq!(table.due_at(), Some(now + QUIET));
        for second in 1..60 {
            table.insert(1 + second, [row("b", second)], 10, now + seconds(second));
        }
        assert_eq!(table.due_at(), Some(now + AGE_MAX), "never quiet");
        table.insert(99, [row("c", 1)], REDO_BYTES_TARGET, now + seconds(60));
        assert_eq!(table.due_at(), Some(now), "at once");
        assert!(table.has_capacity());
        table.insert(100, [row("d", 1)], REDO_BYTES_TARGET, now + seconds(60));
        assert!(!table.has_capacity());
    }

    #[test]
    fn applying_pauses_except_under_pressure() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        table.insert(1, [row("a", 1)], 10, now);
        assert!(!table.is_pressed() && table.urgency() == 0.0);
        table.insert(2, [row("b", 1)], REDO_BYTES_TARGET, now);
        assert!(table.is_pressed());
    }

    #[test]
    fn rows_with_an_expiry_are_counted() {
        let (mut table, now) = (Memtable::default(), Instant::now());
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

    #[test]
    fn a_commit_without_new_rows_does_not_put_off_applying_the_others() {
        let (mut table, now) = (Memtable::default(), Instant::now());
        table.insert(1, [row("a", 1)], 10, now);
        table.insert(2, [], 10, now + QUIET / 2);
        assert_eq!(table.due_at(), Some(now + QUIET));
        assert_eq!(keys(&table.next_batch(usize::MAX, now + QUIET)), named(&[("a", 1)]));
    }
}
