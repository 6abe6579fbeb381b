//! Copies that are damaged or have no checksum, in states that the simulation seldom reaches.

use tercet_common::damage::Flaw;
use tercet_common::{Content, ReplicaReply, ReplicaRequest};

use super::world::{Packet, TUNING, World, key, text, to};
use crate::op::{Change, OpError};

/// Delivers everything, but these workers answer that their headers are damaged.
fn run_damaged(world: &mut World, damaged: &[u16]) {
    let is_read =
        |request: &_| matches!(request, ReplicaRequest::Get { .. } | ReplicaRequest::GetForWrite { .. });
    while !world.wire.is_empty() {
        let packet = world.wire.remove(0);
        world.deliver(match packet {
            Packet::Request { frontend, worker, call, request }
                if damaged.contains(&worker) && is_read(&request) =>
            {
                Packet::Reply { frontend, call, reply: ReplicaReply::Flawed(Flaw::Header, Box::default()) }
            }
            packet => packet,
        });
    }
}

fn with_value() -> World {
    let mut world = World::new(1);
    world.set(0, "k", "1000");
    world.run_all();
    world
}

#[test]
fn a_damaged_copy_beside_an_absent_one_gives_an_error_that_says_so() {
    let mut world = with_value();
    world.with(0, |core| core.peer(2, false));
    let read = world.get(0, "k");
    run_damaged(&mut world, &[0]);
    world.pass(TUNING.request_timeout * 2, |_| false);
    assert_eq!(read.take(), Some(Err(OpError::Abstained)));
}

#[test]
fn two_damaged_copies_give_no_guess_and_leave_the_third_alone() {
    let mut world = with_value();
    let read = world.get(0, "k");
    run_damaged(&mut world, &[0, 1]);
    assert!(read.take().unwrap().unwrap().unwrap().row.content.is_quarantined());
    assert_eq!(text(&world.replicas[2].rows[&key("k")]), "1000");
}

#[test]
fn a_row_without_a_checksum_is_compared_with_a_copy_outside_the_quorum() {
    for missed in 0..3 {
        let mut world = with_value();
        world.replicas[missed].rows.clear();
        for (row, value) in
            world.replicas.iter_mut().flat_map(|replica| replica.rows.values_mut()).zip(["9000", "1000"])
        {
            (row.content, row.checksum) = (Content::string(value, None), None);
        }
        world.write(0, "k", false, |_, _| Change::Keep);
        world.run_all();
        assert!(world.replicas[missed].rows.is_empty(), "one of two different copies was spread");
    }
}

#[test]
fn a_worker_that_keeps_no_checksums_causes_no_put() {
    let mut world = with_value();
    world.replicas[1].rows.values_mut().for_each(|row| row.checksum = None);
    let before = world.replicas[1].rows.clone();
    let kept = world.write(0, "k", false, |_, _| Change::Keep);
    world.run_all();
    assert!(kept.take().unwrap().is_ok());
    assert_eq!(world.replicas[1].rows, before);
}

#[test]
pub(super) fn a_put_that_a_replica_has_lost_lands_nowhere_after_the_fence() {
    let (mut world, mut late) = (with_value(), Vec::new());
    world.set(0, "k", "2000");
    world.run(|packet| {
        let is_late = to(1)(packet) || to(2)(packet);
        late.extend(is_late.then(|| packet.clone()));
        is_late
    });
    world.replicas[0].rows.clear();
    world.with(0, |core| core.renew_term(key("k").partition(), || ()));
    world.run_all();
    late.into_iter().for_each(|packet| world.deliver(packet));
    assert_eq!(text(&world.replicas[1].rows[&key("k")]), "1000");
}
