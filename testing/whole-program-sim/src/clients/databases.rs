//! Clients that flush and swap whole databases. A flush or a swap is recorded in the history of every group of keys.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tercet_common::key::hash_slot;
use tokio::time::timeout;

use super::connection::{Connection, Reply, call_once, spawn_with_timeout};
use crate::history::{Entry, TAGS};
use crate::model::Command;
use crate::os::clock;
use crate::os::network::{self, LATENCY_UNIT};
use crate::os::random::{chance, millis, pick, within};
use crate::run::Run;

/// The number of filler keys that are written before a flush. It is more than a flush would delete one by one.
const FILL_KEYS: usize = 1_050;
/// How long a flushing client relies on the slots that a frontend has named in its reply to CLUSTER SLOTS.
const SLOTS_TRUSTED: Duration = Duration::from_millis(300);

pub(super) async fn keep_flushing(run: Arc<Run>) {
    while !run.calm.is_cancelled() {
        if run.scenario.clients.fill {
            spawn_with_timeout(Duration::from_secs(1), fill(run.clone())).await;
        }
        let (run, frontend) = (run.clone(), within(0..run.scenario.frontends));
        let flush = async move {
            let mut connection = Connection::open(&run, frontend).await?;
            let mut known = None;
            // Like a cluster client, it keeps its map of the slots fresh while it waits.
            let refresh = async {
                while !connection.is_closed() {
                    tokio::time::sleep(SLOTS_TRUSTED / 2).await;
                    known = ask_for_slots(&run, frontend).await.map(|slots| (slots, clock::now()));
                }
            };
            tokio::select! {
                () = refresh => {}
                () = run.sleep_until_event(Duration::from_secs(2)) => {}
            }
            // A late flush would take away the large values, which the check of progress is about to store.
            if run.calm.is_cancelled() {
                return None;
            }
            let known = known.filter(|(_, asked)| clock::now() < *asked + SLOTS_TRUSTED);
            let known = known.map(|(slots, asked)| without_moved(&run, frontend, slots, asked));
            run.announce();
            let command = pick(&["FLUSHALL", "FLUSHALL", "FLUSHDB"]);
            Some(flush(&run, &mut connection, command, known).await)
        };
        if spawn_with_timeout(millis(2_500.0, 10_000.0), flush).await.flatten().is_none() {
            tokio::time::sleep(millis(50.0, 1_000.0)).await;
        }
    }
}

type Slots = Vec<RangeInclusive<u16>>;

/// Returns `slots` without the ranges for which the frontend has answered MOVED since `named_at`, the time at which it
/// named them as its own.
fn without_moved(run: &Run, frontend: usize, mut slots: Slots, named_at: Duration) -> Slots {
    let moved_at = run.moved_at.lock();
    slots.retain(|it| {
        moved_at.range((frontend, *it.start())..=(frontend, *it.end())).all(|(_, at)| *at <= named_at)
    });
    slots
}

/// Returns the hash slots that a flush at this frontend covers, according to its `reply` to CLUSTER SLOTS. Returns
/// `None` if the reply is an unexpected error.
fn own_slots(frontend: usize, reply: &Reply) -> Option<Slots> {
    let shards = match reply {
        Reply::Array(shards) => shards,
        reply if reply.is_error("ERR This instance has cluster support disabled") => {
            return Some(vec![0..=u16::MAX]);
        }
        _ => return None,
    };
    let own = |shard: &Reply| {
        let Reply::Array(fields) = shard else { return None };
        let [first, last, nodes @ ..] = &fields[..] else { return None };
        let slot = |field: &Reply| u16::try_from(*field.numbers()?.first()?).ok();
        // Only the standbys of one shard are replicas, and they pass a flush on.
        let is_own = |node: &Reply| matches!(node, Reply::Array(node) if node[0].is(&network::ip(frontend).to_string()));
        nodes.iter().any(is_own).then_some(slot(first)?..=slot(last)?)
    };
    Some(shards.iter().filter_map(own).collect())
}

