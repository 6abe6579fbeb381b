//! Code that only earlier releases and their stored formats need.
//!
//! One branch stays in [`crate::convert`]: a ring configuration of release 0.1.0 may lack its table of partitions.

use prost::Message;
use tercet_ring::RingConfig;

use crate::convert::WireError;
use crate::v1;

/// The invalid id of the last member of a resharded configuration, which is part of stored format 6. Release 0.8.0
/// demands that member. It stays after a merge, because a worker that dropped the record of the last resharding could
/// never vote for the proposal.
pub(crate) const NOTICE: &str = "this cluster has had shards, which need a newer release of Tercet";

/// Appends the [`NOTICE`] to a configuration that has been resharded.
pub(crate) fn insert_notice(wire: &mut v1::RingConfiguration) {
    wire.members.extend(wire.resharding.map(|_| v1::RingMember { id: NOTICE.into(), ..Default::default() }));
}

/// Removes the [`NOTICE`] from a configuration that has been resharded. Returns `None` if it is missing there.
pub(crate) fn take_notice(wire: &mut v1::RingConfiguration) -> Option<()> {
    wire.resharding.map_or(Some(()), |_| wire.members.pop_if(|member| member.id == NOTICE).map(drop))
}

/// Decodes a worker's ring register as the first builds of release 0.1.0 stored it. They had no ring changes, and kept
/// just one configuration.
pub fn only_configuration(register: &[u8]) -> Result<RingConfig, WireError> {
    let malformed = |_| WireError::Malformed("the bytes of the ring register");
    v1::RingConfiguration::decode(register).map_err(malformed)?.try_into()
}
