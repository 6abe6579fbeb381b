//! Drives the cores: their locks, the links to the workers, and timers.
//!
//! Partitions are spread over a few cores, each behind its own lock. A task with an event (an
//! operation, a batch of replies, a tick) takes the lock, feeds the core, and queues its requests
//! on the links. It delivers completions after unlocking.
//!
//! `healing` plans new configurations and hands them to [`Cluster::apply`].

mod asks;
mod bodies;
mod census;
mod damage;
mod engine;
mod fail_stop;
mod gather;
pub(crate) mod healing;
mod inspect;
mod instruments;
mod pace;
mod pages;
pub mod repair;
pub(crate) mod roster;
mod scan;
mod shares;
mod transactor;

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;
use tercet_common::body::INLINE_BYTES_MAX;
use tercet_common::message::{KNOWS_COLLECTIONS, KNOWS_DATABASES, KNOWS_PAGES};
use tercet_common::sync::JournalMark;
use tercet_common::{
    Ballot, Database, Incarnation, Key, Member, PARTITIONS, PartitionId, Refusal, ReplicaReply,
    ReplicaRequest, RingConfig, UnixMillis, VectorClock, WorkerId,
};
use tercet_core::transactions::names;
use tercet_core::{
    CallId, Completion, Core, Counts, Ended, FilterBudget, Group, Outgoing, SideEffects, Tuning, WorkerIx,
};
use tercet_proto::v1::replica_client::ReplicaClient;
use tokio::sync::{Notify, oneshot};
use tonic::transport::Channel;

use self::asks::Asks;
use self::bodies::Bodies;
use self::census::Census;
pub use self::engine::ClusterEngine;
use self::fail_stop::or_abort;
use self::gather::Survey;
use self::healing::Healing;
use self::instruments::Instruments;
pub(crate) use self::pages::with_pages;
use self::repair::{RepairQueue, Standing};
use self::roster::{Peer, RingState, Roster};
use self::transactor::Transactor;
use super::api::{Op, OpError};
use super::status::ClusterStatus;
use crate::config::Config;
use crate::coordinator::databases::numbering::CurrentNumbering;
use crate::hub::Hub;
use crate::links::link::{Events, Link};
use crate::membership::MembershipHandle;

/// There is one core per runtime thread, up to this many. A request's id names its core in one byte.
const CORES_MAX: usize = 128;
/// With more cores than this, each handles its replies in its own task. The links' tasks would limit
/// that work to one thread for each worker.
const INLINE_CORES_MAX: usize = 2;
/// Key filters may take this fraction of `recall-bytes`, in addition to the owner cache.
const FILTER_SHARE: usize = 2;
/// Small collections and roots get one part in this many of `collection-memory-bytes`. Pages get the
/// rest.
const OPENED_SHARE: usize = 4;
/// Timers are looked at this often while any is set.
const TICK: Duration = Duration::from_millis(5);

/// How long an operation waits without a reachable quorum. It outlasts the brief breaker openings
/// of an overloaded worker while another one is dead.
const QUORUM_GRACE: Duration = Duration::from_secs(2);

/// A tick that is later than this says that the process was held up.
const HELD_UP: Duration = Duration::from_millis(50);

struct Shard {
    core: Mutex<Core>,
    /// Microseconds since the origin; `u64::MAX`: no timer.
    next_timer: AtomicU64,
    /// Reads wait for a proof.
    proof_due: AtomicBool,
    /// Replies that wait for the core's task.
    replies: Mutex<Vec<(CallId, ReplicaReply)>>,
}

/// What exists once the cluster has a ring.
struct Formed {
    ring: RwLock<Arc<RingState>>,
    roster: Roster,
    shards: Vec<Shard>,
    repairs: RepairQueue,
}

impl Formed {
    fn ring(&self) -> Arc<RingState> {
        self.ring.read().clone()
    }

    /// The link of a member of this configuration.
    fn link(&self, ring: &RingState, member: usize) -> Option<Arc<Link>> {
        self.roster.get(*ring.workers.get(member)?).map(|peer| peer.link)
    }

