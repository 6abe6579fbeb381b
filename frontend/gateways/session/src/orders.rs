//! Orders to change the number of shards, on their way from a gateway to the frontend's life cycle.

use tokio::sync::{Mutex, mpsc, oneshot};

pub struct Order {
    /// The requested number of shards, from 1 to [`tercet_ring::shards::SHARDS_MAX`].
    pub count: usize,
    /// The channel that is told that the resharding has begun, or why it cannot.
    pub taken: oneshot::Sender<Result<(), String>>,
}

pub struct Orders(mpsc::Sender<Order>, Mutex<mpsc::Receiver<Order>>);

impl Default for Orders {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(1);
        Self(sender, receiver.into())
    }
}

impl Orders {
    /// Passes an order on, and returns `false` if another one is still waiting.
    pub(crate) fn give(&self, order: Order) -> bool {
        self.0.try_send(order).is_ok()
    }

    /// The next order whose sender still waits. Cancel-safe.
    pub async fn next(&self) -> Order {
        loop {
            let order = self.1.lock().await.recv().await.expect("the sender lives as long");
            if !order.taken.is_closed() {
                return order;
            }
        }
    }
}
