//! The failure detector: judges by their heartbeats which workers are alive.
//!
//! A worker beats at a fixed interval and says in each beat whether its database has
//! just committed something. The verdict follows from two ages, that of the last beat and that of
//! the last beat with a commit:
//!
//! ```text
//!  beat     beat              suspect_after            dead_after
//!   ●────────●─────────────────────┼────────────────────────┼──────────▶ time since the last beat
//!    Alive     Alive                    Suspect                Dead
//! ```
//!
//! A worker that reports failing commits is Suspect at once and Dead after `dead_after`, even if
//! its heartbeats keep coming. The timeouts are fixed rather than phi-accrual (Hayashibara et al.
//! 2004). The verdict only drives repair and ring changes, while the breaker routes requests, so a
//! few seconds of delay matter less than a rule that is easy to explain.
//!
//! `now` is the time since any fixed moment; an earlier `now` than the last one counts as the same
//! moment.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_common::WorkerId;

/// The failure detector's timing: the silences after which a worker is suspect and dead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, smart_default::SmartDefault)]
pub struct DetectorConfig {
    #[default(Duration::from_millis(4_500))]
    suspect_after: Duration,
    #[default(Duration::from_secs(6))]
    dead_after: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DetectorError {
    #[error("the heartbeat interval must be above zero")]
    ZeroInterval,
    #[error("a heartbeat timeout of {timeout:?} leaves no room for two missed beats ({suspect_after:?})")]
    TimeoutTooShort { timeout: Duration, suspect_after: Duration },
}

impl DetectorConfig {
    /// Creates a configuration in which a worker is suspect after two missed heartbeats plus a quarter interval for the
    /// network, and dead after `timeout`. Fails if `interval` is zero, or if `timeout` is not the longer of the two
    /// times.
    pub fn new(interval: Duration, timeout: Duration) -> Result<Self, DetectorError> {
        if interval.is_zero() {
            return Err(DetectorError::ZeroInterval);
        }
        let suspect_after = interval.saturating_mul(2).saturating_add(interval / 4);
        if timeout <= suspect_after {
            return Err(DetectorError::TimeoutTooShort { timeout, suspect_after });
        }
        Ok(Self { suspect_after, dead_after: timeout })
    }
}

/// The failure detector's verdict on a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// The worker's heartbeats arrive and report commits.
    Alive,
    /// Heartbeats are late, or report that the database does not commit.
    Suspect,
    /// No heartbeat of the worker has arrived within the timeout, or none has reported a commit.
    Dead,
    /// No heartbeat of the worker has arrived since this detector started.
    Unknown,
}

/// A change in the failure detector's verdict on one worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transition {
    pub worker: WorkerId,
    pub from: Health,
    pub to: Health,
}

#[derive(Clone, Debug)]
struct Beats {
    last: Duration,
    /// The time of the last heartbeat that reported a commit, or of the first heartbeat if none has.
    last_commit: Duration,
    commits: bool,
    returns: u32,
    /// The verdict that [`Detector::changes`] last reported.
    reported: Health,
}

impl Beats {
    fn verdict(&self, config: &DetectorConfig, now: Duration) -> Health {
        let silence = now.saturating_sub(self.last);
        if silence >= config.dead_after || now.saturating_sub(self.last_commit) >= config.dead_after {
            Health::Dead
        } else if silence >= config.suspect_after || !self.commits {
            Health::Suspect
        } else {
            Health::Alive
        }
    }
}

/// Turns heartbeats into verdicts. The caller must limit the number of workers.
#[derive(Clone, Debug)]
pub struct Detector {
    config: DetectorConfig,
    workers: BTreeMap<WorkerId, Beats>,
}

impl Detector {
    pub fn new(config: DetectorConfig) -> Self {
        Self { config, workers: BTreeMap::new() }
    }

    /// Records a heartbeat. `commits` says whether its test commit succeeded.
    pub fn heartbeat(&mut self, id: &WorkerId, now: Duration, commits: bool) {
        let Some(beats) = self.workers.get_mut(id) else {
            let first = Beats { last: now, last_commit: now, commits, returns: 0, reported: Health::Unknown };
            self.workers.insert(id.clone(), first);
            return;
        };
        let was_dead = beats.verdict(&self.config, now) == Health::Dead;
        beats.last = beats.last.max(now);
        beats.commits = commits;
        if commits {
            beats.last_commit = beats.last_commit.max(now);
        }
        if was_dead && beats.verdict(&self.config, now) != Health::Dead {
            beats.returns = beats.returns.saturating_add(1);
        }
    }

    /// Restarts a worker's time without a commit, because the cause is not its own. It stays Suspect.
    pub fn excuse(&mut self, id: &WorkerId) {
        if let Some(beats) = self.workers.get_mut(id).filter(|beats| beats.reported != Health::Dead) {
            beats.last_commit = beats.last;
        }
    }

    pub fn verdict(&self, id: &WorkerId, now: Duration) -> Health {
        self.workers.get(id).map_or(Health::Unknown, |beats| beats.verdict(&self.config, now))
    }

