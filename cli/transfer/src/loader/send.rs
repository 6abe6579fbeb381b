//! Sends a connection's share of a batch: straight to the keys' replicas, or in transactions with the keys' stamps.

use bytes::Bytes;
use redis::Value;
use tercet_common::UnixMillis;
use tercet_common::key::hash_slot;

use crate::client::{Client, Connection, Refusal, Reply, WINDOW_LEN};
use crate::progress::{NameHash, Progress, Stamp, Version};

/// The most bytes of commands that share a transaction, or that are sent in order before their replies are read.
pub(super) const WINDOW_BYTES: usize = 1024 * 1024;

/// What the loader knows of a key that it writes or deletes.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) database: u64,
    pub(super) key: Bytes,
    /// The version that the key gets, if the load needs to know.
    pub(super) version: Option<Version>,
    pub(super) is_deletion: bool,
    /// The time at which the key ends by itself.
    pub(super) ends_at: Option<UnixMillis>,
}

impl Write {
    pub(super) fn name(&self) -> NameHash {
        NameHash::of(self.database, &self.key)
    }

    pub(super) fn stamp(&self, progress: &Progress) -> Stamp {
        Stamp { name: self.name(), version: self.version.filter(|_| progress.has_versions()) }
    }
}

/// A write, and the encoded command that makes it.
pub(super) type Queued = (Write, Vec<u8>);

pub(super) enum Outcome {
    Written,
    /// The key was only to be created, and exists.
    Exists,
    /// The cluster has refused the write for good.
    Refused(Refusal),
    /// The cluster has refused the write, but has stored its stamp.
    RefusedWithStamp(Refusal),
}

impl Outcome {
    /// The outcome of SET or RESTORE, if its transaction has been committed.
    fn of(reply: Reply) -> Self {
        match reply {
            Ok(Value::Nil) => Self::Exists,
            Ok(_) => Self::Written,
            Err(refusal) if refusal.code == "BUSYKEY" => Self::Exists,
            Err(refusal) => Self::RefusedWithStamp(refusal),
        }
    }
}

/// Runs writes of one database without stamps, and returns their outcomes in order.
pub(super) fn plain(client: &mut Client, database: u64, writes: &[Queued]) -> anyhow::Result<Vec<Outcome>> {
    let commands = writes.iter().map(|(write, command)| (&write.key[..], &command[..]));
    Ok(client.call_each(database, commands)?.into_iter().map(Outcome::of).collect())
}

/// Runs writes in transactions that also store their stamps.
pub(super) struct Stamping<'a> {
    pub(super) client: &'a mut Client,
    pub(super) progress: &'a Progress,
    pub(super) database: u64,
    /// The slot of the list for the stamps if the cluster has one shard. Each connection has its own, so that none
    /// waits for another's lock.
    pub(super) own_slot: u16,
    /// The most bytes of commands in a transaction of several keys.
    pub(super) bytes_max: usize,
}

impl Stamping<'_> {
    /// Returns the outcomes in order. The writes of a slot should be next to each other.
    pub(super) fn send(&mut self, writes: &[Queued]) -> anyhow::Result<Vec<Outcome>> {
        let (mut groups, mut rest) = (Vec::new(), writes);
        while let Some((first, _)) = rest.first() {
            let (slot, mut bytes) = (self.slot_for(first), 0);
            let fits = |(write, command): &&Queued| {
                bytes += command.len();
                bytes <= self.bytes_max && self.slot_for(write) == slot
            };
            let len = rest.iter().take(WINDOW_LEN).take_while(fits).count().max(1);
            groups.extend(rest.split_off(..len));
        }
        let mut outcomes = Vec::new();
        // A frontend holds the commands of a transaction until its end, so large ones are sent one at a time.
        let at_once = if self.client.slots().is_sharded() { WINDOW_LEN } else { 1 };
        for groups in groups.chunks(at_once) {
            outcomes.extend(self.commit(groups)?);
        }
        Ok(outcomes)
    }

    fn slot_for(&self, write: &Write) -> u16 {
        if self.client.slots().is_sharded() { hash_slot(&write.key) } else { self.own_slot }
    }

    /// Runs each group as a transaction. The keys of one that is refused are tried singly, since one may be at fault.
    fn commit(&mut self, groups: &[&[Queued]]) -> anyhow::Result<Vec<Outcome>> {
        let was_sharded = self.client.slots().is_sharded();
        let mut transactions = Vec::new();
        for group in groups {
            let slot = self.slot_for(&group[0].0);
            self.progress.announce(self.client, slot)?;
            let stamps = Vec::from_iter(group.iter().map(|(write, _)| write.stamp(self.progress)));
            let stamping = self.progress.stamping(self.database, slot, &stamps);
            transactions.push((&group[0].0.key[..], (*group, stamping)));
        }
        let results = self.client.run_each(self.database, &transactions, |connection, transactions| {
            connection.transactions(
                transactions
                    .iter()
                    .map(|(group, stamping)| group.iter().map(|(_, command)| command).chain(stamping)),
            )
        })?;
        let mut outcomes = Vec::new();
        for (group, result) in groups.iter().zip(results) {
            match result {
                Ok(mut replies) => {
                    replies.split_off(group.len()).into_iter().try_for_each(|reply| reply.map(drop))?;
                    self.progress.count_element();
                    outcomes.extend(replies.into_iter().map(Outcome::of));
                }
                Err(refusal) if refusal.code == "CROSSSLOT" && !was_sharded => {
                    anyhow::ensure!(self.client.find_shards()?.is_sharded(), refusal);
                    outcomes.extend(self.send(group)?);
                }
                Err(refusal) if group.len() == 1 => outcomes.push(Outcome::Refused(refusal)),
                Err(_) => outcomes.extend(self.commit(&Vec::from_iter(group.chunks(1)))?),
            }
        }
        Ok(outcomes)
    }
}

/// Sends encoded commands in order, in pipelined windows. Each window ends with the `trailer`, if there is one. Stops
/// with an error after the first window in which a command fails.
pub(super) fn in_order(
    connection: &mut Connection,
    commands: impl Iterator<Item = Vec<u8>>,
    trailer: Option<&[u8]>,
) -> anyhow::Result<()> {
    let mut commands = commands.peekable();
    while commands.peek().is_some() {
        let mut bytes = 0;
        let window = std::iter::from_fn(|| {
            commands.next_if(|_| bytes < WINDOW_BYTES).inspect(|command| bytes += command.len())
        });
        let replies = connection.pipeline(window.take(WINDOW_LEN).chain(trailer.map(Vec::from)))?;
        replies.into_iter().try_for_each(|reply| reply.map(drop))?;
    }
    Ok(())
}
