//! Handles commands that have started in a shard when that shard leaves this frontend.
//!
//! A command that was left without effect is redirected to the new frontend. A blocked command is
//! started again if its slot comes back here.

use std::sync::Arc;
use std::time::Instant;

use tercet_commands::{Call, CommandError, Property, Reply};
use tercet_common::PartitionId;
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::shards::{Destination, ShardGuard};
use tercet_coordinator::{Coordinator, OpError};
use tercet_runner::{Failure, Pending};
use tercet_table::Entry;

use super::{ShardHold, UNSERVED, redirect};
use crate::blocked::Blocked;
use crate::clients::Client;
use crate::confirmation::confirm;
use crate::freshness::Cached;
use crate::gateway::Gateway;
use crate::state::Session;

/// The state needed to start a blocking command again after its shard has left and come back.
pub(crate) struct Restart {
    pub(crate) parse: Box<dyn Fn() -> Result<Call, CommandError> + Send>,
    pub(crate) blocked: Blocked,
    pub(crate) id: Option<CommandId>,
    pub(crate) client: Arc<Client>,
    pub(crate) caller: tercet_hub::Caller,
}

impl ShardHold {
    /// Wraps a command's pending reply so that it holds this shard's guard until it is answered. A
    /// command that the shard's loss has left without effect is redirected if the successor serves.
    /// An EXEC with watched keys (`is_conditional`) fails as if they had changed.
    pub(crate) fn until_answered(
        self,
        session: &Session,
        entry: &Entry,
        is_conditional: bool,
        pending: Pending,
    ) -> Pending {
        let watching = (entry.is(Property::GuardsTransaction)).then(|| session.watching.clone());
        Pending::later(async move {
            let answer = pending.await;
            // The hub may have given up the shard's watches before these were added.
            if let Some(watching) = watching.filter(|_| answer.is_ok() && self.is_ending()) {
                watching.assume_changed();
            }
            if !self.has_lost(&answer) {
                return answer;
            }
            if is_conditional {
                return Ok(Reply::NullArray);
            }
            // Waiting for the successor would hold up the commands behind it, for which a move waits in turn.
            let shards = self.guard.coordinator().shards();
            match self.slot.and_then(|slot| Some((slot, shards?.map().find(PartitionId::of_slot(slot))?))) {
                Some((slot, Destination::There(other))) => Err(redirect(slot, &other).into()),
                _ => answer,
            }
        })
    }

    /// Ends a blocked command when its shard leaves, or as [`Client::unblocked`] does.
    pub(crate) fn unblocked(
        &self,
        client: Arc<Client>,
    ) -> impl Future<Output = Result<Reply, Failure>> + use<> {
        let ended = self.guard.shard.leaving.clone().run_until_cancelled_owned(client.unblocked());
        async { ended.await.unwrap_or(Err(OpError::MOVING.into())) }
    }

    /// Lets a blocked command wait on for as long as its slot stays at this frontend.
    pub(crate) fn while_blocked(
        mut self,
        mut pending: Pending,
        restart: Restart,
        gateway: Arc<Gateway>,
    ) -> Pending {
        let Restart { parse, mut blocked, id, client, caller } = restart;
        Pending::later(async move {
            loop {
                let answer = pending.await;
                if !self.has_lost(&answer) {
                    return answer;
                }
                let slot = self.slot;
                self = tokio::select! {
                    biased;
                    ended = client.clone().unblocked() => return ended,
                    guard = self.follow() => Self { guard: guard?.ok_or(OpError::MOVING)?, slot },
                };
                let shard = &self.guard.shard;
                let confirmed =
                    shard.leaving.run_until_cancelled(confirm(&gateway, Cached::Users, shard.serving_since));
                // It counts as blocked meanwhile, so that nothing is popped for a client that has gone.
                let confirmed = tokio::select! {
                    biased;
                    ended = client.clone().unblocked() => return ended,
                    confirmed = confirmed => confirmed,
                };
                if let Err(failure) = confirmed.unwrap_or(Err(OpError::MOVING.into())) {
                    pending = Pending::later(std::future::ready(Err(failure)));
                    continue;
                }
                let (mut call, now) = (parse()?, Instant::now());
                let mut wait = call.wait.take().ok_or(OpError::MOVING)?;
                blocked = Blocked::begin(&mut wait, Some(blocked.interrupt(now)), now);
                let coordinator = Coordinator::clone(self.guard.coordinator()).for_caller(caller);
                pending = tercet_runner::blocking::start(
                    &coordinator,
                    call,
                    id.clone(),
                    *wait,
                    self.unblocked(client.clone()),
                );
            }
        })
    }

    fn is_ending(&self) -> bool {
        self.guard.shard.leaving.is_cancelled()
    }

    fn has_lost(&self, answer: &Result<Reply, Failure>) -> bool {
        answer.as_ref().is_err_and(Failure::is_unserved) && self.is_ending()
    }

    /// Releases the shard's guard, and waits until the command's slot is served again. Returns a
    /// new guard if that is here, and a redirection as the error if it is elsewhere. Returns `None`
    /// without a slot, or once the shards are merged.
    async fn follow(self) -> Result<Option<ShardGuard>, CommandError> {
        let (Some(slot), Some(shards)) = (self.slot, self.guard.coordinator().shards().cloned()) else {
            return Ok(None);
        };
        drop(self);
        match shards.find(PartitionId::of_slot(slot)).await {
            Ok(Destination::Here(guard)) => Ok(Some(guard)),
            Ok(Destination::There(other)) => Err(redirect(slot, &other)),
            Err(_) if shards.map().places.is_empty() => Ok(None),
            Err(_) => Err(CommandError::ClusterDown(UNSERVED.into())),
        }
    }
}
