//! Feeds events to the cores, and carries out their decisions.

use std::mem::take;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::MappedMutexGuard;
use smallvec::SmallVec;
use tercet_common::{Key, PartitionId, UnixMillis};
use tercet_coordinator::databases::numbering::{Layout, NO_EXPIRY};
use tercet_core::{CallId, Completion, Core, Counts, Ended, Outgoing, SideEffects, WorkerIx};
use tercet_links::link::MoreRequests;
use tercet_os::fail_stop::or_abort;

use super::{Cluster, Formed};

/// The links whose new requests have yet to be flushed.
#[derive(Default)]
pub(super) struct Unflushed {
    /// One bit for each worker, modulo 64.
    workers: u64,
}

impl Unflushed {
    pub(super) fn flush(self, formed: &Formed, more_requests: MoreRequests) {
        if self.workers != 0 {
            let now = Instant::now();
            formed.roster.with_links(|peers| {
                for peer in peers.iter().filter(|peer| self.workers & (1 << (peer.ix % 64)) != 0) {
                    peer.link.flush(more_requests, now);
                }
            });
        }
    }
}

impl Cluster {
    /// The core that serves a partition.
    pub(super) fn cell_of(&self, id: PartitionId) -> usize {
        id.index() % self.cores
    }

    /// The partitions that a core serves.
    pub(super) fn partitions_of(&self, cell: usize) -> impl Iterator<Item = PartitionId> {
        self.partitions.iter().filter(move |id| self.cell_of(*id) == cell)
    }

    /// Runs `event` on a partition's core; `None` before the cluster has formed, and after its end.
    pub(crate) fn with_partition<T>(&self, id: PartitionId, event: impl FnOnce(&mut Core) -> T) -> Option<T> {
        self.with_core(self.formed()?, self.cell_of(id), event)
    }

    /// Runs `event` for each of these partitions, locking each core once.
    pub(crate) fn with_partitions(
        &self,
        partitions: &[PartitionId],
        mut event: impl FnMut(&mut Core, PartitionId),
    ) {
        let Some(formed) = self.formed() else { return };
        for cell in 0..formed.cells.len() {
            let mut mine = partitions.iter().filter(|id| self.cell_of(**id) == cell).peekable();
            if mine.peek().is_some() {
                self.with_core(formed, cell, |core| mine.for_each(|id| event(core, *id)));
            }
        }
    }

    /// Takes and releases the lock of each of this shard's cores. If one is never released, this call blocks too, so that
    /// the caller's check of progress does not take a stuck shard for a healthy one.
    pub fn check_cores(&self) {
        self.formed().iter().flat_map(|formed| &formed.cells).for_each(|cell| drop(cell.core.lock()));
    }

    pub(super) fn each_core(&self, mut event: impl FnMut(&mut Core)) {
        if let Some(formed) = self.formed() {
            for cell in 0..formed.cells.len() {
                self.with_core(formed, cell, &mut event);
            }
        }
    }

    /// Drops every operation that is still open. Each then answers by itself, and frees what it holds.
    pub fn end(&self) {
        self.transactor.end();
        for cell in self.formed().iter().flat_map(|formed| &formed.cells) {
            let core = cell.core.lock().take();
            if let Some(caches) = core.and_then(Core::into_large_caches) {
                drop(tercet_os::thread::spawn_blocking(move || drop(caches)));
            }
        }
    }

    /// Feeds one core and carries out what it decides. After [`Self::end`] it drops the event.
    pub(super) fn with_core<T>(
        &self,
        formed: &Formed,
        cell: usize,
        event: impl FnOnce(&mut Core) -> T,
    ) -> Option<T> {
        let mut unflushed = Unflushed::default();
        let result = self.feed(formed, cell, &mut unflushed, event);
        let is_alone = self.in_flight.load(Ordering::Relaxed) <= 1;
        unflushed.flush(formed, if is_alone { MoreRequests::Unlikely } else { MoreRequests::Likely });
        result
    }

    /// Like [`Self::with_core`], but the caller flushes the links.
    pub(super) fn feed<T>(
        &self,
        formed: &Formed,
        cell: usize,
        unflushed: &mut Unflushed,
        event: impl FnOnce(&mut Core) -> T,
    ) -> Option<T> {
        let (mut core, now) = (formed.cells[cell].lock()?, Instant::now());
        let time_of_day = UnixMillis::now();
        core.at(now - self.origin, time_of_day);
        core.expire_by(self.expiry_time(time_of_day));
        let result = or_abort(|| event(&mut core));
        self.carry_out(formed, (cell, core), now, unflushed);
        Some(result)
    }

