//! Explains to the operator why the registered workers cannot serve, in the cases where waiting for them will not help:
//! too many voters or replicas are missing or have lost data, the workers have rows without a ring configuration, or a
//! new cluster lacks some of its workers. Pure.

use tercet_common::PARTITIONS;
use tercet_ring::quorum::majority;
use tercet_ring::ring_config::Assignment;
use tercet_ring::{Member, RingConfig};

use super::RingManager;
use super::vetting::named;
use crate::witnesses::Soundness;

pub(super) const WAY_OUT: &str = "`tercet recover` is the way out";
/// Advice that is appended to a message about lost data. A worker that has only set its records aside looks like one
/// that has lost them, so the operator has to check its log. Only the worker knows the name of its schema.
const TAKE_BACK: &str = "; but if their logs say that records are kept in `set_aside`, first try `take_back_records()` of that schema";

/// Whether a member's data can count towards a quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// The member has registered with its own data. It may be down at present, which the status shows anyway.
    Known,
    /// The member has not registered with this frontend, or is refused.
    Missing,
    /// A worker has registered under the member's id with an emptied or rolled back database.
    Lost,
}

impl RingManager {
    /// Returns a message for the operator if the registered workers cannot serve until missing ones return or the
    /// cluster is recovered, and otherwise `None`.
    pub fn obstacle(&self) -> Option<String> {
        let obstacle = self.obstacle_to_stored().or_else(|| self.missing_founders())?;
        Some(self.way_to_found().map(|way| format!("{obstacle}; {way}")).unwrap_or(obstacle))
    }

    /// Returns what keeps the data of the registered workers from being served.
    fn obstacle_to_stored(&self) -> Option<String> {
        let awaited = self.awaited();
        let Some(config) = awaited.or(self.proposer.decided()) else { return self.unclaimed_rows() };
        if let [only] = config.voting_members().collect::<Vec<_>>()[..]
            && awaited.is_some()
        {
            let id = &only.id;
            return Some(match self.first.index_of(id) {
                None => format!(
                    "the stored cluster consists of {id} alone, which the setting `workers` has to name"
                ),
                Some(_) => format!(
                    "the stored cluster consists of {id} alone, which may have been restored from before the cluster \
                     grew; start the other workers in the setting `workers`, with empty databases if they are new"
                ),
            });
        }
        self.lost_voters(config).or_else(|| self.lost_replicas(config)).or_else(|| self.earlier_rows(config))
    }

    /// Returns a message that names the workers that have rows but no ring configuration, if there are any. No cluster
    /// is founded over such rows.
    fn unclaimed_rows(&self) -> Option<String> {
        let holders = self.known.iter().filter(|(_, known)| known.has_unclaimed_rows());
        let holders = Vec::from_iter(holders.map(|(id, _)| id.as_str()));
        (!holders.is_empty()).then(|| {
            format!(
                "the keys on {} have lost their ring configuration, and no cluster is founded over them; unless a \
                 missing worker has it, {WAY_OUT}{TAKE_BACK}",
                holders.join(" and ")
            )
        })
    }

    /// Returns a message if too few voters of `config` are left to decide any configuration.
    fn lost_voters(&self, config: &RingConfig) -> Option<String> {
        let (known, gone): (Vec<_>, Vec<_>) =
            config.voting_members().partition(|member| self.presence(member) == Presence::Known);
        let needed = majority(known.len() + gone.len());
        let has_lost = gone.iter().any(|member| self.presence(member) == Presence::Lost);
        let take_back = if has_lost { TAKE_BACK } else { "" };
        (known.len() < needed).then(|| {
            format!(
                "the stored cluster ({}) needs {needed} of its workers, but {}; if their disks will not come back, \
                 {WAY_OUT}{take_back}",
                named(config.identity),
                self.describe(gone)
            )
        })
    }

    /// Returns a message if some partitions have lost the data of so many replicas that no majority is left from which
    /// a ring change could copy them.
    fn lost_replicas(&self, config: &RingConfig) -> Option<String> {
        let is_lost = |member: &&Member| self.presence(member) == Presence::Lost;
        let lost = Vec::from_iter(config.voting_members().filter(is_lost));
        let lacks_majority = |row: &&Assignment| {
            let members = row.replicas.iter().map(|index| &config.members[usize::from(*index)]);
            members.filter(|member| !lost.contains(member)).count() < majority(row.replicas.len())
        };
        let count = config.partitions.iter().filter(lacks_majority).count();
        (count > 0).then(|| {
            format!(
                "{count} of {PARTITIONS} partitions have no majority, because {}; if their disks will not come \
                 back, {WAY_OUT}{TAKE_BACK}",
                self.describe(lost)
            )
        })
    }

    fn presence(&self, member: &Member) -> Presence {
        let Some(known) = self.known.get(&member.id) else { return Presence::Missing };
        let has_its_data = member.is(&known.voter.id, &known.voter.uuid)
            && !matches!(known.soundness, Soundness::Lost | Soundness::Other);
        if has_its_data { Presence::Known } else { Presence::Lost }
    }

    /// Describes members that are missing or have lost data, for example as `w1 has lost data and w2 is missing`.
    fn describe(&self, gone: Vec<&Member>) -> String {
        let each = gone.into_iter().map(|member| match self.presence(member) {
            Presence::Lost => format!("{} has lost data", member.id),
            Presence::Known | Presence::Missing => format!("{} is missing", member.id),
        });
        Vec::from_iter(each).join(" and ")
    }
}
