//! A *draft* is the state of a transaction's locked keys while calls run on them one after the other, each
//! seeing the changes of the earlier ones. Every command that reads a key in order to change it runs on a
//! draft.
//!
//! A draft keeps private copies of the values, so it can be thrown away without a trace. That happens when a
//! call misses a key or a page, or needs whole databases: the draft records what was lacking, and the program
//! runs again on a new draft. Otherwise its changes are committed together.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use hashbrown::HashMap;
use smallvec::SmallVec;
use tercet_commands::{
    Access, Call, Change, CommandError, Entry, KeyUse, Limits, Notice, Part, Random, Reply, Server, Slot,
    View,
};
use tercet_common::memory::Headroom;
use tercet_common::pages::{self, Interrupt, Missed};
use tercet_common::{DataType, Databases, Key, Row, UnixMillis, Value};
use tercet_coordinator::pools::Pool;
use tercet_coordinator::waiters::Claim;
use tercet_coordinator::{CommitError, Transaction};
use tercet_hub::{Hub, TentativeHub, Unblocked};
use tokio::runtime::Handle;

use super::scout::{self, Scout};
use super::{KEYS_MAX, check_key_count, rows};

/// A transaction's private view of its locked keys. Calls run on it in order, each seeing the changes of the
/// earlier ones, and no change is visible outside until the draft is committed.
pub struct Draft {
    pub(super) transaction: Transaction,
    /// Whether the keys were locked without being read, so that one that looks absent may exist.
    is_blind: bool,
    may_extend: bool,
    random: Random,
    limits: Limits,
    /// The state of each locked key, in the order of the transaction's keys.
    cells: Vec<Cell>,
    /// The number of keys that calls have used, which [`KEYS_MAX`] limits. Keys that the scout has guessed in vain
    /// do not count, so a wrong guess cannot make a program fail.
    used_count: usize,
    /// The indices in `cells` of the changed keys, in the order of their first changes.
    changed: SmallVec<usize, 4>,
    /// Whether a call may edit in place the collection that an earlier call has made, which saves copying its
    /// nodes.
    pub(super) edits_in_place: bool,
    /// Whether a call has failed halfway through editing a collection in place. The draft must not be
    /// committed then.
    is_spoiled: bool,
    /// The number of changes that calls have made to the draft, counting each key of each call. Comparing it
    /// before and after a call shows whether the call had an effect.
    pub(super) change_count: usize,
    /// The scout that predicts which keys a script will need. `None` if only the keys that calls name may be
    /// locked.
    pub(super) scout: Option<Box<Scout>>,
    /// Keys that calls wanted and that could not be locked without waiting. Calls go on as if these did not
    /// exist, which finds further missing keys, but the draft must not be committed.
    pub(super) missing: Vec<Key>,
    /// The error with which the missing keys were refused, if they cannot be added to this transaction, or with which
    /// an interrupted call was.
    pub(super) refusal: Option<CommitError>,
    /// The reason why a call was interrupted, if it lacked a page or time. The draft must not be committed
    /// then.
    pub(super) interrupt: Option<Interrupt>,
    /// The pages for which a call of an inline run was interrupted.
    pub(super) missed_pages: Option<Missed>,
    /// Whether an inline run follows the calls' prefetches, so that it misses all their pages at once.
    pub(super) takes_hints: bool,
    /// The databases that the next run must hold exclusively. Unless this is empty, the program has to run
    /// again.
    pub(super) wanted_databases: Vec<Databases>,
    /// The runtime on which the draft waits for futures. It is set only if the program runs on a thread that
    /// may block.
    pub(super) runtime: Option<Handle>,
    /// The pool that limits how many slow calls compute at once. It is set together with `runtime`.
    pub(super) slow_calls: Option<Pool>,
    /// The memory that the frontend has left, which bounds each call. It is set together with `runtime`.
    pub(super) headroom: Option<Headroom>,
    pub(super) waited: Duration,
    pub(super) notices: Vec<Notice>,
    /// The blocked clients whose calls have run on this draft, each with the reply that it gets after the
    /// commit.
    pub(super) served: Vec<(Claim, Result<Reply, CommandError>)>,
    /// The calls of the blocked clients that this draft has served, in the form that client-side caching
    /// needs.
    pub(super) unblocked: Vec<Unblocked>,
    /// The key accesses that are held back until the commit, once [`Self::hold_back_accesses`] has been
    /// called.
    pub(super) tentative_hub: Option<TentativeHub>,
    /// The effects that run only if this is the program's last run. See [`Self::defer`].
    pub(super) deferred: Deferred,
}

