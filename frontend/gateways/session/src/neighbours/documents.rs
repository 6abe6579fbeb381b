//! Keeps each frontend's copy of the users, functions and scripts in step with what is stored.
//!
//! The frontend that makes a change tells the others before it answers. For those that it cannot reach, see
//! [`crate::freshness`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use tercet_commands::CommandError;
use tercet_common::Database;
use tercet_coordinator::OpError;
use tercet_coordinator::document::Document;
use tercet_coordinator::shards::{Neighbour, ShardMap, ShardOwner, Shards};
use tercet_core::transactions::names::Names;
use tercet_proto::frontends::{self as wire, RefreshRequest, Stale};
use tercet_proto::peer;
use tercet_ring::Partitions;
use tercet_runner::Failure;
use tercet_scripting::FLUSH_MARK;
use tokio::time::{sleep, timeout, timeout_at};
use tonic::Status;

use crate::confirmation::confirm;
use crate::freshness::{CHECK_AGE_MAX, Cached};
use crate::gateway::Gateway;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Checks the users now and then, so that revoked clients are disconnected although they send nothing. With several
/// shards it also reads the values that CONFIG SET has stored at other frontends.
pub(super) async fn keep_users_current(gateway: &Arc<Gateway>, apply_parameters: fn(&Gateway)) {
    loop {
        tercet_os::beat::sleep(CHECK_INTERVAL).await;
        if gateway.users.is_loaded() {
            let _ = confirm(gateway, Cached::Users, Instant::now()).await;
            if gateway.coordinator.shards().is_some() && gateway.users.kept().refresh().await.is_ok() {
                apply_parameters(gateway);
            }
        }
    }
}

pub(super) async fn keep_code_current(gateway: &Arc<Gateway>) {
    let mut known = None;
    loop {
        // The author of a change may have crashed before it could tell anybody.
        let _ = confirm(gateway, Cached::Functions, Instant::now()).await;
        if let Ok(version) = Document::version(&gateway.coordinator, Database::SCRIPTS, FLUSH_MARK).await
            && known != Some(version)
            && gateway.scripting.scripts().refresh(false).await.is_ok()
        {
            known = Some(version);
        }
        tercet_os::beat::sleep(CHECK_INTERVAL).await;
    }
}

fn to_wire(Partitions { first, last }: Partitions) -> wire::Partitions {
    wire::Partitions { first: first.get().into(), last: last.get().into() }
}

async fn ask(
    Neighbour { peer, .. }: &Neighbour,
    stale: Stale,
    shard: Option<Partitions>,
) -> Result<(), Status> {
    let request = RefreshRequest { stale: stale.into(), shard: shard.map(to_wire) };
    peer.client().refresh(peer.request(request)).await.map(drop)
}

/// Handles another frontend's request ([`ask`]) to refresh this one's users, functions or scripts.
pub async fn serve(gateway: &Arc<Gateway>, request: RefreshRequest) -> Result<(), Status> {
    let stale = Stale::try_from(request.stale).map_err(|error| Status::unimplemented(error.to_string()))?;
    let refreshed = match stale {
        Stale::Users => confirm(gateway, Cached::Users, Instant::now()).await.map(drop),
        Stale::Functions => confirm(gateway, Cached::Functions, Instant::now()).await.map(drop),
        Stale::CachedScripts => gateway.scripting.scripts().refresh(true).await,
        Stale::StoredScripts => gateway.scripting.scripts().flush().await,
    };
    refreshed.map_err(|failure| Status::unavailable(failure.line()))?;
    match request.shard {
        Some(shard) if !serves_alone(gateway, shard).await => {
            Err(Status::unavailable("the shard is not served here"))
        }
        _ => Ok(()),
    }
}

/// Proves that no other frontend serves a key of this shard: neither an earlier one nor a later one.
async fn serves_alone(gateway: &Gateway, shard: wire::Partitions) -> bool {
    let Some(map) = gateway.coordinator.shards().map(|shards| shards.map()) else { return false };
    let Some((partitions, own)) = map.own().find(|(own, _)| to_wire(*own) == shard) else { return false };
    gateway.freshness.has_fenced() && own.coordinator.outline(Names { partitions }.numbering()).await.is_ok()
}

