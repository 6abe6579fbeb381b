//! The state of a simulated frontend process: a ring manager that says which configuration is in force, a core once
//! there is a configuration, its links to the workers, and the queue of writes that replicas have missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tercet_common::pages::{Pager, Source};
use tercet_common::{Ballot, Epoch, Incarnation, Key, PartitionId, VectorClock, WorkerId};
use tercet_core::{Core, FilterBudget, Group, Missed, Tuning, WorkerIx};
use tercet_ring::RingConfig;

use crate::agenda::Time;
use crate::aim::InDoubtWrite;
use crate::client::wall;
use crate::driver::Driver;
use crate::network::Stream;
use crate::ring::Configuration;
use crate::ring_manager::RingManager;
use crate::tasks::Tasks;
use crate::tenure::Tenure;

/// The stream between a frontend and a worker, as the frontend sees it.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Link {
    /// A number that changes whenever the stream breaks. Requests of earlier generations get no answer.
    pub generation: u32,
    pub up: bool,
    /// Whether the worker may get data requests: the link is up, the frontend does not suspect the worker, and the
    /// worker is a member with intact data.
    pub usable: bool,
    /// The value of the worker's counter of starts and deaths, `life`, when this stream was opened. Requests reach the
    /// worker only while it is unchanged.
    pub worker_life: u64,
    /// Messages to the worker are dropped until this time.
    pub cut_to: Time,
    /// Messages from the worker are dropped until this time.
    pub cut_from: Time,
    /// The frontend considers the worker dead until this time.
    pub suspected_until: Time,
}

/// A simulated frontend process.
pub(crate) struct Frontend {
    /// The time until which the process is paused and handles no event.
    pub paused_until: Time,
    /// The time until which the process does not act on a configuration that deposes it.
    pub unaware_until: Time,
    /// The frontend's ring manager, which exists while the process runs.
    pub ring_manager: Option<RingManager>,
    /// The frontend's coordinator core, which exists once the frontend knows that the cluster has formed.
    pub core: Option<Core>,
    pub pager: Option<Arc<Pager>>,
    pub tenure: Option<Tenure>,
    pub in_doubt: Option<InDoubtWrite>,
    /// The epoch of the configuration on top of which this frontend made its latest claim.
    pub claimed: Option<Epoch>,
    pub incarnation: Incarnation,
    /// The time at which the frontend's current incarnation started.
    pub began: Time,
    /// The number of times that this frontend has been started. Events carry it, so that those of an earlier
    /// incarnation are ignored.
    pub life: u64,
    /// How far this frontend's wall clock is ahead of the true time, in milliseconds.
    pub skew: i64,
    /// The time of the core's next tick, if one is on the agenda.
    pub tick_at: Option<Time>,
    /// The time at which the frontend's ring manager is scheduled to run next.
    pub attend_at: Option<Time>,
    pub driver: Driver,
    pub links: Vec<Link>,
    pub missed_keys: BTreeSet<(WorkerIx, Key)>,
    pub missed_flushes: BTreeMap<(WorkerIx, PartitionId), (Ballot, VectorClock)>,
    pub repair_planned: bool,
    /// The ring configuration in force, as far as this frontend knows.
    pub(crate) configuration: Option<Arc<Configuration>>,
    pub tasks: Tasks,
}

impl Frontend {
    pub(crate) fn new(workers: usize, skew: i64) -> Self {
        Self {
            paused_until: 0,
            unaware_until: 0,
            ring_manager: None,
            core: None,
            pager: None,
            tenure: None,
            in_doubt: None,
            claimed: None,
            incarnation: Incarnation(0),
            began: 0,
            life: 0,
            skew,
            tick_at: None,
            attend_at: None,
            driver: Driver::default(),
            links: vec![Link::default(); workers],
            missed_keys: BTreeSet::new(),
            missed_flushes: BTreeMap::new(),
            repair_planned: false,
            configuration: None,
            tasks: Tasks::default(),
        }
    }

