//! Runs admission and the scheduler against a model of clients and of the transaction log, on a paused clock.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use super::*;

const MS: Duration = Duration::from_millis(1);
/// The length of a run, in ticks of a millisecond. Only its second half is measured.
const TICKS: usize = 6_000;
/// A batch of the log takes three ticks, and one more for this many writes.
const WRITES_PER_TICK: usize = 25;
/// Whether each command of an application's request writes. Each is sent once the one before is answered.
const REQUEST: [bool; 3] = [false, true, false];

/// How a loader sends its writes.
#[derive(Clone, Copy, Debug)]
enum Loader {
    /// It keeps this many unanswered.
    Window(usize),
    /// It sends this many, and waits for all their replies.
    Batches(usize),
}

#[derive(Clone, Copy)]
struct Command {
    /// Its place in [`REQUEST`].
    step: usize,
    sent_at: usize,
}

struct Started {
    command: Command,
    at: Instant,
    /// The batch that must be durable before the command is answered.
    batch: usize,
    _turn: Option<Arc<Turn>>,
}

#[derive(Default)]
struct Connection {
    turns: Turns,
    unsent: VecDeque<Command>,
    input: VecDeque<Command>,
    started: VecDeque<Started>,
}

/// The log stores one batch at a time, and the writes gather for the next one meanwhile.
#[derive(Default)]
struct Log {
    durable: usize,
    durable_at: usize,
    gathered: usize,
}

impl Connection {
    fn unanswered(&self) -> usize {
        self.input.len() + self.started.len()
    }

    fn read(&mut self) {
        if !self.unsent.is_empty() {
            self.turns.received(self.unanswered() > 0, Instant::now().into_std());
            self.input.append(&mut self.unsent);
        }
    }

    fn start(&mut self, admission: &Admission, log: &mut Log) {
        let (at, cx) = (Instant::now(), &mut Context::from_waker(Waker::noop()));
        while let Some(&command) = self.input.front() {
            let (writes, ahead, behind) = (REQUEST[command.step], self.started.len(), self.input.len() - 1);
            let demand = Demand { writes, bytes: 300, ahead, behind, in_flight: 0 };
            let Poll::Ready(_turn) = self.turns.poll_admit(cx, admission, demand, at.into_std()) else {
                break;
            };
            log.gathered += usize::from(writes);
            self.started.push_back(Started {
                command,
                at,
                batch: if writes { log.durable + 2 } else { 0 },
                _turn,
            });
            self.input.pop_front();
        }
        self.turns.pause();
    }

    fn answer(&mut self, scheduler: &Scheduler, log: &Log) -> Option<Command> {
        let Started { command, at, .. } = self.started.pop_front_if(|it| it.batch <= log.durable)?;
        self.turns.discount_next_input();
        if REQUEST[command.step] && self.turns.is_interactive(at.into_std()) {
            scheduler.answered(at.elapsed());
        }
        Some(command)
    }
}

struct Outcome {
    /// The 99th percentile of the time from sending one of the application's commands to its reply, in ticks.
    p99: usize,
    /// The number of the loaders' writes that were answered.
    loaded: usize,
}

/// Runs the loaders alone for a second, and then beside an application that spreads 500 requests a second over its
/// connections, if it has any.
async fn simulate(loaders: &[Loader], connections: usize) -> Outcome {
    let (scheduler, mut log) = (Scheduler::default(), Log::default());
    let admission = Admission::new(&scheduler);
    let mut all = Vec::from_iter((0..loaders.len() + connections).map(|_| Connection::default()));
    let (mut delays, mut loaded) = (Vec::new(), 0);
    for tick in 0..TICKS {
        let (bulk, pool) = all.split_at_mut(loaders.len());
        for (loader, connection) in loaders.iter().zip(&mut *bulk) {
            let count = match *loader {
                Loader::Window(depth) => depth - connection.unanswered(),
                Loader::Batches(depth) => depth * usize::from(connection.unanswered() == 0),
            };
            connection.unsent.extend(std::iter::repeat_n(Command { step: 1, sent_at: tick }, count));
        }
        if connections > 0 && tick >= 1_000 && tick % 2 == 0 {
            pool[tick / 2 % connections].unsent.push_back(Command { step: 0, sent_at: tick });
        }
        for connection in &mut all {
            connection.read();
            connection.start(&admission, &mut log);
        }
        tokio::time::sleep(MS).await;
        if tick >= log.durable_at {
            let durable_at = tick + 3 + log.gathered / WRITES_PER_TICK;
            log = Log { durable: log.durable + 1, durable_at, gathered: 0 };
        }
        let is_measured = tick >= TICKS / 2;
        for (nth, connection) in all.iter_mut().enumerate() {
            while let Some(Command { step, sent_at }) = connection.answer(&scheduler, &log) {
                if nth < loaders.len() {
                    loaded += usize::from(is_measured);
                    continue;
                }
                delays.extend(is_measured.then_some(tick + 1 - sent_at));
                let next = Command { step: step + 1, sent_at: tick + 1 };
                connection.unsent.extend((next.step < REQUEST.len()).then_some(next));
            }
        }
    }
    assert!(connections > 0 || scheduler.share().is_none(), "{loaders:?} have steered the scheduler");
    delays.sort_unstable();
    Outcome { p99: delays.get(delays.len() * 99 / 100).copied().unwrap_or_default(), loaded }
}

const LOADS: [&[Loader]; 4] = [
    &[Loader::Window(1_000)],
    &[Loader::Window(200); 4],
    &[Loader::Batches(1_000)],
    &[Loader::Batches(200); 4],
];

#[tokio::test(start_paused = true)]
async fn a_bulk_load_yields_to_an_application_on_one_connection_as_it_does_to_a_pool() {
    for loaders in LOADS {
        let (one, pool) = (simulate(loaders, 1).await, simulate(loaders, 50).await);
        assert!((1..=20).contains(&pool.p99), "{loaders:?}: {} ms in the pool", pool.p99);
        assert!(2 * one.p99 <= 3 * pool.p99, "{loaders:?}: {} ms, and {} in the pool", one.p99, pool.p99);
        // On one connection, each write follows a commit and so waits longest for its own. That costs the loaders a little.
        assert!(4 * one.loaded > 3 * pool.loaded, "{loaders:?}: {} and {} writes", one.loaded, pool.loaded);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bulk_load_does_not_yield_to_itself() {
    for loaders in LOADS {
        let (alone, beside) = (simulate(loaders, 0).await, simulate(loaders, 1).await);
        assert!(alone.loaded > beside.loaded, "{loaders:?}: {} and {} writes", alone.loaded, beside.loaded);
    }
}
