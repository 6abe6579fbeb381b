//! How far the relays have come, for metrics and conditions.

use std::time::Duration;

use parking_lot::Mutex;
use tercet_coordinator::health::CLUSTER;
use tercet_home::Refusal;
use tercet_monitoring::metrics::{OUTBOX_FAILED, OUTBOX_LAG, OUTBOX_TRANSACTIONS};
use tercet_monitoring::symptom::{Name, Symptom};
use tokio::time::Instant;

/// The lag above which the outbox counts as behind. A failover takes less.
const LAG_MAX: Duration = Duration::from_secs(30);

/// The progress of one shard's relay. It shows nothing until a relay runs.
#[derive(Default)]
pub struct Progress(Mutex<State>);

#[derive(Default)]
struct State {
    /// The lag as it was last known, and the time from which it has grown since.
    lag: Option<(Duration, Instant)>,
    /// The start of the latest poll whose transactions have all run.
    caught_up_at: Option<Instant>,
    obstacle: Option<String>,
    refusal: Option<Refusal>,
    failed_commands: u64,
}

impl Progress {
    /// Begins to count the lag, which grows for as long as the outbox cannot be read.
    pub(crate) fn begin(&self) {
        self.0.lock().lag = Some((Duration::ZERO, Instant::now()));
    }

    /// Records that every transaction which had committed by `at` has run.
    pub(crate) fn caught_up(&self, at: Instant) {
        let mut state = self.0.lock();
        state.lag = Some((Duration::ZERO, at));
        state.caught_up_at = Some(at);
        state.obstacle = None;
    }

    /// Records that the next transaction began `age` ago. It may have been open for most of that time, but it has not
    /// committed before the relay last caught up.
    pub(crate) fn reached(&self, age: Duration) {
        let mut state = self.0.lock();
        let lag = state.caught_up_at.map_or(age, |at| age.min(at.elapsed()));
        state.lag = Some((lag, Instant::now()));
    }

    /// Records why the relay waits, or with `None` that it goes on. Returns whether that is news.
    pub(crate) fn set_obstacle(&self, obstacle: Option<String>) -> bool {
        let mut state = self.0.lock();
        let is_news = state.obstacle != obstacle;
        state.obstacle = obstacle;
        is_news
    }

    /// Records that the outbox belongs to another store, or with `None` that it does not.
    pub(crate) fn set_refusal(&self, refusal: Option<Refusal>) {
        self.0.lock().refusal = refusal;
    }

    pub(crate) fn set_failed_commands(&self, count: u64) {
        self.0.lock().failed_commands = count;
    }
}

/// Adds transactions that have run, and those of which a command has failed, to the metric.
pub(crate) fn count(ran: usize, failed: usize) {
    OUTBOX_TRANSACTIONS.counter(&["ran"]).increment(ran as u64);
    OUTBOX_TRANSACTIONS.counter(&["failed"]).increment(failed as u64);
}

/// Sets the metrics from the worst of a frontend's relays, and returns their symptoms. Call it regularly, also without
/// any relay.
pub fn examine<'a>(relays: impl IntoIterator<Item = &'a Progress>) -> Vec<Symptom> {
    let (mut lag, mut obstacle, mut refusal, mut failed_commands) = (Duration::ZERO, None, None, 0);
    for relay in relays {
        let state = relay.0.lock();
        let own_lag = state.lag.map_or(Duration::ZERO, |(known, at)| known.saturating_add(at.elapsed()));
        if own_lag > lag {
            lag = own_lag;
            obstacle.clone_from(&state.obstacle);
        }
        refusal = refusal.or(state.refusal);
        failed_commands = failed_commands.max(state.failed_commands);
    }
    OUTBOX_LAG.gauge(&[]).set(lag.as_secs_f64());
    OUTBOX_FAILED.gauge(&[]).set(failed_commands as f64);
    count(0, 0);

    let mut symptoms = Vec::new();
    if let Some(code) = refusal.map(Refusal::code) {
        let cause = format!(
            "another store reads it, or another copy or a later state of this one, so this store runs none of its commands: \
             give `outbox` another database, or `off`. Only if that store is to lose the outbox for good, start with \
             `--replace-original {code:016x}`"
        );
        symptoms.push(Symptom::new(Name::NotTheOriginal, cause).of("outbox"));
    }
    if lag > LAG_MAX {
        let reason = obstacle.as_deref().unwrap_or("there is a backlog, or a command takes long");
        let cause = format!("the outbox is over {} s behind: {reason}", LAG_MAX.as_secs());
        symptoms.push(Symptom::new(Name::OutboxBehind, cause).of(CLUSTER));
    }
    if failed_commands > 0 {
        let cause = "commands from SQL transactions have failed, and are kept in `tercet_outbox.failed`";
        symptoms.push(Symptom::new(Name::OutboxFailures, cause).of(CLUSTER));
    }
    symptoms
}
