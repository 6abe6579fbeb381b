//! Limits how long a client waits for its write while the workers' disks are stalled.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tercet_config::Config;

/// How often [`Stall::outlasts`] looks for a stall.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the workers' disks are stalled, so that clients are not kept waiting for their writes.
pub struct Stall {
    is_on: AtomicBool,
    /// How long a client waits in a stall, or `None` if the user wants it to wait until `slow-timeout`. It is a little
    /// shorter than `request-timeout`, since the clients are woken only now and then.
    patience: Option<Duration>,
}

impl Stall {
    pub fn new(config: &Config) -> Self {
        let patience = (!config.waits_out_stalls).then(|| config.request_timeout / 20 * 19);
        Self { is_on: AtomicBool::new(false), patience }
    }

    /// Returns for how long workers must have answered nothing before they count as stalled. That has to be known by
    /// the time that their first client's patience ends.
    pub fn silence_min(&self) -> Option<Duration> {
        self.patience.map(|patience| patience / 12 * 11)
    }

    /// Records whether the disks are stalled. While they are, the caller must wake all clients several times a second.
    pub fn set(&self, is_on: bool) {
        self.is_on.store(is_on && self.patience.is_some(), Ordering::Relaxed);
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Whether a client that has awaited a write `since` that time must get an error.
    pub fn has_outlasted(&self, since: Instant) -> bool {
        self.is_on() && self.patience.is_some_and(|patience| since.elapsed() >= patience)
    }

    /// Waits until [`Self::has_outlasted`] holds for a write that begins to wait at this moment.
    pub async fn outlasts(&self) {
        let Some(patience) = self.patience else { return std::future::pending().await };
        tokio::time::sleep(patience).await;
        while !self.is_on() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
