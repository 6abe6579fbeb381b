//! The comparison with Redis, against a real cluster.

use tercet_differential::tercet::Engine;
use tercet_differential::{Options, run};
use tercet_harness::tools::skip_without;

use crate::support::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_cluster_answers_as_redis_does() {
    compare(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn the_caches_of_a_cluster_answer_as_redis_does() {
    compare(&[("TERCET_CACHE_DATABASES", "0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15")]).await;
}

async fn compare(env: &[(&str, &str)]) {
    if skip_without("redis-server") {
        return;
    }
    let cluster = Cluster::start_with_env(&[], env).await;
    let options =
        Options { commands: 3_000, seed: 2, tercet: Some(cluster.resp()), engine: Engine::default() };
    let report = tokio::task::block_in_place(|| run(&options)).expect("both can be asked");
    assert!(report.differences.is_empty(), "{report}");
    assert!(report.commands >= options.commands && report.unblocked > 0, "{report}");
    cluster.stop().await;
}
