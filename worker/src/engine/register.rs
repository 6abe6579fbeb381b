//! Membership calls on the worker: the ring register, its identity, and its peer progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use prost::Message;
use tercet_common::sync::PeerProgress;
use tercet_proto::convert::{WireError, register_from_record};
use tercet_proto::{earlier, v1};
use tercet_ring::RingConfig;
use tercet_ring::ring_register::{Ask, RegisterState};
use tracing::{info, warn};

use super::Engine;
use crate::replica::Membership;
use crate::store::{RingRegister, StoreError};

/// Why a membership call was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("this worker belongs to cluster `{held}`, not to `{sent}`")]
    OtherCluster { held: String, sent: String },
    #[error("this worker's data is `{held}`, not `{sent}`")]
    OtherData { held: String, sent: String },
    #[error(transparent)]
    Malformed(#[from] WireError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Truncates untrusted text for an error message.
fn shown(text: &str) -> String {
    text.chars().take(80).collect()
}

pub(crate) fn register_from_store(kept: &RingRegister) -> Result<RegisterState, WireError> {
    let Some((_, bytes)) = &kept.ring else {
        return Ok(RegisterState { promised: kept.promised, ..RegisterState::default() });
    };
    let malformed = |_| WireError::Malformed("the bytes of the ring register");
    let record = v1::RegisterRecord::decode(bytes.as_slice()).map_err(malformed)?;
    let state = register_from_record(kept.promised, record)?;
    if state.decided.is_some() || state.vote.is_some() {
        return Ok(state);
    }
    Ok(RegisterState { decided: Some(Arc::new(earlier::only_configuration(bytes)?)), ..state })
}

fn register_to_store(state: &RegisterState) -> RingRegister {
    let newest = state.vote.as_ref().map(|vote| &vote.config).or(state.decided.as_ref());
    let bytes = || v1::RegisterRecord::from(state).encode_to_vec();
    RingRegister {
        promised: state.promised,
        accepted: state.vote.as_ref().map_or_default(|vote| vote.term),
        ring: newest.map(|config| (config.epoch, bytes())),
    }
}

/// Runs a write to completion even if the caller hangs up. A dropped store call would have an
/// unknown outcome and force a reopening.
async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, Refused>> + Send + 'static,
) -> Result<T, Refused> {
    let ended = tokio::spawn(work).await;
    ended.unwrap_or_else(|error| Err(StoreError::Failed(error.to_string()).into()))
}

impl Engine {
    pub(crate) fn check_cluster(&self, sent: &str) -> Result<(), Refused> {
        if sent == self.cluster_id {
            return Ok(());
        }
        Err(Refused::OtherCluster { held: self.cluster_id.clone(), sent: shown(sent) })
    }

    fn check_data(&self, sent: &str) -> Result<String, Refused> {
        let held = self.identity().map_or_default(|identity| identity.worker_uuid);
        if held == sent { Ok(held) } else { Err(Refused::OtherData { held, sent: shown(sent) }) }
    }

    /// Applies one ring register request and returns the durable state. It may have been applied
    /// even after an error.
    ///
    /// Like the other calls that write, it goes on when its future is dropped.
    pub(crate) async fn decide(
        self: &Arc<Self>,
        worker_uuid: &str,
        ask: &Ask,
    ) -> Result<RegisterState, Refused> {
        for config in ask.known.iter().chain(&ask.accept) {
            self.check_cluster(&config.cluster_id)?;
        }
        let (engine, worker_uuid, ask) = (self.clone(), worker_uuid.to_owned(), ask.clone());
        to_the_end(async move { engine.step(&worker_uuid, &ask).await }).await
    }

    async fn step(&self, worker_uuid: &str, ask: &Ask) -> Result<RegisterState, Refused> {
        let mut register = self.register.lock().await;
        let uuid = self.check_data(worker_uuid)?;
        let _gate = self.pass()?;
        let Some(next) = register.step(ask) else { return Ok(register.clone()) };
        self.store.keep_register(register_to_store(&next)).await?;
        // It has a journal row, so refresh the seq that replies carry.
        self.usage();
        let news = next.decided.as_ref().filter(|_| next.number() > register.number());
        if let Some(config) = news {
            info!(number = config.epoch.0, members = config.member_list(), "ring configuration");
            self.be_member(config, &uuid);
        }
        self.note_identity(&next);
        *register = next;
        Ok(register.clone())
    }

    /// Replaces `worker_uuid` with a new uuid, so that the cluster treats this as a new worker. Its
    /// rows stay to save copying, but do not count until a ring change adds it.
    pub(crate) async fn renew(self: &Arc<Self>, worker_uuid: &str) -> Result<String, Refused> {
        let (engine, worker_uuid) = (self.clone(), worker_uuid.to_owned());
        to_the_end(async move { engine.draw_identity(&worker_uuid).await }).await
    }

    async fn draw_identity(&self, worker_uuid: &str) -> Result<String, Refused> {
        let register = self.register.lock().await;
        let old = self.check_data(worker_uuid)?;
        let _gate = self.pass()?;
        // The flag stays set after an error. The frontend then retries with whichever uuid it sees.
        self.renewing.store(true, Ordering::Relaxed);
        let uuid = self.store.renew_identity().await?;
        self.renewing.store(false, Ordering::Relaxed);
        warn!(old, uuid, "the database has lost acknowledged data; this worker has taken a new identity");
        if let Some(identity) = self.identity.lock().as_mut() {
            identity.worker_uuid.clone_from(&uuid);
        }
        if let Some(config) = &register.decided {
            self.be_member(config, &uuid);
        }
        Ok(uuid)
    }

    pub(crate) async fn remember(self: &Arc<Self>, memory: PeerProgress) -> Result<(), Refused> {
        let engine = self.clone();
        to_the_end(async move {
            let _gate = engine.pass()?;
            Ok(engine.store.remember(memory).await?)
        })
        .await
    }

    pub(crate) async fn recall(&self) -> Result<PeerProgress, Refused> {
        let _gate = self.pass()?;
        Ok(self.store.recall().await?)
    }

    pub(super) fn note_identity(&self, register: &RegisterState) {
        *self.cluster_identity.lock() = register.decided.as_ref().and_then(|config| config.identity);
    }

    fn be_member(&self, config: &RingConfig, uuid: &str) {
        let membership = Membership::from_config(config, &self.id, uuid);
        self.with(|replica| replica.set_membership(membership));
    }
}
