//! The gRPC client by which one frontend calls another.

use std::sync::Arc;
use std::time::Duration;

use tercet_ring::ClusterIdentity;
use tercet_settings::Secret;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::frontends::frontend_client::FrontendClient;
use crate::life::authorize;
use crate::{MESSAGE_BYTES_MAX, echo};

/// The timeout between frontends for connecting, for a poll, and for an HTTP/2 ping.
pub const TIMEOUT: Duration = Duration::from_secs(3);

/// A gRPC channel to another frontend, with the secret and the cluster identity that calls to it carry.
#[derive(Clone)]
pub struct Peer {
    channel: Channel,
    address: Arc<str>,
    secret: Option<Secret>,
    cluster: Option<ClusterIdentity>,
}

impl Peer {
    pub fn new(channel: Channel, address: &str, secret: Option<Secret>) -> Self {
        Self { channel, address: address.into(), secret, cluster: None }
    }

    /// Makes every call carry the caller's cluster identity, so that a frontend of another cluster at that address
    /// refuses it.
    #[must_use]
    pub fn in_cluster(self, cluster: Option<ClusterIdentity>) -> Self {
        Self { cluster, ..self }
    }

    /// The address that the channel dials.
    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn client(&self) -> FrontendClient<Channel> {
        FrontendClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Tests the connection with a large echo request, and fails unless large messages pass in both directions.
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
