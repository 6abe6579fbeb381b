//! The exit markers that `tercet recover` or [release 0.1](crate::earlier::AnnouncedExit) has left behind.
//!
//! A marker lies in its key's own partition, and says that the key's row is newer than some of its steps in the log.
//! Recovery must not replay the steps that a marker voids. It writes one only to replace one that does not decode.

use prost::Message;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Content, Row};
use tercet_proto::v1;

use super::record::{ExitMarker, Position};
use super::steps::LoggedStep;
use crate::rare::Branch;

/// The exit marker of a recovered key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Marker {
    Unread,
    Absent,
    Found(Box<ExitMarker>),
    /// The marker cannot be decoded. It is unknown which steps are void, so the key counts as damaged.
    Undecodable,
    /// The marker cannot be decoded, and the key has been quarantined. The marker must be replaced before the
    /// key is used, or the next recovery would quarantine what clients have written since.
    Quarantined,
}

impl Marker {
    /// Decodes the result of reading a marker's key.
    pub(super) fn of(row: Option<&Row>) -> Self {
        match row.map(|row| ExitMarker::decode(row.content.inline_data())) {
            None => Self::Absent,
            Some(Ok(marker)) => Self::Found(Box::new(marker)),
            Some(Err(_)) => Self::Undecodable,
        }
    }
}

/// Returns the content of an exit marker that voids a key's steps up to this position.
pub(super) fn voiding(upto: Position) -> Content {
    Content::string(v1::ExitMarker { applied: Some(upto.into()), ..Default::default() }.encode_to_vec(), None)
}

impl ExitMarker {
    /// Returns the steps that this marker does not void, and possibly a ballot: a stored version at or above
    /// it has their edits already.
    pub(super) fn remaining<'a>(&self, steps: &'a [LoggedStep]) -> (&'a [LoggedStep], Option<Ballot>) {
        let (applied, unless) = match self.applying {
            _ if mutants::on(Mutant::ExitMarkerIgnored) => (None, None),
            Some(exit) => crate::earlier::applied_by(exit, self.applied, steps.iter().map(|it| it.position)),
            None => (self.applied, None),
        };
        let remaining = &steps[steps.partition_point(|step| Some(step.position) <= applied)..];
        Branch::ExitVoidsAllSteps.reached_if(remaining.is_empty());
        Branch::ExitOnlyAnnounced.reached_if(unless.is_some());
        (remaining, if remaining.is_empty() { Some(Ballot::ZERO) } else { unless })
    }
}
