//! `tercet-faults memory`: shows the peak resident size of each process under each kind of large work, with the memory
//! that the Helm chart gives it, and fails if one exceeds that.
//!
//! Most rows run at the active frontend, then through the standby, and then at the second site unless they write. All
//! rows use the same processes, so a peak includes the caches and the index that earlier rows have filled.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::builder::PossibleValuesParser;
use futures_util::future::try_join_all;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tercet_harness::binary::Binary;
use tercet_harness::resp::{Decoder, Reply, encode};
use tercet_harness::up::Up;
use tercet_harness::{client, processes, wait};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use crate::VIOLATED;

const MIB: usize = 1 << 20;
/// The memory that the chart requests for a frontend and for a worker, in MiB.
const FRONTEND_MIB: u64 = 1024;
const WORKER_MIB: u64 = 512;
/// Any wait that takes longer counts as a hang.
const TIMEOUT: Duration = Duration::from_mins(5);
const POLL: Duration = Duration::from_millis(100);
/// How long a slow reader leaves its replies unread.
const STALL: Duration = Duration::from_secs(8);
/// One in so many slow readers reads its replies in the end. The others just leave.
const LATE_SAMPLE: usize = 25;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only these rows. One that reads needs the earlier one that writes its data [default: all]
    #[arg(long, value_name = "ROW,…", value_delimiter = ',',
          value_parser = PossibleValuesParser::new(ROWS.iter().map(|row| row.name)))]
    only: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Reads,
    ReadsLate,
    /// The clients speak HTTP, and leave without reading.
    Browses,
    Writes,
    /// The clients repeat their writes at the active frontend until a backup is complete.
    WritesBesideBackup,
    /// The second site gives its place up, and copies the whole source. There are no clients.
    Copies,
}

/// One kind of large work. Each client sends all its commands before it reads a reply.
struct Row {
    name: &'static str,
    kind: Kind,
    clients: usize,
    commands: usize,
    /// Makes a command from the client's number and the command's.
    command: fn(usize, usize) -> Vec<u8>,
}

const fn row(
    name: &'static str,
    kind: Kind,
    clients: usize,
    commands: usize,
    command: fn(usize, usize) -> Vec<u8>,
) -> Row {
    Row { name, kind, clients, commands, command }
}

const UNREAD_LONG: Row = row("unread-long", Kind::ReadsLate, 500, 1, |_, _| line("LRANGE list 0 8191"));

const ROWS: &[Row] = &[
    row("idle", Kind::Reads, 1, 1, |_, _| line("PING")),
    row("index", Kind::Writes, 4, 400, document),
    row("queries", Kind::Reads, 8, 1, |_, _| line("FT.AGGREGATE words * LOAD 1 @text")),
    row("scripts", Kind::Reads, 32, 1, |_, _| {
        encode(&["EVAL", "local t = {} for n = 1, 80 do t[n] = string.rep('0123456789', 1e5) .. n end", "0"])
    }),
    row("multi", Kind::Reads, 8, 200, |_, nth| if nth == 0 { line("MULTI") } else { padded("ECHO", 1, MIB) }),
    row("pipelines", Kind::Reads, 8, 200, |_, _| padded("ECHO", 1, MIB)),
    row("push", Kind::Writes, 1, 32, |_, _| padded("RPUSH list", 1024, 1024)),
    row("range", Kind::Reads, 16, 1, |_, _| line("LRANGE list 0 -1")),
    row("set", Kind::Writes, 2, 1, |client, _| padded(&format!("SET large:{client}"), 1, 60 * MIB)),
    row("get", Kind::Reads, 8, 1, |client, _| line(&format!("GET large:{}", client % 4))),
    UNREAD_LONG,
    row("unread-many", Kind::ReadsLate, 500, 64, |_, _| line("LRANGE list 0 99")),
    row("unread-http", Kind::Browses, 500, 1, |_, _| {
        "GET /v1/kv/list HTTP/1.1\r\nHost: localhost\r\n\r\n".into()
    }),
    row("backup", Kind::WritesBesideBackup, 2, 8, |client, nth| {
        padded(&format!("SET busy:{client}:{nth}"), 1, MIB / 8)
    }),
    row("site-copy", Kind::Copies, 0, 0, |_, _| Vec::new()),
];

fn line(words: &str) -> Vec<u8> {
    padded(words, 0, 0)
}

/// Encodes a command that has these words, and then `count` values of `len` bytes.
fn padded(words: &str, count: usize, len: usize) -> Vec<u8> {
    let value = "v".repeat(len);
    encode(&Vec::from_iter(words.split(' ').chain(std::iter::repeat_n(value.as_str(), count))))
}

