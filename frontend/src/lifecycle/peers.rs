//! The connections to other frontends: polls in both directions, and a standby's uplink.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use tercet_common::release;
use tercet_common::{Epoch, Incarnation};
use tercet_config::Config;
use tercet_proto::frontends::{Phase, PollRequest, Report};
use tercet_proto::peer::in_time;
use tercet_ring::ClusterIdentity;
use tercet_ring::ring_config::Active;
use tokio_stream::StreamMap;
use tonic::Status;

use super::contacts::Contacts;
use super::relay::uplink::Uplink;
use super::{Shared, or_never, settings};

/// The pause after a failed poll of another frontend. It is multiplied by the number of failures in a row, up to
/// [`RETRY_MAX`].
const RETRY: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// The other frontends that this one polls, and those that poll it.
#[derive(Default)]
pub(super) struct Peers {
    pub(super) contacts: Contacts,
    /// The stream of poll results for each frontend in `contacts`.
    pub(super) polls: StreamMap<Incarnation, BoxStream<'static, Result<Report, Status>>>,
    /// The frontends that poll this one while it leads, by name, each with the time of its last poll and its report.
    pub(super) callers: BTreeMap<String, (Duration, Report)>,
    /// When this frontend last ceased to lead.
    pub(super) deposed_at: Option<Duration>,
}

impl Peers {
    /// Starts polling the frontends in `wanted`, and stops polling the others unless they have failed recently. If one
    /// is named with several addresses, the first counts.
    pub(super) fn watch(&mut self, wanted: &[Active], shared: &Arc<Shared>, now: Duration) {
        for id in self.contacts.readdress(wanted) {
            self.polls.remove(&id);
        }
        self.contacts.keep(wanted, self.deposed_at, now);
        let unwanted = self.polls.keys().filter(|id| !self.contacts.all.contains_key(id));
        for id in unwanted.copied().collect::<Vec<_>>() {
            self.polls.remove(&id);
        }
        for Active { incarnation, address } in wanted {
            if !self.polls.contains_key(incarnation) {
                self.polls.insert(*incarnation, polls(shared.clone(), address.clone()));
            }
        }
    }

    /// Returns the reports of the frontends that poll this one, but that this one does not poll.
    pub(super) fn unwatched(&self) -> impl Iterator<Item = &Report> {
        let reports = self.callers.values().map(|(_, report)| report);
        reports.filter(|report| !self.contacts.all.contains_key(&Incarnation(report.incarnation)))
    }

    /// Returns the latest reports of all other frontends that have not failed, whether this one polls them or they poll
    /// it.
    pub(super) fn alive(&self) -> impl Iterator<Item = &Report> {
        let alive = self.contacts.all.values().filter(|contact| contact.failure.is_none());
        alive.filter_map(|contact| contact.report.as_ref()).chain(self.unwatched())
    }
}

/// A standby's relay connection to the active frontend, for one tenure of the only shard. It connects the [`Uplink`],
/// and again after a loss.
pub(super) struct Upstream {
    /// Identifies the tenure: its active frontend, and the configuration number of the last resharding before it.
    pub(super) tenure: (Active, Epoch),
    connecting: Option<BoxFuture<'static, Result<Arc<Uplink>, Status>>>,
    uplink: Option<Arc<Uplink>>,
    /// The error of the last attempt to connect the uplink, if that failed although the other frontend says that it is
    /// active.
    pub(super) error: Option<String>,
    is_handing_over: bool,
}

impl Upstream {
    pub(super) fn new(tenure: (Active, Epoch)) -> Self {
        Self { tenure, connecting: None, uplink: None, error: None, is_handing_over: false }
    }

    /// Returns the uplink if clients can be relayed over it: it is connected, and the active frontend is not handing
    /// over.
    pub(super) fn uplink(&self) -> Option<&Arc<Uplink>> {
        self.uplink.as_ref().filter(|uplink| !self.is_handing_over && !uplink.is_lost())
    }

