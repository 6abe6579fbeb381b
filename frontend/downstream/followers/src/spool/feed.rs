//! Turns the spool and the pages of a copy into the frames for one second site.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use prost::Message;
use tercet_archive::shipper::{
    Change, Cursor, Fingerprint, Mark, ReaderStatus, Shipper, SpoolEnd, SpoolReader, Unreadable,
};
use tercet_changes::ChangeStep;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, Database, Key, KeyHash, PartitionId, Row, RowId, UnixMillis};
use tercet_coordinator::status::describe_key;
use tercet_coordinator::{Accuracy, Coordinator, with_pages};
use tercet_core::transactions::names::{self, Names};
use tercet_core::transactions::record::Redo;
use tercet_proto::frontends::site_frame::Kind;
use tercet_proto::frontends::{
    CopyPlace, FollowerMoment, Sibling, SiteFrame, SpoolFingerprint, SpoolMark, SpoolPlace,
};
use tercet_runner::rows::save_if_intact;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::layout::Layout;
use super::link::{Sent, SiteLink};
use super::pages::{self, Page, Pages};
use super::{End, SiteRequest, add_reader, move_to, sent_fingerprint};
use crate::dialect::{CHUNK_BYTES, command};
use crate::feed::{FollowerSender, Stop};
use crate::lineage::{self, Admission, keeps_data};
use crate::site::{Site, new_cursor};
use crate::stream::RETRY_AFTER;
use crate::wire::{self, KeyStep};

/// The pause between two rounds of reading the spool for a second site. Writes gather meanwhile, and are sent
/// together.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The longer pause between two rounds of reading the spool for a second site, which applies while the source is
/// busy: see [`pause_after`].
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(250);
const BUSY_BYTES: usize = 4 * 1024;
/// The time after its last acknowledgement of a frame for which a second site counts as being fed.
const ACTIVE_WITHIN: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// A frontend that cannot reach the spool for this long sends the importer away, since it may have a successor.
const SPOOL_TIMEOUT: Duration = Duration::from_secs(10);
/// The most frames that are not acknowledged. Further changes wait in the spool, and then share a frame.
const FRAMES_IN_FLIGHT_MAX: usize = 4;
/// The approximate limit on the number of the spool's frames that one frame for the site covers. It lets the spool
/// keep the hashes of all frames in flight if it drops the site.
const SPOOL_FRAMES_MAX: u64 = 32;

const DAMAGED_LAYOUT: Unreadable = Unreadable("the table of databases in the backlog is damaged");

/// Returns for how long writes gather after a round that ends with `step_bytes` to send, and has read `spool_bytes`.
/// A round costs the source two commits at each replica whatever its size, so a busy source makes fewer. Large rounds
/// gain nothing by that, and would bring the site closer to the limit of its backlog.
fn pause_after(step_bytes: usize, spool_bytes: u64) -> Duration {
    let is_busy = step_bytes >= BUSY_BYTES && spool_bytes < CHUNK_BYTES as u64;
    if is_busy { BUSY_POLL_INTERVAL } else { POLL_INTERVAL }
}

fn cursor_of(place: &SpoolPlace) -> Cursor {
    Cursor { stream: place.stream, frame: place.frame, offset: place.offset, record: place.record }
}

fn mark_of(SpoolMark { epoch, offset, .. }: SpoolMark) -> Mark {
    Mark { epoch, offset }
}

fn fingerprint_of(mark: SpoolMark) -> Option<Fingerprint> {
    mark.fingerprint.map(|SpoolFingerprint { frame, hash }| Fingerprint { frame, hash })
}

/// Whether the copy that a site is loading, if it is loading one, consists of this cluster's frames so far. The mark of
/// the site's visible data says nothing about that.
async fn is_own_copy(spool: &Shipper, identity: &str, place: &SpoolPlace) -> bool {
    let fingerprint = place.mark.filter(|_| place.copy.is_some()).and_then(fingerprint_of);
    let Some(fingerprint) = fingerprint else { return true };
    // No frame that a kept site has yet to acknowledge is deleted.
    spool.has_frame(fingerprint).await.unwrap_or_else(|| spool.is_kept(identity))
}

