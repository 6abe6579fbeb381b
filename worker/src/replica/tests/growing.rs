//! Puts that append edits to a large collection.

use tercet_common::body::Growth;
use tercet_common::{BodyId, DataType};

use super::*;

/// Version `seq` of a collection that grows by one byte with each version.
fn log(seq: u64) -> Row {
    let id = |seq| BodyId::of_log(Incarnation(1), seq);
    let body = tercet_common::Body { id: id(seq), len: seq, root: id(1) };
    let content = Content::Large { data_type: DataType::Hash, body, expires_at: None };
    Row { content, ..row_at("k", term(1).ballot(seq)) }
}

fn grow(from: u64, to: u64) -> ReplicaRequest {
    let growth = Growth { from: log(from).content.body().unwrap(), more: (from..to).map(|_| 0).collect() };
    ReplicaRequest::Grow { row: log(to), growth: Box::new(growth) }
}

#[test]
pub(super) fn edits_are_taken_only_on_top_of_their_base() {
    let mut rig = Rig::new();
    rig.submit(grow(2, 3));
    rig.read(Some(log(1)));
    assert_eq!(rig.answers(), [(1, refused(Refusal::Behind { ballot: log(1).ballot }))]);
    rig.submit(grow(1, 3));
    rig.submit(grow(3, 4));
    rig.commit();
    assert_eq!(rig.answers(), [(2, ReplicaReply::Stored), (3, ReplicaReply::Stored)]);
}

/// Appending version 2 would overwrite the bytes of version 3.
#[test]
pub(super) fn a_late_copy_of_an_old_version_is_no_base() {
    for third_is in ["in flight", "cached", "on disk only"] {
        let mut rig = Rig::new();
        rig.submit(ReplicaRequest::Put { row: log(3) });
        let mut in_flight = Some(rig.take());
        if let Some(batch) = in_flight.take_if(|_| third_is != "in flight") {
            rig.committed(batch);
        }
        if third_is == "on disk only" {
            rig.open(PartitionRecord { promise: term(1), highest: log(3).ballot, ..Default::default() });
        }
        rig.submit(ReplicaRequest::Replicate { row: log(1), chosen: true, epoch: Epoch(1) });
        rig.submit(grow(1, 2));
        if third_is == "on disk only" {
            rig.read(Some(log(3)));
        }
        if let Some(batch) = in_flight {
            rig.committed(batch);
        }
        assert!(rig.take().1.rows.iter().all(|write| write.growth.is_none()), "{third_is}");
    }
}
