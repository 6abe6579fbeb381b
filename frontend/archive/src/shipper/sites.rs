//! The shipper's service to second sites: it adds and drops them as readers, and stores how far they have come.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, RowId, UnixMillis};
use tokio::time::sleep;

use super::readers::{Cursor, Fingerprint, Mark, ReaderStatus, Readers, Tail};
use super::spool::{FRAMES_AT_ONCE, Index, SHORT_BACKLOG_PARTS};
use super::{Answer, Shipper};
use crate::objects;

const READERS: &str = "readers";
const TAP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The most frames whose hashes are kept for a dropped site. That is several times what a site stores between two of
/// its acknowledgements that become durable. A site that has got further needs an operator's consent to go on.
const HASHES_MAX: usize = 256;

/// The end of the spool at some moment.
#[derive(Clone, Copy, Default, Debug)]
pub struct SpoolEnd {
    /// See [`Cursor::stream`]. `None` if the spool keeps changes for no site.
    pub stream: Option<u64>,
    /// The number of the next frame. The earlier ones hold whole transactions.
    pub frame: u64,
    /// The epoch of this tenure, for [`Shipper::mark_at`].
    pub epoch: u64,
    /// No later frame of this tenure renews a key that has expired by this time.
    pub horizon: UnixMillis,
}

/// Keeps the log's tap open, so that a second site can be added.
pub struct OpenSpool<'a> {
    shipper: &'a Shipper,
    readers: &'a Mutex<Readers>,
}

impl Drop for OpenSpool<'_> {
    fn drop(&mut self) {
        self.readers.lock().arriving -= 1;
        self.shipper.spool_due.notify_one();
    }
}

impl OpenSpool<'_> {
    /// Keeps all changes for a site that become durable from now on. Returns the place of the first, and its mark.
    /// `None` if the cluster remembers too many other sites. The same changes are kept for the sites in `others`, as
    /// far as there is room for them.
    pub async fn add(&self, identity: &str, name: &str, others: &[String]) -> Option<(Cursor, Mark)> {
        let Self { shipper, readers } = *self;
        shipper.refresh().await;
        let mut index = shipper.index().await;
        let (frame, offset, stream) = {
            let readers = readers.lock();
            if !readers.has_room_for(identity) {
                return None;
            }
            (index.next_frame(), readers.next_offset(), readers.stream())
        };
        let tail =
            index.tail.get_or_insert(Tail { epoch: rand::random(), frame, offset, deleted: 0, hash: 0 });
        // Writes may have gone past the spool, so the place must not pass for one of an earlier epoch.
        tail.offset += u64::from(stream.is_none());
        let Tail { epoch, offset, .. } = *tail;
        shipper.save(&index).await;
        let add = |readers: &mut Readers| {
            if stream.is_none() {
                readers.begin_stream(rand::random());
            }
            readers.keep(identity, name, (frame, offset));
            for other in others {
                if readers.has_room_for(other) {
                    readers.keep(other, "", (frame, offset));
                }
            }
            let cursor = Cursor { stream: readers.stream().unwrap_or_default(), frame, offset, record: 0 };
            (cursor, readers.mark_at(cursor, epoch))
        };
        Some(shipper.change_readers(add).await)
    }

    /// Keeps all changes from this cursor on for a site. Returns false if the spool lacks some of them.
    pub async fn resume(&self, identity: &str, name: &str, cursor: Cursor, mark: Mark) -> bool {
        // The first round of a tenure notices whether writes have gone past the spool.
        self.shipper.refresh().await;
        let index = self.shipper.index().await;
        let resume = |readers: &mut Readers| {
            let is_possible = readers.has(mark, index.tail)
                && readers.can_continue(cursor)
                && cursor.frame <= index.next_frame()
                && readers.has_room_for(identity);
            if is_possible {
                readers.keep(identity, name, (cursor.frame, cursor.offset));
            }
            is_possible
        };
        self.shipper.change_readers(resume).await
    }
}

impl Shipper {
    /// Loads the readers at the first call. If they are damaged, no mark counts, so no site loses a write unasked.
    pub(super) async fn readers(&self) -> &Mutex<Readers> {
        let load = || async {
            let stored = self.get(self.names.spool(READERS)).await.and_then(|bytes| {
                let decoded = objects::decode::<Readers>("the list of second sites", &bytes);
                decoded.inspect_err(|error| tracing::error!(%error, "second sites cannot continue")).ok()
            });
            Mutex::new(stored.unwrap_or_default())
        };
        self.readers.get_or_init(load).await
    }

