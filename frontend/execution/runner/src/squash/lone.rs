//! Runs the lone writes of different clients in shared transactions, in which each succeeds or fails by itself.
//!
//! A write waits only for the tasks that were ready to run when it arrived, and their writes join it. A shared transaction
//! waits for nothing: a command whose keys are locked or not in memory leaves the others, and runs alone.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tercet_commands::Call;
use tercet_common::{Database, Key};
use tercet_coordinator::receipts::{CommandId, Finished};
use tercet_coordinator::transaction::{Commit, Intent, OpenWrites};
use tercet_coordinator::{Coordinator, Need, OpError};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::step::{self, CommandResult, Excluded};
use super::{BYTES_MAX, COMMANDS_MAX, GROWTH, SLICE, SizeLimits};
use crate::atomic::{self, Keys};
use crate::draft::Draft;
use crate::sequence::{Cost, Executor};
use crate::{Meter, Pending};

/// The number of the latest groups among which a write looks for its own. That bounds its cost if clients use thousands
/// of databases.
const GROUPS_SEARCHED: usize = 16;

/// The lone writes that a gateway's clients have started, and that are about to be executed.
///
/// Invariant: unless it is empty, a task is ready to take all its groups.
#[derive(Clone)]
pub struct LoneWrites {
    groups: Arc<Mutex<Vec<Group>>>,
    limits: SizeLimits,
}

/// A lone write, with the means by which its client's [`crate::Sequence`] follows it.
pub(crate) struct Command {
    pub(crate) call: Call,
    pub(crate) id: Option<CommandId>,
    pub(crate) cost: Arc<Cost>,
    pub(crate) meter: Option<Meter>,
    pub(crate) writes: OpenWrites,
    /// The channel on which the client's next command waits. It is dropped once this one has executed.
    pub(crate) is_executing: oneshot::Sender<()>,
    /// The token by which the client knows that it has an unanswered command.
    pub(crate) unanswered: Arc<()>,
    pub(crate) reply: oneshot::Sender<Pending>,
}

/// Writes that can share a transaction. They have the same coordinator and database, and either all or none of them
/// overwrite their keys unseen.
struct Group {
    coordinator: Coordinator,
    database: Database,
    is_blind: bool,
    limits: SizeLimits,
    /// The commands that have not executed yet.
    commands: VecDeque<Command>,
    /// The size of their arguments.
    bytes: usize,
}

impl LoneWrites {
    pub fn new(limits: SizeLimits) -> Self {
        Self { groups: Arc::default(), limits }
    }

    /// Has a command executed soon. It must have keys, all in one database. `bytes` is the size of its arguments.
    pub(crate) fn add(&self, coordinator: &Coordinator, command: Command, bytes: usize) {
        let (database, is_blind) = (command.call.keys[0].key.database(), atomic::is_blind(&command.call));
        let takes = |group: &&mut Group| {
            (group.database, group.is_blind) == (database, is_blind)
                && group.coordinator.is_same_handle(coordinator)
                && group.commands.len() < COMMANDS_MAX
                && group.bytes + bytes <= BYTES_MAX
        };
        let mut groups = self.groups.lock();
        let is_first = groups.is_empty();
        let group = match groups.iter_mut().rev().take(GROUPS_SEARCHED).find(takes) {
            Some(group) => group,
            None => {
                let (coordinator, limits, commands) =
                    (coordinator.clone(), self.limits, VecDeque::with_capacity(4));
                groups.push_mut(Group { coordinator, database, is_blind, limits, commands, bytes: 0 })
            }
        };
        group.commands.push_back(command);
        group.bytes += bytes;
        drop(groups);
        if is_first {
            tokio::spawn(self.clone().execute());
        }
    }

