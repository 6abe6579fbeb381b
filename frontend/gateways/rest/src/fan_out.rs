//! Serves a client's request in a cluster of several shards, by subrequests to the shards that it concerns.
//!
//! The body is received first. So a slow client holds up no move, and a subrequest can follow its shard.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Request};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use http_body_util::BodyExt;
use tercet_common::{Database, PartitionId};
use tercet_coordinator::OpError;
use tercet_coordinator::ledger::Holding;
use tercet_ring::Partitions;

use super::api::{self, Certified, Forwarded, OtherUser};
use super::caller::Caller;
use super::headers::accepts;
use super::observe::Endpoint;
use super::problem::{Kind, Problem};
use super::subrequest::{Envelope, Forwarder, Subrequest};
use super::v1::{batch, keys, outlines, resume};
use super::{App, jobs, listing, path, scrub, space, upstash};

/// How long a status request waits for a leader. After that, the frontend shows the cluster as it sees it.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// A partition that always belongs to the leader's shard, so that a subrequest for it reaches the leader.
const LEADER: PartitionId = PartitionId::MIN;

/// A client's request at the frontend that has received it, from where its subrequests are sent to the
/// shards.
pub(super) struct ShardedRequest {
    pub(super) caller: Caller,
    pub(super) forwarder: Arc<dyn Forwarder>,
    /// The client's whole request, packed as a subrequest that has no destination partition yet.
    pub(super) whole: Envelope,
}

/// Returns whether a request must be served through subrequests to shards. Probes, metrics, unknown paths and
/// all help but the status page are answered by the frontend that has received them.
pub(super) fn takes(endpoint: Endpoint, request: &Request) -> bool {
    match endpoint {
        Endpoint::Healthz | Endpoint::Readyz | Endpoint::Metrics | Endpoint::Unknown => false,
        Endpoint::Help => request.uri().path() == "/" && accepts(request.headers(), "text/html"),
        _ => true,
    }
}

/// Serves a client's request in a cluster with several shards, by sending subrequests to the shards that it
/// needs. `next` is this frontend's own handler.
pub(super) async fn serve(
    app: &Arc<App>,
    forwarder: Arc<dyn Forwarder>,
    endpoint: Endpoint,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    use Endpoint as E;
    let (head, body) = request.into_parts();
    let mut sharded = ShardedRequest::new(app, forwarder, head.clone()).await?;
    if matches!(endpoint, E::AdminStatus | E::Workers | E::Help) {
        sharded.whole.shard_timeout = STATUS_TIMEOUT;
        return Ok(match sharded.pass_to(Some(LEADER)).await {
            Ok(response) => response,
            Err(_) => next.run(Request::from_parts(head, body)).await,
        });
    }
    let received = match endpoint {
        E::Put if keys::is_typed(&head.headers) => {
            sharded.caller.receive_up_to(body, app.gateway.command_bytes_max()).await?
        }
        E::Elements => sharded.caller.receive_up_to(body, app.gateway.command_bytes_max()).await?,
        E::Batch | E::Outlines | E::Upstash if api::path_command(&head).is_none() => {
            sharded.caller.receive_json(body).await?
        }
        _ => sharded.caller.receive(body).await?,
    };
    sharded.whole.body = received.value.clone();
    let target = &head.uri;
    let partition = match endpoint {
        E::Get | E::Put | E::Delete => app.key(keys::PREFIX, target)?.partition(),
        E::KvGet | E::KvPut | E::KvDelete => app.key(path::KV, target)?.partition(),
        E::Elements => path::key(Database::ZERO, path::segment(target, 3)?)?.partition(),
        E::List => listing::partition_of_cursor(target),
        E::AdminScrub => scrub::partition(target)?,
        E::AdminJobs => return jobs::serve_sharded(&sharded).await,
        E::AdminSpace => return space::serve_sharded(&sharded).await,
        E::Outlines => return outlines::serve_sharded(&sharded).await,
        E::Worker => return listing::sharded::serve(sharded).await,
        E::Batch => return batch::sharded::serve(&sharded).await,
        E::Upstash => return upstash::sharded::serve(sharded).await,
        E::Changes => return resume::serve(sharded).await,
        _ => LEADER,
    };
    sharded.pass_to(Some(partition)).await
}

