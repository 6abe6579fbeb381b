//! Tests of reads under a lease. The modelled replicas grant every lease; the simulation has the real ones
//! enforce it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_common::{Database, Epoch, Key};

use super::cached::{asked, seen};
use super::world::{World, key};
use crate::Group;
use crate::op::ReadLevel;

/// A frontend that asked for a lease of 100 ms at time 0, and its lease clock in milliseconds.
fn leased() -> (World, Arc<AtomicU64>) {
    let (mut world, millis) = (World::caching(1), Arc::new(AtomicU64::new(0)));
    let shown = millis.clone();
    let clock = Box::new(move || Duration::from_millis(shown.load(Ordering::Relaxed)));
    let log = (key("log").partition(), Group::stable(Epoch(1), 0..3));
    world.cores[0].use_leases(Duration::from_millis(100), clock, Some(log));
    world.set(0, "log", "head");
    world.set(0, "k", "v");
    world.run_all();
    assert!(waits(&mut world));
    (world, millis)
}

/// Reads the key, and says whether that needed a worker's answer.
fn waits(world: &mut World) -> bool {
    let get = world.get(0, "k");
    let has_waited = !get.is_given();
    world.run_all();
    assert_eq!(seen(&get).as_deref(), Some("v"));
    has_waited
}

#[test]
fn steady_reads_never_wait_and_nothing_else_renews() {
    let (mut world, millis) = leased();
    assert!(world.get(0, "k").is_given() && asked(&world).is_empty());
    for _ in 0..20 {
        millis.fetch_add(20, Ordering::Relaxed);
        assert!(!waits(&mut world));
    }
    millis.fetch_add(1_000, Ordering::Relaxed);
    world.pass(Duration::from_secs(1), |packet| panic!("{packet:?} although no read has come"));
}

#[test]
pub(super) fn a_lease_ends_early_and_by_its_own_clock() {
    for (now, has_ended) in [(89, false), (90, true)] {
        let (mut world, millis) = leased();
        millis.store(now, Ordering::Relaxed);
        assert_eq!(waits(&mut world), has_ended);
    }
}

#[test]
pub(super) fn a_ring_change_of_the_key_or_the_log_suspends_the_lease() {
    for name in ["k", "log"] {
        let (mut world, _) = leased();
        let joint = Group { next: Some((0..3).collect()), ..Group::stable(Epoch(2), 0..3) };
        for group in [joint, Group::stable(Epoch(3), 0..3)] {
            world.with(0, |core| core.reconfigure(key(name).partition(), group.clone()));
            world.run_all();
            // One read fills the cache, and the next one asks for the lease.
            let [.., third] = [(); 3].map(|()| waits(&mut world));
            assert_eq!(third, group.is_joint(), "{name}");
        }
    }
}

#[test]
fn reads_of_the_users_neither_use_a_lease_nor_renew_it() {
    let (mut world, millis) = leased();
    let users = Key::new(Database::SHARED, "k").unwrap();
    for now in [0, 0, 1_000] {
        millis.store(now, Ordering::Relaxed);
        assert!(!world.read_key(0, users.clone(), ReadLevel::Quorum).is_given());
        world.run_all();
    }
    assert!(waits(&mut world));
}
