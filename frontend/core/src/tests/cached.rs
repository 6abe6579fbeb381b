//! Tests of reads from the owner cache, and of their read-index checks.

use std::assert_matches;
use std::time::Duration;

use tercet_common::{Content, ReplicaReply, ReplicaRequest, UnixMillis};

use super::world::{Answer, Packet, World, key, text, to};
use crate::op::{Change, Found, Op, ReadLevel, ReadOp};

const KEY: &str = "k";

/// A summary of the requests in flight.
pub(super) fn asked(world: &World) -> Vec<&'static str> {
    let name = |packet: &Packet| match packet {
        Packet::Request { request: ReplicaRequest::Promises { .. }, .. } => "promises",
        Packet::Request { request: ReplicaRequest::Get { .. }, .. } => "get",
        Packet::Request { request: ReplicaRequest::GetForWrite { .. }, .. } => "get-for-write",
        Packet::Request { request: ReplicaRequest::Put { .. }, .. } => "put",
        Packet::Request { .. } => "other",
        Packet::Reply { .. } => "reply",
    };
    world.wire.iter().map(name).collect()
}

pub(super) fn seen(answer: &Answer<Option<Found>>) -> Option<String> {
    answer.take().expect("answered").expect("no error").map(|found| text(&found.row))
}

fn promises_reply(packet: &Packet) -> bool {
    matches!(packet, Packet::Reply { reply: ReplicaReply::Promises(_), .. })
}

#[test]
fn a_cached_version_is_answered_once_a_quorum_reports_no_higher_promise() {
    let mut world = World::caching(1);
    world.set(0, KEY, "v");
    world.run_all();
    let get = world.get(0, KEY);
    assert_eq!(asked(&world), ["promises"; 2], "who is not needed is spared");
    world.run_until(promises_reply);
    let late = world.wire.split_off(1);
    world.run_all();
    assert!(!get.is_given(), "one is not enough");
    world.wire = late;
    world.run_until(|_| get.is_given());
    let found = get.take().unwrap().unwrap().unwrap();
    assert_eq!(text(&found.row), "v");
    assert!(["w1", "w2"].contains(&found.source.as_str()), "who acknowledged it");
    world.run_all();
    assert_eq!(world.cores[0].in_flight(), (0, 0, 0));
}

#[test]
fn reads_cache_both_values_and_absence() {
    let mut world = World::caching(2);
    world.set(0, KEY, "v");
    world.run_all();
    // The other frontend owns the partition from now on, and knows nothing of the key.
    for name in [KEY, "{k}none"] {
        world.with(1, |core| core.take_over(key(KEY).partition()));
        world.run_all();
        let first = world.get(1, name);
        assert_eq!(asked(&world), ["get"; 2]);
        world.run_all();
        let second = world.get(1, name);
        assert_eq!(asked(&world), ["promises"; 2]);
        world.run_all();
        assert_eq!(seen(&first), seen(&second));
    }
}

#[test]
fn reads_that_come_together_share_a_round() {
    let mut world = World::caching(1);
    let names: Vec<String> = (0..40).map(|n| format!("k{n}")).collect();
    for name in &names {
        world.set(0, name, name);
    }
    world.run_all();
    let gets: Vec<_> = names.iter().map(|name| world.get(0, name)).collect();
    // One for the first, and one for all that come while it is under way.
    assert_eq!(asked(&world), ["promises"; 2]);
    world.run_until(|_| gets[0].is_given());
    world.run_all();
    for (name, get) in names.iter().zip(&gets) {
        assert_eq!(seen(get).as_ref(), Some(name));
    }
    assert_eq!((world.cores[0].out.counts.cached, world.cores[0].out.counts.unproven), (40, 0));
}

/// The first replica does not hear of the take-over, and its word alone must not prove a cached read.
#[test]
pub(super) fn a_deposed_owner_does_not_answer_from_its_cache() {
    let mut world = World::caching(2);
    world.set(0, KEY, "old");
    world.run_all();
    world.get(0, KEY);
    world.run_all();
    let newer = world.set(1, KEY, "new");
    world.run(to(0));
    assert!(newer.take().unwrap().is_ok());
    let get = world.get(0, KEY);
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(seen(&get).as_deref(), Some("new"));
}