    /// Queues a core's requests, unlocks it, and delivers its completions.
    fn carry_out(
        &self,
        formed: &Formed,
        (cell, mut core): (usize, MappedMutexGuard<'_, Core>),
        now: Instant,
        unflushed: &mut Unflushed,
    ) {
        if core.out.internal_operations > 0 {
            self.in_flight.fetch_add(take(&mut core.out.internal_operations), Ordering::Relaxed);
        }
        take(&mut core.out.in_doubt_bases).into_iter().for_each(|key| self.doubt(key));
        if !core.out.sends.is_empty() {
            or_abort(|| push_all(&mut core, formed, cell, now, unflushed));
        }
        let next = core.next_timer().map_or(u64::MAX, |at| at.as_micros() as u64);
        let before = formed.cells[cell].next_timer.swap(next, Ordering::Relaxed);
        if before == u64::MAX && next != u64::MAX {
            self.timers_set.notify_one();
        }
        self.rounds.note(cell, &mut core);
        let out = &mut core.out;
        if !out.parked.is_empty() {
            self.transactor.parked(take(&mut out.parked));
        }
        if !out.transfers.is_empty() || !out.lacking.is_empty() || !out.packings.is_empty() {
            self.bodies.start(take(&mut out.transfers), take(&mut out.lacking), take(&mut out.packings));
        }
        if !out.has_results() {
            return;
        }
        let (completions, ended, missed) =
            (take(&mut out.completions), take(&mut out.ended), take(&mut out.missed));
        let (counts, side_effects) = (take(&mut out.counts), take(&mut out.side_effects));
        let tombstones = take(&mut out.tombstones);
        drop(core);

        if !tombstones.is_empty() {
            self.remember_names(&tombstones);
            self.healing.deleted(&tombstones);
        }
        self.account(formed, &completions, &ended, &counts, now);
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
    }

    /// The time by which clients' keys expire. Until the log is recovered, the cluster may be a follower.
    pub(super) fn expiry_time(&self, now: UnixMillis) -> UnixMillis {
        if self.transactor.knows_layout() && !self.numbering.keeps_expired() { now } else { NO_EXPIRY }
    }

    /// Tells the search indexes and the followers that an in-doubt write of this stored key may take effect.
    pub(crate) fn doubt(&self, key: Key) {
        self.hub.changes().record_doubt(&self.numbering.get().shown_key(key));
    }

    fn announce(&self, SideEffects { expired, doubtful, had_rival }: SideEffects) {
        if had_rival {
            self.hub.tracking().invalidate_all();
        }
        self.hub.tracking().invalidate(&doubtful, None);
        if !expired.is_empty() {
            // Clients hear nothing of the keys of a retired database, which is being emptied.
            let Layout { numbering, retired, .. } = self.numbering.layout();
            let expired = expired.into_iter().filter(|key| !retired.contains(&key.database()));
            let shown = |key| numbering.shown_key(key);
            self.hub.expired(&expired.map(shown).collect::<Vec<_>>());
        }
    }

    fn account(
        &self,
        formed: &Formed,
        completions: &[Completion],
        ended: &[Ended],
        counts: &Counts,
        now: Instant,
    ) {
        if !completions.is_empty() {
            let left = self.in_flight.fetch_sub(completions.len(), Ordering::Relaxed) - completions.len();
            let has_succeeded = |done: &Completion| {
                matches!(
                    done,
                    Completion::Read { result: Ok(_), .. } | Completion::Write { outcome: Ok(_), .. }
                )
            };
            if !self.is_recovered() && completions.iter().any(has_succeeded) {
                self.traffic.recovered.fetch_add(1, Ordering::Relaxed);
            }
            let is_write =
                |done: &&Completion| matches!(done, Completion::Write { .. } | Completion::Flush { .. });
            self.census.wrote(completions.iter().filter(is_write).count() as u64 + counts.expired);
            self.instruments.completions(completions, now - self.origin, left);
        }
        self.instruments.calls(ended);
        self.healing.time_calls(ended, now - self.origin);
        if counts.expired > 0 {
            self.expired_keys.fetch_add(counts.expired, Ordering::Relaxed);
        }
        self.healing.count_expiries(counts);
        self.instruments.counts(counts);
        for call in ended.iter().filter(|c| c.outcome == tercet_core::CallOutcome::Timeout) {
            if let Some(peer) = formed.roster.get(call.worker) {
                peer.link.timed_out(self);
            }
        }
    }
}

/// Moves requests into the links' queues; a full queue is a refusal, which may make more requests.
fn push_all(core: &mut Core, formed: &Formed, cell: usize, now: Instant, unflushed: &mut Unflushed) {
    formed.roster.with_links(|peers| {
        while !core.out.sends.is_empty() {
            for Outgoing { worker, call, request, priority } in take(&mut core.out.sends) {
                let id = (cell as u64) << CallId::BITS | call.raw();
                match peers[usize::from(worker)].link.push(id, request, priority, now) {
                    Ok(()) => unflushed.workers |= 1 << (worker % 64),
                    Err(_) => core.not_sent(call),
                }
            }
        }
    });
}