    /// Which members can be asked now.
    fn up(&self, ring: &RingState) -> Vec<bool> {
        self.ask_links(ring, Link::is_available)
    }

    fn ask_links(&self, ring: &RingState, question: fn(&Link) -> bool) -> Vec<bool> {
        self.roster.with_links(|peers| {
            ring.workers.iter().map(|ix| question(&peers[usize::from(*ix)].link)).collect()
        })
    }

    /// The (partition, worker) pairs with unanswered writes.
    fn being_written(&self) -> HashSet<(PartitionId, WorkerIx)> {
        self.shards.iter().flat_map(|shard| shard.core.lock().being_written().collect::<Vec<_>>()).collect()
    }

    /// The (partition, worker) pairs with unanswered or missed writes.
    fn behind(&self) -> HashSet<(PartitionId, WorkerIx)> {
        // Read the cores first, because a failed write moves from them to the repair queue.
        let mut behind = self.being_written();
        behind.extend(self.repairs.missed());
        behind
    }

    /// Partitions owned now.
    fn owned(&self) -> usize {
        self.shards.iter().map(|shard| shard.core.lock().owned()).sum()
    }
}

/// The cores of one frontend, and their links to the workers.
pub struct Cluster {
    pub(crate) config: Arc<Config>,
    membership: Arc<MembershipHandle>,
    formed: OnceLock<Formed>,
    pub(crate) me: Incarnation,
    origin: Instant,
    in_flight: AtomicUsize,
    expired_keys: AtomicU64,
    hub: Hub,
    numbering: CurrentNumbering,
    /// How many cores.
    cores: usize,
    timers_set: Notify,
    /// Wakes the task of each core.
    core_due: Vec<Notify>,
    census: Census,
    /// By their stored names: see [`damage`].
    damaged: Mutex<BTreeSet<Key>>,
    instruments: Instruments,
    asks: Asks,
    names: super::inspect::KeyNames,
    bodies: Bodies,
    pages: pages::Pages,
    transactor: Transactor,
    /// What all members understand: `HeartbeatRequest.features`.
    features: AtomicU32,
    is_epoch_refused: AtomicBool,
    pub(crate) healing: Healing,
}

impl Cluster {
    pub fn new(config: Arc<Config>, membership: Arc<MembershipHandle>, me: Incarnation) -> Arc<Self> {
        let threads =
            tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let page_bytes = config.collection_memory_bytes - config.collection_memory_bytes / OPENED_SHARE;
        let cores = threads.clamp(1, CORES_MAX);
        Arc::new_cyclic(|this| Self {
            pages: pages::Pages::new(this.clone(), me, page_bytes),
            config,
            membership,
            formed: OnceLock::new(),
            me,
            origin: Instant::now(),
            in_flight: AtomicUsize::new(0),
            expired_keys: AtomicU64::new(0),
            hub: Hub::default(),
            numbering: CurrentNumbering::default(),
            cores,
            timers_set: Notify::new(),
            core_due: (0..cores).map(|_| Notify::new()).collect(),
            census: Census::default(),
            damaged: Mutex::default(),
            instruments: Instruments::new(),
            asks: Asks::default(),
            names: super::inspect::KeyNames::default(),
            bodies: Bodies::new(this.clone()),
            transactor: Transactor::new(),
            features: AtomicU32::new(u32::MAX),
            is_epoch_refused: AtomicBool::new(false),
            healing: Healing::new(),
        })
    }

    fn formed(&self) -> Option<&Formed> {
        self.formed.get()
    }

    /// A partition's replicas by number; `None` before the cluster has formed.
    pub(crate) fn group(&self, id: PartitionId) -> Option<Group> {
        self.formed().map(|formed| formed.ring().group(id))
    }

    /// The number of a member of the configuration that the cores work with.
    pub(crate) fn number_of(&self, config: &RingConfig, member: u16) -> Option<WorkerIx> {
        let ring = self.formed()?.ring();
        (ring.config.epoch == config.epoch).then(|| ring.workers.get(usize::from(member)).copied())?
    }

