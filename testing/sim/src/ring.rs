//! Ring configurations, and how they look from the simulation.
//!
//! These are real [`RingConfig`]s, decided by the real register (`decide`). A schedule has keys
//! only in the first few partitions. Unless the real planner is used, tables end after those,
//! because walking 1,024 rows would be a third of the run time.
//!
//! A worker is identified by its *slot*, its index in the list of workers. A worker that loses its
//! data returns with the same id in a new slot.

use std::sync::Arc;

use tercet_common::Epoch;
use tercet_core::{Group, Replicas, WorkerIx};
use tercet_ring::ring_config::Replicas as Indexes;
use tercet_ring::ring_proposer::Voter;
use tercet_ring::{Assignment, Member, REPLICAS, RingConfig};

use crate::random::Random;

/// The cluster id in every simulated ring configuration.
const CLUSTER: &str = "simulated";

/// A ring configuration, together with the replica groups of the partitions that have keys. The groups name workers by
/// their slots, which are their indexes in the simulation's list of workers.
#[derive(Clone, Debug)]
pub(crate) struct Configuration {
    pub(crate) ring: Arc<RingConfig>,
    pub(crate) groups: Vec<Group>,
    /// The slot of each member of the configuration, in the order of its members.
    slots: Vec<WorkerIx>,
    is_joint: bool,
}

impl Configuration {
    /// Wraps a ring configuration, and translates the members of its first `partitions` partitions to slots. `voters`
    /// is indexed by slot.
    pub(crate) fn of(ring: Arc<RingConfig>, voters: &[Voter], partitions: usize) -> Self {
        let slots: Vec<WorkerIx> = ring.members.iter().map(|member| slot_of(member, voters)).collect();
        let named = |set: &Indexes| -> Replicas { set.iter().map(|ix| slots[usize::from(*ix)]).collect() };
        let group = |row: &Assignment| Group {
            epoch: row.epoch,
            replicas: named(&row.replicas),
            next: row.next.as_ref().map(named),
        };
        let groups = ring.partitions[..partitions].iter().map(group).collect();
        let is_joint = !ring.is_stable();
        Self { ring, groups, slots, is_joint }
    }

    pub(crate) fn number(&self) -> u64 {
        self.ring.epoch.0
    }

    pub(crate) fn has_member(&self, slot: WorkerIx) -> bool {
        self.slots.contains(&slot)
    }

    /// Whether any partition is joint, including those without keys.
    pub(crate) fn is_joint(&self) -> bool {
        self.is_joint
    }

    /// Whether a worker is a replica of any partition, including those without keys.
    pub(crate) fn is_voter(&self, voter: &Voter) -> bool {
        let index = self.ring.index_of_identity(&voter.id, &voter.uuid);
        index.is_some_and(|index| {
            self.ring.partitions.iter().any(|row| row.replicas.contains(&(index as u16)))
        })
    }

    /// Whether the uuid of any member is still unknown, as in the first configuration.
    pub(crate) fn is_nameless(&self) -> bool {
        self.ring.members.iter().any(|member| member.uuid.is_empty())
    }
}

/// Returns the slot of a member. A member without a uuid maps to the first slot with its id.
fn slot_of(member: &Member, voters: &[Voter]) -> WorkerIx {
    let slot = voters.iter().position(|voter| member.is(&voter.id, &voter.uuid));
    slot.expect("every member has a slot") as WorkerIx
}

fn member(voter: &Voter, virtual_nodes: u32) -> Member {
    Member { uuid: voter.uuid.clone(), ..Member::named(voter.id.clone(), virtual_nodes, "") }
}

/// Builds ring configuration 1, as given by every frontend's settings, with no uuids yet. With `placed`, replicas
/// follow the real hash ring, so [`tercet_ring::ring_change`] has nothing to move. Otherwise their placement is
/// random.
pub(crate) fn first(
    voters: &[Voter],
    partitions: usize,
    virtual_nodes: u32,
    placed: bool,
    random: &mut Random,
) -> RingConfig {
    let named = |voter: &Voter| Member::named(voter.id.clone(), virtual_nodes, "");
    let members: Vec<Member> = voters.iter().map(named).collect();
    let ring = if placed {
        RingConfig::new(CLUSTER, Epoch(1), REPLICAS, members)
    } else {
        let mut draw = || -> Indexes {
            let mut all: Vec<u16> = (0..voters.len() as u16).collect();
            (0..REPLICAS).map(|_| all.swap_remove(random.index(all.len()))).collect()
        };
        let drawn: Vec<Indexes> = (0..partitions).map(|_| draw()).collect();
        let row = |replicas: &Indexes| Assignment { epoch: Epoch(1), replicas: replicas.clone(), next: None };
        let partitions = drawn.iter().map(row).collect();
        Ok(RingConfig {
            cluster_id: CLUSTER.into(),
            identity: None,
            epoch: Epoch(1),
            replicas: REPLICAS,
            members,
            partitions,
            shards: Vec::new(),
            resharding: None,
        })
    };
    RingConfig { identity: Some(tercet_ring::ClusterIdentity(1)), ..ring.expect("within every limit") }
}

