//! Moves the bodies of large values and collections between frontends and the workers' stores, and
//! checks that every replica can serve the bytes that its rows name.
//!
//! A body here is one piece. The frontend's real version of this is `frontend/replication/cluster/src/bodies.rs`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_common::damage::PieceCopies;
use tercet_common::value::Open;
use tercet_common::{Body, Content, DataType, Key, Piece, Refusal, ReplicaRequest, Row};
use tercet_core::op::OpError;
use tercet_core::{Completion, Group, Lacking, Moved, Payload, Transfer, WorkerIx};
use tercet_worker::engine::verify;
use tercet_worker::store::{MemoryStore, PieceOf, Store, StoreError, body_place};

use crate::world::World;

fn piece(key: &Key, body: Body) -> PieceOf {
    PieceOf { place: body_place(key), body, nth: 0 }
}

fn read(store: &MemoryStore, key: &Key, body: Body) -> Option<Bytes> {
    Some(store.read_piece(piece(key, body)).now_or_never()?.ok()??.data)
}

impl World {
    /// Returns a worker's store if a call from this frontend gets through: the link is usable, the message is not lost,
    /// and the store is open.
    fn reach(&mut self, frontend: usize, worker: WorkerIx) -> Option<&MemoryStore> {
        let link = self.frontends[frontend].links[usize::from(worker)];
        let is_lost = self.is_lost(!link.usable || link.cut_to > self.now);
        self.workers[usize::from(worker)].store().filter(|_| !is_lost)
    }

    pub(crate) fn transfer(&mut self, frontend: usize, transfer: Transfer) {
        let Transfer { id, key, body, group, payload, .. } = transfer;
        let moved = match payload {
            Payload::Bytes(bytes) => self.bring(frontend, &group, &key, body, bytes),
            Payload::Fetch => self.fetch(frontend, &key, body),
            Payload::Open(data_type) => match self.fetch(frontend, &key, body) {
                Moved::Done(bytes) => match Open::decode(data_type, &bytes) {
                    Ok(open) => Moved::Opened(Arc::new(open)),
                    Err(error) => return self.violate(format!("{body:?}: {error}")),
                },
                missing => missing,
            },
        };
        self.with_core(frontend, |core| core.moved(id, moved));
    }

    fn bring(&mut self, frontend: usize, group: &Group, key: &Key, body: Body, bytes: Bytes) -> Moved {
        self.answers.note_body(body.id, bytes.clone());
        let mut holders = group.everyone();
        let checked = Piece::new(body_place(key).1, body.id, 0, bytes.clone());
        holders.retain(|worker| self.give(frontend, *worker, piece(key, body), checked.clone()));
        if group.is_quorum(|worker| holders.contains(&worker)) { Moved::Done(bytes) } else { Moved::Stalled }
    }

    fn give(&mut self, frontend: usize, worker: WorkerIx, at: PieceOf, piece: Piece) -> bool {
        let kept = self.reach(frontend, worker).and_then(|store| store.keep_piece(at, piece).now_or_never());
        matches!(kept, Some(Ok(())))
    }

    fn fetch(&mut self, frontend: usize, key: &Key, body: Body) -> Moved {
        self.fetch_piece(frontend, key, body).map_or_else(|missing| missing, |piece| Moved::Done(piece.data))
    }

    fn fetch_piece(&mut self, frontend: usize, key: &Key, body: Body) -> Result<Piece, Moved> {
        let configuration = self.frontends[frontend].configuration.clone().ok_or(Moved::Stalled)?;
        let (mut missing, mut copies) = (Moved::Stalled, PieceCopies::new(body_place(key).1, body.id, 0));
        for worker in configuration.groups[key.partition().index()].everyone() {
            match self
                .reach(frontend, worker)
                .and_then(|store| verify::piece(store, piece(key, body)).now_or_never())
            {
                Some(Ok(Some(copy))) => {
                    if let Some(piece) = copies.add(copy) {
                        return Ok(piece);
                    }
                }
                Some(Ok(None)) => missing = Moved::Gone,
                Some(Err(StoreError::Damaged(damaged))) => {
                    let replica = self.workers[usize::from(worker)].replica().expect("it has just answered");
                    damaged.into_iter().for_each(|(row_id, damage)| replica.found(row_id, damage));
                }
                Some(Err(_)) | None => {}
            }
        }
        copies.only().ok_or(missing)
    }

