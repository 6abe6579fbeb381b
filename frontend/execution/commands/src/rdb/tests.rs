//! Tests of DUMP payloads: round trips, the forms that other servers write, and damaged input.

use std::assert_matches;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use tercet_common::UnixMillis;
use tercet_common::value::{
    Consumer, Field, Hash, List, Pending, Receipt, Score, Set, SortedSet, Stream, StreamEntry, StreamId,
};

use super::*;

fn sealed(body: &[u8], version: u16) -> Vec<u8> {
    let mut payload = [body, &version.to_le_bytes()].concat();
    let crc = CRC64.checksum(&payload);
    payload.extend_from_slice(&crc.to_le_bytes());
    payload
}

fn restored(body: &[u8], value_bytes_max: usize) -> Result<Value, RestoreError> {
    restore(&sealed(body, VERSION_MAX), &Limits { value_bytes_max, ..Limits::default() })
}

const MAX: usize = 1 << 20;

#[test]
fn a_wrong_version_or_checksum_is_refused() {
    let limits = Limits::default();
    let value = Ok(Value::String(Bytes::from("v")));
    for version in [6, 15, 17, 80, 81] {
        assert_eq!(restore(&sealed(b"\x00\x01v", version), &limits), value);
    }
    for version in [VERSION_MAX + 1, VERSION_VALKEY - 1, VERSION_VALKEY_MAX + 1] {
        assert_eq!(restore(&sealed(b"\x00\x01v", version), &limits), Err(RestoreError::Envelope));
    }
    assert_eq!(restore(b"", &limits), Err(RestoreError::Envelope));
    let mut damaged = sealed(b"\x00\x01v", 9);
    damaged[2] = b'w';
    assert_eq!(restore(&damaged, &limits), Err(RestoreError::Envelope));
}

#[test]
fn damaged_values_are_refused() {
    for body in [
        &b""[..],
        b"\x00",
        b"\x00\x02v",
        b"\x00\x82",
        b"\x00\xc4",
        b"\x00\xc2\x01",
        b"\x00\x80\xff\xff\xff\xff",
        b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff",
        // LZF: a copy from before the start, a wrong length, an impossible length, cut short.
        b"\x00\xc3\x02\x03\x20\x00",
        b"\x00\xc3\x02\x05\x00a",
        b"\x00\xc3\x02\x80\x00\x0f\xff\xff\x00a",
        b"\x00\xc3\x09\x03\x00a",
        b"\x00\xc3\xc0\x01\x03\x00a",
        // Invalid types, and those of modules.
        b"\x06\x00",
        b"\x07\x00",
        b"\xff\x00",
        // Empty collections, more items than there are, members that come twice, a score that is no
        // number.
        b"\x01\x00",
        b"\x04\x00",
        b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a",
        b"\x02\x02\x01a\x01a",
        b"\x04\x02\x01a\x01b\x01a\x01c",
        b"\x03\x01\x01a\xfd",
        b"\x05\x01\x01a\x00\x00\x00\x00\x00\x00\xf8\x7f",
        // An integer set of odd width, and one that is cut off.
        b"\x0b\x0b\x03\x00\x00\x00\x01\x00\x00\x00\x01\x01\x01",
        b"\x0b\x0a\x02\x00\x00\x00\x02\x00\x00\x00\x01\x01",
        // Listpacks: wrong length, no end, bytes behind the end, a field without a value.
        b"\x14\x0a\x0b\x00\x00\x00\x01\x00\x81a\x02\xff",
        b"\x14\x09\x09\x00\x00\x00\x01\x00\x81a\x02",
        b"\x14\x0b\x0b\x00\x00\x00\x01\x00\x81a\x02\xff\xff",
        b"\x10\x0a\x0a\x00\x00\x00\x01\x00\x81a\x02\xff",
    ] {
        assert_eq!(restored(body, MAX), Err(RestoreError::Format), "{}", body.escape_ascii());
    }
}

#[test]
fn small_payloads_do_not_make_large_values() {
    // "a" 264 times in three bytes.
    let block = [&b"\xc3\x05\x41\x09\x00a"[..], b"\xe0\xff\x00"].concat();
    assert_eq!(restored(&[b"\x00", &block[..]].concat(), 264), Err(RestoreError::TooLarge { max: 264 }));
    assert_eq!(restored(&[b"\x00", &block[..]].concat(), 265), Ok(Value::String(vec![b'a'; 265].into())));
    let list = [b"\x01\x28", block.repeat(40).as_slice()].concat();
    assert_eq!(restored(&list, 2_500), Err(RestoreError::TooLarge { max: 10_000 }));
    assert!(restored(&list, 5_000).is_ok());
    // Items of one byte cost more than that.
    let items = [&b"\x01\x43\xe8"[..], &b"\x01a".repeat(1_000)].concat();
    assert_eq!(restored(&items, 1_250), Err(RestoreError::TooLarge { max: 5_000 }));
    assert!(restored(&items, 2_500).is_ok());
}

