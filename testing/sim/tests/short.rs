//! Runs a few hundred schedules, which every change must pass. The program `tercet-sim` runs the millions.

use tercet_sim::{Campaign, Kind, Trace, run_traced};

fn survive(from: u64, seeds: u64) {
    let campaign = Campaign { from, seeds, kind: None, time: None, threads: 2, violations_max: 1 };
    let totals = campaign.run(|| (), |_| ());
    let first = totals
        .violations
        .first()
        .map(|report| (report.seed, report.violation.as_deref().unwrap_or_default()));
    assert_eq!(first, None, "(seed, what must not be)");
    // The schedules must not be so rough that nothing happens in them.
    assert!(totals.answered > seeds * 20, "{totals:?}");
}

#[test]
#[ignore = "slow: runs many schedules"]
fn schedules_violate_no_invariant() {
    survive(0, 350);
    survive(Kind::LATE_PUTS_FROM, 150);
}

#[test]
#[ignore = "slow: runs many schedules"]
fn schedules_with_damaged_copies_violate_no_invariant() {
    survive(Kind::DAMAGE_FROM, 200);
}

#[test]
#[ignore = "slow: runs many schedules"]
fn schedules_with_read_leases_violate_no_invariant() {
    survive(Kind::LEASES_FROM, 60);
}

#[test]
#[ignore = "slow: runs two dozen simulations twice"]
fn a_seed_replays_exactly() {
    for seed in 0..24 {
        let traces = [(), ()].map(|()| match run_traced(seed, Trace::Keep(Vec::new())) {
            (_, Trace::Keep(lines)) => lines,
            _ => Vec::new(),
        });
        assert!(traces[0].len() > 100);
        assert_eq!(traces[0], traces[1], "seed {seed}");
    }
}
