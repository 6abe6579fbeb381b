//! A frontend's planned ring change, and its view of the change under way.

use std::collections::BTreeSet;
use std::sync::Arc;

use tercet_common::ring_change::Planner;
use tercet_common::{Epoch, RingConfig, WorkerId};
use tercet_core::WorkerIx;
use tercet_membership::sightings::Sightings;

use crate::agenda::Time;

/// Identifies a copy by partition, joint epoch and destination.
pub(crate) type CopyName = (usize, Epoch, WorkerIx);

/// A change requested by an operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ChangeRequest {
    /// Replace one of the partition's replicas, for no particular reason.
    Replace { partition: usize },
    /// Drain a worker, or cancel its drain.
    Mark { worker: WorkerId, leaving: bool },
}

/// A configuration that was proposed.
#[derive(Clone, Debug)]
pub(crate) struct Deciding {
    pub next: Arc<RingConfig>,
    /// The partitions whose puts are held back while the proposal is open.
    pub held: Vec<usize>,
    /// When the proposal is withdrawn.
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
    /// How many copies failed or could not start.
    pub failed: u32,
    /// When the driver runs next.
    pub look_at: Option<Time>,
    /// Whether the driver's last run found nothing to do.
    pub rests: bool,
    /// The production planner.
    pub planner: Planner,
    /// The production record of worker sightings.
    pub sightings: Sightings,
}
