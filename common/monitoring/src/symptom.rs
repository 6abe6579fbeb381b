//! Symptoms: the problems that a frontend or worker notices in itself. Heartbeats and reports carry them to the
//! model of health, which is `tercet_coordinator::health`.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use tercet_common::PartitionId;

macro_rules! names {
    ($($name:ident),* $(,)?) => {
        /// The stable name of a condition, and of its section in the runbook. The order is that in which
        /// conditions of one severity are shown.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Name { $($name),* }

        impl Name {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => stringify!($name)),* }
            }
        }
    };
}

names! {
    NotServing, QuorumLost, WriteQuorumLost, ShardStalled, CommandsFailing, MaxmemoryReached, GrowthRefused,
    TooManyClients, FrontendCutOff, FrontendDown, SharedAddress,
    SettingsDiffer, MemberDown, WorkerGone, WorkerUnreachable,
    WorkerNotVoting, WorkerRefused, DatabaseFailing, TableLocked, DurabilityOff, WritesLost, SlowCommits, DiskFilling,
    DiskNearlyFull, CopyingPaused, LossWouldNotFit, SharedServer,
    VacuumBlocked, UnderReplicated, DamagedKeys, DamageBlocksKeys, DamageUnrepaired,
    DamageFound, SearchImpaired, NotTheOriginal, ArchiveBehind, ArchiveWithoutBase, FollowerBehind,
    FollowerGone, FollowerIncomplete, OutboxBehind, OutboxFailures,
    Demoted, ClockSkew, SlowDns, CertificateExpiring, CertificateExpired, BackgroundWorkFailing, WritesSlowed,
    MixedVersions,
}

impl Name {
    /// Parses the name of a symptom. Returns `None` for an unknown name, such as one that a later release has added.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|name| name.as_str() == text)
    }
}

/// A problem that a process has noticed, with the affected part and the cause. The texts are shown to everyone who may
/// read the status, so they quote no key or value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Symptom {
    pub name: Name,
    /// The name of the affected part of the cluster, such as a worker. It is empty if that is the process which has
    /// noticed the problem.
    pub part: String,
    pub cause: String,
}

impl Symptom {
    pub fn new(name: Name, cause: impl Display) -> Self {
        Self { name, part: String::new(), cause: cause.to_string() }
    }

    /// Sets the affected part of the symptom to `part`, unless the symptom already names one.
    #[must_use]
    pub fn of(mut self, part: impl Display) -> Self {
        if self.part.is_empty() {
            self.part = part.to_string();
        }
        self
    }
}

/// Formats an error with its sources, since some libraries say no more than "transport error".
pub struct WithCauses<'a>(pub &'a dyn std::error::Error);

impl Display for WithCauses<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        for cause in std::iter::successors(self.0.source(), |it| it.source()).map(ToString::to_string) {
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        f.write_str(&text)
    }
}

/// How long background work must keep failing before it is reported as a symptom. Work that fails for a shorter
/// time has probably met a failover.
const FAILING_MIN: Duration = Duration::from_secs(10);
/// How long after its last attempt failing background work is still reported, or twice its last pause if that is
/// longer. Work that is not tried again by then is no longer needed.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// The longest pause between two failures of background work that still count as one series. A later failure begins
/// a new series.
const PAUSE_MAX: Duration = Duration::from_mins(15);

/// Remembers which kinds of background work keep failing.
#[derive(Default)]
pub struct BackgroundWork(Mutex<BTreeMap<Work, Failures>>);

/// The name of some background work, and its partition if its failures are counted for each.
type Work = (&'static str, Option<PartitionId>);

/// A series of failures of one kind of background work, without a success between them.
struct Failures {
    first: Instant,
    last: Instant,
    pause: Duration,
    error: String,
}

impl BackgroundWork {
    /// Records whether one attempt at background work succeeded, and returns its value if it did. `what` names the
    /// work with a phrase such as "vacuuming".
    pub fn note<T>(&self, what: &'static str, outcome: Result<T, impl Display>) -> Option<T> {
        self.note_in(what, None, outcome)
    }

    /// Records the outcome of background work like [`Self::note`], but separately for each partition, so that a
    /// success in one does not hide failures in another.
    pub fn note_in<T>(
        &self,
        what: &'static str,
        partition: Option<PartitionId>,
        outcome: Result<T, impl Display>,
    ) -> Option<T> {
        self.note_at((what, partition), outcome.as_ref().err().map(ToString::to_string), Instant::now());
        outcome.ok()
    }

    pub fn symptoms(&self, now: Instant) -> Vec<Symptom> {
        let all = self.0.lock();
        let lasting = all.iter().filter(|(_, it)| {
            it.last - it.first >= FAILING_MIN && now < it.last + FORGET_AFTER.max(2 * it.pause)
        });
        let errors: BTreeMap<_, _> = lasting.map(|((what, _), it)| (what, &it.error)).collect();
        let causes = errors.iter().map(|(what, error)| format!("{what} keeps failing: {error}"));
        causes.map(|cause| Symptom::new(Name::BackgroundWorkFailing, cause)).collect()
    }

    /// Forgets all failures so far. Call it when work is abandoned: no success will end its series, so an unrelated
    /// failure minutes later would seem to continue it. Work that goes on failing is reported again.
    pub fn forget(&self) {
        self.0.lock().clear();
    }

    /// Records an attempt that has ended at `now`, with its error if it has failed.
    pub fn note_at(&self, work: Work, error: Option<String>, now: Instant) {
        let mut all = self.0.lock();
        let earlier = all.remove(&work).filter(|it| now <= it.last + PAUSE_MAX);
        let (first, last) = earlier.map_or((now, now), |it| (it.first, it.last));
        all.extend(error.map(|error| (work, Failures { first, last: now, pause: now - last, error })));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_once_they_last_and_until_the_work_succeeds_or_ends() {
        let (work, start) = (BackgroundWork::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let fail = |seconds| work.note_at(("sweeping", None), Some("no room".to_owned()), at(seconds));
        (0..10).for_each(fail);
        assert_eq!(work.symptoms(at(20)), []);
        fail(10);
        work.note_at(("sweeping", Some(PartitionId::MIN)), None, at(11));
        assert_eq!(work.symptoms(at(39))[0].cause, "sweeping keeps failing: no room");
        assert_eq!(work.symptoms(at(40)), []);
        fail(600);
        assert_eq!(work.symptoms(at(1_300)).len(), 1);
        work.note_at(("sweeping", None), None, at(601));
        assert_eq!(work.symptoms(at(601)), []);
        [1_000, 2_000].into_iter().for_each(fail);
        assert_eq!(work.symptoms(at(2_000)), []);
    }
}
