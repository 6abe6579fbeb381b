//! Clients that read values of over 1 MiB from frontends with memory for only two of them: with MGET, in scripts and in
//! snapshots. Some read slowly, ask for more than fits, or vanish.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tercet_common::body::INLINE_BYTES_MAX;
use tercet_common::memory::{Headroom, MemoryLimits};
use tokio::time::timeout;

use super::connection::{Connection, Reply, call_once, call_owner, spawn_with_timeout};
use crate::os::random::{chance, millis, within};
use crate::run::{Run, Violation};

const VALUE_BYTES: usize = INLINE_BYTES_MAX + 1;
/// The number of values. Any two of them need all the memory.
pub(super) const KEYS: usize = 3;
const ROUNDS_MAX: usize = 2;
/// The least `slow-timeout` within which the simulated network carries a pair.
pub(crate) const SLOW_TIMEOUT_MIN: Duration = Duration::from_secs(6);
/// A Lua script that asks for its second value while it holds the first, and returns the length of both.
const SCRIPT: &str = "local first = redis.call('GET', KEYS[1]) or '' \
    return #first + #(redis.call('GET', ARGV[1]) or '')";

/// The values, by the numbers of their keys. Each begins with enough noise for the archive to store its frame thin.
static VALUES: LazyLock<[String; KEYS]> = LazyLock::new(|| {
    std::array::from_fn(|_| {
        let noise = String::from_iter((0..3_000).map(|_| format!("{:016x}", within(0..u64::MAX))));
        let filling = "-".repeat(VALUE_BYTES - noise.len());
        noise + &filling
    })
});

/// The limits of a frontend that has memory for two of the values.
pub(crate) fn memory_limits() -> MemoryLimits {
    let headroom = Headroom::new(4 * VALUE_BYTES);
    MemoryLimits {
        transit_bytes: 3 * VALUE_BYTES + 4096,
        large_write_bytes: 1,
        headroom,
        ..MemoryLimits::default()
    }
}

/// The ids of the snapshots that clients have opened and not closed.
#[derive(Default)]
pub(crate) struct OpenSnapshots(Mutex<Vec<String>>);

impl OpenSnapshots {
    /// Closes the snapshots that clients have abandoned, which would otherwise stay until they expire.
    pub(super) async fn close(&self, run: &Arc<Run>) {
        let ids = self.0.lock().clone();
        for id in ids {
            for frontend in 0..run.scenario.frontends {
                call_once(run.clone(), frontend, format!("SNAPSHOT END {id}")).await;
            }
        }
    }
}

fn name(key: usize) -> String {
    format!("{{big}}{}", key % KEYS)
}

/// Whether a flush or a swap may have taken the values away. One whose outcome was uncertain may do so at any time.
fn may_be_missing(run: &Run) -> bool {
    run.scenario.clients.flush || run.scenario.clients.swap
}

/// Connects to a frontend that serves the values.
async fn connect(run: &Arc<Run>) -> Result<Connection, String> {
    let open = async |frontend| Connection::open(run, frontend).await.ok_or("there is no connection");
    let mut connection = open(within(0..run.scenario.frontends)).await?;
    match connection.call("EXISTS {big}none").await.moved_to() {
        Some(owner) => Ok(open(owner).await?),
        None => Ok(connection),
    }
}

pub(super) async fn write(run: Arc<Run>, key: usize) -> Result<(), String> {
    set(&run, &name(key), &VALUES[key]).await
}

/// Stores a value that fits beside no other, so that a snapshot cannot read it while it holds another one.
pub(super) async fn write_widest(run: Arc<Run>) -> Result<(), String> {
    set(&run, "{big}widest", &"-".repeat(VALUE_BYTES + 64 * 1024)).await
}

/// Stores a string in pages, as SETRANGE does. The archive and snapshots read such a value in another way than a body.
pub(super) async fn write_paged(run: Arc<Run>) -> Result<(), String> {
    match call_owner(run, format!("SETRANGE {{big}}double {} x", 2 * VALUE_BYTES - 1)).await {
        reply if reply.is(&(2 * VALUE_BYTES).to_string()) => Ok(()),
        reply => Err(format!("a large SETRANGE gave {reply:?}")),
    }
}

