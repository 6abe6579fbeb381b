//! Chooses the cluster that this frontend serves, and checks which workers belong to it. Pure.
//!
//! A worker's ring register and high-water marks can move every partition, and make every other worker count
//! as lost. So neither reaches the proposer or the witnesses until the worker is *vetted*. See
//! `docs/protocol/machines.md#cluster-identity`.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::Epoch;
use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::HighWaterMark;
use tercet_ring::quorum::majority;
use tercet_ring::{ClusterIdentity, Member, RingConfig};

use super::founding::SERVER_ADVICE;
use super::{Known, RingManager};
use crate::members::{Registered, Standing};

/// The divisor of the witness timeout that gives how long a worker with a doubted history waits for the voters to be
/// read again. The wait is shorter because that worker may itself be the missing witness.
const DOUBT_SHARE: u32 = 3;

/// Why a worker cannot be part of this frontend's cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Foreign {
    #[error("its data belongs to another cluster ({}), not to this one ({})", named(*theirs), named(*ours))]
    OtherCluster { theirs: Option<ClusterIdentity>, ours: Option<ClusterIdentity> },
    #[error(
        "its data tells of changes that most workers never made: it has run in a copy of this cluster, or \
         they were restored from snapshots"
    )]
    Diverged,
    #[error(
        "it has data but no ring configuration, and this cluster was founded without it: the data may be the last \
         copy of another cluster, which `tercet recover` can save"
    )]
    UnclaimedRows,
    #[error("it would share its PostgreSQL server with another worker; {SERVER_ADVICE}")]
    SharedServer,
}

pub(super) fn named(identity: Option<ClusterIdentity>) -> String {
    identity.map_or_else(|| "no identity".to_owned(), |identity| format!("identity {identity}"))
}

/// The state of a worker that is not vetted yet. Its answers are held here and in [`Known::state`] until it is found to
/// belong to this cluster.
#[derive(Debug, Default)]
pub(super) struct Vetting {
    /// The high-water marks that the worker has stored about the others; `None` until it has answered.
    pub(super) marks: Option<Vec<HighWaterMark>>,
    /// Whether the worker's ring register has to be read again.
    pub(super) is_stale: bool,
    /// The time at which the worker's history was first doubted, and the number of the last call made by then. Only the
    /// voters' answers to later calls count against the worker.
    doubted: Option<(Duration, u64)>,
}

impl Known {
    pub(super) fn decided(&self) -> Option<&Arc<RingConfig>> {
        self.state.as_ref()?.decided.as_ref()
    }

    /// Whether the worker's register has been read, and holds either no configuration or one of the same cluster as
    /// `config`.
    fn fits(&self, config: &RingConfig) -> bool {
        self.is_blank() || self.decided().is_some_and(|own| own.is_same_cluster(config))
    }

    /// Whether the worker has voted for a successor of `config` in the same cluster, or knows of a decided one.
    pub(super) fn has_gone_past(&self, config: &RingConfig) -> bool {
        let next = Epoch(config.epoch.0 + 1);
        self.fits(config)
            && self
                .state
                .as_ref()
                .is_some_and(|state| state.number() >= next || state.vote_for(next).is_some())
    }

    pub(super) fn is_blank(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.decided.is_none())
    }

    /// Whether some cluster has used the worker's data, and the worker has not shown a configuration that says which
    /// one. This is also true while its register has not been read.
    pub(super) fn may_have_unclaimed_rows(&self) -> bool {
        self.data_epoch > Epoch(0) && self.decided().is_none() && !mutants::on(Mutant::FoundedOverRows)
    }

    /// Whether the worker has rows, and its register was read and holds no ring configuration.
    pub(super) fn has_unclaimed_rows(&self) -> bool {
        self.is_blank() && self.may_have_unclaimed_rows()
    }
}

impl RingManager {
    /// Chooses the cluster to serve if none is chosen yet, and vets the workers that have answered. The held-back
    /// answers of a vetted worker go to the proposer and the witnesses.
    pub(super) fn vet(&mut self, workers: &[Registered], now: Duration) {
        for worker in workers {
            if let Some(known) = self.known.get_mut(worker.id()) {
                known.data_epoch = worker.data_epoch;
                known.database_server = worker.database_server;
                known.home = worker.home;
            }
        }
        if self.proposer.decided().is_none() {
            self.take_zones(workers);
            self.choose_cluster(now);
        }
        for worker in workers {
            let foreign =
                self.check_cluster(worker, workers).and_then(|()| self.check_history(worker, workers, now));
            let Some(known) = self.known.get_mut(worker.id()) else { continue };
            known.foreign = foreign.err();
            if let (Ok(true), Some(state)) = (foreign, &known.state)
                && let Some(Vetting { marks: Some(marks), .. }) = known.vetting.take()
            {
                self.proposer.answered(&known.voter, state.clone(), now);
                self.witnesses.recalled(&known.voter, marks);
                self.unjudged = true;
            }
        }
    }

