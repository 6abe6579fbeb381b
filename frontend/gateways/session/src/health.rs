//! The facts that a gateway adds to the [model of health](tercet_coordinator::health).

use std::time::Instant;

use tercet_coordinator::health::{self, CLUSTER, Condition};
use tercet_coordinator::status::ClusterStatus;
use tercet_maxmemory::size_limit::Verdict;
use tercet_monitoring::symptom::{Name, Symptom};

use crate::gateway::Gateway;
use crate::growth::{self, Shortage};

impl Gateway {
    /// Returns the symptoms that this gateway sees itself: failing replies, refused or slowed writes, and failing
    /// background work.
    pub fn own_symptoms(&self) -> Vec<Symptom> {
        let (mut all, limit) = (self.stats.replies.symptoms(), self.hub().size_limit());
        if limit.verdict() == Verdict::Refuse && !limit.settings().is_refused_by_database() {
            let cause = "the data has reached maxmemory, and commands that add to it get OOM";
            all.push(Symptom::new(Name::MaxmemoryReached, cause).of(CLUSTER));
        }
        if let Some(shortage) = growth::shortage(self) {
            let cause = match shortage {
                _ if self.replication.site.status().is_some() => {
                    "too many disks of this second site are nearly full, so it falls behind; its data can be deleted \
                     only at the source, and its importer says how much"
                }
                Shortage::DatabaseAtLimit => {
                    "dead rows fill `database-bytes-max`, and all writes get OOM until a vacuum has removed them"
                }
                Shortage::DatabaseFull => {
                    "the tables are near `database-bytes-max`, and commands that add data get OOM"
                }
                Shortage::Disks => "too many disks are nearly full, and commands that add data get OOM",
            };
            all.push(Symptom::new(Name::GrowthRefused, cause).of(CLUSTER));
        }
        if self.indexes.are_full() {
            let cause = "the indexes are full, and commands that add documents get OOM";
            all.push(Symptom::new(Name::SearchImpaired, cause).of("search"));
        }
        all.extend(self.admission.slowdown().map(|cause| Symptom::new(Name::WritesSlowed, cause)));
        all.extend(self.hub().background().symptoms(Instant::now()));
        all
    }

    /// Adds the gateway's facts (frontends, admission, replication and symptoms) to the coordinator's status, and
    /// derives the health conditions from it.
    pub fn judge(&self, mut status: ClusterStatus) -> ClusterStatus {
        status.symptoms.extend(self.failover.symptoms());
        ClusterStatus {
            frontends: self.failover.frontends(),
            standbys: self.failover.standbys(),
            pressure: self.admission.pressure(),
            replication: self.replication.status(),
            ..status
        }
        .judged_with(self.config.command_template.as_deref())
    }

    /// The conditions that this frontend knows of without asking another one. They name no key.
    pub fn conditions(&self) -> Vec<Condition> {
        self.conditions_in(self.own_status())
    }

    /// The status of this frontend's shards, before it is judged. `None` on a standby, which has no shard.
    pub fn own_status(&self) -> Option<ClusterStatus> {
        (!self.failover.is_standby()).then(|| self.coordinator.frontend_status())
    }

    /// Returns the conditions that this frontend knows of, like [`Self::conditions`], from an [`Self::own_status`]
    /// that the caller has already gathered.
    pub fn conditions_in(&self, own_status: Option<ClusterStatus>) -> Vec<Condition> {
        let Some(mut status) = own_status else { return health::conditions(self.failover.symptoms()) };
        status.damaged.names.clear();
        self.judge(status).conditions.unwrap_or_default()
    }
}
