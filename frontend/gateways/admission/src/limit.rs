//! Sets the limit on the work in flight from its measured delay. The module is pure.
//!
//! In a saturated cluster, delay grows in proportion to the work in flight (Little's law). So each
//! measurement says how much work would take just the target delay.

use std::time::Duration;

use super::TURN_COST;

/// The queueing delay that admitted work may cause. The target delay is this plus one and a half
/// times the delay without load.
const QUEUEING: Duration = Duration::from_millis(40);
const COST_MIN: usize = 2 * TURN_COST;
const COST_START: usize = 512 * 1024;
const COST_MAX: usize = 16 * 1024 * 1024;
/// The cap on one measured delay, as a multiple of the target delay, so that one locked key cannot
/// close the limit.
const OUTLIER: u32 = 4;
/// The rate at which the estimate of the unloaded delay decays: it loses 1/`FORGETTING` in each
/// interval, so a stale one is measured again.
const FORGETTING: u32 = 512;

pub(super) struct Limit {
    /// The total cost of the turns that may be in flight, between [`COST_MIN`] and [`COST_MAX`].
    cost: usize,
    /// The estimated delay of a turn without any queueing. Admitting less work would not remove it, since it comes
    /// from distance, slow disks and the commands themselves.
    unloaded: Duration,
    /// The sum of the delays of the turns that have ended in this interval. `loads` sums the work
    /// that was in flight when each began, and `turns` counts them.
    delays: Duration,
    loads: usize,
    turns: u32,
}

impl Default for Limit {
    fn default() -> Self {
        Self { cost: COST_START, unloaded: Duration::ZERO, delays: Duration::ZERO, loads: 0, turns: 0 }
    }
}

impl Limit {
    pub(super) fn cost(&self) -> usize {
        self.cost
    }

    pub(super) fn target(&self) -> Duration {
        QUEUEING + self.unloaded * 3 / 2
    }

    /// Records a turn that began with `load` in flight, itself included.
    pub(super) fn measure(&mut self, load: usize, delay: Duration) {
        self.delays += delay.min(self.target() * OUTLIER);
        self.loads += load;
        self.turns += 1;
    }

    pub(super) fn open(&mut self) {
        self.cost = COST_MAX;
    }

    /// Ends an interval. The limit rises only if it has kept a client waiting. `is_overdue`: a turn
    /// no longer counts as in flight, which is all that there is to measure while the disks are paused.
    pub(super) fn adjust(&mut self, was_reached: bool, is_overdue: bool) {
        let Some(delay) = self.delays.checked_div(self.turns) else {
            if is_overdue {
                self.cost = COST_MIN.max(self.cost / 2);
            }
            return;
        };
        let load = self.loads / self.turns as usize;
        let unloaded = match delay < self.unloaded || load <= COST_MIN + TURN_COST {
            true => (self.unloaded + delay) / 2,
            false => self.unloaded - self.unloaded / FORGETTING,
        };
        *self = Self { cost: self.cost, unloaded, ..Self::default() };
        let fitting = (load as f64 * self.target().div_duration_f64(delay)) as usize;
        if delay > self.target() {
            self.cost = fitting.clamp(self.cost / 2, self.cost).max(COST_MIN);
        } else if was_reached {
            self.cost = fitting.clamp(self.cost, self.cost * 2).min(COST_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_keeps_any_cluster_busy_with_a_short_queue() {
        let mut limit = Limit::default();
        // The same limit meets one cluster after the other: the cost per second, and the delay without load.
        for (rate, unloaded) in [(50e6, 0.001), (2e6, 0.002), (100e6, 0.001), (10e6, 0.2), (10e6, 0.001)] {
            let delay_at = |load: usize| (load as f64 / rate).max(unloaded);
            for _ in 0..2_000 {
                limit.measure(limit.cost(), Duration::from_secs_f64(delay_at(limit.cost())));
                limit.adjust(true, false);
            }
            let mut done = 0.0;
            for _ in 0..1_000 {
                let delay = delay_at(limit.cost());
                assert!(delay < 0.07 + 1.5 * unloaded, "{delay} s at a rate of {rate}");
                done += limit.cost() as f64 / delay / 1_000.0;
                limit.measure(limit.cost(), Duration::from_secs_f64(delay));
                limit.adjust(true, false);
            }
            assert!(done > 0.8 * rate, "{done} of {rate}");
        }
    }

    #[test]
    fn a_limit_that_is_not_reached_does_not_rise() {
        let mut limit = Limit::default();
        limit.measure(COST_START / 2, Duration::ZERO);
        limit.adjust(false, false);
        assert_eq!(limit.cost(), COST_START);
    }
}
