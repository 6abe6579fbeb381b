//! Ring changes (`docs/protocol/ring-changes.md#ring-changes`), from joint epoch to new epoch. All frontends
//! drive them, also at once.
//!
//! ```text
//! request, or plan ─▶ hold ─▶ propose joint ─▶ in force ─▶ copy (the real procedure) ─▶ propose new ─▶ in force
//!                                                          └─ fails ─▶ again, or propose the old set in a new epoch
//! ```
//!
//! Depending on the schedule, the next configuration is either an arbitrary table (any worker may
//! replace any replica, in each partition independently) or what the real [`ring_change`] plans as
//! workers leave, stay, die and return. The register decides whether it takes effect, since another
//! frontend may have proposed something else. Each frontend acts on the configuration that it has
//! in force.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::PartitionId;
use tercet_core::{Group, WorkerIx};
use tercet_healing::copy::CopyJob;
use tercet_membership::{Seen, WorkerView};
use tercet_ring::RingConfig;
use tercet_ring::ring_change::{self, Decision, Sighting, Situation, Wait};

use crate::agenda::{MILLISECOND, SECOND, Time};
use crate::driver::{ChangeRequest, CopyName, Deciding};
use crate::ring::{Configuration, RingTransition, after, without};
use crate::ring_manager::slot_of;
use crate::tasks::HealingJob;
use crate::worker::Worker;
use crate::world::{Event, World};

/// The number of partition copies that may fail before a ring change is aborted.
const COPIES_MAX: u32 = 6;
/// The chance, in percent, that the simulated driver aborts a ring change for no reason, each time that it looks at a
/// joint partition.
const RANDOM_ABORT_PERCENT: u64 = 2;

impl World {
    /// Makes an operator request a random ring change at one frontend, or a different change at each of them.
    pub(crate) fn change_request(&mut self) {
        let everywhere = self.random.percent(self.plan.rivals);
        let one = self.random.index(self.frontends.len());
        for nth in 0..self.frontends.len() {
            if !everywhere && nth != one {
                continue;
            }
            let Some(configuration) = self.frontends[nth].configuration.clone() else { continue };
            let change_request = if self.plan.planned {
                let member = self.random.pick(&configuration.ring.members).clone();
                ChangeRequest::Mark { worker: member.id, leaving: !member.leaving }
            } else {
                ChangeRequest::Replace { partition: self.random.index(self.plan.partitions) }
            };
            self.trace.say(self.now, || format!("f{} is to {change_request:?}", nth + 1));
            self.frontends[nth].driver.change_request = Some(change_request);
            let at = self.now + self.random.spread(50, 10 * MILLISECOND);
            self.plan_drive(nth, at);
        }
    }

    /// Schedules the frontend's ring change driver to run no later than `at`.
    pub(crate) fn plan_drive(&mut self, nth: usize, at: Time) {
        let frontend = &mut self.frontends[nth];
        frontend.driver.rests = false;
        if frontend.driver.look_at.is_none_or(|planned| at < planned) {
            frontend.driver.look_at = Some(at);
            self.agenda.plan(at, Event::Drive { frontend: nth, life: frontend.life });
        }
    }

    pub(crate) fn drive(&mut self, nth: usize) {
        let driver = &mut self.frontends[nth].driver;
        if driver.look_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        let Some(configuration) = self.frontends[nth].configuration.clone() else { return };
        if self.frontends[nth].core.is_none() || self.is_deciding(nth, &configuration) {
            return;
        }
        self.forget_copies(nth, &configuration);
        self.start_copies(nth, &configuration);
        let next = match self.plan.planned {
            true => self.next_by_plan(nth, &configuration),
            false => self.next_by_hand(nth, &configuration),
        };
        if let Some(next) = next {
            self.propose(nth, next);
        } else if self.is_whole(&configuration) {
            self.frontends[nth].driver.rests = true;
        } else {
            let at = self.now + self.random.spread(5 * MILLISECOND, 100 * MILLISECOND);
            self.plan_drive(nth, at);
        }
    }

    /// Whether the ring needs no repair: no partition is moving, and none has a replica whose data is lost.
    pub(crate) fn is_whole(&self, configuration: &Configuration) -> bool {
        let lost = |worker: &&Worker| worker.is_gone || worker.set_back.is_some();
        let mut lost = self.workers.iter().filter(lost);
        !configuration.is_joint() && !lost.any(|worker| configuration.is_voter(&worker.voter))
    }

