//! Change data capture for search indexes: the writes under some prefixes of database 0, in their serial
//! order, each with its outcome and with what it has replaced. The rules: `docs/protocol/search.md#search`.

mod log;
mod status;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use tercet_common::{Content, DataType, Database, Key, Partitions, Row};
use tercet_core::op::OpError;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::log::{Change, Log};
pub use self::log::{Excerpt, Image, Outcome, Position};
pub use self::status::IndexStatus;

/// Writers wait while a capture has this much to consume: 16,000 small changes.
const BACKLOG_WEIGHT_MAX: usize = 64 * 1024 * 1024;
/// How much is consumed at a time.
const EXCERPT_WEIGHT_MAX: usize = BACKLOG_WEIGHT_MAX / 8;

/// All captures of a frontend.
#[derive(Default)]
pub struct Captures {
    /// Whether `all` has any. It is all that a write looks at in a cluster without an index.
    is_active: AtomicBool,
    all: RwLock<Vec<Arc<Capture>>>,
    /// Held while a write is recorded, so that all captures agree on the order.
    recording: Mutex<()>,
}

impl Captures {
    /// Writes that are under way may go unrecorded: see `Coordinator::fence`.
    pub fn add(&self, capture: Arc<Capture>) {
        let mut all = self.all.write();
        all.push(capture);
        self.is_active.store(true, Ordering::SeqCst);
    }

    pub fn remove(&self, capture: &Arc<Capture>) {
        capture.closed.cancel();
        let mut all = self.all.write();
        all.retain(|other| !Arc::ptr_eq(other, capture));
        self.is_active.store(!all.is_empty(), Ordering::SeqCst);
    }

    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    /// Whether a write of one of these keys would be recorded.
    pub fn cover(&self, keys: &[Key]) -> bool {
        self.any(|capture| keys.iter().any(|key| capture.covers(key)))
    }

    /// Whether writers have to wait for a consumer.
    pub fn are_behind(&self) -> bool {
        self.any(|capture| capture.is_behind.load(Ordering::Relaxed))
    }

    fn any(&self, is_one: impl Fn(&Capture) -> bool) -> bool {
        self.is_active()
            && self.all.read().iter().any(|capture| is_one(capture) && !capture.closed.is_cancelled())
    }

    /// Records a write before anybody can see it, while its keys are locked. Each change is a key, its live
    /// version if the keys `are_read`, and its next content.
    pub fn record<'a>(
        &self,
        changes: impl Iterator<Item = (&'a Key, Option<&'a Row>, &'a Content)> + Clone,
        are_read: bool,
    ) -> Recorded {
        self.push(|capture| {
            let covered = changes.clone().filter(|(key, ..)| capture.covers(key));
            Vec::from_iter(
                covered.map(|(key, before, after)| Change {
                    key: key.clone(),
                    before: capture
                        .image(before.map_or(&Content::Tombstone, |row| &row.content))
                        .filter(|_| are_read),
                    after: capture.image(after),
                }),
            )
        })
    }

    /// Records that an in-doubt write of this key may take effect. Call it before it can.
    pub fn doubt(&self, key: &Key) {
        let change = || Change { key: key.clone(), before: None, after: None };
        drop(self.push(|capture| Vec::from_iter(capture.covers(key).then(change))));
    }

    fn push(&self, changes_of: impl Fn(&Capture) -> Vec<Change>) -> Recorded {
        let (mut recorded, mut recording) = (Recorded::default(), None);
        if !self.is_active() {
            return recorded;
        }
        for capture in self.all.read().iter() {
            let changes = changes_of(capture);
            if !changes.is_empty() && !capture.closed.is_cancelled() {
                recording.get_or_insert_with(|| self.recording.lock());
                recorded.0.push((capture.clone(), capture.change_backlog(|log| log.push(changes))));
            }
        }
        recorded
    }

    /// Closes the captures in these partitions, for a change that cannot name its keys.
    pub fn close(&self, partitions: Partitions) {
        self.within(partitions).iter().for_each(|capture| capture.closed.cancel());
    }

    pub fn statuses(&self, partitions: Partitions) -> Vec<IndexStatus> {
        self.within(partitions).iter().map(|capture| capture.status.lock().clone()).collect()
    }

    fn within(&self, partitions: Partitions) -> Vec<Arc<Capture>> {
        self.all.read().iter().filter(|capture| partitions.has(capture.shard.first)).cloned().collect()
    }
}