    /// The index of the worker with this id and uuid, if it is or was a member.
    pub(crate) fn find_worker(&self, id: &WorkerId, uuid: &str) -> Option<WorkerIx> {
        self.formed()?.roster.find(id, uuid)
    }

    /// Partitions without a quorum in reach; all of them before the cluster has formed.
    pub(crate) fn unavailable_partitions(&self) -> usize {
        let survey = |formed: &Formed| Survey::of(formed, &formed.ring()).partitions.unavailable;
        self.formed().map_or(usize::from(PARTITIONS), survey)
    }

    /// Keys that workers missed and that wait to be repaired.
    pub(crate) fn missed_keys(&self) -> usize {
        self.formed().map_or(0, |formed| formed.repairs.len())
    }

    pub(crate) fn repairs_of(&self, worker: WorkerIx) -> Standing {
        let Some(formed) = self.formed() else { return Standing::default() };
        // In this order: a key leaves the queue once its repair is under way.
        let mut standing = formed.repairs.standing(usize::from(worker));
        standing.is_done &= !formed.shards.iter().any(|shard| shard.core.lock().is_repairing(worker));
        standing
    }

    /// Whether all partitions are owned. If so, earlier owners can no longer commit anything that
    /// becomes chosen.
    pub(crate) fn owns_all(&self) -> bool {
        self.formed().is_some_and(|formed| formed.owned() == usize::from(PARTITIONS))
    }

    /// Whether most of the workers that are not leaving can be asked now.
    pub(crate) fn reaches_majority(&self) -> bool {
        self.most_links(Link::is_available)
    }

    /// Whether most of them send replies, however late.
    pub(crate) fn hears_majority(&self) -> bool {
        self.most_links(Link::is_heard)
    }

    fn most_links(&self, question: fn(&Link) -> bool) -> bool {
        self.formed().is_some_and(|formed| {
            let ring = formed.ring();
            let staying = ring.config.members.iter().filter(|member| !member.leaving).count();
            2 * formed.ask_links(&ring, question).into_iter().filter(|is_so| *is_so).count() > staying
        })
    }

    pub(crate) fn reaches_a_worker(&self) -> bool {
        self.formed().is_some_and(|formed| formed.up(&formed.ring()).contains(&true))
    }

    /// Whether a worker has refused an epoch since the last call. Another frontend may be active.
    pub(crate) fn take_epoch_refusal(&self) -> bool {
        self.is_epoch_refused.swap(false, Ordering::Relaxed)
    }

    /// Whether a worker can be asked now.
    pub(crate) fn is_available(&self, worker: WorkerIx) -> bool {
        let peer = self.formed().and_then(|formed| formed.roster.get(worker));
        peer.is_some_and(|peer| peer.link.is_available())
    }

    /// Applies a decided configuration to the cores, unless it is outdated. Returns the new
    /// members, whose links the caller must start.
    pub(crate) fn apply(&self, config: &Arc<RingConfig>) -> Vec<Peer> {
        let mut new = Vec::new();
        let formed = match self.formed() {
            Some(formed) if formed.ring().config.epoch >= config.epoch => return new,
            Some(formed) => {
                let ring = self.number(&formed.roster, &formed.repairs, config, &mut new);
                for peer in &new {
                    self.each_core(|core| {
                        core.add_worker(peer.id.clone());
                    });
                }
                for shard in 0..formed.shards.len() {
                    self.with_core(formed, shard, |core| {
                        for id in self.partitions_of(shard) {
                            core.reconfigure(id, ring.group(id));
                        }
                    });
                }
                formed.repairs.retain(|worker| ring.workers.contains(&worker));
                *formed.ring.write() = Arc::new(ring);
                formed
            }
            None => self.formed.get_or_init(|| {
                let (roster, repairs) = (Roster::default(), RepairQueue::default());
                let ring = self.number(&roster, &repairs, config, &mut new);
                let filters = FilterBudget::new(self.config.recall_bytes / FILTER_SHARE);
                let shards = (0..self.cores).map(|shard| self.shard(shard, &ring, &new, &filters)).collect();
                Formed { ring: RwLock::new(Arc::new(ring)), roster, shards, repairs }
            }),
        };
        debug_assert_eq!(formed.ring().config.epoch, config.epoch);
        new
    }

