//! Keys whose partitions have the lowest numbers, so that tables of partitions can be short.

use std::sync::LazyLock;

use tercet_common::{Database, Key, KeyHash, PartitionId};

/// The most partitions that one schedule may use.
const PARTITIONS_MAX: usize = 4;

/// A key of the simulated clients, with its partition and its hash computed in advance.
#[derive(Clone, Debug)]
pub(crate) struct SimKey {
    pub key: Key,
    pub partition: PartitionId,
    pub hash: KeyHash,
}

/// A hash tag for each of the first partitions, which places a key in that partition.
static TAGS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let tag_of = |index: usize| {
        let mut tags = (0u32..).map(|n| n.to_string());
        tags.find(|tag| key(tag, 0).partition().index() == index).unwrap_or_default()
    };
    (0..PARTITIONS_MAX).map(tag_of).collect()
});

fn key(tag: &str, nth: usize) -> Key {
    Key::new(Database::ZERO, format!("{{{tag}}}{nth}")).expect("a short key")
}

/// Returns the keys of a schedule: `count` keys spread round-robin over the first `partitions`, repeated for
/// each database.
pub(crate) fn keys(count: usize, partitions: usize, databases: u16) -> Vec<SimKey> {
    let sim_key = |database, nth: usize| {
        let key = key(&TAGS[nth % partitions], nth).within(database);
        SimKey { partition: key.partition(), hash: key.hash(), key }
    };
    let databases = (0..databases).filter_map(Database::new);
    databases.flat_map(|database| (0..count).map(move |nth| sim_key(database, nth))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_lie_in_the_first_partitions() {
        let places: Vec<u16> = keys(4, 2, 1).iter().map(|key| key.partition.get()).collect();
        assert_eq!(places, [0, 1, 0, 1]);
    }
}
