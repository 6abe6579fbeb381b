//! The faults of `tercet serve`, which `--workers 1` selects. They hit the process that holds the database's lock, or
//! the database. See [`deployment`] for the parts.
//!
//! The clients and the judge are those of a cluster. Where a fault [loses writes](Fault::loses_writes), its own checks
//! and the bank's audits take the place of the histories.

mod chain;
mod copy;
mod deployment;
mod process;
mod quitters;
mod restore;
mod settings;

use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use rand::RngExt;
use rand::rngs::StdRng;
use tercet_harness::binary::Binary;
use tercet_harness::processes;
use tercet_harness::progress::Progress;
use tercet_harness::wait::until;
use tokio::time::{Instant, sleep};

use self::chain::Chain;
use self::deployment::{Deployment, POLL};
use crate::faults::Kind;
use crate::judge::{absurdities, judge};
use crate::load::Load;
use crate::outbox::Application;
use crate::proxy::Condition;
use crate::report::{Report, millis};
use crate::run::{CALM, Settings, evidence};
use crate::seed::Seed;
use crate::violation::{Class, Violation};

/// The least number of rounds, however short the run is. Odd and even rounds differ.
const ROUNDS_MIN: u64 = 2;
/// The number of links by which a chain grows between the steps of a lagging failover.
const LINKS: usize = 20;
/// How long a process that serves may take to show a condition.
const REPORT_DEADLINE: Duration = Duration::from_secs(15);
/// How long a process that may refuse to serve is given to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
const WRITES_LOST: &str = "WritesLost";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    KillHolder,
    HangHolder,
    CutOffHolder,
    RestartDatabase,
    KillAll,
    Failover,
    LateFailover,
    LaggingFailover,
    Restore,
    Copy,
    OtherSettings,
    GiveUp,
}

impl Fault {
    fn loses_writes(self) -> bool {
        matches!(self, Self::LaggingFailover | Self::Restore)
    }
}

/// One kind of fault under way.
struct Trial<'a> {
    deployment: Deployment,
    load: Load,
    rng: StdRng,
    progress: &'a Progress,
    report: &'a mut Report,
}

/// Injects one kind of fault until time is up, and checks what the clients saw.
pub(crate) async fn attempt(
    fault: Fault,
    kind: &Kind,
    settings: &Settings,
    binary: &Binary,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (seed, may_lose) = (Seed::new(settings.seed, kind.name), fault.loses_writes());
    let has_places = matches!(fault, Fault::Copy | Fault::OtherSettings);
    let deployment = Deployment::start(binary, !may_lose, has_places).await?;
    let application = match has_places {
        true => None,
        false => Some(Application::start(binary, &deployment.url, &seed).await?),
    };
    let addresses = deployment.processes.iter().map(|process| process.resp).collect();
    let load = Load::start(addresses, 1, settings.clients, settings.rate, &seed);
    let mut trial = Trial { deployment, load, rng: seed.rng("faults"), progress, report };
    let outcome = trial.rounds(fault, kind, settings.each).await;
    let Trial { deployment, load, .. } = trial;
    // After a round that has failed, the keys may be out of reach.
    let outcome = async {
        outcome?;
        if let Some(application) = application {
            report.violations.extend(application.finish(deployment.processes[0].resp).await?);
        }
        check(load, may_lose, report).await
    }
    .await;
    if outcome.is_err() || !report.violations.is_empty() {
        deployment.copy_logs(&evidence(settings, kind).join("logs"))?;
    }
    outcome
}

async fn check(load: Load, may_lose: bool, report: &mut Report) -> anyhow::Result<()> {
    let finished = load.finish().await?;
    report.violations.extend(finished.books(may_lose).await?.violations);
    let record = finished.read().await?;
    report.count_operations(&record);
    // One copy is always equal to itself.
    report.equal_after_ms = Some(0);
    let verdict = move || if may_lose { absurdities(&record).collect() } else { judge(&record) };
    report.violations.extend(tokio::task::spawn_blocking(verdict).await.context("judging")?);
    Ok(())
}

