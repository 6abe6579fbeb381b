//! Bloom filters: when they know that a key is missing, and when they must not claim it.

use std::time::Duration;

use tercet_common::{Content, Epoch, ReplicaRequest, UnixMillis};

use super::world::{Packet, START, World, key, text, to};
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

/// Takes one step of building the filters, and returns how many digests it requests.
fn step(world: &mut World) -> usize {
    world.with(0, |core| core.build_filters(1));
    let digests = world.wire.iter().filter(|packet| is_digest(packet)).count();
    world.run_all();
    digests
}

/// Reads a missing key that the filter does not exclude, and then takes a [`step`].
fn miss(world: &mut World) -> usize {
    let mut names = (0..).map(|n| format!("{{p}}missing{n}"));
    let name = names.find(|name| world.cores[0].cached(&key(name)).is_none()).unwrap();
    world.get(0, &name);
    world.run_all();
    step(world)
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
        assert_eq!(step(&mut world), digests);
        assert!(!names.iter().any(|name| is_absent(&mut world, name)));
    }
    assert!((0..1_000).filter(|n| is_absent(&mut world, &format!("{{p}}new{n}"))).count() > 990);
}

fn delete(world: &mut World, frontend: usize, name: &str) {
    world.write(frontend, name, true, |_, _| Change::Write(Content::Tombstone));
}

/// Reads these keys, which must have no value, and returns how many of the reads went to the replicas. A [`step`] follows
/// each.
fn reads_in_vain(world: &mut World, names: &[String]) -> usize {
    let mut reads = 0;
    for name in names {
        let get = world.get(0, name);
        world.run(|packet| {
            let is_read =
                matches!(packet, Packet::Request { request: ReplicaRequest::Get { digest: false, .. }, .. });
            reads += usize::from(is_read);
            false
        });
        assert_eq!(get.take(), Some(Ok(None)));
        step(world);
    }
    reads
}

#[test]
fn a_filter_outlives_a_flush_and_forgets_the_flushed_keys_after_one_read() {
    for keys in [3, 2_000] {
        let mut world = World::caching(1).filtering();
        let names = fill(&mut world, 0, keys);
        world.with(0, |core| core.flush(key(KEY).partition(), Box::new(Result::unwrap)));
        world.run_all();
        assert!(is_absent(&mut world, KEY));
        assert_eq!(reads_in_vain(&mut world, &names), 1);
    }
}

/// These worlds have no owner cache, which would hold the tombstones.
#[test]
fn a_filter_forgets_deleted_keys_the_sooner_the_more_there_are() {
    for (deleted, reads) in [(400, 1..=1), (100, 30..=40)] {
        let mut world = World::new(1).filtering();
        let names = fill(&mut world, 0, 700);
        let (gone, kept) = names.split_at(deleted);
        for name in gone {
            delete(&mut world, 0, name);
            world.run_all();
        }
        let in_vain = reads_in_vain(&mut world, gone);
        assert!(reads.contains(&in_vain), "{in_vain} reads of {deleted} deleted keys");
        assert!(!kept.iter().any(|name| is_absent(&mut world, name)));
        world.set(0, &gone[0], "again");
        world.run_all();
        assert!(!is_absent(&mut world, &gone[0]));
    }
}

#[test]
fn a_filter_forgets_expired_keys_that_were_collected_without_tombstones() {
    let mut world = World::caching(1).filtering();
    let names: Vec<_> = (0..100).map(|n| format!("{{p}}{n}")).collect();
    let expires_at = Some(UnixMillis(START.0 + 1));
    for name in &names {
        world.write(0, name, true, move |_, _| Change::Write(Content::string("v", expires_at)));
        world.run_all();
    }
    world.wall = UnixMillis(START.0 + 60_000);
    for name in &names {
        let rows = world.replicas.iter_mut().filter_map(|replica| replica.rows.remove(&key(name)));
        let rows: Vec<_> = rows.collect();
        let (row, promise) = (&rows[0], rows[0].ballot.promise());
        world.with(0, |core| assert!(core.begin_collecting(row) && core.finish_collecting(row, promise)));
    }
    assert_eq!(reads_in_vain(&mut world, &names), 1);
}

#[test]
fn a_new_owner_leaves_the_chosen_tombstones_of_every_stretch_out() {
    let mut world = world();
    let names = fill(&mut world, 1, 1_500);
    for name in &names {
        delete(&mut world, 1, name);
        world.run_all();
    }
    // Replica 0 lacks these keys, so the two digests of a stretch end at different hashes.
    for n in 0..50 {
        world.set(1, &format!("{{p}}kept{n}"), "v");
        world.run(to(0));
    }
    take_over(&mut world, |_| false);
    assert_eq!(reads_in_vain(&mut world, &names), 2);

    // A rebuild would fetch all those tombstones again, which a few deletions do not pay for.
    let kept = Vec::from_iter((0..50).map(|n| format!("{{p}}kept{n}")));
    for name in &kept {
        delete(&mut world, 0, name);
        world.run_all();
    }
    world.cores[0].resize_cache(0);
    assert_eq!(reads_in_vain(&mut world, &kept), kept.len());
}

#[test]
fn an_idle_filter_gives_its_memory_back_when_most_of_its_keys_are_gone() {
    let mut world = World::caching(1).filtering();
    let names = fill(&mut world, 0, 10);
    for (nth, name) in names.iter().take(6).enumerate() {
        assert!(is_absent(&mut world, KEY), "after {nth} deletions");
        world.now += Duration::from_mins(1);
        delete(&mut world, 0, name);
        world.run_all();
    }
    assert!(!is_absent(&mut world, KEY));
    assert_eq!(miss(&mut world), 2);
    assert!(is_absent(&mut world, KEY) && !is_absent(&mut world, &names[9]));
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
    world.with(0, |core| core.build_filters(1));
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
fn assert_filter_keeps_key(mut world: World, deletion: impl FnOnce(&mut World)) {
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
    assert_filter_keeps_key(world(), |world| delete(world, 1, KEY));
}

/// Replica 1 has only an earlier tombstone, and replica 0 a later one that is not chosen.
#[test]
pub(super) fn tombstones_with_different_ballots_do_not_hide_a_key() {
    let mut world = world();
    delete(&mut world, 1, KEY);
    world.run_all();
    assert_filter_keeps_key(world, |world| delete(world, 1, KEY));
}

#[test]
pub(super) fn a_flush_of_a_minority_does_not_hide_a_key() {
    assert_filter_keeps_key(world(), |world| {
        world.with(1, |core| core.flush(key(KEY).partition(), Box::new(drop)))
    });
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
