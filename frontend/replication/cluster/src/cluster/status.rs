//! Gathers what the status shows: from membership, links, cores and healing.

use std::collections::HashSet;
use std::time::Duration;

use tercet_common::{Database, PartitionId};
use tercet_coordinator::KeyCount;
use tercet_coordinator::status::{
    Breaker, ClusterStatus, DamageStatus, Role, ShardLoad, SizeLimitStatus, WorkerStatus,
};
use tercet_core::WorkerIx;
use tercet_core::transactions::names;
use tercet_membership::beat::Identity;
use tercet_membership::{Health, MembersView, Standing, WorkerView};
use tercet_monitoring::jobs::JobStatus;
use tercet_monitoring::symptom::Symptom;
use tercet_retry::breaker::BreakerState;
use tercet_ring::ring_config::Assignment;
use tercet_ring::{ClusterIdentity, Member};

use super::Cluster;
use crate::roster::RingState;
use crate::survey::Survey;

/// What a silent worker has last said counts for this long.
const SYMPTOM_AGE_MAX: Duration = Duration::from_secs(6);

impl Cluster {
    /// Returns the clients' databases that had stored keys at the last count, in ascending order.
    pub fn databases_with_keys(&self) -> Vec<Database> {
        let layout = self.context.numbering.layout();
        let counts = self.census.last().unwrap_or_default().into_iter();
        let filled = counts.filter(|(stored, count)| count.live > 0 && !layout.retired.contains(stored));
        let mut shown = Vec::from_iter(filled.map(|(stored, _)| layout.numbering.shown(stored)));
        shown.retain(|database| database.get() < self.config.databases);
        shown.sort_unstable();
        shown
    }

