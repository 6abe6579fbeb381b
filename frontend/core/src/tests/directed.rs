//! Tests of the core that each check one rule, with a fixed order of messages.

use std::sync::mpsc;
use std::time::Duration;

use tercet_common::{Content, Database, PartitionId, Refusal, ReplicaRequest, UnixMillis};

use super::super::Missed;
use super::world::{Packet, TUNING, World, key, text, to};
use crate::CallOutcome;
use crate::op::{Busy, Change, OpError, ReadLevel};

#[test]
fn a_blind_set_is_acknowledged_by_two_and_reaches_the_third() {
    let mut world = World::new(1);
    let answer = world.set(0, "k", "v");
    world.run(to(2));
    let written = answer.take().unwrap().unwrap();
    assert_eq!(written.synchronous.iter().map(|w| w.as_str()).collect::<Vec<_>>(), ["w1", "w2"]);
    assert_eq!(written.asynchronous.unwrap().as_str(), "w3");
    let found = world.get(0, "k");
    world.run_all();
    assert_eq!(text(&found.take().unwrap().unwrap().unwrap().row), "v");
}

/// The core must know which replicas have unanswered writes, because a count prefers a replica that has all
/// acknowledged ones.
#[test]
fn replicas_with_unanswered_writes_are_reported() {
    let mut world = World::new(1);
    let answer = world.set(0, "k", "v");
    let mut held = Vec::new();
    world.run(|packet| {
        to(2)(packet) && {
            held.push(packet.clone());
            true
        }
    });
    assert!(answer.take().unwrap().is_ok());
    let behind: Vec<_> = world.cores[0].being_written().collect();
    assert_eq!(behind, [(key("k").partition(), 2)]);
    world.wire.extend(held);
    world.run_all();
    assert_eq!(world.cores[0].being_written().count(), 0);
}

/// A worker's timeout grows with its unanswered bytes. Otherwise fifty clients that each store a mebibyte on slow
/// disks would make healthy workers count as dead.
#[test]
fn a_workers_timeout_grows_with_its_unanswered_bytes() {
    let mut world = World::new(1);
    world.with(0, |core| PartitionId::all().for_each(|id| core.take_over(id)));
    world.run_all();
    let value = "v".repeat(TUNING.value_bytes_max);
    let sets: Vec<_> = (0..32).map(|n| world.set(0, &format!("k{n}"), &value)).collect();
    let at_work = std::mem::take(&mut world.wire);
    assert!(at_work.len() > 64);
    world.pass(TUNING.replica_timeout * 4, |_| false);
    world.wire = at_work;
    world.run_all();
    sets.into_iter().for_each(|set| drop(set.take().unwrap().unwrap()));
    let ended = &world.cores[0].out.ended;
    assert!(ended.iter().all(|ended| ended.outcome == CallOutcome::Ok), "nothing was given up");
    assert_eq!(world.cores[0].in_flight(), (0, 0, 0));
    world.cores[0].check_invariants();
}

#[test]
fn a_dead_replica_costs_no_error() {
    let mut world = World::new(1);
    world.with(0, |core| core.peer(0, false));
    let set = world.set(0, "k", "v");
    let get = world.get(0, "k");
    world.run_all();
    assert!(set.take().unwrap().is_ok());
    assert_eq!(get.take().unwrap().unwrap().unwrap().source.as_str(), "w2");
}

/// A put needs only two answers, so its copy for the slowest replica is deferred. That replica can then gather its
/// copies in large commits.
#[test]
fn a_put_to_the_slowest_replica_is_deferred() {
    let mut world = World::new(1);
    world.set(0, "k", "v");
    world.run_all();
    assert_eq!(std::mem::take(&mut world.deferred_to), [2]);
    for _ in 0..100 {
        let set = world.set(0, "k", "v");
        let (late, soon) = std::mem::take(&mut world.wire).into_iter().partition(to(1));
        world.wire = soon;
        world.run_all();
        assert!(set.take().unwrap().is_ok());
        world.wire = late;
        world.run_all();
        world.pass(Duration::from_millis(10), |_| true);
    }
    assert_eq!(world.deferred_to.last(), Some(&1), "it was outrun again and again");
    world.deferred_to.clear();
    world.with(0, |core| core.peer(0, false));
    world.set(0, "k", "v");
    assert!(world.deferred_to.is_empty(), "both others are needed");
}

