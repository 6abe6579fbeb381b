//! Tests that a temporary obstacle only delays a write, and causes no error before the write's deadline.

use std::assert_matches;
use std::time::Duration;

use tercet_common::{Epoch, Incarnation, Promise, Refusal, Term};

use super::super::{Group, WorkerIx};
use super::world::{Packet, TUNING, World, key, text, to};
use crate::op::OpError;

const K: &str = "k";
const REPLICAS: [WorkerIx; 3] = [0, 1, 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    /// The workers refuse requests, as while they open their databases.
    Unavailable,
    /// Workers lack the bytes of a large value.
    NoBody,
    /// Another frontend has the workers' promises for a higher term.
    Rival,
    /// Workers know of a ring change before the frontend does.
    LateFrontend,
    /// The frontend knows of a ring change before the workers do.
    LateWorkers,
    /// The partition's puts are held while a ring change is being decided.
    ReplicaVersion,
    /// Two workers are out of reach.
    Away,
}

use Obstacle::{Away, LateFrontend, LateWorkers, NoBody, ReplicaVersion, Rival, Unavailable};

const ALL: [Obstacle; 7] = [Unavailable, NoBody, Rival, LateFrontend, LateWorkers, ReplicaVersion, Away];

impl Obstacle {
    /// How long the obstacle lasts in a test. Two obstacles in a row still end before a write's deadline.
    fn lasts(self) -> Duration {
        if self == Away { TUNING.quorum_grace * 4 / 5 } else { Duration::from_millis(1_500) }
    }

    fn begin(self, world: &mut World, epoch: u64) {
        let rival = Term { n: 9 * epoch, incarnation: Incarnation(200) };
        let refusal = match self {
            Unavailable => Refusal::Unavailable,
            NoBody => Refusal::NoBody,
            Rival => Refusal::Promise { promised: Promise { epoch: Epoch(epoch - 1), term: rival } },
            LateFrontend => return tell_workers(world, epoch),
            LateWorkers => return tell_frontend(world, epoch),
            ReplicaVersion => return world.with(0, |core| core.hold(key(K).partition())),
            Away => return world.with(0, |core| [1, 2].into_iter().for_each(|w| core.peer(w, false))),
        };
        world.replicas.iter_mut().for_each(|replica| replica.refusing = Some(refusal.clone()));
    }

    fn end(self, world: &mut World, epoch: u64) {
        world.replicas.iter_mut().for_each(|replica| replica.refusing = None);
        world.with(0, |core| {
            core.release(key(K).partition());
            REPLICAS.into_iter().for_each(|worker| core.peer(worker, true));
        });
        tell_workers(world, epoch);
        tell_frontend(world, epoch);
    }
}

fn tell_workers(world: &mut World, epoch: u64) {
    let group = Group::stable(Epoch(epoch), REPLICAS);
    world.replicas.iter_mut().for_each(|replica| replica.configure(key(K).partition(), group.clone()));
}

fn tell_frontend(world: &mut World, epoch: u64) {
    world.with(0, |core| core.reconfigure(key(K).partition(), Group::stable(Epoch(epoch), REPLICAS)));
}

/// Builds a world with one frontend, in which the key has the value 1.
fn world() -> World {
    let mut world = World::new(1);
    tell_workers(&mut world, 1);
    world.set(0, K, "1");
    world.run_all();
    world
}

fn is_put(packet: &Packet) -> bool {
    matches!(packet, Packet::Request { request: tercet_common::ReplicaRequest::Put { .. }, .. })
}

#[test]
fn a_write_is_tried_until_its_deadline() {
    for (first, second) in ALL.into_iter().flat_map(|first| ALL.map(|second| (first, second))) {
        for put_is_sent in [false, true] {
            let case = format!("{first:?}, then {second:?}, put is sent: {put_is_sent}");
            let mut world = world();
            if !put_is_sent {
                first.begin(&mut world, 2);
            }
            let (incr, made) = world.incr(0, K);
            if put_is_sent {
                world.run_until(is_put);
                first.begin(&mut world, 2);
            }
            world.pass(first.lasts(), |_| false);
            first.end(&mut world, 2);
            second.begin(&mut world, 3);
            world.pass(second.lasts(), |_| false);
            second.end(&mut world, 3);
            world.pass(Duration::from_millis(1_200), |_| false);
            assert!(matches!(incr.take(), Some(Ok(_))), "{case}");
            assert_eq!(
                (*made.lock().unwrap(), text(&world.replicas[0].rows[&key(K)])),
                (2, "2".to_owned()),
                "{case}"
            );
        }
    }
}

