//! Builds the ring planner's input: the registry's view, plus how long each worker has been alive
//! or unreachable. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_common::WorkerId;
use tercet_common::mutants::{self, Mutant};
use tercet_ring::ring_change::Sighting;

use super::Health;
use super::members::{MembersView, Seen, Standing, WorkerView};

/// The uuid under which the ring lists a retired worker that was never vetted. No database has it.
const UNVETTED_UUID: &str = "unvetted";

/// Returns what the ring may record about a worker outside it that an operator drains, or `None` if it may record
/// nothing yet. See [`tercet_ring::ring_change::retire`].
///
/// Such a worker is unreachable until it is vetted, and may belong to another cluster until then. Its uuid must stay out
/// of the ring, because a shared uuid would make that cluster's configurations without an identity pass for this one's.
/// A dead worker can never be vetted, so it is recorded by its id alone.
pub fn retirable(worker: Sighting) -> Option<Sighting> {
    if worker.unreachable_for.is_zero() || mutants::on(Mutant::UnvettedUuidRetired) {
        return Some(worker);
    }
    (worker.verdict == Health::Dead).then(|| Sighting { uuid: UNVETTED_UUID.to_owned(), ..worker })
}

/// Tracks for how long each worker has been alive or unreachable, which a single view of the registry does not show.
#[derive(Debug, Default)]
pub struct Sightings {
    /// Each worker's uuid, and the time since which the worker has been alive with that uuid without a break.
    uptimes: BTreeMap<WorkerId, (String, Duration)>,
    /// The time since which each currently unreachable worker has been unreachable.
    unreachable: BTreeMap<WorkerId, Duration>,
}

impl Sightings {
    /// Returns the ring planner's description of every registered worker in `view`, and updates the tracked durations.
    /// `is_connected` says whether the link to a member works, or returns `None` if there is no link.
    pub fn look(
        &mut self,
        view: &MembersView,
        is_connected: impl Fn(&WorkerView, &Seen) -> Option<bool>,
        now: Duration,
    ) -> Vec<Sighting> {
        let mut sightings = Vec::new();
        for worker in &view.workers {
            let Some(seen) = &worker.seen else { continue };
            let link = (worker.standing == Standing::Member).then(|| is_connected(worker, seen)).flatten();
            // Only members have links. Any other worker is reachable if it has reported its
            // configuration.
            let reached = link.unwrap_or(worker.holds.is_some());
            sightings.push(self.sighting(worker, seen, reached, now));
        }
        self.uptimes.retain(|id, _| sightings.iter().any(|s| s.id == *id));
        self.unreachable.retain(|id, _| sightings.iter().any(|s| s.id == *id));
        sightings
    }

    fn sighting(&mut self, worker: &WorkerView, seen: &Seen, reached: bool, now: Duration) -> Sighting {
        let uuid = &seen.identity.uuid;
        // A worker that has lost data will return with a new uuid.
        let verdict = if worker.standing == Standing::Lost { Health::Suspect } else { worker.health };
        let up_since = self.uptimes.entry(worker.id.clone()).or_insert_with(|| (uuid.clone(), now));
        if verdict != Health::Alive || up_since.0 != *uuid {
            *up_since = (uuid.clone(), now);
        }
        if reached {
            self.unreachable.remove(&worker.id);
        }
        let unreachable = (!reached).then(|| *self.unreachable.entry(worker.id.clone()).or_insert(now));
        // Zero means reachable, so report at least 1 ms.
        let lasts = |since| now.saturating_sub(since).max(Duration::from_millis(1));
        Sighting {
            id: worker.id.clone(),
            uuid: uuid.clone(),
            verdict,
            up_for: now.saturating_sub(up_since.1),
            unreachable_for: unreachable.map_or(Duration::ZERO, lasts),
            returns: worker.returns,
            virtual_nodes: seen.virtual_nodes,
            zone: seen.zone.clone(),
            space: seen.report.space,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tercet_common::{Epoch, UnixMillis};
    use tercet_ring::detector::DetectorConfig;
    use tercet_ring::ring_change::{ChangeKind, Decision, Planner, Situation, retire};
    use tercet_ring::{Member, REPLICAS, RingConfig};

    use super::*;
    use crate::beat::Beat;
    use crate::members::{Findings, Members};

    const LONG_SILENCE: Duration = Duration::from_mins(1);

    fn ring() -> RingConfig {
        let members = ["w1", "w2", "w3"].map(|id| Member::named(WorkerId::new(id).unwrap(), 8, ""));
        RingConfig::new("c", Epoch(1), REPLICAS, members.to_vec()).unwrap()
    }

    /// Returns the sighting of the spare `w4`, whose uuid is `u4`, when it has been silent for `silence`.
    fn spare(is_vetted: bool, silence: Duration) -> Sighting {
        let mut members = Members::new(DetectorConfig::default(), Arc::new(ring()));
        members.register(Beat::plain("w4", "u4", 1), Duration::ZERO, UnixMillis(0)).unwrap();
        let mark = members.registered().remove(0).mark;
        let findings = Findings { holds: is_vetted.then_some(Epoch(1)), ..Findings::default() };
        members.found(&mark, findings, Duration::ZERO);
        Sightings::default().look(&members.view(silence), |_, _| None, silence).remove(0)
    }

    #[test]
    fn only_the_uuid_of_a_vetted_worker_is_retired_into_the_ring() {
        let uuid = |is_vetted, silence| retirable(spare(is_vetted, silence)).map(|worker| worker.uuid);
        assert_eq!(uuid(true, Duration::ZERO).as_deref(), Some("u4"));
        assert_eq!(uuid(true, LONG_SILENCE).as_deref(), Some("u4"));
        assert_eq!(uuid(false, Duration::ZERO), None);
        assert_eq!(uuid(false, LONG_SILENCE).as_deref(), Some(UNVETTED_UUID));
    }

    #[test]
    fn the_broken_rule_is_noticed() {
        let test = only_the_uuid_of_a_vetted_worker_is_retired_into_the_ring;
        assert!(mutants::fails_without(Mutant::UnvettedUuidRetired, test));
    }

    #[test]
    fn a_dead_worker_that_was_never_vetted_is_retired_and_dropped() {
        let dead = spare(false, LONG_SILENCE);
        let config = retire(&ring(), &retirable(dead.clone()).unwrap()).unwrap().next;
        let alive = |id: &str| Sighting { id: WorkerId::new(id).unwrap(), ..spare(true, Duration::ZERO) };
        let workers = [alive("w1"), alive("w2"), alive("w3"), dead.clone()];
        let situation = Situation {
            config: &config,
            workers: &workers,
            listening_for: LONG_SILENCE,
            copied: &|_, _| false,
        };
        let Decision::Change(change) = Planner::default().plan(&situation) else {
            panic!("the worker stays in the ring")
        };
        assert_eq!(change.what, ChangeKind::Out(dead.id));
        assert_eq!(change.next.members, ring().members);
    }
}
