//! Steers the one number on which all jobs depend, the *share*, by the delay of interactive commands.
//!
//! This is congestion control by delay: the share shrinks quickly while commands are late, and otherwise grows slowly.

use std::time::Duration;

use super::{INTERVAL, WINDOW_MAX};

/// The lowest target for the delay of an interactive command.
const TARGET_MIN: Duration = Duration::from_millis(14);
/// The target up to which round trips are quick enough for steps of their usual time.
const TARGET_OF_USUAL_STEPS: Duration = Duration::from_millis(20);
const TARGET_MAX: Duration = Duration::from_millis(250);
/// An interval is late if more than one in this many of its commands miss the target.
const LATE_ONE_IN: u64 = 20;
/// Clients count as active for this long after an interactive command.
const ACTIVE_FOR: Duration = Duration::from_secs(2);

const SHARE_MIN: f64 = 0.125;
/// The share with which new work begins. The share returns to it while no job wants more.
const SHARE_AT_REST: f64 = 1.0;
const SHRINKING: f64 = 0.75;
const GROWTH: f64 = 1.08;

/// The weight of a late interval at the smallest share whose delay is not the jobs' doing, but comes from distance, slow
/// disks or the clients' own load. An interval that leaves this in doubt has the weight one.
const CLEAR_EVIDENCE: u32 = 100;
/// The weight of such intervals at which the target rises.
const PATIENCE: u32 = 10 * CLEAR_EVIDENCE;
const TARGET_RISE: f64 = 1.5;
/// The target's factor after each interval that is not late. It halves a raised target in about a minute.
const TARGET_DECAY: f64 = 0.999;
/// That factor while half the target would do, as it does after an outage.
const TARGET_FALL: f64 = 0.9;

/// The interactive commands that were answered in one interval.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Answers {
    pub(crate) all: u64,
    /// The number of those that took longer than the [target](Share::target).
    pub(crate) late: u64,
    /// The number of those that took longer than half the target.
    pub(crate) slow: u64,
}

/// The work that goes on at the smallest share. It decides whether late commands show the cluster's own delay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Remainder {
    Negligible,
    /// Some job always has a step under way. That can make some commands late, but not most of them.
    Steady,
    /// An urgent job may make any number of commands late.
    Urgent,
}

pub(crate) struct Share {
    /// Between [`SHARE_MIN`] and [`WINDOW_MAX`].
    value: f64,
    /// Between [`TARGET_MIN`] and [`TARGET_MAX`].
    target: Duration,
    /// The time at which `value` was last set for active clients, if there were any.
    set_at: Option<Duration>,
    /// Whether a job could have used a larger share since it was last set.
    is_wanted: bool,
    /// The weight of the late intervals at the smallest share since it was last at rest. Below [`PATIENCE`].
    futile: u32,
    /// Whether the last commands were few and on time. An interval without answers then means that none was asked for,
    /// and not that all are stuck.
    is_sparse: bool,
}

impl Default for Share {
    fn default() -> Self {
        Self {
            value: SHARE_AT_REST,
            target: TARGET_MIN,
            set_at: None,
            is_wanted: false,
            futile: 0,
            is_sparse: false,
        }
    }
}

impl Share {
    /// Returns the share, or `None` if there are no interactive clients to yield to.
    pub(crate) fn get(&self, now: Duration) -> Option<f64> {
        self.set_at.filter(|at| now < *at + ACTIVE_FOR).map(|_| self.value)
    }

    /// The delay above which an interactive command is late.
    pub(crate) fn target(&self) -> Duration {
        self.target
    }

    /// The factor by which steps may take longer, because all round trips are slow.
    pub(crate) fn slack(&self) -> f64 {
        self.target.div_duration_f64(TARGET_OF_USUAL_STEPS).max(1.0)
    }

    /// Notes that some work could use a larger share.
    pub(crate) fn want_more(&mut self) {
        self.is_wanted = true;
    }

    /// Adjusts the share and the target.
    pub(super) fn end_interval(
        &mut self,
        Answers { all, late, slow }: Answers,
        remainder: Remainder,
        now: Duration,
    ) {
        if all > 0 {
            (self.set_at, self.is_sparse) = (Some(now), late == 0 && all < LATE_ONE_IN);
        } else if !self.is_sparse {
            return;
        }
        let (value, is_wanted) = (self.value, std::mem::take(&mut self.is_wanted));
        if late * LATE_ONE_IN > all {
            self.value = SHARE_MIN.max(value * SHRINKING);
            self.futile += match remainder {
                _ if self.value > SHARE_MIN => 0,
                Remainder::Urgent => 0,
                Remainder::Steady if late * 2 <= all => 1,
                Remainder::Steady | Remainder::Negligible => CLEAR_EVIDENCE,
            };
            if self.futile >= PATIENCE {
                (self.target, self.futile) = (TARGET_MAX.min(self.target.mul_f64(TARGET_RISE)), 0);
            }
            return;
        }
        let goal = if is_wanted { WINDOW_MAX } else { SHARE_AT_REST };
        self.value = goal.clamp(value / GROWTH, value * GROWTH);
        let decay = match slow * LATE_ONE_IN < all {
            true => TARGET_FALL,
            false if remainder > Remainder::Negligible => 1.0,
            false => TARGET_DECAY,
        };
        self.target = TARGET_MIN.max(self.target.mul_f64(decay));
        if self.value >= SHARE_AT_REST {
            self.futile = 0;
        }
    }

    /// Takes over the share that a frontend has stated. Of several frontends, the one with the smallest counts.
    pub(crate) fn follow(&mut self, stated: f64, now: Duration) {
        let stated = stated.clamp(SHARE_MIN, WINDOW_MAX);
        let is_stale = self.set_at.is_none_or(|at| now >= at + 2 * INTERVAL);
        if !stated.is_nan() && (stated <= self.value || is_stale) {
            (self.value, self.set_at) = (stated, Some(now));
        }
    }
}
