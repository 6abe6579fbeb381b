//! A real Redis and a second site follow a cluster.
//!
//! `FOLLOWER_ROUNDS` gives the number of rounds of faults, and `FOLLOWER_SEED` chooses the random commands.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use reqwest::Method;
use tercet_coordinator::status::ClusterStatus;
use tercet_differential::generator::{Command, Generator};
use tercet_harness::client::socket;
use tercet_harness::redis::Redis;
use tercet_harness::resp::Decoder;
use tercet_harness::tools::skip_without;
use tercet_harness::wait::until;
use tokio::io::AsyncWriteExt;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use crate::support::cluster::command;
use crate::support::resp::{Reply, encode};
use crate::support::{Cluster, DEADLINE, eventually, http, turn};

/// The databases that get only data which the Redis follower can hold, so that no difference is excused in them.
const PLAIN_DATABASES: [u8; 3] = [0, 1, 2];
/// The database that gets commands of every kind.
const RICH_DATABASE: u8 = 9;
const FIELD_EXPIRY: [&str; 6] = ["HEXPIRE", "HEXPIREAT", "HPEXPIRE", "HPEXPIREAT", "HGETEX", "HSETEX"];
/// The commands whose effects only a follower with `follower-member-expiry` can hold.
const OF_REDIS_8_12: [&str; 6] = ["BLESS", "SADDEX", "SEXPIRE", "SEXPIREAT", "SPEXPIRE", "SPEXPIREAT"];
/// The number of batches in a round of writes: one for each group of the grammar.
const BATCHES: usize = tercet_differential::grammar::GROUPS.len();
/// The pause between two polls, which leaves the processors to the clusters.
const PAUSE: Duration = Duration::from_millis(200);
const LARGE_ELEMENTS: usize = 500;
const ELEMENT_BYTES: usize = 400;

fn words(line: &str) -> Command {
    line.split(' ').map(Vec::from).collect()
}

/// Sends a pipeline over a new connection. Returns the last reply, unless the connection fails.
async fn send(to: SocketAddr, database: u8, commands: &[Command]) -> Option<Reply> {
    let (mut stream, mut decoder) = (socket(to).await.ok()?, Decoder::default());
    let mut exchange = async |commands: &[Command]| {
        let bytes = Vec::from_iter(commands.iter().flat_map(|command| encode(command)));
        stream.write_all(&bytes).await.ok()?;
        let mut last = None;
        for _ in commands {
            last = Some(timeout(DEADLINE, decoder.read(&mut stream)).await.ok()?.ok()??);
        }
        last
    };
    if exchange(&[words(&format!("SELECT {database}"))]).await? != Reply::ok() {
        return None;
    }
    exchange(commands).await
}

/// Repeats a command until its reply is as wanted.
async fn ask_until(at: SocketAddr, database: u8, line: &str, is_wanted: impl Fn(&Reply) -> bool) -> Reply {
    let attempt = async || match send(at, database, &[words(line)]).await {
        Some(reply) if is_wanted(&reply) => Ok(reply),
        Some(reply) => Err(anyhow::anyhow!("{reply}")),
        None => Err(anyhow::anyhow!("no reply")),
    };
    until(DEADLINE, PAUSE, attempt).await.unwrap_or_else(|error| panic!("`{line:.80}` at {at}: {error:#}"))
}

async fn ask(at: SocketAddr, database: u8, line: &str) -> Reply {
    ask_until(at, database, line, |reply| !matches!(reply, Reply::Error(_))).await
}

async fn info(at: SocketAddr, section: &str, name: &str) -> String {
    let text = ask(at, 0, &format!("INFO {section}")).await.expect_text();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect(name).to_owned()
}

/// Returns the arguments, separated by spaces, that fill a collection of many pages. Each element is preceded by
/// `lead`.
fn large(lead: &str) -> String {
    Vec::from_iter((0..LARGE_ELEMENTS).map(|n| format!("{lead}{n:0ELEMENT_BYTES$}"))).join(" ")
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillWorker,
    KillActive,
    HandOver,
}

