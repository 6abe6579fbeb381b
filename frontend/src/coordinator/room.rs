//! Room for large values on their way to replicas, shared by all gateways.
//!
//! A replica commits some tens of megabytes per second, and each value goes to three of them.
//! Without a limit, large values would queue at the workers until calls time out and healthy
//! workers look dead. So a command with a large value waits for room, first come, first served, and
//! TCP slows its client. If the wait is too long, the gateway answers BUSY. The room is released
//! when the command's last operation ends.
//!
//! Only the bytes in the command count. APPEND and RENAME can write a large value without taking
//! room.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;

/// Large values under way. At 10 MB/s they are written within the time that an operation has.
const ROOM_BYTES: usize = 32 * 1024 * 1024;
/// Smaller commands need no room.
const LARGE_BYTES: usize = 64 * 1024;
const UNIT_BYTES: usize = 1024;

/// The budget for large values in flight.
#[derive(Clone)]
pub struct Room(Arc<Semaphore>);

/// Held while a large value is under way.
pub type Taken = Arc<OwnedSemaphorePermit>;

impl Default for Room {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ROOM_BYTES / UNIT_BYTES)))
    }
}

impl Room {
    /// Waits for room for a command of this size, which takes at most half of the total. `None` if
    /// it needs none. Cancel-safe.
    pub async fn enter(&self, bytes: usize) -> Option<Taken> {
        let units = units(bytes)?;
        // Never closed.
        self.0.clone().acquire_many_owned(units).await.ok().map(Arc::new)
    }

    /// A place in the queue, for callers that poll.
    pub fn line(&self) -> Line {
        Line { room: self.0.clone(), place: None }
    }
}

/// One connection's place in the queue for room.
pub struct Line {
    room: Arc<Semaphore>,
    place: Option<PollSemaphore>,
}

impl Line {
    /// Like [`Room::enter`]. After `Pending`, room is reserved for the caller as it frees up, so a
    /// caller that stops polling must call [`Self::leave`].
    pub fn poll_enter(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<Option<Taken>> {
        let Some(units) = units(bytes) else { return Poll::Ready(None) };
        let place = self.place.get_or_insert_with(|| PollSemaphore::new(self.room.clone()));
        let taken = ready!(place.poll_acquire_many(cx, units)).map(Arc::new);
        self.place = None;
        Poll::Ready(taken)
    }

    #[cfg(test)]
    fn is_waiting(&self) -> bool {
        self.place.is_some()
    }

    pub fn leave(&mut self) {
        self.place = None;
    }
}

/// Capped at half of the room, so that one command never blocks all others.
fn units(bytes: usize) -> Option<u32> {
    let units = bytes.min(ROOM_BYTES / 2) / UNIT_BYTES;
    (bytes >= LARGE_BYTES).then_some(units as u32)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn small_commands_go_in_and_large_ones_wait_for_each_other() {
        let room = Room::default();
        let enter = |bytes| room.enter(bytes).now_or_never();
        let huge = enter(100 * ROOM_BYTES).unwrap();
        let quarter = enter(ROOM_BYTES / 4).unwrap();
        assert!(huge.is_some() && quarter.is_some());
        assert!(enter(ROOM_BYTES / 2).is_none());
        assert!(enter(LARGE_BYTES - 1).unwrap().is_none(), "needs no room");
        drop(huge);
        assert!(enter(ROOM_BYTES / 2).unwrap().is_some());
    }

    #[test]
    fn room_is_kept_until_the_last_operation_has_ended() {
        let room = Room::default();
        let full = || [(); 2].map(|()| room.enter(ROOM_BYTES).now_or_never().unwrap());
        let [taken, _rest] = full();
        let other = taken.clone();
        let (mut line, mut cx) = (room.line(), Context::from_waker(std::task::Waker::noop()));
        drop(taken);
        assert!(line.poll_enter(&mut cx, LARGE_BYTES).is_pending());
        drop(other);
        assert!(line.poll_enter(&mut cx, LARGE_BYTES).is_ready());
    }

    #[test]
    fn who_leaves_the_line_keeps_nobody_waiting() {
        let room = Room::default();
        let full = [(); 2].map(|()| room.enter(ROOM_BYTES).now_or_never().unwrap());
        let (mut line, mut cx) = (room.line(), Context::from_waker(std::task::Waker::noop()));
        assert!(line.poll_enter(&mut cx, ROOM_BYTES).is_pending() && line.is_waiting());
        drop(full);
        let behind = room.enter(ROOM_BYTES).now_or_never().unwrap();
        assert!(room.enter(LARGE_BYTES).now_or_never().is_none(), "its half of the room waits for it");
        line.leave();
        assert!(!line.is_waiting() && room.enter(LARGE_BYTES).now_or_never().unwrap().is_some());
        drop(behind);
    }
}