/// Large reads can make a worker's queue long. If the calls in it timed out and were repeated, healthy workers would
/// come to count as dead.
#[test]
fn a_queued_call_does_not_time_out_while_its_worker_answers_others() {
    let mut world = World::new(1);
    world.set(0, "slow", "v");
    world.set(0, "other", "v");
    world.run_all();
    let timeouts = |world: &World| {
        world.cores[0].out.ended.iter().filter(|ended| ended.outcome == CallOutcome::Timeout).count()
    };
    let slow = world.get(0, "slow");
    let in_line = std::mem::take(&mut world.wire);
    for _ in 0..12 {
        world.get(0, "other");
        world.run_all();
        world.pass(Duration::from_millis(100), |_| false);
    }
    assert_eq!(timeouts(&world), 0);
    world.wire = in_line;
    world.run_all();
    assert_eq!(text(&slow.take().unwrap().unwrap().unwrap().row), "v");

    // Calls to a worker that answers nothing still time out, and in the end so does a call that the worker never
    // gets to.
    world.get(0, "slow");
    world.wire.clear();
    world.pass(TUNING.replica_timeout * 2, |_| true);
    assert!(timeouts(&world) > 0);
}

#[test]
fn with_one_replica_left_a_write_is_refused_and_not_applied() {
    let mut world = World::new(1);
    world.set(0, "k", "old");
    world.run_all();
    world.with(0, |core| [1, 2].into_iter().for_each(|w| core.peer(w, false)));
    let set = world.set(0, "k", "new");
    let get = world.get(0, "k");
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(set.take().unwrap(), Err(OpError::NoQuorum { needed: 2, available: 1 }));
    assert_eq!(get.take().unwrap(), Err(OpError::ReadUnavailable));
    assert!(world.replicas.iter().all(|r| text(&r.rows[&key("k")]) == "old"));
}

#[test]
pub(super) fn a_put_that_only_one_replica_stored_is_uncertain() {
    let mut world = World::new(1);
    world.set(0, "k", "old");
    world.run_all();
    let set = world.set(0, "k", "new");
    let cut = |packet: &Packet| matches!(packet, Packet::Request { worker: 1 | 2, .. });
    world.run(cut);
    world.pass(Duration::from_secs(6), cut);
    assert_eq!(set.take().unwrap(), Err(OpError::Uncertain));
}

#[test]
fn a_lost_acknowledgement_is_asked_for_again_under_the_same_ballot() {
    let mut world = World::new(1);
    let set = world.set(0, "k", "v");
    // Every put arrives; its first acknowledgements do not.
    let mut acks = 0;
    world.run(|packet| {
        let ack = matches!(packet, Packet::Reply { reply: tercet_common::ReplicaReply::Stored, .. });
        acks += u32::from(ack);
        ack
    });
    assert_eq!((acks, set.is_given()), (3, false));
    let first = world.replicas[0].rows[&key("k")].ballot;
    world.pass(Duration::from_secs(2), |_| false);
    assert_eq!(set.take().unwrap().unwrap().ballot, first);
}

#[test]
fn busy_replicas_make_a_write_busy_and_not_applied() {
    let mut world = World::new(1);
    world.set(0, "k", "old");
    world.run_all();
    world.replicas.iter_mut().for_each(|r| r.refusing = Some(Refusal::Busy));
    let set = world.set(0, "k", "new");
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(set.take().unwrap(), Err(OpError::Busy(Busy::Workers)));
}

#[test]
fn operations_on_a_hot_key_share_puts() {
    let mut world = World::new(1);
    let answers: Vec<_> = (0..100).map(|_| world.incr(0, "k")).collect();
    let mut puts = 0;
    world.run(|packet| {
        puts += u32::from(matches!(packet, Packet::Request { request: ReplicaRequest::Put { .. }, .. }));
        false
    });
    let made: Vec<i64> = answers.iter().map(|(_, made)| *made.lock().unwrap()).collect();
    assert!(answers.iter().all(|(answer, _)| answer.take().unwrap().is_ok()));
    assert_eq!(made, (1..=100).collect::<Vec<_>>());
    assert!(puts <= 6, "{puts} puts to three replicas");
}

#[test]
fn a_read_behind_a_write_on_the_same_key_sees_it() {
    let mut world = World::new(1);
    world.set(0, "k", "old");
    world.run_all();
    let set = world.set(0, "k", "new");
    let get = world.get(0, "k");
    world.run_all();
    assert!(set.take().unwrap().is_ok());
    assert_eq!(text(&get.take().unwrap().unwrap().unwrap().row), "new");
}

