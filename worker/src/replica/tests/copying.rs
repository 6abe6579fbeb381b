//! The rows that a joining replica shows while it copies.

use tercet_common::Database;

use super::*;

/// The joint epoch of the tests.
const JOINT: u64 = 5;

fn get_joint(name: &str) -> ReplicaRequest {
    ReplicaRequest::Get { epoch: Epoch(JOINT), key: key(name), digest: false }
}

fn begin(flush: Ballot) -> ReplicaRequest {
    let flush_clock = VectorClock::new().with_dot(flush.term.incarnation, flush.seq);
    sync(SyncRequest::Begin { partition: partition(), epoch: Epoch(JOINT), copy: 1, flush, flush_clock })
}

pub(super) fn install(rows: &[Row], evict: &[&Row], copied_to: Option<KeyHash>) -> ReplicaRequest {
    let evict = evict.iter().map(|row| (row.key.hash(), row.ballot)).collect();
    let (partition, epoch) = (partition(), Epoch(JOINT));
    sync(SyncRequest::Install { partition, epoch, copy: 1, rows: rows.to_vec(), evict, copied_to })
}

fn finish(gc_threshold: Ballot) -> ReplicaRequest {
    let (partition, epoch) = (partition(), Epoch(JOINT));
    sync(SyncRequest::Finish {
        partition,
        epoch,
        copy: 1,
        gc_threshold,
        vector: VectorClock::new(),
        highest: gc_threshold,
    })
}

fn flushed(ballot: Ballot) -> ReplicaReply {
    ReplicaReply::Version(Box::new(ReplicaVersion { ballot, row: None, gc_threshold: Ballot::ZERO }))
}

/// A joining replica that was a replica in epoch 1, with the epoch durable already.
fn joining(record: PartitionRecord) -> Rig {
    let mut rig = Rig::with_limits(LIMITS);
    rig.hold(JOINT, &ConfiguredRole::Joining);
    rig.open(PartitionRecord { promise: fence(Epoch(JOINT)), ..record });
    rig
}

/// Creates a joining replica in the joint epoch whose copy has begun, with no flush ballot.
pub(super) fn begun() -> Rig {
    let mut rig = joining(PartitionRecord::default());
    let id = rig.submit(begin(Ballot::ZERO));
    rig.make_change();
    assert_eq!(rig.answers(), [(id, done())]);
    rig
}

/// The hash right after a key's.
fn behind(name: &str) -> Option<KeyHash> {
    Some(KeyHash((u128::from_be_bytes(key(name).hash().0) + 1).to_be_bytes()))
}

#[test]
pub(super) fn a_stale_row_is_never_shown_from_the_database_or_the_cache() {
    let mut rig = begun();
    let stale = row_at("a", term(1).ballot(7));
    let id = rig.submit(get_joint("a"));
    rig.read(Some(stale));
    assert_eq!(rig.answers(), [(id, absent())]);
    assert_eq!(rig.ask(get_joint("a")), absent());
    assert_eq!(rig.replica.stats().cache_hits, 1);
}

#[test]
fn a_stale_row_of_another_key_with_the_same_hash_is_hidden_too() {
    let mut rig = begun();
    let id = rig.submit(get_joint("a"));
    rig.read(Some(row_at("b", term(1).ballot(7))));
    assert_eq!(rig.answers(), [(id, absent())]);
}

#[test]
fn writes_of_the_joint_epoch_are_visible_at_once() {
    let mut rig = joining(PartitionRecord::default());
    let row = row_at("a", promise_in(JOINT, 1).ballot(1));
    rig.submit(put_at("a", row.ballot));
    rig.commit();
    rig.answers();
    assert_eq!(rig.ask(get_joint("a")), version(row.clone()));
    rig.replica.cache.clear();
    let id = rig.submit(get_joint("a"));
    rig.read(Some(row.clone()));
    assert_eq!(rig.answers(), [(id, version(row))]);
}

