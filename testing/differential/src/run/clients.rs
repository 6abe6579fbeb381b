//! Several clients that block, wake each other, watch keys and cache them.
//!
//! One client sends at a time, and the next only when both servers have come to rest, so there is
//! one right outcome. Redis says which clients are blocked then; all others must have their replies
//! from Tercet too.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tercet_harness::resp::Reply;

use super::connection::Connection;
use super::{Run, line, words};
use crate::comparison::{INVALIDATED, INVALIDATED_BEFORE};
use crate::generator::Command;

const CLIENTS: usize = 6;
/// The number of pipelines in a round with several clients.
const STEPS: usize = 60;
const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);
const BLOCK_POLL: Duration = Duration::from_micros(200);

/// The grammar of blocking commands. With three lists, the moves soon form chains and circles. The group has a stream
/// of its own, because Tercet invalidates a stream when its groups change.
const BLOCKING: &[&str] = &[
    "BLMOVE <queue> <queue> (LEFT|RIGHT) (LEFT|RIGHT) 0",
    "BLMOVE <queue> <queue> (LEFT|RIGHT) (LEFT|RIGHT) 0",
    "BRPOPLPUSH <queue> <queue> 0",
    "(BLPOP|BRPOP) <queue> [<queue>] 0",
    "BLMPOP 0 2 <queue> <queue> LEFT COUNT 2",
    "(BZPOPMIN <ranking> [<ranking>] 0|BZMPOP 0 1 <ranking> MAX COUNT 2)",
    "(XREAD BLOCK 0 STREAMS <log> $|XREADGROUP GROUP 1 <consumer> COUNT 1 BLOCK 0 STREAMS <jobs> >)",
];
const WRITES: &[&str] = &[
    "(LPUSH|RPUSH) <queue> <member> [<member>]",
    "(LPUSH|RPUSH) <queue> <member>",
    "(LPOP|RPOP) <queue> [9]",
    "DEL {<queue>}",
    "(LMOVE <queue> <queue> LEFT RIGHT|RENAME <queue> <spare>|RENAME <spare> <queue>|LTRIM <queue> 0 1)",
    "(ZADD <ranking> (1|2|3) <member>|ZPOPMIN <ranking> 9)",
    "XADD (<log>|<jobs>) <next-id> 1 <member>",
];
const READS: &[&str] = &["LRANGE <queue> 0 -1", "EXISTS {<queue>}", "ZCARD <ranking>"];
const WATCHES: &[&str] = &["WATCH <queue> [<ranking>]"];

struct Client {
    connection: Connection,
    unanswered: VecDeque<Command>,
    /// Whether the client has tracking on. If so, it sends one command at a time, so that each invalidation has one
    /// right place.
    is_tracking: bool,
}

impl Run {
    pub(super) fn several_clients(&mut self) -> anyhow::Result<bool> {
        let mut clients = Vec::new();
        for number in 0..CLIENTS {
            let (mut connection, is_tracking) = (Connection::open(self)?, number % 2 == 1);
            if is_tracking {
                connection.ask(&[words(&["CLIENT", "TRACKING", "ON"])])?;
            }
            clients.push(Client { connection, unanswered: VecDeque::new(), is_tracking });
        }
        let create = self.generator.command_from(&["XGROUP CREATE <jobs> 1 0 MKSTREAM"]);
        let mut sound = self.same(create)?;
        for _ in 0..STEPS {
            sound = sound
                && self.step(&mut clients).with_context(|| {
                    self.history.iter().map(|command| line(command) + "\n").collect::<String>()
                })?;
        }
        // A client that stayed blocked would take an element from the next round.
        drop(clients);
        wait_until("Redis keeps blocked clients", || Ok(self.blocked_in_redis()?.is_empty()))?;
        self.wait_for_blocked(0)?;
        Ok(sound)
    }

