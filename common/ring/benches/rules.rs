//! Benchmarks of the rules that every command goes through: finding a key's replicas, counting a quorum, and
//! updating a vector clock.

use divan::counter::ItemsCount;
use divan::{Bencher, black_box};
use tercet_common::{Database, Epoch, Incarnation, Key, PartitionId, VectorClock, WorkerId};
use tercet_ring::{Member, QuorumTracker, REPLICAS, Ring, RingConfig};

/// The number of different keys that a benchmark looks up. With a single key, each lookup would find its data in
/// the processor's cache.
const KEYS: usize = 1024;
const VIRTUAL_NODES: u32 = 128;

fn main() {
    divan::main();
}

fn members(workers: usize) -> Vec<Member> {
    let id = |n| WorkerId::new(&format!("w{n}")).expect("a plain name");
    (1..=workers).map(|n| Member::named(id(n), VIRTUAL_NODES, "")).collect()
}

fn keys() -> Vec<Key> {
    (0..KEYS).map(|n| Key::new(Database::ZERO, format!("user:{n}:session")).expect("a short key")).collect()
}

/// Measures finding the replicas of a key, in a ring with this many workers.
#[divan::bench(args = [3, 8, 64])]
fn ring_lookup(bencher: Bencher<'_, '_>, workers: usize) {
    let ring = RingConfig::new("bench", Epoch(1), REPLICAS, members(workers)).expect("a sound ring");
    let keys = keys();
    bencher.counter(ItemsCount::new(KEYS)).bench_local(|| {
        for key in &keys {
            black_box(&ring.assignment(black_box(key).partition()).replicas);
        }
    });
}

/// Measures placing all partitions on this many workers, as a ring change does.
#[divan::bench(args = [3, 8, 64])]
fn ring_build(bencher: Bencher<'_, '_>, workers: usize) {
    let members = members(workers);
    bencher
        .counter(ItemsCount::new(PartitionId::all().count()))
        .bench_local(|| Ring::build(&members, REPLICAS));
}

#[divan::bench]
fn key_hash(bencher: Bencher<'_, '_>) {
    let keys = keys();
    bencher.counter(ItemsCount::new(KEYS)).bench_local(|| {
        for key in &keys {
            black_box(black_box(key).hash());
        }
    });
}

/// Measures counting the answers to one put at three replicas, of which two make the quorum and the third comes
/// late.
#[divan::bench]
fn quorum_of_three(bencher: Bencher<'_, '_>) {
    bencher.bench_local(|| put_to(QuorumTracker::new(black_box(&[0, 1, 3]))));
}

/// Measures counting the answers for one quorum in a joint epoch, while one of the replicas is replaced.
#[divan::bench]
fn quorum_in_a_joint_epoch(bencher: Bencher<'_, '_>) {
    bencher.bench_local(|| put_to(QuorumTracker::joint(black_box(&[0, 1, 3]), black_box(&[0, 1, 2]))));
}

fn put_to(mut tracker: QuorumTracker) -> bool {
    let mut reached = false;
    for member in [0, 3, 1, 2] {
        tracker.ack(black_box(member));
        reached |= tracker.reached() && !tracker.unreachable();
    }
    reached && tracker.all_answered()
}

fn clock(entries: u64, first: u64) -> VectorClock {
    let entries: Vec<_> = (0..entries).map(|n| (Incarnation(first + 2 * n), n + 1)).collect();
    VectorClock::from_entries(entries.into_iter()).expect("sorted, each once")
}

/// Measures computing the clock of a put, which is the owner's context of `entries` entries joined with the put's
/// own dot.
#[divan::bench(args = [1, 2, 16])]
fn clock_with_dot(bencher: Bencher<'_, '_>, entries: u64) {
    let context = clock(entries, 1);
    bencher.bench_local(|| black_box(&context).with_dot(Incarnation(1), 1_000));
}

/// Measures joining two vector clocks of `entries` entries each. About half of the second clock's entries are new
/// to the first.
#[divan::bench(args = [1, 2, 16])]
fn clock_join(bencher: Bencher<'_, '_>, entries: u64) {
    let other = clock(entries, 1 + entries / 2 * 2);
    bencher.with_inputs(|| clock(entries, 1)).bench_local_values(|mut clock| {
        clock.join(black_box(&other));
        clock
    });
}