#[test]
fn rows_show_once_the_copy_has_passed_them() {
    let mut rig = begun();
    let (a, b) = (row_at("a", term(1).ballot(7)), row_at("b", term(1).ballot(8)));
    let (low, high) = if a.key.hash() < b.key.hash() { (a, b) } else { (b, a) };
    let id = rig.submit(install(&[low.clone(), high.clone()], &[], Some(high.key.hash())));
    let change = rig.change();
    assert_eq!(change.1.rows, [low.clone(), high.clone()]);
    let get = |row: &Row| ReplicaRequest::Get { epoch: Epoch(JOINT), key: row.key.clone(), digest: false };
    let early = rig.submit(get(&low));
    rig.read(Some(low.clone()));
    assert_eq!(rig.answers(), [(early, absent())], "not before the install is durable");
    rig.changed(change);
    assert_eq!(rig.answers(), [(id, done())]);
    for (row, reply) in [(&low, version(low.clone())), (&high, absent())] {
        let id = rig.submit(get(row));
        rig.read(Some(row.clone()));
        assert_eq!(rig.answers(), [(id, reply)]);
    }
    rig.submit(finish(Ballot::ZERO));
    rig.make_change();
    rig.answers();
    assert_eq!(rig.ask(get(&high)), version(high));
}

#[test]
fn copy_progress_ignores_installs_with_no_position_or_an_earlier_one() {
    let mut rig = begun();
    let row = row_at("a", term(1).ballot(7));
    rig.submit(install(std::slice::from_ref(&row), &[], None));
    rig.make_change();
    rig.answers();
    rig.submit(get_joint("a"));
    rig.read(Some(row.clone()));
    assert_eq!(rig.answers()[0].1, absent());
    for copied_to in [behind("a"), Some(KeyHash([0; 16])), None] {
        rig.submit(install(&[], &[], copied_to));
        rig.make_change();
        rig.answers();
        assert_eq!(rig.ask(get_joint("a")), version(row.clone()));
    }
}

/// A read sees a stale row before an install deletes it, and ends after the copy has passed the row's hash. The row
/// must stay hidden.
#[test]
fn a_read_from_before_the_copy_passed_does_not_show_the_stale_row_behind_it() {
    let mut rig = begun();
    let stale = row_at("a", term(1).ballot(7));
    let get = rig.submit(get_joint("a"));
    let (read, _) = rig.replica.next_read().unwrap();
    let copied = rig.submit(install(&[], &[&stale], behind("a")));
    rig.make_change();
    rig.replica.on_read(read, Ok(vec![Some(stale)]));
    assert_eq!(rig.answers(), [(get, absent()), (copied, done())]);
    assert_eq!(rig.replica.stats().cache_rows, 0);
}

/// A read sees a stale row, and ends after the next configuration has ended the copy. The row must stay hidden.
#[test]
fn a_read_from_before_the_end_of_the_copy_does_not_show_the_stale_row() {
    let mut rig = begun();
    let get = rig.submit(get_joint("a"));
    let (read, _) = rig.replica.next_read().unwrap();
    rig.submit(finish(Ballot::ZERO));
    rig.make_change();
    rig.hold(JOINT + 1, &ConfiguredRole::Replica);
    rig.replica.on_read(read, Ok(vec![Some(row_at("a", term(1).ballot(7)))]));
    assert_eq!(rig.answers()[0], (get, absent()));
}

/// A worker that misses configurations may learn in one step that it was removed from a partition and is joining it
/// again.
#[test]
fn a_read_of_a_former_membership_is_not_answered_as_a_joining_replica() {
    let mut rig = Rig::new();
    rig.hold(1, &ConfiguredRole::Replica);
    let queued = rig.submit(get("a"));
    rig.hold(JOINT, &ConfiguredRole::Joining);
    rig.read(Some(row_at("a", term(1).ballot(7))));
    assert_eq!(rig.answers(), [(queued, refused(Refusal::Epoch { current: Epoch(JOINT) }))]);
}

