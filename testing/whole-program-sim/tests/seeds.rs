//! Runs a few seeds of the simulation of the whole program, to check that they repeat exactly and that mutants are
//! detected. `.ci/run` runs hundreds.

#![cfg(target_os = "linux")]

use std::process::Command;

/// Runs `tercet-whole-sim` with these arguments. Returns its standard output, and whether it found no violation.
fn simulate(arguments: &[&str]) -> (String, bool) {
    let program = env!("CARGO_BIN_EXE_tercet-whole-sim");
    let output = Command::new(program).args(arguments).output().expect("the simulation starts");
    (String::from_utf8_lossy(&output.stdout).into(), output.status.success())
}

/// Asserts that one of the first 1,000 seeds fails with the mutant, and passes without it. A seed takes another course
/// in another build, so no single one can be named. Returns the report of the failure.
fn assert_is_noticed(mutant: &str, options: &[&str]) -> String {
    let run = |seed: u32, more: &[&str]| simulate(&[&["--seed", &seed.to_string()], options, more].concat());
    let mut runs = (0..1_000).map(|seed| (seed, run(seed, &["--mutant", mutant])));
    let failed = runs.find(|(_, (_, has_passed))| !has_passed);
    let (seed, (report, _)) = failed.unwrap_or_else(|| panic!("no seed notices {mutant}"));
    assert!(run(seed, &[]).1, "seed {seed} fails even without {mutant}");
    report
}

#[test]
#[ignore = "slow: runs the whole program under a seed"]
fn a_seed_repeats_exactly_with_and_without_a_trace() {
    let [(first, _), (second, _), (report, has_passed)] =
        ["--trace", "--trace", "--seed"].map(|flag| simulate(&[flag, "5"]));
    assert!(first.contains("the faults have ended"), "{first}");
    assert_eq!(first.lines().zip(second.lines()).find(|(one, other)| one != other), None);
    assert!(has_passed && report.contains("digest") && first.ends_with(&report), "{report}");
}

/// Checks that a seed with a switch of sites passes, and gives the same output twice. The importer, `tercet demote` and
/// `tercet promote` run on threads, which must take their turns in the same order.
#[test]
#[ignore = "slow: runs the whole program under a seed"]
fn a_switch_of_sites_passes_and_repeats_exactly() {
    let [(first, has_passed), (second, _)] =
        [(); 2].map(|()| simulate(&["--seed", "5", "--sites", "switch"]));
    assert!(has_passed && first.contains("digest"), "{first}");
    assert_eq!(first, second);
}

#[test]
#[ignore = "slow: runs the whole program under a seed"]
fn a_backup_ends_and_a_lost_worker_is_replaced_beside_clients_at_full_speed() {
    let (report, has_passed) = simulate(&["--seed", "1", "--remedy", "replace-under-load"]);
    assert!(has_passed && report.contains("digest"), "{report}");
}

#[test]
#[ignore = "long: takes minutes"]
fn long_every_mutant_of_second_sites_is_caught() {
    for (mutant, story) in [
        ("follow-restored", "restored-source"),
        ("follow-stranger", "foreign-source"),
        ("demotion-reused", "forced-promotion"),
        ("promote-unchosen", "rival-sites"),
        ("siblings-unkept", "rival-sites"),
        ("heir-of-connected", "absent-heir"),
        ("site-into-reserve", "full-site"),
        ("page-after-mark", "switch"),
        ("trim-unread", "absent-importer"),
        ("expire-ahead-of-source", "absent-importer"),
    ] {
        assert_is_noticed(mutant, &["--sites", story, "--without-faults"]);
    }
}

#[test]
#[ignore = "long: takes minutes"]
fn long_every_deadlock_on_memory_is_caught_by_the_check_of_progress() {
    for mutant in ["wait-while-holding", "snapshot-keeps-page", "archive-awaits-memory"] {
        let report = assert_is_noticed(mutant, &["--large-values", "--without-faults"]);
        assert!(report.contains("violation Deadlock"), "{mutant}: {report}");
    }
}

/// Checks that the simulation detects the mutant `mirror-as-is`, as about one seed in 70 does.
#[test]
#[ignore = "long: takes minutes"]
fn long_the_mutant_mirror_as_is_is_caught() {
    assert_is_noticed("mirror-as-is", &["--only", "failover,crash"]);
}

