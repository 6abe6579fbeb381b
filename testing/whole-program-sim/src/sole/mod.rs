//! `tercet serve` under a seed: two or three processes compete for one simulated database.
//!
//! The usual clients work at all processes. The faults come in *scenes*, each of which begins when all processes serve.
//! Some have a single fault, so that its consequences can be timed. Others have several at once.

mod database;
mod faults;
mod notices;
mod quitters;
mod restores;
mod rollbacks;
mod server;
mod store;
mod watchers;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::database::Database;
use self::faults::{Mishap, Outage};
use self::restores::shows_loss;
use self::rollbacks::Rollback;
pub(crate) use self::server::Server;
use crate::clients;
use crate::clients::connection::call_once;
use crate::clients::probes::{PROBE_INTERVAL, await_service, write_at};
use crate::clients::recovery::{self, RECOVERY_TIME};
use crate::os::clock;
use crate::os::random::{chance, millis, pick, within};
use crate::run::{Run, Violation};
use crate::scenes::copies::{self, Method, Places};
use crate::scenes::{round_trips, settings};
use crate::trace::note;
use crate::world::{Action, Program};

/// The time after the faults in which the clients make their last calls. They know no password.
const LAST_CALLS_TIME: Duration = Duration::from_secs(10);
/// How long a stranded holder's successor is waited for. After a restore, there is none until the lock has timed out.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scene {
    /// The holder has a fault, and another process must take over in time.
    HandOver,
    /// The database fails over, and the holder does not notice.
    Strand,
    /// The holder is stranded, and one database is a cache. A quarter of the other seeds have a cache too.
    Caches,
    /// Several faults overlap.
    Storm,
    /// The database goes back to an earlier state while the processes run.
    Rollback,
    /// The database is restored while no process runs.
    Restore,
    /// A copy of the database is served beside the original.
    Copy,
    /// Clients give up writes that wait, at standbys too.
    GiveUp,
    /// A standby has other settings than the holder. This scene ends a seed.
    OtherSettings,
    /// The database is far away, and the round trips of each kind of command are counted. No seed draws this scene.
    RoundTrips,
}

impl Scene {
    pub(crate) fn loses_writes(self) -> bool {
        matches!(self, Self::Rollback | Self::Restore)
    }
}

/// Whether this seed runs `tercet serve`, unless the command line asks for something else.
pub(crate) fn has_seed(seed: u64) -> bool {
    seed % 10 == 7
}

struct Stage {
    run: Arc<Run>,
    database: Arc<Database>,
    rollbacks: Mutex<Vec<Rollback>>,
}

/// Runs a whole seed. With `only`, it has no other kind of scene.
pub(crate) async fn direct(run: Arc<Run>, only: Option<Scene>) {
    let database = Arc::new(Database::new(&run.scenario, &run.disks[0]));
    let servers = (0..run.scenario.frontends).map(|it| Program::Serve(Server::new(&run, &database, it)));
    for (machine, program) in servers.chain([Program::Database(database.clone())]).enumerate() {
        run.act(machine, Action::Install(program));
        run.act(machine, Action::Start);
    }
    let stage = Stage { run, database, rollbacks: Mutex::default() };
    if let Err(why) = stage.play(only).await {
        stage.run.report(Violation::NoRecovery, why);
    }
    rollbacks::judge(&stage.run, &stage.rollbacks.lock());
}

