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

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tercet_common::backoff::{Backoff, BackoffPolicy};
use tercet_common::ring_proposer::{Progress, Proposer, StaleProposal, Voter};
use tercet_common::ring_register::{self, Ask, RegisterState};
use tercet_common::sync::HighWaterMark;
use tercet_common::{Epoch, Incarnation, RingConfig, WorkerId};

use super::members::{Findings, Registered, Standing};
use super::witnesses::{Soundness, Witnesses};

/// The most calls in flight. In a large cluster the rest wait.
pub const CALLS_MAX: usize = 64;
/// The most reminders in flight. Members that hang must not use up the calls needed to replace
/// them.
const REMINDERS_MAX: usize = CALLS_MAX / 2;

/// The ring manager's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    /// How long a majority of the first members waits for the rest before the cluster forms.
    pub form: Duration,
    /// How long a worker that is likely sound waits for a missing witness.
    pub witness: Duration,
    /// The backoff after a failed call.
    pub retry: BackoffPolicy,
}

/// A call that concerns a whole worker rather than a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// A step of the ring register.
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

/// A worker's reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    State(RegisterState),
    Marks(Vec<HighWaterMark>),
    /// The worker has taken this new identity.
    NewUuid(String),
    /// The worker has stored the high-water marks.
    Remembered,
}

/// A call to be made.
#[derive(Clone, Debug)]
pub struct WorkerCall {
    /// Unique among this ring manager's calls.
    pub nr: u64,
    /// The worker to call. Its reply is ignored if it has registered again in the meantime.
    pub to: Registered,
    pub call: Call,
}

/// The result of handling a reply.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Taken {
    /// The reply was outdated and is ignored.
    Void,
    Noted,
    /// The worker has taken this uuid. The caller must report that to
    /// [`super::members::Members::renewed`].
    Renewed(String),
}

/// Retry state for one kind of call to one worker.
#[derive(Debug)]
struct Attempt {
    backoff: Backoff,
    not_before: Duration,
    under_way: Option<u64>,
}

/// One boot of a worker at one address.
#[derive(Debug)]
struct Known {
    voter: Voter,
    boot_generation: u64,
    address: String,
    soundness: Soundness,
    /// When its soundness became [`Soundness::Likely`].
    likely_since: Option<Duration>,
    /// The inputs of the last judgement: heartbeat count, standing, and answered journal seq.
    judged: Option<(u64, Standing, u64)>,
    attempts: [Option<Attempt>; Kind::ALL.len()],
    /// Whether a reminder is due, and the high-water marks that the worker already has.
    remind: bool,
    told: BTreeMap<WorkerId, HighWaterMark>,
}

