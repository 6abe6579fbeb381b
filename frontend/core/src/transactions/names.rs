//! The keys that transactions keep for themselves. Their names are part of the stored format.

use std::sync::LazyLock;

use tercet_common::{Database, Incarnation, Key, PARTITIONS, PartitionId};

/// A hash tag of [`PARTITION`].
const TAG: &str = "{t10790}";

/// Holds the log and all attachments.
pub const PARTITION: PartitionId = PartitionId::MIN;

const PROBE_SUFFIX: &str = "\0tercet probe";

fn key(database: Database, name: String) -> Key {
    Key::new(database, name).expect("a short name")
}

/// The head of the log, which says where its batches begin.
pub fn head() -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}log"))
}

/// The slot of a batch. At most two segments are in use at a time, so they take turns in two rows
/// of slots.
pub fn slot(segment: u64, index: u64) -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}log.{}.{index}", segment % 2))
}

/// The exit marker of a key, in the key's own partition.
pub fn exit_marker(of: &Key) -> Key {
    let (tag, hash) = (tag_of(of.partition()), u128::from_be_bytes(of.hash().0));
    key(Database::TRANSACTIONS, format!("{{{tag}}}exit.{hash:032x}"))
}

/// The table of swapped databases. It lies beside the log, because a frontend needs both to start.
pub fn numbering() -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}databases"))
}

/// The stored databases that were flushed and are not empty yet.
pub fn retired() -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}retired"))
}

/// Written by a flush that deletes keys of stored database 0 one by one, so that change feeds reset.
pub fn flushed() -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}flushed"))
}

/// The list of the keys that are known to be damaged.
pub fn damaged() -> Key {
    key(Database::SHARED, format!("{TAG}damaged"))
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

/// All function libraries.
pub fn functions() -> Key {
    key(Database::SCRIPTS, FUNCTIONS.to_owned())
}

/// A key of the archive's spool. It lies beside the log, whose trimming waits for it, and in the log's
/// database, to which workers do not apply `value-bytes-max`.
pub fn spool(name: impl std::fmt::Display) -> Key {
    key(Database::TRANSACTIONS, format!("{TAG}spool.{name}"))
}

/// The receipts of a relayed connection or of an HTTP request. They lie beside the log, which their
/// transactions need anyway.
pub fn receipts(id: u128) -> Key {
    key(Database::RECEIPTS, format!("{TAG}{id:x}"))
}

fn attachment_prefix(owner: Incarnation) -> String {
    format!("{TAG}{:x}.", owner.0)
}

pub(super) fn attachment(owner: Incarnation, number: u64) -> Key {
    key(Database::ATTACHMENTS, format!("{}{number:x}", attachment_prefix(owner)))
}

pub fn is_attachment_of(key: &Key, owner: Incarnation) -> bool {
    key.as_bytes().starts_with(attachment_prefix(owner).as_bytes())
}

/// The `nth` key in this partition that clients have no reason to use. Reading it proves that no other
/// frontend has taken the partition over. It lies in database 0, which workers of every release know.
pub(crate) fn probe(partition: PartitionId, nth: usize) -> Key {
    key(Database::ZERO, format!("{{{}}}{}{PROBE_SUFFIX}", tag_of(partition), "+".repeat(nth)))
}

/// The lowest number that leads to this partition as a hash tag.
fn tag_of(partition: PartitionId) -> u32 {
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

pub fn is_probe(key: &Key) -> bool {
    key.as_bytes().ends_with(PROBE_SUFFIX.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_to_their_partitions() {
        assert_eq!([head(), slot(3, 7)].map(|name| name.partition()), [PARTITION; 2]);
        assert!(PartitionId::all().all(|id| exit_marker(&probe(id, 0)).partition() == id));
        assert_eq!(attachment(Incarnation(7), 1).partition(), PARTITION);
        for nth in 0..3 {
            assert!(
                PartitionId::all().all(|id| probe(id, nth).partition() == id && is_probe(&probe(id, nth)))
            );
        }
    }

    #[test]
    fn an_attachment_belongs_to_one_incarnation() {
        let name = attachment(Incarnation(0x71), 1);
        assert!(is_attachment_of(&name, Incarnation(0x71)) && !is_attachment_of(&name, Incarnation(7)));
    }
}
