//! The scene that counts the round trips for which each kind of command waits, soon after a restart.
//!
//! The workers, or the database of `tercet serve`, are far from the frontend, and nothing else takes time. So a command's
//! delay is its number of round trips. The scene prints these numbers, and reports those that exceed their limits.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::clients::connection::{Connection, Reply};
use crate::clients::probes::await_service;
use crate::os::clock;
use crate::os::network::LATENCY_UNIT;
use crate::os::random::within;
use crate::run::{Run, Violation};
use crate::world::Action;

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The time for the last checkpoint before the restart, for the old process to exit, and for the new one to settle.
const REST: Duration = Duration::from_secs(3);
const CROWD: usize = 50;
/// The commands of each kind that a client sends alone, and that each client of the crowd sends.
const COMMANDS_ALONE: usize = 20;
const COMMANDS_IN_CROWD: usize = 8;
const WARM_KEYS: u64 = 100;
/// The stored strings, which suffice to give each cold command a key of its own.
const STRINGS: u64 = 2_000;
/// The members of the sorted set. They are long, so that each of its trees has several indexes.
const MEMBERS: u64 = 20_000;
const MEMBER_BYTES: usize = 200;
const FIELDS: u64 = 50_000;
/// The fields of the hashes with long values, of which a few fill a page.
const LONG_FIELDS: u64 = 1_000;
const LONG_VALUE_BYTES: usize = 4_000;
const ADD_JOB: &str = "local id = redis.call('INCR', KEYS[1]); redis.call('HSET', 'job:' .. id, 'to', 'ada'); \
                       return redis.call('LPUSH', KEYS[2], id)";

