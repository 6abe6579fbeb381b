//! CLIENT PAUSE: commands of all connections wait until a time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The commands that are paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Writes,
    All,
}

/// The longest pause, so that a slip of the finger does not stop a store for good.
pub const PAUSE_MAX: Duration = Duration::from_hours(24);

#[derive(Default)]
pub struct Pause {
    /// Whether a pause may be in force, so that `current` has to be checked. Without a pause, a command pays only
    /// for this one load.
    set: AtomicBool,
    current: Mutex<Option<(Scope, Instant)>>,
}

impl Pause {
    /// Pauses the commands in `scope` until the given time. As in Redis, a second pause neither
    /// shortens nor weakens one that is in force.
    pub fn pause(&self, scope: Scope, until: Instant, now: Instant) {
        let mut current = self.current.lock();
        *current = Some(match *current {
            Some((old_scope, old_until)) if old_until > now => (scope.max(old_scope), until.max(old_until)),
            _ => (scope, until),
        });
        self.set.store(true, Ordering::Release);
    }

    /// Ends the pause. The caller must wake the connections that wait.
    pub fn unpause(&self) {
        *self.current.lock() = None;
        self.set.store(false, Ordering::Release);
    }

    /// Returns the time until which CLIENT PAUSE holds a command back, or `None` if it may run.
    /// `is_write` is called only during a pause of writes.
    pub fn holds(&self, is_write: impl FnOnce() -> bool, now: Instant) -> Option<Instant> {
        if !self.set.load(Ordering::Acquire) {
            return None;
        }
        let (scope, until) = (*self.current.lock())?;
        (until > now && (scope == Scope::All || is_write())).then_some(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_add_up_and_end() {
        let (pause, now) = (Pause::default(), Instant::now());
        let at = |secs| now + Duration::from_secs(secs);
        pause.pause(Scope::Writes, at(10), now);
        assert_eq!(pause.holds(|| true, now), Some(at(10)));
        assert_eq!(pause.holds(|| false, now), None);
        pause.pause(Scope::All, at(5), now);
        pause.pause(Scope::Writes, at(1), now);
        assert_eq!(pause.holds(|| false, now), Some(at(10)));
        assert_eq!(pause.holds(|| true, at(10)), None);
        pause.unpause();
        assert_eq!(pause.holds(|| true, now), None);
    }
}