    /// Returns the time since the worker's last heartbeat, or `None` if none has arrived.
    pub fn age(&self, id: &WorkerId, now: Duration) -> Option<Duration> {
        self.workers.get(id).map(|beats| now.saturating_sub(beats.last))
    }

    /// Returns how many times the worker has come back after being judged dead. A flapping worker has to wait longer
    /// before it is trusted.
    pub fn returns(&self, id: &WorkerId) -> u32 {
        self.workers.get(id).map_or(0, |beats| beats.returns)
    }

    /// The verdicts that changed since the last call, by worker id. One that changed and changed
    /// back is not reported.
    pub fn changes(&mut self, now: Duration) -> Vec<Transition> {
        let mut changes = Vec::new();
        for (worker, beats) in &mut self.workers {
            let to = beats.verdict(&self.config, now);
            let from = std::mem::replace(&mut beats.reported, to);
            if from != to {
                changes.push(Transition { worker: worker.clone(), from, to });
            }
        }
        changes
    }

    /// Forgets a worker that is no longer of interest.
    pub fn forget(&mut self, id: &WorkerId) {
        self.workers.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn w1() -> WorkerId {
        WorkerId::new("w1").unwrap()
    }

    fn beaten_at(now: Duration, commits: bool) -> Detector {
        let mut detector = Detector::new(DetectorConfig::default());
        detector.heartbeat(&w1(), now, commits);
        detector
    }

    #[test]
    fn silence_makes_suspect_then_dead() {
        let detector = beaten_at(ms(1_000), true);
        let verdicts = [1_000, 5_499, 5_500, 6_999, 7_000].map(|now| detector.verdict(&w1(), ms(now)));
        use Health::{Alive, Dead, Suspect};
        assert_eq!(verdicts, [Alive, Alive, Suspect, Suspect, Dead]);
    }

    #[test]
    fn a_worker_never_heard_of_is_unknown() {
        let detector = Detector::new(DetectorConfig::default());
        assert_eq!(detector.verdict(&w1(), ms(99_000)), Health::Unknown);
        assert_eq!(detector.age(&w1(), ms(99_000)), None);
    }

    #[test]
    fn beats_without_commits_make_suspect_at_once_and_dead_after_the_timeout() {
        let mut detector = beaten_at(ms(0), true);
        for (now, verdict) in [(2_000, Health::Suspect), (4_000, Health::Suspect), (6_000, Health::Dead)] {
            detector.heartbeat(&w1(), ms(now), false);
            assert_eq!(detector.verdict(&w1(), ms(now)), verdict, "{now}");
        }
        detector.heartbeat(&w1(), ms(8_000), true);
        assert_eq!(detector.verdict(&w1(), ms(8_000)), Health::Alive);
        assert_eq!(detector.returns(&w1()), 1);
    }

    #[test]
    fn a_first_beat_without_a_commit_starts_the_timeout() {
        let detector = beaten_at(ms(50_000), false);
        assert_eq!(detector.verdict(&w1(), ms(50_000)), Health::Suspect);
    }

    #[test]
    fn returns_are_counted_once_per_death() {
        let mut detector = beaten_at(ms(0), true);
        for now in [7_000, 8_000, 12_000, 20_000] {
            detector.heartbeat(&w1(), ms(now), true);
        }
        assert_eq!(detector.returns(&w1()), 2);
    }

    #[test]
    fn each_change_of_verdict_is_reported_once() {
        let mut detector = beaten_at(ms(0), true);
        let change = |from, to| vec![Transition { worker: w1(), from, to }];
        assert_eq!(detector.changes(ms(0)), change(Health::Unknown, Health::Alive));
        assert_eq!(detector.changes(ms(1)), []);
        assert_eq!(detector.changes(ms(9_000)), change(Health::Alive, Health::Dead));
        assert_eq!(detector.changes(ms(10_000)), []);
        detector.heartbeat(&w1(), ms(10_000), true);
        assert_eq!(detector.changes(ms(10_000)), change(Health::Dead, Health::Alive));
    }

    #[test]
    fn a_clock_that_goes_back_marks_no_worker_dead() {
        let mut detector = beaten_at(ms(10_000), true);
        detector.heartbeat(&w1(), ms(1_000), true);
        assert_eq!(detector.verdict(&w1(), ms(500)), Health::Alive);
        assert_eq!(detector.age(&w1(), ms(500)), Some(ms(0)));
        assert_eq!(detector.verdict(&w1(), ms(12_000)), Health::Alive);
    }

    #[test]
    fn settings_that_contradict_each_other_are_refused() {
        assert_eq!(DetectorConfig::new(ms(2_000), ms(6_000)), Ok(DetectorConfig::default()));
        assert_eq!(DetectorConfig::new(ms(0), ms(6_000)), Err(DetectorError::ZeroInterval));
        assert_matches!(
            DetectorConfig::new(ms(2_000), ms(4_500)),
            Err(DetectorError::TimeoutTooShort { .. })
        );
    }
}
