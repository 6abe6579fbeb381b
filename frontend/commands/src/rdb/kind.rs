//! The types of values, as `rdb.h` numbers them. A type of Redis's comes in several forms.

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
/// Scores are decimal text.
pub(super) const ZSET: u8 = 3;
pub(super) const HASH: u8 = 4;
/// Scores are doubles.
pub(super) const ZSET_2: u8 = 5;
pub(super) const MODULE: u8 = 7;
pub(super) const HASH_ZIPMAP: u8 = 9;
pub(super) const LIST_ZIPLIST: u8 = 10;
pub(super) const SET_INTSET: u8 = 11;
pub(super) const ZSET_ZIPLIST: u8 = 12;
pub(super) const HASH_ZIPLIST: u8 = 13;
/// Many ziplists.
pub(super) const LIST_QUICKLIST: u8 = 14;
pub(super) const STREAM: u8 = 15;
pub(super) const HASH_LISTPACK: u8 = 16;
pub(super) const ZSET_LISTPACK: u8 = 17;
/// Many listpacks, and large items on their own.
pub(super) const LIST_QUICKLIST_2: u8 = 18;
/// With what is known of deleted entries.
pub(super) const STREAM_2: u8 = 19;
pub(super) const SET_LISTPACK: u8 = 20;
/// With the time at which consumers last got something.
pub(super) const STREAM_3: u8 = 21;
/// In Valkey's numbering: a hash with an expiry for each field.
pub(super) const VALKEY_HASH_2: u8 = 22;
/// The two forms after these, as the release candidates of Redis 7.4 wrote them.
pub(super) const HASH_METADATA_RC: u8 = 22;
pub(super) const HASH_LISTPACK_EX_RC: u8 = 23;
/// With an expiry for each field. So with the next.
pub(super) const HASH_METADATA: u8 = 24;
pub(super) const HASH_LISTPACK_EX: u8 = 25;
/// With what idempotent producers have added.
pub(super) const STREAM_4: u8 = 26;
/// With pending entries that no consumer holds.
pub(super) const STREAM_5: u8 = 27;
pub(super) const ARRAY: u8 = 28;
/// No type: what modules have attached to a key comes before its type.
pub(super) const KEY_METADATA: u8 = 243;
