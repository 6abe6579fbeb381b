//! The drills that show that background work does not starve while clients write as fast as they are answered. A backup
//! and the replacement of a worker must end, and expiry must keep up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::drill::{Drill, FRONTENDS, MINUTE, Outcome, W1};
use crate::clients::connection::{Connection, Reply};
use crate::clients::recovery::retry;
use crate::run::Run;
use crate::trace::note;
use crate::world::Action;

/// The time after which a job counts as starved.
const PATIENCE: Duration = Duration::from_mins(5);
/// The milliseconds that are added to each access of a disk. Every write then misses the scheduler's first target.
const DISK_MILLIS: u64 = 10;
/// The number of keys that no client overwrites. A backup needs several steps for them.
const KEPT_KEYS: usize = 1_000;
const KEYS_PER_CLIENT: usize = 64;
/// The length of each client's pipelines, and of its values. The last client is a bulk one, and the others are interactive.
const CLIENTS: [(usize, usize); 5] = [(1, 10), (1, 10), (1, 10), (1, 10), (8, 4_000)];

const SESSION_CLIENTS: usize = 4;
const SESSION_MINUTES: usize = 10;
const LOOKS_PER_MINUTE: u32 = 30;
/// The number of hash tags of the sessions. Tombstones wait until their partition has a batch, so at a simulation's low rate
/// they would take most of the drill to reach their level in all partitions.
const SESSION_TAGS: usize = 8;

pub(super) async fn back_up_and_replace(drill: &Drill) -> Outcome {
    let pairs = String::from_iter((0..KEPT_KEYS).map(|n| format!(" kept:{n} v")));
    drill.insist(&format!("MSET{pairs}")).await?;
    slow_disks(drill, DISK_MILLIS);
    let mut clients = JoinSet::new();
    for (client, (pipeline, value_bytes)) in CLIENTS.into_iter().enumerate() {
        let value = "x".repeat(value_bytes);
        let command = move |nth| format!("SET load:{client}:{} {value}", nth % KEYS_PER_CLIENT);
        clients.spawn(write_without_pause(drill.run.clone(), client, pipeline, command));
    }
    // The scheduler has seen the clients by the end of this.
    sleep(Duration::from_secs(1)).await;
    timeout(PATIENCE, back_up(drill)).await.map_err(|_| "the backup has not ended".to_owned())??;
    note!("the backup has ended");
    drill.run.act(W1, Action::Kill);
    let replaced = retry(Instant::now() + PATIENCE, || drill.await_handover("w1")).await;
    replaced.map_err(|why| format!("w1 was not replaced: {why}"))?;
    end_load(drill, clients)
}

/// Writes keys that live for five seconds, for ten minutes. The clients' rate must not fall, and no disk may ever have as
/// many rows as they write in 90 s. Expired rows wait for a batch on purpose, for up to 80 s.
pub(super) async fn expire_sessions(drill: &Drill) -> Outcome {
    slow_disks(drill, DISK_MILLIS);
    let (mut clients, written) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
    for client in 0..SESSION_CLIENTS {
        let written = written.clone();
        clients.spawn(write_without_pause(drill.run.clone(), client, 1, move |nth| {
            written.fetch_add(1, Ordering::Relaxed);
            format!("SET {{{}}}session:{client}:{nth} v EX 5", nth % SESSION_TAGS)
        }));
    }
    let mut first_rate = None;
    for minute in 1..=SESSION_MINUTES {
        let mut rows = 0;
        for _ in 0..LOOKS_PER_MINUTE {
            sleep(MINUTE / LOOKS_PER_MINUTE).await;
            rows = drill.run.disks.iter().map(|disk| disk.memory.places().len()).fold(rows, usize::max);
        }
        let rate = written.swap(0, Ordering::Relaxed);
        let state = format!("minute {minute} had {rate} writes, and up to {rows} rows");
        note!("{state}");
        if 2 * rows >= 3 * rate || 5 * rate < 4 * *first_rate.get_or_insert(rate) {
            return Err(format!("the sessions are not level: {state}"));
        }
    }
    end_load(drill, clients)
}

fn end_load(drill: &Drill, mut clients: JoinSet<String>) -> Outcome {
    slow_disks(drill, 0);
    match clients.try_join_next() {
        Some(end) => Err(format!("a client has stopped early: {end:?}")),
        None => Ok(()),
    }
}

fn slow_disks(drill: &Drill, millis: u64) {
    for disk in &drill.run.disks {
        disk.extra_millis.store(millis, Ordering::Relaxed);
    }
}

/// Sends pipelines of SETs until it cannot go on, and returns the reason. `command` makes each from its number.
async fn write_without_pause(
    run: Arc<Run>,
    client: usize,
    pipeline: usize,
    command: impl Fn(usize) -> String,
) -> String {
    let Some(mut connection) = Connection::open(&run, FRONTENDS[client % FRONTENDS.len()]).await else {
        return "no connection".to_owned();
    };
    let mut numbers = 0..;
    loop {
        let commands = Vec::from_iter(numbers.by_ref().take(pipeline).map(&command));
        connection.send(commands.as_slice()).await;
        for _ in 0..pipeline {
            let reply = connection.reply().await;
            if connection.is_closed() || !(reply.is("OK") || reply.is_trouble()) {
                return format!("{connection} got {reply:?}");
            }
        }
    }
}

/// Reads a snapshot with the commands of `tercet backup`, and checks that it has all kept keys.
async fn back_up(drill: &Drill) -> Outcome {
    let begun = drill.call("SNAPSHOT BEGIN").await;
    let [Reply::Text(id), _] = items(&begun) else { return Err(format!("SNAPSHOT BEGIN got {begun:?}")) };
    let mut kept = 0;
    for number in 0_u64.. {
        let page = drill.call(&format!("SNAPSHOT READ {id} {number} PARTS")).await;
        let [is_last, keys, _] = items(&page) else { return Err(format!("page {number} is {page:?}")) };
        kept += items(keys).iter().filter(|key| is_kept(key)).count();
        if is_last.is("1") {
            break;
        }
    }
    if kept != KEPT_KEYS {
        return Err(format!("the backup has {kept} of {KEPT_KEYS} kept keys"));
    }
    drill.command(&format!("SNAPSHOT END {id}")).await
}

/// Whether this entry of a snapshot's page is that of a kept key.
fn is_kept(entry: &Reply) -> bool {
    matches!(items(entry), [_, Reply::Text(name), ..] if name.starts_with("kept:"))
}

/// Returns the items of an array. Any other reply has none.
fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        _ => &[],
    }
}