#[test]
fn fields_that_a_stream_stores_once_count_each_time() {
    let entry =
        |nth| StreamEntry::new(StreamId { ms: nth, seq: 0 }, &["f".repeat(1_000).into(), Bytes::new()]);
    let mut stream = Stream::default();
    assert!((1..=50).all(|nth| stream.add(entry(nth))));
    let payload = dump(&Value::Stream(stream.into()));
    assert!(payload.len() < 40_000);
    assert!(restore(&payload, &Limits { value_bytes_max: 100_000, ..Limits::default() }).is_ok());
    let refused = restore(&payload, &Limits { value_bytes_max: 10_000, ..Limits::default() });
    assert_eq!(refused, Err(RestoreError::TooLarge { max: 40_000 }));
}

#[test]
fn forms_of_redis_7_2_and_7_4_are_read() {
    let set = [b"a", b"b"].map(|member| Bytes::from(&member[..]));
    let set = set.into_iter().fold(Set::default(), |mut set, member| {
        set.insert(member);
        set
    });
    assert_eq!(restored(b"\x14\x0d\x0d\x00\x00\x00\x02\x00\x81a\x02\x81b\x02\xff", MAX), Ok(Value::Set(set)));

    let at = 1_700_000_000_000_i64;
    let mut hash = Hash::default();
    for (name, expires_at) in [("f", Some(UnixMillis(at))), ("g", Some(UnixMillis(at + 1))), ("h", None)] {
        insert(&mut hash, name, expires_at);
    }
    let hash = Value::Hash(hash);
    let plain = [&b"\x18"[..], &at.to_le_bytes(), b"\x03\x01\x01f\x01v\x02\x01g\x01v\x00\x01h\x01v"].concat();
    assert_eq!(restored(&plain, MAX), Ok(hash.clone()));
    assert_eq!(dump(&hash), sealed(&plain, 12));
    let fields = [
        &b"\x81f\x02\x81v\x02\xf4"[..],
        &at.to_le_bytes(),
        b"\x09\x81g\x02\x81v\x02\xf4",
        &(at + 1).to_le_bytes(),
        b"\x09\x81h\x02\x81v\x02\x00\x01\xff",
    ]
    .concat();
    let len = fields.len() as u8 + 6;
    let packed = [&b"\x19"[..], &at.to_le_bytes(), &[len, len, 0, 0, 0, 9, 0], &fields].concat();
    assert_eq!(restored(&packed, MAX), Ok(hash));
}

#[test]
fn consumers_from_redis_7_2_keep_their_active_time() {
    let mut stream = Stream::default();
    stream.create_group("g".into(), StreamId::MIN, Some(0));
    let group = stream.group(b"g").unwrap().number;
    for (name, active_at) in [("a", None), ("b", Some(UnixMillis(5)))] {
        let consumer = stream.see_consumer(group, &Bytes::from(name), UnixMillis(7));
        stream.update_consumer(Consumer { active_at, ..consumer });
    }
    let time = |millis: i64| millis.to_le_bytes();
    let groups = [
        &b"\x01\x01g\x00\x00\x00\x00\x02\x01a"[..],
        &time(7),
        &time(-1),
        b"\x00\x01b",
        &time(7),
        &time(5),
        b"\x00",
    ];
    let body = [&[21; 1][..], &[0; 9], &groups.concat()].concat();
    assert_eq!(restored(&body, MAX), Ok(Value::Stream(stream.into())));
}

#[test]
fn no_payload_has_a_group_that_has_read_more_than_was_added() {
    let with_read = |entries_read| {
        let mut stream = Stream::default();
        stream.set_counters(tercet_common::value::StreamCounters { entries_added: 3, ..stream.counters() });
        stream.create_group("g".into(), StreamId::MIN, entries_read);
        Value::Stream(stream.into())
    };
    for (stored, written) in [(Some(9), Some(3)), (Some(2), Some(2)), (None, None)] {
        assert_eq!(restore(&dump(&with_read(stored)), &Limits::default()), Ok(with_read(written)));
    }
}

