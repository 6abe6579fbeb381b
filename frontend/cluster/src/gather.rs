//! Gathers what the status shows: from membership, links, cores and healing.

use std::collections::HashSet;
use std::time::Duration;

use tercet_common::{PARTITIONS, PartitionId};
use tercet_coordinator::status::{
    Breaker, ClusterStatus, DamageStatus, NextFailure, PartitionStatus, Role, WorkerStatus,
};
use tercet_core::WorkerIx;
use tercet_core::transactions::names;
use tercet_membership::beat::Identity;
use tercet_membership::{Health, MembersView, Standing, WorkerView};
use tercet_monitoring::jobs::JobStatus;
use tercet_monitoring::symptom::Symptom;
use tercet_retry::breaker::BreakerState;
use tercet_ring::quorum::majority;
use tercet_ring::ring_config::Assignment;
use tercet_ring::{Member, RingConfig};

use crate::roster::RingState;
use crate::{Cluster, Formed};

/// What a silent worker has last said counts for this long.
const SYMPTOM_AGE_MAX: Duration = Duration::from_secs(6);

pub(super) fn status(cluster: &Cluster) -> ClusterStatus {
    let formed = cluster.formed();
    let ring = formed.map(Formed::ring);
    let mut members = cluster.membership.members_now();
    members.workers.retain(|worker| !worker.is_removed);
    let mut workers: Vec<WorkerStatus> = members
        .workers
        .iter()
        .map(|it| worker(it.clone(), cluster.membership.clock_skew_of(&it.id)))
        .collect();
    let mut survey = Survey::default();
    if let (Some(formed), Some(ring)) = (formed, &ring) {
        survey = Survey::of(formed, ring);
        let damage = |member: &Member| members.get(&member.id)?.seen.as_ref()?.report.damage;
        let damage: Vec<_> = ring.config.members.iter().map(damage).collect();
        if damage.iter().flatten().any(|damage| damage.partitions() > 0) {
            let is_damaged = |ix: usize, id| damage[ix].is_some_and(|damage| damage.is_in(id));
            survey.add_damage(&ring.config, &formed.up(ring), is_damaged);
        }
        let works =
            |member: &Member| members.get(&member.id)?.seen.as_ref().map(|seen| !seen.report.work_fails);
        if ring.config.members.iter().any(|member| works(member) == Some(false)) {
            let up = ring.config.members.iter().zip(formed.up(ring));
            let writing: Vec<_> = up.map(|(member, is_up)| is_up && works(member) == Some(true)).collect();
            survey.add_failed_writes(Survey::count(&ring.config, &writing));
        }
        let ownership = ring.config.ownership();
        for worker in &mut workers {
            let Some(member) = ring.config.index_of(&worker.id) else { continue };
            if let Some(link) = formed.link(ring, member) {
                worker.link_error = link.error();
                worker.breaker = match link.breaker_state() {
                    _ if !link.is_connected() => Breaker::Disconnected,
                    BreakerState::Closed => Breaker::Closed,
                    BreakerState::Open => Breaker::Open,
                    BreakerState::HalfOpen => Breaker::HalfOpen,
                };
            }
            if worker.role == Role::Member && ring.config.members[member].leaving {
                worker.role = Role::Leaving;
            }
            // Copies are placed by the ring's zone, whatever the worker reports.
            worker.zone.clone_from(&ring.config.members[member].zone);
            worker.partitions = ownership[member].replicas;
            worker.primary_partitions = ownership[member].primaries;
        }
    }
    let config = ring.as_ref().map(|ring| &ring.config);
    let (ring_status, healing) = cluster.healing.status();
    let stall = cluster.is_stalled().then(|| {
        format!(
            "commands on slots {} wait, and none has succeeded for {:?}",
            cluster.partitions, cluster.config.slow_timeout
        )
    });
    ClusterStatus {
        cluster_id: cluster.config.cluster_id.clone(),
        identity: config.and_then(|config| Some(config.identity?.to_string())),
        refused_workers: cluster.membership.refused_workers(),
        ready: cluster.is_recovered() && survey.partitions.unavailable == 0 && stall.is_none(),
        stalls: stall.into_iter().collect(),
        symptoms: members.workers.iter().flat_map(symptoms).collect(),
        jobs: Some(jobs(cluster, &members)),
        conditions: None,
        epoch: config.map_or(0, |config| config.epoch.0),
        incarnation: format!("{:016x}", cluster.me.0),
        uptime_seconds: cluster.origin.elapsed().as_secs(),
        expired_keys: cluster.expired_keys(),
        replicas: config.map_or(tercet_ring::ring::REPLICAS, |config| config.replicas),
        workers,
        partitions: survey.partitions,
        ring: ring_status,
        healing,
        next_failure: survey.next_failure,
        frontends: Vec::new(),
        loads: Vec::from_iter(cluster.shard_load()),
        pressure: Vec::new(),
        replication: Default::default(),
        damaged: cluster.damaged_keys(),
        indexes: cluster.hub.changes().index_statuses(cluster.partitions),
        archive: cluster.archive.status(),
        start_obstacles: cluster
            .membership
            .membership()
            .obstacle()
            .into_iter()
            .chain(
                formed
                    .zip(ring)
                    .into_iter()
                    .flat_map(|(formed, ring)| start_obstacles(cluster, formed, &ring)),
            )
            .collect(),
    }
}