#[test]
fn a_version_that_only_a_minority_holds_is_rewritten_before_it_is_answered() {
    let mut world = World::new(2);
    world.set(0, "k", "old");
    world.run_all();
    world.set(0, "k", "new");
    world.run(|packet| matches!(packet, Packet::Request { worker: 1 | 2, .. }));
    // The other frontend reads while the writer is gone and the third replica is out of reach.
    world.with(1, |core| core.peer(2, false));
    let get = world.get(1, "k");
    world.run_all();
    let row = get.take().unwrap().unwrap().unwrap().row;
    assert_eq!(text(&row), "new");
    assert_eq!(
        (*row).clone().with_checksum(),
        world.replicas[1].rows[&key("k")],
        "the version that stands now, not the one it replaced"
    );
}

/// A call to a worker that answers others may stay open for longer than a command may take.
#[test]
fn nothing_waits_for_a_slow_replica_although_another_has_missed_a_write() {
    for (slow, stale) in (0..3).flat_map(|slow| (0..3).map(move |stale| (slow, stale))) {
        let mut world = World::new(1);
        for name in ["read", "changed"] {
            world.set(0, name, "41");
            world.run(to(stale));
        }
        let (get, (incr, made)) = (world.get(0, "read"), world.incr(0, "changed"));
        world.pass(TUNING.replica_timeout, to(slow));
        assert!(get.is_given() && incr.is_given(), "slow: {slow}, stale: {stale}");
        assert_eq!(text(&get.take().unwrap().unwrap().unwrap().row), "41");
        assert_eq!(*made.lock().unwrap(), 42);
    }
}

#[test]
pub(super) fn a_version_that_only_a_minority_holds_is_not_passed_on_as_chosen() {
    let mut world = World::new(2);
    world.set(0, "k", "old");
    world.run_all();
    world.set(1, "k", "left");
    world.run(|packet| {
        matches!(packet, Packet::Request { worker: 1 | 2, request: ReplicaRequest::Put { .. }, .. })
    });
    let get = world.get(0, "k");
    let mut passed_on = 0;
    world.run(|packet| {
        passed_on +=
            u32::from(matches!(packet, Packet::Request { request: ReplicaRequest::Replicate { .. }, .. }));
        false
    });
    assert_eq!(text(&get.take().unwrap().unwrap().unwrap().row), "left");
    assert_eq!(passed_on, 0, "it is put under a fresh ballot");
}

#[test]
fn a_stale_replica_that_a_read_sees_is_repaired() {
    let mut world = World::new(2);
    world.set(0, "k", "old");
    world.run_all();
    world.set(0, "k", "new");
    world.run(to(0));
    assert_eq!(text(&world.replicas[0].rows[&key("k")]), "old");
    let get = world.get(1, "k");
    world.run_all();
    assert_eq!(text(&get.take().unwrap().unwrap().unwrap().row), "new");
    assert_eq!(text(&world.replicas[0].rows[&key("k")]), "new");
    let row = |n: usize| world.replicas[n].rows[&key("k")].clone();
    assert_eq!(row(0), row(1), "repair re-sends the original version");
}

#[test]
fn a_deposed_owner_does_not_answer_from_memory() {
    let mut world = World::new(2);
    world.set(0, "k", "1");
    world.run_all();
    let (first, _) = world.incr(1, "k");
    world.run_all();
    assert!(first.take().unwrap().is_ok());
    // SETNX by the first frontend, whose term is over: it must see the key as it is now.
    let (saw, seen) = mpsc::channel();
    let keep = world.write(0, "k", false, move |current, _| {
        saw.send(current.map(text)).unwrap();
        Change::Keep
    });
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(keep.take().unwrap().unwrap().ballot.term.incarnation.0, 101);
    assert_eq!(seen.try_iter().last().flatten().as_deref(), Some("2"));
}

#[test]
fn a_takeover_in_between_costs_the_client_no_error() {
    let mut world = World::new(2);
    world.set(0, "k", "1");
    world.run_all();
    let (other, _) = world.incr(1, "k");
    world.run_all();
    assert!(other.take().unwrap().is_ok());
    let (answer, made) = world.incr(0, "k");
    world.run_all();
    world.pass(Duration::from_secs(2), |_| false);
    assert!(answer.take().unwrap().is_ok());
    assert_eq!(*made.lock().unwrap(), 3);
}

