//! Code that exists only for earlier releases.
//!
//! Two such parts of `tercet recover` stay in that module, because they work on its types, and the modules of this crate
//! must form no cycle:
//!
//! - `recover::ringless::with_earlier_shards`, for a cluster that release 0.5 or earlier has founded over old rows
//! - the steps that `recover::log` takes from the head of a log in storage format 2

use tercet_cli::datadir::DataDir;
use tercet_worker::store::Loaded;

/// The error of `tercet jobs` if the active frontend runs release 0.6 or earlier, whose status lists no jobs.
pub(crate) const NO_JOBS: &str = "the active frontend's release knows no jobs; upgrade it first";
/// The error of `tercet jobs` if some frontend runs release 0.6 or earlier, which has no route for a pause.
pub(crate) const NO_PAUSE: &str = "the release of some frontend cannot pause this job";

/// Returns the name that a setting had up to release 0.2, which flags, variables and the file still accept.
pub(crate) fn former_key(key: &str) -> Option<&'static str> {
    (key == "owner-cache-bytes").then_some("recall-bytes")
}

/// Whether the last run in a data directory without a record of protections had a password. Release 0.6 and earlier keep
/// no such record, but their password file shows it.
pub(crate) fn had_password(dir: &DataDir) -> bool {
    dir.password_file().exists()
}

/// Whether an interrupted recovery of release 0.5 has stored decisions on a disk that it has marked. That release stores
/// them first, and seals no mark. Only those decisions have the epoch of the mark.
pub(crate) fn has_decisions_of_recovery(loaded: &Loaded) -> bool {
    loaded.identity.register.ring.as_ref().is_some_and(|(epoch, _)| *epoch == loaded.data_epoch())
}
