//! The metrics of HTTP requests. Each label has a fixed set of values, so clients cannot create new series.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use metrics::{Counter, Histogram};
use strum::VariantNames;
use tercet_monitoring::metrics::{COMMAND_SECONDS, COMMANDS};

pub(super) const PROTOCOL: &str = "rest";

/// The kind of route that an HTTP request is for. Its name is the value of the label `command` in the request
/// metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, VariantNames)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(super) enum Endpoint {
    #[strum(serialize = "v1_get")]
    Get,
    #[strum(serialize = "v1_put")]
    Put,
    #[strum(serialize = "v1_delete")]
    Delete,
    #[strum(serialize = "v1_list")]
    List,
    #[strum(serialize = "v1_batch")]
    Batch,
    #[strum(serialize = "v1_changes")]
    Changes,
    #[strum(serialize = "v1_elements")]
    Elements,
    #[strum(serialize = "v1_outlines")]
    Outlines,
    Upstash,
    KvPut,
    KvGet,
    KvDelete,
    #[strum(serialize = "kv_workers")]
    Workers,
    #[strum(serialize = "kv_worker")]
    Worker,
    Healthz,
    Readyz,
    Metrics,
    AdminStatus,
    AdminDrain,
    AdminFailover,
    AdminJobs,
    AdminScrub,
    AdminShards,
    AdminSpace,
    Help,
    /// The request matches no route: the path is unknown, or does not support the method.
    Unknown,
}

impl Endpoint {
    /// Returns whether the endpoint answers without a password. Only the two probes that orchestrators call
    /// do.
    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Healthz | Self::Readyz)
    }

    /// Returns whether the endpoint works on data without giving commands to the dispatcher, which would
    /// count their replies.
    pub(super) fn handles_whole_values(self) -> bool {
        use Endpoint as E;
        matches!(self, E::Get | E::Put | E::Delete | E::List | E::Batch | E::KvPut | E::KvGet | E::KvDelete)
    }
}

/// How a request ended, as the label `outcome` names it. A response carries it among its
/// extensions; one without is [`RequestOutcome::Ok`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub(super) enum RequestOutcome {
    Ok,
    NotFound,
    /// The request was refused because of the client's mistake, or because its precondition did not hold.
    Refused,
    Unauthorized,
    Busy,
    NoQuorum,
    Unavailable,
    Uncertain,
    Loading,
    /// The client left before the answer.
    Cancelled,
}

/// The metric handles of all endpoints, which are registered once and shared by all requests.
pub(super) struct RequestMetrics {
    endpoints: Vec<EndpointMetrics>,
    /// The number of answered requests, from which the status page computes its rate. That page's own
    /// requests are left out. The field `failed` counts the requests that the cluster could not serve.
    pub(super) answered: AtomicU64,
    pub(super) failed: AtomicU64,
    /// The latencies of requests for data.
    pub(super) latency: tercet_session::latency::Histogram,
}

struct EndpointMetrics {
    seconds: Histogram,
    outcomes: Vec<Counter>,
}

impl RequestMetrics {
    pub(super) fn new() -> Self {
        let outcomes = |command: &'static str| {
            RequestOutcome::VARIANTS.iter().map(move |it| COMMANDS.counter(&[PROTOCOL, command, it]))
        };
        let endpoints = Endpoint::VARIANTS.iter().map(|command| EndpointMetrics {
            seconds: COMMAND_SECONDS.histogram(&[PROTOCOL, command]),
            outcomes: outcomes(command).collect(),
        });
        Self {
            endpoints: endpoints.collect(),
            answered: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            latency: Default::default(),
        }
    }

    /// Starts timing one request. The request counts as cancelled unless it is given another outcome.
    pub(super) fn start(&self, endpoint: Endpoint) -> Observation<'_> {
        Observation {
            all: self,
            endpoint,
            started: Instant::now(),
            outcome: RequestOutcome::Cancelled,
            is_counted: true,
        }
    }
}

/// A request that is being measured. It is counted when this is dropped, so that a request whose client has
/// left is counted too.
pub(super) struct Observation<'a> {
    all: &'a RequestMetrics,
    endpoint: Endpoint,
    started: Instant,
    outcome: RequestOutcome,
    pub(super) is_counted: bool,
}

impl Observation<'_> {
    pub(super) fn finish(mut self, outcome: RequestOutcome) {
        self.outcome = outcome;
    }
}

impl Drop for Observation<'_> {
    fn drop(&mut self) {
        use RequestOutcome as O;
        if !self.is_counted {
            return;
        }
        let metrics = &self.all.endpoints[self.endpoint as usize];
        metrics.outcomes[self.outcome as usize].increment(1);
        metrics.seconds.record(self.started.elapsed());
        if self.endpoint.handles_whole_values() || self.endpoint == Endpoint::Elements {
            self.all.latency.record(self.started.elapsed());
        }
        if self.endpoint != Endpoint::Help {
            self.all.answered.fetch_add(1, Ordering::Relaxed);
        }
        if matches!(self.outcome, O::Busy | O::NoQuorum | O::Unavailable | O::Uncertain | O::Loading) {
            self.all.failed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_labels_keep_their_released_names() {
        let endpoints = "v1_get v1_put v1_delete v1_list v1_batch v1_changes v1_elements v1_outlines upstash kv_put kv_get \
                         kv_delete kv_workers kv_worker healthz readyz metrics admin_status admin_drain admin_failover admin_jobs \
                         admin_scrub admin_shards admin_space help unknown";
        assert_eq!(Endpoint::VARIANTS.join(" "), endpoints);
        let outcomes =
            "ok not_found refused unauthorized busy no_quorum unavailable uncertain loading cancelled";
        assert_eq!(RequestOutcome::VARIANTS.join(" "), outcomes);
    }
}
