//! `tercet serve` under a seed: two or three processes compete for one simulated database.
//!
//! The usual clients work at all processes. The faults come in *scenes*, each of which begins when all processes serve.
//! Some have a single fault, so that its consequences can be timed. Others have several at once.

mod database;
mod faults;
mod rollbacks;
mod server;
mod store;
mod watchers;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::database::Database;
use self::faults::{Mishap, Outage};
use self::rollbacks::Rollback;
pub(crate) use self::server::Server;
use crate::clients::connection::call_once;
use crate::clients::recovery::{self, RECOVERY_TIME};
use crate::clients::{self, health};
use crate::os::clock;
use crate::os::random::{chance, millis, pick, within};
use crate::run::{Run, Violation};
use crate::trace::note;
use crate::world::{Action, Program};

/// How long one probing write is waited for, and the pause before the next.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stranded holder's successor is waited for. After a restore, there is none until the lock has timed out.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);
/// The time within which a frontend's status shows what it has been told.
const STATUS_LAG: Duration = Duration::from_secs(3);

/// Whether this seed runs `tercet serve`, unless the command line asks for something else.
pub(crate) fn has_seed(seed: u64) -> bool {
    seed % 10 == 7
}

struct Stage {
    run: Arc<Run>,
    database: Arc<Database>,
    rollbacks: Mutex<Vec<Rollback>>,
}

/// Runs a whole seed.
pub(crate) async fn direct(run: Arc<Run>) {
    let database = Arc::new(Database::new(&run.scenario, &run.disks[0]));
    let servers = (0..run.scenario.frontends).map(|it| Program::Serve(Server::new(&run, &database, it)));
    for (machine, program) in servers.chain([Program::Database(database.clone())]).enumerate() {
        run.act(machine, Action::Install(program));
        run.act(machine, Action::Start);
    }
    let stage = Stage { run, database, rollbacks: Mutex::default() };
    if let Err(why) = stage.play().await {
        stage.run.report(Violation::NoRecovery, why);
    }
    rollbacks::judge(&stage.run, &stage.rollbacks.lock());
}

impl Stage {
    async fn play(&self) -> Result<(), String> {
        let run = &self.run;
        let mut holder = self.settle().await?;
        let (subscribers, end) = (clients::start(run), Instant::now() + run.scenario.length);
        watchers::start(run);
        // These clients take every acknowledged change for granted.
        let may_lose = !run.scenario.clients.change_users && !run.scenario.clients.change_functions;
        while Instant::now() < end {
            run.sleep_until_event(Duration::from_secs(1)).await;
            match within(0..10) {
                0..4 if may_lose => self.lose_writes(holder).await?,
                0..2 | 4..6 => self.hand_over(holder).await,
                2 | 6 => {
                    let old = self.await_service(holder).await?;
                    self.strand(holder, old, self.interrupt(Outage::Failover)).await;
                }
                _ => self.storm(may_lose).await,
            }
            holder = self.settle().await?;
            if self.rollbacks.lock().is_empty() && shows_loss(holder).await {
                run.report(
                    Violation::Loss,
                    format!("{} shows a loss, but there was none", self.name(holder)),
                );
            }
        }
        note!("the faults have ended");
        run.calm.cancel();
        recovery::check(run, &subscribers, None).await;
        Ok(())
    }

    fn name(&self, machine: usize) -> String {
        self.run.scenario.name(machine)
    }

    fn others(&self, machine: usize) -> impl Iterator<Item = usize> {
        (0..self.run.scenario.frontends).filter(move |other| *other != machine)
    }

