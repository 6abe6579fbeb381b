//! Work on values whose pages may have to be loaded.

use tercet_common::pages::{self, Interrupt};
use tercet_core::op::OpError;

/// Runs work that may need pages on a thread where it can wait for them.
pub async fn with_pages<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, OpError> {
    match tercet_os::thread::spawn_blocking(|| pages::blocking(work)).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(Interrupt::Damaged(_))) => Err(OpError::Damaged),
        Ok(Err(_)) | Err(_) => Err(OpError::ReadUnavailable),
    }
}
