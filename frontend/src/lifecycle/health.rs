//! Gathers this frontend's symptoms for its reports and its gateways, and logs conditions as they come and go.

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_coordinator::health::{Condition, frontend_part};
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_proto::frontends::Report;
use tercet_proto::symptom;
use tercet_tls::Tls;

use super::clients::Way;
use super::{Driver, settings};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which conditions are checked for the log. It is long because finding them costs a walk over all
/// partitions.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// This frontend's current symptoms, and the record of which conditions have been logged.
#[derive(Default)]
pub(super) struct Health {
    pub(super) symptoms: Vec<Symptom>,
    examined_at: Duration,
    /// The conditions that have been logged as begun and not yet as ended, each as its name and the affected part of
    /// the cluster.
    logged: BTreeSet<(String, String)>,
    logged_at: Duration,
}

/// Whether a frontend's report says that it is cut off, so that it can neither serve nor relay its clients. Such a
/// standby would be no better as the active frontend.
pub(super) fn is_cut_off(report: &Report) -> bool {
    report.symptoms.iter().any(|symptom| symptom.name == Name::FrontendCutOff.as_str())
}

impl Driver {
    /// Gathers this frontend's symptoms, gives the gateway those of all frontends, and logs changed conditions. It does
    /// so once a second, or at every call while this frontend is cut off.
    pub(super) fn examine(&mut self, now: Duration) {
        // The end of being cut off is urgent, because a hand-over may wait for it.
        if now < self.health.examined_at + INTERVAL && !is_cut_off(&self.shared.report.borrow()) {
            return;
        }
        let (gateway, config) = (&self.instance.gateways.resp, &self.config);
        self.settings = settings::to_wire(config);
        let mut own = gateway.own_symptoms();
        for held in self.running().filter(|held| held.watchdog.is_slow()) {
            own.push(Symptom::new(
                Name::CommandsFailing,
                format!("commands hang on slots {}", held.shard.partitions),
            ));
        }
        own.extend(self.running().flat_map(|held| held.cluster.refused_places()));
        own.extend(tercet_outbox::examine(self.running().map(|held| &*held.outbox)));
        own.extend(config.tls.iter().chain(&config.cluster_tls).flat_map(Tls::symptoms));
        own.extend(self.retention_symptom());
        own.extend(tercet_os::dns::trouble().map(|cause| Symptom::new(Name::SlowDns, cause)));
        own.extend(self.isolation().map(|cause| Symptom::new(Name::FrontendCutOff, cause)));
        (self.health.symptoms, self.health.examined_at) = (own, now);

        let of_report = |report: &Report| {
            let part = frontend_part(&report.name);
            symptom::from_wire(&report.symptoms).into_iter().map(move |it| it.of(&part))
        };
        let mut all: Vec<_> = self.others().chain([&self.report()]).flat_map(of_report).collect();
        // The leader comes first in every frontend's placement, so all name the same frontend in a tie.
        all.extend(settings::differences(&self.placement.frontends));
        gateway.failover.set_symptoms(all);
        self.note_reported_settings();
        if now >= self.health.logged_at + LOG_INTERVAL {
            self.health.log(gateway.conditions(), now);
        }
    }

    /// Returns the reason why this frontend can neither serve its clients nor relay them, if the fault may be its own.
    fn isolation(&self) -> Option<String> {
        let error = self.upstream.as_ref().and_then(|upstream| upstream.error.as_ref());
        let is_lost = self.clients.way == Way::Loading && self.claim.is_some() && !self.is_named();
        match error {
            Some(error) => Some(format!("it cannot relay clients to the active frontend: {error}")),
            None if self.peers.contacts.has_answers() => None,
            None if is_lost => Some("it cannot reach the active frontend".to_owned()),
            None => self.shared.is_cut_off.borrow().then(|| "it reaches no quorum of workers".to_owned()),
        }
    }
}

impl Health {
    fn log(&mut self, conditions: Vec<Condition>, now: Duration) {
        let mut ended = std::mem::take(&mut self.logged);
        for Condition { name, part, cause, .. } in conditions {
            let id = (name, part);
            if !ended.remove(&id) {
                tracing::warn!(condition = id.0, part = id.1, cause, "a condition has begun");
            }
            self.logged.insert(id);
        }
        ended.iter().for_each(|(condition, part)| tracing::info!(condition, part, "a condition has ended"));
        self.logged_at = now;
    }
}
