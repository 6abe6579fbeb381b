//! Routes HTTP requests. A standby forwards each as a gRPC call of its own, with both bodies
//! streamed. With several shards, the gateway makes subrequests of them for [`super::forwarder`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use hyper::body::{Body as _, Frame, SizeHint};
use prost::Message;
use tercet_proto::frontends::{HttpHead, HttpHeader, HttpPart};
use tercet_proto::peer::Peer;
use tercet_rest::api::{self, Certified, Forwarded, OtherUser};
use tercet_rest::subrequest::{Forwarder, Subrequest};
use tercet_session::failover::HOLD;
use tonic::{Status, Streaming};

use super::forwarder;
use super::uplink::Uplink;
use super::wire::{names_from_wire, names_to_wire};
use crate::lifecycle::{Route, Shared, or_never};

const PART_BYTES_MAX: usize = 64 * 1024;
/// How long HTTP forwarding waits for something that normally takes one round trip, such as the active frontend's
/// permission to read the metrics.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers an HTTP request that a client has sent to this frontend. `/metrics` and `/healthz` describe this process,
/// and all other requests follow the route.
pub(in crate::lifecycle) async fn serve(shared: Arc<Shared>, request: Request) -> Response {
    let is_metrics = request.uri().path() == "/metrics";
    let is_about_process = is_metrics || request.uri().path() == "/healthz";
    let Some(own) = is_about_process.then(|| shared.own.borrow().clone()).flatten() else {
        return route(&shared, request).await;
    };
    let (head, body) = request.into_parts();
    let route = shared.route.borrow().clone();
    if let Route::Relay(uplink) = route
        && is_metrics
        && head.method == Method::GET
    {
        // Only the active frontend knows the users, so it decides who may read the metrics.
        let asked = tokio::time::timeout(STEP_TIMEOUT, forward(&shared, uplink, &head, Body::empty()));
        match Box::pin(asked).await {
            Ok(Some(response)) if response.status().is_success() => return own.rest.metrics(),
            Ok(Some(refusal)) => return refusal,
            Ok(None) | Err(_) => {}
        }
    }
    own.rest.call(Request::from_parts(head, body)).await
}

/// Answers an HTTP request or subrequest that another frontend has forwarded. If this frontend has left service
/// meanwhile, it passes a whole request on in turn.
pub(in crate::lifecycle) async fn serve_forwarded(
    shared: &Arc<Shared>,
    mut parts: Streaming<HttpPart>,
) -> Result<impl Stream<Item = HttpPart> + Send + use<>, Status> {
    let request = parts.message().await?.and_then(|first| {
        let head = first.head?;
        let mut request = Request::new(Received::body(parts.boxed(), head.body_length));
        *request.method_mut() = head.method.parse().ok()?;
        *request.uri_mut() = head.target.parse().ok()?;
        *request.headers_mut() = headers_from_wire(head.headers)?;
        request.extensions_mut().insert(Forwarded { is_listener_loopback: head.is_listener_loopback });
        request.extensions_mut().insert(Certified(names_from_wire(head.certified_names)));
        if head.is_other_user {
            request.extensions_mut().insert(OtherUser);
        }
        Some((request, head.subrequest.map(Subrequest::decode).transpose().ok()?))
    });
    let (request, subrequest) = request.ok_or_else(|| Status::invalid_argument("malformed HTTP request"))?;
    let response = match subrequest {
        Some(subrequest) => forwarder::accept(shared, subrequest, request).await,
        None => route(shared, request).await,
    };
    let (head, body) = response.into_parts();
    Ok(to_parts(HttpHead { status: head.status.as_u16().into(), ..HttpHead::default() }, &head.headers, body))
}

async fn route(shared: &Arc<Shared>, request: Request) -> Response {
    let (head, mut body) = request.into_parts();
    let mut routes = shared.route.subscribe();
    loop {
        let route = routes.borrow_and_update().clone();
        if head.uri.path() == "/readyz" && matches!(route, Route::Local(_)) {
            Box::pin(shared.announced()).await;
        }
        match route {
            Route::Local(gateways) if gateways.resp.failover.holds(Instant::now()) => {
                tokio::time::sleep(HOLD).await;
                continue;
            }
            // Only its subrequests count as requests, so it can outlast these gateways.
            Route::Local(gateways) if gateways.resp.coordinator.shards().is_some() => {
                let mut request = Request::from_parts(head, body);
                request.extensions_mut().insert::<Arc<dyn Forwarder>>(shared.clone());
                return gateways.rest.call(request).await;
            }
            Route::Local(gateways) | Route::Loading(gateways) => {
                let _under_way = gateways.requests.token();
                if !gateways.requests.is_closed() {
                    return gateways.rest.call(Request::from_parts(head, body)).await;
                }
            }
            Route::Relay(uplink) if !uplink.is_lost() => {
                let is_repeatable = api::only_reads(&head) && body.is_end_stream();
                if let Some(response) =
                    Box::pin(forward(shared, uplink, &head, std::mem::take(&mut body))).await
                {
                    return response;
                }
                // If the route stays, only this call has failed, and would fail again.
                if !is_repeatable || tokio::time::timeout(STEP_TIMEOUT, routes.changed()).await.is_err() {
                    shared.count(|replies| replies.failed("UNCERTAIN"));
                    return api::lost(&head);
                }
                continue;
            }
            Route::Relay(_) | Route::Wait => {}
        }
        let own = shared.own.borrow().clone().filter(|_| !api::only_reads(&head));
        tokio::select! {
            // `shared` holds the sender.
            _ = routes.changed() => {}
            () = or_never(own.as_ref().map(|own| own.resp.stall().outlasts())) => return api::stalled(&head),
        }
    }
}

