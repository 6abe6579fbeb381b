//! Decides which commands are refused or held up because data may not grow: at `maxmemory`, with full disks, or
//! while search indexes are full or behind.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tercet_commands::{CommandError, Flag};
use tercet_common::{Database, Key};
use tercet_maxmemory::size_limit::Verdict;
use tercet_scripts::Flags;
use tercet_table::{Entry, keys_of};

use super::gateway::Gateway;
use super::state::{Session, commands_of};

const OOM: CommandError = CommandError::fixed("OOM command not allowed when used memory > 'maxmemory'.");
const DISKS_SHORT: CommandError = CommandError::fixed_fatal(
    "OOM command not allowed when the workers' disks are full up to 'disk-reserve-bytes'; delete keys or add space",
);
const DATABASE_FULL: CommandError = CommandError::fixed_fatal(
    "OOM command not allowed when Tercet's tables are near 'database-bytes-max'; delete keys, end long transactions \
     in the database, or raise that limit",
);
const DATABASE_AT_LIMIT: CommandError = CommandError::fixed_fatal(
    "OOM no write is allowed while dead rows fill 'database-bytes-max'; a long transaction in the database keeps \
     them, or a vacuum is under way; see 'tercet status'",
);

/// The refusal of commands for which there is no room.
#[derive(Clone)]
pub(super) struct Refusal {
    pub(super) error: CommandError,
    /// Whether it covers every write, and not only those that may add data.
    pub(super) is_total: bool,
}

impl Refusal {
    pub(super) fn covers(&self, entry: &Entry) -> bool {
        entry.has(Flag::DenyOom) || self.is_total && entry.has(Flag::Write)
    }
}

/// Returns the refusal that applies at present, if there is no room for more data.
pub(super) fn refusal(gateway: &Gateway) -> Option<Refusal> {
    let limit = gateway.hub().size_limit();
    let (error, is_total) = match limit.are_disks_short.load(Ordering::Relaxed) {
        true if limit.is_database_at_limit.load(Ordering::Relaxed) => (DATABASE_AT_LIMIT, true),
        true if gateway.config.has_one_database => (DATABASE_FULL, false),
        true => (DISKS_SHORT, false),
        false if limit.verdict() == Verdict::Refuse => (OOM, false),
        false => return None,
    };
    Some(Refusal { error, is_total })
}

/// Whether a script or function with these flags is refused before it runs while there is no room for data. Code
/// without flags is refused at its first write, if that may add data.
pub(super) fn refuses_code(flags: Flags) -> bool {
    !flags.allow_oom && !flags.no_writes
}

/// Whether a command of database 0 may write a key that an index covers.
fn writes_indexed(gateway: &Gateway, entry: &Entry, words: &[Bytes]) -> bool {
    let keys = keys_of(entry, words)
        .into_iter()
        .flatten()
        .filter_map(|(name, _)| Key::new(Database::ZERO, name).ok());
    entry.may_write()
        && (entry.has(Flag::NoMandatoryKeys) || gateway.hub().changes().is_any_indexed(&Vec::from_iter(keys)))
}

/// Refuses a command of database 0 that may add to full indexes.
pub(super) fn check_indexes(gateway: &Gateway, entry: &Entry, words: &[Bytes]) -> Result<(), CommandError> {
    let is_refused = gateway.indexes.are_full()
        && entry.has(Flag::DenyOom)
        && matches!(entry.spec.group, "hash" | "json" | "generic")
        && writes_indexed(gateway, entry, words);
    if is_refused { Err(CommandError::fatal(tercet_indexes::FULL)) } else { Ok(()) }
}

impl Session {
    /// Whether a command has to wait for the indexes to catch up. Fails if they have no room for it. `in_flight` is
    /// the size of the client's unanswered commands, which the indexes may not have heard of yet.
    pub(super) fn waits_for_indexes(
        &mut self,
        gateway: &Gateway,
        entry: &Entry,
        words: &[Bytes],
        in_flight: usize,
    ) -> Result<bool, CommandError> {
        if self.database() != Database::ZERO {
            return Ok(false);
        }
        let checked = commands_of(self, entry, words)
            .try_for_each(|(entry, words)| check_indexes(gateway, entry, words));
        checked.map_err(|error| self.refuse(entry, error))?;
        Ok(gateway.indexes.are_behind(in_flight)
            && !self.queues(entry)
            && commands_of(self, entry, words).any(|(entry, words)| writes_indexed(gateway, entry, words)))
    }

    /// Whether a command has to wait for eviction. Fails if there is no room for it.
    pub(super) fn waits_for_eviction(
        &mut self,
        gateway: &Gateway,
        entry: &Entry,
        words: &[Bytes],
    ) -> Result<bool, CommandError> {
        let any = |is_one: &dyn Fn(&Entry, &[Bytes]) -> bool| {
            let mut queued = self.queued_commands(entry).iter();
            is_one(entry, words) || queued.any(|queued| is_one(queued.entry, &queued.words))
        };
        let may_grow = |entry: &Entry, _: &[Bytes]| {
            entry.has(Flag::DenyOom) || entry.may_write() && !entry.has(Flag::Write)
        };
        if let Some(refusal) = refusal(gateway) {
            let is_refused = |entry: &Entry, words: &[Bytes]| {
                refusal.covers(entry)
                    || gateway.scripting.declared_flags(entry, words).is_some_and(refuses_code)
            };
            if any(&is_refused) {
                return Err(self.refuse(entry, refusal.error));
            }
        }
        Ok(gateway.hub().size_limit().verdict() == Verdict::Wait && !self.queues(entry) && any(&may_grow))
    }
}
