//! The operator and the application of a drill, and the check that ends every drill.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::WorkerId;
use tercet_config::Config;
use tercet_harness::status::Status;
use tercet_monitoring::symptom::Name;
use tercet_worker::Config as WorkerConfig;
use tokio::time::{Instant, sleep, sleep_until};

use crate::clients::connection::{Reply, call_owner};
use crate::clients::recovery::retry;
use crate::clients::{health, http};
use crate::disk::Disk;
use crate::run::Run;
use crate::trace::note;
use crate::world::{Action, Program};

pub(super) type Outcome = Result<(), String>;

pub(super) const MINUTE: Duration = Duration::from_mins(1);
/// The pause between two looks at the status, which walks all partitions.
const STATUS_POLL: Duration = Duration::from_secs(2);
/// The time that a part gets to exit and to return before the next one is restarted.
const RESTART_TIME: Duration = Duration::from_secs(5);
const SMALL_KEYS: usize = 8;
/// The length of a string that is stored in pieces.
const STRING_BYTES: usize = 1_100_000;
/// The number of elements of 1,000 bytes in a list that is stored in pages.
const LIST_LEN: usize = 40;

/// The machines of the frontends and the workers.
pub(super) const FRONTENDS: [usize; 2] = [0, 1];
pub(super) const W1: usize = 2;
pub(super) const W2: usize = 3;

pub(super) struct Drill {
    pub(super) run: Arc<Run>,
    /// The rounds of writes that have been acknowledged, and must be readable at the end.
    pub(super) rounds: Vec<u64>,
    /// The conditions that have been seen, and must have ended at the end.
    pub(super) troubles: Vec<Name>,
}

impl Drill {
    pub(super) fn new(run: Arc<Run>) -> Self {
        Self { run, rounds: Vec::new(), troubles: Vec::new() }
    }

    /// Sends a command to any frontend that runs.
    pub(super) async fn call(&self, command: &str) -> Reply {
        loop {
            match call_owner(self.run.clone(), command.to_owned()).await {
                Reply::Refused(why) if why == "no connection" => sleep(Duration::from_millis(10)).await,
                reply => return reply,
            }
        }
    }

    /// Sends a command that must succeed at once.
    pub(super) async fn command(&self, command: &str) -> Outcome {
        let reply = self.call(command).await;
        reply.numbers().map(drop).ok_or_else(|| format!("`{command:.40}` got {reply:?}"))
    }

    /// Sends a command until it succeeds, for up to a minute.
    pub(super) async fn insist(&self, command: &str) -> Outcome {
        retry(Instant::now() + MINUTE, || self.command(command)).await
    }

    /// Sends an operator's order over HTTP until it is accepted.
    pub(super) async fn order(&self, path: &str) -> Outcome {
        let attempt = || async {
            match http::request(FRONTENDS[0], "POST", path).await {
                Some((200..300, _)) => Ok(()),
                other => Err(format!("{path} gave {other:?}")),
            }
        };
        retry(Instant::now() + MINUTE, attempt).await
    }

    /// Writes a round of small and large values, and repeats each command that fails.
    pub(super) async fn write(&mut self) -> Outcome {
        let round = self.run.unique();
        for (write, ..) in values(round) {
            self.insist(&write).await?;
        }
        self.rounds.push(round);
        Ok(())
    }

    async fn statuses(&self) -> Vec<Status> {
        let mut all = Vec::new();
        for frontend in FRONTENDS {
            all.extend(health::status(frontend).await);
        }
        all
    }

    async fn conditions(&self) -> BTreeSet<String> {
        self.statuses().await.into_iter().flat_map(|status| status.conditions).map(|it| it.name).collect()
    }

