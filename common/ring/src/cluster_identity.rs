//! Cluster identities, which distinguish clusters that have the same name, secret and addresses. See
//! `docs/protocol/machines.md#cluster-identity`.

use std::str::FromStr;

use tercet_common::home::Home;

use crate::RingConfig;

/// The random number that identifies a cluster. It is drawn when the cluster is founded or recovered, and is part of
/// every ring configuration from then on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
#[display("{_0:016x}")]
pub struct ClusterIdentity(pub u64);

impl ClusterIdentity {
    /// The bit that marks a recovered cluster. A founded one takes its identity from an incarnation, which has 63 bits.
    const RECOVERED: u64 = 1 << 63;
    /// The bits of a recovered cluster's identity that stand for the tables on which it was founded.
    const TABLES: u64 = 0xffff;

    /// Returns the identity of a cluster that `tercet recover` founds. `home` is that of its first database.
    pub fn recovered(random: u64, home: Option<Home>) -> Self {
        let tables = home.map_or(0, |home| u64::from(home.table.wrapping_add(home.first_transaction)));
        Self(Self::RECOVERED | (random & !Self::TABLES) | (tables & Self::TABLES))
    }

    /// Whether an operator has founded this cluster on the tables in `home`, and so has given up the disks that were
    /// missing then. A restore from a dump makes other tables.
    pub fn was_recovered_in(self, home: Option<Home>) -> bool {
        self == Self::recovered(self.0, home)
    }
}

impl FromStr for ClusterIdentity {
    type Err = std::num::ParseIntError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

impl RingConfig {
    /// Whether both configurations can be links of one cluster's chain.
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        let (earlier, later) = if self.epoch <= other.epoch { (self, other) } else { (other, self) };
        match (earlier.identity, later.identity) {
            (Some(one), Some(other)) => one == other,
            // A cluster never loses its identity.
            (Some(_), None) => false,
            (None, Some(_)) if earlier.epoch == later.epoch => false,
            (None, _) => crate::earlier::share_a_worker(earlier, later),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;
    use tercet_common::{Epoch, WorkerId};

    /// Builds the configuration with this number and cluster identity. Each letter of `uuids` is the uuid of one of
    /// the workers w0, w1 and so on, and a dash stands for a worker without one.
    fn config(number: u64, identity: Option<u64>, uuids: &str) -> RingConfig {
        let member = |(nth, uuid): (usize, char)| Member {
            uuid: uuid.to_string().replace('-', ""),
            ..Member::named(WorkerId::new(&format!("w{nth}")).unwrap(), 1, "")
        };
        let members = uuids.chars().enumerate().map(member).collect();
        let config = RingConfig::new("tercet", Epoch(number), 3, members).unwrap();
        RingConfig { identity: identity.map(ClusterIdentity), ..config }
    }

    #[test]
    fn clusters_are_told_apart_by_identity_or_else_by_their_workers() {
        let cases = [
            (config(1, Some(7), "abc"), config(9, Some(7), "xyz"), true),
            (config(1, Some(7), "abc"), config(9, Some(8), "abc"), false),
            (config(1, Some(7), "abc"), config(9, None, "abc"), false),
            (config(9, Some(7), "abc"), config(9, None, "abc"), false),
            (config(1, None, "abc"), config(9, Some(7), "ayz"), true),
            (config(1, None, "abc"), config(9, Some(7), "xyz"), false),
            (config(1, None, "abc"), config(9, None, "xyc"), true),
            (config(1, None, "ab-"), config(9, None, "xyz"), false),
            (config(1, None, "abc"), config(9, None, "xy-"), false),
            (config(1, None, "---"), config(2, None, "xyz"), true),
        ];
        for (nth, (one, other, expected)) in cases.iter().enumerate() {
            assert_eq!(
                [one.is_same_cluster(other), other.is_same_cluster(one)],
                [*expected; 2],
                "case {nth}"
            );
        }
    }
}
