//! The one model of health. Pure: the facts of a [`ClusterStatus`] go in, a list of conditions comes out. Status,
//! doctor, the page, `/readyz`, the log and the metric `tercet_condition` show that list, and judge nothing themselves.

mod advice;
mod local;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::{Deserialize, Serialize};
use tercet_monitoring::symptom::{Name, Symptom};

pub use self::local::WORDS;
use crate::replication::ReplicationStatus;
use crate::status::{
    Breaker, ChangeStatus, ClusterStatus, Health, Role, WorkerStatus, counted, server_of, shared_address,
};

/// The value of a condition's `part` when no single process is to blame for it.
pub const CLUSTER: &str = "cluster";

/// Returns the value of `part` for the conditions of the frontend with this name. The name alone may be that
/// of the worker on the same machine.
pub fn frontend_part(name: &str) -> String {
    if name.starts_with("frontend") { name.to_owned() } else { format!("frontend {name}") }
}

/// The replication lag, in milliseconds, above which a follower counts as behind. A failover of the source
/// may cause a shorter lag.
const LAG_MAX_MS: u64 = 30_000;

/// The conditions that make a cluster unready. A full cluster stays ready, so that clients can reach it to
/// delete keys.
const UNREADY: [Name; 4] = [Name::NotServing, Name::QuorumLost, Name::WriteQuorumLost, Name::ShardStalled];

/// A present problem of the cluster or of one of its processes. There is at most one condition for each name
/// and part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{name} ({part}): {cause}")]
pub struct Condition {
    /// The condition's [`Name`] as text, so that the command line can also show the conditions of a later
    /// release.
    pub name: String,
    pub severity: Severity,
    pub part: String,
    pub cause: String,
    pub remedy: String,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Severity {
    /// Clients fail, or data is at risk.
    Critical,
    /// A part of the cluster has failed, but clients are still served.
    Problem,
    /// The condition does no harm yet, but may become a problem.
    Warning,
}

impl Condition {
    pub fn is(&self, name: Name) -> bool {
        self.name == name.as_str()
    }

    pub fn ends_readiness(&self) -> bool {
        UNREADY.into_iter().any(|name| self.is(name))
    }
}

impl ClusterStatus {
    /// Returns the status with its conditions and readiness derived from its facts. A status that has
    /// conditions already is unchanged.
    #[must_use]
    pub fn judged(self) -> Self {
        self.judged_with(None)
    }

    /// Like [`Self::judged`]. A frontend of `tercet up` gives the `template` of the commands that act on its cluster, with
    /// [`WORDS`] in it, and gets advice for a local cluster.
    #[must_use]
    pub fn judged_with(mut self, template: Option<&str>) -> Self {
        if self.conditions.is_none() {
            let mut all = Symptoms(std::mem::take(&mut self.symptoms));
            all.of_service(&self);
            all.of_data(&self);
            all.of_room(&self);
            all.of_replication(&self.replication);
            all.of_frontends(&self);
            self.workers.iter().for_each(|worker| all.of_worker(worker));
            self.conditions = Some(conditions(all.0));
            self.ready = !self.conditions().iter().any(Condition::ends_readiness);
            local::advise(&mut self, template);
        }
        self
    }

    /// The status's conditions, with the worst first. Empty unless the status has been
    /// [judged](Self::judged).
    pub fn conditions(&self) -> &[Condition] {
        self.conditions.as_deref().unwrap_or_default()
    }

    /// Whether the loss of some worker or zone would do harm for lack of disk space.
    pub fn has_unfit_loss(&self) -> bool {
        self.conditions().iter().any(|it| it.is(Name::LossWouldNotFit))
    }

