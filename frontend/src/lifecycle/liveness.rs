//! Detects stalled command threads from a separate *liveness thread*.
//!
//! That thread answers heartbeats, polls of standbys and health checks, so a long command that occupies the command
//! threads does not look like a dead frontend. It also watches those threads, which give a *pulse* several times a
//! second. Without a pulse they count as *stalled*, and after a longer time as *stuck*. A stuck frontend fails its
//! health checks and polls, so that a standby takes over.

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use tercet_session::abandonment::Pauses;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

/// The interval at which the liveness thread checks the command threads' pulse. Stalls are measured in checks rather
/// than by a clock, so that a pause of the whole process is not taken for one.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The number of checks without a pulse after which the command threads count as stalled, and the liveness thread
/// accepts HTTP connections.
const STALLED_CHECKS: u32 = 2;
/// Stalled command threads count as stuck after this many checks in a row at which the process used almost no processor
/// time.
const IDLE_CHECKS_MAX: u32 = 10;
/// The command threads count as stuck after this many checks without a pulse, even if the process is computing.
const STALLED_CHECKS_MAX: u32 = 150;
/// The number of checks for which the command threads may stay stuck before they are given up, and the process is
/// aborted.
const STUCK_CHECKS_MAX: u32 = 1_500;
/// The processor time that the process must use between two checks to count as computing. Below that it counts as
/// idle.
const COMPUTING_MIN: Duration = Duration::from_millis(10);

/// Counts the checks since the command threads' last pulse, to decide whether they are stuck.
#[derive(Default)]
struct Stall {
    checks: u32,
    idle_checks: u32,
    stuck_checks: u32,
}

impl Stall {
    fn extend(&mut self, computed: Duration) {
        self.checks = self.checks.saturating_add(1);
        self.idle_checks = if computed < COMPUTING_MIN { self.idle_checks.saturating_add(1) } else { 0 };
    }

    fn is_stuck(&self) -> bool {
        self.idle_checks >= IDLE_CHECKS_MAX || self.checks >= STALLED_CHECKS_MAX
    }
}

fn processor_time() -> Duration {
    let micros = getrusage(UsageWho::RUSAGE_SELF)
        .map_or(0, |used| (used.user_time() + used.system_time()).num_microseconds());
    Duration::from_micros(micros.unsigned_abs())
}

/// The runtime that runs commands, as the liveness thread sees it.
pub(crate) struct CommandThreads {
    pub(super) runtime: Handle,
    has_pulse: AtomicBool,
    pub(super) is_stalled: watch::Sender<bool>,
    is_stuck: AtomicBool,
    /// The times at which the whole process was paused, or the command threads got stuck.
    pub(super) pauses: Arc<Pauses>,
}

impl CommandThreads {
    pub(super) fn current() -> Self {
        Self {
            runtime: Handle::current(),
            has_pulse: AtomicBool::new(true),
            is_stalled: watch::Sender::new(false),
            is_stuck: AtomicBool::new(false),
            pauses: Arc::default(),
        }
    }

    /// Signals to the liveness thread that the command threads are running. They must call it several times a second.
    pub(super) fn pulse(&self) {
        self.has_pulse.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }

    /// Checks the command threads' pulse periodically, and calls `report` with each change of [`Self::is_stuck`].
    /// Returns once the threads have been stuck for so long that only a restart will help.
    pub(crate) async fn watch(&self, report: impl Fn(bool)) {
        // No pulse comes afterwards, which must not count as a pause.
        let _pulses = DropGuard::new((), |()| self.pauses.end_pulses());
        let mut stall = Stall::default();
        while stall.stuck_checks < STUCK_CHECKS_MAX {
            self.pauses.pulse();
            let before = processor_time();
            tercet_os::beat::sleep(CHECK_INTERVAL).await;
            match self.has_pulse.swap(false, Ordering::Relaxed) {
                true => stall = Stall::default(),
                // Only a pulse ends the stuck state.
                false if stall.is_stuck() => stall.stuck_checks += 1,
                false => stall.extend(processor_time().saturating_sub(before)),
            }
            let (is_stalled, is_stuck) = (stall.checks >= STALLED_CHECKS, stall.is_stuck());
            self.is_stalled.send_if_modified(|was| std::mem::replace(was, is_stalled) != is_stalled);
            if self.is_stuck.swap(is_stuck, Ordering::Relaxed) != is_stuck {
                report(is_stuck);
                if is_stuck {
                    self.pauses.note_pause();
                }
                match is_stuck {
                    true => tracing::error!("the command threads are stuck"),
                    false => tracing::warn!("the command threads run again"),
                }
            }
        }
    }

    /// Runs a future on the command threads, and returns its output. Returns `None` if it panicked or the threads have
    /// stopped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        AbortOnDropHandle::new(self.runtime.spawn(work)).await.ok()
    }

    /// Polls `items` on the command threads, and returns a stream of its items. The polling ends when that stream is
    /// dropped.
    pub(super) fn stream<T: Send + 'static>(
        &self,
        items: impl Stream<Item = T> + Send + 'static,
    ) -> ReceiverStream<T> {
        // A short HTTP response has three parts, which then cross in one wake-up.
        let (sender, receiver) = mpsc::channel(3);
        self.runtime.spawn(async move {
            let mut items = pin!(items.take_until(sender.closed()));
            while let Some(item) = items.next().await {
                // A receiver that is gone ends the loop.
                let _ = sender.send(item).await;
            }
        });
        ReceiverStream::new(receiver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn threads_are_given_up_after_five_minutes_of_being_stuck_without_a_pulse() {
        let threads = CommandThreads::current();
        let mut watch = pin!(threads.watch(|_| {}));
        for _ in 0..2 {
            tokio::time::timeout(Duration::from_secs(290), &mut watch).await.unwrap_err();
            assert!(threads.is_stuck());
            threads.pulse();
        }
        tokio::time::timeout(Duration::from_secs(340), watch).await.unwrap();
    }

    #[test]
    fn a_stall_is_tolerated_longer_while_the_process_computes() {
        let stuck_after = |computed: fn(u32) -> Duration| {
            let mut stall = Stall::default();
            while !stall.is_stuck() {
                stall.extend(computed(stall.checks));
            }
            (CHECK_INTERVAL * stall.checks).as_secs()
        };
        assert_eq!(stuck_after(|_| Duration::ZERO), 2);
        assert_eq!(stuck_after(|_| CHECK_INTERVAL), 30);
        assert_eq!(stuck_after(|check| CHECK_INTERVAL * u32::from(check % 5 == 0)), 30, "on a busy machine");
        assert_eq!(stuck_after(|check| CHECK_INTERVAL * u32::from(check < 25)), 7);
    }
}
