//! Logged changes that the workers lack, so that listings need not wait for a checkpoint.

use std::sync::Arc;

use tercet_common::{Databases, Row};

use super::answers::{Seen, Waiting};
use super::{Caller, Cores, Transactions};
use crate::FlushDone;
use crate::op::{CommitError, OpError};

/// With more slices of keys than this, one checkpoint is cheaper than merging them into every page.
const SLICES_MAX: usize = 16;

/// The durable changes of some databases that their replicas may lack. A quorum holds every other
/// change that was acknowledged when they were asked for.
#[derive(Default)]
pub struct Unapplied {
    /// The latest version of each changed key, which may be a tombstone.
    pub rows: Vec<Arc<Row>>,
    /// The latest version of each key that the log may have created or deleted, or given another expiry.
    /// Keys that the running checkpoint has put are among them, since a third replica may still lack those.
    pub recounted: Vec<Arc<Row>>,
}

pub type UnappliedDone = Box<dyn FnOnce(Result<Unapplied, OpError>) + Send>;

impl Transactions {
    pub(super) fn answer_unapplied(&mut self, databases: Databases, done: UnappliedDone) {
        let Some((unapplied, seen)) = self.unapplied(databases) else {
            return self.await_applied(Box::new(|applied| done(applied.map(|()| Unapplied::default()))));
        };
        let done = |durable: Result<(), _>| done(durable.map(|()| unapplied).map_err(CommitError::refusal));
        self.await_batch(Waiting::read(Caller::Commit(Box::new(done)), seen, self.deadline()));
    }

    pub(super) fn prove_active(&mut self, cores: &mut impl Cores, done: FlushDone) {
        let mut seen = Seen::default();
        seen.add(self.names.partition(), 0);
        let done = |proven: Result<(), _>| done(proven.map_err(CommitError::refusal));
        self.await_read(cores, Waiting::read(Caller::Commit(Box::new(done)), seen, self.deadline()));
    }

    /// `None` if they are too many, or not all in the working set.
    fn unapplied(&self, databases: Databases) -> Option<(Unapplied, Seen)> {
        if !self.unlocking.is_empty() {
            return None;
        }
        let (mut unapplied, mut seen) = (Unapplied::default(), Seen::default());
        for segment in self.checkpoint.iter().map(|checkpoint| &checkpoint.segment).chain([&self.segment]) {
            for entry in
                segment.keys.iter().filter(|at| self.entries.contains(**at)).map(|at| &self.entries[*at])
            {
                if !databases.has(entry.key.database()) || entry.logged.segment() != Some(segment.number) {
                    continue;
                }
                if entry.recounted_in >= Some(self.log.head.first_segment) {
                    unapplied.recounted.extend(entry.row().cloned());
                }
                if entry.steps.is_empty() && !entry.is_recovered() {
                    continue;
                }
                if unapplied.rows.len() == SLICES_MAX * self.limits.slice_keys {
                    return None;
                }
                unapplied.rows.push(entry.row()?.clone());
                seen.batch = seen.batch.max(entry.changed_in);
            }
        }
        Some((unapplied, seen))
    }
}