    async fn execute(self) {
        queue_behind_ready_tasks().await;
        let (groups, mut slice_began_at) = (std::mem::take(&mut *self.groups.lock()), Instant::now());
        for mut group in groups {
            group.start_cold();
            let mut len_max = COMMANDS_MAX;
            while !group.commands.is_empty() {
                if slice_began_at.elapsed() > SLICE {
                    tokio::task::yield_now().await;
                    slice_began_at = Instant::now();
                }
                let ran = group.execute_some(group.commands.len().min(len_max), slice_began_at + SLICE);
                len_max = GROWTH * ran.max(1);
            }
        }
    }
}

/// Lets the tasks run that are ready on this thread. A new task may be put ahead of them, but one that wakes itself never
/// is. Unlike `yield_now`, this does not wait for the runtime to ask the kernel for more.
async fn queue_behind_ready_tasks() {
    let mut has_queued = false;
    poll_fn(|cx| match std::mem::replace(&mut has_queued, true) {
        true => Poll::Ready(()),
        false => {
            cx.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

impl Command {
    fn receipt_key(&self) -> Option<&Key> {
        self.id.as_ref()?.key()
    }

    /// Starts the command in a transaction of its own, as if it had never waited for company. A panic ends only
    /// this command.
    fn start_alone(self, coordinator: &Coordinator) {
        let Self { call, id, cost, meter, writes, is_executing, unanswered, reply } = self;
        let (_metered, began_at) = (meter.as_ref().map(Meter::enter), Instant::now());
        let executor =
            Executor { coordinator: coordinator.clone(), id, cost: cost.clone(), writes: Some(writes) };
        let run = async move {
            let (_unanswered, executed) = (unanswered, executor.call(call).await);
            drop(is_executing);
            executed?.await
        };
        let run =
            AssertUnwindSafe(run).catch_unwind().map(|ran| ran.unwrap_or(Err(OpError::Uncertain.into())));
        let started = atomic::start(run);
        cost.computed(began_at.elapsed());
        // The client may be gone.
        let _ = reply.send(started);
    }

    /// Runs the command on a shared draft, and adds its receipt.
    fn run(
        &mut self,
        draft: &mut Draft,
        coordinator: &Coordinator,
        limits: SizeLimits,
    ) -> Result<CommandResult, Excluded> {
        // It would have the whole commit refused.
        if self.writes.is_withdrawn() {
            return Err(Excluded::Unready);
        }
        if self.id.as_ref().is_some_and(|id| draft.find_receipt(id) != Ok(None) || !draft.is_committable()) {
            return Err(Excluded::Spoiled);
        }
        let result = step::run(draft, coordinator, limits, &mut self.call)?;
        if let Some(id) = &self.id {
            step::record(draft, &[result.finished(id)]).ok_or(Excluded::Spoiled)?;
        }
        Ok(result)
    }
}

impl Group {
    /// Returns the keys of the next `len` commands.
    fn keys(&self, len: usize) -> Keys {
        Keys::of(self.commands.range(..len).map(|command| &command.call))
    }

    /// Starts the commands alone that need a key which is not in memory, so that all their fetches begin at once.
    fn start_cold(&mut self) {
        let are_read =
            !self.is_blind || self.keys(self.commands.len()).need(&self.coordinator) != Need::Nothing;
        let needed = |command: &Command| if are_read { command.call.keys.len() } else { 0 };
        let mut names = Vec::with_capacity(self.commands.len());
        for command in &self.commands {
            let keys = command.call.keys[..needed(command)].iter().map(|used| &used.key);
            names.extend(keys.chain(command.receipt_key()).cloned());
        }
        if names.is_empty() {
            return;
        }
        let mut in_memory = &self.coordinator.engine().are_in_memory(names)[..];
        if !in_memory.contains(&false) {
            return;
        }
        for command in std::mem::take(&mut self.commands) {
            let count = needed(&command) + usize::from(command.receipt_key().is_some());
            match in_memory.split_off(..count).is_none_or(|own| own.contains(&false)) {
                true => command.start_alone(&self.coordinator),
                false => self.commands.push_back(command),
            }
        }
    }

    /// Executes up to `len` commands in one transaction, until one cannot join or the time `until` has passed. Returns the
    /// number that have joined. At least one command leaves the group: it has executed, or is started alone.
    fn execute_some(&mut self, len: usize, until: Instant) -> usize {
        let Some(mut draft) = self.lock(len) else {
            self.separate(len);
            return 0;
        };
        let (mut ran, mut excluded, mut now) = (Vec::with_capacity(len), None, Instant::now());
        for command in self.commands.range_mut(..len) {
            let run = AssertUnwindSafe(|| command.run(&mut draft, &self.coordinator, self.limits));
            let result = catch_unwind(run).unwrap_or(Err(Excluded::Spoiled));
            let began_at = std::mem::replace(&mut now, Instant::now());
            command.cost.computed(now - began_at);
            match result {
                Ok(result) => ran.push(result),
                Err(reason) => excluded = Some(reason),
            }
            if excluded.is_some() || now > until {
                break;
            }
        }
        let joined = ran.len();
        let excluded = excluded.and_then(|reason| Some((self.commands.remove(joined)?, reason)));
        match &excluded {
            Some((_, Excluded::Spoiled)) => drop(draft),
            _ => self.commit(draft, ran),
        }
        if let Some((command, _)) = excluded {
            command.start_alone(&self.coordinator);
        }
        joined
    }

    /// Locks the keys of the next `len` commands in order for as long as that needs no wait, and the keys of their receipts.
    fn lock(&self, len: usize) -> Option<Box<Draft>> {
        let (keys, intent) = (self.keys(len), Intent::Squash { required: 0, only_reads: false });
        let need = keys.need(&self.coordinator);
        let transaction = self.coordinator.lock(keys.names, need, intent).now_or_never()?.ok()?;
        let limits = crate::limits(&self.coordinator);
        let mut draft = Draft::new(transaction, self.is_blind, false, rand::random(), limits);
        draft.edits_in_place = true;
        draft.lock_if(true, self.commands.range(..len).filter_map(Command::receipt_key)).ok()?;
        draft.is_committable().then_some(draft)
    }

    /// Starts the next `count` commands alone.
    fn separate(&mut self, count: usize) {
        self.commands.drain(..count).for_each(|command| command.start_alone(&self.coordinator));
    }

    /// Commits the draft on which the next commands `ran`, and has them answered. If the commit is refused, they run
    /// again alone.
    fn commit(&mut self, mut draft: Box<Draft>, ran: Vec<CommandResult>) {
        if ran.is_empty() {
            return;
        }
        let commands = self.commands.range(..ran.len());
        commands.clone().for_each(|command| draft.transaction.follow(Some(command.writes.clone())));
        let mut commit = atomic::commit(draft, commands.map(|command| command.call.keys.len()));
        if commit.is_refused() {
            return self.separate(ran.len());
        }
        if ran.len() > 1 {
            tracing::trace!(commands = ran.len(), "lone writes share a transaction");
        }
        self.coordinator.engine().count_squashed(ran.len() - 1);
        let weight: usize = ran.iter().map(|result| result.weight).sum();
        let answers = self.commands.drain(..ran.len()).zip(ran).map(|(command, result)| {
            let finished = command.id.as_ref().map(|id| result.finished(id));
            finished.filter(|finished| !finished.needs_receipt()).inspect(Finished::remember);
            command.cost.wrote(commit.bytes * result.weight / weight);
            (result, command.unanswered, command.reply)
        });
        let answers = answers.collect();
        tokio::spawn(answer(commit, answers));
    }
}

async fn answer(commit: Commit, answers: Vec<(CommandResult, Arc<()>, oneshot::Sender<Pending>)>) {
    let outcome = commit.await;
    for (result, unanswered, reply) in answers {
        drop(unanswered);
        let _ = reply.send(result.answer(&outcome).into());
    }
}
