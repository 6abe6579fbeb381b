//! The frontends that this one polls: the leader polls all, and the others poll the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tercet_common::Incarnation;
use tercet_common::ring_config::Active;
use tercet_proto::frontends::Report;
use tokio_stream::StreamMap;
use tonic::Status;

use crate::standby::election::{Election, PeerStatus, Workers};
use crate::standby::{Shared, watcher};

/// A frontend that has failed without a restart gets no shard for this long. The pause doubles with each
/// failure in a row, up to [`DOUBLINGS_MAX`] times.
const PAUSE: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 5;

pub(super) struct Contact {
    pub(super) active: Active,
    election: Election,
    /// The last report of this very incarnation.
    pub(super) report: Option<Report>,
    /// Why it counts as failed, and since when.
    pub(super) failure: Option<(&'static str, Duration)>,
    failures: u32,
    pub(super) trusted_from: Duration,
}

impl Contact {
    fn has_failed_lately(&self, now: Duration) -> bool {
        self.failures > 0 && now < self.trusted_from + PAUSE * (1 << DOUBLINGS_MAX)
    }
}

#[derive(Default)]
pub(super) struct Contacts {
    /// Has the same keys as `polls`.
    pub(super) all: BTreeMap<Incarnation, Contact>,
    polls: StreamMap<Incarnation, BoxStream<'static, Result<Report, Status>>>,
}

impl Contacts {
    /// Polls these frontends, and those whose failures still count.
    pub(super) fn keep(
        &mut self,
        wanted: &[Active],
        shared: &Arc<Shared>,
        now: Duration,
        election: impl Fn() -> Election,
    ) {
        let is_wanted = |id: &Incarnation| wanted.iter().any(|active| active.incarnation == *id);
        for (id, _) in
            self.all.extract_if(.., |id, contact| !is_wanted(id) && !contact.has_failed_lately(now))
        {
            self.polls.remove(&id);
        }
        for active in wanted {
            self.all.entry(active.incarnation).or_insert_with(|| {
                self.polls.insert(active.incarnation, watcher::polls(shared.clone(), active.address.clone()));
                let (active, election) = (active.clone(), election());
                Contact {
                    active,
                    election,
                    report: None,
                    failure: None,
                    failures: 0,
                    trusted_from: Duration::ZERO,
                }
            });
        }
    }

    /// Whether any of them answers.
    pub(super) fn has_company(&self) -> bool {
        self.all.values().any(|contact| contact.failure.is_none() && contact.report.is_some())
    }

    /// The outcome of the next poll. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<(Incarnation, Result<Report, Status>)> {
        self.polls.next().await
    }

    /// Returns whether the poll has brought news.
    pub(super) fn hear(&mut self, id: Incarnation, polled: Option<Report>, now: Duration) -> bool {
        let Some(contact) = self.all.get_mut(&id) else { return false };
        let status = match &polled {
            None => PeerStatus::Unreachable,
            Some(report) if report.incarnation != id.0 => PeerStatus::Replaced,
            Some(report) if !report.has_workers => PeerStatus::CutOff,
            Some(_) => PeerStatus::Alive,
        };
        contact.election.hear(status, now);
        let Some(report) = polled.filter(|report| report.incarnation == id.0) else { return true };
        // A repeated report comes without its placement.
        let is_news = contact.report.as_ref().is_none_or(|last| last.version != report.version);
        if is_news {
            contact.report = Some(report);
        }
        is_news
    }

    /// Decides who has failed. Call it several times a second.
    pub(super) fn judge(&mut self, workers: Workers, now: Duration) {
        for contact in self.all.values_mut() {
            let Some(reason) = contact.election.look(workers, now) else {
                contact.failure = None;
                continue;
            };
            // A frontend that is starting has not found its workers yet, which is no reason for a pause.
            let has_shards = contact.report.as_ref().is_some_and(|report| !report.tenures.is_empty());
            if contact.failure.is_none() && has_shards {
                contact.failures =
                    if contact.has_failed_lately(now) { contact.failures.min(DOUBLINGS_MAX) } else { 0 };
                contact.trusted_from = now + PAUSE * (1 << contact.failures);
                contact.failures += 1;
                tracing::warn!(address = contact.active.address, reason, "a frontend has failed");
            }
            contact.failure.get_or_insert((reason, now));
        }
    }
}
