//! Runs one seed from beginning to end: founds the cluster, starts the clients and the faults, checks the recovery, and
//! judges the histories. [`Run`] holds the state that the clients and faults share.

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
use crate::clients::large::OpenSnapshots;
use crate::clients::lifetimes::Lifetimes;
use crate::clients::outbox::Application;
use crate::clients::progress::{self, Progress};
use crate::clients::{self, archive, health, recovery};
use crate::damage::Victim;
use crate::disk::Disk;
use crate::faults::foreign::{self, Foreigner};
use crate::faults::shelter::Shelters;
use crate::faults::{Fault, clocks};
use crate::history::Histories;
use crate::os::random::{chance, millis, within};
use crate::os::{self, clock};
use crate::remedies::Remedy;
use crate::scenario::{Choices, Scenario};
use crate::scenes::ClusterScene;
use crate::shards::ShardStory;
use crate::sites::following::Following;
use crate::sites::{Sites, drills};
use crate::sole;
use crate::trace::note;
use crate::world::{Action, Program, World};

/// How long some seeds wait after the faults, so that workers drop their leftovers. A worker does that when two checks,
/// a minute apart, have found the same configuration.
const LONG_REST: Duration = Duration::from_secs(135);
/// The time within which each worker reaches the remaining frontends, once a new cluster is ready.
const REGISTRATION_TIME: Duration = Duration::from_secs(1);

/// The kinds of misbehaviour of the cluster that a simulation can report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Violation {
    /// A command got no reply, though its connection stayed open.
    Unanswered,
    /// A command or a job stood still, though no part of the cluster had a fault.
    Deadlock,
    /// A frontend held memory for clients that had left.
    Memory,
    /// A command got a reply that is not a possible one for it.
    WrongReply,
    /// No order of the commands on some strings explains the replies.
    Strings,
    /// No order of the commands on some lists explains the replies: a job was lost, or came twice.
    Jobs,
    /// No order of the commands on some documents, and of the searches for them, explains the replies.
    Searches,
    /// The replies can be explained only if a flush that answered OK has left keys.
    Flush,
    /// The linearizability check ran out of budget before it reached a verdict.
    Undecided,
    StaleUser,
    StaleFunction,
    /// A published message arrived twice, arrived though its PUBLISH was refused, or did not arrive after the faults
    /// had ended.
    Messages,
    /// The cluster did not work again after the faults.
    NoRecovery,
    /// After the faults, `/readyz` disagreed with what clients saw.
    Readiness,
    /// No health condition named the fault while clients failed, or a condition stayed after the faults.
    Health,
    /// An operator did what Tercet advises, and it did not help.
    Remedy,
    /// A damaged or lost copy of a row was not repaired in time after the faults.
    Unrepaired,
    /// The disks have lost rows that no client deleted.
    Deleted,
    /// Copies or repairs have used the space that a worker must keep free on its disk.
    Reserve,
    /// A key or a hash field expired early, stayed too long, or had the wrong expiry time.
    Lifetime,
    /// A foreign, cloned or rolled-back worker or frontend was taken for a part of the cluster.
    Adopted,
    /// The replication stream was malformed, or gave its follower other keys than the cluster had.
    Follower,
    /// A site showed a state that its source never had, or did not become equal to it.
    Site,
    /// A site gave up writes that its source lacks, or an acknowledged write is missing after a switch.
    GivenUp,
    /// A second site took a new full copy, though it could have continued from its position.
    Copies,
    /// A site was promoted without `--force`, though another one may take writes.
    Promotion,
    /// A shard moved without cause or without new epochs, or an earlier tenure went on beside the present one.
    Shards,
    /// No standby of `tercet serve` took over in time.
    Takeover,
    /// `tercet serve` showed a part of a transaction.
    Torn,
    /// `tercet serve` did not report that its database had lost writes, or reported that without cause.
    Loss,
    /// A change feed that resumed after a restore never gave the keys that exist.
    Feed,
    /// A copy of the databases wrote to the original's keys, archive or `snapshot-dir`, disturbed the original, posed as
    /// it, or did not serve.
    Copy,
    /// A standby with other settings was ready and did not take over, served past its settings, or did harm.
    Settings,
    /// A cache gave a value that had been replaced or deleted.
    Cache,
    /// A write ran although its client had given it up while it waited.
    Abandoned,
    /// The commands of a SQL transaction were lost, ran twice, in part, out of order, or without a commit.
    Outbox,
    /// A kind of command waited for more round trips than it may.
    RoundTrips,
}

