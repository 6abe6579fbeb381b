//! Builds the report that a frontend gives to the other frontends, and the leader's *placement*, which lists all
//! frontends and the tenures that serve or are to end. It also summarizes the workers' heartbeats, and works out this
//! frontend's addresses.

use std::net::SocketAddr;
use std::time::Duration;

use tercet_cluster::healing::ShardHealing;
use tercet_membership::beat::Report as Beat;
use tercet_membership::reconciler::Ending;
use tercet_membership::{Health, Standing};
use tercet_monitoring::metrics;
use tercet_proto::frontends::{HandoverState, Phase, Placement, Report};
use tercet_ring::shards::plan::Stage;
use tercet_ring::shards::{Shard, Tenure};
use tercet_ring::{Member, RingConfig};

use super::election::Workers;
use super::tenure::TenureHandle;
use super::{Driver, terms, wire};

/// A worker's test commit counts as slow once it has run for this long. While most workers have a slow commit, no
/// frontend can claim the cluster or recover its log.
const SLOW_COMMIT: Duration = Duration::from_millis(500);

impl Driver {
    /// Builds this frontend's report about itself, without the fields that only other frontends need. [`Self::publish`]
    /// adds those.
    pub(super) fn report(&self) -> Report {
        let config = &self.shared.config;
        let phase = match self.held.get(&Tenure::ONLY).map(TenureHandle::stage) {
            None if self.is_sharded() => Phase::Sharded,
            None => Phase::Standby,
            Some(Stage::Serving) => Phase::Active,
            Some(Stage::Recovering) => Phase::Recovering,
            Some(_) => Phase::Leaving,
        };
        let tenures = self.held.iter().map(|(tenure, held)| {
            let (state, healing) = (&held.state, held.cluster.healing.own.lock());
            wire::tenure_report(
                *tenure,
                state.stage,
                state.closed_in,
                healing.as_ref().filter(|_| self.is_sharded()),
            )
        });
        // Workers that answer, but are slow or refuse, would do the same to a successor.
        let hears = self.running().filter_map(|held| {
            Some(held.cluster.hears_majority()).filter(|hears| *hears || !held.is_linking())
        });
        let (mut settings, gateway) = (self.settings.clone(), &self.instance.gateways.resp);
        settings.changed.extend((!gateway.demands_password()).then(terms::no_password));
        settings
            .changed
            .extend((phase == Phase::Active).then(|| terms::passwords(gateway.users.passwords())));
        let only = self.held.get(&Tenure::ONLY).filter(|_| phase == Phase::Active);
        settings.changed.extend(only.map(|held| terms::stored(&held.cluster.databases_with_keys())));
        Report {
            name: config.name.clone().unwrap_or_else(|| self.address()),
            address: self.address(),
            resp_address: self.resp_address(),
            sentinel_port: config.sentinel_listen.map_or(0, |address| address.port().into()),
            program_version: config.version.to_owned(),
            stored_format: tercet_common::release::STORED_FORMAT,
            incarnation: self.me.0,
            phase: phase.into(),
            workers: self.workers.count,
            worker_boots: self.worker_boots.clone(),
            has_workers: hears.max().unwrap_or(self.workers.are_alive),
            is_stopping: self.is_stopping,
            claim: self.claim.clone(),
            keeping: Some(self.own_retention()),
            settings: Some(settings),
            clock_skew_seconds: self.membership.clock_skew(),
            cluster_identity: self.ring.as_ref().and_then(|ring| Some(ring.identity?.0)),
            symptoms: tercet_proto::symptom::to_wire(&self.health.symptoms),
            tenures: tenures.collect(),
            ..Default::default()
        }
    }

    /// Publishes this frontend's full report for other frontends' polls, with a new version if it has changed. It also
    /// tells membership whether this frontend is active, and updates the gauges.
    pub(super) fn publish(&self) {
        self.membership.set_active(self.is_named());
        if self.ring.as_ref().is_some_and(|ring| ring.identity.is_none()) {
            let serves = self.held.values().any(|held| held.stage() == Stage::Serving && !held.is_linking());
            self.membership.membership().allow_identity(self.is_named() && serves);
        }
        metrics::FRONTEND_ACTIVE.gauge(&[]).set(f64::from(!self.held.is_empty()));
        let serving = self.held.values().filter(|held| held.stage() == Stage::Serving);
        let slots: usize = serving.map(|held| held.shard.partitions.slots().len()).sum();
        metrics::SLOTS_SERVED.gauge(&[]).set(slots as f64);
        let placement = (self.is_named() && self.is_sharded()).then_some(&self.placement);
        let has_new_placement = self.shared.placement.lock().as_ref() != placement;
        if has_new_placement {
            *self.shared.placement.lock() = placement.cloned();
        }
        let handover_state =
            match self.instance.is_open.then(|| self.instance.handover_state(self.resp_address())) {
                // The rest changes often, and every new report would bring the placement with it.
                Some(HandoverState { parameters, resp_address, .. }) if self.is_sharded() => {
                    Some(HandoverState { parameters, resp_address, ..HandoverState::default() })
                }
                own => own.or_else(|| self.handover_state.clone()),
            };
        let mut report = Report {
            cluster_id: self.shared.config.cluster_id.clone(),
            keeps_receipts: self.held.get(&Tenure::ONLY).is_some_and(|held| held.cluster.is_log_up()),
            // The leader of several shards has taken over after its last hand-over, so it reports none.
            release: self.release.as_ref().filter(|_| placement.is_none()).map(|(release, _)| *release),
            ordered_shards: self.reconciler.ordered_count().unwrap_or(0) as u32,
            handover_state,
            ..self.report()
        };
        self.shared.report.send_if_modified(|published| {
            report.version = published.version;
            let has_changed = has_new_placement || *published != report;
            *published = Report { version: report.version + u64::from(has_changed), ..report };
            has_changed
        });
    }

