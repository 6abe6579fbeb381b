//! In-flight calls from a frontend to a worker as a whole, rather than to a partition.

use std::sync::Arc;

use tercet_membership::ring_manager::{Call, WorkerCall};

use crate::network::Stream;

/// A call from a frontend's ring manager to a worker, together with the connection on which it travels.
#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub stream: Stream,
    pub worker_call: Arc<WorkerCall>,
}

impl Envelope {
    pub(crate) fn nr(&self) -> u64 {
        self.worker_call.nr
    }

    pub(crate) fn call(&self) -> &Call {
        &self.worker_call.call
    }

    /// The uuid and boot generation that the caller expects the worker to have.
    pub(crate) fn life(&self) -> (&str, u64) {
        (&self.worker_call.to.mark.uuid, self.worker_call.to.mark.boot_generation)
    }
}