    /// Gives every member its index, and adds those that had none to `new`.
    fn number(
        &self,
        roster: &Roster,
        repairs: &RepairQueue,
        config: &Arc<RingConfig>,
        new: &mut Vec<Peer>,
    ) -> RingState {
        let mut number = |member: &Member| {
            if let Some(known) = roster.find_member(&member.id, &member.uuid) {
                return known;
            }
            let peer = roster.add(|ix| {
                let seed = self.me.0.wrapping_add(u64::from(ix)) | 1;
                let link = Link::new(ix, member.id.clone(), self.config.cluster_secret.clone(), seed);
                Peer::new(ix, member.id.clone(), &member.uuid, link)
            });
            self.instruments.add_worker(&peer.id);
            repairs.add_worker(&peer.id);
            new.push(peer.clone());
            peer.ix
        };
        let workers = config.members.iter().map(&mut number).collect();
        RingState { config: config.clone(), workers }
    }

    /// The core that serves a partition.
    fn shard_of(&self, id: PartitionId) -> usize {
        id.index() % self.cores
    }

    /// The partitions that a core serves.
    fn partitions_of(&self, shard: usize) -> impl Iterator<Item = PartitionId> {
        PartitionId::all().filter(move |id| self.shard_of(*id) == shard)
    }

    /// What all members understand: `HeartbeatRequest.features`.
    fn features(&self) -> u32 {
        self.features.load(Ordering::Relaxed)
    }

    fn tuning(&self) -> Tuning {
        Tuning {
            hedge_after: self.config.hedge_after,
            replica_timeout: self.config.replica_timeout,
            request_timeout: self.config.request_timeout,
            quorum_grace: QUORUM_GRACE,
            value_bytes_max: self.config.value_bytes_max,
            collection_len_max: self.config.collection_len_max,
            collection_bytes_max: self.config.collection_bytes_max,
            pages: self.features() >= KNOWS_PAGES,
            inline_bytes_max: INLINE_BYTES_MAX,
            cache_bytes: self.config.recall_bytes / self.cores,
            opened_bytes: self.config.collection_memory_bytes / OPENED_SHARE / self.cores,
        }
    }

    fn shard(&self, shard: usize, ring: &RingState, peers: &[Peer], filters: &FilterBudget) -> Shard {
        let mine = self.partitions_of(shard).map(|id| (id, ring.group(id)));
        let names = peers.iter().map(|peer| peer.id.clone()).collect();
        let mut core = Core::new(self.me, self.tuning(), self.pages.pager.clone(), names, mine);
        if self.config.recall_bytes > 0 {
            core.keep_filters(filters.clone());
        }
        Shard {
            core: Mutex::new(core),
            next_timer: AtomicU64::new(u64::MAX),
            proof_due: AtomicBool::new(false),
            replies: Mutex::default(),
        }
    }

    /// Runs `event` on a partition's core; `None` before the cluster has formed.
    pub(crate) fn with_partition<T>(&self, id: PartitionId, event: impl FnOnce(&mut Core) -> T) -> Option<T> {
        Some(self.with_core(self.formed()?, self.shard_of(id), event))
    }

    /// Runs `event` for each of these partitions, locking each core once.
    pub(crate) fn with_partitions(
        &self,
        partitions: &[PartitionId],
        mut event: impl FnMut(&mut Core, PartitionId),
    ) {
        let Some(formed) = self.formed() else { return };
        for shard in 0..formed.shards.len() {
            let mut mine = partitions.iter().filter(|id| self.shard_of(**id) == shard).peekable();
            if mine.peek().is_some() {
                self.with_core(formed, shard, |core| mine.for_each(|id| event(core, *id)));
            }
        }
    }

