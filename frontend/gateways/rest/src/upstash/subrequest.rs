//! The subrequest that carries Redis commands to a shard: its protobuf messages, and the handler that runs
//! the commands there.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use prost::Message;
use tercet_common::Database;
use tercet_coordinator::OpError;
use tercet_coordinator::receipts::encode_reply;
use tercet_session::blocked::Interrupted;

use crate::body::{OCTET_STREAM, respond};
use crate::caller::Caller;
use crate::channel::{Channel, convert};
use crate::problem::Problem;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Commands {
    #[prost(message, repeated, tag = "1")]
    pub(super) all: Vec<Command>,
    /// The saved state of a blocking command that a move of its shard interrupted, with which the command
    /// resumes. It is copied from the last [`Replies`].
    #[prost(message, optional, tag = "2")]
    pub(super) interrupted: Option<Interrupted>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Command {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) words: Vec<Bytes>,
    #[prost(uint32, tag = "2")]
    pub(super) partition: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Replies {
    /// The replies, one for each command that the shard [has](Self::has). A shard that is leaving may answer
    /// only the first few.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) all: Vec<Bytes>,
    /// The state of the blocked command, if the only command was blocked when its shard left. Its reply then
    /// does not count.
    #[prost(message, optional, tag = "2")]
    pub(super) interrupted: Option<Interrupted>,
    /// The first partition of the shard that has answered. Its partitions run from `first` to `last`.
    #[prost(uint32, tag = "3")]
    pub(super) first: u32,
    #[prost(uint32, tag = "4")]
    pub(super) last: u32,
}

impl Replies {
    pub(super) fn has(&self, command: &Command) -> bool {
        (self.first..=self.last).contains(&command.partition)
    }
}

/// Handles a subrequest whose body is a [`Commands`] message, and answers with [`Replies`]. It runs only the
/// commands whose partitions this shard has. Others can arrive if the number of shards has changed, and the
/// sender sends them again.
pub(crate) async fn run(caller: Caller, body: Body) -> Result<Response, Problem> {
    // Short words take more room here than as JSON.
    let body = caller.receive_up_to(body, caller.app.gateway.command_bytes_max().saturating_mul(2)).await?;
    let commands =
        Commands::decode(body.value.clone()).ok().filter(|it| it.all.iter().all(|it| !it.words.is_empty()));
    let Commands { all, interrupted } =
        commands.ok_or_else(|| Problem::bad_request("ERR malformed commands"))?;
    let shard = caller.coordinator().partitions();
    let mut answer =
        Replies { first: shard.first.get().into(), last: shard.last.get().into(), ..Replies::default() };
    let own = all.into_iter().filter(|command| answer.has(command)).map(|command| command.words).collect();
    let mut channel = Channel::open(&caller, Database::ZERO);
    channel.exchange.resume(interrupted);
    let mut replies = channel.pipeline(own).await?;
    replies.truncate(replies.len() - channel.exchange.withheld);
    // A command without keys holds no shard, so the shards may be merged while it waits.
    let is_left_behind = caller.guard().is_none()
        && caller.app.gateway.failover.is_leaving()
        && replies.len() == 1
        && channel.exchange.was_unserved;
    if replies.is_empty() || is_left_behind {
        return Err(OpError::MOVING.into());
    }
    answer.interrupted = channel.exchange.interrupted.take();
    let held = channel.close();
    convert(held.bytes(), move || {
        answer.all =
            replies.iter().map(|reply| encode_reply(reply, usize::MAX).unwrap_or_default()).collect();
        respond(OCTET_STREAM, answer.encode_to_vec().into(), held)
    })
    .await
}
