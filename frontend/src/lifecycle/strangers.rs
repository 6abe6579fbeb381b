//! Tells the frontends of a copy of this cluster from its own: see `docs/protocol/copies.md#frontends`.
//!
//! A copy's ring configuration names the original's frontends with their addresses. Both have the same identity, and
//! often the same secret. But a copy's workers have opened their databases anew, and each start draws a random number.

use tercet_common::mutants::{self, Mutant};
use tercet_proto::frontends::Report;

use super::Driver;

/// Whether two frontends know starts of workers, but none in common. A frontend of release 0.8.0 reports none.
fn are_strangers(ours: &[u64], theirs: &[u64]) -> bool {
    !ours.is_empty() && !theirs.is_empty() && !ours.iter().any(|boot| theirs.contains(boot))
}

/// Returns the number that names one start of a worker. Its database's uuid is part of that, because the first generation
/// of every database is the same.
fn boot(uuid: &str, generation: u64) -> u64 {
    let hash = blake3::hash(uuid.as_bytes());
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")) ^ generation
}

impl Driver {
    /// Returns the boot in the last heartbeat of each member of the ring, however old that is.
    pub(super) fn survey_boots(&self) -> Vec<u64> {
        let (Some(ring), view) = (&self.ring, self.membership.members_now()) else { return Vec::new() };
        let boots = ring.members.iter().filter_map(|member| {
            let identity = &view.get(&member.id)?.seen.as_ref()?.identity;
            member.is(&member.id, &identity.uuid).then(|| boot(&identity.uuid, identity.boot_generation))
        });
        boots.collect()
    }

    /// Whether `report` comes from a frontend that works with other workers than this one, so that it must be ignored.
    pub(super) fn is_stranger(&self, report: &Report) -> bool {
        are_strangers(&self.worker_boots, &report.worker_boots) && !mutants::on(Mutant::StrangerFollowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_common_start_of_a_worker_shows_that_two_frontends_belong_together() {
        assert!(are_strangers(&[1, 2, 3], &[4, 5, 6]));
        assert!(!are_strangers(&[1, 2, 3], &[4, 3]));
        assert!(are_strangers(&[boot("ours", 1)], &[boot("theirs", 1), boot("ours", 2)]));
        assert!(!are_strangers(&[1, 2, 3], &[]));
        assert!(!are_strangers(&[], &[4, 5, 6]));
    }
}
