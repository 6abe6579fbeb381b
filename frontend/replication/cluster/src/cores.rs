//! Feeds events to the cores, and carries out their decisions.
//!
//! Partitions are spread over a few cores, each behind its own lock. A task with an event (an
//! operation, a batch of replies, a tick) takes the lock, feeds the core, and queues its requests
//! on the links. It hands the results on after unlocking.

mod filters;
mod load;
mod locked;
mod operations;
mod rounds;
mod timers;

use std::collections::HashSet;
use std::mem::take;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tercet_common::body::INLINE_BYTES_MAX;
use tercet_common::pages::Pager;
use tercet_common::round_trip::Distance;
use tercet_common::{Key, PartitionId, ReplicaReply, UnixMillis, time};
use tercet_core::{
    CallId, Core, FilterBudget, Lacking, Missed, Outbox, Outgoing, Packing, Transfer, Tuning, WorkerIx,
};
use tercet_links::link::MoreRequests;
use tercet_os::fail_stop::or_abort;
use tokio::sync::Notify;
use tokio::time::timeout_at;

use self::load::Load;
pub(crate) use self::locked::LockedCores;
pub(crate) use self::operations::outcome;
use self::rounds::Rounds;
use self::timers::Timers;
use crate::context::Context;
use crate::roster::{Peer, RingState};
use crate::shares;
use crate::workers::Workers;

/// Threads spend less than half of their time in a core, and each further core adds a request to every round of
/// read-index checks.
const THREADS_PER_CORE: usize = 2;
const CORES_MAX: usize = 8;

/// Bloom filters may take `owner-cache-bytes` divided by this number, in addition to the owner cache itself.
const FILTER_SHARE: usize = 2;
/// How long an operation waits without a reachable quorum. It outlasts the brief breaker openings
/// of an overloaded worker while another one is dead.
const QUORUM_GRACE: Duration = Duration::from_secs(2);
/// How many times the end of the lease is copied for the caches within its length. Every second time, it is renewed.
const CACHE_LEASE_COPIES: u32 = 8;
/// The most requests for which a core keeps room between events.
const SENDS_KEPT_MAX: usize = 2_048;

/// The receiver of those decisions of the cores that concern other parts of the engine.
pub(crate) trait Outputs: Send + Sync {
    /// Reports that operations on single keys wait at these pinned keys. It is called under the core's lock.
    fn parked(&self, keys: Vec<Key>);
    /// Starts the work on large values that a core has requested. It is called under the core's lock.
    fn start_jobs(&self, transfers: Vec<Transfer>, lacking: Vec<Lacking>, packings: Vec<Packing>);
    /// Queues the writes that workers have missed. It is called under the core's lock, so that a failed write is never
    /// absent from both the core and the queue.
    fn missed(&self, missed: Vec<(WorkerIx, Missed)>);
    /// Takes the results of the event at `now`, and must deliver its completions. If there are any, `operations_left`
    /// are still under way. It is called after the core is unlocked.
    fn finished(&self, results: Outbox, operations_left: Option<usize>, now: Duration);
}

/// The cores of a shard, each behind its own lock.
///
/// Invariant: each partition belongs to one core for good. After each event, the core's requests are in the links'
/// queues, and its timer and its reads are noted, before any other event reaches that core. [`LockedCores`] may leave
/// that to the next event, which it then causes.
pub(crate) struct Cores {
    context: Arc<Context>,
    workers: Arc<Workers>,
    outputs: Weak<dyn Outputs>,
    /// A cell is empty before the cluster has formed, and once the tenure has ended, so that no operation can wait in
    /// a core without timers.
    cells: Vec<Mutex<Option<Core>>>,
    timers: Timers,
    rounds: Rounds,
    /// Wakes the job that builds the Bloom filters: see [`Outbox::filters_changed`].
    filters_changed: Notify,
    pub(crate) load: Load,
}

/// The workers whose links have new requests that are yet to be flushed, with one bit for each index modulo 64.
type Unflushed = u64;

impl Cores {
    /// Makes room for as many cores as the runtime's threads can use. They exist from [`Self::form`] on.
    pub(crate) fn new(context: Arc<Context>, workers: Arc<Workers>, outputs: Weak<dyn Outputs>) -> Self {
        let threads =
            tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let count = threads.div_ceil(THREADS_PER_CORE).clamp(1, CORES_MAX.min(context.partitions.count()));
        let (cells, timers) = ((0..count).map(|_| Mutex::new(None)).collect(), Timers::new(count));
        let (rounds, filters_changed, load) = Default::default();
        Self { context, workers, outputs, cells, timers, rounds, filters_changed, load }
    }

