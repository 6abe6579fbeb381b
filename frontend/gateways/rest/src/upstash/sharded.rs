//! Upstash's protocol over several shards. Its clients know of one server, so the frontend that has received
//! a request does what a client of Redis Cluster would.

use std::collections::VecDeque;

use axum::response::Response;
use futures_util::future::join_all;
use prost::Message;
use tercet_commands::DatabaseOperation::{Count, Flush, FlushAll, List, Page, Sample};
use tercet_commands::{Flag, Property, Reply};
use tercet_common::PartitionId;
use tercet_coordinator::OpError;
use tercet_coordinator::ledger::Holding;
use tercet_coordinator::receipts::decode_reply;
use tercet_session::command::generic::scan;
use tercet_session::command::search;
use tercet_session::command::table::Entry;
use tercet_table::{slot_of, slot_of_all};

use super::answer::Format;
use super::subrequest::{Command, Commands, Replies};
use super::{check, commands, is_streaming, path_words, words};
use crate::channel::{Words, convert};
use crate::fan_out::{ShardedRequest, lost};
use crate::problem::{Kind, Problem};
use crate::{App, json};

/// The maximum number of commands in one subrequest. A move of the shard has to wait for them.
const COMMANDS_MAX: usize = 1_000;
const REDIRECTS_MAX: usize = 3;

/// The place where a command must run in a cluster with several shards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    /// The command has no keys, so it needs no particular shard.
    Frontend,
    Keys(PartitionId),
    /// The command runs on the shard that has this partition, and may block there.
    Waits(PartitionId),
    /// The command uses a search index, and only running it tells which shard has that index.
    Index,
    Scan,
    AllShards,
}

fn partition_of(entry: &Entry, command: &Words) -> Result<Option<PartitionId>, Problem> {
    Ok(slot_of(entry, command)?.map(PartitionId::of_slot))
}

fn destination(app: &App, command: &Words) -> Result<Destination, Problem> {
    check(app, command)?;
    let entry = app.gateway.table().resolve(command)?;
    match (entry.database_operation(), partition_of(entry, command)?) {
        _ if entry.spec.group == search::GROUP => Ok(Destination::Index),
        (Some(Page), _) => Ok(Destination::Scan),
        (Some(Count | List | Sample | Flush | FlushAll), _) => Ok(Destination::AllShards),
        _ if entry.is(Property::SelectsDatabase) && command[1] != "0" => {
            Err(Problem::bad_request("ERR SELECT is not allowed in cluster mode"))
        }
        _ if entry.is(Property::CoversOneFrontend) => Err(Problem::bad_request(format!(
            "ERR '{}' would cover only some shards: send it to each frontend's Redis port",
            entry.name
        ))),
        (_, Some(id)) if entry.has(Flag::Blocking) => Ok(Destination::Waits(id)),
        // A script needs a shard even without keys.
        (_, None) if entry.has(Flag::NoMandatoryKeys) => Ok(Destination::Keys(PartitionId::MIN)),
        (_, id) => Ok(id.map_or(Destination::Frontend, Destination::Keys)),
    }
}

/// Returns whether a command may run again after its reply was lost. A blocking read may not, because it
/// would miss the data that arrived meanwhile.
fn only_reads(app: &App, command: &Words) -> bool {
    app.gateway
        .table()
        .resolve(command)
        .is_ok_and(|entry| entry.is_repeatable_read() && !entry.has(Flag::Blocking))
}

pub(crate) async fn serve(mut sharded: ShardedRequest) -> Result<Response, Problem> {
    let (app, head, body) = (&sharded.caller.app, &sharded.whole.head, &sharded.whole.body);
    let format = Format::of(&head.headers)?;
    let command = match head.uri.path() {
        "/multi-exec" => return sharded.pass_to(partition_of_transaction(app, commands(body)?)?).await,
        "/pipeline" => {
            let mut run = ShardRunner::new(&sharded);
            let (replies, held) = (run.pipeline(commands(body)?).await, run.held);
            return convert(held.bytes(), move || format.many(&replies, held)).await;
        }
        "/" => words(json::parse(body)?)?,
        _ => path_words(&head.uri, body)?,
    };
    if is_streaming(&command) {
        return sharded.pass_to(partition_of(app.gateway.table().resolve(&command)?, &command)?).await;
    }
    sharded.whole.only_reads = only_reads(app, &command);
    let mut run = ShardRunner::new(&sharded);
    let reply = match destination(app, &command)? {
        Destination::Frontend => return sharded.pass_to(None).await,
        Destination::Keys(id) => return sharded.pass_to(Some(id)).await,
        destination => run.alone(destination, command).await?,
    };
    match (reply, run.held) {
        (Reply::Error(line), _) => Err(Problem::of_error_line(&line)),
        (reply, held) => convert(held.bytes(), move || format.one(&reply, held)).await,
    }
}

