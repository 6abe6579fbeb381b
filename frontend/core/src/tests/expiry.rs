//! The core's part in deleting expired keys that nobody reads.

use std::sync::Arc;

use tercet_common::value::Set;
use tercet_common::{Content, DataType, Row, UnixMillis, Value};

use super::cached::{asked, seen};
use super::world::{Answer, START, World, key};
use crate::op::{Change, Found, ReadLevel};

/// Frontend 0 writes the key `k`, and its time runs out. Returns the expired version.
fn write_and_outlive(world: &mut World) -> Row {
    let content = Content::string("v", Some(UnixMillis(world.wall.0 + 1_000)));
    world.write(0, "k", true, move |_, _| Change::Write(content.clone()));
    world.run_all();
    let found = world.get(0, "k");
    world.run_all();
    world.wall.0 += 2_000;
    Row::clone(&found.take().unwrap().unwrap().unwrap().row)
}

fn sweep(world: &mut World) -> Answer<Option<Found>> {
    let answer = Answer::default();
    let given = answer.clone();
    world.with(0, |core| core.expire(key("k"), ReadLevel::Quorum, move |found| given.give(found)));
    answer
}

#[test]
fn the_sweeper_reads_an_expired_key_once_at_most() {
    for (mut world, first) in [(World::caching(1), vec!["put"; 3]), (World::new(1), vec!["get-for-write"; 2])]
    {
        write_and_outlive(&mut world);
        let swept = sweep(&mut world);
        assert_eq!(asked(&world), first);
        world.run_all();
        let out = &world.cores[0].out;
        assert_eq!((seen(&swept), out.counts.expired), (None, 1));
        assert_eq!(out.side_effects.expired, [key("k")]);
        assert_eq!(out.tombstones, [key("k")]);
    }
}

#[test]
fn a_deposed_owner_does_not_delete_a_key_for_the_expiry_in_its_cache() {
    let mut world = World::caching(2);
    write_and_outlive(&mut world);
    let late = std::mem::replace(&mut world.wall, START);
    world.set(1, "k", "renewed");
    world.run_all();
    world.wall = late;
    let swept = sweep(&mut world);
    world.pass(std::time::Duration::from_secs(1), |_| false);
    assert_eq!(seen(&swept).as_deref(), Some("renewed"));
    assert!(world.cores[0].out.side_effects.expired.is_empty());
}

#[test]
fn renewals_do_not_count_towards_the_work_of_the_sweeper() {
    let mut world = World::caching(1);
    let counts = [0, 500, 500, 2_000].map(|millis| {
        world.wall.0 += millis;
        let content = Content::string("v", Some(UnixMillis(world.wall.0 + 1_000)));
        world.write(0, "k", true, move |_, _| Change::Write(content.clone()));
        world.run_all();
        world.cores[0].out.counts.expiring
    });
    assert_eq!(counts, [1, 1, 1, 2]);
}

fn begin_collecting(world: &mut World, row: &Row) -> bool {
    world.with(0, |_| {});
    world.cores[0].begin_collecting(row)
}

fn finish_collecting(world: &mut World, row: &Row) -> bool {
    world.cores[0].finish_collecting(row, row.ballot.promise())
}

#[test]
fn an_expiry_is_announced_once_whenever_a_read_meets_the_collection() {
    for (read_at, may_delete) in [("never", true), ("between", false), ("afterwards", true)] {
        let mut world = World::new(1);
        let row = write_and_outlive(&mut world);
        let read_if = |world: &mut World, moment| {
            if moment == read_at {
                let found = world.get(0, "k");
                world.run_all();
                assert_eq!(seen(&found), None);
            }
        };
        assert!(begin_collecting(&mut world, &row));
        read_if(&mut world, "between");
        assert_eq!(finish_collecting(&mut world, &row), may_delete, "{read_at}");
        read_if(&mut world, "afterwards");
        let out = &world.cores[0].out;
        assert_eq!((out.side_effects.expired.len(), out.counts.expired), (1, 1), "{read_at}");
    }
}

#[test]
fn a_collected_version_leaves_the_cache_of_decoded_collections() {
    let mut world = World::new(1);
    let string = write_and_outlive(&mut world);
    let (data, expires_at) = (
        Value::Set(["a"].into_iter().map(Into::into).collect::<Set>()).encode(),
        string.content.expires_at(),
    );
    let row = Row {
        content: Content::Value { data_type: DataType::Set, data, expires_at, is_blessed: false },
        ..string
    };
    let decoded = world.cores[0].opened(&row).unwrap();
    assert!(Arc::ptr_eq(&decoded, &world.cores[0].opened(&row).unwrap()));
    assert!(begin_collecting(&mut world, &row) && finish_collecting(&mut world, &row));
    assert_eq!(Arc::strong_count(&decoded), 1);
}

#[test]
fn a_repeated_collection_announces_nothing_and_the_next_expiry_of_the_key_is_announced() {
    let mut world = World::new(1);
    let row = write_and_outlive(&mut world);
    for _ in 0..2 {
        assert!(begin_collecting(&mut world, &row) && finish_collecting(&mut world, &row));
    }
    assert_eq!(world.cores[0].out.counts.expired, 1);
    write_and_outlive(&mut world);
    sweep(&mut world);
    world.run_all();
    assert_eq!(world.cores[0].out.side_effects.expired, [key("k"), key("k")]);
    assert!(!begin_collecting(&mut world, &row), "the key has expired again since");
}

#[test]
fn a_collection_announces_nothing_after_a_blind_write_has_overtaken_it() {
    let mut world = World::new(1);
    let row = write_and_outlive(&mut world);
    assert!(begin_collecting(&mut world, &row));
    world.set(0, "k", "new");
    world.run_all();
    assert!(!finish_collecting(&mut world, &row) && world.cores[0].out.side_effects.expired.is_empty());
}

/// The transaction log or the put may hold a renewal that was made in time.
#[test]
pub(super) fn an_expired_version_is_not_collected_while_its_key_is_pinned_or_being_put() {
    for is_pinned in [true, false] {
        let mut world = World::new(1);
        let row = write_and_outlive(&mut world);
        assert!(begin_collecting(&mut world, &row));
        match is_pinned {
            true => world.cores[0].pins.pin(key("k")),
            false => drop(world.set(0, "k", "renewed")),
        }
        assert!(!finish_collecting(&mut world, &row) && !begin_collecting(&mut world, &row));
    }
}

#[test]
fn a_version_is_not_collected_while_it_is_alive_for_the_core_or_under_another_promise() {
    let mut world = World::new(1);
    let row = write_and_outlive(&mut world);
    assert!(begin_collecting(&mut world, &row));
    assert!(!world.cores[0].finish_collecting(&row, Default::default()));
    world.wall = START;
    assert!(!begin_collecting(&mut world, &row));
}
