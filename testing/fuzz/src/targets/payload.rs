//! RESTORE payloads: arbitrary bytes in a valid envelope. Any accepted value can be read, dumped
//! and restored again.
//!
//! Input: one byte of switches, then the payload without (or, by a switch, with) version and
//! checksum.

use std::cell::LazyCell;

use crc::{CRC_64_REDIS, Crc, Table};
use tercet_commands::Reply;

use crate::store::{Store, VALUE_BYTES_MAX};

const CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

thread_local! {
    static STORE: LazyCell<Store> = LazyCell::new(Store::default);
}

pub(super) fn fuzz(input: &[u8]) {
    let [switches, body @ ..] = input else { return };
    let mut payload = body.to_vec();
    if switches & 1 == 0 {
        payload.extend_from_slice(&u16::from(switches >> 1 & 15).to_le_bytes());
        let crc = CRC64.checksum(&payload);
        payload.extend_from_slice(&crc.to_le_bytes());
    }
    STORE.with(|store| {
        store.clear();
        if let Reply::Error(_) = store.call(&[b"RESTORE", b"k", b"0", &payload]) {
            assert_eq!(store.call(&[b"EXISTS", b"k"]), Reply::Integer(0));
            return;
        }
        let value = read(store);
        assert!(!matches!(&value[0], Reply::Bulk(string) if string.len() > VALUE_BYTES_MAX));
        // A hash may have only expired fields.
        let Reply::Bulk(dumped) = store.call(&[b"DUMP", b"k"]) else { return };
        assert_eq!(store.call(&[b"RESTORE", b"k", b"0", &dumped, b"REPLACE"]), Reply::OK);
        assert_eq!(read(store), value);
    });
}

/// Reads the key `k` as each type. At most one of the replies can be a value, and the others are errors.
fn read(store: &Store) -> [Reply; 8] {
    [
        "GET k",
        "HGETALL k",
        "LRANGE k 0 -1",
        "SMEMBERS k",
        "ZRANGE k 0 -1 WITHSCORES",
        "XRANGE k - +",
        "JSON.GET k",
        "BF.SCANDUMP k 1",
    ]
    .map(|line| store.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()))
}