/// The deferred effects of a program's run on anything other than its keys, such as keeping a search's cursor
/// open. Dropping them cancels them.
#[derive(Default)]
pub(super) struct Deferred(Vec<Box<dyn FnOnce() + Send>>);

impl Deferred {
    pub(super) fn run(self) {
        self.0.into_iter().for_each(|effect| effect());
    }
}

#[derive(Default)]
struct Cell {
    /// The key's current entry, which is `Some(None)` for an absent key. It is `None` until the value has
    /// been read as a whole, or changed.
    entry: Option<Option<Entry>>,
    is_used: bool,
    is_changed: bool,
    /// Whether at least one change of the key must make a client's WATCH of it fail.
    alerts_watchers: bool,
    may_unblock: bool,
    /// Whether `entry` is only a placeholder for a large value, of which nothing but the expiry is used.
    is_stand_in: bool,
}

impl Draft {
    /// Creates a draft without changes over a transaction's keys. Two drafts with the same `seed` draw the
    /// same random numbers.
    pub(super) fn new(
        transaction: Transaction,
        is_blind: bool,
        may_extend: bool,
        seed: u64,
        limits: Limits,
    ) -> Box<Self> {
        Box::new(Self {
            cells: transaction.keys().iter().map(|_| Cell::default()).collect(),
            transaction,
            is_blind,
            may_extend,
            random: Random::new(seed),
            limits,
            used_count: 0,
            changed: SmallVec::new(),
            edits_in_place: false,
            is_spoiled: false,
            change_count: 0,
            scout: None,
            missing: Vec::new(),
            refusal: None,
            interrupt: None,
            missed_pages: None,
            takes_hints: false,
            wanted_databases: Vec::new(),
            runtime: None,
            slow_calls: None,
            headroom: None,
            waited: Duration::ZERO,
            notices: Vec::new(),
            served: Vec::new(),
            unblocked: Vec::new(),
            tentative_hub: None,
            deferred: Deferred::default(),
        })
    }

    /// Discards the draft's changes, and returns its transaction, which still holds the locks.
    pub(super) fn into_transaction(mut self) -> Transaction {
        self.transaction.undo_swaps();
        self.transaction
    }

    /// Whether the draft may be committed: no call so far has lacked a key, a page or a database, or failed
    /// halfway through an edit.
    pub(super) fn is_committable(&self) -> bool {
        self.missing.is_empty()
            && self.interrupt.is_none()
            && self.wanted_databases.is_empty()
            && !self.is_spoiled
    }

    /// The transaction's time, which stands still for all calls on this draft.
    pub fn now(&self) -> UnixMillis {
        self.transaction.now()
    }

