//! Leaves a burst of large commands or HTTP bodies in the clients' sockets.
//!
//! A command has to be read whole before it can wait for its turn. If all clients read at once, their
//! commands would fill the memory before one is complete. So while incomplete and waiting commands take
//! much memory, a client reads on only with one of a few *passes*, first come, first served.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;

/// The number of bytes of a command that a client may always read, without one of the passes for large commands.
pub const FREE_BYTES: usize = 64 * 1024;
/// The time after which a client that sends slowly loses its pass for reading a large command, so that it cannot
/// keep the others out.
pub const PASS_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of bytes after which a client's pass is renewed for another [`PASS_TIMEOUT`]. Without
/// renewal, all commands that take longer than that would grow in turn, and fill the memory
/// before one is complete.
const RENEWAL_BYTES: usize = 512 * 1024;

/// One connection's progress with the command that it is reading.
#[derive(Default)]
pub struct Intake {
    /// The number of bytes read since the connection's last command started, or its last pass
    /// ended.
    read_bytes: usize,
    pass: Pass,
}

#[derive(Default)]
enum Pass {
    #[default]
    None,
    Awaited(PollSemaphore),
    Held {
        _permit: Option<OwnedSemaphorePermit>,
        until: Instant,
    },
}

impl Intake {
    /// Ready once the client may read. A caller that stops polling after `Pending` must call
    /// [`Self::stop_waiting`].
    #[inline]
    pub fn poll_read(&mut self, cx: &mut Context<'_>, passes: &Arc<Semaphore>, is_crowded: bool) -> Poll<()> {
        if !is_crowded {
            self.stop_waiting();
        } else if matches!(self.pass, Pass::None) && self.read_bytes > FREE_BYTES {
            self.pass = Pass::Awaited(PollSemaphore::new(passes.clone()));
        }
        if let Pass::Awaited(queue) = &mut self.pass {
            self.pass =
                Pass::Held { _permit: ready!(queue.poll_acquire(cx)), until: Instant::now() + PASS_TIMEOUT };
        }
        Poll::Ready(())
    }

    #[inline]
    pub fn read(&mut self, bytes: usize) {
        let renewals = self.read_bytes / RENEWAL_BYTES;
        self.read_bytes = self.read_bytes.saturating_add(bytes);
        if let Pass::Held { until, .. } = &mut self.pass
            && self.read_bytes / RENEWAL_BYTES > renewals
        {
            *until = Instant::now() + PASS_TIMEOUT;
        }
    }

    #[inline]
    pub fn stop_waiting(&mut self) {
        if matches!(self.pass, Pass::Awaited(_)) {
            self.pass = Pass::None;
        }
    }

    /// Gives the pass back. Call it when the command has started.
    #[inline]
    pub fn release(&mut self) {
        *self = Self::default();
    }

    /// Gives back a pass that has timed out. Returns when to call again, if a pass is still
    /// held. Must be called while the connection waits for anything but its turn.
    #[inline]
    pub fn check_pass(&mut self) -> Option<Instant> {
        let Pass::Held { until, .. } = self.pass else { return None };
        if Instant::now() < until {
            return Some(until);
        }
        self.release();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_holder_that_makes_progress_keeps_its_pass() {
        for (bytes, keeps) in [(RENEWAL_BYTES - 1, false), (RENEWAL_BYTES, true)] {
            let mut intake =
                Intake { read_bytes: 0, pass: Pass::Held { _permit: None, until: Instant::now() } };
            intake.read(bytes);
            assert_eq!(intake.check_pass().is_some(), keeps);
        }
    }
}
