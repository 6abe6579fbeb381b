//! The keys that transactions keep for themselves. Their names are part of the stored format.

use std::sync::LazyLock;

use tercet_common::body::Holder;
use tercet_common::{Database, Incarnation, Key, PARTITIONS, PartitionId};
use tercet_ring::Partitions;

/// A hash tag of partition 0.
const TAG: &str = "{t10790}";

const PROBE_SUFFIX: &str = "\0tercet probe";

fn key(database: Database, name: String) -> Key {
    Key::new(database, name).expect("a short name")
}

/// The keys that each shard has for itself. They lie in its first partition, where the only shard and the
/// first of several have different names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, smart_default::SmartDefault)]
pub struct Names {
    /// The partitions of the shard.
    #[default(Partitions::ALL)]
    pub partitions: Partitions,
}

/// The hash tag that the names begin with.
impl std::fmt::Display for Names {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if *self == Self::UNSHARDED {
            f.write_str(TAG)
        } else {
            write!(f, "{{{}}}", tag_of(self.partition()))
        }
    }
}

impl Names {
    pub const UNSHARDED: Self = Self { partitions: Partitions::ALL };

    /// The partition that holds the log and its parts.
    pub const fn partition(self) -> PartitionId {
        self.partitions.first
    }

    /// The head of the log, which says where its batches begin.
    pub fn head(self) -> Key {
        key(Database::TRANSACTIONS, format!("{self}log"))
    }

    /// The slot of a batch. At most two segments are in use at a time, so they take turns in two rows
    /// of slots.
    pub fn slot(self, segment: u64, index: u64) -> Key {
        key(Database::TRANSACTIONS, format!("{self}log.{}.{index}", segment % 2))
    }

    /// The table of swapped databases. It lies beside the log, because a frontend needs both to start.
    pub fn numbering(self) -> Key {
        key(Database::TRANSACTIONS, format!("{self}databases"))
    }

    /// The stored databases that were flushed and are not empty yet.
    pub fn retired(self) -> Key {
        key(Database::TRANSACTIONS, format!("{self}retired"))
    }

    /// Says whether the cluster takes writes, or follows another one.
    pub fn role(self) -> Key {
        key(Database::TRANSACTIONS, format!("{self}role"))
    }

    /// Written by a flush that deletes keys of stored database 0 one by one, so that change feeds reset.
    pub fn flushed(self) -> Key {
        key(Database::TRANSACTIONS, format!("{self}flushed"))
    }

    /// The list of the keys that are known to be damaged.
    pub fn damaged(self) -> Key {
        key(Database::SHARED, format!("{self}damaged"))
    }

    /// A key of the spool. It lies beside the log, whose trimming waits for it, and in the log's
    /// database, to which workers do not apply `value-bytes-max`.
    pub fn spool(self, name: impl std::fmt::Display) -> Key {
        key(Database::TRANSACTIONS, format!("{self}spool.{name}"))
    }

    fn part_prefix(self, writer: Incarnation) -> String {
        format!("{self}{:x}.", writer.0)
    }

    pub(super) fn part(self, writer: Incarnation, number: u64) -> Key {
        key(Database::LOG_PARTS, format!("{}{number:x}", self.part_prefix(writer)))
    }

    /// Whether this frontend has written this part or holder.
    pub fn is_written_by(self, key: &Key, writer: Incarnation) -> bool {
        match Holder::parse(key) {
            Some(holder) => holder.body.incarnation == writer,
            None => key.as_bytes().starts_with(self.part_prefix(writer).as_bytes()),
        }
    }
}

/// The exit marker of a key, in the key's own partition.
pub fn exit_marker(of: &Key) -> Key {
    let (tag, hash) = (tag_of(of.partition()), u128::from_be_bytes(of.hash().0));
    key(Database::TRANSACTIONS, format!("{{{tag}}}exit.{hash:032x}"))
}

/// Whether this is the name of an [`exit_marker`].
pub fn is_exit_marker(key: &Key) -> bool {
    let untagged = key.as_bytes().splitn(2, |byte| *byte == b'}').nth(1);
    key.database() == Database::TRANSACTIONS && untagged.is_some_and(|name| name.starts_with(b"exit."))
}

/// The record by which a store is told from its copies. Unlike the spool, it outlasts `tercet recover`.
pub fn home() -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}home"))
}

/// The name of [`users`].
pub const USERS: &str = "users";

/// All users. A frontend needs them to start, but they cannot move beside the log: during an upgrade,
/// frontends of earlier releases read and change them here.
pub fn users() -> Key {
    key(Database::SHARED, USERS.to_owned())
}

/// The name of [`functions`].
pub const FUNCTIONS: &str = "functions";

/// Returns the hidden key that stores all function libraries.
pub fn functions() -> Key {
    key(Database::SCRIPTS, FUNCTIONS.to_owned())
}

/// The definitions of all search indexes. They lie beside the only shard's log, so that reading them proves
/// that its frontend is active. Earlier releases ignore them in this database, also in an archive.
pub fn indexes() -> Key {
    static INDEXES: LazyLock<Key> = LazyLock::new(|| key(Database::TRANSACTIONS, format!("{TAG}indexes")));
    INDEXES.clone()
}