    fn step(&mut self, clients: &mut [Client]) -> anyhow::Result<bool> {
        let idle: Vec<_> = (0..CLIENTS).filter(|at| clients[*at].unanswered.is_empty()).collect();
        let sender = self.generator.pick(&idle);
        let client = &mut clients[sender];
        let commands = self.pipeline(client.is_tracking, idle.len() > 1);
        self.history
            .push([words(&[&format!("client {sender} sends")]), commands.join(&b";".to_vec())].concat());
        // Redis writes replies only after it has run all that arrived in one read.
        client.connection.redis.send(&[vec![words(&["PING"])], commands.clone()].concat())?;
        client.connection.tercet.send(&commands)?;
        client.connection.redis.reply()?;
        client.unanswered.extend(commands);

        let blocked = self.blocked_in_redis()?;
        // Once the sender has its replies, Tercet has run its commands too.
        for at in (sender..CLIENTS).chain(0..sender) {
            let client = &mut clients[at];
            let waiting = usize::from(blocked.contains(&client.connection.id_in_redis));
            while client.unanswered.len() > waiting
                && let Some(command) = client.unanswered.pop_front()
            {
                let replies = client
                    .connection
                    .replies()
                    .with_context(|| format!("client {at}: {}", line(&command)))?;
                let invalidated = client.connection.take_invalidated();
                self.report.unblocked += u64::from(at != sender);
                if !self.compare(command.clone(), &replies)?
                    || !self.compare_effect(INVALIDATED_BEFORE, &command, &invalidated)
                {
                    return Ok(false);
                }
            }
        }
        self.wait_for_blocked(blocked.len())?;
        for (at, client) in clients
            .iter_mut()
            .enumerate()
            .filter(|(_, client)| client.is_tracking && client.unanswered.is_empty())
        {
            client.connection.ask(&[words(&["PING"])])?;
            if !self.compare_effect(
                INVALIDATED,
                &words(&[&format!("client {at}")]),
                &client.connection.take_invalidated(),
            ) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Draws a pipeline for one client, in which only the last command may block.
    fn pipeline(&mut self, is_tracking: bool, may_block: bool) -> Vec<Command> {
        let kind = self.generator.below(10);
        // Redis 7.0 tracks the keys that a script declares instead of those that it reads, and
        // invalidates at other moments for a blocked client.
        let may_script = self.is_7_2 || !is_tracking;
        let may_block = may_block && may_script;
        let mut draw = |lines| self.generator.command_from(lines);
        let in_script = |command| {
            [words(&["EVAL", "return redis.pcall(unpack(ARGV))", "1", "queue:1"]), command].concat()
        };
        match (kind, is_tracking) {
            (0, false) if may_block => vec![draw(WRITES), draw(BLOCKING)],
            (0..3, _) if may_block => vec![draw(BLOCKING)],
            (3, true) if may_script => vec![in_script(draw(READS))],
            (3..7, true) => vec![draw(READS)],
            (3, false) => vec![draw(WATCHES)],
            (4 | 5, false) => vec![words(&["MULTI"]), draw(WRITES), draw(WRITES), words(&["EXEC"])],
            (6 | 7, false) => vec![draw(WRITES), draw(WRITES), draw(READS)],
            (8, _) if may_script => vec![in_script(draw(WRITES))],
            _ => vec![draw(WRITES)],
        }
    }

    /// Returns the ids of the clients that Redis lists as blocked.
    fn blocked_in_redis(&mut self) -> anyhow::Result<Vec<i64>> {
        let list = text(self.redis.call(&["CLIENT", "LIST"])?);
        let id = |line: &str| {
            let field = |name| line.split(' ').find_map(|field| field.strip_prefix(name));
            if field("flags=")?.contains('b') { field("id=")?.parse().ok() } else { None }
        };
        Ok(list.lines().filter_map(id).collect())
    }

    fn wait_for_blocked(&mut self, count: usize) -> anyhow::Result<()> {
        let expected = format!("blocked_clients:{count}");
        wait_until(&format!("Tercet does not show {expected}"), || {
            Ok(text(self.tercet.call(&["INFO", "clients"])?).lines().any(|line| line == expected))
        })
    }
}

/// Polls until `is_done` holds, or fails with the message `failure`. Polling is needed because no reply tells that a
/// client has started or stopped waiting.
fn wait_until(failure: &str, mut is_done: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let started = Instant::now();
    while !is_done()? {
        ensure!(started.elapsed() < BLOCK_TIMEOUT, "{failure}");
        std::thread::sleep(BLOCK_POLL);
    }
    Ok(())
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Bulk(text) | Reply::Verbatim(text) => String::from_utf8_lossy(&text).into_owned(),
        other => other.to_string(),
    }
}
