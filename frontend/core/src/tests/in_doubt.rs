//! The owner's knowledge of in-doubt writes.

use std::time::Duration;

use tercet_common::mutants::{Mutant, fails_without};
use tercet_common::{Epoch, Key, Promise};

use super::world::{World, key, to};
use crate::Group;
use crate::op::OpError;

const KEY: &str = "{p}key";

fn in_doubt(world: &World) -> Option<Vec<Key>> {
    world.cores[0].in_doubt(key(KEY).partition())
}

fn fence(world: &mut World) -> Option<Promise> {
    let mut fence = None;
    for _ in 0..2 {
        world.with(0, |core| fence = core.fence_in_doubt_writes(key(KEY).partition()));
        world.pass(Duration::from_secs(5), |_| false);
    }
    fence
}

fn compared(world: &mut World, fence: Promise) {
    world.with(0, |core| core.in_doubt_writes_compared(key(KEY).partition(), fence));
}

/// Makes uncertain writes that only the first replica stores.
fn leave(world: &mut World, names: &[String]) {
    let answers: Vec<_> = names.iter().map(|name| world.set(0, name, "v")).collect();
    world.pass(Duration::from_mins(1), |packet| to(1)(packet) || to(2)(packet));
    assert!(answers.iter().all(|answer| answer.take() == Some(Err(OpError::Uncertain))));
}

#[test]
fn an_uncertain_key_is_known_until_a_quorum_has_a_later_put() {
    let mut world = World::new(1);
    let fence = fence(&mut world).unwrap();
    compared(&mut world, fence);
    leave(&mut world, &[KEY.to_owned()]);
    world.get(0, KEY);
    world.pass(Duration::from_secs(5), to(0));
    assert_eq!(in_doubt(&world), Some(vec![key(KEY)]));
    world.with(0, |core| core.rewrite(key(KEY), Box::new(Result::unwrap)));
    world.pass(Duration::from_secs(5), to(0));
    assert_eq!(in_doubt(&world), Some(Vec::new()));
}

#[test]
fn forgetting_an_uncertain_key_is_noticed() {
    assert!(fails_without(
        Mutant::LeftoversForgotten,
        an_uncertain_key_is_known_until_a_quorum_has_a_later_put
    ));
}

#[test]
fn keys_that_do_not_fit_need_a_comparison_under_a_later_promise() {
    let mut world = World::new(1);
    let earlier = fence(&mut world).unwrap();
    compared(&mut world, earlier);
    leave(&mut world, &["a", "b", "c"].map(|letter| format!("{{p}}{}", letter.repeat(50_000))));
    compared(&mut world, earlier);
    assert_eq!(in_doubt(&world), None);
    let later = fence(&mut world).unwrap();
    compared(&mut world, later);
    assert_eq!(in_doubt(&world), Some(Vec::new()));
}

#[test]
fn a_comparison_does_not_settle_a_key_that_is_being_put() {
    let mut world = World::new(1);
    let fence = fence(&mut world).unwrap();
    world.set(0, KEY, "v");
    compared(&mut world, fence);
    assert_eq!(in_doubt(&world), Some(vec![key(KEY)]));
    world.run_all();
    assert_eq!(in_doubt(&world), Some(Vec::new()));
}

#[test]
fn only_the_first_frontend_of_a_new_cluster_needs_no_comparison() {
    for (epoch, is_blank, is_known) in [(2, true, true), (2, false, false), (3, true, false)] {
        let mut world = World::new(2);
        if !is_blank {
            world.set(1, KEY, "v");
            world.run_all();
        }
        world.with(0, |core| {
            core.reconfigure(key(KEY).partition(), Group::stable(Epoch(epoch), 0..3));
            core.peer(2, false);
        });
        assert_eq!(fence(&mut world), None);
        assert_eq!(in_doubt(&world).is_some(), is_known, "epoch {epoch}, blank: {is_blank}");
    }
}
