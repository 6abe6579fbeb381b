//! The fields of a cluster's status that the tools use.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::layout::Layout;

#[derive(Clone, Debug, Deserialize)]
pub struct Status {
    ready: bool,
    /// The number of the ring configuration. Every failover and every change of the ring raises it.
    pub epoch: u64,
    workers: Vec<Worker>,
    partitions: Partitions,
    ring: Ring,
    pub frontends: Layout,
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Condition {
    pub name: String,
    pub part: String,
    pub cause: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Worker {
    id: String,
    health: String,
    breaker: String,
    role: String,
    /// The number of partitions of which this worker is a replica.
    partitions: usize,
}

#[derive(Clone, Debug, Deserialize)]
struct Partitions {
    under_replicated: usize,
    moving: usize,
}

#[derive(Clone, Debug, Deserialize)]
struct Ring {
    change: Option<serde::de::IgnoredAny>,
    /// The reason why a pending ring change has not started, if one is waiting.
    waiting: Option<String>,
}

impl Status {
    /// Whether the cluster is ready, every partition has all its replicas, and none is moving. Workers outside the ring
    /// do not count.
    pub fn is_replicated(&self) -> bool {
        self.ready && self.partitions.under_replicated == 0 && !self.is_changing()
    }

    pub fn is_changing(&self) -> bool {
        self.ring.change.is_some() || self.partitions.moving > 0
    }

    /// Returns the number of partitions of which a worker is a replica, or 0 if the status does not list the worker.
    pub fn holds(&self, worker: &str) -> usize {
        self.workers.iter().find(|it| it.id == worker).map_or(0, |it| it.partitions)
    }

    pub fn lists(&self, worker: &str) -> bool {
        self.workers.iter().any(|it| it.id == worker)
    }

    /// Whether the heartbeats of a process with this worker id arrive.
    pub fn hears(&self, worker: &str) -> bool {
        self.workers.iter().any(|it| it.id == worker && it.health == "alive")
    }

    /// Whether the worker runs, and is being drained or has been.
    pub fn is_leaving(&self, worker: &str) -> bool {
        self.workers.iter().any(|it| it.id == worker && it.role == "leaving")
    }

    /// Describes why the cluster is unhealthy. Returns `None` if every worker that is not in `retired` is alive, gets
    /// requests and has its share of the ring, and every key has all its replicas, none of them moving.
    ///
    /// A flapping worker waits longer each time before it gets its share back. That counts as healthy, because all keys
    /// have their replicas elsewhere. Its role meanwhile depends on how far its removal had got: it is a spare, a
    /// member without partitions, or its id still refers to data that it lost.
    pub fn flaw(&self, retired: &BTreeSet<String>) -> Option<String> {
        let damps = self.ring.waiting.as_deref().is_some_and(|why| why.contains("has come back"));
        for worker in self.workers.iter().filter(|worker| !retired.contains(&worker.id)) {
            let Worker { id, health, breaker, role, partitions } = worker;
            let idle = *partitions == 0;
            let damped = damps && idle && role != "leaving";
            // A spare gets no requests and has no link.
            let asked = breaker == "closed" || damped && breaker == "disconnected";
            if health != "alive" || !asked {
                return Some(format!("{id} is {health}, its breaker {breaker}"));
            }
            if role != "member" && !damped {
                return Some(format!("{id} is {role}"));
            }
            if idle && !damped {
                return Some(format!("{id} is {role}, and holds nothing"));
            }
        }
        (!self.is_replicated())
            .then(|| format!("ready: {}, {:?}, {:?}", self.ready, self.partitions, self.ring))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> Status {
        let text = r#"{"ready":true,"epoch":1,"frontends":[],"ring":{},"partitions":{"under_replicated":0,"moving":0},
            "workers":[{"id":"w1","health":"alive","breaker":"closed","role":"member","partitions":7}]}"#;
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn a_missing_or_moving_replica_is_a_flaw() {
        assert_eq!((healthy().flaw(&[].into()), healthy().holds("w1"), healthy().holds("w9")), (None, 7, 0));
        let flaws: [fn(&mut Status); 4] = [
            |status| status.ready = false,
            |status| status.partitions.under_replicated = 9,
            |status| status.partitions.moving = 3,
            |status| status.ring.change = Some(serde::de::IgnoredAny),
        ];
        for flaw in flaws {
            let mut status = healthy();
            flaw(&mut status);
            assert!(!status.is_replicated() && status.flaw(&[].into()).is_some(), "{status:?}");
        }
    }

    #[test]
    fn a_worker_that_does_not_serve_is_a_flaw_unless_it_has_retired_or_waits_after_flapping() {
        for (health, breaker, role, partitions, may_wait) in [
            ("alive", "closed", "spare", 0, true),
            ("alive", "disconnected", "spare", 0, true),
            ("alive", "closed", "joining", 0, true),
            ("alive", "closed", "replaced", 0, true),
            ("alive", "closed", "member", 0, true),
            ("alive", "closed", "leaving", 0, false),
            ("alive", "closed", "replaced", 700, false),
            ("dead", "closed", "member", 700, false),
        ] {
            let [id, health, breaker, role] = ["w1", health, breaker, role].map(String::from);
            let mut status =
                Status { workers: vec![Worker { id, health, breaker, role, partitions }], ..healthy() };
            assert_eq!(status.flaw(&["w1".to_owned()].into()), None);
            for (waiting, is_excused) in [
                (None, false),
                (Some("no spare worker"), false),
                (Some("w1 has come back 3 times"), may_wait),
            ] {
                status.ring.waiting = waiting.map(String::from);
                assert_eq!(status.flaw(&[].into()).is_none(), is_excused, "{status:?}");
            }
        }
    }
}