#[test]
fn a_stream_of_redis_8_8_keeps_its_nacked_entries_and_receipts() {
    // Two entries were read by `c`, XNACK released 2-1, and a producer added a third.
    let payload = b"\x1b\x01\x10\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x0199\x00\x00\x00\x14\x00\
        \x03\x01\x00\x01\x01\x01\x81a\x02\x00\x01\x02\x01\x00\x01\x00\x01\x01\x01\x04\x01\x02\x01\x01\x01\x00\x01\x02\x01\
        \x04\x01\x02\x01\xf4J\x96\x18\xaf\xa2\x01\x00\x00\x09\xdf\xff\x02\x03\x01\x04\x01\xff\x03\x81\x00\x00\x01\xa2\xaf\
        \x18\x96K\x00\x01\x01\x00\x00\x03\x01\x01g\x02\x01\x02\x02\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\
        \x00\x01K\x96\x18\xaf\xa2\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\
        \x00\x00\x00\x00\x00\x00\x01\x01\x01cK\x96\x18\xaf\xa2\x01\x00\x00K\x96\x18\xaf\xa2\x01\x00\x00\x01\x00\x00\x00\x00\
        \x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x01\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\
        \x01@d@d\x01\x01p\x01\x01i\x81\x00\x00\x01\xa2\xaf\x18\x96K\x00\x01\x00\x0e\x00UcaJ_\x8d\x06\xea";
    let Ok(Value::Stream(stream)) = restore(payload, &Limits::default()) else { panic!("no stream") };
    let pending = stream.pending_from(stream.group(b"g").unwrap().number, StreamId::MIN);
    let holder = |pending: &Pending| stream.holder(pending).map_or_default(|consumer| consumer.name);
    let pending =
        Vec::from_iter(pending.map(|pending| (pending.id.ms, holder(&pending), pending.deliveries)));
    assert_eq!((stream.len(), pending), (3, vec![(1, "c".into(), 1), (2, "".into(), 1)]));
    assert_eq!((stream.nacked_count(1), stream.consumer_count(1)), (1, 1));
    let receipt = Receipt { producer: "p".into(), message: "i".into(), id: stream.counters().last_id };
    assert_eq!(Vec::from_iter(stream.receipts()), [receipt]);
    // Only the listpack is written in another way.
    let behind_entries = &payload[77..payload.len() - CRC_BYTES];
    let dumped = dump(&Value::Stream(stream));
    assert!(dumped[..dumped.len() - CRC_BYTES].ends_with(behind_entries));
}

#[test]
fn type_22_is_read_by_the_version_of_its_payload() {
    let at = 4_002_444_800_000_i64;
    let mut hash = Hash::default();
    insert(&mut hash, "f", Some(UnixMillis(at)));
    insert(&mut hash, "g", None);
    let of_valkey = [&b"\x16\x02\x01f\x01v"[..], &at.to_le_bytes(), b"\x01g\x01v", &[0xff; 8]].concat();
    let of_redis = [&b"\x16\x02\x81"[..], &at.to_be_bytes(), b"\x01f\x01v\x00\x01g\x01v"].concat();
    for payload in [sealed(&of_valkey, 80), sealed(&of_redis, 12)] {
        assert_eq!(restore(&payload, &Limits::default()), Ok(Value::Hash(hash.clone())));
    }
}

#[test]
fn module_metadata_of_a_key_is_dropped() {
    assert_eq!(restored(b"\xf3\x01name\x02\x05\x05\x02xy\x00\x00\x01v", MAX), Ok(Value::String("v".into())));
}

#[test]
fn values_of_types_that_tercet_lacks_are_named() {
    let array = b"\x1c\x03\x01\x02\x00\x03\x01a\x01\x01\x0c\0\0\0\0\0\0\0\x02\x02\0\0\0\0\0\0\xf8?";
    let vectors = b"\x07\x81\xbd\xe7-\xa2\xbb\x1e\xb4\x00\x02\x01\x05\x01e\x00";
    for (body, foreign) in
        [(&array[..], Foreign::Type("an array")), (vectors, Foreign::Module("vectorset".into()))]
    {
        assert_eq!(file::read_dump(&sealed(body, 14), MAX), Err(foreign.into()));
        assert_eq!(restored(body, MAX), Err(RestoreError::Format));
    }
}

fn insert(hash: &mut Hash, name: &'static str, expires_at: Option<UnixMillis>) {
    hash.insert(Bytes::from(name), Field { value: Bytes::from("v"), expires_at }, BEFORE_ALL);
}