#[test]
#[ignore = "long: takes minutes"]
fn long_the_mutant_time_goes_back_is_caught() {
    assert_is_noticed("time-goes-back", &["--only", "failover,clock-step"]);
}

#[test]
#[cfg(debug_assertions)] // Optimized builds have no trace events.
#[ignore = "slow: runs the whole program under a seed"]
fn pipelines_and_lone_writes_are_squashed() {
    let mut unseen =
        vec!["commands share a transaction", "commands share a read", "lone writes share a transaction"];
    // Some seeds allow only one command of a connection at a time, and which ones do changes with the scenarios.
    let sees_the_rest = |seed: u32| {
        let (trace, _) =
            simulate(&["--trace", &seed.to_string(), "--without-faults", "--log", "tercet_runner=trace"]);
        unseen.retain(|event| !trace.contains(event));
        unseen.is_empty()
    };
    assert!((1..=8).any(sees_the_rest), "{unseen:?}");
}

#[test]
#[ignore = "slow: runs the whole program under a seed"]
fn a_seed_of_one_database_passes_and_repeats_exactly() {
    let [(trace, _), (report, has_passed)] = ["--trace", "--seed"].map(|flag| simulate(&[flag, "7"]));
    assert!(trace.contains("gets the lock") && trace.contains("the faults have ended"), "{trace}");
    assert!(has_passed && report.contains("digest") && trace.ends_with(&report), "{report}");
}

#[test]
#[ignore = "long: takes minutes"]
fn long_every_mutant_of_one_database_is_caught() {
    for mutant in ["read-unfenced", "life-outlives-lock", "loss-overtaken"] {
        assert_is_noticed(mutant, &["--serve"]);
    }
}

#[test]
#[ignore = "long: takes minutes"]
fn long_every_mutant_of_copies_and_restores_is_caught() {
    let scenes: [(&str, &[&str], &str); _] = [
        ("copy-unnoticed", &["--serve", "--scene", "copy"], "violation Copy"),
        ("original-unawaited", &["--serve", "--scene", "copy"], "violation Copy"),
        ("feed-past-restore", &["--serve", "--scene", "restore"], "violation Feed"),
        ("stranger-followed", &["--cluster-scene", "copy"], "violation Copy"),
    ];
    for (mutant, options, violation) in scenes {
        let report = assert_is_noticed(mutant, options);
        assert!(report.contains(violation), "{mutant}: {report}");
    }
}

#[test]
#[ignore = "long: takes minutes"]
fn long_the_mutants_of_the_outbox_are_caught() {
    for mutant in ["outbox-receipt-ignored", "outbox-running-forgotten", "outbox-past-restore"] {
        let report = assert_is_noticed(mutant, &["--outbox", "--only", "crash,failover"]);
        assert!(report.contains("violation Outbox"), "{mutant}: {report}");
    }
}

#[test]
#[ignore = "long: takes minutes"]
fn long_a_cache_that_answers_past_its_lease_is_caught_in_a_cluster_and_on_one_database() {
    for options in [&["--cluster-scene", "caches"][..], &["--serve", "--scene", "caches"]] {
        let report = assert_is_noticed("cache-past-lease", options);
        assert!(report.contains("violation Cache"), "{options:?}: {report}");
    }
}

/// Checks that each story of shards passes, and fails with its mutants. The first seed nearly always shows that, but
/// `given-up` also depends on the timing of the cluster's background work.
#[test]
#[ignore = "slow: runs the whole program under a seed"]
fn every_story_of_shards_passes_and_catches_its_mutants() {
    let stories: [(&str, &[&str]); _] = [
        ("unaware-owner", &["move-without-epochs"]),
        ("failed-owner", &["reshard-past-failure"]),
        ("unapplied-log", &["close-unapplied"]),
        ("untrimmed-log", &["close-untrimmed"]),
        ("stale-report", &["closed-by-earlier-tenure", "reshard-without-epochs"]),
        ("late-upload", &["begin-after-close"]),
        ("given-up", &["tenure-resumed"]),
    ];
    for (story, mutants) in stories {
        for mutant in mutants {
            let report = assert_is_noticed(mutant, &["--shards", story]);
            assert!(report.contains("violation "), "{story} does not notice {mutant}: {report}");
        }
    }
}
