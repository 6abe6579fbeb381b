use std::collections::BTreeMap;

use proptest::prelude::*;
use tercet_common::{
    Ballot, Body, BodyId, Content, DataType, Database, Epoch, Incarnation, KeyHash, Row, SyncRequest,
    VectorClock,
};
use tercet_core::WorkerIx;

use super::world::*;
use crate::HealError;
use crate::copy::{Copied, CopyJob, INSTALL_BYTES_MAX, copy};

const JOINT: u64 = 5;
const JOINING: WorkerIx = 3;

fn job() -> CopyJob {
    CopyJob { partition: partition(), epoch: Epoch(JOINT), old: vec![0, 1, 2], joining: JOINING, name: 1 }
}

/// Builds a world of three old replicas and a joining replica in the joint epoch, and gives each
/// row to its worker.
fn world(rows: &[(WorkerIx, Row)]) -> World {
    let world = World::new(4);
    let mut state = world.0.lock();
    state.group(JOINT, &[0, 1, 2]);
    for worker in 0..4 {
        let held = state.held(worker);
        held.epoch = Epoch(JOINT);
        held.joining = worker == JOINING;
    }
    for (worker, row) in rows {
        state.held(*worker).rows.insert(row.key.hash(), row.clone());
    }
    drop(state);
    world
}

fn copied(world: &World) -> Result<Copied, HealError> {
    let mut done = Copied::default();
    run(copy(world, &job(), &mut done, &mut |_| ()))?;
    Ok(done)
}

/// The versions that the joining replica serves to reads.
fn shown(world: &World) -> BTreeMap<KeyHash, Ballot> {
    let mut state = world.0.lock();
    let held = state.held(JOINING);
    let rows = held.rows.keys().filter_map(|hash| Some((*hash, held.shown(hash)?.ballot)));
    rows.collect()
}

fn old(seq: u64) -> Ballot {
    promise(2, 1).ballot(seq)
}

fn joint(seq: u64) -> Ballot {
    promise(JOINT, 1).ballot(seq)
}

#[test]
fn an_empty_joining_replica_gets_every_row_and_serves_them_at_the_end() {
    let rows: Vec<_> =
        (0..20).flat_map(|n| [0, 1].map(|worker| (worker, row(n, old(n as u64 + 1), value("v"))))).collect();
    let world = world(&rows);
    let mut seen = Vec::new();
    let mut done = Copied::default();
    run(copy(&world, &job(), &mut done, &mut |so_far| seen.push(so_far.rows))).unwrap();
    assert_eq!((done.rows, done.kept, done.evicted), (20, 0, 0));
    assert!(seen.is_sorted() && seen.last() == Some(&20), "{seen:?}");
    assert_eq!(shown(&world).len(), 20);
}

#[test]
fn an_old_version_that_one_source_lacks_is_reported_when_it_is_sent_and_when_it_is_shown() {
    let rows = [(0, 1, old(1)), (1, 1, old(1)), (0, 2, old(2)), (1, 2, old(3)), (0, 3, joint(1))];
    for of_earlier_copy in [None, Some((JOINING, 2, old(3)))] {
        let rows = rows.into_iter().chain(of_earlier_copy);
        let world =
            world(&Vec::from_iter(rows.map(|(worker, n, ballot)| (worker, row(n, ballot, value("v"))))));
        copied(&world).unwrap();
        assert_eq!(world.0.lock().in_doubt, [key(2), key(2)]);
    }
}

#[test]
pub(super) fn absence_at_one_source_hides_nothing_of_the_other() {
    let world = world(&[
        (0, row(1, old(1), value("a"))),
        (1, row(2, old(2), value("b"))),
        (1, row(1, old(3), value("c"))),
    ]);
    copied(&world).unwrap();
    assert_eq!(shown(&world), [(hash(1), old(3)), (hash(2), old(2))].into());
}

