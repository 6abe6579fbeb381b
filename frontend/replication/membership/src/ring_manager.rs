//! The pure core of membership. It decides which workers may vote, which configuration is in force,
//! and which calls to make. Registrations, replies and `now` go in; findings and calls come out. A
//! shell makes the calls: `embedded` in the frontend, or the simulation.
//!
//! ```text
//!  Members::registered ─▶ step: who came and went, who is sound ─▶ findings ─▶ Members::found
//!  propose, withdraw ───▶ proposer, witnesses ─────────────────▶ in_force ─▶ Members::set_ring
//!                 remind ─┐      ▲
//!                         ▼      └─ answered ◀────────────────────┐
//!                        due ─▶ decide, recall, renew, remember ─▶ workers
//! ```
//!
//! Each worker has at most one call of each kind in flight, with a backoff after a failure. A reply
//! counts only for the boot of the worker that was called.
//!
//! **A worker that is likely sound** (see [`super::witnesses`]) may vote after waiting
//! [`Waits::witness`] for a missing witness. That equals the heartbeat timeout, so a worker that is
//! missing at startup is treated like any other failed worker.
//!
//! **Reminders** pass each member's high-water mark on to the other members, so that lost data can be
//! detected after a crash (see [`super::witnesses`]). Each [`RingManager::remind`] causes one call per
//! member, with only the marks that changed.

mod earlier;
mod founding;
mod obstacle;
mod vetting;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tercet_common::home::Home;
use tercet_common::sync::HighWaterMark;
use tercet_common::{Epoch, Incarnation, WorkerId};
use tercet_retry::backoff::{Backoff, BackoffPolicy};
use tercet_ring::ring_proposer::{Proposer, StaleProposal, Voter};
use tercet_ring::ring_register::{self, Ask, RegisterState};
use tercet_ring::{Member, RingConfig};

pub use self::founding::SharedServer;
pub use self::vetting::Foreign;
use self::vetting::Vetting;
use super::members::{Findings, Registered, Standing};
use super::witnesses::{Soundness, Witnesses};

/// The maximum number of membership calls to workers in flight. In a large cluster, further calls wait.
pub const CALLS_MAX: usize = 64;
/// The maximum number of reminders ([`Call::Remember`]) in flight. Members that hang must not use up the calls that are
/// needed to replace them.
const REMINDERS_MAX: usize = CALLS_MAX / 2;

/// The ring manager's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    /// How long a worker that is [likely sound](Soundness::Likely) waits for a missing witness before it may vote
    /// anyway.
    pub witness: Duration,
    /// The backoff after a failed call.
    pub retry: BackoffPolicy,
}

/// A membership request to a worker. It concerns the whole worker rather than one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// A Paxos request to the worker's ring register, which stores the ring configuration. The default `Ask` only reads
    /// the register.
    Decide(Ask),
    /// Asks for the high-water marks that the worker has stored about the others.
    Recall,
    /// Tells a worker that has lost data to take a new identity.
    Renew,
    /// Asks the worker to store these high-water marks of other workers.
    Remember(Vec<HighWaterMark>),
}

/// The kind of a [`Call`]. At most one of each kind is in flight per worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Decide,
    Recall,
    Renew,
    Remember,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Decide, Self::Recall, Self::Renew, Self::Remember];
}

impl Call {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Decide(_) => Kind::Decide,
            Self::Recall => Kind::Recall,
            Self::Renew => Kind::Renew,
            Self::Remember(_) => Kind::Remember,
        }
    }
}

/// A worker's reply to a [`Call`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    State(RegisterState),
    Marks(Vec<HighWaterMark>),
    /// The worker has taken this new uuid, as [`Call::Renew`] told it to.
    NewUuid(String),
    /// The worker has stored the high-water marks.
    Remembered,
}

/// A call that the ring manager wants made to a worker. The result must be passed to [`RingManager::answered`].
#[derive(Clone, Debug)]
pub struct WorkerCall {
    /// The sequence number of the call. It grows with each call of this ring manager.
    pub nr: u64,
    /// The worker to call. Its reply is ignored if it has restarted or changed its address in the meantime.
    pub to: Registered,
    pub call: Call,
}

