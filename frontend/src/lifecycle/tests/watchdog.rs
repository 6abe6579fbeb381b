//! Tests of the watchdog that detects a shard on which commands make no progress.

use std::time::Duration;

use crate::lifecycle::watchdog::Watchdog;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a watchdog with inputs that depend on the tick. Returns the first tick at which the shard is stalled, and the
/// first at which it is stuck.
fn first(
    is_awaited: fn(u32) -> bool,
    has_succeeded: fn(u32) -> bool,
    has_cause: fn(u32) -> bool,
) -> (Option<u32>, Option<u32>) {
    let (mut watchdog, mut stalled_at) = (Watchdog::default(), None);
    let stuck_at = (0..1_000).find(|&tick| {
        if watchdog.tick(is_awaited(tick), has_succeeded(tick), TIMEOUT) {
            stalled_at.get_or_insert(tick);
            watchdog.explain(has_cause(tick));
        }
        watchdog.is_stuck()
    });
    (stalled_at, stuck_at)
}

#[test]
fn a_shard_is_stalled_only_while_commands_wait_and_none_succeeds() {
    assert_eq!(first(|_| true, |_| false, |_| true), (Some(30), None));
    assert_eq!(
        first(|tick| tick % 10 != 9, |_| false, |_| true),
        (Some(33), None),
        "errors, one after the other"
    );
    assert_eq!(first(|_| true, |tick| tick % 25 == 0, |_| false), (None, None));
    assert_eq!(first(|tick| tick % 50 < 25, |_| false, |_| false), (None, None));
}

#[test]
fn a_shard_is_given_up_only_after_a_long_stall_without_a_cause() {
    assert_eq!(first(|_| true, |_| false, |_| false), (Some(30), Some(379)));
    assert_eq!(first(|_| true, |_| false, |tick| tick == 300), (Some(30), Some(650)));
}