fn copy_place(RowId { partition, hash }: RowId) -> CopyPlace {
    CopyPlace { partition: partition.get().into(), hash: hash.0.to_vec().into(), ..CopyPlace::default() }
}

pub(super) struct Feed<'a> {
    own: &'a Site,
    link: &'a SiteLink,
    /// The sending end of the importer's connection. It is locked for each whole command, so that commands do not
    /// interleave.
    sender: &'a Mutex<&'a FollowerSender>,
    reading: SpoolReader,
    /// The spool's end when it was last refreshed.
    end: SpoolEnd,
    /// The source's databases at the cursor of `reading`.
    layout: Layout,
    /// The encoded steps that have not been sent yet. `place` is the site's place in the spool once it has them.
    steps: Vec<u8>,
    place: SpoolPlace,
    /// The number of the spool's frame in the place that was last sent.
    sent_frame: u64,
    /// The site's cursor after the last frame.
    cursor: String,
    /// The mark of the data that the site's clients see while a copy loads.
    visible_mark: Option<SpoolMark>,
    /// Whether the site has data that no operator has given up.
    has_data: bool,
    /// This cluster's identity, and those of its own sources.
    upstream: Vec<String>,
    /// The reader of the pages of the copy. It is present while a copy is under way, that is, while `place.copy` is
    /// set.
    pages: Option<Pages>,
    /// The latest time up to which the site has every write once it has applied `steps`, and the replication offset
    /// at that time.
    reached: (UnixMillis, u64),
    /// The size of the largest frame that the site accepts, or 0 if it does not say.
    frame_bytes_max: u64,
    /// The last known size of this cluster's data, by which a full site judges whether catching up makes room.
    data_bytes: u64,
}

