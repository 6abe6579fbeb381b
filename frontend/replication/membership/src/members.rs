//! The registry of workers: addresses, identities and health, as their heartbeats report them.
//! Pure: heartbeats and `now` go in, views come out.
//!
//! A worker registers with its first heartbeat on a stream, which opens a *session*. Heartbeats
//! from an older session are refused, so that a half-dead connection cannot overwrite newer
//! information.
//!
//! A registered worker is not automatically allowed to vote: see [`Standing`]. It must have the data that the
//! configuration names, be known to have lost none of it, and know the configuration. A replica that forgot its
//! promises would break the register protocol.

mod rivals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::home::Home;
use tercet_common::sync::HighWaterMark;
use tercet_common::{Epoch, PartitionId, UnixMillis, WorkerId};
use tercet_monitoring::jobs::JobStatus;
pub use tercet_monitoring::status::Health;
use tercet_monitoring::symptom::Symptom;
use tercet_ring::detector::{Detector, DetectorConfig, Transition};
use tercet_ring::ring_proposer::Voter;
use tercet_ring::{Member, RingConfig};

pub(crate) use self::rivals::ANSWER_TIMEOUT;
use self::rivals::{Challenge, Refusal};
use super::beat::{Beat, Identity, Report};
use super::ring_manager::Foreign;
use super::witnesses::{Claim, Soundness};

/// The most workers that a frontend tracks: the largest ring, plus three times as many spares.
pub const WORKERS_MAX: usize = 1_024;

/// A worker's relation to the ring configuration, which decides whether it counts as a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The worker is not in the configuration, and waits for a ring change to add it.
    Spare,
    /// The worker is in the configuration, but is not yet known to have kept all its data, or has not stored the
    /// configuration yet.
    Joining,
    /// The worker is in the configuration, is known to have lost no data, and has stored the configuration. Only then
    /// does it count as a replica.
    Member,
    /// The configuration or the witnesses know the worker's id with a different uuid, so it has other data. It must not
    /// vote until a ring change adds it.
    Replaced,
    /// The worker has lost data that it once reported. It must not vote, and is told to take a new uuid.
    Lost,
}

/// All workers at one moment, sorted by id: the members of the configuration, seen or not, and the
/// spares.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct MembersView {
    pub workers: Vec<WorkerView>,
}

impl MembersView {
    pub fn get(&self, id: &WorkerId) -> Option<&WorkerView> {
        self.workers.binary_search_by(|w| w.id.cmp(id)).ok().map(|i| &self.workers[i])
    }

    /// Whether `ring` still counts on a replica whose worker has come back without its data.
    pub fn has_lost_replica(&self, ring: &RingConfig) -> bool {
        ring.voting_members().any(|member| {
            self.get(&member.id).is_some_and(|view| {
                let has_other_data = view.seen.iter().any(|seen| !member.is(&view.id, &seen.identity.uuid));
                has_other_data || view.standing == Standing::Lost
            })
        })
    }
}

/// The state of one worker in a [`MembersView`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerView {
    pub id: WorkerId,
    pub standing: Standing,
    pub health: Health,
    /// The number of the newest ring configuration that the worker has stored, or 0 for none. `None` until the worker
    /// is vetted, that is, found to belong to this cluster.
    pub holds: Option<Epoch>,
    /// How often the worker has returned after being declared dead.
    pub returns: u32,
    /// Whether an operator has drained the worker, and it holds no partition. Once the ring has dropped the worker,
    /// this stays true until it registers again.
    pub was_drained: bool,
    /// The worker was drained and has stopped. It is no part of the cluster any more, so the status
    /// and the metrics leave it out.
    pub is_removed: bool,
    /// The contents of the worker's last heartbeat; `None` until it registers.
    pub seen: Option<Seen>,
}

/// The contents and the age of a worker's last heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    pub address: String,
    pub identity: Identity,
    pub journal_seq: u64,
    /// The worker's durable journal seq when its current boot began.
    pub opened_journal_seq: u64,
    pub zone: String,
    pub virtual_nodes: u32,
    pub version: String,
    pub report: Report,
    pub symptoms: Vec<Symptom>,
    pub jobs: Vec<JobStatus>,
    /// The time from the worker's last heartbeat to the moment at which the view was taken.
    pub age: Duration,
    /// The time of the worker's last heartbeat, by this frontend's wall clock.
    pub last_beat: UnixMillis,
}

/// Identifies a worker's heartbeat stream. Only the newest session is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session(u64);

