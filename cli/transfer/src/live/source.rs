//! Reads keys from a running server, or from all primaries of a Redis Cluster.
//!
//! There is no map of slots. A key is asked for at the node that has listed or changed it, and
//! redirections are followed from there.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use redis::{Cmd, FromRedisValue, Value, cmd};
use tercet_commands::rdb::file::read_dump;
use tercet_common::UnixMillis;
use tercet_formats::Entry;

use super::history::{History, Mark, SECTIONS};
use super::skew::{Skew, has_expiry};
use super::topology::{Topology, redirection};
use crate::client::{Client, Reading, Refusal, Reply, SlotMap, command_calls, info_fields, retry};
use crate::selection::Selection;
use crate::users::{self, Listed};
use crate::{Record, VALUE_BYTES_MAX, keys_bar};

/// The most keys that are requested in one pipeline. The source holds all their replies in memory at once.
pub(super) const WINDOW_KEYS: usize = 250;
const REDIRECTIONS_MAX: usize = 5;

/// A key's entry, or `None` if there is no such key.
pub(crate) type Found = Option<Entry>;

/// The replies to the commands for one key, and the node that gave them.
#[derive(Clone, Default)]
struct Answer {
    node: String,
    replies: Vec<Value>,
}

#[derive(Default)]
pub(crate) struct Source {
    /// The node that the user has named.
    seed: Client,
    clients: HashMap<String, Client>,
    topology: Topology,
    is_cluster: bool,
    /// The map from hash slots to frontends. Present only if the source is a whole Tercet cluster.
    shards: Option<SlotMap>,
    /// The only database to read, or `None` to read all.
    pub(crate) database: Option<u64>,
    /// The keys to read.
    pub(crate) selection: Selection,
    /// Whether the source has PEXPIRETIME. Before Redis 7, an expiry can only be read as a time to live.
    has_expiretime: bool,
    /// Whether the source answers `BLESS GET`, as Redis 8.12 and Tercet do.
    has_bless: bool,
    /// The skew of each node's clock, when it was last read.
    skews: HashMap<String, Skew>,
    /// What the nodes have told about their past. They are asked from the first use of [`Self::history`] on.
    history: Option<History>,
}

impl Source {
    /// Creates a source that consists of the one server of `seed`, even if that belongs to a Redis Cluster.
    pub(crate) fn node(mut seed: Client, database: Option<u64>) -> Self {
        let probe = seed.call::<Value>(cmd("PEXPIRETIME").arg(""));
        let is_redirected = |error: anyhow::Error| error.downcast_ref().is_some_and(is_redirection);
        let topology = Topology { primaries: [seed.address().to_owned()].into(), ..Topology::default() };
        let has_expiretime = probe.map_or_else(is_redirected, |_| true);
        let has_bless = seed.call::<Value>(&ask_blessing(b"")).map_or_else(
            |error| error.downcast_ref().is_some_and(is_missing_key) || is_redirected(error),
            |_| true,
        );
        Self { seed, topology, database, has_expiretime, has_bless, ..Self::default() }
    }

    /// A further client of the node that the user has named.
    pub(crate) fn seed(&self) -> Client {
        self.seed.another()
    }

    /// Creates a source that consists of the server of `seed` or, if that belongs to a Redis Cluster, of all primaries.
    /// Fails if one of them cannot be reached.
    pub(crate) fn whole(mut seed: Client, database: Option<u64>) -> anyhow::Result<Self> {
        let is_cluster = seed.info("default")?.get("cluster_enabled").is_some_and(|enabled| enabled == "1");
        let shards = if seed.is_tercet()? { Some(seed.find_shards()?.clone()) } else { None };
        let mut source = Self { is_cluster, shards, ..Self::node(seed, database) };
        source
            .refresh()
            .context("the nodes of the Redis Cluster cannot be listed; --one-node imports a single node")?;
        for node in source.primaries() {
            let reached = source.client(&node).connection().map(drop);
            reached.context(
                "a primary of the Redis Cluster cannot be reached; --one-node imports a single node",
            )?;
        }
        Ok(source)
    }

