//! Bloom filters: when they know that a key is missing, and when they must not claim it.

use std::time::Duration;

use tercet_common::{Content, Epoch, ReplicaRequest};

use super::world::{Packet, World, key, text, to};
use crate::op::Change;
use crate::{FilterBudget, Group, WorkerIx};

const KEY: &str = "{p}key";

/// Two frontends. The second has written to the partition, so that it is not blank.
fn world() -> World {
    let mut world = World::caching(2).filtering();
    world.set(1, "{p}first", "v");
    world.run_all();
    world
}

fn take_over(world: &mut World, mut lost: impl FnMut(&Packet) -> bool) {
    world.with(0, |core| core.take_over(key(KEY).partition()));
    world.pass(Duration::from_secs(2), &mut lost);
}

fn is_absent(world: &mut World, name: &str) -> bool {
    world.cores[0].is_absent(key(name).partition(), &key(name))
}

fn is_digest(packet: &Packet) -> bool {
    matches!(packet, Packet::Request { request: ReplicaRequest::Sync(_), .. })
}

/// Reads a missing key that the filter does not exclude, and returns how many digests that read requests.
fn miss(world: &mut World) -> usize {
    let mut names = (0..).map(|n| format!("{{p}}missing{n}"));
    let name = names.find(|name| world.cores[0].cached(&key(name)).is_none()).unwrap();
    world.get(0, &name);
    let mut digests = 0;
    world.run(|packet| {
        digests += usize::from(is_digest(packet));
        false
    });
    digests
}

fn fill(world: &mut World, frontend: usize, keys: usize) -> Vec<String> {
    let names: Vec<_> = (0..keys).map(|n| format!("{{p}}{n}")).collect();
    for name in &names {
        world.set(frontend, name, "v");
        world.run_all();
    }
    names
}

#[test]
fn a_missing_key_of_a_blank_partition_costs_only_a_read_index_check() {
    let mut world = World::caching(1).filtering();
    take_over(&mut world, |_| false);
    let get = world.get(0, KEY);
    assert!(!get.is_given());
    world.run(|packet| matches!(packet, Packet::Request { request: ReplicaRequest::Get { .. }, .. }));
    assert_eq!(get.take(), Some(Ok(None)));
    world.set(0, KEY, "v");
    world.run_all();
    assert!(!is_absent(&mut world, KEY));
}

#[test]
pub(super) fn a_large_partition_is_covered_stretch_by_stretch() {
    let mut world = world();
    let names = fill(&mut world, 1, 2_500);
    take_over(&mut world, |_| false);
    for digests in [2, 2, 2, 0] {
        assert_eq!(miss(&mut world), digests);
        assert!(!names.iter().any(|name| is_absent(&mut world, name)));
    }
    assert!((0..1_000).filter(|n| is_absent(&mut world, &format!("{{p}}new{n}"))).count() > 990);
}

#[test]
fn a_filter_outlives_a_flush_and_is_rebuilt_without_the_deleted_keys() {
    let mut world = World::caching(1).filtering();
    let names = fill(&mut world, 0, 8_400);
    world.with(0, |core| core.flush(key(KEY).partition(), Box::new(Result::unwrap)));
    world.run_all();
    assert!(is_absent(&mut world, KEY) && !is_absent(&mut world, &names[0]));
    assert_eq!(miss(&mut world), 2);
    assert!(names.iter().all(|name| is_absent(&mut world, name)));
}

#[test]
fn a_filter_that_outgrows_the_budget_is_dropped() {
    let mut world = World::caching(1);
    world.cores[0].keep_filters(FilterBudget::new(2_048));
    let names = fill(&mut world, 0, 1_100);
    assert_eq!([miss(&mut world), miss(&mut world)], [2, 0]);
    assert!(!names.iter().any(|name| is_absent(&mut world, name)));
}

#[test]
pub(super) fn a_key_that_a_rival_wrote_is_found() {
    let mut world = World::caching(2).filtering();
    take_over(&mut world, |_| false);
    world.set(1, KEY, "v");
    world.run_all();
    for _deposed_then_owner in 0..2 {
        let get = world.get(0, KEY);
        world.run_all();
        assert_eq!(text(&get.take().unwrap().unwrap().unwrap().row), "v");
        world.set(0, "{p}other", "v");
        world.run_all();
    }
}

