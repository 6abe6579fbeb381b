//! Stores the pieces of large values. Those that arrive together share a commit.

use std::sync::Arc;

use parking_lot::Mutex;
use tercet_common::Piece;
use tokio::sync::{Semaphore, oneshot};
use tokio_postgres::types::ToSql;

use super::super::{PieceOf, StoreError};
use super::Session;
use super::bodies::id_column;
use super::columns::{HashColumn, checksum_column, smallint};
use super::connect::within;

/// The most statements that store pieces at once. Their connections are missing from the commits of rows.
const STATEMENTS_MAX: usize = 2;
/// The size from which a statement takes no further piece.
const STATEMENT_BYTES: usize = 512 * 1024;

/// Makes the statement that stores the rows of a query. Intact copies of a piece are identical, so a piece with a
/// checksum may replace the stored one, which repairs any damage to it.
macro_rules! keep {
    ($rows:literal) => {
        concat!(
            "INSERT INTO tercet.piece (partition, key_hash, body, nth, data, checksum) ",
            $rows,
            " ON CONFLICT (partition, key_hash, body, nth) \
             DO UPDATE SET data = excluded.data, checksum = excluded.checksum WHERE excluded.checksum IS NOT NULL"
        )
    };
}

const KEEP: &str = keep!(
    "SELECT unnest($1::smallint[]), unnest($2::bytea[]), unnest($3::bytea[]), unnest($4::integer[]), \
     unnest($5::bytea[]), unnest($6::bigint[])"
);
/// A lone piece goes without arrays, for which PostgreSQL would copy its bytes several times.
const KEEP_ONE: &str = keep!("VALUES ($1, $2, $3, $4, $5, $6)");

/// The pieces that wait for a statement. Each brings a task, which stores the oldest ones when it gets its turn.
pub(super) struct PieceQueue {
    /// In the order of their arrival. The engine limits their number.
    waiting: Mutex<Vec<Waiting>>,
    /// The semaphore is never closed.
    turns: Semaphore,
}

struct Waiting {
    at: PieceOf,
    piece: Piece,
    outcome: oneshot::Sender<Result<(), StoreError>>,
}

impl PieceQueue {
    pub(super) fn new() -> Self {
        Self { waiting: Mutex::default(), turns: Semaphore::new(STATEMENTS_MAX) }
    }

    /// Takes the oldest pieces whose callers still wait, for one statement.
    fn take(&self) -> Vec<Waiting> {
        let (mut waiting, mut bytes) = (self.waiting.lock(), 0);
        waiting.retain(|it| !it.outcome.is_closed());
        let has_room = |it: &&Waiting| {
            let before = bytes;
            bytes += it.piece.data.len();
            before < STATEMENT_BYTES
        };
        let len = waiting.iter().take_while(has_room).count();
        waiting.drain(..len).collect()
    }
}

pub(super) async fn keep(session: Arc<Session>, at: PieceOf, piece: Piece) -> Result<(), StoreError> {
    let (sender, outcome) = oneshot::channel();
    session.pieces.waiting.lock().push(Waiting { at, piece, outcome: sender });
    // The statement has a task of its own, so that a caller who goes away does not fail the others' pieces.
    tokio::spawn(async move {
        let _turn = session.pieces.turns.acquire().await;
        let taken = session.pieces.take();
        if !taken.is_empty() {
            let kept = insert(&session, &taken).await;
            taken.into_iter().for_each(|it| drop(it.outcome.send(kept.clone())));
        }
    });
    outcome.await.unwrap_or_else(|_| Err(StoreError::Failed("the worker is stopping".to_owned())))
}

async fn insert(session: &Session, pieces: &[Waiting]) -> Result<(), StoreError> {
    // One order keeps statements from deadlocking. A statement may name a row only once, and a checksum is to stay.
    let name = |it: &Waiting| (it.at.place, it.at.body.root, it.at.nth);
    let mut pieces = Vec::from_iter(pieces);
    pieces.sort_by_key(|it| (name(it), it.piece.checksum.is_none()));
    pieces.dedup_by_key(|it| name(it));
    let each = || pieces.iter();
    let partitions = Vec::from_iter(each().map(|it| smallint(it.at.place.0)));
    let hashes = Vec::from_iter(each().map(|it| HashColumn(it.at.place.1.0)));
    let bodies = Vec::from_iter(each().map(|it| id_column(it.at.body.root)));
    let numbers = Vec::from_iter(each().map(|it| it.at.nth.cast_signed()));
    let data = Vec::from_iter(each().map(|it| &it.piece.data[..]));
    let checksums = Vec::from_iter(each().map(|it| it.piece.checksum.map(checksum_column)));
    let (text, params): (_, [&(dyn ToSql + Sync); 6]) = match pieces.len() {
        1 => (KEEP_ONE, [&partitions[0], &hashes[0], &bodies[0], &numbers[0], &data[0], &checksums[0]]),
        _ => (KEEP, [&partitions, &hashes, &bodies, &numbers, &data, &checksums]),
    };

    let client = session.writers.get().await?;
    let statement = within(session.timeout, client.prepare_cached(text)).await?;
    let kept = within(session.timeout, client.execute(&statement, &params)).await;
    session.memo.lock().tick();
    kept.map(drop)
}
