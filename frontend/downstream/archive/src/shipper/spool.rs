//! The spool, which holds the frames that the archive or a second site has yet to read. Each frame is a
//! hidden key on the workers. Another hidden key, the *index*, says which frames belong to the spool, so one
//! put of the index commits any number of frames. This module appends the log's batches, and deletes the
//! frames that all readers have passed.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, Key, UnixMillis};
use tercet_core::op::OpError;
use tercet_core::transactions::names::Names;
use tercet_core::transactions::record::{Position, Redo};
use tercet_core::transactions::tap::{Taken, TappedChange};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::Shipper;
use super::gauges::report_gap;
use super::pieces::Pieces;
use super::readers::{Fingerprint, Tail};
use crate::frame::{Frame, Link};
use crate::objects;
use crate::record::{DATA_BYTES_MAX, Record};
use crate::thin::{Framed, ThinFrame, ThinFramer};
use crate::track::CLOCK_STEP_MAX_MS;

const INDEX: &str = "index";
const INDEX_TITLE: &str = "the index of the backlog of changes";
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The number of spool frames that are written or read concurrently. It is small, because the transaction
/// log's own batches wait behind these requests.
pub(super) const FRAMES_AT_ONCE: usize = 4;
/// The most new frames that are written concurrently if they are thin or compress well, and together have fewer bytes
/// than [`FRAMES_AT_ONCE`] full ones.
const SMALL_FRAMES_AT_ONCE: usize = 16;
const DELETED_AT_ONCE: usize = 64;
/// The number of attempts to read the pages or the body of a new value for the spool, before its readers get a gap. It is
/// small, because checkpoints wait meanwhile.
const PAGE_ATTEMPTS: usize = 4;
const PAGE_RETRY_AFTER: Duration = Duration::from_secs(1);
/// The divisor that lowers the limit on a reader's backlog while the workers' disks are short of space. For
/// the archive, it applies only while uploads fail. Deletions go on and are spooled too, and they must not
/// use up the reserve that they need.
pub(super) const SHORT_BACKLOG_PARTS: u64 = 64;
/// The number of attempts to read the cluster's id from the first shard's spool. Several are needed because,
/// after a resharding, the first shard may be served a little later than the others.
const CLUSTER_ID_ATTEMPTS: usize = 50;

/// The spool's stored table of contents: which frames belong to it, and how far they are uploaded and
/// deleted. A successor continues from it.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Index {
    /// The cluster's random id, which its archive records in [`crate::objects::ArchiveIdentity`]. Only the id in the
    /// index of the unsharded spool counts.
    pub(super) id: u64,
    /// The number of the *run* to which the spool's frames belong, or 0 before the first. A run is a stretch of
    /// archived writes without a gap.
    pub(super) run: u64,
    pub(super) run_id: u64,
    pub(super) began: UnixMillis,
    /// Whether the archive's present run has every write so far. If not, the next run begins once the backlog
    /// is uploaded.
    pub(super) is_open: bool,
    /// The transaction log's position (tenure and batch number) of the last batch that the spool has taken.
    position: (u64, u64),
    /// The time up to which the run is complete: the frames before `end` hold every change before this time,
    /// and none after it.
    pub(super) until: UnixMillis,
    pub(super) end: Link,
    /// The position up to which the spool's frames are in the archive. It is never past `end`.
    pub(super) uploaded: Link,
    pub(super) uploaded_until: UnixMillis,
    /// The number of the first frame that may still be stored. The keys of all earlier frames are deleted,
    /// and no reader needs them.
    pub(super) deleted: u64,
    /// The total size, in bytes, of the frames that await upload: those from `uploaded` to `end`.
    pub(super) backlog_bytes: u64,
    /// The number of the period (the time between two reshardings) in which the index was written, or `None`
    /// for period 0. It is needed because later periods use the same keys again.
    #[serde(skip_serializing_if = "Option::is_none")]
    period: Option<u64>,
    /// The position at which the run starts, if the run has every change since its period began. It is copied
    /// to [`crate::objects::Head`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<Link>,
    /// The number of the ring configuration in which the log was closed for a resharding, if it was. It is
    /// copied to the archive's head, but not stored with the index: if the resharding fails, a successor
    /// continues the run.
    #[serde(skip)]
    pub(super) closed_in: Option<u64>,
    /// The spool's end as second sites see it. It is present once a second site has read the spool in this
    /// period. Release 0.5 drops this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tail: Option<Tail>,
    /// The number of the frame from which a successor looks for [thin frames](crate::thin). No reader needs a thin one
    /// before it, or any if it is `None`. Release 0.6 drops this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) thin_from: Option<u64>,
    /// The last value of `replace-original` that the archive's track has carried out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) obeyed: Option<u64>,
    /// The time up to which expiries are final: no later frame renews a key that has expired by then. It is
    /// the last [`Taken::horizon`].
    #[serde(skip)]
    pub(super) horizon: UnixMillis,
}

