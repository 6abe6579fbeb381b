//! The upgrade window: which releases may run in one cluster with this one. Stored data has no such limit.

/// The error that a running frontend or worker is of a release too old to run in one cluster with this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "release 0.1.0 cannot run in one cluster with releases after 0.3.0: stop all frontends and workers and \
     start the new release, or upgrade all of them to 0.3.0 first"
)]
pub struct TooOld;

/// Checks that a frontend or worker that reports this version, such as `0.3.0+1a2b3c4`, may run in one cluster with
/// this release.
pub fn check(version: &str) -> Result<(), TooOld> {
    if version.starts_with("0.1.") { Err(TooOld) } else { Ok(()) }
}
