//! The shipper's service to second sites: it adds and drops them as readers, and stores how far they have come.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, RowId, UnixMillis};
use tercet_scheduler::Step;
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

/// A snapshot of where the spool ends, which tells a second site how far it may read.
#[derive(Clone, Copy, Default, Debug)]
pub struct SpoolEnd {
    /// The id of the spool's present stretch without a missed write (see [`Cursor::stream`]). `None` if the
    /// spool keeps changes for no site.
    pub stream: Option<u64>,
    /// The number that the spool's next frame will get. The frames before it hold only whole transactions.
    pub frame: u64,
    /// The random name under which this tenure writes the spool. [`Shipper::mark_at`] needs it.
    pub epoch: u64,
    /// The time up to which expiries are final: no later frame of this tenure renews a key that has expired
    /// by then.
    pub horizon: UnixMillis,
}

/// A guard that keeps the transaction log's batches flowing into the spool, so that a second site can be
/// added or resumed. [`Shipper::open`] returns it.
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
    /// Registers a second site, so that the spool keeps all changes for it that become durable from now on.
    /// Returns the cursor and the mark of the first such change, or `None` if the cluster remembers too many
    /// other sites. The sites in `others` are registered at the same position, as far as there is room for
    /// them.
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

    /// Registers a returning second site, so that the spool keeps all changes from `cursor` on for it.
    /// Returns false if the spool lacks some of them, `mark` is not from this cluster's history, or the
    /// cluster remembers too many other sites.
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
    /// Returns the list of second sites, and loads it from the workers at the first call. A damaged list is
    /// replaced by an empty one. No earlier mark is accepted then, so no site loses a write without an
    /// operator's consent.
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

    /// Applies `change` to the list of second sites, and stores the list if it has unsaved changes. The
    /// caller must hold the lock on the spool's index.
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

    /// Records the end of the predecessor's epoch in the spool's history, and gives this tenure a new random
    /// epoch in `index`. If the index has no tail, all second sites are dropped instead.
    pub(super) async fn begin_epoch(&self, index: &mut Index) {
        let previous = index.tail;
        self.change_readers(|readers| match previous {
            Some(tail) => readers.end_epoch(tail),
            None => {
                readers.drop_all("an earlier release or another shard has written to the backlog of changes")
            }
        })
        .await;
        index.tail = previous.map(|tail| Tail { epoch: rand::random(), ..tail });
    }

    /// Opens the transaction log's tap if the archive or a second site reads the spool, and otherwise asks to
    /// close it. Returns whether the tap is both wanted and open.
    pub(super) async fn adjust_tap(&self) -> bool {
        let readers = self.readers().await.lock();
        let is_wanted = self.settings.location.is_some() || readers.are_any_kept() || readers.arriving > 0;
        self.source.want_tap(is_wanted) && is_wanted
    }

    /// Moves the log's durable batches to the spool, and returns the spool's new end as second sites see it.
    pub(crate) async fn spool_for_sites(&self) -> SpoolEnd {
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

    /// Opens the tap through which the transaction log feeds the spool, and returns a guard that keeps it
    /// open. Writes that are under way when this returns may still bypass the tap.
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
        answer.map_or_default(|answer| answer.1)
    }

    /// Whether this cluster's history includes all writes up to `mark`, the position of the second site
    /// `identity`. A cluster that was restored may lack some. A mark without a fingerprint is judged by its
    /// epoch and its offset alone.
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
        self.stored_fingerprint(fingerprint.frame).await.map(|stored| stored == fingerprint)
    }

    /// Stores that a second site's data comes from this cluster up to `offset`, so that the site's mark is
    /// still recognized after the mark's frame has been deleted.
    pub async fn confirm(&self, identity: &str, offset: u64) {
        let _index = self.index().await;
        self.change_readers(|readers| readers.confirm(identity, offset)).await;
    }

    /// Stores the hashes of `frames`, which a second site had not acknowledged when it was dropped, so that
    /// its mark can be recognized later. Only the first [`HASHES_MAX`] frames are covered.
    pub(super) async fn keep_hashes(&self, identity: &str, frames: Range<u64>) {
        let first = frames.start;
        let read = |number| async move { Some(self.stored_fingerprint(number).await?.hash) };
        let hashes: Vec<_> =
            stream::iter(frames.take(HASHES_MAX)).map(read).buffered(FRAMES_AT_ONCE).collect().await;
        let hashes = hashes.into_iter().flatten().collect();
        let _index = self.index().await;
        self.change_readers(|readers| readers.set_hashes(identity, first, hashes)).await;
    }

    /// Returns the mark, a point in the spool's history, of a second site that has read up to `cursor`. `end`
    /// supplies this tenure's epoch.
    pub async fn mark_at(&self, cursor: Cursor, end: SpoolEnd) -> Mark {
        self.readers().await.lock().mark_at(cursor, end.epoch)
    }

    /// Notes that a site has stored all records before this cursor, so that their frames may be deleted.
    /// `confirmed` is the offset of the mark that it has stored with them, or 0.
    pub fn advance(&self, identity: &str, cursor: Cursor, confirmed: u64) {
        self.readers.get().inspect(|readers| readers.lock().advance(identity, cursor, confirmed));
        self.release_due.notify_one();
    }

    /// Whether the spool keeps changes for this site.
    pub fn is_kept(&self, identity: &str) -> bool {
        self.readers.get().is_some_and(|readers| readers.lock().is_kept(identity))
    }

    /// All second sites that the cluster remembers. It waits until this tenure has read them from the workers, so
    /// decisions that may cut a site off have to ask here.
    pub async fn stored_sites(&self) -> Vec<ReaderStatus> {
        self.readers().await.lock().statuses()
    }

    /// Like [`Self::stored_sites`], but empty until this tenure has read them.
    pub fn sites(&self) -> Vec<ReaderStatus> {
        self.readers.get().map_or_default(|readers| readers.lock().statuses())
    }

    /// Removes a second site at an operator's request: the spool stops keeping changes for it, and it is no
    /// longer reported as missing. Returns whether the site was known.
    pub async fn forget(&self, identity: &str) -> bool {
        self.change_sites(|readers, _| readers.forget(identity)).await
    }

    /// Makes all sites load a new copy. Call it before the data changes in a way that the spool does not show.
    pub async fn drop_sites(&self, reason: &str) {
        self.change_sites(|readers, _| readers.drop_all(reason)).await;
    }

    /// Drops all second sites, and invalidates every position (mark) that they have stored. Call it before
    /// the cluster gives up writes that its sites may have.
    pub async fn forget_history(&self) {
        self.change_sites(|readers, tail| {
            readers.drop_all("this cluster's data is being replaced");
            let offset = tail.as_ref().map_or(readers.next_offset(), |tail| tail.offset);
            readers.forget_history(offset);
            *tail = tail.map(|tail| Tail { epoch: rand::random(), ..tail });
        })
        .await;
    }

    /// Applies `change` to the list of second sites and to the spool's tail, and stores both. If the cluster
    /// has never had a second site, it does nothing and returns the default value.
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

    /// Waits until every durable change is stored at the replicas of its own key. See
    /// [`super::Source::checkpoint`].
    pub fn checkpoint(&self) -> Answer<'_, ()> {
        self.source.checkpoint()
    }

    /// Lists one page of the shard's keys from position `from` on, and returns the start of the next page
    /// with it. See [`super::Source::list`].
    pub fn list(&self, from: RowId, step: &Step) -> Answer<'_, (Vec<Key>, Option<RowId>)> {
        self.source.list(from, step)
    }
}
