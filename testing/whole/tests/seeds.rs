//! A few seeds. `.ci/run` runs hundreds.

use std::process::Command;

/// What the simulation prints, and whether it found no violation.
fn simulate(arguments: &[&str]) -> (String, bool) {
    let program = env!("CARGO_BIN_EXE_tercet-whole-sim");
    let output = Command::new(program).args(arguments).output().expect("the simulation starts");
    (String::from_utf8_lossy(&output.stdout).into(), output.status.success())
}

#[test]
fn a_seed_repeats_exactly_with_and_without_a_trace() {
    let [(first, _), (second, _), (report, has_passed)] =
        ["--trace", "--trace", "--seed"].map(|flag| simulate(&[flag, "5"]));
    assert!(first.contains("the faults have ended"), "{first}");
    assert_eq!(first.lines().zip(second.lines()).find(|(one, other)| one != other), None);
    assert!(has_passed && report.contains("digest") && first.ends_with(&report), "{report}");
}

/// A seed takes another course in another build, so no single one can be named. About one in 70 notices it.
#[test]
#[ignore = "takes minutes: a long test with a command of its own, see docs/testing.md"]
fn a_mirror_that_is_searched_as_it_is_gets_noticed() {
    let passes = |seed: &u32, more: &[&str]| {
        simulate(&[&["--seed", &seed.to_string(), "--only", "failover,crash"], more].concat()).1
    };
    let seed =
        (0..1_000).find(|seed| !passes(seed, &["--mutant", "mirror-as-is"])).expect("a seed notices it");
    assert!(passes(&seed, &[]), "seed {seed} fails even without the mutant");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "optimized builds have no trace events")]
fn pipelines_are_squashed() {
    let (trace, _) = simulate(&["--trace", "5", "--without-faults", "--log", "tercet_runner=trace"]);
    assert!(trace.contains("commands share a transaction") && trace.contains("commands share a read"));
}
