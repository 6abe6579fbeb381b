//! Whether a script is worth trying inline, judged by its earlier runs.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

const SKIPS_MAX: u32 = 1_023;

/// Decides whether a script is tried inline before it is given a thread, backing off exponentially while inline
/// runs fail. One failure means little: the thread may just have been preempted. Races between clients only blur
/// the counts.
#[derive(Default)]
pub struct Pace {
    penalty: AtomicU32,
    skips: AtomicU32,
}

impl Pace {
    /// Whether the next run should go straight to a thread.
    #[inline]
    pub fn skips_inline(&self) -> bool {
        self.skips.try_update(Relaxed, Relaxed, |skips| skips.checked_sub(1)).is_ok()
    }

    #[inline]
    pub fn finished_inline(&self) {
        self.penalty.store(self.penalty.load(Relaxed) * 7 / 8, Relaxed);
    }

    pub fn needed_thread(&self) {
        let penalty = self.penalty.load(Relaxed);
        self.skips.store(penalty, Relaxed);
        self.penalty.store((penalty * 2 + 1).min(SKIPS_MAX), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_needs_a_thread_is_rarely_tried_inline_until_that_works_again() {
        let pace = Pace::default();
        let tries = |outcome: fn(&Pace)| {
            (0..10_000).filter(|_| !pace.skips_inline()).inspect(|_| outcome(&pace)).count()
        };
        assert!(tries(Pace::needed_thread) < 25);
        assert!(tries(Pace::finished_inline) > 8_900);
        pace.needed_thread();
        assert!(!pace.skips_inline(), "a single failure is forgiven");
    }
}
