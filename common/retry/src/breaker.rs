//! The circuit breaker: stops asking a worker that does not answer.
//!
//! ```text
//!            N failures in a row, or one "unreachable"
//!   Closed ─────────────────────────────────────────────▶ Open   nothing is sent
//!     ▲                                                  │    ▲
//!     │ success                          wait is over    │    │ failure: the next wait is twice as long
//!     └────────────────────── HalfOpen ◀────────────────┘    │
//!                             one probe under way ────────────┘
//! ```
//!
//! Names as in common usage: *closed* lets requests pass. A failed quorum member costs nothing but
//! its deadline; the breaker saves that deadline for every request after the first few.
//!
//! `now` is the time since any fixed moment; the caller's clock does not go back.

use std::time::Duration;

use crate::backoff::{Backoff, BackoffPolicy};

/// The settings of a circuit breaker: when it opens, and how long it stays open.
#[derive(Clone, Copy, Debug)]
pub struct BreakerConfig {
    /// The number of consecutive failures that open the breaker. Zero is treated as 1.
    pub failures_to_open: u32,
    /// The times for which the breaker stays open. The wait grows with every failed probe.
    pub backoff: BackoffPolicy,
    /// The time after which an unanswered probe is given up, so that another request may be sent as the probe.
    pub probe_timeout: Duration,
}

/// The way in which a request failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// The worker did not answer in time. It may only be slow, so the breaker opens only after several failures in a
    /// row.
    Timeout,
    /// The connection is refused or gone: the next request would fail too.
    Unreachable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BreakerState {
    /// The breaker lets requests to the worker pass.
    Closed,
    /// The breaker keeps requests from being sent to the worker, until its wait is over.
    Open,
    /// The breaker's wait is over. One request is under way as a probe of the worker, or the next request will be
    /// that probe.
    HalfOpen,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Closed { failures: u32 },
    Open { until: Duration },
    Probing { until: Duration },
}

/// The circuit breaker for one worker, which stops requests to that worker while it keeps failing.
#[derive(Debug)]
pub struct Breaker {
    failures_to_open: u32,
    probe_timeout: Duration,
    backoff: Backoff,
    state: State,
}

impl Breaker {
    /// Creates a closed breaker, which lets requests pass. `seed` determines the jitter of its waits.
    pub fn new(config: BreakerConfig, seed: u64) -> Self {
        Self {
            failures_to_open: config.failures_to_open.max(1),
            probe_timeout: config.probe_timeout,
            backoff: config.backoff.start(seed),
            state: State::Closed { failures: 0 },
        }
    }

    /// Whether a request may be sent now. On `true` the caller must send it and report the outcome.
    /// After a wait only one caller gets `true`, and its request is the probe.
    pub fn allow(&mut self, now: Duration) -> bool {
        match self.state {
            State::Closed { .. } => true,
            State::Open { until } | State::Probing { until } if now < until => false,
            State::Open { .. } | State::Probing { .. } => {
                self.state = State::Probing { until: now.saturating_add(self.probe_timeout) };
                true
            }
        }
    }

    /// Records an answer, even a refusal. Late answers are ignored while the breaker is open, since
    /// they do not show that the worker keeps up.
    pub fn on_success(&mut self, now: Duration) {
        match self.state {
            State::Open { until } if now < until => {}
            _ => self.reset(),
        }
    }

    pub fn on_failure(&mut self, now: Duration, kind: FailureKind) {
        match self.state {
            State::Closed { failures } => {
                let failures = failures.saturating_add(1);
                if kind == FailureKind::Unreachable || failures >= self.failures_to_open {
                    self.open(now);
                } else {
                    self.state = State::Closed { failures };
                }
            }
            State::Probing { .. } => self.open(now),
            // The failures of requests sent before it opened do not prolong the wait.
            State::Open { .. } => {}
        }
    }

    /// Closes the breaker and resets its backoff. Call it when the worker was reached by other means, such as a new
    /// connection.
    pub fn reset(&mut self) {
        self.backoff.reset();
        self.state = State::Closed { failures: 0 };
    }

