//! Uploads the spool's frames to the archive as log objects, and then writes the head that says how far the
//! run has come. Each upload first [checks](super::claim) that the archive is this store's.

use anyhow::bail;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tercet_common::UnixMillis;
use tercet_monitoring::metrics::ARCHIVE_UPLOADED;

use super::Shipper;
use super::claim::{Overtaken, Permit};
use super::spool::{FRAMES_AT_ONCE, Index};
use super::upkeep::weight;
use crate::frame::Frame;
use crate::objects::{self, Head, LogObject, OBJECT_BYTES, OWNER, head_name};
use crate::store::Store;

/// The time, in milliseconds, for which uploads go on after the last change in any shard. It lets an idle
/// shard keep step with one that has steady writes.
const QUIET_AFTER_MS: i64 = 4_000;

/// Uploads `frames` as one object called `name`, and returns the object's size in bytes.
pub(super) async fn put_frames(store: &Store, name: &str, frames: Vec<Frame>) -> anyhow::Result<u64> {
    let pieces: Vec<Bytes> = frames.into_iter().map(|frame| frame.bytes).collect();
    let size = pieces.iter().map(|piece| piece.len() as u64).sum();
    store.put(name, pieces).await?;
    ARCHIVE_UPLOADED.counter(&[]).increment(size);
    Ok(size)
}

impl Shipper {
    /// Uploads the spool and a new head, unless the last head and claim are recent and no shard has changed since.
    /// Changes in other shards count because they can be restored only up to this shard's head. Call it only
    /// if the last upload has succeeded.
    pub(crate) async fn upload_unless_quiet(&self) -> anyhow::Result<()> {
        let (index, interval) = (self.spool().await, self.store().await?.quiet_interval());
        let is_recent = |age_ms: i64| (0..interval.as_millis() as i64).contains(&age_ms);
        let (uploaded, claimed_at) = (index.uploaded_until.0, self.observed.borrow().claimed_at);
        if index.uploaded == index.end
            && is_recent(index.until.0 - uploaded)
            && claimed_at.is_none_or(|at| is_recent(UnixMillis::now().0 - at.0))
        {
            let changes =
                join_all(self.tenure.track.siblings().map(|track| self.last_change(track.names()))).await;
            if changes.iter().all(|at| at.is_some_and(|at| at.0 < uploaded - QUIET_AFTER_MS)) {
                self.observed.send_modify(|observed| observed.quiet_until = Some(index.until));
                return Ok(());
            }
        }
        self.upload_up_to(index).await
    }

    /// Spools the log's durable batches, uploads all frames that the archive lacks, and writes a new head.
    pub(crate) async fn upload(&self) -> anyhow::Result<()> {
        self.upload_up_to(self.spool().await).await
    }

    /// Gets the permit for an upload, and renews the claim. A store that replaces its original first begins a new run,
    /// unless it can continue the archive's.
    async fn begin_upload(&self, index: &mut Index) -> anyhow::Result<Permit> {
        let mut permit = self.permit(index).await;
        if let Some(Overtaken(newest)) = permit.as_ref().err().and_then(anyhow::Error::downcast_ref) {
            let mut latest = self.index().await;
            latest.run = latest.run.max(*newest);
            self.give_up_backlog(&mut latest, "this store has replaced one with other writes").await;
            drop(latest);
            *index = self.spool().await;
            permit = self.permit(index).await;
        }
        let permit = permit?;
        if let Some(renewed) = &permit.renewed {
            self.store().await?.put(OWNER, vec![objects::encode(renewed)]).await?;
            if renewed.claim.is_some() && self.is_first_shard() {
                self.observed.send_modify(|observed| observed.claimed_at = Some(UnixMillis::now()));
            }
        }
        self.observed.send_modify(|observed| observed.was_permitted = true);
        Ok(permit)
    }

    /// Ends the run with a gap, without uploading the frames that wait.
    async fn give_up_backlog(&self, index: &mut Index, reason: &str) {
        (index.uploaded, index.backlog_bytes) = (index.end, 0);
        self.end_run(index, reason).await;
        self.release_due.notify_one();
    }

    async fn upload_up_to(&self, mut index: Index) -> anyhow::Result<()> {
        let Permit { store, head, order, .. } = self.begin_upload(&mut index).await?;
        let may_have_hole = head.is_none_or(|head| head.end != index.uploaded);
        while index.uploaded != index.end {
            self.upload_object(&store, &mut index).await?;
        }
        let Index { run_id, began, end, until, origin, .. } = index;
        let head =
            Head { run_id, began, end, until, origin, closed_in: index.closed_in.filter(|_| index.is_open) };
        store.put(&head_name(index.run), vec![objects::encode(&head)]).await?;
        self.observed.send_modify(|observed| {
            (observed.uploaded_until, observed.quiet_until) = (Some(index.until), None)
        });
        if may_have_hole {
            self.upkeep_due.notify_one();
        }
        if order.is_some() {
            // The setting may be left in a file that is copied along with the databases.
            let mut latest = self.index().await;
            latest.obeyed = order;
            self.save(&latest).await;
        }
        self.trim().await;
        // The next save is soon enough for this.
        self.index().await.uploaded_until = index.until;
        self.observed.send_modify(|observed| observed.closed_in = index.closed_in);
        Ok(())
    }

    /// Uploads the next frames of the backlog as one log object, and advances `uploaded` both in the caller's
    /// `index` and in the stored one. A damaged frame ends the run with a gap, once the frames before it are uploaded.
    async fn upload_object(&self, store: &Store, index: &mut Index) -> anyhow::Result<()> {
        let (first, mut frames, mut size) = (index.uploaded.number, Vec::new(), 0);
        let reads = stream::iter(first..index.end.number).map(|number| self.stored_frame(number));
        let mut reads = reads.buffered(FRAMES_AT_ONCE);
        while size < OBJECT_BYTES
            && let Some(frame) = reads.next().await
        {
            let Some(frame) = frame.filter(|frame| frame.start == index.uploaded) else {
                if !frames.is_empty() {
                    break;
                }
                let reason = "a frame on the workers is damaged";
                self.give_up_backlog(&mut *self.index().await, reason).await;
                bail!(reason);
            };
            (index.uploaded, index.uploaded_until, size) = (frame.end, frame.until, size + frame.bytes.len());
            frames.push(frame);
        }
        let object = LogObject { first, last: index.uploaded.number - 1, until: index.uploaded_until };
        let size = put_frames(store, &object.name(index.run), frames).await?;
        let mut latest = self.index().await;
        (latest.uploaded, latest.uploaded_until) = (index.uploaded, object.until);
        latest.backlog_bytes -= size;
        self.save(&latest).await;
        self.release_due.notify_one();
        self.observed.send_modify(|observed| {
            observed.uploaded_until = Some(object.until);
            if let Some(left) = observed.base_due_in {
                observed.base_due_in = left.checked_sub(weight(size));
                if observed.base_due_in.is_none() {
                    self.upkeep_due.notify_one();
                }
            }
        });
        Ok(())
    }
}
