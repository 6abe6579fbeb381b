//! Brings a key's logged redo steps to the key's own replicas.
//!
//! The steps of one segment are merged as they are logged. Once they are durable, all of them are applied
//! with one put, usually for a checkpoint. A key that was recovered from a predecessor's log may first need
//! its exit marker and the holder of its value read.

use std::sync::Arc;

use tercet_common::body::Holder;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Content, DataType, Key, Row, VectorClock};

use super::exit::{self, Marker};
use super::operations::{Purpose, Write};
use super::record::{Position, Redo};
use super::working_set::{Entry, EntryId, LoadFailure, Logged, LoggedStep, Version};
use super::{Cores, TICK, Transactions, names};
use crate::op::{CommitError, Written};
use crate::rare::Branch;

/// Returns the put that has a key's row name the body of this step, if the step is a string with a holder.
fn put_of_held(step: &LoggedStep) -> Option<Write> {
    match &step.redo {
        Redo::Apart {
            name,
            content: Some(Content::Value { data_type: DataType::String, data, expires_at }),
            ..
        } => Some(Write::PutHeld {
            data: data.clone(),
            body: Holder::parse(name)?.body,
            expires_at: *expires_at,
        }),
        _ => None,
    }
}

impl Entry {
    /// Returns the next read or put that is needed to apply the key's steps up to the position `durable`, or
    /// `None` if it has no such steps. All steps go into one put, so the replicas never hold a part of a
    /// replay.
    fn next_operation(&self, at: EntryId, durable: Position) -> Option<(Key, Write, Purpose)> {
        let mut steps = &self.steps[..self.steps.partition_point(|step| step.position <= durable)];
        if mutants::on(Mutant::ReplayInParts) && self.is_recovered() && steps[0].redo.replaces() {
            steps = &steps[..steps.partition_point(|step| step.position == steps[0].position)];
        }
        let upto = steps.last()?.position;
        let read = |name, purpose| Some((name, Write::Nothing { whole: true }, purpose));
        let put = |write| {
            (if self.is_recovered() { Branch::StepsReplayed } else { Branch::StepsPut }).reached();
            Some((self.key.clone(), write, Purpose::Apply(at, upto)))
        };
        let (steps, unless) = match &self.logged {
            Logged::Recovered { marker: Marker::Unread, .. } => {
                return read(names::exit_marker(&self.key), Purpose::ReadMarker(at));
            }
            Logged::Recovered { marker: Marker::Found(marker), .. } => marker.remaining(steps),
            Logged::Recovered { marker: Marker::Undecodable, .. } => {
                let mut records = Vec::new();
                steps.iter().for_each(|step| step.redo.encode(&self.key, Some(step.position), &mut records));
                return put(Write::Quarantine(records));
            }
            Logged::Recovered { marker: Marker::Quarantined, .. } => {
                let write = Write::Put(exit::voiding(upto));
                return Some((names::exit_marker(&self.key), write, Purpose::Apply(at, upto)));
            }
            _ => (steps, None),
        };
        // A recovered value is uploaded anew, which does not depend on the state of its holder. Tercet's own records
        // are rare, and their readers expect them in their rows.
        let may_share = !self.is_recovered() && !self.key.database().is_hidden();
        if let Some(write) = steps.last().filter(|_| may_share).and_then(put_of_held) {
            return put(write);
        }
        let whole = steps.iter().rposition(|step| step.result.is_some() || step.redo.replaces());
        let (mut base, mut edits, mut expires_at) = (None, Vec::new(), None);
        for step in &steps[whole.unwrap_or(0)..] {
            match (&step.result, &step.redo) {
                (Some(row), _) => base = Some(row.content.clone()),
                (_, Redo::Put(content) | Redo::Apart { content: Some(content), .. }) => {
                    base = Some(content.clone())
                }
                (_, Redo::Apart { name, .. }) => return read(name.clone(), Purpose::ReadHolder(at)),
                (_, Redo::Edit { edits: more, expires_at: next }) => {
                    edits.extend_from_slice(more);
                    expires_at = *next;
                }
            }
        }
        put(match base {
            None => Write::Edit { base: None, edits, expires_at, unless },
            Some(content) if whole == Some(steps.len() - 1) => Write::Put(content),
            Some(content) => {
                let base = Row {
                    key: self.key.clone(),
                    ballot: Ballot::ZERO,
                    clock: VectorClock::new(),
                    content,
                    checksum: None,
                };
                Write::Edit { base: Some(Box::new(base)), edits, expires_at, unless: None }
            }
        })
    }
}

