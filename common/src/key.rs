//! Keys, and the way from a key to its partition.
//!
//! ```text
//! key bytes ──CRC16 of the hash tag──▶ slot 0..16384 ──▶ partition 0..1024 ──▶ token on the ring
//! database  ┐
//! key bytes ┴─BLAKE3, 128 bits───────▶ key hash: the primary key inside the partition
//! ```
//!
//! The same bytes in another [`Database`] are another key in the same partition.
//!
//! Slots and hash tags are those of Redis Cluster (cluster specification, "Key distribution
//! model"), so a client that groups keys by `{tag}` for a cluster finds them together here too.

use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::LazyLock;

use bytes::Bytes;
use crc::{CRC_16_XMODEM, Crc, Table};
use hashbrown::DefaultHashBuilder;

/// Number of slots of Redis Cluster.
pub const SLOTS: u16 = 16_384;
/// Number of partitions. A partition is the unit of placement, promise and ring change; the number
/// is part of the stored format.
pub const PARTITIONS: u16 = if cfg!(feature = "few-partitions") { 16 } else { 1_024 };
/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 64 * 1024;

/// The CRC16 that maps keys to Redis Cluster's hash slots, with tables that process 16 bytes at a time.
static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);
/// The hasher of keys for in-memory hash tables. Its seed differs between processes, so that clients cannot choose keys
/// that collide.
static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);

/// The number of a database: a space of keys of its own, with the same partitions as all others.
///
/// The first [`Self::CLIENTS_MAX`] are for clients. The rest are internal: clients cannot read,
/// list or count their keys.
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, derive_more::Display, derive_more::Debug,
)]
#[debug("Database({_0})")]
pub struct Database(u16);

impl Database {
    /// The default database. Its keys are hashed, sent and stored without a number.
    pub const ZERO: Self = Self(0);
    /// How many databases clients have unless a setting says otherwise.
    pub const CLIENTS_DEFAULT: u16 = 16;
    /// How many databases clients may have.
    pub const CLIENTS_MAX: u16 = 16_384;
    /// The first of the internal databases, which hold Tercet's own data and are hidden from clients.
    pub const HIDDEN: Self = Self(Self::CLIENTS_MAX);
    /// The internal database of the transaction log, which holds transactions that are committed and not yet applied.
    pub const TRANSACTIONS: Self = Self::HIDDEN;
    /// The internal database of Lua scripts and function libraries.
    pub const SCRIPTS: Self = Self(Self::CLIENTS_MAX + 1);
    /// The internal database of data that all frontends must agree on, such as users.
    pub const SHARED: Self = Self(Self::CLIENTS_MAX + 2);
    /// The internal database of the rows that the log's batches name: the parts of large transactions, and the
    /// [holders](crate::body::Holder) of large values.
    pub const LOG_PARTS: Self = Self(Self::CLIENTS_MAX + 3);
    /// The internal database of the pages of large values.
    pub const PAGES: Self = Self(Self::CLIENTS_MAX + 4);
    /// The internal database that holds the `Content-Type` of values that were stored over REST.
    pub const MEDIA_TYPES: Self = Self(Self::CLIENTS_MAX + 8);
    /// The internal database of receipts: the stored replies of writes that may be sent again.
    pub const RECEIPTS: Self = Self(Self::CLIENTS_MAX + 9);
    /// The internal database of the content types and receipts that belong to the keys of caches. Like those keys, it
    /// is only in memory.
    pub const CACHE_RECORDS: Self = Self(Self::CLIENTS_MAX + 254);
    /// The highest database number. It fits PostgreSQL's `smallint`.
    pub const MAX: Self = Self(Self::CLIENTS_MAX + 255);

    /// Returns the database with this number, or `None` if the number is above [`Self::MAX`].
    pub const fn new(number: u16) -> Option<Self> {
        if number <= Self::MAX.0 { Some(Self(number)) } else { None }
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    /// Whether this is one of Tercet's internal databases, which clients cannot see.
    pub const fn is_hidden(self) -> bool {
        self.0 >= Self::HIDDEN.0
    }
}

/// An inclusive range of databases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Databases {
    pub first: Database,
    pub last: Database,
}

