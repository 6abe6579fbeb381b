//! Takes a [sample](tercet_monitoring::sample) of the keys. It reads no value, and its work does not grow with the table.

use std::sync::LazyLock;
use std::sync::atomic::Ordering;

use tercet_common::{DataType, Database, KeyHash, PARTITIONS, PartitionId, Row, RowId, UnixMillis};
use tercet_monitoring::sample::{NAME_BYTES_MAX, SamplePage, SamplePosition, SampleRequest, SizedKey};
use tokio_postgres::types::ToSql;

use super::super::StoreError;
use super::super::size::size;
use super::Session;
use super::columns::{database_column, place_at, size_at, unsigned};
use super::prefixes::{self, Access};
use super::read::{NOT_FLUSHED, query};

/// The most rows of the memtable that one page has. A page also ends with the partition in which it has looked at so many.
const MEMTABLE_ROWS_MAX: usize = 8_192;
/// The number of the largest keys that are taken from their index. Each costs a read of a block.
const LARGEST_KEYS: usize = 2_000;
/// The most entries of that index among which keys with the prefix are looked for.
const LARGEST_EXAMINED: usize = 10_000;
/// The most keys that are all taken from an index, in place of a sample.
const FEW_KEYS_MAX: i64 = 5_000;
const PAGE_BLOCKS_MAX: u32 = 256;

/// The query for the blocks of the table. It has no row on PostgreSQL 13, which would scan the table for each block.
const BLOCKS: &str = "SELECT pg_relation_size('tercet.entry') / current_setting('block_size')::int \
     WHERE current_setting('server_version_num')::int >= 140000";

/// The query for the keys in the blocks `$5`.
pub(super) static IN_BLOCKS: LazyLock<String> = LazyLock::new(|| {
    keys_among(
        "(SELECT e.* FROM unnest($5::bigint[]) AS block, LATERAL (SELECT * FROM tercet.entry \
           WHERE ctid >= format('(%s,0)', block)::tid AND ctid <= format('(%s,65535)', block)::tid OFFSET 0) AS e OFFSET 0)",
    )
});

/// The query for the largest keys. Its first two conditions are those of the index `entry_large`.
pub(super) static LARGEST: LazyLock<String> = LazyLock::new(|| {
    keys_among(&format!(
        "(SELECT * FROM (SELECT * FROM tercet.entry \
             WHERE outer_len IS NOT NULL AND database < 16384 AND database = $1::smallint \
             ORDER BY outer_len DESC LIMIT {LARGEST_EXAMINED}) AS e \
           WHERE substr(key, 1, octet_length($2::bytea)) = $2 LIMIT {LARGEST_KEYS})"
    ))
});

/// The rows outside database 0, in the order of the index `entry_database`.
const NUMBERED: &str = "SELECT * FROM tercet.entry WHERE database <> 0 ORDER BY partition, key_hash";

/// Returns the query for the live keys among `rows`. Its parameters are: `$1` the database, `$2` the prefix, `$3` a byte
/// for each partition, which is 1 if that is wanted, and `$4` the latest expiry that is over.
fn keys_among(rows: &str) -> String {
    format!(
        "SELECT e.partition, e.key_hash, substr(e.key, 1, {NAME_BYTES_MAX} + 1), e.kind, \
           tercet.size_of(e.key, e.value, e.outer_len) \
         FROM {rows} AS e JOIN tercet.partition AS p ON p.id = e.partition \
         WHERE e.kind > 0 AND e.database = $1::smallint AND substr(e.key, 1, octet_length($2::bytea)) = $2 \
           AND get_byte($3::bytea, e.partition & 1023) = 1 AND (e.expires_at IS NULL OR e.expires_at > $4::bigint) \
           AND {NOT_FLUSHED}"
    )
}

pub(super) async fn page(session: &Session, request: &SampleRequest) -> Result<SamplePage, StoreError> {
    match request.from {
        SamplePosition::Memtable(from) => Ok(of_memtable(session, request, from)),
        SamplePosition::Index => of_index(session, request).await,
        SamplePosition::Blocks { next, end, stride } => {
            let count = request.page_blocks.clamp(1, PAGE_BLOCKS_MAX);
            let after = next.saturating_add(count.saturating_mul(stride)).min(end);
            let blocks = (next..after).step_by(stride as usize).map(|first| chosen_block(first, stride));
            let page = read(session, request, &IN_BLOCKS, Some(blocks.collect())).await?;
            Ok(SamplePage {
                next: (after < end).then_some(SamplePosition::Blocks { next: after, end, stride }),
                ..page
            })
        }
    }
}

/// Chooses one of the `stride` blocks from `first` on. The places follow the multiples of the golden ratio, which no rhythm
/// of the writes matches. They are always the same, so the figures of two surveys agree while the keys stay as they are.
fn chosen_block(first: u32, stride: u32) -> i64 {
    const GOLDEN_RATIO: u32 = 0x9e37_79b9;
    let offset = (u64::from((first / stride).wrapping_mul(GOLDEN_RATIO)) * u64::from(stride)) >> 32;
    i64::from(first) + offset.cast_signed()
}