    /// Updates the placement, which lists the frontends and the tenures that serve or are to end. This frontend builds
    /// it if it leads, and otherwise copies the leader's.
    pub(super) fn place(&mut self, ring: &RingConfig) {
        let first = ring.shards.first().and_then(|shard| self.held.get(&shard.tenure()));
        let Some(first) = first.filter(|_| self.is_named()) else {
            let leader = self.leader().and_then(|leader| self.peers.contacts.all.get(&leader.incarnation));
            match leader.and_then(|leader| leader.report.as_ref()?.placement.as_ref()) {
                _ if !ring.is_sharded() => self.placement = Placement::default(),
                Some(placement) => self.placement.clone_from(placement),
                None => {}
            }
            return;
        };
        let own = self.report();
        let reports: Vec<_> = [&own].into_iter().chain(self.peers.alive()).collect();
        *first.cluster.healing.others.lock() = healing_of_others(ring, &reports);
        let stages: Vec<_> = reports.iter().flat_map(|report| wire::stages(report, ring.epoch)).collect();
        let serving = ring
            .shards
            .iter()
            .map(Shard::tenure)
            .filter(|tenure| stages.contains(&(*tenure, Stage::Serving)));
        let with = |wanted| {
            self.reconciler
                .endings()
                .iter()
                .filter(|(_, ending)| **ending == wanted)
                .map(|(tenure, _)| wire::tenure(*tenure))
                .collect()
        };
        self.placement = Placement {
            frontends: reports.iter().map(|report| wire::summary(report)).collect(),
            serving: serving.map(wire::tenure).collect(),
            release: with(Ending::Release),
            close: with(Ending::Close),
        };
    }

    /// Summarizes the latest heartbeats of the voting workers, for decisions about failover.
    pub(super) fn survey_workers(&self) -> Workers {
        let Some(ring) = &self.ring else { return Workers::default() };
        let view = self.membership.subscribe().borrow().clone();
        let voters: Vec<_> = ring.voting_members().collect();
        let beat_of = |voter: &&Member| {
            let worker = view.get(&voter.id).filter(|worker| {
                worker.standing == Standing::Member
                    && matches!(worker.health, Health::Alive | Health::Suspect)
            })?;
            worker
                .seen
                .as_ref()
                .filter(|seen| voter.is(&worker.id, &seen.identity.uuid))
                .map(|seen| seen.report)
        };
        let beats: Vec<Beat> = voters.iter().filter_map(beat_of).collect();
        let majority = |says: fn(&&Beat) -> bool| 2 * beats.iter().filter(says).count() > voters.len();
        let slow = SLOW_COMMIT..self.shared.config.slow_timeout;
        let commits = beats.iter().filter_map(|beat| beat.commit_running);
        Workers {
            count: beats.len() as u32,
            are_slow: 2 * commits.filter(|time| slow.contains(time)).count() > voters.len(),
            are_alive: majority(|beat| beat.database_commits),
            // Without a majority's word to the contrary, assume that they do.
            hear_active: !majority(|beat| !beat.hears_active) && beats.iter().any(|beat| beat.hears_active),
            know_another: view
                .workers
                .iter()
                .flat_map(|worker| &worker.seen)
                .any(|seen| !seen.report.has_one_frontend),
            know_only_us: majority(|beat| beat.has_one_frontend),
        }
    }

    /// Returns the address at which other frontends reach this one: the setting `advertise`, or else the address at
    /// which the workers reach it.
    pub(super) fn address(&self) -> String {
        self.shared.config.advertise.clone().unwrap_or_else(|| self.membership.reached_at().to_string())
    }

    /// Returns the address at which Redis clients reach this frontend: the setting `resp-advertise`, or else the
    /// listener's address. If that is a wildcard, the host of [`Self::address`] is used.
    pub(super) fn resp_address(&self) -> String {
        let config = &self.shared.config;
        let host = config.advertise.as_deref().and_then(|address| address.rsplit_once(':'));
        match (&config.resp_advertise, config.resp_listen, host) {
            (Some(address), ..) => address.clone(),
            (None, listen, _) if !listen.ip().is_unspecified() => listen.to_string(),
            (None, listen, Some((host, _))) => format!("{host}:{}", listen.port()),
            (None, listen, None) => {
                SocketAddr::new(self.membership.reached_at().ip(), listen.port()).to_string()
            }
        }
    }
}

/// Merges the healing progress that all shards but the first have reported. A shard without a report may have writes
/// that any worker has missed, so all workers then count as behind.
fn healing_of_others(ring: &RingConfig, reports: &[&Report]) -> ShardHealing {
    let mut all = ShardHealing::default();
    for shard in &ring.shards[1..] {
        let report = reports.iter().find(|report| report.incarnation == shard.active.incarnation.0);
        match report.and_then(|report| wire::healing(report, shard.tenure())) {
            Some(ShardHealing { copied, behind }) => {
                all.copied.extend(copied);
                all.behind.extend(behind);
            }
            None => all.behind.extend(ring.members.iter().map(|member| member.id.clone())),
        }
    }
    all
}
