//! Admits work as fast as the cluster does it, and leaves the rest in the clients' sockets.
//!
//! A command that has not started costs nothing and has no doubtful outcome. So this is the one
//! place where a burst waits, and the queues behind it stay short. Clients take *turns* of a few
//! commands. Work is counted as a *cost* in bytes: see [`client`].
//!
//! Clients that ask for little are *interactive*: they need no turn, or get one from a small reserve. Their delay steers
//! the scheduler, whose window limits the turns of all other clients. A connection that many such clients share is
//! interactive too: see [`allowance`].
//!
//! Beside the turns, fixed [`Budgets`] bound the number and the bytes of the commands in flight, and the [`Input`] that
//! has yet to start.

mod allowance;
mod budget;
mod budgets;
mod client;
mod input;
pub mod intake;
mod limit;
mod pacer;
mod queue;
mod stall;
#[cfg(test)]
mod tests;
mod usage;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metrics::{Gauge, Histogram};
use parking_lot::{Mutex, MutexGuard};
use tercet_coordinator::Busy;
use tercet_coordinator::status::{Pressure, Resource};
use tercet_hub::backpressure::{Backlog, Backpressure, Hold};
use tercet_monitoring::metrics as m;
use tercet_scheduler::{Job, Scheduler};
use tokio::sync::oneshot;
use tokio::time::Instant;

pub use self::budget::{Budget, Reserved};
pub use self::budgets::{Budgets, Need, Share};
pub use self::client::{Demand, Turns};
pub use self::input::{Input, PARTIAL_BYTES_FREE};
use self::limit::Limit;
use self::pacer::Pacer;
use self::queue::{Queue, TurnShare};
pub use self::stall::Stall;

/// The cost of a full turn, in bytes. A single command may cost more.
const TURN_COST: usize = 16 * 1024;
/// How often the limit is adjusted while clients take turns.
const INTERVAL: Duration = Duration::from_millis(50);
/// The time without a turn after which the admission limit is reset, because the next work may be of another kind.
const IDLE: Duration = Duration::from_secs(2);
/// The share of time for which the frontend's threads must be busy for the frontend, and not the workers, to be
/// reported as the bottleneck.
const BUSY_SHARE: f64 = 0.9;

/// Decides when the clients' commands may start, by limiting the work in flight. Reads have a limit of their own, so
/// that cached ones neither wait for the disks nor hide their delay.
pub struct Admission {
    reads: Arc<Gate>,
    writes: Arc<Gate>,
    /// The backlogs decide the writers' pause, and the pacer spreads it over them.
    pacing: Mutex<(Backpressure, Pacer)>,
    /// Whether there is a pause. Writers read this copy without a lock.
    is_pacing: AtomicBool,
}

impl Admission {
    pub fn new(scheduler: &Scheduler) -> Self {
        Self {
            reads: Gate::new("reads", scheduler.clone()),
            writes: Gate::new("writes", scheduler.clone()),
            pacing: Mutex::default(),
            is_pacing: false.into(),
        }
    }

    /// Takes the present backlogs of all background work, and holds writers back accordingly until the next call.
    pub fn report_backlogs(&self, backlogs: impl IntoIterator<Item = Backlog>) {
        // Gathering them takes the shards' locks, for which no writer must wait here.
        let backlogs = Vec::from_iter(backlogs);
        let (pressure, _) = &mut *self.pacing.lock();
        pressure.report(backlogs);
        self.is_pacing.store(pressure.pause().is_some(), Ordering::Relaxed);
        self.writes.state.lock().queue.debt = pressure.debt();
    }

    /// Notes that background work holds a writer. Returns the cause to report if the writer waits in vain.
    pub fn hold(&self, hold: Hold) -> Busy {
        self.pacing.lock().0.hold(hold, std::time::Instant::now())
    }

    /// The reason why background work has been slowing writers down for some time, if it has.
    pub fn slowdown(&self) -> Option<&'static str> {
        self.pacing.lock().0.lasting_cause(std::time::Instant::now())
    }

    /// The cause to report for a command that has got no turn in time.
    pub fn cause_of_wait(&self, writes: bool) -> Busy {
        if writes { self.pacing.lock().0.cause_of_queue() } else { Busy::Operations }
    }

    /// Books the time for writes with the pacer, and returns how long they have to wait. See [`Pacer::book`].
    fn book(&self, cost: usize, idle: Duration, now: std::time::Instant) -> Duration {
        let (pressure, pacer) = &mut *self.pacing.lock();
        let wait = pressure.pause().map_or_default(|pause| pacer.book(pause, cost, idle, now));
        if !wait.is_zero() {
            pressure.note_pause(now);
        }
        wait
    }

    #[inline]
    fn gate(&self, writes: bool) -> &Arc<Gate> {
        if writes { &self.writes } else { &self.reads }
    }

    fn has_debt(&self) -> bool {
        self.writes.state.lock().queue.debt > 0.0
    }

    /// Opens up the limits for reads and writes. Call it when a command has found no quorum: its delay was not
    /// caused by queueing, and the waiting clients should get their errors soon.
    pub fn open(&self) {
        for gate in [&self.reads, &self.writes] {
            gate.state.lock().queue.limit.open();
        }
    }

    pub fn pressure(&self) -> Vec<Pressure> {
        [&self.reads, &self.writes].map(|gate| gate.pressure(&gate.state.lock())).into()
    }
}

