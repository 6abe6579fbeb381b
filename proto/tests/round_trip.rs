//! Property tests of the wire format: encoding a domain value to bytes and decoding it gives the same value, and
//! malformed input gives an error, never a panic.

// Clippy does not count the helpers of tests as tests, but they may unwrap too.
#![allow(clippy::unwrap_used)]

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use tercet_common::clock::{CLOCK_ENTRIES_MAX, ClockError};
use tercet_common::damage::Flaw;
use tercet_common::key::KEY_BYTES_MAX;
use tercet_common::message::{LeaseRequest, Promises, ReplicaVersion};
use tercet_common::{
    Ballot, Body, BodyId, Content, DataType, Database, Epoch, Incarnation, Key, PARTITIONS, PartitionId,
    Promise, Refusal, ReplicaReply, ReplicaRequest, Row, Term, UnixMillis, VectorClock, WorkerId,
};
use tercet_proto::convert::{
    WireError, partition_from_wire, reply_from_wire, reply_to_wire, request_from_wire, request_to_wire,
};
use tercet_proto::{clock as wire, v1};
use tercet_ring::ring::{MEMBERS_MAX, REPLICAS_MAX, VIRTUAL_NODES_MAX};
use tercet_ring::{Member, RingConfig, RingError};

const NUMBER_MAX: u64 = i64::MAX as u64;

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0_u64..4, 0..=NUMBER_MAX]
}

fn promise() -> impl Strategy<Value = Promise> {
    (number(), number(), number()).prop_map(|(epoch, n, incarnation)| Promise {
        epoch: Epoch(epoch),
        term: Term { n, incarnation: Incarnation(incarnation) },
    })
}

fn lease_length() -> impl Strategy<Value = Duration> {
    any::<u32>().prop_map(|micros| Duration::from_micros(micros.into()))
}

fn lease() -> impl Strategy<Value = LeaseRequest> {
    (number(), lease_length())
        .prop_map(|(holder, length)| LeaseRequest { holder: Incarnation(holder), length })
}

fn ballot() -> impl Strategy<Value = Ballot> {
    (promise(), number()).prop_map(|(promise, seq)| promise.ballot(seq))
}

