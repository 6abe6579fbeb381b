//! Runs the commands that MULTI has queued.
//!
//! Calls and programs run in order on one draft and commit together. Any other command cannot be
//! undone, so it runs outside that transaction: see [`When`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tercet_commands::{Call, CommandError, Reply};
use tercet_common::{Ballot, Key};

use super::atomic::Keys;
use super::draft::Draft;
use super::program::{self, Program, Scope};
use super::{Failure, Pending, atomic};
use crate::coordinator::Coordinator;

/// One command of a batch.
pub enum Step {
    Call(Call),
    /// Awaited just before the transaction begins.
    Program(BoxFuture<'static, Result<Program, Failure>>),
    Outside(When, Start),
    /// Already under way, or refused.
    Started(Result<Pending, CommandError>),
}

/// When a command runs that is not part of the transaction.
#[derive(Clone, Copy)]
pub enum When {
    /// Before it, even if a watched key has changed.
    Before,
    /// After it has committed.
    After,
    /// At its place in the queue, which splits the transaction in two.
    Between,
}

pub type Start = Box<dyn FnOnce(&Coordinator) -> Result<Pending, CommandError> + Send>;

/// A key and its version at the time of WATCH; `None` if it was missing.
pub type Watched = (Key, Option<Ballot>);

/// A step inside the transaction.
enum Work {
    Call(Call),
    Program(Program),
}

/// Runs a batch unless a watched key has changed. The reply is an array of all replies, or null.
pub fn start(coordinator: &Coordinator, watched: Vec<Watched>, steps: Vec<Step>) -> Pending {
    atomic::start(run(coordinator.clone(), watched, steps))
}

async fn run(coordinator: Coordinator, watched: Vec<Watched>, steps: Vec<Step>) -> Result<Reply, Failure> {
    let mut replies = vec![Reply::Null; steps.len()];
    let mut steps = steps.into_iter().enumerate();
    let mut watched = Some(watched);
    while watched.is_some() || steps.len() > 0 {
        let (mut work, mut after) = (Vec::new(), Vec::new());
        for (place, step) in steps.by_ref() {
            match step {
                Step::Call(call) => work.push((place, Work::Call(call))),
                Step::Program(program) => match program.await {
                    Ok(program) => work.push((place, Work::Program(program))),
                    // The others must not commit without a script that merely could not be read.
                    Err(failure @ Failure::Op(_)) => work.push((place, Work::Program(failing(failure)))),
                    Err(refusal) => replies[place] = Reply::Error(refusal.line()),
                },
                Step::Started(started) => replies[place] = finish(started).await,
                Step::Outside(When::Before, start) => replies[place] = finish(start(&coordinator)).await,
                Step::Outside(When::After, start) => after.push((place, start)),
                Step::Outside(When::Between, start) => {
                    after.push((place, start));
                    break;
                }
            }
        }
        let is_first = watched.is_some();
        let (places, work): (Vec<usize>, _) = work.into_iter().unzip();
        match transact(&coordinator, watched.take().unwrap_or_default(), work).await {
            Ok(Some(done)) => places.into_iter().zip(done).for_each(|(place, reply)| replies[place] = reply),
            Ok(None) => return Ok(Reply::NullArray),
            Err(failure) if is_first => return Err(failure),
            // What was done before the split stays done.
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

/// The reply of a command, or its error as a reply.
pub(crate) async fn finish(started: Result<Pending, CommandError>) -> Reply {
    let reply = match started {
        Ok(pending) => pending.await,
        Err(error) => Err(error.into()),
    };
    reply.unwrap_or_else(|failure| Reply::Error(failure.line()))
}

/// `None` if a watched key has changed. The error of a step is its reply; the others still run.
async fn transact(
    coordinator: &Coordinator,
    watched: Vec<Watched>,
    mut work: Vec<Work>,
) -> Result<Option<Vec<Reply>>, Failure> {
    let mut keys = Keys::default();
    keys.names.extend(watched.iter().map(|(key, _)| key.clone()));
    for work in &mut work {
        keys.merge(match work {
            Work::Call(call) => Keys::of([&*call]),
            Work::Program(program) => std::mem::take(&mut program.keys),
        });
    }
    keys.is_blind = watched.is_empty()
        && work.iter().all(|work| matches!(work, Work::Call(call) if atomic::overwrites(call)));
    let run = move |scope: &Arc<Scope>| {
        if !is_unchanged(&scope.draft(), &watched) {
            return Ok(None);
        }
        let replies = work.iter_mut().map(|work| match work {
            Work::Call(call) => scope.call(call),
            Work::Program(program) => scope.check_time().and_then(|()| (program.run)(scope)),
        });
        replies.collect::<Result<_, _>>().map(Some)
    };
    program::run(coordinator.clone(), Program { keys, run: Box::new(run) }).await
}

fn is_unchanged(draft: &Draft, watched: &[Watched]) -> bool {
    watched.iter().all(|(key, version)| draft.row(key).map(|row| row.ballot) == *version)
}
