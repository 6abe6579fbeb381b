//! The cluster of one schedule: frontends, workers, the network between them, and the clients.
//!
//! Events run one at a time from the agenda, and schedule their consequences at times that the seed
//! decides. Nothing else changes state, so a seed replays exactly.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use tercet_common::{Key, PartitionId, ReplicaReply, ReplicaRequest, WorkerId};
use tercet_core::{CallId, Core, Lacking, Outgoing, Transfer, WorkerIx};
use tercet_membership::ring_manager::{Reply, WorkerCall};
use tercet_ring::RingConfig;
use tercet_ring::ring_proposer::Voter;

use crate::agenda::{Agenda, MILLISECOND, SECOND, Time};
use crate::aim::Aiming;
use crate::archive::Archive;
use crate::calls::Envelope;
use crate::client::Answers;
use crate::decide::Decisions;
use crate::frontend::Frontend;
use crate::gateway::Runtime;
use crate::history::Record;
use crate::keys::{SimKey, keys};
use crate::leases::SharedTime;
use crate::loss::Backup;
use crate::network::Stream;
use crate::pages::{PageStep, Pages};
use crate::plan::{Fault, Kind, Plan};
use crate::random::Random;
use crate::ring::first;
use crate::ring_manager::RingManager;
use crate::trace::Trace;
use crate::values::Values;
use crate::worker::{Worker, WorkerEvent};

/// The number of heartbeat intervals without faults after which every worker has been heard from again.
const PULSES_TO_STEADY: u64 = 8;

pub(crate) enum Event {
    Client(usize),
    Request {
        stream: Stream,
        /// The value of the worker's counter of starts and deaths, `life`, when the stream was opened. The request is
        /// dropped if that has changed.
        worker_life: u64,
        call: CallId,
        request: ReplicaRequest,
    },
    Reply {
        stream: Stream,
        call: CallId,
        reply: ReplicaReply,
    },
    Tick {
        frontend: usize,
        life: u64,
    },
    Worker {
        worker: usize,
        life: u64,
        step: WorkerEvent,
    },
    Repair {
        frontend: usize,
        life: u64,
    },
    /// A frontend's link to a worker comes up, if the worker runs and the frontend does not suspect it.
    LinkUp {
        frontend: usize,
        life: u64,
        worker: usize,
    },
    /// A frontend notices that a worker's process has died, and its link goes down.
    LinkDown {
        frontend: usize,
        life: u64,
        worker: usize,
        worker_life: u64,
    },
    /// A frontend takes a turn, in which its transactions handle their waiting events and timers.
    Turn {
        frontend: usize,
        life: u64,
    },
    StartWorker(usize),
    StartFrontend(usize),
    EndFull(usize),
    Keepalive(usize),
    LandOrphans(usize),
    /// A worker's heartbeat arrives at a frontend.
    Beat {
        frontend: usize,
        life: u64,
        worker: usize,
    },
    /// A transfer of a large value's bytes between a frontend and the workers takes place, and its core is told the
    /// result.
    Moved {
        frontend: usize,
        life: u64,
        transfer: Box<Transfer>,
    },
    Pages {
        frontend: usize,
        life: u64,
        step: Box<PageStep>,
    },
    /// A frontend copies a large value's body to a replica that lacked it.
    Provide {
        frontend: usize,
        life: u64,
        lacking: Lacking,
    },
    /// A heartbeat interval has passed at a frontend, which gets a heartbeat from each worker.
    Pulse {
        frontend: usize,
        life: u64,
    },
    /// A ring manager's call arrives at a worker. It concerns the worker as a whole, and not one partition.
    Call(Envelope),
    /// The answer to a ring manager's call arrives at its frontend.
    Answer(Box<(Envelope, Reply)>),
    CallTimeout {
        frontend: usize,
        life: u64,
        worker_call: Arc<WorkerCall>,
    },
    /// A frontend runs its ring manager.
    Attend {
        frontend: usize,
        life: u64,
    },
    /// A frontend runs its ring change driver.
    Drive {
        frontend: usize,
        life: u64,
    },
    /// A healing procedure's request times out.
    AskTimeout {
        frontend: usize,
        life: u64,
        ask: u64,
    },
    /// A random healing procedure begins at a random frontend.
    Maintenance,
    /// The frontends collect the expired versions of the partition with this index.
    Sweep(usize),
    /// A random copy of a row is damaged or lost, on the worker that is the victim for its key.
    Damage,
    Fault,
    Strike(Fault),
    /// A frontend dies, and starts again at once.
    Crash {
        frontend: usize,
        life: u64,
    },
}