/// A kind of command: its name, the most round trips that it may take on average, and a function that makes the command
/// with a given number. No number is given twice for one kind.
type Kind = (&'static str, f64, fn(u64) -> String);

const KINDS: [Kind; 12] = [
    ("GET", 1.3, |_| format!("GET s:{}", within(0..WARM_KEYS))),
    ("GET of a cold key", 1.3, |nth| format!("GET s:{}", WARM_KEYS + nth)),
    ("MGET", 1.3, |_| format!("MGET s:{} s:{}", within(0..WARM_KEYS), within(0..WARM_KEYS))),
    ("SET", 1.3, |nth| format!("SET t:{nth} x")),
    ("INCR", 1.3, |_| format!("INCR s:{}", within(0..WARM_KEYS))),
    ("INCR of a cold key", 2.4, |nth| format!("INCR s:{}", STRINGS - 1 - nth)),
    ("SET NX of a new key", 1.3, |nth| format!("SET lock:{nth} x NX EX 300")),
    ("LPUSH to one list", 1.3, |_| "LPUSH list x".to_owned()),
    ("a script that adds a job", 1.3, |_| format!("EVAL\t{ADD_JOB}\t2\tid\twait")),
    ("a script that changes a cold, large hash", 3.0, |_| {
        format!("EVAL\treturn redis.call('HSET', KEYS[1], ARGV[1], 'x')\t1\tdeep\t{}", within(0..LONG_FIELDS))
    }),
    ("ZADD to a cold, large set", 4.0, |_| add_member()),
    ("ZADD to the same set again", 1.6, |_| add_member()),
];

fn member(nth: u64) -> String {
    format!("{nth:0MEMBER_BYTES$}")
}

fn add_member() -> String {
    format!("ZADD large {} {}", within(0..MEMBERS), member(within(0..MEMBERS)))
}

pub(crate) async fn count(run: &Arc<Run>) -> Result<(), String> {
    await_service(run, 0).await?;
    store(run, "MSET", STRINGS, |nth| format!("s:{nth} 1")).await?;
    store(run, "ZADD large", MEMBERS, |nth| format!("{nth} {}", member(nth))).await?;
    for command in ["HSET long", "HSET deep"] {
        store(run, command, LONG_FIELDS, |nth| format!("{nth} {nth:0LONG_VALUE_BYTES$}")).await?;
    }
    store(run, "HSET wide", FIELDS, |nth| format!("field:{nth} value:{nth}")).await?;
    sleep(REST).await;
    run.act(0, Action::Terminate);
    run.act(0, Action::Start);
    sleep(REST).await;
    await_service(run, 0).await?;
    sleep(REST).await;
    store(run, "MGET", WARM_KEYS, |nth| format!("s:{nth}")).await?;

    let judge = |name: &str, trips: f64, limit: f64| {
        println!("{name}: {trips:.2} round trips");
        if trips > limit {
            run.report(Violation::RoundTrips, format!("{name} takes {trips:.2}, and may take {limit}"));
        }
    };
    for (name, limit, command) in KINDS {
        let alone = client(run, (0..COMMANDS_ALONE as u64).map(command), Duration::ZERO).await?;
        judge(&format!("{name}, alone"), alone, limit);
        let crowd = (0..CROWD).map(|nth| {
            let first = (COMMANDS_ALONE + nth * COMMANDS_IN_CROWD) as u64;
            client(run, (first..first + COMMANDS_IN_CROWD as u64).map(command), 4 * ROUND_TRIP)
        });
        let trips = try_join_all(crowd).await?.into_iter().sum::<f64>() / CROWD as f64;
        judge(&format!("{name}, among {CROWD} clients"), trips, limit);
    }
    judge("a pipeline of 32 HSETs to a cold, large hash", pipeline(run).await?, 15.0);
    for (name, limit) in [("HGETALL of a cold, large hash", 9.0), ("HGETALL of the same hash again", 1.3)] {
        judge(name, client(run, ["HGETALL wide".to_owned()].into_iter(), Duration::ZERO).await?, limit);
    }
    Ok(())
}

/// Sends a pipeline that changes 32 fields of a hash, and returns the round trips until its last reply.
async fn pipeline(run: &Arc<Run>) -> Result<f64, String> {
    let mut connection = Connection::open(run, 0).await.ok_or("the frontend takes no connection")?;
    let (commands, began) = (Vec::from_iter((0..32).map(|nth| format!("HSET long {nth} x"))), clock::now());
    connection.send(&commands).await;
    for command in commands {
        let reply = connection.reply().await;
        reply.is("0").ok_or_else(|| format!("{command} got {reply:?}"))?;
    }
    Ok((clock::now() - began).div_duration_f64(ROUND_TRIP))
}

/// Sends `command` with this many `arguments`, in as many calls as it takes.
async fn store(
    run: &Arc<Run>,
    command: &str,
    count: u64,
    arguments: fn(u64) -> String,
) -> Result<(), String> {
    const AT_ONCE: u64 = 5_000;
    let call = |first: u64| {
        format!("{command} {}", Vec::from_iter((first..count.min(first + AT_ONCE)).map(arguments)).join(" "))
    };
    let calls = Vec::from_iter((0..count).step_by(AT_ONCE as usize).map(call));
    client(run, calls.into_iter(), Duration::ZERO).await.map(drop)
}

/// Sends the commands on a connection of its own, each after a random pause of up to `pause_max`. Returns their mean
/// number of round trips.
async fn client(
    run: &Arc<Run>,
    commands: impl Iterator<Item = String>,
    pause_max: Duration,
) -> Result<f64, String> {
    let mut connection = Connection::open(run, 0).await.ok_or("the frontend takes no connection")?;
    let (mut waited, mut count) = (Duration::ZERO, 0);
    for command in commands {
        sleep(pause_max.mul_f64(within(0.0..1.0))).await;
        let began = clock::now();
        if let reply @ (Reply::Refused(_) | Reply::Uncertain | Reply::Error(_)) =
            connection.call(&command).await
        {
            return Err(format!("{command:.40} got {reply:?}"));
        }
        waited += (clock::now() - began).saturating_sub(2 * LATENCY_UNIT);
        count += 1;
    }
    Ok(waited.div_duration_f64(ROUND_TRIP * count))
}