#[test]
fn a_stale_flush_is_hidden_and_begin_lowers_it() {
    let stale = term(1).ballot(9);
    let mut rig = joining(PartitionRecord { flush: stale, highest: stale, ..Default::default() });
    let id = rig.submit(get_joint("a"));
    rig.read(None);
    assert_eq!(rig.answers(), [(id, absent())]);

    let real = term(1).ballot(4);
    let id = rig.submit(begin(real));
    let change = rig.change();
    assert_eq!(change.1.flush.as_ref().map(|flush| flush.0), Some(real));
    rig.changed(change);
    assert_eq!(rig.answers(), [(id, done())]);
    // Keys that the former flush covered were known as absent, and may be there.
    let row = row_at("a", term(1).ballot(5));
    let id = rig.submit(get_joint("a"));
    rig.read(Some(row.clone()));
    assert_eq!(rig.answers(), [(id, flushed(real))]);
    rig.submit(finish(Ballot::ZERO));
    rig.make_change();
    rig.answers();
    assert_eq!(rig.ask(get_joint("a")), version(row));
}

#[test]
fn begin_keeps_a_flush_of_the_joint_epoch() {
    let mut rig = joining(PartitionRecord::default());
    let later = promise_in(JOINT, 1).ballot(3);
    rig.submit(flush(later));
    rig.commit();
    rig.answers();
    let id = rig.submit(begin(term(1).ballot(4)));
    assert_eq!(rig.replica.next_change(), None);
    assert_eq!(rig.answers(), [(id, done())]);
    let id = rig.submit(get_joint("a"));
    rig.read(None);
    assert_eq!(rig.answers(), [(id, flushed(later))]);
}

#[test]
fn begin_waits_for_a_flush_under_way_and_lets_none_in_until_it_has_ended() {
    let mut rig = joining(PartitionRecord::default());
    let at = |seq| promise_in(JOINT, 1).ballot(seq);
    let (first, second) = (at(3), at(5));
    rig.submit(flush(first));
    rig.submit(begin(at(4)));
    assert_eq!(rig.replica.next_change(), None);
    assert_eq!(rig.ask(flush(second)), refused(Refusal::Busy));
    rig.commit();
    let change = rig.change();
    rig.answers();
    assert_eq!(rig.ask(flush(second)), refused(Refusal::Busy));
    rig.changed(change);
    rig.answers();
    let id = rig.submit(flush(second));
    rig.commit();
    assert_eq!(rig.answers(), [(id, ReplicaReply::Stored)]);
}

#[test]
fn an_older_row_or_flush_is_not_taken_where_it_would_be_hidden() {
    let mut rig = joining(PartitionRecord::default());
    let row = row_at("a", term(1).ballot(7));
    let replicate = || ReplicaRequest::Replicate { row: row.clone(), chosen: true, epoch: Epoch(JOINT) };
    assert_eq!(rig.ask(replicate()), refused(Refusal::Unavailable));
    assert!(rig.replica.next_commit().is_none());
    rig.submit(begin(Ballot::ZERO));
    rig.make_change();
    rig.submit(install(&[], &[], behind("a")));
    rig.make_change();
    rig.answers();
    let id = rig.submit(replicate());
    rig.commit();
    assert_eq!(rig.answers(), [(id, ReplicaReply::Stored)]);
    assert_eq!(rig.ask(get_joint("a")), version(row));
}

#[test]
fn the_steps_of_a_copy_run_one_after_the_other() {
    let mut rig = joining(PartitionRecord::default());
    rig.submit(begin(term(1).ballot(1)));
    rig.submit(install(&[row_at("a", term(1).ballot(7))], &[], behind("a")));
    rig.submit(finish(term(1).ballot(2)));
    let mut seen = Vec::new();
    while let Some(change) = rig.replica.next_change() {
        assert_eq!(rig.replica.next_change(), None);
        seen.push((change.1.flush.is_some(), change.1.rows.len(), change.1.gc_threshold.seq));
        rig.changed(change);
    }
    assert_eq!(seen, [(true, 0, 0), (false, 1, 0), (false, 0, 2)]);
    assert_eq!(rig.answers(), (1..=3).map(|id| (id, done())).collect::<Vec<_>>());
}

