//! Reads ballots without values, on read-only connections.

use std::sync::LazyLock;

use tercet_common::damage::Condition;
use tercet_common::sync::{DigestEntry, SUMMARY_ROWS_MAX};
use tercet_common::{Ballot, KeyHash, PartitionId};
use tokio_postgres::Row as Stored;

use super::super::{DigestRange, StoreError, Stretch, merge};
use super::Session;
use super::columns::{HashColumn, ballot_at, check_index, has_damaged_header, smallint, wrong_index};
use super::read::{Reading, query};

/// The most rows that one digest examines.
const DIGEST_ROWS_MAX: usize = SUMMARY_ROWS_MAX;
/// The most key hashes that one statement looks up.
const LOOKUP_HASHES_MAX: usize = 4_096;

/// The columns that [`entry`] expects.
fn columns() -> String {
    format!(
        "e.epoch, e.n, e.incarnation, e.seq, e.key_hash, e.kind = 0, e.database = 0, {}",
        has_damaged_header()
    )
}

/// The query for digests: for each range, the ballots of up to `$3` rows of partition `$1`, from the key hash `$2` on. It
/// walks the primary key once for each, and reads no value.
pub(super) static DIGEST: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT {}, k.ord, e.partition = k.partition AND e.key_hash >= k.hash \
         FROM unnest($1::smallint[], $2::bytea[], $3::bigint[]) WITH ORDINALITY AS k (partition, hash, most, ord) \
         CROSS JOIN LATERAL (SELECT * FROM tercet.entry AS e \
           WHERE e.partition = k.partition AND e.key_hash >= k.hash ORDER BY e.key_hash LIMIT k.most) AS e",
        columns()
    )
});

/// The query for the ballots of the rows of partition `$1` with the key hashes `$2`. It makes one index look-up per
/// hash, as [`super::read::READ`] does.
pub(super) static LOOKUP: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT {}, (e.partition, e.key_hash) = ($1, k.hash) \
         FROM unnest($2::bytea[]) AS k (hash) CROSS JOIN LATERAL (SELECT * FROM tercet.entry AS e \
           WHERE e.partition = $1::smallint AND e.key_hash = k.hash LIMIT 1) AS e",
        columns()
    )
});

pub(super) async fn digests(session: &Session, ranges: &[DigestRange]) -> Result<Vec<Stretch>, StoreError> {
    let limit = |range: &DigestRange| range.limit.clamp(1, DIGEST_ROWS_MAX);
    let partitions = Vec::from_iter(ranges.iter().map(|range| smallint(range.partition)));
    let hashes = Vec::from_iter(ranges.iter().map(|range| HashColumn(range.from.0)));
    // One more tells where the next stretch begins.
    let rows = Vec::from_iter(ranges.iter().map(|range| limit(range) as i64 + 1));
    let reading = Reading::begin(session).await;
    let mut found = Vec::from_iter(ranges.iter().map(|_| Vec::new()));
    for stored in query(session, &DIGEST, &[&partitions, &hashes, &rows]).await? {
        check_index(&stored)?;
        found[stored.get::<_, i64>(8) as usize - 1].push(stored);
    }
    let stretch_of = |(range, found): (&DigestRange, Vec<Stored>)| {
        stretch(&found, limit(range), session.purger.state().flush_of(range.partition))
    };
    let stretches = ranges.iter().zip(found).map(stretch_of).collect::<Result<Vec<_>, _>>()?;
    Ok(reading.merged(stretches, |stretches, memtable, flush| {
        let merged = |(range, stretch): (&DigestRange, Stretch)| {
            merge::stretch(
                stretch,
                (range.partition, range.from),
                limit(range),
                memtable,
                flush(range.partition),
            )
        };
        ranges.iter().zip(stretches).map(merged).collect()
    }))
}

/// Converts the result rows of one range, of which the one after the first `limit` begins the next stretch.
fn stretch(found: &[Stored], limit: usize, flush: Ballot) -> Result<Stretch, StoreError> {
    let hash = |stored: &Stored| KeyHash(stored.get::<_, HashColumn>(4).0);
    if !found.iter().map(hash).is_sorted_by(|a, b| a < b) {
        return Err(wrong_index());
    }
    let entries = found.iter().take(limit).filter_map(|stored| entry(stored, flush)).collect();
    Ok(Stretch { entries, next: found.get(limit).map(hash) })
}

pub(super) async fn look(
    session: &Session,
    partition: PartitionId,
    hashes: &[KeyHash],
) -> Result<Vec<DigestEntry>, StoreError> {
    // An empty lookup only asks for the partition's state, and needs no query.
    if hashes.is_empty() {
        return Ok(Vec::new());
    }
    let id = smallint(partition);
    let mut hashes: Vec<_> = hashes.iter().map(|hash| HashColumn(hash.0)).collect();
    hashes.sort_unstable();
    hashes.dedup();
    let reading = Reading::begin(session).await;
    let mut found = Vec::new();
    for chunk in hashes.chunks(LOOKUP_HASHES_MAX) {
        for stored in query(session, &LOOKUP, &[&id, &chunk]).await? {
            check_index(&stored)?;
            found.extend(entry(&stored, session.purger.state().flush_of(partition)));
        }
    }
    found.sort_unstable_by_key(|entry| entry.hash);
    let hashes = hashes.iter().map(|hash| KeyHash(hash.0));
    Ok(reading.merged(found, |found, memtable, flush| {
        merge::entries(found, hashes, partition, memtable, flush(partition))
    }))
}

/// Converts a result row to a digest entry, or returns `None` if the row is flushed. The `flush` ballot comes from
/// memory, where damage to the table cannot raise it.
fn entry(stored: &Stored, flush: Ballot) -> Option<DigestEntry> {
    let hash = KeyHash(stored.get::<_, HashColumn>(4).0);
    let (Ok(ballot), false) = (ballot_at(stored, 0), stored.get(7)) else {
        return Some(DigestEntry::damaged(hash));
    };
    let entry = DigestEntry {
        hash,
        ballot,
        tombstone: stored.get(5),
        flushable: stored.get(6),
        condition: Condition::Unread,
    };
    (!entry.flushable || ballot >= flush).then_some(entry)
}