/// The effect that a worker's reply had in [`RingManager::answered`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Taken {
    /// The reply was outdated and is ignored.
    Void,
    /// The reply or the failure was recorded, and the caller has nothing more to do.
    Noted,
    /// The worker has taken this uuid. The caller must report that to
    /// [`super::members::Members::renewed`].
    Renewed(String),
}

/// Marks when [`RingManager::reread`] was called, by the number of the last call made before it.
/// [`RingManager::refutes`] counts only the answers to later calls.
#[derive(Clone, Copy, Debug)]
pub struct Reread(u64);

/// Retry state for one kind of call to one worker.
#[derive(Debug)]
struct Attempt {
    backoff: Backoff,
    not_before: Duration,
    under_way: Option<u64>,
}

/// The ring manager's state for one boot of a worker at one address.
#[derive(Debug)]
struct Known {
    voter: Voter,
    boot_generation: u64,
    address: String,
    /// The worker's ring register, as it was last read; `None` before the first reply.
    state: Option<RegisterState>,
    /// The number of the call that last read the worker's ring register, or 0.
    last_read: u64,
    /// The highest epoch in the worker's data when it started, from its last heartbeat. See [`Registered::data_epoch`].
    data_epoch: Epoch,
    /// The worker's PostgreSQL server, from its last heartbeat. See [`Registered::database_server`].
    database_server: Option<u64>,
    /// The home of the worker's database, from its last heartbeat.
    home: Option<Home>,
    /// The progress of checking that the worker belongs to this cluster; `None` once it is vetted. Until then its
    /// replies are kept from the proposer and the witnesses.
    vetting: Option<Vetting>,
    foreign: Option<Foreign>,
    soundness: Soundness,
    /// The time at which the worker's soundness became [`Soundness::Likely`], which starts the wait for a missing
    /// witness.
    likely_since: Option<Duration>,
    /// The worker's heartbeat count, standing and answered journal seq when its soundness was last judged. It is judged
    /// again when they change.
    judged: Option<(u64, Standing, u64)>,
    attempts: [Option<Attempt>; Kind::ALL.len()],
    /// Whether a reminder with the other members' high-water marks is due for this worker.
    remind: bool,
    /// The other members' high-water marks that this worker has confirmed storing.
    told: BTreeMap<WorkerId, HighWaterMark>,
}

impl Known {
    fn new(worker: &Registered) -> Self {
        Self {
            voter: worker.voter(),
            boot_generation: worker.mark.boot_generation,
            address: worker.address.clone(),
            state: None,
            last_read: 0,
            data_epoch: worker.data_epoch,
            database_server: worker.database_server,
            home: worker.home,
            vetting: Some(Vetting::default()),
            foreign: None,
            soundness: Soundness::Open,
            likely_since: None,
            judged: None,
            attempts: Default::default(),
            remind: false,
            told: BTreeMap::new(),
        }
    }

    fn is_same_start(&self, worker: &Registered) -> bool {
        let HighWaterMark { uuid, boot_generation, .. } = &worker.mark;
        self.voter.uuid == *uuid && self.boot_generation == *boot_generation
    }

    fn is(&self, worker: &Registered) -> bool {
        self.is_same_start(worker) && self.address == worker.address
    }

    fn is_lost(&self) -> bool {
        self.soundness == Soundness::Lost
    }

    /// Records the witnesses' judgement. Returns whether the worker counts as sound only because
    /// the wait for a missing witness has run out.
    fn settle(&mut self, judged: Soundness, timeout: Duration, now: Duration) -> bool {
        self.soundness = judged;
        if judged != Soundness::Likely {
            self.likely_since = None;
            return false;
        }
        let since = *self.likely_since.get_or_insert(now);
        let is_trusted = now.saturating_sub(since) >= timeout;
        self.soundness = if is_trusted { Soundness::Sound } else { Soundness::Likely };
        is_trusted
    }

