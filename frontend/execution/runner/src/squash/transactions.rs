//! Runs neighbouring commands of a pipeline in shared transactions, in which each command succeeds or fails
//! by itself.
//!
//! A transaction waits only for the keys of its first command, which would have had to wait for them anyway.
//! The following commands join it for as long as their keys are free and in memory. If the first command misses a page,
//! the following ones are *rehearsed* on a draft that is thrown away, so that their pages are read with its own.

use std::collections::VecDeque;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tercet_commands::Call;
use tercet_common::pages::Missed;
use tercet_coordinator::receipts::{CommandId, Finished};
use tercet_coordinator::transaction::{Commit, Intent, OpenWrites};
use tercet_coordinator::{Coordinator, OpError, Transaction};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::replies::Replies;
use super::step::{self, CommandResult, Excluded, is_awaited};
use super::{GROWTH, Group, SLICE, SizeLimits};
use crate::atomic::{self, BLIND_FETCH_DELAY, Keys};
use crate::draft::Draft;
use crate::sequence::{Cost, Executor, reads_cold_slice};
use crate::{Failure, Pending};

/// The most commands of one rehearsal. Each may take a thread and a few pages.
const REHEARSED_MAX: usize = 16;
/// The rehearsals that a group may have for every [`REHEARSED_MAX`] of its commands. Each reads one level of the trees.
const REHEARSALS: usize = 4;
/// How long the first command of a rehearsal waits for the pages of the others, once it has its own.
const REHEARSAL_GRACE: Duration = Duration::from_millis(100);

struct Command {
    call: Call,
    id: Option<CommandId>,
    /// The task that brings the command's keys into memory while earlier commands wait, if one was started.
    fetch: Option<JoinHandle<Result<(), Failure>>>,
    /// Whether the command needs a transaction of its own, because an attempt to run it with others has
    /// failed.
    runs_alone: bool,
}

impl Command {
    fn fetch_ahead(&mut self, coordinator: &Coordinator) {
        let (keys, coordinator) = (Keys::of([&self.call]), coordinator.clone());
        self.fetch = Some(tokio::spawn(async move { keys.fetch_ahead(&coordinator).await }));
    }
}

/// The state of a group of pipelined commands while it is executed, in as few transactions as possible.
pub(crate) struct Squash {
    coordinator: Coordinator,
    limits: SizeLimits,
    /// The commands that have not executed yet, in order. All earlier ones have their place in `replies`.
    commands: VecDeque<Command>,
    replies: Replies,
    /// The most commands that the next transaction may take.
    len_max: usize,
    has_fetched: bool,
    /// The number of rehearsals that the group may still have. That bounds the waste if pages do not stay in memory.
    rehearsals_left: usize,
    /// A token by which the connection knows that it has unanswered commands. Clones of it are held until the
    /// last command is answered.
    unanswered: Arc<()>,
    cost: Arc<Cost>,
    writes: Option<OpenWrites>,
}

impl Squash {
    pub(crate) fn new(
        group: Group,
        unanswered: Arc<()>,
        cost: Arc<Cost>,
        writes: Option<OpenWrites>,
    ) -> Self {
        let Group { coordinator, limits, calls, replies, .. } = group;
        let command = |(call, id)| Command { call, id, fetch: None, runs_alone: false };
        let (len_max, commands) = (calls.len(), calls.into_iter().map(command).collect());
        let (has_fetched, rehearsals_left) = (false, REHEARSALS * len_max.div_ceil(REHEARSED_MAX));
        Self {
            coordinator,
            limits,
            commands,
            replies,
            len_max,
            has_fetched,
            rehearsals_left,
            unanswered,
            cost,
            writes,
        }
    }

    /// Executes all commands of the group in order, and queues their replies. It first waits for `before`,
    /// which closes when the client's previous command has executed.
    pub(crate) async fn execute(mut self, before: Option<oneshot::Receiver<()>>) {
        if let Some(before) = before {
            let _ = self.fetching_from(0, before).await;
        }
        let mut slice_began_at = Instant::now();
        while let Some(first) = self.commands.front_mut() {
            if slice_began_at.elapsed() > SLICE {
                tokio::task::yield_now().await;
                slice_began_at = Instant::now();
            }
            if let Some(fetch) = first.fetch.take()
                && let Ok(Err(failure)) = fetch.await
            {
                self.refuse_first(failure);
                continue;
            }
            match self.next_len() {
                0 | 1 => Box::pin(self.execute_first()).await,
                len => self.execute_together(len).await,
            }
        }
    }

