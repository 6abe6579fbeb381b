//! Checks whether the number of shards can be changed, and orders the change.

use std::time::{Duration, Instant};

use tercet_common::Database;
use tercet_coordinator::status::shared_address;
use tercet_coordinator::{Accuracy, Coordinator};
use tercet_ring::shards::SHARDS_MAX;
use tokio::sync::oneshot;

use super::gateway::Gateway;
use super::orders::Order;

/// The largest lag of the archive, in milliseconds, at which a resharding may begin. It is twice the time between
/// two uploads.
const ARCHIVE_LAG_MAX_MS: u64 = 4_000;
/// How long an order to reshard waits for the archive to catch up. A frontend that has just become active is behind
/// until its first upload.
const ARCHIVE_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests that the cluster be divided into `count` shards. Returns once the change has begun,
/// or with the reason why it cannot.
pub async fn reshard(gateway: &Gateway, count: usize) -> Result<(), String> {
    if !(1..=SHARDS_MAX).contains(&count) {
        return Err(format!("a cluster has 1 to {SHARDS_MAX} shards"));
    }
    if count > 1 && gateway.config.has_one_database {
        return Err(format!("a second shard {}", tercet_config::NEEDS_A_CLUSTER));
    }
    if gateway.coordinator.status().partitions.unavailable > 0 {
        return Err("some partitions have no quorum; see `tercet status`".to_owned());
    }
    if count > 1 && gateway.coordinator.shards().is_none() {
        if let Some(shared) = shared_address(&gateway.failover.frontends()) {
            return Err(format!("{shared}; give each its own `resp-advertise`"));
        }
        check_sites(gateway).await?;
        if let Some(follower) = gateway.replication.source.followers().first() {
            return Err(format!(
                "{} follows this cluster, which needs a single shard; disconnect it first",
                follower.name()
            ));
        }
        check_databases(&gateway.coordinator).await?;
    }
    check_archive(&gateway.coordinator).await?;
    let (taken, answer) = oneshot::channel();
    let busy = || "the frontends are busy with another change; try again".to_owned();
    gateway.failover.reshardings().give(Order { count, taken }).ok_or_else(busy)?;
    let answer = tokio::time::timeout(gateway.config.request_timeout, answer).await;
    answer.ok().and_then(Result::ok).ok_or_else(busy)?
}

/// Refuses to divide a shard that has a second site, whether or not that is connected.
pub async fn check_sites(gateway: &Gateway) -> Result<(), String> {
    gateway.replication.site.check_divisible().await
}

/// Waits briefly for the archive to catch up, and refuses the resharding if it does not. A shard's log closes only
/// once the archive has all of it, so clients would wait in vain.
async fn check_archive(coordinator: &Coordinator) -> Result<(), String> {
    let began = Instant::now();
    while let Some(archive) = coordinator.status().archive.filter(|it| it.lag_ms > ARCHIVE_LAG_MAX_MS) {
        if began.elapsed() >= ARCHIVE_CATCH_UP_TIMEOUT {
            return Err(format!(
                "the archive has to catch up first: {archive}. If it cannot be mended, switch it off"
            ));
        }
        tokio::time::sleep(ARCHIVE_CATCH_UP_TIMEOUT / 20).await;
    }
    Ok(())
}

/// Refuses to divide a shard whose databases or search indexes would be out of reach afterwards.
pub async fn check_databases(coordinator: &Coordinator) -> Result<(), String> {
    if coordinator.is_read_only() {
        return Err("the cluster follows another one or is demoted, which needs a single shard".to_owned());
    }
    if !coordinator.engine().numbering.layout().retired.is_empty() {
        return Err("a flushed database is still being emptied; try again".to_owned());
    }
    let indexes = tercet_indexes::catalog::check_resharding(coordinator).await;
    indexes.map_err(|failure| failure.to_string().trim_start_matches("ERR ").to_owned())?;
    let counts = coordinator.count(Accuracy::ExactKeys).await.map_err(|error| error.to_string())?;
    match counts.into_keys().find(|database| *database != Database::ZERO) {
        Some(other) => Err(format!(
            "database {other} has keys, and a cluster of several shards has only database 0; move or flush them first"
        )),
        None => Ok(()),
    }
}