/// Encodes the write of a document with a thousand words that no other has.
fn document(client: usize, nth: usize) -> Vec<u8> {
    let text = String::from_iter((0..1000).map(|word| format!("w{client}x{nth}x{word} ")));
    encode(&["HSET", &format!("doc:{client}:{nth}"), "text", &text])
}

impl Row {
    /// Runs one client. Returns the kinds of reply that it has got.
    async fn client(&self, at: SocketAddr, number: usize) -> anyhow::Result<BTreeSet<String>> {
        let mut socket = client::socket(at).await?;
        for nth in 0..self.commands {
            if socket.write_all(&(self.command)(number, nth)).await.is_err() {
                break;
            }
        }
        if matches!(self.kind, Kind::ReadsLate | Kind::Browses) {
            sleep(STALL).await;
            if self.kind == Kind::Browses || !number.is_multiple_of(LATE_SAMPLE) {
                return Ok(BTreeSet::new());
            }
        }
        let (mut decoder, mut outcomes) = (Decoder::default(), BTreeSet::new());
        for _ in 0..self.commands {
            outcomes.insert(match decoder.read(&mut socket).await? {
                Some(Reply::Error(text)) => format!("-{}", text.split(' ').next().unwrap_or_default()),
                Some(_) => "served".to_owned(),
                None => "disconnected".to_owned(),
            });
        }
        Ok(outcomes)
    }

    /// Backs the cluster at `at` up, and runs the clients again and again meanwhile. Returns their kinds of reply.
    async fn beside_backup(&self, binary: &Binary, at: SocketAddr) -> anyhow::Result<BTreeSet<String>> {
        let (dir, is_done) = (tempfile::tempdir()?, Cell::new(false));
        let backup = async {
            binary.call(&["backup", &dir.path().to_string_lossy(), "--resp", &at.to_string()]).await?;
            is_done.set(true);
            anyhow::Ok(())
        };
        let writes = async {
            let mut outcomes = BTreeSet::new();
            while !is_done.get() {
                let clients = (0..self.clients).map(|nth| self.client(at, nth));
                outcomes.extend(try_join_all(clients).await?.into_iter().flatten());
                sleep(POLL).await;
            }
            anyhow::Ok(outcomes)
        };
        let ((), outcomes) = tokio::try_join!(backup, writes)?;
        Ok(outcomes)
    }
}

