//! The pieces of large values: see `tercet_common::body`.

use bytes::Bytes;

use tercet_common::{Body, BodyId, Incarnation, KeyHash, Piece};
use tercet_scheduler::Job;

use super::super::{LooseBody, PieceOf, RowAddress, StoreError, places_naming};
use super::columns::{HashColumn, checksum_at, partition_id, signed, smallint};
use super::commit::execute_or_reopen;
use super::fence::is_not_replaced;
use super::pool::Readers;
use super::{Session, earlier};

pub(super) const READ: &str = "SELECT data, checksum FROM tercet.piece \
    WHERE partition = $1::smallint AND key_hash = $2::bytea AND body = $3::bytea AND nth = $4::integer";

/// The query for the number of bytes that the pieces of the body `$3` have within its length `$4`.
const STORED_BYTES: &str = "SELECT coalesce(sum(octet_length(data)), 0) FROM tercet.piece \
     WHERE partition = $1::smallint AND key_hash = $2::bytea AND body = $3::bytea \
       AND nth >= 0 AND nth * 524288::bigint < $4::bigint";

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
pub(super) const DROP: &str = concat!(
    "WITH loose AS MATERIALIZED ( \
       SELECT * FROM unnest($1::smallint[], $2::bytea[], $3::bytea[], $4::bytea[]) AS b (partition, key_hash, root, holder) \
       WHERE (SELECT true FROM tercet.entry AS e WHERE e.partition = b.partition \
         AND e.key_hash = ANY (ARRAY[b.key_hash, b.holder]) AND substr(e.body, 1, 16) = b.root LIMIT 1) IS NULL AND ",
    is_not_replaced!(),
    "), tails AS ( \
       DELETE FROM tercet.tail WHERE ctid = ANY (ARRAY(SELECT t.ctid FROM loose AS l, LATERAL ( \
         SELECT ctid FROM tercet.tail WHERE partition = l.partition AND key_hash = l.key_hash AND root = l.root OFFSET 0) AS t)) \
     ) DELETE FROM tercet.piece WHERE ctid = ANY (ARRAY(SELECT p.ctid FROM loose AS l, LATERAL ( \
         SELECT ctid FROM tercet.piece WHERE partition = l.partition AND key_hash = l.key_hash AND body = l.root OFFSET 0) AS p))"
);

/// A body's name as it is stored: incarnation and seq.
pub(super) fn id_column(id: BodyId) -> HashColumn {
    HashColumn((u128::from(id.incarnation.0) << 64 | u128::from(id.seq)).to_be_bytes())
}

pub(super) fn id_of(column: HashColumn) -> BodyId {
    let both = u128::from_be_bytes(column.0);
    BodyId { incarnation: Incarnation((both >> 64) as u64), seq: both as u64 }
}

pub(super) async fn read(readers: &Readers, at: PieceOf) -> Result<Option<Piece>, StoreError> {
    let bytes = read_in_file(readers, at).await?;
    if bytes.is_some() || !at.body.id.is_log() {
        return Ok(bytes);
    }
    // The caller may have learned the file's name from another replica.
    let Some(body) = find(readers, at.place, at.body).await? else { return Ok(None) };
    read_in_file(readers, PieceOf { body, ..at }).await
}

async fn read_in_file(readers: &Readers, at: PieceOf) -> Result<Option<Piece>, StoreError> {
    let PieceOf { place, body, nth } = at;
    if body.is_grown() {
        return earlier::read_grown(readers, at).await;
    }
    let (partition, hash, id) = (smallint(place.0), HashColumn(place.1.0), id_column(body.root));
    let nth = i32::try_from(nth).unwrap_or(i32::MAX);
    if let Some(piece) = readers.query(READ, &[&partition, &hash, &id, &nth]).await?.first() {
        return Ok(Some(Piece {
            data: Bytes::copy_from_slice(piece.get(0)),
            checksum: checksum_at(piece, 1),
        }));
    }
    if body.id.is_in_row() { earlier::read_in_row(readers, at).await } else { Ok(None) }
}

pub(super) async fn find(
    readers: &Readers,
    place: RowAddress,
    body: Body,
) -> Result<Option<Body>, StoreError> {
    if body.id.is_log() {
        return earlier::find_log(readers, place, body).await;
    }
    let (partition, hash, id) = (smallint(place.0), HashColumn(place.1.0), id_column(body.id));
    let len = signed(body.len)?;
    let stored = readers.query(STORED_BYTES, &[&partition, &hash, &id, &len]).await?;
    let is_whole = stored.first().is_some_and(|sum| sum.get::<_, i64>(0) == len);
    Ok(is_whole.then_some(Body { root: body.id, ..body }))
}

/// Lists the bodies that their keys' rows do not name, in steps of the scheduler. Cancel-safe.
pub(super) async fn loose(session: &Session) -> Result<Vec<LooseBody>, StoreError> {
    let name = |file: &tokio_postgres::Row| -> Result<LooseBody, StoreError> {
        let place = (partition_id(file.get(0))?, KeyHash(file.get::<_, HashColumn>(1).0));
        Ok(LooseBody { place, root: id_of(file.get(2)), pieces: file.get::<_, i64>(3) as usize })
    };
    let now = session.memo.lock().now();
    if session.memo.lock().none_loose_at == Some(now) {
        return Ok(Vec::new());
    }
    // The position keeps the stored bytes, because damaged ones may have any length.
    let (mut after, mut found) = ((i16::MIN, Vec::<u8>::new(), Vec::<u8>::new()), Vec::new());
    loop {
        let step = session.scheduler.step(Job::Purge).await;
        let pieces_max = step.size(SEARCH_PIECES_MAX) as i64;
        let files = session.readers.query(LOOSE, &[&after.0, &after.1, &after.2, &pieces_max]).await?;
        for file in files.iter().filter(|file| file.get::<_, bool>(4)) {
            found.push(name(file)?);
        }
        let pieces: i64 = files.iter().map(|file| file.get::<_, i64>(3)).sum();
        let Some(last) = files.last().filter(|_| pieces == pieces_max) else { break };
        after = (last.get(0), last.get(1), last.get(2));
    }
    session.memo.lock().none_loose_at = found.is_empty().then_some(now);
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
    execute_or_reopen(session, client.into(), DROP, &[&partitions, &hashes, &roots, &holders]).await.map(drop)
}