/// The size and the consequences of the frames that one call of [`Shipper::append`] has stored, and that the
/// index does not name yet.
#[derive(Default)]
struct Appended {
    /// The size of the whole frames, in bytes.
    bytes: u64,
    /// The value of `bytes` up to which frames may be stored thin.
    thin_bytes_max: u64,
    /// The numbers and the stored forms of the frames that have yet to be put.
    unsent: Vec<(u64, Bytes)>,
    /// The frames that are stored thin, each with the first batch of the log that it needs.
    thin: Vec<(Frame, Position)>,
    /// The reason why the archive's run has to end before the appended frames, if it must. Only second sites
    /// will read those frames then.
    archive_gap: Option<&'static str>,
}

impl Appended {
    fn add(&mut self, framed: Framed) {
        self.bytes += framed.frame.bytes.len() as u64;
        let thin = if self.bytes <= self.thin_bytes_max { framed.thin() } else { None };
        let Framed { frame, .. } = framed;
        match thin {
            Some((bytes, needs)) => {
                self.unsent.push((frame.start.number, bytes));
                self.thin.push((frame, needs));
            }
            None => self.unsent.push((frame.start.number, frame.bytes)),
        }
    }

    /// Whether the unsent frames are as many as are put at once.
    fn is_full(&self) -> bool {
        self.unsent.len() >= SMALL_FRAMES_AT_ONCE
            || self.unsent.iter().map(|(_, bytes)| bytes.len()).sum::<usize>()
                >= FRAMES_AT_ONCE * DATA_BYTES_MAX
    }

    /// Notes that the archive's run must end before the appended frames. Fails with `reason` if no second
    /// site needs the frames either, so that the append stops.
    fn end_run(&mut self, reason: &'static str, has_sites: bool) -> anyhow::Result<()> {
        ensure!(has_sites, reason);
        self.archive_gap.get_or_insert(reason);
        Ok(())
    }
}

impl Index {
    /// Returns the number that the spool's next frame will get. It is past `end` if second sites have read on
    /// during a gap of the archive.
    pub(super) fn next_frame(&self) -> u64 {
        self.tail.map_or(self.end.number, |tail| tail.frame)
    }

    pub(super) fn awaits_upload(&self, frame: u64) -> bool {
        (self.uploaded.number..self.end.number).contains(&frame)
    }

    /// Whether a reader has yet to pass this frame. `oldest_frame` is the first one that a second site needs.
    pub(super) fn is_needed(&self, frame: u64, oldest_frame: Option<u64>) -> bool {
        self.awaits_upload(frame) || oldest_frame.is_some_and(|oldest| oldest <= frame)
    }

    /// Returns the index with which a new period begins: it has no run, and keeps the cluster's id and the
    /// numbering of frames. Frames that are left over are deleted after the next upload.
    fn for_period(self, period: Option<u64>) -> Self {
        let (Self { id, deleted, obeyed, .. }, end) = (self, Link { number: self.next_frame(), ..self.end });
        Self {
            id,
            period,
            end,
            uploaded: end,
            deleted,
            obeyed,
            uploaded_until: UnixMillis::now(),
            ..Self::default()
        }
    }

    /// Returns the index with which the archive's next run begins at the time `began`. All frames of the
    /// previous run must have been uploaded.
    fn next_run(self, began: UnixMillis) -> Self {
        let (run, run_id, end) =
            (self.run + 1, rand::random(), Link { number: self.next_frame(), hash: rand::random() });
        Self { run, run_id, began, is_open: true, until: began, end, uploaded: end, origin: None, ..self }
    }
}

fn pair(Position { tenure, batch }: Position) -> (u64, u64) {
    (tenure, batch)
}

/// Returns `None` unless these bytes are an intact whole frame with this number.
fn whole_frame(number: u64, mut bytes: Bytes) -> Option<Frame> {
    Frame::split(&mut bytes).ok().filter(|frame| frame.start.number == number)
}