/// A write's places in the captures. If it is dropped, the write is uncertain.
#[derive(Default)]
pub struct Recorded(Vec<(Arc<Capture>, Position)>);

impl Recorded {
    pub fn end<T, E: PartialEq + From<OpError>>(mut self, result: &Result<T, E>) {
        self.resolve(Outcome::of(result));
    }

    fn resolve(&mut self, outcome: Outcome) {
        while let Some((capture, position)) = self.0.pop() {
            if capture.log.lock().resolve(position, outcome) {
                capture.has_ended.notify_one();
            }
        }
    }
}

impl Drop for Recorded {
    fn drop(&mut self) {
        self.resolve(Outcome::Uncertain);
    }
}

/// The writes that concern one index, which is their only consumer.
pub struct Capture {
    shard: Partitions,
    prefixes: Vec<Bytes>,
    data_type: DataType,
    log: Mutex<Log>,
    /// Whether the log's backlog is above its limit.
    is_behind: AtomicBool,
    has_ended: Notify,
    /// Cancelled before it misses a change. Nothing that was derived from it counts from then on.
    pub closed: CancellationToken,
    /// The consumer keeps it current.
    pub status: Mutex<IndexStatus>,
}

impl Capture {
    /// Values of other types are recorded as tombstones.
    pub fn new(shard: Partitions, prefixes: Vec<Bytes>, data_type: DataType) -> Arc<Self> {
        let (log, is_behind, has_ended, closed, status) = Default::default();
        Arc::new(Self { shard, prefixes, data_type, log, is_behind, has_ended, closed, status })
    }

    pub fn covers(&self, key: &Key) -> bool {
        key.database() == Database::ZERO
            && self.prefixes.iter().any(|prefix| key.as_bytes().starts_with(prefix))
    }

    /// A value that comes without its bytes is in doubt. A quarantined one may have been of any type.
    pub fn image(&self, content: &Content) -> Image {
        match content.data_type() == Some(self.data_type) || content.is_quarantined() {
            true => content.body().is_none().then(|| content.clone()),
            false => Some(Content::Tombstone),
        }
    }

    /// Every write that anybody can have seen so far lies before this position.
    pub fn end(&self) -> Position {
        self.log.lock().end()
    }

    /// Waits for the next writes to end. It returns the same ones until they are consumed.
    pub async fn ended(&self) -> Excerpt {
        loop {
            if let Some(ended) = self.log.lock().ended(EXCERPT_WEIGHT_MAX) {
                return ended;
            }
            self.has_ended.notified().await;
        }
    }

    pub fn consume(&self, ended: &Excerpt) {
        self.change_backlog(|log| log.consume(ended));
    }

    fn change_backlog<T>(&self, change: impl FnOnce(&mut Log) -> T) -> T {
        let mut log = self.log.lock();
        let output = change(&mut log);
        self.is_behind.store(log.backlog_weight > BACKLOG_WEIGHT_MAX, Ordering::Relaxed);
        output
    }

    /// Keeps the keys readable as the writes consumed so far have left them.
    pub fn undo_log(self: &Arc<Self>) -> UndoLog {
        let start = self.log.lock().add_reader();
        UndoLog { capture: self.clone(), start, next: start, images: HashMap::new() }
    }
}

/// See [`Capture::undo_log`].
pub struct UndoLog {
    capture: Arc<Capture>,
    start: Position,
    next: Position,
    /// The content at `start` of each key that was written between there and `next`.
    images: HashMap<Key, Image>,
}

impl UndoLog {
    /// The old contents of all keys that have been written since. A key that was read before this call, and
    /// is not among them, is unchanged. `None` if that can no longer be told.
    pub fn images(&mut self) -> Option<&HashMap<Key, Image>> {
        let later = self.capture.log.lock().since(self.start, self.next)?;
        for (key, image) in later.before_images() {
            // The write just before a doubt may have been shown the in-doubt version.
            if image.is_none() || !self.images.contains_key(key) {
                self.images.insert(key.clone(), image.clone());
            }
        }
        self.next = later.end;
        (!self.capture.closed.is_cancelled()).then_some(&self.images)
    }
}

impl Drop for UndoLog {
    fn drop(&mut self) {
        self.capture.log.lock().remove_reader(self.start);
    }
}
