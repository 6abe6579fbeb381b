//! Uploads and downloads of large values. They bypass the replica's rules, because a body has no
//! effect until a row refers to it.
//!
//! An unreferenced body is deleted, unless it is being uploaded or read, or a row that refers to it
//! is waiting to commit.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_common::{Body, BodyId, Content, PARTITIONS, Piece, ReplicaRequest};
use tercet_scheduler::{Backlog, Job};
use tokio::sync::{RwLock, RwLockWriteGuard, Semaphore};
use tokio_util::sync::CancellationToken;

use super::Engine;
use crate::replica::{Answer, Arrival};
use crate::store::{LooseBody, PieceOf, RowAddress, StoreError, body_place};

/// The most pieces of large values that are stored or read at once, across all frontends. It bounds the memory for
/// large values.
const PIECES_MAX: usize = 8;
/// How long an unreferenced body is kept after its last use.
const SPARED: Duration = Duration::from_secs(10);
/// The interval between two rounds, each of which searches for unreferenced bodies and deletes them.
const SEARCH_EVERY: Duration = Duration::from_secs(5);
/// The most pieces that one step deletes, unless a single body has more.
const DROPPED_PIECES_MAX: usize = 32;
/// The duration from which a round becomes urgent, because writers may leave bodies faster than it deletes them. The
/// urgency rises to 1 over [`URGENCY_RISE`].
const SLOW_ROUND: Duration = Duration::from_secs(30);
const URGENCY_RISE: Duration = Duration::from_mins(5);
/// The number under which the bodies are reported to the scheduler, in place of a shard. The flushed rows have 0.
const REPORTER: u16 = 1;

type Name = (RowAddress, BodyId);

pub(super) struct Bodies {
    turns: Semaphore,
    /// When each body was last used.
    seen: Mutex<HashMap<Name, Instant>>,
    /// The bodies that pending requests refer to, by caller and request id.
    named: Mutex<HashMap<(u64, u64), Vec<Name>>>,
    named_len: AtomicUsize,
    /// One lock for each partition. It is held exclusively while bodies are deleted, and shared while a piece is stored
    /// or a body is looked up for a row that will refer to it.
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

    /// Returns those of these bodies that are not in use, which may be deleted for as long as the guards live. Ask right
    /// before each deletion: a whole upload and its put can pass while earlier bodies are being deleted.
    async fn deletable(&self, loose: &[LooseBody]) -> (Vec<LooseBody>, Vec<RwLockWriteGuard<'_, ()>>) {
        let mut guards = Vec::new();
        for partition in BTreeSet::from_iter(loose.iter().map(|body| body.place.0)) {
            guards.push(self.deleting[partition.index()].write().await);
        }
        (loose.iter().copied().filter(|body| !self.is_used((body.place, body.root))).collect(), guards)
    }

    fn is_used(&self, name: Name) -> bool {
        self.seen.lock().contains_key(&name) || self.named.lock().values().any(|names| names.contains(&name))
    }

    /// Protects these bodies from deletion until the request, given as its caller and id, is answered.
    fn name(&self, request: (u64, u64), names: Vec<Name>) {
        let mut named = self.named.lock();
        named.insert(request, names);
        self.named_len.store(named.len(), Ordering::Relaxed);
    }
}

/// Returns the backlog of a round that has `left` bodies to go, and has been deleting for `elapsed`.
fn backlog_of(left: usize, elapsed: Duration) -> Backlog {
    let urgency = elapsed.saturating_sub(SLOW_ROUND).div_duration_f64(URGENCY_RISE).min(1.0);
    Backlog { urgency, ..Backlog::of(left) }
}

impl Engine {
    pub(crate) async fn keep_piece(&self, at: PieceOf, piece: Piece) -> Result<(), StoreError> {
        let _arriving = self.bodies.deleting[at.place.0.index()].read().await;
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
                let place = body_place(&row.key);
                let Content::Large { body, .. } = &mut row.content else { continue };
                let Some(held) = self.find_body(place, *body).await? else { return Ok(false) };
                *body = held;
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

    /// Looks for a whole body, and protects it for [`SPARED`]. A put is sent once a quorum has its body, so at the
    /// slowest replica the last pieces may still be on their way to the disk. This waits for them, which spares a repair.
    async fn find_body(&self, place: RowAddress, body: Body) -> Result<Option<Body>, StoreError> {
        let lock = &self.bodies.deleting[place.0.index()];
        let find = async || {
            let _no_deletion = lock.read().await;
            let held = self.store.find_body(place, body).await?;
            Ok(held.inspect(|held| self.bodies.see((place, held.root))))
        };
        match find().await? {
            None => {
                drop(lock.write().await);
                find().await
            }
            held => Ok(held),
        }
    }

    /// Deletes bodies that no row names, until `stop`.
    pub(super) async fn drop_bodies_until(&self, stop: &CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(SEARCH_EVERY)).await.is_some() {
            let Some(loose) = stop.run_until_cancelled(self.search_loose_bodies()).await else { return };
            let outcome = async { self.drop_bodies(&loose?, stop).await }.await;
            self.health.background.note("deleting replaced values", outcome);
        }
    }

    async fn search_loose_bodies(&self) -> Result<Vec<LooseBody>, StoreError> {
        let _gate = self.pass()?;
        self.bodies.forget_old_uses(Instant::now()).await;
        // The search waits for steps, and must not hold up the reopening of a lost store meanwhile.
        let mut open = self.watch_open();
        let mut loose = tokio::select! {
            biased;
            loose = self.store.loose_bodies() => loose?,
            () = open.wait_for(|is_open| !is_open).map(drop) => Vec::new(),
        };
        loose.retain(|body| !self.bodies.is_used((body.place, body.root)));
        Ok(loose)
    }