#[test]
fn a_copy_that_has_not_begun_is_not_continued() {
    let mut rig = joining(PartitionRecord::default());
    let [installs, finishes] = [rig.submit(install(&[], &[], None)), rig.submit(finish(Ballot::ZERO))];
    assert_eq!(rig.replica.next_change(), None);
    let invalid = refused(Refusal::Invalid);
    assert_eq!(rig.answers(), [(installs, invalid.clone()), (finishes, invalid.clone())]);
    // Nor when its begin failed.
    let begins = rig.submit(begin(term(1).ballot(1)));
    let finishes = rig.submit(finish(Ballot::ZERO));
    let (id, _) = rig.change();
    rig.replica.on_change(id, aborted());
    assert_eq!(rig.replica.next_change(), None);
    assert_eq!(rig.answers(), [(begins, refused(Refusal::Unavailable)), (finishes, invalid)]);
}

#[test]
fn only_a_joining_replica_copies() {
    let mut rig = Rig::new();
    rig.hold(JOINT, &ConfiguredRole::Stays);
    for request in [begin(Ballot::ZERO), install(&[], &[], None), finish(Ballot::ZERO)] {
        assert_eq!(rig.ask(request), refused(Refusal::Invalid));
    }
}

#[test]
fn malformed_installs_are_invalid() {
    let mut rig = begun();
    let row = row_at("a", term(1).ballot(7));
    let elsewhere = Row { key: Key::new(Database::ZERO, "elsewhere").unwrap(), ..row.clone() };
    let later = row_at("b", promise_in(JOINT + 1, 1).ballot(1));
    let nobody = row_at("b", Ballot::ZERO);
    let content = Content::string(vec![0; LIMITS.value_bytes_max + 1], None);
    let large = Row { content, ..row.clone() };
    for rows in [vec![elsewhere], vec![later], vec![nobody], vec![large], vec![row.clone(), row.clone()]] {
        assert_eq!(rig.ask(install(&rows, &[], None)), refused(Refusal::Invalid));
    }
    assert_eq!(rig.ask(install(&[], &[&row, &row], None)), refused(Refusal::Invalid));
    assert_eq!(rig.ask(begin(promise_in(JOINT + 1, 1).ballot(1))), refused(Refusal::Invalid));
    assert_eq!(rig.ask(finish(promise_in(JOINT + 1, 1).ballot(1))), refused(Refusal::Invalid));
    assert_eq!(rig.replica.stats().sync_jobs, 0);
}

#[test]
fn an_installed_row_needs_no_promise_and_brings_its_clock() {
    let mut rig = begun();
    rig.submit(prepare(promise_in(JOINT, 9)));
    rig.keep_promises();
    let row = row_at("a", term(1).ballot(7));
    rig.submit(install(std::slice::from_ref(&row), &[], None));
    let change = rig.change();
    assert_eq!(change.1.promise, promise_in(JOINT, 9));
    rig.changed(change);
    rig.answers();
    let reply = rig.ask(prepare(promise_in(JOINT, 9)));
    assert_eq!(reply, ReplicaReply::Prepared { vector: row.clock, highest: row.ballot });
}

/// Older rows keep the clock entries that an owner has pruned since. The vector must not hand those to the next owner.
#[test]
fn of_installed_rows_only_the_highest_brings_its_clock() {
    for [older, newer] in [["a", "b"], ["b", "a"]] {
        let (mut older, newer) = (row_at(older, term(1).ballot(7)), row_at(newer, term(1).ballot(8)));
        older.clock.observe(Incarnation(77), 3);
        let mut rows = [older, newer.clone()];
        rows.sort_by_key(|row| row.key.hash());
        let mut rig = begun();
        rig.submit(prepare(promise_in(JOINT, 9)));
        rig.keep_promises();
        rig.submit(install(&rows, &[], None));
        rig.make_change();
        rig.answers();
        let reply = rig.ask(prepare(promise_in(JOINT, 9)));
        assert_eq!(reply, ReplicaReply::Prepared { vector: newer.clock, highest: newer.ballot });
    }
}

