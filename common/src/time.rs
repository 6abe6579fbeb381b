//! Wall-clock time as data. Used for expiry only: never to order versions.
//!
//! A frontend does not trust its machine's clock alone. Its membership sets a [`Reference`] from the workers'
//! clocks, and the whole process goes by that while the machine's clock is far from it. A [`Floor`] keeps the time
//! from going back. See `docs/protocol/machines.md#clocks`.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::time::ClockId;

use crate::mutants::{self, Mutant};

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

/// The most by which a frontend's [`Floor`] may be ahead of its reference time, in microseconds. No frontend can rightly
/// have used a later time.
const FLOOR_LEAD_MAX: i64 = (CLOCK_SPREAD_MS - SKEW_MAX_MS) as i64 * 1_000;
/// A [`Floor`] loses one microsecond in this many. That is far more than clocks drift, and too little to matter for a
/// time to live.
const FLOOR_SLOWDOWN: i64 = 64;

static REFERENCE: AtomicI64 = AtomicI64::new(Reference::NONE.0);

/// The floor of this process's time. It applies only while a [`Reference`] is installed.
pub static FLOOR: Floor = Floor::new();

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

/// The latest time that a frontend is known to have used, so that nothing which has expired by it comes back.
///
/// A floor advances with the [`uptime`], but a little more slowly. So time does not stand still while a clock is below
/// the floor, and that clock catches up in the end.
#[derive(Debug)]
pub struct Floor(
    /// The floor's reading when the uptime was zero, in microseconds since the Unix epoch.
    AtomicI64,
);

impl Default for Floor {
    fn default() -> Self {
        Self::new()
    }
}

impl Floor {
    /// Creates a floor that is below every time.
    pub const fn new() -> Self {
        Self(AtomicI64::new(i64::MIN))
    }

    /// Notes a time that a frontend has stated to this worker. A floor above that frontend's [`floor_limit`] is dropped,
    /// as the frontend drops its own. It would otherwise take effect later, once it has fallen to the limit.
    pub fn note(&self, stated: UnixMillis, limit: Option<UnixMillis>) {
        let limit = limit.map_or(i64::MAX, |limit| limit.0.saturating_mul(1_000));
        self.lift(stated.0.saturating_mul(1_000), limit, micros(UPTIME));
    }

    /// Returns the floor's present reading, or `None` if it has never been raised.
    pub fn reading(&self) -> Option<UnixMillis> {
        let reading = self.0.load(Ordering::Relaxed).saturating_add(slowed(micros(UPTIME)));
        (reading > 0).then_some(UnixMillis(reading / 1_000))
    }

    /// Exchanges two floors. A simulation uses this to give each of its processes a floor of its own.
    pub fn swap(&self, other: &mut Self) {
        let own = other.0.get_mut();
        *own = self.0.swap(*own, Ordering::Relaxed);
    }

    /// Returns the later of `time` and the floor, and raises the floor to that. A floor above `limit` falls to `time`
    /// instead. All values are microseconds.
    fn lift(&self, time: i64, limit: i64, uptime: i64) -> i64 {
        let origin = self.0.load(Ordering::Relaxed);
        let (floor, new) = (origin.saturating_add(slowed(uptime)), time.saturating_sub(slowed(uptime)));
        if floor > limit {
            // If this fails, another thread has already replaced that floor.
            _ = self.0.compare_exchange(origin, new, Ordering::Relaxed, Ordering::Relaxed);
            return time;
        }
        if new > origin {
            self.0.fetch_max(new, Ordering::Relaxed);
        }
        time.max(floor)
    }
}

/// Returns how far a [`Floor`] advances in so many microseconds.
fn slowed(uptime: i64) -> i64 {
    uptime - uptime / FLOOR_SLOWDOWN
}

/// Returns the latest time that this process accepts as its floor, or `None` if it has no reference time. A later one
/// stems from a wrong clock.
pub fn floor_limit() -> Option<UnixMillis> {
    Some(UnixMillis(reference_origin()?.saturating_add(micros(UPTIME) + FLOOR_LEAD_MAX) / 1_000))
}

