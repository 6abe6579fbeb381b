//! Reads rows and pieces in order to check them. The simulation uses it too.

use tercet_common::damage::Condition;
use tercet_common::sync::DigestEntry;
use tercet_common::{KeyHash, PartitionId, Piece, Row, RowId};

use crate::store::{
    Damage, PieceOf, Store, StoreError, Stretch, body_place, digest_entry, places_naming, row_id,
};

/// The most rows that one call verifies. A call also ends after about `BYTES_MAX` bytes, so that clients' reads get
/// their turn.
const ROWS_MAX: usize = 512;
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// Reads the rows with these sorted hashes, including the pieces of large values, and reports each row's condition. It
/// may stop early: the result's `next` is then the first hash that was not checked.
pub(super) async fn rows(
    store: &dyn Store,
    partition: PartitionId,
    mut hashes: Vec<KeyHash>,
) -> Result<Stretch, StoreError> {
    let next = hashes.get(ROWS_MAX).copied();
    hashes.truncate(ROWS_MAX);
    let mut entries = store.look(partition, hashes).await?;
    let is_unread = |entry: &DigestEntry| entry.condition == Condition::Unread;
    let mut rows = loop {
        let places = entries.iter().filter(|entry| is_unread(entry)).map(|entry| (partition, entry.hash));
        let damaged = match store.read(places.collect()).await {
            Err(StoreError::Damaged(damaged)) => damaged,
            rows => break rows?.into_iter(),
        };
        for entry in &mut entries {
            match damaged.get(&row_id((partition, entry.hash))) {
                Some(Damage::Value(ballot)) if *ballot == entry.ballot => {
                    entry.condition = Condition::DamagedValue
                }
                Some(_) => *entry = DigestEntry::damaged(entry.hash),
                None => {}
            }
        }
    };
    let (mut stretch, mut bytes) = (Stretch { entries: Vec::new(), next }, 0);
    for entry in entries {
        if !is_unread(&entry) {
            stretch.entries.push(entry);
            continue;
        }
        let Some(row) = rows.next().filter(|_| bytes < BYTES_MAX) else {
            stretch.next = Some(entry.hash);
            break;
        };
        if let Some(row) = row {
            bytes += row.content.data_len();
            let condition = condition(store, &row).await?;
            stretch.entries.push(DigestEntry { condition, ..digest_entry(entry.hash, &row) });
        }
    }
    Ok(stretch)
}

async fn condition(store: &dyn Store, row: &Row) -> Result<Condition, StoreError> {
    let mut condition = Condition::Intact;
    if let Some(body) = row.content.body() {
        let place = body_place(&row.key);
        for nth in 0..body.pieces() {
            match piece(store, PieceOf { place, body, nth }).await {
                Ok(Some(Piece { checksum: None, .. })) => condition = Condition::UncheckedPieces,
                Ok(_) => {}
                Err(StoreError::Damaged(_)) => return Ok(Condition::DamagedPieces),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(if row.checksum.is_none() { Condition::Unchecked(row.sum()) } else { condition })
}

/// Reads a piece and checks it. One that is missing or fails is damage if the key's row or a holder names it,
/// and otherwise `None`: a body is deleted soon after its row is replaced.
pub async fn piece(store: &dyn Store, at: PieceOf) -> Result<Option<Piece>, StoreError> {
    let read = async || Ok(store.read_piece(at).await?.filter(|piece| at.fits(piece)));
    if let Some(piece) = read().await? {
        return Ok(Some(piece));
    }
    let rows = store.read(places_naming(at.place, at.body.id).into()).await?;
    let naming =
        rows.iter().flatten().filter(|row| row.content.body().is_some_and(|body| body.is_same(at.body)));
    let findings = Vec::from_iter(naming.map(|row| (RowId::of(&row.key), Damage::Pieces(row.ballot))));
    if findings.is_empty() {
        return Ok(None);
    }
    // The row and the piece may have arrived since the first read.
    let damaged = || StoreError::Damaged(findings.into_iter().collect());
    read().await?.ok_or_else(damaged).map(Some)
}
