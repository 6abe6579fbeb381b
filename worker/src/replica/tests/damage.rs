//! Damaged rows and holes.

use tercet_common::RowId;
use tercet_common::damage::{Flaw, Holes};
use tercet_common::sync::Mending;

use super::*;
use crate::store::Damage;

fn flawed(flaw: Flaw, ballot: Ballot) -> ReplicaReply {
    ReplicaReply::Flawed(flaw, Box::new(ReplicaVersion { ballot, ..ReplicaVersion::default() }))
}

fn mend(mending: Mending) -> ReplicaRequest {
    sync(SyncRequest::Mend { partition: partition(), epoch: Epoch(1), mending })
}

/// Creates a rig in which key `a`, put in term 1 with seq 5, has a damaged header.
fn with_damaged_header() -> Rig {
    let mut rig = Rig::new();
    rig.submit(put("a", 1, 5));
    rig.commit();
    rig.answers();
    rig.replica.found(RowId::of(&key("a")), Damage::Header);
    rig
}

#[test]
pub(super) fn a_row_that_was_damaged_on_its_way_is_refused() {
    let row = Row { content: Content::Tombstone, ..row_at("a", term(1).ballot(1)).with_checksum() };
    assert_eq!(Rig::new().ask(ReplicaRequest::Put { row }), refused(Refusal::Unavailable));
}

#[test]
pub(super) fn a_damaged_row_abstains_and_its_neighbours_are_read() {
    let (mut rig, ballot) = (Rig::new(), term(1).ballot(5));
    let [a, b, c] = ["a", "b", "c"].map(|name| rig.submit(get(name)));
    let (id, _) = rig.replica.next_read().unwrap();
    let damaged = [(RowId::of(&key("a")), Damage::Header), (RowId::of(&key("b")), Damage::Value(ballot))];
    rig.replica.on_read(id, Err(StoreError::Damaged(damaged.into())));
    rig.read(None);
    assert_eq!(
        rig.answers(),
        [(a, flawed(Flaw::Header, Ballot::ZERO)), (b, flawed(Flaw::Value, ballot)), (c, absent())]
    );
    assert_eq!((rig.replica.damage().partitions, rig.replica.damage().copies), (vec![partition()], 2));
}

#[test]
pub(super) fn only_a_ballot_above_all_stored_ones_replaces_a_damaged_header() {
    let mut rig = with_damaged_header();
    let late = rig.submit(put("a", 1, 3));
    let batch = rig.take();
    assert!(!batch.1.rows[0].replaces_damage);
    rig.committed_as(batch, vec![RowOutcome::Damaged]);
    assert_eq!(rig.answers(), [(late, refused(Refusal::Damaged))]);

    rig.submit(put("a", 1, 6));
    let batch = rig.take();
    assert!(batch.1.rows[0].replaces_damage);
    rig.committed(batch);
    assert_eq!((rig.replica.damage().copies, rig.replica.damage().found), (0, 1));
}

#[test]
fn a_damaged_row_is_discarded_only_if_it_is_older_than_the_fence() {
    let (mut rig, discard) = (with_damaged_header(), vec![(key("a").hash(), Ballot::ZERO)]);
    rig.submit(mend(Mending { discard: discard.clone(), fence: term(1), ..Mending::default() }));
    assert!(rig.replica.next_change().is_none());
    rig.submit(mend(Mending { discard: discard.clone(), fence: term(2), ..Mending::default() }));
    assert_eq!(rig.change().1.evict, discard);
}

#[test]
pub(super) fn keys_in_a_hole_abstain_until_that_very_hole_is_closed() {
    let (mut rig, hash) = (Rig::new(), key("a").hash());
    let holes = Holes { ranges: vec![hash..=hash], generation: 7, ..Holes::default() };
    rig.open(PartitionRecord { promise: term(1), holes, ..Default::default() });
    for name in ["a", "b"] {
        rig.submit(get(name));
        rig.read(None);
    }
    assert_eq!(rig.answers(), [(1, flawed(Flaw::Hole, Ballot::ZERO)), (2, absent())]);
    for (generation, answer) in [(6, flawed(Flaw::Hole, Ballot::ZERO)), (7, absent())] {
        rig.submit(mend(Mending { closes: Some(generation), ..Mending::default() }));
        rig.make_change();
        rig.answers();
        assert_eq!(rig.ask(get("a")), answer);
    }
}

#[test]
fn a_row_that_has_vanished_from_the_store_leaves_the_cache() {
    let mut rig = Rig::new();
    rig.submit(put("a", 1, 5));
    rig.commit();
    rig.submit(get("a"));
    if let Some((id, _)) = rig.replica.next_read() {
        rig.replica.on_read(id, Ok(vec![Some(row_at("a", term(1).ballot(5)))]));
    }
    assert_eq!(rig.replica.stats().cache_rows, 1);
    rig.submit(sync(SyncRequest::Look {
        partition: partition(),
        epoch: Epoch(1),
        hashes: vec![key("a").hash()],
    }));
    let (id, _) = rig.replica.next_scan().unwrap();
    rig.replica.on_scan(id, Ok(crate::replica::ScanResult::Present(Vec::new())));
    assert_eq!(rig.replica.stats().cache_rows, 0);
}
