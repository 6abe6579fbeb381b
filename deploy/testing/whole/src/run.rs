//! One seed from beginning to end, and what its clients and faults share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::clients::{self, recovery};
use crate::damage::Victim;
use crate::history::Histories;
use crate::os::random::{chance, millis, within};
use crate::os::{self, clock};
use crate::scenario::Scenario;
use crate::trace::note;
use crate::world::{Action, World};

/// A kind of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Violation {
    /// A command got no reply, though its connection stayed open.
    Unanswered,
    /// A reply that the command cannot have.
    WrongReply,
    /// No order of the commands on some strings explains the replies.
    Strings,
    /// Likewise for lists: a job was lost, or came twice.
    Jobs,
    /// Likewise for documents and the searches for them.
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
    /// A damaged copy stayed.
    Unrepaired,
}

pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    pub(crate) histories: Histories,
    pub(crate) victim: Victim,
    /// The commands that wait for a reply, by connection.
    pub(crate) open: Mutex<BTreeMap<u64, String>>,
    /// When a client last got MOVED, by frontend and slot.
    pub(crate) moved_at: Mutex<BTreeMap<(usize, u16), Duration>>,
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
        self.actions.send((machine, action)).expect("the world outlives its clients");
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

    async fn direct(self: Arc<Self>) {
        (0..self.scenario.client_machine()).for_each(|part| self.act(part, Action::Start));
        if !recovery::await_start(&self).await {
            return;
        }
        let (mut faults, until) = (JoinSet::new(), clock::now() + self.scenario.length);
        let subscribers = clients::start(&self);
        for fault in &self.scenario.faults {
            faults.spawn(fault.repeat(self.clone(), until));
        }
        sleep(self.scenario.length).await;
        faults.join_all().await;
        note!("the faults have ended");
        self.calm.cancel();
        recovery::check(&self, &subscribers).await;
    }
}

pub(crate) struct Outcome {
    pub(crate) violations: BTreeMap<Violation, String>,
    /// Of all traffic: equal for two runs that went the same way.
    pub(crate) digest: u64,
    /// How many in the histories were answered.
    pub(crate) operations: usize,
}

/// Only once in a process, since the product's statics and threads stay behind.
pub(crate) fn simulate(seed: u64, without_faults: bool) -> Outcome {
    os::simulate(seed);
    let mut scenario = Scenario::draw();
    if without_faults {
        scenario.faults.clear();
    }
    note!("{scenario:?}");
    let (actions, inbox) = mpsc::channel();
    let run = Arc::new(Run {
        scenario,
        histories: Histories::default(),
        victim: Victim::default(),
        open: Mutex::default(),
        calm: CancellationToken::new(),
        violations: Mutex::default(),
        actions,
        moved_at: Mutex::default(),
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
    Outcome {
        violations: std::mem::take(&mut run.violations.lock()),
        digest,
        operations: run.histories.answered(),
    }
}