impl Stage {
    async fn play(&self, only: Option<Scene>) -> Result<(), String> {
        let run = &self.run;
        if only == Some(Scene::RoundTrips) {
            return round_trips::count(run).await;
        }
        let mut holder = self.settle().await?;
        // An original whose clients are quiet does least to keep its archive.
        if self.allows(Scene::Copy) && only.is_none_or(|it| it == Scene::Copy) && chance(0.5) {
            self.serve_copy(holder).await?;
        }
        let (subscribers, end) = (clients::start(run), Instant::now() + run.scenario.length);
        watchers::start(run);
        while Instant::now() < end {
            run.sleep_until_event(Duration::from_secs(1)).await;
            match only.unwrap_or_else(|| self.draw_scene()) {
                Scene::HandOver => self.hand_over(holder).await,
                Scene::Strand | Scene::Caches => {
                    let old = await_service(&self.run, holder).await?;
                    self.strand(holder, old, self.interrupt(Outage::Failover)).await;
                }
                Scene::Storm => self.storm().await,
                Scene::Rollback => self.roll_back_under_processes(holder).await?,
                Scene::Restore => self.restore_without_processes(holder).await?,
                Scene::Copy => self.serve_copy(holder).await?,
                Scene::GiveUp => self.give_up_writes(holder).await?,
                Scene::OtherSettings | Scene::RoundTrips => break,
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
        if run.scenario.has_cache {
            clients::caches::await_hit(run).await?;
        }
        if only.map_or_else(|| chance(0.5), |it| it == Scene::OtherSettings) {
            self.stand_by_with_other_settings().await?;
        }
        Ok(())
    }

    fn draw_scene(&self) -> Scene {
        use Scene::{Copy, GiveUp, HandOver, Restore, Rollback, Storm, Strand};
        let weights =
            [(HandOver, 3), (Strand, 2), (Storm, 4), (Rollback, 4), (Restore, 2), (Copy, 2), (GiveUp, 3)];
        let allowed = weights.into_iter().filter(|(scene, _)| self.allows(*scene));
        pick(&Vec::from_iter(allowed.flat_map(|(scene, weight)| std::iter::repeat_n(scene, weight))))
    }

    fn allows(&self, scene: Scene) -> bool {
        match scene {
            // A store that has gone back may not continue its archive.
            Scene::Copy => self.run.scenario.has_archive && self.rollbacks.lock().is_empty(),
            _ => self.may_lose() || !scene.loses_writes(),
        }
    }

    /// Whether the database may lose writes. The clients that change users and functions take every acknowledged change
    /// for granted.
    fn may_lose(&self) -> bool {
        let clients = &self.run.scenario.clients;
        !clients.change_users && !clients.change_functions
    }

    fn name(&self, machine: usize) -> String {
        self.run.scenario.name(machine)
    }

    /// Returns the machines of the processes of `tercet serve`.
    fn processes(&self) -> Range<usize> {
        0..self.run.scenario.frontends
    }

    fn others(&self, machine: usize) -> impl Iterator<Item = usize> {
        self.processes().filter(move |other| *other != machine)
    }

    async fn serve_copy(&self, holder: usize) -> Result<(), String> {
        let run = &self.run;
        let (process, server) = (run.scenario.copy_frontends().start, run.scenario.copy_workers().start);
        let copy = |method: Method, places: Places| {
            let database = Arc::new(self.database.copy(method, server, &format!("copy{}", run.unique())));
            let copy =
                Server::new(run, &database, process).with(Arc::new(move |config| places.apply(config)));
            vec![(server, Program::Database(database)), (process, Program::Serve(copy))]
        };
        copies::serve(run, holder, copy).await
    }

    async fn stand_by_with_other_settings(&self) -> Result<(), String> {
        sleep(LAST_CALLS_TIME).await;
        let program =
            |machine, adjust| Program::Serve(Server::new(&self.run, &self.database, machine).with(adjust));
        settings::stand_by(&self.run, program).await
    }

    async fn write_at_another(&self, machine: usize) {
        select_all(self.others(machine).map(|other| write_at(&self.run, other).boxed())).await;
    }

    /// Repeats a write of `key` at this process until it is acknowledged.
    async fn write_key(&self, machine: usize, key: &str) -> Result<(), String> {
        recovery::retry(Instant::now() + RECOVERY_TIME, || async {
            let reply = call_once(self.run.clone(), machine, format!("SET {key} 1")).await;
            reply.is("OK").ok_or_else(|| format!("{} gave {reply:?} to SET", self.name(machine)))
        })
        .await
    }

    /// Waits until every process takes writes, and returns the one that holds the lock.
    async fn settle(&self) -> Result<usize, String> {
        loop {
            let before = self.database.state.lock().lock;
            for machine in self.processes() {
                await_service(&self.run, machine).await?;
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

    /// Lets several faults overlap, most of which strike the holder of the moment.
    async fn storm(&self) {
        let delay = || sleep(millis(5.0, 3_000.0));
        let mishaps = (0..within(1..=4)).map(|_| async {
            delay().await;
            let machine = self.database.holder().filter(|_| chance(0.7));
            let machine = machine.unwrap_or_else(|| within(self.processes()));
            self.strike(machine, pick(&Mishap::ALL), sleep(millis(50.0, 14_000.0))).await;
        });
        let outage = async {
            delay().await;
            match within(0..4) {
                0 | 1 if self.may_lose() => self.roll_back(delay()).await,
                3 => {}
                _ => self.interrupt(pick(&[Outage::Restart, Outage::Failover])).await,
            }
        };
        tokio::join!(join_all(mishaps), outage);
    }
}