fn partition_of_transaction(app: &App, commands: Vec<Words>) -> Result<Option<PartitionId>, Problem> {
    let (mut all, mut any) = (Vec::new(), None);
    for command in &commands {
        match destination(app, command)? {
            Destination::Frontend | Destination::Index => {}
            Destination::Keys(id) | Destination::Waits(id) => any = Some(id),
            Destination::Scan | Destination::AllShards => {
                return Err(Problem::bad_request(
                    "ERR a transaction cannot list, count or flush the keys of several shards",
                ));
            }
        }
        all.push((app.gateway.table().resolve(command)?, &command[..]));
    }
    Ok(slot_of_all(all)?.map(PartitionId::of_slot).or(any))
}

/// Returns the reply of a command in a pipeline whose subrequest has failed.
fn error(Problem { kind, detail }: Problem) -> Reply {
    let code = match kind {
        Kind::Uncertain => "UNCERTAIN ",
        Kind::Loading | Kind::ReadUnavailable => "CLUSTERDOWN ",
        Kind::Busy => "BUSY ",
        _ => "",
    };
    Reply::Error(format!("{code}{detail}").into())
}

/// A command of a pipeline, with its index in that pipeline and the partition of its keys.
type Placed = (usize, PartitionId, Command);

/// Runs the Redis commands of one HTTP request on their shards, by subrequests that it sends one after the
/// other.
struct ShardRunner<'a> {
    sharded: &'a ShardedRequest,
    /// The memory of the replies of the subrequests.
    held: Holding,
}

impl<'a> ShardRunner<'a> {
    fn new(sharded: &'a ShardedRequest) -> Self {
        Self { sharded, held: sharded.caller.app.answer_memory() }
    }

    /// Runs a pipeline, and returns its replies in order. Commands on keys run side by side in their shards.
    /// Any other runs alone, after all earlier ones.
    async fn pipeline(&mut self, commands: Vec<Words>) -> Vec<Reply> {
        let (mut replies, mut gathered) = (vec![Reply::Null; commands.len()], Vec::new());
        for (place, words) in commands.into_iter().enumerate() {
            match destination(&self.sharded.caller.app, &words) {
                Ok(Destination::Keys(id)) => {
                    gathered.push((place, id, Command { words, partition: id.get().into() }))
                }
                Ok(destination) => {
                    self.side_by_side(std::mem::take(&mut gathered), &mut replies).await;
                    replies[place] = self.alone(destination, words).await.unwrap_or_else(error);
                }
                Err(problem) => replies[place] = error(problem),
            }
        }
        self.side_by_side(gathered, &mut replies).await;
        replies
    }

    async fn side_by_side(&mut self, commands: Vec<Placed>, replies: &mut [Reply]) {
        let sharded = self.sharded;
        let groups = sharded.by_shard(commands, |(_, id, _)| *id);
        for (answered, held) in
            join_all(groups.into_iter().map(|group| Self::new(sharded).in_order(group.into()))).await
        {
            self.held.set(self.held.bytes() + held.bytes());
            answered.into_iter().for_each(|(place, reply)| replies[place] = reply);
        }
    }

    /// Sends the commands `left` in order, and sends a command again if it reached a shard that does not have
    /// its partition. Returns each command's index in the pipeline with its reply, and the memory reserved
    /// for the replies.
    async fn in_order(mut self, mut left: VecDeque<Placed>) -> (Vec<(usize, Reply)>, Holding) {
        let mut answered = Vec::new();
        while let Some(&(_, id, _)) = left.front() {
            let sent: Vec<_> = left.drain(..left.len().min(COMMANDS_MAX)).collect();
            let all = sent.iter().map(|(.., command)| command.clone()).collect();
            match self.send(Some(id), &Commands { all, interrupted: None }).await {
                Ok(replies) => {
                    let (mut given, mut others) = (replies.all.iter(), Vec::new());
                    for command in sent {
                        match replies.has(&command.2).then(|| given.next()).flatten() {
                            Some(reply) => answered.push((command.0, decode(reply.clone()))),
                            None => others.push(command),
                        }
                    }
                    others.into_iter().rev().for_each(|command| left.push_front(command));
                }
                // The remaining commands fail without being sent, because they could overtake these.
                Err(problem) => {
                    let reply = error(problem);
                    answered.extend(
                        sent.into_iter().chain(left.drain(..)).map(|(place, ..)| (place, reply.clone())),
                    );
                }
            }
        }
        (answered, self.held)
    }

    /// Sends commands to the shard of `partition`, and returns its replies. The first command must be for
    /// that partition, and always gets a reply.
    async fn send(
        &mut self,
        partition: Option<PartitionId>,
        commands: &Commands,
    ) -> Result<Replies, Problem> {
        let mut envelope = self.sharded.envelope(partition);
        envelope.subrequest.has_commands = true;
        envelope.body = commands.encode_to_vec().into();
        envelope.only_reads =
            commands.all.iter().all(|command| only_reads(&self.sharded.caller.app, &command.words));
        let replies = Replies::decode(self.sharded.fetch(&envelope, &mut self.held).await?.into_body()).ok();
        replies
            .filter(|replies| replies.has(&commands.all[0]) && !replies.all.is_empty())
            .ok_or_else(|| lost(&envelope))
    }