    pub(crate) fn tuning(&self) -> Tuning {
        let config = &self.context.config;
        Tuning {
            hedge_after: config.hedge_after,
            replica_timeout: config.replica_timeout,
            request_timeout: config.request_timeout,
            slow_timeout: config.slow_timeout,
            quorum_grace: QUORUM_GRACE,
            value_bytes_max: config.value_bytes_max,
            collection_len_max: config.collection_len_max,
            collection_bytes_max: config.collection_bytes_max,
            inline_bytes_max: INLINE_BYTES_MAX,
            cache_bytes: config.owner_cache_bytes / self.cells.len(),
            opened_bytes: shares::opened_bytes(config) / self.cells.len(),
        }
    }

    /// Creates the cores for the first ring, whose members are `peers`.
    pub(crate) fn form(&self, ring: &RingState, peers: &[Peer], pager: &Arc<Pager>) {
        let Context { config, me, numbering, .. } = &*self.context;
        let filters = FilterBudget::new(config.owner_cache_bytes / FILTER_SHARE);
        for cell in 0..self.cells.len() {
            let mine = self.partitions_of(cell).map(|id| (id, ring.group(id)));
            let names = peers.iter().map(|peer| peer.id.clone()).collect();
            let mut core = Core::new(*me, self.tuning(), pager.clone(), names, mine);
            if config.owner_cache_bytes > 0 {
                core.keep_filters(filters.clone());
            }
            let log = numbering.names().partition();
            core.use_leases(config.lease_length(), Box::new(time::uptime), Some((log, ring.group(log))));
            if config.read_lease.is_zero() {
                core.read_without_leases();
            }
            assert!(self.cells[cell].lock().replace(core).is_none(), "the cores are formed once");
        }
    }

    /// Gives the cores a later ring, and first the members that are `new` in it.
    pub(crate) fn reconfigure(&self, ring: &RingState, new: &[Peer]) {
        for peer in new {
            self.each(|core| _ = core.add_worker(peer.id.clone()));
        }
        for cell in 0..self.cells.len() {
            self.with_core(cell, |core| {
                // No lease counts in a joint epoch, and the caches would not notice that one begins.
                self.context.cache_lease.set_end(Duration::ZERO);
                // The leases of every core depend on the log's partition.
                for id in self.partitions_of(cell).chain([self.context.numbering.names().partition()]) {
                    core.reconfigure(id, ring.group(id));
                }
            });
        }
    }

    /// Keeps the lease under which the caches answer, for as long as it is polled. It is renewed whether or not they are
    /// used, so that none of their commands waits for a worker, or causes a request.
    pub(crate) async fn keep_cache_lease(&self) {
        let Context { config, numbering, cache_lease, .. } = &*self.context;
        let log = numbering.names().partition();
        while !config.cache_databases.is_empty() {
            // The end is set under the core's lock, so that it cannot overwrite what a new ring has set.
            self.with_partition(log, |core| cache_lease.set_end(core.renew_lease(log)));
            tokio::time::sleep(config.lease_length() / CACHE_LEASE_COPIES).await;
        }
    }

    /// Drops the cores, and with them every operation that is still open.
    pub(crate) fn end(&self) {
        for cell in &self.cells {
            let core = cell.lock().take();
            if let Some(caches) = core.and_then(Core::into_large_caches) {
                drop(tercet_os::thread::spawn_blocking(move || drop(caches)));
            }
        }
    }

    /// The index of the core that serves a partition.
    fn cell_of(&self, id: PartitionId) -> usize {
        id.index() % self.cells.len()
    }

    /// The partitions that a core serves.
    fn partitions_of(&self, cell: usize) -> impl Iterator<Item = PartitionId> {
        self.context.partitions.iter().filter(move |id| self.cell_of(*id) == cell)
    }

