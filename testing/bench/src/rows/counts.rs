//! The row `counts` looks for costs that grow with something that an operation does not touch.
//!
//! For each thing that users can have many of, it starts a cluster with N of them and another with 10 N, and compares the
//! processor time that the whole cluster takes for one ordinary operation.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use redis::aio::MultiplexedConnection;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Bench, Report, WORKERS, upkeep};
use crate::figure::Target;
use crate::load;
use crate::systems::tercet::{Tercet, until};

/// The number of queues at which each idle worker waits, as a large installation of Sidekiq has reported.
const QUEUES: usize = 270;
const BLOCKED_DEADLINE: Duration = Duration::from_mins(2);
const UNIT: &str = "µs";

/// One thing that users can have many of. In its commands, `{n}` stands for a number that counts up, and `{queues}`
/// for the names of all [`QUEUES`].
pub(super) struct Count {
    /// The name in `--workloads`.
    name: &'static str,
    /// The smaller number, before `--scale` is applied.
    few: u64,
    each: Each,
    operation: Operation,
}

/// How one of the things is made.
#[derive(Clone, Copy)]
enum Each {
    /// By this command, on a connection that all share.
    Command(&'static str),
    /// By this command, on a connection of its own.
    Client(&'static str),
    /// By a client that waits in this command.
    Blocked(&'static str),
    /// A consumer group of the stream `events`, with one consumer that reads each entry.
    Group,
    Feed,
    /// By the setting `databases`.
    Database,
}

#[derive(Clone, Copy)]
enum Operation {
    Command(&'static str),
    /// The delivery of a new entry to one group. Each XADD makes one for every group.
    Delivery,
    Backup,
}

const SET: Operation = Operation::Command("SET other 1");

const fn count(name: &'static str, few: u64, each: Each, operation: Operation) -> Count {
    Count { name, few, each, operation }
}

#[rustfmt::skip] // A table.
pub(super) const COUNTS: &[Count] = &[
    count("connections", 500, Each::Client("SELECT 0"), SET),
    count("trackers", 300, Each::Client("CLIENT TRACKING ON BCAST PREFIX config: PREFIX user:{n}:"), SET),
    count("watches", 10_000, Each::Command("WATCH watched:{n}"), SET),
    count("channels", 10_000, Each::Command("SUBSCRIBE room:{n}"), Operation::Command("PUBLISH other 1")),
    count("patterns", 1_000, Each::Command("PSUBSCRIBE room:{n}:*"), Operation::Command("PUBLISH other 1")),
    count("workers", 400, Each::Blocked("BRPOP {queues} 0"), Operation::Command("BRPOP {queues} 0.001")),
    count("groups", 200, Each::Group, Operation::Delivery),
    count("scripts", 1_000, Each::Command("SCRIPT LOAD return({n})"), Operation::Command("EVAL return(-{n}) 0")),
    count("users", 150, Each::Command("ACL SETUSER tenant{n} on >p{n} ~t{n}:* +@all"), Operation::Command("ACL SETUSER tenant0 resetpass >{n}")),
    count("indexes", 50, Each::Command("FT.CREATE i{n} PREFIX 1 doc{n}: SCHEMA n NUMERIC"), Operation::Command("HSET other n {n}")),
    count("feeds", 25, Each::Feed, SET),
    count("databases", 200, Each::Database, Operation::Backup),
];

fn expand(template: &str, n: u64) -> String {
    let line = template.replace("{n}", &n.to_string());
    match line.split_once("{queues}") {
        Some((head, tail)) => {
            format!("{head}{}{tail}", Vec::from_iter((0..QUEUES).map(|nth| format!("queue:{nth}"))).join(" "))
        }
        None => line,
    }
}

async fn call(connection: &mut MultiplexedConnection, line: &str) -> anyhow::Result<()> {
    let mut command = redis::Cmd::new();
    command.arg(Vec::from_iter(line.split(' ')));
    Ok(command.exec_async(connection).await?)
}

async fn open(at: SocketAddr, request: &str) -> anyhow::Result<BufReader<TcpStream>> {
    let mut stream = BufReader::new(TcpStream::connect(at).await?);
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}

/// Sends commands on a new connection, and returns it once all have succeeded. It may be a subscriber by then.
async fn client(at: SocketAddr, lines: impl Iterator<Item = String>) -> anyhow::Result<BufReader<TcpStream>> {
    let request = String::from_iter(lines.map(|line| line + "\r\n")) + "PING done\r\n";
    let (mut stream, mut line) = (open(at, &request).await?, String::new());
    while line != "done\r\n" {
        line.clear();
        ensure!(stream.read_line(&mut line).await? > 0 && !line.starts_with('-'), "the reply is {line:?}");
    }
    Ok(stream)
}

/// The clients that keep the things in being.
struct Crowd {
    connections: Vec<BufReader<TcpStream>>,
    consumers: JoinSet<()>,
    /// Has an item for each XREADGROUP that has ended.
    deliveries: mpsc::UnboundedReceiver<anyhow::Result<()>>,
}

impl Crowd {
    async fn gather(tercet: &Tercet, each: Each, count: u64) -> anyhow::Result<Self> {
        let (at, (deliver, deliveries)) = (tercet.resp(), mpsc::unbounded_channel());
        let (mut connections, mut consumers) = (Vec::new(), JoinSet::new());
        if let Each::Command(line) = each {
            connections.push(client(at, (0..count).map(|n| expand(line, n))).await?);
        }
        for n in 0..count {
            match each {
                Each::Command(_) | Each::Database => break,
                Each::Client(line) => connections.push(client(at, [expand(line, n)].into_iter()).await?),
                Each::Blocked(line) => connections.push(open(at, &(expand(line, n) + "\r\n")).await?),
                Each::Group => {
                    let (mut connection, deliver) = (load::connect(at).await?, deliver.clone());
                    call(&mut connection, &format!("XGROUP CREATE events g{n} $ MKSTREAM")).await?;
                    let read = format!("XREADGROUP GROUP g{n} c BLOCK 0 NOACK STREAMS events >");
                    consumers.spawn(async move {
                        while deliver.send(call(&mut connection, &read).await).is_ok() {}
                    });
                }
                Each::Feed => {
                    let request =
                        format!("GET /v1/changes?prefix=room{n}: HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
                    let (mut feed, mut status) = (open(tercet.up.rest(), &request).await?, String::new());
                    feed.read_line(&mut status).await?;
                    ensure!(status.contains(" 200 "), "a feed got {status:?}");
                    connections.push(feed);
                }
            }
        }
        if matches!(each, Each::Blocked(_) | Each::Group) {
            until(BLOCKED_DEADLINE, "all clients wait", async || {
                let blocked = load::info(at, "clients", "blocked_clients").await?.unwrap_or_default();
                Ok(if blocked == count.to_string() { Ok(()) } else { Err(format!("{blocked} do")) })
            })
            .await?;
        }
        Ok(Self { connections, consumers, deliveries })
    }
}

impl Bench<'_> {
    /// `target` is for the cost beside 10 N things, divided by that beside N.
    pub(super) async fn counts(&self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, files_max.min(1 << 20), files_max)?;
        for count in COUNTS.iter().filter(|count| self.args.wants(count.name)) {
            let few = self.settings.scaled(count.few);
            let label = |size| format!("{size} {}", count.name);
            for size in [few, 10 * few] {
                let outcome = self.measure_beside(count, size, &label(size), report).await;
                report.note(&label(size), outcome);
            }
            report.compare(&label(10 * few), &label(few), UNIT, Some(target));
        }
        Ok(())
    }

    async fn measure_beside(
        &self,
        count: &Count,
        size: u64,
        label: &str,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let databases = size.to_string();
        let env =
            Vec::from_iter(matches!(count.each, Each::Database).then_some(("TERCET_DATABASES", &*databases)));
        let mut tercet = Tercet::start_with(self.place, WORKERS, &[], &env).await?;
        let mut crowd = Crowd::gather(&tercet, count.each, size).await?;
        let (pids, mut connection, mut n) = (tercet.pids().await?, tercet.client().await?, 0);
        call(&mut connection, "SET only 1").await?;
        let mut operate = async || {
            n += 1;
            match count.operation {
                Operation::Command(line) => call(&mut connection, &expand(line, n)).await.map(|()| 1),
                Operation::Delivery => {
                    call(&mut connection, "XADD events * f v").await?;
                    for _ in 0..size {
                        crowd.deliveries.recv().await.context("the consumers have ended")??;
                    }
                    Ok(size)
                }
                Operation::Backup => {
                    let dir = tempfile::tempdir_in(&self.place.dir)?;
                    upkeep::transfer(&tercet, "backup", &dir.path().join("backup")).await.map(|_| 1)
                }
            }
        };
        let span = self.settings.span;
        for round in 0..=self.settings.rounds {
            let (before, begun, mut done) = (pids.cpu()?, Instant::now(), 0);
            while begun.elapsed() < if round == 0 { span.warm_up } else { span.lasting } {
                done += operate().await?;
            }
            if round > 0 {
                report.add(label, UNIT, pids.cpu()?.since(before).total().as_secs_f64() * 1e6 / done as f64);
            }
        }
        drop((crowd.connections, crowd.consumers));
        tercet.end().await
    }
}