pub(crate) async fn run(args: &Args, binary: &Binary) -> anyhow::Result<ExitCode> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most).context("raising the limit on open files")?;
    // `tercet up` divides one half of its memory among the frontends, and the other among the workers.
    let (flags, env) = (["--frontends=2", "--workers=4"], [("TERCET_MEMORY_BYTES", "4GiB")]);
    let source = Up::start(binary, &flags, &env, &std::env::temp_dir()).await?;
    let site = Up::start(binary, &flags, &env, &std::env::temp_dir()).await?;
    let [active, standby] = source.active_and_standby().await?;
    let [second, _] = site.active_and_standby().await?;
    let (from, to) = (format!("redis://{}", active.address), second.address.to_string());
    let import =
        || binary.command(&["import", &from, "--follow", "--resp", &to]).stdout(Stdio::null()).spawn();
    let mut importer = import()?;
    ask(active.address, "FT.CREATE words PREFIX 1 doc: SCHEMA text TEXT").await?;

    // Each column has its processes, and the memory that each may take.
    let mut columns = Vec::new();
    let frontends = [(&source, &active), (&source, &standby), (&site, &second)];
    for (up, frontend) in frontends {
        columns.push((Vec::from_iter(up.part(&frontend.name).await?.pid), FRONTEND_MIB));
    }
    let parts = [source.parts().await?, site.parts().await?].concat();
    let workers = parts.iter().filter(|part| part.kind == "worker").filter_map(|part| part.pid);
    columns.push((workers.collect(), WORKER_MIB));
    columns.push((Vec::from_iter(importer.id().map(u32::cast_signed)), u64::MAX));

    println!("peak, MiB      source  standby     site   worker importer");
    let mut fits = true;
    for row in ROWS.iter().filter(|row| args.only.is_empty() || args.only.iter().any(|name| name == row.name))
    {
        let mut outcomes = BTreeSet::new();
        let passes = match row.kind {
            Kind::Reads | Kind::ReadsLate | Kind::Browses => 3,
            Kind::Writes => 2,
            Kind::Copies => {
                importer.kill().await?;
                site.tercet(&["demote", "--force"]).await?;
                let before = copies(active.address).await?;
                importer = import()?;
                columns.last_mut().context("the importer has a column")?.0 =
                    Vec::from_iter(importer.id().map(u32::cast_signed));
                wait::until(TIMEOUT, POLL, async || {
                    ensure!(copies(active.address).await? != before, "no copy has begun");
                    Ok(())
                })
                .await?;
                outcomes.insert("copied".to_owned());
                0
            }
            Kind::WritesBesideBackup => {
                outcomes =
                    timeout(TIMEOUT, row.beside_backup(binary, active.address)).await.context(row.name)??;
                0
            }
        };
        for (pass, (up, frontend)) in frontends.into_iter().take(passes).enumerate() {
            let mut at = frontend.address;
            if row.kind == Kind::Browses {
                at.set_port(up.rest().port() + (at.port() - up.resp().port()));
            }
            let clients = (0..row.clients).map(|nth| row.client(at, pass * row.clients + nth));
            outcomes.extend(
                timeout(TIMEOUT, try_join_all(clients)).await.context(row.name)??.into_iter().flatten(),
            );
        }
        // The row lasts until the second site has all its writes.
        ask(active.address, &format!("SET done:{} 1", row.name)).await?;
        ask(second.address, &format!("GET done:{}", row.name)).await?;
        // The next row needs the roles that the columns stand for.
        for (up, frontend) in [(&source, &active), (&site, &second)] {
            if up.active_and_standby().await?[0].name != frontend.name {
                outcomes.insert("unplanned failover".to_owned());
                up.tercet(&["failover"]).await?;
            }
        }
        fits &= show_peaks(row.name, &columns, &Vec::from_iter(outcomes).join(", "))?;
    }
    // A failover does not wait for slow readers, so their replies are encoded whole.
    let addresses = [active.address, standby.address];
    let readers = (0..UNREAD_LONG.clients).map(|nth| UNREAD_LONG.client(addresses[nth % 2], nth));
    let failover = async {
        sleep(STALL / 2).await;
        source.tercet(&["failover"]).await
    };
    let (outcomes, handed_over) = tokio::join!(try_join_all(readers), failover);
    let mut outcomes = BTreeSet::from_iter(outcomes?.into_iter().flatten());
    // On a busy machine that can take so long that the active frontend stays.
    if handed_over.is_err() {
        outcomes.insert("repeated failover".to_owned());
        source.active_and_standby().await?;
        source.tercet(&["failover"]).await?;
    }
    ask(standby.address, "FT.SEARCH words * LIMIT 0 0").await?;
    fits &= show_peaks("failover", &columns, &Vec::from_iter(outcomes).join(", "))?;
    Ok(if fits { ExitCode::SUCCESS } else { VIOLATED.into() })
}

/// Returns the number of copies that a frontend has begun to send to followers.
async fn copies(at: SocketAddr) -> anyhow::Result<u64> {
    let mut connection = client::library(at, Some(TIMEOUT)).await?;
    let info: redis::InfoDict = redis::cmd("INFO").arg("stats").query_async(&mut connection).await?;
    info.get("sync_full").context("INFO has no sync_full")
}

/// Repeats a command until its reply is neither an error nor null.
async fn ask(at: SocketAddr, words: &str) -> anyhow::Result<()> {
    wait::until(TIMEOUT, POLL, async || {
        let mut socket = client::socket(at).await?;
        socket.write_all(&line(words)).await?;
        let reply = timeout(TIMEOUT, Decoder::default().read(&mut socket)).await??;
        ensure!(!matches!(reply, None | Some(Reply::Null | Reply::Error(_))), "{words}: {reply:?}");
        Ok(())
    })
    .await
}

/// Prints the highest peak in each column since the last call. Returns whether all are within their limits.
fn show_peaks(name: &str, columns: &[(Vec<i32>, u64)], outcome: &str) -> anyhow::Result<bool> {
    let mut fits = true;
    print!("{name:<12}");
    for (pids, limit) in columns {
        let mut peak = 0;
        for pid in pids {
            peak = (processes::peak_resident_bytes(*pid).context("a process has ended")? >> 20).max(peak);
            std::fs::write(format!("/proc/{pid}/clear_refs"), "5").context("resetting a peak")?;
        }
        print!("{peak:>9}");
        fits &= peak <= *limit;
    }
    println!("  {outcome}{}", if fits { "" } else { "; TOO MUCH MEMORY" });
    Ok(fits)
}
