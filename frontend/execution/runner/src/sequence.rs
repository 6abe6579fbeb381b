//! Chooses the route of each command, and keeps the commands of one client in order without waiting for their
//! replies. The rules are in `docs/protocol/transactions.md#the-order-of-a-connection`.
//!
//! A command executes as soon as the one before it has executed, which is usually at once. While it
//! has to wait, its keys are fetched, so a pipeline's misses overlap.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::ready;
use tercet_commands::{Access, Call, CommandError, Part, Reply};
use tercet_coordinator::Coordinator;
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::transaction::OpenWrites;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::atomic::{self, BLIND_FETCH_DELAY, Executed, Keys};
use super::program::Program;
use super::receipts::Output;
use super::squash::lone::{self, LoneWrites};
use super::squash::step::is_awaited;
use super::squash::transactions::Squash;
use super::squash::{Group, Kind, SizeLimits, reads};
use super::{Failure, Pending, cached, check_key_count, meter, overwrite, read};

/// The execution time above which a command that had to wait for its predecessor yields afterwards, so that
/// other clients get their turn.
const YIELD_AFTER: Duration = Duration::from_micros(100);

/// The size of the arguments, in bytes, from which a lone write is not squashed. Alone, it may bypass the log.
const LONE_BYTES_MAX: usize = 4 * 1024;

/// Starts the commands of one client, chooses the route of each, and keeps them in order without waiting for their
/// replies.
#[derive(Default)]
pub struct Sequence {
    /// A channel that closes when the client's latest command has executed. It is `None` if no command is known to
    /// be waiting.
    last: Option<oneshot::Receiver<()>>,
    /// A token that each command which runs as a transaction holds until it is answered. Its reference count tells
    /// whether any is unanswered.
    unanswered: Arc<()>,
    /// The id of the command that is being started, if it needs a receipt.
    pub id: Option<CommandId>,
    /// Whether the command that is being started is part of a pipeline, with other commands of its client
    /// before or behind it.
    pub is_pipelined: bool,
    /// Whether the client needs no order among its writes to different keys.
    pub is_unordered: bool,
    writes: OpenWrites,
    /// The pipelined calls that are being collected to run together, if any. They follow all started
    /// commands, and start before any later command does.
    gathered: Option<Box<Group>>,
    cost: Arc<Cost>,
}

/// The measured cost of a client's recent commands beyond their arguments: bytes written and time computed.
/// Admission charges it to the next command.
#[derive(Default)]
pub(super) struct Cost {
    written_bytes: AtomicUsize,
    squashed_micros: AtomicU64,
}

impl Cost {
    pub(super) fn wrote(&self, bytes: usize) {
        self.written_bytes.fetch_max(bytes, Relaxed);
    }

    pub(super) fn shared_by(&self, commands: usize, bytes: usize, computed: Duration) {
        self.wrote(bytes / commands);
        self.computed(computed / commands as u32);
    }

    /// Records the time of one command that was executed after the client's task had started it.
    pub(super) fn computed(&self, time: Duration) {
        self.squashed_micros.store(time.as_micros() as u64, Relaxed);
    }
}

/// The route that a call takes through the runner. `ARCHITECTURE.md#routes-and-observers` describes the
/// routes.
enum Route {
    DirectRead,
    DirectWrite,
    /// The call is a pipelined read of one key. It needs no transaction if it is gathered with others, and its key
    /// is in memory.
    SharedRead,
    Transaction,
}

/// Executes one command of a client as a transaction, with its receipt and in order with the client's earlier
/// writes. [`Sequence::executor`] makes one for each command.
pub struct Executor {
    pub(super) coordinator: Coordinator,
    pub(super) id: Option<CommandId>,
    pub(super) cost: Arc<Cost>,
    /// The client's unfinished writes, which the command must follow. It is `None` if the client needs no order.
    pub(super) writes: Option<OpenWrites>,
}

impl Executor {
    /// Executes a program like [`atomic::execute`], with a receipt if the command has an id. If the client needs
    /// order, this returns only once its next command cannot overtake the commit.
    pub async fn execute<T: Output>(self, program: Program<T>) -> Result<Executed<T>, Failure> {
        let Self { coordinator, id, cost, writes } = self;
        let program = if let Some(id) = id { program.with_receipt(id) } else { program };
        let is_ordered = writes.is_some();
        let mut executed = atomic::execute_after(writes, coordinator, program).await?;
        cost.wrote(executed.written_bytes());
        if is_ordered {
            executed.placed().await;
        }
        Ok(executed)
    }