    /// Copies a body from the other replicas to one that lacks it. Returns whether that succeeded.
    pub(crate) fn provide(&mut self, frontend: usize, Lacking { worker, key, body }: Lacking) -> bool {
        let root = if body.id.is_log() { body.id.copy() } else { body.root };
        self.fetch_piece(frontend, &key, body)
            .is_ok_and(|copy| self.give(frontend, worker, piece(&key, Body { root, ..body }), copy))
    }

    /// Delivers the result of an operation that a frontend's core has completed. A read of a large value fetches its
    /// bytes first, and fails if they cannot be had.
    pub(crate) fn complete(&mut self, frontend: usize, mut completion: Completion) {
        if let Completion::Read { result, whole: true, .. } = &mut completion
            && let Ok(Some(found)) = result
            && let Some(body) = found.row.content.body()
        {
            match self.fetch(frontend, &found.row.key, body) {
                Moved::Done(bytes) => {
                    let row = Arc::make_mut(&mut found.row);
                    // As in the real shell, only a collection is decoded, and only a string is offered to the cache.
                    let collection =
                        row.content.data_type().filter(|data_type| *data_type != DataType::String);
                    if let Some(open) = collection.and_then(|data_type| Open::decode(data_type, &bytes).ok())
                    {
                        row.content = Content::Open {
                            open: Arc::new(open),
                            expires_at: row.content.expires_at(),
                            is_blessed: row.content.is_blessed(),
                        };
                    } else {
                        row.content = row.content.with_bytes(bytes);
                        let row = row.clone();
                        self.with_core(frontend, |core| core.keep_fetched(&row));
                    }
                }
                _ => *result = Err(OpError::ReadUnavailable),
            }
        }
        completion.deliver();
    }

    /// Looks up the bodies that a request's rows name in the worker's store, as a real worker does before its replica
    /// sees the request. Returns the refusal if one is missing or the store is closed.
    pub(crate) fn find_bodies(&self, worker: usize, request: &mut ReplicaRequest) -> Result<(), Refusal> {
        for row in request.rows_mut() {
            let Content::Large { body, .. } = &mut row.content else { continue };
            let store = self.workers[worker].store().ok_or(Refusal::Unavailable)?;
            let found = store.find_body(piece(&row.key, *body).place, *body).now_or_never();
            *body = found.and_then(Result::ok).ok_or(Refusal::Unavailable)?.ok_or(Refusal::NoBody)?;
        }
        Ok(())
    }

    /// Checks that the large rows on a worker's disk have the bytes that their frontend wrote. In schedules with
    /// damage, that is checked only at the end.
    pub(crate) fn check_bodies(&mut self, worker: usize) {
        if !self.answers.has_bodies() || self.plan.victims.is_some() {
            return;
        }
        for key in self.keys.clone() {
            if let Some(row) = self.workers[worker].disk.peek(key.partition, key.hash).row {
                self.check_serves(worker, &row);
            }
        }
    }

    /// Checks that a worker which holds `row` serves the right bytes for it, whichever replica the row came from.
    pub(crate) fn check_serves(&mut self, worker: usize, row: &Row) {
        let (Some(body), Some(store)) = (row.content.body(), self.workers[worker].store()) else { return };
        let served = read(store, &row.key, body);
        if served != self.answers.body(body.id) {
            let what = if served.is_some() { "wrong" } else { "no" };
            self.violate(format!("w{} serves {what} bytes for version {}", worker + 1, row.ballot));
        }
    }
}