    /// Adopts the configuration of the cluster that this frontend will serve, if one qualifies, and decides whether a
    /// new cluster may be founded. A frontend stores nothing, so it serves the first cluster of which a majority of the
    /// voters has registered.
    fn choose_cluster(&mut self, now: Duration) {
        let may_serve = |config: &&Arc<RingConfig>| match config.voting_members().collect::<Vec<_>>()[..] {
            [only] => self.first.index_of(&only.id).is_some() && self.may_serve_alone(config, only, now),
            ref voters => self.present(config).count() >= majority(voters.len()),
        };
        // The oldest configuration of the cluster will do. A worker that is ahead of it has to be vetted.
        let candidates = self.candidates().into_iter().filter(may_serve);
        let chosen =
            candidates.max_by_key(|config| (self.present(config).count(), Reverse(config.epoch))).cloned();
        let may_found = self.nothing_forbids_founding();
        self.unjudged |= std::mem::replace(&mut self.may_found, may_found) != may_found;
        if let Some(chosen) = chosen {
            // Workers that were trusted to found a new cluster have to be judged again, against the chosen one.
            self.proposer.adopt(&chosen);
            self.known.values().for_each(|known| self.proposer.trust(&known.voter, false, now));
            self.unjudged = true;
        }
    }

    /// Whether a configuration with a single voter, `only`, may be served.
    ///
    /// One machine is a majority of itself. But its database may have been restored to the time before the cluster grew,
    /// and only the other listed workers can tell. Waiting for some time would prove nothing, unless an operator has
    /// given them up with `tercet recover`, and the database has not been restored from a dump since.
    fn may_serve_alone(&self, config: &RingConfig, only: &Member, now: Duration) -> bool {
        let listed = |member: &Member| self.known.get(&member.id);
        let agrees = |member: &Member| listed(member).is_some_and(|known| known.fits(config));
        let is_outdated =
            self.first.members.iter().filter_map(listed).filter_map(Known::decided).any(|theirs| {
                theirs.is_same_cluster(config)
                    && theirs.epoch > config.epoch
                    && theirs.voting_members().count() > 1
            });
        let is_recovered = config
            .identity
            .zip(listed(only))
            .is_some_and(|(identity, only)| identity.was_recovered_in(only.home));
        let may_give_up = is_recovered || mutants::on(Mutant::LoneWorkerBelieved);
        !is_outdated && (self.first.has_majority(agrees) || may_give_up && now >= self.waits.witness)
    }

    /// Returns the decided configurations that the registered workers have stored, from which the cluster to serve is
    /// chosen.
    fn candidates(&self) -> Vec<&Arc<RingConfig>> {
        let mut configs: Vec<_> = self.known.values().filter_map(Known::decided).collect();
        configs.dedup_by(|a, b| a.epoch == b.epoch && a.is_same_cluster(b));
        configs
    }

    /// Returns the voters of `config` that have registered with their own data, and belong to no other cluster.
    pub(super) fn present<'a>(&'a self, config: &'a RingConfig) -> impl Iterator<Item = &'a Member> {
        config.voting_members().filter(|member| {
            let known =
                self.known.get(&member.id).filter(|known| member.is(&known.voter.id, &known.voter.uuid));
            known.is_some_and(|known| known.fits(config))
        })
    }

    /// Returns the stored configuration with the most registered voters while no cluster is chosen, and `None`
    /// afterwards.
    pub(super) fn awaited(&self) -> Option<&Arc<RingConfig>> {
        let candidates = self.proposer.decided().is_none().then(|| self.candidates())?;
        candidates.into_iter().max_by_key(|config| (self.present(config).count(), config.epoch))
    }