    /// Sends one request outside any core and waits up to `patience`. On `None` there was no reply,
    /// but the request may have taken effect.
    pub(crate) async fn ask(
        &self,
        worker: WorkerIx,
        request: ReplicaRequest,
        patience: Duration,
    ) -> Option<ReplicaReply> {
        let link = self.formed()?.roster.get(worker)?.link;
        if !link.is_available() {
            return None;
        }
        let (id, reply) = self.asks.register(worker);
        let forgotten = GiveUp { asks: &self.asks, id };
        link.push(id, request, false).ok()?;
        link.wake();
        let reply = tokio::time::timeout(patience, reply).await;
        drop(forgotten);
        reply.ok()?.ok()
    }

    /// Puts the highest version of a key again, under a fresh ballot.
    pub(crate) async fn rewrite(&self, key: Key) -> Result<(), OpError> {
        let formed = self.serving([&key])?;
        let (tx, rx) = oneshot::channel();
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        // The caller may have stopped waiting.
        let done = Box::new(move |result| drop(tx.send(result)));
        self.with_core(formed, self.shard_of(key.partition()), |core| core.rewrite(key, done));
        rx.await.unwrap_or(Err(OpError::Uncertain))
    }

    /// Checks that operations on these keys may start.
    fn serving<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) -> Result<&Formed, OpError> {
        let formed = self.formed().filter(|_| self.transactor.is_ready()).ok_or(OpError::Loading)?;
        if self.features() < KNOWS_DATABASES && keys.into_iter().any(|key| key.database() != Database::ZERO) {
            return Err(OpError::OldWorkers);
        }
        Ok(formed)
    }

    /// Starts an operation of a client.
    fn start(&self, op: Op) {
        let key = match &op {
            Op::Read(op) => &op.key,
            Op::Write(op) => &op.key,
        };
        let formed = match self.serving([key]) {
            Ok(formed) => formed,
            Err(error) => return refuse(op, error),
        };
        let shard = self.shard_of(key.partition());
        if self.in_flight.fetch_add(1, Ordering::Relaxed) >= self.config.operations_max {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            return refuse(op, OpError::Busy);
        }
        self.with_core(formed, shard, |core| core.submit(op));
    }

    /// A worker's link with a client for its unary calls, if it can be asked.
    fn client(&self, worker: WorkerIx) -> Option<(Arc<Link>, ReplicaClient<Channel>)> {
        let link = self.formed()?.roster.get(worker)?.link;
        let client = link.client().filter(|_| link.is_available())?;
        Some((link, client))
    }

    /// Operations of clients under way.
    pub(crate) fn load(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed) + self.transactor.in_flight()
    }

    fn repairs(&self) -> Option<&RepairQueue> {
        self.formed().map(|formed| &formed.repairs)
    }

    /// Workers that missed something and can be asked now.
    fn workers_to_repair(&self) -> Vec<usize> {
        let Some(formed) = self.formed() else { return Vec::new() };
        let wants = |peer: &Peer| formed.repairs.depth(usize::from(peer.ix)) > 0 && peer.link.is_available();
        let peers = formed.roster.all().into_iter().filter(wants);
        peers.map(|peer| usize::from(peer.ix)).collect()
    }

    fn repair_flush(&self, worker: WorkerIx, partition: PartitionId, ballot: Ballot, clock: VectorClock) {
        if let Some(formed) = self.formed() {
            self.with_core(formed, self.shard_of(partition), |core| {
                core.repair_flush(worker, partition, ballot, clock)
            });
        }
    }

    /// See [`Self::recovered`].
    pub(crate) fn is_recovered(&self) -> bool {
        self.transactor.is_ready()
    }

    /// Returns once every replica has answered every write, or after `patience`. Cancel-safe.
    pub async fn writes_answered(&self, patience: Duration) {
        let unanswered = |shard: &Shard| shard.core.lock().being_written().next().is_some();
        let answered = async {
            while self.formed().is_some_and(|formed| formed.shards.iter().any(unanswered)) {
                tokio::time::sleep(TICK).await;
            }
        };
        // A later comparison repairs any copy that is still missing.
        let _ = tokio::time::timeout(patience, answered).await;
    }

    /// Runs the cores' timers, for as long as it is polled.
    ///
    /// Timers that are late because this process was held up wait until the replies that came
    /// meanwhile have had their turn: otherwise an overload here would look like dead workers.
    pub async fn run_timers(&self) {
        let mut due = Instant::now() + TICK;
        loop {
            if due.elapsed() > HELD_UP {
                tokio::time::sleep(TICK).await;
            }
            due = Instant::now() + TICK;
            let Some(formed) = self.formed() else {
                self.timers_set.notified().await;
                continue;
            };
            let now = self.micros();
            let mut set = false;
            for shard in 0..formed.shards.len() {
                let next = formed.shards[shard].next_timer.load(Ordering::Relaxed);
                if next <= now {
                    self.with_core(formed, shard, Core::tick);
                }
                set |= next != u64::MAX;
            }
            if set {
                tokio::time::sleep(TICK).await;
            } else {
                self.timers_set.notified().await;
            }
        }
    }

    /// One task for each core, which handles its replies and begins its rounds of proofs.
    pub(crate) fn core_tasks(self: &Arc<Self>) -> impl Iterator<Item = impl Future<Output = ()> + use<>> {
        (0..self.cores).map(|shard| self.clone().run_core(shard))
    }

    async fn run_core(self: Arc<Self>, shard: usize) {
        loop {
            self.core_due[shard].notified().await;
            let Some(formed) = self.formed() else { continue };
            let replies = std::mem::take(&mut *formed.shards[shard].replies.lock());
            self.handle_replies(formed, shard, replies);
            if formed.shards[shard].proof_due.load(Ordering::Relaxed) {
                // Yield, so that other ready tasks can add their reads to the round.
                tokio::task::yield_now().await;
                formed.shards[shard].proof_due.store(false, Ordering::Relaxed);
                self.with_core(formed, shard, Core::prove);
            }
        }
    }

    fn handle_replies(&self, formed: &Formed, shard: usize, replies: Vec<(CallId, ReplicaReply)>) {
        if !replies.is_empty() {
            self.with_core(formed, shard, |core| {
                core.expect(replies.iter().map(|(call, _)| *call));
                replies.into_iter().for_each(|(call, reply)| core.reply(call, reply));
            });
        }
    }

    /// Does not return while a core's lock is stuck.
    pub(crate) fn check_cores(&self) {
        self.formed().iter().flat_map(|formed| &formed.shards).for_each(|shard| drop(shard.core.lock()));
    }

    fn micros(&self) -> u64 {
        self.origin.elapsed().as_micros() as u64
    }

    fn each_core(&self, mut event: impl FnMut(&mut Core)) {
        if let Some(formed) = self.formed() {
            for shard in 0..formed.shards.len() {
                self.with_core(formed, shard, &mut event);
            }
        }
    }

    /// Feeds one core and carries out what it decides.
    fn with_core<T>(&self, formed: &Formed, shard: usize, event: impl FnOnce(&mut Core) -> T) -> T {
        let result;
        let (completions, ended, counts, missed, side_effects) = {
            let mut core = formed.shards[shard].core.lock();
            core.at(self.origin.elapsed(), UnixMillis::now());
            result = or_abort(|| event(&mut core));
            if core.out.internal_operations > 0 {
                self.in_flight
                    .fetch_add(std::mem::take(&mut core.out.internal_operations), Ordering::Relaxed);
            }
            or_abort(|| send_all(&mut core, formed, shard));
            let next = core.next_timer().map_or(u64::MAX, |at| at.as_micros() as u64);
            let before = formed.shards[shard].next_timer.swap(next, Ordering::Relaxed);
            if before == u64::MAX && next != u64::MAX {
                self.timers_set.notify_one();
            }
            if std::mem::take(&mut core.out.proof_due)
                && !formed.shards[shard].proof_due.swap(true, Ordering::Relaxed)
            {
                self.core_due[shard].notify_one();
            }
            let out = &mut core.out;
            if !out.parked.is_empty() {
                self.transactor.parked(std::mem::take(&mut out.parked));
            }
            if !out.transfers.is_empty() || !out.lacking.is_empty() || !out.packings.is_empty() {
                let lacking = std::mem::take(&mut out.lacking);
                self.bodies.start(
                    std::mem::take(&mut out.transfers),
                    lacking,
                    std::mem::take(&mut out.packings),
                );
            }
            (
                std::mem::take(&mut out.completions),
                std::mem::take(&mut out.ended),
                std::mem::take(&mut out.counts),
                std::mem::take(&mut out.missed),
                std::mem::take(&mut out.side_effects),
            )
        };
        self.account(formed, &completions, &ended, &counts);
        if !missed.is_empty() {
            let workers: SmallVec<[WorkerIx; 4]> = missed.iter().map(|(worker, _)| *worker).collect();
            // Queue it first, so that healing never hears of a miss that the queue does not have
            // yet.
            formed.repairs.add(missed);
            self.healing.missed(workers);
        }
        // First, so that `expired` precedes the events of the write that has replaced the key.
        self.announce(side_effects);
        for completion in completions {
            self.bodies.deliver(completion);
        }
        result
    }

    fn announce(&self, SideEffects { expired, doubtful, had_rival }: SideEffects) {
        if had_rival {
            self.hub.tracking().invalidate_all();
        }
        self.hub.tracking().invalidate(&doubtful, None);
        let shown = |key| self.numbering.get().shown_key(key);
        self.hub.expired(&expired.into_iter().map(shown).collect::<Vec<_>>());
    }

    fn account(&self, formed: &Formed, completions: &[Completion], ended: &[Ended], counts: &Counts) {
        if !completions.is_empty() {
            let now = self.origin.elapsed();
            let left = self.in_flight.fetch_sub(completions.len(), Ordering::Relaxed) - completions.len();
            let is_write =
                |done: &&Completion| matches!(done, Completion::Write { .. } | Completion::Flush { .. });
            self.census.wrote(completions.iter().filter(is_write).count() as u64 + counts.expired);
            self.instruments.completions(completions, now, left);
        }
        self.instruments.calls(ended);
        if counts.expired > 0 {
            self.expired_keys.fetch_add(counts.expired, Ordering::Relaxed);
        }
        if counts.tombstones > 0 {
            self.healing.deleted(counts.tombstones);
        }
        self.instruments.counts(counts);
        for call in ended.iter().filter(|c| c.outcome == tercet_core::CallOutcome::Timeout) {
            if let Some(peer) = formed.roster.get(call.worker) {
                peer.link.timed_out(self);
            }
        }
    }

    pub fn status(&self) -> ClusterStatus {
        gather::status(self)
    }

    fn expired_keys(&self) -> u64 {
        self.expired_keys.load(Ordering::Relaxed)
    }

    /// Applies the latest heartbeats to links and cores, divides the caches between the cores, and
    /// updates the partition gauges.
    pub fn refresh(&self) {
        let Some(formed) = self.formed() else { return };
        let members = self.membership.members_now();
        for peer in formed.roster.all() {
            let seen = members.get(&peer.id).and_then(|worker| worker.seen.as_ref());
            peer.link.set_healthy(seen.is_none_or(|seen| seen.report.database_commits), self);
        }
        let ring = formed.ring();
        let features_of = |member: &Member| {
            let seen = members.get(&member.id).and_then(|worker| worker.seen.as_ref());
            seen.map_or(u32::MAX, |seen| seen.report.features)
        };
        let features = ring.config.members.iter().map(features_of).min().unwrap_or(u32::MAX);
        let knows_bodies = features >= KNOWS_COLLECTIONS;
        let before = self.features.swap(features, Ordering::Relaxed);
        if (before >= KNOWS_PAGES) != (features >= KNOWS_PAGES) {
            self.each_core(|core| core.keep_pages(features >= KNOWS_PAGES));
        }
        if (before >= KNOWS_COLLECTIONS) != knows_bodies {
            // Workers without bodies must be sent whole values.
            let inline_bytes_max = if knows_bodies { INLINE_BYTES_MAX } else { usize::MAX };
            self.each_core(|core| core.keep_inline(inline_bytes_max));
        }
        self.membership.set_caught_up(gather::caught_up(self, &ring, &members));
        self.pages.update_gauge();
        formed.share(self.config.recall_bytes, Core::cache_bytes, Core::resize_cache);
        formed.share(
            self.config.collection_memory_bytes / OPENED_SHARE,
            Core::opened_bytes,
            Core::resize_opened,
        );
        self.instruments.partitions(&Survey::of(formed, &ring).partitions);
    }
}

