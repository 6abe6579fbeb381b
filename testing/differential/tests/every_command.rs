//! Sends an example of every command to both Redis and Tercet, and compares replies, errors, descriptions and
//! permissions. The random runs go deeper into fewer commands.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod events;
mod watches;

use std::collections::BTreeSet;

use tercet_commands::Flag;
use tercet_differential::comparison::Exchange;
use tercet_differential::differences;
use tercet_differential::examples::{BLOCKING, DATA, KEYS, SERVER, words};
use tercet_differential::tercet::{Engine, Tercet};
use tercet_harness::peer::Peer;
use tercet_harness::redis::Redis;
use tercet_harness::resp::{Reply, shown};
use tercet_harness::tools::skip_without;
use tercet_session::command::table::TABLE;

const VALUE_BYTES_MAX: usize = 1024 * 1024;

struct Both {
    redis: Peer,
    tercet: Peer,
    servers: (Redis, Tercet),
}

impl Both {
    fn start() -> Option<Self> {
        Self::start_over(Engine::Durable)
    }

    /// Starts a pair for each engine in turn, or none if Redis is not installed.
    fn over_each_engine() -> impl Iterator<Item = Self> {
        Engine::ALL.into_iter().filter_map(|engine| {
            println!("comparing the engine {engine:?}");
            Self::start_over(engine)
        })
    }

    fn start_over(engine: Engine) -> Option<Self> {
        if skip_without("redis-server") {
            return None;
        }
        let redis = Redis::start(&["--proto-max-bulk-len", &VALUE_BYTES_MAX.to_string()]).unwrap();
        let tercet = Tercet::start(engine, VALUE_BYTES_MAX).unwrap();
        let (to_redis, to_tercet) = (redis.connect().unwrap(), Peer::tcp(tercet.address).unwrap());
        Some(Self { redis: to_redis, tercet: to_tercet, servers: (redis, tercet) })
    }

    fn ask(&mut self, command: &[Vec<u8>]) -> (Reply, Reply) {
        (self.redis.call(command).unwrap(), self.tercet.call(command).unwrap())
    }

    /// Sends all commands to both servers before reading anything, and returns the pairs of replies, Redis's first.
    fn ask_all(&mut self, commands: &[Vec<Vec<u8>>]) -> Vec<(Reply, Reply)> {
        for command in commands {
            self.redis.send(command).unwrap();
            self.tercet.send(command).unwrap();
        }
        commands.iter().map(|_| (self.redis.reply().unwrap(), self.tercet.reply().unwrap())).collect()
    }

    /// Resets both servers to hold the keys of the examples and nothing else.
    fn refill(&mut self) {
        let lines = ["FLUSHALL"].iter().chain(KEYS).map(|line| words(line)).collect::<Vec<_>>();
        for (line, (redis, tercet)) in lines.iter().zip(self.ask_all(&lines)) {
            assert!(!matches!(redis, Reply::Error(_)) && redis == tercet, "{line:?}: {redis}, {tercet}");
        }
    }
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.clone(),
        Reply::Bulk(bytes) => String::from_utf8(bytes.clone()).unwrap(),
        other => panic!("no text: {other}"),
    }
}

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        other => panic!("no array: {other}"),
    }
}

/// Parses one command's entry in the reply to COMMAND INFO into the properties that are compared, each as a name and
/// its value as text. Returns `None` if the server does not know the command.
fn row(reply: &Reply) -> Option<Vec<(&'static str, String)>> {
    let Reply::Array(fields) = reply else { return None };
    let set = |at: usize| items(&fields[at]).iter().map(text).collect::<BTreeSet<_>>();
    let mut row = vec![("arity", fields[1].to_string()), ("flags", format!("{:?}", set(2)))];
    row.push(("keys", format!("{} {} {}", fields[3], fields[4], fields[5])));
    row.push(("categories", format!("{:?}", set(6))));
    // The tips, which tell clients of a Redis Cluster which shards to ask, are not compared here.
    row.push(("key specifications", fields[8].to_string()));
    Some(row)
}

