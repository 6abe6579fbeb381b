//! Tells a *multiplexed* connection, which many independent callers share, from a pipeline. Pure.
//!
//! Both have many commands in flight, so only the timing of their input differs. A pipeline sends as fast as it can, and
//! then waits for replies. Independent callers keep sending, a little at a time, although no reply has come:
//!
//! ```text
//! a pipeline     ↑↑↑↑↑↑↑↑                  ↓↓↓↓↓↓↓↓ ↑↑↑↑↑↑↑↑
//! multiplexed    ↑   ↑  ↑     ↑   ↑   ↑  ↑ ↓↓↓↓↓↓↓  ↑↑↑   ↑  ↑
//! ```
//!
//! So a connection earns an *allowance* for the time between two such arrivals, and its commands use that up. The longer
//! the replies take, the more of the time counts, so a slow cluster does not make an application look like bulk work.

use std::time::Instant;

use super::TURN_COST;

/// The cost that a connection earns in each microsecond. That allows about 10,000 small commands a second, and a
/// library that sends a batch command by command is several times as fast.
const COST_PER_MICROSECOND: u128 = 8;
/// The part of an allowance that cannot be spent. A pipeline that arrives in pieces earns a little too, and must not get
/// past its turns with that.
const RETAINED_COST: usize = 4 * TURN_COST;
/// The largest allowance. It covers the burst that follows a short pause of the application or the frontend.
const COST_MAX: usize = 64 * TURN_COST;

/// The cost of the commands that one connection may start as a multiplexed one.
#[derive(Default)]
pub(super) struct Allowance {
    /// At most [`COST_MAX`].
    cost: usize,
    /// When input last arrived, unless the time since then [does not count](Self::discount_next_input).
    received_at: Option<Instant>,
}

impl Allowance {
    /// Notes that input has arrived. One arrival earns a turn at most, so that longer pipelines gain nothing from pauses.
    #[inline]
    pub(super) fn received(&mut self, has_unanswered: bool, now: Instant) {
        if let Some(before) = self.received_at.replace(now).filter(|_| has_unanswered) {
            let earned = now.saturating_duration_since(before).as_micros() * COST_PER_MICROSECOND;
            self.cost = COST_MAX.min(self.cost + earned.min(TURN_COST as u128) as usize);
        }
    }

    /// Makes the next arrival earn nothing.
    #[inline]
    pub(super) fn discount_next_input(&mut self) {
        self.received_at = None;
    }

    /// Whether a command of this cost may start as that of a multiplexed connection.
    pub(super) fn covers(&self, cost: usize) -> bool {
        self.cost.saturating_sub(cost) >= RETAINED_COST
    }

    /// Deducts the cost of a command, whether it was covered or not. So a long pipeline leaves nothing.
    pub(super) fn spend(&mut self, cost: usize) {
        self.cost = self.cost.saturating_sub(cost);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns how many commands in a hundred are covered, if they arrive `together` every `gap_us`, and all are answered
    /// after each `arrivals`. The first thousand arrivals are not counted, since the allowance begins at zero.
    fn covered_percent(together: usize, gap_us: u64, arrivals: usize) -> usize {
        const COST: usize = 700;
        let (mut allowance, mut now, mut covered) = (Allowance::default(), Instant::now(), 0);
        for nth in 0..11_000 {
            now += Duration::from_micros(gap_us);
            if nth % arrivals == 0 {
                allowance.discount_next_input();
            }
            allowance.received(true, now);
            for _ in 0..together {
                covered += usize::from(nth >= 1_000 && allowance.covers(COST));
                allowance.spend(COST);
            }
        }
        covered.div_ceil(100 * together)
    }

    #[test]
    fn only_input_that_trickles_in_between_the_replies_is_covered() {
        for (client, together, gap_us, arrivals, expected) in [
            ("an application", 1, 600, 4, 100),
            ("a busy application", 2, 250, 20, 100),
            ("an application on a frontend that seldom reads", 16, 10_000, 4, 100),
            ("short pipelines that wait for their replies", 16, 10_000, 1, 0),
            ("a batch that is sent command by command", 1, 30, 200, 0),
            ("a slow stream of whole buffers", 60, 50_000, 100, 0),
        ] {
            assert_eq!(covered_percent(together, gap_us, arrivals), expected, "{client}");
        }
    }

    #[test]
    fn the_allowance_needs_unanswered_commands_and_has_a_limit() {
        for (has_unanswered, expected) in [(false, 0), (true, COST_MAX)] {
            let (mut allowance, start) = (Allowance::default(), Instant::now());
            (0..1_000).for_each(|nth| allowance.received(has_unanswered, start + Duration::from_secs(nth)));
            assert_eq!(allowance.cost, expected);
        }
    }
}