impl Trial<'_> {
    async fn rounds(&mut self, fault: Fault, kind: &Kind, each: Duration) -> anyhow::Result<()> {
        let (mut holder, begun) = (self.deployment.whole().await?, Instant::now());
        while begun.elapsed() < each || self.report.rounds < ROUNDS_MIN {
            self.load.wait_until_served().await?;
            sleep(Duration::from_millis(self.rng.random_range(CALM))).await;
            let hold = kind.hold(&mut self.rng);
            self.say(&format!(
                "process {holder} serves; a fault of {hold:.1?} ({} acked)",
                self.load.acked()
            ));
            self.progress.at(begun.elapsed(), kind.name.to_owned());
            self.inject_and_heal(fault, holder, hold).await?;
            let healed = Instant::now();
            holder = self.deployment.whole().await.context("after the fault")?;
            self.report.longest_heal_ms = self.report.longest_heal_ms.max(millis(healed.elapsed()));
            self.report.rounds += 1;
            for process in [holder, 1 - holder] {
                let told = self.check_conditions(process, fault.loses_writes()).await;
                self.judge(Class::Untrue, told);
            }
        }
        Ok(())
    }

    fn say(&self, text: &str) {
        self.progress.say(&format!("{}: {text}", self.report.fault));
    }

    /// Records a violation of this class if a check has failed.
    fn judge(&mut self, class: Class, checked: anyhow::Result<()>) {
        if let Err(error) = checked {
            self.report.violations.push(Violation::new(class, format!("{error:#}")));
        }
    }

    /// Fails unless the status reports a loss exactly if there was one.
    async fn check_conditions(&self, process: usize, has_lost: bool) -> anyhow::Result<()> {
        until(REPORT_DEADLINE, POLL, async || {
            let told = self.deployment.conditions(process).await?;
            let verdict = if has_lost { "writes were lost" } else { "nothing was lost" };
            ensure!(
                told.iter().any(|it| it.name == WRITES_LOST) == has_lost,
                "{verdict}, but process {process} says {told:?}"
            );
            Ok(())
        })
        .await
    }

    async fn inject_and_heal(&mut self, fault: Fault, holder: usize, hold: Duration) -> anyhow::Result<()> {
        let is_even = self.report.rounds.is_multiple_of(2);
        let pid = [self.deployment.processes[holder].guest.pid().context("the holder has ended")?];
        match fault {
            Fault::KillHolder => {
                processes::signal(&pid, if is_even { Signal::SIGKILL } else { Signal::SIGTERM });
                self.outlast(holder, true, hold).await?;
                self.restart(holder).await?;
            }
            Fault::HangHolder => {
                processes::signal(&pid, Signal::SIGSTOP);
                self.outlast(holder, is_even, hold).await?;
                processes::signal(&pid, Signal::SIGCONT);
            }
            Fault::CutOffHolder => {
                self.deployment.switches[holder].set(Condition::Cut);
                self.outlast(holder, is_even, hold).await?;
                self.deployment.switches[holder].heal(self.rng.random());
            }
            Fault::RestartDatabase => {
                match is_even {
                    true => self.deployment.primary.kill(),
                    false => self.deployment.primary.shut_down(),
                }
                sleep(hold).await;
                self.deployment.primary.resume();
            }
            Fault::KillAll => {
                let pids = Vec::from_iter(self.deployment.processes.iter().filter_map(|it| it.guest.pid()));
                processes::signal(&pids, Signal::SIGKILL);
                self.deployment.primary.kill();
                self.deployment.standby.kill();
                self.restart(0).await?;
                self.restart(1).await?;
                sleep(hold).await;
                self.deployment.primary.resume();
                self.deployment.standby.resume();
            }
            Fault::Failover => {
                self.deployment.primary.kill();
                sleep(hold).await;
                self.deployment.promote().await?;
            }
            Fault::LateFailover => {
                self.deployment.standby.kill();
                sleep(hold / 2).await;
                // Either way, PostgreSQL may now show commits that the standby never got. No client may see them.
                if is_even {
                    self.deployment.primary.kill();
                    self.deployment.primary.resume();
                } else {
                    self.restart(holder).await?;
                }
                sleep(hold / 2).await;
                self.fail_over_to_absent_standby().await?;
            }
            Fault::LaggingFailover => self.lose_writes(holder, hold).await?,
            Fault::Restore => self.restore_dump(holder, hold).await?,
            Fault::Copy => self.serve_copy(holder, hold).await?,
            Fault::OtherSettings => self.stand_by_with_other_settings(hold).await?,
            Fault::GiveUp => self.give_up_writes(hold).await?,
        }
        Ok(())
    }

    /// Lets a fault of the holder last for `hold`. With `awaits_takeover`, it lasts until the takeover and a little longer.
    async fn outlast(&self, holder: usize, awaits_takeover: bool, hold: Duration) -> anyhow::Result<()> {
        if awaits_takeover {
            let begun = Instant::now();
            self.deployment.taken_over(holder).await?;
            self.say(&format!("taken over after {:.1?}", begun.elapsed()));
        }
        sleep(if awaits_takeover { hold / 4 } else { hold }).await;
        Ok(())
    }

    async fn restart(&mut self, process: usize) -> anyhow::Result<()> {
        let guest = &mut self.deployment.processes[process].guest;
        guest.kill().await;
        guest.start()
    }

    async fn fail_over_to_absent_standby(&mut self) -> anyhow::Result<()> {
        self.deployment.primary.kill();
        self.deployment.standby.resume();
        self.deployment.promote().await
    }

    /// Fails over to a standby that has been away for `lag`, and checks that one earlier state is served.
    async fn lose_writes(&mut self, holder: usize, lag: Duration) -> anyhow::Result<()> {
        let round = self.report.rounds;
        let mut chain = Chain::start(self.deployment.processes[holder].resp, round);
        let safe = chain.grow(LINKS).await?;
        self.deployment.replicated().await?;
        self.deployment.standby.kill();
        sleep(lag).await;
        chain.grow(LINKS).await?;
        let length = chain.finish().await?;
        self.fail_over_to_absent_standby().await?;
        for process in &self.deployment.processes {
            match chain::left(&chain::read(process.resp, round, length).await?, safe) {
                Ok(left) if left < length => {
                    self.say(&format!("the first {left} of {length} writes are left"))
                }
                verdict => {
                    let text = verdict
                        .map_or_else(|error| error.to_string(), |_| "lost writes are served".to_owned());
                    self.report.violations.push(Violation::new(Class::Wrong, text));
                }
            }
        }
        Ok(())
    }
}
