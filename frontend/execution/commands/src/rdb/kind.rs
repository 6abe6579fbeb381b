//! The types of values, as `rdb.h` numbers them. A type of Redis's comes in several forms.

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
/// A sorted set whose scores are stored as decimal text.
pub(super) const ZSET: u8 = 3;
pub(super) const HASH: u8 = 4;
/// A sorted set whose scores are stored as binary doubles.
pub(super) const ZSET_2: u8 = 5;
pub(super) const MODULE: u8 = 7;
pub(super) const HASH_ZIPMAP: u8 = 9;
pub(super) const LIST_ZIPLIST: u8 = 10;
pub(super) const SET_INTSET: u8 = 11;
pub(super) const ZSET_ZIPLIST: u8 = 12;
pub(super) const HASH_ZIPLIST: u8 = 13;
/// A list that is stored as a sequence of ziplists.
pub(super) const LIST_QUICKLIST: u8 = 14;
pub(super) const STREAM: u8 = 15;
pub(super) const HASH_LISTPACK: u8 = 16;
pub(super) const ZSET_LISTPACK: u8 = 17;
/// A list that is stored as a sequence of listpacks, with large items on their own.
pub(super) const LIST_QUICKLIST_2: u8 = 18;
/// A stream that also stores the metadata about its deleted entries.
pub(super) const STREAM_2: u8 = 19;
pub(super) const SET_LISTPACK: u8 = 20;
/// A stream that also stores the time at which each consumer last received entries.
pub(super) const STREAM_3: u8 = 21;
/// A hash with an expiry for each field, in Valkey's numbering.
pub(super) const VALKEY_HASH_2: u8 = 22;
/// A tree of paths that have fields each, in Valkey's numbering.
pub(super) const VALKEY_PATH_HASH: u8 = 23;
/// The form in which the release candidates of Redis 7.4 wrote [`HASH_METADATA`]. `HASH_LISTPACK_EX_RC` is
/// their form of [`HASH_LISTPACK_EX`].
pub(super) const HASH_METADATA_RC: u8 = 22;
pub(super) const HASH_LISTPACK_EX_RC: u8 = 23;
/// A hash with an expiry for each field. [`HASH_LISTPACK_EX`] is its packed form.
pub(super) const HASH_METADATA: u8 = 24;
pub(super) const HASH_LISTPACK_EX: u8 = 25;
/// A stream that also stores the message ids that idempotent producers have added.
pub(super) const STREAM_4: u8 = 26;
/// A stream that may have pending entries which no consumer holds.
pub(super) const STREAM_5: u8 = 27;
pub(super) const ARRAY: u8 = 28;
/// A hash that shares the names of its fields with others, in the four forms that [`super::templates`] describes.
pub(super) const HASH_TEMPLATE_LISTPACK: u8 = 29;
pub(super) const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
pub(super) const HASH_TEMPLATE_ARRAY: u8 = 31;
pub(super) const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
/// A compressed bitmap, which is no string to Redis.
pub(super) const BITMAP: u8 = 33;
/// A set with an expiry for each member, in its packed and its plain form.
pub(super) const SET_LISTPACK_EX: u8 = 34;
pub(super) const SET_METADATA: u8 = 35;
/// The opcode of the metadata that modules have attached to a key. It is not a value type, and comes before
/// the key's type.
pub(super) const KEY_METADATA: u8 = 243;