fn any_text() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        vec(any::<u8>(), 0..70).prop_map(Bytes::from),
        any::<i64>().prop_map(|number| Bytes::from(number.to_string())),
        (-200_i64..200).prop_map(|number| Bytes::from(number.to_string())),
    ]
}

fn any_value() -> impl Strategy<Value = Value> {
    let texts = || vec(any_text(), 1..20);
    prop_oneof![
        any_text().prop_map(Value::String),
        texts().prop_map(|items| {
            let mut list = List::default();
            items.into_iter().for_each(|item| list.insert(list.len(), item));
            Value::List(list)
        }),
        texts().prop_map(|members| {
            let mut set = Set::default();
            members.into_iter().for_each(|member| {
                set.insert(member);
            });
            Value::Set(set)
        }),
        vec((any_text(), any::<f64>()), 1..20).prop_map(|members| {
            let mut set = SortedSet::default();
            for (member, score) in members {
                set.insert(member, Score::new(score).unwrap_or_default());
            }
            Value::SortedSet(set)
        }),
        vec((any_text(), any_text(), any::<Option<u32>>()), 1..20).prop_map(|fields| {
            let mut hash = Hash::default();
            for (name, value, expires_at) in fields {
                let expires_at = expires_at.map(|at| UnixMillis(at.into()));
                hash.insert(name, Field { value, expires_at }, BEFORE_ALL);
            }
            Value::Hash(hash)
        }),
        vec((any::<u8>(), vec([any_text(), any_text()], 1..3)), 0..250).prop_map(stream_of),
    ]
}

/// Builds a stream from entries and the steps between their ids. Some entries are then made pending, and some
/// deleted.
fn stream_of(entries: Vec<(u8, Vec<[Bytes; 2]>)>) -> Value {
    let (mut stream, mut id) = (Stream::default(), StreamId { ms: 1, seq: 0 });
    stream.create_group("group".into(), id, None);
    let group = stream.group(b"group").expect("it was created").number;
    for (step, words) in entries {
        let next = StreamId { ms: id.ms + 1, seq: step.into() };
        id = if step % 2 == 0 { next } else { id.next().expect("an id") };
        stream.add(StreamEntry::new(id, &words.concat()));
        if step % 3 == 0 {
            let seen_at = UnixMillis(step.into());
            let consumer = stream.see_consumer(group, &Bytes::from(vec![step]), seen_at);
            let number = consumer.number;
            stream.update_consumer(Consumer { active_at: Some(seen_at), ..consumer });
            stream.hold(Pending { group, id, consumer: number, delivered_at: seen_at, deliveries: 1 });
        }
        match step {
            1 => stream.nack(group, StreamId { ms: id.ms / 2, seq: 0 }, 3),
            2 | 4 => stream.add_receipt(&Receipt {
                producer: vec![step].into(),
                message: id.to_string().into(),
                id,
            }),
            _ => {}
        }
        if step % 5 == 0 {
            stream.remove(id);
        }
    }
    Value::Stream(stream.into())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_value_round_trips(value in any_value()) {
        let back = restore(&dump(&value), &Limits::default()).unwrap();
        // A restored stream numbers its groups and consumers differently, so only its dump is compared.
        let are_equal = matches!(value, Value::Stream(_)) || back == value;
        prop_assert!(are_equal && dump(&back) == dump(&value), "{:?} became {:?}", value, back);
    }

    #[test]
    fn no_damage_panics(value in any_value(), changes in vec((any::<Index>(), any::<u8>()), 1..4)) {
        let payload = dump(&value);
        let mut body = payload[..payload.len() - VERSION_BYTES - CRC_BYTES].to_vec();
        for (at, byte) in changes {
            *at.get_mut(&mut body) = byte;
        }
        let _ = restored(&body, MAX);
    }

    #[test]
    fn no_payload_panics(kind in 0_u8..70, body in vec(any::<u8>(), 0..60), small in vec(0_u8..4, 0..60)) {
        for body in [body, small] {
            let _ = restored(&[&[kind][..], &body].concat(), MAX);
            let _ = file::read_dump(&sealed(&[&[kind][..], &body].concat(), forks::VERSION), MAX);
            // Tries the same bytes as a packed encoding with a valid header.
            let len = body.len() as u8 + 6;
            let _ = restored(&[&[kind, len, len, 0, 0, 0, 1, 0], &body[..]].concat(), MAX);
        }
    }
}