    /// Awaits a future. If it is not ready at once, the keys of the commands from index `from` on are fetched
    /// meanwhile, so that the waits overlap.
    async fn fetching_from<T>(&mut self, from: usize, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        if let Some(output) = future.as_mut().now_or_never() {
            return output;
        }
        if !std::mem::replace(&mut self.has_fetched, true) && from < self.commands.len() {
            let names = Keys::of(self.commands.range(from..).map(|command| &command.call)).names;
            let mut in_memory = &self.coordinator.engine().are_in_memory(names)[..];
            let needs_old_version = self.coordinator.old_version_test();
            for command in self.commands.range_mut(from..) {
                let is_cold =
                    in_memory.split_off(..command.call.keys.len()).is_none_or(|own| own.contains(&false));
                if is_cold && !atomic::reads_nothing(&command.call, &needs_old_version) {
                    command.fetch_ahead(&self.coordinator);
                }
            }
        }
        if let Ok(output) = timeout(BLIND_FETCH_DELAY, &mut future).await {
            return output;
        }
        for command in self.commands.iter_mut().skip(from) {
            if command.fetch.is_none() && atomic::is_blind(&command.call) {
                command.fetch_ahead(&self.coordinator);
            }
        }
        future.await
    }

    /// Returns the number of commands at the front of the queue that may share the next transaction. A result
    /// of 0 or 1 means that the first command runs alone.
    fn next_len(&self) -> usize {
        let can_join = |command: &&Command| {
            !command.runs_alone
                && command.fetch.as_ref().is_none_or(JoinHandle::is_finished)
                && !is_awaited(&self.coordinator, &command.call)
        };
        let len = self.commands.iter().take(self.len_max).take_while(can_join).count();
        if len < 2 || reads_cold_slice(&self.coordinator, &self.commands[0].call) {
            return len.min(1);
        }
        // All keys are read alike, and the first command must not wait for more than it needs.
        let first = Keys::of_single(&self.commands[0].call);
        let needs_old_version = self.coordinator.old_version_test();
        let reads_nothing = |command: &&Command| atomic::reads_nothing(&command.call, &needs_old_version);
        let unread = self.commands.range(..len).take_while(reads_nothing).count();
        let loads_no_more = unread == len
            || first.whole && !first.is_blind
            || !self.coordinator.engine().are_in_memory(first.names).contains(&false);
        if loads_no_more { len } else { unread }
    }

    fn refuse_first(&mut self, failure: Failure) {
        self.commands.pop_front();
        self.replies.send(ready([Pending::from(Err(failure))]));
    }

    async fn execute_first(&mut self) {
        let Some(Command { call, id, .. }) = self.commands.pop_front() else { return };
        let executor = Executor {
            coordinator: self.coordinator.clone(),
            id,
            cost: self.cost.clone(),
            writes: self.writes.clone(),
        };
        let executed = self.fetching_from(0, executor.call(call)).await;
        let unanswered = self.unanswered.clone();
        self.replies.send(ready([Pending::later(async move {
            let _unanswered = unanswered;
            executed?.await
        })]));
    }

    /// Locks the keys of the first `len` queued commands, and executes as many of them as possible in one
    /// transaction. If none can be executed, it reads their pages, marks some to run alone, or fails the first.
    async fn execute_together(&mut self, len: usize) {
        let mut keys = Keys::of(self.commands.range(..len).map(|command| &command.call));
        let writer =
            self.commands.range(..len).find_map(|command| command.id.clone().filter(|id| id.key().is_some()));
        keys.only_reads &= writer.is_none();
        let first = &self.commands[0].call;
        let (required, first_only_reads) = (first.keys.len(), first.only_reads());
        let intent = Intent::Squash { required, only_reads: keys.intent(&self.coordinator) == Intent::Read };
        let need = keys.need(&self.coordinator);
        let locked = self.coordinator.lock(keys.names, need, intent);
        match self.fetching_from(1, locked).await {
            Ok(transaction) => {
                let mut missed = Vec::new();
                self.transact(transaction, keys.is_blind, writer, len, &mut missed);
                if !missed.is_empty() {
                    self.read_pages(missed).await;
                }
            }
            // Alone, it may do without the old version.
            Err(OpError::Damaged | OpError::Abstained) => self.separate(1),
            Err(error) => self.refuse_first(atomic::failure(error, first_only_reads)),
        }
    }