impl<'a> Feed<'a> {
    /// Admits the site, and sends the frame with which it turns to this source, if it needs one.
    pub(super) async fn begin(
        own: &'a Site,
        link: &'a SiteLink,
        SiteRequest { hello, page_keys_max, .. }: SiteRequest,
        sender: &'a Mutex<&'a FollowerSender>,
        admitted: impl FnOnce(bool),
    ) -> Result<Self, End> {
        let (coordinator, spool, site) = (own.coordinator(), &*link.spool, (&*link.identity, &*link.host));
        let (source, held) = (own.describe().await?, hello.progress.clone().unwrap_or_default());
        let claimed = lineage::progress_in(&hello, &source).unwrap_or_default();
        let has_mark = match claimed.mark {
            Some(mark) => {
                // A site has got its own mark under the identity that has stored it, which a recovery changes. What
                // its source has acknowledged proves no frame of a relayed mark: that source may have been forced
                // into another history since.
                let fingerprint = fingerprint_of(mark);
                let is_relayed_frame =
                    hello.source != source.identity && fingerprint != Some(Fingerprint::default());
                let holder = if is_relayed_frame { site.0 } else { claimed.cluster.as_str() };
                spool.has(holder, mark_of(mark), fingerprint).await
            }
            None => false,
        };
        let Admission { mut place, is_returning, mark, moment, is_foreign } =
            lineage::admit(&hello, &source, has_mark).map_err(End::Refused)?;
        // Only a copy brings the keys that were left out, and an operator asks for one by giving the site up.
        let is_kept = spool.stored_sites().await.iter().any(|it| it.identity == site.0 && !it.is_dropped);
        place.take_if(|place| place.lacks_keys && is_returning && !is_kept);
        if let Some(wanted) = &place {
            let mark = mark_of(wanted.mark.unwrap_or_default());
            if !(is_own_copy(spool, site.0, wanted).await
                && spool.open().await.resume(site.0, site.1, cursor_of(wanted), mark).await)
            {
                // Another importer may have taken the site further since its hello.
                let is_moving =
                    |it: &ReaderStatus| it.identity == site.0 && !it.is_dropped && it.silence < ACTIVE_WITHIN;
                if is_returning && spool.sites().iter().any(is_moving) {
                    return Err(Stop::Stream("the site has moved on; another importer may be running").into());
                }
                place = None;
            }
        }
        let needs_copy = place.is_none();
        let place = match place {
            Some(place) => place,
            None => SpoolPlace {
                copy: Some(copy_place(RowId::start_of(PartitionId::MIN))),
                ..add_reader(coordinator, spool, site, &[], false).await?
            },
        };
        tracing::info!(site = link.identity, needs_copy, "a second site has connected");
        admitted(needs_copy);
        let layout = Layout::decode(&place.numbering, &place.retired, coordinator.databases());
        // A site that brings a moment from another source has data, all of which this source has by now.
        let visible_mark = mark.or(moment.and(place.mark));
        if let Some(mark) = visible_mark {
            spool.confirm(site.0, mark.offset).await;
        }
        let mut feed = Self {
            own,
            link,
            sender,
            reading: SpoolReader::new(cursor_of(&place)),
            end: spool.refresh().await,
            layout: layout.ok_or_else(|| End::Refused("the site's place is damaged".to_owned()))?,
            steps: Vec::new(),
            sent_frame: place.frame,
            place,
            cursor: held.cursor,
            visible_mark,
            has_data: visible_mark.is_some() || is_returning && held.moment.is_some(),
            upstream: [vec![source.identity], source.progress.unwrap_or_default().upstream].concat(),
            pages: None,
            reached: (
                held.moment
                    .filter(|_| is_returning && !needs_copy)
                    .map_or_else(UnixMillis::now, |it| UnixMillis(it.time_ms)),
                0,
            ),
            frame_bytes_max: hello.frame_bytes_max,
            data_bytes: u64::MAX,
        };
        if needs_copy {
            feed.send("BEGIN", SiteFrame { kind: Kind::Begin.into(), is_foreign, ..SiteFrame::default() })
                .await?;
        } else if !is_returning {
            feed.send("WRITES", SiteFrame { kind: Kind::Switch.into(), moment, ..SiteFrame::default() })
                .await?;
        }
        feed.resume_copy(page_keys_max).await?;
        Ok(feed)
    }

    /// Prepares the pages that the site lacks, if it lacks any.
    async fn resume_copy(&mut self, page_keys_max: usize) -> Result<(), End> {
        let Some(copy) = &mut self.place.copy else { return Ok(()) };
        let partition = copy.partition.try_into().ok().and_then(PartitionId::new);
        let from = partition.zip(copy.hash[..].try_into().ok());
        let (partition, hash) = from.ok_or_else(|| End::Refused("the site's place is damaged".to_owned()))?;
        let database = copy.partial_database.try_into().ok().and_then(Database::new);
        if let Some(Ok(key)) =
            database.zip(copy.partial_key.take()).map(|(database, name)| Key::new(database, name))
        {
            wire::push_key(&mut self.steps, &key, KeyStep::Delete);
        }
        self.link.spool.checkpoint().await?;
        let from = RowId { partition, hash: KeyHash(hash) };
        self.pages = Some(Pages::new(self.own.coordinator(), from, page_keys_max));
        Ok(())
    }