impl Known {
    fn new(worker: &Registered) -> Self {
        Self {
            voter: worker.voter(),
            boot_generation: worker.mark.boot_generation,
            address: worker.address.clone(),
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

/// The membership state of one frontend.
#[derive(Debug)]
pub struct RingManager {
    proposer: Proposer,
    witnesses: Witnesses,
    waits: Waits,
    known: BTreeMap<WorkerId, Known>,
    /// Whether new information has arrived since all workers were last judged, and the
    /// configuration that was decided at that time.
    unjudged: bool,
    judged_by: Epoch,
    last_call: u64,
    /// Rotates through the workers to choose which one to read again.
    looked: usize,
}

impl RingManager {
    /// `first` is configuration number 1, built from the settings.
    pub fn new(me: Incarnation, first: Arc<RingConfig>, waits: Waits) -> Self {
        Self {
            proposer: Proposer::new(me, Some(first), waits.form),
            witnesses: Witnesses::default(),
            waits,
            known: BTreeMap::new(),
            unjudged: true,
            judged_by: Epoch(0),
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
        let news = self.judge(workers, now);
        self.name_members(workers, now);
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
                let judged = self.witnesses.judge(worker.claim(), newest.as_deref());
                is_trusted_early = known.settle(judged, self.waits.witness, now);
                let is_sound = known.soundness == Soundness::Sound;
                self.proposer.trust(&known.voter, is_sound, now);
                if worker.standing == Standing::Member && is_sound {
                    self.witnesses.saw(&worker.mark, worker.is_ours_alone);
                }
            }
            let holds = self.proposer.knows(&known.voter);
            let findings = Findings { soundness: known.soundness, is_trusted_early, holds };
            if findings != worker.findings {
                news.push((worker, findings));
            }
        }
        news
    }

    /// A member that was absent when the cluster formed has no uuid in the configuration. This
    /// proposes to record the uuid that it votes with, so that a different database under the same
    /// id is detected later.
    fn name_members(&mut self, workers: &[Registered], now: Duration) {
        let is_nameless = |ring: &&Arc<RingConfig>| ring.members.iter().any(|member| member.uuid.is_empty());
        let ring = self.proposer.in_force().filter(is_nameless).filter(|_| self.proposer.is_idle());
        let Some(ring) = ring.cloned() else { return };
        let named = |id: &WorkerId| {
            let is_it = |worker: &&Registered| worker.standing == Standing::Member && worker.id() == id;
            workers.iter().find(is_it).map(|worker| &worker.mark.uuid)
        };
        let nameless = ring.members.iter().enumerate().filter(|(_, member)| member.uuid.is_empty());
        let names: Vec<_> = nameless.filter_map(|(nth, member)| Some((nth, named(&member.id)?))).collect();
        if names.is_empty() {
            return;
        }
        let mut next = RingConfig::clone(&ring);
        next.epoch = Epoch(ring.epoch.0 + 1);
        names.into_iter().for_each(|(nth, uuid)| next.members[nth].uuid.clone_from(uuid));
        // If a newer configuration was decided, this runs again once that one is in force.
        let _ = self.proposer.propose(Arc::new(next), now);
    }

    /// Call periodically. Schedules a reminder for every member, and reads one worker again in case
    /// another frontend has decided or learned something.
    pub fn remind(&mut self) {
        self.known.values_mut().for_each(|known| known.remind = true);
        // Judging again reveals whether a worker still waits for witnesses.
        self.unjudged = true;
        self.looked = self.looked.wrapping_add(1);
        if let Some(known) = self.known.values().nth(self.looked % self.known.len().max(1)) {
            self.proposer.revisit(&known.voter);
            self.witnesses.revisit(&known.voter);
        }
    }

    /// Reads every worker's register again, because another frontend may have decided something.
    pub fn reread(&mut self) {
        self.known.values().for_each(|known| self.proposer.revisit(&known.voter));
    }

    /// Returns up to `room` calls to make now. `workers` must be those of the last
    /// [`RingManager::step`].
    pub fn due(&mut self, workers: &[Registered], capacity: usize, now: Duration) -> Vec<WorkerCall> {
        let mut due = Vec::new();
        let mut reminders = self.known.values().filter(|known| known.has_under_way(Kind::Remember)).count();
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
                    Kind::Renew => known.is_lost().then_some(Call::Renew),
                    Kind::Remember if reminders >= REMINDERS_MAX => None,
                    Kind::Remember => known.reminder(worker.standing, workers).map(Call::Remember),
                    _ if known.is_lost() => None,
                    Kind::Decide => self.proposer.ask_of(&known.voter).map(Call::Decide),
                    Kind::Recall => self.witnesses.wants_recall(&known.voter).then_some(Call::Recall),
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

    /// When the next timer is due. Without room for another call (`has_capacity`), retries are left
    /// out, since they must wait for a call to end.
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
            Some(Reply::State(state)) => self.proposer.answered(&known.voter, state, now),
            _ if !is_awaited => return Taken::Void,
            Some(Reply::Marks(memory)) => {
                self.unjudged = true;
                self.witnesses.recalled(&known.voter, memory);
            }
            Some(Reply::NewUuid(uuid)) => return Taken::Renewed(uuid),
            Some(Reply::Remembered) => {
                if let Call::Remember(news) = &worker_call.call {
                    known.told.extend(news.iter().map(|news| (news.worker.clone(), news.clone())));
                }
            }
            None => {}
        }
        Taken::Noted
    }

    /// See [`Proposer::propose`].
    pub fn propose(&mut self, next: Arc<RingConfig>, now: Duration) -> Result<(), StaleProposal> {
        self.proposer.propose(next, now)
    }

    /// See [`Proposer::withdraw`].
    pub fn withdraw(&mut self, config: &Arc<RingConfig>) {
        self.proposer.withdraw(config);
    }

    /// See [`Proposer::in_force`].
    pub fn in_force(&self) -> Option<&Arc<RingConfig>> {
        self.proposer.in_force()
    }

    /// See [`Proposer::decided`].
    pub fn decided(&self) -> Option<&Arc<RingConfig>> {
        self.proposer.decided()
    }

    /// See [`Proposer::progress`].
    pub fn progress(&self) -> Progress {
        self.proposer.progress()
    }

    /// Nothing is proposed or left to complete.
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
mod tests {
    use tercet_common::detector::DetectorConfig;
    use tercet_common::{Member, REPLICAS, UnixMillis};

    use super::super::beat::Beat;
    use super::super::members::Members;
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn id(id: &str) -> WorkerId {
        WorkerId::new(id).unwrap()
    }

    /// A ring manager, its registry, and the ring registers of well-behaved workers.
    struct Rig {
        ring_manager: RingManager,
        members: Members,
        workers: Vec<Registered>,
        registers: BTreeMap<WorkerId, RegisterState>,
        now: Duration,
    }

    impl Rig {
        /// `listed` members, none of which has registered.
        fn new(listed: &[&str]) -> Self {
            let members = listed.iter().map(|w| Member::named(id(w), 8, "")).collect();
            let first = Arc::new(RingConfig::new("c", Epoch(1), REPLICAS, members).unwrap());
            let retry = BackoffPolicy::new(ms(100), ms(400), 0.0).unwrap();
            let waits = Waits { form: ms(500), witness: ms(6_000), retry };
            Self {
                ring_manager: RingManager::new(Incarnation(1), first.clone(), waits),
                members: Members::new(DetectorConfig::default(), first),
                workers: Vec::new(),
                registers: BTreeMap::new(),
                now: ms(0),
            }
        }

        /// The cluster has formed.
        fn formed(listed: &[&str]) -> Self {
            let mut rig = Self::new(listed);
            listed.iter().for_each(|worker| rig.registers(worker, 1, 0));
            rig.settle();
            assert!(rig.ring_manager.in_force().is_some());
            rig
        }

        fn registers(&mut self, worker: &str, boot_generation: u64, journal_seq: u64) {
            self.registers_at(worker, boot_generation, journal_seq, &format!("{worker}:1"));
        }

        fn registers_at(&mut self, worker: &str, boot_generation: u64, journal_seq: u64, address: &str) {
            let beat = Beat {
                address: address.to_owned(),
                journal_seq,
                opened_journal_seq: journal_seq,
                ..Beat::plain(worker, &format!("u-{worker}"), boot_generation)
            };
            self.members.register(beat, self.now, UnixMillis(0)).unwrap();
        }

        /// Steps until nothing changes, and returns the calls that are due.
        fn due(&mut self, capacity: usize) -> Vec<WorkerCall> {
            loop {
                self.workers = self.members.registered();
                for (worker, findings) in self.ring_manager.step(&self.workers, self.now) {
                    self.members.found(&worker.mark, findings);
                }
                if let Some(ring) = self.ring_manager.in_force() {
                    self.members.set_ring(ring.clone());
                }
                if self.members.registered() == self.workers {
                    return self.ring_manager.due(&self.workers, capacity, self.now);
                }
            }
        }

        fn reply(&mut self, worker_call: &WorkerCall) -> Reply {
            match &worker_call.call {
                Call::Decide(ask) => {
                    let register = self.registers.entry(worker_call.to.id().clone()).or_default();
                    register.step(ask).into_iter().for_each(|next| *register = next);
                    Reply::State(register.clone())
                }
                Call::Recall => Reply::Marks(Vec::new()),
                Call::Renew => Reply::NewUuid("another".to_owned()),
                Call::Remember(_) => Reply::Remembered,
            }
        }

        fn answer(&mut self, worker_call: &WorkerCall) -> Taken {
            let reply = self.reply(worker_call);
            self.ring_manager.answered(worker_call, Some(reply), self.now)
        }

        /// Answers calls until none are left.
        fn settle(&mut self) {
            loop {
                let due = self.due(CALLS_MAX);
                if due.is_empty() {
                    return;
                }
                due.iter().for_each(|worker_call| _ = self.answer(worker_call));
            }
        }

        /// Restarts the frontend and only the workers in `back`.
        fn power_cut(&mut self, back: &[&str]) {
            let listed: Vec<String> = self.registers.keys().map(WorkerId::to_string).collect();
            let fresh = Self::new(&listed.iter().map(String::as_str).collect::<Vec<_>>());
            *self = Self { registers: std::mem::take(&mut self.registers), ..fresh };
            back.iter().for_each(|worker| self.registers(worker, 2, 50));
            self.settle();
        }

        /// The workers that may vote, and those among them that do so despite a missing witness.
        fn trusted(&self) -> (Vec<String>, Vec<String>) {
            let named = |is_so: fn(&Findings) -> bool| {
                let workers = self.workers.iter().filter(|worker| is_so(&worker.findings));
                workers.map(|worker| worker.id().to_string()).collect()
            };
            (named(|found| found.soundness == Soundness::Sound), named(|found| found.is_trusted_early))
        }

        /// The reminders that are due: each recipient, and the workers whose marks it gets.
        fn told(&mut self) -> Vec<(String, Vec<String>)> {
            let due = self.due(CALLS_MAX).into_iter().filter_map(|worker_call| {
                _ = self.answer(&worker_call);
                let Call::Remember(news) = worker_call.call else { return None };
                Some((worker_call.to.id().to_string(), news.iter().map(|w| w.worker.to_string()).collect()))
            });
            due.collect()
        }
    }

    #[test]
    fn a_call_is_made_once_and_again_after_its_backoff() {
        let mut rig = Rig::new(&["w1"]);
        rig.registers("w1", 1, 0);
        let first = rig.due(CALLS_MAX);
        assert_eq!(first.iter().map(|e| e.call.kind()).collect::<Vec<_>>(), [Kind::Decide, Kind::Recall]);
        assert!(rig.due(CALLS_MAX).is_empty(), "under way");
        assert_eq!(rig.ring_manager.answered(&first[0], None, rig.now), Taken::Noted);
        assert!(rig.due(CALLS_MAX).is_empty(), "it waits");
        assert_eq!(rig.ring_manager.wakes_at(true), Some(ms(100)));
        assert_eq!(rig.ring_manager.wakes_at(false), None, "no room: when a call ends");
        rig.now = ms(100);
        let again = rig.due(CALLS_MAX);
        assert_eq!(again.len(), 1);
        assert_eq!(
            rig.ring_manager.answered(&first[0], None, rig.now),
            Taken::Void,
            "it was given up before"
        );
        assert!(rig.due(CALLS_MAX).is_empty(), "the second one is under way");
        _ = rig.ring_manager.answered(&again[0], None, rig.now);
        assert_eq!(rig.ring_manager.wakes_at(true), Some(ms(300)), "twice as long");
    }

    #[test]
    fn no_more_calls_are_made_than_there_is_room_for() {
        let mut rig = Rig::new(&["w1", "w2"]);
        rig.registers("w1", 1, 0);
        rig.registers("w2", 1, 0);
        assert_eq!(rig.due(0).len(), 0);
        assert_eq!([rig.due(3).len(), rig.due(3).len(), rig.due(3).len()], [3, 1, 0]);
    }

    #[test]
    fn an_answer_of_an_earlier_start_or_address_is_void() {
        let mut rig = Rig::new(&["w1"]);
        rig.registers("w1", 1, 0);
        let before = rig.due(CALLS_MAX);
        rig.registers_at("w1", 1, 0, "elsewhere:1");
        let moved = rig.due(CALLS_MAX);
        assert_eq!(moved.len(), 2, "it is asked at its new address");
        assert!(before.iter().all(|worker_call| rig.answer(worker_call) == Taken::Void));
        rig.registers("w1", 2, 0);
        assert_eq!(rig.due(CALLS_MAX).len(), 2);
        assert!(moved.iter().all(|worker_call| rig.answer(worker_call) == Taken::Void));
    }

    /// Otherwise a late reply to an earlier call would pass for the reply to the latest one.
    #[test]
    fn what_a_worker_remembers_counts_for_the_call_that_is_under_way() {
        let mut rig = Rig::new(&["w1"]);
        rig.registers("w1", 1, 0);
        let before = rig.due(CALLS_MAX);
        rig.registers_at("w1", 1, 0, "elsewhere:1");
        rig.due(CALLS_MAX);
        rig.registers("w1", 1, 0);
        rig.due(CALLS_MAX);
        assert_eq!(rig.answer(&before[1]), Taken::Void, "back where it was, and asked again");
        assert_eq!(rig.answer(&before[0]), Taken::Noted, "a state of the register counts, early or late");
    }

    #[test]
    fn members_are_told_of_the_others_once_after_each_reminder() {
        let mut rig = Rig::formed(&["w1", "w2"]);
        let row = |to: &str, of: &str| (to.to_owned(), vec![of.to_owned()]);
        assert_eq!(rig.told(), [], "nobody reminded");
        rig.ring_manager.remind();
        assert_eq!(rig.told(), [row("w1", "w2"), row("w2", "w1")]);
        rig.ring_manager.remind();
        assert_eq!(rig.told(), [], "nothing has changed");
        rig.registers("w1", 1, 50);
        assert_eq!(rig.told(), [], "nobody reminded");
        rig.ring_manager.remind();
        assert_eq!(rig.told(), [row("w2", "w1")]);
        rig.registers("w2", 2, 0);
        rig.settle();
        rig.ring_manager.remind();
        assert_eq!(
            rig.told(),
            [row("w1", "w2"), row("w2", "w1")],
            "another start, and one that knows nothing"
        );
    }

    #[test]
    fn what_a_member_was_not_told_comes_with_the_next_reminder() {
        let mut rig = Rig::formed(&["w1", "w2"]);
        rig.ring_manager.remind();
        let due = rig.due(CALLS_MAX);
        let told: Vec<_> =
            due.iter().filter(|worker_call| worker_call.call.kind() == Kind::Remember).collect();
        assert_eq!(told.len(), 2);
        told.iter().for_each(|worker_call| _ = rig.ring_manager.answered(worker_call, None, rig.now));
        rig.settle();
        assert!(rig.due(CALLS_MAX).is_empty());
        rig.now += ms(500);
        rig.ring_manager.remind();
        assert_eq!(rig.told().len(), 2);
    }

    #[test]
    fn members_that_hang_on_reminders_leave_room_for_other_calls() {
        let names: Vec<String> = (0..CALLS_MAX).map(|n| format!("w{n}")).collect();
        let mut rig = Rig::formed(&names.iter().map(String::as_str).collect::<Vec<_>>());
        rig.ring_manager.remind();
        let hang = rig.due(CALLS_MAX);
        let reminders = hang.iter().filter(|worker_call| worker_call.call.kind() == Kind::Remember);
        assert_eq!(reminders.count(), REMINDERS_MAX);
        rig.ring_manager.remind();
        let more = rig.due(CALLS_MAX - hang.len());
        assert!(more.iter().all(|worker_call| worker_call.call.kind() != Kind::Remember));
        assert!(
            rig.ring_manager.wakes_at(true).is_none_or(|at| at > rig.now),
            "nothing is due that is not made"
        );
    }

    #[test]
    fn who_has_lost_something_is_told_to_become_another_one_and_nothing_else() {
        let mut rig = Rig::formed(&["w1", "w2", "w3"]);
        rig.registers("w1", 1, 50);
        rig.settle();
        rig.registers("w1", 2, 40);
        let due = rig.due(CALLS_MAX);
        let to_w1: Vec<_> = due.iter().filter(|worker_call| *worker_call.to.id() == id("w1")).collect();
        assert_eq!(to_w1.iter().map(|e| e.call.clone()).collect::<Vec<_>>(), [Call::Renew]);
        assert!(!rig.ring_manager.is_at_rest());
        assert_eq!(rig.answer(to_w1[0]), Taken::Renewed("another".to_owned()));
    }

    #[test]
    fn two_of_three_serve_after_a_power_cut_once_they_have_waited_for_the_third() {
        let mut rig = Rig::formed(&["w1", "w2", "w3"]);
        rig.power_cut(&["w1", "w2"]);
        assert_eq!(rig.trusted().0, Vec::<String>::new(), "the third one has a moment");
        rig.now = ms(5_999);
        rig.ring_manager.remind();
        rig.settle();
        assert_eq!(rig.trusted().0, Vec::<String>::new());
        rig.now = ms(6_000);
        rig.ring_manager.remind();
        rig.due(0);
        assert_eq!(rig.trusted().1, ["w1", "w2"], "which is told");
        rig.settle();
        let members = rig.workers.iter().filter(|worker| worker.standing == Standing::Member);
        assert_eq!(members.count(), 2);
        // The third one is back.
        rig.registers("w3", 2, 50);
        rig.settle();
        assert_eq!(rig.trusted(), (["w1", "w2", "w3"].map(str::to_owned).to_vec(), vec![]));
    }

    #[test]
    fn nobody_waits_where_enough_are_there_and_one_alone_waits_for_good() {
        let mut rig = Rig::formed(&["w1", "w2", "w3", "w4"]);
        rig.power_cut(&["w1", "w2", "w4"]);
        assert_eq!(rig.trusted(), (["w1", "w2", "w4"].map(str::to_owned).to_vec(), vec![]));
        rig.power_cut(&["w3"]);
        rig.now = ms(600_000);
        rig.ring_manager.remind();
        rig.settle();
        assert_eq!(rig.trusted().0, Vec::<String>::new());
    }

    #[test]
    fn a_member_that_came_late_is_named_once_the_cluster_is_idle() {
        let mut rig = Rig::new(&["w1", "w2", "w3"]);
        rig.registers("w1", 1, 0);
        rig.registers("w2", 1, 0);
        rig.settle();
        assert_eq!(rig.ring_manager.wakes_at(true), Some(ms(500)), "the third one has a moment");
        rig.now = ms(500);
        rig.settle();
        let uuids = |rig: &Rig| {
            let ring = rig.ring_manager.in_force().unwrap();
            (ring.epoch, ring.members.iter().map(|member| member.uuid.clone()).collect::<Vec<_>>())
        };
        assert_eq!(uuids(&rig), (Epoch(1), vec!["u-w1".to_owned(), "u-w2".to_owned(), String::new()]));
        rig.registers("w3", 1, 0);
        rig.settle();
        assert_eq!(uuids(&rig).0, Epoch(2));
        assert_eq!(uuids(&rig).1[2], "u-w3");
        assert!(rig.ring_manager.is_at_rest());
    }
}