#[test]
fn rows_that_the_joining_replica_already_has_are_not_sent_again() {
    let rows = (0..100_usize)
        .flat_map(|n| [0, 1, 2, 3].map(|worker| (worker, row(n, old(n as u64 + 1), value("v")))));
    let mut rows: Vec<_> = rows.collect();
    rows.extend(
        (0..7).flat_map(|n| [0, 1].map(|worker| (worker, row(n, old(n as u64 + 1_000), value("w"))))),
    );
    let world = world(&rows);
    let done = copied(&world).unwrap();
    assert_eq!((done.rows, done.kept, world.0.lock().given), (7, 93, 7));
    assert_eq!(shown(&world).len(), 100);
}

/// The joining replica was a replica before. Key 1 was deleted since and its tombstone collected; of key 2
/// it has a version that was never chosen.
#[test]
pub(super) fn the_dead_stay_dead() {
    let world = world(&[
        (JOINING, row(1, old(50), value("dead"))),
        (JOINING, row(2, old(60), value("never chosen"))),
        (0, row(2, old(9), value("chosen"))),
        (1, row(2, old(9), value("chosen"))),
    ]);
    world.0.lock().held(0).state.gc_threshold = old(55);
    let done = copied(&world).unwrap();
    assert_eq!((done.evicted, done.rows), (2, 1));
    assert_eq!(shown(&world), [(hash(2), old(9))].into());
    assert_eq!(world.0.lock().held(JOINING).state.gc_threshold, old(55));
}

#[test]
fn an_old_flush_of_its_own_that_was_never_chosen_hides_nothing() {
    let world = world(&[
        (0, row(1, old(9), value("a"))),
        (1, row(1, old(9), value("a"))),
        (JOINING, row(2, old(3), value("hidden"))),
    ]);
    world.0.lock().held(JOINING).state.flush = old(90);
    copied(&world).unwrap();
    assert_eq!(shown(&world), [(hash(1), old(9))].into());
    assert_eq!(
        world.0.lock().visible(JOINING),
        [(hash(1), old(9))].into(),
        "the row from below the flush is gone too"
    );
}

#[test]
fn a_flush_keeps_no_key_of_another_database_from_being_copied() {
    let other = || {
        let row = row(1, old(3), value("a"));
        Row { key: row.key.clone().within(Database::HIDDEN), ..row }
    };
    let world = world(&[(0, other()), (1, other()), (0, row(2, old(4), value("b")))]);
    (0..3).for_each(|worker| world.0.lock().workers[worker].flush(partition(), old(9)));
    copied(&world).unwrap();
    assert_eq!(shown(&world), [(other().key.hash(), old(3))].into());
}

#[test]
fn a_flush_in_the_joint_epoch_is_not_undone() {
    let rows: Vec<_> = (0..10)
        .flat_map(|n| [0, 1, 2].map(|worker| (worker, row(n, old(n as u64 + 1), value("v")))))
        .collect();
    // Three looks to begin with, three digests of each of four stretches, and two looks in the end.
    for at_question in 0..17 {
        let world = world(&rows);
        let mut questions = 0;
        world.before_each(move |state, _, request| {
            questions += u32::from(matches!(request, SyncRequest::Digest { .. } | SyncRequest::Look { .. }));
            if questions == at_question + 1 {
                for worker in &mut state.workers[..4] {
                    worker.flush(partition(), joint(1));
                }
            }
        });
        copied(&world).unwrap();
        assert!(shown(&world).is_empty(), "flushed at question {at_question}");
        assert_eq!(world.0.lock().held(JOINING).state.flush, joint(1));
    }
}

#[test]
fn a_flush_that_the_joining_replica_missed_reaches_it_with_the_copy() {
    let rows: Vec<_> = (0..10)
        .flat_map(|n| [0, 1, 2].map(|worker| (worker, row(n, old(n as u64 + 1), value("v")))))
        .collect();
    let world = world(&rows);
    let mut installs = 0;
    world.before_each(move |state, _, request| {
        installs += u32::from(matches!(request, SyncRequest::Install { .. }));
        if installs == 2 {
            (0..3).for_each(|worker| state.workers[worker].flush(partition(), joint(1)));
        }
    });
    copied(&world).unwrap();
    assert!(shown(&world).is_empty());
}