fn of_memtable(session: &Session, request: &SampleRequest, from: RowId) -> SamplePage {
    let SampleRequest { partitions, database, prefix, now, .. } = request;
    let (memtable, purge) = (session.redo.memtable(), session.purger.state());
    let view = memtable.since(memtable.now());
    let is_wanted = |row: &Row| row.key.database() == *database && row.key.as_bytes().starts_with(prefix);
    let (mut page, mut examined) = (SamplePage::default(), 0);
    for partition in PartitionId::all().filter(|id| *id >= from.partition) {
        if !view.has_any(partition, (*database).into()) || !partitions.contains(&partition) {
            continue;
        }
        if examined >= MEMTABLE_ROWS_MAX {
            return SamplePage { next: Some(SamplePosition::Memtable(RowId::start_of(partition))), ..page };
        }
        examined += memtable.len_of(partition);
        let first = if partition == from.partition { from.hash } else { KeyHash([0; 16]) };
        let mut rows = Vec::from_iter(view.newest_from((partition, first)).filter(|(_, row)| is_wanted(row)));
        let room = MEMTABLE_ROWS_MAX - page.keys.len() - page.deleted.len();
        let first_left =
            (rows.len() > room).then(|| rows.select_nth_unstable_by_key(room, |(hash, _)| *hash).1.0);
        for (hash, row) in rows.into_iter().take(room) {
            let is_live = row.content.is_live(*now) && !row.is_flushed_by(purge.flush_of(partition));
            match row.content.data_type().filter(|_| is_live) {
                Some(data_type) => {
                    page.keys.push((hash, SizedKey::new(row.key.as_bytes(), data_type, size(row))))
                }
                None => page.deleted.push(hash),
            }
        }
        if let Some(hash) = first_left {
            return SamplePage { next: Some(SamplePosition::Memtable(RowId { partition, hash })), ..page };
        }
    }
    SamplePage { next: Some(SamplePosition::Index), ..page }
}

/// Decides how the table is sampled, and returns the keys that an index has to add to that.
async fn of_index(session: &Session, request: &SampleRequest) -> Result<SamplePage, StoreError> {
    let found = query(session, BLOCKS, &[]).await?;
    if found.is_empty() {
        return Err(StoreError::Failed("a sample of the keys needs PostgreSQL 14 or later".to_owned()));
    }
    let end = u32::try_from(size_at(found.first(), 0)?).unwrap_or(u32::MAX);
    // A power of two stays the same while the table grows a little, and tells little about the table's size.
    let stride = end.div_ceil(request.blocks_max.max(2)).next_power_of_two();
    let next = Some(SamplePosition::Blocks { next: 0, end, stride });
    if stride == 1 {
        return Ok(SamplePage { next, ..SamplePage::default() });
    }
    match few_rows(session, request).await? {
        Some(rows) => read(session, request, &keys_among(&rows), None).await,
        None => Ok(SamplePage { next, ..read(session, request, &LARGEST, None).await? }),
    }
}

/// Returns a subquery with all rows that are asked about, if those are few and an index finds them. A sample of a large
/// table would miss a rare prefix or a small database altogether.
async fn few_rows(session: &Session, request: &SampleRequest) -> Result<Option<String>, StoreError> {
    let (database, prefix) = (database_column(request.database), &request.prefix[..]);
    let has_more = query(session, &prefixes::has_more(), &[&database, &prefix, &FEW_KEYS_MAX]).await?;
    if let Some(has_more) = has_more.first().map(|row| row.get::<_, bool>(0)) {
        return Ok((!has_more).then(|| Access::Index.rows("$1::smallint", "$2::bytea")));
    }
    // As after a listing by prefix, the index is built for the next time.
    session
        .are_prefixes_listed
        .fetch_or(!prefix.is_empty() || request.database != Database::ZERO, Ordering::Relaxed);
    let further = format!("SELECT FROM ({NUMBERED} OFFSET {FEW_KEYS_MAX} LIMIT 1) AS e");
    let are_few = request.database != Database::ZERO && query(session, &further, &[]).await?.is_empty();
    Ok(are_few.then(|| format!("({NUMBERED} OFFSET 0)")))
}

/// Runs a query of [`keys_among`], with `blocks` as its fifth parameter. A row of an unknown type is damaged, and left out.
async fn read(
    session: &Session,
    request: &SampleRequest,
    sql: &str,
    blocks: Option<Vec<i64>>,
) -> Result<SamplePage, StoreError> {
    let mut wanted = vec![0_u8; PARTITIONS.into()];
    request.partitions.iter().for_each(|id| wanted[id.index()] = 1);
    let (database, over) = (database_column(request.database), UnixMillis::latest_over(request.now).0);
    let mut params: Vec<&(dyn ToSql + Sync)> = vec![&database, &request.prefix, &wanted, &over];
    if let Some(blocks) = &blocks {
        params.push(blocks);
    }
    let mut page = SamplePage::default();
    for row in query(session, sql, &params).await? {
        if let Some((data_type, _)) = DataType::from_kind(row.get::<_, i16>(3)) {
            page.keys
                .push((place_at(&row, 0)?.1, SizedKey::new(row.get(2), data_type, unsigned(row.get(4))?)));
        }
    }
    Ok(page)
}
