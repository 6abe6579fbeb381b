//! Ring changes: decides the next ring configuration, or says why there is none.
//!
//! The plan is a pure function of the configuration in force and the workers' state. Each call
//! yields one step, which is decided through `ring_register` and carried out before the next:
//!
//! ```text
//! stable ── a worker is dead, leaves or comes ──▶ joint (all partitions that are to move)
//! joint  ── joining replicas finish, or die ───▶ joint (fewer) … ─▶ stable
//! ```
//!
//! Workers join or drain one at a time, except that two join a ring of one together. Dead workers are removed together
//! and first, because missing replicas are more urgent. The target is always [`Ring::build`] of the wanted members, so
//! an abandoned change is simply planned again.
//!
//! **Brakes** (`docs/protocol/ring-changes.md#ring-changes`): no worker goes out unless enough others remain.
//! Nothing begins while more than one replica of a partition is suspected, or more than a third of
//! the workers: then the network is more likely to be at fault than all of them, and copying would
//! only add to the load. **Damping**: a worker that comes back from the dead waits twice as long
//! each time before it is let in again. So does one that was given up because it could not be
//! reached, although its heartbeats came. **Room**: a worker gets no partitions that do not fit on
//! its disk.

mod room;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::room::{Budget, Disks, Forecast, Refusals};
pub use self::room::{Loss, RETRY_REFUSED_AFTER, Shortfall, Space};
use crate::Ring;
use crate::detector::Health;
use crate::quorum::majority;
use crate::ring::check_members;
use crate::ring_config::{Assignment, Member, Replicas, RingConfig};
use tercet_common::{Epoch, PartitionId, WorkerId};

/// How long a worker that came back once must be alive before it gets partitions; doubles with
/// every return.
pub const JOIN_AFTER: Duration = Duration::from_secs(2);
/// The longest time for which a worker that keeps failing and returning must wait before it gets partitions.
pub const JOIN_AFTER_MAX: Duration = Duration::from_mins(10);
/// How long a worker waits for another one with which to join a ring of one. After that, a second copy is worth more than
/// riding out this worker's failure.
pub const JOIN_ALONE_AFTER: Duration = Duration::from_mins(1);
/// A member that this frontend has never heard of counts as dead after this long.
pub const UNHEARD_AFTER: Duration = Duration::from_secs(30);

/// A joining replica that cannot be called is given up after this long, whatever its heartbeats say: it
/// copies nothing.
pub const UNREACHABLE_AFTER: Duration = Duration::from_secs(30);

/// The known state of a registered worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sighting {
    pub id: WorkerId,
    /// The uuid of the worker's data, which changes if the worker loses its database.
    pub uuid: String,
    pub verdict: Health,
    /// The time for which the worker has been alive without interruption.
    pub up_for: Duration,
    /// The time for which calls to the worker have been failing, or zero while they succeed.
    pub unreachable_for: Duration,
    /// The number of times that the worker has come back after being judged dead.
    pub returns: u32,
    pub virtual_nodes: u32,
    pub zone: String,
    /// The space on the worker's disk. `None` if the worker cannot see its disk.
    pub space: Option<Space>,
}

impl Sighting {
    /// The member that this worker becomes when it joins.
    fn joining(&self) -> Member {
        Member { uuid: self.uuid.clone(), ..Member::named(self.id.clone(), self.virtual_nodes, &*self.zone) }
    }
}

/// The input of the ring-change planner: the configuration in force, and this frontend's knowledge of the workers.
#[derive(Clone, Copy)]
pub struct Situation<'a> {
    /// The configuration in force.
    pub config: &'a RingConfig,
    pub workers: &'a [Sighting],
    /// How long this frontend has been receiving heartbeats. Also serves as the planner's clock.
    pub listening_for: Duration,
    /// Whether a joining replica (an index into the members) has copied a joint partition in its present
    /// epoch.
    pub copied: &'a dyn Fn(PartitionId, u16) -> bool,
}