#[test]
fn an_error_speaks_of_too_few_replicas_only_where_there_are_too_few() {
    for obstacle in ALL {
        for put_is_sent in [false, true] {
            let mut world = world();
            if !put_is_sent {
                obstacle.begin(&mut world, 2);
            }
            let (incr, _) = world.incr(0, K);
            if put_is_sent {
                world.run_until(is_put);
                obstacle.begin(&mut world, 2);
            }
            // A hold ends by itself.
            while world.now < TUNING.request_timeout * 2 && !incr.is_given() {
                if obstacle == ReplicaVersion {
                    obstacle.begin(&mut world, 2);
                }
                world.pass(TUNING.replica_timeout, |_| false);
            }
            let case = format!("{obstacle:?}, put is sent: {put_is_sent}");
            match incr.take() {
                Some(Err(OpError::NoQuorum { needed, available })) => {
                    assert_eq!((obstacle, needed, available), (Away, 2, 1), "{case}");
                }
                Some(Err(OpError::NotTaken)) => assert_ne!(obstacle, Away, "{case}"),
                Some(Err(OpError::Uncertain)) => assert!(put_is_sent, "{case}"),
                // The put had been sent already.
                Some(Ok(_)) => assert!(put_is_sent && matches!(obstacle, ReplicaVersion | Away), "{case}"),
                other => panic!("{case}: {other:?}"),
            }
        }
    }
}

const SLOW_TIMEOUT: Duration = Duration::from_secs(30);

/// Lets time pass while the databases of the `paused` workers do nothing.
fn pause(world: &mut World, paused: &[WorkerIx], time: Duration) {
    let (step, until, mut held) = (TUNING.replica_timeout / 5, world.now + time, Vec::new());
    while world.now < until {
        world.with(0, |core| paused.iter().for_each(|worker| core.keepalive(*worker)));
        world.pass(step, |packet| {
            let is_held = paused.iter().any(|worker| to(*worker)(packet));
            held.extend(is_held.then(|| packet.clone()));
            is_held
        });
    }
    world.wire.extend(held);
}

fn world_with_deferred_puts() -> World {
    let mut world = world();
    world.with(0, |core| core.tuning.slow_timeout = SLOW_TIMEOUT);
    world
}

#[test]
fn a_slow_quorum_is_awaited_and_sent_nothing_twice() {
    for paused in [&REPLICAS[..], &REPLICAS[1..]] {
        let mut world = world_with_deferred_puts();
        let (set, (incr, _)) = (world.set(0, K, "2"), world.incr(0, "{k}counter"));
        let (read, unowned) = (world.get(0, "{k}cold"), world.set(0, "other", "1"));
        pause(&mut world, paused, SLOW_TIMEOUT - TUNING.request_timeout);
        assert_eq!(world.wire.len(), 4 * paused.len());
        world.run_all();
        assert!([set, incr, unowned].iter().all(|write| matches!(write.take(), Some(Ok(_)))));
        assert_eq!(read.take(), Some(Ok(None)));
    }
}

#[test]
fn waiting_for_a_slow_quorum_has_an_end() {
    let mut world = world_with_deferred_puts();
    let set = world.set(0, K, "2");
    pause(&mut world, &REPLICAS, SLOW_TIMEOUT + TUNING.replica_timeout * 2);
    assert_eq!(set.take(), Some(Err(OpError::Uncertain)));
}

#[test]
fn a_slow_worker_that_nobody_needs_times_out() {
    let mut world = world_with_deferred_puts();
    let set = world.set(0, K, "2");
    pause(&mut world, &[2], TUNING.replica_timeout * 2);
    assert_matches!(set.take(), Some(Ok(_)));
    world.with(0, |core| assert_eq!(core.in_flight(), (0, 0, 0)));
}

#[test]
fn failed_workers_are_not_awaited_like_slow_ones() {
    for obstacle in [Unavailable, LateFrontend, Away] {
        let mut world = world_with_deferred_puts();
        obstacle.begin(&mut world, 2);
        let (set, read) = (world.set(0, K, "2"), world.get(0, "{k}cold"));
        world.pass(TUNING.request_timeout + TUNING.replica_timeout * 2, |_| false);
        assert!(matches!((set.take(), read.take()), (Some(Err(_)), Some(Err(_)))), "{obstacle:?}");
    }
}
