//! Decides which commands are refused or held up because data may not grow: at `maxmemory`, with full disks, or
//! while search indexes are full or behind.

use bytes::Bytes;
use tercet_commands::{CommandError, Flag};
use tercet_common::{Database, Key};
use tercet_hub::backpressure::Hold;
use tercet_maxmemory::size_limit::Verdict;
use tercet_monitoring::limit::HeldWrites;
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
     them; see 'tercet status'",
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

/// A lack of room on the workers, for which commands are refused.
#[derive(Clone, Copy)]
pub(super) enum Shortage {
    Disks,
    /// The database of `tercet serve` has no room for more data.
    DatabaseFull,
    /// That database has no room for deletions either.
    DatabaseAtLimit,
}

/// Returns the lack of room for which commands are refused at present, apart from `maxmemory`.
pub(super) fn shortage(gateway: &Gateway) -> Option<Shortage> {
    let (limit, disks) = (gateway.hub().size_limit(), gateway.hub().disks().shortage());
    let is_estimate_full = limit.verdict() == Verdict::Refuse && limit.settings().is_refused_by_database();
    let Some(disks) = disks else { return is_estimate_full.then_some(Shortage::DatabaseFull) };
    let Some(report) = disks.limit else {
        return Some(if gateway.config.has_one_database { Shortage::DatabaseFull } else { Shortage::Disks });
    };
    // A full store that evicts makes room by itself, for as long as it finds keys to evict.
    let makes_room = || limit.settings().evicts() && !limit.is_stuck() && !gateway.coordinator.is_read_only();
    match report.refused() {
        HeldWrites::All => Some(Shortage::DatabaseAtLimit),
        HeldWrites::Growing => Some(Shortage::DatabaseFull),
        HeldWrites::None => {
            (is_estimate_full || report.is_full() && !makes_room()).then_some(Shortage::DatabaseFull)
        }
    }
}

/// Returns the refusal that applies at present, if there is no room for more data.
pub(super) fn refusal(gateway: &Gateway) -> Option<Refusal> {
    let (error, is_total) = match shortage(gateway) {
        Some(Shortage::DatabaseAtLimit) => (DATABASE_AT_LIMIT, true),
        Some(Shortage::DatabaseFull) => (DATABASE_FULL, false),
        Some(Shortage::Disks) => (DISKS_SHORT, false),
        None if gateway.hub().size_limit().verdict() == Verdict::Refuse => (OOM, false),
        None => return None,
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
    /// Returns a hold if a command has to wait for the indexes to catch up. Fails if they have no room for it. `in_flight` is
    /// the size of the client's unanswered commands, which the indexes may not have heard of yet.
    pub(super) fn hold_for_indexes(
        &mut self,
        gateway: &Gateway,
        entry: &Entry,
        words: &[Bytes],
        in_flight: usize,
    ) -> Result<Option<Hold>, CommandError> {
        if self.database() != Database::ZERO {
            return Ok(None);
        }
        let checked = commands_of(self, entry, words)
            .try_for_each(|(entry, words)| check_indexes(gateway, entry, words));
        checked.map_err(|error| self.refuse(entry, error))?;
        let waits = gateway.indexes.are_behind(in_flight)
            && !self.queues(entry)
            && commands_of(self, entry, words).any(|(entry, words)| writes_indexed(gateway, entry, words));
        Ok(waits.then_some(Hold::Indexing))
    }

    /// Returns a hold if a command has to wait for eviction or for a vacuum. Fails if there is no room for it.
    pub(super) fn hold_for_room(
        &mut self,
        gateway: &Gateway,
        entry: &Entry,
        words: &[Bytes],
    ) -> Result<Option<Hold>, CommandError> {
        let (verdict, disks) = (gateway.hub().size_limit().verdict(), gateway.hub().disks().shortage());
        if verdict == Verdict::Proceed && disks.is_none() {
            return Ok(None);
        }
        let any = |is_one: &dyn Fn(&Entry, &[Bytes]) -> bool| {
            let mut queued = self.queued_commands(entry).iter();
            is_one(entry, words) || queued.any(|queued| is_one(queued.entry, &queued.words))
        };
        let may_grow = |entry: &Entry, _: &[Bytes]| {
            entry.has(Flag::DenyOom) || entry.may_write() && !entry.has(Flag::Write)
        };
        let refusal = refusal(gateway);
        if let Some(refusal) = &refusal {
            let is_refused = |entry: &Entry, words: &[Bytes]| {
                refusal.covers(entry)
                    || gateway.scripting.declared_flags(entry, words).is_some_and(refuses_code)
            };
            if any(&is_refused) {
                return Err(self.refuse(entry, refusal.error.clone()));
            }
        }
        Ok(match disks.and_then(|disks| disks.limit).map_or_default(|report| report.waiting()) {
            _ if self.queues(entry) => None,
            HeldWrites::All if any(&|entry, _| entry.may_write()) => Some(Hold::Vacuum),
            // During a refusal, only scripts get this far, and those that begin by adding data fail.
            HeldWrites::Growing if refusal.is_none() && any(&may_grow) => Some(Hold::Vacuum),
            _ => (verdict == Verdict::Wait && any(&may_grow)).then_some(Hold::Eviction),
        })
    }
}
