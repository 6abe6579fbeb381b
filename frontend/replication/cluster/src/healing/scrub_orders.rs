//! The scrubs that operators wait for, one partition each.
//!
//! The caller goes through the partitions, and repeats each request until it has the result. So a frontend that
//! takes over needs to know nothing, and a caller that gives up leaves little work behind.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_common::PartitionId;
use tercet_coordinator::scrub::{Findings, ScrubState};
use tokio::sync::{Notify, watch};

/// How long one request for a scrub waits for the result, before it reports the scrub as running or
/// blocked.
const WAIT: Duration = Duration::from_secs(1);
/// How long the result of a finished scrub waits to be fetched. After that it is too old, and the
/// next caller starts a new scrub.
const RESULT_LIFE: Duration = Duration::from_secs(5);

/// The scrubs that operators have ordered, by partition, each with its progress and findings.
///
/// Invariant: an order is done only through a scrub that began after it was placed.
#[derive(Default)]
pub(super) struct ScrubOrders {
    orders: Mutex<BTreeMap<PartitionId, watch::Sender<Order>>>,
    has_new: Notify,
}

#[derive(Clone, Default)]
struct Order {
    stage: Stage,
    findings: Findings,
}

#[derive(Clone, Default, PartialEq)]
enum Stage {
    #[default]
    New,
    Scheduled,
    /// A scrub of the partition has begun since the order was placed.
    Running,
    /// The last attempt to scrub failed for this reason. The healing schedule will try again.
    Failed(String),
    Done(Instant),
}

impl Order {
    fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done(_))
    }
}

impl ScrubOrders {
    /// Orders a scrub of the partition, or joins the order that exists already. Returns a receiver
    /// of the order's progress.
    fn place(&self, partition: PartitionId) -> watch::Receiver<Order> {
        let mut orders = self.orders.lock();
        orders.retain(
            |_, order| !matches!(order.borrow().stage, Stage::Done(at) if at.elapsed() > RESULT_LIFE),
        );
        self.has_new.notify_one();
        orders.entry(partition).or_default().subscribe()
    }

    /// Waits until a scrub is ordered, and returns the partitions that the caller has to schedule,
    /// which may be none. Cancel-safe.
    pub(super) async fn take_new(&self) -> Vec<PartitionId> {
        self.has_new.notified().await;
        let mut new = Vec::new();
        for (partition, order) in
            self.orders.lock().iter().filter(|(_, order)| order.borrow().stage == Stage::New)
        {
            order.send_modify(|order| order.stage = Stage::Scheduled);
            new.push(*partition);
        }
        new
    }

    pub(super) fn began(&self, partition: PartitionId) {
        self.update(partition, |order| order.stage = Stage::Running);
    }

    pub(super) fn ended(&self, partition: PartitionId, findings: Findings, failure: Option<String>) {
        self.update(partition, |order| {
            // The findings of all attempts add up, because damage that an earlier one repaired is
            // not found again.
            (order.findings.rows, order.findings.left) = (0, 0);
            order.findings += findings;
            if order.stage == Stage::Running {
                order.stage = failure.map_or_else(|| Stage::Done(Instant::now()), Stage::Failed);
            }
        });
    }

    fn update(&self, partition: PartitionId, change: impl FnOnce(&mut Order)) {
        if let Some(order) = self.orders.lock().get(&partition).filter(|order| !order.borrow().is_done()) {
            order.send_modify(change);
        }
    }

    /// Orders a scrub of the partition unless one is pending, waits briefly for it, and returns its
    /// state. `obstacle` says what keeps the scrub from running, if anything does.
    pub(super) async fn order(
        &self,
        partition: PartitionId,
        obstacle: impl FnOnce() -> Option<String>,
    ) -> ScrubState {
        let mut order = self.place(partition);
        let _ = tokio::time::timeout(WAIT, order.wait_for(Order::is_done)).await;
        let Order { stage, findings } = order.borrow().clone();
        match (stage, obstacle()) {
            (Stage::Done(_), _) => {
                self.orders.lock().remove(&partition);
                ScrubState::Done(findings)
            }
            (_, Some(reason)) | (Stage::Failed(reason), None) => ScrubState::Blocked { reason },
            _ => ScrubState::Running,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_order_is_done_only_through_a_scrub_that_began_after_it() {
        let (orders, id) = (ScrubOrders::default(), PartitionId::MIN);
        let state = || orders.order(id, || None);
        orders.began(id);
        assert_matches!(state().await, ScrubState::Running);
        assert_eq!(orders.take_new().await, [id]);
        orders.ended(id, Findings::default(), None);
        assert_matches!(state().await, ScrubState::Running);
        orders.began(id);
        orders.ended(id, Findings::default(), Some("no answer".to_owned()));
        assert_matches!(state().await, ScrubState::Blocked { .. });
        orders.began(id);
        orders.ended(id, Findings::default(), None);
        assert_matches!(state().await, ScrubState::Done(_));
    }
}
