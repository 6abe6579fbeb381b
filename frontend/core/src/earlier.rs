//! Rules that only data which earlier releases have stored needs.

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Body, Row};

use crate::transactions::record::{Position, Record};

/// Whether a put has to fetch the bytes of this body and store them anew, because it has a layout of the stored
/// formats 1 or 2. The bytes move to pieces, which have checksums and can be shared.
pub(super) fn needs_new_body(body: Body) -> bool {
    body.id.is_obsolete()
}

/// Whether only another copy can confirm a row's bytes, because it has no checksum. Releases before 0.4.0, with
/// the stored formats up to 6, wrote such rows.
pub(super) fn needs_second_copy(row: &Row) -> bool {
    row.checksum.is_none() && !mutants::on(Mutant::UncheckedFromOne)
}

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
    mut steps: impl Iterator<Item = Position>,
) -> (Option<Position>, Option<Ballot>) {
    match steps.any(|step| step > last) {
        _ if mutants::on(Mutant::ExitBallotIgnored) => (applied, None),
        // A key takes no new step until the earlier ones are applied.
        true => (Some(last), None),
        false => (applied, Some(ballot)),
    }
}
