//! Small values for the unit tests of the parts of [`super::Transactions`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_common::pages::{MemorySource, Pager};
use tercet_common::{
    Ballot, Content, Database, Epoch, Incarnation, Key, PartitionId, Row, UnixMillis, VectorClock, WorkerId,
};

use super::clock::Clock;
use super::entry::Entry;
use super::record::Position;
use super::working_set::{EntryId, WorkingSet};
use super::{Lock, TransactionId};
use crate::op::{CommitError, Need};
use crate::{Core, Group, Tuning};

pub(super) const TUNING: Tuning = Tuning {
    hedge_after: millis(50),
    replica_timeout: millis(500),
    request_timeout: millis(5_000),
    slow_timeout: millis(5_000),
    quorum_grace: millis(500),
    value_bytes_max: 1024 * 1024,
    collection_len_max: 10_000,
    collection_bytes_max: 1024 * 1024,
    inline_bytes_max: 1024 * 1024,
    cache_bytes: 0,
    opened_bytes: 0,
};

pub(super) const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns a clock all of whose times are this many milliseconds.
pub(super) fn clock_at(time: u64) -> Clock {
    let mut clock = Clock::new(&TUNING);
    clock.set(millis(time), UnixMillis(time as _));
    clock
}

/// Returns a core whose workers are in reach, and never answer.
pub(super) fn core() -> Core {
    let pager = Pager::new(Incarnation(1), 0, Arc::<MemorySource>::default());
    let names = ["w1", "w2", "w3"].map(|name| WorkerId::new(name).unwrap()).to_vec();
    let partitions = PartitionId::all().map(|id| (id, Group::stable(Epoch(1), 0..3)));
    let mut core = Core::new(Incarnation(1), TUNING, pager, names, partitions);
    (0..3).for_each(|worker| core.peer(worker, true));
    core
}

pub(super) fn key(name: &'static str) -> Key {
    Key::new(Database::ZERO, name).unwrap()
}

/// Returns a version of a string.
pub(super) fn row(name: &'static str, expires_at: Option<UnixMillis>) -> Arc<Row> {
    let content = Content::string("value", expires_at);
    Arc::new(Row { key: key(name), ballot: Ballot::ZERO, clock: VectorClock::new(), content, checksum: None })
}

/// Returns the position of a batch of the first tenure.
pub(super) fn batch(batch: u64) -> Position {
    Position { tenure: 1, batch }
}

/// Returns an entry that has loaded this version.
pub(super) fn loaded(core: &mut Core, name: &'static str, row: Option<Arc<Row>>) -> Entry {
    let mut entry = Entry::new(key(name), Duration::ZERO);
    entry.load(core, Need::Whole, UnixMillis(0));
    entry.load_ended(Ok(row), Duration::ZERO).unwrap();
    entry
}

/// Pins a key that is known to be absent.
pub(super) fn pin_loaded(core: &mut Core, entries: &mut WorkingSet, name: &'static str) -> EntryId {
    let at = entries.pin(core, key(name), Duration::ZERO);
    entries[at] = loaded(core, name, None);
    at
}

/// The answers that callbacks have been given, each with the number of its caller.
pub(super) struct Outcomes<E>(Arc<Mutex<Vec<Outcome<E>>>>);

type Outcome<E> = (u64, Result<(), E>);

impl<E: Send + 'static> Outcomes<E> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    pub(super) fn callback<T: 'static>(&self, caller: u64) -> Box<dyn FnOnce(Result<T, E>) + Send> {
        let all = self.0.clone();
        Box::new(move |outcome| all.lock().push((caller, outcome.map(drop))))
    }

    pub(super) fn take(&self) -> Vec<Outcome<E>> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Outcomes<CommitError> {
    pub(super) fn lock(&self, id: TransactionId, names: &[&'static str]) -> Lock {
        let keys = names.iter().map(|name| key(name)).collect();
        Lock { id, keys, optional: None, need: Need::Whole, granted: self.callback(id) }
    }
}
