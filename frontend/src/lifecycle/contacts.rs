//! Tracks the other frontends that this one polls, and decides which of them have failed.
//!
//! Each [`Contact`] has an [`Election`] that raises a suspicion. This module turns suspicions into failures, waits
//! longer if several frontends are late at once, and keeps shards from a frontend that has failed recently. It is pure:
//! the caller passes in the answers and the time.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_common::Incarnation;
use tercet_proto::frontends::Report;
use tercet_ring::ring_config::Active;

use super::election::{Election, PeerStatus, Workers};

/// A successor in a hand-over that stands for any frontend. It is used when the chosen standby is stopping too. No real
/// incarnation is 0.
pub(super) const ANYBODY: u64 = 0;
/// A frontend that has failed without a restart gets no shard for this long. The pause doubles with each
/// failure in a row, up to [`DOUBLINGS_MAX`] times.
const PAUSE: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 5;
/// How long late frontends are only suspected, and do not count as failed, if several are late at once. The cause is
/// then probably shared, and moving their shards would add load.
const SHARED_CAUSE_GRACE: Duration = Duration::from_secs(4);

/// The state of one incarnation of another frontend that this one polls.
pub(super) struct Contact {
    pub(super) active: Active,
    election: Election,
    /// The last report from this incarnation of the frontend; `None` before the first, and after it has handed its
    /// shard over.
    pub(super) report: Option<Report>,
    /// The reason why the frontend counts as failed, and since when; `None` if it does not.
    pub(super) failure: Option<(&'static str, Duration)>,
    /// The reason why the frontend is suspected of having failed, and since when. A suspicion counts as a failure at
    /// once, unless several frontends are late together.
    suspicion: Option<(&'static str, Duration)>,
    /// Whether the last poll of the frontend has failed or reached another incarnation, so that it is not merely late.
    is_gone: bool,
    failures: u32,
    /// The time from which the frontend may be given shards again after a failure.
    pub(super) trusted_from: Duration,
}

impl Contact {
    fn has_shards(&self) -> bool {
        self.report.as_ref().is_some_and(|report| !report.tenures.is_empty())
    }

    /// Whether the frontend is suspected without being gone. A frontend that is starting and has not found its workers
    /// does not count, since it is no sign of a shared cause.
    fn is_late(&self) -> bool {
        let is_starting =
            !self.has_shards() && self.report.as_ref().is_some_and(|report| !report.has_workers);
        self.suspicion.is_some() && !self.is_gone && !is_starting
    }

    fn has_failed_lately(&self, now: Duration) -> bool {
        self.failures > 0 && now < self.trusted_from + PAUSE * (1 << DOUBLINGS_MAX)
    }
}

/// Interprets the result of polling the address of the incarnation `id`. `polled` is `None` if the poll failed.
pub(super) fn status_of(id: Incarnation, polled: Option<&Report>, me: Incarnation) -> PeerStatus {
    let Some(report) = polled else { return PeerStatus::Unreachable };
    match report.release {
        _ if report.incarnation == id.0 && report.has_workers => PeerStatus::Alive,
        _ if report.incarnation == id.0 => PeerStatus::CutOff,
        Some(release) if release.incarnation == id.0 => {
            PeerStatus::Released { to_us: [me.0, ANYBODY].contains(&release.successor) }
        }
        _ => PeerStatus::Replaced,
    }
}

#[derive(Default)]
pub(super) struct Contacts {
    pub(super) all: BTreeMap<Incarnation, Contact>,
}

impl Contacts {
    /// Adds a contact for each frontend in `wanted`, and drops all others unless they have failed recently.
    /// `deposed_at` is when this frontend last ceased to lead.
    pub(super) fn keep(&mut self, wanted: &[Active], deposed_at: Option<Duration>, now: Duration) {
        let is_wanted = |id: &Incarnation| wanted.iter().any(|active| active.incarnation == *id);
        self.all.retain(|id, contact| is_wanted(id) || contact.has_failed_lately(now));
        for active in wanted {
            self.all.entry(active.incarnation).or_insert_with(|| Contact {
                active: active.clone(),
                election: Election::new(deposed_at, now),
                report: None,
                failure: None,
                suspicion: None,
                is_gone: false,
                failures: 0,
                trusted_from: Duration::ZERO,
            });
        }
    }

    /// Gives each contact the first address that `wanted` has for it, and returns those whose address has changed.
    pub(super) fn readdress(&mut self, wanted: &[Active]) -> Vec<Incarnation> {
        let update = |(id, contact): (&Incarnation, &mut Contact)| {
            let active = wanted.iter().find(|active| active.incarnation == *id)?;
            (contact.active != *active)
                .then(|| std::mem::replace(&mut contact.active, active.clone()).incarnation)
        };
        self.all.iter_mut().filter_map(update).collect()
    }

    /// Whether any polled frontend has reported and is not suspected of having failed.
    pub(super) fn has_company(&self) -> bool {
        self.all.values().any(|contact| contact.suspicion.is_none() && contact.report.is_some())
    }

    /// Whether any polled frontend is reachable, as far as its last poll shows, even if it has lost its workers.
    pub(super) fn has_answers(&self) -> bool {
        self.all.values().any(|contact| !contact.is_gone)
    }

    /// Records the result of a poll of the frontend `id`. Returns `false` if it only repeats the last report, or the
    /// frontend is not a contact.
    pub(super) fn hear(
        &mut self,
        id: Incarnation,
        status: PeerStatus,
        polled: Option<Report>,
        now: Duration,
    ) -> bool {
        let Some(contact) = self.all.get_mut(&id) else { return false };
        contact.election.hear(status, now);
        contact.is_gone = !matches!(status, PeerStatus::Alive | PeerStatus::CutOff);
        // A frontend that has handed its shard over must not be remembered as having failed.
        contact.report.take_if(|_| matches!(status, PeerStatus::Released { .. }));
        let Some(report) = polled.filter(|report| report.incarnation == id.0) else { return true };
        // A repeated report comes without its placement.
        let is_news = contact.report.as_ref().is_none_or(|last| last.version != report.version);
        if is_news {
            contact.report = Some(report);
        }
        is_news
    }

    /// Updates which of the polled frontends are suspected, and which count as failed. Call it several times a second.
    pub(super) fn judge(&mut self, workers: Workers, now: Duration) {
        for contact in self.all.values_mut() {
            let since = contact.suspicion.map_or(now, |(_, since)| since);
            contact.suspicion = contact.election.look(workers, now).map(|reason| (reason, since));
        }
        let late = self.all.values().filter(|it| it.is_late()).count();
        for contact in self.all.values_mut() {
            let counts = |(_, since): &(_, Duration)| {
                contact.is_gone || late < 2 || now >= *since + SHARED_CAUSE_GRACE
            };
            let Some((reason, _)) = contact.suspicion.filter(counts) else {
                contact.failure = None;
                continue;
            };
            // A frontend that is starting has not found its workers yet, which is no reason for a pause.
            if contact.failure.is_none() && contact.has_shards() {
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

#[cfg(test)]
mod tests {
    use tercet_proto::frontends::TenureReport;

    use super::*;

    /// When the first of three frontends counts as failed, if `silent` of them stop answering.
    fn first_failure(silent: u64) -> Duration {
        let all = [0, 1, 2].map(|id| Active { incarnation: Incarnation(id), address: String::new() });
        let mut contacts = Contacts::default();
        contacts.keep(&all, None, Duration::ZERO);
        let mut times = (0..100).map(|tick| tick * Duration::from_millis(100));
        let has_failure = |now: &Duration| {
            for incarnation in (0..3).filter(|id| now.is_zero() || *id >= silent) {
                let report = Report {
                    incarnation,
                    has_workers: true,
                    tenures: vec![TenureReport::default()],
                    ..Report::default()
                };
                contacts.hear(Incarnation(incarnation), PeerStatus::Alive, Some(report), *now);
            }
            contacts.judge(Workers::default(), *now);
            contacts.all.values().any(|contact| contact.failure.is_some())
        };
        times.find(has_failure).unwrap()
    }

    #[test]
    fn a_contact_follows_the_first_address_that_is_named_for_it() {
        let at = |address: &str| Active { incarnation: Incarnation(1), address: address.to_owned() };
        let (mut contacts, both) = (Contacts::default(), [at("new:1"), at("old:1")]);
        contacts.keep(&both[1..], None, Duration::ZERO);
        assert_eq!(contacts.readdress(&both), [Incarnation(1)]);
        assert_eq!(contacts.readdress(&both), []);
        assert_eq!(contacts.all[&Incarnation(1)].active, both[0]);
    }

    #[test]
    fn several_silent_frontends_get_more_time_than_one() {
        assert_eq!(first_failure(1), Duration::from_millis(800));
        assert_eq!(first_failure(2), first_failure(1) + SHARED_CAUSE_GRACE);
    }
}