/// Returns the longest time in which a reply counts as prompt. A reply that takes longer has been held up by more than
/// the network, even if it came through a standby.
fn prompt(run: &Run) -> Duration {
    LATENCY_UNIT * 4 * (run.scenario.latency_units_max + 1)
}

async fn ask_for_slots(run: &Arc<Run>, frontend: usize) -> Option<Slots> {
    let mut connection = Connection::open(run, frontend).await?;
    own_slots(frontend, &timeout(prompt(run), connection.call("CLUSTER SLOTS")).await.ok()?)
}

/// Sends the flush `command`, records it in the history of each group, and returns its reply.
///
/// CLUSTER SLOTS is sent together with the flush, and a flush that answers OK must have emptied the slots which that
/// reply names. If that reply is late, the flush must have emptied `known` instead, the slots that the frontend named
/// just before.
pub(super) async fn flush(
    run: &Run,
    connection: &mut Connection,
    command: &str,
    known: Option<Slots>,
) -> Reply {
    let database = (command == "FLUSHDB").then_some(0);
    let entries = call_on_all_groups(run, &Command::Flush { database, may_spare: true });
    let sent = clock::now();
    connection.send(&["CLUSTER SLOTS", command]).await;
    let named = own_slots(connection.frontend, &connection.reply().await);
    let is_prompt = clock::now() <= sent + prompt(run);
    let was_heard = !run.was_out_of_reach(connection.frontend, sent);
    let covered = if is_prompt { named } else { known.filter(|_| was_heard) }.unwrap_or_default();
    let reply = connection.reply().await;
    for (tag, entry) in TAGS.iter().zip(&entries) {
        let may_spare = !covered.iter().any(|slots| slots.contains(&hash_slot(tag.as_bytes())));
        run.histories.amend(*entry, Command::Flush { database, may_spare });
    }
    settle(run, connection, &entries, &reply);
    reply
}

fn call_on_all_groups(run: &Run, command: &Command) -> Vec<Entry> {
    (0..TAGS.len()).map(|group| run.histories.call(group, command.clone())).collect()
}

fn settle(run: &Run, connection: &Connection, entries: &[Entry], reply: &Reply) {
    match reply {
        Reply::Uncertain => {}
        Reply::Refused(_) => entries.iter().for_each(|entry| run.histories.refuse(*entry)),
        _ if reply.is("OK") => entries.iter().for_each(|entry| run.histories.answer(*entry, Vec::new())),
        _ => connection.reject(reply),
    }
}

/// Writes [`FILL_KEYS`] filler keys into one hash slot, at whichever frontend takes them.
async fn fill(run: Arc<Run>) {
    let tag = pick(&TAGS);
    let command =
        (0..FILL_KEYS).fold("MSET".to_owned(), |command, key| command + &format!(" {{{tag}}}x{key} 1"));
    let reply = call_once(run.clone(), within(0..run.scenario.frontends), command.clone()).await;
    join_all(reply.moved_to().map(|frontend| call_once(run, frontend, command))).await;
}

/// Whether `name` is one of the filler keys that [`fill`] writes, other than the first. Comparisons skip those, because
/// the first can stand for all of them.
pub(crate) fn is_further_filler(name: &str) -> bool {
    name.split_once("}x").is_some_and(|(_, number)| number != "0")
}

pub(super) async fn keep_swapping(run: Arc<Run>) {
    loop {
        run.sleep_until_event(Duration::from_secs(2)).await;
        if run.calm.is_cancelled() {
            return;
        }
        let run = run.clone();
        let swap = async move {
            let mut connection = Connection::open(&run, within(0..run.scenario.frontends)).await?;
            run.announce();
            let entries = call_on_all_groups(&run, &Command::Swap);
            let reply = connection.call(if chance(0.5) { "SWAPDB 0 1" } else { "SWAPDB 1 0" }).await;
            settle(&run, &connection, &entries, &reply);
            Some(())
        };
        spawn_with_timeout(millis(1_000.0, 10_000.0), swap).await;
    }
}