/// Forwards an HTTP request to the active frontend, and returns its response. Returns `None` if that frontend was lost
/// before it answered.
async fn forward(shared: &Shared, uplink: Arc<Uplink>, request: &Parts, body: Body) -> Option<Response> {
    let answered = call(&uplink.peer, request_parts(shared, request, None, body));
    let (head, parts) = uplink.lost.run_until_cancelled(answered).await?.ok()?;
    response(shared, head, parts.take_until(async move { uplink.lost().await }).boxed())
}

pub(super) fn request_parts(
    shared: &Shared,
    request: &Parts,
    subrequest: Option<&Subrequest>,
    body: Body,
) -> BoxStream<'static, HttpPart> {
    let is_listener_loopback = match request.extensions.get::<Forwarded>() {
        Some(forwarded) => forwarded.is_listener_loopback,
        None => shared.config.rest_listen.ip().to_canonical().is_loopback(),
    };
    let (method, target) = (request.method.to_string(), request.uri.to_string());
    let subrequest = subrequest.map(|subrequest| subrequest.encode_to_vec().into());
    let certified_names = request.extensions.get().and_then(|Certified(names)| names_to_wire(names));
    let is_other_user = request.extensions.get::<OtherUser>().is_some();
    let head = HttpHead {
        method,
        target,
        is_listener_loopback,
        is_other_user,
        subrequest,
        certified_names,
        ..HttpHead::default()
    };
    to_parts(head, &request.headers, body).boxed()
}

/// Sends the parts of an HTTP request to another frontend. Returns the head of the response, and the stream of its
/// other parts.
pub(super) fn call(
    peer: &Peer,
    request: impl Stream<Item = HttpPart> + Send + 'static,
) -> BoxFuture<'static, Result<(HttpHead, Streaming<HttpPart>), Status>> {
    let (mut client, request) = (peer.client(), peer.request(request));
    Box::pin(async move {
        let mut parts = client.forward(request).await?.into_inner();
        let head = parts.message().await?.and_then(|first| first.head);
        Ok((head.ok_or_else(|| Status::aborted("the answer has no head"))?, parts))
    })
}

/// Builds an HTTP response from the head and the body parts that another frontend has sent. Returns `None` if the head
/// is malformed.
pub(super) fn response(
    shared: &Shared,
    head: HttpHead,
    mut parts: BoxStream<'static, Result<HttpPart, Status>>,
) -> Option<Response> {
    let headers = headers_from_wire(head.headers)?;
    if headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream") {
        // An event stream never ends by itself, and would hold up a shutdown.
        parts = parts.take_until(shared.closing.clone().cancelled_owned()).boxed();
    }
    let mut response = Response::new(Received::body(parts, head.body_length));
    *response.status_mut() = StatusCode::from_u16(head.status.try_into().ok()?).ok()?;
    *response.headers_mut() = headers;
    Some(response)
}

fn to_parts(head: HttpHead, headers: &HeaderMap, body: Body) -> impl Stream<Item = HttpPart> + Send + use<> {
    let headers = headers.iter().map(|(name, value)| HttpHeader {
        name: name.to_string(),
        value: Bytes::copy_from_slice(value.as_bytes()),
    });
    let head = HttpHead { headers: headers.collect(), body_length: body.size_hint().exact(), ..head };
    let data = stream::unfold(Some((body.into_data_stream(), Bytes::new())), |state| async move {
        let (mut body, mut chunk) = state?;
        while chunk.is_empty() {
            match body.next().await {
                Some(next) => chunk = next.ok()?,
                None => return Some((HttpPart { is_last: true, ..HttpPart::default() }, None)),
            }
        }
        let data = chunk.split_to(chunk.len().min(PART_BYTES_MAX));
        Some((HttpPart { data, ..HttpPart::default() }, Some((body, chunk))))
    });
    stream::iter([HttpPart { head: Some(head), ..HttpPart::default() }]).chain(data)
}

fn headers_from_wire(headers: Vec<HttpHeader>) -> Option<HeaderMap> {
    let mut map = HeaderMap::new();
    for HttpHeader { name, value } in headers {
        map.try_append(HeaderName::try_from(name).ok()?, HeaderValue::from_maybe_shared(value).ok()?).ok()?;
    }
    Some(map)
}

/// An HTTP body that arrives in parts from another frontend. It keeps the length of the original body, which size
/// limits are checked against.
struct Received {
    parts: Option<BoxStream<'static, Result<HttpPart, Status>>>,
    remaining: Option<u64>,
}

impl Received {
    fn body(parts: BoxStream<'static, Result<HttpPart, Status>>, length: Option<u64>) -> Body {
        Body::new(Self { parts: Some(parts), remaining: length })
    }
}

/// Reads the end of a call whose body is complete. Dropping it earlier resets its HTTP/2 stream,
/// and a peer takes many resets for an attack and closes the connection.
impl Drop for Received {
    fn drop(&mut self) {
        if let (Some(0), Some(parts)) = (self.remaining, self.parts.take()) {
            tokio::spawn(tokio::time::timeout(STEP_TIMEOUT, parts.count()));
        }
    }
}

impl hyper::body::Body for Received {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let is_complete = self.is_end_stream();
        let Some(parts) = self.parts.as_mut().filter(|_| !is_complete) else { return Poll::Ready(None) };
        let part = ready!(parts.poll_next_unpin(cx))
            .unwrap_or_else(|| Err(Status::aborted("the body broke off")))?;
        self.remaining = match part.is_last {
            true => Some(0),
            false => self.remaining.map(|bytes| bytes.saturating_sub(part.data.len() as u64)),
        };
        Poll::Ready(Some(Ok(Frame::data(part.data))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}
