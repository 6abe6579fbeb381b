//! Clients that look for the mistakes to which one database invites: a stale read at a process that has lost the lock, and
//! a part of a transaction after a rollback. Each stays with one process, however long that is silent.

use std::sync::Arc;

use tokio::time::sleep;

use crate::clients::connection::{Connection, Reply};
use crate::clients::data::key_name;
use crate::history::FIRST_QUEUE;
use crate::model::{Command, KeyCommand, VALUE_SPACING};
use crate::os::random::{chance, millis, within};
use crate::run::{Run, Violation};

/// Counters in different partitions, which are only ever raised together.
const COUNTERS: [&str; 4] = ["north", "east", "south", "west"];

/// Gives each process one client that only reads, and one that only writes.
pub(super) fn start(run: &Arc<Run>) {
    for machine in 0..run.scenario.frontends {
        for writes in [false, true] {
            tokio::spawn(work(run.clone(), machine, writes));
        }
    }
}

async fn work(run: Arc<Run>, machine: usize, writes: bool) {
    while !run.calm.is_cancelled() {
        sleep(millis(100.0, 500.0)).await;
        let Some(mut connection) = Connection::open(&run, machine).await else { continue };
        while !run.calm.is_cancelled() && !connection.is_closed() {
            match (writes, chance(0.6)) {
                (_, true) => use_string(&run, &mut connection, writes).await,
                (true, false) => raise_counters(&run, &mut connection).await,
                (false, false) => {
                    let reply = connection.call(&format!("MGET {}", COUNTERS.join(" "))).await;
                    check_counters(&run, &connection, &reply);
                }
            }
            sleep(millis(50.0, 800.0)).await;
        }
    }
}

async fn use_string(run: &Run, connection: &mut Connection, writes: bool) {
    let group = if chance(0.8) { 0 } else { within(0..FIRST_QUEUE) };
    let (key, value) = (key_name(group, 0), run.unique() as i64 * VALUE_SPACING);
    let (step, command) = match writes {
        true => (KeyCommand::Set(0, value), format!("SET {key} {value}")),
        false => (KeyCommand::Get(0), format!("GET {key}")),
    };
    let entry =
        run.histories.call(group, Command::Steps { database: 0, steps: vec![step], connection: None });
    let reply = connection.call(&command).await;
    match (&reply, reply.numbers()) {
        (_, Some(numbers)) => run.histories.answer(entry, vec![numbers]),
        (Reply::Refused(_), _) => run.histories.refuse(entry),
        (Reply::Uncertain, _) => {}
        _ => connection.reject(&reply),
    }
}

async fn raise_counters(run: &Run, connection: &mut Connection) {
    // After a refused MULTI, the commands would run one by one.
    if !connection.call("MULTI").await.is("OK") {
        return;
    }
    let commands = [&COUNTERS.map(|key| format!("INCR {key}"))[..], &["EXEC".to_owned()]].concat();
    connection.send(&commands).await;
    for _ in COUNTERS {
        connection.reply().await;
    }
    let reply = connection.reply().await;
    check_counters(run, connection, &reply);
}

fn check_counters(run: &Run, connection: &Connection, reply: &Reply) {
    match reply {
        Reply::Array(counts) if counts.iter().all(|count| *count == counts[0]) => {}
        Reply::Array(counts) => {
            run.report(Violation::Torn, format!("{connection} gave the counters {counts:?}"))
        }
        reply if reply.is_trouble() => {}
        reply => connection.reject(reply),
    }
}
