//! Runs the comparison: draws random commands, sends them to Redis and to Tercet, and compares the replies. It works in
//! rounds, each of which ends with a comparison of the stored data.

mod batch;
mod clients;
mod connection;
mod observer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use tercet_commands::Flag;
use tercet_harness::peer::Peer;
use tercet_harness::redis::Redis;
use tercet_harness::resp::{Reply, shown};
use tercet_session::command::table::TABLE;

use self::connection::Connection;
use crate::comparison::Exchange;
use crate::differences::{self, newer};
use crate::generator::{COLLECTIONS, Command, Generator, KEYS, SECLUDED};
use crate::tercet::{Engine, Tercet, connect_to_empty};

/// The value limit of the in-process Tercet and its Redis. It is the lowest that Redis accepts.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// The number of commands in a round. After each round, the databases in use are compared and emptied.
const ROUND: u64 = 300;
/// The number of unexplained differences after which a run ends.
const DIFFERENCES_MAX: usize = 50;
/// The number of earlier commands that are shown with one whose replies differ.
const HISTORY_SHOWN: usize = 15;
/// The most characters of a command or a reply that a report shows.
const CHARACTERS_SHOWN: usize = 2_000;
/// One pipeline in this many is replaced by a check that a key with a very short time to live expires.
const EXPIRY_ONE_IN: u32 = 400;
/// The inverse of the chance that a pipeline ends after any one command.
const PIPELINE_ENDS_ONE_IN: u32 = 4;
/// One pipeline in this many is sent as a transaction instead, and about as many as a script.
const BATCH_ONE_IN: u32 = 8;
/// One pipeline in this many is replaced by a single command whose keys a second client watches and tracks.
const OBSERVED_ONE_IN: u32 = 5;
/// The number of rounds from one with several clients to the next. Like [`LARGE_EVERY`], it is coprime to the number of
/// groups in the grammar.
const CLIENTS_EVERY: u64 = 6;
const LARGE_EVERY: u64 = 13;
const DATABASES: u16 = 16;
/// The databases in one of which each round runs. COPY and MOVE name the first two.
const USED_DATABASES: [u16; 3] = [0, 1, 9];
/// A command that clears `errno` in Redis. Redis's SORT checks `errno` without clearing it, and so fails after any
/// command with a number that was out of range. Parsing a valid number clears it.
const CLEAR_ERRNO: &[&str] = &["ZADD", "no such key", "XX", "1.5", "member"];
/// One round in this many ends with a comparison of all databases, and with FLUSHALL.
const FLUSH_ONE_IN: u32 = 10;
/// How long to wait for a key to expire. It exceeds the longest time to live that [`Run::expire`] sets.
const EXPIRY_WAIT: Duration = Duration::from_millis(20);
/// The most times that a cluster is asked for its key count, while that does not yet include the latest writes.
const COUNTS_MAX: usize = 100;
const COUNT_PAUSE: Duration = Duration::from_millis(20);
/// A scan of a few keys that takes more calls than this is assumed to loop forever.
const SCAN_CALLS_MAX: usize = 10_000;

#[derive(Debug, Clone)]
pub struct Options {
    pub commands: u64,
    pub seed: u64,
    /// The address of a running Tercet without keys. With `None`, the run starts one over an in-memory engine.
    pub tercet: Option<SocketAddr>,
    /// The engine of the Tercet that the run starts.
    pub engine: Engine,
}

