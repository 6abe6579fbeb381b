//! The read lease as the caches see it.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::time;
use tokio::sync::Notify;

/// The time until which no other frontend can serve a shard. The cores get the lease from the workers, and copy its end
/// here, so that a command of a cache need not lock a core.
///
/// Invariant: the end is never later than that of the cores' lease on the partition of the transaction log.
#[derive(Default)]
pub struct CacheLease {
    /// The end of the lease on the clock [`time::uptime`], in microseconds.
    end_micros: AtomicU64,
    is_given_back: AtomicBool,
    /// Notified whenever the end is set.
    end_changed: Notify,
}

impl CacheLease {
    /// Sets the end of the lease, on the clock [`time::uptime`]. Zero says that there is no lease.
    pub fn set_end(&self, end: Duration) {
        self.end_micros.store(u64::try_from(end.as_micros()).unwrap_or(u64::MAX), SeqCst);
        self.end_changed.notify_waiters();
    }

    /// Keeps the caches from ever answering again. Call it before the workers are told that a successor need not wait.
    pub fn give_back(&self) {
        self.is_given_back.store(true, SeqCst);
    }

    pub(super) fn is_given_back(&self) -> bool {
        self.is_given_back.load(SeqCst)
    }

    /// Waits for a moment at which the lease [holds](Self::holds).
    pub(super) async fn until_held(&self) {
        loop {
            let end_changed = self.end_changed.notified();
            if self.holds() {
                return;
            }
            end_changed.await;
        }
    }

    /// Whether no other frontend can have served the shard up to this moment.
    pub(super) fn holds(&self) -> bool {
        let end = Duration::from_micros(self.end_micros.load(SeqCst));
        (time::uptime() < end || mutants::on(Mutant::CachePastLease)) && !self.is_given_back()
    }
}