impl Fault {
    async fn strike(self, cluster: &Cluster, round: usize) {
        let active = eventually("there is a standby", async || {
            let frontends = cluster.status().await?.frontends;
            let ready = frontends.iter().filter(|it| it.ready).count();
            frontends.into_iter().find(|it| it.active && ready == 2).map(|it| it.name)
        })
        .await;
        let victim = match self {
            Self::KillWorker => format!("w{}", 1 + round / 3 % 3),
            Self::KillActive => active,
            Self::HandOver => {
                let hand_over = async || cluster.tercet(&["failover"]).await.status.success().then_some(());
                return eventually("the standby takes over", hand_over).await;
            }
        };
        cluster.node("kill", &victim).await;
        cluster.node("start", &victim).await;
        cluster.wait_until_whole().await;
    }
}

/// Random commands. Any of them may fail, since only what the cluster ends up with counts.
struct Writer {
    to: SocketAddr,
    generator: Generator,
    redis_has_field_expiry: bool,
}

impl Writer {
    fn command(&mut self, database: u8) -> Command {
        loop {
            let command = self.generator.command();
            let name = String::from_utf8_lossy(&command[0]).to_uppercase();
            let is_unfit = if database == RICH_DATABASE {
                name == "COPY" || name == "MOVE"
            } else {
                name == "XNACK"
                    || OF_REDIS_8_12.contains(&name.as_str())
                    || (!self.redis_has_field_expiry && FIELD_EXPIRY.contains(&name.as_str()))
            };
            if !is_unfit {
                return command;
            }
        }
    }

    /// Sends the `nth` batch of random commands. Flushes come in early batches, so that they leave something to
    /// compare.
    async fn batch(&mut self, nth: usize) {
        self.generator.next_round();
        let database =
            if self.generator.one_in(4) { RICH_DATABASE } else { self.generator.pick(&PLAIN_DATABASES) };
        let lines = |lines: &[&str]| Vec::from_iter(lines.iter().copied().map(words));
        let mut commands = match nth % BATCHES {
            0 => lines(&["FLUSHALL", "FUNCTION FLUSH"]),
            2 => lines(&["MULTI", "SET a flushed", "FLUSHDB", "SET b kept", "EXEC"]),
            3 => self.generator.large_values(),
            5 => lines(&["SWAPDB 0 2"]),
            7 => lines(&["MULTI", "SET b before", "SWAPDB 0 1", "SET c after", "EXEC"]),
            8 => {
                let n = self.generator.below(1_000_000);
                let code = format!("#!lua name=lib\nredis.register_function('f', function() return {n} end)");
                vec![[words("FUNCTION LOAD REPLACE"), vec![code.into_bytes()]].concat()]
            }
            _ => Vec::new(),
        };
        for _ in 0..4 {
            commands.extend((0..6).map(|_| self.command(database)));
            commands.push(words("MULTI"));
            commands.extend((0..3).map(|_| self.command(database)));
            commands.push(words("EXEC"));
        }
        let brief = self.generator.command_from(&["PEXPIRE (<key>|<hash>|<list>|<stream>) (1|5|30)"]);
        commands.insert(commands.len() / 2, brief);
        send(self.to, database, &commands).await;
    }
}

struct Sites {
    importer: Child,
    redis: Redis,
    first: Cluster,
    second: Cluster,
}

fn import(from: &Cluster, to: &Cluster) -> Child {
    let (from, to) = (format!("redis://{}", from.resp()), to.resp().to_string());
    let mut import = tokio::process::Command::from(command(&["import", &from, "--follow", "--resp", &to]));
    import.kill_on_drop(true).spawn().expect("tercet can be run")
}

impl Sites {
    fn followers(&self) -> [SocketAddr; 2] {
        [self.redis.address, self.second.resp()]
    }

    async fn figure(&self, section: &str, name: &str) -> usize {
        info(self.first.resp(), section, name).await.parse().expect("a number")
    }

