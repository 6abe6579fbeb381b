//! Clients that send writes to a paused frontend, give up, and close their connections.
//!
//! An uncertain write may take effect at any later time, so the linearizability check alone would let the frontend run
//! these when it wakes up. `docs/errors.md` promises that it does not. So they are recorded as not applied, and any
//! trace of them is a violation.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tercet_config::Config;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::data::{Form, Request, key_name};
use crate::faults::Fault;
use crate::history::{Entry, FIRST_QUEUE};
use crate::model::{Command, KeyCommand, VALUE_SPACING};
use crate::os::random::{chance, millis, pick, within};
use crate::os::{clock, network};
use crate::run::Run;
use crate::scenario::Scenario;
use crate::trace::note;

/// The shortest pause for which the manual gives its promise.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The time within which the end of a connection reaches the frontend's machine.
pub(crate) const CLOSE_TIME: Duration = Duration::from_millis(10);

/// Whether a scenario has pauses in which every frontend's machine hears of a closed connection. No fault of
/// `tercet serve` cuts a running process off from its clients.
pub(super) fn can_check(scenario: &Scenario) -> bool {
    let cuts_clients_off = scenario.has(Fault::CutOff) || scenario.has(Fault::PowerLoss);
    scenario.has(Fault::Pause) && (scenario.has_one_database || !cuts_clients_off)
}

/// Gives some writes up in each pause of `frontend`, until the faults end.
pub(super) async fn work(run: Arc<Run>, frontend: usize) {
    let mut pauses = run.paused_since.subscribe();
    while !run.calm.is_cancelled() {
        let mut known = Connection::open(&run, frontend).await;
        if let Some(connection) = &mut known {
            _ = timeout(PAUSE_MIN, connection.call("PING")).await;
        }
        let paused = pauses.wait_for(|since| since.contains_key(&frontend));
        let Some(Ok(since)) = run.calm.run_until_cancelled(paused).await.map(|it| it.map(|it| it[&frontend]))
        else {
            return;
        };
        let is_same_pause = || run.paused_since.borrow().get(&frontend) == Some(&since);
        let entries = match within(0..4) {
            0 => send_over_http(&run, frontend).await,
            1 => send(&run, Connection::open(&run, frontend).await).await,
            _ => send(&run, known).await,
        };
        sleep((since + PAUSE_MIN).saturating_sub(clock::now()) + CLOSE_TIME).await;
        if is_same_pause() {
            note!("{} must never run the writes that were given up", run.scenario.name(frontend));
            entries.into_iter().for_each(|entry| run.histories.refuse(entry));
        }
        _ = pauses.wait_for(|now| now.get(&frontend) != Some(&since)).await.map(drop);
    }
}

fn record(run: &Run, group: usize, step: KeyCommand) -> Entry {
    run.histories.call(group, Command::Steps { database: 0, steps: vec![step], connection: None })
}

fn draw_value(run: &Run) -> i64 {
    run.unique() as i64 * VALUE_SPACING
}

/// Sends one or two writes, waits a little, and closes the connection. Returns their entries in the histories.
async fn send(run: &Run, connection: Option<Connection>) -> Vec<Entry> {
    let Some(mut connection) = connection else { return Vec::new() };
    let (mut entries, mut commands) = (Vec::new(), Vec::new());
    for _ in 0..within(1..=2) {
        let (group, key) = (within(0..FIRST_QUEUE), within(0..2));
        let step = if chance(0.7) { KeyCommand::Set(key, draw_value(run)) } else { KeyCommand::Incr(key) };
        let form = pick(&[Form::Plain, Form::Plain, Form::Multi, Form::Script]);
        entries.push(record(run, group, step));
        commands.extend(Request { group, form, steps: vec![step] }.commands());
    }
    connection.send(&commands).await;
    sleep(millis(1.0, 400.0)).await;
    entries
}

/// Does the same as [`send`] with HTTP requests on a new connection.
async fn send_over_http(run: &Run, frontend: usize) -> Vec<Entry> {
    let address = SocketAddr::new(network::ip(frontend), Config::REST_PORT);
    let Ok(Ok(mut stream)) = timeout(PAUSE_MIN, network::connect(address.to_string())).await else {
        return Vec::new();
    };
    let mut entries = Vec::new();
    for _ in 0..within(1..=2) {
        let (group, key, value) = (within(0..FIRST_QUEUE), within(0..2), draw_value(run));
        let name = key_name(group, key).replace('{', "%7B").replace('}', "%7D");
        entries.push(record(run, group, KeyCommand::Set(key, value)));
        note!("{} < POST /set/{name}/{value}", run.scenario.name(frontend));
        let request = format!("POST /set/{name}/{value} HTTP/1.1\r\nHost: {address}\r\n\r\n");
        _ = stream.write_all(request.as_bytes()).await;
    }
    sleep(millis(1.0, 400.0)).await;
    entries
}
