//! The core's part in deleting expired keys that nobody reads.

use tercet_common::{Content, UnixMillis};

use super::cached::{asked, seen};
use super::world::{Answer, START, World, key};
use crate::op::{Change, Found, ReadLevel};

/// Frontend 0 writes the key `k`, and its time runs out.
fn write_and_outlive(world: &mut World) {
    let content = Content::string("v", Some(UnixMillis(world.wall.0 + 1_000)));
    world.write(0, "k", true, move |_, _| Change::Write(content.clone()));
    world.run_all();
    world.wall.0 += 2_000;
}

fn sweep(world: &mut World) -> Answer<Option<Found>> {
    let answer = Answer::default();
    let given = answer.clone();
    world.with(0, |core| core.expire(key("k"), ReadLevel::Quorum, Box::new(move |found| given.give(found))));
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
