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
    for seed in ["2", "5"] {
        let [(first, _), (second, _), (report, has_passed)] =
            ["--trace", "--trace", "--seed"].map(|flag| simulate(&[flag, seed]));
        assert!(first.contains("the faults have ended"), "{first}");
        assert_eq!(first.lines().zip(second.lines()).find(|(one, other)| one != other), None);
        assert!(has_passed && report.contains("digest") && first.ends_with(&report), "{report}");
    }
}

/// A mutant, the faults for `--only`, and a seed that notices it. A change to the program may need another seed,
/// which `--mutant NAME --only FAULTS` finds in the test build.
const MUTANTS: &[(&str, &str, &str)] = &[("mirror-as-is", "failover,crash", "16")];

#[test]
fn broken_rules_are_noticed() {
    for &(mutant, faults, seed) in MUTANTS {
        let (report, _) = simulate(&["--seed", seed, "--only", faults, "--mutant", mutant]);
        assert!(
            report.lines().any(|line| line.starts_with("violation ")),
            "seed {seed} misses {mutant}: {report}"
        );
        let (report, has_passed) = simulate(&["--seed", seed, "--only", faults]);
        assert!(has_passed, "seed {seed} fails even without {mutant}: {report}");
    }
}

#[test]
fn pipelines_are_squashed() {
    let (trace, _) = simulate(&["--trace", "5", "--without-faults", "--log", "tercet_runner=trace"]);
    assert!(trace.contains("commands share a transaction") && trace.contains("commands share a read"));
}
