//! Rows of partitions that the worker no longer holds.
//!
//! They are useful only if the worker regains the partition soon, as after a restart, because they
//! need not be sent again. So they are hidden at once. They are deleted after the configuration has been
//! stable for a while, and only while the active frontend confirms that their present replicas hold them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Epoch, PartitionId};
use tercet_scheduler::Job;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::Engine;
use crate::replica::{Membership, Role};

/// The time for which the ring configuration must stay unchanged before the rows of former partitions are deleted.
const REST: Duration = Duration::from_mins(1);
/// The most leftover rows that one statement deletes.
const ROWS_MAX: usize = 1_000;

/// The time for which a [`Confirmation`] stays valid. Each heartbeat reply of the active frontend replaces it.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(30);

/// The active frontend's confirmation that all present replicas of some partitions are up and hold them, so that this
/// worker may delete its leftover rows of those partitions.
pub(super) struct Confirmation {
    /// The number of the ring configuration for which the confirmation holds.
    number: Epoch,
    partitions: BTreeSet<PartitionId>,
    at: Instant,
}

/// The former partitions whose rows may be deleted at this moment.
fn droppable(membership: &Membership, confirmation: Option<&Confirmation>, now: Instant) -> Vec<PartitionId> {
    let confirmation = confirmation
        .filter(|it| membership.number() == Some(it.number) && now < it.at + CONFIRMATION_AGE_MAX);
    let mut former = partitions(membership);
    former.retain(|id| {
        confirmation.is_some_and(|it| it.partitions.contains(id)) || mutants::on(Mutant::DropUnconfirmed)
    });
    former
}

/// The partitions that other workers have taken over. Empty before there is a ring, during a ring change,
/// and while the ring lists this worker with another uuid, since its rows may not have been copied
/// yet.
fn partitions(membership: &Membership) -> Vec<PartitionId> {
    let places = || PartitionId::all().filter_map(|id| Some((id, membership.place(id)?)));
    if membership.is_displaced() || places().any(|(_, place)| place.joint) {
        return Vec::new();
    }
    places().filter(|(_, place)| place.role == Role::Stranger).map(|(id, _)| id).collect()
}

impl Engine {
    /// Records the active frontend's [`Confirmation`], from a heartbeat's reply, that these partitions are safely held
    /// by their replicas in configuration `number`.
    pub(crate) fn confirm_partitions(&self, number: Epoch, partitions: BTreeSet<PartitionId>) {
        *self.confirmation.lock() = Some(Confirmation { number, partitions, at: Instant::now() });
    }

    /// Deletes leftovers until `stop`.
    pub(super) async fn drop_leftovers_until(&self, stop: &CancellationToken) {
        let (mut seen, mut dropped) = (None, None);
        while stop.run_until_cancelled(tokio::time::sleep(REST)).await.is_some() {
            let number = self.with(|replica| replica.membership().number());
            let at_rest = std::mem::replace(&mut seen, number) == number;
            let Some(now) = number.filter(|_| at_rest && dropped != number) else { continue };
            match stop.run_until_cancelled(self.drop_leftovers(now)).await {
                Some(true) => dropped = number,
                Some(false) => {}
                None => return,
            }
        }
    }

    /// Deletes the leftovers of configuration `number`. Returns whether all are gone.
    async fn drop_leftovers(&self, number: Epoch) -> bool {
        let mut rows = 0;
        let is_done = loop {
            let step = self.scheduler.step(Job::Purge).await;
            match self.drop_some_leftovers(number, step.size(ROWS_MAX)).await {
                Some(0) => break true,
                Some(more) => rows += more,
                None => break false,
            }
        };
        if rows > 0 {
            info!(rows, "deleted the rows of partitions that moved to other workers");
        }
        is_done
    }

    /// Deletes one batch and returns its size; `None` after an error or a new configuration, and if all
    /// that is left is unconfirmed.
    async fn drop_some_leftovers(&self, number: Epoch, rows_max: usize) -> Option<u64> {
        // Block new configurations, which might assign these partitions here again.
        let _register = self.register.lock().await;
        let membership = self.with(|replica| replica.membership().clone());
        if membership.number() != Some(number) {
            return None;
        }
        let former = partitions(&membership);
        let partitions = droppable(&membership, self.confirmation.lock().as_ref(), Instant::now());
        let is_all = partitions == former;
        if partitions.is_empty() {
            return is_all.then_some(0);
        }
        let _gate = self.pass().ok()?;
        let outcome = self.store.drop_leftovers(partitions.clone(), rows_max).await;
        // Even a failed statement may have deleted rows.
        self.with(|replica| replica.dropped(&partitions));
        self.health.background.note("deleting leftovers", outcome).filter(|rows| *rows > 0 || is_all)
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::WorkerId;
    use tercet_ring::{Member, REPLICAS, RingConfig};

    use super::*;

    #[test]
    fn a_partition_is_dropped_only_on_a_fresh_confirmation_of_the_same_configuration() {
        let member = Member::named(WorkerId::new("w2").unwrap(), 1, "");
        let config = RingConfig::new("c", Epoch(3), 1, vec![member]).unwrap();
        let membership = Membership::from_config(&config, &WorkerId::new("w1").unwrap(), "");
        let (id, at) = (PartitionId::new(7).unwrap(), Instant::now());
        let of = |number| Confirmation { number: Epoch(number), partitions: [id].into(), at };
        assert_eq!(droppable(&membership, Some(&of(3)), at), [id]);
        assert_eq!(droppable(&membership, None, at), []);
        assert_eq!(droppable(&membership, Some(&of(2)), at), []);
        assert_eq!(droppable(&membership, Some(&of(3)), at + CONFIRMATION_AGE_MAX), []);
    }

    #[test]
    fn mutants_are_noticed() {
        assert!(mutants::fails_without(
            Mutant::DropUnconfirmed,
            a_partition_is_dropped_only_on_a_fresh_confirmation_of_the_same_configuration
        ));
    }

    #[test]
    fn leftovers_are_the_partitions_of_other_workers_in_a_stable_ring() {
        let id = |name: &str| WorkerId::new(name).unwrap();
        let members = ["w1", "w2", "w3", "w4"].map(|name| Member::named(id(name), 16, ""));
        let mut config = RingConfig::new("c", Epoch(1), REPLICAS, members.to_vec()).unwrap();
        let of = |config: &RingConfig| partitions(&Membership::from_config(config, &id("w1"), ""));
        let left = of(&config);
        assert!(!left.is_empty());
        assert!(left.iter().all(|p| !config.assignment(*p).replicas.contains(&0)));
        assert_eq!(partitions(&Membership::default()), [], "before there is a ring");
        let mut renewed = config.clone();
        renewed.members[0].uuid = "what the ring knows it by".to_owned();
        let other = Membership::from_config(&renewed, &id("w1"), "drawn anew");
        assert_eq!(partitions(&other), [], "nobody has copied it yet");
        config.partitions[0].next = Some([1, 2, 3].into_iter().collect());
        assert_eq!(of(&config), [], "while a partition changes hands");
    }
}
