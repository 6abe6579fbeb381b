//! Acts on the comparison of this frontend's settings with [those that its cluster keeps](tercet_users::kept): it
//! goes on, begins again with the cluster's values, or ends the process.
//!
//! New gateways compare before they serve. A standby cannot read the record, so it goes by the active frontend's
//! [`Terms`].

use std::sync::Arc;

use tercet_common::UnixMillis;
use tercet_config::{Config, LeftOut};
use tercet_proto::frontends::{Phase, Report};
use tercet_session::command::server::apply_kept_parameters;
use tercet_users::kept::Fitness;

use super::terms::{Standing, Terms, covers_password};
use super::{Driver, settings};

impl Driver {
    /// Acts on the comparison of the gateways' settings, once that has been made.
    pub(super) fn follow_fitness(&mut self) {
        // A tenure refuses to hide stored keys behind a cache.
        self.is_stopping |= self.shared.refusal.get().is_some();
        let gateway = self.instance.gateways.resp.clone();
        match gateway.users.kept().fitness() {
            None => {}
            Some(Fitness::Fits) => {
                self.has_compared = true;
                apply_kept_parameters(&gateway);
            }
            Some(Fitness::Needs(config)) => {
                self.take_over(config);
                // No client has been served, so the tenures can end as if the process had been restarted.
                self.held.clear();
                self.renew((!self.is_sharded() && !self.is_stopping).then_some(self.me));
            }
            Some(Fitness::Refused(left_out)) => self.refuse(left_out),
        }
    }

    /// Fails with the reason unless this frontend may relay clients to the one that has sent this report.
    ///
    /// A frontend that could not take over ends if it has only just started. Later it stays, because the other one may be
    /// at fault, but it is not ready.
    pub(super) fn check_terms(&mut self, active: &Report) -> Result<(), String> {
        if active.phase() == Phase::Active {
            let terms = Terms::of(active, None);
            let is_first = !std::mem::replace(&mut self.has_compared, true);
            let covers_password = covers_password(active, &self.shared.dates, UnixMillis::now());
            match terms.judge(&self.shared.config, covers_password) {
                Standing::Ready(config) if is_first => self.take_over(config.into()),
                Standing::Ready(_) => {}
                Standing::Stricter(demand) => return Err(demand.to_owned()),
                Standing::Refused(left_out) if is_first => self.refuse(left_out),
                Standing::Refused(left_out) => return Err(left_out.to_string()),
            }
        }
        self.shared.refusal.get().map_or(Ok(()), |left_out| Err(left_out.to_string()))
    }

    /// Tells the gateway the settings of all frontends, for CONFIG SET.
    pub(super) fn note_reported_settings(&self) {
        let reported = self.placement.frontends.iter().flat_map(settings::listed_in).collect();
        self.instance.gateways.resp.users.kept().note_reported(reported);
    }

    /// Gives the next gateways this configuration.
    fn take_over(&mut self, config: Arc<Config>) {
        for (setting, value) in config.kept_values().iter().filter(|(key, _)| !self.shared.config.states(key))
        {
            tracing::info!(setting, value, "this setting is left out, so the cluster's value applies");
        }
        self.settings = settings::to_wire(&config);
        self.config = config;
    }

    fn refuse(&mut self, left_out: LeftOut) {
        self.shared.refusal.get_or_init(|| left_out);
        self.is_stopping = true;
    }
}
