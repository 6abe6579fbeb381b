//! Metrics of what clients do beyond single commands: transactions, scripts, Pub/Sub and eviction.

use std::sync::LazyLock;

use crate::metrics as m;
use metrics::{Counter, Histogram};

/// The process's metrics of transactions, scripts, Pub/Sub and eviction. The metrics recorder must be
/// installed before the first use.
pub static ACTIVITY: LazyLock<Activity> = LazyLock::new(|| Activity {
    committed: m::TRANSACTIONS.counter(&["committed"]),
    restarted: m::TRANSACTIONS.counter(&["restarted"]),
    failed: m::TRANSACTIONS.counter(&["failed"]),
    transaction_keys: m::TRANSACTION_KEYS.histogram(&[]),
    inline_runs: m::SCRIPT_RUNS.counter(&["inline"]),
    thread_runs: m::SCRIPT_RUNS.counter(&["thread"]),
    deliveries: m::PUBSUB_DELIVERIES.counter(&[]),
    evicted: m::EVICTED_KEYS.counter(&[]),
});

pub struct Activity {
    pub committed: Counter,
    pub restarted: Counter,
    pub failed: Counter,
    pub transaction_keys: Histogram,
    inline_runs: Counter,
    thread_runs: Counter,
    pub deliveries: Counter,
    pub evicted: Counter,
}

impl Activity {
    pub fn count_script_run(&self, is_inline: bool) {
        if is_inline { &self.inline_runs } else { &self.thread_runs }.increment(1);
    }
}
