//! Checks that the cluster works: when it has started, and again when the faults have ended.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::connection::{Connection, Reply, call_once};
use super::data::{Form, Request, Session, read_step};
use super::messages::Subscribers;
use super::{databases, follower, http, indexes, outbox};
use crate::damage;
use crate::disk::Disk;
use crate::history::{DOCUMENTS, FIRST_QUEUE, TAGS};
use crate::model::KeyCommand;
use crate::os::random::within;
use crate::run::{Run, Violation, eventually};
use crate::scenario::frontend_name;
use crate::sites::following::Following;

/// How long the cluster may take to start, or to work again after the faults. After the faults it gets `slow-timeout`
/// in addition. The time covers a flush, which waits for 30 s at most.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(45);
/// How long `/readyz` may say that all is well while commands fail, beyond `slow-timeout`.
const READINESS_LAG: Duration = Duration::from_secs(5);

pub(crate) async fn await_start(run: &Arc<Run>, disks: &[Disk]) -> Result<(), String> {
    retry(Instant::now() + RECOVERY_TIME, || all_are_ready(run)).await?;
    // A worker that has stored no configuration cannot know which cluster is its own.
    let is_founded = || disks.iter().all(|disk| disk.records().member_uuids().count() == disks.len());
    if run.scenario.has_foreigners() && !eventually(RECOVERY_TIME, is_founded).await {
        return Err("a worker does not know all members".to_owned());
    }
    Ok(())
}

/// Checks that the cluster has recovered from the faults, and reports a violation if not. It waits for repairs, reads
/// every key for the histories, and then tries every kind of command at every frontend.
pub(crate) async fn check(run: &Arc<Run>, subscribers: &Subscribers, following: Option<&Following>) {
    let mut deadline = Instant::now() + run.scenario.slow_timeout + RECOVERY_TIME;
    if let Err(why) = retry(deadline, || damage::is_repaired(run)).await {
        return run.report(Violation::Unrepaired, why);
    }
    let mut ready_since = None;
    let watch_readiness = async {
        loop {
            sleep(Duration::from_secs(1)).await;
            let is_ready = all_are_ready(run).await.is_ok();
            ready_since = is_ready.then(|| ready_since.unwrap_or_else(Instant::now));
        }
    };
    let try_everything = async {
        read_everything(run, deadline).await?;
        outbox::check(run, deadline).await?;
        // The follower and the second site have deadlines of their own.
        let began = Instant::now();
        follower::comparison::check(run).await;
        if let Some(following) = following {
            following.check().await;
        }
        deadline += began.elapsed();
        change_everything(run, subscribers, deadline).await
    };
    let worked = tokio::select! {
        worked = try_everything => worked,
        never = watch_readiness => never,
    };
    if let Err(why) = worked {
        if ready_since.is_some_and(|since| since.elapsed() > run.scenario.slow_timeout + READINESS_LAG) {
            run.report(Violation::Readiness, format!("every frontend was ready, but {why}"));
        }
        run.report(Violation::NoRecovery, why);
    } else if let Err(why) = retry(deadline, || all_are_ready(run)).await {
        run.report(Violation::Readiness, format!("everything worked, but {why}"));
    }
    let all_answered = || std::future::ready(run.open.lock().values().next().cloned().map_or(Ok(()), Err));
    if let Err(command) = retry(deadline, all_answered).await {
        run.report(Violation::Unanswered, command);
    }
}

async fn read_everything(run: &Arc<Run>, deadline: Instant) -> Result<(), String> {
    let frontends = 0..run.scenario.frontends;
    for database in 0..=usize::from(run.scenario.clients.swap) {
        for group in 0..TAGS.len() {
            let request =
                Request { group, form: Form::Multi, steps: vec![read_step(group, 0), read_step(group, 1)] };
            retry(deadline, || send(run, within(frontends.clone()), database, &request)).await?;
        }
    }
    for group in DOCUMENTS.filter(|_| run.scenario.clients.of_documents > 0) {
        let request = Request { group, form: Form::Plain, steps: vec![KeyCommand::Search] };
        retry(deadline, || async {
            indexes::create(run.clone(), group).await?;
            send(run, within(frontends.clone()), 0, &request).await
        })
        .await?;
    }
    run.lifetimes.check(run, deadline).await
}

