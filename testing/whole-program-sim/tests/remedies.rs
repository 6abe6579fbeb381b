//! Keeps `remedies.md` true: it has a row for each section of the runbook, its tests exist, and its drills pass.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use tercet_monitoring::symptom::Name;

const PAGE: &str = include_str!("remedies.md");
const RUNBOOK: &str = include_str!("../../../deploy/prometheus/RUNBOOK.md");

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tercet-whole-sim"))
        .args(arguments)
        .output()
        .expect("the simulation starts")
}

/// The rows of the page's tables, each as its trouble and its tests.
fn rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    let rows = PAGE.lines().filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
    let cells = rows.filter_map(|row| Some((row.split_once(" | ")?.0, row.rsplit_once(" | ")?.1)));
    cells.filter(|(trouble, _)| *trouble != "Trouble")
}

/// The names in the column of tests whose words are joined by `separator`.
fn tests_with(separator: char) -> BTreeSet<&'static str> {
    let quoted = rows().flat_map(|(_, tests)| tests.split('`').skip(1).step_by(2));
    quoted.filter(|name| name.contains(separator) && !name.contains(' ')).collect()
}

/// Adds the names of all functions in the Rust files below `directory`.
fn collect_functions(directory: &Path, names: &mut BTreeSet<String>) {
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("source files are text");
            names.extend(text.split("fn ").filter_map(|rest| Some(rest.split_once('(')?.0.to_owned())));
        } else if !path.is_symlink() && !path.ends_with("target") && !path.ends_with(".git") {
            collect_functions(&path, names);
        }
    }
}

#[test]
fn every_condition_and_alert_has_a_row_with_a_test_or_a_reason() {
    let troubles = BTreeSet::from_iter(rows().flat_map(|(trouble, _)| trouble.split(", ")));
    let sections = RUNBOOK.lines().filter_map(|line| line.strip_prefix("## "));
    for name in Name::ALL.iter().map(|name| name.as_str()).chain(sections) {
        assert!(troubles.contains(name), "remedies.md has no row for {name}");
    }
    for (trouble, tests) in rows() {
        assert!(tests.starts_with('`') || tests.starts_with("Untried: "), "{trouble}: {tests}");
    }
}

#[test]
fn every_named_test_exists() {
    let mut functions = BTreeSet::new();
    collect_functions(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), &mut functions);
    for name in tests_with('_') {
        assert!(functions.contains(name), "there is no test {name}");
    }
    let refusal = String::from_utf8(simulate(&["--remedy=?"]).stderr).unwrap();
    let drills = refusal.split_once("possible values:").unwrap().1.split_once(']').unwrap().0;
    assert_eq!(tests_with('-'), drills.split(',').map(str::trim).collect());
}

#[test]
#[ignore = "slow: simulates over a minute for each remedy"]
fn long_every_remedy_works() {
    let failure = |drill| {
        let output = simulate(&["--seed=0", "--remedy", drill]);
        (!output.status.success()).then(|| format!("{drill}: {}", String::from_utf8_lossy(&output.stdout)))
    };
    assert_eq!(String::from_iter(tests_with('-').into_iter().filter_map(failure)), "");
}
