//! Judges the database by the real work that it completes. A test commit changes one row in place, so it succeeds
//! on a full disk, and beside a locked table. Pure: outcomes and the time go in.

use std::time::Duration;

use crate::store::StoreError;

/// The number of consecutive errors after which the database counts as failing. A single error or timeout may concern
/// just one row.
const ERRORS_MIN: u32 = 3;
/// Calls count as hung if none has ended for this long, or if one has run for three times as long.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// The time after a failure for which frontends leave the worker out. After that, the writes that it has missed test it
/// again.
const LEFT_OUT: Duration = Duration::from_secs(10);
/// The time for which a failure is reported as a symptom. It is longer than [`LEFT_OUT`], so that the symptom stays
/// while the worker is tested again.
const SHOWN: Duration = Duration::from_secs(16);

/// The running calls and recent failures of one kind of database call: either writes or reads.
#[derive(Default)]
pub(super) struct Work {
    /// The start times of the running calls, earliest first.
    under_way: Vec<Duration>,
    /// When a call last ended, or began while none was under way.
    progressed_at: Duration,
    errors_in_a_row: u32,
    failure: Option<(Duration, StoreError)>,
}

impl Work {
    pub(super) fn begin(&mut self, now: Duration) {
        if self.under_way.is_empty() {
            self.progressed_at = now;
        }
        self.under_way.push(now);
    }

    pub(super) fn end(&mut self, began: Duration, error: Option<&StoreError>, now: Duration) {
        let call =
            self.under_way.iter().position(|at| *at == began).expect("a call ends once, after it has begun");
        self.under_way.remove(call);
        self.progressed_at = now;
        // Damaged rows and a lost store are reported in their own ways.
        let error = error.filter(|it| !it.needs_reopening() && !matches!(it, StoreError::Damaged(_)));
        self.errors_in_a_row = error.map_or(0, |_| self.errors_in_a_row.saturating_add(1));
        if error.is_some_and(|it| matches!(it, StoreError::DiskFull(_)) || self.errors_in_a_row >= ERRORS_MIN)
        {
            self.failure = error.map(|error| (now, error.clone()));
        }
    }

    pub(super) fn fails(&self, now: Duration) -> bool {
        self.is_hung(now) || self.failure.as_ref().is_some_and(|(at, _)| now < *at + LEFT_OUT)
    }

    /// Describes a recent failure or a hang, in words that complete the sentence "its writes …" or "its reads …".
    /// Returns `None` if there is neither.
    pub(super) fn trouble(&self, now: Duration) -> Option<String> {
        let failure = self.failure.as_ref().filter(|(at, _)| now < *at + SHOWN);
        failure
            .map(|(_, error)| format!("fail: {error}"))
            .or_else(|| self.is_hung(now).then(|| "hang".to_owned()))
    }

    fn is_hung(&self, now: Duration) -> bool {
        self.under_way
            .first()
            .is_some_and(|began| now >= (self.progressed_at + HUNG_AFTER).min(*began + 3 * HUNG_AFTER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(errors: &[Option<StoreError>]) -> Work {
        let mut work = Work::default();
        for error in errors {
            work.begin(Duration::ZERO);
            work.end(Duration::ZERO, error.as_ref(), Duration::ZERO);
        }
        work
    }

    #[test]
    fn a_full_disk_counts_although_some_writes_still_fit() {
        let work = after(&[Some(StoreError::DiskFull(String::new())), None]);
        assert!(work.fails(Duration::ZERO) && !work.fails(LEFT_OUT));
        assert!(work.trouble(LEFT_OUT).unwrap().contains("disk is full") && work.trouble(SHOWN).is_none());
    }

    #[test]
    fn other_errors_count_only_in_a_row() {
        let error = || Some(StoreError::Failed(String::new()));
        assert!(!after(&[error(), error(), None, error()]).fails(Duration::ZERO));
        assert!(after(&[error(), error(), error()]).fails(Duration::ZERO));
    }

    #[test]
    fn a_call_that_does_not_end_counts_and_idleness_does_not() {
        let mut work = after(&[None]);
        work.begin(SHOWN);
        assert!(!work.fails(SHOWN) && work.fails(SHOWN + HUNG_AFTER));
        work.end(SHOWN, None, SHOWN + HUNG_AFTER);
        assert!(!work.fails(SHOWN * 9));
    }

    #[test]
    fn a_hung_call_is_detected_while_others_complete() {
        let mut work = Work::default();
        work.begin(Duration::ZERO);
        let fails = [1, 2, 3].map(|times| {
            let now = times * HUNG_AFTER;
            work.begin(now);
            work.end(now, None, now);
            work.fails(now)
        });
        assert_eq!(fails, [false, false, true]);
    }
}
