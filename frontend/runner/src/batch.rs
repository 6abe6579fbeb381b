//! Runs the commands that MULTI has queued.
//!
//! Calls and programs run in order on one draft and commit together. Any other command cannot be
//! undone, so it runs outside that transaction: see [`When`].

use std::sync::Arc;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tercet_commands::{Call, CommandError, Reply};
use tercet_coordinator::Coordinator;

use super::atomic::{Executed, Keys};
use super::program::{Program, Scope};
use super::watch::Watched;
use super::{Failure, Pending, Sequence, atomic};

/// One command that MULTI has queued, in the form in which EXEC runs it.
pub enum QueuedCommand {
    Call(Call),
    /// A program, such as a script, that has yet to be prepared. The future is awaited just before the
    /// transaction begins.
    Program(BoxFuture<'static, Result<Program, Failure>>),
    Outside(When, Start),
    /// A command that is already under way, or the error with which it was refused.
    Started(Result<Pending, CommandError>),
}

/// The point at which EXEC runs a queued command that cannot be part of the transaction.
#[derive(Clone, Copy)]
pub enum When {
    /// The command runs before the transaction, even if a watched key has changed.
    Before,
    /// The command runs after the transaction has committed.
    After,
    /// The command runs at its place in the queue, which splits the transaction in two.
    Between,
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
        match step {
            QueuedCommand::Call(call) => Self::Call(call),
            QueuedCommand::Program(program) => match program.await {
                Ok(program) => Self::Program(program),
                // The others must not commit without a script that merely could not be read.
                Err(failure @ Failure::Op(_)) => Self::Program(failing(failure)),
                Err(refusal) => Self::Done(Reply::Error(refusal.line())),
            },
            QueuedCommand::Started(started) => Self::Done(finish(started).await),
            QueuedCommand::Outside(_, start) => Self::Done(finish(start(coordinator)).await),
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
        return atomic::start(run(coordinator.clone(), watched, steps));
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

async fn run(
    coordinator: Coordinator,
    watched: Vec<Watched>,
    steps: Vec<QueuedCommand>,
) -> Result<Reply, Failure> {
    let mut replies = vec![Reply::Null; steps.len()];
    let mut steps = steps.into_iter().enumerate();
    let mut watched = Some(watched);
    while watched.is_some() || steps.len() > 0 {
        let (mut work, mut after) = (Vec::new(), Vec::new());
        for (place, step) in steps.by_ref() {
            match step {
                QueuedCommand::Outside(When::After, start) => after.push((place, start)),
                QueuedCommand::Outside(When::Between, start) => {
                    after.push((place, start));
                    break;
                }
                step => work.push((place, Work::of(&coordinator, step).await)),
            }
        }
        let is_first = watched.is_some();
        let (places, work): (Vec<usize>, _) = work.into_iter().unzip();
        let executed =
            atomic::execute(coordinator.clone(), program(watched.take().unwrap_or_default(), work));
        match executed.and_then(Executed::durable).await {
            Ok(Reply::Array(done)) => {
                places.into_iter().zip(done).for_each(|(place, reply)| replies[place] = reply)
            }
            Ok(null) => return Ok(null),
            Err(failure) if is_first => return Err(failure),
            // Work done before the split stays done.
            Err(failure) => {
                for place in places.into_iter().chain(after.drain(..).map(|(place, _)| place)) {
                    replies[place] = Reply::Error(failure.line());
                }
            }
        }
        for (place, start) in after {
            replies[place] = finish(start(&coordinator)).await;
        }
    }
    Ok(Reply::Array(replies))
}

fn failing(failure: Failure) -> Program {
    Program { keys: Keys::default(), run: Box::new(move |_| Err(failure.clone().into())) }
}

/// Awaits a started command, and returns its reply. A failure becomes an error reply.
pub async fn finish(started: Result<Pending, CommandError>) -> Reply {
    let reply = match started {
        Ok(pending) => pending.await,
        Err(error) => Err(error.into()),
    };
    reply.unwrap_or_else(|failure| Reply::Error(failure.line()))
}

/// Builds the one program that runs the commands of a MULTI. It replies with a null array if a watched key
/// has changed. The error of a command becomes that command's reply, and the others still run.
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
