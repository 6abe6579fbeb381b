//! Steady clients send commands on a schedule, and go on through faults: they count errors, and connect again.
//!
//! Each client has one command in flight, and catches up after a stall. As in [`super::open`], latency counts from when
//! a command was due. The wait for a command that fails counts too, and the command is not repeated.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};
use tercet_harness::client::library;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::traffic::Request;
use super::{DRAIN_DEADLINE, Seen};
use crate::sample::Sample;

pub(crate) const CLIENTS: usize = 50;

/// A plan says what steady clients send, and where.
pub(crate) struct Plan {
    /// The clients are spread evenly over these frontends. A client whose frontend is down takes the next.
    pub(crate) frontends: Vec<SocketAddr>,
    pub(crate) cycle: &'static [Request],
    /// The number of stored keys that the clients read and overwrite.
    pub(crate) keys: u64,
    /// The number of commands that all clients together send in a second.
    pub(crate) rate: f64,
}

/// The numbers of [`Request::Tally`] commands that the clients have sent, and that were acknowledged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Increments {
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
}

/// The clients record their observations here, and find their orders here.
struct Observations {
    whole: Seen,
    interval: Seen,
    interval_begun: Instant,
    increments: Increments,
    /// A client connects anew when this number changes.
    spreads: u64,
    is_over: bool,
}

struct Shared {
    plan: Plan,
    begun: Instant,
    observations: Mutex<Observations>,
}

impl Shared {
    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle of running steady clients. Dropping the handle stops them.
pub(crate) struct Steady {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

impl Steady {
    pub(crate) fn start(plan: Plan) -> Self {
        let begun = Instant::now();
        let observations = Mutex::new(Observations {
            whole: Seen::new(),
            interval: Seen::new(),
            interval_begun: begun,
            increments: Increments::default(),
            spreads: 0,
            is_over: false,
        });
        let shared = Arc::new(Shared { plan, begun, observations });
        Self { clients: (0..CLIENTS).map(|client| run(shared.clone(), client)).collect(), shared }
    }

    /// Returns what the clients have seen since the previous call, or since their start.
    pub(crate) fn take_interval(&self) -> Sample {
        let mut observations = self.shared.observations();
        let begun = std::mem::replace(&mut observations.interval_begun, Instant::now());
        sample(&std::mem::replace(&mut observations.interval, Seen::new()), begun)
    }

    /// Spreads the clients over all frontends again, after one of those has come back.
    pub(crate) fn spread(&self) {
        self.shared.observations().spreads += 1;
    }

    /// Waits for the commands in flight, and returns what the clients have seen since their start.
    pub(crate) async fn finish(self) -> (Sample, Increments) {
        self.shared.observations().is_over = true;
        self.clients.join_all().await;
        let observations = self.shared.observations();
        (sample(&observations.whole, self.shared.begun), observations.increments)
    }
}

fn sample(seen: &Seen, begun: Instant) -> Sample {
    seen.sample(seen.latency.len() - seen.failures, begun.elapsed())
}

async fn run(shared: Arc<Shared>, client: usize) {
    let Plan { frontends, cycle, keys, rate } = &shared.plan;
    let mut frontends = frontends.clone();
    let own = client % frontends.len();
    frontends.rotate_left(own);
    let (mut connection, mut spreads, mut rng) = (None, 0, rand::make_rng());
    // Clients begin at different places of the cycle, so that they do not all write at once.
    for (turn, &request) in cycle.iter().cycle().skip(client).enumerate() {
        let due = shared.begun + Duration::from_secs_f64((turn * CLIENTS + client) as f64 / rate);
        tokio::time::sleep_until(due).await;
        {
            let observations = shared.observations();
            if observations.is_over {
                return;
            }
            if std::mem::replace(&mut spreads, observations.spreads) != observations.spreads {
                connection = None;
            }
        }
        let reply = send(&request.command(client, *keys, &mut rng), &mut connection, &frontends).await;
        let failure = match reply {
            Ok(Value::Nil) if request == Request::Get => Some("a key was absent".to_owned()),
            reply => reply.err(),
        };
        let Observations { whole, interval, increments, .. } = &mut *shared.observations();
        for seen in [whole, interval] {
            seen.took(due.elapsed());
            if let Some(words) = &failure {
                seen.failed(|| words.clone());
            }
        }
        if request == Request::Tally {
            increments.sent += 1;
            increments.acknowledged += u64::from(failure.is_none());
        }
    }
}

/// Sends a command once. Without a connection, it first connects to the first of `frontends` that is up.
async fn send(
    command: &Cmd,
    connection: &mut Option<MultiplexedConnection>,
    frontends: &[SocketAddr],
) -> Result<Value, String> {
    for &at in frontends {
        if connection.is_none() {
            *connection = library(at, Some(DRAIN_DEADLINE)).await.ok();
        }
    }
    let reply = command.query_async(connection.as_mut().ok_or("no frontend is up")?).await;
    reply.map_err(|error| {
        // Only an error that the server has sent has a code.
        if error.code().is_none() {
            *connection = None;
        }
        error.to_string()
    })
}