/// Forgets a pending request when its caller stops waiting.
struct GiveUp<'a> {
    asks: &'a Asks,
    id: u64,
}

impl Drop for GiveUp<'_> {
    fn drop(&mut self) {
        self.asks.give_up(self.id);
    }
}

/// Moves requests into the links' queues; a full queue is a refusal, which may make more requests.
fn send_all(core: &mut Core, formed: &Formed, shard: usize) {
    if core.out.sends.is_empty() {
        return;
    }
    formed.roster.with_links(|peers| {
        let mut touched = 0u64;
        while !core.out.sends.is_empty() {
            for Outgoing { worker, call, request, patient } in std::mem::take(&mut core.out.sends) {
                let id = (shard as u64) << CallId::BITS | call.raw();
                match peers[usize::from(worker)].link.push(id, request, patient) {
                    Ok(()) => touched |= 1 << (worker % 64),
                    Err(_) => core.not_sent(call),
                }
            }
        }
        for peer in peers.iter().filter(|peer| touched & (1 << (peer.ix % 64)) != 0) {
            peer.link.wake();
        }
    });
}

/// The links' way back into the cores.
impl Events for Cluster {
    fn replies(&self, worker: WorkerIx, replies: Vec<(u64, ReplicaReply)>) {
        let Some(formed) = self.formed() else { return };
        let room = replies.len().div_ceil(self.cores);
        let mut by_shard: SmallVec<[Vec<_>; INLINE_CORES_MAX]> =
            (0..self.cores).map(|_| Vec::with_capacity(room)).collect();
        for (id, reply) in replies {
            if let ReplicaReply::Refused(Refusal::Epoch { .. }) = reply {
                self.is_epoch_refused.store(true, Ordering::Relaxed);
            }
            if Asks::owns(id) {
                self.asks.reply(id, reply);
                continue;
            }
            let (shard, call) = ((id >> CallId::BITS) as usize, id & ((1 << CallId::BITS) - 1));
            match by_shard.get_mut(shard) {
                Some(replies) => replies.push((CallId::from_raw(call), reply)),
                None => tracing::warn!(worker, id, "reply to a request that was never made"),
            }
        }
        for (shard, replies) in by_shard.into_iter().enumerate() {
            if self.cores <= INLINE_CORES_MAX {
                self.handle_replies(formed, shard, replies);
            } else if !replies.is_empty() {
                formed.shards[shard].replies.lock().extend(replies);
                self.core_due[shard].notify_one();
            }
        }
    }

    fn lost(&self, worker: WorkerIx) {
        self.asks.lost(worker);
        self.each_core(|core| core.link_lost(worker));
    }

    fn available(&self, worker: WorkerIx, available: bool) {
        self.each_core(|core| core.peer(worker, available));
        if available && !self.is_recovered() {
            // Recovery begins before the links are up, and all clients would wait for its backoff.
            self.with_partition(names::PARTITION, |core| core.take_over(names::PARTITION));
        }
    }

    fn left(&self, last: JournalMark) {
        self.membership.answered(last);
    }
}

fn refuse(op: Op, error: OpError) {
    match op {
        Op::Read(op) => (op.done)(Err(error)),
        Op::Write(op) => op.update.finish(Err(error)),
    }
}
