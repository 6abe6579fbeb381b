//! Which of two processes with one worker id has that place, and the record of those that are refused. Pure.
//!
//! A clone of a disk has the uuid of its original, and a later boot generation like any restart. Only
//! liveness tells the two apart, so the *holder* of the place is asked before a *claimant* gets it. See
//! `docs/protocol/machines.md#clones`.

use std::time::Duration;

use tercet_common::WorkerId;
use tercet_common::detector::Verdict;
use tercet_common::mutants::{self, Mutant};
use tercet_common::status::RefusedWorker;

use super::{Entry, Members, RegisterError, Session};
use crate::Soundness;
use crate::beat::Beat;

/// How long a holder has for its answer. It outlasts a packet that is lost twice, and the longest pause
/// between two attempts of a worker to connect.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(750);
/// A holder that is not vetted after this many further heartbeats gives way. Its address may be the claimant's.
const BEATS_UNVETTED: u64 = 2;
/// A refused worker calls again twice a second, so one that has not for this long is gone.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(5);
const REFUSALS_MAX: usize = 256;

/// The question whether a holder still runs. Its next heartbeat is the answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Challenge {
    rival_generation: u64,
    since: Duration,
    is_sent: bool,
}

/// The last refusal of one process.
#[derive(Debug)]
pub(super) struct Refusal {
    beat: Beat,
    error: RegisterError,
    at: Duration,
}

impl Refusal {
    fn is_of(&self, beat: &Beat) -> bool {
        self.beat.worker == beat.worker && self.beat.identity == beat.identity
    }
}

impl Members {
    /// Whether this process may register.
    pub(crate) fn check_claim(&self, claimant: &Beat, now: Duration) -> Result<(), RegisterError> {
        let id = &claimant.worker;
        let holder = self
            .workers
            .get(id)
            .filter(|holder| !holder.renewed && self.detector.verdict(id, now) != Verdict::Dead);
        match (self.refusal_of(claimant, now), holder) {
            (Some(error @ RegisterError::Foreign(_)), _) => Err(error.clone()),
            _ if claimant.report.is_clone => Err(RegisterError::Clone {
                original: holder
                    .filter(|it| it.beat.identity != claimant.identity)
                    .map(|it| it.beat.whereabouts()),
            }),
            (_, Some(holder)) if holder.beat.identity.uuid == claimant.identity.uuid => {
                self.check_start(holder, claimant, now)
            }
            (_, Some(holder)) => self.check_other_data(holder, claimant),
            (_, None) => Ok(()),
        }
    }

    /// The claimant has another uuid. Whichever of the two came first, the place belongs to the one that has the rows.
    fn check_other_data(&self, holder: &Entry, claimant: &Beat) -> Result<(), RegisterError> {
        let votes = |beat: &Beat| {
            self.ring
                .voting_members()
                .any(|member| member.id == beat.worker && member.uuid == beat.identity.uuid)
        };
        if !votes(&holder.beat) && (votes(claimant) || holder.is_unvetted()) {
            return Ok(());
        }
        Err(RegisterError::IdInUse {
            id: claimant.worker.clone(),
            holder: holder.beat.identity.uuid.clone(),
            holder_address: holder.beat.whereabouts(),
            claimant: claimant.identity.uuid.clone(),
        })
    }

    /// The claimant has the holder's uuid: it is the same process, its successor, or a clone.
    fn check_start(&self, holder: &Entry, claimant: &Beat, now: Duration) -> Result<(), RegisterError> {
        let (known, claimed) = (holder.beat.identity.boot_generation, claimant.identity.boot_generation);
        let (report, holder_address) = (&holder.beat.report, holder.beat.whereabouts());
        let may_run = holder.may_run(now) && !mutants::on(Mutant::CloneTakesPlace);
        if claimed == known {
            // A snapshot of a machine's memory keeps even the boot generation, but its journal falls behind.
            let is_behind = may_run && claimant.journal_seq < holder.beat.journal_seq;
            return if is_behind { Err(RegisterError::Contested { holder_address }) } else { Ok(()) };
        }
        if holder.is_unvetted() && !claimant.report.is_newcomer {
            return Ok(());
        }
        // An earlier start that has served is no clone. It has been replaced, and may return with a new uuid.
        if claimed < known && !(may_run && claimant.report.is_newcomer) {
            return Err(RegisterError::OutOfDate {
                id: claimant.worker.clone(),
                holder_address,
                known,
                claimed,
            });
        }
        // Both have committed since the claimant's start, which two processes on one database cannot do.
        if report.outlived_generation == Some(claimed) && holder.findings.soundness == Soundness::Sound {
            return Err(RegisterError::Clone { original: Some(holder_address) });
        }
        if may_run { Err(RegisterError::Contested { holder_address }) } else { Ok(()) }
    }