impl Event {
    /// Returns the frontend that handles this event, if there is one. The event is postponed while that frontend is
    /// paused.
    fn frontend(&self) -> Option<usize> {
        match self {
            Self::Reply { stream, .. } => Some(stream.frontend),
            Self::Answer(answer) => Some(answer.0.stream.frontend),
            Self::Tick { frontend, .. }
            | Self::Repair { frontend, .. }
            | Self::LinkUp { frontend, .. }
            | Self::LinkDown { frontend, .. }
            | Self::Turn { frontend, .. }
            | Self::Beat { frontend, .. }
            | Self::Moved { frontend, .. }
            | Self::Pages { frontend, .. }
            | Self::Provide { frontend, .. }
            | Self::Pulse { frontend, .. }
            | Self::CallTimeout { frontend, .. }
            | Self::Attend { frontend, .. }
            | Self::Drive { frontend, .. }
            | Self::AskTimeout { frontend, .. } => Some(*frontend),
            _ => None,
        }
    }
}

/// The whole state of one schedule: its plan, the agenda, the frontends and workers, and the record of the clients'
/// operations.
pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) random: Random,
    pub(crate) now: Time,
    pub(crate) shared_time: SharedTime,
    pub(crate) agenda: Agenda<Event>,
    pub(crate) keys: Vec<SimKey>,
    /// Every key of a client that was ever put, under the database in which it was stored.
    pub(crate) stored_keys: BTreeSet<Key>,
    pub(crate) names: Vec<WorkerId>,
    /// The first ring configuration, as the frontends' settings give it.
    first: Arc<RingConfig>,
    /// Every configuration that any process knows to be decided.
    pub(crate) decisions: Decisions,
    /// The backup of each worker's disk, if one was taken, indexed by slot.
    pub(crate) backups: Vec<Option<Backup>>,
    /// The number of comparisons and scrubs that have found a partition's replicas equal in the current round of the
    /// final check.
    pub(crate) found_equal: usize,
    pub(crate) frontends: Vec<Frontend>,
    pub(crate) workers: Vec<Worker>,
    pub(crate) answers: Answers,
    pub(crate) pages: Pages,
    pub(crate) archive: Option<Archive>,
    pub(crate) aiming: Aiming,
    pub(crate) record: Record,
    /// The number of operations that clients have yet to begin.
    pub(crate) to_issue: usize,
    /// Whether fault injection has ended.
    pub(crate) calm: bool,
    /// The time by which every message that was sent before the faults ended has arrived.
    pub(crate) quiet_at: Time,
    /// The time by which every frontend has heard from every worker again after the faults.
    pub(crate) steady_at: Time,
    pub(crate) events: u64,
    pub(crate) trace: Trace,
    /// A description of the first violation that was found, which ends the schedule.
    pub(crate) violation: Option<String>,
    /// The asynchronous runtime, which exists only if clients go through a [`crate::gateway`].
    pub(crate) runtime: Option<Runtime>,
}

