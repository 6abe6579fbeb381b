//! Runs the commands that MULTI has queued.
//!
//! Calls and programs run in order on one draft and commit together. Any other command runs before that
//! transaction, or once it has committed. The caller must refuse a queue for which that would not be atomic.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tercet_commands::{Call, CommandError, Reply};
use tercet_coordinator::Coordinator;
use tercet_coordinator::transaction::OpenWrites;

use super::atomic::Keys;
use super::program::{Program, Scope};
use super::watch::Watched;
use super::{Failure, Pending, Sequence, atomic};

/// One command that MULTI has queued, in the form in which EXEC runs it.
pub enum QueuedCommand {
    Call(Call),
    /// A program, such as a script, that has yet to be prepared. The future is awaited just before the
    /// transaction begins.
    Program(BoxFuture<'static, Result<Program, Failure>>),
    /// A command that runs before the transaction, and so even if that fails.
    Before(Start),
    /// A command that runs once the transaction has committed.
    After(Start),
    /// A command that is already under way, or the error with which it was refused.
    Started(Result<Pending, CommandError>),
}

pub type Start = Box<dyn FnOnce(&Coordinator) -> Result<Pending, CommandError> + Send>;

/// A queued command as the transaction sees it: a call or program to run, or a reply that is known already.
enum Work {
    Call(Call),
    Program(Program),
    Done(Reply),
}

impl Work {
    /// Prepares a queued command for the transaction. A command that is not part of the transaction runs to
    /// its end here, and leaves only its reply.
    async fn of(coordinator: &Coordinator, step: QueuedCommand) -> Self {
        let prepared = match step {
            QueuedCommand::Call(call) => return Self::Call(call),
            QueuedCommand::Program(program) => program.await.map(Self::Program),
            QueuedCommand::Started(started) => outcome(started).await.map(Self::Done),
            QueuedCommand::Before(start) | QueuedCommand::After(start) => {
                outcome(start(coordinator)).await.map(Self::Done)
            }
        };
        match prepared {
            Ok(work) => work,
            // The others must not commit without a command that Redis would have run. The transaction fails when it
            // gets here, because a receipt or a changed watched key may still decide its reply.
            Err(failure @ (Failure::Op(_) | Failure::Command(CommandError::Fatal(_)))) => {
                Self::Program(failing(failure))
            }
            Err(refusal) => Self::Done(Reply::Error(refusal.line())),
        }
    }
}

/// Starts EXEC: runs the queued commands `steps`, unless a watched key has changed. The reply is an array of
/// their replies, or null if a watched key has changed.
pub fn start(
    sequence: &mut Sequence,
    coordinator: &Coordinator,
    watched: Vec<Watched>,
    steps: Vec<QueuedCommand>,
) -> Pending {
    if !steps.iter().all(|step| {
        matches!(step, QueuedCommand::Call(_) | QueuedCommand::Program(_) | QueuedCommand::Started(Err(_)))
    }) {
        return atomic::start(run(sequence.writes(), coordinator.clone(), watched, steps));
    }
    let calls =
        steps.iter().filter_map(|step| if let QueuedCommand::Call(call) = step { Some(call) } else { None });
    let (keys, handle) = (sequence.must_wait().then(|| Keys::of(calls)), coordinator.clone());
    let executor = sequence.executor(coordinator);
    sequence.follow(coordinator, keys, async move {
        let mut work = Vec::with_capacity(steps.len());
        for step in steps {
            work.push(Work::of(&handle, step).await);
        }
        Ok(executor.execute(program(watched, work)).await?.durable())
    })
}

/// Prepares the commands of a MULTI that watches no key, and returns the program that runs them. The caller may run
/// several such programs in one transaction. Each of the `steps` must be a call, a program or a refusal.
pub async fn prepare(coordinator: &Coordinator, steps: Vec<QueuedCommand>) -> Program {
    let mut work = Vec::with_capacity(steps.len());
    for step in steps {
        work.push(Work::of(coordinator, step).await);
        tokio::task::consume_budget().await;
    }
    program(Vec::new(), work)
}

async fn run(
    writes: Option<OpenWrites>,
    coordinator: Coordinator,
    watched: Vec<Watched>,
    steps: Vec<QueuedCommand>,
) -> Result<Reply, Failure> {
    let (mut work, mut after) = (Vec::with_capacity(steps.len()), Vec::new());
    for (place, step) in steps.into_iter().enumerate() {
        work.push(match step {
            QueuedCommand::After(start) => {
                after.push((place, start));
                Work::Done(Reply::Null)
            }
            step => Work::of(&coordinator, step).await,
        });
    }
    let executed = atomic::execute_after(writes, coordinator.clone(), program(watched, work)).await?;
    let mut reply = executed.durable().await?;
    if let Reply::Array(replies) = &mut reply {
        for (place, start) in after {
            replies[place] = finish(start(&coordinator)).await;
        }
    }
    Ok(reply)
}

fn failing(failure: Failure) -> Program {
    Program { keys: Keys::default(), run: Box::new(move |_| Err(failure.clone().into())) }
}

async fn outcome(started: Result<Pending, CommandError>) -> Result<Reply, Failure> {
    started?.await
}

/// Awaits a started command, and returns its reply. A failure becomes an error reply.
pub async fn finish(started: Result<Pending, CommandError>) -> Reply {
    outcome(started).await.unwrap_or_else(|failure| Reply::Error(failure.line()))
}

/// Builds the one program that runs the commands of a MULTI. It replies with a null array if a watched key
/// has changed. The error of a command becomes that command's reply, and the others still run. A
/// [fatal](CommandError::Fatal) error ends them all.
fn program(watched: Vec<Watched>, mut work: Vec<Work>) -> Program {
    let mut keys =
        Keys::of(work.iter().filter_map(|work| if let Work::Call(call) = work { Some(call) } else { None }));
    keys.names.extend(watched.iter().map(|watched| watched.key.clone()));
    keys.is_blind &= watched.is_empty();
    for work in &mut work {
        if let Work::Program(program) = work {
            keys.extend(std::mem::take(&mut program.keys.names));
            keys.is_slow |= program.keys.is_slow;
        }
    }
    let run = move |scope: &Arc<Scope>| {
        if watched.iter().any(|watched| watched.has_changed(&scope.draft())) {
            return Ok(Reply::NullArray);
        }
        let replies = work.iter_mut().map(|work| match work {
            Work::Call(call) => scope.call(call),
            Work::Program(program) => scope.check_time().and_then(|()| (program.run)(scope)),
            Work::Done(reply) => Ok(reply.clone()),
        });
        replies.collect::<Result<_, _>>().map(Reply::Array)
    };
    Program { keys, run: Box::new(run) }
}
