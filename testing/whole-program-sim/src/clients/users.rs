//! Simulates an administrator who creates and deletes one ACL user after the other, and clients who log in as those
//! users. No frontend may accept a user whose deletion was acknowledged, or deny one that exists.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::connection::{Connection, Reply, call_once, spawn_with_timeout};
use crate::history::TAGS;
use crate::os::clock;
use crate::os::random::{millis, pick, within};
use crate::run::{Run, Violation};

/// The state of a user, according to the acknowledged commands.
#[derive(Clone, Copy, Debug, PartialEq)]
enum User {
    Created,
    /// The user's deletion was requested, but not acknowledged.
    InDoubt,
    Deleted,
}

/// The number and state of each user whose creation has been acknowledged.
type Users = Arc<Mutex<Vec<(u64, User)>>>;

pub(super) fn start(run: &Arc<Run>) {
    let users = Users::default();
    tokio::spawn(administer(run.clone(), users.clone()));
    for frontend in 0..run.scenario.frontends {
        tokio::spawn(keep_trying(run.clone(), users.clone(), frontend));
    }
}

async fn administer(run: Arc<Run>, users: Users) {
    let order = async |command: String| {
        run.announce();
        let call = call_once(run.clone(), within(0..run.scenario.frontends), command);
        spawn_with_timeout(millis(1_000.0, 5_000.0), call).await
    };
    let set_last = |state| users.lock().last_mut().expect("a user").1 = state;
    while !run.calm.is_cancelled() {
        let user = run.unique();
        if !order(format!("ACL SETUSER u{user} on >secret ~* +@all"))
            .await
            .is_some_and(|reply| reply.is("OK"))
        {
            sleep(millis(100.0, 1_000.0)).await;
            continue;
        }
        users.lock().push((user, User::Created));
        while !run.calm.is_cancelled() {
            run.sleep_until_event(Duration::from_secs(2)).await;
            let was_certain = users.lock().last().is_some_and(|(_, state)| *state == User::Created);
            set_last(User::InDoubt);
            match order(format!("ACL DELUSER u{user}")).await {
                Some(reply) if reply.is("0") && was_certain => {
                    run.report(Violation::StaleUser, format!("ACL DELUSER did not know u{user}"));
                }
                Some(Reply::Text(_)) => {
                    set_last(User::Deleted);
                    break;
                }
                _ => {}
            }
        }
        run.sleep_until_event(Duration::from_secs(1)).await;
    }
}

/// Keeps logging in at one frontend as one of the latest users. It makes one more attempt after the faults, when
/// frontends have just come back.
async fn keep_trying(run: Arc<Run>, users: Users, frontend: usize) {
    let mut is_last = false;
    while !is_last {
        is_last = run.calm.is_cancelled();
        run.sleep_until_event(Duration::from_millis(600)).await;
        let Some(index) = users.lock().len().checked_sub(within(1..=2)) else { continue };
        let attempt = log_in_and_read(run.clone(), users.clone(), frontend, index);
        spawn_with_timeout(millis(200.0, 3_000.0), attempt).await;
    }
}

async fn log_in_and_read(run: Arc<Run>, users: Users, frontend: usize, index: usize) -> Option<()> {
    let mut connection = Connection::open(&run, frontend).await?;
    let user = users.lock()[index].0;
    for command in [format!("AUTH u{user} secret"), format!("EXISTS {{{}}}absent", pick(&TAGS))] {
        let (before, sent) = (users.lock()[index].1, clock::now());
        let reply = connection.call(&command).await;
        let is_accepted = matches!(reply, Reply::Text(_));
        let is_denied = reply.is_error("WRONGPASS") || reply.is_error("NOAUTH") || reply.is_error("NOPERM");
        let after = users.lock()[index].1;
        if (is_accepted && before == User::Deleted) || (is_denied && after == User::Created) {
            let text = format!(
                "u{user} was {before:?} at {sent:.4?}, but {connection} gave {reply:?} to `{command}`"
            );
            run.report(Violation::StaleUser, text);
        } else if !is_accepted && !is_denied && !reply.is_trouble() {
            connection.reject(&reply);
        }
        is_accepted.then_some(())?;
        run.sleep_until_event(Duration::from_secs(1)).await;
    }
    Some(())
}