    async fn catch_up(&self) {
        let mark = rand::random::<u64>().to_string();
        ask(self.first.resp(), 0, &format!("SET mark {mark}")).await;
        for follower in self.followers() {
            ask_until(follower, 0, "GET mark", |reply| *reply == Reply::bulk(&mark)).await;
        }
    }

    /// Checks with `tercet import --verify` that the server at `url` equals the first cluster. It may take several
    /// attempts, because the check's own reads can make an uncertain write take effect.
    async fn verify(&self, url: &str) {
        let attempt = async || {
            let output = self.first.tercet(&["import", url, "--verify"]).await;
            anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        };
        until(DEADLINE, PAUSE, attempt).await.unwrap_or_else(|error| panic!("{url} differs: {error:#}"));
    }

    async fn assert_equal(&self) {
        self.catch_up().await;
        self.verify(&format!("redis://{}", self.second.resp())).await;
        let followers = eventually("the status lists both followers", async || {
            let followers = self.first.status().await?.replication.followers;
            let has = |is_tercet| followers.iter().any(|it| it.is_tercet == is_tercet && !it.is_loading);
            (has(true) && has(false)).then_some(followers)
        })
        .await;
        assert!(followers.iter().all(|it| !it.is_tercet || it.lacks.is_empty()), "{followers:?}");
        let is_complete = followers.iter().any(|it| !it.is_tercet && !it.is_loading && it.lacks.is_empty());
        for database in PLAIN_DATABASES.into_iter().chain(is_complete.then_some(RICH_DATABASE)) {
            self.verify(&format!("redis://{}/{database}", self.redis.address)).await;
        }
        // `--verify` does not look for libraries that only the cluster has.
        let libraries = ask(self.first.resp(), 0, "FUNCTION LIST WITHCODE").await;
        for follower in self.followers() {
            ask_until(follower, 0, "FUNCTION LIST WITHCODE", |reply| *reply == libraries).await;
        }
    }

    async fn the_second_site_searches_but_takes_no_writes(&self) {
        ask(self.first.resp(), 0, "HSET book:2 title tides").await;
        self.catch_up().await;
        for (word, key) in [("rivers", "book:1"), ("tides", "book:2")] {
            let found = ask(self.second.resp(), 0, &format!("FT.SEARCH books {word} NOCONTENT")).await;
            assert_eq!(found, Reply::Array(vec![Reply::Integer(1), Reply::bulk(key)]));
        }
        for line in ["SET a 1", "FLUSHALL", "BLPOP list 0", "EVAL return(redis.call('DEL','book:1')) 0"] {
            let reply = self.second.client().await.command(line).await;
            assert!(reply.expect_error().contains("READONLY"), "{line}: {reply}");
        }
        let put = self.second.rest().request(Method::PUT, "/v1/kv/a").body("1");
        http::send(put).await.expect("it answers").assert_problem(409, "read-only");
        let refusal = self.second.tercet(&["promote"]).await;
        assert!(String::from_utf8_lossy(&refusal.stderr).contains("--force"), "{refusal:?}");
    }

    async fn followers_continue_after_a_break(&self) {
        let before = self.figure("stats", "sync_partial_ok").await;
        assert_eq!(ask(self.first.resp(), 0, "CLIENT KILL TYPE replica").await, Reply::Integer(2));
        let are_back = async || (self.figure("stats", "sync_partial_ok").await >= before + 2).then_some(());
        self.catch_up().await;
        eventually("both have continued", are_back).await;
    }

