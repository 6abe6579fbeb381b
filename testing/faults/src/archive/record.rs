//! The life of the archived cluster: load, faults and outages of the archive, until it is destroyed.

use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use rand::RngExt;
use rand::seq::SliceRandom;
use serde_json::Value;
use tercet_harness::layout::{Frontend, Layout};
use tercet_harness::processes;
use tercet_harness::up::Up;
use tokio::time::sleep;

use super::history::{Clients, TimedWrite, connect, now};
use super::lanes::SHORT_LIFE_MS;
use super::s3::{Health, S3};
use super::state::{Replay, State, ask, flat};
use super::store::check_discreet;
use super::{Row, TIMEOUT, Trial, until};
use crate::cluster::served_without;

const LAG_POLL: Duration = Duration::from_millis(250);
const STEADY: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum Event {
    KillActive,
    /// The active frontend hangs. It wakes up deposed, and may still upload.
    HangActive,
    /// The active frontend hands over or, with several shards, the cluster reshards and changes back.
    HandOver,
    AddWorker,
    KillWorker,
    PowerCut,
    FlushAll,
}

pub(super) struct Record {
    pub(super) steps: Vec<TimedWrite>,
    /// The Unix times, in milliseconds, at which faults and flushes started and ended.
    pub(super) events: Vec<u64>,
    /// A moment before the first write that the archive could restore, in Unix milliseconds.
    pub(super) begun: u64,
    /// A moment after all writes and after the expiry of short-lived keys, in Unix milliseconds.
    pub(super) ended: u64,
}

