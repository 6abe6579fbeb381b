//! The clients of a database that is a cache. Any key may vanish, but no read may return a value that has been replaced or
//! deleted.
//!
//! Each client stays at one frontend, and waits for its replies for as long as they take. So it is still there when that
//! frontend wakes from a pause, or is cut off from all others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::connection::{Connection, Reply};
use super::recovery::{RECOVERY_TIME, retry};
use crate::os::clock;
use crate::os::random::{millis, within};
use crate::run::{Run, Violation};

/// The number of the cache. The other clients use the databases below it.
pub(crate) const DATABASE: u16 = 2;
const KEYS: usize = 3;
/// The longest pause in milliseconds of each client of a frontend. The last one is often idle when a fault begins.
const PAUSES_MAX: [f64; 3] = [150.0, 600.0, 4_000.0];

/// The acknowledged writes of one key. One whose outcome is unknown may take effect at any time, and so proves nothing.
#[derive(Default)]
struct Writes {
    /// The time at which each value was acknowledged.
    acknowledged: BTreeMap<i64, Duration>,
    /// The latest time at which an acknowledged write was sent. It has replaced all that were acknowledged before.
    replaced_before: Duration,
}

/// Starts the clients, which work until the faults have ended.
pub(crate) fn start(run: &Arc<Run>) {
    let keys = Arc::new(<[Mutex<Writes>; KEYS]>::default());
    for frontend in 0..run.scenario.frontends {
        for pause_max in PAUSES_MAX {
            tokio::spawn(work(run.clone(), keys.clone(), frontend, pause_max));
        }
    }
}

async fn connect(run: &Arc<Run>, frontend: usize) -> Option<Connection> {
    let mut connection = Connection::open(run, frontend).await?;
    connection.call(&format!("SELECT {DATABASE}")).await.is("OK").then_some(connection)
}

async fn work(run: Arc<Run>, keys: Arc<[Mutex<Writes>; KEYS]>, frontend: usize, pause_max: f64) {
    let mut connection = None;
    while !run.calm.is_cancelled() {
        match &mut connection {
            None => connection = connect(&run, frontend).await,
            Some(open) => {
                let nth = within(0..KEYS);
                use_key(&run, open, &format!("cached{nth}"), &keys[nth]).await;
                connection.take_if(|it| it.is_closed());
            }
        }
        sleep(millis(10.0, pause_max)).await;
    }
}

/// Sends one command, and judges its reply. The commands differ in the route that they take through the frontend.
async fn use_key(run: &Run, connection: &mut Connection, key: &str, writes: &Mutex<Writes>) {
    let (value, sent, replaced_before) = (run.unique() as i64, clock::now(), writes.lock().replaced_before);
    let (command, reads, replaces) = match within(0..16) {
        0 | 1 => (format!("SET {key} {value}"), false, true),
        2 => (format!("SET {key} {value} PX 5000 GET"), true, true),
        3 => (format!("GETDEL {key}"), true, true),
        4 => (format!("MGET {key} {key}"), true, false),
        5 => (format!("EVAL return(redis.call('GET',KEYS[1])) 1 {key}"), true, false),
        _ => (format!("GET {key}"), true, false),
    };
    let reply = connection.call(&command).await;
    let Some(found) = reply.numbers() else {
        if !reply.is_trouble() {
            connection.reject(&reply);
        }
        return;
    };
    let mut writes = writes.lock();
    let is_replaced = |value| writes.acknowledged.get(value).is_some_and(|at| *at < replaced_before);
    if reads && found.iter().any(is_replaced) {
        let text = format!("{connection} gave the replaced value {found:?} to `{command}` at {sent:.4?}");
        run.report(Violation::Cache, text);
    }
    if replaces {
        writes.acknowledged.insert(value, clock::now());
        writes.replaced_before = writes.replaced_before.max(sent);
    }
}

/// Waits until some frontend keeps a value in the cache, since one that keeps none would never give a replaced one.
pub(crate) async fn await_hit(run: &Arc<Run>) -> Result<(), String> {
    retry(Instant::now() + RECOVERY_TIME, || async {
        for frontend in 0..run.scenario.frontends {
            let Some(mut connection) = connect(run, frontend).await else { continue };
            let value = run.unique().to_string();
            connection.call(&format!("SET hit {value}")).await;
            if connection.call("GET hit").await == Reply::Text(value) {
                return Ok(());
            }
        }
        Err("no frontend keeps a value in the cache".to_owned())
    })
    .await
}