    async fn edits_are_sent_without_their_values(&self) {
        let first = self.first.resp();
        for (start, lead) in [("HSET h", ""), ("RPUSH l", ""), ("SADD s", ""), ("ZADD z", "1 ")] {
            ask(first, 1, &format!("{start} {}", large(lead))).await;
        }
        ask(first, RICH_DATABASE, "BF.INSERT seen CAPACITY 500000 ITEMS a").await;
        self.catch_up().await;
        // This is the sum of what both streams have carried, since no backlog is full.
        let before = self.figure("memory", "mem_replication_backlog").await;
        for edit in ["HSET h f v", "EXPIRE h 9000", "LSET l 250 v", "LPOP l", "SPOP s", "ZADD z 0 m"] {
            ask(first, 1, edit).await;
        }
        ask(first, RICH_DATABASE, "BF.ADD seen b").await;
        self.catch_up().await;
        let sent = self.figure("memory", "mem_replication_backlog").await - before;
        assert!((1..LARGE_ELEMENTS * ELEMENT_BYTES / 4).contains(&sent), "{sent} bytes were sent");
        assert_eq!(ask(self.second.resp(), RICH_DATABASE, "BF.EXISTS seen b").await, Reply::Integer(1));
        let refusal = self.first.tercet(&["demote"]).await;
        assert!(String::from_utf8_lossy(&refusal.stderr).contains("not sent Bloom filters"), "{refusal:?}");
    }

    /// Checks that followers are told to delete an expired key. A Redis replica hides such a key, but counts it until
    /// its source deletes it.
    async fn expired_keys_are_deleted(&self) {
        for (line, count) in [("SET brief 1", 1), ("PEXPIRE brief 100", 0)] {
            ask(self.first.resp(), 2, line).await;
            for follower in self.followers() {
                ask_until(follower, 2, "DBSIZE", |reply| *reply == Reply::Integer(count)).await;
            }
        }
    }

    async fn a_late_renewal_finds_its_key(&mut self) {
        let (first, second) = (self.first.resp(), self.second.resp());
        // On a busy machine the key may expire at the source too.
        for seconds in [2, 8, 32] {
            ask(first, 0, &format!("HSET renewed {}", large(""))).await;
            ask(first, 0, &format!("EXPIRE renewed {seconds}")).await;
            self.catch_up().await;
            self.importer.kill().await.expect("the importer runs");
            if ask(first, 0, "EXPIRE renewed 9000").await == Reply::Integer(1) {
                break;
            }
            self.importer = import(&self.first, &self.second);
        }
        ask_until(second, 0, "HLEN renewed", |reply| *reply == Reply::Integer(0)).await;
        Fault::KillActive.strike(&self.second, 0).await;
        assert_eq!(ask(second, 0, "HLEN renewed").await, Reply::Integer(0));
        self.importer = import(&self.first, &self.second);
        self.catch_up().await;
        assert_eq!(ask(second, 0, "HLEN renewed").await, Reply::Integer(LARGE_ELEMENTS as i64 / 2));
    }

    /// Follows both pieces of advice for a Redis that lacks data: to accept the loss, and to delete the keys and fail
    /// over.
    async fn an_incomplete_redis_is_accepted_and_made_complete(&self) {
        let redis_is = |status: &ClusterStatus, is_complete: bool| {
            let mut followers = status.replication.followers.iter();
            followers.any(|it| !it.is_tercet && !it.is_loading && it.lacks.is_empty() == is_complete)
        };
        ask(self.first.resp(), RICH_DATABASE, "BF.ADD unsent a").await;
        self.first.wait_for_status("Redis lacks the filter", |status| redis_is(status, false)).await;
        for args in [["demote", "--allow-incomplete"], ["promote", "--force"]] {
            let output = self.first.tercet(&args).await;
            assert!(output.status.success(), "{output:?}");
        }
        ask(self.first.resp(), 0, "FLUSHALL").await;
        Box::pin(Fault::HandOver.strike(&self.first, 0)).await;
        self.catch_up().await;
        self.first.wait_for_status("Redis lacks nothing", |status| redis_is(status, true)).await;
    }

    async fn write_amid(&self, fault: Fault, round: usize, writer: &mut Writer) {
        let is_over = Cell::new(false);
        let faults = async {
            tokio::join!(
                Box::pin(fault.strike(&self.first, round)),
                Box::pin(fault.strike(&self.second, round))
            );
            is_over.set(true);
        };
        let writes = async {
            for nth in (4..).take_while(|_| !is_over.get()) {
                writer.batch(nth).await;
                sleep(PAUSE).await;
            }
        };
        tokio::join!(faults, writes);
        self.assert_equal().await;
    }

