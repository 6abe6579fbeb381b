//! Keeps what a job has said about its remaining work, and estimates its progress from that.

use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which a report holds. So a job that ends, or loses its shard, has nothing to take back.
const HOLDS_FOR: Duration = Duration::from_secs(3);

/// A job's account of its remaining work in one shard.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct Backlog {
    /// The amount of work that is left, in any unit that the job keeps to. It is zero if there is none, or if the job
    /// has no end.
    pub left: usize,
    /// How near the job is to its limit, from 0 to 1. At 1 it no longer yields to clients. Above 0 no pause holds it.
    pub urgency: f64,
    /// What keeps the job from going on, in words that follow "waits for".
    pub obstacle: Option<&'static str>,
}

impl Backlog {
    pub fn of(left: usize) -> Self {
        Self { left, ..Self::default() }
    }

    pub fn urgent(urgency: f64) -> Self {
        Self { urgency, ..Self::default() }
    }
}

#[derive(Default)]
pub(super) struct Backlogs {
    /// The last report of each shard, with its time.
    reports: BTreeMap<u16, (Backlog, Duration)>,
    /// The most work that was left since there last was none, and when. It is at least [`Self::left`].
    peak: (usize, Duration),
}

impl Backlogs {
    pub(super) fn report(&mut self, shard: u16, backlog: Backlog, now: Duration) {
        self.reports.retain(|_, (_, at)| now < *at + HOLDS_FOR);
        let had_none = self.left() == 0;
        self.reports.insert(shard, (backlog, now));
        if had_none || self.left() >= self.peak.0 {
            self.peak = (self.left(), now);
        }
    }

    fn left(&self) -> usize {
        self.reports.values().map(|(backlog, _)| backlog.left).sum()
    }

    pub(super) fn current(&self, now: Duration) -> impl Iterator<Item = &Backlog> {
        self.reports.values().filter(move |(_, at)| now < *at + HOLDS_FOR).map(|(backlog, _)| backlog)
    }

    pub(super) fn urgency(&self, now: Duration) -> f64 {
        self.current(now).map(|backlog| backlog.urgency).fold(0.0, f64::max).min(1.0)
    }

    /// The part of the work that is done, from 0 to 1, if any is left.
    pub(super) fn progress(&self) -> Option<f64> {
        (self.left() > 0).then(|| 1.0 - self.left() as f64 / self.peak.0 as f64)
    }

    /// The time that the rest takes at the mean rate so far.
    pub(super) fn time_left(&self, now: Duration) -> Option<Duration> {
        let done = self.progress().filter(|done| *done > 0.0)?;
        Some(now.saturating_sub(self.peak.1).mul_f64((1.0 - done) / done))
    }
}
