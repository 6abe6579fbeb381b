//! A key's steps: merging them, and putting them to the key's replicas.

use std::sync::Arc;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, Row};

use super::operations::{Purpose, Write};
use super::record::{Position, Redo};
use super::working_set::{EntryId, State, Step};
use super::{Cores, TICK, Transactions};
use crate::op::{CommitError, Written};
use crate::rare::Branch;

impl Transactions {
    /// Adds a step of the open segment. Steps of one segment are merged, so that a hot key's many
    /// changes become one put.
    pub(super) fn add_step(&mut self, at: EntryId, step: Step) {
        self.name_in_segment(at);
        let entry = &mut self.entries[at];
        let is_recovered = entry.state == State::Recovered;
        if step.redo.replaces() {
            entry.steps.retain(|earlier| earlier.segment != step.segment && !is_recovered);
        }
        // Recovered edits stay apart, since an exit marker may void some of them.
        let last = entry.steps.last_mut().filter(|last| last.segment == step.segment && !is_recovered);
        match (last, &step.redo) {
            (
                Some(Step { redo: Redo::Edit { edits, expires_at }, position, result, .. }),
                Redo::Edit { edits: more, expires_at: next },
            ) => {
                edits.extend_from_slice(more);
                (*expires_at, *position, *result) = (*next, step.position, step.result);
            }
            _ => {
                entry.steps.reserve_exact(usize::from(entry.steps.is_empty()));
                entry.steps.push(step);
            }
        }
    }

    /// Starts the next register operation that brings a key closer to being ready and applied.
    pub(super) fn work_on(&mut self, cores: &mut impl Cores, at: EntryId) {
        let entry = &self.entries[at];
        if entry.is_working {
            return;
        }
        let next = match entry.state {
            _ if entry.failed_at.is_some_and(|failed_at| self.now < failed_at + TICK) => None,
            State::Ready if !mutants::on(Mutant::ApplyBeforeLog) => {
                self.next_put(at, self.log.durable_position())
            }
            State::Ready | State::Replaying(_) | State::Exiting => {
                self.next_put(at, self.log.open_position())
            }
            State::Recovered | State::AnnouncingExit(_) | State::ConfirmingExit => {
                Some(self.marker_operation(at))
            }
        };
        let Some((key, write, purpose)) = next else { return self.postponed.push(at) };
        Branch::StepsPut.reached_if(self.entries[at].state == State::Ready);
        Branch::StepsReplayed.reached_if(matches!(self.entries[at].state, State::Replaying(_)));
        Branch::ExitConfirming.reached_if(self.entries[at].state == State::ConfirmingExit);
        self.entries[at].is_working = true;
        self.start(cores, key, write, purpose);
    }

    /// The put of the key's last whole value up to a position, or else of all its edits together.
    fn next_put(&self, at: EntryId, upto: Position) -> Option<(Key, Write, Purpose)> {
        let entry = &self.entries[at];
        let steps = &entry.steps[..entry.steps.partition_point(|step| step.position <= upto)];
        if let Some(Step { result: Some(row), position, .. }) = steps.last() {
            let applied = Applied { upto: *position, is_whole: false };
            return Some((entry.key.clone(), Write::Put(row.content.clone()), Purpose::Apply(at, applied)));
        }
        let step = steps.iter().rfind(|step| step.redo.replaces() && !step.is_applied).or(steps.last())?;
        let applied = Applied { upto: step.position, is_whole: step.redo.replaces() };
        let write = match &step.redo {
            Redo::Put(content) | Redo::Attached { content: Some(content), .. } => Write::Put(content.clone()),
            Redo::Attached { name, .. } => {
                return Some((
                    name.clone(),
                    Write::Nothing { whole: true },
                    Purpose::Attachment(at, applied),
                ));
            }
            Redo::Edit { expires_at, .. } => {
                let mut all = Vec::new();
                for step in steps {
                    if let Redo::Edit { edits, .. } = &step.redo {
                        all.extend_from_slice(edits);
                    }
                }
                let unless = if let State::Replaying(ballot) = entry.state { ballot } else { None };
                Write::Edit { edits: all, expires_at: *expires_at, unless }
            }
        };
        Some((entry.key.clone(), write, Purpose::Apply(at, applied)))
    }

    pub(super) fn attachment_read(
        &mut self,
        at: EntryId,
        applied: Applied,
        row: Result<Option<Arc<Row>>, CommitError>,
    ) {
        let entry = &mut self.entries[at];
        entry.work_ended(row.is_ok(), self.now);
        self.due.push_back(at);
        match (row, entry.steps.first_mut().map(|step| &mut step.redo)) {
            (Ok(Some(row)), Some(Redo::Attached { content, expires_at, .. })) => {
                *content = Some(row.content.expiring(*expires_at))
            }
            // An attachment is deleted only after it has been applied.
            (Ok(None), _) => self.drop_steps(at, applied),
            _ => {}
        }
    }

    pub(super) fn applied(&mut self, at: EntryId, applied: Applied, outcome: Result<Written, CommitError>) {
        let entry = &mut self.entries[at];
        if outcome == Err(CommitError::Again) {
            tracing::error!(key_hash = ?entry.key.hash(), "the edits of a transaction do not fit the stored value");
        }
        entry.work_ended(outcome.is_ok(), self.now);
        self.due.push_back(at);
        let Ok(Written { ballot, clock, .. }) = outcome else { return };
        self.drop_steps(at, applied);
        let entry = &mut self.entries[at];
        if entry.steps.is_empty()
            && let Some(Some(row)) = &mut entry.version
        {
            let row = Arc::make_mut(row);
            (row.ballot, row.clock) = (ballot, clock);
        }
    }

    fn drop_steps(&mut self, at: EntryId, Applied { upto, is_whole }: Applied) {
        let entry = &mut self.entries[at];
        let is_last = |step: &Step| step.position <= upto && (step.redo.replaces() || !is_whole);
        let mut count = entry.steps.iter().rposition(is_last).map_or(0, |last| last + 1);
        // This put is above the ballot of the key's exit marker, and lacks the edits. A successor that
        // found only those in the log would take them for applied.
        if is_whole
            && (1..entry.steps.len()).contains(&count)
            && entry.state != State::Ready
            && !mutants::on(Mutant::EditsWithoutBase)
        {
            count -= 1;
            entry.steps[count].is_applied = true;
        }
        entry.steps.drain(..count);
        if entry.steps.is_empty() {
            entry.state = if entry.state == State::Exiting { State::ConfirmingExit } else { State::Ready };
            if mutants::on(Mutant::UnpinWhileLogged) {
                entry.segment = None;
            }
        }
    }
}

/// The steps that a put covers. Edits may follow a whole value within its batch.
#[derive(Clone, Copy)]
pub(super) struct Applied {
    upto: Position,
    is_whole: bool,
}
