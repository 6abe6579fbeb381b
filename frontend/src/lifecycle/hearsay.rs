//! What other frontends say about a newer leader than the ring's.
//!
//! A frontend that is cut off from the workers can learn of its successor in no other way. But a frontend in a copy
//! of the cluster has the same identity, and tells of claims that these workers never decided. So the workers are
//! asked first, and their word counts whenever it comes.

use std::time::Duration;

use tercet_common::{Epoch, RingConfig};
use tercet_membership::ring_manager::Reread;
use tercet_proto::frontends::{Claim, Report};

use super::Driver;

/// How long the workers have for their answer before a claim is believed.
const DOUBT: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Hearsay {
    /// The newest claim that the workers have neither confirmed nor refuted, and when they were asked.
    open: Option<(Claim, Duration, Reread)>,
    refuted: Option<Claim>,
}

impl Driver {
    /// False also while only one of the two frontends has learned the identity from the workers.
    pub(super) fn is_of_cluster(&self, report: &Report) -> bool {
        self.ring
            .as_ref()
            .is_some_and(|ring| ring.identity.map(|identity| identity.0) == report.cluster_identity)
    }

    /// Whether the frontend follows a leader that these workers never chose.
    pub(super) fn is_refuted(&self, report: &Report) -> bool {
        report.claim.is_some() && report.claim == self.hearsay.refuted
    }

    /// Asks the workers about the report's claim, if that is news.
    pub(super) fn hear_claim(&mut self, report: &Report) {
        let known = self.hearsay.open.as_ref().map(|(claim, ..)| claim).or(self.claim.as_ref());
        let news = report.claim.as_ref().filter(|claim| known.is_none_or(|known| known.epoch < claim.epoch));
        if let Some(claim) = news.filter(|_| self.is_of_cluster(report) && !self.is_refuted(report)) {
            self.hearsay.open =
                Some((claim.clone(), self.origin.elapsed(), self.membership.membership().reread()));
        }
    }

    /// Learns the ring's leader, and then a newer one that the workers have not refuted in time.
    pub(super) fn learn_leader(&mut self, ring: &RingConfig, now: Duration) {
        let register = self.membership.membership();
        let settled = self.hearsay.open.take_if(|(claim, _, reread)| {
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
            self.hearsay.refuted = Some(claim);
        }
        if self.hearsay.open.is_none() {
            self.claim.take_if(|claim| claim.epoch >= ring.epoch.0 && Some(&*claim) != decided.as_ref());
        }
        self.learn(decided);
        match &self.hearsay.open {
            Some((claim, since, _)) if now >= *since + DOUBT => self.learn(Some(claim.clone())),
            // A read that was under way has not answered this question.
            Some(_) => _ = register.reread(),
            None => {}
        }
    }
}
