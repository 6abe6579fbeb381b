//! Exit codes.

use std::process::ExitCode;

/// Failed, or not ready.
pub const FAILED: u8 = 1;
/// Bad usage or settings (clap's exit code for that), or the server is unreachable.
pub const UNUSABLE: u8 = 2;
/// `tercet scrub` has found damage, and all of it is repaired.
pub const REPAIRED: u8 = 3;

/// Error context that selects the exit code [`UNUSABLE`].
#[derive(Debug, thiserror::Error)]
#[error("cannot use the cluster")]
pub struct Unreached;

pub fn done((): ()) -> ExitCode {
    ExitCode::SUCCESS
}
