//! Lets the builds that begin from one bookmark share their reading of the journals.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tercet_coordinator::engine::Fence;
use tercet_coordinator::feed::{Changed, Cursor, bookmark};
use tercet_coordinator::{Coordinator, OpError};
use tokio::sync::Mutex;

pub(crate) struct Bookmark {
    cursor: Cursor,
    /// How many readings have begun.
    begun: AtomicU64,
    /// The last one that has succeeded, and how many began before it.
    last: Mutex<Option<(u64, Reading)>>,
}

#[derive(Clone)]
pub(crate) struct Reading {
    /// It has held throughout the reading.
    pub(crate) fence: Fence,
    /// See [`bookmark::changed_since`].
    pub(crate) changed: Option<Arc<Changed>>,
}

impl Bookmark {
    pub(super) fn parse(text: &str) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            cursor: Cursor::parse(text)?,
            begun: AtomicU64::new(0),
            last: Mutex::default(),
        }))
    }

    /// A reading that has begun after this call, and so after the caller's capture.
    pub(crate) async fn read(&self, coordinator: &Coordinator) -> Result<Reading, OpError> {
        let too_early = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some((_, reading)) = last.as_ref().filter(|(earlier, _)| *earlier >= too_early) {
            return Ok(reading.clone());
        }
        let earlier = self.begun.fetch_add(1, Ordering::SeqCst);
        let (fence, workers) =
            (coordinator.fence().await?, coordinator.engine().inspect().ok_or(OpError::MOVING)?);
        let changed = bookmark::changed_since(coordinator, workers, &self.cursor).await?.map(Arc::new);
        if !fence() {
            return Err(OpError::ReadUnavailable);
        }
        Ok(last.insert((earlier, Reading { fence, changed })).1.clone())
    }
}