    /// Returns whether the frontend's proposed configuration is still undecided. If another configuration has won or
    /// the proposal's time is up, it withdraws the proposal and releases the puts that it held back.
    fn is_deciding(&mut self, nth: usize, configuration: &Configuration) -> bool {
        let now = self.now;
        let frontend = &mut self.frontends[nth];
        let Some(deciding) = frontend.driver.deciding.take() else { return false };
        if configuration.ring.epoch < deciding.next.epoch && now < deciding.until {
            let until = deciding.until;
            frontend.driver.deciding = Some(deciding);
            self.plan_drive(nth, until);
            return true;
        }
        if configuration.ring != deciding.next {
            self.trace.say(now, || format!("f{} has not got #{}", nth + 1, deciding.next.epoch.0));
            if let Some(ring_manager) = &mut self.frontends[nth].ring_manager {
                ring_manager.withdraw(&deciding.next);
            }
            for partition in deciding.held {
                let id = self.partition_id(partition);
                self.with_core(nth, |core| core.release(id));
            }
        }
        false
    }

    fn propose(&mut self, nth: usize, next: RingConfig) {
        let Some(configuration) = self.frontends[nth].configuration.clone() else { return };
        let (next, now) = (Arc::new(next), self.now);
        let Some(ring_manager) = &mut self.frontends[nth].ring_manager else { return };
        if ring_manager.propose(next.clone(), now).is_err() {
            // Something newer is decided, and not in force yet.
            let at = now + self.random.spread(MILLISECOND, 50 * MILLISECOND);
            return self.plan_drive(nth, at);
        }
        self.trace.say(now, || format!("f{} proposes #{}", nth + 1, next.epoch.0));
        let mut held = Vec::new();
        for partition in 0..self.plan.partitions {
            let id = self.partition_id(partition);
            let changes = next.assignment(id).epoch != configuration.ring.assignment(id).epoch;
            // Holding puts only saves work and is not needed for safety, so sometimes skip it.
            if changes && self.random.percent(60) {
                self.with_core(nth, |core| core.hold(id));
                held.push(partition);
            }
        }
        let timeout = if self.calm { SECOND } else { self.random.spread(20 * MILLISECOND, SECOND) };
        let until = now + timeout;
        self.frontends[nth].driver.deciding = Some(Deciding { next, held, until });
        self.plan_attend(nth, now);
        self.plan_drive(nth, until);
    }

    /// Returns the configuration that the real planner would propose next from this frontend's view, or `None` if it
    /// wants no change at present.
    fn next_by_plan(&mut self, nth: usize, configuration: &Configuration) -> Option<RingConfig> {
        let change_request = self.frontends[nth].driver.change_request.take();
        if let Some(ChangeRequest::Mark { worker, leaving }) = change_request.filter(|_| !self.calm)
            && let Some(change) = ring_change::mark(&configuration.ring, &worker, leaving)
        {
            return Some(change.next);
        }
        let workers = self.sightings(nth);
        // Partitions without keys have nothing to copy, but are sometimes reported late.
        let others = self.calm || self.random.percent(50);
        let frontend = &mut self.frontends[nth];
        let copied = &frontend.driver.copied;
        let groups = &configuration.groups;
        let whole = |partition: usize| {
            let group = &groups[partition];
            joining_replicas(group).all(|joining| copied.contains(&(partition, group.epoch, joining)))
        };
        let copied = |id: PartitionId, _: u16| groups.get(id.index()).map_or(others, |_| whole(id.index()));
        let situation = Situation {
            config: &configuration.ring,
            workers: &workers,
            listening_for: Duration::from_micros(self.now - frontend.began),
            copied: &copied,
        };
        match frontend.driver.planner.plan(&situation) {
            Decision::Change(change) => Some(change.next),
            Decision::Rest | Decision::Wait(Wait::Copying { .. }) => None,
            Decision::Wait(why) => {
                self.trace.say(self.now, || format!("f{} waits: {why}", nth + 1));
                None
            }
        }
    }

    /// Returns the frontend's view of its registered workers, as input for the planner of ring changes.
    fn sightings(&mut self, nth: usize) -> Vec<Sighting> {
        let now = self.now;
        let Some(view) = self.frontends[nth].ring_manager.as_mut().map(|manager| manager.view(now)) else {
            return Vec::new();
        };
        let frontend = &mut self.frontends[nth];
        let links = &frontend.links;
        let is_connected = |_: &WorkerView, seen: &Seen| {
            let link = &links[slot_of(&seen.address)?];
            Some(link.up && link.suspected_until <= now)
        };
        let at = Duration::from_micros(now);
        let mut sightings = frontend.driver.sightings.look(&view, is_connected, at);
        for sighting in &mut sightings {
            // Turn off flap damping, whose delay would outlast the schedule.
            (sighting.up_for, sighting.returns) = (at, 0);
        }
        sightings
    }

