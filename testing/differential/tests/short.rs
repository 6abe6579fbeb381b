//! A short run with a fixed seed; the program makes long ones.

use tercet_differential::{Options, run};
use tercet_harness::tools::skip_without;

#[test]
fn replies_are_those_of_redis() {
    let options = Options { commands: 5_000, seed: 1, tercet: None };
    if skip_without("redis-server") {
        return;
    }
    let report = run(&options).expect("both can be asked");
    assert!(report.differences.is_empty(), "{report}");
    // A run in which everything fails would prove little.
    assert!(report.commands >= options.commands && report.errors < report.commands / 2, "{report}");
}