    fn lock(&self, cell: usize) -> Option<MappedMutexGuard<'_, Core>> {
        MutexGuard::try_map(self.cells[cell].lock(), Option::as_mut).ok()
    }

    /// Locks one core after the other, for calls that decide nothing. Events go through [`Self::each`].
    pub(crate) fn iter(&self) -> impl Iterator<Item = MappedMutexGuard<'_, Core>> {
        (0..self.cells.len()).filter_map(|cell| self.lock(cell))
    }

    /// Returns each pair of a partition and a replica that has yet to answer a write to that partition.
    pub(crate) fn being_written(&self) -> HashSet<(PartitionId, WorkerIx)> {
        self.iter().flat_map(|core| core.being_written().collect::<Vec<_>>()).collect()
    }

    /// Returns the number of partitions that this frontend owns at present.
    pub(crate) fn owned(&self) -> usize {
        self.iter().map(|core| core.owned()).sum()
    }

    pub(crate) fn owns_all(&self) -> bool {
        self.owned() == self.context.partitions.count()
    }

    /// Runs `event` on a partition's core; `None` before the cluster has formed, and after its end.
    pub(crate) fn with_partition<T>(&self, id: PartitionId, event: impl FnOnce(&mut Core) -> T) -> Option<T> {
        self.with_core(self.cell_of(id), event)
    }

    /// Runs `event` for each of these partitions, locking each core once.
    pub(crate) fn with_partitions(&self, ids: &[PartitionId], mut event: impl FnMut(&mut Core, PartitionId)) {
        for cell in 0..self.cells.len() {
            let mut mine = ids.iter().filter(|id| self.cell_of(**id) == cell).peekable();
            if mine.peek().is_some() {
                self.with_core(cell, |core| mine.for_each(|id| event(core, *id)));
            }
        }
    }

    /// Runs `event` on one core after the other.
    pub(crate) fn each(&self, mut event: impl FnMut(&mut Core)) {
        (0..self.cells.len()).for_each(|cell| _ = self.with_core(cell, &mut event));
    }

    /// Hands a worker's replies to the cores. The top byte of a reply's id is the index of the core that made the call.
    pub(crate) fn replies(&self, worker: WorkerIx, mut replies: Vec<(u64, ReplicaReply)>) {
        let cell_of = |(id, _): &(u64, ReplicaReply)| (id >> CallId::BITS) as usize;
        let call_of = |id: u64| CallId::from_raw(id & ((1 << CallId::BITS) - 1));
        // The sort is stable, so each core gets its replies in their order.
        replies.sort_by_key(cell_of);
        while let Some(cell) = replies.last().map(cell_of) {
            let theirs = replies.drain(replies.partition_point(|reply| cell_of(reply) < cell)..);
            if cell >= self.cells.len() {
                tracing::warn!(worker, "reply to a request that was never made");
                continue;
            }
            self.with_core(cell, |core| {
                core.expect(theirs.as_slice().iter().map(|(id, _)| call_of(*id)));
                theirs.for_each(|(id, reply)| core.reply(call_of(id), reply));
            });
        }
    }

    /// Runs the cores' timers, for as long as it is polled.
    pub(crate) async fn run_timers(&self) {
        self.timers.run(self.context.origin, |cell| _ = self.with_core(cell, Core::tick)).await;
    }

    /// Begins a round of read-index checks on all waiting cores whenever the previous round has ended, or has had its
    /// [head start](Distance::gap). Runs for as long as it is polled.
    pub(crate) async fn run_rounds(&self) {
        let (mut number, mut was_alone, mut overlap_at) = (0usize, true, None::<Instant>);
        loop {
            match overlap_at.filter(|_| self.rounds.has_held()) {
                Some(at) => _ = timeout_at(at.into(), self.rounds.changed()).await,
                None => self.rounds.changed().await,
            }
            self.load.await_other_clients(&mut was_alone).await;
            let (mut unflushed, mut has_begun, mut gap) = (0, false, None);
            if overlap_at.take_if(|at| *at <= Instant::now()).is_some() {
                // A core notices the time only at an event.
                self.rounds.proving().for_each(|cell| _ = self.feed(cell, &mut unflushed, |_| ()));
            }
            let (begins, cells) = self.rounds.next();
            for cell in cells {
                self.feed(cell, &mut unflushed, |core| {
                    if !begins {
                        // Reads that miss the cache need no round.
                        core.look_up();
                    } else if core.prove_in_round(number) {
                        (has_begun, gap) = (true, gap.max(core.distance().map(Distance::gap)));
                    }
                });
            }
            if has_begun {
                (number, overlap_at) = (number.wrapping_add(1), gap.map(|gap| Instant::now() + gap));
            }
            self.flush(unflushed, MoreRequests::Unlikely);
        }
    }

    /// Feeds one core and carries out what it decides. If the cell is empty, it drops the event.
    fn with_core<T>(&self, cell: usize, event: impl FnOnce(&mut Core) -> T) -> Option<T> {
        let mut unflushed = 0;
        let result = self.feed(cell, &mut unflushed, event);
        self.flush(unflushed, self.load.more_requests());
        result
    }

    /// Like [`Self::with_core`], but the caller flushes the links.
    fn feed<T>(
        &self,
        cell: usize,
        unflushed: &mut Unflushed,
        event: impl FnOnce(&mut Core) -> T,
    ) -> Option<T> {
        let (mut core, now) = (self.lock(cell)?, Instant::now());
        let time_of_day = UnixMillis::now();
        core.at(now - self.context.origin, time_of_day);
        core.expire_by(self.context.expiry_time(time_of_day));
        let result = or_abort(|| event(&mut core));
        self.carry_out(cell, core, now, unflushed);
        Some(result)
    }

    /// Queues a core's requests, unlocks it, and hands its results on.
    fn carry_out(
        &self,
        cell: usize,
        mut core: MappedMutexGuard<'_, Core>,
        now: Instant,
        unflushed: &mut Unflushed,
    ) {
        // A full queue refuses a request, which runs the core again. So the order here holds for each pass.
        loop {
            if core.out.internal_operations > 0 {
                self.load.started(take(&mut core.out.internal_operations));
            }
            take(&mut core.out.in_doubt_bases).into_iter().for_each(|key| self.context.doubt(key));
            if core.out.sends.is_empty() {
                break;
            }
            or_abort(|| self.push_all(&mut core, cell, now, unflushed));
        }
        self.timers.note(cell, core.next_timer());
        self.rounds.note(cell, take(&mut core.out.read_index_due), core.is_proving());
        let out = &mut core.out;
        if take(&mut out.filters_changed) {
            self.filters_changed.notify_one();
        }
        let has_jobs = !out.transfers.is_empty() || !out.lacking.is_empty() || !out.packings.is_empty();
        let has_results = out.has_results();
        let has_outputs = has_results || has_jobs || !out.parked.is_empty();
        let Some(outputs) = has_outputs.then(|| self.outputs.upgrade()).flatten() else { return };
        if !out.parked.is_empty() {
            outputs.parked(take(&mut out.parked));
        }
        if has_jobs {
            outputs.start_jobs(take(&mut out.transfers), take(&mut out.lacking), take(&mut out.packings));
        }
        if !out.missed.is_empty() {
            outputs.missed(take(&mut out.missed));
        }
        if !has_results {
            return drop(core);
        }
        debug_assert!(out.sends.is_empty() && out.in_doubt_bases.is_empty() && out.internal_operations == 0);
        let mut results = take(out);
        out.sends = take(&mut results.sends);
        drop(core);
        let completed = results.completions.len();
        let operations_left = (completed > 0).then(|| self.load.completed(completed));
        outputs.finished(results, operations_left, now - self.context.origin);
    }

    /// Moves requests into the links' queues; a full queue is a refusal, which may make more requests.
    fn push_all(&self, core: &mut Core, cell: usize, now: Instant, unflushed: &mut Unflushed) {
        let mut sends = take(&mut core.out.sends);
        self.workers.roster.with_links(|peers| {
            for Outgoing { worker, call, request, priority } in sends.drain(..) {
                let id = (cell as u64) << CallId::BITS | call.raw();
                match peers[usize::from(worker)].link.push(id, request, priority, now) {
                    Ok(()) => *unflushed |= 1 << (worker % 64),
                    Err(_) => core.not_sent(call),
                }
            }
        });
        // The core keeps the buffer, which most events would otherwise allocate and grow.
        sends.shrink_to(SENDS_KEPT_MAX);
        sends.append(&mut core.out.sends);
        core.out.sends = sends;
    }

    fn flush(&self, unflushed: Unflushed, more_requests: MoreRequests) {
        if unflushed != 0 {
            let now = Instant::now();
            self.workers.roster.with_links(|peers| {
                let peers = peers.iter().filter(|peer| unflushed & (1 << (peer.ix % 64)) != 0);
                peers.for_each(|peer| peer.link.flush(more_requests, now));
            });
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