/// The planner's verdict on the next ring change: none is needed, one must wait, or one should be proposed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// No ring change is needed: every partition is on its intended replicas.
    Rest,
    Wait(Wait),
    Change(Box<Change>),
}

/// A planned ring change: the next configuration to propose, and the reason for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub next: RingConfig,
    pub what: ChangeKind,
    /// The number of partitions whose assignment this change alters.
    pub partitions: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// A dead worker's partitions are given to others.
    Out(WorkerId),
    /// A leaving worker's partitions are given to others.
    Drain(WorkerId),
    /// A new or returning worker joins the ring and gets its share of the partitions.
    In(WorkerId),
    /// Two workers join a ring of one.
    InTogether(WorkerId, WorkerId),
    /// A worker returned with different data, and no other worker can take its place.
    Replace(WorkerId),
    /// Joining replicas have finished copying and become full replicas.
    Complete,
    /// Joining replicas have died or have no room, so their partitions stay with the old replicas.
    Abort,
    /// Misplaced partitions move to their intended replicas, after an earlier change was abandoned half-way.
    Tidy,
    /// A worker is marked as leaving, or that mark is removed. No partition moves in this step.
    Mark(WorkerId),
}

/// Why a needed change cannot begin.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Wait {
    #[error("{partitions} partitions are being copied")]
    Copying { partitions: usize },
    #[error("no spare worker: without {worker} only {left} would be left, and {replicas} replicas are kept")]
    NoSpare { worker: WorkerId, left: usize, replicas: usize },
    #[error("more than one replica of partition {partition} is suspected: {workers}")]
    Suspected { partition: PartitionId, workers: String },
    #[error("more than a third of the workers is suspected: {suspected} of {members}")]
    TooManySuspected { suspected: usize, members: usize },
    #[error(
        "{worker} has come back {returns} times; it comes in after {} s more without a break",
        left.as_secs_f64().ceil()
    )]
    Damped { worker: WorkerId, returns: u32, left: Duration },
    #[error("{worker} waits a minute for a third worker, since a ring of two stops at either failure")]
    NoThird { worker: WorkerId },
    #[error("{worker} beats, but calls to it do not get through")]
    Unreachable { worker: WorkerId },
    #[error("partitions cannot move, because {0}")]
    NoRoom(Shortfall),
    /// No worker is missing or waits to come or go, so only the balance of the shares suffers.
    #[error("the shares stay uneven, because {0}")]
    Uneven(Shortfall),
    #[error("the wanted ring cannot be built: {0}")]
    Ring(String),
}

/// Plans ring changes, one step at a time. Its state is advisory, so it may be replaced: it holds cached rings, and
/// remembers the workers that were unreachable while joining or have refused a copy.
#[derive(Debug, Default)]
pub struct Planner {
    /// The workers that were given up as joining replicas because they could not be reached. Entries of workers that
    /// are no longer registered are dropped.
    given_up: BTreeMap<WorkerId, GivenUp>,
    /// The cached ring of the members that were last wanted. It is kept because building one takes a hash per
    /// virtual node.
    ring: Option<Placement>,
    refusals: Refusals,
    forecast: Forecast,
}

#[derive(Debug)]
struct GivenUp {
    times: u32,
    /// The time at which the worker was last given up, on the clock of [`Situation::listening_for`].
    at: Duration,
    /// The number of the configuration in which the worker was last given up as a joining replica.
    epoch: Epoch,
}

#[derive(Debug)]
struct Placement {
    replicas: usize,
    ring: Arc<Ring>,
}