/// Lists this frontend's jobs, and those of the workers that are not dead.
fn jobs(cluster: &Cluster, members: &MembersView) -> Vec<JobStatus> {
    let name = cluster.config.name.clone().or_else(|| cluster.config.advertise.clone());
    let name = name.unwrap_or_else(|| cluster.membership.reached_at().to_string());
    let mut jobs = tercet_coordinator::jobs::list(cluster.hub.scheduler(), &name);
    let workers = members.workers.iter().filter(|worker| worker.health != Health::Dead);
    jobs.extend(workers.flat_map(|worker| &worker.seen).flat_map(|seen| &seen.jobs).cloned());
    jobs
}

fn symptoms(worker: &WorkerView) -> impl Iterator<Item = Symptom> {
    let seen = worker.seen.iter().filter(|seen| worker.health == Health::Alive || seen.age < SYMPTOM_AGE_MAX);
    seen.flat_map(|seen| &seen.symptoms).map(|symptom| symptom.clone().of(&worker.id))
}

/// See [`ClusterStatus::start_obstacles`].
fn start_obstacles(cluster: &Cluster, formed: &Formed, ring: &RingState) -> Vec<String> {
    let up = formed.up(ring);
    let is_up = |worker| ring.workers.iter().zip(&up).any(|(other, up)| *other == worker && *up);
    let describe = |(what, id): (&str, PartitionId)| {
        let missing =
            ring.config.assignment(id).everyone().into_iter().map(usize::from).filter(|at| !up[*at]);
        let missing: Vec<_> = missing.map(|at| ring.config.members[at].id.as_str()).collect();
        format!(
            "no frontend can start: the partition of {what} has no quorum without {}",
            missing.join(" and ")
        )
    };
    let flushed = (!cluster.numbering.layout().shown_retired(cluster.config.databases).is_empty())
        .then(|| "no frontend can start: a flushed database has to be emptied first".to_owned());
    let damaged = cluster.transactor.damaged_at_start().map(|what| {
        format!(
            "no frontend can start: {what} is damaged beyond repair; unless a newer release has written it, \
             `tercet recover` is the way out"
        )
    });
    let needed =
        [("the transaction log", cluster.names().partition()), ("the users", names::users().partition())];
    needed
        .into_iter()
        .filter(|(_, id)| !ring.group(*id).is_quorum(is_up))
        .map(describe)
        .chain(flushed)
        .chain(damaged)
        .collect()
}

/// The workers that vote, are copying nothing, and lack no write that this frontend knows of.
pub(super) fn caught_up(cluster: &Cluster, ring: &RingState, members: &MembersView) -> Vec<Identity> {
    let joining_replicas: HashSet<u16> = ring
        .config
        .partitions
        .iter()
        .filter(|row| row.is_joint())
        .flat_map(Assignment::joining_replicas)
        .collect();
    let identity = |(nth, (member, worker)): (u16, (&Member, &WorkerIx))| {
        let view = members.get(&member.id).filter(|view| view.standing == Standing::Member)?;
        let seen = view.seen.as_ref().filter(|seen| member.is(&view.id, &seen.identity.uuid))?;
        (!joining_replicas.contains(&nth)
            && cluster.is_available(*worker)
            && cluster.repairs_of(*worker).is_done
            && !cluster.healing.others.lock().behind.contains(&member.id))
        .then(|| seen.identity.clone())
    };
    (0..).zip(ring.config.members.iter().zip(&ring.workers)).filter_map(identity).collect()
}

/// How many partitions are reachable, now and after one more failure.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) partitions: PartitionStatus,
    pub(super) next_failure: NextFailure,
}

impl Survey {
    pub(super) fn of(formed: &Formed, ring: &RingState) -> Self {
        let up = formed.up(ring);
        let mut survey = Self::count(&ring.config, &up);
        survey.partitions.owned = formed.owned();
        survey
    }