/// Exists before any key is blessed, so that other clusters need not look for such keys.
pub fn blessings() -> Key {
    key(Database::SHARED, "blessings".to_owned())
}

/// Exists once a hash field or a set member has had an expiry, so that other clusters need not look for such keys.
pub fn field_expiry() -> Key {
    key(Database::SHARED, "field-expiry".to_owned())
}

/// How far this cluster has followed another one. It stays after a promotion.
pub fn progress() -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}progress"))
}

/// A copy for a second site writes this key while it holds the locks of a page of keys. The page belongs at that
/// write's place in the spool.
pub fn watermark() -> Key {
    static WATERMARK: LazyLock<Key> = LazyLock::new(|| Names::UNSHARDED.spool("watermark"));
    WATERMARK.clone()
}

/// The receipts of a relayed connection or of an HTTP request. They lie beside the log, which their
/// transactions need anyway.
pub fn receipts(id: u128) -> Key {
    key(Database::RECEIPTS, format!("{TAG}{id:x}"))
}

/// The common prefix of the names of all [`receipts`].
pub const RECEIPTS_PREFIX: &str = TAG;

/// The receipt of an HTTP request that writes in this partition, once the cluster has had shards.
pub fn receipts_in(partition: PartitionId, id: u128) -> Key {
    key(Database::RECEIPTS, format!("{{{}}}{id:x}", tag_of(partition)))
}

/// The receipts of the outbox's transactions that write in this partition.
pub fn outbox_receipts(partition: PartitionId) -> Key {
    key(Database::RECEIPTS, format!("{{{}}}outbox", tag_of(partition)))
}

/// Says which request an `Idempotency-Key` belongs to, once the cluster has had shards.
pub fn request(id: u128) -> Key {
    key(Database::RECEIPTS, format!("request.{id:x}"))
}

/// The record of a key's `Content-Type`. Its name ends with the key's hash. Once the cluster has had
/// shards, it lies in the key's partition.
pub fn media_type(of: &Key, was_resharded: bool) -> Key {
    let tag = if was_resharded { format!("{{{}}}", tag_of(of.partition())) } else { String::new() };
    Key::new(Database::MEDIA_TYPES, [tag.as_bytes(), &of.hash().0].concat()).expect("a short name")
}

/// The `nth` key in this partition that clients have no reason to use. Reading it proves that no other
/// frontend has taken the partition over. It lies in database 0, which workers of every release know.
pub(crate) fn probe(partition: PartitionId, nth: usize) -> Key {
    key(Database::ZERO, format!("{{{}}}{}{PROBE_SUFFIX}", tag_of(partition), "+".repeat(nth)))
}

/// The lowest number that leads to this partition as a hash tag.
pub fn tag_of(partition: PartitionId) -> u32 {
    static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let mut found = std::collections::BTreeMap::new();
        for tag in 0u32.. {
            found.entry(key(Database::ZERO, tag.to_string()).partition()).or_insert(tag);
            if found.len() == usize::from(PARTITIONS) {
                break;
            }
        }
        found.into_values().collect()
    });
    TAGS[partition.index()]
}

/// The part that both names of a [`media_type`] share.
pub fn described_hash(name: &[u8]) -> &[u8] {
    &name[name.len().saturating_sub(size_of::<tercet_common::KeyHash>())..]
}

pub fn is_probe(key: &Key) -> bool {
    key.as_bytes().ends_with(PROBE_SUFFIX.as_bytes())
}

#[cfg(test)]
mod tests {
    use tercet_common::{BodyId, RowId};

    use super::*;

    #[test]
    fn names_lead_to_their_partitions() {
        for names in (1..=3).flat_map(Partitions::split).map(|partitions| Names { partitions }) {
            let keys = [names.head(), names.slot(3, 7), names.part(Incarnation(7), 1)];
            assert_eq!(keys.map(|name| name.partition()), [names.partition(); 3]);
        }
        assert!(PartitionId::all().all(|id| exit_marker(&probe(id, 0)).partition() == id));
        for nth in 0..3 {
            assert!(
                PartitionId::all().all(|id| probe(id, nth).partition() == id && is_probe(&probe(id, nth)))
            );
        }
    }

    #[test]
    fn exit_markers_are_distinguished_from_the_other_keys_beside_the_log() {
        let names = Names::UNSHARDED;
        assert!(is_exit_marker(&exit_marker(&users())));
        assert!(![names.head(), names.slot(0, 0), names.spool("exit.")].iter().any(is_exit_marker));
    }

    #[test]
    fn a_part_or_a_holder_belongs_to_one_incarnation() {
        let (names, writer) = (Names::UNSHARDED, Incarnation(0x71));
        let holder = Holder { owner: RowId::of(&users()), body: BodyId::new(writer, 1) };
        for name in [names.part(writer, 1), holder.key()] {
            assert!(names.is_written_by(&name, writer) && !names.is_written_by(&name, Incarnation(7)));
        }
    }
}
