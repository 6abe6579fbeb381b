//! Builds the ring planner's input: the registry's view, plus how long each worker has been alive
//! or unreachable. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_common::WorkerId;
use tercet_common::detector::Verdict;
use tercet_common::ring_change::Sighting;

use super::Health;
use super::members::{MembersView, Seen, Standing, WorkerView};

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
        let verdict = match worker.health {
            // The worker has lost data, and will return with a new uuid.
            _ if worker.standing == Standing::Lost => Verdict::Suspect,
            Health::Alive => Verdict::Alive,
            Health::Suspect => Verdict::Suspect,
            Health::Dead => Verdict::Dead,
            Health::Unknown => Verdict::Unknown,
        };
        let up_since = self.uptimes.entry(worker.id.clone()).or_insert_with(|| (uuid.clone(), now));
        if verdict != Verdict::Alive || up_since.0 != *uuid {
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