    /// Returns the cluster's limits on the arguments and results of the calls that run on this draft.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    pub fn hub(&self) -> &Hub {
        self.transaction.hub()
    }

    /// Returns the keys that the draft's transaction has locked, in the order in which they were locked.
    pub fn keys(&self) -> &[Key] {
        self.transaction.keys()
    }

    /// Returns the stored row that a key had before any call ran on this draft. Returns `None` if the key did
    /// not exist, or is not locked.
    pub fn row(&self, key: &Key) -> Option<&Arc<Row>> {
        self.transaction.get(key)
    }

    /// Runs a call on the draft and returns its reply, first locking any of its keys that are not locked yet.
    /// A call that returns an error has changed nothing.
    pub fn run(&mut self, call: &mut Call) -> Result<Reply, CommandError> {
        let reply = self.run_sparing(call, 0);
        match &self.tentative_hub {
            Some(tentative) => tentative.track(call),
            None => self.hub().track(call),
        }
        reply
    }

    /// Runs a call, first locking its keys except the first `spared` ones. Those count as absent unless they
    /// are locked already.
    pub(super) fn run_sparing(&mut self, call: &mut Call, spared: usize) -> Result<Reply, CommandError> {
        let mut places = self.places_of(call);
        if places[spared..].contains(&None) {
            self.lock_if(self.may_extend, call.keys[spared..].iter().map(|used| &used.key))?;
            places = self.places_of(call);
        }
        self.count_used(&places[spared..])?;
        self.run_at(call, &places)
    }

    /// Counts the keys at these indices as used, and fails if the run has then used too many.
    fn count_used(&mut self, places: &[Option<usize>]) -> Result<(), CommandError> {
        for at in places.iter().flatten() {
            self.used_count += usize::from(!std::mem::replace(&mut self.cells[*at].is_used, true));
        }
        check_key_count(self.used_count)
    }

    /// Returns the index of each of a call's keys among the locked keys, or `None` for a key that is not
    /// locked.
    pub(super) fn places_of(&self, call: &Call) -> SmallVec<Option<usize>, 4> {
        call.keys.iter().map(|used| self.transaction.place_of(&used.key)).collect()
    }

    /// Runs a call and records its changes, given the [indices](Self::places_of) of its keys. Keys without an
    /// index count as absent.
    pub(super) fn run_at(
        &mut self,
        call: &mut Call,
        places: &[Option<usize>],
    ) -> Result<Reply, CommandError> {
        let mut others = HashMap::new();
        let mut changes = SmallVec::new();
        let reply = loop {
            let pool = self.slow_calls.as_ref().filter(|_| call.is_slow).cloned();
            let turn = pool.and_then(|pool| self.wait(pool.enter_in_time()));
            if let Some(Err(error)) = &turn {
                (self.refusal, self.interrupt) = (Some(error.clone().into()), Some(Interrupt::Unavailable));
            }
            match self.with_pages(|draft| draft.attempt(call, places, &others, &mut changes)) {
                Err(CommandError::Undeclared(found)) => {
                    drop(turn);
                    self.lock_if(self.may_extend, &found)?;
                    for key in found {
                        self.count_used(&[self.transaction.place_of(&key)])?;
                        others.insert(key.clone(), self.look_at(&key)?);
                    }
                }
                ran => break ran?,
            }
        };
        self.guard_blessings(call, &changes)?;
        for (at, change) in places.iter().copied().zip(&mut changes) {
            let Some(at) = at else { continue };
            let existed = self.cells[at]
                .entry
                .as_ref()
                .map_or(self.is_blind || self.transaction.rows()[at].is_some(), Option::is_some);
            self.cells[at].entry = match std::mem::replace(change, Change::Keep) {
                Change::Keep => continue,
                Change::Delete if !existed => continue,
                Change::Delete => Some(None),
                Change::Write(entry) => Some(Some(entry)),
            };
            self.change_count += 1;
            self.cells[at].alerts_watchers |= !call.is_unwatched || !existed;
            self.cells[at].may_unblock |=
                call.may_unblock || !existed || matches!(self.cells[at].entry, Some(None));
            if !std::mem::replace(&mut self.cells[at].is_changed, true) {
                self.changed.push(at);
            }
        }
        Ok(reply)
    }

    /// Makes sure that a call's changes drop no blessing unseen, and store none that a later frontend would not look
    /// for. Otherwise the draft cannot be committed, and the program runs again or fails.
    fn guard_blessings(&mut self, call: &Call, changes: &[Change]) -> Result<(), CommandError> {
        for (used, change) in call.keys.iter().zip(changes) {
            let Change::Write(entry) = change else { continue };
            if self.transaction.may_hide_blessing(&used.key) {
                self.missing.push(used.key.clone());
                self.refusal = Some(CommitError::Again);
            }
            // No later frontend has to find the blessings of a cache.
            if entry.is_blessed
                && !self.hub().blessings().is_marked()
                && !self.hub().is_cache(used.key.database())
            {
                let hub = self.hub().clone();
                let reason = match self.wait(super::blessings::mark_in_time(&hub)) {
                    Some(true) => continue,
                    Some(false) => Interrupt::Unavailable,
                    None => Interrupt::WouldBlock,
                };
                // The call may have edited a collection in place.
                (self.interrupt, self.is_spoiled) = (Some(reason), true);
                return Err(CommandError::fatal(format!("ERR {reason}")));
            }
        }
        Ok(())
    }

    /// Runs a call once, without recording its changes in the draft. If it succeeds, `changes` has one item
    /// for each of its keys.
    fn attempt(
        &mut self,
        call: &mut Call,
        places: &[Option<usize>],
        others: &HashMap<Key, Option<Entry>>,
        changes: &mut SmallVec<Change, 2>,
    ) -> Result<Reply, CommandError> {
        let (now, mut slots) = (self.now(), SmallVec::<Slot, 2>::new());
        for (used, place) in call.keys.iter().zip(places) {
            slots.push(match place {
                Some(at) => self.slot(*at, used, call.is_expiry_only)?,
                None => Slot::whole(used.key.clone(), None),
            });
        }
        let lent = self.lend(call, places);
        let view = View::new(&mut slots, now, &mut self.random, self.limits);
        let server: &dyn Server = match &self.tentative_hub {
            Some(tentative) => tentative,
            None => self.transaction.hub(),
        };
        let mut view = view.with_others(others).with_server(server);
        let reply = call.run(&mut view);
        if lent.is_none()
            && let Err(error) = reply
        {
            return Err(error);
        }
        let (returned, notices) = (lent.and_then(|_| view.entry(0).cloned()), view.into_notices());
        changes.clear();
        for slot in slots.drain(..) {
            changes.push(slot.into_change(now));
        }
        match (lent, &changes[..]) {
            (Some(at), [Change::Keep]) => (self.cells[at].entry, self.is_spoiled) = (Some(returned), false),
            (Some(_), _) => self.is_spoiled = reply.is_err(),
            (None, _) => {}
        }
        let reply = reply?;
        if !notices.is_empty() {
            self.notices.extend(notices);
        }
        Ok(reply)
    }

    /// Gives up the draft's reference to a changed collection, so that the call becomes its only owner and
    /// can edit it in place. Returns the key's index if it did so. The draft is spoiled until the collection
    /// comes back.
    fn lend(&mut self, call: &Call, places: &[Option<usize>]) -> Option<usize> {
        let (&[Some(at)], true) = (places, self.edits_in_place && !self.is_spoiled) else { return None };
        if call.keys[0].access != Access::Update || matches!(self.changed_value(at)?, Value::String(_)) {
            return None;
        }
        // The key still exists meanwhile.
        (self.cells[at].entry, self.is_spoiled) = (Some(Some(Entry::string("", None))), true);
        Some(at)
    }

    /// Runs work that looks into values, and turns a missing or damaged page into an error. A page miss
    /// unwinds the stack, so `work` must not lock keys: the unwinding would pass through the engine.
    pub fn with_pages<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let result = match (self.interrupt, self.headroom.clone()) {
            (Some(earlier), _) => Err(earlier),
            (None, Some(headroom)) => pages::blocking_within(&headroom, || work(self)),
            (None, None) => {
                pages::inline_naming_misses(self.takes_hints, || work(self)).map_err(|(reason, missed)| {
                    self.missed_pages = missed;
                    reason
                })
            }
        };
        result.unwrap_or_else(|reason| {
            match reason {
                Interrupt::Damaged(_) => self.transaction.suspect_collections(),
                Interrupt::WouldBlock | Interrupt::Unavailable | Interrupt::OutOfMemory => {
                    self.interrupt = Some(reason)
                }
            }
            Err(CommandError::fatal(format!("ERR {reason}")))
        })
    }

    /// Returns a locked key's current entry like [`Self::look_at`], with all pages of the value loaded into
    /// memory. Fails if the value is too large for that.
    pub fn load(&mut self, key: &Key) -> Result<Option<Entry>, CommandError> {
        let Some(entry) = self.look_at(key)? else { return Ok(None) };
        tercet_coordinator::check_loadable(entry.value.stored_len())
            .map_err(|error| CommandError::fatal(format!("ERR {error}")))?;
        self.with_pages(|_| Ok(Some(entry.loaded())))
    }

    /// Blocks until `future` is ready and returns its output, if the draft's program runs on a thread of its
    /// own. Returns `None` in an inline run, which may not wait.
    pub(super) fn wait<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        self.runtime.as_ref().map(|runtime| block_on(runtime, &mut self.waited, future))
    }

    /// Runs `change`, which may flush or swap `databases`, on the draft's transaction, and returns its
    /// output. Returns `None` if the program has to be repeated first, on a thread and with these databases
    /// held exclusively.
    pub fn change_databases<T>(
        &mut self,
        databases: &[Databases],
        change: impl AsyncFnOnce(&mut Transaction) -> T,
    ) -> Option<T> {
        let exclusive =
            self.transaction.renaming.as_ref().and_then(|renaming| renaming.coordinator.exclusive());
        match exclusive {
            Some(held) if databases.iter().all(|range| held.covers(*range)) => {}
            Some(_) => self.wanted_databases = vec![Databases::CLIENTS],
            None => self.wanted_databases = databases.to_vec(),
        }
        let runtime =
            self.runtime.as_ref().filter(|_| self.wanted_databases.is_empty() && self.missing.is_empty())?;
        let output = block_on(runtime, &mut self.waited, change(&mut self.transaction));
        self.cells.resize_with(self.transaction.keys().len(), Cell::default);
        self.wanted_databases = self.unsettled().to_vec();
        self.wanted_databases.is_empty().then_some(output)
    }

    /// Returns the databases that this run could not swap, and that the next run must hold for a swap. The
    /// list is empty if no swap has failed.
    pub(super) fn unsettled(&self) -> &[Databases] {
        self.transaction.renaming.as_ref().map_or(&[], |renaming| &renaming.unsettled)
    }

    /// Returns the number under which other clients see the draft's `database` until the commit. The two
    /// numbers differ if the draft has swapped or replaced that database.
    pub fn outside_number(&self, database: tercet_common::Database) -> tercet_common::Database {
        self.transaction.renaming.as_ref().map_or(database, |renaming| renaming.names.stored(database))
    }

    /// Tells the scout about words, such as a script's arguments, from which the program may build the names
    /// of keys.
    pub fn show_to_scout(&mut self, words: &[Bytes]) {
        self.scout.iter_mut().for_each(|scout| scout.names.see(words));
    }

    /// Tells the scout about the strings in a reply, from which the program may build the names of keys.
    pub fn show_reply_to_scout(&mut self, reply: &Reply) {
        self.scout.iter_mut().for_each(|scout| scout.names.see_reply(reply));
    }

    /// Whether a call has stopped at a page that is not in memory. The program may yet finish inline, once that is read.
    pub fn has_missed_pages(&self) -> bool {
        self.missed_pages.is_some()
    }

    /// Whether this is a dry run, which goes on only to find the keys that the program needs, and is then
    /// thrown away.
    pub fn is_dry(&self) -> bool {
        self.scout.as_ref().is_some_and(|scout| scout.is_dry())
    }

    /// Locks those of the keys that are not locked yet, if `may_extend` allows it. Keys that this run cannot
    /// get are recorded as missing, so that the program runs again.
    pub(super) fn lock_if<'a>(
        &mut self,
        may_extend: bool,
        keys: impl IntoIterator<Item = &'a Key>,
    ) -> Result<(), CommandError> {
        let is_locked = |key: &Key| self.transaction.place_of(key).is_some();
        let mut keys: Vec<Key> = keys.into_iter().filter(|key| !is_locked(key)).cloned().collect();
        if keys.is_empty() {
            return Ok(());
        }
        // A run that misses keys already is thrown away with this error. The next one has those keys, and shows
        // whether the program really needs too many.
        check_key_count(self.used_count + self.missing.len() + keys.len())?;
        let extended = match &self.runtime {
            _ if !self.missing.is_empty() => None,
            _ if !may_extend => Some(Err(CommitError::Again)),
            Some(_) => self.extend_on_thread(&mut keys),
            None => self.transaction.extend(keys.clone()).now_or_never(),
        };
        self.cells.resize_with(self.transaction.keys().len(), Cell::default);
        match extended {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => self.refusal = Some(error),
            None => {}
        }
        // A transaction that has to start again should know as many of its keys as it can.
        if let (Some(scout), None | Some(CommitError::Again)) = (&mut self.scout, &self.refusal) {
            scout.go_without(&mut keys);
        }
        self.missing.extend(keys);
        Ok(())
    }

    /// Waits on the program's thread for further keys. If they are not available at once, the scout's guesses
    /// are added to `keys` and fetched with them. Returns `None` if the run is to go on without the keys.
    fn extend_on_thread(&mut self, keys: &mut Vec<Key>) -> Option<Result<(), CommitError>> {
        let Self { runtime: Some(runtime), transaction, scout, waited, used_count, .. } = self else {
            return None;
        };
        block_on(runtime, waited, async {
            let Some(scout) = scout else { return Some(transaction.extend(keys.clone()).await) };
            if let Some(extended) = transaction.extend(keys.clone()).now_or_never() {
                return Some(extended);
            }
            let held = transaction.keys().len();
            // Wrong guesses must not lock keys without bound.
            if held - *used_count >= KEYS_MAX {
                return Some(transaction.extend(keys.clone()).await);
            }
            let guesses = scout.guess(keys);
            // After a swap, the names that it finds would be those of another database.
            if scout.prefers_dry_run() && transaction.renaming.is_none() {
                return None;
            }
            keys.extend(guesses);
            let extended = transaction.extend(keys.clone()).await;
            scout.names.fetched(scout::bytes_from(transaction, held));
            Some(extended)
        })
    }

    fn slot(&mut self, at: usize, used: &KeyUse, is_expiry_only: bool) -> Result<Slot, CommandError> {
        let (row, cell) = (self.transaction.rows()[at].as_deref(), &mut self.cells[at]);
        if cell.entry.is_none() {
            if let Some(large) = row.filter(|row| is_expiry_only && row.content.body().is_some()) {
                (cell.entry, cell.is_stand_in) =
                    (Some(Some(Entry::string("", large.content.expires_at()))), true);
            } else if used.part != Part::Whole
                || used.access == Access::Overwrite
                || row.is_none_or(rows::is_decoded)
            {
                return rows::slot(used, row, None);
            }
        }
        Ok(Slot::whole(used.key.clone(), self.entry(at)?.cloned()))
    }

    /// Returns the current entry of the key at this index. Its value is decoded at the first use, once for
    /// all calls.
    pub(super) fn entry(&mut self, at: usize) -> Result<Option<&Entry>, CommandError> {
        Ok(match &mut self.cells[at].entry {
            Some(entry) => entry.as_ref(),
            unread => unread.insert(rows::entry(self.transaction.rows()[at].as_deref())?).as_ref(),
        })
    }

    /// Returns a locked key's value and expiry, as the calls so far have left them. Returns `None` if the key
    /// does not exist, or is not locked.
    pub fn look_at(&mut self, key: &Key) -> Result<Option<Entry>, CommandError> {
        self.transaction.place_of(key).map_or(Ok(None), |at| Ok(self.entry(at)?.cloned()))
    }

    /// The keys that calls have changed so far, each with its type unless it is deleted.
    pub fn changed(&self) -> impl ExactSizeIterator<Item = (&Key, Option<DataType>)> {
        let data_type = |at: usize| Some(self.cells[at].entry.as_ref()?.as_ref()?.value.data_type());
        self.changed.iter().map(move |at| (&self.transaction.keys()[*at], data_type(*at)))
    }

    /// Returns the new value of the key at this index, or `None` if no call has changed the key, or it is
    /// deleted.
    pub(super) fn changed_value(&self, at: usize) -> Option<&Value> {
        let Cell { entry: Some(Some(entry)), is_changed: true, .. } = &self.cells[at] else { return None };
        Some(&entry.value)
    }

    pub fn is_locked(&self, key: &Key) -> bool {
        self.transaction.place_of(key).is_some()
    }

    /// Whether the changes of a key may have given its blocked clients an answer: see [`Call::may_unblock`]. Its
    /// creation and its deletion always may.
    pub(super) fn may_unblock(&self, key: &Key) -> bool {
        self.transaction.place_of(key).is_some_and(|at| self.cells[at].may_unblock)
    }

    pub fn is_changed(&self, key: &Key) -> bool {
        self.transaction.place_of(key).is_some_and(|at| self.cells[at].is_changed)
    }

    /// Whether calls have changed the key, and have left it blessed.
    pub fn is_left_blessed(&self, key: &Key) -> bool {
        let cell = self.transaction.place_of(key).map(|at| &self.cells[at]);
        matches!(cell, Some(Cell { entry: Some(Some(entry)), is_changed: true, .. }) if entry.is_blessed)
    }

    /// Whether the key is locked and the draft holds it as absent, as after a call has deleted it.
    pub fn is_deleted(&self, key: &Key) -> bool {
        self.transaction.place_of(key).is_some_and(|at| matches!(self.cells[at].entry, Some(None)))
    }

    /// Queues a Pub/Sub message or a keyspace event, to be sent after the commit.
    pub fn add_notice(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    /// Registers `effect` to be called if this is the program's last run, even if that run fails. If the
    /// program runs again, the effect is dropped.
    pub fn defer(&mut self, effect: impl FnOnce() + Send + 'static) {
        self.deferred.0.push(Box::new(effect));
    }

    /// Holds back the key accesses of further calls until the commit, so that eviction, OBJECT and
    /// client-side caches do not learn of them earlier. A script needs that, because a run that is thrown
    /// away may use other keys than the last one.
    pub fn hold_back_accesses(&mut self) {
        self.tentative_hub.get_or_insert_with(|| TentativeHub::new(self.transaction.hub().clone()));
    }

    /// Removes the changes from the draft, and returns them in the form that the transaction commits: one for
    /// each changed key, in the order of their first changes.
    pub(super) fn take_changes(&mut self) -> Vec<(Key, tercet_coordinator::Change)> {
        let change = |at: usize| {
            if !self.cells[at].alerts_watchers {
                self.transaction.hide_from_watchers(at);
            }
            let (Cell { entry, is_stand_in, .. }, row) =
                (std::mem::take(&mut self.cells[at]), &self.transaction.rows()[at]);
            let change = match (entry.flatten(), row) {
                (Some(entry), Some(row)) if is_stand_in => {
                    tercet_coordinator::Change::Write(row.content.expiring(entry.expires_at))
                }
                (Some(entry), _) => rows::change(Change::Write(entry)),
                (None, None) if !self.is_blind => tercet_coordinator::Change::Keep,
                (None, _) => rows::change(Change::Delete),
            };
            (self.transaction.keys()[at].clone(), change)
        };
        self.changed.drain(..).map(change).collect()
    }
}

fn block_on<T>(runtime: &Handle, waited: &mut Duration, future: impl Future<Output = T>) -> T {
    let since = Instant::now();
    let output = tercet_os::thread::block_on(runtime, future);
    *waited += since.elapsed();
    output
}
