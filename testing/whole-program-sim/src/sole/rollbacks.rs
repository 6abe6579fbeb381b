//! Judges the clients' histories across rollbacks of the database.
//!
//! Each rollback ends one *timeline* and begins another, and each timeline must be linearizable by itself. To the new one,
//! the rollback must look like a crash at the moment whose state was kept: all that was answered before is there, and
//! nothing that was called afterwards.

use tercet_history_checker::{Operation, OperationOutcome};

use crate::model::{Command, Numbers};
use crate::run::Run;

/// A rollback. The times are simulated nanoseconds.
#[derive(Clone, Copy)]
pub(super) struct Rollback {
    /// The moment to which the database went back.
    pub(super) kept: u64,
    pub(super) happened: u64,
}

type Recorded = Operation<Command, Vec<Numbers>>;

/// Forgets an operation's answer if it came after `time`, since the operation may not have taken effect by then.
fn doubt_after(operation: &mut Recorded, time: u64) {
    if matches!(operation.outcome, OperationOutcome::Answered { at, .. } if at >= time) {
        operation.outcome = OperationOutcome::Uncertain;
        if let Command::Steps { connection, .. } = &mut operation.command {
            *connection = None;
        }
    }
}

impl Rollback {
    /// Rewrites an operation for the timeline that this rollback has ended.
    fn before(self, operation: &mut Recorded) {
        match operation.called >= self.happened {
            true => operation.outcome = OperationOutcome::NotApplied,
            false => doubt_after(operation, self.happened),
        }
    }

    /// Rewrites an operation for the timeline that this rollback has begun.
    fn after(self, operation: &mut Recorded) {
        match operation.outcome {
            _ if operation.called >= self.happened => {}
            OperationOutcome::Answered { at, .. } if operation.called >= self.kept && at < self.happened => {
                operation.outcome = OperationOutcome::NotApplied;
            }
            _ => doubt_after(operation, self.kept),
        }
    }
}

/// Judges the timelines that `rollbacks` have ended, and leaves the last one in the run's histories.
pub(super) fn judge(run: &Run, rollbacks: &[Rollback]) {
    for rollback in rollbacks {
        let ended = run.histories.copy();
        ended.rewrite(|operation| rollback.before(operation));
        ended.judge(|violation, text| run.report(violation, text));
        run.histories.rewrite(|operation| rollback.after(operation));
    }
}
