//! Tests that a command's row, and not its name, says how the command is treated.

use std::fs;
use std::path::Path;

use tercet_commands::DatabaseOperation::{Count, Flush, FlushAll, List, Page, Sample, Swap};
use tercet_commands::{Category, Property};
use tercet_users::is_missing;

use super::table::TABLE;

/// Returns whether a line of code compares or matches the name of a command's entry or row.
fn tests_a_name(line: &str) -> bool {
    const BEFORE: [&str; 6] = ["match ", "match (", "matches!(", "contains(&", "== ", "!= "];
    const AFTER: [&str; 5] = [" == ", " != ", ".starts_with(", ".ends_with(", ".eq_ignore_ascii_case("];
    ["entry.name", "spec.name"].into_iter().flat_map(|name| line.match_indices(name)).any(|(at, name)| {
        let before = line[..at].trim_end_matches(|c: char| c.is_ascii_alphanumeric() || "_.".contains(c));
        BEFORE.iter().any(|text| before.ends_with(text))
            || AFTER.iter().any(|text| line[at + name.len()..].starts_with(text))
    })
}

/// Returns the lines that test a command's name in the sources at `path`, leaving out tests.
fn name_tests(path: &Path) -> Vec<String> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return Vec::new();
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|child| name_tests(&child.unwrap().path())).collect();
    }
    let text = String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned();
    let code = text.lines().take_while(|line| *line != "mod tests {");
    code.filter(|line| tests_a_name(line))
        .map(|line| format!("{}: {}", path.display(), line.trim()))
        .collect()
}

#[test]
fn the_dispatcher_and_the_gateways_test_no_name_of_a_command() {
    assert!(tests_a_name(r#"if entry.name == "exec" {"#));
    assert!(tests_a_name(r#"matches!(queued.entry.name, "multi" | "exec")"#));
    assert!(!tests_a_name("Err(wrong_arity(entry.name))"));

    let gateways = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let found = Vec::from_iter(
        fs::read_dir(gateways).unwrap().flat_map(|it| name_tests(&it.unwrap().path().join("src"))),
    );
    assert!(found.is_empty(), "give the command's row a `Property` instead: {found:#?}");
}

/// A row inherits properties from its container and through `..OTHER`, so it can gain one unnoticed.
#[test]
fn properties_that_steer_sessions_and_access_belong_to_the_intended_commands() {
    let intended = [
        (Property::OpensQueue, "multi"),
        (Property::RunsQueue, "exec"),
        (Property::DiscardsQueue, "discard reset"),
        (Property::GuardsTransaction, "watch"),
        (Property::LeavesSessionUnchanged, "ping"),
        (Property::AllowedInScripts, "wait"),
        (Property::StartsStream, "monitor psubscribe ssubscribe subscribe"),
        (Property::OnDatabase(List), "keys"),
        (Property::OnDatabase(Page), "bless|scan scan"),
        (Property::OnDatabase(Count), "dbsize"),
        (Property::OnDatabase(Sample), "randomkey"),
        (Property::OnDatabase(Flush), "flushdb"),
        (Property::OnDatabase(FlushAll), "flushall"),
        (Property::OnDatabase(Swap), "swapdb"),
        (
            Property::Diagnostic,
            "command command|count command|docs command|getkeys command|getkeysandflags command|help command|info \
             command|list info role time",
        ),
        (
            Property::NeedsConnection,
            "auth client|reply discard exec hello multi psync punsubscribe quit reset sunsubscribe sync \
             unsubscribe watch",
        ),
        (
            Property::OpenToDiscovery,
            "client|getname client|id client|setinfo client|setname client|tracking info ping psubscribe \
             punsubscribe role sentinel|ckquorum sentinel|get-master-addr-by-name sentinel|help sentinel|master \
             sentinel|masters sentinel|myid sentinel|replicas sentinel|sentinels sentinel|slaves subscribe \
             unsubscribe",
        ),
    ];
    for (property, expected) in intended {
        let entries = TABLE.entries().iter().filter(|entry| entry.is(property));
        let mut names: Vec<_> = entries.map(|entry| entry.name).collect();
        names.sort_unstable();
        assert_eq!(names.join(" "), expected, "{property:?}");
    }
}

#[test]
fn no_command_or_category_counts_as_missing_in_the_rules_of_users() {
    for entry in TABLE.entries() {
        assert!(!is_missing(entry.name.as_bytes()), "{}", entry.name);
    }
    for name in <Category as strum::VariantNames>::VARIANTS {
        assert!(!is_missing(format!("@{name}").as_bytes()), "{name}");
    }
}
