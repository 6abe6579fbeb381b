//! This worker's role in each partition, according to its ring configuration.

use tercet_common::{Epoch, PartitionId, WorkerId};
use tercet_ring::RingConfig;

/// This worker's role in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The worker is neither a replica of the partition nor joining it.
    Stranger,
    /// The worker is a full replica of the partition: it has every write that it ever acknowledged.
    Replica,
    /// The worker is copying the partition during a ring change. Rows that it held before joining do not count.
    Joining,
}

/// One partition's entry in the worker's ring configuration: its epoch, whether that epoch is joint, and this worker's
/// role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionRole {
    pub epoch: Epoch,
    pub joint: bool,
    pub role: Role,
}

/// A worker's roles in one configuration. Until it has a configuration, it serves every partition
/// in every epoch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership(Option<KnownRing>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct KnownRing {
    number: Epoch,
    /// Whether the configuration lists this worker's id with another uuid, that is, with other data. This worker's rows
    /// may then be the last copy of some keys.
    displaced: bool,
    places: Box<[PartitionRole]>,
}

impl Membership {
    /// Works out the role that `config` gives, in each partition, to the worker with this `id` and data `uuid`.
    pub fn from_config(config: &RingConfig, id: &WorkerId, uuid: &str) -> Self {
        let me = config.index_of_identity(id, uuid).and_then(|index| u16::try_from(index).ok());
        let place = |partition| {
            let row = config.assignment(partition);
            let role = match me {
                Some(me) if row.replicas.contains(&me) => Role::Replica,
                Some(me) if row.next.as_ref().is_some_and(|next| next.contains(&me)) => Role::Joining,
                _ => Role::Stranger,
            };
            PartitionRole { epoch: row.epoch, joint: row.is_joint(), role }
        };
        let displaced = config.members.iter().any(|member| member.id == *id && !member.is(id, uuid));
        Self(Some(KnownRing {
            number: config.epoch,
            displaced,
            places: PartitionId::all().take(config.partitions.len()).map(place).collect(),
        }))
    }

    /// Returns the number of the ring configuration that these roles come from, or `None` if the worker has no
    /// configuration yet.
    pub fn number(&self) -> Option<Epoch> {
        self.0.as_ref().map(|held| held.number)
    }

    pub fn is_displaced(&self) -> bool {
        self.0.as_ref().is_some_and(|held| held.displaced)
    }

    pub fn place(&self, partition: PartitionId) -> Option<PartitionRole> {
        self.0.as_ref().map(|held| held.places[partition.index()])
    }

    /// Whether this worker is a full or a joining replica of the partition. A worker without a configuration counts as
    /// a replica of every partition.
    pub fn contains(&self, partition: PartitionId) -> bool {
        self.place(partition).is_none_or(|place| place.role != Role::Stranger)
    }
}

#[cfg(test)]
mod tests {
    use tercet_ring::Member;

    use super::*;

    fn config(members: &[(&str, &str)]) -> RingConfig {
        let member = |(id, uuid): &(&str, &str)| Member {
            uuid: (*uuid).to_owned(),
            ..Member::named(WorkerId::new(id).unwrap(), 16, "")
        };
        RingConfig::new("c", Epoch(1), 3, members.iter().map(member).collect()).unwrap()
    }

    fn partitions(config: &RingConfig, me: &str, uuid: &str) -> usize {
        let membership = Membership::from_config(config, &WorkerId::new(me).unwrap(), uuid);
        PartitionId::all().filter(|p| membership.contains(*p)).count()
    }

    #[test]
    fn the_members_share_all_replicas_of_all_partitions() {
        let all = [("w1", "1"), ("w2", "2"), ("w3", "3"), ("w4", "")];
        let config = config(&all);
        let sum: usize = all.iter().map(|(me, uuid)| partitions(&config, me, uuid)).sum();
        assert_eq!(sum, 3 * usize::from(tercet_common::PARTITIONS));
        assert_eq!(partitions(&config, "w5", "5"), 0);
        assert_eq!(partitions(&config, "w1", "other data"), 0);
        assert!(partitions(&config, "w4", "data that was not known") > 0);
    }

    #[test]
    fn a_replica_to_be_holds_the_partition_too() {
        let mut config = config(&[("w1", "1"), ("w2", "2"), ("w3", "3")]);
        for row in &mut config.partitions {
            (row.replicas, row.next) = ([0, 1].into_iter().collect(), Some([1, 2].into_iter().collect()));
        }
        for (me, uuid) in [("w1", "1"), ("w3", "3")] {
            assert_eq!(partitions(&config, me, uuid), usize::from(tercet_common::PARTITIONS));
        }
    }
}
