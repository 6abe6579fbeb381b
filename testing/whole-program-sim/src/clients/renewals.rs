//! A client that renews a key in the last moments of its life, and lists the keys meanwhile. If the renewal finds
//! the key, then the key has existed throughout, and every listing must have shown it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::connection::{Reply, call_owner, spawn_with_timeout};
use crate::faults::Fault;
use crate::os::clock;
use crate::os::random::{chance, millis, within};
use crate::run::{Run, Violation};
use crate::scenario::Scenario;

/// A script that renews a key slowly. Each DBSIZE in it waits for the workers, so the key may expire while the script
/// holds it.
const SLOW_RENEWAL: &str =
    "for _ = 1, ARGV[1] do redis.pcall('DBSIZE') end return redis.call('PERSIST', KEYS[1])";

/// Whether a scenario allows the check of renewals. It needs a single shard, because a listing covers only one
/// frontend's shards, and a time that does not go back.
pub(super) fn can_check(scenario: &Scenario) -> bool {
    scenario.shards == 1 && !scenario.has(Fault::Resharding) && scenario.has_steady_time()
}

pub(super) async fn work(run: Arc<Run>) {
    while !run.calm.is_cancelled() {
        spawn_with_timeout(millis(500.0, 5_000.0), renew_and_list(run.clone())).await;
        run.sleep_until_event(Duration::from_millis(200)).await;
    }
}

async fn renew_and_list(run: Arc<Run>) {
    let (key, life) = (format!("renewed{}", run.unique()), within(5..200_u64));
    if !call_owner(run.clone(), format!("SET {key} 1 PX {life}")).await.is("OK") {
        return;
    }
    let renewal = match chance(0.5) {
        true => format!("EVAL\t{SLOW_RENEWAL}\t1\t{key}\t{}", within(1..20_u32)),
        false => format!("PERSIST {key}"),
    };
    let renew = async {
        sleep(Duration::from_millis(within(0..life))).await;
        call_owner(run.clone(), renewal).await
    };
    let list = async {
        sleep(Duration::from_millis(within(life / 2..life + 20))).await;
        (clock::now(), call_owner(run.clone(), format!("KEYS {key}")).await)
    };
    let (renewed, (listed_at, listed)) = tokio::join!(renew, list);
    // Once the faults have ended, the check of the recovery may have flushed the key.
    if renewed.is("1") && listed == Reply::Array(Vec::new()) && !run.calm.is_cancelled() {
        run.report(
            Violation::Lifetime,
            format!("`{key}` was renewed in time, but not listed at {listed_at:.4?}"),
        );
    }
}
