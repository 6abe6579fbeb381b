//! Code that only reads the status of a frontend of an earlier release.

use crate::status::{Role, WorkerStatus};

/// The version of a frontend whose status names none. Only that release does not report it.
pub(crate) const UNREPORTED_VERSION: &str = "0.1.0";

/// Whether an operator has drained the worker, as far as a status of release 0.5.0 tells, which lacks `was_drained`.
pub(crate) fn was_drained(worker: &WorkerStatus) -> bool {
    worker.role == Role::Leaving
}
