//! The code of the transactions that exists only for earlier releases.

use tercet_common::Ballot;
use tercet_common::mutants::{self, Mutant};

use super::record::{Position, Record};
use super::steps::LoggedStep;

/// Whether all workers keep a body for its [holder](tercet_common::body::Holder). Running workers of releases 0.5.0
/// and 0.6.0 do not. While there may be one, a large value goes into a row beside the log which has the bytes itself,
/// as a part does.
#[derive(Default)]
pub(super) struct WorkersKnowHolders(pub(super) bool);

/// Returns the encoded steps among the records of a head. A frontend of stored format 2 kept its steps there. They
/// belong to the first segment, so every new head repeats them until that is trimmed.
pub(super) fn steps_in_head(records: &[Record]) -> Vec<u8> {
    let mut steps = Vec::new();
    for record in records {
        if let Record::Step { key, redo, .. } = record {
            redo.encode(key, None, &mut steps);
        }
    }
    steps
}

/// The part of an exit marker that only release 0.1 has stored: the key's steps up to this position are applied if the
/// key has a version at or above this ballot. That release took keys out of the log while the log had no quorum:
///
/// ```text
/// marker: "applied if the key has this ballot" ─▶ put the steps ─▶ marker: "applied" ─▶ direct puts
/// ```
///
/// The last marker may lie on one replica, so that one recovery misses it and the next finds it.
/// Both are right, provided that each ends with one put of the key's complete value.
pub(super) type AnnouncedExit = (Position, Ballot);

/// Interprets a marker of release 0.1 that has announced an exit, and voids the steps up to `applied`. Returns the
/// position up to which a key's steps are void, and the ballot from which on a version has the others already.
pub(super) fn applied_by(
    (last, ballot): AnnouncedExit,
    applied: Option<Position>,
    steps: &[LoggedStep],
) -> (Option<Position>, Option<Ballot>) {
    match steps.iter().any(|step| step.position > last) {
        _ if mutants::on(Mutant::ExitBallotIgnored) => (applied, None),
        // A key takes no new step until the earlier ones are applied.
        true => (Some(last), None),
        false => (applied, Some(ballot)),
    }
}
