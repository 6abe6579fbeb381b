//! The state with which a simulated frontend drives ring changes: the operator's request, its open proposal, and the
//! partition copies. The code that uses it is in [`crate::change`].

use std::collections::BTreeSet;
use std::sync::Arc;

use tercet_common::{Epoch, WorkerId};
use tercet_core::WorkerIx;
use tercet_membership::sightings::Sightings;
use tercet_ring::RingConfig;
use tercet_ring::ring_change::Planner;

use crate::agenda::Time;

/// Identifies the copying of a partition to a joining replica, by partition index, joint epoch and destination.
pub(crate) type CopyName = (usize, Epoch, WorkerIx);

/// A ring change that an operator has requested.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ChangeRequest {
    /// Replace one of the partition's replicas, for no particular reason.
    Replace { partition: usize },
    /// Drain a worker, or cancel its drain.
    Mark { worker: WorkerId, leaving: bool },
}

/// A ring configuration that a frontend has proposed, and whose outcome it is waiting for.
#[derive(Clone, Debug)]
pub(crate) struct Deciding {
    pub next: Arc<RingConfig>,
    /// The partitions whose puts are held back while the proposal is open.
    pub held: Vec<usize>,
    /// The time at which the proposal is withdrawn if it is still undecided.
    pub until: Time,
}

/// The state with which one incarnation of a frontend drives ring changes.
#[derive(Default)]
pub(crate) struct Driver {
    pub change_request: Option<ChangeRequest>,
    pub deciding: Option<Deciding>,
    /// The partition copies that have succeeded in the current configuration.
    pub copied: BTreeSet<CopyName>,
    pub running: BTreeSet<CopyName>,
    /// The number of partition copies that have failed or could not start during the current ring change.
    pub failed: u32,
    /// The time at which the ring change driver is scheduled to run next, if it is.
    pub look_at: Option<Time>,
    /// Whether the last run of the ring change driver found nothing to do.
    pub rests: bool,
    /// The product's own planner of ring changes, which is used in the schedules that do not draw their changes at
    /// random.
    pub planner: Planner,
    /// The product's own record of when each worker was seen, which is the planner's input.
    pub sightings: Sightings,
}