    pub fn worst(&self) -> Option<Severity> {
        self.conditions().first().map(|condition| condition.severity)
    }
}

/// Merges all symptoms with the same name and part into one condition, and sorts the conditions with the
/// worst first.
pub fn conditions(symptoms: Vec<Symptom>) -> Vec<Condition> {
    let mut grouped = BTreeMap::<_, Vec<_>>::new();
    for Symptom { name, part, cause } in symptoms {
        let causes = grouped.entry((advice::of(name).0, name, part)).or_default();
        if !causes.contains(&cause) {
            causes.push(cause);
        }
    }
    let all = grouped.into_iter().map(|((severity, name, part), causes)| Condition {
        name: name.as_str().to_owned(),
        severity,
        part,
        cause: causes.join("; "),
        remedy: advice::of(name).1.to_owned(),
    });
    all.collect()
}

/// The symptom of a voting worker that sends heartbeats, but answers no calls.
pub(crate) fn unreachable(worker: &WorkerStatus) -> Option<Symptom> {
    let is_asked = matches!(worker.role, Role::Member | Role::Leaving) && worker.partitions > 0;
    let address = worker.address.as_ref().filter(|_| is_asked && worker.health == Health::Alive)?;
    let cause = match (worker.breaker, &worker.link_error) {
        (Breaker::Closed, _) => return None,
        (_, Some(error)) => format!("the frontend gets no answers from {address}: {error}"),
        (_, None) => format!("the frontend gets no answers from {address}"),
    };
    Some(Symptom::new(Name::WorkerUnreachable, cause).of(&worker.id))
}

struct Symptoms(Vec<Symptom>);

impl Symptoms {
    fn add(&mut self, name: Name, part: impl Display, cause: impl Display) {
        self.0.push(Symptom::new(name, cause).of(part));
    }

    fn of_service(&mut self, status: &ClusterStatus) {
        let partitions = status.partitions;
        for (name, count, lack, failure) in [
            (Name::QuorumLost, partitions.unavailable, "have no reachable quorum", "does not answer"),
            (
                Name::WriteQuorumLost,
                partitions.unwritable,
                "have no quorum that stores writes",
                "stores no writes",
            ),
            (Name::UnderReplicated, partitions.under_replicated, "lack a replica", "is out of reach"),
        ] {
            if count > 0 && status.one_database {
                self.add(name, CLUSTER, format!("the database {failure}"));
            } else if count > 0 {
                self.add(name, CLUSTER, format!("{count} of {} partitions {lack}", partitions.total));
            }
        }
        if partitions.short_of_workers > 0 {
            let copies = counted(status.replicas as u64, "copy", "copies");
            self.add(
                Name::UnderReplicated,
                CLUSTER,
                format!("keys have only {copies} until more workers have joined"),
            );
        }
        status.stalls.iter().for_each(|stall| self.add(Name::ShardStalled, CLUSTER, stall));
        if status.epoch == 0 && !status.ready {
            let cause = "the cluster has not formed: workers have yet to register, or the active frontend cannot be reached";
            self.add(Name::NotServing, CLUSTER, cause);
        }
        // An obstacle that would keep the next frontend from starting need not stop this one.
        for obstacle in &status.start_obstacles {
            match status.ready {
                true => {
                    self.add(Name::BackgroundWorkFailing, CLUSTER, format!("{obstacle}, so restart none"))
                }
                false if partitions.unavailable > 0 => self.add(Name::QuorumLost, CLUSTER, obstacle),
                false => self.add(Name::NotServing, CLUSTER, obstacle),
            }
        }
        if !status.ready && !self.0.iter().any(|it| UNREADY.contains(&it.name)) {
            self.add(Name::NotServing, CLUSTER, "a frontend is taking over the partitions");
        }
        status.refused_workers.iter().for_each(|worker| self.add(Name::WorkerRefused, &worker.id, worker));
    }

    fn of_data(&mut self, status: &ClusterStatus) {
        for workers in &status.shared_servers {
            let cause = format!("several copies of a key are on one server, {}", server_of(workers));
            self.add(Name::SharedServer, CLUSTER, cause);
        }
        if status.damaged.count > 0 {
            self.add(Name::DamagedKeys, "data", &status.damaged);
        }
        for (id, damage) in status.damaged_workers() {
            self.add(
                if damage.is_unrepaired() { Name::DamageUnrepaired } else { Name::DamageFound },
                id,
                damage,
            );
        }
        if status.partitions.impaired > 0 {
            let partitions = counted(status.partitions.impaired as u64, "partition", "partitions");
            let cause = format!(
                "some keys in {partitions} cannot be read: one replica is damaged and another is away"
            );
            self.add(Name::DamageBlocksKeys, "data", cause);
        }
        if let Some(obstacle) = status.ring.change.as_ref().and_then(ChangeStatus::obstacle) {
            self.add(Name::DamageBlocksKeys, "data", obstacle);
        }
        if let count @ 1.. = status.indexes.iter().filter(|index| index.failure.is_some()).count() {
            let indexes = counted(count as u64, "index", "indexes");
            self.add(Name::SearchImpaired, "search", format!("{indexes} cannot be searched"));
        }
        match &status.archive {
            Some(archive) if archive.problem.is_some() => self.add(Name::ArchiveBehind, "archive", archive),
            Some(archive) if !archive.has_base => self.add(Name::ArchiveWithoutBase, "archive", archive),
            _ => {}
        }
    }