impl Planner {
    /// Decides the next step: a configuration to propose, a reason to wait, or that nothing needs to change.
    pub fn plan(&mut self, situation: &Situation<'_>) -> Decision {
        let config = situation.config;
        self.given_up.retain(|id, _| situation.workers.iter().any(|w| w.id == *id));
        let states: Vec<Health> = config.members.iter().map(|m| state(situation, m)).collect();
        self.refusals.update(situation);
        if !config.is_stable() {
            let is_full = Vec::from_iter(config.members.iter().map(|member| self.refusals.has(&member.id)));
            return go_on(situation, &states, &is_full, |joining| self.give_up(situation, joining));
        }
        let candidates = self.candidates(situation);
        let (mut wanted, mut what) = wanted_members(config, &candidates, &states);
        // A new worker normally comes in after another has gone out. But that may need its disk.
        if let ChangeKind::Out(worker) | ChangeKind::Drain(worker) = &what
            && let Some(newcomer) = newcomers(config, &candidates).min_by_key(|seen| seen.id != *worker)
            && self.disks(situation).shortfall_in_ring(&wanted, config.replicas).is_some()
        {
            wanted.push(newcomer.joining());
            if let ChangeKind::Out(worker) = what {
                what = ChangeKind::Replace(worker);
            }
        }
        if let ChangeKind::In(worker) = what.clone()
            && wanted.len() == 2
            && config.replicas > 2
        {
            let is_other = |seen: &&Sighting| seen.id != worker && config.index_of(&seen.id).is_none();
            if let Some(third) = newcomers(config, &candidates).find(is_other) {
                wanted.push(third.joining());
                what = ChangeKind::InTogether(worker, third.id.clone());
            } else if situation.workers.iter().any(|seen| seen.id == worker && seen.up_for < JOIN_ALONE_AFTER)
            {
                return Decision::Wait(Wait::NoThird { worker });
            }
        }
        match self.begin(situation, &states, wanted, what) {
            Ok(None) => held_back(config, &candidates).map_or(Decision::Rest, Decision::Wait),
            Ok(Some(change)) => match brakes(config, &states, &change.what) {
                Some(wait) => Decision::Wait(wait),
                None => Decision::Change(Box::new(change)),
            },
            Err(wait) => Decision::Wait(wait),
        }
    }

    /// Forecasts the failures that the remaining workers would have no disk space to repair. Returns at most one worker
    /// and one zone: those whose loss would leave the largest shortfall. The result is empty if every loss would fit.
    pub fn unfit_losses(&mut self, situation: &Situation<'_>) -> Vec<(Loss, Shortfall)> {
        let disks = self.disks(situation);
        self.forecast.unfit_losses(situation, &disks)
    }

    /// Says which worker would lack room if `worker` were drained, on top of the drains that are ordered already.
    /// Returns `None` if the drain fits, or moves nothing that would otherwise stay.
    pub fn drain_shortfall(&self, situation: &Situation<'_>, worker: &WorkerId) -> Option<Shortfall> {
        let (config, mut wanted) = (situation.config, room::staying(situation));
        let drained = wanted.remove(wanted.iter().position(|member| member.id == *worker)?);
        config.index_of_identity(&drained.id, &drained.uuid).filter(|ix| config.holders()[*ix])?;
        wanted.extend(newcomers(config, &self.candidates(situation)).map(Sighting::joining));
        self.disks(situation).shortfall_in_ring(&wanted, config.replicas)
    }

    fn disks(&self, situation: &Situation<'_>) -> Disks {
        Disks::new(situation, &self.refusals)
    }

    /// Records that a joining replica was unreachable in this configuration.
    fn give_up(&mut self, situation: &Situation<'_>, joining: &Member) {
        let (epoch, at) = (situation.config.epoch, situation.listening_for);
        let fresh = || GivenUp { times: 0, at, epoch: Epoch(0) };
        let given_up = self.given_up.entry(joining.id.clone()).or_insert_with(fresh);
        if given_up.epoch != epoch {
            *given_up = GivenUp { times: given_up.times.saturating_add(1), at, epoch };
        }
    }