impl World {
    pub(crate) fn new(seed: u64, trace: Trace) -> Self {
        let mut random = Random::new(seed);
        let plan = Plan::draw(Kind::of(seed), &mut random)
            .with_slow_disks(seed, &mut random)
            .with_late_puts(seed)
            .with_damage(seed, &mut random)
            .with_leases(seed, &mut random);
        let runtime = plan.gateways.then(Runtime::new);
        plan.page_sizes.use_on_this_thread();
        tercet_core::rare::take_reached();
        let names: Vec<WorkerId> =
            (1..=plan.workers + plan.spares).filter_map(|n| WorkerId::new(&format!("w{n}")).ok()).collect();
        let voter = |id: &WorkerId| Voter { id: id.clone(), uuid: id.to_string() };
        let voters: Vec<Voter> = names.iter().map(voter).collect();
        let listed = &voters[..plan.workers];
        let first = first(listed, plan.partitions, plan.virtual_nodes, plan.planned, &mut random);
        let workers = voters.into_iter().map(|voter| Worker::new(voter, plan.partitions)).collect();
        let skew = (plan.skew / MILLISECOND).cast_signed();
        let frontend = |_| {
            Frontend::new(
                plan.workers + plan.spares,
                random.between(0, 2 * skew.unsigned_abs()).cast_signed() - skew,
            )
        };
        let frontends = (0..plan.frontends).map(frontend).collect();
        let mut world = Self {
            now: 0,
            shared_time: SharedTime::default(),
            agenda: Agenda::default(),
            keys: keys(plan.keys, plan.partitions, if Kind::of(seed) == Kind::Databases { 2 } else { 1 }),
            stored_keys: BTreeSet::new(),
            runtime,
            names,
            first: Arc::new(first),
            decisions: Decisions::default(),
            found_equal: 0,
            backups: vec![None; plan.workers + plan.spares],
            frontends,
            workers,
            answers: Answers::new(Values::new(plan.types.clone(), plan.padding)),
            aiming: Aiming::default(),
            pages: Pages::default(),
            archive: Archive::draw(seed, &plan),
            record: Record::default(),
            to_issue: plan.operations,
            calm: false,
            quiet_at: 0,
            steady_at: 0,
            events: 0,
            trace,
            violation: None,
            random,
            plan,
        };
        world.trace.say(0, || format!("{:?}", world.plan));
        world.begin();
        world
    }

    fn begin(&mut self) {
        if self.plan.lease.is_some() {
            self.draw_grantors();
        }
        for worker in 0..self.plan.workers {
            self.start_worker(worker);
        }
        for frontend in 0..self.lasting_frontends() {
            self.start_frontend(frontend);
        }
        if self.plan.victims.is_some() {
            self.plan_damage();
        }
        if self.plan.maintenance {
            self.plan_maintenance();
        }
        for client in 0..self.plan.clients {
            let at = self.random.below(self.plan.think_time);
            self.agenda.plan(at, Event::Client(client));
        }
        if !self.plan.faults.is_empty() {
            self.plan_fault();
        }
    }

    /// Records a violation, which ends the schedule.
    pub(crate) fn violate(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.trace.say(self.now, || format!("VIOLATION {what}"));
        self.violation.get_or_insert(what);
    }

    /// Runs events until `done` holds, the time `until` passes or a violation occurs. Returns true only if `done`
    /// holds.
    pub(crate) fn run(&mut self, until: Time, done: impl Fn(&Self) -> bool) -> bool {
        loop {
            if self.violation.is_some() {
                return false;
            }
            if done(self) {
                return true;
            }
            let Some((at, event)) = self.agenda.take_next() else { return false };
            if at > until {
                self.agenda.plan(at, event);
                self.advance_to(until);
                return false;
            }
            self.advance_to(at);
            self.events += 1;
            self.carry_out(event);
            if self.plan.lease.is_some() {
                self.check_leases();
            }
        }
    }

    fn advance_to(&mut self, time: Time) {
        self.now = self.now.max(time);
        self.shared_time.set(self.now);
    }