    /// Runs one command on the shard of `partition`, or on any frontend without one. If the shard moves while
    /// the command is blocked, the command goes on waiting at the new frontend. Returns the reply, and the
    /// shard's answer, which tells the shard's range of partitions.
    async fn at(
        &mut self,
        partition: Option<PartitionId>,
        words: Words,
    ) -> Result<(Reply, Replies), Problem> {
        let all = vec![Command { words, partition: partition.map_or(0, |id| id.get().into()) }];
        let mut commands = Commands { all, interrupted: None };
        loop {
            let mut replies = self.send(partition, &commands).await?;
            commands.interrupted = replies.interrupted.take();
            if commands.interrupted.is_none() || self.sharded.forwarder.closing().is_cancelled() {
                return Ok((decode(replies.all.remove(0)), replies));
            }
        }
    }

    async fn alone(&mut self, destination: Destination, words: Words) -> Result<Reply, Problem> {
        match destination {
            Destination::Frontend => Ok(self.at(None, words).await?.0),
            Destination::Keys(id) | Destination::Waits(id) => Ok(self.at(Some(id), words).await?.0),
            Destination::Index => self.at_index(words).await,
            Destination::Scan => self.scan(words).await,
            Destination::AllShards => self.everywhere(words).await,
        }
    }

    async fn at_index(&mut self, words: Words) -> Result<Reply, Problem> {
        let mut partition = None;
        for _ in 0..=REDIRECTS_MAX {
            let (reply, _) = self.at(partition, words.clone()).await?;
            partition = moved_to(&reply);
            if partition.is_none() {
                return Ok(reply);
            }
        }
        Err(OpError::MOVING.into())
    }

    /// Runs one page of SCAN on the shard that its cursor names. After a shard's last page, the returned
    /// cursor leads to the next shard.
    async fn scan(&mut self, words: Words) -> Result<Reply, Problem> {
        // The cursor of BLESS SCAN comes after two words.
        let partition = words.iter().skip(1).take(2).find_map(|word| scan::partition_of(word));
        let (mut reply, shard) = self.at(Some(partition.unwrap_or(PartitionId::MAX)), words).await?;
        if let (Reply::Array(page), Some(next)) = (&mut reply, after(&shard))
            && let Some(cursor) = page.first_mut().filter(|cursor| **cursor == Reply::bulk("0"))
        {
            *cursor = Reply::bulk(scan::cursor_at(next).to_string());
        }
        Ok(reply)
    }

    /// Runs a command in one shard after the other, and joins the replies.
    async fn everywhere(&mut self, words: Words) -> Result<Reply, Problem> {
        let (mut replies, mut next, mut has_flushed) = (Vec::new(), Some(PartitionId::MIN), false);
        while let Some(id) = next {
            match self.at(Some(id), words.clone()).await {
                Ok((Reply::Error(_), _)) | Err(_) if has_flushed => {
                    return Err(Problem::new(Kind::Uncertain, "only some of the shards were flushed"));
                }
                Ok((refusal @ Reply::Error(_), _)) => return Ok(refusal),
                Err(problem) => return Err(problem),
                // The number of shards has changed, and keys would count twice.
                Ok((_, shard)) if !has_flushed && shard.first != u32::from(id.get()) => {
                    (replies, next) = (Vec::new(), Some(PartitionId::MIN));
                }
                Ok((reply, shard)) => {
                    (has_flushed, next) = (reply == Reply::OK, after(&shard));
                    replies.extend(Some(reply).filter(|reply| *reply != Reply::Null));
                }
            }
        }
        Ok(join(replies))
    }
}

/// Joins the replies of all shards: counts are added up, and lists are concatenated. Of other replies, one is
/// picked at random.
fn join(replies: Vec<Reply>) -> Reply {
    replies.into_iter().zip(1..).fold(Reply::Null, |joined, (reply, nth)| match (joined, reply) {
        (Reply::Integer(sum), Reply::Integer(count)) => Reply::Integer(sum.saturating_add(count)),
        (Reply::Array(all), Reply::Array(more)) => Reply::array(all.into_iter().chain(more)),
        (_, reply) if rand::random_ratio(1, nth) => reply,
        (joined, _) => joined,
    })
}

fn moved_to(reply: &Reply) -> Option<PartitionId> {
    let Reply::Error(line) = reply else { return None };
    line.strip_prefix("MOVED ")?.split(' ').next()?.parse().ok().map(PartitionId::of_slot)
}

/// Returns the first partition of the shard after the one that has answered, or `None` if that was the last.
fn after(shard: &Replies) -> Option<PartitionId> {
    PartitionId::new(shard.last.saturating_add(1).try_into().ok()?)
}

fn decode(reply: bytes::Bytes) -> Reply {
    decode_reply(reply)
        .unwrap_or(Reply::Error("ERR the command has run, but its reply is nested too deeply".into()))
}
