//! The commands that a connection has queued since MULTI, and the keys that it watches.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_commands::{Property, parse_i64};
use tercet_common::{Database, Key};
use tercet_coordinator::OpError;
use tercet_coordinator::shards::{Destination, ShardMap};
use tercet_hub::ledger::{Holding, Kind, Ledger};
use tercet_runner::watch::Watched;
use tercet_table::Entry;

/// A command that waits for EXEC.
pub struct Queued {
    pub entry: &'static Entry,
    /// The queued command's name, followed by its arguments.
    pub words: Vec<Bytes>,
}

/// Commands between MULTI and EXEC.
#[derive(Default)]
pub struct Queue {
    pub commands: Vec<Queued>,
    bytes: usize,
    /// Whether a command was refused since MULTI, in which case EXEC runs nothing.
    pub is_broken: bool,
    /// The database that the last queued SELECT names.
    pub(crate) database: Option<Database>,
}

impl Queue {
    pub fn push(&mut self, entry: &'static Entry, words: Vec<Bytes>) {
        let words_bytes = words.iter().map(|word| word.len() + std::mem::size_of::<Bytes>()).sum::<usize>();
        self.bytes += words_bytes + std::mem::size_of::<Queued>();
        if entry.is(Property::SelectsDatabase) {
            let named = parse_i64(&words[1]).and_then(|number| Database::new(number.try_into().ok()?));
            self.database = named.or(self.database);
        }
        self.commands.push(Queued { entry, words });
    }

    /// Returns whether the queue is so long that parsing it would hold up other clients. Its EXEC
    /// then does that on a thread, as a barrier.
    pub fn is_long(&self) -> bool {
        self.commands.len() > 10_000
    }

    /// Returns the memory that the queued commands take, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn writes(&self) -> bool {
        self.commands.iter().any(|queued| queued.entry.may_write())
    }
}

/// The keys that a connection watches, with their versions.
///
/// It is shared with the running WATCH command that looks the versions up. The connection's next command begins
/// only when that has ended.
#[derive(Clone, Default)]
pub struct Watching(Arc<Mutex<Watches>>);

#[derive(Default)]
struct Watches {
    keys: HashMap<Key, Watched>,
    /// The memory of `keys`.
    held: Option<Holding>,
    has_changed: bool,
    /// The time at which the first of the keys that are being watched was added.
    since: Option<Instant>,
}

impl Watching {
    pub(crate) fn len(&self) -> usize {
        self.0.lock().keys.len()
    }

    pub fn is_active(&self) -> bool {
        let watches = self.0.lock();
        watches.has_changed || !watches.keys.is_empty()
    }

    /// Makes the next EXEC fail as if a watched key had changed. It is for keys that were watched at another
    /// frontend, whose changes cannot be known here.
    pub fn assume_changed(&self) {
        self.0.lock().has_changed = true;
    }

    /// Whether the next EXEC is already known to fail.
    pub fn has_changed(&self) -> bool {
        let watches = self.0.lock();
        watches.has_changed || watches.keys.values().any(Watched::was_written)
    }

    /// Whether the shard of a watched key has left, even if it has come back.
    pub(super) fn has_moved(&self, map: &ShardMap) -> bool {
        let watches = self.0.lock();
        let has_stayed = |key: &Key| matches!(map.find(key.partition()), Some(Destination::Here(guard)) if Some(guard.shard.serving_since) <= watches.since);
        watches.has_changed || !watches.keys.keys().all(has_stayed)
    }

    pub fn slots(&self) -> Vec<u16> {
        self.0.lock().keys.keys().map(Key::slot).collect()
    }

    pub fn has(&self, key: &Key) -> bool {
        self.0.lock().keys.contains_key(key)
    }

    /// Adds watched keys, or fails if the frontend cannot spare their memory.
    pub fn add(&self, watched: Vec<Watched>, ledger: &Ledger) -> Result<(), OpError> {
        let mut watches = self.0.lock();
        let held = watches.held.get_or_insert_with(|| ledger.holding(Kind::Lasting));
        held.add(watched.iter().map(Watched::bytes).sum())?;
        watches.since.get_or_insert_with(Instant::now);
        watches.keys.extend(watched.into_iter().map(|watched| (watched.key.clone(), watched)));
        Ok(())
    }

    /// Ends all watching, and returns the watched keys for EXEC to check. Returns `None` if a key is already known
    /// to have changed.
    pub fn take(&self) -> Option<Vec<Watched>> {
        let Watches { keys, has_changed, .. } = std::mem::take(&mut *self.0.lock());
        let keys = (!has_changed).then_some(keys)?.into_values();
        keys.map(|watched| (!watched.was_written()).then_some(watched)).collect()
    }
}
