//! Runs tonic's gRPC servers and clients over [`Stream`]s. tonic's own TLS support is not used, because it cannot
//! reload certificates.
//!
//! Endpoints are written `http://host:port` with and without TLS.
//!
//! No generic function or unboxed future of tonic leaves this module, because each calling crate would otherwise
//! compile its own copy of HTTP/2.

use std::io;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tercet_os::net::TcpListener;
use tonic::transport::server::{Connected, Router, TcpConnectInfo};
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::Service;

use crate::stream::connect_with_alpn;
use crate::{Listener, Stream, Tls};

const HTTP2: &[u8] = b"h2";

type Io = TokioIo<Stream>;

/// Returns the stream of accepted connections for `Server::serve_with_incoming`, each after its TLS handshake if there
/// is one.
pub fn incoming(
    tcp: impl Into<TcpListener>,
    tls: Option<Tls>,
) -> impl futures_util::Stream<Item = io::Result<Stream>> {
    futures_util::stream::unfold(Listener::new(tcp.into(), tls).with_alpn(HTTP2), |mut listener| async {
        Some((Ok(listener.accept().await.stream), listener))
    })
}

/// Serves gRPC on `tcp` until `stop` completes, and then until the open calls have ended.
pub fn serve(
    router: Router,
    tcp: TcpListener,
    tls: Option<Tls>,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(router.serve_with_incoming_shutdown(incoming(tcp, tls), stop))
}

pub fn connect(endpoint: &Endpoint, tls: Option<Tls>) -> BoxFuture<'_, Result<Channel, Error>> {
    Box::pin(endpoint.connect_with_connector(connector(tls)))
}

/// Returns a gRPC channel to `endpoint` that connects when it is first used.
pub fn connect_lazily(endpoint: &Endpoint, tls: Option<Tls>) -> Channel {
    endpoint.connect_with_connector_lazy(connector(tls))
}

fn connector(tls: Option<Tls>) -> impl Service<Uri, Response = Io, Error = io::Error, Future: Send> + Send {
    tower::service_fn(move |uri: Uri| -> BoxFuture<'static, io::Result<Io>> {
        let tls = tls.clone();
        Box::pin(async move {
            let address = uri.authority().ok_or(io::ErrorKind::InvalidInput)?;
            connect_with_alpn(address.as_str(), tls.as_ref(), Some(HTTP2)).await.map(TokioIo::new)
        })
    })
}

impl Connected for Stream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo { local_addr: self.tcp().local_addr().ok(), remote_addr: self.tcp().peer_addr().ok() }
    }
}
