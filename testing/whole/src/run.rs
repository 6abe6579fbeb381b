//! One seed from beginning to end, and what its clients and faults share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::clients::follower::Follower;
use crate::clients::lifetimes::Lifetimes;
use crate::clients::{self, health, recovery};
use crate::damage::Victim;
use crate::disk::Disk;
use crate::faults::foreign::{self, Foreigner};
use crate::faults::shelter::Shelters;
use crate::faults::{Fault, clocks};
use crate::history::Histories;
use crate::os::random::{chance, millis, within};
use crate::os::{self, clock};
use crate::scenario::{Choices, Scenario};
use crate::sites::following::Following;
use crate::sites::{Sites, drills};
use crate::trace::note;
use crate::world::{Action, Program, World};

/// A worker drops leftovers when two looks, a minute apart, have found the same configuration.
const LONG_REST: Duration = Duration::from_secs(135);
/// When a new cluster is ready, each worker reaches the remaining frontends within this time.
const REGISTRATION_TIME: Duration = Duration::from_secs(1);

/// A kind of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Violation {
    /// A command got no reply, though its connection stayed open.
    Unanswered,
    /// A command waited beyond all its deadlines, though no part of the cluster had a fault.
    Deadlock,
    /// A reply that the command cannot have.
    WrongReply,
    /// No order of the commands on some strings explains the replies.
    Strings,
    /// No order of the commands on some lists explains the replies: a job was lost, or came twice.
    Jobs,
    /// No order of the commands on some documents, and of the searches for them, explains the replies.
    Searches,
    /// The replies can be explained only if a flush that answered OK has left keys.
    Flush,
    /// The search for an order ran out of budget.
    Undecided,
    StaleUser,
    StaleFunction,
    /// A message came twice, came though it was refused, or did not come in a calm cluster.
    Messages,
    /// The cluster did not work again after the faults.
    NoRecovery,
    /// Then `/readyz` said one thing, and clients saw another.
    Readiness,
    /// No condition named the fault while clients failed, or one stayed without a fault.
    Health,
    /// A damaged copy stayed.
    Unrepaired,
    /// The disks have lost rows that no client deleted.
    Deleted,
    /// Copies or repairs have used a disk's reserve.
    Reserve,
    /// A key or a field went early, stayed too long, or was to expire at the wrong time.
    Lifetime,
    /// Something foreign, cloned or rolled back was taken for a part of the cluster.
    Adopted,
    /// The replication stream was malformed, or gave its follower other keys than the cluster had.
    Follower,
    /// A site showed a state that its source never had, or did not become equal to it.
    Site,
    /// A site gave up writes that its source lacks, or an acknowledged write is missing after a switch.
    GivenUp,
    /// A site was copied again, though it could have continued.
    Copies,
    /// A site was promoted without `--force`, though another one may take writes.
    Promotion,
}

/// When faults are drawn.
#[derive(Default)]
struct Rounds {
    /// The end of the latest round.
    until: Duration,
    /// How many [staged](Fault::is_staged) faults may still start another one.
    staging: usize,
}

pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    pub(crate) histories: Histories,
    pub(crate) victim: Victim,
    /// The disks of the cluster's own workers.
    pub(crate) disks: Vec<Disk>,
    pub(crate) foreigner: OnceLock<Foreigner>,
    pub(crate) lifetimes: Lifetimes,
    pub(crate) follower: Follower,
    pub(crate) shelters: Shelters,
    rounds: watch::Sender<Rounds>,
    /// The commands that wait for a reply, by connection.
    pub(crate) open: Mutex<BTreeMap<u64, String>>,
    /// When a client last got MOVED, by frontend and slot.
    pub(crate) moved_at: Mutex<BTreeMap<(usize, u16), Duration>>,
    /// The machines that a fault has struck so far, without those of further sites and of importers.
    pub(crate) struck: Mutex<BTreeSet<usize>>,
    /// The machines of the workers that were drained and switched off for good.
    pub(crate) removed: Mutex<BTreeSet<usize>>,
    /// Cancelled when the last fault has ended.
    pub(crate) calm: CancellationToken,
    /// The first of each kind.
    violations: Mutex<BTreeMap<Violation, String>>,
    actions: Sender<(usize, Action)>,
    /// By frontend, the time until which clients could not reach it or it was paused.
    out_of_reach_until: Mutex<BTreeMap<usize, Duration>>,
    events: Notify,
    last_number: AtomicU64,
}

