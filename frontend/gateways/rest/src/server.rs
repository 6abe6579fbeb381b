//! The HTTP listener, which accepts connections and serves each within its limits until shutdown.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, FusedFuture};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tercet_config::Config;
use tercet_monitoring::metrics::{CLIENTS, CLIENTS_ACCEPTED, CLIENTS_REFUSED};
use tercet_session::abandonment::{AcceptQueue, Pauses, StaleInput};
use tercet_tls::{Accepted, Listener, Stream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::abandonment::{SharedStream, Watch};
use super::api::{Certified, OtherUser};
use super::observe::PROTOCOL;
use super::socket::{ClientSocket, SocketMetrics};
use super::{ANSWER_MARGIN, BODY_TIMEOUT_FACTOR, probes, unread};

/// The maximum size of the request line and headers together, in bytes. The target alone is at most 65,534
/// bytes, above which the status is 414.
const HEADER_BYTES_MAX: usize = 96 * 1024;
const HEADERS_MAX: usize = 100;
/// The maximum size of hyper's buffer for each connection, in bytes. It must hold a whole request head.
const BUFFER_BYTES_MAX: usize = 128 * 1024;
/// The time within which a request's head must arrive, counted from the end of the previous response. It
/// therefore ends idle connections too.
const HEAD_TIMEOUT: Duration = Duration::from_mins(1);

const TLS_REQUIRED: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
this port requires TLS: use https://\n";

/// The 503 response that a client gets before it is disconnected, if `clients_max` connections are open
/// already.
pub const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\n\
connection: close\r\ncontent-length: 102\r\n\r\n\
{\"type\":\"/problems/busy\",\"status\":503,\"title\":\"Too much is in flight\",\"detail\":\"too many connections\"}";

type Handler = Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// Serves HTTP on `listener` until `shutdown`, and answers the requests with `handler`. Returns when the open requests
/// have ended, or after the time that a request may take. Requests that have waited through one of the `pauses` are
/// dropped if their client has left.
///
/// Dropping the future stops accepting. Connections that are open go on until `shutdown`.
pub fn serve_with(
    listener: Listener,
    config: &Config,
    pauses: Arc<Pauses>,
    handler: Handler,
    shutdown: CancellationToken,
) -> BoxFuture<'_, ()> {
    Box::pin(accept(listener, config, pauses, handler, shutdown))
}

async fn accept(
    listener: Listener,
    config: &Config,
    pauses: Arc<Pauses>,
    handler: Handler,
    shutdown: CancellationToken,
) {
    let grace = config.request_timeout * (1 + BODY_TIMEOUT_FACTOR) + ANSWER_MARGIN;
    let queue = AcceptQueue::new(pauses.clone());
    let mut following = pin!(queue.follow());
    let server = Arc::new(Server {
        handler,
        pauses,
        sockets: SocketMetrics::default(),
        shutdown: shutdown.clone(),
        abandon: CancellationToken::new(),
    });
    let accepted = CLIENTS_ACCEPTED.counter(&[PROTOCOL]);
    let refused = CLIENTS_REFUSED.counter(&["limit"]);
    let slots = Arc::new(Semaphore::new(config.clients_max.min(Semaphore::MAX_PERMITS)));
    let connections = TaskTracker::new();
    let probed = server.clone();
    let listener = listener.refusing(TLS_REQUIRED, CLIENTS_REFUSED.counter(&["tls"]));
    let mut listener = listener.answering(move |line| {
        let response = (probed.handler)(probes::request(line)?);
        Some(response.map(|response| probes::answer(response.status())).boxed())
    });
    loop {
        let Accepted { stream, is_other_user, .. } = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
            () = &mut following => break,
        };
        accepted.increment(1);
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            refused.increment(1);
            // Sends only as much of the refusal as fits into the socket's empty buffer, because a full server
            // does not wait for clients.
            stream.refuse(FULL);
            continue;
        };
        let (server, stale) = (server.clone(), queue.accepted());
        let field = config.certificate_user;
        connections.spawn(async move {
            server.connection(Certified(stream.certified_names(field)), is_other_user, stream, stale).await;
            drop(slot);
        });
    }
    drop(listener);
    connections.close();
    if timeout(grace, connections.wait()).await.is_err() {
        tracing::warn!(connections = connections.len(), "REST connections are cut at shutdown");
        server.abandon.cancel();
        connections.wait().await;
    }
}

/// State shared by all connections.
struct Server {
    handler: Handler,
    pauses: Arc<Pauses>,
    sockets: SocketMetrics,
    /// A token whose cancellation ends each connection gracefully, between two requests.
    shutdown: CancellationToken,
    /// A token whose cancellation ends all connections at once, even during a request.
    abandon: CancellationToken,
}

impl Server {
    async fn connection(&self, certified: Certified, is_other_user: bool, stream: Stream, stale: StaleInput) {
        let open = CLIENTS.share(&[PROTOCOL]);
        open.set(1);
        let stream = SharedStream::new(stream);
        let mut watch = Watch::new(&stream, stale, &self.pauses);
        let io = TokioIo::new(ClientSocket::new(stream.clone(), self.sockets.clone()));
        let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
            if !certified.0.is_empty() {
                request.extensions_mut().insert(certified.clone());
            }
            if is_other_user {
                request.extensions_mut().insert(OtherUser);
            }
            unread::answer(request.map(Body::new), |request| (self.handler)(request)).map(Ok::<_, Infallible>)
        });
        let mut connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_headers(HEADERS_MAX)
            .max_header_size(HEADER_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .serve_connection(io, service);
        let (mut shutdown, mut abandon) =
            (pin!(self.shutdown.cancelled().fuse()), pin!(self.abandon.cancelled()));
        let ended = poll_fn(|cx| {
            if shutdown.as_mut().poll(cx).is_ready() {
                Pin::new(&mut connection).graceful_shutdown();
            }
            if shutdown.is_terminated() && abandon.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
            match ready!(watch.poll(cx)) {
                Ok(()) => connection.poll_unpin(cx),
                Err(_) => Poll::Ready(Ok(())),
            }
        })
        .await;
        if let Err(error) = ended {
            // A client may disconnect at any time, so this is not worth a warning.
            tracing::debug!(%error, "REST connection ended");
            if error.is_user() {
                // An answer broke off. An orderly end would make it look complete to clients of
                // HTTP/1.0.
                stream.reset();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_of_a_full_server_is_well_formed() {
        let text = std::str::from_utf8(FULL).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-length: {}", body.len())), "{}", body.len());
        let problem: serde_json::Value = serde_json::from_str(body).unwrap();
        assert_eq!(problem["status"], 503);
    }
}