    pub(super) async fn run(&mut self) -> Result<Infallible, End> {
        let (mut heartbeat_due, mut last_sent) = (Instant::now(), FollowerMoment::default());
        loop {
            let (mut wants_promotion, mut wants_end) = (false, false);
            let is_complete = self.pages.is_none();
            self.link.heard.send_if_modified(|heard| {
                wants_promotion = std::mem::take(&mut heard.wants_promotion);
                wants_end = is_complete && std::mem::take(&mut heard.wants_end);
                false
            });
            if wants_promotion {
                self.own.choose_heir(&self.link.identity).await?;
            }
            let page = self.next_page().await;
            let offset = self.own.coordinator().hub().replication_offset().get();
            let moment = timeout(SPOOL_TIMEOUT, self.refresh()).await;
            let moment = moment.map_err(|_| {
                Stop::Stream("this frontend cannot reach the backlog, or an earlier write does not end")
            })??;
            let read_before = self.reading.cursor().offset;
            self.send_changes(page).await?;
            let pause =
                pause_after(self.steps.len(), self.reading.cursor().offset.saturating_sub(read_before));
            self.reached = (UnixMillis(moment.time_ms), offset);
            let is_due = heartbeat_due <= Instant::now() || !self.steps.is_empty();
            if self.pages.is_some() {
                if is_due {
                    heartbeat_due = Instant::now() + HEARTBEAT_INTERVAL;
                    let moment =
                        Some(FollowerMoment { horizon_ms: moment.horizon_ms, ..FollowerMoment::default() });
                    self.send("COPY", SiteFrame { kind: Kind::Copy.into(), moment, ..SiteFrame::default() })
                        .await?;
                }
                continue;
            }
            if is_due
                || wants_end
                || (moment.demotion, moment.has_heir) != (last_sent.demotion, last_sent.has_heir)
            {
                (heartbeat_due, last_sent) = (Instant::now() + HEARTBEAT_INTERVAL, moment);
                let name = if moment.is_demoted { "DEMOTED" } else { "WRITES" };
                self.send(name, SiteFrame { moment: Some(moment), ..SiteFrame::default() }).await?;
            }
            if wants_end {
                self.sender.lock().await.send(command(&[b"END"])).await?;
            }
            sleep(pause).await;
        }
    }

    /// The next page of the copy, if one is due and can be read.
    async fn next_page(&mut self) -> Option<Page> {
        let pages = self.pages.as_mut()?;
        let page = pages.next(&self.link.spool, &self.layout).await;
        for key in std::mem::take(&mut pages.damaged) {
            self.omit(&key);
        }
        let page = self.own.coordinator().hub().background().note("copying keys to a second site", page);
        if page.is_none() {
            sleep(RETRY_AFTER).await;
        }
        page.flatten()
    }

    /// Brings the spool up to the present. Returns the moment that a site holds once it has read all of it.
    async fn refresh(&mut self) -> Result<FollowerMoment, End> {
        // A site learns that a demotion has ended only together with the commit that has ended it. Otherwise it could
        // show neither the token nor its source's progress to the site that was promoted.
        let (time, demotion) = loop {
            let (time, before) = (UnixMillis::now(), self.own.demotion().await?);
            if before.is_some() {
                // A demotion does not wait for writes to Tercet's own databases, such as those of functions.
                self.own.coordinator().snapshots().drain().await;
            }
            self.end = self.link.spool.refresh().await;
            let Some(before) = before else { break (time, None) };
            if let Some(after) = self.own.demotion().await?.filter(|after| after.token == before.token) {
                break (time, Some(after));
            }
        };
        if self.end.stream != Some(self.place.stream) || !self.link.spool.is_kept(&self.link.identity) {
            return Err(Stop::Stream("the workers no longer have the changes that the site lacks").into());
        }
        let others = self.link.spool.sites().into_iter().filter(|site| site.identity != self.link.identity);
        let earlier = std::mem::take(&mut self.place.siblings);
        let sibling = |ReaderStatus { identity, confirmed, is_dropped, .. }| {
            let known = earlier.iter().find(|it| it.identity == identity);
            let unconfirmed = known.map_or_default(|it| it.unconfirmed.clone());
            Sibling { identity, confirmed, is_dropped, unconfirmed }
        };
        self.place.siblings = others.map(sibling).collect();
        let horizon_ms = if tercet_common::time::is_disputed() { 0 } else { self.end.horizon.0 };
        let moment = FollowerMoment { time_ms: time.0, horizon_ms, ..FollowerMoment::default() };
        let Some(demotion) = demotion else { return Ok(moment) };
        let (has_heir, is_heir) = (!demotion.heir.is_empty(), demotion.heir == self.link.identity);
        Ok(FollowerMoment { is_demoted: true, demotion: demotion.token, has_heir, is_heir, ..moment })
    }

