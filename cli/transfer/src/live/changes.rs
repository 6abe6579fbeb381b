//! The changes on one node of the source since it was last asked.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use redis::{Cmd, cmd};
use tercet_commands::parse_i64;
use tercet_common::UnixMillis;
use tercet_formats::effect::Effect;
use tercet_formats::replication::{Command, Position, is_wrapper};

use super::skew::Skew;
use crate::VALUE_BYTES_MAX;

/// The most bytes of commands that are kept between two rounds. Beyond that, an edited key is copied whole, and an
/// unknown command has all keys copied.
const EDIT_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The bytes that are counted for each edit, and for each word of an unknown command, in addition to their own.
const EDIT_OVERHEAD_BYTES: usize = 64;
/// The commands that change a part of one key and have the same result in Tercet as at the source, so that they can be
/// passed on instead of copying the key.
#[rustfmt::skip]
const EDITS: &[&str] = &[
    "append", "bitfield", "setbit", "setrange",
    "hdel", "hincrby", "hmset", "hset", "hsetnx",
    "linsert", "lpop", "lpush", "lpushx", "lrem", "lset", "ltrim", "rpop", "rpush", "rpushx",
    "sadd", "srem",
    "zadd", "zincrby", "zpopmax", "zpopmin", "zrem", "zremrangebylex", "zremrangebyrank", "zremrangebyscore",
    "xack", "xackdel", "xadd", "xcfgset", "xclaim", "xdel", "xdelex", "xgroup", "xidmprecord", "xnack", "xsetid",
    "xtrim",
];

/// A database and a key in it.
pub(super) type Name = (u64, Bytes);

#[derive(Default)]
pub(super) struct Changes {
    pub(super) keys: BTreeMap<Name, Change>,
    /// Databases that may have lost keys which are not named. `None` stands for all.
    pub(super) emptied: BTreeSet<Option<u64>>,
    /// Whether the databases in `emptied` may also have gained keys that are not named in `keys`, as after SWAPDB.
    pub(super) is_refilled: bool,
    /// The commands whose keys only the source can tell, each with its database. See [`Self::note_keys`].
    pub(super) unknown: Vec<(u64, Vec<Bytes>)>,
    /// How far the replication stream has been read.
    pub(super) position: Option<Position>,
    edit_bytes: usize,
}

pub(super) enum Change {
    /// The key has changed in an unknown way, so it must be copied whole.
    Unknown,
    /// The key was changed only by these commands, in this order.
    Edits(Vec<Edit>),
}

pub(super) struct Edit {
    /// The offset of the replication stream just after this command.
    pub(super) offset: u64,
    /// The command, encoded as RESP.
    pub(super) command: Vec<u8>,
    /// The expiry that the command gives the key, if it is a PEXPIREAT.
    pub(super) expires_at: Option<UnixMillis>,
}

impl Edit {
    /// Rewrites the edit so that the expiry which it gives `key` is by the cluster's clock. Other edits stay as they
    /// are.
    pub(super) fn translate(&mut self, key: &[u8], skew: Skew) {
        if let Some(at) = &mut self.expires_at {
            *at = skew.translate(*at);
            self.command = cmd("PEXPIREAT").arg(key).arg(at.0).get_packed_command();
        }
    }
}

impl Changes {
    /// Notes a command of the replication stream, which ends at `position`.
    pub(super) fn note(&mut self, command: &Command, position: &Position) {
        if !is_wrapper(&command.words) {
            return self.note_in(position.database, command, position.offset);
        }
        match command.carried(position.database, VALUE_BYTES_MAX) {
            Some(carried) => {
                carried
                    .iter()
                    .for_each(|(database, command)| self.note_in(*database, command, position.offset));
            }
            None => self.note_gap(),
        }
    }

    fn note_in(&mut self, selected: u64, command: &Command, offset: u64) {
        match command.effect {
            Effect::Flush(database) => drop(self.emptied.insert(database)),
            Effect::FlushSlots(_) => drop(self.emptied.insert(None)),
            Effect::Swap(a, b) => {
                self.emptied.extend([Some(a), Some(b)]);
                self.is_refilled = true;
            }
            Effect::Unknown if self.edit_bytes < EDIT_BYTES_MAX => {
                self.edit_bytes +=
                    command.words.iter().map(|word| word.len() + EDIT_OVERHEAD_BYTES).sum::<usize>();
                self.unknown.push((selected, command.words.clone()));
            }
            Effect::Unknown | Effect::Script => self.note_gap(),
            _ => {}
        }
        let mut edit = edit(command, offset).filter(|_| self.edit_bytes < EDIT_BYTES_MAX);
        for name in command.effect.written_keys(selected) {
            match (self.keys.entry(name).or_insert(Change::Edits(Vec::new())), edit.take()) {
                (Change::Edits(edits), Some(edit)) => {
                    self.edit_bytes += edit.command.len() + EDIT_OVERHEAD_BYTES;
                    edits.push(edit);
                }
                (change, _) => *change = Change::Unknown,
            }
        }
    }

    /// Notes keys that may have changed in any way.
    pub(super) fn note_keys(&mut self, database: u64, keys: impl IntoIterator<Item = Bytes>) {
        self.keys.extend(keys.into_iter().map(|key| ((database, key), Change::Unknown)));
    }

    /// Records that a part of the stream was missed, so that any database may have lost or gained keys.
    pub(super) fn note_gap(&mut self) {
        self.emptied.insert(None);
        self.is_refilled = true;
    }
}

fn edit(command: &Command, offset: u64) -> Option<Edit> {
    let expires_at = match (&command.effect, &command.words[..]) {
        (Effect::Call(row, _), [_, _, at]) if row.name == "pexpireat" => Some(UnixMillis(parse_i64(at)?)),
        (Effect::Call(row, _), _) if EDITS.contains(&row.name) => None,
        _ => return None,
    };
    let words = Vec::from_iter(command.words.iter().map(|word| &word[..]));
    Some(Edit { offset, command: Cmd::new().arg(words).get_packed_command(), expires_at })
}