    /// Waits until a frontend reports this condition.
    pub(super) async fn await_condition(&mut self, name: Name) -> Outcome {
        let deadline = Instant::now() + MINUTE;
        loop {
            let conditions = self.conditions().await;
            if conditions.contains(name.as_str()) {
                note!("TROUBLE {name:?}");
                self.troubles.push(name);
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("the trouble is not named {name:?}, but {conditions:?}"));
            }
            sleep(STATUS_POLL).await;
        }
    }

    /// Waits until a frontend's status passes a test.
    pub(super) async fn await_status(&self, what: &str, holds: impl Fn(&Status) -> bool) -> Outcome {
        let deadline = Instant::now() + MINUTE;
        while !self.statuses().await.iter().any(&holds) {
            if Instant::now() > deadline {
                return Err(format!("waited in vain until {what}, with {:?}", self.conditions().await));
            }
            sleep(STATUS_POLL).await;
        }
        Ok(())
    }

    /// Waits until other workers have taken over the whole share of this one.
    pub(super) async fn await_handover(&self, worker: &str) -> Outcome {
        let is_done = |status: &Status| status.is_replicated() && status.holds(worker) == 0;
        self.await_status(&format!("others have the share of {worker}"), is_done).await
    }

    async fn restart(&self, machine: usize, program: Program) {
        self.run.act(machine, Action::Terminate);
        self.run.act(machine, Action::Install(program));
        self.run.act(machine, Action::Start);
        sleep(RESTART_TIME).await;
    }

    /// Restarts a frontend with its first settings, as `change` leaves them.
    pub(super) async fn restart_frontend(&self, machine: usize, change: impl FnOnce(&mut Config)) {
        let mut config = self.run.scenario.frontend_config(machine);
        change(&mut config);
        self.restart(machine, Program::frontend(config)).await;
    }

    /// Restarts a worker with its first settings, as `change` leaves them.
    pub(super) async fn restart_worker(&self, machine: usize, change: impl FnOnce(&mut WorkerConfig)) {
        let mut config = self.run.scenario.worker_config(machine);
        change(&mut config);
        self.restart(machine, Program::worker(config, self.run.disk(machine))).await;
    }

    /// Starts a worker called `id` on the spare machine, and returns that machine.
    pub(super) fn start_spare(&self, id: &str, disk: &Disk) -> usize {
        let (scenario, id) = (&self.run.scenario, WorkerId::new(id).expect("a valid name"));
        let (machine, config) =
            (scenario.clone_machine(W1), WorkerConfig { id, ..scenario.worker_config(W1) });
        self.run.act(machine, Action::Install(Program::worker(config, disk)));
        self.run.act(machine, Action::Start);
        machine
    }

    /// Checks that writes resume within a minute. After that minute no command may fail, every acknowledged value must
    /// be there, and the conditions that were awaited must have ended.
    pub(super) async fn check_a_minute_later(&mut self) -> Outcome {
        note!("the remedy has been applied");
        let end = Instant::now() + MINUTE;
        self.write().await?;
        sleep_until(end).await;
        let mut conditions = self.statuses().await.into_iter().flat_map(|status| status.conditions);
        if let Some(left) = conditions.find(|it| self.troubles.iter().any(|name| name.as_str() == it.name)) {
            return Err(format!("{} still holds for {}: {}", left.name, left.part, left.cause));
        }
        let last = self.run.unique();
        for (write, ..) in values(last) {
            self.command(&write).await?;
        }
        for (_, read, expected) in self.rounds.iter().copied().chain([last]).flat_map(values) {
            let reply = self.call(&read).await;
            if reply != expected {
                return Err(format!("`{read}` got {:.100}", format!("{reply:?}")));
            }
        }
        Ok(())
    }
}

/// The values of one round. Each has a command that writes it and may be repeated, a command that reads it, and the reply
/// to that.
fn values(round: u64) -> Vec<(String, String, Reply)> {
    let string =
        |key: String, value: String| (format!("SET {key} {value}"), format!("GET {key}"), Reply::Text(value));
    let mut all =
        Vec::from_iter((0..SMALL_KEYS).map(|n| string(format!("small:{round}:{n}"), format!("v{n}"))));
    all.push(string(format!("string:{round}"), "s".repeat(STRING_BYTES)));
    let elements = Vec::from_iter((0..LIST_LEN).map(|n| format!("e{n:0999}")));
    all.push((
        format!("RPUSH list:{round} {}", elements.join(" ")),
        format!("LRANGE list:{round} 0 {}", LIST_LEN - 1),
        Reply::Array(elements.into_iter().map(Reply::Text).collect()),
    ));
    all
}
