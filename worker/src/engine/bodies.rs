//! Uploads and downloads of large values. They bypass the replica's rules, because a body has no
//! effect until a row refers to it.
//!
//! An unreferenced body is deleted, unless it is being uploaded or read, or a row that refers to it
//! is waiting to commit.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_common::{BodyId, Content, ReplicaRequest};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::Engine;
use crate::replica::{Answer, Arrival};
use crate::store::{PieceOf, Place, StoreError, place_of};

/// Pieces in transfer at once, across all frontends. This bounds the memory for large values.
const PIECES_MAX: usize = 8;
/// How long an unreferenced body is kept after its last use.
const SPARED: Duration = Duration::from_secs(10);
/// How often to search for unreferenced bodies, and the pause after a search as a multiple of its
/// duration.
const SEARCH_EVERY: Duration = Duration::from_secs(5);
const PAUSE_FACTOR: u32 = 20;

type Name = (Place, BodyId);

pub(super) struct Bodies {
    turns: Semaphore,
    /// When each body was last used.
    seen: Mutex<HashMap<Name, Instant>>,
    /// The bodies that pending requests refer to, by caller and request id.
    named: Mutex<HashMap<(u64, u64), Vec<Name>>>,
    named_len: AtomicUsize,
}

impl Default for Bodies {
    fn default() -> Self {
        Self {
            turns: Semaphore::new(PIECES_MAX),
            seen: Mutex::default(),
            named: Mutex::default(),
            named_len: AtomicUsize::new(0),
        }
    }
}

impl Bodies {
    fn see(&self, name: Name) {
        self.seen.lock().insert(name, Instant::now());
    }

    /// Releases the bodies of answered requests.
    pub(super) fn answered(&self, answers: &[Answer]) {
        if self.named_len.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut named = self.named.lock();
        for answer in answers {
            named.remove(&(answer.ticket.caller, answer.ticket.id));
        }
        self.named_len.store(named.len(), Ordering::Relaxed);
    }

    /// The bodies that must not be deleted now.
    fn spared(&self) -> Vec<Name> {
        let mut seen = self.seen.lock();
        seen.retain(|_, at| at.elapsed() < SPARED);
        let named = self.named.lock();
        seen.keys().copied().chain(named.values().flatten().copied()).collect()
    }
}

impl Engine {
    pub(crate) async fn keep_piece(&self, at: PieceOf, data: Bytes) -> Result<(), StoreError> {
        // Never closed.
        let _turn = self.bodies.turns.acquire().await;
        let _gate = self.pass()?;
        self.bodies.see((at.place, at.body.root));
        self.store.keep_piece(at, data).await
    }

    pub(crate) async fn read_piece(
        &self,
        at: PieceOf,
        range: Range<usize>,
    ) -> Result<Option<Bytes>, StoreError> {
        let _turn = self.bodies.turns.acquire().await;
        let _gate = self.pass()?;
        self.bodies.see((at.place, at.body.root));
        self.store.read_piece(at, range).await
    }

    /// Submits a request if all bodies that it refers to are present. Otherwise returns `false` and
    /// does nothing.
    pub(crate) async fn submit_naming(
        &self,
        mut request: ReplicaRequest,
        arrival: impl FnOnce(ReplicaRequest) -> Arrival,
    ) -> Result<bool, StoreError> {
        let mut names = Vec::new();
        {
            let _gate = self.pass()?;
            for row in request.rows_mut() {
                let place = place_of(row);
                let Content::Large { body, .. } = &mut row.content else { continue };
                // Protect both the sender's file and the body's own, since it may be in either.
                self.bodies.see((place, body.root));
                self.bodies.see((place, body.id));
                let Some(held) = self.store.find_body(place, *body).await? else { return Ok(false) };
                *body = held;
                names.push((place, held.root));
            }
        }
        let arrival = arrival(request);
        let ticket = arrival.ticket();
        let mut named = self.bodies.named.lock();
        named.insert((ticket.caller, ticket.id), names);
        self.bodies.named_len.store(named.len(), Ordering::Relaxed);
        drop(named);
        self.submit(vec![arrival]);
        Ok(true)
    }

    /// Deletes bodies that no row names, until `stop`.
    pub(super) async fn drop_bodies_until(&self, stop: &CancellationToken) {
        let mut pause = SEARCH_EVERY;
        while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            let began = Instant::now();
            if let Ok(_gate) = self.pass() {
                match self.store.drop_bodies(self.bodies.spared()).await {
                    Ok(0) => {}
                    Ok(bodies) => debug!(bodies, "deleted unreferenced large values"),
                    Err(error) => debug!(%error, "replaced values could not be deleted; will try again"),
                }
            }
            pause = SEARCH_EVERY.max(began.elapsed() * PAUSE_FACTOR);
        }
    }
}
