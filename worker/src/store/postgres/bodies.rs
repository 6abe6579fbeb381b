//! The pieces of large values: see `tercet_common::body`.

use bytes::Bytes;

use tercet_common::body::PIECE_BYTES;
use tercet_common::{Body, BodyId, Incarnation, KeyHash, Piece};
use tercet_scheduler::Job;
use tokio_postgres::types::ToSql;

use super::super::{LooseBody, PieceOf, RowAddress, StoreError, places_naming};
use super::Session;
use super::columns::{HashColumn, checksum_at, partition_id, signed, smallint};
use super::commit::execute_or_reopen;
use super::read::query;

pub(super) const READ: &str = "SELECT data, checksum FROM tercet.piece \
    WHERE partition = $1::smallint AND key_hash = $2::bytea AND body = $3::bytea AND nth = $4::integer";

/// Reads from an inline value: `$3` incarnation and `$4` seq of its ballot, `$5` its length, `$6`
/// the first byte, from 1, and `$7` how many.
pub(super) const READ_INLINE: &str = "SELECT substr(value, $6::integer, $7::integer) FROM tercet.entry \
     WHERE partition = $1::smallint AND key_hash = $2::bytea AND incarnation = $3::bigint AND seq = $4::bigint \
       AND octet_length(value) = $5::integer";

/// Reads from a body made by appending: `$3` its file, `$4` the first byte and `$5` the end, both
/// within one piece, `$6` the body's length. Returns the offset of the bytes found, the bytes, and
/// the id of the append that ends at that length.
pub(super) const READ_GROWN: &str = "SELECT min(b.start), string_agg(b.data, '' ORDER BY b.start), \
       (SELECT t.body FROM tercet.tail AS t WHERE t.partition = $1 AND t.key_hash = $2 AND t.root = $3 \
          AND t.start < $6::bigint ORDER BY t.start DESC LIMIT 1) \
     FROM (SELECT p.nth * 524288::bigint AS start, p.data FROM tercet.piece AS p \
         WHERE p.partition = $1::smallint AND p.key_hash = $2::bytea AND p.body = $3::bytea \
           AND p.nth = ($4::bigint / 524288)::integer AND p.nth * 524288::bigint + octet_length(p.data) > $4 \
       UNION ALL SELECT t.start, t.data FROM tercet.tail AS t \
         WHERE t.partition = $1 AND t.key_hash = $2 AND t.root = $3 AND t.start < $5::bigint AND t.start >= coalesce( \
           (SELECT max(f.start) FROM tercet.tail AS f \
            WHERE f.partition = $1 AND f.key_hash = $2 AND f.root = $3 AND f.start <= $4), 0)) AS b";

/// The query for the number of bytes that the pieces of the body `$3` have within its length `$4`.
const STORED_BYTES: &str = "SELECT coalesce(sum(octet_length(data)), 0) FROM tercet.piece \
     WHERE partition = $1::smallint AND key_hash = $2::bytea AND body = $3::bytea \
       AND nth >= 0 AND nth * 524288::bigint < $4::bigint";

/// The query for a file of the key that holds a whole body of format 2. It passes all files of the key. `$3` is the body's name, `$4` the name of its copy, and
/// `$5` its length. The file that the key's row names comes first, because it is not about to be deleted.
pub(super) const FILE: &str = "SELECT f.root FROM (SELECT body AS root, \
         sum(octet_length(data)) FILTER (WHERE nth >= 0 AND nth * 524288::bigint < $5::bigint) AS len \
       FROM tercet.piece WHERE partition = $1::smallint AND key_hash = $2::bytea GROUP BY body) AS f \
     WHERE f.root IN ($3::bytea, $4::bytea) AND f.len = $5::bigint \
       OR (SELECT t.body = $3 AND t.start + octet_length(t.data) = $5 FROM tercet.tail AS t \
           WHERE t.partition = $1 AND t.key_hash = $2 AND t.root = f.root AND t.start < $5 \
           ORDER BY t.start DESC LIMIT 1) \
     ORDER BY f.root = (SELECT substr(e.body, 1, 16) FROM tercet.entry AS e \
       WHERE e.partition = $1 AND e.key_hash = $2) DESC LIMIT 1";