impl Run {
    pub(crate) fn act(&self, machine: usize, action: Action) {
        if machine < self.scenario.first_site_machine() {
            self.struck.lock().insert(machine);
        }
        self.actions.send((machine, action)).expect("the world outlives its clients");
    }

    pub(crate) fn disk(&self, machine: usize) -> &Disk {
        &self.disks[machine - self.scenario.frontends]
    }

    /// The machines of the workers that have not been removed.
    pub(crate) fn workers(&self) -> Vec<usize> {
        self.scenario.worker_machines().filter(|machine| !self.removed.lock().contains(machine)).collect()
    }

    /// Whether the keys that were written first are still on a quorum of the remaining disks.
    fn has_first_keys(&self) -> Result<(), String> {
        self.lifetimes.are_on(&Vec::from_iter(self.workers().into_iter().map(|it| self.disk(it).clone())))
    }

    /// Says that a staged fault begins, which starts another round of the others, or that it is left out.
    pub(crate) fn end_staging(&self, begins: bool) {
        self.rounds.send_modify(|rounds| {
            rounds.staging -= 1;
            if begins {
                rounds.until = clock::now() + self.scenario.length;
            }
        });
        self.announce();
    }

    /// Waits for a moment within a round of faults. False if there will be none.
    pub(crate) async fn await_round(&self) -> bool {
        let mut rounds = self.rounds.subscribe();
        while rounds.borrow_and_update().until <= clock::now() {
            if rounds.borrow().staging == 0 {
                return false;
            }
            rounds.changed().await.expect("the run has the sender");
            self.dawdle(self.scenario.length).await;
        }
        true
    }

    /// Notes that a frontend may not hear its clients for so long.
    pub(crate) fn put_out_of_reach(&self, frontend: usize, length: Duration) {
        let mut times = self.out_of_reach_until.lock();
        let until = times.entry(frontend).or_default();
        *until = (*until).max(clock::now() + length);
    }

    pub(crate) fn was_out_of_reach(&self, frontend: usize, since: Duration) -> bool {
        self.out_of_reach_until.lock().get(&frontend).is_some_and(|until| *until >= since)
    }

    pub(crate) fn report(&self, violation: Violation, text: String) {
        note!("VIOLATION {violation:?}: {text}");
        self.violations.lock().entry(violation).or_insert(text);
    }