    /// Waits until an attempt to connect the uplink has ended, or the uplink is lost. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            connected = or_never(self.connecting.as_mut()) => {
                self.error = connected.as_ref().err().map(|status| status.message().to_owned());
                (self.connecting, self.uplink) = (None, connected.ok());
            }
            () = or_never(self.uplink.as_deref().map(Uplink::lost)) => self.uplink = None,
        }
    }

    /// Relays nothing to the upstream frontend, for this reason, until its next report is [heard](Self::hear).
    pub(super) fn withhold(&mut self, reason: String) {
        if self.error.as_ref() != Some(&reason) {
            tracing::warn!(reason, "this standby relays no clients, and is not ready");
        }
        self.error = Some(reason);
        self.connecting = None;
        if let Some(uplink) = self.uplink.take() {
            uplink.give_up();
        }
    }

    /// Handles a report from the upstream frontend, which may have a new incarnation after a hand-over. If it is active
    /// and there is no uplink, this begins to connect one.
    pub(super) fn hear(&mut self, report: &Report, config: &Config) {
        let (Active { incarnation, address }, keeps_receipts) = (&self.tenure.0, report.keeps_receipts);
        self.is_handing_over = report.incarnation != incarnation.0 || report.phase() != Phase::Active;
        self.error.take_if(|_| self.is_handing_over);
        self.uplink.iter().for_each(|uplink| uplink.set_keeps_receipts(keeps_receipts));
        if !self.is_handing_over && self.uplink.is_none() && self.connecting.is_none() {
            let peer = tercet_links::peer(config, address)
                .map(|peer| peer.in_cluster(report.cluster_identity.map(ClusterIdentity)));
            let caches = settings::caches_in(report);
            self.connecting =
                Some(async move { Uplink::connect(peer?, keeps_receipts, caches).await }.boxed());
        }
    }
}

/// Gives the uplink up, because the tenure has ended. If the active frontend has handed over, its last replies may
/// still be on their way, so the uplink then lives until it has released all clients.
impl Drop for Upstream {
    fn drop(&mut self) {
        if let Some(uplink) = self.uplink.as_ref().filter(|_| !self.is_handing_over) {
            uplink.give_up();
        }
    }
}

/// Passes a report through if its frontend is within the upgrade window, and otherwise refuses it. The two frontends
/// then count as out of each other's reach: neither relays to the other, or claims the cluster while the workers hear
/// the other as active.
pub(super) fn within_window(report: Report) -> Result<Report, Status> {
    // Polls are repeated several times a second.
    static LOGGED: Once = Once::new();
    let Err(too_old) = release::check(&report.program_version) else { return Ok(report) };
    let error = format!("frontend `{}` is too old: {too_old}", report.name.escape_debug());
    LOGGED.call_once(|| tracing::error!(error, "refused a frontend"));
    Err(Status::failed_precondition(error))
}

/// Returns an endless stream of the results of polling the frontend at `address`. Each poll sends this frontend's
/// report and gets the other's, over a connection that carries nothing else.
pub(super) fn polls(shared: Arc<Shared>, address: String) -> BoxStream<'static, Result<Report, Status>> {
    let peer = tercet_links::peer(&shared.config, &address);
    stream::unfold((0, 0u32), move |(known_version, failures)| {
        let (shared, peer) = (shared.clone(), peer.clone());
        async move {
            if failures > 0 {
                tokio::time::sleep(RETRY.saturating_mul(failures).min(RETRY_MAX)).await;
            }
            let request = PollRequest { report: Some(shared.report.borrow().clone()), known_version };
            let polled = in_time(async {
                let peer = peer?.in_cluster(shared.identity());
                within_window(peer.client().poll(peer.request(request)).await?.into_inner())
            });
            let polled = polled.await;
            let next = polled.as_ref().map_or((0, failures.saturating_add(1)), |report| (report.version, 0));
            Some((polled, next))
        }
    })
    .boxed()
}
