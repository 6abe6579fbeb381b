//! Keeps each frontend's copy of the users, functions and scripts in step with what is stored.
//!
//! The frontend that makes a change tells the others before it answers. Those that it cannot reach notice
//! the document's new version later.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use tercet_commands::CommandError;
use tercet_common::Database;
use tercet_core::transactions::names;
use tercet_proto::frontends::{RefreshRequest, Stale};
use tokio::time::{sleep, timeout_at};
use tonic::Status;

use crate::coordinator::OpError;
use crate::coordinator::shards::{Neighbour, Place, ShardMap, Shards};
use crate::document::Document;
use crate::peer;
use crate::runner::Failure;
use crate::session::access::disconnect_revoked;
use crate::session::gateway::Gateway;
use crate::session::scripting::scripts::FLUSH_MARK;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(50);

pub(super) async fn keep_current(gateway: &Gateway) {
    let documents = [
        (Stale::Users, Database::SHARED, names::USERS),
        (Stale::Functions, Database::SCRIPTS, names::FUNCTIONS),
        (Stale::CachedScripts, Database::SCRIPTS, FLUSH_MARK),
    ];
    join_all(documents.map(|(stale, database, name)| async move {
        let mut known = None;
        loop {
            if let Ok(version) = Document::version(&gateway.coordinator, database, name).await
                && known != Some(version)
                && refresh(gateway, stale, false).await.is_ok()
            {
                known = Some(version);
            }
            sleep(CHECK_INTERVAL).await;
        }
    }))
    .await;
}

/// `is_certain`: it is known to have changed.
async fn refresh(gateway: &Gateway, stale: Stale, is_certain: bool) -> Result<(), Failure> {
    match stale {
        Stale::Users => gateway.users.refresh().await.map(|()| disconnect_revoked(gateway, None)),
        Stale::Functions => gateway.scripting.functions.refresh().await,
        Stale::CachedScripts => gateway.scripting.scripts.refresh(is_certain).await,
        Stale::StoredScripts => gateway.scripting.scripts.flush().await,
    }
}

async fn ask(Neighbour { peer, .. }: &Neighbour, stale: Stale) -> Result<(), Status> {
    peer.client().refresh(peer.request(RefreshRequest { stale: stale.into() })).await.map(drop)
}

/// The other end of [`ask`].
pub(crate) async fn serve(gateway: &Gateway, request: RefreshRequest) -> Result<(), Status> {
    let stale = Stale::try_from(request.stale).map_err(|error| Status::unimplemented(error.to_string()))?;
    refresh(gateway, stale, true).await.map_err(|failure| Status::unavailable(failure.line()))
}

/// Puts a stored change into force at the other frontends. Returns the addresses of those that have neither
/// confirmed it in time nor failed.
pub(crate) async fn announce(gateway: &Gateway, stale: Stale) -> Vec<String> {
    let Some(shards) = gateway.coordinator.shards() else { return Vec::new() };
    let tell = |neighbour: Arc<Neighbour>| async move {
        let confirmed = async {
            while ask(&neighbour, stale).await.is_err() {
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

/// Like [`announce`], but an operator must not take access for revoked while a frontend still grants it.
pub(crate) async fn announce_users(gateway: &Gateway) -> Result<(), CommandError> {
    match &announce(gateway, Stale::Users).await[..] {
        [] => Ok(()),
        silent => Err(CommandError::text(format!(
            "UNCERTAIN the change is stored, but may not be in force at {}",
            silent.join(", ")
        ))),
    }
}

/// SCRIPT FLUSH.
pub(crate) async fn flush_scripts(gateway: &Gateway) -> Result<(), Failure> {
    let scripts = &gateway.scripting.scripts;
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

/// Has each frontend delete those in its shards. Returns whether that has reached every shard.
async fn delete_scripts(gateway: &Gateway, shards: &Shards) -> Result<bool, Failure> {
    let served = |map: &ShardMap| (map.is_served() && !map.places.is_empty()).then(|| map.clone());
    let map = shards.wait_for(served).await?;
    gateway.scripting.scripts.flush().await?;
    let mut owners = map.neighbours.clone();
    owners.retain(|other| map.places.iter().any(|(_, place)| *place == Place::There(other.clone())));
    let asked = try_join_all(owners.iter().map(|owner| ask(owner, Stale::StoredScripts))).await;
    Ok(asked.is_ok() && shards.map().places == map.places)
}
