//! Tells interactive clients from bulk ones, by how much they have asked for lately. Pure.

use std::time::{Duration, Instant};

/// The time in which one byte of a client's cost is forgotten. That allows about 1,500 small commands a second.
const TIME_PER_COST: Duration = Duration::from_micros(1);
/// A client is light while all of its cost will be forgotten within this time.
const BURST: Duration = Duration::from_millis(250);
/// The longest time for which anything is held against a client.
const MEMORY: Duration = Duration::from_secs(1);

/// One client's recent use of turns.
#[derive(Default)]
pub(super) struct Usage {
    /// The time at which the cost of all its turns will be forgotten.
    forgotten_at: Option<Instant>,
    /// When it last started a command as a bulk client.
    bulk_at: Option<Instant>,
}

impl Usage {
    /// Adds the cost of a turn, and returns whether the client is still light.
    pub(super) fn charge(&mut self, cost: usize, now: Instant) -> bool {
        let owed = self.forgotten_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let owed = MEMORY.min(owed + TIME_PER_COST.mul_f64(cost as f64));
        self.forgotten_at = Some(now + owed);
        owed <= BURST
    }

    #[inline]
    pub(super) fn note_bulk(&mut self, now: Instant) {
        self.bulk_at = Some(now);
    }

    /// Whether a command that started at this time is interactive. The short end of a long pipeline is not, or a bulk
    /// client would yield to itself.
    #[inline]
    pub(super) fn is_interactive(&self, started_at: Instant) -> bool {
        self.bulk_at.is_none_or(|at| started_at >= at + MEMORY)
    }
}