/// The commands and properties in which Tercet's COMMAND INFO follows Redis 7.2 instead of 7.0.
const NEWER: [(&str, &str); 4] = [
    ("command|getkeys", "arity"),
    ("command|getkeysandflags", "arity"),
    ("zrank", "arity"),
    ("zrevrank", "arity"),
];

#[test]
fn commands_are_described_as_by_redis() {
    let Some(mut both) = Both::start() else { return };
    let listed = both.tercet.call(&["COMMAND", "LIST", "FILTERBY", "PATTERN", "*"]).unwrap();
    let (mut wrong, mut compared) = (Vec::new(), BTreeSet::new());
    for name in items(&listed).iter().map(text) {
        let (redis, tercet) = both.ask(&words(&format!("COMMAND INFO {name}")));
        // One that Redis does not know is newer.
        let Some(theirs) = row(&items(&redis)[0]) else { continue };
        let ours = row(&items(&tercet)[0]).unwrap();
        for ((property, theirs), (_, ours)) in theirs.into_iter().zip(ours) {
            if theirs != ours && !NEWER.contains(&(&*name, property)) {
                wrong.push(format!("{name}, {property}\n  Redis:  {theirs}\n  Tercet: {ours}"));
            }
        }
        compared.insert(name);
    }
    assert!(
        compared.contains("get") && compared.contains("object|encoding"),
        "only {compared:?} were compared"
    );
    assert!(wrong.is_empty(), "{} differences\n{}", wrong.len(), wrong.join("\n"));
}

/// Describes the types in a reply without its values, which may depend on chance or on the server's state.
fn shape(reply: &Reply) -> String {
    let all = |items: &[Reply]| {
        items.iter().map(shape).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" ")
    };
    match reply {
        Reply::Simple(_) => "simple".to_owned(),
        Reply::Error(text) => format!("error {}", text.split(' ').next().unwrap_or_default()),
        Reply::Integer(_) => "integer".to_owned(),
        Reply::Bulk(_) => "bulk".to_owned(),
        Reply::Null | Reply::NullArray => "null".to_owned(),
        Reply::Double(_) => "double".to_owned(),
        Reply::Boolean(_) => "boolean".to_owned(),
        Reply::Push(_) | Reply::BigNumber(_) => reply.to_string(),
        Reply::Verbatim(_) => "verbatim".to_owned(),
        Reply::Array(items) => format!("[{}]", all(items)),
        Reply::Set(items) => format!("set {{{}}}", all(items)),
        Reply::Map(fields) => {
            let fields: BTreeSet<String> =
                fields.iter().map(|(name, value)| format!("{}: {}", shape(name), shape(value))).collect();
            format!("map {{{}}}", fields.into_iter().collect::<Vec<_>>().join(", "))
        }
    }
}

#[test]
fn replies_have_the_types_of_redis_in_resp3() {
    Both::over_each_engine().for_each(compare_types);
}