/// A put of the earlier owner lands at a replica that missed the take-over, after the key was read there. So
/// that read must not be cached.
#[test]
pub(super) fn a_read_from_a_replica_that_has_not_promised_is_not_cached() {
    let mut world = World::caching(2);
    world.set(1, KEY, "old");
    world.run_all();
    let put = world.set(1, KEY, "new");
    let (late, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut world.wire).into_iter().partition(to(0));
    world.wire = rest;
    world.run(to(1));
    world.with(0, |core| core.take_over(key(KEY).partition()));
    world.run(to(0));
    // With the third replica away, the first one has to be asked.
    world.with(0, |core| core.peer(2, false));
    let before = world.get(0, KEY);
    world.run_all();
    assert_eq!(seen(&before).as_deref(), Some("old"));
    world.with(0, |core| core.peer(2, true));
    world.wire = late;
    world.run_all();
    assert!(put.take().unwrap().is_ok(), "the first and the third have it");
    let after = world.get(0, KEY);
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(seen(&after).as_deref(), Some("new"));
}

/// A broken link erases the worker's reported promises, so its earlier answer must not count as a report of
/// no higher promise.
#[test]
fn a_report_from_before_a_lost_link_proves_nothing() {
    let mut tried = 0;
    for missing in 0..3 {
        let mut world = World::caching(2);
        world.set(0, KEY, "old");
        world.run_all();
        let newer = world.set(1, KEY, "new");
        world.run(to(missing));
        assert!(newer.take().unwrap().is_ok());
        let get = world.get(0, KEY);
        let (late, first): (Vec<_>, Vec<_>) =
            std::mem::take(&mut world.wire).into_iter().partition(to(missing));
        let [Packet::Request { worker, .. }] = first[..] else { continue };
        if late.is_empty() {
            continue;
        }
        tried += 1;
        world.wire = first;
        world.run_all();
        world.with(0, |core| core.link_lost(worker));
        world.wire = late;
        world.run_all();
        world.pass(Duration::from_secs(1), |_| false);
        assert_eq!(seen(&get).as_deref(), Some("new"));
    }
    assert!(tried > 0);
}

/// Unlike a prepare, a put is acknowledged although puts that were accepted earlier have not ended. Those may
/// be an earlier owner's, and become chosen only afterwards.
#[test]
fn an_acknowledged_put_does_not_prove_that_older_puts_have_ended() {
    let mut world = World::caching(2);
    world.set(0, KEY, "old");
    world.run_all();
    // The second replica accepts the put and is slow, the third stores it, and the request to the first is
    // lost.
    let put = world.set(0, KEY, "new");
    let call = world.wire.iter().find_map(|packet| match packet {
        Packet::Request { worker: 1, call, request: ReplicaRequest::Put { row }, .. } => {
            Some((*call, row.clone()))
        }
        _ => None,
    });
    let (call, row) = call.unwrap();
    world.run(|packet| to(0)(packet) || to(1)(packet));
    let other = world.set(1, "{k}other", "v");
    let is_prepared =
        |packet: &Packet| matches!(packet, Packet::Reply { reply: ReplicaReply::Prepared { .. }, .. });
    world.run_until(is_prepared);
    let held = world.wire.iter().position(is_prepared).map(|first| world.wire.remove(first + 1)).unwrap();
    assert!(is_prepared(&held), "that of the second, which waits for what it accepted");
    world.run(|packet| matches!(packet, Packet::Reply { frontend: 0, .. }));
    assert!(other.take().unwrap().is_ok());
    let before = world.get(1, KEY);
    world.run_all();
    assert_eq!(seen(&before).as_deref(), Some("old"));
    world.replicas[1].rows.insert(key(KEY), row);
    world.wire.push(Packet::Reply { frontend: 0, call, reply: ReplicaReply::Stored });
    world.run_all();
    assert!(put.take().unwrap().is_ok(), "the second and the third have it");
    let after = world.get(1, KEY);
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(seen(&after).as_deref(), Some("new"));
}