/// Why a registration or a later heartbeat is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    #[error(
        "worker id {id} is in use by another worker (uuid {holder}), which is alive at {holder_address}; give this \
         one (uuid {claimant}) an id of its own, or stop the other"
    )]
    IdInUse { id: WorkerId, holder: String, holder_address: String, claimant: String },
    #[error(
        "a later start of worker {id} is known at {holder_address} (boot generation {known}, this is {claimed}): \
         this process, or the database that it was restored from, is out of date"
    )]
    OutOfDate { id: WorkerId, holder_address: String, known: u64, claimed: u64 },
    #[error("a worker with the same data still runs at {holder_address}")]
    Contested { holder_address: String },
    #[error(
        "it runs on a clone of a worker's disk{}",
        original.as_ref().map_or_default(|address| format!(", whose original runs at {address}"))
    )]
    Clone { original: Option<String> },
    #[error(transparent)]
    Foreign(#[from] Foreign),
    #[error("this frontend knows {WORKERS_MAX} workers already")]
    TooMany,
    #[error("worker {0} has registered on another stream")]
    Superseded(WorkerId),
    #[error("a heartbeat stream speaks for one worker and one start of it")]
    OtherWorker,
}

/// The ring manager's findings about one boot of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Findings {
    pub soundness: Soundness,
    /// Whether the worker counts as sound only because the wait for a missing witness has run out.
    pub is_trusted_early: bool,
    /// The number of the newest decided ring configuration that the worker knows, or 0 for none. `None` until the
    /// worker is vetted, that is, found to belong to this cluster.
    pub holds: Option<Epoch>,
    /// The reason why the worker cannot be part of this cluster and has to be refused, if there is one.
    pub foreign: Option<Foreign>,
}

/// The registry's record of the process that currently holds a worker id.
#[derive(Clone, Debug)]
struct Entry {
    beat: Beat,
    session: Session,
    /// Whether the worker's heartbeat stream is still open.
    is_connected: bool,
    challenge: Option<Challenge>,
    last_beat: UnixMillis,
    findings: Findings,
    /// Whether the worker is sound and has once known the newest configuration. It then stays a member for as long as
    /// the configuration lists it.
    admitted: bool,
    /// Whether the worker has taken a new uuid as it was told to, so that another uuid may register under its id at
    /// once.
    renewed: bool,
    /// Whether the worker was being drained when the ring dropped it.
    was_drained: bool,
    /// How many heartbeats of this boot preceded the latest one.
    beats: u64,
}

impl Entry {
    fn voter(&self) -> Voter {
        Voter { id: self.beat.worker.clone(), uuid: self.beat.identity.uuid.clone() }
    }

    /// Whether `mark` has the uuid and boot generation of this entry's worker process.
    fn is_start(&self, mark: &HighWaterMark) -> bool {
        let Identity { uuid, boot_generation } = &self.beat.identity;
        *uuid == mark.uuid && *boot_generation == mark.boot_generation
    }

    fn mark(&self) -> HighWaterMark {
        let Voter { id: worker, uuid } = self.voter();
        let (boot_generation, journal_seq) = (self.beat.identity.boot_generation, self.beat.journal_seq);
        HighWaterMark { worker, uuid, boot_generation, journal_seq }
    }
}

/// A registered worker, as the ring manager sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registered {
    pub mark: HighWaterMark,
    /// The worker's durable journal seq when its current boot began.
    pub opened_journal_seq: u64,
    /// The highest journal seq in the worker's replies to this frontend during earlier boots, or 0 if none is known.
    pub answered_journal_seq: u64,
    /// How many heartbeats of this boot preceded the latest one.
    pub beats: u64,
    /// Whether the worker sends heartbeats to this frontend only.
    pub is_ours_alone: bool,
    /// The highest epoch of any row or promise when the worker started, or 0 if its database was unused.
    pub data_epoch: Epoch,
    /// See [`Report::database_server`].
    pub database_server: Option<u64>,
    /// See [`Report::home`].
    pub home: Option<Home>,
    /// Whether the worker runs on this frontend's machine.
    pub is_local: bool,
    /// Whether the worker's heartbeat stream is still open.
    pub is_connected: bool,
    pub address: String,
    pub zone: String,
    pub standing: Standing,
    pub findings: Findings,
}

impl Registered {
    pub fn id(&self) -> &WorkerId {
        &self.mark.worker
    }

    pub fn voter(&self) -> Voter {
        Voter { id: self.mark.worker.clone(), uuid: self.mark.uuid.clone() }
    }