/// Returns once every tenure has the stored change, or will read it before it serves.
async fn reach_all_tenures(gateway: &Gateway, stale: Stale) {
    let has_reached = async |shards: &Shards, (shard, place): &(Partitions, ShardOwner)| match place {
        ShardOwner::Here(_) => serves_alone(gateway, to_wire(*shard)).await,
        ShardOwner::There(other) => {
            shards.unless_moved(shard.first, other, ask(other, stale, Some(*shard))).await.is_ok()
        }
        ShardOwner::Pending | ShardOwner::Moving => false,
    };
    loop {
        let is_done = match gateway.coordinator.shards() {
            // After a merge there are no places, and the only shard begins by reading the documents.
            Some(shards) => {
                !join_all(shards.map().places.iter().map(|at| has_reached(shards, at))).await.contains(&false)
            }
            // Storing the change has shown that there was no successor.
            None => gateway.freshness.has_fenced(),
        };
        if is_done {
            return;
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Puts a stored change into force at the other frontends. Returns the addresses of those that have neither
/// confirmed it in time nor failed.
async fn announce(gateway: &Gateway, stale: Stale) -> Vec<String> {
    let Some(shards) = gateway.coordinator.shards() else { return Vec::new() };
    let tell = |neighbour: Arc<Neighbour>| async move {
        let confirmed = async {
            while ask(&neighbour, stale, None).await.is_err() {
                sleep(RETRY_AFTER).await;
            }
        };
        let is_gone = |map: &ShardMap| !map.neighbours.iter().any(|other| Arc::ptr_eq(other, &neighbour));
        tokio::select! {
            () = confirmed => None,
            _ = shards.wait_for(|map| is_gone(map).then_some(())) => None,
            () = sleep(peer::TIMEOUT) => Some(neighbour.resp_address.clone()),
        }
    };
    join_all(shards.map().neighbours.iter().cloned().map(tell)).await.into_iter().flatten().collect()
}

/// Returns once no frontend acts on the version before a stored change, which this one has installed.
pub(crate) async fn enforce(gateway: &Gateway, cached: Cached) -> Result<(), CommandError> {
    if !gateway.freshness.is_shared() {
        return Ok(());
    }
    let stale = if cached == Cached::Users { Stale::Users } else { Stale::Functions };
    let reached = timeout(gateway.config.slow_timeout.max(peer::TIMEOUT), reach_all_tenures(gateway, stale));
    // A quarter more allows for clocks that run at different rates.
    let (silent, reached, ()) = tokio::join!(announce(gateway, stale), reached, sleep(CHECK_AGE_MAX * 5 / 4));
    let place = match reached {
        _ if !silent.is_empty() => silent.join(", "),
        Ok(()) => return Ok(()),
        Err(_) => "a frontend that cannot be reached".to_owned(),
    };
    Err(CommandError::text(format!("UNCERTAIN the change is stored, but may not be in force at {place}")))
}

/// Runs SCRIPT FLUSH: deletes the stored scripts in every shard, and has all frontends drop their
/// cached ones.
pub(crate) async fn flush_scripts(gateway: &Gateway) -> Result<(), Failure> {
    let scripts = gateway.scripting.scripts();
    let Some(shards) = gateway.coordinator.shards() else { return scripts.flush().await };
    // This waits for the scripts that are being stored in the background.
    scripts.refresh(true).await?;
    announce(gateway, Stale::CachedScripts).await;
    let deadline = Instant::now() + shards.patience;
    while !timeout_at(deadline.into(), delete_scripts(gateway, shards))
        .await
        .map_err(|_| OpError::Uncertain)??
    {
        sleep(RETRY_AFTER).await;
    }
    scripts.mark_flush().await?;
    announce(gateway, Stale::CachedScripts).await;
    Ok(())
}

/// Has each frontend delete the scripts stored in its shards. Returns whether that has reached
/// every shard.
async fn delete_scripts(gateway: &Gateway, shards: &Shards) -> Result<bool, Failure> {
    let served = |map: &ShardMap| (map.is_served() && !map.places.is_empty()).then(|| map.clone());
    let map = shards.wait_for(served).await?;
    gateway.scripting.scripts().flush().await?;
    let mut owners = map.neighbours.clone();
    owners.retain(|other| map.places.iter().any(|(_, place)| *place == ShardOwner::There(other.clone())));
    let asked = try_join_all(owners.iter().map(|owner| ask(owner, Stale::StoredScripts, None))).await;
    Ok(asked.is_ok() && shards.map().places == map.places)
}
