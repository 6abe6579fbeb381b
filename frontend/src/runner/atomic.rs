//! Calls that change several keys, all or nothing, or look at them as of one moment.
//!
//! ```text
//! begin: keys locked, rows read ─▶ calls on a draft ─▶ end: all changes committed, or none
//!   ▲                                                    │ another key was needed, or somebody was in the way
//!   └────────────────────────────────────────────────────┘
//! ```

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_commands::{Access, Call, Change, CommandError, KeyUse, Part, Reply};
use tercet_common::{Key, Row, UnixMillis};

use super::draft::Draft;
use super::look::aside;
use super::{Failure, OLD_WORKERS, Pending, Rows, check_key_count, is_collection, limits, rows, write};
use crate::activity::ACTIVITY;
use crate::coordinator::{CommitError, Coordinator, Need, OpError, Transaction};
use crate::hub::Announcement;
use crate::waiters::News;

/// How often a transaction begins again because somebody was in its way.
const ROUNDS_MAX: usize = 64;

/// What a transaction is about.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Keys {
    pub names: BTreeSet<Key>,
    /// Whether anybody looks at more of a value than its type, length and expiry.
    pub whole: bool,
    /// Whether all keys are overwritten unseen, so that none has to be read.
    pub is_blind: bool,
    /// Whether it may compute for long.
    pub is_slow: bool,
}

impl Keys {
    pub fn of<'a>(calls: impl IntoIterator<Item = &'a Call>) -> Self {
        let mut keys = Self::default();
        for call in calls {
            keys.names.extend(call.keys.iter().map(|used| used.key.clone()));
            keys.whole |= call.keys.iter().any(|used| used.part != Part::Outline);
            keys.is_slow |= call.is_slow;
        }
        keys
    }

    pub fn merge(&mut self, other: Self) {
        self.names.extend(other.names);
        self.whole |= other.whole;
        self.is_slow |= other.is_slow;
    }

    /// These are needed as well, and nothing is known of what for.
    fn extend(&mut self, missing: &[Key]) {
        self.names.extend(missing.iter().cloned());
        (self.whole, self.is_blind) = (true, false);
    }

    fn need(&self) -> Need {
        match (self.is_blind, self.whole) {
            (true, _) => Need::Nothing,
            (false, false) => Need::Outline,
            (false, true) => Need::Whole,
        }
    }
}

/// A transaction that is begun until it has got through.
pub struct Atomic {
    coordinator: Coordinator,
    keys: Keys,
    /// The same random numbers each time.
    seed: u64,
    rounds: usize,
    transaction: Option<Transaction>,
}

impl Atomic {
    pub fn new(coordinator: Coordinator, keys: Keys) -> Result<Self, CommandError> {
        check_key_count(keys.names.len())?;
        Ok(Self { coordinator, keys, seed: rand::random(), rounds: 0, transaction: None })
    }

    /// Locks the keys until [`Self::end`]. Calls may run on the draft on any thread.
    pub async fn begin(&mut self) -> Result<Draft, Failure> {
        if self.keys.names.is_empty() {
            return Ok(Draft::new(
                HashMap::new(),
                UnixMillis::now(),
                self.seed,
                limits(&self.coordinator),
                self.coordinator.hub().clone(),
            ));
        }
        let names = self.keys.names.iter().cloned().collect();
        let for_events =
            if self.coordinator.hub().needs_old_version() { Need::Outline } else { Need::Nothing };
        let need = self.keys.need().max(for_events);
        let transaction = self.coordinator.lock(names, need).await?;
        let row = |key: &Key| (key.clone(), transaction.get(key).cloned());
        let rows = self.keys.names.iter().map(row).collect();
        let hub = self.coordinator.hub().clone();
        let mut draft = Draft::new(rows, transaction.now(), self.seed, limits(&self.coordinator), hub);
        draft.is_blind = need == Need::Nothing;
        self.transaction = Some(transaction);
        Ok(draft)
    }

