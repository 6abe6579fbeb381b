//! Tests of reads, writes and take-overs that another frontend overtakes.

use std::time::Duration;

use tercet_common::{
    Ballot, Content, Epoch, Incarnation, Promise, Refusal, ReplicaReply, ReplicaRequest, Term,
};

use super::world::{Answer, Packet, TUNING, World, key, text};
use crate::op::{Change, Found, OpError};

const KEY: &str = "k";

/// Starts a read at the first frontend while one replica alone holds a put of the second, so that the read
/// must write that version back. The write-back is held until the third frontend has written `by`. Returns
/// the world, the read's answer, and the ballot of that last write.
fn read_that_is_overtaken(by: Content) -> (World, Answer<Option<Found>>, Ballot) {
    let mut world = World::new(3);
    world.set(0, KEY, "v");
    world.run_all();
    world.set(1, KEY, "left");
    world.run(|packet| {
        matches!(packet, Packet::Request { worker: 1 | 2, request: ReplicaRequest::Put { .. }, .. })
    });
    let get = world.get(0, KEY);
    world.run_until(|packet| {
        matches!(packet, Packet::Request { frontend: 0, request: ReplicaRequest::Put { .. }, .. })
    });
    let held = std::mem::take(&mut world.wire);
    assert_eq!(held.len(), 3);
    let written = world.write(2, KEY, true, move |_, _| Change::Write(by.clone()));
    world.run_all();
    world.wire.extend(held);
    let written = written.take().unwrap().unwrap().ballot;
    (world, get, written)
}

#[test]
fn a_read_whose_put_was_written_over_reads_again() {
    let (mut world, get, written) = read_that_is_overtaken(Content::string("newer", None));
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(get.take().unwrap().unwrap().unwrap().row.ballot, written);
}

#[test]
fn a_read_whose_put_was_overwritten_by_a_collected_tombstone_reads_again() {
    let (mut world, get, tombstone) = read_that_is_overtaken(Content::Tombstone);
    for replica in &mut world.replicas {
        replica.rows.remove(&key(KEY));
        replica.gc_threshold = tombstone;
    }
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(get.take().unwrap().unwrap(), None);
}

#[test]
pub(super) fn a_read_behind_an_overwritten_put_sees_the_newer_value() {
    let mut world = World::new(2);
    let set = world.set(0, KEY, "v");
    let is_stored = |packet: &Packet| matches!(packet, Packet::Reply { reply: ReplicaReply::Stored, .. });
    world.run_until(is_stored);
    while !world.wire.iter().all(is_stored) {
        let at = world.wire.iter().position(|packet| !is_stored(packet)).unwrap();
        let packet = world.wire.remove(at);
        world.deliver(packet);
    }
    let late = std::mem::take(&mut world.wire);
    let newer = world.write(1, KEY, false, |_, _| Change::Write(Content::string("newer", None)));
    world.run_all();
    assert!(newer.take().unwrap().is_ok());
    // The owner has not heard yet that its put was stored, nor that somebody else came after it.
    let get = world.get(0, KEY);
    world.wire.extend(late);
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert!(set.take().unwrap().is_ok());
    assert_eq!(text(&get.take().unwrap().unwrap().unwrap().row), "newer");
}

#[test]
pub(super) fn only_changing_operations_are_uncertain_after_an_overwritten_put() {
    let mut world = World::new(3);
    world.set(1, KEY, "1");
    world.run_all();
    // Both wait for the first frontend to take the partition over, and then share a put.
    let (incr, _) = world.incr(0, KEY);
    let kept = world.write(0, KEY, false, |current, _| {
        assert!(current.is_some_and(|row| ["2", "7"].contains(&text(row).as_str())));
        Change::Keep
    });
    world.run(|packet| matches!(packet, Packet::Reply { reply: ReplicaReply::Stored, .. }));
    let set = world.set(2, KEY, "7");
    world.run_all();
    world.pass(Duration::from_secs(2), |_| false);
    let written = set.take().unwrap().unwrap().ballot;
    assert_eq!(incr.take().unwrap(), Err(OpError::Uncertain));
    assert_eq!(kept.take().unwrap().unwrap().ballot, written);
}

/// An operation must not answer with the version of an attempt that all replicas have refused.
#[test]
fn an_operation_whose_rewrite_was_refused_answers_the_version_that_stands() {
    const OTHER: &str = "{k}2";
    let mut world = World::new(2);
    world.set(0, "{k}1", "old");
    world.run_all();
    world.set(1, OTHER, "x");
    world.run(|packet| matches!(packet, Packet::Request { worker: 0, .. }));
    // One replica stores it, the others refuse it.
    let set = world.set(0, "{k}1", "new");
    world.run_until(|packet| {
        matches!(packet, Packet::Request { request: ReplicaRequest::Put { row }, .. }
            if row.key == key("{k}1") && row.ballot.term.n > 1)
    });
    let rewrite = std::mem::take(&mut world.wire);
    world.set(1, OTHER, "y");
    world.run_all();
    world.wire.extend(rewrite);
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    let written = set.take().unwrap().unwrap();
    assert_eq!(written.ballot, world.replicas[1].rows[&key("{k}1")].ballot);
    assert_eq!(text(&world.replicas[1].rows[&key("{k}1")]), "new");
}