    /// `up`: which members can be asked.
    fn count(config: &RingConfig, up: &[bool]) -> Self {
        let mut status = PartitionStatus { total: usize::from(PARTITIONS), ..PartitionStatus::default() };
        let mut lost = vec![0; config.members.len()];
        let reaches = |ix: &u16| up[usize::from(*ix)];
        let reached = |set: &[u16]| set.iter().filter(|ix| reaches(ix)).count();
        for row in &config.partitions {
            let (old, new) = (row.replicas.as_slice(), row.next.as_deref());
            status.moving += usize::from(row.is_joint());
            let copies = reached(old);
            status.under_replicated += usize::from(copies < config.replicas.min(config.members.len()));
            // How many more replicas each set can lose; `None` if it has no majority.
            let old_margin = copies.checked_sub(majority(old.len()));
            let new_margin = new.map_or(old_margin, |new| reached(new).checked_sub(majority(new.len())));
            if old_margin.is_none() || new_margin.is_none() {
                status.unavailable += 1;
            } else if old_margin == Some(0) || new_margin == Some(0) {
                for ix in row.everyone().into_iter().filter(reaches) {
                    let is_needed = (old_margin == Some(0) && old.contains(&ix))
                        || (new_margin == Some(0) && new.is_some_and(|new| new.contains(&ix)));
                    lost[usize::from(ix)] += usize::from(is_needed);
                }
            }
        }
        let worst = (0..lost.len()).max_by_key(|ix| (lost[*ix], std::cmp::Reverse(*ix)));
        let next_failure = match worst.filter(|ix| lost[*ix] > 0) {
            Some(ix) => {
                NextFailure { worker: Some(config.members[ix].id.clone()), partitions: lost[ix], impaired: 0 }
            }
            None => NextFailure::default(),
        };
        Self { partitions: status, next_failure }
    }

    /// Takes a survey without the workers that are asked although their work fails.
    fn add_failed_writes(&mut self, writing: Self) {
        self.partitions.unwritable =
            writing.partitions.unavailable.saturating_sub(self.partitions.unavailable);
        self.partitions.under_replicated = writing.partitions.under_replicated;
        self.next_failure = writing.next_failure;
    }

    /// Counts the impaired partitions. A failure that costs whole partitions remains the worst one.
    fn add_damage(
        &mut self,
        config: &RingConfig,
        up: &[bool],
        is_damaged: impl Fn(usize, PartitionId) -> bool,
    ) {
        let mut impaired = vec![0; config.members.len()];
        for id in PartitionId::all() {
            let replicas = || config.assignment(id).replicas.iter().map(|ix| usize::from(*ix));
            let (all, quorum) = (replicas().count(), majority(replicas().count()));
            let is_impaired = |failed: Option<usize>| {
                let left = || replicas().filter(|ix| up[*ix] && Some(*ix) != failed);
                (quorum..all).contains(&left().count())
                    && left().filter(|ix| !is_damaged(*ix, id)).count() < quorum
            };
            match is_impaired(None) {
                true => self.partitions.impaired += 1,
                false => replicas().for_each(|ix| impaired[ix] += usize::from(is_impaired(Some(ix)))),
            }
        }
        let worst = match &self.next_failure.worker {
            Some(worker) => config.index_of(worker),
            None => (0..impaired.len()).rev().filter(|ix| impaired[*ix] > 0).max_by_key(|ix| impaired[*ix]),
        };
        if let Some(ix) = worst {
            self.next_failure.worker = Some(config.members[ix].id.clone());
            self.next_failure.impaired = impaired[ix];
        }
    }
}

/// A worker's status from membership. The caller adds placement and breaker state.
fn worker(worker: WorkerView, clock_skew_seconds: i64) -> WorkerStatus {
    let seen = worker.seen.as_ref();
    WorkerStatus {
        address: seen.map(|s| s.address.clone()),
        zone: seen.map(|s| s.zone.clone()).unwrap_or_default(),
        health: worker.health,
        breaker: Breaker::Disconnected,
        link_error: None,
        was_drained: worker.was_drained,
        heartbeat_age_ms: seen.map(|s| s.age.as_millis() as u64),
        last_heartbeat_ms: seen.map(|s| s.last_beat.0),
        database_commits: seen.map(|s| s.report.database_commits),
        // A worker reports 0 until it has measured a commit.
        commit_micros: seen.map(|s| s.report.commit_micros).filter(|micros| *micros > 0),
        write_backlog: seen.map(|s| s.report.write_backlog),
        disk_free_bytes: seen.filter(|s| s.report.disk_total_bytes > 0).map(|s| s.report.disk_free_bytes),
        keys: seen.map(|s| s.report.keys),
        version: seen.map(|s| s.version.clone()),
        role: role(worker.standing),
        partitions: 0,
        primary_partitions: 0,
        damage: seen.and_then(|s| s.report.damage).map(|damage| DamageStatus {
            partitions: damage.partitions(),
            copies: damage.copies,
            found: damage.found,
            rebuilds: damage.rebuilds,
            last_found_seconds: damage.last_found_seconds,
            is_database_down: seen.is_some_and(|s| !s.report.database_commits),
        }),
        clock_skew_seconds,
        id: worker.id,
    }
}