/// One step of a ring change in a single partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RingTransition {
    /// The partition becomes joint: the worker `joining` is to replace the replica at index `out` of its replicas.
    Begin { out: usize, joining: Voter },
    /// The ring change of a joint partition completes, and its next replicas take over.
    Complete,
    /// The ring change of a joint partition is abandoned, and its old replicas stay.
    Abort,
}

/// Returns the ring configuration that follows `ring` when `step` is applied to a partition.
pub(crate) fn after(ring: &RingConfig, partition: usize, step: &RingTransition) -> RingConfig {
    let mut next = RingConfig { epoch: Epoch(ring.epoch.0 + 1), ..ring.clone() };
    let wanted = next.partitions[partition].next.take();
    match step {
        RingTransition::Begin { out, joining } => {
            let index = ring.index_of_identity(&joining.id, &joining.uuid).map(|index| index as u16);
            let index = index.unwrap_or_else(|| place(&mut next, joining));
            let row = &mut next.partitions[partition];
            row.next.insert(row.replicas.clone())[*out] = index;
        }
        RingTransition::Complete => {
            wanted.into_iter().for_each(|wanted| next.partitions[partition].replicas = wanted)
        }
        RingTransition::Abort => {}
    }
    next.partitions[partition].epoch = next.epoch;
    next
}

/// Inserts a worker into the ring's sorted list of members, adjusts the partitions' indexes, and returns the new
/// member's index.
fn place(ring: &mut RingConfig, voter: &Voter) -> u16 {
    let before = |member: &Member| (&member.id, &member.uuid) < (&voter.id, &voter.uuid);
    let at = ring.members.partition_point(before) as u16;
    let nodes = ring.members.first().map_or(1, |member| member.virtual_nodes);
    ring.members.insert(usize::from(at), member(voter, nodes));
    let shift = |set: &mut Indexes| set.iter_mut().filter(|ix| **ix >= at).for_each(|ix| *ix += 1);
    for row in &mut ring.partitions {
        shift(&mut row.replicas);
        row.next.iter_mut().for_each(shift);
    }
    at
}

/// Removes the members for which `gone` is true from the ring, unless they still hold a partition.
pub(crate) fn without(ring: &mut RingConfig, gone: impl Fn(&Member) -> bool) {
    for at in (0..ring.members.len()).rev() {
        let ix = at as u16;
        let holds = |set: &Indexes| set.contains(&ix);
        let held = |row: &Assignment| holds(&row.replicas) || row.next.as_ref().is_some_and(holds);
        if !gone(&ring.members[at]) || ring.partitions.iter().any(held) {
            continue;
        }
        ring.members.remove(at);
        let shift = |set: &mut Indexes| set.iter_mut().filter(|i| **i > ix).for_each(|i| *i -= 1);
        for row in &mut ring.partitions {
            shift(&mut row.replicas);
            row.next.iter_mut().for_each(shift);
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{PARTITIONS, WorkerId};

    use super::*;

    fn voter(n: usize) -> Voter {
        Voter { id: WorkerId::new(&format!("w{n}")).expect("a name"), uuid: format!("u{n}") }
    }

    /// Whether a ring passes the validation that the product applies to decoded tables. Its few rows are repeated to
    /// fill all partitions.
    fn is_sound(ring: &RingConfig) -> bool {
        let RingConfig { cluster_id, epoch, replicas, members, partitions, .. } = ring.clone();
        let rows = partitions.into_iter().cycle().take(usize::from(PARTITIONS)).collect();
        RingConfig::from_table(cluster_id, epoch, replicas, members, rows).is_ok()
    }

    #[test]
    fn replacing_a_replica_updates_the_partition_table() {
        let voters: Vec<Voter> = [1, 3, 4].map(voter).to_vec();
        let first = first(&voters, 2, 1, false, &mut Random::new(7));
        assert!(is_sound(&first));
        let begin = RingTransition::Begin { out: 1, joining: voter(2) };
        let joint = after(&first, 1, &begin);
        assert!(is_sound(&joint));
        let rows = |ring: &RingConfig| ring.partitions.iter().filter(|row| row.is_joint()).count();
        assert_eq!(rows(&joint), 1);
        assert_eq!(joint.member_list(), "w1, w2, w3, w4");
        let mut voters = voters;
        voters.push(voter(2));
        let seen = Configuration::of(Arc::new(joint.clone()), &voters, 2);
        assert!(seen.groups[1].next.as_ref().is_some_and(|next| next.contains(&3)), "slot 3 is w2");
        let left = seen.groups[1].replicas[1];
        let done = after(&joint, 1, &RingTransition::Complete);
        let seen = Configuration::of(Arc::new(done.clone()), &voters, 2);
        assert!(!seen.groups[1].contains(left) && seen.groups[1].contains(3) && !seen.is_joint());
        let mut given_up = after(&joint, 1, &RingTransition::Abort);
        without(&mut given_up, |member| member.id == voter(2).id);
        assert!(is_sound(&given_up));
        let old = Configuration::of(Arc::new(first), &voters, 2);
        let again = Configuration::of(Arc::new(given_up), &voters, 2);
        assert_eq!(again.groups[1].replicas, old.groups[1].replicas);
    }
}
