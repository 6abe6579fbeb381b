//! A consumer of the change feed, which follows a few keys and resumes with the last id that it got.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tercet_config::Config;
use tercet_harness::feed::Mirror;
use tokio::time::{Instant, sleep, timeout};

use super::connection::{Reply, call_once};
use super::recovery::RECOVERY_TIME;
use crate::os::random::within;
use crate::os::{clock, network};
use crate::run::{Run, Violation};
use crate::trace::note;

/// How long one connection waits for a checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3);
const RECONNECT_AFTER: Duration = Duration::from_millis(200);

pub(crate) struct Consumer {
    run: Arc<Run>,
    mirror: Mirror,
    /// Every key that [`Self::new_key`] has handed out.
    followed: Vec<String>,
}

impl Consumer {
    pub(crate) fn new(run: &Arc<Run>) -> Self {
        Self { run: run.clone(), mirror: Mirror::new(format!("fed{}-", run.unique())), followed: Vec::new() }
    }

    /// Returns the name of a further key that this consumer follows. The caller writes it.
    pub(crate) fn new_key(&mut self) -> String {
        let key = format!("{}{}", self.mirror.prefix, self.followed.len());
        self.followed.push(key.clone());
        key
    }

    /// Follows the feed until it has given exactly the keys that exist, and reports a violation if it never does.
    pub(crate) async fn catch_up(&mut self) {
        let (deadline, resumed_at) = (Instant::now() + RECOVERY_TIME, self.mirror.last_id.clone());
        let mut stored = None;
        while Instant::now() < deadline {
            let frontend = within(0..self.run.scenario.frontends);
            let address = SocketAddr::new(network::ip(frontend), Config::REST_PORT);
            let read = async {
                self.mirror.read_to_checkpoint(network::connect(address.to_string()).await?, address).await
            };
            let outcome =
                timeout(CHECKPOINT_TIMEOUT, read).await.map(|read| read.map_err(|it| it.to_string()));
            note!(
                "the feed of {} ends with {outcome:?}: {:?}",
                self.run.scenario.name(frontend),
                self.mirror
            );
            stored = self.stored_keys(frontend).await;
            if stored.as_ref() == Some(&self.mirror.keys) {
                return;
            }
            sleep(RECONNECT_AFTER).await;
        }
        let (now, keys) = (clock::now(), &self.mirror.keys);
        let text = format!(
            "a feed that resumed at {resumed_at} gives {keys:?} at {now:.4?}, but there are {stored:?}"
        );
        self.run.report(Violation::Feed, text);
    }

    async fn stored_keys(&self, frontend: usize) -> Option<BTreeSet<String>> {
        let command = format!("MGET {}", self.followed.join(" "));
        let Reply::Array(values) = call_once(self.run.clone(), frontend, command).await else { return None };
        let existing = self.followed.iter().zip(values).filter(|(_, value)| *value != Reply::Nil);
        Some(existing.map(|(key, _)| key.clone()).collect())
    }
}
