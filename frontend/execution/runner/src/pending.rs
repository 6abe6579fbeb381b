//! [`Pending`], the future reply of a started command, and [`Failure`], the ways in which it can fail.

use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use tercet_commands::{CommandError, Reply};
use tercet_coordinator::{Answer, OpError};
use tokio::sync::oneshot;

use super::overwrite::WrittenReply;
use super::read::SingleRead;
use super::squash::Ticket;

/// The future reply of a command that has been parsed and started. Each variant belongs to one way in which a
/// command runs.
pub enum Pending {
    Ready(Reply),
    Read(Box<SingleRead>),
    /// A write of one key that has gone straight to the engine. Its answer includes the command's reply.
    Written(Answer<WrittenReply>),
    /// A call that [`super::Sequence::gather`] has kept, to run together with its neighbours in a pipeline.
    Gathered(Ticket),
    /// A call that [`super::Sequence::share`] has left to run together with those of other clients.
    Shared(oneshot::Receiver<Pending>),
    Later(BoxFuture<'static, Result<Reply, Failure>>),
}

impl Pending {
    /// Whether the command has gone straight to its key's replicas, so that later commands could overtake it.
    pub fn is_direct(&self) -> bool {
        matches!(self, Self::Read(_) | Self::Written(_))
    }

    pub fn later(future: impl Future<Output = Result<Reply, Failure>> + Send + 'static) -> Self {
        Self::Later(Box::pin(future))
    }
}

impl From<Result<Reply, Failure>> for Pending {
    fn from(answer: Result<Reply, Failure>) -> Self {
        answer.map_or_else(|failure| Self::later(std::future::ready(Err(failure))), Self::Ready)
    }
}

/// Resolves to the command's reply. It must not be polled again afterwards.
impl Future for Pending {
    type Output = Result<Reply, Failure>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        loop {
            let found = match this {
                Self::Ready(reply) => return Poll::Ready(Ok(std::mem::replace(reply, Reply::Null))),
                Self::Written(answer) => return Pin::new(answer).poll(cx).map(|written| Ok(written?.1?)),
                Self::Later(future) => return future.as_mut().poll(cx),
                Self::Gathered(ticket) => {
                    *this = ready!(ticket.poll(cx))?;
                    continue;
                }
                Self::Shared(reply) => {
                    // The sender is dropped only after a panic, or with the runtime.
                    *this = ready!(Pin::new(reply).poll(cx)).map_err(|_| OpError::Uncertain)?;
                    continue;
                }
                Self::Read(read) => ready!(Pin::new(&mut read.found).poll(cx))?,
            };
            if let Self::Read(read) = std::mem::replace(this, Self::Ready(Reply::Null)) {
                *this = read.proceed(found.map(|found| found.row));
            }
        }
    }
}

/// The reason why a started command has failed: an error of the command itself, or of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The command itself has returned an error, such as a wrong type. It changed nothing.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The cluster could not carry out the command's read or write.
    #[error(transparent)]
    Op(#[from] OpError),
}

impl Failure {
    /// Whether the command had no effect, and another frontend might serve it.
    pub fn is_unserved(&self) -> bool {
        use OpError::{Loading, NoQuorum, NotTaken, ReadUnavailable, Unsettled};
        matches!(self, Self::Op(Loading(_) | NoQuorum { .. } | NotTaken | ReadUnavailable | Unsettled))
    }

    /// Returns the text of the RESP error that reports this failure, such as `NOREPLICAS …`, without the
    /// leading `-`.
    pub fn line(&self) -> Cow<'static, str> {
        let (prefix, error) = match self {
            Self::Command(error) => return error.line(),
            Self::Op(error @ (OpError::NoQuorum { .. } | OpError::NotTaken | OpError::Unsettled)) => {
                ("NOREPLICAS", error)
            }
            Self::Op(error @ OpError::Uncertain) => ("UNCERTAIN", error),
            Self::Op(error @ OpError::ReadOnly) => ("READONLY", error),
            Self::Op(error @ OpError::CacheFull) => ("OOM", error),
            Self::Op(error @ OpError::Busy(_)) => ("BUSY", error),
            Self::Op(error @ (OpError::ReadUnavailable | OpError::Abstained)) => ("CLUSTERDOWN", error),
            Self::Op(error @ OpError::Loading(_)) => ("LOADING", error),
            Self::Op(
                error @ (OpError::ValueTooLarge { .. }
                | OpError::TooManyElements { .. }
                | OpError::Damaged
                | OpError::OtherShard
                | OpError::MixesCache(_)),
            ) => ("ERR", error),
        };
        Cow::Owned(format!("{prefix} {error}"))
    }
}
