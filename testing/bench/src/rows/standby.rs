//! Two frontends: what relaying costs, and how long clients wait when the active one changes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tercet_harness::processes;
use tokio::task::JoinSet;

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::{Figure, Target};
use crate::load;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::systems::tercet::Tercet;

/// Clients write this long before a change, and after it was begun.
const BEFORE: Duration = Duration::from_millis(500);
const AFTER: Duration = Duration::from_millis(1_500);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Standby {
    Rate(Target),
    /// With the longest pause that is wanted, in milliseconds.
    Pause(Failover, f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failover {
    Kill,
    /// Like a machine that is switched off: nothing tells the standby.
    Silence,
}

impl Bench<'_> {
    pub(super) async fn standby(&mut self, row: Standby, report: &mut Report) -> anyhow::Result<()> {
        let mut tercet = Tercet::start_with(self.place, WORKERS, &["--frontends=2"], &[]).await?;
        match row {
            Standby::Rate(target) => self.relayed_rate(&tercet, target, report).await?,
            Standby::Pause(failover, goal) => {
                let mut pauses = Vec::new();
                for _ in 0..self.settings.rounds {
                    pauses.push(longest_pause(&tercet, failover).await?.as_secs_f64() * 1e3);
                }
                let goal = Figure::new("the goal", "ms", vec![goal; pauses.len()]);
                let pauses = Figure::new("longest pause of any client", "ms", pauses);
                report.ratio(&pauses, &goal, Some(Target::AtMost(1.0)));
                report.figures.push(pauses);
            }
        }
        tercet.end().await
    }

    async fn relayed_rate(&self, tercet: &Tercet, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let plain = |command| Work::new(command, CLIENTS, 1, VALUE_BYTES).among(self.settings.keys);
        let pipeline = ["MULTI; INCR count:{r}; SET key:{r} {v}; EXEC"; 16].join(";").leak();
        let multi = Work { clients: 4, ..Work::template(pipeline, 1_000) };
        tercet.fill(plain(Command::Set)).await?;
        let workloads = [("set", plain(Command::Set)), ("get", plain(Command::Get)), ("multi-16", multi)];
        for (name, work) in workloads.into_iter().filter(|(name, _)| self.args.wants(name)) {
            let names = [format!("{name}, active"), format!("{name}, standby")];
            for _ in 0..self.settings.rounds {
                for (name, frontend) in names.iter().zip(tercet.up.active_and_standby().await?) {
                    report.sample(name, load::measure(frontend.address, work, self.settings.span).await?);
                    tercet.rest().await?;
                }
            }
            report.kept(&names[0], &names[1], target);
        }
        Ok(())
    }
}

/// Changes the active frontend once, while clients of the standby write.
async fn longest_pause(tercet: &Tercet, failover: Failover) -> anyhow::Result<Duration> {
    let [active, standby] = tercet.up.active_and_standby().await?;
    let pids = Vec::from_iter(tercet.up.part(&active.name).await?.pid);
    let stop = Arc::new(AtomicBool::new(false));
    let clients: JoinSet<_> = (0..CLIENTS).map(|id| write(standby.address, id, stop.clone())).collect();
    tokio::time::sleep(BEFORE).await;
    match failover {
        Failover::Kill => tercet.up.node("kill", &active.name).await?,
        Failover::Silence => processes::signal(&pids, Signal::SIGSTOP),
    }
    tokio::time::sleep(AFTER).await;
    stop.store(true, Ordering::Relaxed);
    let pauses = clients.join_all().await;
    match failover {
        Failover::Kill => tercet.up.node("start", &active.name).await?,
        Failover::Silence => processes::signal(&pids, Signal::SIGCONT),
    }
    pauses.into_iter().try_fold(Duration::ZERO, |longest, pause| Ok(longest.max(pause?)))
}

/// Returns the longest time between two acknowledged writes.
async fn write(address: SocketAddr, id: usize, stop: Arc<AtomicBool>) -> anyhow::Result<Duration> {
    let mut connection = load::connect(address).await?;
    let (mut longest, mut may_be_uncertain) = (Duration::ZERO, true);
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        while let Err(error) = redis::cmd("SET").arg(id).arg("x").exec_async(&mut connection).await {
            anyhow::ensure!(
                error.code() == Some("UNCERTAIN") && std::mem::take(&mut may_be_uncertain),
                error
            );
        }
        longest = longest.max(begun.elapsed());
    }
    Ok(longest)
}
