//! Finds the expiring fields and members of the caches again after a swap. Their
//! [schedule](tercet_hub::field_expiry) names keys as clients do, so a swap leaves it with the wrong databases.

use tercet_commands::Server;
use tercet_common::UnixMillis;

use super::listings::SLICE_SLOTS;
use super::{CacheEngine, State};

impl CacheEngine {
    /// Makes every hash and set with expiring elements due. The call that then looks at it reports its true time.
    pub(super) async fn reschedule_elements(&self) {
        for first in (0..self.with(|state| state.table.slot_count())).step_by(SLICE_SLOTS) {
            let candidates = self.with(|State { table, .. }| {
                let rows = table.in_slots(first, SLICE_SLOTS).map(|(row, ..)| row);
                Vec::from_iter(rows.filter(|row| row.content.may_have_expiring_elements()).cloned())
            });
            let now = UnixMillis::now();
            for row in candidates {
                if row.content.may_lose_fields(UnixMillis(0), UnixMillis(i64::MAX)) {
                    self.hub.fields_expire(&self.shown_key(&row.key), now, Some(now));
                }
            }
            tokio::task::yield_now().await;
        }
    }
}