    /// Returns the workers that are alive, each with the time that it must still wait before it may get partitions.
    fn candidates<'a>(&self, situation: &Situation<'a>) -> Vec<Candidate<'a>> {
        let alive = situation.workers.iter().filter(|seen| seen.verdict == Health::Alive);
        let candidate = |seen: &'a Sighting| {
            let given_up = self.given_up.get(&seen.id);
            let since = given_up.map_or(Duration::MAX, |g| situation.listening_for.saturating_sub(g.at));
            let times = given_up.map_or(0, |g| g.times);
            let left = wait_left(seen.returns, seen.up_for).max(wait_left(times, since));
            Candidate { seen, returns: seen.returns.saturating_add(times), left }
        };
        alive.map(candidate).collect()
    }

    fn ring(&mut self, members: Vec<Member>, replicas: usize) -> Result<Arc<Ring>, Wait> {
        let last = self.ring.take().filter(|p| p.replicas == replicas && p.ring.members() == members);
        let ring = match last {
            Some(last) => last.ring,
            None => Arc::new(Ring::build(&members, replicas).map_err(|e| Wait::Ring(e.to_string()))?),
        };
        self.ring = Some(Placement { replicas, ring: ring.clone() });
        Ok(ring)
    }
}

/// A worker that is alive, and may get partitions as soon as it has waited and can be reached.
struct Candidate<'a> {
    seen: &'a Sighting,
    /// The number of times that the worker has returned after being dead or unreachable.
    returns: u32,
    /// The time that the worker must still wait before it may get partitions.
    left: Duration,
}

impl Candidate<'_> {
    fn is_ready(&self) -> bool {
        self.left.is_zero() && self.seen.unreachable_for.is_zero()
    }
}

/// Marks a member as leaving or staying; `None` if it is no member or already so marked. The mark
/// applies to every member with this id, including a replacement with a new uuid.
pub fn mark(config: &RingConfig, worker: &WorkerId, leaving: bool) -> Option<Change> {
    let differs = |member: &Member| member.id == *worker && member.leaving != leaving;
    if !config.members.iter().any(differs) {
        return None;
    }
    let mut next = config.clone();
    next.epoch = after(config.epoch);
    for member in next.members.iter_mut().filter(|member| member.id == *worker) {
        member.leaving = leaving;
    }
    Some(Change { next, what: ChangeKind::Mark(worker.clone()), partitions: 0 })
}

/// Adds a worker from outside the ring as a leaving member, which gets no partitions. That tells every
/// frontend that the operator has given the worker up. Once it is dead, the planner drops it like any
/// drained worker. Returns `None` if the id is a member already, or if the ring cannot take it.
pub fn retire(config: &RingConfig, worker: &Sighting) -> Option<Change> {
    if config.index_of(&worker.id).is_some() {
        return None;
    }
    let (mut next, what) = (config.clone(), ChangeKind::Mark(worker.id.clone()));
    next.epoch = after(config.epoch);
    next.members.push(Member { leaving: true, ..worker.joining() });
    check_members(&next.members, next.replicas).ok()?;
    sort_members(&mut next);
    Some(Change { next, what, partitions: 0 })
}

fn after(epoch: Epoch) -> Epoch {
    Epoch(epoch.0 + 1)
}

/// Returns how a member of the configuration is doing. It also counts as dead if its data is gone.
fn state(situation: &Situation<'_>, member: &Member) -> Health {
    let Some(seen) = situation.workers.iter().find(|w| w.id == member.id) else {
        return if situation.listening_for >= UNHEARD_AFTER { Health::Dead } else { Health::Suspect };
    };
    if !member.is(&seen.id, &seen.uuid) {
        return Health::Dead;
    }
    seen.verdict
}

/// Returns the workers that are ready to join the ring and are not members yet.
fn newcomers<'a>(
    config: &'a RingConfig,
    candidates: &'a [Candidate<'a>],
) -> impl Iterator<Item = &'a Sighting> {
    let ready = candidates.iter().filter(|c| c.is_ready()).map(|c| c.seen);
    ready.filter(|seen| config.index_of_identity(&seen.id, &seen.uuid).is_none())
}

