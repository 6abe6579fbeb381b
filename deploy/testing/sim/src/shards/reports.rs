//! What hosts tell each other, on every change and with every pulse. Reports may be late, lost or stale.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use tercet_common::ring_config::Active;
use tercet_common::shards::Tenure;
use tercet_common::shards::plan::{self, Offer, Stage};
use tercet_common::{Partitions, RingConfig};

use super::host::{Host, Placement};
use super::milestones::Milestone;
use crate::agenda::Time;
use crate::driver::CopyName;
use crate::ring_manager::slot_of;
use crate::world::{Event, World};

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Report {
    active: Active,
    /// Of its configuration.
    number: u64,
    offer: Offer,
    stages: BTreeMap<Tenure, Stage>,
    copied: BTreeSet<CopyName>,
    is_splitting: bool,
    pub(super) placement: Placement,
}

/// What a host knows of another process.
#[derive(Clone, Debug)]
pub(super) struct Contact {
    report: Option<Rc<Report>>,
    /// Reports that were sent earlier are dropped: polls do not overtake each other.
    pub(super) hears_from: Time,
    pub(super) fails_at: Time,
}

impl Contact {
    pub(super) fn new(fails_at: Time) -> Self {
        Self { report: None, hears_from: 0, fails_at }
    }
}

pub(super) fn process_of(active: &Active) -> usize {
    slot_of(&active.address).expect("the address of a host")
}

impl Host {
    /// The last report of this very incarnation.
    pub(super) fn report_of(&self, active: &Active) -> Option<&Report> {
        self.contacts[process_of(active)].report.as_deref().filter(|report| report.active == *active)
    }

    pub(super) fn sees_failed(&self, other: &Active, now: Time) -> bool {
        if other.address == self.active.address {
            return *other != self.active;
        }
        let contact = &self.contacts[process_of(other)];
        let replaces =
            |report: &Report| report.active.incarnation > other.incarnation && !report.is_splitting;
        now >= contact.fails_at || contact.report.as_deref().is_some_and(replaces)
    }

    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.contacts.iter().filter_map(|contact| contact.report.as_deref())
    }

    fn as_planned(&self) -> plan::Host {
        let offer = match self.stops_at {
            Some(_) => Offer::Leaves,
            None if self.held.values().any(|(shard, _)| shard.partitions == Partitions::ALL) => Offer::Keeps,
            None => Offer::Takes,
        };
        let stages = self.held.iter().map(|(tenure, (_, stage))| (*tenure, *stage)).collect();
        plan::Host { active: self.active.clone(), offer, stages }
    }
}

impl World {
    /// A host that is silent for this long counts as failed.
    pub(super) fn silence(&self) -> Time {
        3 * self.plan.pulse
    }

    /// The input of the plan: this host, and then the others that it takes for alive.
    pub(super) fn hosts(&mut self, nth: usize, ring: &RingConfig) -> Vec<plan::Host> {
        let (now, host) = (self.now, &*self.host(nth));
        let mut hosts = vec![host.as_planned()];
        // A real leader begins its polls after the split, so it has no offer from before that.
        let fresh_from = ring.resharding.filter(|_| ring.is_sharded()).map_or(1, |last| last.epoch.0);
        let named = ring.shards.iter().map(|shard| &shard.active);
        for active in host.reports().map(|report| &report.active).chain(named) {
            if !host.sees_failed(active, now) && hosts.iter().all(|known| known.active != *active) {
                let report = host.report_of(active);
                hosts.push(plan::Host {
                    active: active.clone(),
                    offer: report.filter(|it| it.number >= fresh_from).map_or(Offer::Keeps, |it| it.offer),
                    stages: report.map(|report| report.stages.clone()).unwrap_or_default(),
                });
            }
        }
        hosts
    }

    /// The finished copies that a frontend has made or heard of.
    pub(crate) fn copies_known(&self, nth: usize) -> BTreeSet<CopyName> {
        let frontend = &self.frontends[nth];
        let host = self.frontends[frontend.process].host.iter();
        let reports = host.flat_map(|host| host.reports().chain(host.report.as_deref()));
        reports.flat_map(|report| &report.copied).chain(&frontend.driver.copied).copied().collect()
    }

    /// Sends a host's report if it has changed.
    pub(super) fn publish(&mut self, nth: usize) {
        let tenures = self.tenures_of(nth).into_iter();
        let copied = tenures.flat_map(|tenure| &self.frontends[tenure].driver.copied).copied().collect();
        let (now, number, host) = (self.now, self.frontends[nth].number(), self.host(nth));
        let plan::Host { active, offer, stages } = host.as_planned();
        let is_splitting = host.closed_by.is_some();
        let leads =
            host.held.values().any(|(shard, _)| shard.partitions.first.get() == 0 && shard.since.0 > 0);
        let placement = if leads { host.placement.clone() } else { Placement::new() };
        let report = Report { active, number, offer, stages, copied, is_splitting, placement };
        if now >= host.lags_until && host.report.as_deref() != Some(&report) {
            let has_closed = report.stages.values().min() == Some(&Stage::Closed);
            host.report = Some(Rc::new(report));
            if has_closed && !leads {
                self.maybe_lag_as_closed(nth);
            }
            self.send_report(nth);
        }
    }

    pub(crate) fn send_report(&mut self, nth: usize) {
        let Some(report) = self.frontends[nth].host.as_ref().and_then(|host| host.report.clone()) else {
            return;
        };
        for frontend in (0..self.plan.frontends).filter(|other| *other != nth) {
            if !self.is_lost(false) {
                let (at, life) = (self.now + self.delay(), self.frontends[frontend].life);
                self.agenda
                    .plan(at, Event::Report { frontend, life, sent_at: self.now, report: report.clone() });
            }
        }
    }

    pub(crate) fn hear_report(&mut self, nth: usize, sent_at: Time, report: &Rc<Report>) {
        let (now, silence, from) = (self.now, self.silence(), process_of(&report.active));
        let contact = &mut self.host(nth).contacts[from];
        if sent_at < contact.hears_from {
            return;
        }
        let is_stranger = contact.report.as_ref().is_none_or(|last| last.active != report.active);
        let is_news = now >= contact.fails_at || contact.report.as_ref() != Some(report);
        *contact = Contact { report: Some(report.clone()), hears_from: sent_at, fails_at: now + silence };
        self.pass_if(report.number < self.frontends[from].number(), Milestone::StaleReport);
        if report.number > self.frontends[nth].number() {
            self.ring_manager(nth).into_iter().for_each(|ring_manager| ring_manager.reread());
            self.plan_attend(nth, now);
        }
        if is_stranger {
            self.send_report(nth);
        }
        if is_news {
            self.trace.say(now, || format!("f{} hears {report:?}", nth + 1));
            self.look(nth);
        }
    }

    /// Whether a host is up to date with all others, and will hear from each before it loses patience.
    pub(super) fn hears_all(&self, nth: usize) -> bool {
        let contacts = self.frontends[nth].host.iter().flat_map(|host| &host.contacts);
        contacts.zip(&self.frontends).filter(|(_, other)| other.process != nth).all(|(contact, other)| {
            contact.fails_at > self.now + self.silence() / 2
                && contact.report.as_ref().is_some_and(|report| report.offer != Offer::Leaves)
                && other.host.as_ref().is_some_and(|host| host.report == contact.report)
        })
    }
}