fn role(standing: Standing) -> Role {
    match standing {
        Standing::Spare => Role::Spare,
        Standing::Joining => Role::Joining,
        Standing::Member => Role::Member,
        Standing::Replaced | Standing::Lost => Role::Replaced,
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Epoch, WorkerId};
    use tercet_core::Group;

    use super::*;

    fn config() -> RingConfig {
        let member = |n: usize| tercet_ring::Member::named(WorkerId::new(&format!("w{n}")).unwrap(), 32, "");
        RingConfig::new("c", Epoch(1), 3, (1..=4).map(member).collect()).unwrap()
    }

    #[test]
    fn the_cost_of_the_next_failure_is_told() {
        let config = config();
        let well = Survey::count(&config, &[true; 4]);
        assert_eq!((well.partitions.under_replicated, well.next_failure), (0, NextFailure::default()));

        let one_gone = Survey::count(&config, &[true, true, true, false]);
        let of_w4 = config.ownership()[3].replicas;
        assert_eq!((one_gone.partitions.under_replicated, one_gone.partitions.unavailable), (of_w4, 0));
        assert!(one_gone.next_failure.worker.is_some() && one_gone.next_failure.partitions > 0);

        let two_gone = Survey::count(&config, &[true, true, false, false]);
        assert!(two_gone.partitions.unavailable > 0);
    }

    #[test]
    fn a_joint_partition_needs_both_of_its_sets() {
        let mut config = config();
        config.partitions[0].replicas = [0, 1, 2].into_iter().collect();
        config.partitions[0].next = Some([0, 1, 3].into_iter().collect());
        let survey = Survey::count(&config, &[true, true, false, false]);
        let alone = |up: &[bool]| {
            let mut config = config.clone();
            config.partitions.iter_mut().skip(1).for_each(|row| row.replicas = [0].into_iter().collect());
            Survey::count(&config, up).partitions.unavailable
        };
        assert_eq!(survey.partitions.moving, 1);
        assert_eq!(alone(&[true, true, false, false]), 0);
        assert_eq!(alone(&[true, false, true, false]), 1, "one of the new set is not enough");
    }

    #[test]
    fn the_survey_agrees_with_the_quorums_of_the_core() {
        let set = |bits: u16| (0..4u16).filter(move |ix| bits & (1 << *ix) != 0);
        let mut config = config();
        for (old, new) in (1..16).flat_map(|old| (0..16).map(move |new| (old, new))) {
            let group = Group {
                epoch: Epoch(1),
                replicas: set(old).collect(),
                next: (new > 0).then(|| set(new).collect()),
            };
            let Group { epoch, replicas, next } = group.clone();
            config.partitions = vec![Assignment { epoch, replicas, next }];
            for up in 0..16 {
                let is_up = |ix: u16| set(up).any(|other| other == ix);
                let survey = Survey::count(&config, &[0, 1, 2, 3].map(is_up));
                let has_quorum = group.is_quorum(is_up);
                let needed =
                    set(up).find(|lost| has_quorum && !group.is_quorum(|ix| ix != *lost && is_up(ix)));
                let worker = needed.map(|ix| config.members[usize::from(ix)].id.clone());
                let expected = NextFailure { worker, partitions: usize::from(needed.is_some()), impaired: 0 };
                assert_eq!(survey.partitions.unavailable, usize::from(!has_quorum), "{group:?}, {up:04b}");
                assert_eq!(survey.next_failure, expected, "{group:?}, {up:04b}");
            }
        }
    }

    #[test]
    fn a_damaged_replica_is_not_a_full_copy() {
        let mut config = config();
        config.partitions[0].replicas = [0, 1, 2].into_iter().collect();
        let survey = |up: [bool; 4]| {
            let mut survey = Survey::count(&config, &up);
            survey.add_damage(&config, &up, |ix, id| ix == 0 && id == PartitionId::MIN);
            survey
        };
        let (all_up, worker) = (survey([true; 4]), WorkerId::new("w2").ok());
        assert_eq!(all_up.partitions.impaired, 0);
        assert_eq!(all_up.next_failure, NextFailure { worker, partitions: 0, impaired: 1 });
        assert_eq!(survey([true, false, true, true]).partitions.impaired, 1);
        assert_eq!(survey([false, true, true, true]).partitions.impaired, 0);
    }
}
