//! The exit markers that release 0.1 or `tercet recover` has left behind.
//!
//! While the log had no quorum, that release took keys out of it, with a marker in the key's own
//! partition. Recovery must not replay the steps that a marker voids. It writes one only to replace
//! one that does not decode.
//!
//! ```text
//! marker: "applied if the key has this ballot" ─▶ put the steps ─▶ marker: "applied" ─▶ direct puts
//! ```
//!
//! The last marker may lie on one replica, so that one recovery misses it and the next finds it.
//! Both are right, provided that each ends with one put of the key's complete value.

use std::sync::Arc;

use prost::Message;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Content, Row};
use tercet_proto::v1;

use super::Transactions;
use super::record::{ExitMarker, Position};
use super::working_set::{EntryId, Logged, LoggedStep};
use crate::op::CommitError;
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

/// Returns the content of an exit marker that voids a key's steps up to this position.
pub(super) fn voiding(upto: Position) -> Content {
    Content::string(v1::ExitMarker { applied: Some(upto.into()), ..Default::default() }.encode_to_vec(), None)
}

impl ExitMarker {
    /// Returns the steps that this marker does not void, and possibly a ballot: a stored version at or above
    /// it has their edits already.
    pub(super) fn remaining<'a>(&self, steps: &'a [LoggedStep]) -> (&'a [LoggedStep], Option<Ballot>) {
        let (applied, unless) = match self.applying.filter(|_| !mutants::on(Mutant::ExitBallotIgnored)) {
            _ if mutants::on(Mutant::ExitMarkerIgnored) => (None, None),
            // A key takes no new step until the earlier ones are applied.
            Some((last, _)) if steps.iter().any(|step| step.position > last) => (Some(last), None),
            applying => (self.applied, applying.map(|(_, ballot)| ballot)),
        };
        let remaining = &steps[steps.partition_point(|step| Some(step.position) <= applied)..];
        Branch::ExitVoidsAllSteps.reached_if(remaining.is_empty());
        Branch::ExitOnlyAnnounced.reached_if(unless.is_some());
        (remaining, if remaining.is_empty() { Some(Ballot::ZERO) } else { unless })
    }
}

impl Transactions {
    pub(super) fn marker_read(&mut self, at: EntryId, row: Result<Option<Arc<Row>>, CommitError>) {
        let read = row.ok().map(|row| match row.map(|row| ExitMarker::decode(row.content.inline_data())) {
            None => Marker::Absent,
            Some(Ok(marker)) => Marker::Found(Box::new(marker)),
            Some(Err(_)) => Marker::Undecodable,
        });
        let entry = self.apply_ended(at, read.is_some());
        let (Some(read), Logged::Recovered { marker, .. }) = (read, &mut entry.logged) else { return };
        *marker = read;
        if mutants::on(Mutant::RecoveredAsSealed)
            && matches!(marker, Marker::Found(found) if found.remaining(&entry.steps).0.is_empty())
        {
            entry.steps.clear();
            self.end_replay(at);
        }
    }
}
