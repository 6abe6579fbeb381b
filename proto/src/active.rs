//! Encodes the active frontend of a cluster with one shard in a ring configuration on the wire.
//!
//! The frontend travels as one more member, which holds no partition and so has no vote. Workers store
//! configurations in this form. It was chosen because they decode and re-encode the configurations that they vote on,
//! and so drop any field that their release does not know.

use tercet_common::Incarnation;
use tercet_ring::ring_config::Active;

use crate::convert::WireError;
use crate::v1;

const ID: &str = "active-frontend";
/// The prefix of the uuid that marks a ring member as the entry for the active frontend. No worker's uuid begins with
/// it.
const UUID_PREFIX: &str = "incarnation-";

fn indexes(config: &mut v1::RingConfiguration) -> impl Iterator<Item = &mut u32> {
    config.partitions.iter_mut().flat_map(|row| row.replicas.iter_mut().chain(&mut row.next))
}

/// Adds the active frontend to `config` as a pseudo-member in sorted order, and shifts the partitions' member indexes
/// accordingly.
pub(crate) fn insert(config: &mut v1::RingConfiguration, active: &Active) {
    let member = v1::RingMember {
        id: ID.to_owned(),
        uuid: format!("{UUID_PREFIX}{:x}", active.incarnation.0),
        zone: active.address.clone(),
        virtual_nodes: 1,
        leaving: true,
    };
    let at = config.members.partition_point(|other| (&other.id, &other.uuid) < (&member.id, &member.uuid));
    config.members.insert(at, member);
    indexes(config).filter(|index| **index as usize >= at).for_each(|index| *index += 1);
}

/// Removes the active frontend's pseudo-member from `config` and returns the frontend, if there is one. Fails if there
/// are several, or a partition refers to it.
pub(crate) fn take(config: &mut v1::RingConfiguration) -> Result<Option<Active>, WireError> {
    let is_active = |member: &v1::RingMember| member.id == ID && member.uuid.starts_with(UUID_PREFIX);
    let Some(at) = config.members.iter().position(is_active) else { return Ok(None) };
    let member = config.members.remove(at);
    let malformed = || WireError::Malformed("the entries for the active frontend");
    if config.members.iter().any(is_active) || indexes(config).any(|index| *index as usize == at) {
        return Err(malformed());
    }
    indexes(config).filter(|index| **index as usize > at).for_each(|index| *index -= 1);
    let incarnation = u64::from_str_radix(&member.uuid[UUID_PREFIX.len()..], 16).map_err(|_| malformed())?;
    Ok(Some(Active::new(Incarnation(incarnation), member.zone)?))
}

#[cfg(test)]
mod tests {
    use tercet_common::{Epoch, WorkerId};
    use tercet_ring::{Member, RingConfig};

    use super::*;

    #[test]
    fn the_longest_host_name_fits() {
        let address = format!("{}.example:65535", "a.".repeat(122) + "a");
        let members = vec![Member::named(WorkerId::new("w1").unwrap(), 8, "")];
        let active = Active::new(Incarnation(1), address).unwrap();
        let config = RingConfig::new("c", Epoch(1), 3, members).unwrap().claimed_by(active);
        assert_eq!(RingConfig::try_from(v1::RingConfiguration::from(&config)).unwrap(), config);
    }

    #[test]
    fn the_active_frontend_survives_the_wire_and_a_worker_that_takes_it_for_a_member() {
        let members = ["a", "b", "w1", "w2"].map(|id| Member::named(WorkerId::new(id).unwrap(), 8, ""));
        let active = Active::new(Incarnation(0xabc), "10.0.0.1:7379".to_owned()).unwrap();
        let config = RingConfig::new("c", Epoch(1), 3, members.to_vec()).unwrap().claimed_by(active);
        let mut wire = v1::RingConfiguration::from(&config);
        assert_eq!(RingConfig::try_from(wire.clone()).unwrap(), config);

        // An older worker does not know the prefix.
        wire.members[1].uuid.insert(0, 'x');
        let as_older = RingConfig::try_from(wire.clone()).unwrap();
        assert_eq!(as_older.voters(), [true, false, true, true, true]);
        assert_eq!(v1::RingConfiguration::from(&as_older), wire);
    }
}
