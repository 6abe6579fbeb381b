//! Reconciles among the frontends the settings by which data is deleted: `maxmemory`, its eviction policy, and
//! `archive-retention`.
//!
//! One frontend with a wrong value would apply it at the next failover, and nobody could undo that. So each frontend
//! applies the values that keep the most data, among its own and those in the others' reports. A process of
//! `tercet serve` has no peers while it serves, and goes by the processes for which it has stood by.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_config::EvictionPolicy;
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_proto::frontends::{Evictable, Keeping};

use super::{Driver, REPORTS_MAX};

/// How long another frontend's retention settings still count after its last report, when it has failed or was retired.
pub const RETENTION_LIFETIME: Duration = Duration::from_hours(24);
/// The retention settings under which nothing is evicted or trimmed.
const EVERYTHING: Keeping =
    Keeping { dataset_bytes: u64::MAX, archive_seconds: u64::MAX, evictable: Evictable::None as i32 };

const SPARING: &str = "the process that served before kept more data, so its `maxmemory`, `maxmemory-policy` or \
                       `archive-retention` applies for a day. CONFIG SET changes the first two at once";

/// The settings that decide how much data a process keeps. This is [`Keeping`] in a form that can be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    dataset_bytes: u64,
    archive_seconds: u64,
    evictable: i32,
}

impl Retention {
    /// Whether these settings keep any data that `other` would delete.
    pub fn exceeds(&self, other: &Self) -> bool {
        self.dataset_bytes > other.dataset_bytes
            || self.archive_seconds > other.archive_seconds
            || self.evictable < other.evictable
    }
}

impl From<Keeping> for Retention {
    fn from(Keeping { dataset_bytes, archive_seconds, evictable }: Keeping) -> Self {
        Self { dataset_bytes, archive_seconds, evictable }
    }
}

/// The retention settings of the other frontends. Pure.
#[derive(Default)]
pub(super) struct PeerRetention {
    /// The settings by the frontends' names, each with the time until which they count.
    heard: BTreeMap<String, (Keeping, Duration)>,
    /// Whether they keep data that this frontend's own settings would delete.
    is_sparing: bool,
}

impl PeerRetention {
    fn hear(&mut self, name: &str, keeping: Keeping, now: Duration) {
        if self.heard.len() < REPORTS_MAX || self.heard.contains_key(name) {
            self.heard.insert(name.to_owned(), (keeping, now + RETENTION_LIFETIME));
        }
    }

    /// Returns the settings that keep the most data, among `own` and the other frontends'. Forgets those that are older
    /// than [`RETENTION_LIFETIME`].
    fn most(&mut self, own: Keeping, now: Duration) -> Keeping {
        self.heard.retain(|_, (_, until)| now < *until);
        self.heard.values().fold(own, |most, (other, _)| Keeping {
            evictable: most.evictable.min(other.evictable),
            dataset_bytes: most.dataset_bytes.max(other.dataset_bytes),
            archive_seconds: most.archive_seconds.max(other.archive_seconds),
        })
    }
}

impl Driver {
    /// Lets the retention settings of the processes that have served before count, each for the given time.
    pub(crate) fn succeed(&mut self, predecessors: Vec<(Retention, Duration)>) {
        for (nth, (retention, until)) in predecessors.into_iter().enumerate() {
            let Retention { dataset_bytes, archive_seconds, evictable } = retention;
            let keeping = Keeping { dataset_bytes, archive_seconds, evictable };
            self.peer_retention.heard.insert(format!("predecessor {nth}"), (keeping, until));
        }
    }

