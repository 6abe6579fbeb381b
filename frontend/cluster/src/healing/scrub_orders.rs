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

use crate::Cluster;

/// How long one request waits for the result.
const WAIT: Duration = Duration::from_secs(1);
/// A result that nobody has fetched by then is too old for the next caller.
const RESULT_LIFE: Duration = Duration::from_secs(5);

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
    /// A scrub has begun since the order.
    Running,
    /// The schedule tries again.
    Failed(String),
    Done(Instant),
}

impl Order {
    fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done(_))
    }
}

impl ScrubOrders {
    /// Places an order, or joins the one that is there.
    fn place(&self, partition: PartitionId) -> watch::Receiver<Order> {
        let mut orders = self.orders.lock();
        orders.retain(
            |_, order| !matches!(order.borrow().stage, Stage::Done(at) if at.elapsed() > RESULT_LIFE),
        );
        self.has_new.notify_one();
        orders.entry(partition).or_default().subscribe()
    }

    /// Waits for orders, which the caller has to schedule. Cancel-safe.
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
            // What an earlier attempt has repaired is not found again.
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
}

impl Cluster {
    /// See [`tercet_coordinator::engine::Admin::scrub`].
    pub(crate) async fn scrub(&self, partition: PartitionId) -> ScrubState {
        let mut order = self.healing.scrubs.place(partition);
        let _ = tokio::time::timeout(WAIT, order.wait_for(Order::is_done)).await;
        let Order { stage, findings } = order.borrow().clone();
        match (stage, self.scrub_obstacle(partition)) {
            (Stage::Done(_), _) => {
                self.healing.scrubs.orders.lock().remove(&partition);
                ScrubState::Done(findings)
            }
            (_, Some(reason)) | (Stage::Failed(reason), None) => ScrubState::Blocked { reason },
            _ => ScrubState::Running,
        }
    }

    fn scrub_obstacle(&self, partition: PartitionId) -> Option<String> {
        let Some(group) = self.group(partition).filter(|_| self.partitions.has(partition)) else {
            return Some("this frontend does not serve the partition".to_owned());
        };
        let away = group.replicas.iter().find(|worker| !self.is_available(**worker));
        let away = away.and_then(|worker| self.worker_id(*worker)).map(|worker| format!("{worker} is away"));
        away.or_else(|| group.is_joint().then(|| "the ring is changing".to_owned()))
    }
}