    /// Draws a random valid successor of the configuration, for schedules that do not use the real planner. Returns
    /// `None` if there is nothing to change.
    fn next_by_hand(&mut self, nth: usize, configuration: &Configuration) -> Option<RingConfig> {
        let (partitions, copied) = (self.plan.partitions, self.frontends[nth].driver.copied.clone());
        let change_request = self.frontends[nth].driver.change_request.take().filter(|_| !self.calm);
        for partition in 0..partitions {
            let group = &configuration.groups[partition];
            let gone = |slot: &WorkerIx| self.workers[usize::from(*slot)].is_gone;
            let driver = &self.frontends[nth].driver;
            let step = if group.is_joint() {
                let done = |slot: WorkerIx| copied.contains(&(partition, group.epoch, slot));
                let hopeless = driver.failed > COPIES_MAX && !self.calm
                    || joining_replicas(group).any(|slot| gone(&slot));
                if joining_replicas(group).all(done) {
                    Some(RingTransition::Complete)
                } else {
                    let aborts_at_random = !self.calm && self.random.percent(RANDOM_ABORT_PERCENT);
                    (hopeless || aborts_at_random).then_some(RingTransition::Abort)
                }
            } else {
                let lost = group.replicas.iter().position(gone);
                let requested = change_request == Some(ChangeRequest::Replace { partition });
                // A lost replica is always replaced eventually.
                let wanted = requested || lost.is_some() && (self.calm || self.random.percent(40));
                wanted.then(|| self.replacement(group.replicas.to_vec(), lost)).flatten()
            };
            if let Some(step) = step {
                let mut next = after(&configuration.ring, partition, &step);
                if next.is_stable() {
                    let gone = |slot: &usize| self.workers[*slot].is_gone;
                    let dead: Vec<_> =
                        (0..self.workers.len()).filter(gone).map(|slot| &self.workers[slot].voter).collect();
                    without(&mut next, |m| dead.iter().any(|dead| m.id == dead.id && m.uuid == dead.uuid));
                }
                return Some(next);
            }
        }
        None
    }

    /// Picks a running worker to replace the replica at index `lost`, or a random replica if none is lost. Returns
    /// `None` if no worker outside `replicas` can join.
    fn replacement(&mut self, replicas: Vec<WorkerIx>, lost: Option<usize>) -> Option<RingTransition> {
        let able = |slot: &usize| {
            let worker = &self.workers[*slot];
            worker.is_running() && worker.set_back.is_none() && !replicas.contains(&(*slot as WorkerIx))
        };
        let able: Vec<usize> = (0..self.workers.len()).filter(able).collect();
        if able.is_empty() {
            return None;
        }
        let joining = self.workers[*self.random.pick(&able)].voter.clone();
        let out = self.random.index(replicas.len());
        Some(RingTransition::Begin { out: lost.unwrap_or(out), joining })
    }

    /// Drops a frontend's records of partition copies that belong to other epochs than those in `configuration`.
    fn forget_copies(&mut self, nth: usize, configuration: &Configuration) {
        let groups = &configuration.groups;
        let is_current = |(partition, epoch, joining): &CopyName| {
            let group = &groups[*partition];
            group.epoch == *epoch && group.contains(*joining)
        };
        let driver = &mut self.frontends[nth].driver;
        driver.copied.retain(is_current);
        driver.running.retain(is_current);
        if !configuration.is_joint() {
            driver.failed = 0;
        }
    }

    /// Starts copying each joint partition to its joining replicas, unless that copy is running or
    /// has succeeded. Another frontend may make the same copy.
    fn start_copies(&mut self, nth: usize, configuration: &Configuration) {
        for (partition, group) in configuration.groups.iter().enumerate() {
            for joining in joining_replicas(group) {
                let name = (partition, group.epoch, joining);
                let driver = &self.frontends[nth].driver;
                if driver.copied.contains(&name) || driver.running.contains(&name) {
                    continue;
                }
                if !self.frontends[nth].links[usize::from(joining)].usable {
                    self.frontends[nth].driver.failed += 1;
                    continue;
                }
                if !self.calm && self.random.percent(40) {
                    continue;
                }
                // Try usable sources first.
                let mut old = group.replicas.to_vec();
                let turn = self.random.index(old.len());
                old.rotate_left(turn);
                old.sort_by_key(|slot| !self.frontends[nth].links[usize::from(*slot)].usable);
                let (id, name_of_copy) = (self.partition_id(partition), self.random.next());
                self.frontends[nth].driver.running.insert(name);
                let job = CopyJob { partition: id, epoch: group.epoch, old, joining, name: name_of_copy };
                self.start_task(nth, HealingJob::Copy(job));
            }
        }
    }

    pub(crate) fn copy_ended(&mut self, nth: usize, name: CopyName, copied: bool) {
        let driver = &mut self.frontends[nth].driver;
        if !driver.running.remove(&name) {
            return;
        }
        if copied {
            driver.copied.insert(name);
        } else {
            driver.failed += 1;
        }
        let at = self.now + self.random.spread(100, 60 * MILLISECOND);
        self.plan_drive(nth, at);
    }
}

fn joining_replicas(group: &Group) -> impl Iterator<Item = WorkerIx> + '_ {
    group.next.iter().flatten().filter(move |slot| !group.replicas.contains(slot)).copied()
}