    /// Returns this frontend's own retention settings. Values of CONFIG SET count in their place, because a successor with
    /// a new setting drops those.
    pub(super) fn own_retention(&self) -> Keeping {
        let (gateway, config) = (&self.instance.gateways.resp, &self.config);
        let is_ordered = |name: &str| gateway.lock_parameters().contains_key(name);
        let present = gateway.hub().size_limit().settings();
        let policy = if is_ordered("maxmemory-policy") { present.policy } else { config.eviction_policy };
        let limit =
            if is_ordered("maxmemory") { present.bytes_max as u64 } else { config.dataset_bytes_max as u64 };
        let evictable = match policy {
            EvictionPolicy::NoEviction => Evictable::None,
            EvictionPolicy::Volatile(_) => Evictable::Volatile,
            EvictionPolicy::AllKeys(_) => Evictable::All,
        };
        Keeping {
            evictable: evictable.into(),
            dataset_bytes: if limit > 0 { limit } else { u64::MAX },
            archive_seconds: config.archive.as_ref().map_or(0, |_| config.archive_retention.as_secs()),
        }
    }

    /// Returns a symptom while a predecessor's settings apply in `tercet serve`. A cluster compares its frontends instead.
    pub(super) fn retention_symptom(&self) -> Option<Symptom> {
        (self.config.has_one_database && self.peer_retention.is_sparing)
            .then(|| Symptom::new(Name::SettingsDiffer, SPARING))
    }

    /// Records the retention settings in the other frontends' reports, and applies the ones that keep the most data to
    /// eviction and the archive.
    pub(super) fn reconcile_retention(&mut self, now: Duration) {
        let own = self.own_retention();
        // The leader of several shards lists the frontends that this one does not poll.
        let listed = self.placement.frontends.iter().filter(|it| it.incarnation != self.me.0);
        for report in listed.chain(self.peers.alive()) {
            if let Some(theirs) = report.keeping {
                self.peer_retention.hear(&report.name, theirs, now);
            }
        }
        // After a start of all frontends, the others report only once one leads. Delete nothing until they have had the
        // time.
        let is_early = self.workers.know_another
            && self.peer_retention.heard.is_empty()
            && self.held.values().all(|held| held.is_linking());
        let most = if is_early { EVERYTHING } else { self.peer_retention.most(own, now) };
        self.held
            .values()
            .for_each(|held| held.cluster.keep_archive_for(Duration::from_secs(most.archive_seconds)));

        let gateway = &self.instance.gateways.resp;
        // CONFIG SET is an order for the cluster, and not a setting of one machine.
        let ordered = gateway.lock_parameters();
        let present = gateway.hub().size_limit().settings();
        let mut wanted = present;
        let has_own_policy = !ordered.contains_key("maxmemory-policy");
        let is_disputed = has_own_policy && most.evictable < own.evictable;
        if has_own_policy {
            wanted.policy =
                if is_disputed { EvictionPolicy::NoEviction } else { self.config.eviction_policy };
        }
        if !ordered.contains_key("maxmemory") {
            // With a limit and no eviction, one wrong standby would stop the writes of a full cache.
            wanted.bytes_max = if is_disputed { 0 } else { i64::try_from(most.dataset_bytes).unwrap_or(0) };
        }
        self.peer_retention.is_sparing = is_disputed
            || !ordered.contains_key("maxmemory") && most.dataset_bytes > own.dataset_bytes
            || self.config.archive.is_some() && most.archive_seconds > own.archive_seconds;
        if wanted != present {
            gateway.hub().change_size_limit(|limit| {
                (limit.bytes_max, limit.policy) = (wanted.bytes_max, wanted.policy)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_generous_settings_count_until_their_frontend_changes_them_or_is_long_gone() {
        let keeping = |dataset_bytes, archive_seconds| Keeping {
            dataset_bytes,
            archive_seconds,
            evictable: if dataset_bytes < u64::MAX { Evictable::All } else { Evictable::Volatile }.into(),
        };
        let (mut others, own, now) = (PeerRetention::default(), keeping(10, 10), Duration::ZERO);
        others.hear("a", keeping(u64::MAX, 0), now);
        others.hear("b", keeping(20, 30), now);
        assert_eq!(others.most(own, now), keeping(u64::MAX, 30));
        others.hear("a", own, now);
        assert_eq!(others.most(own, now), keeping(20, 30));
        assert_eq!(others.most(own, RETENTION_LIFETIME), own);
    }
}