impl Shipper {
    /// Reads a hidden key, and returns `None` if it is absent or damaged. Other errors are retried for as
    /// long as it takes, because without the workers there is no log either.
    async fn get_content(&self, key: Key) -> Option<Content> {
        loop {
            match self.source.get(key.clone()).await {
                Ok(content) => return content,
                Err(OpError::Damaged) => return None,
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
    }

    pub(super) async fn get(&self, key: Key) -> Option<Bytes> {
        let Content::Value { data, .. } = self.get_content(key).await? else { return None };
        Some(data)
    }

    /// Reads a frame of the spool. `None` if it is deleted or damaged, or is thin and no longer held.
    pub(super) async fn stored_frame(&self, number: u64) -> Option<Frame> {
        let held = self.held.lock().frame(number);
        match held {
            Some(frame) => Some(frame),
            None => whole_frame(number, self.get(self.names.spool(number)).await?),
        }
    }

    /// Reads the fingerprint of a frame of the spool, be it whole or thin. `None` if it is deleted or damaged.
    pub(super) async fn stored_fingerprint(&self, number: u64) -> Option<Fingerprint> {
        let bytes = self.get(self.names.spool(number)).await?;
        let thin_end = ThinFrame::decode(number, &bytes).map(|thin| thin.end);
        thin_end.or_else(|| Some(whole_frame(number, bytes)?.end)).map(Fingerprint::ending_at)
    }

    /// Stores `bytes` under one of the spool's keys, or deletes the key if `bytes` is `None`. Retries until
    /// the workers have accepted the write.
    pub(super) async fn put(&self, key: Key, bytes: Option<Bytes>) {
        let content = bytes.map_or(Content::Tombstone, |bytes| Content::string(bytes, None));
        while self.source.put(key.clone(), content.clone()).await.is_err() {
            sleep(RETRY_AFTER).await;
        }
    }

    /// Reads a spool's index from the workers, or creates one with a new cluster id if it is missing or
    /// damaged. An index from another period loses its run, since other logs may have had writes in between.
    async fn load_index(&self, names: Names) -> Index {
        let period = Some(self.tenure.track.period).filter(|period| *period > 0);
        let stored = self.get(names.spool(INDEX)).await.and_then(|bytes| {
            let decoded = objects::decode::<Index>(INDEX_TITLE, &bytes);
            decoded.inspect_err(|error| tracing::error!(%error, "the cluster needs a new archive")).ok()
        });
        match stored {
            Some(index) if index.period == period => index,
            Some(index) => index.for_period(period),
            None => Index { id: rand::random(), ..Index::default() }.for_period(period),
        }
    }

    pub(super) async fn read_cluster_id(&self) -> anyhow::Result<u64> {
        if self.names == Names::UNSHARDED {
            return Ok(self.index().await.id);
        }
        let mut found = Ok(None);
        for _ in 0..CLUSTER_ID_ATTEMPTS {
            found = self.source.get_anywhere(Names::UNSHARDED.spool(INDEX)).await;
            if let Ok(Some(content)) = &found {
                return Ok(objects::decode::<Index>(INDEX_TITLE, content.inline_data())?.id);
            }
            sleep(RETRY_AFTER).await;
        }
        found.context("asking the workers for the cluster's id")?;
        bail!("the frontend of the first shard does not have the setting `archive`")
    }

    /// Returns the time in the stored spool index of the shard `names`. The shard saves its index for each
    /// change, so it has spooled none after that time. Returns `None` if the index cannot be read.
    pub(super) async fn last_change(&self, names: Names) -> Option<UnixMillis> {
        let content = self.source.get_anywhere(names.spool(INDEX)).await.ok()??;
        Some(objects::decode::<Index>(INDEX_TITLE, content.inline_data()).ok()?.until)
    }

    /// Locks the spool's index. The first call loads it from the workers, begins this tenure's epoch, and
    /// stores the index again.
    pub(super) async fn index(&self) -> MutexGuard<'_, Index> {
        let load = || async {
            // This gives the cluster an id if it has none.
            if self.tenure.track.nth == 0 && self.names != Names::UNSHARDED {
                let unsharded = self.load_index(Names::UNSHARDED).await;
                self.put(Names::UNSHARDED.spool(INDEX), Some(objects::encode(&unsharded))).await;
            }
            let mut index = self.load_index(self.names).await;
            self.begin_epoch(&mut index).await;
            // A predecessor's uncertain put must not come back once its frames are overwritten.
            self.save(&index).await;
            self.observed.send_modify(|observed| observed.uploaded_until = Some(index.uploaded_until));
            Mutex::new(index)
        };
        self.index.get_or_init(load).await.lock().await
    }

    pub(super) async fn save(&self, index: &Index) {
        self.put(self.names.spool(INDEX), Some(objects::encode(index))).await;
        self.observed.send_modify(|observed| {
            observed.backlog_bytes = index.backlog_bytes;
            observed.is_dropping = !index.is_open && index.backlog_bytes > 0;
            observed.has_base &= index.is_open;
        });
    }

    pub(super) async fn end_run(&self, index: &mut Index, reason: &str) {
        index.is_open = false;
        self.save(index).await;
        report_gap(reason);
    }

    /// Moves the durable batches from the log to the spool, and returns the index after that.
    pub(super) async fn spool(&self) -> Index {
        let mut index = self.index().await;
        let closed_in = *self.closing_in.lock();
        // Other logs may have writes by now, which no read in this one's partition would show.
        if index.closed_in.is_some() {
            index.closed_in = closed_in;
            return *index;
        }
        let Some(taken) = self.source.take() else { return *index };
        if self.held.lock().is_first_round() {
            // The batches must reach the spool even after a panic. The readers take what is left thin for damaged.
            let _ = AssertUnwindSafe(self.fill_thin_frames(&index, &taken.batches)).catch_unwind().await;
            index.thin_from = None;
        }
        let last = taken.batches.last().map_or(taken.after, |batch| batch.position);
        let (until, has_archive) = (taken.until, self.settings.location.is_some());
        if has_archive && index.run == 0 && index.tail.is_none() && self.has_whole_period(&taken) {
            let first = index.next_run(taken.batches.first().map_or(until, |batch| batch.time));
            *index = Index { origin: Some(first.end), position: pair(taken.after), ..first };
            self.save(&index).await;
        }
        if index.is_open && !has_archive {
            self.end_run(&mut index, "this frontend does not have the setting `archive`").await;
        }
        let (has_sites, horizon) = (self.readers().await.lock().are_any_kept(), taken.horizon);
        if !has_sites {
            // A successor must not keep a site whose changes are discarded from here on.
            self.change_readers(|_| ()).await;
        }
        if index.is_open || has_sites {
            // The batches cannot be taken again, so no reader may go on after a panic.
            let appended = AssertUnwindSafe(self.append(*index, taken, has_sites)).catch_unwind().await.ok();
            match appended {
                Some(Ok(next)) => *index = next,
                Some(Err(error)) => self.drop_all(&mut index, &error.to_string()).await,
                None => self.drop_all(&mut index, "a panic while changes were added to the backlog").await,
            }
            self.drop_slow_sites(&index).await;
        }
        index.horizon = horizon;
        index.position = index.position.max(pair(last));
        if has_archive && !index.is_open && index.uploaded == index.end {
            *index = index.next_run(until);
            self.save(&index).await;
            self.upkeep_due.notify_one();
        }
        index.closed_in = closed_in;
        self.release_taken(last);
        *index
    }

    /// Handles writes that miss the spool: drops all second sites, and ends the archive's run with a gap.
    async fn drop_all(&self, index: &mut Index, reason: &str) {
        if !mutants::on(Mutant::SpoolGapUnnoticed) {
            self.change_readers(|readers| readers.drop_all(reason)).await;
        }
        if index.is_open {
            self.end_run(index, reason).await;
        }
    }

    /// Deletes the frames that the archive and all second sites have passed.
    pub(super) async fn trim(&self) {
        let (index, (needed, unhashed)) = {
            let index = self.index().await;
            // A successor must not believe that a site is still at a deleted frame.
            let sites = self.change_readers(|readers| (readers.oldest_frame(), readers.unhashed())).await;
            self.release_passed(&index, sites.0);
            (*index, sites)
        };
        for (identity, first) in unhashed {
            self.keep_hashes(&identity, first..index.next_frame()).await;
        }
        let passed = needed.filter(|_| !mutants::on(Mutant::TrimUnread)).unwrap_or(index.next_frame());
        // During a gap, the archive still needs its backlog, and none of the frames behind that.
        let (before, behind) = match index.tail {
            _ if index.uploaded == index.end => (index.deleted..passed, 0..0),
            tail => (
                index.deleted..passed.min(index.uploaded.number),
                tail.map_or(0..0, |tail| tail.deleted.max(index.end.number)..passed),
            ),
        };
        let delete = |number| self.put(self.names.spool(number), None);
        stream::iter(before.clone().chain(behind.clone())).for_each_concurrent(DELETED_AT_ONCE, delete).await;
        let mut latest = self.index().await;
        latest.deleted = latest.deleted.max(before.end);
        // Without second sites, the archive's next save is soon enough.
        if let Some(tail) = latest.tail.as_mut().filter(|_| !(before.is_empty() && behind.is_empty())) {
            tail.deleted = tail.deleted.max(behind.end);
            self.save(&latest).await;
        }
    }

    /// Whether the transaction log still has every write since the last resharding. The tenures of a period
    /// have at least the period's number, so a trimmed batch or a predecessor without the archive would have
    /// left a later position in `taken.after`.
    fn has_whole_period(&self, taken: &Taken) -> bool {
        let period = self.tenure.track.period;
        self.tenure.begins_period || period > 0 && taken.after <= Position { tenure: period, batch: 0 }
    }

    /// Packs the taken batches into frames and stores them, and then stores the index that adds all of them
    /// to the spool. Returns the new index. An error means a gap for all readers.
    async fn append(&self, mut index: Index, taken: Taken, has_sites: bool) -> anyhow::Result<Index> {
        let Taken { after, mut batches, until, .. } = taken;
        ensure!(pair(after) <= index.position, "a frontend without the archive was active");
        let mut appended = Appended::default();
        if index.is_open && index.until.0 - until.0 > CLOCK_STEP_MAX_MS {
            appended.end_run("the clock was set back", has_sites)?;
        }
        batches.retain(|batch| pair(batch.position) > index.position);
        if batches.is_empty() && appended.archive_gap.is_none() {
            // A successor may have taken writes meanwhile, unless this read succeeds.
            self.get(self.names.spool(INDEX)).await;
            return Ok(if index.is_open { Index { until: until.max(index.until), ..index } } else { index });
        }
        // The chain of hashes goes on for second sites while the archive has no run.
        let hash = index.tail.filter(|_| !index.is_open).map_or(index.end.hash, |tail| tail.hash);
        let mut framer = ThinFramer::new(Link { number: index.next_frame(), hash });
        appended.thin_bytes_max = self.room_for_thin_frames(&index).await;
        let mut time = index.until;
        for batch in batches {
            (index.position, time) = (pair(batch.position), batch.time.max(time));
            let mut begins_batch = true;
            for TappedChange { key, redo, is_logged } in batch.changes {
                let mut pieces = Pieces::new(&key, Some(self.with_bytes(redo).await?), time);
                while let Some(mut record) = self.next_piece(&mut pieces).await? {
                    record.begins_batch = std::mem::take(&mut begins_batch) && has_sites;
                    let Some(framed) = framer.push(record, is_logged.then_some(batch.position)) else {
                        continue;
                    };
                    appended.add(framed);
                    match appended.is_full() {
                        true => self.put_frames(&index, &mut appended, has_sites).await?,
                        false => tokio::task::yield_now().await,
                    }
                }
            }
        }
        time = until.max(time);
        if let Some(framed) = framer.close(time) {
            appended.add(framed);
        }
        self.put_frames(&index, &mut appended, has_sites).await?;
        let end = framer.end();
        let first_thin = appended.thin.first().map(|(frame, _)| frame.start.number);
        index.thin_from = self.held.lock().first().or(first_thin);
        if let Some(tail) = &mut index.tail {
            (tail.frame, tail.hash) = (end.number, end.hash);
            tail.offset += appended.bytes;
        }
        if let Some(reason) = appended.archive_gap {
            self.end_run(&mut index, reason).await;
        } else {
            if index.is_open {
                (index.end, index.until) = (end, time);
                index.backlog_bytes += appended.bytes;
            }
            self.save(&index).await;
        }
        self.held.lock().add(appended.thin);
        Ok(index)
    }

    pub(super) async fn with_bytes(&self, redo: Redo) -> anyhow::Result<Redo> {
        match redo {
            Redo::Apart { name, expires_at, .. } => {
                Ok(Redo::Put(self.held_value(name).await?.expiring(expires_at)))
            }
            Redo::Put(content) if content.data_len() as u64 > self.settings.backlog_bytes_max => {
                bail!("a new value is larger than `archive-backlog-bytes`")
            }
            redo => Ok(redo),
        }
    }

    /// Reads a logged value through its holder, whose partition may lack a quorum while the log has one.
    async fn held_value(&self, holder: Key) -> anyhow::Result<Content> {
        for _ in 0..PAGE_ATTEMPTS {
            match self.source.get(holder.clone()).await {
                Ok(Some(content)) => return Ok(content),
                Ok(None) | Err(OpError::Damaged) => bail!("an attachment of the transaction log is lost"),
                Err(_) => self.pause_between_attempts().await,
            }
        }
        bail!("an attachment of the transaction log could not be read")
    }

    async fn pause_between_attempts(&self) {
        // An outage of the log's own partition does not count.
        self.get(self.names.spool(INDEX)).await;
        sleep(PAGE_RETRY_AFTER).await;
    }

    async fn next_piece(&self, pieces: &mut Pieces) -> anyhow::Result<Option<Record>> {
        for _ in 0..PAGE_ATTEMPTS {
            if let Ok(record) = pieces.next().await {
                return Ok(record);
            }
            self.pause_between_attempts().await;
        }
        bail!("the pages of a new value could not be read")
    }

    async fn put_frames(
        &self,
        index: &Index,
        appended: &mut Appended,
        has_sites: bool,
    ) -> anyhow::Result<()> {
        let (backlog, max) = (index.backlog_bytes + appended.bytes, self.settings.backlog_bytes_max);
        let is_piling_up =
            self.observed.borrow().upload_error.is_some() && backlog > max / SHORT_BACKLOG_PARTS;
        if index.is_open && backlog > max {
            appended.end_run("the backlog has reached `archive-backlog-bytes`", has_sites)?;
        } else if index.is_open && is_piling_up && self.source.are_disks_short() {
            appended.end_run("the workers' disks have no room for the backlog", has_sites)?;
        }
        let unsent = std::mem::take(&mut appended.unsent);
        join_all(unsent.into_iter().map(|(number, bytes)| self.put(self.names.spool(number), Some(bytes))))
            .await;
        self.show_progress();
        Ok(())
    }

    /// Tells a checkpoint that waits for the spool that it is not stuck. This releases nothing.
    pub(super) fn show_progress(&self) {
        self.source.release(Position::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::assert_stored_as;

    /// Pins the key and the stored form of the spool's index. A release that cannot find or read its
    /// predecessor's index needs a new archive.
    #[test]
    fn the_index_keeps_its_stored_form() {
        let index = Index {
            id: u64::MAX,
            run: 2,
            run_id: 3,
            began: UnixMillis(4),
            is_open: true,
            position: (5, 6),
            until: UnixMillis(7),
            end: Link { number: 8, hash: u128::MAX },
            uploaded: Link { number: 9, hash: 10 },
            uploaded_until: UnixMillis(11),
            deleted: 12,
            backlog_bytes: 13,
            ..Index::default()
        };
        let stored = concat!(
            r#"{"id":18446744073709551615,"run":2,"run_id":3,"began":4,"is_open":true,"position":[5,6],"#,
            r#""until":7,"end":{"number":8,"hash":340282366920938463463374607431768211455},"#,
            r#""uploaded":{"number":9,"hash":10},"uploaded_until":11,"deleted":12,"backlog_bytes":13}"#,
        );
        assert_stored_as(&index, stored);
        let index = Index { period: Some(14), origin: Some(Link::default()), closed_in: Some(15), ..index };
        assert_stored_as(&index, &stored.replace("13}", r#"13,"period":14,"origin":{"number":0,"hash":0}}"#));
        let tail = Some(Tail { epoch: 16, frame: 17, offset: 18, deleted: 19, hash: 20 });
        let index = Index { period: None, origin: None, tail, ..index };
        let tail = r#"13,"tail":{"epoch":16,"frame":17,"offset":18,"deleted":19,"hash":20}}"#;
        let stored = stored.replace("13}", tail);
        assert_stored_as(&index, &stored);
        let thin = Index { thin_from: Some(21), ..index };
        assert_stored_as(&thin, &stored.replace("20}}", r#"20},"thin_from":21}"#));
        let obeyed = Index { obeyed: Some(22), ..index };
        assert_stored_as(&obeyed, &stored.replace("20}}", r#"20},"obeyed":22}"#));
        let without_hash: Index = serde_json::from_str(&stored.replace(r#","hash":20"#, "")).unwrap();
        assert_eq!(without_hash.next_frame(), 17);
        assert_eq!(Names::UNSHARDED.spool(INDEX).as_bytes(), b"{t10790}spool.index");
    }
}