    /// Returns a text that is the same whenever these keys are read from this address.
    pub(crate) fn name(&self) -> String {
        format!("{} {:?} {:?}", self.seed.address(), self.database, self.selection.pattern)
    }

    /// Says why only a part of the source is read, if that is so.
    pub(crate) fn limitation(&self) -> Option<&'static str> {
        let of_pattern = self.selection.is_partial().then_some("--match chooses keys");
        self.database.map(|_| "the URL names one database").or(of_pattern)
    }

    pub(super) fn history(&mut self) -> &mut History {
        self.history.get_or_insert_default()
    }

    /// Brings the [history](Self::history) of a node up to date without reading a key. It asks once.
    pub(super) fn probe(&mut self, node: &str) -> anyhow::Result<()> {
        self.history();
        self.pipeline(node, 0, &[], false).map(drop)
    }

    pub(super) fn primaries(&self) -> BTreeSet<String> {
        self.topology.primaries.clone()
    }

    pub(super) fn client(&mut self, node: &str) -> &mut Client {
        self.clients.entry(node.to_owned()).or_insert_with(|| self.seed.at(node))
    }

    /// Whether the source is a Tercet cluster whose shards have moved since the last call. No notification reports the
    /// keys of a shard that moves.
    pub(super) fn have_shards_moved(&mut self) -> anyhow::Result<bool> {
        let Some(known) = &mut self.shards else { return Ok(false) };
        let found = self.seed.find_shards()?;
        self.is_cluster |= found.is_sharded();
        Ok(std::mem::replace(known, found.clone()) != *found)
    }

    /// Asks the first node that answers which primaries there are.
    pub(super) fn refresh(&mut self) -> anyhow::Result<()> {
        if !self.is_cluster {
            return Ok(());
        }
        let mut result = Ok(());
        for node in Vec::from_iter(self.topology.primaries.iter().chain(&self.topology.replicas).cloned()) {
            let nodes = self
                .client(&node)
                .attempt(|connection| connection.call::<String>(cmd("CLUSTER").arg("NODES")));
            // A Tercet with `cluster-enabled` set to `no` is a single server again once its shards are merged.
            if nodes.as_ref().is_err_and(|error| format!("{error:#}").contains("cluster support disabled")) {
                self.is_cluster = false;
                self.topology = Topology { primaries: [node].into(), ..Topology::default() };
                return Ok(());
            }
            result =
                nodes.and_then(|nodes| Topology::parse(&nodes, &node)).map(|found| self.topology = found);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    pub(super) fn key_estimate(&mut self) -> u64 {
        self.primaries().iter().map(|node| self.client(node).key_estimate()).sum()
    }

    /// Returns the databases of a node that are to be read: the one that the user chose, or all that may hold keys.
    pub(super) fn databases(&mut self, node: &str) -> anyhow::Result<Vec<u64>> {
        self.database.map_or_else(|| self.client(node).databases(), |only| Ok(vec![only]))
    }

    /// Returns the databases that may have keys and are not read, because the user chose another. Each comes with its
    /// number of keys, if the source tells that.
    pub(crate) fn other_databases(&mut self) -> BTreeMap<u64, Option<u64>> {
        let mut others = BTreeMap::new();
        let Some(only) = self.database else { return others };
        for node in self.primaries() {
            let client = self.client(&node);
            // The user may lack the right to ask, which is no reason to fail.
            for database in client.databases().unwrap_or_default().into_iter().filter(|it| *it != only) {
                let count = client.call_in::<u64>(database, &cmd("DBSIZE")).ok();
                let sum = others.entry(database).or_insert(Some(0));
                *sum = sum.zip(count).map(|(sum, count)| sum.saturating_add(count));
            }
        }
        others.retain(|_, count| *count != Some(0));
        others
    }

    /// Gives all keys and libraries to `take`, without regard to what changes meanwhile.
    pub(crate) fn read(
        &mut self,
        cluster: &mut Client,
        take: &mut impl FnMut(Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let bar = keys_bar(self.key_estimate());
        for node in self.primaries() {
            for database in self.databases(&node)? {
                for keys in self.client(&node).another().scan_all(database) {
                    let mut keys = keys?;
                    keys.retain(|key| self.selection.has(key));
                    for keys in keys.chunks(WINDOW_KEYS) {
                        self.fetch(Some(&node), database, keys, cluster)?
                            .into_iter()
                            .flatten()
                            .try_for_each(&mut *take)?;
                        bar.inc(keys.len() as u64);
                    }
                }
            }
        }
        ensure!(!self.have_shards_moved()?, "shards of the source have moved meanwhile: run it again");
        self.libraries()?.into_iter().try_for_each(|text| take(Entry::Library(text.into())))
    }

    /// Returns the source texts of the function libraries on all primaries. Each is asked, because a library may have
    /// been loaded on some only. A source with a pattern gives none.
    pub(super) fn libraries(&mut self) -> anyhow::Result<BTreeSet<Vec<u8>>> {
        let mut texts = BTreeSet::new();
        if self.selection.is_partial() {
            return Ok(texts);
        }
        for node in self.primaries() {
            texts.extend(self.client(&node).libraries()?);
        }
        Ok(texts)
    }

    pub(crate) fn users(&mut self) -> anyhow::Result<Vec<Listed>> {
        // Unlike `users::ask`, this fails if the user may not list them.
        self.seed.users()?;
        Ok(retry("the source", || users::ask(&mut self.seed))?.unwrap_or_default())
    }

    /// How often each command has run, by names such as `get` and `client|list`.
    pub(crate) fn command_calls(&mut self) -> anyhow::Result<BTreeMap<String, u64>> {
        let mut all = BTreeMap::new();
        for node in self.primaries() {
            for (name, calls) in command_calls(&self.client(&node).info("commandstats")?) {
                let sum = all.entry(name).or_insert(0);
                *sum = calls.saturating_add(*sum);
            }
        }
        Ok(all)
    }

    /// Reads the current values of `keys`, with their expiry times translated to the clock of `cluster`. `node` is the
    /// node to ask first.
    pub(super) fn fetch(
        &mut self,
        node: Option<&str>,
        database: u64,
        keys: &[Bytes],
        cluster: &mut Client,
    ) -> anyhow::Result<Vec<Found>> {
        let (answers, mut skews) = (self.dump(node, database, keys)?, HashMap::new());
        let translated = |(key, Answer { node, replies })| {
            let mut found = self.found(database, key, replies, cluster)?;
            self.translate(&mut found, node, &mut skews, cluster)?;
            anyhow::Ok(found)
        };
        keys.iter().zip(answers).map(translated).collect()
    }

    /// Reads the current values of `keys` without translating their expiry times, for a source that is `cluster`
    /// itself.
    pub(crate) fn fetch_untranslated(
        &mut self,
        database: u64,
        keys: &[Bytes],
        cluster: &mut Client,
    ) -> anyhow::Result<Vec<Found>> {
        let answers = self.dump(None, database, keys)?;
        keys.iter().zip(answers).map(|(key, it)| self.found(database, key, it.replies, cluster)).collect()
    }

    fn dump(&mut self, node: Option<&str>, database: u64, keys: &[Bytes]) -> anyhow::Result<Vec<Answer>> {
        let (names, has_bless) = (self.dump_commands(), self.has_bless);
        let commands = |key: &[u8]| {
            names.iter().map(|name| on(name, key)).chain(has_bless.then(|| ask_blessing(key))).collect()
        };
        self.ask(node, database, keys, commands)
    }

    /// Translates the expiry times of a key from `node` to the cluster's clock. `skews` has those that were read for
    /// keys of the same request, so that a clock which jumps is noticed at once, for one round trip.
    fn translate(
        &mut self,
        found: &mut Found,
        node: String,
        skews: &mut HashMap<String, Skew>,
        cluster: &mut Client,
    ) -> anyhow::Result<()> {
        if let Some(Entry::Record(record)) = found
            && self.has_expiretime
            && has_expiry(record)
        {
            let skew = skews.get(&node).copied().map_or_else(|| self.skew(&node, cluster), Ok)?;
            skews.insert(node, skew);
            skew.translate_record(record);
        }
        Ok(())
    }

    /// Reads a node's clock, and compares it with the cluster's.
    pub(super) fn skew(&mut self, node: &str, cluster: &mut Client) -> anyhow::Result<Skew> {
        let (known, reading) = match self.skews.get(node).copied() {
            Some(known) => (known, self.read_clock(node)),
            None => (Skew::default(), self.client(node).retry(Reading::take)?),
        };
        let Some(reading) = reading else { return Ok(known) };
        let skew = known.updated(&reading, &cluster.recent_clock()?);
        if skew != known {
            let seconds = -(skew.0 as f64) / 1e3;
            eprintln!(
                "the clock of {node} differs from the cluster's by {seconds:+.1} s; keys keep their time to live"
            );
        }
        self.skews.insert(node.to_owned(), skew);
        Ok(skew)
    }

    /// Reads a node's clock once. Returns `None` if the node does not tell its time or has just failed; the next
    /// request for keys deals with a failure.
    fn read_clock(&mut self, node: &str) -> Option<Reading> {
        self.client(node).attempt(Reading::take).ok().flatten()
    }

    /// Whether an import copies expiry times to the millisecond. It does not if it has to work them out from a clock.
    pub(crate) fn has_exact_expiries(&mut self, cluster: &mut Client) -> anyhow::Result<bool> {
        let theirs = Vec::from_iter(self.primaries().iter().filter_map(|node| self.read_clock(node)));
        let ours = cluster.read_clock()?;
        Ok(self.has_expiretime && theirs.iter().all(|reading| Skew::is_surely_absent(reading, &ours)))
    }

    /// Reads one key in a transaction together with the replication id and offset, which thus say which commands of the
    /// stream the value already includes.
    pub(super) fn fetch_with_offset(
        &mut self,
        node: &str,
        database: u64,
        key: &Bytes,
        cluster: &mut Client,
    ) -> anyhow::Result<(Found, String, u64)> {
        let ([dump, expiry], has_bless) = (self.dump_commands(), self.has_bless);
        let transaction = |key: &[u8]| {
            let commands =
                [cmd("MULTI"), on(dump, key), on(expiry, key), on("INFO", b"replication"), cmd("EXEC")];
            // This comes afterwards, because it fails for a missing key. A BLESS in between does no harm if it is repeated.
            commands.into_iter().chain(has_bless.then(|| ask_blessing(key))).collect()
        };
        let mut answers = self.ask(Some(node), database, std::slice::from_ref(key), transaction)?;
        let Answer { node, mut replies } = answers.pop().unwrap_or_default();
        let blessing = replies.pop_if(|_| has_bless);
        let result = replies.pop().unwrap_or(Value::Nil);
        let (dump, expiry, info): (Value, Value, String) = FromRedisValue::from_redis_value(result)?;
        let mut info = info_fields(&info);
        let mut field = |name| info.remove(name).with_context(|| format!("INFO has no {name}"));
        let (history, offset) = (field("master_replid")?, field("master_repl_offset")?.parse()?);
        let mut found =
            self.found(database, key, [dump, expiry].into_iter().chain(blessing).collect(), cluster)?;
        self.translate(&mut found, node, &mut HashMap::new(), cluster)?;
        Ok((found, history, offset))
    }

    /// Asks a node which keys each command names. The answer is `None` if the command names none, or the node does not
    /// tell.
    pub(super) fn keys_of(
        &mut self,
        node: &str,
        commands: &[(u64, Vec<Bytes>)],
    ) -> anyhow::Result<Vec<Option<Vec<Bytes>>>> {
        let question = |(_, words): &(u64, Vec<Bytes>)| {
            let words = Vec::from_iter(words.iter().map(|word| &word[..]));
            cmd("COMMAND").arg("GETKEYS").arg(words).get_packed_command()
        };
        let questions = Vec::from_iter(commands.iter().map(question));
        let mut answers = Vec::new();
        for window in questions.chunks(WINDOW_KEYS) {
            let replies = self.client(node).retry(|connection| Ok(connection.pipeline(window)?))?;
            answers.extend(replies.into_iter().map(|reply| {
                let keys = Vec::<Vec<u8>>::from_redis_value(reply.ok()?).ok()?;
                (!keys.is_empty()).then(|| keys.into_iter().map(Bytes::from).collect())
            }));
        }
        Ok(answers)
    }

    /// Whether each of the keys exists.
    pub(super) fn has(&mut self, database: u64, keys: &[Bytes]) -> anyhow::Result<Vec<bool>> {
        let answers = self.ask(None, database, keys, |key| vec![on("EXISTS", key)])?;
        Ok(answers.iter().map(|answer| answer.replies != [Value::Int(0)]).collect())
    }

    fn dump_commands(&self) -> [&'static str; 2] {
        ["DUMP", if self.has_expiretime { "PEXPIRETIME" } else { "PTTL" }]
    }

    /// Makes an entry of the replies to [`Self::dump_commands`] and, if the source has it, to `BLESS GET`. A time to live
    /// counts from the time of `cluster`.
    fn found(
        &self,
        database: u64,
        key: &Bytes,
        mut replies: Vec<Value>,
        cluster: &mut Client,
    ) -> anyhow::Result<Found> {
        let is_blessed =
            matches!(replies.pop_if(|_| self.has_bless), Some(Value::Array(flags)) if !flags.is_empty());
        let (payload, expiry): (Option<Vec<u8>>, i64) =
            FromRedisValue::from_redis_value(Value::Array(replies))?;
        // -1: it does not expire. -2: it went away between the two commands.
        let Some(payload) = payload.filter(|_| expiry != -2) else { return Ok(None) };
        let base = if self.has_expiretime { 0 } else { cluster.now()?.0 };
        let (key, expires_at) =
            (key.clone(), (expiry >= 0).then_some(UnixMillis(base.saturating_add(expiry))));
        Ok(Some(match read_dump(&payload, VALUE_BYTES_MAX) {
            Ok(value) => Entry::Record(Box::new(Record { database, key, value, expires_at, is_blessed })),
            Err(error) => Entry::Skipped { database, key, reason: error.to_string() },
        }))
    }

    /// The replies to each key's commands, from the node that has the key.
    fn ask(
        &mut self,
        mut node: Option<&str>,
        database: u64,
        keys: &[Bytes],
        commands: impl Fn(&[u8]) -> Vec<Cmd>,
    ) -> anyhow::Result<Vec<Answer>> {
        let asked = retry("the source", || {
            node = node.filter(|node| self.topology.primaries.contains(*node));
            let first =
                node.or(self.topology.primaries.first().map(String::as_str)).unwrap_or_default().to_owned();
            // The node may have failed over. If no node answers, the first error says why.
            self.ask_from(first, database, keys, &commands).inspect_err(|_| drop(self.refresh()))
        });
        asked.with_context(|| format!("reading keys of {}", self.seed.address()))
    }

    fn ask_from(
        &mut self,
        node: String,
        database: u64,
        keys: &[Bytes],
        commands: &impl Fn(&[u8]) -> Vec<Cmd>,
    ) -> anyhow::Result<Vec<Answer>> {
        let mut answers = vec![Answer::default(); keys.len()];
        // The indexes of keys by their node, and by whether an ASK has led there.
        let mut open = BTreeMap::from([((node, false), Vec::from_iter(0..keys.len()))]);
        for _ in 0..=REDIRECTIONS_MAX {
            for ((node, is_asking), indexes) in std::mem::take(&mut open) {
                let groups = Vec::from_iter(indexes.iter().map(|index| commands(&keys[*index])));
                let replies = self.pipeline(&node, database, &groups, is_asking)?;
                for (index, replies) in indexes.into_iter().zip(replies) {
                    match replies.into_iter().collect() {
                        Ok(replies) => answers[index] = Answer { node: node.clone(), replies },
                        Err(refusal) if is_redirection(&refusal) => {
                            let next =
                                redirection(&refusal.text, &node).ok_or_else(|| anyhow!("{refusal}"))?;
                            open.entry((next, refusal.code == "ASK")).or_default().push(index);
                        }
                        Err(refusal) => return Err(refusal.into()),
                    }
                }
            }
            if open.is_empty() {
                return Ok(answers);
            }
        }
        bail!(Refusal::try_again("the nodes keep redirecting to each other"))
    }

    /// Sends groups of commands to one node in a single pipeline, and returns the replies to each group. With
    /// `is_asking`, each command is preceded by ASKING. The node's [history](Self::history) then covers the replies.
    fn pipeline(
        &mut self,
        node: &str,
        database: u64,
        groups: &[Vec<Cmd>],
        is_asking: bool,
    ) -> anyhow::Result<Vec<Vec<Reply>>> {
        let asking = is_asking.then(|| cmd("ASKING"));
        let commands = groups.iter().flatten().flat_map(|command| asking.iter().chain([command]));
        let sections = if self.history.is_some() { &SECTIONS[..] } else { &[] };
        let infos = Vec::from_iter(sections.iter().map(|section| on("INFO", section.as_bytes())));
        let mut replies = self.client(node).attempt(|connection| {
            connection.select(database)?;
            Ok(connection.pipeline(commands.chain(&infos).map(Cmd::get_packed_command))?)
        })?;
        let infos = replies.split_off(replies.len() - infos.len());
        // BLESS GET fails for a key that has just gone, which is no failure of the source.
        let or_nil = |reply: Reply| {
            reply.or_else(|refusal| if is_missing_key(&refusal) { Ok(Value::Nil) } else { Err(refusal) })
        };
        let mut replies =
            replies.into_iter().map(or_nil).skip(is_asking.into()).step_by(1 + usize::from(is_asking));
        let replies: Vec<Vec<Reply>> =
            groups.iter().map(|group| replies.by_ref().take(group.len()).collect()).collect();
        // A node that only redirects may be a former primary, whose past does not matter.
        let has_answered = replies.is_empty() || replies.iter().any(|group| group.iter().all(Result::is_ok));
        if let Some(history) = self.history.as_mut().filter(|_| has_answered) {
            history.note(node, mark_in(infos)?);
        }
        Ok(replies)
    }
}

/// Reads the replies to INFO for [`SECTIONS`]. A section that the node refuses for good counts as empty.
fn mark_in(replies: Vec<Reply>) -> anyhow::Result<Mark> {
    let mut info = HashMap::new();
    for reply in replies {
        match reply {
            Ok(text) => info.extend(info_fields(&String::from_redis_value(text).unwrap_or_default())),
            Err(refusal) => ensure!(refusal.is_permanent(), refusal),
        }
    }
    // A node learns its history from the file that it loads.
    ensure!(
        info.get("loading").is_none_or(|loading| loading == "0"),
        Refusal::try_again("the source is loading")
    );
    Ok(Mark::of(&info))
}

fn is_redirection(refusal: &Refusal) -> bool {
    refusal.is_moved() || refusal.code == "ASK"
}

fn is_missing_key(refusal: &Refusal) -> bool {
    refusal.text.ends_with("no such key")
}

fn ask_blessing(key: &[u8]) -> Cmd {
    on("BLESS", b"GET").arg(key).clone()
}

fn on(name: &str, key: &[u8]) -> Cmd {
    let mut command = cmd(name);
    command.arg(key);
    command
}