    /// Adds the keys that the draft is missing. `false`: that takes a new [`Self::begin`].
    pub async fn extend(&mut self, draft: &mut Draft) -> Result<bool, Failure> {
        // Keys that were read in outline may be needed whole from here on.
        let is_whole = self.keys.whole;
        self.keys.extend(draft.missing());
        check_key_count(self.keys.names.len())?;
        let Some(transaction) = &mut self.transaction else { return Ok(false) };
        let is_extended = is_whole && transaction.extend(draft.missing().to_vec()).await?;
        if is_extended {
            draft.supply(|key| transaction.get(key).cloned());
        }
        Ok(is_extended)
    }

    /// Frees the keys without changing them.
    pub fn abandon(&mut self) {
        self.transaction = None;
    }

    /// Whether what was read and changed counts. If not, all has to be done again from
    /// [`Self::begin`] on; nothing was changed.
    pub async fn end(&mut self, mut draft: Draft) -> Result<bool, Failure> {
        let transaction = self.transaction.take();
        if !draft.missing().is_empty() {
            self.keys.extend(draft.missing());
            check_key_count(self.keys.names.len())?;
            return Ok(false);
        }
        let notices = draft.take_notices();
        let Some(transaction) = transaction else {
            let is_keyless = self.keys.names.is_empty();
            if is_keyless {
                self.coordinator.hub().send(notices);
            }
            return Ok(is_keyless);
        };
        let changes = draft.into_changes();
        check_workers(&self.coordinator, &changes)?;
        let tell = |(key, change): &(Key, Change)| {
            let mut news = News::new(self.coordinator.waiters().clone(), key.clone());
            news.note(change);
            news
        };
        // Told once the commit has ended.
        let _news: Vec<News> = changes.iter().map(tell).collect();
        let changes = changes.into_iter().map(|(key, change)| (key, rows::change(change))).collect();
        let outcome = transaction.with_notices(notices).commit(changes).await;
        count_commit(self.keys.names.len(), &outcome);
        match outcome {
            Ok(()) => Ok(true),
            Err(CommitError::Again) if self.rounds < ROUNDS_MAX => {
                self.rounds += 1;
                Ok(false)
            }
            Err(CommitError::Again) => Err(OpError::Busy.into()),
            Err(CommitError::Failed(error)) => Err(error.into()),
        }
    }
}

fn count_commit(keys: usize, outcome: &Result<(), CommitError>) {
    ACTIVITY.transaction_keys.record(keys as f64);
    match outcome {
        Ok(()) => ACTIVITY.committed.increment(1),
        Err(CommitError::Again) => ACTIVITY.restarted.increment(1),
        Err(CommitError::Failed(_)) => ACTIVITY.failed.increment(1),
    }
}

fn check_workers(coordinator: &Coordinator, changes: &[(Key, Change)]) -> Result<(), CommandError> {
    let has_collection =
        |(_, change): &(Key, Change)| matches!(change, Change::Write(entry) if is_collection(entry));
    match coordinator.engine().stores_only_strings() && changes.iter().any(has_collection) {
        true => Err(OLD_WORKERS),
        false => Ok(()),
    }
}

/// Lets `work` run calls on a draft of these keys, and commits what it did, an error of its own or
/// not.
///
/// It runs again from the start if need be, so it must decide from its arguments and the draft
/// alone.
pub async fn transact<T: Send + 'static>(
    coordinator: Coordinator,
    mut keys: Keys,
    work: impl FnMut(&mut Draft) -> Result<T, CommandError> + Send + 'static,
) -> Result<T, Failure> {
    let work = Arc::new(Mutex::new(work));
    if let (1, false, Some(key)) = (keys.names.len(), keys.is_slow, keys.names.first().cloned()) {
        let part = if keys.whole { Part::Whole } else { Part::Outline };
        match update_one(&coordinator, KeyUse { part, ..KeyUse::update(key) }, work.clone()).await? {
            Err(CommandError::Undeclared(missing)) => keys.extend(&missing),
            result => return Ok(result?),
        }
    }
    let is_slow = keys.is_slow;
    let mut atomic = Atomic::new(coordinator, keys)?;
    loop {
        let (mut draft, work) = (atomic.begin().await?, work.clone());
        let run = move || {
            let result = (work.lock())(&mut draft);
            (draft, result)
        };
        let (draft, result) = if is_slow { aside(run).await? } else { run() };
        if atomic.end(draft).await? {
            return Ok(result?);
        }
    }
}