    pub fn status(&self) -> ClusterStatus {
        let (context, ring) = (&self.context, self.workers.ring());
        let mut members = self.membership.members_now();
        members.workers.retain(|worker| !worker.is_removed);
        let mut workers: Vec<WorkerStatus> = members
            .workers
            .iter()
            .map(|it| worker(it.clone(), self.membership.clock_skew_of(&it.id)))
            .collect();
        let mut survey = Survey::default();
        if let Some(ring) = &ring {
            survey = Survey::of(ring, &self.cores);
            let damage = |member: &Member| members.get(&member.id)?.seen.as_ref()?.report.damage;
            let damage: Vec<_> = ring.config.members.iter().map(damage).collect();
            if damage.iter().flatten().any(|damage| damage.partitions() > 0) {
                let is_damaged = |ix: usize, id| damage[ix].is_some_and(|damage| damage.is_in(id));
                survey.add_damage(&ring.config, &ring.up(), is_damaged);
            }
            let works =
                |member: &Member| members.get(&member.id)?.seen.as_ref().map(|seen| !seen.report.work_fails);
            if ring.config.members.iter().any(|member| works(member) == Some(false)) {
                let up = ring.config.members.iter().zip(ring.up());
                let writing: Vec<_> =
                    up.map(|(member, is_up)| is_up && works(member) == Some(true)).collect();
                survey.add_failed_writes(Survey::count(&ring.config, &writing));
            }
            let server = |member: &Member| {
                let seen = members.get(&member.id)?.seen.as_ref()?;
                seen.report.database_server.filter(|_| member.is(&member.id, &seen.identity.uuid))
            };
            survey.add_servers(
                &ring.config,
                &ring.up(),
                &Vec::from_iter(ring.config.members.iter().map(server)),
            );
            let ownership = ring.config.ownership();
            for worker in &mut workers {
                let Some(member) = ring.config.index_of(&worker.id) else { continue };
                let link = &ring.links[member];
                worker.link_error = link.error();
                worker.breaker = match link.breaker_state() {
                    _ if !link.is_connected() => Breaker::Disconnected,
                    BreakerState::Closed => Breaker::Closed,
                    BreakerState::Open => Breaker::Open,
                    BreakerState::HalfOpen => Breaker::HalfOpen,
                };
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
        let identity = self.home.identity().map(ClusterIdentity).or_else(|| config?.identity);
        let (ring_status, healing) = self.healing.progress.status();
        let stall = self.traffic.is_stalled().then(|| {
            format!(
                "commands on slots {} wait, and none has succeeded for {:?}",
                self.partitions, self.config.slow_timeout
            )
        });
        let mut obstacles = Vec::from_iter(self.membership.membership().obstacle());
        obstacles.extend(ring.iter().flat_map(|ring| start_obstacles(self, ring)));
        ClusterStatus {
            cluster_id: self.config.cluster_id.clone(),
            identity: identity.map(|identity| identity.to_string()),
            refused_workers: self.membership.refused_workers(),
            ready: context.readiness.is_serving() && survey.partitions.unavailable == 0 && stall.is_none(),
            stalls: stall.into_iter().collect(),
            symptoms: members.workers.iter().flat_map(symptoms).collect(),
            jobs: jobs(self, &members),
            conditions: None,
            epoch: config.map_or(0, |config| config.epoch.0),
            incarnation: format!("{:016x}", context.me.0),
            uptime_seconds: context.origin.elapsed().as_secs(),
            expired_keys: self.traffic.expired_keys(),
            replicas: config.map_or(0, |config| config.copies()),
            one_database: self.config.has_one_database,
            standbys: Vec::new(),
            size_limit: SizeLimitStatus::of(&context.hub),
            cache: None,
            workers,
            partitions: survey.partitions.shown(self.config.has_one_database),
            ring: ring_status,
            healing,
            next_failure: survey.next_failure,
            shared_servers: survey.shared_servers,
            frontends: Vec::new(),
            loads: Vec::from_iter(shard_load(self)),
            pressure: Vec::new(),
            replication: Default::default(),
            damaged: self.damaged.status(context),
            indexes: context.hub.changes().index_statuses(self.partitions),
            archive: self.archive.status(),
            start_obstacles: obstacles,
        }
    }
}

/// Returns the shard's size and rate, or `None` until this frontend has counted its keys.
pub(super) fn shard_load(cluster: &Cluster) -> Option<ShardLoad> {
    let (mut total, retired) = (KeyCount::default(), cluster.context.numbering.layout().retired);
    let counts = cluster.census.last()?.into_iter();
    counts.filter(|(stored, _)| !retired.contains(stored)).for_each(|(_, count)| total += count);
    Some(ShardLoad {
        first_slot: *cluster.partitions.slots().start(),
        keys: total.live,
        bytes: total.bytes,
        operations_per_second: cluster.traffic.per_second(),
    })
}

/// Lists this frontend's jobs, and those of the workers that are not dead.
fn jobs(cluster: &Cluster, members: &MembersView) -> Vec<JobStatus> {
    let name = cluster.config.name.clone().or_else(|| cluster.config.advertise.clone());
    let name = name.unwrap_or_else(|| cluster.membership.reached_at().to_string());
    let mut jobs = tercet_coordinator::jobs::list(cluster.context.hub.scheduler(), &name);
    let workers = members.workers.iter().filter(|worker| worker.health != Health::Dead);
    jobs.extend(workers.flat_map(|worker| &worker.seen).flat_map(|seen| &seen.jobs).cloned());
    jobs
}

fn symptoms(worker: &WorkerView) -> impl Iterator<Item = Symptom> {
    let seen = worker.seen.iter().filter(|seen| worker.health == Health::Alive || seen.age < SYMPTOM_AGE_MAX);
    seen.flat_map(|seen| &seen.symptoms).map(|symptom| symptom.clone().of(&worker.id))
}

/// See [`ClusterStatus::start_obstacles`].
fn start_obstacles(cluster: &Cluster, ring: &RingState) -> Vec<String> {
    let up = ring.up();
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
    let flushed = (!cluster.context.numbering.layout().shown_retired(cluster.config.databases).is_empty())
        .then(|| "no frontend can start: a flushed database has to be emptied first".to_owned());
    let damaged = cluster.transactor.damaged_at_start().map(|what| {
        format!(
            "no frontend can start: {what} is damaged beyond repair; unless a newer release has written it, \
             `tercet recover` is the way out"
        )
    });
    let needed = [
        ("the transaction log", cluster.context.numbering.names().partition()),
        ("the users", names::users().partition()),
    ];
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
            && cluster.workers.is_available(*worker)
            && cluster.repairs.standing_with(&cluster.cores, *worker).is_done
            && !cluster.healing.others.lock().behind.contains(&member.id))
        .then(|| seen.identity.clone())
    };
    (0..).zip(ring.config.members.iter().zip(&ring.workers)).filter_map(identity).collect()
}

/// A worker's status from membership. The caller adds placement and breaker state.
fn worker(worker: WorkerView, clock_skew_seconds: i64) -> WorkerStatus {
    let seen = worker.seen.as_ref();
    WorkerStatus {
        address: seen.map(|s| s.address.clone()),
        zone: seen.map_or_default(|s| s.zone.clone()),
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
