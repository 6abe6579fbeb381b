//! Taking a key out of the log while the log has no quorum.
//!
//! A key that the log names may be written only through the log, or a replay would overwrite the
//! write. But commands on one key must work whenever that key's own replicas do. So the key's steps
//! are applied, and an *exit marker* in its own partition tells successors not to replay them.
//!
//! ```text
//! marker: "applied if the key has this ballot" ─▶ put the steps ─▶ marker: "applied" ─▶ direct puts
//! ```
//!
//! The first marker is needed because the put may include edits that never reach the log. Replaying
//! only the earlier ones on top of them would give a mixture that nobody wrote.

use std::sync::Arc;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, Key, Row};

use super::operations::{Purpose, Write};
use super::record::{ExitMarker, Position};
use super::working_set::{Entry, EntryId, State};
use super::{Cores, Transactions, names};
use crate::op::CommitError;
use crate::rare::Branch;

impl Transactions {
    /// Whether the key has to leave the log before a command on it alone can run, and is able to.
    /// Its part of a transaction over several keys has to wait for the log.
    pub(super) fn must_exit(&self, cores: &mut impl Cores, at: EntryId) -> bool {
        let entry = &self.entries[at];
        entry.segment.is_some()
            && entry.state == State::Ready
            && (entry.shared_in <= self.log.durable || mutants::on(Mutant::ExitAmidTransaction))
            && !self.log.is_up(cores)
            && cores.with(entry.partition, |core| core.is_reachable(entry.partition))
    }

    pub(super) fn begin_exit(&mut self, cores: &mut impl Cores, at: EntryId) {
        let Entry { partition, is_working: false, changed_in, .. } = self.entries[at] else { return };
        let ballot = cores.with(partition, |core| {
            core.ensure_owned(partition);
            Some(core.promise_of(partition)?.ballot(core.next_seq()))
        });
        let Some(ballot) = ballot else { return self.postponed.push(at) };
        // The marker must not cover steps that are logged later.
        if changed_in == self.log.open_position().batch {
            self.close_batch(false);
        }
        let entry = &mut self.entries[at];
        entry.state =
            if entry.steps.is_empty() { State::ConfirmingExit } else { State::AnnouncingExit(ballot) };
        self.work_on(cores, at);
    }

    /// The read or write of the exit marker that the entry's state calls for.
    pub(super) fn marker_operation(&mut self, at: EntryId) -> (Key, Write, Purpose) {
        let entry = &self.entries[at];
        let name = names::exit_marker(&entry.key);
        if entry.state == State::Recovered {
            return (name, Write::Nothing { whole: true }, Purpose::ReadMarker(at));
        }
        let last = Position { tenure: self.log.head.tenure, batch: entry.changed_in };
        let (applied, segment) = self.exits.entry(entry.key.clone()).or_default();
        *segment = self.segment.number;
        let applying = match entry.state {
            State::AnnouncingExit(ballot) => Some((last, ballot)),
            _ => {
                *applied = Some(last);
                None
            }
        };
        let marker = ExitMarker { applied: *applied, applying };
        (name, Write::Put(Content::string(marker.encode(), None)), Purpose::WriteMarker(at))
    }

    pub(super) fn marker_written(&mut self, at: EntryId, succeeded: bool) {
        let entry = &mut self.entries[at];
        entry.work_ended(succeeded, self.now);
        self.due.push_back(at);
        match entry.state {
            _ if !succeeded => {}
            State::AnnouncingExit(_) => entry.state = State::Exiting,
            _ => (entry.state, entry.segment, entry.changed_in, entry.shared_in) = (State::Ready, None, 0, 0),
        }
    }

    /// Drops the recovered steps that the key's exit marker says are applied.
    pub(super) fn marker_read(&mut self, at: EntryId, row: Result<Option<Arc<Row>>, CommitError>) {
        let decode = |row: Option<Arc<Row>>| {
            ExitMarker::decode(row.as_ref().map_or(&[], |row| row.content.inline_data())).ok()
        };
        let (entry, marker) = (&mut self.entries[at], row.ok().and_then(decode));
        entry.work_ended(marker.is_some(), self.now);
        self.due.push_back(at);
        let Some(ExitMarker { mut applied, applying }) = marker else { return };
        let mut unless = None;
        if let Some((last, ballot)) = applying.filter(|_| !mutants::on(Mutant::ExitBallotIgnored)) {
            let mut steps = entry.steps.iter().filter(|step| Some(step.position) > applied);
            if entry.steps.iter().any(|step| step.position > last) {
                // A key takes no new step until the earlier ones are applied.
                applied = Some(last);
            } else if !steps.any(|step| step.redo.replaces()) {
                Branch::ExitOnlyAnnounced.reached();
                unless = Some(ballot);
            }
        }
        if let Some(last) = applying.map(|(last, _)| last).or(applied) {
            self.exits.insert(entry.key.clone(), (Some(last), self.segment.number));
        }
        entry.steps.retain(|step| Some(step.position) > applied || mutants::on(Mutant::ExitMarkerIgnored));
        Branch::ExitVoidsAllSteps.reached_if(entry.steps.is_empty());
        entry.state = if entry.steps.is_empty() { State::Ready } else { State::Replaying(unless) };
    }

    /// Deletes the markers whose steps have all been trimmed.
    pub(super) fn delete_markers(&mut self, cores: &mut impl Cores, trimmed: u64) {
        let is_ready =
            |key: &Key| self.entries.find(key).is_none_or(|at| self.entries[at].state == State::Ready);
        let unused: Vec<_> =
            self.exits.extract_if(.., |key, (_, segment)| *segment <= trimmed && is_ready(key)).collect();
        unused.iter().for_each(|(key, _)| self.delete(cores, names::exit_marker(key)));
    }
}
