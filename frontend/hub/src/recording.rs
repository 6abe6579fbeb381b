//! Records all writes for followers, in their serial order and each with its outcome. The rules:
//! `docs/protocol/followers.md`.
//!
//! No writer ever waits for a recording. One that cannot keep up is closed, and its followers start anew.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tercet_common::{Content, Database, Databases, Key, Row, UnixMillis};
use tercet_core::op::OpError;
use tercet_core::transactions::names;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

pub use super::captures::Outcome;

/// The memory that writes may hold while they wait for their outcomes, or for unknown keys.
const WEIGHT_MAX: usize = 1024 * 1024 * 1024;
/// An edited value shares all but a few nodes with its other versions.
const EDITED_WEIGHT_MAX: usize = 16 * 1024;

/// Whether followers get this key. Those are also the keys that a read-only cluster protects.
pub fn is_followed(key: &Key) -> bool {
    match key.database() {
        Database::SCRIPTS => *key == names::functions(),
        Database::SHARED => *key == names::field_expiry(),
        Database::TRANSACTIONS => *key == names::indexes(),
        database => !database.is_hidden() || database == Database::MEDIA_TYPES,
    }
}

/// A part of a write. Databases have the numbers that clients use.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// A whole value, or a tombstone.
    Put {
        key: Key,
        content: Content,
    },
    /// Without edits, only the expiry changes.
    Edit {
        key: Key,
        before: Content,
        after: Content,
        edits: Vec<u8>,
    },
    /// Of one database, or of all.
    Flush(Databases),
    Swap(Database, Database),
}

impl Step {
    /// `now` is the time by which the write has decided.
    pub fn change(
        key: &Key,
        before: Option<&Row>,
        after: &Content,
        edits: Option<&[u8]>,
        now: UnixMillis,
    ) -> Self {
        let key = key.clone();
        if !after.is_live(now) {
            return Self::Put { key, content: Content::Tombstone };
        }
        // A snapshot leaves out a key whose time is over, although a write that began earlier may still renew it.
        let is_safe = |before: &&Content| before.expires_at().is_none_or(|at| !at.is_over(UnixMillis::now()));
        let edit = |before| Some((before, edits.or(is_same_value(before, after).then_some(&[]))?));
        match before.map(|row| &row.content).filter(is_safe).and_then(edit) {
            Some((before, edits)) => {
                Self::Edit { key, before: before.clone(), after: after.clone(), edits: edits.to_vec() }
            }
            None => Self::Put { key, content: after.clone() },
        }
    }

    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Put { key, .. } | Self::Edit { key, .. } => Some(key),
            Self::Flush(_) | Self::Swap(..) => None,
        }
    }

    /// About how many bytes it takes to send.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, content } => key.as_bytes().len() + content.data_len(),
            Self::Edit { key, edits, .. } => key.as_bytes().len() + edits.len(),
            Self::Flush(_) | Self::Swap(..) => 0,
        }
    }

    fn weight(&self) -> usize {
        let nodes =
            if let Self::Edit { after, .. } = self { after.data_len().min(EDITED_WEIGHT_MAX) } else { 0 };
        size_of::<Self>() + self.bytes() + nodes
    }
}

/// Whether they are known to differ at most in their expiry, without a look at their bytes.
fn is_same_value(before: &Content, after: &Content) -> bool {
    match (before, after) {
        (Content::Value { .. }, Content::Value { .. }) => {
            before.data_type() == after.data_type() && std::ptr::eq(before.inline_data(), after.inline_data())
        }
        (Content::Large { .. }, Content::Large { .. }) => before.body() == after.body(),
        _ => before.open().zip(after.open()).is_some_and(|(before, after)| Arc::ptr_eq(before, after)),
    }
}

/// Is called once everything before it is in the stream, and nothing after it.
pub type Cut = Box<dyn FnOnce() + Send>;

pub enum Event {
    Write(Vec<Step>),
    /// A transaction has found these expired keys absent, and has written nothing.
    Absent(Vec<Key>),
    /// An in-doubt write of this key may take effect.
    Doubt(Key),
    /// The moment of a snapshot.
    Cut(Cut),
}

fn key_weight(key: &Key) -> usize {
    size_of::<Event>() + key.as_bytes().len()
}

impl Event {
    fn weight(&self) -> usize {
        match self {
            Self::Write(steps) => steps.iter().map(Step::weight).sum(),
            Self::Absent(keys) => keys.iter().map(key_weight).sum(),
            Self::Doubt(key) => key_weight(key),
            Self::Cut(_) => 0,
        }
    }
}

/// Holds a frontend's recording while there is one.
#[derive(Default)]
pub struct Recorder {
    /// Whether `current` is set. It is all that a write looks at in a cluster without followers.
    is_active: AtomicBool,
    current: RwLock<Option<Arc<Recording>>>,
}

impl Recorder {
    /// Begins a recording of the first `databases` databases. Writes that are under way may go unrecorded.
    pub fn start(&self, databases: u16) -> Arc<Recording> {
        let recording = Arc::new(Recording { databases, ..Recording::default() });
        self.replace(Some(recording.clone()), "another recording has begun");
        recording
    }

