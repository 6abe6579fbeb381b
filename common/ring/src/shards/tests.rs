//! Tests of how partitions are divided into shards, and of how shards are placed on frontends.

use super::plan::{Host, Offer, PlacementAction, Stage, plan};
use super::*;
use crate::Member;
use tercet_common::WorkerId;
use tercet_common::mutants::fails_without;

fn frontend(number: u64) -> Active {
    Active { incarnation: Incarnation(number), address: format!("f{number}:1") }
}

fn sharded(frontends: &[u64]) -> RingConfig {
    let members = vec![Member::named(WorkerId::new("w1").unwrap(), 8, "")];
    let first = RingConfig::new("c", Epoch(1), 3, members).unwrap();
    first.resharded(frontends.iter().copied().map(frontend).collect(), Database::ZERO, 0)
}

fn hosts(config: &RingConfig, frontends: &[u64], stage: impl Fn(Tenure) -> Stage) -> Vec<Host> {
    let stages = || config.shards.iter().map(|shard| (shard.tenure(), stage(shard.tenure()))).collect();
    frontends.iter().map(|n| Host { active: frontend(*n), offer: Offer::Takes, stages: stages() }).collect()
}

/// Applies the planned placement steps until none is left, with only the frontends in `alive` running. Returns the
/// frontend of each shard.
fn settle(mut config: RingConfig, alive: &[u64]) -> Vec<u64> {
    let mut released = Vec::new();
    for _ in 0..20 {
        let stage = |tenure| if released.contains(&tenure) { Stage::Released } else { Stage::Serving };
        match plan(&config, &hosts(&config, alive, stage), None) {
            PlacementAction::Release(tenures) if tenures.is_empty() => {
                return config.shards.iter().map(|shard| shard.active.incarnation.0).collect();
            }
            PlacementAction::Release(tenures) => released = tenures,
            PlacementAction::Move(moves) => config = config.moved(moves),
            step => panic!("{step:?} without an order"),
        }
    }
    panic!("the plan never rests");
}

#[test]
fn shards_cover_every_slot_once() {
    for count in 1..=SHARDS_MAX {
        assert!(Partitions::split(count).flat_map(Partitions::slots).eq(0..SLOTS), "{count}");
    }
    let three: Vec<_> = Partitions::split(3).map(|range| range.to_string()).collect();
    assert_eq!(three, ["0-5455", "5456-10911", "10912-16383"]);
}

#[test]
fn a_move_gives_new_epochs_to_one_shard_and_ends_its_tenure() {
    let config = sharded(&[1, 2, 3]);
    let next = config.moved(vec![(1, frontend(2))]);
    let changed = PartitionId::all().filter(|id| next.assignment(*id) != config.assignment(*id));
    assert!(changed.eq(config.shards[1].partitions.iter()));
    assert!(config.shards.iter().map(|shard| next.holds(shard)).eq([true, false, true]));
}

#[test]
fn a_failed_frontends_shards_go_to_a_standby_or_else_to_the_others() {
    assert_eq!(settle(sharded(&[1, 2, 3]), &[1, 3, 4]), [1, 4, 3]);
    assert_eq!(settle(sharded(&[1, 2, 3, 1, 2, 3]), &[1, 3]), [1, 1, 3, 1, 3, 3]);
}

#[test]
fn every_placement_becomes_even_and_keeps_its_leader() {
    for code in 0..4u64.pow(5) {
        let start: Vec<_> = (0..5).map(|nth| code >> (2 * nth) & 3).collect();
        let end = settle(sharded(&start), &[0, 1, 2, 3]);
        assert!((0..4).all(|host| end.contains(&host)) && end[0] == start[0], "{start:?}: {end:?}");
    }
}

#[test]
fn a_frontend_hands_over_only_if_another_one_takes_shards() {
    let config = sharded(&[1, 2]);
    let mut hosts = hosts(&config, &[1, 2], |_| Stage::Serving);
    hosts[0].offer = Offer::Leaves;
    assert_eq!(plan(&config, &hosts, None), PlacementAction::Release(vec![config.shards[0].tenure()]));
    hosts[1].offer = Offer::Keeps;
    assert_eq!(plan(&config, &hosts, None), PlacementAction::Release(Vec::new()));
}

#[test]
fn the_number_changes_only_when_every_present_tenure_has_closed() {
    let config = sharded(&[1, 2]);
    let closed = hosts(&config, &[1, 2], |_| Stage::Closed);
    assert_eq!(plan(&config, &closed, Some(3)), PlacementAction::Reshard([1, 2, 1].map(frontend).into()));
    assert_eq!(plan(&config, &closed[..1], Some(3)), PlacementAction::Move(vec![(1, frontend(1))]));
    assert_eq!(plan(&config.moved(vec![(1, frontend(2))]), &closed, Some(3)), PlacementAction::Close);
    assert_eq!(plan(&config, &closed, None), PlacementAction::Move(vec![(0, frontend(1)), (1, frontend(2))]));
}

#[test]
fn a_resharding_gives_every_partition_a_new_epoch() {
    let next = sharded(&[1, 2]).resharded([1, 2, 1].map(frontend).into(), Database::ZERO, 0);
    assert!(PartitionId::all().all(|id| next.assignment(id).epoch == next.epoch));
}

#[test]
fn every_broken_rule_of_shards_is_noticed() {
    let noticed_by: [(Mutant, fn()); 5] = [
        (Mutant::MoveWithoutEpochs, a_move_gives_new_epochs_to_one_shard_and_ends_its_tenure),
        (Mutant::TenureResumed, a_move_gives_new_epochs_to_one_shard_and_ends_its_tenure),
        (Mutant::ReshardWithoutEpochs, a_resharding_gives_every_partition_a_new_epoch),
        (Mutant::ReshardPastFailure, the_number_changes_only_when_every_present_tenure_has_closed),
        (Mutant::ClosedByEarlierTenure, the_number_changes_only_when_every_present_tenure_has_closed),
    ];
    for (mutant, test) in noticed_by {
        assert!(fails_without(mutant, test), "{mutant:?} goes unnoticed");
    }
}
