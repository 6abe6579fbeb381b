//! Uploads and downloads of large values. They bypass the replica's rules, because a body has no
//! effect until a row refers to it.
//!
//! An unreferenced body is deleted, unless it is being uploaded or read, or a row that refers to it
//! is waiting to commit.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_common::{BodyId, Content, PARTITIONS, Piece, ReplicaRequest};
use tokio::sync::{RwLock, RwLockWriteGuard, Semaphore};
use tokio_util::sync::CancellationToken;

use super::Engine;
use crate::replica::{Answer, Arrival};
use crate::store::{PieceOf, Place, StoreError, place_of};

/// The most pieces of large values that are stored or read at once, across all frontends. It bounds the memory for
/// large values.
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
    /// One lock for each partition. It is held exclusively while a body is deleted, and shared while a body is looked
    /// up for a row that will refer to it.
    deleting: Vec<RwLock<()>>,
}

impl Default for Bodies {
    fn default() -> Self {
        Self {
            turns: Semaphore::new(PIECES_MAX),
            seen: Mutex::default(),
            named: Mutex::default(),
            named_len: AtomicUsize::new(0),
            deleting: (0..PARTITIONS).map(|_| RwLock::default()).collect(),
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

    /// Ends the protection of bodies that were last used more than [`SPARED`] ago. It first waits for the pieces in
    /// transfer, which a slow disk may hold up for longer than that.
    async fn forget_old_uses(&self, now: Instant) {
        let _all = self.turns.acquire_many(PIECES_MAX as u32).await;
        self.seen.lock().retain(|_, at| now.saturating_duration_since(*at) < SPARED);
    }

    /// Allows deleting a body for as long as the guard lives; `None` if it is in use. Ask right before
    /// each deletion: a whole upload and its put can pass while earlier bodies are being deleted.
    async fn may_delete(&self, name @ (place, _): Name) -> Option<RwLockWriteGuard<'_, ()>> {
        let guard = self.deleting[place.0.index()].write().await;
        let is_used = self.seen.lock().contains_key(&name)
            || self.named.lock().values().any(|names| names.contains(&name));
        (!is_used).then_some(guard)
    }

    /// Protects these bodies from deletion until the request, given as its caller and id, is answered.
    fn name(&self, request: (u64, u64), names: Vec<Name>) {
        let mut named = self.named.lock();
        named.insert(request, names);
        self.named_len.store(named.len(), Ordering::Relaxed);
    }
}

impl Engine {
    pub(crate) async fn keep_piece(&self, at: PieceOf, piece: Piece) -> Result<(), StoreError> {
        // The semaphore is never closed, so acquiring it cannot fail.
        let _turn = self.bodies.turns.acquire().await;
        let _gate = self.pass()?;
        self.bodies.see((at.place, at.body.root));
        let kept = self.store.keep_piece(at, piece).await;
        self.bodies.see((at.place, at.body.root));
        kept
    }

    pub(crate) async fn read_piece(&self, at: PieceOf) -> Result<Option<Piece>, StoreError> {
        let _turn = self.bodies.turns.acquire().await;
        let _gate = self.pass()?;
        self.bodies.see((at.place, at.body.root));
        let piece = super::verify::piece(&*self.store, at).await;
        if let Err(StoreError::Damaged(damaged)) = &piece {
            self.with(|replica| damaged.iter().for_each(|(row_id, damage)| replica.found(*row_id, *damage)));
        }
        self.bodies.see((at.place, at.body.root));
        piece
    }

    /// Submits a request if all bodies that it refers to are present. Otherwise returns `false` and
    /// does nothing.
    pub(crate) async fn submit_naming(
        &self,
        mut request: ReplicaRequest,
        arrival: impl FnOnce(ReplicaRequest) -> Arrival,
    ) -> Result<bool, StoreError> {
        let (mut names, mut first_found_at) = (Vec::new(), None);
        {
            let _gate = self.pass()?;
            for row in request.rows_mut() {
                let place = place_of(row);
                let Content::Large { body, .. } = &mut row.content else { continue };
                let _no_deletion = self.bodies.deleting[place.0.index()].read().await;
                let Some(held) = self.store.find_body(place, *body).await? else { return Ok(false) };
                *body = held;
                self.bodies.see((place, held.root));
                first_found_at.get_or_insert_with(Instant::now);
                names.push((place, held.root));
            }
        }
        let arrival = arrival(request);
        let ticket = arrival.ticket();
        if first_found_at.is_some_and(|at| at.elapsed() >= SPARED / 2) {
            // The first bodies are about to lose their protection.
            return Err(StoreError::Failed("looking up large values took too long".to_owned()));
        }
        self.bodies.name((ticket.caller, ticket.id), names);
        self.submit(vec![arrival]);
        Ok(true)
    }

    /// Deletes bodies that no row names, until `stop`.
    pub(super) async fn drop_bodies_until(&self, stop: &CancellationToken) {
        let mut pause = SEARCH_EVERY;
        while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            let began = Instant::now();
            self.health.background.note("deleting replaced values", self.drop_bodies().await);
            pause = SEARCH_EVERY.max(began.elapsed() * PAUSE_FACTOR);
        }
    }

    async fn drop_bodies(&self) -> Result<(), StoreError> {
        let _gate = self.pass()?;
        self.bodies.forget_old_uses(Instant::now()).await;
        for (place, root) in self.store.loose_bodies().await? {
            if let Some(_deleting) = self.bodies.may_delete((place, root)).await {
                self.store.drop_body(place, root).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Incarnation, KeyHash, PartitionId};

    use super::*;

    #[tokio::test]
    async fn a_body_is_kept_whenever_its_use_begins() {
        let bodies = Bodies::default();
        let place = (PartitionId::MIN, KeyHash([0; 16]));
        let [unused, uploaded, named] = [1, 2, 3].map(|seq| (place, BodyId::new(Incarnation(1), seq)));
        let deleting = bodies.may_delete(unused).await.unwrap();
        assert!(bodies.deleting[0].try_read().is_err(), "no row can find a body that is being deleted");
        bodies.see(uploaded);
        bodies.name((1, 1), vec![named]);
        drop(deleting);
        assert!(bodies.may_delete(uploaded).await.is_none());

        let slow_piece = bodies.turns.acquire().await;
        let mut forgetting = std::pin::pin!(bodies.forget_old_uses(Instant::now() + SPARED));
        assert!(futures_util::poll!(&mut forgetting).is_pending());
        drop(slow_piece);
        forgetting.await;
        assert!(bodies.may_delete(uploaded).await.is_some());
        assert!(bodies.may_delete(named).await.is_none(), "its put has not been answered");
    }
}