/// The most pieces that one step of the search for unreferenced bodies passes.
const SEARCH_PIECES_MAX: usize = 4_000;
/// The query for the bodies of the next `$4` pieces, after the body `$3` of partition `$1` and hash `$2`. Each comes with
/// its number of those pieces, and whether its key's row does not name it. Of the pieces, only the index is read.
const LOOSE: &str = "SELECT p.partition, p.key_hash, p.body, p.pieces, \
       p.body IS DISTINCT FROM (SELECT substr(e.body, 1, 16) FROM tercet.entry AS e \
         WHERE e.partition = p.partition AND e.key_hash = p.key_hash LIMIT 1) \
     FROM (SELECT partition, key_hash, body, count(*) AS pieces FROM ( \
         SELECT partition, key_hash, body FROM tercet.piece \
         WHERE (partition, key_hash, body) > ($1::smallint, $2::bytea, $3::bytea) \
         ORDER BY partition, key_hash, body LIMIT $4::bigint \
       ) AS stretch GROUP BY partition, key_hash, body) AS p \
     ORDER BY 1, 2, 3";

/// The statement that deletes the files `$3` of the keys in the partitions `$1` with the hashes `$2`, unless the key's
/// row or the holder with the hash `$4` names them. Its subqueries keep the planner from scanning a table.
const DROP: &str = "WITH loose AS MATERIALIZED ( \
       SELECT * FROM unnest($1::smallint[], $2::bytea[], $3::bytea[], $4::bytea[]) AS b (partition, key_hash, root, holder) \
       WHERE (SELECT true FROM tercet.entry AS e WHERE e.partition = b.partition \
         AND e.key_hash = ANY (ARRAY[b.key_hash, b.holder]) AND substr(e.body, 1, 16) = b.root LIMIT 1) IS NULL \
     ), tails AS ( \
       DELETE FROM tercet.tail WHERE ctid = ANY (ARRAY(SELECT t.ctid FROM loose AS l, LATERAL ( \
         SELECT ctid FROM tercet.tail WHERE partition = l.partition AND key_hash = l.key_hash AND root = l.root OFFSET 0) AS t)) \
     ) DELETE FROM tercet.piece WHERE ctid = ANY (ARRAY(SELECT p.ctid FROM loose AS l, LATERAL ( \
         SELECT ctid FROM tercet.piece WHERE partition = l.partition AND key_hash = l.key_hash AND body = l.root OFFSET 0) AS p))";

/// A body's name as it is stored: incarnation and seq.
pub(super) fn id_column(id: BodyId) -> HashColumn {
    HashColumn((u128::from(id.incarnation.0) << 64 | u128::from(id.seq)).to_be_bytes())
}

fn id_of(column: HashColumn) -> BodyId {
    let both = u128::from_be_bytes(column.0);
    BodyId { incarnation: Incarnation((both >> 64) as u64), seq: both as u64 }
}

pub(super) async fn read(session: &Session, at: PieceOf) -> Result<Option<Piece>, StoreError> {
    let bytes = read_in_file(session, at).await?;
    if bytes.is_some() || !at.body.id.is_log() {
        return Ok(bytes);
    }
    // The caller may have learned the file's name from another replica.
    let Some(body) = find(session, at.place, at.body).await? else { return Ok(None) };
    read_in_file(session, PieceOf { body, ..at }).await
}

async fn read_in_file(session: &Session, at: PieceOf) -> Result<Option<Piece>, StoreError> {
    let PieceOf { place, body, nth } = at;
    if body.is_grown() {
        return read_grown(session, at).await;
    }
    let (partition, hash, id) = (smallint(place.0), HashColumn(place.1.0), id_column(body.root));
    let number = |n: u64| i32::try_from(n).unwrap_or(i32::MAX);
    if let Some(piece) = query(session, READ, &[&partition, &hash, &id, &number(nth.into())]).await?.first() {
        return Ok(Some(Piece {
            data: Bytes::copy_from_slice(piece.get(0)),
            checksum: checksum_at(piece, 1),
        }));
    }
    if !body.id.is_in_row() {
        return Ok(None);
    }
    let (first, len) = (number(body.piece(nth).start + 1), PIECE_BYTES as i32);
    let (incarnation, seq) = (signed(body.id.incarnation.0)?, signed(body.id.seq)?);
    let whole = number(body.len);
    let params: [&(dyn ToSql + Sync); 7] = [&partition, &hash, &incarnation, &seq, &whole, &first, &len];
    let found = query(session, READ_INLINE, &params).await?;
    Ok(found.first().map(|value| Bytes::copy_from_slice(value.get(0)).into()))
}

