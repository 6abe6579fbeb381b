//! What Redis 8.12, Valkey 9.2, Redis Enterprise, KeyDB and Dragonfly add to files, payloads and the replication stream.
//! The bytes are built here, after the code with which those servers write them.

use std::io::Write;
use std::path::Path;

use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use tercet_commands::Limits;
use tercet_commands::rdb::restore;

use super::*;
use crate::replication::{Command, Position};

/// A key that follows the one under test, to show that the reader has found that one's end.
const NEXT: &[u8] = b"\x00\x01n\x011";

/// An RDB file with these items, and without a checksum.
fn file_of(version: u16, items: &[&[u8]]) -> Vec<u8> {
    [file::header(version).as_bytes(), &items.concat(), &[file::END], &[0; 8]].concat()
}

fn aux(name: &str, value: &str) -> Vec<u8> {
    [&[0xfa, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

fn member_expiry(name: &str) -> Vec<u8> {
    [aux("keydb-subexpire-key", name), aux("keydb-subexpire-when", "4102444800123")].concat()
}

fn reason(file: &[u8]) -> String {
    assert_eq!(contents(&[file]), "0:k? 0:n=1");
    match entries(&[file]).remove(0) {
        Entry::Skipped { reason, .. } => reason,
        entry => panic!("{entry:?}"),
    }
}

#[test]
fn hints_between_a_key_and_its_expiry_are_skipped() {
    let (expiry, timestamp) = (b"\xfc\x07\0\0\0\0\0\0\0", aux("mvcc-tstamp", "1886000000000000000"));
    for (version, hint) in [
        (12, &b"\x6b\x40\x43"[..]),
        (12, b"\x79\x7f\xff"),
        (17, b"\xf1"),
        (9, &timestamp),
        (9, b"\xdc\x01\0\0\0"),
        (9, b"\xdc\x03\0\0\0\x2a\0\0\0"),
    ] {
        assert_eq!(contents(&[&file_of(version, &[expiry, hint, b"\x00\x01k\x01v", NEXT])]), "0:k=v@7 0:n=1");
    }
}

#[test]
fn a_payload_may_go_on_behind_its_value() {
    for rest in [&aux("mvcc-tstamp", "1886000000000000000")[..], b"w"] {
        let payload = [b"\x00\x01v", rest, b"\x09\x00", &[0; 8]].concat();
        assert_eq!(restore(&payload, &Limits::default()), Ok(Value::String("v".into())));
        assert_eq!(file::read_dump(&payload, MAX), Ok(Value::String("v".into())));
    }
}

#[test]
fn fields_that_expire_in_keydb_expire_here() {
    let hash = b"\x04\x01h\x03\x01f\x011\x01g\x012\x01i\x013";
    let snapshot =
        file_of(9, &[hash, &member_expiry("f"), &member_expiry("gone"), &member_expiry("i"), NEXT]);
    let commands =
        aof("HSET h f 1 g 2 i 3; PEXPIREMEMBERAT h f 4102444800123; PEXPIREMEMBERAT h i 4102444800123");
    for file in [snapshot, commands] {
        store(&[&file]).script(
            r#"
            hpexpiretime h fields 4 f g i gone => [:4102444800123, :-1, :4102444800123, :-2]
            hkeys h => ["f", "g", "i"]
            "#,
        );
    }
    let half = file_of(9, &[hash, &aux("keydb-subexpire-key", "f"), NEXT]);
    assert!(check(&[&half]).err().unwrap().ends_with("is damaged"));
}

#[test]
fn members_keep_their_expiry_in_a_set_and_a_sorted_set_is_named() {
    let (set, sorted_set) = (b"\x02\x01k\x02\x01a\x01b", b"\x03\x01k\x02\x01a\x011\x01b\x012");
    let expiries = [member_expiry("a"), member_expiry("b")].concat();
    assert!(reason(&file_of(9, &[sorted_set, &expiries, NEXT])).starts_with("some of its members expire"));
    store(&[&file_of(9, &[set, &expiries])]).script("spexpiretime k members 1 a => [:4102444800123]");
    store(&[&file_of(9, &[b"\x20\x01k\x01\x01a\xc2\0\0\0\x40"])])
        .script("sexpiretime k members 1 a => [:2748951424]");
    assert_eq!(contents(&[&aof("SADD k a; PEXPIREMEMBERAT k a 4102444800123")]), "0:k?");
    for items in [[&set[..], &member_expiry("gone")], [b"\x20\x01k\x02\x01a\xc0\xff", b"\x01b\xc0\xff"]] {
        store(&[&file_of(9, &items)]).script("scard k => :2");
    }
}

#[test]
fn documents_and_expiring_fields_of_dragonfly_are_read() {
    let file =
        file_of(9, &[b"\x1e\x01j\x07{\"a\":1}", b"\x1f\x01h\x02\x01f\x011\xc2\0\0\0\x40\x01g\x012\xc0\xff"]);
    store(&[&file]).script(
        r#"
        json.get j .a => "1"
        hexpiretime h fields 2 f g => [:2748951424, :-1]
        "#,
    );
    // In its own versions, Redis may use these numbers for something else.
    assert!(check(&[&file_of(14, &[b"\x1e\x01j\x011"])]).err().unwrap().contains("the RDB type 30"));
}

#[test]
fn other_types_of_keydb_and_dragonfly_are_skipped_by_name() {
    let (double, chunks) = (&[0; 8][..], b"\x03\x02ab\x01c");
    for (value, name) in [
        ([b"\x21\x01k\x00", double, double, b"\x00\x01\x20\x01\x07\x02ab"].concat(), "a Bloom filter"),
        ([b"\x22\x01k\x00", double, double, b"\x00\x01\x20\x01\x07", chunks].concat(), "a Bloom filter"),
        ([b"\x23\x01k\x02\x01\x05", double, double].concat(), "a count-min sketch"),
        ([b"\x24\x01k\x00\x03\x01\x01", double, b"\x01\x01a\x09\x04abcd"].concat(), "a top-k sketch"),
        ([&b"\x25\x01k\x02\x14\x01\x08\x01\x00\x01"[..], chunks].concat(), "a cuckoo filter"),
        ([b"\x40\x01k\x06return", double, double, b"\x01\x01a\x02\x01b\x01c"].concat(), "a cron job"),
    ] {
        assert!(reason(&file_of(9, &[&value, NEXT])).contains(name), "{name}");
        for len in 1..value.len() {
            let cut = [file::header(9).as_bytes(), &value[..len]].concat();
            assert!(check(&[&cut]).err().unwrap().contains("cut off"), "{name} at {len}");
        }
    }
}

#[test]
fn blessings_and_expiring_members_of_redis_are_read_in_every_form() {
    let earliest = &4_102_444_800_123_u64.to_le_bytes()[..];
    let packed = [b"\x19\x19\0\0\0\x04\0\x81a\x02\xf4", earliest, b"\x09\x81b\x02\x00\x01\xff"].concat();
    let commands =
        "SET k 1; BLESS SET k NO-EVICT; SADD n a b; SUNIONSTORE k n; SADDEX k PXAT 4102444800123 MEMBERS 1 a";
    for file in [
        file_of(17, &[b"\xf1\x22\x01k", earliest, &packed, NEXT]),
        file_of(17, &[b"\xf1\x23\x01k", earliest, b"\x02\x01\x01a\x00\x01b", NEXT]),
        aof(commands),
        br#"{"key":"k","type":"set","blessed":true,"value":[["a",4102444800123],"b"]}{"key":"n","type":"string","value":""}"#.to_vec(),
    ] {
        store(&[&file]).script(
            r#"
            spexpiretime k members 2 a b => [:4102444800123, :-1]
            bless get k => ["NO-EVICT"]
            bless get n => []
            "#,
        );
    }
}

#[test]
fn new_types_of_redis_and_valkey_are_skipped_by_name() {
    for (version, value, name) in [
        (17, b"\x21\x01k\x09\x03abc".to_vec(), "a compressed bitmap"),
        (81, b"\x17\x01k\x02\x01p\x01\x01f\x01v\x01q\x01\x01g\xc0\x07".to_vec(), "a path hash"),
    ] {
        assert!(reason(&file_of(version, &[&value, NEXT])).contains(name), "{name}");
        for len in 1..value.len() {
            let cut = [file::header(version).as_bytes(), &value[..len]].concat();
            assert!(check(&[&cut]).err().unwrap().contains("cut off"), "{name} at {len}");
        }
    }
    let persisted = [b"\x22\x01k", &[0; 8][..], b"\x0c\x0c\0\0\0\x02\0\x81a\x02\x00\x01\xff"].concat();
    store(&[&file_of(17, &[&persisted])]).script("sismember k a => :1");
}

#[test]
fn a_file_that_valkey_has_compressed_is_unpacked_or_names_the_way_out() {
    let info = FrameInfo::new().block_mode(BlockMode::Linked).block_checksums(true).content_checksum(true);
    let mut encoder = FrameEncoder::with_frame_info(info, b"VCS\x01\x01\x00\x01".to_vec());
    encoder.write_all(&[&b"VALKEY081"[..], NEXT, &[file::END], &[0; 8]].concat()).unwrap();
    let packed = encoder.finish().unwrap();
    assert_eq!(contents(&[&packed]), "0:n=1");
    // The RDB file inside has no checksum, so only the frame's can show damage.
    for at in 7..packed.len() {
        let mut damaged = packed.clone();
        damaged[at] ^= 1;
        assert!(check(&[&damaged]).is_err(), "byte {at}");
    }
    assert!(check(&[&packed[..packed.len() - 14]]).err().unwrap().contains("cut off"));
    let zstd = Part::new("dump.rdb", std::io::Cursor::new(b"VCS\x01\x02\x00\x01"));
    assert!(zstd.err().unwrap().to_string().contains("rdbcompression"));
}

#[test]
fn only_dragonfly_may_fill_up_the_last_block() {
    let filled = |name: &str, len: usize| {
        let mut file = file_of(9, &[&aux(name, "1"), NEXT]);
        file.resize(len, b'x');
        file
    };
    assert_eq!(contents(&[&filled("df-ver", 4096)]), "0:n=1");
    for file in [filled("redis-ver", 4096), filled("df-ver", 4000), filled("df-ver", 8192)] {
        assert!(check(&[&file]).is_err());
    }
}

#[test]
fn dragonflys_own_format_is_refused_with_the_way_to_an_rdb_file() {
    assert!(check(&[&file_of(9, &[b"\xca\x02ab"])]).err().unwrap().contains("SAVE RDB"));
    let error = Part::open_all(Path::new("dump-summary.dfs")).err().unwrap();
    assert!(format!("{error:#}").contains("SAVE RDB"));
}

fn wrapped(commands: &[u8], database: &str) -> Vec<u8> {
    let head = format!("*5\r\n$7\r\nRREPLAY\r\n$2\r\nid\r\n${}\r\n", commands.len());
    [head.as_bytes(), commands, format!("\r\n$1\r\n{database}\r\n$1\r\n9\r\n").as_bytes()].concat()
}

#[test]
fn the_writes_of_an_active_replica_are_unwrapped_in_order() {
    let keys = |stream: &[u8]| {
        let mut position = Position { history: "id".into(), offset: 0, database: 0 };
        let carried = Command::read(&mut &*stream, &mut position, MAX).unwrap().carried(0, MAX)?;
        Some(Vec::from_iter(carried.iter().flat_map(|(database, it)| it.effect.written_keys(*database))))
    };
    let inner = [aof("SET a 1"), wrapped(&aof("DEL b; SELECT 7; DEL c"), "5"), aof("INCR d")].concat();
    let expected = [(2, "a"), (5, "b"), (7, "c"), (2, "d")].map(|(database, key)| (database, key.into()));
    assert_eq!(keys(&wrapped(&inner, "2")).unwrap(), expected);
    let deep = (0..100).fold(aof("DEL a"), |inner, _| wrapped(&inner, "0"));
    for damaged in [wrapped(b"*1\r\n", "0"), wrapped(&inner, "x"), aof("RREPLAY id"), deep] {
        assert_eq!(keys(&damaged), None);
    }
    assert!(check(&[&wrapped(&inner, "0")]).err().unwrap().contains("BGREWRITEAOF"));
}
