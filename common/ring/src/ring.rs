//! The ring: which workers hold which partition.
//!
//! Every worker puts its virtual nodes on a circle of 64-bit tokens, every partition has a fixed
//! token, and a partition's replicas are the first distinct workers clockwise from it (Karger et
//! al. 1997; virtual nodes and preference lists as in Dynamo, DeCandia et al. 2007, 4.2 and 6.2
//! "strategy 3": the partitions are of equal size and their number is fixed). Adding a worker to
//! `n` therefore moves about `1/(n+1)` of all replicas, all of them to the new worker.
//!
//! ```text
//!        w1#0      partition 7        w3#5   w1#9    w2#2
//!  ───────┼────────────●───────────────┼──────┼───────┼─────▶ tokens
//!                      └─ first clockwise: w3, then w1, then w2: the preference list of partition 7
//! ```
//!
//! **Zones.** Where members name failure zones, the walk first takes workers of zones that it does
//! not have yet, and fills up with the ones it skipped when there are fewer zones than replicas. A
//! member without a zone is a zone of its own.
//!
//! **Stored format.** Workers keep data by partition and check that they are replicas of it, so
//! every part of a cluster must compute the same ring from the same members. The tokens (see
//! [`virtual_node_token`], [`partition_token`]), the order of the walk and the zone rule are part
//! of the stored format; changing one is a ring change for every cluster.
//!
//! **Known limit.** Placement by hash is uneven by luck: with 128 virtual nodes the fullest worker
//! holds about 5 % more replicas than its fair share, and comes first for 11 % more partitions. The
//! golden test `movement_and_skew` states the numbers for 4 to 9 workers.

use std::collections::HashSet;

pub use crate::ring_config::{Assignment, Member, Ownership, Replicas, RingConfig, RingError};
use tercet_common::{PARTITIONS, PartitionId, WorkerId};

/// The standard number of replicas of each partition (Dynamo's N).
pub const REPLICAS: usize = 3;
/// The most copies that a configuration may ask for.
pub const REPLICAS_MAX: usize = 7;
/// The most workers of one ring.
pub const MEMBERS_MAX: usize = 256;
/// The most virtual nodes of one worker.
pub const VIRTUAL_NODES_MAX: u32 = 4_096;
/// The longest cluster id and zone name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The longest address: a host name of 253 bytes, a dot, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;

pub(crate) fn check_name(what: &'static str, name: &str) -> Result<(), RingError> {
    check_word(what, name, NAME_BYTES_MAX)
}

/// Checks that `name` consists of 1 to `bytes_max` printable ASCII characters without spaces. Cluster ids, zones and
/// addresses must be such plain words, because they go into messages, labels and files. `what` describes the name in
/// the error.
pub(crate) fn check_word(what: &'static str, name: &str, bytes_max: usize) -> Result<(), RingError> {
    let ok = (1..=bytes_max).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_graphic());
    if ok { Ok(()) } else { Err(RingError::Name { what, name: name.chars().take(80).collect(), bytes_max }) }
}

pub(crate) fn check_members(members: &[Member], replicas: usize) -> Result<(), RingError> {
    if !(1..=MEMBERS_MAX).contains(&members.len()) {
        return Err(RingError::Members(members.len()));
    }
    if !(1..=REPLICAS_MAX).contains(&replicas) {
        return Err(RingError::Replicas(replicas));
    }
    let mut seen = HashSet::new();
    for member in members {
        if !seen.insert((&member.id, &member.uuid)) {
            return Err(RingError::Duplicate(member.id.clone()));
        }
        if !(1..=VIRTUAL_NODES_MAX).contains(&member.virtual_nodes) {
            let (id, virtual_nodes) = (member.id.clone(), member.virtual_nodes);
            return Err(RingError::VirtualNodes { id, virtual_nodes });
        }
        if !member.zone.is_empty() {
            check_name("the zone", &member.zone)?;
        }
    }
    Ok(())
}

/// Returns the position on the ring of a worker's `n`th virtual node: the first 64 bits, big-endian, of BLAKE3 of
/// `id#n`. (An id has no `#`.)
pub fn virtual_node_token(id: &WorkerId, n: u32) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(id.as_str().as_bytes()).update(b"#").update(n.to_string().as_bytes());
    let mut token = [0; 8];
    token.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_be_bytes(token)
}

