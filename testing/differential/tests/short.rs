//! Short differential runs with a fixed seed. The program `tercet-differential` makes the long ones.

use tercet_differential::tercet::Engine;
use tercet_differential::{Options, behaviour, run};
use tercet_harness::tools::skip_without;

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn replies_are_those_of_redis() {
    compare(Engine::Durable);
}

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn replies_of_a_cache_are_those_of_redis() {
    compare(Engine::Cache);
}

fn compare(engine: Engine) {
    let options = Options { commands: 5_000, seed: 1, tercet: None, engine };
    if skip_without("redis-server") {
        return;
    }
    let report = run(&options).expect("both can be asked");
    assert!(report.differences.is_empty(), "{report}");
    // A run in which everything fails would prove little.
    assert!(report.commands >= options.commands && report.errors < report.commands / 2, "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
async fn the_way_in_which_a_client_sends_and_reads_makes_no_difference() {
    if skip_without("redis-server") {
        return;
    }
    let report = behaviour::run(1, 1).await.expect("both can be asked");
    assert!(report.differences.is_empty(), "{report}");
    assert!(report.loads > 0 && report.renewed_keys > 0 && report.expired_keys > 0, "{report}");
}