impl Trial<'_> {
    pub(super) async fn record(&self, up: &mut Up) -> anyhow::Result<Record> {
        use Event::{AddWorker, FlushAll, HandOver, HangActive, KillActive, KillWorker, PowerCut};
        self.store.reaches(0).await?;
        let (begun, mut rng, mut events) = (now(), self.seed.rng("events"), Vec::new());
        let mut clients =
            Clients::start(self.frontends(up).await?.map(|it| it.address), self.is_sharded(), &self.seed);
        self.with_lag("under steady load", async {
            sleep(STEADY).await;
            clients.progress().await
        })
        .await?;
        let mut plan = [KillActive, KillActive, HangActive, HandOver, KillWorker, PowerCut, FlushAll]
            .repeat(self.args.rounds.into());
        plan.push(AddWorker);
        plan.shuffle(&mut rng);
        if let Some(s3) = &self.store.s3 {
            self.outages(s3, up, &mut clients).await?;
        }
        self.with_lag("amid faults, downtime included", async {
            for event in plan {
                events.push(now());
                self.cause(event, up, &clients).await?;
                events.push(now());
                clients.progress().await?;
                sleep(Duration::from_millis(rng.random_range(0..3_000))).await;
            }
            settled(up).await
        })
        .await?;
        let steps = clients.finish().await?;
        let ended = now() + SHORT_LIFE_MS;
        self.store.reaches(ended).await?;
        if self.is_sharded() {
            // So that one frontend shows all keys.
            self.reshard(up, 1).await?;
        }
        Replay::new(&steps)?
            .check(&State::of(up.resp()).await?, ended)
            .await
            .context("the cluster itself")?;
        self.check_no_credentials(up).await?;
        Ok(Record { steps, events, begun, ended })
    }

    async fn cause(&self, event: Event, up: &mut Up, clients: &Clients) -> anyhow::Result<()> {
        let [active, _] = self.frontends(up).await?;
        self.say(&format!("{event:?} at {}", now()));
        let taken_over = || served_without(up, Some(&active), TIMEOUT);
        match event {
            Event::KillActive => {
                up.node("kill", &active.name).await?;
                taken_over().await?;
                up.node("start", &active.name).await?;
            }
            Event::HangActive => {
                let pid = up.part(&active.name).await?.pid;
                processes::signal(pid.as_slice(), Signal::SIGSTOP);
                taken_over().await?;
                self.store.reaches(now()).await?;
                processes::signal(pid.as_slice(), Signal::SIGCONT);
            }
            Event::HandOver if self.is_sharded() => {
                self.reshard(up, self.args.shards + 1).await?;
                self.reshard(up, self.args.shards).await?;
            }
            Event::HandOver => drop(up.tercet(&["failover"]).await?),
            Event::AddWorker => drop(up.tercet(&["node", "add"]).await?),
            Event::KillWorker => {
                up.node("kill", "w1").await?;
                up.node("start", "w1").await?;
            }
            Event::PowerCut => {
                up.cut_power().await?;
                up.start_again(2).await?;
            }
            Event::FlushAll => clients.flush_all().await?,
        }
        Ok(())
    }

    /// Both frontends, the leader first, once no shard is about to move.
    async fn frontends(&self, up: &Up) -> anyhow::Result<[Frontend; 2]> {
        let Layout(both) = up.even_layout(self.args.shards.into(), 2).await?;
        Ok([both[0].clone(), both[1].clone()])
    }

    /// Changes the number of shards. It retries, because a resharding is refused while the archive is behind.
    async fn reshard(&self, up: &Up, count: u16) -> anyhow::Result<()> {
        until("the cluster reshards", async || up.tercet(&["shards", &count.to_string()]).await.map(drop))
            .await
    }

    /// Makes the archive's store fail, and checks that clients do not notice while operators are told. The frontend
    /// that has the backlog is killed.
    async fn outages(&self, s3: &S3, up: &mut Up, clients: &mut Clients) -> anyhow::Result<()> {
        let kinds: &[_] = match self.row {
            Row::Gap => &[Health::Full],
            Row::S3 => &[Health::Denying, Health::Full, Health::Silent],
            _ => &[],
        };
        for &health in kinds {
            self.frontends(up).await?;
            let since = now();
            s3.set(health);
            let problem = self.reported_problem(up).await?;
            self.say(&format!("{health:?} store, shown after {} ms: {problem}", now() - since));
            if self.row == Row::Gap {
                until("the backlog overflows", async || {
                    let archive = &self.status(up).await?["archive"];
                    ensure!(archive["has_base"] == false, "{archive}");
                    Ok(())
                })
                .await?;
            }
            clients.progress().await?;
            if let Some(error) = clients.error_since(since) {
                anyhow::bail!("a client got an error during the outage: {error}");
            }
            self.cause(Event::KillActive, up, clients).await?;
            clients.progress().await?;
            s3.set(Health::Flaky);
            self.store.reaches(now()).await?;
            until("the problem is withdrawn", async || {
                let archive = &self.status(up).await?["archive"];
                ensure!(archive.is_object() && archive["problem"].is_null(), "{archive}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn status(&self, up: &Up) -> anyhow::Result<Value> {
        let output =
            self.store.tercet(&["status", "--json", "--data-dir", &up.dir().to_string_lossy()]).await?;
        serde_json::from_str(&output.stdout).context(output.text)
    }

    /// Waits until `tercet status` and `tercet doctor` name the same problem with the archive.
    pub(super) async fn reported_problem(&self, up: &Up) -> anyhow::Result<String> {
        until("the archive's problem is reported", async || {
            let archive = &self.status(up).await?["archive"];
            let problem = archive["problem"].as_str().with_context(|| archive.to_string())?;
            for command in ["status", "doctor"] {
                let output = self.store.tercet(&[command, "--data-dir", &up.dir().to_string_lossy()]).await?;
                // `tercet status` breaks long lines.
                let text = Vec::from_iter(output.text.split_whitespace()).join(" ");
                ensure!(text.contains(&format!("{problem:.20}")), "{command}: {text}");
            }
            Ok(problem.to_owned())
        })
        .await
    }

    async fn check_no_credentials(&self, up: &Up) -> anyhow::Result<()> {
        for reply in ask(&mut connect(up.resp()).await?, "CONFIG GET *; INFO everything").await? {
            check_discreet("CONFIG GET or INFO", &flat(&reply).concat())?;
        }
        for part in up.parts().await? {
            check_discreet(
                &format!("the log of {}", part.id),
                &String::from_utf8_lossy(&std::fs::read(&part.log)?),
            )?;
        }
        Ok(())
    }

    /// Reports the largest age of the latest archived moment while `action` runs.
    async fn with_lag(
        &self,
        when: &str,
        action: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let mut largest = 0;
        let watch = async {
            loop {
                let asked = now();
                // The name of a log object ends with the time up to which it reaches.
                let names = self.store.list().await.unwrap_or_default();
                let ends = names.iter().filter(|name| name.contains("/log/"));
                let latest = ends.filter_map(|name| name.rsplit('-').next()?.parse().ok()).max();
                largest = largest.max(asked.saturating_sub(latest.unwrap_or(asked)));
                sleep(LAG_POLL).await;
            }
        };
        tokio::select! {
            outcome = Box::pin(action) => outcome?,
            () = watch => {}
        }
        self.say(&format!("largest lag {when}: {largest} ms"));
        Ok(())
    }
}

/// Waits until the added worker has its share.
async fn settled(up: &Up) -> anyhow::Result<()> {
    until("the ring change ends", async || {
        let status = up.status().await?;
        ensure!(status.holds("w5") > 0 && !status.is_changing(), "{status:?}");
        Ok(())
    })
    .await
}