#[test]
fn finish_raises_the_gc_threshold() {
    let mut rig = begun();
    rig.submit(finish(term(1).ballot(9)));
    rig.make_change();
    rig.answers();
    let row = row_at("a", term(1).ballot(9));
    let id = rig.submit(ReplicaRequest::Replicate { row, chosen: true, epoch: Epoch(JOINT) });
    rig.read(None);
    assert_eq!(rig.answers(), [(id, refused(Refusal::GcThreshold { gc_threshold: term(1).ballot(9) }))]);
}

#[test]
fn the_end_of_the_change_decides_whether_the_copy_counts() {
    let row = row_at("a", term(1).ballot(7));
    let mut rig = begun();
    rig.hold(JOINT + 1, &ConfiguredRole::Replica);
    let get = ReplicaRequest::Get { epoch: Epoch(JOINT + 1), key: key("a"), digest: false };
    rig.submit(get.clone());
    rig.keep_promises();
    rig.read(Some(row.clone()));
    assert_eq!(rig.answers()[0].1, version(row));
    assert_eq!(rig.ask(finish(Ballot::ZERO)), refused(Refusal::Epoch { current: Epoch(JOINT + 1) }));

    let mut rig = begun();
    rig.hold(JOINT + 1, &ConfiguredRole::Others);
    assert_eq!(rig.ask(get), refused(Refusal::NotMember));
}

#[test]
fn a_second_change_hides_what_the_first_copied() {
    let mut rig = begun();
    rig.submit(finish(Ballot::ZERO));
    rig.make_change();
    rig.hold(JOINT + 2, &ConfiguredRole::Joining);
    rig.answers();
    rig.submit(ReplicaRequest::Get { epoch: Epoch(JOINT + 2), key: key("a"), digest: false });
    rig.keep_promises();
    rig.read(Some(row_at("a", promise_in(JOINT, 1).ballot(7))));
    assert_eq!(rig.answers()[0].1, absent());
}

#[test]
fn other_partitions_of_later_configurations_do_not_disturb_a_copy() {
    let mut rig = begun();
    let row = row_at("a", term(1).ballot(7));
    rig.submit(install(std::slice::from_ref(&row), &[], behind("a")));
    rig.make_change();
    rig.answers();
    // The same row of the table in a later configuration.
    let held = membership(JOINT, &ConfiguredRole::Joining);
    rig.replica.set_membership(held);
    let id = rig.submit(get_joint("a"));
    rig.read(Some(row.clone()));
    assert_eq!(rig.answers(), [(id, version(row))]);
}

#[test]
fn a_change_from_an_ended_epoch_does_not_advance_a_later_copy() {
    let mut rig = begun();
    let id = rig.submit(finish(Ballot::ZERO));
    let change = rig.change();
    rig.hold(JOINT + 2, &ConfiguredRole::Joining);
    rig.changed(change);
    assert_eq!(rig.answers(), [(id, done())]);
    rig.submit(ReplicaRequest::Get { epoch: Epoch(JOINT + 2), key: key("a"), digest: false });
    rig.keep_promises();
    rig.read(Some(row_at("a", term(1).ballot(7))));
    assert_eq!(rig.answers()[0].1, absent());
}

#[test]
fn after_a_restart_all_is_hidden_until_the_copy_comes_again() {
    let mut rig = begun();
    let row = row_at("a", term(1).ballot(7));
    rig.submit(install(std::slice::from_ref(&row), &[], behind("a")));
    rig.make_change();
    rig.replica.lose();
    rig.answers();
    rig.open(PartitionRecord { promise: fence(Epoch(JOINT)), ..Default::default() });
    rig.submit(get_joint("a"));
    rig.read(Some(row.clone()));
    assert_eq!(rig.answers()[0].1, absent());
    rig.submit(begin(Ballot::ZERO));
    rig.make_change();
    rig.submit(install(&[], &[], behind("a")));
    rig.make_change();
    rig.answers();
    assert_eq!(rig.ask(get_joint("a")), version(row));
}

