//! Conclusions from a frontend's report.

use tercet_proto::frontends::{Phase, Report};

use crate::coordinator::status::FrontendStatus;

pub(super) fn is_ready(frontend: &Report) -> bool {
    frontend.has_workers && !frontend.is_stopping
}

/// A frontend that has only just started knows a majority of the workers, but not a quorum of every partition.
pub(super) fn can_take_shards(frontend: &Report, leader: &Report) -> bool {
    // An incarnation that was the only active one must never be named again.
    let is_unused = matches!(frontend.phase(), Phase::Standby | Phase::Sharded);
    is_unused && is_ready(frontend) && frontend.workers >= leader.workers
}

pub(super) fn status_of(report: &Report, active: bool) -> FrontendStatus {
    FrontendStatus {
        name: report.name.clone(),
        address: report.resp_address.clone(),
        sentinel_port: report.sentinel_port.try_into().ok().filter(|port| *port != 0),
        incarnation: format!("{:016x}", report.incarnation),
        active,
        ready: is_ready(report),
        version: Some(report.program_version.clone()).filter(|version| !version.is_empty()),
        shards: Vec::new(),
    }
}