    fn has_under_way(&self, kind: Kind) -> bool {
        self.attempts[kind as usize].as_ref().is_some_and(|attempt| attempt.under_way.is_some())
    }

    /// Whether calls of this kind are backing off after a failure.
    fn waits(&self, kind: Kind, now: Duration) -> bool {
        self.attempts[kind as usize].as_ref().is_some_and(|attempt| attempt.not_before > now)
    }

    fn begin(&mut self, kind: Kind, nr: u64, retry: BackoffPolicy, now: Duration) {
        let fresh =
            || Attempt { backoff: retry.start(now.as_nanos() as u64), not_before: now, under_way: None };
        let attempt = self.attempts[kind as usize].get_or_insert_with(fresh);
        attempt.under_way = Some(nr);
        // Later changes go out with the next reminder.
        self.remind &= kind != Kind::Remember;
    }

    /// The changed high-water marks to send to this worker, if a reminder is due. Only voting members
    /// are included, because only they have made promises.
    fn reminder(&mut self, standing: Standing, workers: &[Registered]) -> Option<Vec<HighWaterMark>> {
        if !self.remind || standing != Standing::Member {
            return None;
        }
        let members = workers.iter().filter(|worker| worker.standing == Standing::Member);
        let others = members.map(|worker| &worker.mark).filter(|other| other.worker != self.voter.id);
        let news: Vec<_> =
            others.filter(|other| self.told.get(&other.worker) != Some(*other)).cloned().collect();
        self.remind = !news.is_empty();
        self.remind.then_some(news)
    }
}

/// The pure state machine of one frontend's membership. It vets workers, judges whether they have lost data, and has
/// them decide ring configurations.
#[derive(Debug)]
pub struct RingManager {
    /// Ring configuration number 1, built from the settings. It is proposed if a new cluster is founded.
    first: Arc<RingConfig>,
    /// The members of the first configuration that the proposer has: those of `first`, with the zones that the workers
    /// have added.
    founders: Vec<Member>,
    /// Whether a new cluster may be founded, as far as the registered workers' data and servers are concerned.
    may_found: bool,
    /// Whether new workers may share a PostgreSQL server. See [`Self::allow_shared_server`].
    may_share_server: bool,
    /// Whether this frontend may propose an identity for a cluster that has none. See [`Self::allow_identity`].
    may_add_identity: bool,
    proposer: Proposer,
    witnesses: Witnesses,
    waits: Waits,
    known: BTreeMap<WorkerId, Known>,
    /// Whether new information has arrived since the soundness of all workers was last judged.
    unjudged: bool,
    /// The number of the decided configuration that the workers' soundness was last judged against.
    judged_by: Epoch,
    /// The uuids that workers have given up at this frontend's request.
    renewed: HashSet<String>,
    last_call: u64,
    /// A counter that rotates through the workers, to choose the one whose register the next reminder reads again.
    looked: usize,
}

impl RingManager {
    /// Creates the ring manager of the frontend `me`. `first` is configuration number 1, built from the settings. Its
    /// identity is also given to an existing cluster that lacks one.
    pub fn new(me: Incarnation, first: Arc<RingConfig>, waits: Waits) -> Self {
        Self {
            proposer: Proposer::new(me, Some(first.clone())),
            founders: first.members.clone(),
            first,
            may_found: true,
            may_share_server: false,
            may_add_identity: false,
            witnesses: Witnesses::default(),
            waits,
            known: BTreeMap::new(),
            unjudged: true,
            judged_by: Epoch(0),
            renewed: HashSet::new(),
            last_call: 0,
            looked: 0,
        }
    }

