//! Counts the round trips of each kind of command. The kinds and their limits are in `src/scenes/round_trips.rs`.

#![cfg(target_os = "linux")]

use std::process::Command;

fn assert_is_within_limits(scene: &[&str]) {
    let mut simulation = Command::new(env!("CARGO_BIN_EXE_tercet-whole-sim"));
    let output = simulation.arg("--seed=0").args(scene).output().expect("the simulation starts");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("HGETALL"), "{report}");
}

#[test]
#[ignore = "slow: runs the whole program under a seed"]
fn commands_wait_for_few_round_trips_to_the_workers() {
    assert_is_within_limits(&["--cluster-scene=round-trips"]);
}

#[test]
#[ignore = "slow: runs the whole program under a seed"]
fn commands_wait_for_few_round_trips_to_one_database() {
    assert_is_within_limits(&["--serve", "--scene=round-trips"]);
}
