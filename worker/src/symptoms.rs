//! Gathers a worker's symptoms for its heartbeats, and logs them as they come and go.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_tls::Tls;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::store::{Disk, StoreError, Usage};

const SLOW_COMMIT: Duration = Duration::from_millis(100);
/// The number of consecutive slow test commits after which slow commits are reported. A single one may just have met a
/// PostgreSQL checkpoint.
const SLOW_COMMITS_MIN: u32 = 5;
/// The free space, in bytes, below which a disk is reported as filling, provided that less than a third of it is free.
const FREE_BYTES_LOW: u64 = 5 << 30;
/// The time for which a frontend must be unreachable before it is reported as down. A restart of a frontend takes less.
const FRONTEND_ABSENCE_MIN: Duration = Duration::from_secs(3);

/// The frontends that used to accept heartbeats and have stopped, by address, each with the time at which it stopped.
pub(crate) type Absences = Mutex<BTreeMap<String, Instant>>;

pub(crate) struct Symptoms {
    tls: Option<Tls>,
    slow_commits: u32,
    last: Vec<Symptom>,
}

impl Symptoms {
    pub(crate) fn new(tls: Option<Tls>) -> Self {
        Self { tls, slow_commits: 0, last: Vec::new() }
    }

    /// Returns all the worker's symptoms: the engine's in `all`, and those of the test commit, the disk and the
    /// network. Logs the conditions that have begun or ended since the last call.
    pub(crate) fn gather(
        &mut self,
        mut all: Vec<Symptom>,
        probed: &Result<Duration, StoreError>,
        usage: Usage,
        absences: &Absences,
    ) -> &[Symptom] {
        let is_slow = probed.as_ref().is_ok_and(|took| *took > SLOW_COMMIT);
        self.slow_commits = if is_slow { self.slow_commits.saturating_add(1) } else { 0 };
        if self.slow_commits >= SLOW_COMMITS_MIN {
            all.push(Symptom::new(Name::SlowCommits, format!("its commits take over {SLOW_COMMIT:?}")));
        }
        all.extend(probed.as_ref().err().map(|error| Symptom::new(Name::DatabaseFailing, error)));
        all.extend(of_disk(usage));
        all.extend(self.tls.iter().flat_map(Tls::symptoms));
        all.extend(tercet_os::dns::trouble().map(|cause| Symptom::new(Name::SlowDns, cause)));
        for (address, _) in absences.lock().iter().filter(|(_, at)| at.elapsed() >= FRONTEND_ABSENCE_MIN) {
            all.push(
                Symptom::new(Name::FrontendDown, "workers cannot reach it").of(format!("frontend {address}")),
            );
        }
        let lacks = |among: &[Symptom], it: &Symptom| among.iter().all(|other| other.name != it.name);
        for Symptom { name, part, cause } in all.iter().filter(|it| lacks(&self.last, it)) {
            warn!(
                condition = name.as_str(),
                part = (!part.is_empty()).then_some(part),
                cause,
                "a condition has begun"
            );
        }
        for Symptom { name, .. } in self.last.iter().filter(|it| lacks(&all, it)) {
            info!(condition = name.as_str(), "a condition has ended");
        }
        self.last = all;
        &self.last
    }
}

pub(crate) fn of_disk(usage: Usage) -> Option<Symptom> {
    let Disk { free_bytes, total_bytes } = usage.disk?;
    let name = if usage.is_short_of_disk { Name::DiskNearlyFull } else { Name::DiskFilling };
    if usage.is_disk_a_limit {
        let (room, limit) = (free_bytes.saturating_sub(total_bytes / 4) >> 20, total_bytes >> 20);
        let cause = format!("its tables may grow by {room} MiB under their limit of {limit} MiB");
        return (free_bytes < total_bytes / 5 * 2).then(|| Symptom::new(name, cause));
    }
    (usage.is_short_of_disk || free_bytes < FREE_BYTES_LOW.min(total_bytes / 3))
        .then(|| Symptom::new(name, format!("{} MiB of its disk are free", free_bytes >> 20)))
}