async fn set(run: &Arc<Run>, key: &str, value: &str) -> Result<(), String> {
    match connect(run).await?.call(&format!("SET {key} {value}")).await {
        reply if reply.is("OK") => Ok(()),
        reply => Err(format!("a large SET gave {reply:?}")),
    }
}

/// Reads `count` values with one MGET, from the key `first` on. The client takes `pause` for every 64 KiB.
pub(super) async fn read(run: Arc<Run>, first: usize, count: usize, pause: Duration) -> Result<(), String> {
    let (mut connection, keys) = (connect(&run).await?, first..first + count);
    let _slow = connection.read_slowly(pause);
    let command = format!("MGET {}", Vec::from_iter(keys.clone().map(name)).join(" "));
    let values = match connection.call(&command).await {
        Reply::Array(values) => values,
        reply => return Err(format!("`{command}` gave {reply:?}")),
    };
    let is_right = |(found, key): (&Reply, usize)| *found == Reply::Nil || found.is(&VALUES[key % KEYS]);
    if values.len() != count || !values.iter().zip(keys).all(is_right) {
        run.report(Violation::WrongReply, format!("`{command}` gave other bytes than were stored"));
    }
    match values.contains(&Reply::Nil) && !may_be_missing(&run) {
        true => Err("a large value is missing".to_owned()),
        false => Ok(()),
    }
}

/// Reads two values in a script, one after the other, from the key `first` on.
pub(super) async fn read_in_script(run: Arc<Run>, first: usize) -> Result<(), String> {
    let command = format!("EVAL\t{SCRIPT}\t1\t{}\t{}", name(first), name(first + 1));
    match call_owner(run.clone(), command).await {
        Reply::Text(bytes) if bytes == (2 * VALUE_BYTES).to_string() || may_be_missing(&run) => Ok(()),
        reply => Err(format!("a script that reads large values gave {reply:?}")),
    }
}

/// Reads a new snapshot to its end and closes it, or else abandons it after `pages` pages. A snapshot that fails is
/// closed too.
pub(super) async fn read_snapshot(run: Arc<Run>, pages: usize) -> Result<(), String> {
    let mut connection = connect(&run).await?;
    let first = |reply: Reply| {
        if let Reply::Array(items) = &reply
            && let Some(Reply::Text(text)) = items.first()
        {
            return Ok(text.clone());
        }
        Err(format!("a snapshot gave {:?}", reply.shortened()))
    };
    let id = first(connection.call("SNAPSHOT BEGIN SLOTS").await)?;
    run.open_snapshots.0.lock().push(id.clone());
    for page in 0..pages {
        let is_last =
            first(connection.call(&format!("SNAPSHOT READ {id} {page} PARTS")).await).map(|it| it == "1");
        if is_last != Ok(false) {
            connection.call(&format!("SNAPSHOT END {id}")).await;
            return is_last.map(drop);
        }
    }
    Ok(())
}

/// Asks for a pair, and leaves: before the reply has begun, or after reading next to nothing of it for a while.
pub(super) async fn vanish(run: Arc<Run>) {
    let patience = if chance(0.5) { millis(5.0, 50.0) } else { millis(50.0, 1_000.0) };
    _ = timeout(patience, read(run, within(0..KEYS), 2, Duration::from_secs(1))).await;
}

/// Draws the pause of a client that reads a pair at once, or within about a second.
pub(super) fn draw_pause() -> Duration {
    if chance(0.5) { Duration::ZERO } else { millis(1.0, 30.0) }
}

/// Writes the values, and then lets readers, snapshots and clients that vanish compete for them. Faults and flushes may
/// fail any of these.
pub(super) async fn work(run: Arc<Run>) {
    spawn_with_timeout(Duration::from_secs(2), join_all((0..KEYS).map(|key| write(run.clone(), key)))).await;
    for _ in 0..ROUNDS_MAX {
        if run.calm.is_cancelled() {
            return;
        }
        tokio::spawn(vanish(run.clone()));
        tokio::spawn(read_snapshot(run.clone(), within(1..4)));
        tokio::spawn(read_in_script(run.clone(), within(0..KEYS)));
        spawn_with_timeout(millis(200.0, 2_000.0), read(run.clone(), within(0..KEYS), 2, draw_pause())).await;
        run.sleep_until_event(Duration::from_secs(1)).await;
    }
}