    /// Processes the current registrations and time. Call it before [`RingManager::due`] whenever
    /// either may have changed. Pass the findings to the registry, and step again if they change
    /// it.
    pub fn step<'a>(&mut self, workers: &'a [Registered], now: Duration) -> Vec<(&'a Registered, Findings)> {
        if self.proposer.wakes_at().is_some_and(|at| at <= now) {
            self.proposer.tick(now);
        }
        self.follow(workers);
        self.vet(workers, now);
        let news = self.judge(workers, now);
        self.name_members(workers, now);
        self.add_identity(workers, now);
        news
    }

    /// Tracks workers that appeared, left or restarted.
    fn follow(&mut self, workers: &[Registered]) {
        for worker in workers {
            let known = self.known.get(worker.id());
            if known.is_some_and(|known| known.is(worker)) {
                continue;
            }
            if !known.is_some_and(|known| known.is_same_start(worker)) {
                if let Some(voter) = known.map(|known| known.voter.clone()) {
                    self.parted(&voter);
                }
                self.proposer.met(worker.voter());
                self.witnesses.started(&worker.voter());
            }
            self.unjudged = true;
            self.known.insert(worker.id().clone(), Known::new(worker));
        }
        if self.known.len() > workers.len() {
            let there: HashSet<&WorkerId> = workers.iter().map(Registered::id).collect();
            let gone: Vec<_> = self.known.extract_if(.., |id, _| !there.contains(id)).collect();
            gone.iter().for_each(|(_, known)| self.parted(&known.voter));
        }
    }

    fn parted(&mut self, voter: &Voter) {
        self.unjudged = true;
        self.proposer.parted(voter);
        self.witnesses.parted(voter);
    }

    /// Decides which workers may vote. Returns the findings that the registry lacks.
    fn judge<'a>(&mut self, workers: &'a [Registered], now: Duration) -> Vec<(&'a Registered, Findings)> {
        let newest = self.proposer.decided().cloned();
        let number = ring_register::number(newest.as_ref());
        let all =
            std::mem::take(&mut self.unjudged) || std::mem::replace(&mut self.judged_by, number) != number;
        let mut news = Vec::new();
        for worker in workers {
            let Some(known) = self.known.get_mut(worker.id()) else { continue };
            let judged = Some((worker.beats, worker.standing, worker.answered_journal_seq));
            let mut is_trusted_early = worker.findings.is_trusted_early;
            if std::mem::replace(&mut known.judged, judged) != judged || all {
                let judged = match self.witnesses.judge(worker.claim(), newest.as_deref()) {
                    judged if judged == Soundness::Lost || known.vetting.is_none() => judged,
                    _ => Soundness::Open,
                };
                is_trusted_early = known.settle(judged, self.waits.witness, now);
                let is_sound = known.soundness == Soundness::Sound;
                self.proposer.trust(&known.voter, is_sound && (newest.is_some() || self.may_found), now);
                if worker.standing == Standing::Member && is_sound {
                    self.witnesses.saw(&worker.mark, worker.is_ours_alone);
                }
            }
            let holds = self.proposer.knows(&known.voter).filter(|_| known.vetting.is_none());
            let findings =
                Findings { soundness: known.soundness, is_trusted_early, holds, foreign: known.foreign };
            if findings != worker.findings {
                news.push((worker, findings));
            }
        }
        news
    }

    /// Schedules a reminder with the others' high-water marks for every member, and reads one worker again in case
    /// another frontend has decided or learned something. Call it periodically.
    pub fn remind(&mut self) {
        self.known.values_mut().for_each(|known| known.remind = true);
        if self.proposer.decided().is_none() {
            self.known.values_mut().flat_map(|known| &mut known.vetting).for_each(|it| it.is_stale = true);
        }
        // Judging again reveals whether a worker still waits for witnesses.
        self.unjudged = true;
        self.looked = self.looked.wrapping_add(1);
        if let Some(known) = self.known.values().nth(self.looked % self.known.len().max(1)) {
            self.proposer.revisit(&known.voter);
            self.witnesses.revisit(&known.voter);
        }
    }

    /// Reads every worker's register again, because another frontend may have decided something.
    pub fn reread(&mut self) -> Reread {
        self.known.values().for_each(|known| self.proposer.revisit(&known.voter));
        Reread(self.last_call)
    }

    /// Whether the workers have disproved that configuration `number` was in force at the time of the [`Reread`]. That
    /// is so if a majority of the voters has been read since, and knows of no configuration or vote beyond this
    /// frontend's older one.
    pub fn refutes(&self, number: Epoch, Reread(call): Reread) -> bool {
        let Some(ours) = self.proposer.decided().filter(|ours| ours.epoch < number) else { return false };
        ours.has_majority(|member| {
            self.was_read_since(member, call) && !self.known[&member.id].has_gone_past(ours)
        })
    }

    /// Returns up to `capacity` calls to make to workers, and marks them as in flight. `workers` must be those of the
    /// last [`RingManager::step`].
    pub fn due(&mut self, workers: &[Registered], capacity: usize, now: Duration) -> Vec<WorkerCall> {
        let mut due = Vec::new();
        let mut reminders = self.known.values().filter(|known| known.has_under_way(Kind::Remember)).count();
        let may_renew = self.known.values().any(Known::is_lost) && self.are_losses_few(workers);
        for worker in workers {
            let Some(known) = self.known.get_mut(worker.id()) else { continue };
            for kind in Kind::ALL {
                if due.len() >= capacity {
                    return due;
                }
                // Skip early: building a reminder is expensive in a large cluster.
                if known.has_under_way(kind) || kind == Kind::Remember && known.waits(kind, now) {
                    continue;
                }
                let call = match kind {
                    _ if known.foreign.is_some() => None,
                    Kind::Renew => (known.is_lost() && may_renew).then_some(Call::Renew),
                    Kind::Remember if reminders >= REMINDERS_MAX => None,
                    Kind::Remember => known.reminder(worker.standing, workers).map(Call::Remember),
                    _ if known.is_lost() => None,
                    Kind::Decide => match &known.vetting {
                        Some(vetting) => (known.state.is_none() || vetting.is_stale).then(Ask::default),
                        // Nothing is written to a worker that may turn out to be of another history.
                        None => self
                            .proposer
                            .ask_of(&known.voter)
                            .filter(|ask| known.soundness != Soundness::Open || *ask == Ask::default()),
                    }
                    .map(Call::Decide),
                    Kind::Recall => match &known.vetting {
                        Some(vetting) => vetting.marks.is_none(),
                        None => self.witnesses.wants_recall(&known.voter),
                    }
                    .then_some(Call::Recall),
                };
                let Some(call) = call else {
                    known.attempts[kind as usize] = None;
                    continue;
                };
                if known.waits(kind, now) {
                    continue;
                }
                self.last_call += 1;
                known.begin(kind, self.last_call, self.waits.retry, now);
                reminders += usize::from(kind == Kind::Remember);
                if kind == Kind::Recall {
                    self.witnesses.asks(known.voter.clone());
                }
                due.push(WorkerCall { nr: self.last_call, to: worker.clone(), call });
            }
        }
        due
    }

    /// Whether so few workers have lost data that they may be told to take new uuids: a majority of the voters is sound
    /// or absent, and at least one sound voter is connected. Otherwise the fault may be that of one witness or of this
    /// frontend, and new uuids would end the cluster.
    fn are_losses_few(&self, workers: &[Registered]) -> bool {
        let Some(ring) = self.proposer.decided() else { return false };
        let find = |member: &Member| workers.iter().find(|it| *it.id() == member.id);
        let is_sound = |member: &Member, it: &Registered| {
            member.is(it.id(), &it.mark.uuid)
                && self
                    .known
                    .get(it.id())
                    .is_some_and(|known| matches!(known.soundness, Soundness::Sound | Soundness::Likely))
        };
        ring.has_majority(|member| {
            find(member).map_or(!self.renewed.contains(&member.uuid), |it| is_sound(member, it))
        }) && ring
            .voting_members()
            .any(|member| find(member).is_some_and(|it| it.is_connected && is_sound(member, it)))
    }

    /// Returns the time at which the ring manager must next be stepped, if any. Without room for another call
    /// (`has_capacity`), retries are left out, since they must wait for a call to end.
    pub fn wakes_at(&self, has_capacity: bool) -> Option<Duration> {
        let attempts = self.known.values().flat_map(|known| known.attempts.iter().flatten());
        let waiting = attempts.filter(|attempt| has_capacity && attempt.under_way.is_none());
        waiting.map(|attempt| attempt.not_before).chain(self.proposer.wakes_at()).min()
    }

    /// Records the outcome of a call. `reply` is `None` if it failed or was abandoned.
    pub fn answered(&mut self, worker_call: &WorkerCall, reply: Option<Reply>, now: Duration) -> Taken {
        // Ignore the reply if the worker has restarted since: it may have lost data.
        let known = self.known.get_mut(worker_call.to.id()).filter(|known| known.is(&worker_call.to));
        let Some(known) = known else { return Taken::Void };
        let attempt = known.attempts[worker_call.call.kind() as usize].as_mut();
        let waiting = attempt.filter(|attempt| attempt.under_way == Some(worker_call.nr));
        let is_awaited = waiting.is_some();
        if let Some(attempt) = waiting {
            attempt.under_way = None;
            match &reply {
                Some(_) => attempt.backoff.reset(),
                None => attempt.not_before = now.saturating_add(attempt.backoff.next_wait()),
            }
        }
        match reply {
            // The proposer tolerates late and duplicate replies.
            Some(Reply::State(state)) => {
                let is_ours = |theirs: &Arc<_>| {
                    self.proposer.decided().is_some_and(|ours| ours.is_same_cluster(theirs))
                };
                if worker_call.nr > known.last_read {
                    (known.state, known.last_read) = (Some(state.clone()), worker_call.nr);
                }
                match &mut known.vetting {
                    Some(vetting) => vetting.is_stale = false,
                    None if state.decided.as_ref().is_none_or(is_ours) => {
                        self.proposer.answered(&known.voter, state, now)
                    }
                    // The worker had no configuration when it was vetted, and has joined some cluster since.
                    None => (known.vetting, self.unjudged) = (Some(Vetting::default()), true),
                }
            }
            _ if !is_awaited => return Taken::Void,
            Some(Reply::Marks(marks)) => match &mut known.vetting {
                Some(vetting) => vetting.marks = Some(marks),
                None => {
                    self.unjudged = true;
                    self.witnesses.recalled(&known.voter, marks);
                }
            },
            Some(Reply::NewUuid(uuid)) => {
                self.renewed.insert(known.voter.uuid.clone());
                return Taken::Renewed(uuid);
            }
            Some(Reply::Remembered) => {
                if let Call::Remember(news) = &worker_call.call {
                    known.told.extend(news.iter().map(|news| (news.worker.clone(), news.clone())));
                }
            }
            None => {}
        }
        Taken::Noted
    }

    /// Proposes `next` as the successor of the configuration in force. Watch [`Self::in_force`] for the outcome,
    /// because another proposal may win. See [`Proposer::propose`].
    pub fn propose(&mut self, next: Arc<RingConfig>, now: Duration) -> Result<(), StaleProposal> {
        self.proposer.propose(next, now)
    }

    /// Withdraws the proposal of `config`, unless a worker may have been asked to vote for it. See
    /// [`Proposer::withdraw`].
    pub fn withdraw(&mut self, config: &Arc<RingConfig>) {
        self.proposer.withdraw(config);
    }

    /// Returns the ring configuration in force: the newest that is decided and known to a majority of its voters.
    pub fn in_force(&self) -> Option<&Arc<RingConfig>> {
        self.proposer.in_force()
    }

    /// Returns the newest ring configuration that is known to be decided. It may not be in force yet.
    pub fn decided(&self) -> Option<&Arc<RingConfig>> {
        self.proposer.decided()
    }

    /// Whether no ring configuration is being proposed or waits to be put in force.
    pub fn is_idle(&self) -> bool {
        self.proposer.is_idle()
    }

    /// Whether the ring manager is idle and every registered worker knows the decided configuration.
    pub fn is_at_rest(&self) -> bool {
        let knows = |known: &Known| !known.is_lost() && self.proposer.ask_of(&known.voter).is_none();
        self.is_idle() && self.known.values().all(knows)
    }
}

#[cfg(test)]
mod tests;
