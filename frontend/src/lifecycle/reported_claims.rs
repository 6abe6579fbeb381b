//! Handles reports from other frontends that name a newer leader than this frontend's ring configuration does.
//!
//! A frontend that is cut off from the workers can learn of its successor in no other way. But a frontend in a copy of
//! the cluster has the same identity, and reports claims that these workers never decided. So the workers are asked
//! first. The claim is believed if they have not answered after [`DOUBT`], and their answer overrides it whenever that
//! arrives.

use std::time::Duration;

use tercet_common::Epoch;
use tercet_membership::ring_manager::Reread;
use tercet_proto::frontends::{Claim, Report};
use tercet_ring::RingConfig;

use super::Driver;

/// How long the workers have to refute a claim that another frontend has reported, before this frontend believes it.
const DOUBT: Duration = Duration::from_millis(200);

/// The claims to leadership that this frontend knows only from other frontends' reports.
#[derive(Default)]
pub(super) struct ReportedClaims {
    /// The newest reported claim that the workers have neither confirmed nor refuted, with the time at which they were
    /// asked and the marker of that read.
    open: Option<(Claim, Duration, Reread)>,
    /// The last reported claim that the workers have refuted. Reports that carry it are ignored.
    refuted: Option<Claim>,
}

impl Driver {
    /// Whether `report` has the same cluster identity as this frontend's ring. It is also false while only one of the
    /// two frontends has learned the identity from the workers.
    pub(super) fn is_of_cluster(&self, report: &Report) -> bool {
        self.ring
            .as_ref()
            .is_some_and(|ring| ring.identity.map(|identity| identity.0) == report.cluster_identity)
    }

    /// Whether `report` comes from a frontend that follows a leader which these workers never chose.
    pub(super) fn is_refuted(&self, report: &Report) -> bool {
        report.claim.is_some() && report.claim == self.reported_claims.refuted
    }

    /// Asks the workers to confirm the claim in `report`, if that is newer than any known claim and belongs to this
    /// cluster.
    pub(super) fn hear_claim(&mut self, report: &Report) {
        let known = self.reported_claims.open.as_ref().map(|(claim, ..)| claim).or(self.claim.as_ref());
        let news = report.claim.as_ref().filter(|claim| known.is_none_or(|known| known.epoch < claim.epoch));
        if let Some(claim) = news.filter(|_| self.is_of_cluster(report) && !self.is_refuted(report)) {
            self.reported_claims.open =
                Some((claim.clone(), self.origin.elapsed(), self.membership.membership().reread()));
        }
    }

    /// Updates the known leader: first from the ring, and then from a newer reported claim if the workers have not
    /// refuted that in time.
    pub(super) fn learn_leader(&mut self, ring: &RingConfig, now: Duration) {
        let register = self.membership.membership();
        let settled = self.reported_claims.open.take_if(|(claim, _, reread)| {
            claim.epoch <= ring.epoch.0 || register.refutes(Epoch(claim.epoch), *reread)
        });
        let decided = ring.leader().map(|leader| Claim {
            epoch: ring.epoch.0,
            incarnation: leader.incarnation.0,
            address: leader.address.clone(),
        });
        if let Some((claim, ..)) = settled.filter(|(claim, ..)| claim.epoch > ring.epoch.0) {
            tracing::warn!(
                address = claim.address,
                "a frontend tells of a leader that the workers never chose; it may run in a copy of this cluster"
            );
            self.reported_claims.refuted = Some(claim);
        }
        if self.reported_claims.open.is_none() {
            self.claim.take_if(|claim| claim.epoch >= ring.epoch.0 && Some(&*claim) != decided.as_ref());
        }
        self.learn(decided);
        match &self.reported_claims.open {
            Some((claim, since, _)) if now >= *since + DOUBT => self.learn(Some(claim.clone())),
            // Ask again, because the answer to a read that was already in flight does not count.
            Some(_) => _ = register.reread(),
            None => {}
        }
    }
}
