//! Decides how writers are held back while background work is behind, and names the cause. Pure. See
//! `docs/protocol/scheduling.md#backpressure`.
//!
//! Work that falls behind gradually reports a [`Backlog`] several times a second, and the worst one slows the writers
//! down. Work that a single write can put too far behind is asked at each write instead, and reports a [`Hold`].

use std::time::{Duration, Instant};

use tercet_core::op::Busy;

/// Waits that are closer together than this belong to one slowdown, which is reported once it has lasted this long.
const SLOWDOWN_MIN: Duration = Duration::from_secs(5);

const EXPIRY_IS_BEHIND: &str = "keys expire faster than they can be deleted";
const COLLECTION_IS_BEHIND: &str = "keys are deleted faster than their tombstones can be collected";
const VACUUM_IS_BEHIND: &str = "dead rows fill `database-bytes-max` faster than vacuums remove them";
const EVICTION_IS_BEHIND: &str = "data is added faster than keys can be evicted";

/// How far one kind of background work is behind in one shard. A `pause` is the time between two kibibytes of writes at
/// which the work keeps up. It is zero if the writers need not slow down.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Backlog {
    /// `debt` is from 0 to 1. Bulk writers must have stopped at 1.
    Checkpoints {
        debt: f64,
    },
    Expiry {
        pause: Duration,
    },
    Collection {
        pause: Duration,
    },
    Vacuum {
        pause: Duration,
    },
}

/// Background work that is so far behind that a write cannot start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    Eviction,
    Vacuum,
    Indexing,
}

/// The effect of all backlogs of a frontend on its writers.
#[derive(Default)]
pub struct Backpressure {
    /// The highest debt of any shard's checkpoints.
    debt: f64,
    /// The longest pause that any backlog asks for, with its cause. It is `None` instead of zero.
    pause: Option<(Duration, &'static str)>,
    /// The latest series of waits, which may be over.
    slowdown: Option<Slowdown>,
}

#[derive(Clone, Copy)]
struct Slowdown {
    first_wait: Instant,
    last_wait: Instant,
    /// The cause of the last wait.
    cause: &'static str,
}

impl Backpressure {
    /// Takes the present backlogs of all shards, in place of the earlier ones.
    pub fn report(&mut self, backlogs: impl IntoIterator<Item = Backlog>) {
        self.debt = 0.0;
        self.pause = None;
        for backlog in backlogs {
            match backlog {
                Backlog::Checkpoints { debt } => self.debt = self.debt.max(debt),
                Backlog::Expiry { pause } => self.raise_pause(pause, EXPIRY_IS_BEHIND),
                Backlog::Collection { pause } => self.raise_pause(pause, COLLECTION_IS_BEHIND),
                Backlog::Vacuum { pause } => self.raise_pause(pause, VACUUM_IS_BEHIND),
            }
        }
    }

    fn raise_pause(&mut self, pause: Duration, cause: &'static str) {
        if pause > self.pause().unwrap_or_default() {
            self.pause = Some((pause, cause));
        }
    }

    /// The fraction of the admission limit that is withheld from writers, from 0 to 1.
    pub fn debt(&self) -> f64 {
        self.debt
    }

    /// The pause that writers make for each kibibyte, or `None` if they make none.
    pub fn pause(&self) -> Option<Duration> {
        self.pause.map(|(pause, _)| pause)
    }

    /// Notes that a writer waits because of the [pause](Self::pause).
    pub fn note_pause(&mut self, now: Instant) {
        if let Some((_, cause)) = self.pause {
            self.note_wait(cause, now);
        }
    }

    /// Notes that a writer is held, and returns the cause that it is told if it waits in vain.
    pub fn hold(&mut self, hold: Hold, now: Instant) -> Busy {
        let (busy, cause) = match hold {
            Hold::Eviction => (Busy::Eviction, Some(EVICTION_IS_BEHIND)),
            Hold::Vacuum => (Busy::Vacuum, Some(VACUUM_IS_BEHIND)),
            // Only the writers of indexed keys wait, and the status shows each index's own backlog.
            Hold::Indexing => (Busy::Indexing, None),
        };
        if let Some(cause) = cause {
            self.note_wait(cause, now);
        }
        busy
    }

