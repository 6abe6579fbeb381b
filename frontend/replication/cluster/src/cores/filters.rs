//! The job that builds the cores' Bloom filters. The cores decide which filters are due, and the scheduler sets the pace.

use tercet_scheduler::Job;
use tokio::time::timeout;

use super::Cores;

/// The most key hashes that one step fetches from each replica of a quorum.
const STEP_ROWS_MAX: usize = 8_192;

impl Cores {
    /// Builds the filters that take-overs and reads have asked for, for as long as it is polled.
    pub(crate) async fn build_filters(&self) {
        loop {
            let due_at = self.iter().filter_map(|core| core.filters_due_at()).min();
            match due_at.map(|at| at.saturating_sub(self.context.origin.elapsed())) {
                None => self.filters_changed.notified().await,
                Some(left) if left.is_zero() => self.take_filter_step().await,
                Some(left) => _ = timeout(left, self.filters_changed.notified()).await,
            }
        }
    }

    async fn take_filter_step(&self) {
        let step = self.context.hub.scheduler().step(Job::KeyFilters).await;
        self.each(|core| core.build_filters(step.size(STEP_ROWS_MAX) / self.cells.len()));
        while self.iter().any(|core| core.is_building_filters()) {
            self.filters_changed.notified().await;
        }
    }
}
