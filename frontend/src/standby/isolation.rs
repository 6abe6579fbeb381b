//! When a frontend counts as cut off. It then closes its connections, so that its clients move to
//! another one. Pure: what it reaches and the time go in, a verdict comes out.

use std::time::Duration;

/// Outlasts a reconnect, and lets waiting commands get their errors first.
const ALONE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Isolation {
    /// The clients of a single frontend have nowhere to move.
    knows_another: bool,
    alone_since: Option<Duration>,
}

impl Isolation {
    pub(super) fn meet_another(&mut self) {
        self.knows_another = true;
    }

    /// `is_alone`: it can neither run any command nor pass it on, and sees no successor coming.
    pub(super) fn is_cut_off(&mut self, is_alone: bool, now: Duration) -> bool {
        self.alone_since = is_alone.then(|| self.alone_since.unwrap_or(now));
        self.knows_another && self.alone_since.is_some_and(|since| now - since >= ALONE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdicts(mut isolation: Isolation) -> [bool; 6] {
        [(true, 0), (false, 900), (true, 1_000), (true, 1_900), (true, 2_000), (false, 2_100)]
            .map(|(is_alone, ms)| isolation.is_cut_off(is_alone, Duration::from_millis(ms)))
    }

    #[test]
    fn a_frontend_is_cut_off_after_a_whole_second_alone_unless_it_is_the_only_one() {
        let mut one_of_two = Isolation::default();
        one_of_two.meet_another();
        assert_eq!(verdicts(one_of_two), [false, false, false, false, true, false]);
        assert_eq!(verdicts(Isolation::default()), [false; 6]);
    }
}