/// The limit and the queue of waiting clients for one kind of work: reads or writes.
struct Gate {
    work: &'static str,
    scheduler: Scheduler,
    state: Mutex<State>,
    wait_seconds: Histogram,
    limit_bytes: Gauge,
    clients: Gauge,
    limited_by: [(Resource, Gauge); 3],
}

#[derive(Default)]
struct State {
    queue: Queue<(Instant, oneshot::Sender<Turn>)>,
    /// When a turn was last asked for. `None` unless [`Gate::keep_adjusting`] runs.
    asked_at: Option<Instant>,
    /// How long the most recently admitted client waited in the queue.
    waited: Duration,
    /// How many clients have waited for a turn and got one.
    served: u64,
    /// The busy share of the frontend's threads, as a moving average.
    busy: f64,
}

/// The permission for a few commands of one client to run. It counts against the limit until it is dropped.
pub struct Turn {
    gate: Arc<Gate>,
    share: TurnShare,
    began_at: Instant,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        state.queue.end(self.share, Some(self.began_at.elapsed()));
        self.gate.serve(state);
    }
}

impl Gate {
    fn new(work: &'static str, scheduler: Scheduler) -> Arc<Self> {
        let gate = Arc::new(Self {
            work,
            scheduler,
            state: Mutex::default(),
            wait_seconds: m::ADMISSION_WAIT.histogram(&[work]),
            limit_bytes: m::ADMISSION_LIMIT.gauge(&[work]),
            clients: m::ADMISSION_WAITING.gauge(&[work]),
            limited_by: Resource::ALL.map(|one| (one, m::ADMISSION_LIMITED.gauge(&[work, one.into_str()]))),
        });
        gate.publish(&gate.state.lock());
        gate
    }

    /// Asks for a turn of this cost. Returns it at once if the limit or a light client's reserve allows, and otherwise
    /// queues the client and returns the receiver on which the turn will arrive.
    fn ask(self: &Arc<Self>, cost: usize, is_light: bool) -> Result<Turn, oneshot::Receiver<Turn>> {
        let (now, mut state) = (Instant::now(), self.state.lock());
        if state.asked_at.replace(now).is_none() {
            state.queue.window = self.scheduler.window(Job::BulkCommands);
            tokio::spawn(self.clone().keep_adjusting());
        }
        let reserved = if is_light { state.queue.try_reserve(cost) } else { None };
        if let Some(share) = reserved.or_else(|| state.queue.try_begin(cost)) {
            self.wait_seconds.record(0.0);
            return Ok(Turn { gate: self.clone(), share, began_at: now });
        }
        let (sender, receiver) = oneshot::channel();
        state.queue.join(cost, (now, sender));
        Err(receiver)
    }

    /// Gives turns to as many waiting clients as the limit allows.
    fn serve(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut served = Vec::new();
        while let Some((share, (since, client))) = state.queue.begin_next() {
            if client.is_closed() {
                state.queue.end(share, None);
                continue;
            }
            (state.waited, state.served) = (since.elapsed(), state.served + 1);
            self.wait_seconds.record(state.waited);
            served.push((client, Turn { gate: self.clone(), share, began_at: since + state.waited }));
        }
        // A turn whose client has just gone takes the lock to end.
        drop(state);
        served.into_iter().for_each(|(client, turn)| drop(client.send(turn)));
    }

    /// Adjusts the gate's limit and publishes its metrics at each [`INTERVAL`]. Once the gate has been idle for
    /// [`IDLE`], it resets the limit and returns.
    async fn keep_adjusting(self: Arc<Self>) {
        loop {
            let (began_at, busy_before) = (Instant::now(), busy_time());
            tokio::time::sleep(INTERVAL).await;
            let mut state = self.state.lock();
            state.busy +=
                ((busy_time() - busy_before).div_duration_f64(began_at.elapsed()) - state.busy) / 8.0;
            if state.queue.is_yielding() {
                self.scheduler.note_wait(Job::BulkCommands);
            }
            state.queue.window = self.scheduler.window(Job::BulkCommands);
            state.queue.end_interval();
            // A queue that stands still would keep the clients that have left.
            state.queue.retain(|(_, client)| !client.is_closed());
            if state.queue.len() == 0 && state.asked_at.take_if(|at| at.elapsed() > IDLE).is_some() {
                state.queue.limit = Limit::default();
                return self.publish(&state);
            }
            self.publish(&state);
            self.serve(state);
        }
    }

    fn pressure(&self, State { queue, waited, busy, .. }: &State) -> Pressure {
        let limited_by = match queue.len() {
            0 => None,
            _ if queue.debt > 0.0 => Some(Resource::Checkpoints),
            _ if *busy > BUSY_SHARE => Some(Resource::Frontend),
            _ => Some(Resource::Workers),
        };
        Pressure {
            work: self.work.to_owned(),
            limit_bytes: queue.allowed(),
            waiting_clients: queue.len(),
            wait_ms: limited_by.map_or(0, |_| waited.as_millis() as u64),
            limited_by,
        }
    }

    fn publish(&self, state: &State) {
        let pressure = self.pressure(state);
        self.limit_bytes.set(pressure.limit_bytes as f64);
        self.clients.set(pressure.waiting_clients as f64);
        for (resource, gauge) in &self.limited_by {
            gauge.set(f64::from(pressure.limited_by == Some(*resource)));
        }
    }
}

/// The mean time for which the command threads have been busy.
fn busy_time() -> Duration {
    let runtime = tokio::runtime::Handle::current().metrics();
    let threads = runtime.num_workers();
    (0..threads).map(|thread| runtime.worker_total_busy_duration(thread)).sum::<Duration>() / threads as u32
}