/// Returns a partition's position on the ring. Partitions are evenly spaced, with partition 0 at token 0. Keys are
/// already spread over partitions by their hash, so hashing the partitions too would only add unevenness.
pub const fn partition_token(partition: PartitionId) -> u64 {
    partition.get() as u64 * (u64::MAX / PARTITIONS as u64 + 1)
}

/// The intended replicas of every partition, computed from a set of members by consistent hashing. A ring is immutable:
/// a ring change builds a new one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ring {
    members: Vec<Member>,
    /// The number of replicas of each partition: the smaller of the requested number and the number of members.
    copies: usize,
    /// The preference lists, one after the other, `copies` entries each.
    lists: Vec<usize>,
}

impl Ring {
    /// Places every partition. Costs a hash per virtual node and a short walk per partition. The
    /// result does not depend on the order of `members`, except that preference lists are indexes
    /// into them.
    pub fn build(members: &[Member], replicas: usize) -> Result<Self, RingError> {
        check_members(members, replicas)?;
        let mut names = HashSet::new();
        if let Some(twice) = members.iter().find(|m| !names.insert(&m.id)) {
            return Err(RingError::Duplicate(twice.id.clone()));
        }
        let mut tokens: Vec<(u64, &WorkerId, usize)> = members
            .iter()
            .enumerate()
            .flat_map(|(i, m)| (0..m.virtual_nodes).map(move |n| (virtual_node_token(&m.id, n), &m.id, i)))
            .collect();
        // Equal tokens of two workers are as good as impossible; the id decides, so that all agree.
        tokens.sort_unstable();
        let walk = Walk::new(members, replicas);
        let copies = replicas.min(members.len());
        let mut lists = Vec::with_capacity(copies * usize::from(PARTITIONS));
        for partition in PartitionId::all() {
            let start = tokens.partition_point(|t| t.0 < partition_token(partition));
            let clockwise = tokens[start..].iter().chain(&tokens[..start]).map(|t| t.2);
            lists.extend(walk.preference_list(clockwise));
        }
        Ok(Self { members: members.to_vec(), copies, lists })
    }

    /// The partition's replicas as indexes into [`Ring::members`], the primary first.
    pub fn preference_list(&self, partition: PartitionId) -> &[usize] {
        &self.lists[partition.index() * self.copies..][..self.copies]
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the number of partitions of which each member is to be a replica, in the order of [`Ring::members`].
    pub fn replica_counts(&self) -> Vec<usize> {
        let mut counts = vec![0; self.members.len()];
        self.lists.iter().for_each(|member| counts[*member] += 1);
        counts
    }
}

/// Chooses a partition's replicas from the members met clockwise on the ring, preferring members of zones that it has
/// not used yet.
struct Walk {
    /// The zone of each member, as a number.
    zones: Vec<usize>,
    zone_count: usize,
    copies: usize,
}

impl Walk {
    fn new(members: &[Member], replicas: usize) -> Self {
        let mut names: Vec<&str> = Vec::new();
        let mut zones = Vec::with_capacity(members.len());
        let mut zone_count = 0;
        for member in members {
            let known = names.iter().position(|name| !name.is_empty() && *name == member.zone);
            zones.push(known.unwrap_or(zone_count));
            if known.is_none() {
                names.push(&member.zone);
                zone_count += 1;
            }
        }
        Self { zones, zone_count, copies: replicas.min(members.len()) }
    }