    fn carry_out(&mut self, event: Event) {
        let paused_until = event.frontend().map(|nth| self.frontends[nth].paused_until);
        if let Some(until) = paused_until.filter(|until| *until > self.now) {
            return self.agenda.plan(until, event);
        }
        match event {
            Event::Client(client) => self.client_turn(client),
            Event::Request { stream, worker_life, call, request } => {
                self.deliver_request(stream, worker_life, call, request);
            }
            Event::Reply { stream, call, reply } => self.deliver_reply(stream, call, reply),
            Event::Tick { frontend, life } => {
                let ticking = &mut self.frontends[frontend];
                if ticking.life == life && ticking.tick_at.take_if(|at| *at <= self.now).is_some() {
                    self.with_core(frontend, Core::tick);
                }
            }
            Event::Moved { frontend, life, transfer } if self.frontends[frontend].life == life => {
                self.transfer(frontend, *transfer);
            }
            Event::Provide { frontend, life, lacking } if self.lives(frontend, life) => {
                self.provide(frontend, lacking);
            }
            Event::Pages { frontend, life, step } if self.lives(frontend, life) => {
                self.page_step(frontend, *step)
            }
            Event::Pages { .. } | Event::Moved { .. } | Event::Provide { .. } => {}
            Event::Worker { worker, life, step } => self.worker_step(worker, life, step),
            Event::Repair { frontend, life } if self.frontends[frontend].life == life => {
                self.repair(frontend);
            }
            Event::Repair { .. } => {}
            Event::LinkUp { frontend, life, worker } if self.frontends[frontend].life == life => {
                self.set_link(frontend, worker, true);
            }
            Event::LinkDown { frontend, life, worker, worker_life } => {
                let is_same = self.workers[worker].life == worker_life;
                if is_same && self.frontends[frontend].life == life {
                    self.set_link(frontend, worker, false);
                }
            }
            Event::LinkUp { .. } => {}
            Event::StartWorker(worker) => self.start_worker(worker),
            Event::StartFrontend(frontend) => self.start_frontend(frontend),
            Event::EndFull(worker) => self.set_disk_full(worker, false),
            Event::Keepalive(worker) => self.keepalive(worker),
            Event::LandOrphans(worker) => self.land_orphans(worker),
            Event::Beat { frontend, life, worker } if self.frontends[frontend].life == life => {
                self.beat(frontend, worker);
            }
            Event::Pulse { frontend, life } if self.lives(frontend, life) => self.pulse(frontend),
            Event::Call(envelope) => self.deliver_call(envelope),
            Event::Answer(answer) => {
                let (envelope, reply) = *answer;
                self.call_answered(&envelope, reply);
            }
            Event::CallTimeout { frontend, life, worker_call } if self.lives(frontend, life) => {
                self.call_failed(frontend, &worker_call);
            }
            Event::Attend { frontend, life } if self.lives(frontend, life) => self.attend(frontend),
            Event::Drive { frontend, life } if self.lives(frontend, life) => self.drive(frontend),
            Event::Beat { .. } | Event::Pulse { .. } | Event::CallTimeout { .. } => {}
            Event::Attend { .. } | Event::Drive { .. } => {}
            Event::AskTimeout { frontend, life, ask } if self.frontends[frontend].life == life => {
                self.ask_timeout(frontend, ask);
            }
            Event::AskTimeout { .. } => {}
            Event::Turn { frontend, life } if self.lives(frontend, life) => self.turn(frontend),
            Event::Crash { frontend, life } if self.lives(frontend, life) => {
                self.crash_frontend(frontend, self.now)
            }
            Event::Turn { .. } | Event::Crash { .. } => {}
            Event::Maintenance => self.maintenance_job(),
            Event::Sweep(partition) => self.sweep_everywhere(partition),
            Event::Damage => self.damage(),
            Event::Fault => self.fault(),
            Event::Strike(fault) => self.strike(fault),
        }
    }

    /// Whether a frontend is still running in the incarnation that its counter `life` names.
    fn lives(&self, frontend: usize, life: u64) -> bool {
        self.frontends[frontend].life == life && self.frontends[frontend].is_running()
    }

    /// Lets the orphaned commits of worker `nth`, which had lost their connection, reach its disk. Reports a violation
    /// if they change the disk after the worker has reopened it.
    fn land_orphans(&mut self, nth: usize) {
        let disk = &self.workers[nth].disk;
        let held = || {
            (disk.journal_seq(), self.keys.iter().map(|k| disk.peek(k.partition, k.hash)).collect::<Vec<_>>())
        };
        let before = held();
        disk.land_orphans();
        if held() != before && self.workers[nth].is_open() {
            self.violate(format!("a transaction of an earlier life landed at w{}", nth + 1));
        }
    }

    pub(crate) fn start_worker(&mut self, worker: usize) {
        if self.workers[worker].is_running() || self.workers[worker].is_gone {
            return;
        }
        self.trace.say(self.now, || format!("w{} starts", worker + 1));
        self.workers[worker].start(self.plan.partitions);
        self.pump(worker);
        for frontend in 0..self.frontends.len() {
            let life = self.frontends[frontend].life;
            let at = self.now + self.random.spread(100, 20 * MILLISECOND);
            self.agenda.plan(at, Event::LinkUp { frontend, life, worker });
        }
    }

    /// Returns how many frontends run at the start, and again after the faults have ended. With transactions that
    /// is one, and otherwise all.
    pub(crate) fn lasting_frontends(&self) -> usize {
        if self.plan.transactions { 1 } else { self.frontends.len() }
    }