    /// Returns the facts about this worker that the witnesses' marks are compared with, to detect lost data.
    pub fn claim(&self) -> Claim<'_> {
        Claim {
            now: &self.mark,
            opened_journal_seq: self.opened_journal_seq,
            answered_journal_seq: self.answered_journal_seq,
            beats: self.beats,
            is_ours_alone: self.is_ours_alone,
        }
    }
}

/// The registry of workers. It accepts or refuses heartbeats, runs the failure detector, and keeps each worker's
/// [`Standing`] in the ring.
#[derive(Debug)]
pub struct Members {
    detector: Detector,
    /// The ring configuration in force, or the one from the settings until then. Its members appear in views even if
    /// they have not registered.
    ring: Arc<RingConfig>,
    /// One flag for each member of `ring`: whether it holds a partition or is about to. See [`RingConfig::holders`].
    holders: Vec<bool>,
    /// Whether `ring` is in force, rather than taken from the settings.
    in_force: bool,
    workers: BTreeMap<WorkerId, Entry>,
    /// The high-water mark in each worker's last reply before its link ended.
    answered: BTreeMap<WorkerId, HighWaterMark>,
    refusals: Vec<Refusal>,
    sessions: u64,
}

impl Members {
    /// Creates an empty registry. `ring` is the configuration whose members are expected until one is in force.
    pub fn new(detector: DetectorConfig, ring: Arc<RingConfig>) -> Self {
        Self {
            detector: Detector::new(detector),
            holders: ring.holders(),
            ring,
            in_force: false,
            workers: BTreeMap::new(),
            answered: BTreeMap::new(),
            refusals: Vec::new(),
            sessions: 0,
        }
    }

    /// Registers a worker with the first heartbeat of a stream, and returns the session for its further heartbeats. Any
    /// earlier session of that worker id becomes invalid. Fails if another live process holds the id, the process is a
    /// clone or foreign, or the registry is full.
    pub fn register(
        &mut self,
        beat: Beat,
        now: Duration,
        wall: UnixMillis,
    ) -> Result<Session, RegisterError> {
        if let Err(error) = self.check_claim(&beat, now) {
            return Err(self.refuse(beat, error, now));
        }
        self.forget_refusal(&beat, now);
        let id = &beat.worker;
        if !self.workers.contains_key(id) {
            self.free_slot(id, now)?;
        }
        self.sessions += 1;
        let session = Session(self.sessions);
        // If the worker has only reconnected, keep what is known about it.
        let known = self.workers.get(id).filter(|known| known.beat.identity == beat.identity);
        let known = known.map(|known| (known.findings, known.admitted, known.beats + 1));
        let (findings, admitted, beats) = known.unwrap_or_default();
        self.detector.heartbeat(id, now, beat.report.database_commits);
        let entry = Entry {
            session,
            is_connected: true,
            challenge: None,
            last_beat: wall,
            findings,
            admitted,
            renewed: false,
            was_drained: false,
            beats,
            beat,
        };
        self.workers.insert(entry.beat.worker.clone(), entry);
        Ok(session)
    }

    /// Records a further heartbeat on the stream of `session`. Fails if a newer stream has replaced that session, if
    /// the heartbeat is from another worker or boot, or if the worker has turned out to be a clone or foreign.
    pub fn beat(
        &mut self,
        session: Session,
        beat: Beat,
        now: Duration,
        wall: UnixMillis,
    ) -> Result<(), RegisterError> {
        if beat.report.is_clone {
            return Err(self.refuse(beat, RegisterError::Clone { original: None }, now));
        }
        if let Some(error @ RegisterError::Foreign(_)) = self.refusal_of(&beat, now) {
            return Err(error.clone());
        }
        let entry = match self.workers.get_mut(&beat.worker) {
            Some(entry) if entry.session == session => entry,
            Some(entry) if entry.session.0 > session.0 => return Err(RegisterError::Superseded(beat.worker)),
            // The id differs from the stream's, or this spare was evicted.
            _ => return Err(RegisterError::OtherWorker),
        };
        if entry.beat.identity != beat.identity {
            return Err(RegisterError::OtherWorker);
        }
        self.detector.heartbeat(&beat.worker, now, beat.report.database_commits);
        entry.beat = beat;
        entry.beats += 1;
        entry.challenge = None;
        entry.last_beat = wall;
        if entry.beat.report.commit_running.is_some() {
            self.excuse_shared_slowness(now);
        }
        Ok(())
    }