    /// Stops the source's second frontend. A busy machine then causes no failover, and so no snapshot.
    async fn leave_the_source_one_frontend(&self) {
        self.first.node("stop", "frontend2").await;
        let is_active =
            |status: &ClusterStatus| status.frontends.iter().any(|it| it.active && it.name == "frontend");
        self.first.wait_for_status("the first frontend is active", is_active).await;
        self.catch_up().await;
    }

    /// Writes without faults, and checks that the replication stream alone keeps the followers equal, since a new
    /// snapshot would hide a wrong stream. The source must have no standby.
    async fn write_calmly(&self, writer: &mut Writer) {
        let history = async || info(self.first.resp(), "replication", "master_replid").await;
        let (began_in, snapshots) = (history().await, self.figure("stats", "sync_full").await);
        for nth in 0..BATCHES {
            writer.batch(nth).await;
        }
        self.assert_equal().await;
        assert_eq!(history().await, began_in, "the source has begun a new stream");
        assert_eq!(
            self.figure("stats", "sync_full").await,
            snapshots,
            "a follower could not apply the stream"
        );
    }
}

fn variable(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn redis_and_a_second_site_stay_equal_to_their_source() {
    if skip_without("redis-server") {
        return;
    }
    let _turn = turn().await;
    let first = Cluster::start(&["--workers=3", "--frontends=2"]).await;
    let second = Cluster::start(&["--workers=3", "--frontends=2"]).await;
    let source = first.resp();
    // Without a standby, a busy machine causes no failover, and so no snapshot.
    first.node("stop", "frontend2").await;
    ask(source, 0, "HSET book:1 title rivers").await;
    ask(source, 0, "FT.CREATE books PREFIX 1 book: SCHEMA title TEXT").await;
    let redis = Redis::start(&["--propagation-error-behavior", "panic"]).unwrap();
    ask(redis.address, 0, &format!("REPLICAOF 127.0.0.1 {}", source.port())).await;
    let mut sites = Sites { importer: import(&first, &second), redis, first, second };
    sites.catch_up().await;

    let snapshots = sites.figure("stats", "sync_full").await;
    Box::pin(sites.the_second_site_searches_but_takes_no_writes()).await;
    Box::pin(sites.followers_continue_after_a_break()).await;
    Box::pin(sites.edits_are_sent_without_their_values()).await;
    Box::pin(sites.expired_keys_are_deleted()).await;
    Box::pin(sites.a_late_renewal_finds_its_key()).await;
    Box::pin(sites.assert_equal()).await;
    assert_eq!(sites.figure("stats", "sync_full").await, snapshots);

    ask(source, 0, "FT.DROPINDEX books").await;
    let Reply::Array(limit) = ask(source, 0, "CONFIG GET proto-max-bulk-len").await else {
        panic!("CONFIG GET gives an array")
    };
    let seed = variable("FOLLOWER_SEED", 1) as u64;
    let mut writer = Writer {
        to: source,
        generator: Generator::new(seed, limit[1].expect_text().parse().unwrap(), |_| true),
        // Valkey calls itself 7.2.
        redis_has_field_expiry: !info(sites.redis.address, "server", "redis_version").await.starts_with("7."),
    };
    let faults = [Fault::KillActive, Fault::KillWorker, Fault::HandOver];
    let rounds = variable("FOLLOWER_ROUNDS", 1);
    for (round, fault) in faults.into_iter().cycle().take(rounds).enumerate() {
        eprintln!("round {round}: {fault:?}");
        if round > 0 {
            Box::pin(sites.leave_the_source_one_frontend()).await;
        }
        Box::pin(sites.write_calmly(&mut writer)).await;
        sites.first.node("start", "frontend2").await;
        Box::pin(sites.write_amid(fault, round, &mut writer)).await;
    }
    Box::pin(sites.an_incomplete_redis_is_accepted_and_made_complete()).await;
}