/// The first replica was away during the take-over, so a read avoids it in order to get a result that can be
/// cached.
#[test]
fn reads_prefer_replicas_that_answered_the_prepare() {
    let mut world = World::caching(1);
    world.with(0, |core| core.peer(0, false));
    world.with(0, |core| core.take_over(key(KEY).partition()));
    world.run_all();
    world.with(0, |core| core.peer(0, true));
    world.get(0, KEY);
    assert!(!world.wire.iter().any(to(0)));
    world.run_all();
    world.get(0, KEY);
    assert_eq!(asked(&world), ["promises"; 2], "cached");
    world.run_all();
}

/// A rival's prepare reached one replica only, and the rival is gone.
#[test]
fn one_replica_with_a_higher_promise_is_left_out_of_read_index_checks() {
    let mut world = World::caching(2);
    world.set(0, KEY, "v");
    world.run_all();
    world.with(1, |core| core.take_over(key(KEY).partition()));
    world.run(|packet| to(0)(packet) || to(1)(packet));
    for _ in 0..6 {
        let get = world.get(0, KEY);
        world.run_all();
        world.pass(Duration::from_millis(100), |_| false);
        assert_eq!(seen(&get).as_deref(), Some("v"));
    }
    let counts = world.cores[0].out.counts;
    assert!(counts.unproven <= 1 && counts.cached >= 5, "{counts:?}");
}

#[test]
fn a_read_goes_behind_a_write_that_is_under_way() {
    let mut world = World::caching(1);
    world.set(0, KEY, "old");
    world.run_all();
    world.set(0, KEY, "new");
    let get = world.get(0, KEY);
    assert_eq!(asked(&world), ["put"; 3]);
    world.run_all();
    assert_eq!(seen(&get).as_deref(), Some("new"));
}

/// Keys are looked up a moment after their reads have come.
#[test]
fn a_read_queues_behind_operations_that_arrive_before_its_lookup() {
    let mut world = World::caching(1);
    world.set(0, KEY, "v");
    world.run_all();
    let get = Answer::default();
    let given = get.clone();
    let read = ReadOp {
        key: key(KEY),
        level: ReadLevel::Quorum,
        whole: true,
        done: Box::new(move |result| given.give(result)),
    };
    world.with(0, |core| {
        core.submit(Op::Read(read));
        core.rewrite(key(KEY), Box::new(|result| assert_eq!(result, Ok(()))));
    });
    assert!(!asked(&world).contains(&"promises"));
    world.run_all();
    assert_eq!(seen(&get).as_deref(), Some("v"));
}

#[test]
fn flushes_and_ring_changes_invalidate_the_cache() {
    let mut world = World::caching(1);
    let id = key(KEY).partition();
    world.set(0, KEY, "v");
    world.run_all();
    world.with(0, |core| core.flush(id, Box::new(|result| assert_eq!(result, Ok(())))));
    let during = world.get(0, KEY);
    assert!(!asked(&world).contains(&"promises"), "a replica may have it already");
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert!(during.is_given());
    let after = world.get(0, KEY);
    world.run_all();
    assert_eq!(seen(&after), None);

    world.set(0, KEY, "w");
    world.run_all();
    let group = super::super::Group::stable(tercet_common::Epoch(2), [0, 1, 2]);
    world.with(0, |core| core.reconfigure(id, group));
    world.run_all();
    let get = world.get(0, KEY);
    assert_eq!(asked(&world), ["get"; 2]);
    world.run_all();
    assert_eq!(seen(&get).as_deref(), Some("w"));
}

#[test]
fn an_uncertain_put_leaves_no_cached_version() {
    let mut world = World::caching(1);
    world.set(0, KEY, "old");
    world.run_all();
    let set = world.set(0, KEY, "new");
    // Only the third replica stores the put, and the frontend does not hear of it.
    world.run(|packet| !to(2)(packet));
    world.pass(Duration::from_secs(6), |packet| !to(2)(packet));
    assert!(set.take().unwrap().is_err());
    let get = world.get(0, KEY);
    world.pass(Duration::from_secs(2), |_| false);
    let first = seen(&get);
    let again = world.get(0, KEY);
    world.run_all();
    assert_eq!(seen(&again), first);
}

#[test]
fn a_late_read_index_check_falls_back_to_the_replicas() {
    let mut world = World::caching(1);
    world.set(0, KEY, "v");
    world.run_all();
    let get = world.get(0, KEY);
    world.run(promises_reply);
    world.pass(Duration::from_millis(40), |_| false);
    assert!(!get.is_given());
    world.pass(Duration::from_millis(20), |_| false);
    assert_eq!(seen(&get).as_deref(), Some("v"));
    assert_eq!(world.cores[0].out.counts.unproven, 1);
}