    /// Executes a call, and returns a future that gives its reply once the commit is durable. A read of a
    /// slice of a key that is not in memory goes straight to the replicas instead.
    pub(super) async fn call(
        self,
        call: Call,
    ) -> Result<impl Future<Output = Result<Reply, Failure>>, Failure> {
        if reads_cold_slice(&self.coordinator, &call) && self.id.as_ref().and_then(CommandId::key).is_none() {
            return Ok(ready(read::start(&self.coordinator, call).await).left_future());
        }
        let executed = self.execute(Program::from(call)).await?;
        Ok(executed.durable().map(|reply| Ok(reply??)).right_future())
    }
}

/// Whether the call reads a slice of one key that is not in memory. Only a direct read can fetch a part of a large
/// value. A transaction would load all of it.
pub(super) fn reads_cold_slice(coordinator: &Coordinator, call: &Call) -> bool {
    let [used] = &call.keys[..] else { return false };
    used.access == Access::Read
        && matches!(used.part, Part::Slice { .. })
        && coordinator.engine().are_in_memory(vec![used.key.clone()]) == [false]
}

impl Sequence {
    /// Returns the approximate size, in bytes, of the largest write that one of the client's commands has
    /// made in a transaction since the last call, and resets that size to 0.
    pub fn take_written_bytes(&self) -> usize {
        self.cost.written_bytes.swap(0, Relaxed)
    }

    /// Estimates the computing time of the command that was just `started`, from the client's last squashed one. Returns
    /// `None` unless its execution was put off so that it can be squashed.
    pub fn squashed_time(&self, started: &Pending) -> Option<Duration> {
        match (started, self.gathered.as_ref().map(|group| group.kind)) {
            (Pending::Shared(_), _) | (_, Some(Kind::Transactions)) => {
                Some(Duration::from_micros(self.cost.squashed_micros.load(Relaxed)))
            }
            (_, Some(Kind::Reads)) => Some(Duration::ZERO),
            (_, None) => None,
        }
    }

    /// Makes sure that no command which has been started is committed from now on. The client's next commands are not
    /// affected.
    pub fn withdraw(&mut self) {
        self.start_gathered();
        std::mem::take(&mut self.writes).withdraw();
    }

    /// Returns a sequence on which the command that is being started can run outside the client's task. It takes the
    /// command's id along, and [`Self::withdraw`] reaches it. No other command of the client may be in flight.
    pub fn fork(&mut self) -> Self {
        Self { id: self.id.take(), writes: self.writes.clone(), ..Self::default() }
    }

    pub(super) fn writes(&self) -> Option<OpenWrites> {
        (!self.is_unordered).then(|| self.writes.for_command(self.is_pipelined))
    }

    /// Whether the client's next command has to wait for the reply of the command `started`, because it could
    /// overtake it otherwise.
    pub fn is_held_up_by(&self, started: &Pending) -> bool {
        // The engine keeps later commands on the same key behind a write.
        started.is_direct() && !(self.is_unordered && matches!(started, Pending::Written(_)))
    }

    pub fn executor(&mut self, coordinator: &Coordinator) -> Executor {
        Executor {
            coordinator: coordinator.clone(),
            id: self.id.take(),
            cost: self.cost.clone(),
            writes: self.writes(),
        }
    }

    /// Starts a call on the route that suits it, and returns its future reply. The call keeps its place among
    /// the client's commands whether or not anybody polls the reply.
    ///
    /// A read or a blind write of one key goes straight to the key's replicas
    /// ([`Pending::is_direct`]), unless it is pipelined or needs a receipt. See [`Self::is_held_up_by`].
    pub fn start(&mut self, coordinator: &Coordinator, call: Call) -> Result<Pending, CommandError> {
        check_key_count(call.keys.len())?;
        self.start_gathered();
        match self.route_of(coordinator, &call) {
            Route::DirectRead => return Ok(read::start(coordinator, call)),
            Route::DirectWrite => return Ok(overwrite::start(coordinator, call)),
            Route::SharedRead | Route::Transaction => {}
        }
        let keys = self.must_wait().then(|| Keys::of_single(&call));
        let only_reads = self.id.is_none()
            && !call.keys.is_empty()
            && call.keys.iter().all(|used| used.access == Access::Read);
        let executed = self.executor(coordinator).call(call);
        Ok(self.enqueue(coordinator, keys, only_reads, executed))
    }

