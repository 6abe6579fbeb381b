//! A client's line to the cluster: one frontend at a time.
//!
//! With several shards it follows MOVED. Nothing else is ever sent again, so a command that takes
//! effect twice is the cluster's doing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use redis::RedisResult;
use redis::aio::MultiplexedConnection;
use tercet_harness::client;
use tercet_history_checker::Command;

use super::client::Shared;
use super::wire::{Ended, decode, encode};

/// How long a client waits for a reply. It is far above the frontend's request timeout, so it expires only if the
/// frontend hangs or is cut off.
const ANSWER_DEADLINE: Duration = Duration::from_secs(8);
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// How long an impatient client waits for a frontend that a fault has hit.
const IMPATIENT_CLIENT_TIMEOUT: Duration = Duration::from_millis(100);
/// The most redirections that one request follows. Cluster clients give up too, so frontends that point at each other
/// cause an error.
const REDIRECTS_MAX: usize = 16;

/// One client's connection to the cluster, which uses one frontend at a time. Frontends are named by their places in
/// [`Shared::frontends`].
pub(super) struct Line<'a> {
    shared: &'a Shared,
    /// Whether the client gives up on a frontend that a fault has hit. An impatient client finds out how soon a shard
    /// is served again. A patient one finds out what a replaced frontend answers.
    pub(super) is_impatient: bool,
    current: Option<(usize, MultiplexedConnection)>,
    /// The open connections to frontends that have redirected this client, by frontend.
    idle: BTreeMap<usize, MultiplexedConnection>,
    /// The frontends that this client has used since `served_at`.
    tried: BTreeSet<usize>,
    served_at: u64,
}

impl<'a> Line<'a> {
    pub(super) fn new(shared: &'a Shared, is_impatient: bool) -> Self {
        let is_impatient = is_impatient && shared.is_sharded();
        Self {
            shared,
            is_impatient,
            current: None,
            idle: BTreeMap::new(),
            tried: BTreeSet::new(),
            served_at: 0,
        }
    }

    /// Connects to the next frontend unless the line has a connection. Returns whether it has one afterwards.
    pub(super) async fn open(&mut self) -> bool {
        if self.current.is_none() {
            self.turn_to(self.shared.connects.fetch_add(1, Ordering::Relaxed) % self.shared.frontends.len())
                .await;
        }
        self.current.is_some()
    }

    async fn turn_to(&mut self, frontend: usize) {
        self.tried.insert(frontend);
        self.idle.extend(self.current.take());
        let (idle, resp) = (self.idle.remove(&frontend), self.shared.frontends[frontend].resp);
        let connect = async {
            // Its frontend may have been restarted meanwhile.
            if let Some(mut idle) = idle
                && redis::cmd("PING").exec_async(&mut idle).await.is_ok()
            {
                return Some(idle);
            }
            tokio::time::timeout(CONNECT_DEADLINE, client::library(resp, Some(ANSWER_DEADLINE)))
                .await
                .ok()?
                .ok()
        };
        self.current =
            self.wait_for(frontend, Box::pin(connect)).await.flatten().map(|open| (frontend, open));
    }

    /// Waits for an answer from `frontend`. Returns `None` if the client is impatient and gives up because a fault has
    /// hit that frontend.
    async fn wait_for<T>(&self, frontend: usize, answer: impl Future<Output = T>) -> Option<T> {
        let mut answer = std::pin::pin!(answer);
        loop {
            tokio::select! {
                biased;
                answer = &mut answer => return Some(answer),
                () = tokio::time::sleep(IMPATIENT_CLIENT_TIMEOUT), if self.is_impatient => {
                    if self.shared.frontends[frontend].hit.is_after(self.shared.time()) {
                        return None;
                    }
                }
            }
        }
    }

    /// Sends the requests as a pipeline, and returns the reply to each, or why there is none.
    pub(super) async fn send<R: Copy, T, F: Future<Output = RedisResult<T>>>(
        &mut self,
        requests: &[R],
        send: impl Fn(MultiplexedConnection, R) -> F,
    ) -> Vec<Result<RedisResult<T>, Ended>> {
        let refused = |why: &str| Err(Ended::Refused(why.to_owned()));
        let mut replies = Vec::from_iter(requests.iter().map(|_| refused("no frontend can be reached")));
        let mut pending = Vec::from_iter(0..requests.len());
        for redirects in 1..=REDIRECTS_MAX {
            let Some((frontend, open)) = &self.current else { break };
            // Clones share the socket.
            let sent = Vec::from_iter(
                pending.iter().map(|nth| self.wait_for(*frontend, send(open.clone(), requests[*nth]))),
            );
            let mut next = None;
            for (nth, reply) in std::mem::take(&mut pending).into_iter().zip(join_all(sent).await) {
                replies[nth] = match reply.as_ref().and_then(|reply| self.redirect(reply)) {
                    Some(target) => {
                        pending.push(nth);
                        next.get_or_insert(target);
                        refused(&format!(
                            "MOVED {redirects} times, last to {}",
                            self.shared.frontends[target].resp
                        ))
                    }
                    None => reply.ok_or(Ended::Lost),
                };
            }
            let Some(next) = next else { break };
            self.turn_to(next).await;
        }
        replies
    }

    /// Returns the index of the frontend to which a MOVED reply points. One that names no frontend of this cluster
    /// stays an error.
    fn redirect<T>(&self, reply: &RedisResult<T>) -> Option<usize> {
        let target = client::moved(reply.as_ref().err()?).filter(|_| self.shared.is_sharded())?.to;
        self.shared.frontends.iter().position(|frontend| frontend.resp == target)
    }

    pub(super) async fn ask(&mut self, key: &str, command: &Command) -> Ended {
        let encoded = &encode(command, key);
        let mut replies =
            self.send(&[()], |mut open, ()| async move { encoded.query_async(&mut open).await }).await;
        let ended = replies.remove(0).map_or_else(|ended| ended, |reply| decode(command, key, reply));
        self.close_after(&ended);
        ended
    }

    /// Drops the connection if it was lost or, with several shards, after any failure, since a cluster client then asks
    /// another frontend.
    pub(super) fn close_after(&mut self, ended: &Ended) {
        if *ended == Ended::Lost || self.shared.is_sharded() && !matches!(ended, Ended::Answered(_)) {
            self.current = None;
        }
    }

    /// Whether, since [`Self::note_served`], a fault has hit this shard or a frontend that it has used.
    pub(super) fn was_hit(&self, shard: usize) -> bool {
        let frontends = self.tried.iter().map(|frontend| &self.shared.frontends[*frontend].hit);
        frontends.chain([&self.shared.shards[shard].hit]).any(|hit| hit.is_after(self.served_at))
    }

    pub(super) fn note_served(&mut self) {
        self.served_at = self.shared.time();
        self.tried.retain(|tried| self.current.as_ref().is_some_and(|(current, _)| current == tried));
    }

    /// Records a failure unless a fault explains it.
    pub(super) fn note_failure(&self, shard: usize, ended: &Ended) {
        if !self.was_hit(shard) {
            let mut unexcused = self.shared.unexcused.lock();
            let first = || format!("{ended:?} in shard {shard} after {:.1?}", self.shared.begun.elapsed());
            unexcused.get_or_insert_with(|| (0, first())).0 += 1;
        }
    }
}