    /// Deletes bodies in steps. `stop` ends that only between steps, since a cancelled deletion could commit after a
    /// put has found its body.
    async fn drop_bodies(&self, mut loose: &[LooseBody], stop: &CancellationToken) -> Result<(), StoreError> {
        let began = Instant::now();
        while !loose.is_empty() {
            let backlog = backlog_of(loose.len(), began.elapsed());
            let step = self.scheduler.next_step(Job::Purge, REPORTER, move || backlog);
            let Some(step) = stop.run_until_cancelled(step).await else { break };
            let (now, later) = loose.split_at(fitting(loose, step.size(DROPPED_PIECES_MAX)));
            let _gate = self.pass()?;
            let (unused, _deleting) = self.bodies.deletable(now).await;
            self.store.drop_bodies(unused).await?;
            loose = later;
        }
        Ok(())
    }
}

/// Returns how many of the first bodies have at most `pieces_max` pieces together, but at least one.
fn fitting(loose: &[LooseBody], pieces_max: usize) -> usize {
    let left =
        loose.iter().scan(pieces_max, |left, body| left.checked_sub(body.pieces).inspect(|it| *left = *it));
    left.count().max(1)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tercet_common::{Incarnation, KeyHash, PartitionId, WorkerId};

    use super::*;
    use crate::Config;
    use crate::store::MemoryDisk;

    #[tokio::test(start_paused = true)]
    async fn bodies_are_deleted_in_steps_and_a_stop_ends_the_wait_for_one() {
        let config = Config::new(WorkerId::new("w1").unwrap(), "");
        let engine = Engine::new(&config, Arc::new(MemoryDisk::new("one").store()));
        engine.open().await.unwrap();
        let body = Body::new(BodyId::new(Incarnation(1), 1), 3);
        let at = PieceOf { place: (PartitionId::MIN, KeyHash([0; 16])), body, nth: 0 };
        engine.store.keep_piece(at, Bytes::from_static(b"abc").into()).await.unwrap();

        engine.scheduler.follow(1.0);
        let (other_step, stop) = (engine.scheduler.step(Job::Purge).await, CancellationToken::new());
        let loose = engine.search_loose_bodies().await.unwrap();
        let mut round = std::pin::pin!(engine.drop_bodies(&loose, &stop));
        assert!(tokio::time::timeout(Duration::from_millis(100), &mut round).await.is_err());
        stop.cancel();
        assert_eq!(round.await, Ok(()));
        assert_eq!(engine.store.loose_bodies().await.unwrap().len(), 1);

        drop(other_step);
        assert_eq!(engine.drop_bodies(&loose, &CancellationToken::new()).await, Ok(()));
        assert!(engine.store.loose_bodies().await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_lookup_waits_for_a_piece_that_is_being_stored() {
        let config = Config::new(WorkerId::new("w1").unwrap(), "");
        let engine = Engine::new(&config, Arc::new(MemoryDisk::new("one").store()));
        engine.open().await.unwrap();
        let (place, body) =
            ((PartitionId::MIN, KeyHash([0; 16])), Body::new(BodyId::new(Incarnation(1), 1), 3));
        assert_eq!(engine.find_body(place, body).await, Ok(None));

        let other_pieces = engine.bodies.turns.acquire_many(PIECES_MAX as u32).await;
        let piece = Bytes::from_static(b"abc").into();
        let keeping = engine.keep_piece(PieceOf { place, body, nth: 0 }, piece);
        let mut both = std::pin::pin!(futures_util::future::join(keeping, engine.find_body(place, body)));
        assert!(futures_util::poll!(&mut both).is_pending());
        drop(other_pieces);
        assert_eq!(both.await, (Ok(()), Ok(Some(body))));
    }

    #[test]
    fn a_step_deletes_a_few_pieces_or_one_body() {
        let (place, root) = ((PartitionId::MIN, KeyHash([0; 16])), BodyId::new(Incarnation(1), 1));
        let loose = [2, 1, 9, 1].map(|pieces| LooseBody { place, root, pieces });
        assert_eq!([1, 3, 11, 12, 99].map(|pieces_max| fitting(&loose, pieces_max)), [1, 2, 2, 3, 4]);
    }

    #[test]
    fn a_round_that_lasts_for_minutes_stops_yielding() {
        let urgencies =
            [0, 30, 180, 330, 900].map(|seconds| backlog_of(1, Duration::from_secs(seconds)).urgency);
        assert_eq!(urgencies, [0.0, 0.0, 0.5, 1.0, 1.0]);
    }

    #[tokio::test]
    async fn a_body_is_kept_whenever_its_use_begins() {
        let bodies = Bodies::default();
        let place = (PartitionId::MIN, KeyHash([0; 16]));
        let [unused, uploaded, named] = [1, 2, 3].map(|seq| (place, BodyId::new(Incarnation(1), seq)));
        let may_delete = async |(place, root)| {
            let (unused, guards) = bodies.deletable(&[LooseBody { place, root, pieces: 1 }]).await;
            (!unused.is_empty()).then_some(guards)
        };
        let deleting = may_delete(unused).await.unwrap();
        assert!(bodies.deleting[0].try_read().is_err(), "no row can find a body that is being deleted");
        bodies.see(uploaded);
        bodies.name((1, 1), vec![named]);
        drop(deleting);
        assert!(may_delete(uploaded).await.is_none());

        let slow_piece = bodies.turns.acquire().await;
        let mut forgetting = std::pin::pin!(bodies.forget_old_uses(Instant::now() + SPARED));
        assert!(futures_util::poll!(&mut forgetting).is_pending());
        drop(slow_piece);
        forgetting.await;
        assert!(may_delete(uploaded).await.is_some());
        assert!(may_delete(named).await.is_none(), "its put has not been answered");
    }
}
