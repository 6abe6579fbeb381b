//! Rules that only data which earlier releases have stored needs.

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Body, Row};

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