    /// Runs up to `len` commands in a transaction that holds its locks, commits it, and queues their replies.
    /// Commands that cannot share it are marked to run alone. `writer` is the id of one of the commands that
    /// need a receipt. If the first command misses a page, nothing is committed, and `missed` may get pages to read.
    fn transact(
        &mut self,
        transaction: Transaction,
        is_blind: bool,
        writer: Option<CommandId>,
        len: usize,
        missed: &mut Vec<Missed>,
    ) {
        let (began_at, limits) = (Instant::now(), crate::limits(&self.coordinator));
        let mut draft = Draft::new(transaction, is_blind, false, rand::random(), limits);
        draft.edits_in_place = true;
        if writer.is_some_and(|id| draft.find_receipt(&id) != Ok(None) || !draft.is_committable()) {
            return self.separate(1);
        }
        let Some(ran) = self.run(&mut draft, len, began_at + SLICE) else { return };
        if ran.is_empty() && draft.missed_pages.is_some() && self.rehearsals_left > 0 {
            *missed = self.rehearse(draft, began_at + SLICE);
            return;
        }
        self.len_max = GROWTH * ran.len().max(1);
        if ran.is_empty() {
            return self.separate(1);
        }
        let Some(commit) = self.commit(draft, &ran) else { return self.separate(ran.len()) };
        tracing::trace!(commands = ran.len(), "commands share a transaction");
        self.coordinator.engine().count_squashed(ran.len() - 1);
        self.commands.drain(..ran.len());
        self.cost.shared_by(ran.len(), commit.bytes, began_at.elapsed());
        let unanswered = self.unanswered.clone();
        self.replies.send(commit.map(move |outcome| {
            drop(unanswered);
            ran.into_iter().map(move |result| Pending::from(result.answer(&outcome)))
        }));
    }

    /// Runs the next commands on a draft that is thrown away, until the time `until`. Returns the pages that they miss.
    fn rehearse(&mut self, mut draft: Box<Draft>, until: Instant) -> Vec<Missed> {
        self.rehearsals_left -= 1;
        (draft.takes_hints, draft.edits_in_place, draft.missed_pages) = (true, false, None);
        draft.hold_back_accesses();
        let mut missed = Vec::new();
        for Command { call, .. } in self.commands.iter_mut().take(REHEARSED_MAX) {
            let places = draft.places_of(call);
            if places.contains(&None) || Instant::now() > until {
                break;
            }
            let _reply = draft.run_at(call, &places);
            draft.interrupt = None;
            missed.extend(draft.missed_pages.take());
        }
        missed
    }

    /// Reads the pages that a rehearsal has missed. After an error, or if the later commands' pages are late, the first
    /// command runs alone, and so finds out whether that concerns it.
    async fn read_pages(&mut self, missed: Vec<Missed>) {
        let pools = self.coordinator.pools();
        let read = |missed| pools.page_reads.read(missed, &pools.readers);
        let (all, first) = (try_join_all(Vec::from_iter(missed.iter().map(read))), read(&missed[0]));
        let have_come = tokio::select! {
            biased;
            all = all => all.is_ok(),
            () = first.then(|_| sleep(REHEARSAL_GRACE)) => false,
        };
        match have_come {
            true => self.commands[0].runs_alone = false,
            false => self.rehearsals_left = 0,
        }
    }

    /// Marks the next `count` commands to run each in a transaction of its own.
    fn separate(&mut self, count: usize) {
        self.commands.range_mut(..count).for_each(|command| command.runs_alone = true);
    }

    /// Runs up to `len` commands on the draft, until one cannot join or the time `until` has passed, and
    /// returns their results. Returns `None` if a command has made the draft unusable; that command is marked
    /// to run alone.
    fn run(&mut self, draft: &mut Draft, len: usize, until: Instant) -> Option<Vec<CommandResult>> {
        let mut ran = Vec::with_capacity(len);
        for Command { call, runs_alone, .. } in self.commands.range_mut(..len) {
            match step::run(draft, &self.coordinator, self.limits, call) {
                Ok(result) => ran.push(result),
                Err(Excluded::Unready) => break,
                Err(reason) => {
                    *runs_alone = true;
                    return (reason == Excluded::Interrupted).then_some(ran);
                }
            }
            if Instant::now() > until {
                break;
            }
        }
        Some(ran)
    }

    /// Commits the draft together with the receipts of the commands that `ran` on it. Returns `None` if the
    /// commit is refused, in which case it has no effect.
    fn commit(&self, mut draft: Box<Draft>, ran: &[CommandResult]) -> Option<Commit> {
        let finished = self.commands.iter().zip(ran);
        let finished =
            Vec::from_iter(finished.filter_map(|(command, ran)| Some(ran.finished(command.id.as_ref()?))));
        let unrecorded = step::record(&mut draft, &finished)?;
        let key_counts = self.commands.range(..ran.len()).map(|command| command.call.keys.len());
        draft.transaction.follow(self.writes.clone());
        let mut commit = atomic::commit(draft, key_counts);
        if commit.is_refused() {
            return None;
        }
        unrecorded.iter().for_each(Finished::remember);
        Some(commit)
    }
}