    /// Keeps the failure detector from blaming workers for slow commits while at least two, and at least half, of the
    /// live workers have one. The slowness then has a shared cause, and replacing the last worker to recover would only
    /// add load.
    fn excuse_shared_slowness(&mut self, now: Duration) {
        let live = self.workers.iter().filter(|(id, _)| self.detector.verdict(id, now) != Health::Dead);
        let (slow, others): (Vec<_>, Vec<_>) =
            live.partition(|(_, entry)| entry.beat.report.commit_running.is_some());
        if slow.len() >= others.len().max(2) {
            slow.iter().for_each(|(id, _)| self.detector.excuse(id));
        }
    }

    /// Makes room in the registry for the worker `joining`. Members of the ring always fit. For a spare in a full
    /// registry, this evicts the dead spare that has been silent longest, and fails if none is dead.
    fn free_slot(&mut self, joining: &WorkerId, now: Duration) -> Result<(), RegisterError> {
        let spares = |id: &&WorkerId| self.ring.index_of(id).is_none();
        let capacity = WORKERS_MAX - self.ring.members.len();
        if self.ring.index_of(joining).is_some() || self.workers.keys().filter(spares).count() < capacity {
            return Ok(());
        }
        let dead = |id: &&WorkerId| self.detector.verdict(id, now) == Health::Dead;
        let silent =
            self.workers.keys().filter(spares).filter(dead).max_by_key(|id| self.detector.age(id, now));
        let silent = silent.cloned().ok_or(RegisterError::TooMany)?;
        self.workers.remove(&silent);
        self.detector.forget(&silent);
        Ok(())
    }

    fn standing(&self, entry: &Entry) -> Standing {
        let Identity { uuid, .. } = &entry.beat.identity;
        match (entry.findings.soundness, self.ring.index_of_identity(&entry.beat.worker, uuid)) {
            (Soundness::Lost, _) => Standing::Lost,
            (Soundness::Other, _) => Standing::Replaced,
            (_, Some(_)) if entry.admitted => Standing::Member,
            (_, Some(_)) => Standing::Joining,
            (_, None) if self.ring.index_of(&entry.beat.worker).is_some() => Standing::Replaced,
            (_, None) => Standing::Spare,
        }
    }

    /// Records that a new configuration is in force.
    pub fn set_ring(&mut self, ring: Arc<RingConfig>) {
        for member in &self.ring.members {
            if let Some(entry) = self.workers.get_mut(&member.id) {
                entry.was_drained = member.leaving && ring.index_of(&member.id).is_none();
            }
        }
        self.holders = ring.holders();
        self.ring = ring;
        self.in_force = true;
        self.workers.values_mut().for_each(|entry| Self::admit(&self.ring, entry));
    }

    /// Records the ring manager's findings about the worker boot `of`, and refuses the worker if it is foreign. Returns
    /// `false` if the findings are not new, or if the worker has restarted since.
    pub fn found(&mut self, of: &HighWaterMark, findings: Findings, now: Duration) -> bool {
        let Some(entry) = self.workers.get_mut(&of.worker).filter(|entry| entry.is_start(of)) else {
            return false;
        };
        if entry.findings == findings {
            return false;
        }
        if let Some(foreign) = findings.foreign {
            let beat = entry.beat.clone();
            self.refuse(beat, foreign.into(), now);
            return true;
        }
        entry.findings = findings;
        if findings.soundness != Soundness::Sound {
            entry.admitted = false;
        } else if self.in_force {
            Self::admit(&self.ring, entry);
        }
        true
    }

    fn admit(ring: &RingConfig, entry: &mut Entry) {
        let Findings { soundness, holds, .. } = entry.findings;
        let knows = soundness == Soundness::Sound && holds.is_some_and(|holds| holds >= ring.epoch);
        entry.admitted |= knows && entry.voter().is_member(ring);
    }

    /// Records that the worker has given up the identity `was` and will register with a new one.
    pub fn renewed(&mut self, was: &HighWaterMark) {
        if let Some(entry) = self.workers.get_mut(&was.worker).filter(|entry| entry.is_start(was)) {
            entry.renewed = true;
        }
    }

    /// Records the high-water mark of a worker's last reply when its link ends. Heartbeats lag behind
    /// replies, and a worker that crashes sends no final one.
    pub fn answered(&mut self, last: HighWaterMark) {
        let known = self.answered.get(&last.worker);
        if known.is_none_or(|known| known.uuid != last.uuid || known.journal_seq < last.journal_seq) {
            self.answered.insert(last.worker.clone(), last);
        }
    }

    fn answered_before(&self, entry: &Entry) -> u64 {
        let last = self.answered.get(&entry.beat.worker);
        let before = last.filter(|last| last.uuid == entry.beat.identity.uuid && !entry.is_start(last));
        before.map_or(0, |last| last.journal_seq)
    }