    pub(crate) fn start_frontend(&mut self, nth: usize) {
        if self.frontends[nth].is_running() || self.calm && nth >= self.lasting_frontends() {
            return;
        }
        let first = self.first.clone();
        self.frontends[nth].start(nth, self.now, first, self.plan.pulse);
        let life = self.frontends[nth].life;
        self.trace.say(self.now, || format!("f{} starts its life {life}", nth + 1));
        self.plan_links(nth);
        self.plan_pulse(nth);
    }

    fn plan_links(&mut self, nth: usize) {
        let life = self.frontends[nth].life;
        for worker in 0..self.workers.len() {
            let at = self.now + self.random.spread(50, 5 * MILLISECOND);
            self.agenda.plan(at, Event::LinkUp { frontend: nth, life, worker });
        }
    }

    pub(crate) fn set_link(&mut self, frontend: usize, worker: usize, up: bool) {
        let up = up && self.workers[worker].is_running();
        let (now, worker_life) = (self.now, self.workers[worker].life);
        let life = self.frontends[frontend].life;
        let link = &mut self.frontends[frontend].links[worker];
        if up && link.suspected_until > now {
            return self.agenda.plan(link.suspected_until, Event::LinkUp { frontend, life, worker });
        }
        // The link also breaks if the worker restarted before the frontend noticed.
        let broke = link.up && (!up || link.worker_life != worker_life);
        link.worker_life = worker_life;
        link.up = up;
        link.generation += u32::from(broke);
        self.trace
            .say(now, || format!("f{}-w{} is {}", frontend + 1, worker + 1, if up { "up" } else { "down" }));
        if broke {
            self.frontends[frontend].tasks.link_lost(worker as WorkerIx);
        }
        if broke {
            self.frontends[frontend].links[worker].usable = false;
            self.with_core(frontend, |core| {
                core.peer(worker as WorkerIx, false);
                core.link_lost(worker as WorkerIx);
            });
        }
        self.beat(frontend, worker);
        self.look_at_peers(frontend);
        self.plan_attend(frontend, now);
    }

    /// Runs `event` on a frontend's core, checks the core's invariants, and carries out its outputs. Does nothing if
    /// the frontend has no core.
    pub(crate) fn with_core(&mut self, nth: usize, event: impl FnOnce(&mut Core)) {
        let frontend = &mut self.frontends[nth];
        frontend.set_time(self.now);
        let Some(core) = &mut frontend.core else { return };
        event(core);
        if core.out.read_index_due {
            core.prove();
        }
        core.build_filters(usize::MAX);
        core.check_invariants();
        let out = std::mem::take(&mut core.out);
        let next = core.next_timer();
        if let Some(tenure) = frontend.tenure.as_ref().filter(|_| !out.parked.is_empty()) {
            tenure.mailbox.send(tercet_core::transactions::Event::Parked(out.parked));
        }
        if out.counts.clock_conflicts > 0 {
            self.violate("clock order contradicts ballot order");
        }
        self.strike_at_branches();
        self.plan_tick(nth, next.map(|at| at.as_micros() as Time));
        for Outgoing { worker, call, request, .. } in out.sends {
            self.send(nth, worker, call, request);
        }
        if !out.missed.is_empty() {
            self.frontends[nth].note_missed(out.missed);
            self.plan_repair(nth);
        }
        for transfer in out.transfers {
            let at = self.now + self.random.spread(200, 50 * MILLISECOND);
            let (life, transfer) = (self.frontends[nth].life, Box::new(transfer));
            self.agenda.plan(at, Event::Moved { frontend: nth, life, transfer });
        }
        for packing in out.packings {
            self.plan_page_step(nth, self.frontends[nth].life, PageStep::Pack(packing));
        }
        for lacking in out.lacking {
            let at = self.now + self.delay();
            self.agenda.plan(at, Event::Provide { frontend: nth, life: self.frontends[nth].life, lacking });
        }
        for completion in out.completions {
            self.complete(nth, completion);
        }
        self.run_gateways();
        for ended in self.answers.take() {
            self.conclude(ended);
        }
        self.plan_due_page_steps();
        self.maybe_sweep(nth);
        self.poll_tasks(nth);
        self.plan_turn(nth);
    }