/// The state of the *rounds* of faults, which are the periods in which faults may begin.
#[derive(Default)]
struct Rounds {
    /// The simulated time at which the latest round of faults ends.
    until: Duration,
    /// The number of [staged](Fault::is_staged) faults that may still start another round of faults.
    staging: usize,
}

/// The state of one seed's run, which its clients, faults and checks share.
pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    pub(crate) histories: Histories,
    pub(crate) victim: Victim,
    /// The disks of the cluster's own workers.
    pub(crate) disks: Vec<Disk>,
    pub(crate) foreigner: OnceLock<Foreigner>,
    pub(crate) lifetimes: Lifetimes,
    pub(crate) follower: Follower,
    /// The application that sends commands through its outbox, if the seed has one.
    pub(crate) application: Option<Application>,
    pub(crate) open_snapshots: OpenSnapshots,
    pub(crate) progress: Progress,
    pub(crate) shelters: Shelters,
    rounds: watch::Sender<Rounds>,
    /// A description of each connection's oldest unanswered command, by connection id.
    pub(crate) open: Mutex<BTreeMap<u64, String>>,
    /// The simulated time at which a client last got MOVED, by frontend and hash slot.
    pub(crate) moved_at: Mutex<BTreeMap<(usize, u16), Duration>>,
    /// The machines that a fault has struck so far, without those of further sites and of importers.
    pub(crate) struck: Mutex<BTreeSet<usize>>,
    /// The simulated time at which each paused process was paused, by machine.
    pub(crate) paused_since: watch::Sender<BTreeMap<usize, Duration>>,
    /// The machines of the workers that were drained and switched off for good.
    pub(crate) removed: Mutex<BTreeSet<usize>>,
    /// The token that is cancelled when the last fault has ended, which tells the clients to stop.
    pub(crate) calm: CancellationToken,
    /// The description of the first violation of each kind that was reported.
    violations: Mutex<BTreeMap<Violation, String>>,
    actions: Sender<(usize, Action)>,
    /// The simulated time until which each frontend is paused or may be cut off from its clients, by frontend.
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

    /// Checks that the keys which were written before the faults are still on a quorum of the remaining workers' disks.
    fn has_first_keys(&self) -> Result<(), String> {
        self.lifetimes.are_on(&Vec::from_iter(self.workers().into_iter().map(|it| self.disk(it).clone())))
    }

    /// Records that a staged fault has stopped waiting for its preconditions. If `begins` is true, the fault happens,
    /// and the other faults get another round. Otherwise it is left out.
    pub(crate) fn end_staging(&self, begins: bool) {
        self.rounds.send_modify(|rounds| {
            rounds.staging -= 1;
            if begins {
                rounds.until = clock::now() + self.scenario.length;
            }
        });
        self.announce();
    }

    /// Waits until a round of faults is under way, so that a fault may begin. Returns false if the last round has ended
    /// and no staged fault can start another.
    pub(crate) async fn await_round(&self) -> bool {
        let mut rounds = self.rounds.subscribe();
        while rounds.borrow_and_update().until <= clock::now() {
            if rounds.borrow().staging == 0 {
                return false;
            }
            rounds.changed().await.expect("the run has the sender");
            self.sleep_until_event(self.scenario.length).await;
        }
        true
    }

    /// Records that a frontend may not hear its clients for `length`, counted from the present.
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

    /// Returns a positive number that no other call in this run returns. The numbers rise.
    pub(crate) fn unique(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Announces that a rare event begins, such as a fault or a flush. That wakes some of the tasks that wait in
    /// [`Self::sleep_until_event`], so that their next actions overlap with the event.
    pub(crate) fn announce(&self) {
        self.events.notify_waiters();
    }

    /// Sleeps for a random time of up to `longest`. Half of the calls instead end shortly after the next
    /// [announcement](Self::announce) of a rare event, if one comes in that time, because rare events would otherwise
    /// seldom overlap.
    pub(crate) async fn sleep_until_event(&self, longest: Duration) {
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

    /// Waits for [`LONG_REST`], so that the workers drop the rows that they take for leftovers. Ends early if keys that
    /// were written before the faults go missing.
    async fn rest(&self) {
        // New frontends know only what the workers tell them, and a foreigner may still be among those.
        for frontend in (0..self.scenario.frontends).filter(|_| self.scenario.has_foreigners()) {
            self.act(frontend, Action::Kill);
            self.act(frontend, Action::Start);
        }
        eventually(LONG_REST, || self.has_first_keys().is_err()).await;
    }

    async fn direct(
        self: Arc<Self>,
        remedy: Option<Remedy>,
        shard_story: Option<ShardStory>,
        scene: Option<ClusterScene>,
    ) {
        if let Err(why) = self.found_cluster().await {
            return self.report(Violation::NoRecovery, format!("the cluster did not start: {why}"));
        }
        if let Some(remedy) = remedy {
            return remedy.perform(self).await;
        }
        if let Some(story) = shard_story {
            return story.perform(self).await;
        }
        if let Some(scene) = scene {
            return scene.perform(self).await;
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
        // This check comes first, because the check of the recovery ends with a flush.
        if let Err(why) = self.has_first_keys() {
            self.report(Violation::Deleted, why);
        }
        recovery::check(&self, &subscribers, following.as_deref()).await;
        health::check_calm(&self).await;
        // This check restarts the frontends, which would hide what the others look for.
        progress::check(&self).await;
        foreign::check_disks(&self);
    }
}

/// Waits until `condition` holds, and returns whether it did so within `time`. The condition is tried at growing
/// intervals.
pub(crate) async fn eventually(time: Duration, condition: impl Fn() -> bool) -> bool {
    let attempt = || std::future::ready(condition().ok_or_else(String::new));
    recovery::retry(Instant::now() + time, attempt).await.is_ok()
}

pub(crate) struct RunOutcome {
    pub(crate) violations: BTreeMap<Violation, String>,
    /// A digest of all traffic, which is equal for two runs that went the same way.
    pub(crate) digest: u64,
    /// The number of operations in the clients' histories that were answered.
    pub(crate) operations: usize,
}

/// Runs the simulation of one seed, and returns its violations and totals. Call it only once in a process, since the
/// product's statics and threads stay behind.
pub(crate) fn simulate(seed: u64, choices: Choices) -> RunOutcome {
    os::simulate(seed);
    let Choices { remedy, shard_story, serve, scene, cluster_scene, outbox, .. } = choices;
    let scenario = remedy.into_iter().fold(Scenario::draw(choices), Scenario::for_remedy);
    let scenario = shard_story.into_iter().fold(scenario, Scenario::for_shard_story);
    let scenario = cluster_scene.into_iter().fold(scenario, Scenario::for_cluster_scene);
    let scenario = if serve { scenario.for_serve(scene) } else { scenario };
    let scenario = if outbox { scenario.with_outbox() } else { scenario };
    note!("{scenario:?}");
    let _archive = scenario.has_archive.then(archive::Directory::create);
    let (actions, inbox) = mpsc::channel();
    let run = Arc::new(Run {
        disks: scenario.worker_machines().map(|machine| Disk::new(&scenario.name(machine))).collect(),
        foreigner: OnceLock::new(),
        lifetimes: Lifetimes::default(),
        follower: Follower::default(),
        application: scenario.has_outbox.then(|| Application::new(scenario.has_one_database)),
        open_snapshots: OpenSnapshots::default(),
        shelters: Shelters::new(scenario.machines()),
        rounds: watch::Sender::default(),
        scenario,
        histories: Histories::default(),
        victim: Victim::default(),
        open: Mutex::default(),
        calm: CancellationToken::new(),
        progress: Progress::default(),
        violations: Mutex::default(),
        actions,
        moved_at: Mutex::default(),
        struck: Mutex::default(),
        paused_since: watch::Sender::default(),
        removed: Mutex::default(),
        out_of_reach_until: Mutex::default(),
        events: Notify::new(),
        last_number: AtomicU64::new(0),
    });
    let mut world = World::new(run.clone());
    match serve {
        true => world.run(sole::direct(run.clone(), scene), inbox),
        false => world.run(run.clone().direct(remedy, shard_story, cluster_scene), inbox),
    }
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