fn stream_with(words: &[Bytes]) -> Value {
    let mut stream = Stream::default();
    assert!(stream.add(StreamEntry::new(StreamId { ms: 1, seq: 0 }, words)));
    assert!(stream.add(StreamEntry::new(StreamId { ms: 2, seq: 0 }, &["f".into(), "v".into()])));
    Value::Stream(stream.into())
}

#[test]
fn both_widths_of_a_trailer_are_read_and_written() {
    for (len, short, long) in [
        (16_378, &b"x\x7f\xff"[..], &b"x\x00\xff\xff"[..]),
        (2_097_146, b"x\x7f\xff\xff", b"x\x00\xff\xff\xff"),
    ] {
        let word = Bytes::from("x".repeat(len));
        for value in [stream_with(&["f".into(), word.clone()]), stream_with(&[word, "v".into()])] {
            for (trailers, kind, end) in [
                (Trailers::Guarded, kind::STREAM_5, short),
                (Trailers::Short, kind::STREAM_2, short),
                (Trailers::Long, kind::STREAM_2, long),
            ] {
                let payload = dump_with(&value, trailers);
                assert!(payload[0] == kind && payload.windows(end.len()).any(|bytes| bytes == end));
                assert!(restore(&payload, &Limits::default()) == Ok(value.clone()), "{len} {trailers:?}");
            }
        }
        for len in [len - 1, len + 1] {
            let value = stream_with(&["f".into(), "x".repeat(len).into()]);
            assert!(dump(&value) == dump_with(&value, Trailers::Long));
            assert!(restore(&dump(&value), &Limits::default()) == Ok(value));
        }
    }
}

#[test]
fn a_collection_may_be_larger_than_a_value_but_its_elements_may_not() {
    let list = |count: usize, len: usize| {
        let mut list = List::default();
        (0..count).for_each(|at| list.insert(at, "x".repeat(len).into()));
        Value::List(list)
    };
    let restored = |value| restore(&dump(&value), &Limits { value_bytes_max: 1_000, ..Limits::default() });
    assert_eq!(restored(list(3, 1_000)), Ok(list(3, 1_000)));
    assert_eq!(restored(list(5, 1_000)), Err(RestoreError::TooLarge { max: 4_000 }));
    let long = Bytes::from("x".repeat(1_001));
    for value in [list(1, 1_001), stream_with(&["f".into(), long.clone()]), Value::String(long)] {
        assert_eq!(restored(value), Err(RestoreError::TooLarge { max: 1_000 }));
    }
}

fn packed(items: &[&str]) -> Vec<u8> {
    let (mut packer, mut out) = (listpack::Packer::new(Trailers::Short), Vec::new());
    items.iter().for_each(|item| packer.push_string(item.as_bytes()));
    codec::push_string(&mut out, &packer.finish());
    out
}

#[test]
fn hashes_with_a_template_are_read_as_ordinary_ones() {
    let hash = restored(b"\x04\x02\x03age\x0236\x04name\x03Ada", MAX).unwrap();
    let (plain, values) = (b"\x02\x03age\x04name", b"\xc0\x24\x03Ada");
    for names in [[&[0], &packed(&["age", "name"])[..]].concat(), [&[1], &plain[..]].concat()] {
        let with = |kind, values: &[u8]| restored(&[&[kind], &names[..], values].concat(), MAX);
        assert_eq!(with(29, &packed(&["7", "36", "Ada"])), Ok(hash.clone()));
        assert_eq!(with(31, values), Ok(hash.clone()));
        assert_eq!(with(29, &packed(&["7", "36"])), Err(RestoreError::Format));
        assert_eq!(with(31, b"\x01a"), Err(RestoreError::Format));
    }
    assert_eq!(restored(b"\x1f\x01\x02\x01a\x01a\x01x\x01y", MAX), Err(RestoreError::Format));

    let read = |item: &[u8], templates: &file::Templates| file::read_item(item, 15, templates, MAX);
    let none = file::Templates::new();
    let Ok((file::Item::HashTemplate(id, names), _)) = read(&[b"\xf2\x07", &plain[..]].concat(), &none)
    else {
        panic!("not a template");
    };
    let templates = file::Templates::from([(id, names)]);
    for item in
        [[b"\x1e\x01k", &packed(&["7", "36", "Ada"])[..]].concat(), [b"\x20\x01k\x07", &values[..]].concat()]
    {
        assert_matches!(read(&item, &templates), Ok((file::Item::Key(_, value), _)) if value == hash);
        assert_eq!(read(&item, &none).err(), Some(FileError::Value(RestoreError::Format)));
        assert_matches!(read(&item[..item.len() - 1], &templates), Err(FileError::Short { .. }));
    }
}