/// What concerns one key is an ordinary update of it.
async fn update_one<T: Send + 'static>(
    coordinator: &Coordinator,
    used: KeyUse,
    work: Arc<Mutex<impl FnMut(&mut Draft) -> Result<T, CommandError> + Send + 'static>>,
) -> Result<Result<T, CommandError>, Failure> {
    let (seed, limits) = (rand::random(), limits(coordinator));
    let key = used.key.clone();
    let decide = move |row: Option<&Row>, now: UnixMillis, announcement: &mut Announcement| {
        let rows = HashMap::from_iter([(key.clone(), row.map(|row| Arc::new(row.clone())))]);
        let mut draft = Draft::new(rows, now, seed, limits, announcement.hub().clone());
        let result = (work.lock())(&mut draft);
        if !draft.missing().is_empty() {
            return (Change::Keep, Err(CommandError::Undeclared(draft.missing().to_vec())));
        }
        announcement.notices = draft.take_notices();
        let change = draft.into_changes().pop().map_or(Change::Keep, |(_, change)| change);
        (change, result)
    };
    Ok(write(coordinator, used, decide).await?.1)
}

/// Whether a call replaces all its keys without looking at them.
pub(super) fn overwrites(call: &Call) -> bool {
    call.keys.iter().all(|used| used.access == Access::Overwrite)
}

/// Runs one call. `more`: keys that it needs and does not name.
pub(super) async fn call(coordinator: Coordinator, mut call: Call, more: Vec<Key>) -> Result<Reply, Failure> {
    let mut keys = Keys { is_blind: overwrites(&call), ..Keys::of([&call]) };
    if !more.is_empty() {
        keys.extend(&more);
    }
    transact(coordinator, keys, move |draft| draft.run(&mut call)).await
}

/// What keys hold at one moment.
pub(super) async fn look(coordinator: Coordinator, keys: Keys, order: Vec<Key>) -> Result<Rows, Failure> {
    let mut atomic = Atomic::new(coordinator, keys)?;
    let as_read = |failure| match failure {
        Failure::Op(OpError::NoQuorum { .. } | OpError::NotTaken | OpError::Uncertain) => {
            OpError::ReadUnavailable.into()
        }
        failure => failure,
    };
    loop {
        let draft = atomic.begin().await.map_err(as_read)?;
        let rows = order.iter().map(|key| draft.row(key).cloned()).collect();
        if atomic.end(draft).await.map_err(as_read)? {
            return Ok(rows);
        }
    }
}

/// Begins at once, and goes on whether or not anybody waits for the reply.
pub(crate) fn start(reply: impl Future<Output = Result<Reply, Failure>> + Send + 'static) -> Pending {
    Pending::Later(ahead(reply))
}

/// Begins at once, and goes on whether or not anybody waits.
pub(super) fn ahead<T: Send + 'static>(
    work: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> BoxFuture<'static, Result<T, Failure>> {
    let mut work = Box::pin(work);
    match work.as_mut().now_or_never() {
        Some(result) => Box::pin(ready(result)),
        None => {
            let work = tokio::spawn(crate::trace::carry(work));
            // It ends early only with the runtime.
            Box::pin(async move { work.await.unwrap_or(Err(OpError::Uncertain.into())) })
        }
    }
}