/// The results of a run. Its `Display` is a table for people.
#[derive(Debug, Default)]
pub struct Report {
    pub commands: u64,
    pub errors: u64,
    /// The number of blocked commands that another client woke.
    pub unblocked: u64,
    pub by_name: BTreeMap<String, u64>,
    /// How often each deliberate difference was met.
    pub deliberate: BTreeMap<&'static str, u64>,
    /// A description of each difference that no deliberate one explains.
    pub differences: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { commands, errors, unblocked, by_name, deliberate, differences } = self;
        for difference in differences {
            writeln!(f, "{difference}")?;
        }
        let rarest = by_name.iter().min_by_key(|(_, count)| **count);
        let (name, count) = rarest.map_or(("", 0), |(name, count)| (name.as_str(), *count));
        writeln!(
            f,
            "commands             {commands} of {} names, the rarest {name}: {count}",
            by_name.len()
        )?;
        writeln!(f, "answered by an error {errors}")?;
        writeln!(f, "blocked and woken    {unblocked}")?;
        writeln!(f, "different            {}", differences.len())?;
        writeln!(f, "different on purpose {}", deliberate.values().sum::<u64>())?;
        for difference in differences::DELIBERATE.iter().chain(differences::SINCE_7_2).chain(newer::AFTER_7_2)
        {
            let Some(count) = deliberate.get(difference.about) else { continue };
            writeln!(f, "  {count:8}  {}: {}", difference.about, difference.reason)?;
        }
        Ok(())
    }
}

/// Runs the comparison of Tercet with a private Redis, and returns its report. Blocks the calling thread.
pub fn run(options: &Options) -> anyhow::Result<Report> {
    let own = match options.tercet {
        None => Some(Tercet::start(options.engine, VALUE_BYTES_MAX)?),
        Some(_) => None,
    };
    let address = options.tercet.or(own.as_ref().map(|own| own.address)).context("one of them is there")?;
    let mut tercet = connect_to_empty(address)?;
    let value_bytes_max = limit(&mut tercet)?;
    let server = Redis::start(&["--proto-max-bulk-len", &value_bytes_max.to_string()])?;
    let mut redis = server.connect()?;
    let Reply::Array(known) = redis.call(&["COMMAND", "LIST"])? else {
        anyhow::bail!("the comparison needs Redis 7.0 or newer")
    };
    let knows = |name: &str| known.contains(&Reply::Bulk(name.into()));
    let mut run = Run {
        is_7_2: knows("waitaof"),
        is_newer: knows("hexpire"),
        generator: Generator::new(options.seed, value_bytes_max, knows),
        addresses: [server.address, address],
        database: 0,
        rounds: 0,
        known: known.into_iter().collect(),
        redis,
        tercet,
        counts_max: if own.is_some() { 1 } else { COUNTS_MAX },
        history: Vec::new(),
        report: Report::default(),
    };
    while run.report.commands < options.commands && run.report.differences.len() < DIFFERENCES_MAX {
        if let Err(error) = run.round(options.commands) {
            // A missing reply leaves the connections out of step.
            run.report.differences.push(format!("{error:#}\n"));
            break;
        }
    }
    Ok(run.report)
}

fn limit(tercet: &mut Peer) -> anyhow::Result<usize> {
    let reply = tercet.call(&["CONFIG", "GET", "proto-max-bulk-len"])?;
    let text = match &reply {
        Reply::Array(pair) => match pair.as_slice() {
            [_, Reply::Bulk(text)] => std::str::from_utf8(text).ok(),
            _ => None,
        },
        _ => None,
    };
    text.and_then(|text| text.parse().ok()).with_context(|| format!("no limit of values: {reply}"))
}

/// How the replies of Tercet and Redis to one command compare.
enum Agreement {
    Equal,
    Deliberate,
    Different,
}

struct Run {
    generator: Generator,
    /// The names of the commands that this Redis has.
    known: BTreeSet<Reply>,
    is_7_2: bool,
    /// Whether the reference server is Redis 7.4 or later, or Valkey 9.
    is_newer: bool,
    /// The addresses of Redis and of Tercet, in this order.
    addresses: [SocketAddr; 2],
    /// The number of the database in which the current round runs.
    database: u16,
    rounds: u64,
    redis: Peer,
    tercet: Peer,
    /// The most times that DBSIZE is sent until both stores give the same count.
    counts_max: usize,
    /// The commands of the current round so far, from which a report shows those that led to a difference.
    history: Vec<Command>,
    report: Report,
}

