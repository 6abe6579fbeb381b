//! One client: one command at a time, in an order that its seed decides.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use tercet_history_checker::{Answer, Command, Counter, Operation, OperationOutcome};
use tokio::sync::RwLock;
use tokio::time::Instant;

use super::bank::Bank;
use super::keys::{COUNTERS, Keys, NextOperation, shard_of};
use super::line::Line;
use super::tally::{Stall, Tally};
use super::wire::Ended;

/// How long a client waits after a refusal or a failed connection.
const BACKOFF: Duration = Duration::from_millis(20);

/// State shared by the clients of a run.
pub(super) struct Shared {
    /// The frontends, to which new connections go in turn.
    pub(super) frontends: Vec<Frontend>,
    /// The shards that the cluster has when no fault is under way.
    pub(super) shards: Vec<Shard>,
    pub(super) connects: AtomicUsize,
    pub(super) keys: Keys,
    pub(super) begun: Instant,
    /// The lock that pauses the load. It is held for reading during a command, and for writing during a pause.
    pub(super) gate: RwLock<()>,
    pub(super) stop: AtomicBool,
    pub(super) acked: AtomicU64,
    /// The time at which each client sent its last answered command, on the clock of [`Shared::time`].
    pub(super) served: Vec<AtomicU64>,
    /// How many commands have failed that no fault had hit, and the first of them.
    pub(super) unexcused: parking_lot::Mutex<Option<(u64, String)>>,
}

pub(super) struct Frontend {
    pub(super) resp: SocketAddr,
    pub(super) hit: HitUntil,
}

pub(super) struct Shard {
    pub(super) bank: Bank,
    pub(super) hit: HitUntil,
}

/// The time until which a frontend or shard counts as hit by a fault, on the clock of [`Shared::time`].
#[derive(Default)]
pub(super) struct HitUntil(AtomicU64);

impl HitUntil {
    pub(super) fn begin(&self) {
        self.0.store(u64::MAX, Ordering::Relaxed);
    }

    pub(super) fn end(&self, now: u64) {
        self.0.fetch_min(now, Ordering::Relaxed);
    }

    pub(super) fn is_after(&self, time: u64) -> bool {
        self.0.load(Ordering::Relaxed) > time
    }
}

/// One client's results.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) tally: Tally,
    pub(super) counters: Vec<Counter>,
}

pub(super) struct Client {
    pub(super) id: usize,
    pub(super) shared: Arc<Shared>,
    pub(super) rng: StdRng,
    /// The least time from one command to the next.
    pub(super) interval: Duration,
}

impl Shared {
    /// The clock of all histories, in microseconds.
    pub(super) fn time(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    pub(super) fn is_sharded(&self) -> bool {
        self.shards.len() > 1
    }
}

/// Converts a command's result into an outcome for the key's history.
pub(super) fn outcome(ended: Ended, at: u64) -> OperationOutcome<Answer> {
    match ended {
        Ended::Answered(answer) => OperationOutcome::Answered { answer, at },
        Ended::Refused(_) => OperationOutcome::NotApplied,
        Ended::Uncertain | Ended::Lost | Ended::Absurd(_) => OperationOutcome::Uncertain,
    }
}

impl Client {
    pub(super) async fn run(mut self) -> Memory {
        let shared = self.shared.clone();
        let mut memory = Memory {
            tally: Tally::default(),
            counters: vec![Counter::default(); COUNTERS * shared.shards.len()],
        };
        let (mut line, shard) =
            (Line::new(&shared, self.id % 2 == 1), shard_of(self.id, shared.shards.len()));
        let mut stall = Stall::new(Instant::now());
        let mut next = Instant::now();
        let mut n = 0;
        while !shared.stop.load(Ordering::Relaxed) {
            let idle = Instant::now();
            let _turn = shared.gate.read().await;
            stall.excuse(idle.elapsed());
            if !line.open().await {
                tokio::time::sleep(BACKOFF).await;
                continue;
            }
            let step = shared.keys.step(self.id, n, &mut self.rng);
            n += 1;
            let (called, sent_at) = (Instant::now(), shared.time());
            let ended = self.take(step, &mut line, &mut memory).await;
            memory.tally.add(&ended, called.elapsed());
            match ended {
                Ended::Answered(_) => {
                    let waited = stall.served(Instant::now());
                    memory.tally.add_stall(waited, line.was_hit(shard), line.is_impatient);
                    line.note_served();
                    shared.served[self.id].store(sent_at, Ordering::Relaxed);
                    shared.acked.fetch_add(1, Ordering::Relaxed);
                }
                Ended::Refused(_) => {
                    line.note_failure(shard, &ended);
                    tokio::time::sleep(BACKOFF).await;
                }
                _ => line.note_failure(shard, &ended),
            }
            drop(_turn);
            next = (next + self.interval).max(Instant::now());
            tokio::time::sleep_until(next).await;
        }
        let waited = stall.lasting(Instant::now());
        memory.tally.add_stall(waited, line.was_hit(shard), line.is_impatient);
        memory
    }

    async fn take(&self, step: NextOperation, line: &mut Line<'_>, memory: &mut Memory) -> Ended {
        let shared = &self.shared;
        match step {
            NextOperation::Count(counter) => {
                let ended = line.ask(shared.keys.counter(counter), &Command::Incr).await;
                match &ended {
                    Ended::Answered(Answer::Number(number)) => memory.counters[counter].acknowledge(*number),
                    Ended::Refused(_) => {}
                    _ => memory.counters[counter].leave_uncertain(),
                }
                ended
            }
            NextOperation::On(key, command) => {
                let called = shared.time();
                let ended = line.ask(&key.name, &command).await;
                key.note(Operation { command, called, outcome: outcome(ended.clone(), shared.time()) });
                match ended {
                    Ended::Refused(words) => Ended::Refused(format!("{words} ({})", key.name)),
                    ended => ended,
                }
            }
        }
    }
}
