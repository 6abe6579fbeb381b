//! Tests of the pure decisions on where a frontend's clients are routed, and when they are disconnected.

use std::time::Duration;

use crate::lifecycle::clients::{ClientPlan, Clients, Facts, Way};

fn active() -> Facts {
    Facts { is_leader: true, is_open: true, has_company: true, reaches_workers: true, ..Facts::default() }
}

fn standby() -> Facts {
    Facts {
        has_uplink: true,
        has_company: true,
        has_successor: true,
        has_handed_over: true,
        ..Facts::default()
    }
}

/// Returns after how many milliseconds the first wanted verdict comes, when the facts change from `before` to `then`.
fn first(before: Facts, then: Facts, is_wanted: fn(ClientPlan) -> bool) -> Option<u64> {
    let mut clients = Clients::default();
    clients.next(before, Duration::ZERO);
    (0..60_000).step_by(100).find(|now| is_wanted(clients.next(then, Duration::from_millis(*now))))
}

#[test]
fn clients_wait_five_seconds_for_a_successor_unless_that_is_held_up() {
    let (lost, gives_up) = (Facts::default(), |it: ClientPlan| it.way != Way::Wait);
    assert_eq!(first(standby(), lost, gives_up), Some(5_000));
    assert_eq!(first(standby(), Facts { is_held_up: true, ..lost }, gives_up), None);
    assert_eq!(first(standby(), lost, |it| it.is_cut_off), Some(6_000));
}

#[test]
fn a_frontend_is_cut_off_after_a_second_alone_unless_it_is_the_only_one() {
    let alone = Facts { has_company: false, reaches_workers: false, ..active() };
    assert_eq!(first(active(), alone, |it| it.is_cut_off), Some(1_000));
    assert_eq!(first(Facts { has_company: false, ..active() }, alone, |it| it.is_cut_off), None);
}

#[test]
fn a_standby_has_time_to_connect_after_a_resharding() {
    assert_eq!(
        first(standby(), Facts { is_sharded: true, ..Facts::default() }, |it| it.is_cut_off),
        Some(6_000)
    );
}

#[test]
fn a_stopping_frontend_closes_once_its_clients_are_served_elsewhere_or_cannot_be() {
    let closes = |facts| first(active(), Facts { is_stopping: true, ..facts }, |it| it.closes);
    assert_eq!(closes(active()), Some(0));
    assert_eq!(closes(Facts { has_successor: true, ..active() }), Some(5_000));
    assert_eq!(closes(Facts { has_uplink: false, ..standby() }), Some(5_000));
    assert_eq!(closes(standby()), Some(0));
    assert_eq!(
        closes(Facts { is_sharded: true, is_open: true, has_clients: true, ..standby() }),
        Some(1_000)
    );
}

#[test]
fn commands_wait_for_news_after_a_pause_of_the_process() {
    let mut clients = Clients::default();
    let verdicts = [0, 700, 2_000, 2_200, 2_300]
        .map(|now| clients.next(active(), Duration::from_millis(now)).is_catching_up);
    assert_eq!(verdicts, [false, false, true, true, false]);
}
