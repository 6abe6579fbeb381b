//! The archive's input.

use super::*;
use crate::transactions::record::Redo;
use crate::transactions::tap::{Taken, TappedChange};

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

#[test]
pub(super) fn a_change_counts_as_logged_only_if_a_successor_gets_the_same_bytes() {
    let changes = |taken: Taken| Vec::from_iter(taken.batches.into_iter().flat_map(|batch| batch.changes));
    let mut all = Tenures::new();
    all.set(0, "a", content(set_of(&["1"]))).take().unwrap().unwrap();
    all.checkpoint(0);
    all.taps = true;
    all.claim(&[]);
    // The first edit of a predecessor's version is logged as the whole value.
    all.edit(1, &["2"], &[]).take().unwrap().unwrap();
    all.edit(1, &["3"], &[]).take().unwrap().unwrap();
    let values = [
        content(set_of(&["4"])),
        Content::string(vec![5; 100], None),
        Content::string(vec![6; 100_000], None),
        Content::string(vec![7; 100], Some(UnixMillis(1))),
        content(set_of(&[&"8".repeat(200)])),
    ];
    values.into_iter().for_each(|value| _ = all.set(1, "b", value).take().unwrap().unwrap());
    let first = changes(take(&mut all, 1));
    let are_logged = Vec::from_iter(first.iter().map(|change| change.is_logged));
    assert_eq!(are_logged, [false, true, true, true, true, false, false]);

    all.claim(&[]);
    let again = changes(take(&mut all, 2));
    let bytes = |change: &TappedChange| match &change.redo {
        Redo::Put(content) => content.clone().packed().inline_data().to_vec(),
        Redo::Apart { name, .. } => all.world.replicas[0].rows[name].content.inline_data().to_vec(),
        Redo::Edit { edits, .. } => edits.clone(),
    };
    assert_eq!(again.len(), first.len());
    for (first, again) in first.iter().zip(&again).filter(|(first, _)| first.is_logged) {
        assert!(again.is_logged && bytes(first) == bytes(again));
    }
}

#[test]
fn a_release_becomes_urgent_once_the_wait_for_it_would_hold_somebody_up() {
    let causes: [fn(&mut Tenures); 4] = [
        |all| all.pass(1, 2 * all.limits.segment_age_max),
        |all| all.frontends[1].1.lock().push(Event::AwaitApplied(Box::new(drop))),
        |all| all.frontends[1].0.close(),
        |all| {
            while all.frontends[1].0.debt() == 0.0 {
                assert!(!all.frontends[1].0.awaited_release().unwrap().is_urgent);
                all.set(1, "a", Content::string(vec![0; 1_000_000], None)).take().unwrap().unwrap();
            }
        },
    ];
    for cause in causes {
        let mut all = tapped();
        all.set_both(1, "new").take().unwrap().unwrap();
        assert_eq!(all.frontends[1].0.awaited_release(), None);
        all.checkpoint(1);
        let upto = take(&mut all, 1).batches[0].position;
        let awaited = |all: &Tenures| all.frontends[1].0.awaited_release().map(|it| (it.upto, it.is_urgent));
        assert_eq!(awaited(&all), Some((upto, false)));
        cause(&mut all);
        all.run(1);
        assert_eq!(awaited(&all), Some((upto, true)));
        all.frontends[1].0.release_tapped(upto);
        assert_eq!(awaited(&all), None);
    }
}
