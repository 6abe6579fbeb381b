//! The parts of reports that concern shards. An entry that does not decode counts as absent.

use std::collections::BTreeMap;

use tercet_common::ring_config::Active;
use tercet_common::shards::Tenure;
use tercet_common::shards::plan::Stage;
use tercet_common::{Epoch, Incarnation, WorkerId};
use tercet_proto::convert::partition_from_wire;
use tercet_proto::frontends::{self as wire, PartitionEpoch, Report, TenureReport};

use crate::coordinator::cluster::healing::ShardHealing;

/// In the order of their numbers.
const STAGES: [Stage; 5] =
    [Stage::Recovering, Stage::Serving, Stage::Leaving, Stage::Released, Stage::Closed];

pub(super) fn tenure(Tenure { first, since }: Tenure) -> PartitionEpoch {
    PartitionEpoch { partition: first.get().into(), epoch: since.0 }
}

pub(super) fn tenure_report(of: Tenure, stage: Stage, healing: Option<&ShardHealing>) -> TenureReport {
    let healing = healing.map(|ShardHealing { copied, behind }| wire::Healing {
        copied: copied
            .iter()
            .map(|(id, epoch)| PartitionEpoch { partition: id.get().into(), epoch: epoch.0 })
            .collect(),
        behind: behind.iter().map(WorkerId::to_string).collect(),
    });
    TenureReport { tenure: Some(tenure(of)), stage: stage as u32, healing }
}

pub(super) fn stages(report: &Report) -> BTreeMap<Tenure, Stage> {
    let stage = |report: &TenureReport| {
        let PartitionEpoch { partition, epoch } = report.tenure?;
        let tenure = Tenure { first: partition_from_wire(partition).ok()?, since: Epoch(epoch) };
        Some((tenure, *STAGES.get(report.stage as usize)?))
    };
    report.tenures.iter().filter_map(stage).collect()
}

pub(super) fn healing(report: &Report, of: Tenure) -> Option<ShardHealing> {
    let healing = report.tenures.iter().find(|report| report.tenure == Some(tenure(of)))?.healing.as_ref()?;
    let copy = |copy: &PartitionEpoch| Some((partition_from_wire(copy.partition).ok()?, Epoch(copy.epoch)));
    Some(ShardHealing {
        copied: healing.copied.iter().filter_map(copy).collect(),
        behind: healing.behind.iter().filter_map(|id| WorkerId::new(id).ok()).collect(),
    })
}

/// `None` for a frontend of a release without shards.
pub(in crate::standby) fn active(report: &Report) -> Option<Active> {
    Active::new(Incarnation(report.incarnation), report.address.clone()).ok()
}

/// The part of a report that all frontends need.
pub(super) fn summary(report: &Report) -> Report {
    Report {
        name: report.name.clone(),
        address: report.address.clone(),
        resp_address: report.resp_address.clone(),
        sentinel_port: report.sentinel_port,
        program_version: report.program_version.clone(),
        incarnation: report.incarnation,
        has_workers: report.has_workers && !report.address.is_empty(),
        is_stopping: report.is_stopping,
        ..Report::default()
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::PartitionId;

    use super::*;

    #[test]
    fn stages_and_healing_survive_the_wire() {
        let of = Tenure { first: PartitionId::MAX, since: Epoch(7) };
        let sent = ShardHealing {
            copied: [(of.first, Epoch(9))].into(),
            behind: [WorkerId::new("w1").unwrap()].into(),
        };
        for stage in STAGES {
            let report = Report { tenures: vec![tenure_report(of, stage, Some(&sent))], ..Report::default() };
            assert_eq!(stages(&report), [(of, stage)].into());
            assert_eq!(healing(&report, of), Some(sent.clone()));
            assert_eq!(healing(&report, Tenure { since: Epoch(8), ..of }), None);
        }
    }
}