    /// Returns the registered workers, sorted by id. A worker that has given up its uuid is left out until it registers
    /// again.
    pub fn registered(&self) -> Vec<Registered> {
        let registered = |entry: &Entry| Registered {
            opened_journal_seq: entry.beat.opened_journal_seq,
            answered_journal_seq: self.answered_before(entry),
            beats: entry.beats,
            is_ours_alone: entry.beat.frontends == 1,
            data_epoch: entry.beat.report.data_epoch,
            database_server: entry.beat.report.database_server,
            home: entry.beat.report.home,
            is_local: entry.beat.is_local,
            is_connected: entry.is_connected,
            mark: entry.mark(),
            address: entry.beat.address.clone(),
            zone: entry.beat.zone.clone(),
            standing: self.standing(entry),
            findings: entry.findings,
        };
        self.workers.values().filter(|entry| !entry.renewed).map(registered).collect()
    }

    /// Returns the number of the current configuration, and the partitions whose leftover rows `worker` may delete
    /// according to it. A partition qualifies if it is not joint, and each of its replicas is another worker that has
    /// stored that configuration, is alive, reports no damage in the partition, and is among `caught_up`.
    pub fn confirmed_partitions(
        &self,
        worker: &WorkerId,
        caught_up: &[Identity],
        now: Duration,
    ) -> (Epoch, Vec<PartitionId>) {
        let ring = &self.ring;
        let in_step =
            |id: &WorkerId| self.workers.get(id).filter(|entry| entry.findings.holds == Some(ring.epoch));
        let report = |member: &Member| {
            let Entry { beat, admitted, .. } = in_step(&member.id)?;
            let is_well = *admitted && self.detector.verdict(&member.id, now) == Health::Alive;
            (is_well
                && member.id != *worker
                && member.uuid == beat.identity.uuid
                && caught_up.contains(&beat.identity))
            .then_some(&beat.report)
        };
        let reports: Vec<_> = ring.members.iter().map(report).collect();
        let is_held = |id: &PartitionId| {
            let holds = |member: &u16| {
                reports[usize::from(*member)]
                    .is_some_and(|it| it.damage.as_ref().is_none_or(|damage| !damage.is_in(*id)))
            };
            let row = ring.assignment(*id);
            !row.is_joint() && row.replicas.iter().all(holds)
        };
        match in_step(worker) {
            Some(_) => (ring.epoch, PartitionId::all().filter(is_held).collect()),
            None => (ring.epoch, Vec::new()),
        }
    }

    /// Returns the failure detector's verdicts on workers that have changed since the last call.
    pub fn changes(&mut self, now: Duration) -> Vec<Transition> {
        self.detector.changes(now)
    }

    pub fn view(&self, now: Duration) -> MembersView {
        let unseen = self.ring.members.iter().map(|m| &m.id).filter(|id| !self.workers.contains_key(*id));
        let mut workers: Vec<_> = self.workers.keys().chain(unseen).map(|id| self.worker(id, now)).collect();
        workers.sort_by(|a, b| a.id.cmp(&b.id));
        workers.dedup_by(|a, b| a.id == b.id);
        MembersView { workers }
    }

    fn worker(&self, id: &WorkerId, now: Duration) -> WorkerView {
        let (entry, verdict) = (self.workers.get(id), self.detector.verdict(id, now));
        let was_drained = match self.ring.indexes_of(id) {
            outside if outside.is_empty() => entry.is_some_and(|e| e.was_drained),
            mut members => members.all(|index| self.ring.members[index].leaving && !self.holders[index]),
        };
        let runs = entry.is_some_and(|e| e.is_connected) && verdict != Health::Dead;
        WorkerView {
            id: id.clone(),
            standing: entry.map_or(Standing::Joining, |e| self.standing(e)),
            holds: entry.and_then(|e| e.findings.holds),
            health: verdict,
            was_drained,
            is_removed: was_drained && !runs,
            returns: self.detector.returns(id),
            seen: entry.map(|e| Seen {
                address: e.beat.address.clone(),
                identity: e.beat.identity.clone(),
                journal_seq: e.beat.journal_seq,
                opened_journal_seq: e.beat.opened_journal_seq,
                zone: e.beat.zone.clone(),
                virtual_nodes: e.beat.virtual_nodes,
                version: e.beat.version.clone(),
                report: e.beat.report,
                symptoms: e.beat.symptoms.clone(),
                jobs: e.beat.jobs.clone(),
                age: self.detector.age(id, now).unwrap_or_default(),
                last_beat: e.last_beat,
            }),
        }
    }
}

#[cfg(test)]
mod tests;