    /// Returns a partition's replicas as member indexes, in order of preference. `clockwise` yields the members of the
    /// virtual nodes from the partition's token on, and must name every member at least once.
    fn preference_list(&self, clockwise: impl Iterator<Item = usize>) -> Vec<usize> {
        let zones_wanted = self.copies.min(self.zone_count);
        let (mut list, mut skipped) = (Vec::with_capacity(self.copies), Vec::new());
        for member in clockwise {
            if list.len() == zones_wanted && list.len() + skipped.len() >= self.copies {
                break;
            }
            if list.contains(&member) || skipped.contains(&member) {
                continue;
            }
            let zone_taken = list.iter().any(|m: &usize| self.zones[*m] == self.zones[member]);
            if zone_taken { skipped.push(member) } else { list.push(member) }
        }
        skipped.truncate(self.copies - list.len());
        list.append(&mut skipped);
        list
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fmt::Write;

    use proptest::prelude::*;

    use super::*;
    use tercet_common::Epoch;

    fn member(id: &str, virtual_nodes: u32, zone: &str) -> Member {
        Member::named(WorkerId::new(id).unwrap(), virtual_nodes, zone)
    }

    fn workers(n: usize) -> Vec<Member> {
        (1..=n).map(|i| member(&format!("w{i}"), 128, "")).collect()
    }

    fn ring(members: &[Member]) -> Ring {
        Ring::build(members, REPLICAS).unwrap()
    }

    /// Returns the number of partitions in which each member comes first.
    fn primary_counts(ring: &Ring) -> Vec<usize> {
        let count = |member| PartitionId::all().filter(|id| ring.preference_list(*id)[0] == member).count();
        (0..ring.members().len()).map(count).collect()
    }

    /// Returns the highest of these counts of equally weighted members, divided by their mean. 1.0 is even.
    fn skew(counts: &[usize]) -> f64 {
        (counts.iter().max().unwrap() * counts.len()) as f64 / counts.iter().sum::<usize>() as f64
    }

    /// Computes a preference list by the plain rule in the module's comment, comparing all tokens for every partition.
    fn naive(members: &[Member], replicas: usize, partition: PartitionId) -> Vec<usize> {
        let from = partition_token(partition);
        let mut by_distance: Vec<(u64, usize)> = Vec::new();
        for (i, m) in members.iter().enumerate() {
            let nearest = (0..m.virtual_nodes).map(|n| virtual_node_token(&m.id, n).wrapping_sub(from)).min();
            by_distance.push((nearest.unwrap(), i));
        }
        by_distance.sort_unstable();
        let order: Vec<usize> = by_distance.into_iter().map(|d| d.1).collect();
        let mut zones = HashSet::new();
        let (first, rest): (Vec<usize>, Vec<usize>) = order
            .into_iter()
            .partition(|i| members[*i].zone.is_empty() || zones.insert(members[*i].zone.clone()));
        first.into_iter().chain(rest).take(replicas).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn placement_is_that_of_the_naive_rule(
            shape in prop::collection::vec((1_u32..40, "[abc]?"), 1..12),
            replicas in 1_usize..=5,
        ) {
            let members: Vec<_> =
                shape.iter().enumerate().map(|(i, (v, zone))| member(&format!("n{i}"), *v, zone)).collect();
            let ring = Ring::build(&members, replicas).unwrap();
            for partition in PartitionId::all() {
                prop_assert_eq!(
                    ring.preference_list(partition),
                    &naive(&members, replicas, partition)[..]
                );
            }
        }

        #[test]
        fn the_order_of_members_does_not_matter(mut members in Just(workers(6)).prop_shuffle()) {
            let shuffled = ring(&members);
            let ids = |ring: &Ring, p| -> Vec<WorkerId> {
                ring.preference_list(p).iter().map(|i| ring.members()[*i].id.clone()).collect()
            };
            members.sort_by(|a, b| a.id.cmp(&b.id));
            let sorted = ring(&members);
            for partition in PartitionId::all() {
                prop_assert_eq!(ids(&shuffled, partition), ids(&sorted, partition));
            }
        }
    }

    #[test]
    fn movement_and_skew() {
        let mut table = String::from(
            "workers  moved to the new one   moved between others   replicas: fullest / fair   primaries: fullest / fair\n",
        );
        for n in 3..=8 {
            let (before, after) = (ring(&workers(n)), ring(&workers(n + 1)));
            let (mut to_new, mut among_others) = (0, 0);
            for partition in PartitionId::all() {
                let old = before.preference_list(partition);
                for moved in after.preference_list(partition).iter().filter(|m| !old.contains(m)) {
                    if *moved == n { to_new += 1 } else { among_others += 1 }
                }
            }
            let share = f64::from(to_new) / (REPLICAS as f64 * f64::from(PARTITIONS));
            let ideal = 1.0 / (n as f64 + 1.0);
            writeln!(
                table,
                "{n} -> {}   {:5.1} % (ideal {:4.1} %)   {among_others:20}   {:24.2}   {:25.2}",
                n + 1,
                share * 100.0,
                ideal * 100.0,
                skew(&after.replica_counts()),
                skew(&primary_counts(&after)),
            )
            .unwrap();
        }
        insta::assert_snapshot!(table);
    }

    /// Tokens and placement are part of the stored format. If this test fails, existing clusters can no longer be read.
    #[test]
    fn tokens_and_placement_never_change() {
        let w1 = WorkerId::new("w1").unwrap();
        let ring = ring(&workers(4));
        let lists: Vec<_> =
            (0..8).map(|p| ring.preference_list(PartitionId::new(p * 128).unwrap())).collect();
        let owned: Vec<_> = ring.replica_counts().into_iter().zip(primary_counts(&ring)).collect();
        let format = format!(
            "w1#0 {:016x}\nw1#127 {:016x}\npartition 1 {:016x}\nevery 128th list {lists:?}\nowned {owned:?}",
            virtual_node_token(&w1, 0),
            virtual_node_token(&w1, 127),
            partition_token(PartitionId::new(1).unwrap()),
        );
        insta::assert_snapshot!(format);
    }

    #[test]
    fn zones_are_spread_before_workers_are_reused() {
        let zoned: Vec<_> = (0..6).map(|i| member(&format!("w{i}"), 128, ["a", "b", "c"][i % 3])).collect();
        let ring = ring(&zoned);
        for partition in PartitionId::all() {
            let zones: HashSet<_> =
                ring.preference_list(partition).iter().map(|m| &ring.members()[*m].zone).collect();
            assert_eq!(zones.len(), 3, "{partition}");
        }
    }

    #[test]
    fn fewer_members_than_replicas_hold_everything() {
        let ring = ring(&workers(2));
        assert!(PartitionId::all().all(|p| ring.preference_list(p).len() == 2));
        assert_eq!(ring.replica_counts(), [usize::from(PARTITIONS); 2]);
    }

    #[test]
    fn weight_decides_the_share() {
        let members =
            [member("big", 512, ""), member("a", 128, ""), member("b", 128, ""), member("c", 128, "")];
        let shares = primary_counts(&Ring::build(&members, 1).unwrap());
        assert!(shares[1..].iter().all(|share| 2 * shares[0] > 5 * share), "{shares:?}");
    }

    #[test]
    fn configurations_over_a_limit_are_refused() {
        let new = |cluster: &str, members| RingConfig::new(cluster, Epoch(1), REPLICAS, members);
        assert_eq!(new("c", vec![]), Err(RingError::Members(0)));
        assert_eq!(new("c", workers(MEMBERS_MAX + 1)), Err(RingError::Members(MEMBERS_MAX + 1)));
        assert_matches!(new("c", [workers(3), workers(1)].concat()), Err(RingError::Duplicate(id)) if id.as_str() == "w1");
        assert_matches!(new("c", vec![member("w", 0, "")]), Err(RingError::VirtualNodes { .. }));
        assert_matches!(new("c", vec![member("w", 4_097, "")]), Err(RingError::VirtualNodes { .. }));
        assert_matches!(new("", workers(3)), Err(RingError::Name { .. }));
        assert_matches!(new("a b", workers(3)), Err(RingError::Name { .. }));
        assert_matches!(new(&"c".repeat(65), workers(3)), Err(RingError::Name { .. }));
        assert_matches!(new("c", vec![member("w", 1, "a b")]), Err(RingError::Name { .. }));
        assert_eq!(RingConfig::new("c", Epoch(1), 0, workers(3)), Err(RingError::Replicas(0)));
    }

    #[test]
    fn members_are_sorted_and_found() {
        let config =
            RingConfig::new("c", Epoch(1), REPLICAS, workers(3).into_iter().rev().collect()).unwrap();
        assert_eq!(config.member_list(), "w1, w2, w3");
        assert_eq!(config.index_of(&WorkerId::new("w3").unwrap()), Some(2));
        assert_eq!(config.index_of(&WorkerId::new("w9").unwrap()), None);
    }
}