#[test]
fn a_copy_fails_if_flushes_keep_restarting_it() {
    let rows: Vec<_> = (0..10)
        .flat_map(|n| [0, 1, 2].map(|worker| (worker, row(n, old(n as u64 + 1), value("v")))))
        .collect();
    let world = world(&rows);
    let mut seq = 0;
    world.before_each(move |state, _, request| {
        if matches!(request, SyncRequest::Digest { .. }) {
            seq += 1;
            (0..3).for_each(|worker| state.workers[worker].flush(partition(), joint(seq)));
        }
    });
    assert_eq!(copied(&world), Err(HealError::Unsteady));
}

#[test]
fn a_lost_source_is_replaced_and_a_second_one_is_an_error() {
    let rows: Vec<_> = (0..12)
        .flat_map(|n| [0, 1, 2].map(|worker| (worker, row(n, old(n as u64 + 1), value("v")))))
        .collect();
    for (lost, expected) in [(vec![1], Ok(12)), (vec![0, 1], Err(HealError::TooFewSources))] {
        for at in 0..20 {
            let world = world(&rows);
            let (lost, mut requests) = (lost.clone(), 0);
            world.before_each(move |state, _, _| {
                requests += 1;
                if requests > at {
                    lost.iter().for_each(|worker: &usize| state.workers[*worker].down = true);
                }
            });
            assert_eq!(copied(&world).map(|done| done.rows), expected, "after {at} requests");
        }
    }
}

#[test]
fn a_lost_joining_replica_and_a_newer_epoch_end_the_copy() {
    let world_ = world(&[]);
    world_.0.lock().workers[usize::from(JOINING)].down = true;
    assert_eq!(copied(&world_).unwrap_err().worker(), Some(JOINING));
    let world_ = world(&[]);
    world_.0.lock().held(1).epoch = Epoch(JOINT + 1);
    assert_eq!(copied(&world_), Err(HealError::Moved));
}

#[test]
fn messages_are_bounded_in_bytes() {
    let len = INSTALL_BYTES_MAX / 3;
    let body = Body::new(BodyId::new(Incarnation(1), 1), len as u64);
    copy_in_bounded_messages(&value("x".repeat(len)));
    copy_in_bounded_messages(&Content::Large {
        data_type: DataType::String,
        body,
        expires_at: None,
        is_blessed: false,
    });
}

fn copy_in_bounded_messages(big: &Content) {
    let rows: Vec<_> =
        (0..9).flat_map(|n| [0, 1].map(|worker| (worker, row(n, old(n as u64 + 1), big.clone())))).collect();
    let world = world(&rows);
    world.0.lock().page = 100;
    world.before_each(|_, _, request| {
        if let SyncRequest::Install { rows, .. } = request {
            assert!(rows.iter().map(Row::weight).sum::<usize>() <= INSTALL_BYTES_MAX);
            assert!(rows.iter().map(|row| row.content.data_len()).sum::<usize>() <= INSTALL_BYTES_MAX);
        }
    });
    assert_eq!(copied(&world).unwrap().rows, 9);
}

/// Generates the rows that the workers hold before the ring change, as (worker, key, seq). The seq
/// also decides whether a row is a tombstone.
fn histories() -> impl Strategy<Value = Vec<(WorkerIx, usize, u64)>> {
    prop::collection::vec((0_u16..4, 0_usize..12, 1_u64..40), 0..40)
}

fn content(seq: u64) -> Content {
    if seq.is_multiple_of(3) { Content::Tombstone } else { value(format!("{seq}")) }
}