    /// A number that no other call returns.
    pub(crate) fn unique(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Says that something rare begins, such as a fault or a flush.
    pub(crate) fn announce(&self) {
        self.events.notify_waiters();
    }

    /// Waits for up to `longest`. Often that ends shortly after the next [announcement](Self::announce),
    /// because rare things would otherwise seldom overlap.
    pub(crate) async fn dawdle(&self, longest: Duration) {
        let time = longest.mul_f64(within(0.0..1.0));
        if chance(0.5) {
            sleep(time).await;
        } else if timeout(time, self.events.notified()).await.is_ok() {
            sleep(millis(0.5, 200.0)).await;
        }
    }

    async fn found_cluster(self: &Arc<Self>) -> Result<(), String> {
        let (scenario, parts) = (&self.scenario, 0..self.scenario.client_machine());
        if scenario.has_foreigners() {
            let foreigner = foreign::run_earlier_cluster(self).await?;
            self.foreigner.get_or_init(|| foreigner);
        }
        if scenario.has(Fault::ClockStep) && scenario.wrong_clock.is_wrong_at_founding {
            clocks::set_wrong(self);
        }
        for part in parts.clone() {
            let program = match part < scenario.frontends {
                true => Program::frontend(scenario.frontend_config(part)),
                false => Program::worker(scenario.worker_config(part), self.disk(part)),
            };
            self.act(part, Action::Install(program));
            self.act(part, Action::Start);
        }
        recovery::await_start(self, &self.disks).await?;
        self.shelters.allow_recovery(&parts.collect(), REGISTRATION_TIME);
        if scenario.clients.watch_lifetimes {
            self.lifetimes.lay_down(self, &self.disks).await?;
        }
        Ok(())
    }

    /// Gives the workers the time to drop what they take for leftovers.
    async fn rest(&self) {
        // New frontends know only what the workers tell them, and a foreigner may still be among those.
        for frontend in (0..self.scenario.frontends).filter(|_| self.scenario.has_foreigners()) {
            self.act(frontend, Action::Kill);
            self.act(frontend, Action::Start);
        }
        eventually(LONG_REST, || self.has_first_keys().is_err()).await;
    }

    async fn direct(self: Arc<Self>) {
        if let Err(why) = self.found_cluster().await {
            return self.report(Violation::NoRecovery, format!("the cluster did not start: {why}"));
        }
        let sites = match Sites::found(&self).await {
            Ok(Some(sites)) if sites.story().is_drill() => return drills::perform(sites).await,
            Ok(sites) => sites,
            Err(why) => return self.report(Violation::NoRecovery, format!("a site did not start: {why}")),
        };
        let scenario = &self.scenario;
        let staging = scenario.faults.iter().filter(|fault| fault.is_staged()).count();
        self.rounds
            .send_replace(Rounds { until: clock::now() + scenario.lead_time() + scenario.length, staging });
        self.struck.lock().clear();
        let subscribers = clients::start(&self);
        sleep(scenario.lead_time()).await;
        let mut faults: JoinSet<_> = scenario.faults.iter().map(|fault| fault.repeat(self.clone())).collect();
        let following = sites.map(|sites| Following::start(sites, &mut faults));
        sleep(scenario.length).await;
        faults.join_all().await;
        // The clock may have been wrong from the founding, with no step since.
        self.act(scenario.wrong_clock.machine, Action::SetClock { error_millis: 0 });
        note!("the faults have ended");
        self.calm.cancel();
        if scenario.has_long_rest {
            self.rest().await;
        }
        // The check of the recovery ends with a flush.
        if let Err(why) = self.has_first_keys() {
            self.report(Violation::Deleted, why);
        }
        recovery::check(&self, &subscribers, following.as_deref()).await;
        health::check_calm(&self).await;
        foreign::check_disks(&self);
    }
}

/// Whether the condition comes true within `time`. It is tried at growing intervals.
pub(crate) async fn eventually(time: Duration, condition: impl Fn() -> bool) -> bool {
    let attempt = || std::future::ready(condition().then_some(()).ok_or_else(String::new));
    recovery::retry(Instant::now() + time, attempt).await.is_ok()
}

pub(crate) struct RunOutcome {
    pub(crate) violations: BTreeMap<Violation, String>,
    /// A digest of all traffic, which is equal for two runs that went the same way.
    pub(crate) digest: u64,
    /// How many in the histories were answered.
    pub(crate) operations: usize,
}

/// Only once in a process, since the product's statics and threads stay behind.
pub(crate) fn simulate(seed: u64, choices: Choices) -> RunOutcome {
    os::simulate(seed);
    let scenario = Scenario::draw(choices);
    note!("{scenario:?}");
    let (actions, inbox) = mpsc::channel();
    let run = Arc::new(Run {
        disks: scenario.worker_machines().map(|machine| Disk::new(&scenario.name(machine))).collect(),
        foreigner: OnceLock::new(),
        lifetimes: Lifetimes::default(),
        follower: Follower::default(),
        shelters: Shelters::new(scenario.machines()),
        rounds: watch::Sender::default(),
        scenario,
        histories: Histories::default(),
        victim: Victim::default(),
        open: Mutex::default(),
        calm: CancellationToken::new(),
        violations: Mutex::default(),
        actions,
        moved_at: Mutex::default(),
        struck: Mutex::default(),
        removed: Mutex::default(),
        out_of_reach_until: Mutex::default(),
        events: Notify::new(),
        last_number: AtomicU64::new(0),
    });
    let mut world = World::new(run.clone());
    world.run(run.clone().direct(), inbox);
    let digest = world.network.digest();
    // The process ends soon, and is quicker without taking everything apart.
    std::mem::forget(world);
    run.histories.judge(|violation, text| run.report(violation, text));
    RunOutcome {
        violations: std::mem::take(&mut run.violations.lock()),
        digest,
        operations: run.histories.answered(),
    }
}
