//! Converts between the reports that frontends send each other and the types of the reconciler and of healing. An entry
//! that does not decode counts as absent.

use std::collections::BTreeMap;

use tercet_cluster::healing::ShardHealing;
use tercet_common::{Epoch, Incarnation, WorkerId};
use tercet_membership::reconciler::{self, Ending};
use tercet_proto::convert::partition_from_wire;
use tercet_proto::frontends::{self as wire, PartitionEpoch, Report, TenureReport};
use tercet_ring::ring_config::Active;
use tercet_ring::shards::plan::Stage;
use tercet_ring::shards::{SHARDS_MAX, Tenure};

/// The stages of a tenure, indexed by their numbers in a report.
const STAGES: [Stage; 5] =
    [Stage::Recovering, Stage::Serving, Stage::Leaving, Stage::Released, Stage::Closed];

pub(super) fn tenure(Tenure { first, since }: Tenure) -> PartitionEpoch {
    PartitionEpoch { partition: first.get().into(), epoch: since.0 }
}

pub(super) fn tenure_report(
    of: Tenure,
    stage: Stage,
    closed_in: u64,
    healing: Option<&ShardHealing>,
) -> TenureReport {
    let healing = healing.map(|ShardHealing { copied, behind }| wire::Healing {
        copied: copied
            .iter()
            .map(|(id, epoch)| PartitionEpoch { partition: id.get().into(), epoch: epoch.0 })
            .collect(),
        behind: behind.iter().map(WorkerId::to_string).collect(),
    });
    TenureReport { tenure: Some(tenure(of)), stage: stage as u32, closed_in, healing }
}

fn tenure_from_wire(&PartitionEpoch { partition, epoch }: &PartitionEpoch) -> Option<Tenure> {
    Some(Tenure { first: partition_from_wire(partition).ok()?, since: Epoch(epoch) })
}

/// Returns the stage of each tenure in a frontend's report. A tenure whose log was closed for an earlier configuration
/// than `epoch` counts as still leaving.
pub(super) fn stages(report: &Report, epoch: Epoch) -> BTreeMap<Tenure, Stage> {
    let stage = |report: &TenureReport| {
        let stage = match *STAGES.get(report.stage as usize)? {
            Stage::Closed if (1..epoch.0).contains(&report.closed_in) => Stage::Leaving,
            stage => stage,
        };
        Some((tenure_from_wire(report.tenure.as_ref()?)?, stage))
    };
    report.tenures.iter().filter_map(stage).collect()
}

/// Converts a frontend's report into the part that the reconciler needs for decisions in the configuration `epoch`.
pub(super) fn decode(report: &Report, epoch: Epoch) -> reconciler::Report {
    let lists =
        report.placement.iter().flat_map(|it| [(&it.release, Ending::Release), (&it.close, Ending::Close)]);
    reconciler::Report {
        name: report.name.clone(),
        epoch: report.claim.as_ref().map_or(0, |claim| claim.epoch),
        has_workers: report.has_workers,
        workers: report.workers,
        is_stopping: report.is_stopping,
        is_skewed: report.clock_skew_seconds != 0,
        stages: stages(report, epoch),
        endings: lists
            .flat_map(|(list, ending)| {
                list.iter().filter_map(move |it| Some((tenure_from_wire(it)?, ending)))
            })
            .collect(),
        ordered_count: Some(report.ordered_shards as usize).filter(|count| (1..=SHARDS_MAX).contains(count)),
    }
}

pub(super) fn is_ready(report: &Report) -> bool {
    report.has_workers && !report.is_stopping
}

pub(super) fn healing(report: &Report, of: Tenure) -> Option<ShardHealing> {
    let healing = report.tenures.iter().find(|report| report.tenure == Some(tenure(of)))?.healing.as_ref()?;
    let copy = |copy: &PartitionEpoch| Some((partition_from_wire(copy.partition).ok()?, Epoch(copy.epoch)));
    Some(ShardHealing {
        copied: healing.copied.iter().filter_map(copy).collect(),
        behind: healing.behind.iter().filter_map(|id| WorkerId::new(id).ok()).collect(),
    })
}

/// Returns the incarnation and address of the frontend that sent `report`. `None` if it has no valid address.
pub(super) fn active(report: &Report) -> Option<Active> {
    Active::new(Incarnation(report.incarnation), report.address.clone()).ok()
}

/// Returns the part of a frontend's report that the leader passes on to all frontends in its placement.
pub(super) fn summary(report: &Report) -> Report {
    Report {
        name: report.name.clone(),
        address: report.address.clone(),
        resp_address: report.resp_address.clone(),
        sentinel_port: report.sentinel_port,
        program_version: report.program_version.clone(),
        stored_format: report.stored_format,
        incarnation: report.incarnation,
        keeping: report.keeping,
        settings: report.settings.clone(),
        symptoms: report.symptoms.clone(),
        clock_skew_seconds: report.clock_skew_seconds,
        has_workers: report.has_workers,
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
            let report =
                Report { tenures: vec![tenure_report(of, stage, 8, Some(&sent))], ..Report::default() };
            assert_eq!(stages(&report, Epoch(8)), [(of, stage)].into());
            assert_ne!(stages(&report, Epoch(9))[&of], Stage::Closed);
            assert_eq!(healing(&report, of), Some(sent.clone()));
            assert_eq!(healing(&report, Tenure { since: Epoch(8), ..of }), None);
        }
    }
}
