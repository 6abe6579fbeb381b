//! Read leases: clocks drift, frontends are paused and differ in their setting, and some workers grant none.
//!
//! Few stale leases meet a read, so the promise behind them is checked after every event too.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_common::{PartitionId, WorkerIx};
use tercet_core::CallId;

use crate::agenda::{MILLISECOND, Time};
use crate::frontend::Frontend;
use crate::plan::{Fault, Kind, Plan};
use crate::random::Random;
use crate::world::World;

/// The speed of a drifting clock: the microseconds that it counts in a true millisecond.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate(u64);

impl Rate {
    pub(crate) const TRUE: Self = Self(MILLISECOND);

    /// Draws a clock speed. The slowest possible one is just within a tenth of the fastest.
    fn draw(random: &mut Random) -> Self {
        Self(*random.pick(&[950, 950, 1_000, 1_050, 1_050]))
    }

    pub(crate) fn shown_at(self, now: Time) -> u64 {
        now * self.0 / MILLISECOND
    }

    pub(crate) fn time_of(self, shown: Duration) -> Time {
        (shown.as_micros() as u64 * MILLISECOND).div_ceil(self.0)
    }
}

/// The true simulated time in microseconds, shared with the cores so that their drifting lease clocks can be computed
/// from it.
#[derive(Clone, Default)]
pub(crate) struct SharedTime(Arc<AtomicU64>);

impl SharedTime {
    pub(crate) fn set(&self, now: Time) {
        self.0.store(now, Ordering::Relaxed);
    }
}

impl Plan {
    pub(crate) fn with_leases(mut self, seed: u64, random: &mut Random) -> Self {
        if seed % Kind::DAMAGE_FROM < Kind::LEASES_FROM {
            return self;
        }
        // Frontends without claims wait for each other's leases even when all is well.
        let limit =
            if self.transactions { Time::MAX } else { self.tuning.request_timeout.as_micros() as Time / 4 };
        self.lease = Some(random.spread(10 * MILLISECOND, 400 * MILLISECOND).min(limit));
        self.extra_reads = *random.pick(&[30, 60]);
        self.operations += self.operations / 2;
        if !self.is_only_slow {
            let own = [Fault::FrontendPause, Fault::Estrangement, Fault::LeaseReturn, Fault::WorkerCrash];
            self.faults.extend(own.into_iter().filter(|_| random.percent(40)));
        }
        self
    }
}

impl World {
    /// Draws the speed of each worker's clock, and makes about a tenth of the workers ignore requests for leases,
    /// since no worker has to grant one.
    pub(crate) fn draw_grantors(&mut self) {
        for worker in &mut self.workers {
            worker.rate = Rate::draw(&mut self.random);
            worker.knows_leases = self.random.percent(90);
        }
    }

    /// Draws the length of read leases and the speed of the lease clock for the new core of frontend `nth`. Does
    /// nothing in a schedule without leases.
    pub(crate) fn draw_lease(&mut self, nth: usize) {
        let Some(longest) = self.plan.lease else { return };
        let length = Duration::from_micros(*self.random.pick(&[0, longest / 4, longest, longest, longest]));
        let (rate, time) = (Rate::draw(&mut self.random), self.shared_time.clone());
        self.trace.say(self.now, || format!("f{} has leases of {length:?} at {rate:?}", nth + 1));
        let log = self.log_partition();
        let Frontend { core: Some(core), configuration: Some(ring), .. } = &mut self.frontends[nth] else {
            return;
        };
        let clock = move || Duration::from_micros(rate.shown_at(time.0.load(Ordering::Relaxed)));
        core.use_leases(length, Box::new(clock), log.map(|id| (id, ring.groups[id.index()].clone())));
    }

    fn log_partition(&self) -> Option<PartitionId> {
        self.plan.transactions.then_some(PartitionId::MIN)
    }

    pub(crate) fn give_lease_back(&mut self, nth: usize) {
        let Some(request) = self.frontends[nth].core.as_mut().and_then(|core| core.stop_leases()) else {
            return;
        };
        for worker in 0..self.workers.len() {
            if self.frontends[nth].links[worker].usable {
                // Nobody waits for the answer.
                self.send(nth, worker as WorkerIx, CallId::from_raw(u64::MAX), request.clone());
            }
        }
    }

    pub(crate) fn check_leases(&mut self) {
        let flaw =
            |nth| Some(format!("f{} holds a lease {}", nth + 1, self.lease_flaw(&self.frontends[nth])?));
        if let Some(violation) = (0..self.frontends.len()).find_map(flaw) {
            self.violate(violation);
        }
    }

    /// Checks the invariant behind a frontend's read leases, and describes its violation if there is one. No other
    /// frontend may have taken over a leased partition or its log, and a quorum of each must be ready to make a rival
    /// wait.
    fn lease_flaw(&self, holder: &Frontend) -> Option<&'static str> {
        let (core, ring) = (holder.core.as_ref()?, holder.configuration.as_ref()?);
        let leased = PartitionId::all().take(self.plan.partitions).filter(|id| core.is_leased(*id));
        for id in leased.flat_map(|id| [id].into_iter().chain(self.log_partition())) {
            let mut owned = self.frontends.iter().filter_map(|other| other.core.as_ref()?.promise_of(id));
            if core.promise_of(id).is_some_and(|own| owned.any(|promise| promise > own)) {
                return Some("although it is deposed");
            }
            let enforces =
                |worker| !self.workers[usize::from(worker)].would_yield(id, holder.incarnation, self.now);
            if !ring.groups[id.index()].is_quorum(enforces) {
                return Some("that no quorum enforces");
            }
        }
        None
    }
}