    fn plan_tick(&mut self, nth: usize, next: Option<Time>) {
        let frontend = &mut self.frontends[nth];
        let Some(next) = next else { return };
        let at = next.max(self.now + 1);
        if frontend.tick_at.is_none_or(|planned| at < planned) {
            frontend.tick_at = Some(at);
            self.agenda.plan(at, Event::Tick { frontend: nth, life: frontend.life });
        }
    }

    /// Ends all faults: from this call on the network loses nothing, and all workers and the lasting frontends run.
    /// Clients begin no further operations.
    pub(crate) fn calm_down(&mut self) {
        self.trace.say(self.now, || "all trouble ends".to_owned());
        self.calm = true;
        self.to_issue = 0;
        let now = self.now;
        // Duplicates take twice as long, and a paused worker receives them slightly later still.
        self.quiet_at = now + 2 * self.plan.delay.1 + 2 * MILLISECOND;
        self.steady_at = now + PULSES_TO_STEADY * self.plan.pulse;
        // A frontend's pause runs its course.
        self.quiet_at = self.frontends.iter().map(|it| it.paused_until).fold(self.quiet_at, Time::max);
        for worker in 0..self.workers.len() {
            let paused = &mut self.workers[worker];
            paused.paused_until = paused.paused_until.min(now + MILLISECOND);
            paused.database_down_until = now;
            self.set_disk_full(worker, false);
            if was_started(&self.workers[worker]) {
                self.start_worker(worker);
            }
        }
        (self.lasting_frontends()..self.frontends.len()).for_each(|nth| self.stop_frontend(nth));
        for nth in 0..self.lasting_frontends() {
            for link in &mut self.frontends[nth].links {
                (link.cut_to, link.cut_from, link.suspected_until) = (now, now, now);
            }
            self.start_frontend(nth);
            self.frontends[nth].driver.change_request = None;
            self.plan_drive(nth, now + 1);
            for worker in 0..self.workers.len() {
                self.set_link(nth, worker, true);
            }
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        let newest = self.decisions.newest().map_or(0, |ring| ring.epoch.0);
        let is_idle = |f: &Frontend| f.is_idle() && f.number() == newest && self.uses_all(f);
        self.record.unanswered() == 0
            && (self.now > self.steady_at || !self.plan.planned)
            && self.frontends[..self.lasting_frontends()].iter().all(is_idle)
            && self.workers.iter().all(Worker::is_idle)
    }

    /// Whether the frontend's links to all running members are usable for data requests.
    fn uses_all(&self, frontend: &Frontend) -> bool {
        let Some(configuration) = &frontend.configuration else { return false };
        let mut members = (0..self.workers.len()).filter(|slot| {
            let worker = &self.workers[*slot];
            worker.is_running() && worker.voter.is_member(&configuration.ring)
        });
        members.all(|slot| frontend.links[slot].usable)
    }

    /// Describes the work that is still in progress at the frontends and workers, for the report of a schedule that
    /// does not settle.
    pub(crate) fn left(&self) -> String {
        let mut left = format!("{} operations unanswered;", self.record.unanswered());
        for (nth, frontend) in self.frontends.iter().enumerate() {
            let core = frontend.core.as_ref().map(|core| (core.in_flight(), core.waiting()));
            let missed = (frontend.missed_keys.len(), frontend.missed_flushes.len());
            let ring_manager = frontend.ring_manager.as_ref().is_some_and(RingManager::is_at_rest);
            let ring = (frontend.number(), ring_manager, frontend.driver.rests, frontend.tasks.is_idle());
            let _ = write!(left, " f{}: {core:?}, missed {missed:?}, ring {ring:?};", nth + 1);
        }
        for (nth, worker) in self.workers.iter().enumerate() {
            let _ = write!(left, " w{}: {};", nth + 1, if worker.is_idle() { "idle" } else { "busy" });
        }
        left
    }

    /// Returns the id of the schedule's `nth` partition. Schedules use the partitions with the lowest numbers; see
    /// [`crate::keys`].
    pub(crate) fn partition_id(&self, nth: usize) -> PartitionId {
        PartitionId::new(nth as u16).filter(|_| nth < self.plan.partitions).unwrap_or(PartitionId::MIN)
    }

    /// Returns how long the simulation waits for outstanding work, which is longer than any operation may take.
    pub(crate) fn settling_time(&self) -> Time {
        20 * SECOND
    }
}

/// Whether a worker was ever started.
fn was_started(worker: &Worker) -> bool {
    worker.life > 0
}