impl Run {
    /// Runs one round: sends random commands to both stores, which begin empty, and then compares and deletes their
    /// data. A round with one client ends early when the run has compared `commands_max` commands.
    fn round(&mut self, commands_max: u64) -> anyhow::Result<()> {
        let until = commands_max.min(self.report.commands + ROUND);
        self.rounds += 1;
        self.generator.next_round();
        let hello = words(&["HELLO", if self.generator.one_in(3) { "3" } else { "2" }]);
        self.ask(&hello, &hello)?;
        self.database = self.generator.pick(&USED_DATABASES);
        self.select(self.database)?;
        let sound = match self.rounds.is_multiple_of(CLIENTS_EVERY) {
            true => self.several_clients()?,
            false => self.one_client(until)?,
        };
        // A key that has strayed into another database stays there until all of them are compared.
        let is_thorough = self.report.commands >= commands_max || self.generator.one_in(FLUSH_ONE_IN);
        let databases = if is_thorough { (0..DATABASES).collect() } else { USED_DATABASES.to_vec() };
        for database in databases {
            self.select(database)?;
            if sound || !USED_DATABASES.contains(&database) {
                self.compare_database()?;
            }
            if !is_thorough {
                self.empty_database()?;
            }
        }
        if is_thorough {
            let commands =
                [&["FLUSHALL"][..], &["FLUSHALL", "ASYNC"], &["FLUSHDB", "SYNC"], &["FLUSHDB", "NOW"]];
            for command in commands {
                self.same(words(command))?;
            }
        }
        self.history.clear();
        Ok(())
    }

    /// Sends random commands of all kinds from one client, until the run has compared `until` commands in all. Returns
    /// `false` if the stores may have diverged.
    fn one_client(&mut self, until: u64) -> anyhow::Result<bool> {
        let mut observer = Connection::open(self)?;
        let mut sound = true;
        if self.rounds % LARGE_EVERY == 2 {
            let commands = self.generator.large_values();
            sound = self.pipelined(commands)?;
        }
        while sound && self.report.commands < until {
            sound = if self.generator.one_in(OBSERVED_ONE_IN) {
                self.observed(&mut observer)?
            } else {
                self.some()?
            };
        }
        Ok(sound)
    }

    fn select(&mut self, database: u16) -> anyhow::Result<()> {
        self.same(words(&["SELECT", &database.to_string()])).map(drop)
    }

    /// Sends and compares one random pipeline, transaction, script or expiry. Returns `false` if the stores may hold
    /// different data afterwards.
    fn some(&mut self) -> anyhow::Result<bool> {
        if self.generator.one_in(EXPIRY_ONE_IN) {
            return self.expire();
        }
        if self.generator.one_in(BATCH_ONE_IN) {
            return self.transaction();
        }
        if self.generator.one_in(BATCH_ONE_IN) {
            return self.script();
        }
        let mut pipelined = Vec::new();
        loop {
            let command = self.draw(|name| !blocks(name));
            let name = command[0].to_ascii_lowercase();
            if !takes_steps(&name) && !name.starts_with(b"sort") {
                pipelined.push(command);
                if self.generator.one_in(PIPELINE_ENDS_ONE_IN) {
                    return self.pipelined(pipelined);
                }
                continue;
            }
            if !self.pipelined(pipelined)? {
                return Ok(false);
            }
            return match &*name {
                b"scan" => self.scan(command, 1, 1),
                b"sscan" => self.scan(command, 2, 1),
                b"zscan" if command.iter().any(|word| word.eq_ignore_ascii_case(b"noscores")) => {
                    self.scan(command, 2, 1)
                }
                b"hscan" | b"zscan" => self.scan(command, 2, 2),
                b"sort" | b"sort_ro" => self.sort(command),
                b"spop" => self.pop(command),
                b"dump" => self.dump(command),
                _ => self.count(command),
            };
        }
    }

    /// Draws a random command that this Redis knows, and for which `is_wanted` is true. `is_wanted` gets the command's
    /// name in lower case.
    fn draw(&mut self, is_wanted: impl Fn(&[u8]) -> bool) -> Command {
        loop {
            let command = self.generator.command();
            let name = command[0].to_ascii_lowercase();
            if is_wanted(&name) && self.known.contains(&Reply::Bulk(name)) {
                return command;
            }
        }
    }