/// Returns the members that the next configuration should place partitions on, and the kind of change that this amounts
/// to.
fn wanted_members(
    config: &RingConfig,
    candidates: &[Candidate<'_>],
    states: &[Health],
) -> (Vec<Member>, ChangeKind) {
    let holds = config.holders();
    // A drained member gets no partitions until it is told to stay. One that lost its partitions by
    // dying must wait like any returning worker.
    let is_ready = |m: &Member| candidates.iter().any(|c| c.is_ready() && m.is(&c.seen.id, &c.seen.uuid));
    let may_hold = |ix: &usize| {
        let member = &config.members[*ix];
        holds[*ix] || (!member.leaving && is_ready(member))
    };
    let current: Vec<usize> = (0..states.len()).filter(may_hold).collect();
    let enough = |n: usize| n >= config.replicas.min(current.len());
    // Never place partitions on a dead member, even when the change is about another one.
    let placed = |out: Option<usize>| -> Vec<Member> {
        let stays = current.iter().filter(|ix| Some(**ix) != out && states[**ix] != Health::Dead);
        stays.map(|ix| config.members[*ix].clone()).collect()
    };
    let mut waiting = newcomers(config, candidates);
    let mut dead: Vec<usize> = (0..states.len()).filter(|ix| states[*ix] == Health::Dead).collect();
    dead.sort_by_key(|ix| !holds[*ix]);
    if let Some(dead) = dead.first() {
        let (id, mut wanted) = (config.members[*dead].id.clone(), placed(None));
        if !enough(wanted.len())
            && let Some(other) = waiting.next()
        {
            wanted.push(other.joining());
            return (wanted, ChangeKind::Replace(id));
        }
        return (wanted, ChangeKind::Out(id));
    }
    let next = waiting.find(|s| config.index_of(&s.id).is_none());
    let leaving = current.iter().copied().find(|ix| config.members[*ix].leaving);
    if let Some(leaving) = leaving.filter(|_| enough(current.len() - 1) || next.is_none()) {
        return (placed(Some(leaving)), ChangeKind::Drain(config.members[leaving].id.clone()));
    }
    if let Some(next) = next {
        let mut wanted = placed(None);
        wanted.push(next.joining());
        return (wanted, ChangeKind::In(next.id.clone()));
    }
    let idle = current.iter().find(|ix| !holds[**ix]);
    let what = idle.map_or(ChangeKind::Tidy, |ix| ChangeKind::In(config.members[*ix].id.clone()));
    (placed(None), what)
}

/// Returns how much longer a worker must wait before it gets partitions, if it was lost `times` times and has been
/// back for `up_for`.
fn wait_left(times: u32, up_for: Duration) -> Duration {
    let Some(doublings) = times.checked_sub(1) else { return Duration::ZERO };
    let wait = JOIN_AFTER.saturating_mul(1 << doublings.min(16)).min(JOIN_AFTER_MAX);
    wait.saturating_sub(up_for)
}

/// Returns the reason why a live worker that could join the ring must wait, or `None` if no such worker is waiting.
fn held_back(config: &RingConfig, candidates: &[Candidate<'_>]) -> Option<Wait> {
    let holds = config.holders();
    let could_come = |c: &&Candidate<'_>| {
        let index = config.index_of_identity(&c.seen.id, &c.seen.uuid);
        index.is_none_or(|ix| !holds[ix] && !config.members[ix].leaving)
    };
    let waiting = candidates.iter().filter(could_come).filter(|c| !c.is_ready());
    let next = waiting.min_by_key(|c| (!c.seen.unreachable_for.is_zero(), c.left))?;
    let worker = next.seen.id.clone();
    Some(if next.seen.unreachable_for.is_zero() {
        Wait::Damped { worker, returns: next.returns, left: next.left }
    } else {
        Wait::Unreachable { worker }
    })
}

fn brakes(config: &RingConfig, states: &[Health], what: &ChangeKind) -> Option<Wait> {
    let suspect = |ix: &u16| states[usize::from(*ix)] != Health::Alive;
    let votes = config.voters();
    let members = votes.iter().filter(|votes| **votes).count();
    let suspected = votes.iter().zip(states).filter(|(votes, s)| **votes && **s != Health::Alive).count();
    if suspected * 3 > members {
        return Some(Wait::TooManySuspected { suspected, members });
    }
    for partition in PartitionId::all() {
        let replicas = &config.assignment(partition).replicas;
        if replicas.iter().filter(|ix| suspect(ix)).count() > 1 {
            let names = replicas.iter().filter(|ix| suspect(ix));
            let names: Vec<_> = names.map(|ix| config.members[usize::from(*ix)].id.as_str()).collect();
            return Some(Wait::Suspected { partition, workers: names.join(", ") });
        }
    }
    // While a worker is suspected, restore missing replicas but postpone rebalancing.
    let optional = matches!(
        what,
        ChangeKind::In(_) | ChangeKind::InTogether(..) | ChangeKind::Drain(_) | ChangeKind::Tidy
    );
    (optional && suspected > 0).then_some(Wait::TooManySuspected { suspected, members })
}

impl Planner {
    /// Builds the configuration that starts moving misplaced partitions and drops dead members that
    /// hold nothing. Returns `None` if there is nothing to do. Partitions bound for an unreachable
    /// member stay put for now, and so do those for which no member has room.
    fn begin(
        &mut self,
        situation: &Situation<'_>,
        states: &[Health],
        wanted: Vec<Member>,
        what: ChangeKind,
    ) -> Result<Option<Change>, Wait> {
        let config = situation.config;
        if let ChangeKind::Out(worker) | ChangeKind::Drain(worker) | ChangeKind::Replace(worker) = &what {
            let holders = config.holders().into_iter().filter(|holds| *holds).count();
            let (left, replicas) = (wanted.len(), config.replicas.min(holders));
            if left < replicas {
                return Err(Wait::NoSpare { worker: worker.clone(), left, replicas: config.replicas });
            }
        }
        let ring = self.ring(wanted, config.replicas)?;
        let wanted = ring.members();
        let added = wanted.iter().filter(|w| config.index_of_identity(&w.id, &w.uuid).is_none());
        let members: Vec<Member> = config.members.iter().chain(added).cloned().collect();
        let place = |(ix, member): (usize, &Member)| {
            members.iter().position(|m| m.id == member.id && m.uuid == member.uuid).unwrap_or(ix) as u16
        };
        let places: Vec<u16> = wanted.iter().enumerate().map(place).collect();
        let mut misplaced: Vec<(PartitionId, Replicas)> = Vec::new();
        for (id, row) in PartitionId::all().zip(&config.partitions) {
            let target = ring.preference_list(id).iter().map(|ix| places[*ix]);
            if !target.clone().eq(row.replicas.iter().copied()) {
                misplaced.push((id, target.collect()));
            }
        }
        // A cluster at rest gets here several times a second, and needs no copy of the table.
        if misplaced.is_empty() && members.len() == config.members.len() && !states.contains(&Health::Dead) {
            return Ok(None);
        }
        let mut gains = vec![0; members.len()];
        for (id, target) in &misplaced {
            let comes_new = |member: &&u16| !config.assignment(*id).replicas.contains(member);
            target.iter().filter(comes_new).for_each(|member| gains[usize::from(*member)] += 1);
        }
        let mut next = RingConfig { epoch: after(config.epoch), members: members.clone(), ..config.clone() };
        let mut states = states.to_vec();
        states.resize(next.members.len(), Health::Alive);
        let reached: Vec<bool> =
            next.members.iter().map(|m| unreachable_for(situation, m).is_zero()).collect();
        let mut budget = Budget::new(&self.disks(situation), &members, &ring, &places, &gains, &reached);
        let (mut partitions, mut out_of_reach) = (0, None);
        for (id, target) in misplaced {
            let row = &mut next.partitions[id.index()];
            let comes_new = |member: &&u16| !row.replicas.contains(member) && !reached[usize::from(**member)];
            if let Some(member) = target.iter().find(comes_new) {
                out_of_reach = Some(*member);
                continue;
            }
            let Some(target) = budget.place(&row.replicas, target) else { continue };
            partitions += 1;
            if same_set(&row.replicas, &target) {
                // Only the order differs, which affects neither quorums nor the epoch.
                row.replicas = target;
            } else {
                *row = Assignment { epoch: next.epoch, replicas: row.replicas.clone(), next: Some(target) };
            }
        }
        let out_of_reach = out_of_reach.map(|member| next.members[usize::from(member)].id.clone());
        drop_idle_members(&mut next, &states);
        if partitions == 0 && next.members == config.members {
            let unreachable = out_of_reach.map(|worker| Wait::Unreachable { worker });
            let wait = if what == ChangeKind::Tidy { Wait::Uneven } else { Wait::NoRoom };
            return budget.shortfall.map(wait).or(unreachable).map_or(Ok(None), Err);
        }
        sort_members(&mut next);
        Ok(Some(Change { next, what, partitions }))
    }
}

/// How long calls to a member have failed. A member that was never seen is dead or suspected
/// anyway.
fn unreachable_for(situation: &Situation<'_>, member: &Member) -> Duration {
    let seen = situation.workers.iter().find(|seen| member.is(&seen.id, &seen.uuid));
    seen.map_or(Duration::ZERO, |seen| seen.unreachable_for)
}

/// The planner's decision for a partition in a joint epoch: complete its move, abort it, or go on copying.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JointOutcome {
    Complete,
    Abort,
    Copy,
}

