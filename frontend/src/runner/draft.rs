//! What calls make of some keys while they run one after the other, each seeing the changes of
//! those before it.
//!
//! MULTI, commands over several keys and scripts all run on a draft. It knows no coordinator: who
//! has one gives it rows as of one moment, and puts what comes out, all or nothing
//! ([`super::atomic`]).

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use smallvec::SmallVec;
use tercet_commands::{
    Access, Call, Change, CommandError, Entry, KeyUse, Limits, Notice, Part, Random, Reply, Slot, View,
};
use tercet_common::{DataType, Key, Row, UnixMillis};

use super::rows;
use crate::hub::Hub;

/// See the module.
pub struct Draft {
    now: UnixMillis,
    random: Random,
    limits: Limits,
    /// What the keys held at the start. All keys that calls may use are here.
    rows: HashMap<Key, Option<Arc<Row>>>,
    /// What they hold by now, of those that were looked at as a whole, or changed.
    entries: HashMap<Key, Option<Entry>>,
    changed: HashSet<Key>,
    /// Keys that calls wanted and that are not here.
    missing: Vec<Key>,
    hub: Hub,
    notices: Vec<Notice>,
    /// The keys were not read, so one that looks absent may exist.
    pub(super) is_blind: bool,
}

impl Draft {
    /// `seed`: two drafts with the same seed draw the same random numbers.
    pub fn new(
        rows: HashMap<Key, Option<Arc<Row>>>,
        now: UnixMillis,
        seed: u64,
        limits: Limits,
        hub: Hub,
    ) -> Self {
        Self {
            now,
            random: Random::new(seed),
            limits,
            rows,
            entries: HashMap::new(),
            changed: HashSet::new(),
            missing: Vec::new(),
            hub,
            notices: Vec::new(),
            is_blind: false,
        }
    }

    /// The time for all calls.
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// What arguments and results must not exceed.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// What a key held before any call ran. `None` also for a key that is not here.
    pub fn row(&self, key: &Key) -> Option<&Arc<Row>> {
        self.rows.get(key)?.as_ref()
    }

    /// Runs a call. After an error it has changed nothing.
    ///
    /// [`CommandError::Undeclared`]: it needs keys that are not here, and all has to begin again with them;
    /// what else is done to this draft is in vain.
    pub fn run(&mut self, call: &mut Call) -> Result<Reply, CommandError> {
        self.need(call.keys.iter().map(|used| &used.key))?;
        self.hub.track(call);
        let (reply, notices, slots) = loop {
            let slots = call.keys.iter().map(|used| self.slot(used));
            let mut slots = slots.collect::<Result<SmallVec<[Slot; 2]>, _>>()?;
            let view = View::new(&mut slots, self.now, &mut self.random, self.limits);
            let mut view = view.with_others(&self.entries).with_server(&self.hub);
            let reply = call.run(&mut view);
            match reply {
                Err(CommandError::Undeclared(found)) => {
                    self.need(&found)?;
                    for key in found {
                        self.look_at(&key)?;
                    }
                }
                reply => break (reply?, view.into_notices(), slots),
            }
        };
        self.notices.extend(notices);
        for (used, slot) in call.keys.iter().zip(slots) {
            let entry = match slot.into_change(self.now) {
                Change::Keep => continue,
                Change::Delete => None,
                Change::Write(entry) => Some(entry),
            };
            self.entries.insert(used.key.clone(), entry);
            self.changed.insert(used.key.clone());
        }
        Ok(reply)
    }

    /// Keys that calls wanted and that are not here. If there are any, nothing of this draft
    /// counts.
    pub fn missing(&self) -> &[Key] {
        &self.missing
    }

    /// Adds the missing keys, so that the call that needed them can run again.
    pub fn supply(&mut self, row: impl Fn(&Key) -> Option<Arc<Row>>) {
        for key in self.missing.drain(..) {
            self.rows.entry(key).or_insert_with_key(&row);
        }
    }

    /// The keys that calls have changed so far, each with its type unless it is deleted.
    pub fn changed(&self) -> impl Iterator<Item = (&Key, Option<DataType>)> {
        let data_type = |key| Some(self.entries.get(key)?.as_ref()?.value.data_type());
        self.changed.iter().map(move |key| (key, data_type(key)))
    }

    pub fn is_changed(&self, key: &Key) -> bool {
        self.changed.contains(key)
    }

    /// Whether the key is here and known to hold nothing.
    pub fn is_deleted(&self, key: &Key) -> bool {
        matches!(self.entries.get(key), Some(None))
    }

    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    pub fn add_notice(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    /// The events and messages of all calls so far. They are to be sent after the commit.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// What has become of the keys, those that changed.
    pub fn into_changes(mut self) -> Vec<(Key, Change)> {
        let change = |key: Key| {
            let was_there = self.is_blind || self.rows.get(&key).is_some_and(Option::is_some);
            match self.entries.remove(&key).flatten() {
                None => was_there.then_some((key, Change::Delete)),
                Some(entry) => Some((key, Change::Write(entry))),
            }
        };
        self.changed.into_iter().filter_map(change).collect()
    }

    fn need<'a>(&mut self, keys: impl IntoIterator<Item = &'a Key>) -> Result<(), CommandError> {
        let missing: Vec<Key> =
            keys.into_iter().filter(|key| !self.rows.contains_key(*key)).cloned().collect();
        if missing.is_empty() {
            return Ok(());
        }
        self.missing.extend_from_slice(&missing);
        Err(CommandError::Undeclared(missing))
    }

    fn slot(&mut self, used: &KeyUse) -> Result<Slot, CommandError> {
        let row = self.rows.get(&used.key).and_then(Option::as_deref);
        if !self.entries.contains_key(&used.key)
            && (used.part != Part::Whole || used.access == Access::Overwrite)
        {
            return rows::slot(used, row, None);
        }
        Ok(Slot::whole(used.key.clone(), self.look_at(&used.key)?))
    }

    /// What a key of the draft holds after the calls so far. It is decoded once for all calls.
    pub fn look_at(&mut self, key: &Key) -> Result<Option<Entry>, CommandError> {
        if let Some(entry) = self.entries.get(key) {
            return Ok(entry.clone());
        }
        let entry = rows::entry(self.rows.get(key).and_then(Option::as_deref))?;
        self.entries.insert(key.clone(), entry.clone());
        Ok(entry)
    }
}