    /// The cause that a writer is told if it gets no turn in time.
    pub fn cause_of_queue(&self) -> Busy {
        if self.debt > 0.0 { Busy::Checkpoint } else { Busy::Operations }
    }

    /// The reason why writers have had to wait for some time, if they have.
    pub fn lasting_cause(&self, now: Instant) -> Option<&'static str> {
        let slowdown = self.present_slowdown(now)?;
        (slowdown.last_wait >= slowdown.first_wait + SLOWDOWN_MIN).then_some(slowdown.cause)
    }

    fn note_wait(&mut self, cause: &'static str, now: Instant) {
        let first_wait = self.present_slowdown(now).map_or(now, |slowdown| slowdown.first_wait);
        self.slowdown = Some(Slowdown { first_wait, last_wait: now, cause });
    }

    fn present_slowdown(&self, now: Instant) -> Option<Slowdown> {
        self.slowdown.filter(|slowdown| now < slowdown.last_wait + SLOWDOWN_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Calls `wait` each second until a slowdown would be reported, and returns the cause that is.
    fn lasting_cause(
        pressure: &mut Backpressure,
        wait: impl Fn(&mut Backpressure, Instant),
    ) -> Option<&'static str> {
        let start = Instant::now();
        (0..=SLOWDOWN_MIN.as_secs()).for_each(|seconds| wait(pressure, start + Duration::from_secs(seconds)));
        pressure.lasting_cause(start + SLOWDOWN_MIN)
    }

    #[test]
    fn the_worst_backlog_of_all_shards_decides_and_is_named() {
        let mut pressure = Backpressure::default();
        pressure.report([
            Backlog::Checkpoints { debt: 0.5 },
            Backlog::Expiry { pause: MS },
            Backlog::Collection { pause: 3 * MS },
            Backlog::Checkpoints { debt: 0.25 },
            Backlog::Vacuum { pause: 2 * MS },
        ]);
        assert_eq!((pressure.debt(), pressure.pause()), (0.5, Some(3 * MS)));
        assert_eq!(pressure.cause_of_queue(), Busy::Checkpoint);
        assert_eq!(lasting_cause(&mut pressure, Backpressure::note_pause), Some(COLLECTION_IS_BEHIND));
    }

    #[test]
    fn a_backlog_ends_when_it_is_no_longer_reported_or_asks_for_nothing() {
        let mut pressure = Backpressure::default();
        pressure.report([Backlog::Checkpoints { debt: 1.0 }, Backlog::Expiry { pause: MS }]);
        pressure.report([Backlog::Expiry { pause: Duration::ZERO }]);
        assert_eq!((pressure.debt(), pressure.pause()), (0.0, None));
        assert_eq!(pressure.cause_of_queue(), Busy::Operations);
    }

    #[test]
    fn a_held_writer_is_told_the_cause() {
        for (hold, busy, cause) in [
            (Hold::Eviction, Busy::Eviction, Some(EVICTION_IS_BEHIND)),
            (Hold::Vacuum, Busy::Vacuum, Some(VACUUM_IS_BEHIND)),
            (Hold::Indexing, Busy::Indexing, None),
        ] {
            let wait = |pressure: &mut Backpressure, now| assert_eq!(pressure.hold(hold, now), busy);
            assert_eq!(lasting_cause(&mut Backpressure::default(), wait), cause);
        }
    }

    #[test]
    fn a_slowdown_is_reported_only_while_it_lasts() {
        let (mut pressure, start) = (Backpressure::default(), Instant::now());
        let waits = [(0, true), (3, true), (6, true), (9, false), (12, false), (13, true)];
        let causes = waits.map(|(seconds, waits)| {
            let now = start + Duration::from_secs(seconds);
            if waits {
                pressure.hold(Hold::Eviction, now);
            }
            pressure.lasting_cause(now).is_some()
        });
        assert_eq!(causes, [false, false, true, true, false, false]);
    }
}