    /// Repeats a write of the key `probe` at this process until one is acknowledged, and returns its unique value.
    async fn write_at(&self, machine: usize) -> String {
        loop {
            let value = self.run.unique().to_string();
            let probe = call_once(self.run.clone(), machine, format!("SET probe {value}"));
            if timeout(PROBE_TIMEOUT, probe).await.is_ok_and(|reply| reply.is("OK")) {
                return value;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn write_at_another(&self, machine: usize) {
        select_all(self.others(machine).map(|other| self.write_at(other).boxed())).await;
    }

    async fn await_service(&self, machine: usize) -> Result<String, String> {
        let served = timeout(RECOVERY_TIME, self.write_at(machine)).await;
        served.map_err(|_| format!("{} still takes no write at {:.4?}", self.name(machine), clock::now()))
    }

    /// Waits until every process takes writes, and returns the one that holds the lock.
    async fn settle(&self) -> Result<usize, String> {
        loop {
            let before = self.database.state.lock().lock;
            for machine in 0..self.run.scenario.frontends {
                self.await_service(machine).await?;
            }
            if let Some(holder) = self.database.holder().filter(|_| self.database.state.lock().lock == before)
            {
                return Ok(holder);
            }
        }
    }

    /// Strikes the holder, and checks that another process takes over in time.
    async fn hand_over(&self, holder: usize) {
        let mishap = pick(&Mishap::ALL);
        // The same machine may get the lock again, if its process is started again at once.
        let before = self.database.state.lock().lock;
        let taken_over = async {
            while [None, before].contains(&{ self.database.state.lock().lock }) {
                sleep(PROBE_INTERVAL).await;
            }
            self.write_at_another(holder).await;
        };
        let measured = async {
            let began = clock::now();
            match timeout(mishap.takeover_time(), taken_over).await {
                Ok(()) => note!("the takeover after {mishap:?} took {:.3?}", clock::now() - began),
                Err(_) => {
                    let text = format!("nobody took over in time after {mishap:?} at {began:.4?}");
                    self.run.report(Violation::Takeover, text);
                }
            }
            sleep(millis(10.0, 2_000.0)).await;
        };
        self.strike(holder, mishap, measured).await;
    }

    /// Keeps the holder from noticing what `outage` does to the database, so that a successor serves beside it. Checks
    /// that it no longer answers with `old`, its last probing write, once the successor has replaced that.
    async fn strand(&self, holder: usize, old: String, outage: impl Future<Output = ()>) {
        let meanwhile = async {
            outage.await;
            if timeout(SUCCESSOR_TIMEOUT, self.write_at_another(holder)).await.is_ok() {
                let (run, name, sent) = (self.run.clone(), self.name(holder), clock::now());
                tokio::spawn(async move {
                    if call_once(run.clone(), holder, "GET probe".to_owned()).await.is(&old) {
                        run.report(
                            Violation::Strings,
                            format!("{name} gave a stale value to a read at {sent:.4?}"),
                        );
                    }
                });
            }
            sleep(millis(200.0, 5_000.0)).await;
        };
        self.strike(holder, pick(&[Mishap::CutOff, Mishap::CutOff, Mishap::Pause]), meanwhile).await;
    }

    /// Rolls back a write that the holder has acknowledged, and checks that this process reports the loss when it serves
    /// again.
    async fn lose_writes(&self, holder: usize) -> Result<(), String> {
        let (tell, told) = tokio::sync::oneshot::channel();
        let rolled_back = self.roll_back(async {
            sleep(millis(10.0, 3_000.0)).await;
            _ = tell.send(self.await_service(holder).await);
        });
        let stranded = async {
            let old = told.await.expect("the rollback tells")?;
            if chance(0.5) {
                self.strand(holder, old, async {}).await;
            }
            Ok::<_, String>(())
        };
        tokio::join!(rolled_back, stranded).1?;
        self.settle().await?;
        self.others(holder).for_each(|other| self.run.act(other, Action::SwitchOff));
        self.await_service(holder).await?;
        let is_shown = || async { shows_loss(holder).await.then_some(()).ok_or_else(String::new) };
        if recovery::retry(Instant::now() + STATUS_LAG, is_shown).await.is_err() {
            let text = format!(
                "{} has seen lost writes, and shows no loss at {:.4?}",
                self.name(holder),
                clock::now()
            );
            self.run.report(Violation::Loss, text);
        }
        self.others(holder).for_each(|other| self.run.act(other, Action::Start));
        Ok(())
    }

    /// Lets several faults overlap, most of which strike the holder of the moment.
    async fn storm(&self, may_lose: bool) {
        let delay = || sleep(millis(5.0, 3_000.0));
        let mishaps = (0..within(1..=4)).map(|_| async {
            delay().await;
            let machine = self.database.holder().filter(|_| chance(0.7));
            let machine = machine.unwrap_or_else(|| within(0..self.run.scenario.frontends));
            self.strike(machine, pick(&Mishap::ALL), sleep(millis(50.0, 14_000.0))).await;
        });
        let outage = async {
            delay().await;
            match within(0..4) {
                0 | 1 if may_lose => self.roll_back(delay()).await,
                3 => {}
                _ => self.interrupt(pick(&[Outage::Restart, Outage::Failover])).await,
            }
        };
        tokio::join!(join_all(mishaps), outage);
    }
}

async fn shows_loss(machine: usize) -> bool {
    health::status(machine)
        .await
        .is_some_and(|status| status.conditions.iter().any(|it| it.name == "WritesLost"))
}