#[test]
pub(super) fn an_expired_value_is_absent_once_its_tombstone_is_acknowledged() {
    let mut world = World::new(1);
    let at = UnixMillis(world.wall.0 + 1_000);
    let content = Content::string("v", Some(at));
    world.write(0, "k", true, move |_, _| Change::Write(content.clone()));
    world.run_all();
    world.wall = at;
    let get = world.get(0, "k");
    world.run_all();
    assert!(get.take().unwrap().unwrap().is_some(), "it is there in its last millisecond");
    world.wall.0 += 1;
    let get = world.get(0, "k");
    world.run(|packet| matches!(packet, Packet::Request { request: ReplicaRequest::Put { .. }, .. }));
    assert!(!get.is_given(), "not before the tombstone is durable");
    assert!(world.cores[0].out.side_effects.expired.is_empty());
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(world.cores[0].out.side_effects.expired, [key("k")]);
    assert_eq!(get.take().unwrap().unwrap(), None);
    // An owner whose clock is behind does not bring it back.
    world.wall = UnixMillis(at.0 - 500);
    let get = world.get(0, "k");
    world.run_all();
    assert_eq!(get.take().unwrap().unwrap(), None);
}

/// The owner tells the operations behind such a write that the key is absent, so no frontend with a slower clock may
/// find the value.
#[test]
fn a_value_written_after_its_expiry_is_absent_for_every_clock() {
    let mut world = World::new(1);
    let at = UnixMillis(world.wall.0 - 1);
    let content = Content::string("v", Some(at));
    world.write(0, "k", true, move |_, _| Change::Write(content.clone()));
    world.run_all();
    world.wall = UnixMillis(at.0 - 500);
    let get = world.get(0, "k");
    world.run_all();
    assert_eq!(get.take().unwrap().unwrap(), None);
}

#[test]
fn a_write_that_a_replica_missed_is_reported_after_its_acknowledgement() {
    let mut world = World::new(1);
    let set = world.set(0, "k", "v");
    // The third replica's call is lost, which shows only after the write was acknowledged.
    world.run(to(2));
    assert!(set.take().unwrap().is_ok());
    assert_eq!(world.cores[0].out.missed, []);
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(std::mem::take(&mut world.cores[0].out.missed), [(2, Missed::Key(key("k")))]);
    // It is known to be out of reach, and is not even asked.
    world.with(0, |core| core.peer(1, false));
    world.set(0, "k", "w");
    world.run_all();
    assert_eq!(std::mem::take(&mut world.cores[0].out.missed), [(1, Missed::Key(key("k")))]);
    world.with(0, |core| core.peer(1, true));
    let all = world.read(0, "k", ReadLevel::All);
    world.run_all();
    assert_eq!(text(&all.take().unwrap().unwrap().unwrap().row), "w");
    assert!(world.replicas.iter().all(|replica| text(&replica.rows[&key("k")]) == "w"));
}

/// A key must not count as repaired merely because it was read: a repair that fails is reported as missed again.
#[test]
fn a_lost_repair_is_reported_as_missed() {
    let mut world = World::new(1);
    let is_repair =
        |packet: &Packet| matches!(packet, Packet::Request { request: ReplicaRequest::Replicate { .. }, .. });
    world.set(0, "k", "v");
    world.run(to(2));
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(std::mem::take(&mut world.cores[0].out.missed), [(2, Missed::Key(key("k")))]);
    world.read(0, "k", ReadLevel::All);
    world.pass(Duration::from_secs(1), is_repair);
    assert_eq!(std::mem::take(&mut world.cores[0].out.missed), [(2, Missed::Key(key("k")))]);
    world.read(0, "k", ReadLevel::All);
    world.run_until(is_repair);
    assert!(world.cores[0].is_repairing_in(key("k").partition()));
    assert!(!world.cores[0].is_repairing_in(key("other").partition()));
    world.replicas[2].refusing = Some(Refusal::NotMember);
    world.run_all();
    let partition = key("k").partition();
    assert_eq!(std::mem::take(&mut world.cores[0].out.missed), [(2, Missed::Unrepaired(partition))]);
    let clock = tercet_common::VectorClock::new();
    world.with(0, |core| core.repair_flush(2, partition, tercet_common::Ballot::ZERO, clock));
    world.run_all();
    assert_eq!(std::mem::take(&mut world.cores[0].out.missed), [(2, Missed::UncertainFlush(partition))]);
}