#[test]
fn a_change_drops_what_it_touches_from_the_cache() {
    let mut rig = begun();
    let (old, new) = (row_at("a", term(1).ballot(7)), row_at("a", term(1).ballot(8)));
    let evicted = row_at("b", term(1).ballot(3));
    for row in [&old, &evicted] {
        rig.submit(ReplicaRequest::Get { epoch: Epoch(JOINT), key: row.key.clone(), digest: false });
        rig.read(Some(row.clone()));
    }
    rig.submit(install(std::slice::from_ref(&new), &[&evicted], None));
    rig.make_change();
    rig.submit(finish(Ballot::ZERO));
    rig.make_change();
    rig.answers();
    for (name, stored, reply) in [("a", Some(new.clone()), version(new)), ("b", None, absent())] {
        let id = rig.submit(get_joint(name));
        rig.read(stored);
        assert_eq!(rig.answers(), [(id, reply)]);
    }
}

/// The database applies the commit before the change, but the replica learns the commit's outcome last.
#[test]
fn a_commit_that_raced_a_change_does_not_fill_the_cache() {
    let mut rig = begun();
    let first = row_at("a", promise_in(JOINT, 1).ballot(1));
    let second = row_at("a", promise_in(JOINT, 1).ballot(2));
    // The barrier keeps an install behind a put, so the put must come later.
    rig.submit(install(std::slice::from_ref(&second), &[], None));
    let change = rig.change();
    rig.submit(put_at("a", first.ballot));
    let commit = rig.take();
    rig.changed(change);
    rig.committed(commit);
    rig.answers();
    let id = rig.submit(get_joint("a"));
    rig.read(Some(second.clone()));
    assert_eq!(rig.answers(), [(id, version(second))]);
}

#[test]
fn a_change_of_unknown_outcome_loses_the_store_and_an_aborted_one_does_not() {
    let mut rig = begun();
    let rows = [row_at("a", term(1).ballot(7))];
    let id = rig.submit(install(&rows, &[], None));
    let (change, _) = rig.change();
    rig.replica.on_change(change, aborted());
    assert_eq!(rig.answers(), [(id, refused(Refusal::Unavailable))]);
    assert!(rig.replica.is_open());

    let id = rig.submit(install(&rows, &[], None));
    let queued = rig.submit(finish(Ballot::ZERO));
    let (change, _) = rig.change();
    rig.replica.on_change(change, lost());
    assert_eq!(rig.answers(), [(id, ReplicaReply::Unknown), (queued, refused(Refusal::Unavailable))]);
    assert_eq!(rig.replica.work(), Work { reopen: true, ..Work::default() });
    assert_eq!(rig.replica.stats().sync_jobs, 0);
}

#[test]
fn a_full_disk_refuses_changes() {
    let mut rig = begun();
    let rows = [row_at("a", term(1).ballot(7))];
    rig.submit(install(&rows, &[], None));
    let queued = rig.submit(install(&rows, &[], None));
    let (change, _) = rig.change();
    rig.replica.on_change(change, CommitOutcome::Aborted(StoreError::DiskFull("full".into())));
    let unavailable = refused(Refusal::Unavailable);
    assert_eq!(rig.replica.next_change(), None);
    assert_eq!(rig.answers(), [(queued - 1, unavailable.clone()), (queued, unavailable.clone())]);
    assert_eq!(rig.ask(finish(Ballot::ZERO)), unavailable);
    assert!(rig.replica.stats().read_only && rig.replica.is_open());
}

/// A copy of an empty partition costs one transaction for its end.
#[test]
fn a_change_that_changes_nothing_durable_is_answered_without_the_store() {
    let mut rig = joining(PartitionRecord::default());
    let steps = [begin(Ballot::ZERO), install(&[], &[], behind("a")), finish(Ballot::ZERO)];
    let ids = steps.map(|step| rig.submit(step));
    let end = rig.change();
    let none = PartitionChange::none(partition());
    assert_eq!(end.1, PartitionChange { copied: Epoch(JOINT), promise: fence(Epoch(JOINT)), ..none });
    assert_eq!(
        rig.answers(),
        [(ids[0], done()), (ids[1], done())],
        "the end is final only once it is durable"
    );
    rig.changed(end);
    assert_eq!(rig.answers(), [(ids[2], done())]);
}

