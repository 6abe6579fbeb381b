//! Code that only the stored formats of earlier releases need.

use crate::RingConfig;

/// Whether two configurations name a common worker. Those of formats before 9 (release 0.4.0 and earlier) have no
/// identity, and are recognised in this way, since the uuids of workers are random too.
pub(crate) fn share_a_worker(earlier: &RingConfig, later: &RingConfig) -> bool {
    // The first builds of release 0.1 stored no uuids at all.
    let has_uuids = earlier.members.iter().any(|member| !member.uuid.is_empty());
    let mut telling = earlier.members.iter().filter(|member| !has_uuids || !member.uuid.is_empty());
    telling.any(|member| later.members.iter().any(|other| member.is(&other.id, &other.uuid)))
}