#[test]
fn a_flush_that_a_replica_missed_is_repaired_whoever_owns_the_partition_then() {
    let mut world = World::new(2);
    world.set(0, "k", "v");
    world.run_all();
    let partition = key("k").partition();
    world.with(0, |core| core.flush(partition, Box::new(|result| assert_eq!(result, Ok(())))));
    world.run(to(2));
    world.set(1, "other{k}", "v");
    world.run_all();
    let missed = std::mem::take(&mut world.cores[0].out.missed);
    let [(2, Missed::Flush { partition, ballot, clock })] = missed.as_slice() else { panic!("{missed:?}") };
    world.with(0, |core| core.repair_flush(2, *partition, *ballot, clock.clone()));
    world.run_all();
    let get =
        tercet_common::ReplicaRequest::Get { epoch: tercet_common::Epoch(1), key: key("k"), digest: false };
    let tercet_common::ReplicaReply::Version(held) = world.replicas[2].handle(get) else { panic!() };
    assert_eq!((held.ballot, held.row), (*ballot, None));
}

#[test]
fn operations_that_share_a_put_answer_different_versions() {
    let mut world = World::new(1);
    world.set(0, "k", "first");
    let (a, get, b) = (world.set(0, "k", "a"), world.get(0, "k"), world.set(0, "k", "b"));
    world.run_all();
    let [a, b] = [a, b].map(|answer| answer.take().unwrap().unwrap().ballot);
    let stored = world.replicas[0].rows[&key("k")].ballot;
    assert_eq!((b, a < b), (stored, true), "a's version must not pass for the one that stands");
    assert_eq!(get.take().unwrap().unwrap().unwrap().row.ballot, a);
}

#[test]
fn an_update_behind_an_oversized_blind_write_sees_the_stored_value() {
    let mut world = World::new(2);
    world.set(1, "k", "41");
    world.run_all();
    // Both wait for the other frontend to take the partition over, and then go together.
    let big = world.set(0, "k", &"x".repeat(TUNING.value_bytes_max + 1));
    let (incr, made) = world.incr(0, "k");
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(
        big.take().unwrap(),
        Err(OpError::ValueTooLarge { len: TUNING.value_bytes_max + 1, max: TUNING.value_bytes_max })
    );
    assert!(incr.take().unwrap().is_ok());
    assert_eq!(*made.lock().unwrap(), 42);
}

#[test]
fn a_value_over_the_limit_fails_alone() {
    let mut world = World::new(1);
    let set = world.set(0, "k", "small");
    let big = world.set(0, "k", &"x".repeat(TUNING.value_bytes_max + 1));
    let get = world.get(0, "k");
    world.run_all();
    assert!(set.take().unwrap().is_ok());
    assert_eq!(
        big.take().unwrap(),
        Err(OpError::ValueTooLarge { len: TUNING.value_bytes_max + 1, max: TUNING.value_bytes_max })
    );
    assert_eq!(text(&get.take().unwrap().unwrap().unwrap().row), "small");
}

#[test]
fn no_queue_call_or_timer_remains_after_all_operations_end() {
    let mut world = World::new(1);
    for n in 0..50 {
        world.set(0, &format!("k{n}"), "v");
        world.incr(0, "hot");
        world.get(0, &format!("k{}", n / 2));
    }
    world.run(|packet| matches!(packet, Packet::Request { worker: 2, .. }));
    world.pass(Duration::from_secs(10), |_| false);
    assert_eq!(world.cores[0].in_flight(), (0, 0, 0));
    assert_eq!(world.cores[0].next_timer(), None);
}

#[test]
fn a_replica_is_behind_until_it_has_answered_its_repair() {
    let mut world = World::new(1);
    world.set(0, "k", "v");
    world.pass(Duration::from_secs(3), to(0));
    let get = world.read(0, "k", ReadLevel::All);
    world.run_until(|_| get.is_given());
    assert_eq!(world.cores[0].being_written().collect::<Vec<_>>(), [(key("k").partition(), 0)]);
}

#[test]
fn hidden_keys_expire_while_the_expiry_of_clients_keys_is_suspended() {
    for mut world in [World::new(1), World::caching(1)] {
        world.is_expiry_suspended = true;
        let (script, began) = (key("k").within(Database::SCRIPTS), world.wall);
        let content = Content::string("v", Some(UnixMillis(began.0 + 1_000)));
        let client_content = content.clone();
        world.write(0, "k", true, move |_, _| Change::Write(client_content.clone()));
        world.write_key(0, script.clone(), true, move |_, now| {
            assert_eq!(now, began);
            Change::Write(content.clone())
        });
        world.run_all();
        world.wall.0 += 2_000;
        let reads = [key("k"), script.clone()].map(|key| world.read_key(0, key, ReadLevel::Quorum));
        world.pass(Duration::from_secs(1), |_| false);
        assert_eq!(reads.map(|read| read.take().unwrap().unwrap().is_some()), [true, false]);
        assert_eq!(world.cores[0].out.side_effects.expired, [script]);
    }
}