    pub fn state(&self, now: Duration) -> BreakerState {
        match self.state {
            State::Closed { .. } => BreakerState::Closed,
            State::Open { until } if now < until => BreakerState::Open,
            State::Open { .. } | State::Probing { .. } => BreakerState::HalfOpen,
        }
    }

    fn open(&mut self, now: Duration) {
        self.state = State::Open { until: now.saturating_add(self.backoff.next_wait()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Creates a breaker that opens after 3 failures, and then waits 100, 200, 400 and 400 ms, without jitter.
    fn breaker() -> Breaker {
        let backoff = BackoffPolicy::new(ms(100), ms(400), 0.0);
        Breaker::new(BreakerConfig { failures_to_open: 3, backoff, probe_timeout: ms(500) }, 1)
    }

    fn open_at_zero() -> Breaker {
        let mut breaker = breaker();
        breaker.on_failure(ms(0), FailureKind::Unreachable);
        breaker
    }

    #[test]
    fn consecutive_failures_open_the_breaker() {
        let mut breaker = breaker();
        for _ in 0..2 {
            breaker.on_failure(ms(0), FailureKind::Timeout);
            assert!(breaker.allow(ms(0)));
        }
        breaker.on_failure(ms(0), FailureKind::Timeout);
        assert!(!breaker.allow(ms(99)));
        assert_eq!(breaker.state(ms(99)), BreakerState::Open);
    }

    #[test]
    fn a_success_between_failures_starts_the_count_over() {
        let mut breaker = breaker();
        for _ in 0..10 {
            breaker.on_failure(ms(0), FailureKind::Timeout);
            breaker.on_failure(ms(0), FailureKind::Timeout);
            breaker.on_success(ms(0));
        }
        assert_eq!(breaker.state(ms(0)), BreakerState::Closed);
    }

    #[test]
    fn unreachable_opens_at_once() {
        assert_eq!(open_at_zero().state(ms(0)), BreakerState::Open);
    }

    #[test]
    fn one_probe_passes_and_its_success_closes() {
        let mut breaker = open_at_zero();
        assert_eq!(breaker.state(ms(100)), BreakerState::HalfOpen);
        assert_eq!((0..5).filter(|_| breaker.allow(ms(100))).count(), 1);
        breaker.on_success(ms(101));
        assert_eq!(breaker.state(ms(101)), BreakerState::Closed);
        assert!(breaker.allow(ms(101)) && breaker.allow(ms(101)));
    }

    #[test]
    fn failed_probes_double_the_wait_and_a_success_resets_it() {
        let mut breaker = open_at_zero();
        let mut now = ms(100);
        for wait in [200, 400, 400] {
            assert!(breaker.allow(now));
            breaker.on_failure(now, FailureKind::Timeout);
            assert!(!breaker.allow(now + ms(wait - 1)));
            now += ms(wait);
        }
        assert!(breaker.allow(now));
        breaker.on_success(now);
        breaker.on_failure(now, FailureKind::Unreachable);
        assert!(breaker.allow(now + ms(100)), "the first wait is the shortest again");
    }

    #[test]
    fn an_unanswered_probe_is_given_up() {
        let mut breaker = open_at_zero();
        assert!(breaker.allow(ms(100)));
        assert!(!breaker.allow(ms(599)));
        assert!(breaker.allow(ms(600)));
        assert!(!breaker.allow(ms(601)));
    }

    #[test]
    fn late_outcomes_do_not_affect_an_open_breaker() {
        let mut breaker = open_at_zero();
        breaker.on_failure(ms(90), FailureKind::Timeout);
        breaker.on_success(ms(95));
        assert_eq!(breaker.state(ms(99)), BreakerState::Open);
        assert!(breaker.allow(ms(100)));
    }

    #[test]
    fn a_new_connection_closes_the_breaker() {
        let mut breaker = open_at_zero();
        breaker.reset();
        assert!(breaker.allow(ms(1)));
    }
}
