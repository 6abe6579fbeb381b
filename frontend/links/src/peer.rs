//! A connection to another frontend.

use std::time::Duration;

use tercet_common::ClusterIdentity;
use tercet_config::{Config, Secret};
use tercet_membership::{CONNECTION_WINDOW, STREAM_WINDOW};
use tercet_proto::MESSAGE_BYTES_MAX;
use tercet_proto::frontends::frontend_client::FrontendClient;
use tercet_tls::grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::echo;
use crate::link::authorize;

/// For connecting, for a poll, and for an HTTP/2 ping.
pub const TIMEOUT: Duration = Duration::from_secs(3);
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// It connects when it is first used.
#[derive(Clone)]
pub struct Peer {
    channel: Channel,
    secret: Option<Secret>,
    cluster: Option<ClusterIdentity>,
}

impl Peer {
    pub fn new(config: &Config, address: &str) -> Result<Self, Status> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| Status::invalid_argument(error.to_string()))?
            .connect_timeout(TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let channel = grpc::connect_lazily(&endpoint, config.cluster_tls.clone());
        Ok(Self { channel, secret: config.cluster_secret.clone(), cluster: None })
    }

    /// Names the caller's cluster in every call, so that a frontend of another one at that address refuses it.
    #[must_use]
    pub fn in_cluster(self, cluster: Option<ClusterIdentity>) -> Self {
        Self { cluster, ..self }
    }

    pub fn client(&self) -> FrontendClient<Channel> {
        FrontendClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Fails unless large messages pass both ways.
    pub async fn echo(&self) -> Result<(), Status> {
        echo::returns(self.client().echo(self.request(echo::padding()))).await
    }

    pub fn request<T>(&self, message: T) -> Request<T> {
        authorize(message, self.secret.as_ref(), self.cluster)
    }
}

/// Fails a call that takes longer than [`TIMEOUT`].
pub async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(TIMEOUT, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}