    /// Sends all commands to both stores before reading any reply, and compares the replies up to the first difference.
    /// Returns `false` if the stores may have diverged.
    fn pipelined(&mut self, commands: Vec<Command>) -> anyhow::Result<bool> {
        for command in &commands {
            self.redis.send(command).context("sending to Redis")?;
            self.tercet.send(command).context("sending to Tercet")?;
        }
        let mut sound = true;
        for command in commands {
            let replies = self.replies(&command)?;
            sound = sound && self.compare(command, &replies)?;
        }
        Ok(sound)
    }

    /// Sends a command to both stores and compares their replies. Returns `false` if the stores may have diverged.
    fn same(&mut self, command: Command) -> anyhow::Result<bool> {
        let replies = self.ask(&command, &command)?;
        self.compare(command, &replies)
    }

    fn ask(&mut self, to_redis: &[Vec<u8>], to_tercet: &[Vec<u8>]) -> anyhow::Result<(Reply, Reply)> {
        self.redis.send(to_redis).context("sending to Redis")?;
        self.tercet.send(to_tercet).context("sending to Tercet")?;
        self.replies(to_redis)
    }

    fn replies(&mut self, command: &[Vec<u8>]) -> anyhow::Result<(Reply, Reply)> {
        let redis = self.redis.reply().with_context(|| format!("Redis's reply to {}", line(command)))?;
        let tercet = self.tercet.reply().with_context(|| format!("Tercet's reply to {}", line(command)))?;
        Ok((redis, tercet))
    }

    fn compare(&mut self, command: Command, (redis, tercet): &(Reply, Reply)) -> anyhow::Result<bool> {
        let exchange = Exchange { command: &command, redis, tercet };
        self.report.commands += 1;
        *self.report.by_name.entry(exchange.name()).or_default() += 1;
        self.report.errors += u64::from(matches!(redis, Reply::Error(_)));
        let sound = match self.judge(&exchange) {
            Agreement::Equal => true,
            // A command that only reads leaves the stores equal.
            Agreement::Deliberate => {
                TABLE.find(&command[0]).is_some_and(|entry| entry.has(Flag::ReadOnly))
                    || matches!(&*exchange.name(), "object" | "memory" | "xinfo")
            }
            Agreement::Different => false,
        };
        self.history.push(command);
        Ok(sound)
    }

    /// Compares the effect that a command had on a second client of each store, such as an aborted EXEC or an
    /// invalidation. `effect` is its label in reports. Returns false if the two differ without an excuse.
    fn compare_effect(&mut self, effect: &str, command: &Command, (redis, tercet): &(Reply, Reply)) -> bool {
        let command = [&words(&[effect])[..], command].concat();
        !matches!(self.judge(&Exchange { command: &command, redis, tercet }), Agreement::Different)
    }

    /// Decides whether both replies of an exchange are equal, differ deliberately, or differ without an excuse, and
    /// records any difference in the report.
    fn judge(&mut self, exchange: &Exchange<'_>) -> Agreement {
        let explain = if self.is_7_2 { differences::deliberate } else { differences::explanation };
        if exchange.is_equal() {
            return Agreement::Equal;
        }
        let is_newer = self.is_newer;
        if let Some(difference) =
            explain(exchange).or_else(|| newer::explanation(exchange).filter(|_| is_newer))
        {
            *self.report.deliberate.entry(difference.about).or_default() += 1;
            return Agreement::Deliberate;
        }
        let [redis, tercet] = [exchange.redis, exchange.tercet].map(Reply::to_string);
        self.differ(
            exchange.command,
            &format!("Redis:  {redis:.CHARACTERS_SHOWN$}\n  Tercet: {tercet:.CHARACTERS_SHOWN$}"),
        );
        Agreement::Different
    }