/// Keeps this process's time from being earlier than `time`, which another frontend has used, unless that is above the
/// [`floor_limit`].
pub fn advance_to(time: UnixMillis) {
    if floor_limit().is_none_or(|limit| time <= limit) {
        FLOOR.note(time, None);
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

/// Returns the reading of the installed [`Reference`] when the uptime was zero, or `None` if there is none.
fn reference_origin() -> Option<i64> {
    Some(REFERENCE.load(Ordering::Relaxed)).filter(|it| *it != Reference::NONE.0)
}

fn are_far_apart(one_micros: i64, other_micros: i64) -> bool {
    one_micros.abs_diff(other_micros) > SKEW_MAX_MS * 1_000
}

/// Returns the present time in microseconds since the Unix epoch: the machine's clock, or the [`Reference`] while the
/// two are far apart, but no less than the [`FLOOR`].
pub fn unix_micros() -> i64 {
    // The uptime is read second. Otherwise a thread that is preempted in between would raise the floor above the clock.
    let machine = machine_micros();
    let Some(origin) = reference_origin() else { return machine };
    let uptime = micros(UPTIME);
    let reference = origin.saturating_add(uptime);
    let clock = if are_far_apart(machine, reference) { reference } else { machine };
    if mutants::on(Mutant::TimeGoesBack) {
        return clock;
    }
    FLOOR.lift(clock, reference.saturating_add(FLOOR_LEAD_MAX), uptime)
}

/// Whether the machine's clock is far from the reference. Either may be the wrong one, so nothing is to be
/// deleted for its age meanwhile, unless a command needs that.
pub fn is_disputed() -> bool {
    reference_origin()
        .is_some_and(|origin| are_far_apart(machine_micros(), origin.saturating_add(micros(UPTIME))))
}

/// Milliseconds since the Unix epoch. Always fits a PostgreSQL `bigint`.
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default, serde::Serialize, serde::Deserialize,
)]
pub struct UnixMillis(pub i64);

impl UnixMillis {
    /// Returns the present time, as [`unix_micros`] does. Shells call this, and pure rules take the result as an
    /// argument.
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

    const SECOND: i64 = 1_000_000;
    const NOON: i64 = 1_800_000_000 * SECOND;

    #[test]
    fn time_goes_on_slowly_after_a_step_back_until_the_clock_has_caught_up() {
        let floor = Floor::new();
        assert_eq!(floor.lift(NOON, i64::MAX, 0), NOON);
        let clock = |seconds: i64| NOON + (seconds - 4) * SECOND;
        let times = Vec::from_iter((0..300).map(|at| floor.lift(clock(at), i64::MAX, at * SECOND)));
        assert_eq!(times[0], NOON);
        assert!(times.windows(2).all(|pair| (SECOND * 63 / 64..=SECOND).contains(&(pair[1] - pair[0]))));
        assert!(times[255] > clock(255) && times[256] == clock(256) && times[299] == clock(299));
    }

    #[test]
    fn a_floor_beyond_the_limit_is_dropped() {
        let (floor, limit) = (Floor::new(), NOON + FLOOR_LEAD_MAX);
        floor.lift(limit, i64::MAX, 0);
        assert_eq!(floor.lift(NOON, limit, 0), limit);
        floor.lift(limit + 1, i64::MAX, 0);
        assert_eq!([floor.lift(NOON, limit, 0), floor.lift(NOON - 1, i64::MAX, 0)], [NOON, NOON]);
    }

    #[test]
    fn no_stated_time_overflows_or_sticks() {
        let (floor, noon) = (Floor::new(), UnixMillis(NOON / 1_000));
        assert_eq!(floor.reading(), None);
        for absurd in [i64::MAX, i64::MIN, 0, -1] {
            floor.note(UnixMillis(absurd), None);
            floor.note(noon, Some(UnixMillis(noon.0 + 3_600_000)));
            assert!(floor.reading().is_some_and(|reading| (noon.0..noon.0 + 7_200_000).contains(&reading.0)));
        }
    }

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
