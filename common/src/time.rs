//! Wall-clock time as data. Used for expiry only: never to order versions.
//!
//! A frontend does not trust its machine's clock alone. Its membership sets a [`Reference`] from the workers'
//! clocks, and the whole process goes by that while the machine's clock is far from it. See
//! `docs/protocol/machines.md#clocks`.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::time::ClockId;

/// Clocks that differ by more than this many milliseconds are far apart.
pub const SKEW_MAX_MS: u64 = 5_000;

/// The most by which the clocks of two frontends of one cluster may differ, in milliseconds. Each may be wrong by
/// [`SKEW_MAX_MS`], and their reference times differ a little.
pub const CLOCK_SPREAD_MS: u64 = 2 * SKEW_MAX_MS + 1_000;

/// The clock behind [`uptime`]. Unlike the clock of `Instant`, it runs while the machine is suspended.
#[cfg(target_os = "linux")]
const UPTIME: ClockId = ClockId::CLOCK_BOOTTIME;
/// The clock behind [`uptime`] on macOS, where the monotonic clock runs while the machine is suspended.
#[cfg(not(target_os = "linux"))]
const UPTIME: ClockId = ClockId::CLOCK_MONOTONIC;

static REFERENCE: AtomicI64 = AtomicI64::new(Reference::NONE.0);

/// A time of day that runs with the [`uptime`], so that no step of the machine's clock moves it. It holds
/// the microseconds from the Unix epoch to the machine's start.
#[derive(Clone, Copy, Debug)]
pub struct Reference(i64);

impl Reference {
    /// The absence of a reference time: the machine's clock is used, whatever it says.
    pub const NONE: Self = Self(i64::MIN);

    /// Creates the reference time that reads `time` at this moment, and advances with the machine's uptime from
    /// there.
    pub fn showing(time: UnixMillis) -> Self {
        Self(time.0.saturating_mul(1_000).saturating_sub(micros(UPTIME)))
    }

    /// Makes this the reference time of the whole process, and returns the previous reference.
    pub fn install(self) -> Self {
        Self(REFERENCE.swap(self.0, Ordering::Relaxed))
    }
}

/// A monotonic clock that also counts the time for which the machine was suspended.
pub fn uptime() -> Duration {
    read(UPTIME).into()
}

fn read(clock: ClockId) -> TimeSpec {
    clock.now().expect("every supported kernel has this clock")
}

#[allow(clippy::useless_conversion, reason = "the fields have 32 bits on some platforms")]
fn micros(clock: ClockId) -> i64 {
    let time = read(clock);
    i64::from(time.tv_sec()).saturating_mul(1_000_000).saturating_add(i64::from(time.tv_nsec()) / 1_000)
}

fn machine_micros() -> i64 {
    micros(ClockId::CLOCK_REALTIME).max(0)
}

/// Returns the reference time, in microseconds since the Unix epoch, if the machine's time differs from it by more than
/// [`SKEW_MAX_MS`]. Returns `None` if the two are close, or no reference is installed.
fn corrected(machine_micros: i64) -> Option<i64> {
    let at_start = Some(REFERENCE.load(Ordering::Relaxed)).filter(|it| *it != Reference::NONE.0)?;
    let reference = at_start.saturating_add(micros(UPTIME));
    (reference.abs_diff(machine_micros) > SKEW_MAX_MS * 1_000).then_some(reference)
}

/// Returns the present time in microseconds since the Unix epoch: the machine's clock, or the [`Reference`] while the
/// two are far apart.
pub fn unix_micros() -> i64 {
    let machine = machine_micros();
    corrected(machine).unwrap_or(machine)
}

/// Whether the machine's clock is far from the reference. Either may be the wrong one, so nothing is to be
/// deleted for its age meanwhile, unless a command needs that.
pub fn is_disputed() -> bool {
    corrected(machine_micros()).is_some()
}

/// Milliseconds since the Unix epoch. Always fits a PostgreSQL `bigint`.
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default, serde::Serialize, serde::Deserialize,
)]
pub struct UnixMillis(pub i64);

impl UnixMillis {
    /// Returns the present time: the machine's clock, or the [`Reference`] while the two are far apart. Shells call
    /// this, and pure rules take the result as an argument.
    pub fn now() -> Self {
        Self(unix_micros() / 1_000)
    }

    /// Reads the machine's own clock, without correcting it by the [`Reference`].
    pub fn of_machine() -> Self {
        Self(machine_micros() / 1_000)
    }

    /// Whether a key with this expiry time has expired. As in Redis, it lives through that
    /// millisecond.
    pub fn is_over(self, now: Self) -> bool {
        self < now
    }

    /// The latest expiry time that is over at `now`, for range queries.
    pub fn latest_over(now: Self) -> Self {
        Self(now.0.saturating_sub(1))
    }

    /// Whether this time is now or in the past. Setting such an expiry deletes the key at once, as
    /// in Redis, although [`Self::is_over`] would give it the rest of the millisecond.
    pub fn has_come(self, now: Self) -> bool {
        self <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_time_is_over_from_the_next_millisecond_on() {
        let now = UnixMillis(10);
        for (end, over, come) in [(9, true, true), (10, false, true), (11, false, false)] {
            let end = UnixMillis(end);
            assert_eq!((end.is_over(now), end.has_come(now)), (over, come), "{end:?}");
            assert_eq!(end <= UnixMillis::latest_over(now), over, "{end:?}");
        }
    }
}