#[test]
fn each_part_of_a_change_is_sent_unless_it_is_durable() {
    let (flush, clock) = (term(1).ballot(3), VectorClock::new().with_dot(term(1).term.incarnation, 3));
    let record = PartitionRecord {
        gc_threshold: term(1).ballot(5),
        flush,
        flush_clock: clock.clone(),
        vector: clock.clone(),
        highest: term(1).ballot(8),
        copied: Epoch(JOINT),
        ..PartitionRecord::default()
    };
    let rig = joining(record);
    let knows = |change: &PartitionChange| rig.replica.partitions[partition().index()].knows(change);
    let known = PartitionChange {
        flush: Some((flush, clock.clone())),
        gc_threshold: term(1).ballot(5),
        vector: clock.clone(),
        highest: term(1).ballot(8),
        promise: fence(Epoch(JOINT)),
        copied: Epoch(JOINT),
        ..PartitionChange::none(partition())
    };
    assert!(knows(&known) && knows(&PartitionChange::none(partition())));
    let row = row_at("a", term(1).ballot(2));
    let later = clock.clone().with_dot(term(1).term.incarnation, 4);
    for unknown in [
        PartitionChange { evict: vec![(row.key.hash(), row.ballot)], ..known.clone() },
        PartitionChange { rows: vec![row], ..known.clone() },
        PartitionChange { flush: Some((term(1).ballot(2), clock)), ..known.clone() },
        PartitionChange { flush: Some((flush, later.clone())), ..known.clone() },
        PartitionChange { gc_threshold: term(1).ballot(6), ..known.clone() },
        PartitionChange { vector: later, ..known.clone() },
        PartitionChange { highest: term(1).ballot(9), ..known.clone() },
        PartitionChange { promise: promise_in(JOINT, 1), ..known.clone() },
        PartitionChange { copied: Epoch(JOINT + 1), ..known.clone() },
    ] {
        assert!(!knows(&unknown), "{unknown:?}");
    }
}

/// A second copy would evict rows while the cluster may already rely on the first, and so could
/// lose an acknowledged write.
#[test]
pub(super) fn a_copy_that_has_finished_is_final_in_its_epoch() {
    let whole = || ReplicaReply::Synced(Box::new(SyncReply::Whole));
    let ask = |rig: &mut Rig, request| {
        rig.submit(request);
        assert_eq!(rig.replica.next_change(), None);
        rig.answers().remove(0).1
    };
    let flush = term(1).ballot(3);
    let mut rig = joining(PartitionRecord::default());
    for request in [begin(flush), install(&[row_at("a", term(1).ballot(7))], &[], None), finish(flush)] {
        rig.submit(request);
        rig.make_change();
    }
    rig.answers();
    let stale = row_at("a", term(1).ballot(7));
    let invalid = refused(Refusal::Invalid);
    let late = [install(&[], &[&stale], None), finish(flush)];
    assert_eq!(ask(&mut rig, begin(Ballot::ZERO)), whole());
    for request in late.clone() {
        assert_eq!(ask(&mut rig, request), invalid, "of a copy that has ended");
    }

    // After a restart too.
    let mut rig = joining(PartitionRecord { flush, copied: Epoch(JOINT), ..PartitionRecord::default() });
    assert_eq!(ask(&mut rig, begin(Ballot::ZERO)), whole());
    for request in late {
        assert_eq!(ask(&mut rig, request), invalid);
    }
    let id = rig.submit(get_joint("a"));
    rig.read(Some(stale.clone()));
    assert_eq!(rig.answers(), [(id, version(stale))]);
    let id = rig.submit(get_joint("b"));
    rig.read(None);
    assert_eq!(rig.answers(), [(id, flushed(flush))]);

    // A copy of an earlier epoch says nothing of this one.
    let mut rig = joining(PartitionRecord { copied: Epoch(JOINT - 1), ..PartitionRecord::default() });
    let id = rig.submit(begin(Ballot::ZERO));
    rig.make_change();
    assert_eq!(rig.answers(), [(id, done())]);
}
