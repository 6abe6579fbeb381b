//! The upgrade window: which releases may run in one cluster with this one. Stored data has no such limit.

/// The stored format that this build writes: see `worker/SCHEMA.md`. Frontends and workers tell it to each other, because
/// the version of a build between two releases does not show it. Release 0.8.0 tells none.
pub const STORED_FORMAT: u32 = 18;

/// The beginnings of the versions that are outside the window. A build between two releases reports the version of the
/// earlier one, and may lack features of the later one, so it counts as the earlier one.
const TOO_OLD: [&str; 7] = ["0.1.", "0.2.", "0.3.", "0.4.", "0.5.", "0.6.", "0.7."];

/// The error that a running frontend or worker is of a release too old to run in one cluster with this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "releases before 0.8.0 cannot run in one cluster with this one: stop all frontends and workers and start the \
     new release, or upgrade all of them to 0.8.0 first"
)]
pub struct TooOld;

/// Checks that a frontend or worker that reports this version, such as `0.8.0+1a2b3c4`, may run in one cluster with
/// this release. A frontend of 0.1.0 reports an empty version.
pub fn check(version: &str) -> Result<(), TooOld> {
    let is_too_old = version.is_empty() || TOO_OLD.iter().any(|start| version.starts_with(start));
    if is_too_old { Err(TooOld) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_before_0_8_0_and_the_builds_between_them_are_refused() {
        for version in
            ["", "0.1.0", "0.2.0+bb5bf38", "0.3.0+957659d", "0.4.1", "0.6.0", "0.7.0", "0.7.0+35ecd65"]
        {
            assert_eq!(check(version), Err(TooOld), "{version}");
        }
    }

    #[test]
    fn the_last_release_this_build_and_later_ones_are_accepted() {
        let own = env!("CARGO_PKG_VERSION");
        for version in ["0.8.0", "0.8.0+8821622", own, "0.10.0", "0.70.0", "1.0.4", "10.4.0"] {
            assert_eq!(check(version), Ok(()), "{version}");
        }
    }
}
