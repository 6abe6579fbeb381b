//! The gRPC service that frontends call on each other. It runs on the liveness thread, and passes
//! the work of clients to the command threads.

use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tercet_coordinator::shards::{overview, remote};
use tercet_proto::frontends::frontend_server::{Frontend, FrontendServer};
use tercet_proto::frontends::{
    Done, HttpPart, InputBatch, MirrorReply, MirrorRequest, NameKeysReply, NameKeysRequest, OutputBatch,
    PollRequest, PublishRequest, ReadReply, ReadRequest, RefreshRequest, ReplaceReply, ReplaceRequest,
    Report, StatusReply, StatusRequest,
};
use tercet_proto::v1::{Padding, ScanReply, ScanRequest};
use tercet_proto::{MESSAGE_BYTES_MAX, life};
use tercet_session::confirmation::confirm;
use tercet_session::freshness::Cached;
use tercet_session::gateway::Gateway;
use tercet_session::neighbours::documents;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status, Streaming};

use super::election::POLL_INTERVAL;
use super::peers::within_window;
use super::relay::{http, port};
use super::{Route, Shared, mirrors};

/// Returns the gRPC routes of the service between frontends, which checks the cluster's secret and identity on every
/// call.
pub(crate) fn routes(shared: Arc<Shared>) -> Routes {
    let server = FrontendServer::new(Service(shared.clone())).max_decoding_message_size(MESSAGE_BYTES_MAX);
    // An interceptor runs before any message is read.
    Routes::new(InterceptedService::new(server, move |request: Request<()>| {
        life::check_secret(request.metadata(), shared.config.cluster_secret.as_ref())?;
        life::check_cluster(request.metadata(), shared.identity()).map(|()| request)
    }))
}

struct Service(Arc<Shared>);

impl Service {
    fn sharded_gateway(&self) -> Result<Arc<Gateway>, Status> {
        let gateway = self.0.own.borrow().as_ref().map(|gateways| gateways.resp.clone());
        let sharded = gateway.filter(|gateway| gateway.coordinator.shards().is_some());
        sharded.ok_or_else(|| Status::unavailable("this frontend knows of only one shard"))
    }

    /// Runs a call's work on the command threads.
    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        self.0.commands.run(work).await.ok_or_else(|| Status::aborted("the request was given up"))?
    }
}

#[tonic::async_trait]
impl Frontend for Service {
    type RelayStream = BoxStream<'static, Result<OutputBatch, Status>>;
    type ForwardStream = BoxStream<'static, Result<HttpPart, Status>>;

    async fn echo(&self, request: Request<Padding>) -> Result<Response<Padding>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        self.run(overview::serve(self.0.shards())).await.map(Response::new)
    }

    async fn poll(&self, request: Request<PollRequest>) -> Result<Response<Report>, Status> {
        let PollRequest { report, known_version } = request.into_inner();
        let Some(theirs) = report.filter(|report| report.cluster_id == self.0.config.cluster_id) else {
            return Err(Status::failed_precondition("this frontend belongs to another cluster"));
        };
        let theirs = within_window(theirs)?;
        if self.0.commands.is_stuck() {
            return Err(Status::unavailable("the command threads of this frontend are stuck"));
        }
        let _ = self.0.heard.try_send(theirs);
        let mut ours = self.0.report.subscribe();
        let _ =
            tokio::time::timeout(POLL_INTERVAL, ours.wait_for(|ours| ours.version != known_version)).await;
        let report = ours.borrow().clone();
        // The report is empty until the driver's first step, and without a version it would be refused as too old.
        if report.version == 0 {
            return Err(Status::unavailable("this frontend is starting"));
        }
        let placement = (report.version != known_version).then(|| self.0.placement.lock().clone()).flatten();
        Ok(Response::new(Report { placement, ..report }))
    }

    async fn publish(&self, request: Request<PublishRequest>) -> Result<Response<Done>, Status> {
        let gateway = self.sharded_gateway()?;
        self.run(async move {
            // A subscriber whose user was deleted must not get these. The sender has confirmed its users.
            if gateway.users.digest() != request.get_ref().users {
                let confirmed = confirm(&gateway, Cached::Users, Instant::now()).await;
                confirmed.map_err(|failure| Status::unavailable(failure.line()))?;
            }
            gateway.receive_published(request.into_inner());
            Ok(Response::new(Done {}))
        })
        .await
    }

    async fn refresh(&self, request: Request<RefreshRequest>) -> Result<Response<Done>, Status> {
        let gateway = self.sharded_gateway()?;
        self.run(async move { documents::serve(&gateway, request.into_inner()).await }).await?;
        Ok(Response::new(Done {}))
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadReply>, Status> {
        self.run(remote::serve_read(self.0.shards(), request.into_inner())).await.map(Response::new)
    }

    async fn list_keys(&self, request: Request<ScanRequest>) -> Result<Response<ScanReply>, Status> {
        self.run(remote::lookups::serve_keys(self.0.shards(), request.into_inner())).await.map(Response::new)
    }

    async fn name_keys(&self, request: Request<NameKeysRequest>) -> Result<Response<NameKeysReply>, Status> {
        self.run(remote::lookups::serve_names(self.0.shards(), request.into_inner())).await.map(Response::new)
    }

    async fn replace(&self, request: Request<ReplaceRequest>) -> Result<Response<ReplaceReply>, Status> {
        self.run(remote::serve_replace(self.0.shards(), request.into_inner())).await.map(Response::new)
    }

    async fn mirror(&self, request: Request<MirrorRequest>) -> Result<Response<MirrorReply>, Status> {
        let route = self.0.route.borrow().clone();
        self.run(mirrors::serve(route, request.into_inner())).await.map(Response::new)
    }

    async fn relay(
        &self,
        request: Request<Streaming<InputBatch>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        let Route::Local(gateways) = self.0.route.borrow().clone() else {
            return Err(Status::unavailable("this frontend is not active"));
        };
        if gateways.resp.coordinator.shards().is_some() {
            return Err(Status::failed_precondition("this cluster has several shards"));
        }
        let _spawning_there = self.0.commands.runtime.enter();
        Ok(Response::new(port::serve(gateways.resp.clone(), request.into_inner()).map(Ok).boxed()))
    }

    async fn forward(
        &self,
        request: Request<Streaming<HttpPart>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let shared = self.0.clone();
        let served = self.run(async move {
            // The other frontend cancels the call if its client has left during a pause of this one.
            let served = Box::pin(http::serve_forwarded(&shared, request.into_inner()));
            let parts = shared.pauses.when_settled(served).await;
            parts.map(|parts| shared.commands.stream(parts))
        });
        let parts = served.await?;
        Ok(Response::new(parts.map(Ok).boxed()))
    }
}

#[cfg(test)]
mod tests {
    use tercet_config::Config;

    use super::*;

    #[tokio::test]
    async fn a_starting_frontend_gives_no_empty_report() {
        let (shared, _reports) = Shared::new(Arc::new(Config::new(Vec::new())));
        let (cluster_id, program_version) = (shared.config.cluster_id.clone(), "0.8.0".to_owned());
        let report = Some(Report { cluster_id, program_version, ..Report::default() });
        // The caller knows a report of the process that had this address before.
        let polled = Service(shared).poll(Request::new(PollRequest { report, known_version: 7 })).await;
        assert_eq!(polled.unwrap_err().message(), "this frontend is starting");
    }
}