    /// Adds the symptoms that concern disk space. Call it after the workers' own symptoms have been added,
    /// because it looks at them.
    fn of_room(&mut self, status: &ClusterStatus) {
        if let Some(why) = status.ring.waiting.as_ref().filter(|_| status.ring.waits_for_room) {
            self.add(Name::CopyingPaused, CLUSTER, why);
        }
        status.ring.unfit_losses.iter().for_each(|loss| self.add(Name::LossWouldNotFit, CLUSTER, loss));
        let holders = || status.workers.iter().filter(|worker| worker.partitions > 0);
        let is_short = |worker: &&WorkerStatus| {
            self.0.iter().any(|it| it.name == Name::DiskNearlyFull && it.part == worker.id.as_str())
        };
        if let Some(WorkerStatus { id, .. }) = holders().find(is_short).filter(|_| holders().count() > 1) {
            let cause = format!(
                "if another worker failed, commands that add data could get OOM, because the disk of {id} is nearly full"
            );
            self.add(Name::LossWouldNotFit, CLUSTER, cause);
        }
    }

    fn of_replication(&mut self, replication: &ReplicationStatus) {
        let ReplicationStatus { is_demoted, source, followers, absent_sites } = replication;
        if *is_demoted {
            self.add(Name::Demoted, CLUSTER, "it takes no writes, and follows no other cluster");
        }
        if let Some(source) =
            source.as_ref().filter(|source| source.lag_ms.is_none_or(|lag| lag > LAG_MAX_MS))
        {
            self.add(Name::FollowerBehind, CLUSTER, source);
        }
        // A demoted cluster has no writes for its sites, and the one that is promoted leaves it.
        for site in
            absent_sites.iter().filter(|it| !is_demoted && (it.is_dropped || it.absent_ms > LAG_MAX_MS))
        {
            self.add(Name::FollowerGone, "followers", site);
        }
        for follower in followers {
            if follower.lag_ms > LAG_MAX_MS {
                self.add(Name::FollowerBehind, "followers", follower);
            }
            if !follower.lacks.is_empty() {
                let cause = format!("{} is not sent {}", follower.name(), follower.lacked());
                self.add(Name::FollowerIncomplete, "followers", cause);
            }
        }
    }

    fn of_frontends(&mut self, status: &ClusterStatus) {
        for frontend in &status.frontends {
            self.of_clock(frontend_part(&frontend.name), frontend.clock_skew_seconds);
        }
        if let Some(shared) = shared_address(&status.frontends).filter(|_| status.is_sharded()) {
            self.add(Name::SharedAddress, "frontends", shared);
        }
        let versions = status.versions();
        if versions.are_mixed() {
            self.add(Name::MixedVersions, CLUSTER, format!("versions are {versions}"));
        }
    }

    fn of_clock(&mut self, part: impl Display, skew_seconds: i64) {
        if skew_seconds != 0 {
            let cause = format!("its clock differs from the workers' majority by {skew_seconds:+} s");
            self.add(Name::ClockSkew, part, cause);
        }
    }

    fn of_worker(&mut self, worker: &WorkerStatus) {
        let (id, is_alive) = (&worker.id, worker.health == Health::Alive);
        match worker.role {
            _ if worker.is_drained() => return,
            _ if worker.health == Health::Dead && worker.partitions == 0 => {
                return self.add(Name::WorkerGone, id, "it is out of service, and holds no partition");
            }
            _ if worker.database_commits == Some(false) => {
                self.add(Name::MemberDown, id, "its PostgreSQL does not commit")
            }
            _ if !is_alive => self.add(Name::MemberDown, id, "its heartbeats do not arrive"),
            Role::Joining => self.add(Name::WorkerNotVoting, id, "its data has yet to be verified"),
            Role::Replaced => self.add(Name::WorkerNotVoting, id, "it has lost its data"),
            Role::Member | Role::Leaving | Role::Spare => self.0.extend(unreachable(worker)),
        }
        if worker.health != Health::Dead {
            self.of_clock(id, worker.clock_skew_seconds);
        }
    }
}