    /// Runs a call on one key of a cache at once, if nothing has to be waited for. Otherwise it returns the call, which
    /// the caller has to start or gather. The call must name all its keys in advance.
    pub fn try_in_cache(&mut self, coordinator: &Coordinator, call: Call) -> ControlFlow<Pending, Call> {
        let is_simple = matches!(&call.keys[..], [used] if coordinator.is_cache(used.key.database()))
            && !call.is_slow
            && self.id.is_none();
        match is_simple && !self.has_gathered() && !self.must_wait() {
            true => cached::run(coordinator, call),
            false => ControlFlow::Continue(call),
        }
    }

    fn route_of(&self, coordinator: &Coordinator, call: &Call) -> Route {
        let is_alone = Arc::strong_count(&self.unanswered) == 1
            && self.gathered.as_ref().is_none_or(|group| group.kind == Kind::Reads);
        match &call.keys[..] {
            _ if self.id.as_ref().is_some_and(|id| id.key().is_some()) => Route::Transaction,
            _ if !is_alone => Route::Transaction,
            [] if !call.is_slow => Route::DirectRead,
            [used] => match used.access {
                Access::Overwrite
                    if (!self.is_pipelined || self.is_unordered)
                        && !coordinator.waiters().has(&used.key)
                        && !coordinator.hub().needs_old_version_of(&used.key) =>
                {
                    Route::DirectWrite
                }
                Access::Read if !self.is_pipelined => Route::DirectRead,
                // A transaction keeps the reply for the receipt of a later write.
                Access::Read if self.id.is_none() => Route::SharedRead,
                _ => Route::Transaction,
            },
            _ => Route::Transaction,
        }
    }

    /// Starts a call like [`Self::start`], or keeps it to run together with the next calls of its pipeline.
    /// The call must name all its keys in advance, and `bytes`, the size of its arguments, must be small.
    ///
    /// The caller must call [`Self::start_gathered`] before it waits for anything, and await the replies in order.
    pub fn gather(
        &mut self,
        coordinator: &Coordinator,
        call: Call,
        bytes: usize,
        limits: SizeLimits,
    ) -> Result<Pending, CommandError> {
        self.is_pipelined = true;
        let is_plain = self.is_plain(&call);
        let kind = match self.route_of(coordinator, &call) {
            Route::SharedRead if is_plain => Kind::Reads,
            Route::Transaction if is_plain => Kind::Transactions,
            _ => return self.start(coordinator, call),
        };
        if self.gathered.as_ref().is_some_and(|group| !group.takes(kind, coordinator, bytes)) {
            self.start_gathered();
        }
        let group =
            self.gathered.get_or_insert_with(|| Box::new(Group::new(kind, coordinator.clone(), limits)));
        Ok(group.add(call, self.id.take(), bytes))
    }

    /// Starts a call like [`Self::start`], or leaves a small write to run together with those of other clients. The call
    /// must be in no pipeline, and name all its keys in advance. `bytes` is the size of its arguments.
    pub fn share(
        &mut self,
        lone_writes: &LoneWrites,
        coordinator: &Coordinator,
        call: Call,
        bytes: usize,
    ) -> Result<Pending, CommandError> {
        let is_shared = !self.is_unordered
            && bytes < LONE_BYTES_MAX
                && !call.only_reads()
                && self.is_plain(&call)
                && matches!(self.route_of(coordinator, &call), Route::Transaction)
                // A cache has no commit to share.
                && !coordinator.is_cache(call.keys[0].key.database())
                && !is_awaited(coordinator, &call)
                && !self.must_wait();
        if !is_shared {
            return self.start(coordinator, call);
        }
        let ((is_executing, last), (reply, replied)) = (oneshot::channel(), oneshot::channel());
        self.last = Some(last);
        let (id, cost, unanswered) = (self.id.take(), self.cost.clone(), self.unanswered.clone());
        let (meter, writes) = (meter::current(), self.writes.for_command(false));
        let command = lone::Command { call, id, cost, meter, writes, is_executing, unanswered, reply };
        lone_writes.add(coordinator, command, bytes);
        Ok(Pending::Shared(replied))
    }