impl Databases {
    /// All databases, including the internal ones.
    pub const ALL: Self = Self { first: Database::ZERO, last: Database::MAX };
    /// The clients' databases.
    pub const CLIENTS: Self = Self { first: Database::ZERO, last: Database(Database::CLIENTS_MAX - 1) };
    /// The clients' databases except 0. Flush ballots do not apply to them.
    pub const OTHERS: Self = Self { first: Database(1), ..Self::CLIENTS };

    pub fn has(&self, database: Database) -> bool {
        (self.first..=self.last).contains(&database)
    }
}

impl From<Database> for Databases {
    fn from(database: Database) -> Self {
        Self { first: database, last: database }
    }
}

/// A key: any bytes, at most [`KEY_BYTES_MAX`], in a database.
///
/// A command looks its key up in a dozen tables, so the slot and a hash of the bytes are computed
/// once. They take the place of padding.
#[derive(Clone, PartialOrd, Ord)]
pub struct Key {
    database: Database,
    bytes: Bytes,
    slot: u16,
    print: u32,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.print == other.print && self.database == other.database && self.bytes == other.bytes
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state
            .write_u64(u64::from(self.print) | u64::from(self.slot) << 32 | u64::from(self.database.0) << 48);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("key of {len} bytes is longer than {KEY_BYTES_MAX} bytes")]
pub struct KeyTooLong {
    pub len: usize,
}

/// Redis Cluster's slot of a key or shard channel.
pub fn hash_slot(name: &[u8]) -> u16 {
    CRC16.checksum(hash_tag(name)) % SLOTS
}

/// Returns the hash slot that all keys with this prefix share, or `None` if the prefix does not contain a complete hash
/// tag.
pub fn slot_of_prefix(prefix: &[u8]) -> Option<u16> {
    (hash_tag(prefix).len() < prefix.len()).then(|| hash_slot(prefix))
}

impl Key {
    pub fn new(database: Database, bytes: impl Into<Bytes>) -> Result<Self, KeyTooLong> {
        let bytes = bytes.into();
        if bytes.len() > KEY_BYTES_MAX {
            return Err(KeyTooLong { len: bytes.len() });
        }
        let (slot, print) = (hash_slot(&bytes), HASHER.hash_one(&bytes[..]) as u32);
        Ok(Self { database, bytes, slot, print })
    }

    /// Returns the key that has the same bytes as this one, but is in `database`.
    pub fn within(self, database: Database) -> Self {
        Self { database, ..self }
    }

    pub fn database(&self) -> Database {
        self.database
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The bytes as a shared buffer, without a copy.
    pub fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// Copies the key into its own buffer, so that keeping it does not keep a larger one alive.
    pub fn detached(&self) -> Self {
        self.moved_to(Bytes::copy_from_slice(&self.bytes))
    }

    /// Returns this key backed by the buffer `bytes`, which must hold a copy of the key's bytes.
    pub(crate) fn moved_to(&self, bytes: Bytes) -> Self {
        debug_assert_eq!(bytes, self.bytes);
        Self { bytes, ..*self }
    }

    /// Returns a hash of the key's bytes, whatever its database. It differs between processes.
    pub fn name_hash(&self) -> u32 {
        self.print
    }

    pub fn slot(&self) -> u16 {
        self.slot
    }

    pub fn partition(&self) -> PartitionId {
        PartitionId::of_slot(self.slot)
    }

    /// Computes the hash that identifies the key's row within its partition: the first 128 bits of BLAKE3 of the key's
    /// bytes. Databases other than 0 use BLAKE3's keyed mode, with the database number (32 bytes, big-endian) as the
    /// key.
    pub fn hash(&self) -> KeyHash {
        let hash = if self.database == Database::ZERO {
            blake3::hash(&self.bytes)
        } else {
            let mut number = [0; blake3::KEY_LEN];
            number[blake3::KEY_LEN - 2..].copy_from_slice(&self.database.get().to_be_bytes());
            blake3::keyed_hash(&number, &self.bytes)
        };
        let mut out = [0; 16];
        out.copy_from_slice(&hash.as_bytes()[..16]);
        KeyHash(out)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.bytes.escape_ascii();
        match self.database {
            Database::ZERO => write!(f, "Key(\"{bytes}\")"),
            database => write!(f, "Key({database}, \"{bytes}\")"),
        }
    }
}

/// The part that Redis Cluster hashes: the text between the first `{` and the next `}`, unless that is
/// empty.
fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|b| *b == b'{') else { return key };
    match key[open + 1..].iter().position(|b| *b == b'}') {
        Some(len) if len > 0 => &key[open + 1..open + 1 + len],
        _ => key,
    }
}