    /// Changes the readers, and stores them if they differ. The caller must hold the index.
    pub(super) async fn change_readers<T>(&self, change: impl FnOnce(&mut Readers) -> T) -> T {
        let readers = self.readers().await;
        let (result, changed) = {
            let mut readers = readers.lock();
            let result = change(&mut readers);
            (result, readers.is_changed.then(|| objects::encode(&*readers)))
        };
        if let Some(bytes) = changed {
            self.put(self.names.spool(READERS), Some(bytes.clone())).await;
            // The flag stays set if the caller gives up before the put has succeeded, or if a site has advanced.
            let mut readers = readers.lock();
            readers.is_changed = objects::encode(&*readers) != bytes;
        }
        result
    }

    /// Ends the predecessor's epoch in the history, and names this tenure's in the index.
    pub(super) async fn begin_epoch(&self, index: &mut Index) {
        let previous = index.tail;
        self.change_readers(|readers| match previous {
            Some(tail) => readers.end_epoch(tail),
            None => readers.drop_all("an earlier release or another shard has written the spool"),
        })
        .await;
        index.tail = previous.map(|tail| Tail { epoch: rand::random(), ..tail });
    }

    /// Asks for the tap if the spool has a reader, and otherwise for its end. Returns whether it is wanted and open.
    pub(super) async fn adjust_tap(&self) -> bool {
        let readers = self.readers().await.lock();
        let is_wanted = self.settings.location.is_some() || readers.are_any_kept() || readers.arriving > 0;
        self.source.want_tap(is_wanted) && is_wanted
    }

    /// Runs one round of the spool, and returns its end after that.
    pub(super) async fn spool_for_sites(&self) -> SpoolEnd {
        let index = self.spool().await;
        SpoolEnd {
            stream: self.readers().await.lock().stream(),
            frame: index.next_frame(),
            epoch: index.tail.map_or(0, |tail| tail.epoch),
            horizon: index.horizon,
        }
    }

    /// Drops the sites that are too far behind, so that the spool never fills the workers' disks.
    pub(super) async fn drop_slow_sites(&self, index: &Index) {
        let Some(tail) = index.tail else { return };
        let (max, reason) = match self.source.are_disks_short() {
            false => (self.settings.backlog_bytes_max, "it is behind by more than `archive-backlog-bytes`"),
            true => (
                self.settings.backlog_bytes_max / SHORT_BACKLOG_PARTS,
                "the workers' disks have no room for the changes that it lacks",
            ),
        };
        // A drop is stored by the next trim, before that deletes any frame.
        self.readers().await.lock().drop_before(tail.offset.saturating_sub(max), reason);
    }

