//! Takes orders to change the number of shards, from an operator or from the setting `shards`, and passes them to the
//! reconciler.

use std::time::{Duration, Instant};

use tercet_membership::reconciler::CLOSE_TIMEOUT;
use tercet_session::orders::Order;
use tercet_session::resharding::reshard;

use super::Driver;

/// The pause between two attempts to reshard according to the setting `shards`. It is long because an attempt that
/// fails may have held clients up.
const SETTING_RETRY: Duration = Duration::from_mins(5);

impl Driver {
    /// Starts a resharding to the number in the setting `shards`, if this frontend leads and the cluster is ready. A
    /// value that the last resharding has recorded is not applied again, so an operator's later order stays in force.
    pub(super) fn follow_setting(&mut self) {
        let gateway = &self.instance.gateways.resp;
        let (Some(count), Some(ring)) = (self.shared.config.shards, &self.ring) else {
            return;
        };
        let is_met = ring.shards.len() == usize::from(count)
            || ring.resharding.is_some_and(|last| last.setting == count);
        if is_met
            || !self.is_named()
            || !self.instance.is_open
            || self.setting_tried_at.is_some_and(|at| at.elapsed() < SETTING_RETRY)
            || !gateway.coordinator.status().ready
        {
            return;
        }
        self.setting_tried_at = Some(Instant::now());
        let gateway = gateway.clone();
        tokio::spawn(async move {
            if let Err(reason) = reshard(&gateway, count.into()).await {
                tracing::error!(reason, "the setting `shards` cannot be followed; will try again");
            }
        });
    }

    pub(super) fn take_order(&mut self, Order { count, taken }: Order) {
        // Its sender may have stopped waiting.
        let _ = taken.send(self.order_shards(count));
    }

    fn order_shards(&mut self, count: usize) -> Result<(), String> {
        let ring =
            self.ring.as_ref().filter(|_| self.is_named()).ok_or("the leader has just changed; try again")?;
        let ordered = self.reconciler.order_shards(count, ring, self.origin.elapsed() + CLOSE_TIMEOUT);
        if ordered == count { Ok(()) } else { Err(format!("the cluster is changing to {ordered} shards")) }
    }
}
