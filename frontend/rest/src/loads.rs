//! Limits the large collections that requests load whole at the same time. Each load takes a thread and a copy of the
//! value, before the size of its answer is known and can be reserved.

use std::time::Duration;

use tercet_coordinator::{Busy, OpError};
use tercet_session::budget::Budget;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The stored size of all values that are loaded at once. A larger one is loaded alone.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// The least size that a value counts for, which bounds the number of threads.
const BYTES_MIN: usize = BYTES_MAX / 64;
/// The longest wait for earlier loads. Few HTTP clients would wait longer.
const WAIT_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Loads {
    room: Semaphore,
    /// The budget in which the answers are reserved.
    answers: Budget,
}

impl Loads {
    pub(crate) fn new(answers: Budget) -> Self {
        Self { room: Semaphore::new(BYTES_MAX), answers }
    }

    /// Waits until a value of `len` bytes may be loaded. Fails if that takes too long, or if its answer would then be
    /// refused anyway.
    pub(crate) async fn enter(&self, len: usize) -> Result<SemaphorePermit<'_>, OpError> {
        let room = self.room.acquire_many(len.clamp(BYTES_MIN, BYTES_MAX) as u32);
        let permit = timeout(WAIT_MAX, room).await.map_err(|_| OpError::Busy(Busy::Memory))?;
        self.answers.reserve(len.min(BYTES_MAX))?;
        Ok(permit.expect("nobody closes it"))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn loads_wait_for_each_other_and_none_begins_while_unread_answers_fill_the_budget() {
        let answers = Budget::new(4 * BYTES_MAX);
        let loads = Loads::new(answers.clone());
        let enter = |len| loads.enter(len).now_or_never();
        let halves = [BYTES_MAX / 2; 2].map(|len| enter(len).unwrap().unwrap());
        assert!(enter(1).is_none());
        assert_eq!(loads.enter(1).await.err(), Some(OpError::Busy(Busy::Memory)));
        drop(halves);
        assert!(enter(2 * BYTES_MAX).unwrap().is_ok());
        let _unread = answers.reserve(4 * BYTES_MAX).unwrap();
        assert!(enter(BYTES_MIN).unwrap().is_err());
    }
}