    /// Reads the spool up to its end, and sends its changes to the site as steps. `page`, a page of the copy, is
    /// inserted where its watermark appears in the spool. The last steps are left unsent in `steps`.
    async fn send_changes(&mut self, mut page: Option<Page>) -> Result<(), End> {
        // A command may hold four values, and a frame has other steps too.
        let bytes_max = 3 * self.own.coordinator().value_bytes_max().max(CHUNK_BYTES);
        let bytes_max = bytes_max.min(self.own.coordinator().hub().memory().site_frame_bytes);
        loop {
            let changes = self.reading.next(&self.link.spool, self.end.frame, bytes_max).await?;
            let Some((key, redo)) = changes.first() else { break };
            let is_watermark = |page: &mut Page| {
                *key == names::watermark()
                    && matches!(redo, Some(Redo::Put(content)) if content.inline_data() == page.watermark)
                    && !mutants::on(Mutant::PageAfterMark)
            };
            if let Some(page) = page.take_if(is_watermark) {
                // The page may end the copy, and the watermark's frame may be the first that was read.
                if let Some(mark) = &mut self.place.mark {
                    mark.fingerprint = Some(sent_fingerprint(self.reading.fingerprint()));
                }
                self.send_page(page).await?;
            }
            let spool_frames = self.place.frame.saturating_sub(self.sent_frame);
            if self.steps.len() >= CHUNK_BYTES || spool_frames >= SPOOL_FRAMES_MAX {
                self.send_steps().await?;
            }
            self.add_changes(changes).await?;
            let cursor = self.reading.cursor();
            let mark = self.link.spool.mark_at(cursor, self.end).await;
            move_to(&mut self.place, cursor, mark, self.reading.fingerprint());
            let reached = self.place.mark.unwrap_or_default();
            self.place.siblings.iter_mut().for_each(|sibling| lineage::remember_for(sibling, reached));
        }
        match page {
            Some(page) if mutants::on(Mutant::PageAfterMark) => self.send_page(page).await,
            Some(_) => Err(Unreadable("the watermark of a page has missed the backlog").into()),
            None => Ok(()),
        }
    }

    /// Adds the steps for whole transactions. A flush or a swap holds its databases until it is durable, so the
    /// keys of its own transaction are the only ones among them that it concerns. They go by the new table.
    async fn add_changes(&mut self, changes: Vec<Change>) -> Result<(), End> {
        let (mut numbering, mut retired) = (self.place.numbering.clone(), self.place.retired.clone());
        for (key, redo) in changes.iter().filter(|(key, _)| key.database() == Database::TRANSACTIONS) {
            for (name, text) in
                [(Names::UNSHARDED.numbering(), &mut numbering), (Names::UNSHARDED.retired(), &mut retired)]
            {
                match redo {
                    _ if *key != name => {}
                    Some(Redo::Put(content)) => *text = content.inline_data().to_vec().into(),
                    _ => return Err(DAMAGED_LAYOUT.into()),
                }
            }
        }
        if (&numbering, &retired) != (&self.place.numbering, &self.place.retired) {
            if !self.steps.is_empty() {
                self.send_steps().await?;
            }
            let next = Layout::decode(&numbering, &retired, self.own.coordinator().databases())
                .ok_or(DAMAGED_LAYOUT)?;
            self.layout.steps_to(&next).iter().for_each(|step| wire::push_step(&mut self.steps, step));
            (self.layout, self.place.numbering, self.place.retired) = (next, numbering, retired);
        }
        let progress = names::progress();
        if let Some((_, redo)) = changes.iter().rfind(|(key, _)| *key == progress) {
            self.place.source_progress = match redo {
                Some(Redo::Put(Content::Value { data, .. })) => data.clone(),
                _ => Default::default(),
            };
        }
        let withheld = self.pages.as_ref().map(|_| pages::documents());
        for (stored, redo) in changes {
            let Some(key) = self.layout.followed_name(stored) else { continue };
            let step = match redo {
                _ if withheld.as_ref().is_some_and(|documents| documents.contains(&key)) => continue,
                Some(Redo::Put(Content::Value { data_type, data, expires_at, is_blessed })) => {
                    KeyStep::Put { data_type, data, expires_at, is_blessed }
                }
                Some(Redo::Edit { edits, expires_at }) => KeyStep::Edit { edits: edits.into(), expires_at },
                Some(Redo::Put(Content::Tombstone)) => KeyStep::Delete,
                _ => {
                    self.omit(&key);
                    KeyStep::Delete
                }
            };
            wire::push_key(&mut self.steps, &key, step);
        }
        Ok(())
    }

