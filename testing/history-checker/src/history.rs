//! The operations that clients record for the checker: each has a command, the time of its call, and an outcome that is
//! an answer, a refusal or uncertain.

/// How an operation ended, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationOutcome<A> {
    Answered {
        answer: A,
        /// The time at which the answer arrived. It is never before the time of the call.
        at: u64,
    },
    /// The store refused the operation, and so promised that it has not taken effect and never will.
    NotApplied,
    /// The operation may have taken effect, or may do so at any later time.
    Uncertain,
}

/// One operation of one client: its command, the time of its call, and its outcome. Times may be in any unit, but must
/// come from one clock that all clients share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<C, A> {
    pub command: C,
    pub called: u64,
    pub outcome: OperationOutcome<A>,
}

/// The interval in which an operation took effect, if it did: not before `called`, and not after `returned`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub called: u64,
    /// The time at which the answer arrived. It is `u64::MAX` if none did, so that the operation may take effect at any
    /// later time.
    pub returned: u64,
}

impl<C, A> Operation<C, A> {
    pub fn answered(command: C, called: u64, answer: A, at: u64) -> Self {
        Self { command, called, outcome: OperationOutcome::Answered { answer, at } }
    }

    pub fn uncertain(command: C, called: u64) -> Self {
        Self { command, called, outcome: OperationOutcome::Uncertain }
    }

    pub fn span(&self) -> Span {
        let returned = match self.outcome {
            OperationOutcome::Answered { at, .. } => at,
            OperationOutcome::NotApplied | OperationOutcome::Uncertain => u64::MAX,
        };
        Span { called: self.called, returned }
    }

    pub fn answer(&self) -> Option<&A> {
        match &self.outcome {
            OperationOutcome::Answered { answer, .. } => Some(answer),
            OperationOutcome::NotApplied | OperationOutcome::Uncertain => None,
        }
    }
}