fn compare_types(mut both: Both) {
    both.ask(&words("HELLO 3"));
    let mut wrong = Vec::new();
    for line in DATA.iter().chain(BLOCKING).chain(SERVER) {
        both.refill();
        let (redis, tercet) = both.ask(&words(line));
        // Tercet documents no single arguments; a slow log is as long as commands were slow.
        let varies = ["COMMAND DOCS get", "SLOWLOG GET"].contains(line);
        if !varies && shape(&redis) != shape(&tercet) {
            wrong.push(format!("{line}\n  Redis:  {redis}\n  Tercet: {tercet}"));
        }
    }
    assert!(wrong.is_empty(), "{} differences\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn every_data_command_has_an_example() {
    let has = |name: &str| {
        let start = name.replace('|', " ").to_uppercase();
        DATA.iter()
            .chain(BLOCKING)
            .chain(SERVER)
            .any(|line| *line == start || line.starts_with(&format!("{start} ")))
    };
    let Some(mut both) = Both::start() else { return };
    let mut missing = Vec::new();
    // PFSELFTEST takes seconds.
    let is_tried = |name: &str| !name.ends_with("|help") && name != "pfselftest";
    for entry in TABLE.entries().iter().filter(|entry| entry.is_data() && is_tried(entry.name)) {
        let (known, _) = both.ask(&words(&format!("COMMAND INFO {}", entry.name)));
        if matches!(items(&known)[0], Reply::Array(_)) && !has(entry.name) {
            missing.push(entry.name);
        }
    }
    assert!(missing.is_empty(), "{missing:?}");
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

/// The wrong words with which each argument of an example is replaced, to compare the errors.
const JUNK: [&str; 5] = ["", "junk", "-1", "0x10", "9223372036854775808"];
/// The commands whose replies depend on chance or time, although their errors do not.
const VARY: [&str; 9] =
    ["hrandfield", "hscan", "scan", "spop", "srandmember", "sscan", "xinfo", "xpending", "zrandmember"];

/// Returns wrong variants of a command: with each argument replaced by each `junk` word, with each left out, and with
/// one too many.
fn mistakes(line: &str, junk: &[&str]) -> Vec<Vec<Vec<u8>>> {
    let right = words(line);
    let mut wrong = vec![[right.clone(), words("junk")].concat()];
    for at in 1..right.len() {
        for junk in junk {
            let mut command = right.clone();
            command[at] = junk.as_bytes().to_vec();
            wrong.push(command);
        }
        let mut shorter = right.clone();
        shorter.remove(at);
        wrong.push(shorter);
    }
    wrong
}

fn check_mistakes(mut both: Both, prepare: fn(&mut Both), junk: &[&str]) {
    let mut wrong = Vec::new();
    let mut is_prepared = false;
    for command in DATA.iter().flat_map(|line| mistakes(line, junk)) {
        if !is_prepared {
            prepare(&mut both);
        }
        let (redis, tercet) = both.ask(&command);
        let exchange = Exchange { command: &command, redis: &redis, tercet: &tercet };
        let varies = VARY.contains(&&*exchange.name()) && !is_error(&redis) && !is_error(&tercet);
        if !varies && !exchange.is_equal() && differences::explanation(&exchange).is_none() {
            let words: Vec<String> = command.iter().map(|word| shown(word)).collect();
            wrong.push(format!("{}\n  Redis:  {redis}\n  Tercet: {tercet}", words.join(" ")));
        }
        let writes =
            TABLE.find(&command[0]).is_none_or(|entry| entry.has(Flag::Write) || entry.spec.run.is_none());
        is_prepared = !writes || is_error(&redis) && is_error(&tercet);
    }
    assert!(wrong.is_empty(), "{} differences\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn mistakes_are_answered_as_by_redis_where_there_is_no_key() {
    let Some(both) = Both::start() else { return };
    check_mistakes(both, |both| drop(both.ask(&words("FLUSHALL"))), &JUNK);
}

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn mistakes_are_answered_as_by_redis_where_there_are_keys() {
    Both::over_each_engine().for_each(|both| check_mistakes(both, Both::refill, &JUNK[1..3]));
}

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn commands_need_the_same_permissions_as_in_redis() {
    let Some(mut both) = Both::start() else { return };
    let mut wrong = Vec::new();
    // Redis refuses the lookups of SORT only when it runs, not in a dry run.
    for line in DATA.iter().chain(BLOCKING).filter(|line| !line.contains(" GET #")) {
        // Any word may be a key, so revoke one permission for that word alone.
        let mut rules = vec![String::new()];
        for word in line.split(' ').skip(1) {
            let others: Vec<_> = line.split(' ').filter(|other| ![word, "*"].contains(other)).collect();
            rules.extend(["%R~*", "%W~*"].map(|rest| format!("{rest} ~{}", others.join(" ~"))));
        }
        for rules in rules {
            let commands = [format!("ACL SETUSER u reset +@all {rules}"), format!("ACL DRYRUN u {line}")];
            let (redis, tercet) = both.ask_all(&commands.map(|command| words(&command))).remove(1);
            if shape(&redis) != shape(&tercet) {
                wrong.push(format!("{line} with {rules}\n  Redis:  {redis}\n  Tercet: {tercet}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} differences\n{}", wrong.len(), wrong.join("\n"));
}