async fn read_grown(
    session: &Session,
    PieceOf { place, body, nth }: PieceOf,
) -> Result<Option<Piece>, StoreError> {
    let (partition, hash, root) = (smallint(place.0), HashColumn(place.1.0), id_column(body.root));
    let piece = body.piece(nth);
    let (first, end, len) = (signed(piece.start)?, signed(piece.end)?, signed(body.len)?);
    let params: [&(dyn ToSql + Sync); 6] = [&partition, &hash, &root, &first, &end, &len];
    let found = query(session, READ_GROWN, &params).await?;
    let Some(found) = found.first() else { return Ok(None) };
    let (start, bytes): (Option<i64>, Option<&[u8]>) = (found.get(0), found.get(1));
    let is_it = found.get::<_, Option<HashColumn>>(2) == Some(id_column(body.id));
    let wanted = start.filter(|start| is_it && *start <= first).map(|start| (first - start) as usize);
    let wanted = wanted.and_then(|offset| bytes?.get(offset..offset + (end - first) as usize));
    Ok(wanted.map(|bytes| Bytes::copy_from_slice(bytes).into()))
}

pub(super) async fn find(
    session: &Session,
    place: RowAddress,
    body: Body,
) -> Result<Option<Body>, StoreError> {
    let (partition, hash, id) = (smallint(place.0), HashColumn(place.1.0), id_column(body.id));
    let (copy, len) = (id_column(body.id.copy()), signed(body.len)?);
    if !body.id.is_log() {
        let stored = query(session, STORED_BYTES, &[&partition, &hash, &id, &len]).await?;
        let is_whole = stored.first().is_some_and(|sum| sum.get::<_, i64>(0) == len);
        return Ok(is_whole.then_some(Body { root: body.id, ..body }));
    }
    let found = query(session, FILE, &[&partition, &hash, &id, &copy, &len]).await?;
    Ok(found.first().map(|file| Body { root: id_of(file.get(0)), ..body }))
}

/// Lists the bodies that their keys' rows do not name, in steps of the scheduler. Cancel-safe.
pub(super) async fn loose(session: &Session) -> Result<Vec<LooseBody>, StoreError> {
    let name = |file: &tokio_postgres::Row| -> Result<LooseBody, StoreError> {
        let place = (partition_id(file.get(0))?, KeyHash(file.get::<_, HashColumn>(1).0));
        Ok(LooseBody { place, root: id_of(file.get(2)), pieces: file.get::<_, i64>(3) as usize })
    };
    let now = session.memo.lock().now();
    if *session.none_loose_at.lock() == Some(now) {
        return Ok(Vec::new());
    }
    // The position keeps the stored bytes, because damaged ones may have any length.
    let (mut after, mut found) = ((i16::MIN, Vec::<u8>::new(), Vec::<u8>::new()), Vec::new());
    loop {
        let step = session.scheduler.step(Job::Purge).await;
        let pieces_max = step.size(SEARCH_PIECES_MAX) as i64;
        let files = query(session, LOOSE, &[&after.0, &after.1, &after.2, &pieces_max]).await?;
        for file in files.iter().filter(|file| file.get::<_, bool>(4)) {
            found.push(name(file)?);
        }
        let pieces: i64 = files.iter().map(|file| file.get::<_, i64>(3)).sum();
        let Some(last) = files.last().filter(|_| pieces == pieces_max) else { break };
        after = (last.get(0), last.get(1), last.get(2));
    }
    *session.none_loose_at.lock() = found.is_empty().then_some(now);
    Ok(found)
}

pub(super) async fn delete(session: &Session, loose: &[LooseBody]) -> Result<(), StoreError> {
    let (mut partitions, mut hashes, mut roots, mut holders) = (vec![], vec![], vec![], vec![]);
    for &LooseBody { place, root, .. } in loose {
        let [(partition, hash), (_, holder)] = places_naming(place, root);
        partitions.push(smallint(partition));
        hashes.push(HashColumn(hash.0));
        roots.push(id_column(root));
        holders.push(HashColumn(holder.0));
    }
    let client = session.writers.get().await?;
    session.memo.lock().tick();
    // It must not commit late, after a put has found the body.
    execute_or_reopen(session, client, DROP, &[&partitions, &hashes, &roots, &holders]).await.map(drop)
}