    /// Adds a page, and sends all but its last steps.
    async fn send_page(&mut self, Page { keys, next, is_last, time, .. }: Page) -> Result<(), End> {
        if is_last {
            // This is sent even without steps, so no copy that has to be refused gets past it.
            self.send_steps().await?;
            for (key, row) in keys {
                let content = row.map_or(Content::Tombstone, |row| row.content.clone());
                wire::push_step(&mut self.steps, &ChangeStep::Put { key, content });
            }
            (self.place.copy, self.pages) = (None, None);
            let moment = Some(FollowerMoment { time_ms: time.0, ..FollowerMoment::default() });
            return self
                .send("WRITES", SiteFrame { kind: Kind::Finish.into(), moment, ..SiteFrame::default() })
                .await;
        }
        let rows = keys
            .into_iter()
            .filter_map(|(stored, row)| Some((RowId::of(&stored), self.layout.followed_name(stored)?, row?)));
        let (rows, mut at) = (Arc::<[_]>::from_iter(rows), (0, 0));
        while at.0 < rows.len() {
            let (coordinator, part) = (self.own.coordinator().as_stored(), rows.clone());
            let (steps, damaged, end) = with_pages(move || encode(&coordinator, &part, at)).await?;
            self.steps.extend(steps);
            damaged.iter().for_each(|key| self.omit(key));
            at = end;
            if let Some((id, key, _)) = rows.get(at.0) {
                let (partial_key, partial_database) =
                    ((at.1 > 0).then(|| key.bytes()), key.database().get().into());
                self.place.copy = Some(CopyPlace { partial_key, partial_database, ..copy_place(*id) });
                self.send_steps().await?;
            }
        }
        self.place.copy = Some(copy_place(next));
        Ok(())
    }

    /// Reports that the site does not get a damaged key.
    fn omit(&mut self, key: &Key) {
        let key = describe_key(key.database().get().into(), key.as_bytes());
        tracing::warn!(%key, "a second site is not sent a damaged key");
        self.place.lacks_keys = true;
    }

    /// Sends the steps so far, without a moment.
    async fn send_steps(&mut self) -> Result<(), End> {
        match self.place.copy {
            Some(_) => self.send("COPY", SiteFrame { kind: Kind::Copy.into(), ..SiteFrame::default() }).await,
            None => self.send("WRITES", SiteFrame::default()).await,
        }
    }