/// Plans the next step of a joint configuration: completes copied partitions and aborts those that
/// cannot be copied. `is_full` says of each member whether it has refused a copy for lack of room. Its
/// partitions must not stay joint, because their writes would go on needing and filling its disk.
///
/// Partitions usually complete independently. When a joining replica replaces a dead worker in a small
/// ring, they complete together. Otherwise both would be voters halfway through, and in a ring of
/// three the joining replica's death would leave two of four, too few to decide anything.
fn go_on(
    situation: &Situation<'_>,
    states: &[Health],
    is_full: &[bool],
    mut give_up: impl FnMut(&Member),
) -> Decision {
    let config = situation.config;
    let mut states = states.to_vec();
    let joining_replicas: Vec<Replicas> =
        config.partitions.iter().map(Assignment::joining_replicas).collect();
    for joining in joining_replicas.iter().flatten().copied().collect::<BTreeSet<u16>>() {
        let (member, state) = (&config.members[usize::from(joining)], &mut states[usize::from(joining)]);
        if *state != Health::Dead && unreachable_for(situation, member) >= UNREACHABLE_AFTER {
            give_up(member);
            *state = Health::Dead;
        }
    }
    let dead = |joining: &u16| states[usize::from(*joining)] == Health::Dead;
    let joint_outcome = |partition: PartitionId| {
        let joining_replicas = &joining_replicas[partition.index()];
        let is_stuck = |m: &u16| is_full[usize::from(*m)] && !(situation.copied)(partition, *m);
        if joining_replicas.iter().any(|m| dead(m) || is_stuck(m)) {
            JointOutcome::Abort
        } else if joining_replicas.iter().all(|m| (situation.copied)(partition, *m)) {
            JointOutcome::Complete
        } else {
            JointOutcome::Copy
        }
    };
    let mut outcomes: Vec<_> = config.joint_partitions().map(|id| (id, joint_outcome(id))).collect();
    let count = |outcomes: &[(PartitionId, JointOutcome)], of| {
        outcomes.iter().filter(|(_, joint_outcome)| *joint_outcome == of).count()
    };
    if goes_together(config, &states) && count(&outcomes, JointOutcome::Complete) < outcomes.len() {
        let all =
            if count(&outcomes, JointOutcome::Abort) > 0 { JointOutcome::Abort } else { JointOutcome::Copy };
        outcomes.iter_mut().for_each(|(_, joint_outcome)| *joint_outcome = all);
    }
    let [completed, aborted, copying] =
        [JointOutcome::Complete, JointOutcome::Abort, JointOutcome::Copy].map(|of| count(&outcomes, of));
    if completed + aborted == 0 {
        return Decision::Wait(Wait::Copying { partitions: copying });
    }
    let mut next = config.clone();
    next.epoch = after(config.epoch);
    for (partition, joint_outcome) in
        outcomes.into_iter().filter(|(_, joint_outcome)| *joint_outcome != JointOutcome::Copy)
    {
        let row = &mut next.partitions[partition.index()];
        row.epoch = next.epoch;
        let wanted = row.next.take().filter(|_| joint_outcome == JointOutcome::Complete);
        row.replicas = wanted.unwrap_or_else(|| row.replicas.clone());
    }
    if copying == 0 {
        drop_idle_members(&mut next, &states);
    }
    let what = if aborted > 0 { ChangeKind::Abort } else { ChangeKind::Complete };
    Decision::Change(Box::new(Change { next, what, partitions: completed + aborted }))
}