    /// Starts the process with a fresh incarnation. `nth` is the frontend's index, `first` the ring
    /// from its settings, and `pulse` the heartbeat interval.
    pub(crate) fn start(&mut self, nth: usize, now: Time, first: Arc<RingConfig>, pulse: Time) {
        self.life += 1;
        self.began = now;
        (self.tick_at, self.attend_at) = (None, None);
        // Scramble the incarnations, so that their order says nothing about their age.
        let rank = self.life.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 60;
        self.incarnation = Incarnation((rank << 16) | (self.life << 4) | (nth as u64 + 1));
        self.ring_manager = Some(RingManager::new(self.incarnation, first, pulse, self.links.len()));
    }

    /// Creates the frontend's coordinator core for the partitions in `groups`. Call it once the cluster has formed.
    pub(crate) fn form(
        &mut self,
        tuning: Tuning,
        pages: Arc<dyn Source>,
        names: Vec<WorkerId>,
        groups: impl IntoIterator<Item = (PartitionId, Group)>,
    ) {
        // Room for two values, so that some are evicted.
        let pager = self.pager.insert(Pager::new(self.incarnation, 40_000, pages)).clone();
        let core = self.core.insert(Core::new(self.incarnation, tuning, pager, names, groups));
        core.keep_filters(FilterBudget::new(1024 * 1024));
    }

    pub(crate) fn serves(&self) -> bool {
        self.core.is_some() && self.tenure.as_ref().is_none_or(Tenure::serves)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.ring_manager.is_some()
    }

    /// Returns the identity of this frontend's present connection to a worker. `nth` is the frontend's own index.
    pub(crate) fn stream(&self, nth: usize, worker: usize) -> Stream {
        Stream { frontend: nth, life: self.life, worker, generation: self.links[worker].generation }
    }

    pub(crate) fn kill(&mut self) {
        self.ring_manager = None;
        (self.paused_until, self.unaware_until) = (0, 0);
        (self.core, self.tenure, self.claimed, self.in_doubt) = (None, None, None, None);
        self.driver = Driver::default();
        self.missed_keys.clear();
        self.missed_flushes.clear();
        self.repair_planned = false;
        self.tasks = Tasks::default();
        self.configuration = None;
        for link in &mut self.links {
            (link.generation, link.up, link.usable) = (link.generation + 1, false, false);
            link.suspected_until = 0;
        }
    }

    /// Returns the number of this frontend's current configuration, or 0 if it has none.
    pub(crate) fn number(&self) -> u64 {
        self.configuration.as_ref().map_or(0, |held| held.number())
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.missed_keys.is_empty()
            && self.missed_flushes.is_empty()
            && self.tasks.is_idle()
            && self.driver.rests
            && self.tenure.as_ref().is_none_or(Tenure::is_idle)
            && self.ring_manager.as_ref().is_none_or(RingManager::is_at_rest)
            && self.core.as_ref().is_some_and(|core| core.in_flight() == (0, 0, 0) && core.waiting() == 0)
    }

    /// Sets the monotonic time and the skewed wall clock of this frontend's core to the simulated time `now`.
    pub(crate) fn set_time(&mut self, now: Time) {
        if let Some(core) = &mut self.core {
            core.at(Duration::from_micros(now), wall(now, self.skew));
        }
    }

    /// Drops queued repairs for workers that have left. The ring change has copied that data
    /// elsewhere.
    pub(crate) fn forget_departed(&mut self) {
        let Some(ring) = &self.configuration else { return };
        self.missed_keys.retain(|(worker, _)| ring.has_member(*worker));
        self.missed_flushes.retain(|(worker, _), _| ring.has_member(*worker));
    }

    /// Queues the keys and flushes that replicas have missed, for the next round of repair. Workers that are no longer
    /// members are left out.
    pub(crate) fn note_missed(&mut self, missed: Vec<(WorkerIx, Missed)>) {
        let ring = self.configuration.clone();
        let is_member = |worker: WorkerIx| ring.as_ref().is_some_and(|ring| ring.has_member(worker));
        for (worker, missed) in missed.into_iter().filter(|(worker, _)| is_member(*worker)) {
            match missed {
                Missed::Key(key) => _ = self.missed_keys.insert((worker, key)),
                Missed::Flush { partition, ballot, clock } => {
                    let held = self.missed_flushes.entry((worker, partition)).or_default();
                    if ballot > held.0 {
                        *held = (ballot, clock);
                    }
                }
                // The simulation compares all partitions, again and again.
                Missed::UncertainFlush(_) | Missed::Doubtful(_) | Missed::Unrepaired(_) => {}
            }
        }
    }
}