    /// Completes a frame with the steps so far and the place behind them, and sends it. A copy that would replace the
    /// site's data is refused instead, at the first frame after it has left out a damaged key.
    async fn send(&mut self, name: &str, frame: SiteFrame) -> Result<(), End> {
        if self.place.copy.is_some() && self.place.lacks_keys && self.has_data {
            // The next attempt gets the keys that an operator has repaired meanwhile.
            self.reset().await?;
            return Err(End::Refused(keeps_data(
                "the source has damaged keys, of which this cluster may have the only intact copies",
            )));
        }
        self.sent_frame = self.place.frame;
        if self.place.copy.is_none() {
            self.visible_mark = self.place.mark;
        }
        let sent = Sent {
            cursor: cursor_of(&self.place),
            confirmed: self.visible_mark.map_or(0, |mark| mark.offset),
            is_copying: self.place.copy.is_some(),
            lacks_keys: self.place.lacks_keys,
            time: self.reached.0,
            offset: self.reached.1,
            demotion: frame.moment.filter(|moment| moment.is_demoted).map(|moment| moment.demotion),
        };
        let frame = SiteFrame {
            place: Some(self.place.clone()),
            steps: std::mem::take(&mut self.steps).into(),
            ..frame
        };
        let mut heard = self.link.heard.subscribe();
        heard
            .wait_for(|heard| heard.in_flight.len() < FRAMES_IN_FLIGHT_MAX)
            .await
            .map(drop)
            .map_err(|_| Stop::Gone)?;
        self.link.heard.send_if_modified(|heard| {
            heard.in_flight.push_back(sent);
            false
        });
        self.send_next(name, frame).await
    }

    /// Makes the site forget its place, so that it gets a copy at its next attempt.
    pub(super) async fn reset(&mut self) -> Result<(), End> {
        self.send_next("RESET", SiteFrame { kind: Kind::Reset.into(), ..SiteFrame::default() }).await
    }

    async fn send_next(&mut self, name: &str, frame: SiteFrame) -> Result<(), End> {
        // A frontend that is resumed from an image of its memory may draw the same random cursors again.
        let (from, to) =
            (self.cursor.clone(), format!("{}{:x}", new_cursor(), self.reading.fingerprint().hash));
        self.cursor.clone_from(&to);
        // No frame waits for a count. The frontend has a recent one, except right after a failover.
        if let Some(Ok(counts)) = self.own.coordinator().count(Accuracy::Any).now_or_never() {
            self.data_bytes = counts.values().map(|count| count.bytes).sum();
        }
        let (mark, upstream, source_bytes) =
            (self.visible_mark, self.upstream.clone(), Some(self.data_bytes));
        let frame = SiteFrame { from, to, mark, upstream, source_bytes, ..frame }.encode_to_vec();
        if (1..frame.len() as u64).contains(&self.frame_bytes_max) {
            let needed =
                self.own.coordinator().value_bytes_max().max(CHUNK_BYTES).max(frame.len().div_ceil(3));
            return Err(End::Refused(format!(
                "the source's changes are too large for this cluster; raise the setting `value-bytes-max` to {needed} \
                 on all its frontends, and start the import again"
            )));
        }
        Ok(self.sender.lock().await.send(command(&[name.as_bytes(), &frame])).await?)
    }
}

/// A position in a page of a copy: the index of a row, and the index of an element in its value.
type PagePlace = (usize, usize);

/// Encodes about one chunk of a page, on a thread that may wait for pages. Also returns the damaged keys, and where
/// the next chunk begins.
fn encode(
    coordinator: &Coordinator,
    rows: &[(RowId, Key, Arc<Row>)],
    mut at: PagePlace,
) -> (Vec<u8>, Vec<Key>, PagePlace) {
    let (mut out, mut damaged) = (Vec::new(), Vec::new());
    while let Some((_, key, row)) = rows.get(at.0).filter(|_| out.len() < CHUNK_BYTES) {
        let start = out.len();
        let rest = save_if_intact(coordinator, row, |entry| wire::push_part(&mut out, key, &entry, at.1));
        if !matches!(rest, Ok(Some(_))) {
            out.truncate(start);
            wire::push_key(&mut out, key, KeyStep::Delete);
            damaged.push(key.clone());
        }
        at = rest.ok().flatten().flatten().map_or((at.0 + 1, 0), |element| (at.0, element));
    }
    (out, damaged, at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rounds_of_medium_size_are_followed_by_the_long_pause() {
        let pauses = [(0, 0), (200, 300), (20_000, 9_000), (20_000, 5_000_000)]
            .map(|(steps, read)| pause_after(steps, read));
        assert_eq!(pauses, [POLL_INTERVAL, POLL_INTERVAL, BUSY_POLL_INTERVAL, POLL_INTERVAL]);
    }
}