    /// Ends the recording. Call it before a change that cannot name its keys.
    pub fn close(&self, reason: &'static str) {
        self.replace(None, reason);
    }

    fn replace(&self, next: Option<Arc<Recording>>, reason: &'static str) {
        let mut current = self.current.write();
        current.iter().for_each(|recording| recording.close(reason));
        self.is_active.store(next.is_some(), Ordering::SeqCst);
        *current = next;
    }

    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    #[inline]
    fn current(&self) -> Option<Arc<Recording>> {
        if self.is_active() { self.current.read().clone() } else { None }
    }

    /// Records a write before anybody can see it, while its keys or databases are locked.
    pub fn write(&self, steps: impl Iterator<Item = Step>) -> Entered {
        let Some(recording) = self.current() else { return Entered::default() };
        let steps = Vec::from_iter(steps.filter(|step| step.key().is_none_or(|key| recording.covers(key))));
        if steps.is_empty() { Entered::default() } else { recording.enter(Event::Write(steps)) }
    }

    /// See [`Event::Doubt`]. Call it before the write can take effect.
    pub fn doubt(&self, key: &Key) {
        if let Some(recording) = self.current().filter(|recording| recording.covers(key)) {
            recording.enter(Event::Doubt(key.clone()));
        }
    }

    /// Notes keys whose expiry is committed. That news has no place in the order, since they may be back already.
    pub(super) fn expired(&self, keys: &[Key]) {
        for key in keys {
            if let Some(recording) = self.current().filter(|recording| recording.covers(key)) {
                recording.change(|queue| {
                    queue.expired_weight += key_weight(key);
                    queue.expired.push(key.detached());
                });
            }
        }
    }
}

/// An event that waits for its outcome. If this is dropped, the outcome is uncertain.
#[derive(Default)]
pub struct Entered(Option<oneshot::Sender<Outcome>>);

impl Entered {
    pub fn end<T, E: PartialEq + From<OpError>>(self, result: &Result<T, E>) {
        if let Some(tell) = self.0 {
            // The recording may be closed.
            let _ = tell.send(Outcome::of(result));
        }
    }
}

#[derive(Default)]
struct Queue {
    events: Vec<(Event, oneshot::Receiver<Outcome>)>,
    /// Of `events`.
    weight: usize,
    /// Of the events that were taken since the last release.
    taken_weight: usize,
    expired: Vec<Key>,
    expired_weight: usize,
}

/// The writes since some moment, for one consumer.
#[derive(Default)]
pub struct Recording {
    databases: u16,
    queue: Mutex<Queue>,
    has_events: Notify,
    /// Cancelled before it misses a change.
    closed: CancellationToken,
    /// Set before `closed` is cancelled.
    reason: OnceLock<&'static str>,
}

impl Recording {
    /// Spares and retired databases have numbers that clients cannot select.
    fn covers(&self, key: &Key) -> bool {
        key.database().get() < self.databases || key.database().is_hidden() && is_followed(key)
    }

    /// Gives an event the next place in the order.
    pub fn enter(&self, event: Event) -> Entered {
        let ((tell, told), weight) = (oneshot::channel(), event.weight());
        self.change(|queue| {
            if queue.events.is_empty() {
                self.has_events.notify_one();
            }
            queue.weight += weight;
            queue.events.push((event, told));
        });
        Entered(Some(tell))
    }

    fn change(&self, add: impl FnOnce(&mut Queue)) {
        let mut queue = self.queue.lock();
        if self.reason.get().is_none() {
            add(&mut queue);
        }
        if queue.weight + queue.taken_weight + queue.expired_weight > WEIGHT_MAX {
            self.close("more than 1 GiB of writes waited to be sent");
        }
    }

    pub fn close(&self, reason: &'static str) {
        self.reason.get_or_init(|| reason);
        self.closed.cancel();
    }

    /// Waits until it is closed, and returns the reason.
    pub async fn closed(&self) -> &'static str {
        self.closed.cancelled().await;
        self.reason.wait()
    }

    /// Waits until there may be something to take.
    pub async fn has_events(&self) {
        self.has_events.notified().await;
    }

    /// All events so far, once each has its outcome. They count as held until [`Self::release`].
    pub async fn take(&self) -> Result<Vec<(Event, Outcome)>, &'static str> {
        let entered = {
            let mut queue = self.queue.lock();
            queue.taken_weight += std::mem::take(&mut queue.weight);
            std::mem::take(&mut queue.events)
        };
        let mut ended = Vec::with_capacity(entered.len());
        for (event, told) in entered {
            ended.push((event, told.await.unwrap_or(Outcome::Uncertain)));
        }
        self.reason.get().map_or(Ok(ended), |reason| Err(reason))
    }

    pub fn release(&self) {
        self.queue.lock().taken_weight = 0;
    }

    /// The keys that have expired since the last call.
    pub fn take_expired(&self) -> Vec<Key> {
        let mut queue = self.queue.lock();
        queue.expired_weight = 0;
        std::mem::take(&mut queue.expired)
    }
}