    /// Has the holder asked whether it still runs, if that is what keeps the claimant out.
    pub(crate) fn challenge(&mut self, claimant: &Beat, now: Duration) -> bool {
        let is_contested = self.is_contested(claimant, now);
        if let Some(holder) = self.workers.get_mut(&claimant.worker).filter(|_| is_contested) {
            let rival_generation = claimant.identity.boot_generation;
            holder.challenge.get_or_insert(Challenge { rival_generation, since: now, is_sent: false });
        }
        is_contested
    }

    pub(crate) fn is_contested(&self, claimant: &Beat, now: Duration) -> bool {
        matches!(self.check_claim(claimant, now), Err(RegisterError::Contested { .. }))
    }

    /// The boot generation of a rival that this stream has yet to tell its worker of.
    pub(crate) fn take_challenge(&mut self, id: &WorkerId, session: Session) -> Option<u64> {
        let challenge =
            self.workers.get_mut(id).filter(|entry| entry.session == session)?.challenge.as_mut()?;
        (!std::mem::replace(&mut challenge.is_sent, true)).then_some(challenge.rival_generation)
    }

    /// Records that a stream has ended, so that a restart of its worker need not wait for an answer.
    pub fn hung_up(&mut self, session: Session) {
        if let Some(entry) = self.workers.values_mut().find(|entry| entry.session == session) {
            entry.is_connected = false;
        }
    }

    /// Records a refusal. A process that was registered loses its place, unless it is the refusal of a stream only.
    pub(super) fn refuse(&mut self, beat: Beat, error: RegisterError, now: Duration) -> RegisterError {
        let is_registered =
            self.workers.get(&beat.worker).is_some_and(|entry| entry.beat.identity == beat.identity);
        if is_registered && matches!(error, RegisterError::Clone { .. } | RegisterError::Foreign(_)) {
            self.workers.remove(&beat.worker);
            self.detector.forget(&beat.worker);
        }
        self.forget_refusal(&beat, now);
        if self.refusals.len() < REFUSALS_MAX {
            self.refusals.push(Refusal { beat, error: error.clone(), at: now });
        }
        error
    }

    /// Also forgets those that have expired.
    pub(super) fn forget_refusal(&mut self, beat: &Beat, now: Duration) {
        self.refusals.retain(|refusal| now < refusal.at + REFUSAL_LIFETIME && !refusal.is_of(beat));
    }

    fn refusals(&self, now: Duration) -> impl Iterator<Item = &Refusal> {
        self.refusals.iter().filter(move |refusal| now < refusal.at + REFUSAL_LIFETIME)
    }

    pub(crate) fn refusal_of(&self, beat: &Beat, now: Duration) -> Option<&RegisterError> {
        self.refusals(now).find(|refusal| refusal.is_of(beat)).map(|refusal| &refusal.error)
    }

    /// Sorted by id and address.
    pub fn refused(&self, now: Duration) -> Vec<RefusedWorker> {
        let shown = |Refusal { beat, error, .. }: &Refusal| RefusedWorker {
            id: beat.worker.clone(),
            address: beat.whereabouts(),
            reason: error.to_string(),
        };
        let mut refused: Vec<_> = self.refusals(now).map(shown).collect();
        refused.sort_by(|a, b| (&a.id, &a.address).cmp(&(&b.id, &b.address)));
        refused
    }
}

impl Entry {
    /// Whether it can be asked, and has not failed to answer.
    fn may_run(&self, now: Duration) -> bool {
        let is_silent = self.challenge.is_some_and(|challenge| now >= challenge.since + ANSWER_TIMEOUT);
        self.beat.report.knows_identity() && self.is_connected && !is_silent
    }

    fn is_unvetted(&self) -> bool {
        self.findings.holds.is_none() && self.beats >= BEATS_UNVETTED
    }
}
