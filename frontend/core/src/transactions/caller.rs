//! The callers of transactions, and the form in which each kind gets its answer.

use tercet_common::{Key, Row, UnixMillis};

use super::{Committed, Cores, Granted, KeyChange};
use crate::key_queue::{Item, Queued};
use crate::op::{Change, CommitError, OpError, Written};

/// The caller that waits for a transaction.
pub(super) enum Caller {
    Nobody,
    Lock(Granted),
    Commit(Committed),
    /// An operation that found its key pinned, and runs as a transaction.
    Single(Box<Queued>),
}

/// Fails an operation on one key that does not become a transaction.
pub(super) fn refuse(cores: &mut impl Cores, op: Queued, error: OpError) {
    cores.with(op.key.partition(), |core| op.finish(Err(error), &mut core.out));
}

impl Caller {
    /// Returns a caller that has nothing to commit, and would not begin again.
    pub(super) fn observer(done: impl FnOnce(Result<(), OpError>) + Send + 'static) -> Self {
        Self::Commit(Box::new(|outcome| done(outcome.map_err(CommitError::refusal))))
    }

    /// Whether the caller is a write of one key that relies on stored ballots. See
    /// [`crate::op::Update::needs_ballots`].
    pub(super) fn needs_ballots(&self) -> bool {
        matches!(self, Self::Single(op) if matches!(&op.item, Item::Write { update, .. } if update.needs_ballots()))
    }

    /// Whether the caller is a read of one key that wants its value's bytes.
    pub(super) fn reads_whole(&self) -> bool {
        matches!(self, Self::Single(op) if matches!(&op.item, Item::Confirm { op, .. } if op.whole))
    }

    /// Sets the version whose ballot an operation on one key reports. With `None`, it reports that of its outcome.
    pub(super) fn report(&mut self, row: Option<&Row>) {
        if let Self::Single(op) = self {
            op.version = row.map(|row| (row.ballot, row.clock.clone()));
        }
    }

    /// Runs an operation on one key, whose live version is `row`, and returns its change.
    pub(super) fn run_single(&mut self, row: Option<&Row>, wall: UnixMillis) -> Option<KeyChange> {
        self.report(row);
        let Self::Single(op) = self else { return None };
        match &mut op.item {
            Item::Write { update, .. } => {
                if let Change::Write(content) = update.apply(row, wall) {
                    return Some(KeyChange::new(op.key.clone(), content, row));
                }
            }
            Item::Confirm { seen, .. } => *seen = row.cloned().map(Box::new),
            Item::Rewrite(_) => {}
        }
        None
    }

    /// Announces the keys that the transaction found expired, then answers. A transaction that
    /// wrote comes with the put that made it durable.
    pub(super) fn answer(
        self,
        cores: &mut impl Cores,
        expired: Vec<Key>,
        outcome: Result<Option<&Written>, CommitError>,
    ) {
        for key in expired {
            cores.announce(key.partition(), |core| match outcome {
                Ok(_) if core.expired.is_announced(&key) => {}
                Ok(_) => {
                    core.out.counts.expired += 1;
                    core.out.side_effects.expired.push(key);
                }
                Err(CommitError::Failed(OpError::Uncertain)) => core.out.side_effects.doubtful.push(key),
                Err(_) => {}
            });
        }
        match (self, outcome) {
            (Self::Commit(done), outcome) => done(outcome.map(drop)),
            (Self::Lock(granted), Err(error)) => granted(Err(error)),
            (Self::Single(op), outcome) => {
                let partition = op.key.partition();
                cores.announce(partition, |core| {
                    let outcome = match outcome {
                        Ok(Some(written)) => Ok(written.clone()),
                        Ok(None) => {
                            let synchronous =
                                core.quorum_in_reach(partition).into_iter().chain(core.replicas(partition));
                            Ok(Written {
                                synchronous: synchronous.take(1).map(|worker| core.name(worker)).collect(),
                                ..Written::default()
                            })
                        }
                        Err(CommitError::Again) => Err(OpError::NotTaken),
                        Err(CommitError::Failed(error)) => Err(error),
                    };
                    op.finish(outcome, &mut core.out);
                });
            }
            (Self::Nobody, _) | (Self::Lock(_), Ok(_)) => {}
        }
    }
}
