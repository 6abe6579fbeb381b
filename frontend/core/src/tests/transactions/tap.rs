//! The archive's input.

use super::*;
use crate::transactions::tap::Taken;

/// Frontend 1 is active, and has an archive.
fn tapped() -> Tenures {
    let mut all = Tenures { taps: true, ..Tenures::new() };
    all.claim(&[]);
    all
}

fn take(all: &mut Tenures, nth: usize) -> Taken {
    all.frontends[nth].0.take_tapped().unwrap()
}

#[test]
pub(super) fn a_successor_finds_what_was_not_released() {
    let mut all = tapped();
    all.set(1, "a", content(set_of(&[&"x".repeat(200)]))).take().unwrap().unwrap();
    let first = take(&mut all, 1).batches.remove(0);
    all.checkpoint(1);
    all.world.wall.0 += 1_000;
    all.claim(&[]);
    let again = take(&mut all, 2).batches.remove(0);
    assert_eq!((again.position, again.time), (first.position, first.time));

    all.frontends[2].0.release_tapped(first.position);
    all.checkpoint(2);
    all.claim(&[]);
    let taken = take(&mut all, 3);
    assert_eq!((taken.after, taken.batches.len()), (first.position, 0));
}

#[test]
pub(super) fn a_batch_in_flight_holds_the_time_back() {
    let mut all = tapped();
    all.loses = |row, _| is_log(row);
    all.set_both(1, "new");
    let closed_at = all.world.wall;
    all.world.wall.0 += 1_000;
    all.run(1);
    let taken = take(&mut all, 1);
    assert_eq!((taken.until, taken.horizon, taken.batches.len()), (closed_at, closed_at, 0));
}

#[test]
pub(super) fn a_frontend_without_a_tap_leaves_a_gap() {
    let mut all = tapped();
    all.set_both(1, "new").take().unwrap().unwrap();
    let archived = take(&mut all, 1).batches[0].position;
    for taps in [false, true] {
        all.taps = taps;
        all.claim(&[]);
    }
    assert!(take(&mut all, 3).after > archived);
}

#[test]
fn a_tap_that_is_opened_during_a_tenure_is_inherited_until_it_is_closed() {
    let mut all = Tenures { inherits_tap: true, ..Tenures::new() };
    all.claim(&[]);
    assert!(!all.frontends[1].0.has_tap() && !all.frontends[1].0.want_tap(true));
    all.run(1);
    assert!(all.frontends[1].0.want_tap(true));
    let opened_at = take(&mut all, 1).after;
    all.set_both(1, "new").take().unwrap().unwrap();
    let written_at = take(&mut all, 1).batches[0].position;

    all.claim(&[]);
    let taken = take(&mut all, 2);
    assert_eq!((taken.after, taken.batches[0].position), (opened_at, written_at));
    all.frontends[2].0.want_tap(false);
    all.checkpoint(2);
    assert!(!all.frontends[2].0.has_tap() && !all.frontends[2].0.awaits_release());
    all.claim(&[]);
    assert!(!all.frontends[3].0.has_tap());
}

#[test]
fn no_write_bypasses_the_log_until_its_head_allows_that() {
    let mut all = tapped();
    all.loses = |row, _| is_head(row);
    all.frontends[1].0.want_tap(false);
    all.run(1);
    assert!(all.frontends[1].0.has_tap());
}

#[test]
fn large_values_of_different_transactions_do_not_share_a_batch() {
    let mut all = tapped();
    for name in ["a", "b"] {
        all.begin(1, &[name], move |_| vec![(key(name), Content::string(vec![0; 400 * 1024], None))]);
    }
    all.checkpoint(1);
    assert_eq!(Vec::from_iter(take(&mut all, 1).batches.iter().map(|batch| batch.changes.len())), [1, 1]);
}
