//! Runs one schedule from its seed: clients and faults first, then a calm phase, and then the final checks.

use tercet_coordinator::ReadLevel;

use crate::agenda::SECOND;
use crate::aim::Reached;
use crate::history::Purpose;
use crate::model::Command;
use crate::trace::Trace;
use crate::worker::Worker;
use crate::world::World;

/// The longest simulated time for which a schedule's clients work amid faults. The calm phase begins then at the
/// latest.
const RUSH_MAX: u64 = 5 * SECOND;
/// The number of events after which faults end in a schedule. Longer schedules are mostly frontends that outbid
/// each other.
const RUSH_EVENTS_MAX: u64 = 5_000;

/// The result of one schedule: its violation, if there was one, and counts of what it covered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub seed: u64,
    /// A description of the first invariant that the schedule violated, if any.
    pub violation: Option<String>,
    pub events: u64,
    pub answered: u64,
    pub uncertain: u64,
    pub reached: Reached,
}

impl Report {
    /// Returns an empty report for a seed.
    pub(crate) fn of(seed: u64) -> Self {
        Self { seed, violation: None, events: 0, answered: 0, uncertain: 0, reached: Reached::new() }
    }
}

/// Runs the schedule of a seed without a trace, and returns its report.
pub fn run(seed: u64) -> Report {
    run_traced(seed, Trace::Off).0
}

/// Runs the schedule of a seed and sends every event to `trace`, which it returns with the report.
pub fn run_traced(seed: u64, trace: Trace) -> (Report, Trace) {
    let mut world = World::new(seed, trace);
    let runtime = world.runtime.as_ref().map(|runtime| runtime.tokio.handle().clone());
    let _entered = runtime.as_ref().map(|runtime| runtime.enter());
    world.live();
    let count = |wanted: fn(&crate::history::Issued) -> bool| {
        world.record.issued.iter().filter(|issued| wanted(issued)).count() as u64
    };
    let answered =
        count(|i| matches!(i.outcome, Some(tercet_history_checker::OperationOutcome::Answered { .. })));
    let uncertain = count(|i| matches!(i.outcome, Some(tercet_history_checker::OperationOutcome::Uncertain)));
    let report = Report {
        seed,
        violation: world.violation.take(),
        events: world.events,
        answered,
        uncertain,
        reached: world.aiming.reached,
    };
    (report, world.trace)
}

impl World {
    fn live(&mut self) {
        self.run(RUSH_MAX, |world| {
            world.to_issue == 0 && world.record.unanswered() == 0 || world.events > RUSH_EVENTS_MAX
        });
        self.calm_down();
        if self.plan.transactions {
            // A claim of a frontend that has stopped may still be decided.
            let until = self.quiet_at + self.plan.fault_duration + 16 * self.plan.pulse;
            let has_voted =
                |worker: &Worker| worker.register().is_some_and(|register| register.vote.is_some());
            self.run(until, |world| {
                world.now > world.quiet_at && world.is_idle() && !world.workers.iter().any(has_voted)
            });
        }
        self.settle("after trouble");
        if self.violation.is_none() {
            self.make_equal();
        }
        // Writes reported as not applied must not appear, either now or after tombstones are
        // collected.
        self.use_every_key(Command::Get, ReadLevel::All);
        if self.violation.is_none() {
            self.collect_all();
        }
        self.use_every_key(Command::Get, ReadLevel::Quorum);
        if self.violation.is_none() && self.now < self.quiet_at {
            // Messages that were still in flight may have made the replicas differ again.
            self.run(self.quiet_at, |_| false);
            self.settle("in the quiet");
            self.make_equal();
        }
        if self.violation.is_none() {
            self.check_converged();
            self.check_roots();
            self.check_archive();
        }
        if self.violation.is_none() && self.plan.victims.is_some() {
            self.check_whole();
            self.meet_unchecked_rows();
        }
        self.use_every_key(Command::Incr, ReadLevel::Quorum);
        self.use_every_key(Command::Get, ReadLevel::Quorum);
        if self.violation.is_none() {
            self.check_clocks();
        }
        if self.violation.is_none() && !self.plan.swaps {
            self.check_histories();
        }
        if self.violation.is_none() && self.plan.transactions {
            self.check_serializable();
        }
    }

    /// Checks that a command succeeds on every key, through every frontend that serves it.
    pub(crate) fn use_every_key(&mut self, command: Command, level: ReadLevel) {
        for frontend in 0..if self.plan.transactions { 1 } else { self.frontends.len() } {
            for key in 0..self.keys.len() {
                match self.runtime {
                    _ if self.violation.is_some() => return,
                    Some(_) => self.call(frontend, Purpose::Final, vec![(key, command)]),
                    None => self.issue(frontend, Purpose::Final, key, command, level),
                }
            }
            self.settle("at the end");
        }
    }

    /// Runs the simulation until all outstanding work has finished, and reports a violation if that takes too long.
    /// `when` names the phase in that report.
    pub(crate) fn settle(&mut self, when: &str) {
        let until = self.now + self.settling_time();
        if !self.run(until, Self::is_idle) && self.violation.is_none() {
            let left = self.left();
            self.violate(format!("left in flight {when}: {left}"));
        }
    }
}
