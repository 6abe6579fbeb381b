//! Carries the mirrors of the search indexes from the active frontend to a standby.

use std::sync::Arc;

use tercet_proto::frontends::{MirrorReply, MirrorRequest};
use tercet_proto::peer::Peer;
use tercet_ring::ring_config::Active;
use tercet_session::gateway::Gateway;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Status};

use super::{Route, Shared};

/// Starts a task that keeps this standby's mirrors of the search indexes up to date from the frontend `active`. Returns
/// `None` if that frontend's address is malformed. The task has a connection of its own, so that relayed clients do not
/// wait behind documents.
pub(super) fn follow(
    active: &Active,
    gateway: Arc<Gateway>,
    shared: &Shared,
) -> Option<AbortOnDropHandle<()>> {
    let peer = tercet_links::peer(&shared.config, &active.address).ok()?.in_cluster(shared.identity());
    let task = shared
        .commands
        .runtime
        .spawn(async move { gateway.indexes.keep_mirrors(|request| ask(&peer, request)).await });
    Some(AbortOnDropHandle::new(task))
}

async fn ask(peer: &Peer, request: MirrorRequest) -> Result<MirrorReply, String> {
    let reply = peer.client().mirror(peer.request(request)).await;
    reply.map(Response::into_inner).map_err(|status| status.message().to_owned())
}

/// Answers a standby's request for the next update of its mirrors of the search indexes. Fails unless this frontend
/// serves the only shard.
pub(super) async fn serve(route: Route, request: MirrorRequest) -> Result<MirrorReply, Status> {
    match route {
        Route::Local(gateways) if gateways.resp.coordinator.shards().is_none() => gateways
            .resp
            .indexes
            .update_mirrors(request)
            .await
            .map_err(|failure| Status::unavailable(failure.line())),
        _ => Err(Status::unavailable("this frontend does not have the only shard")),
    }
}