    /// Fails if the worker belongs to another cluster than the chosen one, has rows of an unknown cluster, or is new
    /// and on another worker's server.
    fn check_cluster(&self, worker: &Registered, workers: &[Registered]) -> Result<(), Foreign> {
        let Some(ours) = self.proposer.decided() else { return Ok(()) };
        let known = self.known.get(worker.id()).filter(|known| known.vetting.is_some());
        // A member without which an earlier release has founded the cluster counts as a replica at once, with whatever
        // rows it brings.
        let takes_open_seat =
            || ours.members.iter().any(|member| member.id == *worker.id() && member.uuid.is_empty());
        match known.and_then(Known::decided) {
            _ if mutants::on(Mutant::ForeignWorkerBelieved) => Ok(()),
            Some(theirs) if !theirs.is_same_cluster(ours) => {
                Err(Foreign::OtherCluster { theirs: theirs.identity, ours: ours.identity })
            }
            None if known.is_some_and(Known::has_unclaimed_rows) && takes_open_seat() => {
                Err(Foreign::UnclaimedRows)
            }
            _ if self.crowds_server(worker, workers, ours) => Err(Foreign::SharedServer),
            _ => Ok(()),
        }
    }

    /// Checks the worker's history against the voters'. Returns `Ok(true)` if its register and marks can be believed,
    /// `Ok(false)` if more answers are needed, and [`Foreign::Diverged`] if a majority of the voters contradicts it.
    ///
    /// Clones that have run as a cluster of their own have this one's identity, but know of starts and decisions
    /// that never happened here. This frontend may only have missed those, so the voters are read again first.
    fn check_history(
        &mut self,
        worker: &Registered,
        workers: &[Registered],
        now: Duration,
    ) -> Result<bool, Foreign> {
        let Some(
            known @ Known {
                state: Some(state),
                vetting: Some(Vetting { marks: Some(marks), doubted, .. }),
                ..
            },
        ) = self.known.get(worker.id())
        else {
            return Ok(false);
        };
        let Some(ours) = self.proposer.decided() else {
            return Ok(state.decided.is_none() && !known.has_unclaimed_rows());
        };
        let voter = |member: &Member| workers.iter().find(|it| member.is(it.id(), &it.mark.uuid));
        let is_accused = |voter: &Registered| marks.iter().any(|mark| contradicts(mark, voter));
        let number = if known.has_unclaimed_rows() { known.data_epoch } else { state.number() };
        // No configuration can follow ours without the votes of a majority.
        let is_alone_ahead = number > ours.epoch
            && !ours.has_majority(|member| member.id == *worker.id())
            && !self.known.iter().any(|(id, other)| id != worker.id() && other.has_gone_past(ours));
        // A database from before the growth gets ahead without any vote, if `tercet serve` runs on it.
        let has_run_alone = is_alone_ahead && known.decided().is_some_and(|own| own.members.len() == 1);
        // An accused voter that does not serve yet may have been restored, and this may be its only witness.
        let objects = |member: &Member| {
            voter(member).is_some_and(|it| {
                if is_accused(it) {
                    it.standing == Standing::Member
                } else {
                    is_alone_ahead && it.id() != worker.id()
                }
            })
        };
        match *doubted {
            _ if !(is_alone_ahead || ours.has_majority(objects))
                || mutants::on(Mutant::DivergedWorkerBelieved) =>
            {
                Ok(true)
            }
            Some((_, call))
                if ours.has_majority(|member| objects(member) && self.was_read_since(member, call)) =>
            {
                Err(Foreign::Diverged)
            }
            // A voter that does not answer may have voted or restarted.
            Some((since, _)) if now >= since + self.waits.witness / DOUBT_SHARE && !has_run_alone => Ok(true),
            _ => {
                let (since, call) = doubted.unwrap_or((now, self.last_call));
                let unread = self.known.values().filter(|known| known.last_read <= call);
                unread.for_each(|known| self.proposer.revisit(&known.voter));
                if let Some(vetting) =
                    self.known.get_mut(worker.id()).and_then(|known| known.vetting.as_mut())
                {
                    vetting.doubted = Some((since, call));
                }
                Ok(false)
            }
        }
    }

    /// Whether the member has answered a read of its ring register that began after the call with the number `call`.
    pub(super) fn was_read_since(&self, member: &Member, call: u64) -> bool {
        self.known
            .get(&member.id)
            .is_some_and(|known| member.is(&known.voter.id, &known.voter.uuid) && known.last_read > call)
    }
}

/// Whether `mark` has the running worker's uuid but cannot come from its past: the mark has a later boot generation, or
/// an earlier one with a higher journal seq than the worker started with.
fn contradicts(mark: &HighWaterMark, worker: &Registered) -> bool {
    let running = worker.mark.boot_generation;
    mark.uuid == worker.mark.uuid
        && (mark.boot_generation > running
            || mark.boot_generation < running && mark.journal_seq > worker.opened_journal_seq)
}