    /// Whether the call that is being started is of a kind that can be squashed.
    fn is_plain(&self, call: &Call) -> bool {
        // Another database may be held by a flush.
        let is_in = |database| call.keys.iter().all(|used| used.key.database() == database);
        !call.is_slow
            && call.keys.first().is_some_and(|first| is_in(first.key.database()))
            && !matches!(self.id, Some(CommandId::Request { .. }))
    }

    pub fn has_gathered(&self) -> bool {
        self.gathered.is_some()
    }

    /// Starts the calls that [`Self::gather`] has kept.
    pub fn start_gathered(&mut self) {
        let Some(mut group) = self.gathered.take() else { return };
        if group.kind == Kind::Reads && !self.must_wait() {
            reads::take_from_memory(&mut group);
        }
        if group.is_empty() {
            return;
        }
        let squash = Squash::new(*group, self.unanswered.clone(), self.cost.clone(), self.writes());
        let mut execute = Box::pin(squash.execute(self.last.take()));
        if tokio::task::unconstrained(&mut execute).now_or_never().is_none() {
            let (is_executing, last) = oneshot::channel();
            self.last = Some(last);
            tokio::spawn(meter::carry(execute).map(|()| drop(is_executing)));
        }
    }

    /// Whether an earlier command of the client has yet to execute, so that the next one has to wait. Any
    /// gathered calls are started first.
    pub fn must_wait(&mut self) -> bool {
        self.start_gathered();
        self.last.take_if(|last| last.try_recv() != Err(oneshot::error::TryRecvError::Empty));
        self.last.is_some()
    }

    /// Runs `execute` once all earlier commands of the client have executed, and fetches `keys` while it
    /// waits. `execute` resolves when its command has executed, and yields a second future with the reply,
    /// which this function returns as a [`Pending`].
    pub fn follow<R>(
        &mut self,
        coordinator: &Coordinator,
        keys: Option<Keys>,
        execute: impl Future<Output = Result<R, Failure>> + Send + 'static,
    ) -> Pending
    where
        R: Future<Output = Result<Reply, Failure>> + Send + 'static,
    {
        self.enqueue(coordinator, keys, false, execute)
    }

    /// Runs `execute` like [`Self::follow`]. If it `only_reads`, it stops waiting for keys, threads and memory once its
    /// reply is dropped. It still waits for the commands before it, because the later ones rely on that.
    fn enqueue<R>(
        &mut self,
        coordinator: &Coordinator,
        keys: Option<Keys>,
        only_reads: bool,
        execute: impl Future<Output = Result<R, Failure>> + Send + 'static,
    ) -> Pending
    where
        R: Future<Output = Result<Reply, Failure>> + Send + 'static,
    {
        let (mut execute, unanswered) = (Box::pin(execute), self.unanswered.clone());
        let answer = async move |executed: Result<R, Failure>| {
            let _unanswered = unanswered;
            executed?.await
        };
        // Unconstrained, or the runtime would make a long pipeline seem to wait for its locks.
        if !self.must_wait()
            && let Some(executed) = tokio::task::unconstrained(&mut execute).now_or_never()
        {
            return Pending::later(answer(executed));
        }
        let (is_executing, last) = oneshot::channel();
        let (before, coordinator) = (self.last.replace(last), coordinator.clone());
        let (is_awaited, left) = only_reads.then(oneshot::channel).unzip();
        let reply = atomic::spawn(Box::pin(async move {
            let keys = keys.unwrap_or_default();
            if let Some(mut before) = before
                && before.try_recv() == Err(oneshot::error::TryRecvError::Empty)
                && (!keys.are_unread(&coordinator) || timeout(BLIND_FETCH_DELAY, &mut before).await.is_err())
            {
                let fetched = keys.fetch_ahead(&coordinator).await;
                let _ = before.await;
                fetched?;
            }
            let began_at = Instant::now();
            let executed = atomic::unless_left(left, execute).await;
            if began_at.elapsed() > YIELD_AFTER {
                // The runtime would run dozens of the following commands before it looks at sockets.
                tokio::task::yield_now().await;
            }
            drop(is_executing);
            answer(executed).await
        }));
        if only_reads { Pending::later(reply.inspect(move |_| drop(is_awaited))) } else { reply }
    }
}