/// The number of a partition, below [`PARTITIONS`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, derive_more::Display)]
pub struct PartitionId(u16);

impl PartitionId {
    pub const MIN: Self = Self(0);
    pub const MAX: Self = Self(PARTITIONS - 1);

    /// The partition of a hash slot, which is below [`SLOTS`].
    pub const fn of_slot(slot: u16) -> Self {
        Self(slot / (SLOTS / PARTITIONS))
    }

    /// Returns the partition with this number, or `None` unless the number is below [`PARTITIONS`].
    pub const fn new(id: u16) -> Option<Self> {
        if id < PARTITIONS { Some(Self(id)) } else { None }
    }

    pub fn all() -> impl Iterator<Item = Self> {
        (0..PARTITIONS).map(Self)
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// 128 bits that stand for a key and its database ([`Key::hash`]): the key's place inside its
/// partition. PostgreSQL's B-tree entries must stay under about 2.7 kB, so the key bytes themselves
/// cannot be the primary key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Debug)]
#[debug("KeyHash({:032x})", u128::from_be_bytes(*_0))]
pub struct KeyHash(pub [u8; 16]);

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &'static str) -> Key {
        Key::new(Database::ZERO, text).unwrap()
    }

    #[test]
    fn slots_are_those_of_redis_cluster() {
        // `CLUSTER KEYSLOT` of a Redis 7 server.
        assert_eq!(key("foo").slot(), 12_182);
        assert_eq!(key("123456789").slot(), 12_739);
        assert_eq!(key("").slot(), 0);
    }

    #[test]
    fn a_hash_tag_decides_the_slot_alone() {
        assert_eq!(key("{user1000}.following").slot(), key("{user1000}.followers").slot());
        assert_eq!(key("foo{bar}{zap}").slot(), key("bar").slot());
        assert_eq!(key("foo{{bar}}zap").slot(), key("{bar").slot());
        assert_ne!(key("foo{}{bar}").slot(), key("bar").slot());
    }

    #[test]
    fn a_key_over_the_limit_is_refused() {
        assert!(Key::new(Database::ZERO, vec![b'k'; KEY_BYTES_MAX]).is_ok());
        assert_eq!(
            Key::new(Database::ZERO, vec![b'k'; KEY_BYTES_MAX + 1]),
            Err(KeyTooLong { len: KEY_BYTES_MAX + 1 })
        );
    }

    #[test]
    fn key_hashes_match_the_stored_format() {
        let hash = |key: Key| format!("{:032x}", u128::from_be_bytes(key.hash().0));
        assert_eq!(hash(key("greeting")), "f454281569de1efce41a86745de3a302");
        assert_eq!(hash(key("greeting").within(Database(1))), "cb3eb9d1e2369623fd5cc56ef7346f90");
    }

    #[test]
    fn another_database_has_another_key_in_the_same_partition() {
        let numbers = [0, 1, 15, 256, Database::HIDDEN.get(), Database::MAX.get()];
        let keys = numbers.map(|number| key("{tag}a").within(Database::new(number).unwrap()));
        for (at, key) in keys.iter().enumerate() {
            assert_eq!((key.partition(), key.as_bytes()), (keys[0].partition(), keys[0].as_bytes()));
            assert!(keys[..at].iter().all(|other| other != key && other.hash() != key.hash()));
            assert_eq!(key.detached(), *key);
        }
        assert_eq!(Database::new(Database::MAX.get() + 1), None);
    }

    #[test]
    fn every_slot_has_a_partition() {
        assert_eq!(PartitionId::new(PARTITIONS), None);
        assert_eq!(PartitionId::all().count(), usize::from(PARTITIONS));
        assert!(usize::from((SLOTS - 1) / (SLOTS / PARTITIONS)) < usize::from(PARTITIONS));
    }

    #[test]
    fn hidden_databases_keep_their_numbers() {
        let hidden = [
            Database::TRANSACTIONS,
            Database::SCRIPTS,
            Database::SHARED,
            Database::LOG_PARTS,
            Database::MEDIA_TYPES,
        ];
        assert_eq!(hidden.map(Database::get), [16_384, 16_385, 16_386, 16_387, 16_392]);
    }
}