#[test]
pub(super) fn a_key_that_one_replica_missed_is_in_the_filter() {
    let mut world = world();
    world.set(1, KEY, "v");
    world.run(to(0));
    take_over(&mut world, |_| false);
    miss(&mut world);
    assert!(is_absent(&mut world, "{p}other") && !is_absent(&mut world, KEY));
}

#[test]
pub(super) fn a_put_that_overlaps_the_build_is_in_the_filter() {
    let mut world = world();
    take_over(&mut world, |_| false);
    world.set(0, KEY, "v");
    let puts = std::mem::take(&mut world.wire);
    world.get(0, "{p}missing");
    world.run_until(is_digest);
    world.run_until(|packet| !is_digest(packet));
    let digests = std::mem::replace(&mut world.wire, puts);
    world.run_all();
    world.wire = digests;
    world.run_all();
    assert!(is_absent(&mut world, "{p}other") && !is_absent(&mut world, KEY));
}

/// The earlier owner's put is at replica 2, and can still become chosen at replica 0.
#[test]
pub(super) fn a_replica_that_has_not_promised_is_no_source() {
    let mut world = world();
    world.set(1, KEY, "v");
    world.run(|packet| !to(2)(packet));
    world.cores.truncate(1);
    take_over(&mut world, to(0));
    miss(&mut world);
    assert!(is_absent(&mut world, "{p}other") && !is_absent(&mut world, KEY));
}

/// Checks that the Bloom filter keeps a key whose value is chosen at replicas 0 and 2, after a `deletion`
/// that reaches only replica 0.
fn survives(deletion: impl FnOnce(&mut World)) {
    let mut world = world();
    world.set(1, KEY, "v");
    world.run(to(1));
    deletion(&mut world);
    world.run(|packet| !to(0)(packet));
    world.cores.truncate(1);
    take_over(&mut world, |_| false);
    assert_eq!(miss(&mut world), 2);
    assert!(!is_absent(&mut world, KEY));
}

#[test]
pub(super) fn a_tombstone_of_a_minority_does_not_hide_a_key() {
    survives(|world| drop(world.write(1, KEY, true, |_, _| Change::Write(Content::Tombstone))));
}

#[test]
pub(super) fn a_flush_of_a_minority_does_not_hide_a_key() {
    survives(|world| world.with(1, |core| core.flush(key(KEY).partition(), Box::new(drop))));
}

/// Builds a world in a joint epoch: the value has reached only the `holders` among the replicas 0, 1 and 2,
/// then 0 has died, and 3 is to take its place.
fn joint_world(holders: &[WorkerIx]) -> World {
    let mut world = World::with_workers(2, 4, 1024 * 1024).filtering();
    world.set(1, "{p}first", "v");
    world.run_all();
    world.set(1, KEY, "v");
    world.run(|packet| !holders.iter().any(|holder| to(*holder)(packet)));
    world.cores.truncate(1);
    world.with(0, |core| core.peer(0, false));
    enter(&mut world, Group { next: Some([1, 2, 3].into()), ..Group::stable(Epoch(2), 0..3) });
    world
}

fn enter(world: &mut World, group: Group) {
    let partition = key(KEY).partition();
    world.replicas.iter_mut().for_each(|replica| replica.configure(partition, group.clone()));
    world.with(0, |core| core.reconfigure(partition, group));
    take_over(world, |_| false);
}

#[test]
fn a_joint_epoch_has_a_filter_with_every_chosen_key() {
    for holders in [[0, 1], [0, 2], [1, 2]] {
        let mut world = joint_world(&holders);
        assert!(miss(&mut world) > 0);
        assert!(is_absent(&mut world, "{p}other") && !is_absent(&mut world, KEY), "{holders:?}");
    }
}

/// A copy may bring a version of a minority to the joining replica, and no put adds it to the filter.
#[test]
fn a_key_that_a_copy_spreads_is_in_the_next_epochs_filter() {
    let mut world = joint_world(&[0]);
    miss(&mut world);
    assert!(is_absent(&mut world, KEY));
    let source = world.replicas[0].snapshot(key(KEY).partition());
    world.replicas[3].copy_key(&key(KEY), &source);
    world.with(0, |core| core.peer(1, false));
    enter(&mut world, Group::stable(Epoch(3), 1..4));
    miss(&mut world);
    assert!(is_absent(&mut world, "{p}other") && !is_absent(&mut world, KEY));
}
