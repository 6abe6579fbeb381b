//! Carries operators' orders to drain a worker to the task that changes the ring.

use parking_lot::Mutex;
use tercet_common::WorkerId;
use tercet_coordinator::DrainError;
use tokio::sync::{mpsc, oneshot};

/// The most drain orders that may wait in the queue. Further ones are refused.
const ORDERS_MAX: usize = 16;

/// An operator's order to drain a worker, or to cancel that.
pub(super) struct Order {
    pub(super) worker: WorkerId,
    pub(super) leaving: bool,
    pub(super) decided: oneshot::Sender<Result<(), DrainError>>,
}

/// A bounded queue of drain orders.
///
/// Invariant: at most one task ever receives the orders, and an order that it drops is answered as undecided.
pub(crate) struct DrainOrders {
    sender: mpsc::Sender<Order>,
    receiver: Mutex<Option<mpsc::Receiver<Order>>>,
}

impl DrainOrders {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(ORDERS_MAX);
        Self { sender, receiver: Mutex::new(Some(receiver)) }
    }

    /// Returns the receiving end to the first caller.
    pub(super) fn take_receiver(&self) -> Option<mpsc::Receiver<Order>> {
        self.receiver.lock().take()
    }

    /// Starts or cancels draining a worker. Returns once the configuration is decided.
    pub(crate) async fn place(&self, worker: String, leaving: bool) -> Result<(), DrainError> {
        let Ok(id) = WorkerId::new(&worker) else { return Err(DrainError::Unknown(worker)) };
        let (decided, decision) = oneshot::channel();
        let busy = || DrainError::Undecided("too many orders at once".to_owned());
        self.sender.try_send(Order { worker: id, leaving, decided }).map_err(|_| busy())?;
        decision.await.unwrap_or_else(|_| Err(DrainError::Undecided("the frontend is stopping".to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn an_order_is_undecided_if_the_queue_is_full_or_its_task_ends() {
        let orders = DrainOrders::new();
        let place = || Box::pin(orders.place("w1".to_owned(), true));
        let mut waiting = Vec::from_iter((0..ORDERS_MAX).map(|_| place()));
        assert!(waiting.iter_mut().all(|order| order.now_or_never().is_none()));
        assert_matches!(place().now_or_never(), Some(Err(DrainError::Undecided(_))));

        let mut receiver = orders.take_receiver().unwrap();
        assert!(orders.take_receiver().is_none());
        receiver.try_recv().unwrap().decided.send(Ok(())).unwrap();
        drop(receiver);
        assert_matches!(waiting.remove(0).now_or_never(), Some(Ok(())));
        assert_matches!(waiting.remove(0).now_or_never(), Some(Err(DrainError::Undecided(_))));
    }
}