proptest! {
    /// Whatever the four held before, and whatever is written to some of them meanwhile, the
    /// joining replica ends with exactly the merged snapshot, and above it what it accepted itself.
    #[test]
    fn the_joining_replica_ends_with_the_merged_snapshot_and_its_own(
        before in histories(),
        own in prop::collection::btree_map(0_usize..12, 1_u64..40, 0..5),
        flushes in prop::array::uniform4(0_u64..30),
        page in 1_usize..5,
    ) {
        // A ballot names one version, which the rows of one seq have in common.
        let world = world(&[]);
        let mut state = world.0.lock();
        state.page = page;
        for (worker, n, seq) in before {
            let held = state.held(worker);
            let ballot = old(seq * 12 + n as u64);
            if held.rows.get(&hash(n)).is_none_or(|there| there.ballot < ballot) {
                held.rows.insert(hash(n), row(n, ballot, content(seq)));
            }
        }
        for (worker, flush) in flushes.into_iter().enumerate() {
            state.held(worker as u16).state.flush = if flush == 0 { Ballot::ZERO } else { old(flush * 12) };
        }
        for (n, seq) in &own {
            state.held(JOINING).rows.insert(hash(*n), row(*n, joint(*seq), content(*seq)));
        }
        let flush = state.held(0).state.flush.max(state.held(1).state.flush);
        let mut expected: BTreeMap<KeyHash, Ballot> = BTreeMap::new();
        for source in [0, 1] {
            for (hash, ballot) in state.visible(source) {
                let highest = expected.entry(hash).or_default();
                *highest = ballot.max(*highest);
            }
        }
        expected.retain(|_, ballot| *ballot > flush);
        expected.extend(own.iter().map(|(n, seq)| (hash(*n), joint(*seq))));
        drop(state);
        copied(&world).unwrap();
        prop_assert_eq!(shown(&world), expected);
        let again = copied(&world).unwrap();
        prop_assert_eq!((again.rows, again.evicted), (0, 0));
    }
}

/// The first copy may come from a frontend that is presumed dead, and that can still complete the
/// ring change at any time.
#[test]
fn a_second_copy_leaves_a_joining_replica_alone_whose_copy_has_finished() {
    let world = world(&[(0, row(1, old(2), value("only one has it"))), (1, row(1, old(1), value("a")))]);
    assert!(copied(&world).unwrap().is_acknowledged);
    let before = shown(&world);
    assert_eq!(before, [(hash(1), old(2))].into());
    let second = CopyJob { old: vec![2, 1, 0], name: 2, ..job() };
    let mut done = Copied::default();
    run(copy(&world, &second, &mut done, &mut |_| ())).unwrap();
    assert_eq!(done, Copied::default());
    assert_eq!(shown(&world), before);
}

#[test]
pub(super) fn a_source_with_a_hole_is_not_taken_to_lack_its_keys() {
    // Worker 0 has lost the row, and worker 1 has missed it.
    let world = world(&[(2, row(1, old(3), value("v")))]);
    world.0.lock().held(0).state.holes.ranges.push(hash(1)..=hash(1));
    world.0.lock().workers[2].down = true;
    assert_eq!(copied(&world), Err(HealError::Damaged));
    world.0.lock().workers[2].down = false;
    copied(&world).unwrap();
    assert_eq!(shown(&world), [(hash(1), old(3))].into());
}

/// A worker that has lost its journal knows only an upper bound for its highest ballot, and has an outdated vector.
#[test]
fn the_vector_of_a_source_that_has_lost_its_journal_is_not_passed_on() {
    let clock = |seq| VectorClock::new().with_dot(old(seq).term.incarnation, seq);
    for lost in [&[0][..], &[1], &[0, 1]] {
        let newest = Row { clock: clock(8), ..row(1, old(8), value("v")) }.with_checksum();
        let world = world(&[0, 1, 2].map(|worker| (worker, newest.clone())));
        for worker in 0..3 {
            let (highest, vector) =
                if lost.contains(&worker) { (old(1 << 62), clock(3)) } else { (old(8), clock(8)) };
            let mut state = world.0.lock();
            let state = &mut state.held(worker).state;
            (state.highest, state.vector) = (highest, vector);
        }
        copied(&world).unwrap();
        let state = world.0.lock().held(JOINING).state.clone();
        assert_eq!((state.highest, state.vector), (old(8), clock(8)), "{lost:?} have lost their journals");
    }
}