#[test]
fn hung_workers_do_not_delay_cached_reads_of_other_partitions() {
    let mut world = World::with_workers(1, 6, 1024 * 1024);
    let group = super::super::Group::stable(tercet_common::Epoch(2), [3, 4, 5]);
    world.with(0, |core| core.reconfigure(key("elsewhere").partition(), group));
    for name in [KEY, "elsewhere"] {
        world.set(0, name, "v");
        world.run_all();
    }
    // The first read begins a round, in which the other two go together.
    world.get(0, KEY);
    let (here, there) = (world.get(0, KEY), world.get(0, "elsewhere"));
    world.run(|packet| [3, 4, 5].iter().any(|hung| to(*hung)(packet)));
    assert!(!here.is_given(), "one look for all");
    world.pass(Duration::from_millis(15), |packet| [3, 4, 5].iter().any(|hung| to(*hung)(packet)));
    assert_eq!(seen(&here).as_deref(), Some("v"));
    assert!(!there.is_given());
}

/// After a lost link, a worker is asked for all its promises again, because it may have restarted.
#[test]
fn a_reconnected_worker_is_asked_for_all_its_promises() {
    let mut world = World::caching(1);
    world.set(0, KEY, "v");
    world.run_all();
    // Each round leaves another worker out.
    for _ in 0..3 {
        world.get(0, KEY);
        world.run_all();
    }
    world.with(0, |core| core.link_lost(1));
    let mut asked = Vec::new();
    for _ in 0..3 {
        world.get(0, KEY);
        for packet in &world.wire {
            let Packet::Request { worker, request: ReplicaRequest::Promises { since, .. }, .. } = packet
            else {
                panic!("{packet:?}")
            };
            asked.push((*worker, *since > 0));
        }
        world.run_all();
    }
    asked.sort_unstable();
    assert_eq!(asked, [(0, true), (0, true), (1, false), (1, true), (2, true), (2, true)]);
}

#[test]
fn an_expired_version_is_not_answered_from_memory() {
    let mut world = World::caching(1);
    let content = Content::string("v", Some(UnixMillis(world.wall.0 + 1_000)));
    world.write(0, KEY, true, move |_, _| Change::Write(content.clone()));
    world.run_all();
    let get = world.get(0, KEY);
    // The value expires while the read-index check is under way.
    world.wall.0 += 1_001;
    world.run_all();
    world.pass(Duration::from_secs(1), |_| false);
    assert_eq!(seen(&get), None);
    assert_matches!(world.replicas[0].rows[&key(KEY)].content, Content::Tombstone);
}

#[test]
fn a_read_of_all_replicas_bypasses_the_cache() {
    let mut world = World::caching(1);
    world.set(0, KEY, "v");
    world.run_all();
    world.read(0, KEY, ReadLevel::All);
    assert_eq!(asked(&world), ["get"; 3]);
    world.run_all();
    assert_eq!(world.cores[0].owned(), 1);
}

#[test]
fn a_read_behind_a_put_needs_only_a_read_index_check() {
    let mut world = World::caching(1);
    world.set(0, KEY, "old");
    world.run_all();
    let (set, get) = (world.set(0, KEY, "new"), world.get(0, KEY));
    world.run_until(|_| set.is_given());
    assert_eq!(asked(&world), ["reply", "promises", "promises"]);
    world.run_all();
    assert_eq!(seen(&get).as_deref(), Some("new"));
}

#[test]
fn only_a_put_of_the_same_key_keeps_a_read_out_of_the_cache() {
    for written in [KEY, "{k}other"] {
        let mut world = World::caching(1);
        world.set(0, "{k}first", "v");
        world.run_all();
        world.get(0, KEY);
        world.run_until(|packet| matches!(packet, Packet::Reply { .. }));
        let replies = std::mem::take(&mut world.wire);
        world.set(0, written, "v");
        world.run_all();
        world.wire = replies;
        world.run_all();
        assert_eq!(world.cores[0].cached(&key(KEY)).unwrap().is_some(), written == KEY);
    }
}
