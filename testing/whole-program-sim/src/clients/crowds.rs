//! Bursts of commands that compete for threads, database 0, the room for large values and the pages of a hash. The
//! bursts test the order of waits: if no part of the cluster has a fault, a command that waits beyond all its deadlines
//! is reported as a deadlock.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::connection::{Reply, call_owner, spawn_with_timeout};
use crate::faults::Fault;
use crate::os::clock;
use crate::os::random::{millis, pick, within};
use crate::run::{Run, Violation};
use crate::sites::plan::Plan;

/// The number of fields in the hash that the bursts use. It is large enough that the hash is stored in pages, and that
/// the command which fills it counts as large.
const FIELDS: usize = 70;
const FIELD_BYTES: usize = 1_000;
const BURSTS_MAX: usize = 4;
/// The longest time that a command may wait before it is reported as deadlocked. It is longer than `slow-timeout`, and
/// shorter than the time after which a frontend gives up a stalled shard, which would end a deadlock and so hide it.
const WAIT_MAX: Duration = Duration::from_secs(33);

/// A Lua call of LCS. That command counts as slow, so a script that calls it needs a thread.
const COMPUTE: &str = "redis.call('LCS', '{p}x', '{p}y')";
/// A Lua call of FT.SEARCH, which holds the database whether or not the index exists.
const SEARCH: &str = "redis.pcall('FT.SEARCH', 'none', '*')";
/// A Lua statement that increments the hash fields `a` and `z`, and returns both. The two must always be equal,
/// whatever fails or is flushed.
const COUNT: &str = "return {redis.call('HINCRBY', KEYS[1], 'a', 1), redis.call('HINCRBY', KEYS[1], 'z', 1)}";
const READ: &str = "return redis.call('HMGET', KEYS[1], 'f0', 'f1')";
const REPLACE: &str = "redis.call('DEL', KEYS[1]) return redis.call('HMSET', KEYS[1], unpack(ARGV))";

pub(super) async fn work(run: Arc<Run>) {
    for _ in 0..BURSTS_MAX {
        if run.calm.is_cancelled() {
            return;
        }
        let burst = (0..within(3..=6)).map(|_| send(run.clone()));
        spawn_with_timeout(millis(200.0, 2_000.0), join_all(burst)).await;
        run.sleep_until_event(Duration::from_secs(1)).await;
    }
}

fn fill(may_edit: bool) -> String {
    let start = if may_edit { "HMSET".to_owned() } else { format!("EVAL\t{REPLACE}\t1") };
    let value = "v".repeat(FIELD_BYTES);
    (0..FIELDS).fold(start + "\t{p}hash", |command, field| command + &format!("\tf{field}\t{value}"))
}

async fn send(run: Arc<Run>) {
    // After a failover, one thread replays the logged edits while others wait at a lock of the operating system.
    // The simulation runs one thread at a time, and would stand still there.
    let may_edit = run.scenario.is_harmless()
        && !run.scenario.faults.contains(&Fault::ClockStep)
        && run.scenario.sites.as_ref().is_none_or(Plan::spares_sites);
    let command = match within(0..8) {
        0 => fill(may_edit),
        1 => "HMGET {p}hash a z".to_owned(),
        _ => {
            // With several shards, a search ends its script with an error.
            let has_one_shard = run.scenario.shards == 1 && !run.scenario.faults.contains(&Fault::Resharding);
            let search = if has_one_shard { SEARCH } else { "" };
            let steps = pick(&[[COMPUTE, ""], [search, ""], [COMPUTE, search]]).join(" ");
            format!("EVAL\t{steps} {}\t1\t{{p}}hash", if may_edit { COUNT } else { READ })
        }
    };
    let sent = clock::now();
    let reply = call_owner(run.clone(), command).await;
    if run.scenario.is_harmless() && clock::now() > sent + WAIT_MAX {
        run.report(
            Violation::Deadlock,
            format!("a command waited from {sent:.4?} until {:.4?}", clock::now()),
        );
    }
    match reply {
        Reply::Array(counts) if matches!(&counts[..], [one, other] if one == other) => {}
        reply if reply.is("OK") || reply.is_trouble() => {}
        reply => run.report(Violation::WrongReply, format!("a command on the paged hash gave {reply:?}")),
    }
}
