//! Checks publish/subscribe with one publisher, and a subscriber at each frontend. No message may arrive twice, or
//! arrive although its PUBLISH was refused. After the faults, a message must reach every subscriber.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::connection::{Connection, Reply, call_once, spawn_with_timeout};
use crate::os::random::{millis, within};
use crate::run::{Run, Violation};
use crate::scenario::frontend_name;

/// How long a message may take in a cluster without faults.
const DELIVERY_TIME: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Subscribers {
    /// The messages that each frontend's subscriber has received on its present connection, by frontend.
    received: Mutex<BTreeMap<usize, BTreeSet<i64>>>,
    /// The messages whose PUBLISH was answered as not applied.
    refused: Mutex<BTreeSet<i64>>,
}

pub(super) fn start(run: &Arc<Run>) -> Arc<Subscribers> {
    let subscribers = Arc::new(Subscribers::default());
    if run.scenario.clients.publish {
        tokio::spawn(keep_publishing(run.clone(), subscribers.clone()));
        for frontend in 0..run.scenario.frontends {
            let (run, subscribers) = (run.clone(), subscribers.clone());
            tokio::spawn(async move {
                loop {
                    subscribers.listen(&run, frontend).await;
                    subscribers.received.lock().remove(&frontend);
                    sleep(millis(200.0, 1_000.0)).await;
                }
            });
        }
    }
    subscribers
}

async fn keep_publishing(run: Arc<Run>, subscribers: Arc<Subscribers>) {
    while !run.calm.is_cancelled() {
        run.sleep_until_event(Duration::from_millis(500)).await;
        let (run, subscribers) = (run.clone(), subscribers.clone());
        let publish = async move { subscribers.publish(&run, within(0..run.scenario.frontends)).await };
        spawn_with_timeout(millis(500.0, 5_000.0), publish).await;
    }
}

impl Subscribers {
    async fn listen(&self, run: &Arc<Run>, frontend: usize) -> Option<()> {
        let mut connection = Connection::open(run, frontend).await?;
        connection.call("SUBSCRIBE news").await.numbers()?;
        self.received.lock().insert(frontend, BTreeSet::new());
        loop {
            let message = *connection.reply().await.numbers()?.first()?;
            if !self.received.lock().get_mut(&frontend)?.insert(message) {
                run.report(Violation::Messages, format!("{connection} got {message} twice"));
            }
            self.check_refused(run, message);
        }
    }

    async fn publish(&self, run: &Arc<Run>, frontend: usize) -> i64 {
        let message = run.unique() as i64;
        if let Reply::Refused(_) = call_once(run.clone(), frontend, format!("PUBLISH news {message}")).await {
            self.refused.lock().insert(message);
            self.check_refused(run, message);
        }
        message
    }

    fn check_refused(&self, run: &Run, message: i64) {
        if self.refused.lock().contains(&message)
            && self.received.lock().values().any(|got| got.contains(&message))
        {
            run.report(
                Violation::Messages,
                format!("{message} was delivered, though its PUBLISH was refused"),
            );
        }
    }

    /// Publishes a message at `frontend`, and checks that every connected subscriber receives it within
    /// [`DELIVERY_TIME`]. Succeeds at once if the scenario has no publisher.
    pub(super) async fn are_reached(&self, run: &Arc<Run>, frontend: usize) -> Result<(), String> {
        if !run.scenario.clients.publish {
            return Ok(());
        }
        let message = self.publish(run, frontend).await;
        let left_out =
            || self.received.lock().iter().find(|(_, got)| !got.contains(&message)).map(|(at, _)| *at);
        for _ in 0..20 {
            if left_out().is_some() {
                sleep(DELIVERY_TIME / 20).await;
            }
        }
        left_out().map_or(Ok(()), |at| {
            Err(format!("a message did not reach the subscriber at {}", frontend_name(at)))
        })
    }
}