/// A frontend without operations must stop bidding for a partition, or it could make a rival's reads run out
/// of time.
#[test]
fn a_frontend_without_work_leaves_a_partition_to_its_rival() {
    let mut world = World::new(1);
    let promised = Promise { epoch: Epoch(1), term: Term { n: 9, incarnation: Incarnation(200) } };
    world.replicas.iter_mut().for_each(|r| r.refusing = Some(Refusal::Promise { promised }));
    world.with(0, |core| core.take_over(key(KEY).partition()));
    let mut prepares = 0;
    world.pass(Duration::from_secs(5), |packet| {
        prepares +=
            u32::from(matches!(packet, Packet::Request { request: ReplicaRequest::Prepare { .. }, .. }));
        false
    });
    assert_eq!(prepares, 6, "one attempt in ignorance of that term, and one above it");
    assert_eq!(world.cores[0].next_timer(), None);
    world.replicas.iter_mut().for_each(|r| r.refusing = None);
    let set = world.set(0, KEY, "v");
    world.run_all();
    assert!(set.take().unwrap().is_ok());
}

/// A frontend whose only operation ran out of time between two attempts to take the partition over
/// from a rival.
fn gave_up() -> World {
    let mut world = World::new(1);
    let promised = Promise { epoch: Epoch(1), term: Term { n: 9, incarnation: Incarnation(200) } };
    world.replicas.iter_mut().for_each(|r| r.refusing = Some(Refusal::Promise { promised }));
    let set = world.set(0, KEY, "v");
    world.pass(TUNING.request_timeout, |_| false);
    assert_eq!(set.take().unwrap(), Err(OpError::NotTaken));
    world.replicas.iter_mut().for_each(|r| r.refusing = None);
    world
}

/// A frontend must not go on with a take-over after its operations have failed, because it would take the
/// partition from the frontend that has clients.
#[test]
fn a_frontend_whose_operations_gave_up_leaves_the_partition_to_its_rival() {
    let mut world = gave_up();
    let mut sent = 0;
    world.pass(Duration::from_secs(5), |_| {
        sent += 1;
        false
    });
    assert_eq!(sent, 0);
    assert_eq!(world.cores[0].next_timer(), None);
}

/// A new operation must not wait out the backoff of earlier ones that have given up, or it could run out of
/// time.
#[test]
fn a_new_operation_does_not_inherit_the_backoff_of_failed_ones() {
    let mut world = gave_up();
    let set = world.set(0, KEY, "w");
    world.run_all();
    assert!(set.take().unwrap().is_ok());
}

#[test]
fn the_pause_between_take_overs_fits_into_a_short_timeout() {
    let step = Duration::from_millis(50);
    for refused_writes in 20..40 {
        let mut world = World::new(1);
        world.cores[0].tuning.request_timeout = 4 * step;
        let promised = Promise { epoch: Epoch(1), term: Term { n: 9, incarnation: Incarnation(200) } };
        world.replicas.iter_mut().for_each(|r| r.refusing = Some(Refusal::Promise { promised }));
        for _ in 0..refused_writes {
            world.set(0, KEY, "v");
            world.pass(step, |_| false);
        }
        world.replicas.iter_mut().for_each(|r| r.refusing = None);
        let set = world.set(0, KEY, "w");
        world.pass(4 * step, |_| false);
        assert!(set.take().unwrap().is_ok(), "after {refused_writes} writes");
    }
}

#[test]
fn a_take_over_refused_for_an_unknown_term_is_retried_at_once() {
    let mut world = World::new(2);
    world.set(1, KEY, "v");
    world.run_all();
    let set = world.set(0, KEY, "w");
    world.run_all();
    assert!(set.take().unwrap().is_ok());
}

#[test]
fn an_owner_reports_when_a_rival_may_have_written() {
    let mut world = World::new(2);
    for (frontend, had_rival) in [(0, false), (0, false), (1, true), (0, true), (0, false)] {
        let set = world.set(frontend, "k", "v");
        world.run_all();
        world.pass(Duration::from_secs(1), |_| false);
        assert!(set.is_given());
        assert_eq!(std::mem::take(&mut world.cores[frontend].out.side_effects).had_rival, had_rival);
    }
}

/// Only worker 0 has a write of `k`, and worker 2 is out of reach.
fn with_uncertain_write() -> World {
    let mut world = World::new(1);
    let set = world.set(0, "k", "v");
    world.pass(Duration::from_secs(10), |packet| {
        matches!(packet, Packet::Request { worker: 1 | 2, request: ReplicaRequest::Put { .. }, .. })
    });
    assert!(set.take().unwrap().is_err());
    world.with(0, |core| core.peer(2, false));
    world
}

#[test]
fn an_uncertain_write_is_reported_when_it_surfaces() {
    let mut world = with_uncertain_write();
    let get = world.get(0, "k");
    world.pass(Duration::from_secs(1), |_| false);
    assert!(get.take().unwrap().unwrap().is_some());
    assert_eq!(world.cores[0].out.side_effects.doubtful, [key("k")]);
    assert!(world.cores[0].out.in_doubt_bases.contains(&key("k")));
}

#[test]
fn an_uncertain_write_is_reported_again_while_it_is_written_back() {
    let mut world = with_uncertain_write();
    let _under_way = (world.get(0, "k"), world.set(0, "other", "v"));
    world.pass(Duration::from_millis(300), |packet| {
        matches!(packet, Packet::Request { request: ReplicaRequest::Put { .. }, .. })
    });
    world.cores[0].out.in_doubt_bases.clear();
    world.cores[0].repeat_in_doubt_bases();
    assert_eq!(world.cores[0].out.in_doubt_bases, [key("k")]);
}
