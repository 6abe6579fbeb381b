//! A standby's contact with one active incarnation: it polls it, and keeps an uplink to it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use tercet_proto::frontends::{Claim, Phase, PollRequest, Report};
use tonic::Status;

use super::Shared;
use super::election::PeerStatus;
use super::relay::uplink::Uplink;
use crate::peer::{Peer, in_time};

/// The pause after a failed poll, times the failures in a row.
const RETRY: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// The successor of a hand-over whose chosen standby is stopping too. No incarnation is 0.
pub(super) const ANYBODY: u64 = 0;

pub(super) struct Watcher {
    shared: Arc<Shared>,
    active: Claim,
    polls: BoxStream<'static, Result<Report, Status>>,
    connecting: Option<BoxFuture<'static, Result<Arc<Uplink>, Status>>>,
    uplink: Option<Arc<Uplink>>,
    is_handing_over: bool,
    is_failing: bool,
}

impl Watcher {
    pub(super) fn new(shared: Arc<Shared>, active: Claim) -> Self {
        let polls = polls(shared.clone(), active.address.clone());
        Self {
            shared,
            active,
            polls,
            connecting: None,
            uplink: None,
            is_handing_over: false,
            is_failing: false,
        }
    }

    /// The uplink, while it takes clients.
    pub(super) fn uplink(&self) -> Option<&Arc<Uplink>> {
        self.uplink.as_ref().filter(|uplink| !self.is_handing_over && !uplink.is_lost())
    }

    /// The outcome of the next poll, or `None` if the uplink has changed first. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<(PeerStatus, Option<Report>)> {
        tokio::select! {
            Some(polled) = self.polls.next() => return Some((self.judge(&polled), polled.ok())),
            connected = or_never(self.connecting.as_mut()) => {
                (self.connecting, self.uplink) = (None, connected.ok());
            }
            () = or_never(self.uplink.as_deref().map(Uplink::lost)) => self.uplink = None,
        }
        None
    }

    fn judge(&mut self, polled: &Result<Report, Status>) -> PeerStatus {
        let was_failing = std::mem::replace(&mut self.is_failing, polled.is_err());
        let report = match polled {
            Ok(report) => report,
            Err(error) => {
                if !was_failing {
                    tracing::info!(address = self.active.address, %error, "the active frontend does not answer");
                }
                return PeerStatus::Unreachable;
            }
        };
        if let Some(release) = report.release.filter(|release| release.incarnation == self.active.incarnation)
        {
            self.is_handing_over = true;
            let us = self.shared.report.borrow().incarnation;
            return PeerStatus::Released { to_us: [us, ANYBODY].contains(&release.successor) };
        }
        if report.incarnation != self.active.incarnation {
            return PeerStatus::Replaced;
        }
        self.is_handing_over = report.phase() == Phase::Leaving;
        let keeps_receipts = report.keeps_receipts;
        self.uplink.iter().for_each(|uplink| uplink.set_keeps_receipts(keeps_receipts));
        if report.phase() == Phase::Active && self.uplink.is_none() && self.connecting.is_none() {
            let peer = Peer::new(&self.shared.config, &self.active.address);
            self.connecting = Some(async move { Uplink::connect(peer?, keeps_receipts).await }.boxed());
        }
        if report.has_workers { PeerStatus::Alive } else { PeerStatus::CutOff }
    }
}

/// The incarnation has been replaced. If it has handed over, its last replies may still be on
/// their way, so the uplink lives until it has released all clients.
impl Drop for Watcher {
    fn drop(&mut self) {
        if let Some(uplink) = self.uplink.as_ref().filter(|_| !self.is_handing_over) {
            uplink.give_up();
        }
    }
}

/// Exchanges reports with the frontend at `address`, over a connection that carries nothing else.
pub(super) fn polls(shared: Arc<Shared>, address: String) -> BoxStream<'static, Result<Report, Status>> {
    let peer = Peer::new(&shared.config, &address);
    stream::unfold((0, 0u32), move |(known_version, failures)| {
        let (shared, peer) = (shared.clone(), peer.clone());
        async move {
            if failures > 0 {
                tokio::time::sleep(RETRY.saturating_mul(failures).min(RETRY_MAX)).await;
            }
            let request = PollRequest { report: Some(shared.report.borrow().clone()), known_version };
            let polled = in_time(async {
                let peer = peer?;
                Ok(peer.client().poll(peer.request(request)).await?.into_inner())
            });
            let polled = polled.await;
            let next = polled.as_ref().map_or((0, failures.saturating_add(1)), |report| (report.version, 0));
            Some((polled, next))
        }
    })
    .boxed()
}

pub(super) async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