    /// Opens the log's tap. Writes that are under way when this returns may still bypass it.
    pub async fn open(&self) -> OpenSpool<'_> {
        let readers = self.readers().await;
        readers.lock().arriving += 1;
        let open = OpenSpool { shipper: self, readers };
        while !self.adjust_tap().await {
            sleep(TAP_POLL_INTERVAL).await;
        }
        open
    }

    /// Waits until the spool has all writes that were acknowledged so far, and returns its end. If the spool has a
    /// reader, that also proves that this frontend was still active.
    pub async fn refresh(&self) -> SpoolEnd {
        // The loop does the work, because the caller may give up at any point.
        let number = self.refreshes.fetch_add(1, Ordering::SeqCst) + 1;
        self.spool_due.notify_one();
        let mut refreshed = self.refreshed.subscribe();
        let answer = refreshed.wait_for(|(asked, _)| *asked >= number).await;
        answer.map(|answer| answer.1).unwrap_or_default()
    }

    /// Whether the cluster has had all writes up to the mark of this site. A cluster that was restored may not. A mark
    /// without a fingerprint is judged by its epoch and its offset alone.
    pub async fn has(&self, identity: &str, mark: Mark, fingerprint: Option<Fingerprint>) -> bool {
        let is_in_history = {
            let index = self.index().await;
            self.readers().await.lock().has(mark, index.tail)
        };
        let Some(fingerprint) = fingerprint.filter(|_| is_in_history) else { return is_in_history };
        match self.has_frame(fingerprint).await {
            Some(is_same) => is_same,
            None => self.readers().await.lock().has_sent(identity, mark, fingerprint),
        }
    }

    /// Whether the cluster has written the frame with this fingerprint. `None` if it cannot tell, because its frame of
    /// that number is deleted or damaged, or the fingerprint stands for no frame.
    pub async fn has_frame(&self, fingerprint: Fingerprint) -> Option<bool> {
        if mutants::on(Mutant::FollowResumed) {
            return Some(true);
        }
        if fingerprint == Fingerprint::default() {
            return None;
        }
        if fingerprint.frame >= self.index().await.next_frame() {
            return Some(false);
        }
        self.stored_frame(fingerprint.frame).await.map(|frame| Fingerprint::of(&frame) == fingerprint)
    }

    /// Stores that a site's data comes from this cluster up to this offset, so that its mark outlasts the mark's frame.
    pub async fn confirm(&self, identity: &str, offset: u64) {
        let _index = self.index().await;
        self.change_readers(|readers| readers.confirm(identity, offset)).await;
    }

    /// Stores the hashes of the first of these frames, which a site had not acknowledged when it was dropped.
    pub(super) async fn keep_hashes(&self, identity: &str, frames: Range<u64>) {
        let first = frames.start;
        let read = |number| async move { Some(Fingerprint::of(&self.stored_frame(number).await?).hash) };
        let hashes: Vec<_> =
            stream::iter(frames.take(HASHES_MAX)).map(read).buffered(FRAMES_AT_ONCE).collect().await;
        let hashes = hashes.into_iter().flatten().collect();
        let _index = self.index().await;
        self.change_readers(|readers| readers.set_hashes(identity, first, hashes)).await;
    }

    /// The mark of a site that has read up to this cursor.
    pub async fn mark_at(&self, cursor: Cursor, end: SpoolEnd) -> Mark {
        self.readers().await.lock().mark_at(cursor, end.epoch)
    }

    /// Notes that a site has stored all records before this cursor, so that their frames may be deleted.
    /// `confirmed` is the offset of the mark that it has stored with them, or 0.
    pub fn advance(&self, identity: &str, cursor: Cursor, confirmed: u64) {
        self.readers.get().inspect(|readers| readers.lock().advance(identity, cursor, confirmed));
    }

    /// Whether the spool keeps changes for this site.
    pub fn is_kept(&self, identity: &str) -> bool {
        self.readers.get().is_some_and(|readers| readers.lock().is_kept(identity))
    }

    /// All second sites that the cluster remembers.
    pub fn sites(&self) -> Vec<ReaderStatus> {
        self.readers.get().map(|readers| readers.lock().statuses()).unwrap_or_default()
    }

    /// Stops keeping changes for a site, and stops missing it. Returns whether it was known.
    pub async fn forget(&self, identity: &str) -> bool {
        self.change_sites(|readers, _| readers.forget(identity)).await
    }

    /// Makes all sites load a new copy. Call it before the data changes in a way that the spool does not show.
    pub async fn drop_sites(&self, reason: &str) {
        self.change_sites(|readers, _| readers.drop_all(reason)).await;
    }

    /// Makes all earlier marks void. Call it before the cluster gives up writes that its sites may have.
    pub async fn forget_history(&self) {
        self.change_sites(|readers, tail| {
            readers.drop_all("this cluster's data is being replaced");
            let offset = tail.as_ref().map_or(readers.next_offset(), |tail| tail.offset);
            readers.forget_history(offset);
            *tail = tail.map(|tail| Tail { epoch: rand::random(), ..tail });
        })
        .await;
    }

    /// Changes and stores the readers and the tail, unless the cluster has never had a second site.
    async fn change_sites<T: Default>(&self, change: impl FnOnce(&mut Readers, &mut Option<Tail>) -> T) -> T {
        if !self.readers().await.lock().needs_tidying() {
            return T::default();
        }
        let mut index = self.index().await;
        let result = self.change_readers(|readers| change(readers, &mut index.tail)).await;
        self.save(&index).await;
        self.spool_due.notify_one();
        result
    }

    /// See [`super::Source::checkpoint`].
    pub fn checkpoint(&self) -> Answer<'_, ()> {
        self.source.checkpoint()
    }

    /// See [`super::Source::list`].
    pub fn list(&self, from: RowId) -> Answer<'_, (Vec<Key>, Option<RowId>)> {
        self.source.list(from)
    }
}