    fn differ(&mut self, command: &[Vec<u8>], what: &str) {
        // Show the earlier commands on the same keys.
        let keys: BTreeSet<&[u8]> =
            command.iter().map(Vec::as_slice).filter(|word| all_keys().any(|key| key == *word)).collect();
        let related = self
            .history
            .iter()
            .rev()
            .filter(|earlier| keys.is_empty() || earlier.iter().any(|w| keys.contains(w.as_slice())));
        let mut before: Vec<String> = related.take(HISTORY_SHOWN).map(|earlier| line(earlier)).collect();
        before.reverse();
        let before = before.iter().map(|line| format!("    {line}\n")).collect::<String>();
        let command = line(command);
        self.report.differences.push(format!("{before}  ▶ {command}\n  {what}\n"));
    }

    /// Gives a key a very short TTL and checks that it expires.
    fn expire(&mut self) -> anyhow::Result<bool> {
        let key = self.generator.key();
        let sound =
            self.same(vec![b"SET".to_vec(), key.clone(), b"v".to_vec(), b"PX".to_vec(), b"5".to_vec()])?;
        // No event says that a key has expired.
        std::thread::sleep(EXPIRY_WAIT);
        Ok(sound && self.same(vec![b"GET".to_vec(), key])?)
    }

    /// Compares the replies to DBSIZE, and asks again for a while if they differ. In a cluster, one replica counts each
    /// partition, and it may briefly lag a write.
    fn count(&mut self, command: Command) -> anyhow::Result<bool> {
        // Redis counts expired keys until it meets them, and a scan meets all.
        self.redis.call(&["SCAN", "0", "COUNT", "1000"])?;
        let mut counts = self.ask(&command, &command)?;
        for _ in 1..self.counts_max {
            if counts.0 == counts.1 {
                break;
            }
            std::thread::sleep(COUNT_PAUSE);
            counts = self.ask(&command, &command)?;
        }
        self.compare(command, &counts)
    }

    /// Runs a scan to its end on both stores, and compares the elements regardless of their order and pages. The cursor
    /// is argument `cursor_at`, and an element takes `width` items of a page.
    fn scan(&mut self, command: Command, cursor_at: usize, width: usize) -> anyhow::Result<bool> {
        let first = self.ask(&command, &command)?;
        let (Reply::Array(_), Reply::Array(_)) = &first else { return self.compare(command, &first) };
        if command[cursor_at] != b"0" {
            // Cursors mean nothing to the other store.
            return Ok(true);
        }
        let whole = (
            scan_on(&mut self.redis, &command, cursor_at, width, first.0)?,
            scan_on(&mut self.tercet, &command, cursor_at, width, first.1)?,
        );
        self.compare(command, &whole)
    }

    /// Compares a command that may be SORT, like [`Self::same`], after clearing Redis's `errno`.
    fn sort(&mut self, command: Command) -> anyhow::Result<bool> {
        self.redis.call(CLEAR_ERRNO)?;
        self.same(command)
    }

    /// Compares an SPOP. It chooses at random, so afterwards all popped members are removed from both stores, which
    /// makes them equal again.
    fn pop(&mut self, command: Command) -> anyhow::Result<bool> {
        let popped = self.ask(&command, &command)?;
        let sound = self.compare(command.clone(), &popped)?;
        let members = [bulks(popped.0), bulks(popped.1)].concat();
        if !sound || members.is_empty() {
            return Ok(sound);
        }
        self.same([vec![b"SREM".to_vec(), command[1].clone()], members].concat())
    }

    /// Compares a DUMP, and checks that each store restores the other's payload to the same value.
    fn dump(&mut self, command: Command) -> anyhow::Result<bool> {
        let payloads = self.ask(&command, &command)?;
        let sound = self.compare(command, &payloads)?;
        let (Reply::Bulk(from_redis), Reply::Bulk(from_tercet)) = payloads else { return Ok(sound) };
        let key = self.generator.key();
        let restore =
            |payload| vec![b"RESTORE".to_vec(), key.clone(), b"0".to_vec(), payload, b"REPLACE".to_vec()];
        let (to_redis, to_tercet) = (restore(from_tercet), restore(from_redis));
        let replies = self.ask(&to_redis, &to_tercet)?;
        Ok(sound && self.compare(to_redis, &replies)? && self.compare_key(&key)?)
    }

