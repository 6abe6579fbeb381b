//! One client: one connection, one command at a time, in an order that its seed decides.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use redis::aio::MultiplexedConnection;
use tercet_check::{Answer, Command, Counter, Operation, Outcome};
use tokio::sync::RwLock;
use tokio::time::Instant;

use super::keys::{COUNTERS, Keys, Step};
use super::tally::{Stall, Tally};
use super::wire::{Ended, decode, encode};

/// Far above the frontend's request timeout, so it expires only if the frontend hangs or is cut
/// off.
const ANSWER_DEADLINE: Duration = Duration::from_secs(8);
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// After a refusal or a failed connection.
const BACKOFF: Duration = Duration::from_millis(20);

/// State shared by the clients of a run.
pub(super) struct Shared {
    /// Connections go to these frontends in turn.
    pub(super) frontends: Vec<Frontend>,
    pub(super) connects: AtomicUsize,
    pub(super) keys: Keys,
    pub(super) begun: Instant,
    /// Held for reading during a command, for writing during a pause.
    pub(super) gate: RwLock<()>,
    pub(super) stop: AtomicBool,
    pub(super) acked: AtomicU64,
    pub(super) books: tokio::sync::Mutex<super::bank::Books>,
}

pub(super) struct Frontend {
    pub(super) resp: SocketAddr,
    /// Until when a fault has hit it, on the clock of [`Shared::time`].
    pub(super) hit_until: AtomicU64,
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

    /// Sends a command once.
    pub(super) async fn ask(
        &self,
        connection: &mut Option<MultiplexedConnection>,
        key: &str,
        command: &Command,
    ) -> Ended {
        let Some(open) = connection else { return Ended::Lost };
        let ended = decode(command, key, encode(command, key).query_async(open).await);
        if ended == Ended::Lost {
            *connection = None;
        }
        ended
    }

    pub(super) async fn connect(&self) -> Option<MultiplexedConnection> {
        self.next_frontend().connect().await
    }

    fn next_frontend(&self) -> &Frontend {
        &self.frontends[self.connects.fetch_add(1, Ordering::Relaxed) % self.frontends.len()]
    }

    /// Whether a fault has hit one of these frontends during a stall that ends now.
    fn was_hit(&self, frontends: &[&Frontend], stall: Duration) -> bool {
        let since = u128::from(self.time()).saturating_sub(stall.as_micros());
        frontends.iter().any(|frontend| u128::from(frontend.hit_until.load(Ordering::Relaxed)) > since)
    }
}

impl Frontend {
    async fn connect(&self) -> Option<MultiplexedConnection> {
        let config = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_DEADLINE))
            .set_response_timeout(Some(ANSWER_DEADLINE));
        let client = redis::Client::open(format!("redis://{}", self.resp)).ok()?;
        client.get_multiplexed_async_connection_with_config(&config).await.ok()
    }
}

/// Converts a command's result into an outcome for the key's history.
pub(super) fn outcome(ended: Ended, at: u64) -> Outcome<Answer> {
    match ended {
        Ended::Answered(answer) => Outcome::Answered { answer, at },
        Ended::Refused(_) => Outcome::NotApplied,
        Ended::Uncertain | Ended::Lost | Ended::Absurd(_) => Outcome::Uncertain,
    }
}

impl Client {
    pub(super) async fn run(mut self) -> Memory {
        let shared = self.shared.clone();
        let mut memory = Memory { tally: Tally::default(), counters: vec![Counter::default(); COUNTERS] };
        let mut connection = None;
        let mut stall = Stall::new(Instant::now());
        // Those that it has tried since its last answer.
        let mut frontends = Vec::new();
        let mut next = Instant::now();
        let mut n = 0;
        while !shared.stop.load(Ordering::Relaxed) {
            let idle = Instant::now();
            let _turn = shared.gate.read().await;
            stall.excuse(idle.elapsed());
            if connection.is_none() {
                let frontend = shared.next_frontend();
                frontends.push(frontend);
                connection = frontend.connect().await;
                if connection.is_none() {
                    tokio::time::sleep(BACKOFF).await;
                    continue;
                }
            }
            let step = shared.keys.step(self.id, n, &mut self.rng);
            n += 1;
            let called = Instant::now();
            let ended = self.take(step, &mut connection, &mut memory).await;
            memory.tally.add(&ended, called.elapsed());
            match ended {
                Ended::Answered(_) => {
                    let waited = stall.served(Instant::now());
                    memory.tally.add_stall(waited, shared.was_hit(&frontends, waited));
                    frontends.drain(..frontends.len() - 1);
                    shared.acked.fetch_add(1, Ordering::Relaxed);
                }
                Ended::Refused(_) => tokio::time::sleep(BACKOFF).await,
                _ => {}
            }
            drop(_turn);
            next = (next + self.interval).max(Instant::now());
            tokio::time::sleep_until(next).await;
        }
        let waited = stall.lasting(Instant::now());
        memory.tally.add_stall(waited, shared.was_hit(&frontends, waited));
        memory
    }

    async fn take(
        &self,
        step: Step,
        connection: &mut Option<MultiplexedConnection>,
        memory: &mut Memory,
    ) -> Ended {
        let shared = &self.shared;
        match step {
            Step::Count(counter) => {
                let ended = shared.ask(connection, shared.keys.counter(counter), &Command::Incr).await;
                match &ended {
                    Ended::Answered(Answer::Number(number)) => memory.counters[counter].acknowledge(*number),
                    Ended::Refused(_) => {}
                    _ => memory.counters[counter].leave_uncertain(),
                }
                ended
            }
            Step::On(key, command) => {
                let called = shared.time();
                let ended = shared.ask(connection, &key.name, &command).await;
                key.note(Operation { command, called, outcome: outcome(ended.clone(), shared.time()) });
                match ended {
                    Ended::Refused(words) => Ended::Refused(format!("{words} ({})", key.name)),
                    ended => ended,
                }
            }
        }
    }
}
