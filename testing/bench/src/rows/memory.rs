//! The frontend's memory use for clients that keep sending and never read.

use std::net::SocketAddr;
use std::time::Duration;

use tercet_harness::resp::encode;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{Bench, CLIENTS, KIB, Report, WORKERS};
use crate::figure::{Figure, Target};
use crate::load;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::systems::tercet::Tercet;
use crate::systems::usage::Pids;

/// Time for the frontend to release what memory it will after a load.
pub(super) const SETTLE: Duration = Duration::from_secs(2);

const DEAF: usize = CLIENTS;
const DEAF_VALUE_BYTES: usize = 64 * KIB;
const DEAF_KEY: &str = "deaf";
/// Commands written at a time.
const DEAF_COMMANDS: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const MIB: f64 = (1 << 20) as f64;

impl Bench<'_> {
    pub(super) async fn deaf(&mut self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let lasting = self.settings.span.lasting;
        let (mut before, mut early, mut late) = (Vec::new(), Vec::new(), Vec::new());
        for n in 1..=self.settings.rounds {
            let (mut tercet, pids) = self.warm_tercet().await?;
            let at = tercet.resp();
            redis::Cmd::set(DEAF_KEY, vec![b'v'; DEAF_VALUE_BYTES])
                .exec_async(&mut tercet.client().await?)
                .await?;
            let alone = pids.frontend_memory()?;
            // They end with the round.
            let mut all = JoinSet::new();
            for _ in 0..DEAF {
                all.spawn(ask_on(at));
            }
            let full = most_memory(&pids, lasting).await?;
            let most = most_memory(&pids, lasting).await?;
            drop(all);
            let mib = |bytes: u64| bytes as f64 / MIB;
            self.progress.say(&format!(
                "{} {n}: {:.0} MiB, at first {:.0} MiB, later {:.0} MiB",
                report.row,
                mib(alone),
                mib(full),
                mib(most)
            ));
            before.push(mib(alone));
            early.push(mib(full));
            late.push(mib(most));
            tercet.end().await?;
        }
        let early = Figure::new(format!("with {DEAF} that never read, at first"), "MiB", early);
        let late = Figure::new("later", "MiB", late);
        report.ratio(&late, &early, Some(target));
        report.figures.push(Figure::new("frontend before", "MiB", before));
        report.figures.extend([early, late]);
        Ok(())
    }

    /// A warmed-up cluster, so that one-time allocations are not charged to the clients.
    async fn warm_tercet(&self) -> anyhow::Result<(Tercet, Pids)> {
        let tercet = Tercet::start(self.place, WORKERS).await?;
        let work = Work::new(Command::Mixed, CLIENTS, 1, VALUE_BYTES).among(self.settings.keys);
        load::fill(tercet.resp(), work).await?;
        load::measure(tercet.resp(), work, self.settings.span).await?;
        tokio::time::sleep(SETTLE).await;
        let pids = tercet.pids().await?;
        Ok((tercet, pids))
    }
}

/// Requests the value for as long as the server accepts commands, and never reads a reply.
async fn ask_on(at: SocketAddr) {
    let commands = encode(&["GET", DEAF_KEY]).repeat(DEAF_COMMANDS);
    let Ok(mut stream) = TcpStream::connect(at).await else { return };
    // An error means that the server disconnected us, which it may do.
    while stream.write_all(&commands).await.is_ok() {}
}

/// The frontend's peak memory during this time.
async fn most_memory(pids: &Pids, lasting: Duration) -> anyhow::Result<u64> {
    let until = tokio::time::Instant::now() + lasting;
    let mut most = 0;
    while tokio::time::Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
        most = most.max(pids.frontend_memory()?);
    }
    Ok(most)
}