impl Transactions {
    /// Adds a step that was just logged. Steps of one segment are merged, so that a hot key's many
    /// changes become one put.
    pub(super) fn add_step(&mut self, at: EntryId, step: LoggedStep) {
        self.name_in_segment(at);
        let entry = &mut self.entries[at];
        assert!(!entry.is_recovered(), "a recovered key is put before it takes a new step");
        assert!(entry.steps.last().is_none_or(|last| last.position <= step.position), "steps are in order");
        assert!(entry.put_upto < step.position, "a put covers only batches whose steps have all arrived");
        entry.replayed = None;
        if step.redo.replaces() {
            entry.steps.retain(|earlier| earlier.segment != step.segment);
        }
        match (entry.steps.last_mut().filter(|last| last.segment == step.segment), &step.redo) {
            (
                Some(LoggedStep { redo: Redo::Edit { edits, expires_at }, position, result, .. }),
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

    /// Starts the next register operation that brings a key's steps closer to being applied.
    pub(super) fn work_on(&mut self, cores: &mut impl Cores, at: EntryId) {
        let (complete, entry) = (self.complete_position(), &mut self.entries[at]);
        let next = match entry.load_failure {
            _ if entry.is_working => return,
            Some(LoadFailure::NotApplied { retry_at }) if self.now < retry_at => None,
            _ if mutants::on(Mutant::ApplyBeforeLog) => entry.next_operation(at, self.log.open_position()),
            _ => entry.next_operation(at, complete),
        };
        let Some((key, write, purpose)) = next else { return self.postponed.push(at) };
        entry.is_working = true;
        if let Purpose::Apply(_, upto) = purpose {
            entry.put_upto = upto;
            if !entry.is_recovered() {
                // The key has steps until this put ends, so it stays pinned and all its writes go to the log.
                return cores.submit_soon(self.operation(key, write, purpose));
            }
        }
        self.start(cores, key, write, purpose);
    }

    /// Records that an operation started by [`Self::work_on`] has ended, and queues the entry for further
    /// work. After a failure, the next attempt waits for one tick.
    pub(super) fn apply_ended(&mut self, at: EntryId, succeeded: bool) -> &mut Entry {
        self.due.push_back(at);
        let entry = &mut self.entries[at];
        entry.work_ended(
            (!succeeded).then_some(LoadFailure::NotApplied { retry_at: self.now + TICK }),
            self.now,
        );
        entry
    }

    pub(super) fn holder_read(&mut self, at: EntryId, row: Result<Option<Arc<Row>>, CommitError>) {
        // Recovery keeps no step ahead of a whole value.
        let redo = &mut self.apply_ended(at, row.is_ok()).steps[0].redo;
        let (Ok(row), Redo::Apart { content, expires_at, .. }) = (row, &mut *redo) else { return };
        match row {
            Some(row) => *content = Some(row.content.expiring(*expires_at)),
            // A holder is deleted only after its value has been applied.
            None => *redo = Redo::Edit { edits: Vec::new(), expires_at: *expires_at },
        }
    }

    pub(super) fn applied(&mut self, at: EntryId, upto: Position, outcome: Result<Written, CommitError>) {
        let entry = self.apply_ended(at, outcome.is_ok());
        let Ok(Written { ballot, clock, .. }) = outcome else { return };
        if let Logged::Recovered { marker: marker @ Marker::Undecodable, .. } = &mut entry.logged {
            // The steps stay in the log until the new marker voids them.
            *marker = Marker::Quarantined;
            return;
        }
        entry.steps.retain(|step| step.position > upto);
        if !entry.steps.is_empty() {
            return;
        }
        if let Version::Loaded(Some(row)) = &mut entry.version {
            let row = Arc::make_mut(row);
            (row.ballot, row.clock) = (ballot, clock);
        }
        if mutants::on(Mutant::UnpinWhileLogged) {
            entry.logged = Logged::No;
        }
        self.end_replay(at);
    }

    /// Lets transactions use a recovered key that has been put.
    pub(super) fn end_replay(&mut self, at: EntryId) {
        let entry = &mut self.entries[at];
        let Logged::Recovered { segment, ref marker } = entry.logged else { return };
        if *marker != Marker::Absent {
            // No later segment has a step that the marker voids.
            self.segment.hidden_keys.push(names::exit_marker(&entry.key));
            self.segment.grow(0, self.now);
            entry.replayed = None;
        }
        entry.logged = Logged::Sealed { segment };
    }
}
