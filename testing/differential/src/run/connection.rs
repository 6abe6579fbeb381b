//! An additional client beside the run's main one, connected to both Redis and Tercet over RESP3. It collects the
//! invalidations that each server pushes.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use tercet_harness::peer::Peer;
use tercet_harness::resp::{Reply, encode};

use super::{Run, bulks, words};
use crate::generator::Command;

pub(super) struct Connection {
    pub(super) redis: Side,
    pub(super) tercet: Side,
    pub(super) id_in_redis: i64,
}

/// A client's connection to one of the two servers, Redis or Tercet.
pub(super) struct Side {
    peer: Peer,
    /// The keys in the invalidation messages that were read on this connection, and not yet taken for a comparison.
    pub(super) invalidated: BTreeSet<Vec<u8>>,
}

impl Side {
    /// Reads the next reply that is not a push. The keys of any invalidations before it are added to `invalidated`.
    pub(super) fn reply(&mut self) -> std::io::Result<Reply> {
        loop {
            match self.peer.reply()? {
                Reply::Push(items) => self.invalidated.extend(items.into_iter().skip(1).flat_map(bulks)),
                reply => return Ok(reply),
            }
        }
    }

    /// Sends the commands in one write.
    pub(super) fn send(&mut self, commands: &[Command]) -> std::io::Result<()> {
        self.peer.send_bytes(&commands.iter().flat_map(|command| encode(command)).collect::<Vec<_>>())
    }
}

impl Connection {
    /// Connects to both servers over RESP3, and selects the database of the current round.
    pub(super) fn open(run: &Run) -> anyhow::Result<Self> {
        let [redis, tercet] = run
            .addresses
            .map(|address| Peer::tcp(address).map(|peer| Side { peer, invalidated: BTreeSet::new() }));
        let mut connection = Self { redis: redis?, tercet: tercet?, id_in_redis: 0 };
        let setup =
            [words(&["HELLO", "3"]), words(&["SELECT", &run.database.to_string()]), words(&["CLIENT", "ID"])];
        let (Reply::Integer(id_in_redis), _) = connection.ask(&setup)? else {
            bail!("Redis gave no client id")
        };
        Ok(Self { id_in_redis, ..connection })
    }

    /// Sends a pipeline to both servers, and returns their replies to its last command, Redis's first.
    pub(super) fn ask(&mut self, commands: &[Command]) -> anyhow::Result<(Reply, Reply)> {
        self.redis.send(commands)?;
        self.tercet.send(commands)?;
        for _ in 1..commands.len() {
            self.replies()?;
        }
        self.replies()
    }

    pub(super) fn replies(&mut self) -> anyhow::Result<(Reply, Reply)> {
        Ok((self.redis.reply().context("Redis's reply")?, self.tercet.reply().context("Tercet's reply")?))
    }

    /// Returns the keys that each server has invalidated since the last call, as two sorted arrays, Redis's first.
    pub(super) fn take_invalidated(&mut self) -> (Reply, Reply) {
        let take = |side: &mut Side| {
            Reply::Array(std::mem::take(&mut side.invalidated).into_iter().map(Reply::Bulk).collect())
        };
        (take(&mut self.redis), take(&mut self.tercet))
    }
}