    fn compare_database(&mut self) -> anyhow::Result<bool> {
        let mut sound = self.same(words(&["KEYS", "*"]))?;
        for key in bulks(self.redis.call(&["KEYS", "*"])?) {
            sound &= self.compare_key(&key)?;
        }
        Ok(sound)
    }

    /// Compares the whole value of a key, and its expiry, between both stores. Returns `false` if they may differ.
    fn compare_key(&mut self, key: &[u8]) -> anyhow::Result<bool> {
        let read = match &*self.redis.call(&[&b"TYPE"[..], key])?.to_string() {
            "hash" => "HGETALL ?",
            "list" => "LRANGE ? 0 -1",
            "set" => "SMEMBERS ?",
            "zset" => "ZRANGE ? 0 -1 WITHSCORES",
            "stream" => "XINFO STREAM ? FULL COUNT 0",
            _ => "GET ?",
        };
        let filled = |line: &str| {
            line.split(' ').map(|word| if word == "?" { key.into() } else { word.into() }).collect()
        };
        Ok(self.same(filled(read))? && self.same(filled("PEXPIRETIME ?"))?)
    }

    fn empty_database(&mut self) -> anyhow::Result<()> {
        for peer in [&mut self.redis, &mut self.tercet] {
            let keys = match peer.call(&["KEYS", "*"])? {
                Reply::Array(keys) => keys,
                other => anyhow::bail!("KEYS * was answered by {other}"),
            };
            let mut del = words(&["DEL"]);
            del.extend(keys.into_iter().filter_map(|key| match key {
                Reply::Bulk(key) => Some(key),
                _ => None,
            }));
            if del.len() > 1 {
                peer.call(&del)?;
            }
        }
        Ok(())
    }
}

/// Continues a scan from its `first` page to its end, and returns the elements that it found, sorted and each once. The
/// cursor is argument `cursor_at`, and an element takes `width` items of a page.
fn scan_on(
    peer: &mut Peer,
    command: &[Vec<u8>],
    cursor_at: usize,
    width: usize,
    first: Reply,
) -> anyhow::Result<Reply> {
    let (mut members, mut page) = (BTreeSet::new(), first);
    for _ in 0..SCAN_CALLS_MAX {
        let Reply::Array(parts) = page else { anyhow::bail!("a scan went wrong half way: {page}") };
        let [Reply::Bulk(cursor), Reply::Array(keys)] = parts.as_slice() else {
            anyhow::bail!("no page of a scan")
        };
        members.extend(keys.chunks(width).map(|element| Reply::Array(element.to_vec())));
        if cursor == b"0" {
            return Ok(Reply::Array(members.into_iter().collect()));
        }
        let mut next = command.to_vec();
        next[cursor_at].clone_from(cursor);
        page = peer.call(&next)?;
    }
    anyhow::bail!("a scan does not end")
}

/// Whether checking this command takes further commands, so that it cannot be sent together with others.
fn takes_steps(name: &[u8]) -> bool {
    name.ends_with(b"scan") || matches!(name, b"dump" | b"dbsize" | b"spop")
}

/// Whether this is a blocking command on a list or sorted set. Random rounds send those only in transactions and
/// scripts, where they do not wait.
fn blocks(name: &[u8]) -> bool {
    matches!(name, [b'b', b'l' | b'r' | b'z', ..])
}

fn all_keys() -> impl Iterator<Item = &'static [u8]> {
    KEYS.iter().copied().chain(COLLECTIONS.iter().chain(SECLUDED).map(|key| key.as_bytes()))
}

fn bulks(reply: Reply) -> Vec<Vec<u8>> {
    match reply {
        Reply::Bulk(bytes) => vec![bytes],
        Reply::Array(items) | Reply::Set(items) => items.into_iter().flat_map(bulks).collect(),
        _ => Vec::new(),
    }
}

fn words(words: &[&str]) -> Command {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

fn line(command: &[Vec<u8>]) -> String {
    format!("{:.CHARACTERS_SHOWN$}", command.iter().map(|word| shown(word)).collect::<Vec<_>>().join(" "))
}