fn clock() -> impl Strategy<Value = VectorClock> {
    prop::collection::btree_map(number(), 1..=NUMBER_MAX, 0..5).prop_map(|entries| {
        VectorClock::from_entries(entries.into_iter().map(|(i, c)| (Incarnation(i), c))).unwrap()
    })
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn key() -> impl Strategy<Value = Key> {
    let database = prop_oneof![Just(0), 0..=Database::MAX.get()];
    (bytes(), database).prop_map(|(bytes, number)| Key::new(Database::new(number).unwrap(), bytes).unwrap())
}

fn partition() -> impl Strategy<Value = PartitionId> {
    (0..PARTITIONS).prop_map(|id| PartitionId::new(id).unwrap())
}

fn content() -> impl Strategy<Value = Content> {
    let value = (bytes(), any::<Option<i64>>(), any::<bool>()).prop_map(|(data, expires_at, is_blessed)| {
        Content::Value {
            is_blessed,
            data_type: DataType::String,
            data,
            expires_at: expires_at.map(UnixMillis),
        }
    });
    prop_oneof![Just(Content::Tombstone), value]
}

fn body() -> impl Strategy<Value = Body> {
    (number(), 1..1_u64 << 60, 0..1_u64 << 60, any::<bool>()).prop_map(|(incarnation, seq, len, is_grown)| {
        let body = Body::new(BodyId { incarnation: Incarnation(incarnation), seq }, len);
        if is_grown { Body { root: body.id.copy(), ..body } } else { body }
    })
}

fn row() -> impl Strategy<Value = Row> {
    (key(), ballot(), clock(), content()).prop_map(|(key, ballot, clock, content)| Row {
        key,
        ballot,
        clock,
        content,
        checksum: (ballot.seq % 2 == 0).then_some(tercet_common::Checksum(ballot.epoch.0)),
    })
}

fn request() -> impl Strategy<Value = ReplicaRequest> {
    let epoch = || number().prop_map(Epoch);
    prop_oneof![
        (partition(), promise())
            .prop_map(|(partition, promise)| ReplicaRequest::Prepare { partition, promise }),
        row().prop_map(|row| ReplicaRequest::Put { row }),
        (row(), body()).prop_map(|(row, body)| {
            let content =
                Content::Large { data_type: DataType::Hash, body, expires_at: None, is_blessed: false };
            ReplicaRequest::Put { row: Row { content, ..row } }
        }),
        (epoch(), key(), any::<bool>()).prop_map(|(epoch, key, digest)| ReplicaRequest::Get {
            epoch,
            key,
            digest
        }),
        (promise(), key()).prop_map(|(promise, key)| ReplicaRequest::GetForWrite { promise, key }),
        (number(), prop::option::of(lease()))
            .prop_map(|(since, lease)| ReplicaRequest::Promises { since, lease }),
        (row(), any::<bool>(), epoch()).prop_map(|(row, chosen, epoch)| ReplicaRequest::Replicate {
            row,
            chosen,
            epoch
        }),
        (partition(), ballot(), clock(), prop::option::of((1..=NUMBER_MAX).prop_map(Epoch))).prop_map(
            |(partition, ballot, clock, chosen)| ReplicaRequest::Flush { partition, ballot, clock, chosen }
        ),
    ]
}

fn refusal() -> impl Strategy<Value = Refusal> {
    prop_oneof![
        promise().prop_map(|promised| Refusal::Promise { promised }),
        ballot().prop_map(|gc_threshold| Refusal::GcThreshold { gc_threshold }),
        ballot().prop_map(|ballot| Refusal::Superseded { ballot }),
        number().prop_map(|current| Refusal::Epoch { current: Epoch(current) }),
        Just(Refusal::NotMember),
        Just(Refusal::KeyCollision),
        Just(Refusal::Busy),
        Just(Refusal::NoRoom),
        Just(Refusal::Unavailable),
        Just(Refusal::Invalid),
        Just(Refusal::Damaged),
    ]
}

fn reply() -> impl Strategy<Value = ReplicaReply> {
    let held = (ballot(), prop::option::of(row()), ballot()).prop_map(|(ballot, row, gc_threshold)| {
        ReplicaReply::Version(Box::new(ReplicaVersion { ballot, row, gc_threshold }))
    });
    prop_oneof![
        (clock(), ballot()).prop_map(|(vector, highest)| ReplicaReply::Prepared { vector, highest }),
        Just(ReplicaReply::Stored),
        (number(), number(), prop::collection::vec((partition(), promise()), 0..5), lease_length()).prop_map(
            |(since, upto, raised, lease)| ReplicaReply::Promises(Promises { since, upto, raised, lease })
        ),
        held,
        refusal().prop_map(ReplicaReply::Refused),
        Just(ReplicaReply::Unknown),
        (proptest::sample::select(vec![Flaw::Value, Flaw::Header, Flaw::Hole]), ballot()).prop_map(
            |(flaw, ballot)| ReplicaReply::Flawed(
                flaw,
                Box::new(ReplicaVersion { ballot, ..ReplicaVersion::default() })
            )
        ),
    ]
}

fn ring_config() -> impl Strategy<Value = RingConfig> {
    let members = prop::collection::btree_map(
        "[a-z0-9][a-zA-Z0-9._-]{0,9}",
        (1..=VIRTUAL_NODES_MAX, "[a-z0-9-]{0,5}"),
        1..9,
    );
    ("[!-~]{1,64}", number(), 1..=REPLICAS_MAX, members).prop_map(|(cluster, epoch, replicas, members)| {
        let member = |(id, (virtual_nodes, zone)): (String, (u32, String))| {
            Member::named(WorkerId::new(&id).unwrap(), virtual_nodes, zone)
        };
        RingConfig::new(cluster, Epoch(epoch), replicas, members.into_iter().map(member).collect()).unwrap()
    })
}

/// Encodes a message to bytes and decodes it again, so that a field which the generated code would lose is noticed.
fn sent<M: Message + Default>(message: &M) -> M {
    M::decode(message.encode_to_vec().as_slice()).unwrap()
}

proptest! {
    #[test]
    fn requests(id: u64, request in request()) {
        let wire = request_to_wire(id, request.clone());
        prop_assert_eq!(request_from_wire(sent(&wire)), (id, Ok(request)));
    }

    #[test]
    fn replies(id: u64, reply in reply()) {
        let wire = reply_to_wire(id, reply.clone());
        prop_assert_eq!(reply_from_wire(sent(&wire)), (id, Ok(reply)));
    }

    #[test]
    fn ring_configurations(config in ring_config()) {
        let wire = v1::RingConfiguration::from(&config);
        prop_assert_eq!(RingConfig::try_from(sent(&wire)), Ok(config));
    }

    #[test]
    fn any_bytes_decode_or_give_an_error(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(wire) = v1::Request::decode(bytes.as_slice()) {
            let _ = request_from_wire(wire);
        }
        if let Ok(wire) = v1::Reply::decode(bytes.as_slice()) {
            let _ = reply_from_wire(wire);
        }
        if let Ok(wire) = v1::RingConfiguration::decode(bytes.as_slice()) {
            let _ = RingConfig::try_from(wire);
        }
    }

    /// Valid messages with some bytes changed reach much deeper into the decoder than random bytes do. A message that
    /// still decodes must mean the same when it is encoded again.
    #[test]
    fn damaged_messages_decode_or_give_an_error(
        request in request(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = request_to_wire(1, request).encode_to_vec();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Ok(wire) = v1::Request::decode(bytes.as_slice())
            && let (id, Ok(request)) = request_from_wire(wire)
        {
            prop_assert_eq!(request_from_wire(request_to_wire(id, request.clone())), (id, Ok(request)));
        }
    }
}

fn some_row() -> v1::Row {
    v1::Row { key: Bytes::from_static(b"k"), ballot: Some(v1::Ballot::default()), ..Default::default() }
}

fn request_error(op: v1::request::Op) -> WireError {
    request_from_wire(v1::Request { id: 1, op: Some(op) }).1.unwrap_err()
}

#[test]
fn malformed_requests_are_refused_and_keep_their_id() {
    use v1::request::Op;
    assert_eq!(request_from_wire(v1::Request { id: 9, op: None }), (9, Err(WireError::Missing("op"))));

    let prepare = v1::Prepare { partition: 1_024, promise: Some(v1::Promise::default()) };
    assert_eq!(request_error(Op::Prepare(prepare)), WireError::Partition(1_024));
    assert_eq!(request_error(Op::Prepare(v1::Prepare::default())), WireError::Missing("promise"));
    assert_eq!(request_error(Op::Replicate(v1::Replicate::default())), WireError::Missing("row"));
    assert_eq!(request_error(Op::GetForWrite(v1::GetForWrite::default())), WireError::Missing("promise"));
    let epoch = v1::Get { epoch: NUMBER_MAX + 1, ..Default::default() };
    assert_eq!(request_error(Op::Get(epoch)), WireError::TooLarge);

    let put = |change: fn(&mut v1::Row)| {
        let mut row = some_row();
        change(&mut row);
        request_error(Op::Put(row))
    };
    assert_eq!(put(|row| row.ballot = None), WireError::Missing("ballot"));
    assert_eq!(put(|row| row.data_type = 200), WireError::DataType(200));
    assert_eq!(put(|row| row.data_type = 256), WireError::DataType(256), "not cut to one byte");
    assert_eq!(put(|row| row.data_type = 512), WireError::Database(0), "flagged, and has no number");
    let unknown = |row: &mut v1::Row| (row.data_type, row.database) = (513, 65_536 + 1);
    assert_eq!(put(unknown), WireError::Database(65_537), "not cut to 16 bits");
    assert_matches!(put(|row| row.key = vec![0; KEY_BYTES_MAX + 1].into()), WireError::Key(_));
    assert_eq!(
        put(|row| row.ballot = Some(v1::Ballot { seq: u64::MAX, ..Default::default() })),
        WireError::TooLarge
    );
}

#[test]
fn malformed_clocks_are_refused() {
    let clock = |incarnations: Vec<u64>, counters: Vec<u64>| {
        VectorClock::try_from(wire::VectorClock {
            incarnations: incarnations.into(),
            counters: counters.into(),
        })
        .unwrap_err()
    };
    assert_eq!(clock(vec![1], vec![]), ClockError::Malformed.into(), "arrays of different length");
    assert_eq!(clock(vec![2, 1], vec![1, 1]), ClockError::Malformed.into());
    assert_eq!(clock(vec![1], vec![0]), ClockError::Malformed.into());
    assert_eq!(clock(vec![u64::MAX], vec![1]), WireError::TooLarge);
    let many = CLOCK_ENTRIES_MAX + 1;
    let error = clock((0..many as u64).collect(), vec![1; many]);
    assert_eq!(error, ClockError::TooLarge { len: many }.into());
}

#[test]
fn malformed_replies_are_refused() {
    let error = |result| reply_from_wire(v1::Reply { id: 1, result }).1.unwrap_err();
    assert_eq!(error(None), WireError::Missing("result"));
    let refused = v1::reply::Result::Refused(v1::Refused::default());
    assert_eq!(error(Some(refused)), WireError::Missing("reason"));
    let row = v1::Row { ballot: None, ..some_row() };
    let version = v1::Version { ballot: None, row: Some(row), gc_threshold: None };
    assert_eq!(error(Some(v1::reply::Result::Version(version.into()))), WireError::Missing("ballot"));
}

#[test]
fn malformed_ring_configurations_are_refused() {
    let member = |id: &str| v1::RingMember { id: id.to_owned(), virtual_nodes: 128, ..Default::default() };
    let error = |members: Vec<v1::RingMember>| {
        let config = v1::RingConfiguration {
            cluster_id: "c".to_owned(),
            epoch: 1,
            replicas: 3,
            members,
            ..Default::default()
        };
        RingConfig::try_from(config).unwrap_err()
    };
    assert_matches!(error(vec![member("no spaces")]), WireError::WorkerId(_));
    assert_matches!(error(vec![member("w1"), member("w1")]), WireError::Ring(RingError::Duplicate(_)));
    assert_eq!(error(vec![]), RingError::Members(0).into());
    assert_eq!(error(vec![member("w"); MEMBERS_MAX + 1]), RingError::Members(MEMBERS_MAX + 1).into());
}

#[test]
fn partitions_end_at_1024() {
    assert!(partition_from_wire(1_023).is_ok());
    assert_eq!(partition_from_wire(65_536), Err(WireError::Partition(65_536)), "not cut to 16 bits");
}