impl ShardedRequest {
    async fn new(app: &Arc<App>, forwarder: Arc<dyn Forwarder>, mut head: Parts) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(&mut head, app).await?;
        // The subrequest passes a router again, which would add to the extensions of this one.
        let mut extensions = std::mem::take(&mut head.extensions);
        if let Some(forwarded) = extensions.remove::<Forwarded>() {
            head.extensions.insert(forwarded);
        }
        if let Some(certified) = extensions.remove::<Certified>() {
            head.extensions.insert(certified);
        }
        if let Some(other_user) = extensions.remove::<OtherUser>() {
            head.extensions.insert(other_user);
        }
        let whole = Envelope {
            subrequest: Subrequest::default(),
            body: Bytes::new(),
            only_reads: api::only_reads(&head),
            may_have_written: Arc::default(),
            has_receipt: caller.idempotency.is_some(),
            shard_timeout: app.coordinator.shards().map_or_default(|shards| shards.patience),
            head,
        };
        Ok(Self { caller, forwarder, whole })
    }

    pub(super) fn envelope(&self, partition: Option<PartitionId>) -> Envelope {
        let subrequest =
            Subrequest { partition: partition.map(|id| id.get().into()), ..Subrequest::default() };
        Envelope { subrequest, ..self.whole.clone() }
    }

    /// Sends the whole request as one subrequest to the shard of `partition`, and returns the response.
    pub(super) async fn pass_to(&self, partition: Option<PartitionId>) -> Result<Response, Problem> {
        self.send(&self.envelope(partition)).await
    }

    pub(super) async fn send(&self, envelope: &Envelope) -> Result<Response, Problem> {
        self.forwarder.deliver(envelope).await.map_err(|error| match error {
            OpError::Loading(_) => {
                Problem::new(Kind::Loading, "no frontend serves the shard at the moment; nothing was done")
            }
            _ => lost(envelope),
        })
    }

    /// Sends a subrequest and reads its answer, whose memory is added to `held`.
    pub(super) async fn fetch(
        &self,
        envelope: &Envelope,
        held: &mut Holding,
    ) -> Result<http::Response<Bytes>, Problem> {
        let (head, mut body) = self.send(envelope).await?.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|_| lost(envelope))?.into_data().unwrap_or_default();
            let kind = if envelope.only_reads { Kind::Busy } else { Kind::Uncertain };
            held.add(data.len()).map_err(|_| Problem::new(kind, "the answer is too large"))?;
            bytes.extend_from_slice(&data);
        }
        match head.status.is_success() {
            true => Ok(http::Response::from_parts(head, bytes.into())),
            false => Err(Problem::of_document(&bytes).unwrap_or_else(|| lost(envelope))),
        }
    }

    /// Sends a subrequest for a route that release 0.8.0 lacks, and returns the body of its answer.
    pub(super) async fn fetch_new(&self, envelope: &Envelope) -> Result<Bytes, Problem> {
        match self.fetch(envelope, &mut self.caller.app.answer_memory()).await {
            Err(problem) if problem.kind == Kind::UnknownPath => Err(Problem::new(
                Kind::ReadUnavailable,
                "the frontend of a shard runs an earlier release, so finish the upgrade first",
            )),
            answer => Ok(answer?.into_body()),
        }
    }

    /// Groups items by the shard that has their partition at present, and keeps their order within each
    /// group. No group is empty.
    pub(super) fn by_shard<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        partition: impl Fn(&T) -> PartitionId,
    ) -> Vec<Vec<T>> {
        let count = self.caller.app.coordinator.shards().map_or(0, |shards| shards.map().places.len());
        let mut groups: Vec<_> = Partitions::split(count.max(1)).map(|range| (range, Vec::new())).collect();
        for item in items {
            let nth = groups.partition_point(|(range, _)| range.last < partition(&item));
            groups[nth].1.push(item);
        }
        groups.into_iter().map(|(_, items)| items).filter(|items| !items.is_empty()).collect()
    }
}

/// Returns the problem for a subrequest whose answer was lost or is unusable: unavailable if it only reads,
/// and uncertain otherwise.
pub(super) fn lost(envelope: &Envelope) -> Problem {
    let kind = if envelope.only_reads { Kind::ReadUnavailable } else { Kind::Uncertain };
    Problem::new(kind, "the shard's frontend was lost before it answered")
}