async fn change_everything(
    run: &Arc<Run>,
    subscribers: &Subscribers,
    deadline: Instant,
) -> Result<(), String> {
    for frontend in 0..run.scenario.frontends {
        for group in 0..FIRST_QUEUE {
            let request = Request { group, form: Form::Plain, steps: vec![KeyCommand::Incr(0)] };
            retry(deadline, || send(run, frontend, 0, &request)).await?;
        }
        retry(deadline, || flush(run, frontend)).await?;
        retry(deadline, || change_users(run, frontend)).await?;
        retry(deadline, || subscribers.are_reached(run, frontend)).await?;
    }
    Ok(())
}

/// Repeats `attempt` at growing intervals until it succeeds. At `deadline`, it returns the last error, or an error of
/// its own if an attempt is still waiting.
pub(crate) async fn retry<T, F: Future<Output = Result<T, String>>>(
    deadline: Instant,
    mut attempt: impl FnMut() -> F,
) -> Result<T, String> {
    let mut pause = Duration::from_millis(20);
    loop {
        match timeout_at(deadline, attempt()).await {
            Ok(Err(_)) if Instant::now() + 2 * pause < deadline => sleep(pause).await,
            Ok(outcome) => return outcome,
            Err(_) => return Err("a request got no reply; see the end of the trace".to_owned()),
        }
        pause = (pause * 5 / 4).min(Duration::from_secs(1));
    }
}

pub(super) async fn all_are_ready(run: &Run) -> Result<(), String> {
    for frontend in 0..run.scenario.frontends {
        match http::request(frontend, "GET", "/readyz").await {
            Some((200, _)) => {}
            other => return Err(format!("/readyz of {} gave {other:?}", frontend_name(frontend))),
        }
    }
    Ok(())
}

fn unreachable(frontend: usize) -> String {
    format!("{} takes no client", frontend_name(frontend))
}

/// Sends a request to a frontend in a new session, and follows at most one MOVED redirection.
async fn send(run: &Arc<Run>, mut frontend: usize, database: usize, request: &Request) -> Result<(), String> {
    let mut reply = Reply::Nil;
    for _ in 0..2 {
        let mut session =
            Session::open(run, frontend, database).await.ok_or_else(|| unreachable(frontend))?;
        // In a transaction, it is not EXEC that gets MOVED.
        let locate = Request { group: request.group, form: Form::Plain, steps: vec![request.steps[0]] };
        let replies = match request.form {
            Form::Plain => session.exchange(run, &[locate]).await,
            _ => session.exchange(run, &[locate, Request { steps: request.steps.clone(), ..*request }]).await,
        };
        reply = replies[replies.len() - 1].clone();
        match replies[0].moved_to() {
            Some(owner) => frontend = owner,
            None => break,
        }
    }
    let failure = || format!("{} gave {reply:?} for {{{}}}", frontend_name(frontend), TAGS[request.group]);
    reply.numbers().map(drop).ok_or_else(failure)
}

async fn flush(run: &Arc<Run>, frontend: usize) -> Result<(), String> {
    let mut connection = Connection::open(run, frontend).await.ok_or_else(|| unreachable(frontend))?;
    match databases::flush(run, &mut connection, "FLUSHALL", None).await {
        reply if reply.is("OK") => Ok(()),
        reply => Err(format!("{connection} gave {reply:?} to FLUSHALL")),
    }
}

async fn change_users(run: &Arc<Run>, frontend: usize) -> Result<(), String> {
    match call_once(run.clone(), frontend, "ACL SETUSER last".to_owned()).await {
        reply if reply.is("OK") => Ok(()),
        reply => Err(format!("{} gave {reply:?} to ACL SETUSER", frontend_name(frontend))),
    }
}