/// Whether the joint partitions must all complete in one step. That is so if joining replicas, having gained a vote
/// through some completed partitions, could by dying leave too few voters to abort the others.
fn goes_together(config: &RingConfig, states: &[Health]) -> bool {
    let (votes, holds) = (config.voters(), config.holders());
    let voters = votes.iter().filter(|votes| **votes).count();
    let joining_replicas = holds.iter().filter(|holds| **holds).count() - voters;
    let alive = votes.iter().zip(states).filter(|(votes, s)| **votes && **s == Health::Alive).count();
    joining_replicas > 0 && alive < majority(voters + joining_replicas)
}

/// Removes dead members that hold no partition. A ring of one also drops those whose joining was given up, so that it is
/// as it was before.
fn drop_idle_members(config: &mut RingConfig, states: &[Health]) {
    let holds = config.holders();
    let is_single = holds.iter().filter(|holds| **holds).count() == 1;
    let may_idle = |ix: usize| states[ix] != Health::Dead && (!is_single || config.members[ix].leaving);
    let stays = Vec::from_iter((0..holds.len()).map(|ix| holds[ix] || may_idle(ix)));
    let mut place = Vec::with_capacity(stays.len());
    let mut kept = 0;
    for stays in &stays {
        place.push(kept);
        kept += u16::from(*stays);
    }
    let mut keep = stays.iter();
    config.members.retain(|_| *keep.next().unwrap_or(&true));
    renumber(config, &place);
}

fn sort_members(config: &mut RingConfig) {
    let mut order: Vec<usize> = (0..config.members.len()).collect();
    order.sort_by_key(|ix| (&config.members[*ix].id, &config.members[*ix].uuid));
    let mut place = vec![0u16; order.len()];
    for (to, from) in order.iter().enumerate() {
        place[*from] = to as u16;
    }
    config.members = order.iter().map(|ix| config.members[*ix].clone()).collect();
    renumber(config, &place);
}

fn renumber(config: &mut RingConfig, place: &[u16]) {
    for row in &mut config.partitions {
        let next = row.next.iter_mut().flatten();
        for member in row.replicas.iter_mut().chain(next) {
            *member = place[usize::from(*member)];
        }
    }
}

fn same_set(a: &Replicas, b: &Replicas) -> bool {
    a.len() == b.len() && a.iter().all(|member| b.contains(member))
}
