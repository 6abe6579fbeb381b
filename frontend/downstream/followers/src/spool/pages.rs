//! Reads the pages of a copy while clients write. The rules: `docs/protocol/followers.md#the-first-copy`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tercet_archive::shipper::Shipper;
use tercet_common::{Content, Database, Key, Row, RowId, UnixMillis};
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Change, CommitError, Coordinator, Need, OpError};
use tercet_core::transactions::names;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};

use super::layout::Layout;

/// The target size of one page of a copy, in bytes. The number of keys in a page is adjusted towards it.
const PAGE_BYTES: usize = 2 * 1024 * 1024;
const FIRST_PAGE_KEYS: usize = 16;

/// One page of the copy for a second site: some keys as they were when a watermark was written to the spool.
pub(super) struct Page {
    /// The random value of the watermark that was written while the page's keys were locked. It shows where the
    /// page belongs among the spool's changes.
    pub(super) watermark: Bytes,
    /// The keys by their stored names, in the order of their listing, each with its version if it has one.
    pub(super) keys: Vec<(Key, Option<Arc<Row>>)>,
    /// The first key of the next page, or of this one if no further keys are listed.
    pub(super) next: RowId,
    /// Whether this is the last page of the copy. Its keys are then the [`documents`].
    pub(super) is_last: bool,
    /// A time such that every write acknowledged by then lies in the spool before the page's watermark.
    pub(super) time: UnixMillis,
}

/// Returns the hidden keys of the function libraries and the search indexes. They come last in a copy, because a
/// second site must not get them before the keys that go with them.
pub(super) fn documents() -> [Key; 2] {
    [names::functions(), names::indexes()]
}

/// Reads all keys once, in the order of the workers' listings.
pub(super) struct Pages {
    /// A coordinator that numbers databases as the workers do, so that a swap does not disturb the order of the keys.
    coordinator: Coordinator,
    /// The keys that are listed and in no page yet.
    listed: VecDeque<Key>,
    /// Where the next listing begins. `None` after the last.
    unlisted: Option<RowId>,
    /// The position up to which the copy has been read, which is the `next` of the last page.
    reached: RowId,
    page_keys: usize,
    page_keys_max: usize,
    /// The keys that were left out because they are damaged. The caller takes them.
    pub(super) damaged: Vec<Key>,
}

impl Pages {
    /// Prepares to read all keys from `from` on. The workers must hold all keys that the site has not got through the
    /// stream.
    pub(super) fn new(coordinator: &Coordinator, from: RowId, page_keys_max: usize) -> Self {
        Self {
            coordinator: coordinator.as_stored(),
            listed: VecDeque::new(),
            unlisted: Some(from),
            reached: from,
            page_keys: FIRST_PAGE_KEYS.min(page_keys_max),
            page_keys_max,
            damaged: Vec::new(),
        }
    }

    /// The next page. It returns `None` after work that has yielded none, so that the stream can go on meanwhile.
    /// After an error it may be called again.
    pub(super) async fn next(&mut self, spool: &Shipper, layout: &Layout) -> Result<Option<Page>, OpError> {
        let backlog = Backlog::of(Partitions::ALL.left_from(self.reached.partition));
        let step = self.coordinator.hub().scheduler().next_step(Job::SiteCopy, 0, || backlog).await;
        if let Some(from) = self.unlisted.filter(|_| self.listed.is_empty()) {
            let (mut keys, next) = spool.list(from, &step).await?;
            // A database that clients get later than `layout` is empty then, so the stream has its keys.
            keys.retain(|key| {
                (!key.database().is_hidden() || key.database() == Database::MEDIA_TYPES)
                    && layout.followed_name(key.clone()).is_some()
            });
            (self.listed, self.unlisted) = (keys.into(), next);
        }
        if self.listed.is_empty() {
            if self.unlisted.is_some() {
                return Ok(None);
            }
            return Ok(self
                .read(documents().into(), Need::Whole)
                .await?
                .ok()
                .map(|page| Page { is_last: true, ..page }));
        }
        let keys = Vec::from_iter(self.listed.iter().take(self.page_keys).cloned());
        let asked = keys.len();
        let read = match self.read(keys, Need::Outline).await {
            Ok(Err(Unfetched(keys))) => self.read(keys, Need::Whole).await,
            read => read,
        };
        let read = read.map(Result::ok);
        let mut page = match read {
            Ok(Some(page)) => page,
            Err(OpError::Damaged) if asked == 1 => {
                self.damaged.extend(self.listed.pop_front());
                return Ok(None);
            }
            failed => {
                self.page_keys = asked.div_ceil(2);
                return failed.or_else(|error| if error == OpError::Damaged { Ok(None) } else { Err(error) });
            }
        };
        self.listed.drain(..page.keys.len());
        self.reached = self.listed.front().map(RowId::of).or(self.unlisted).unwrap_or(self.reached);
        page.next = self.reached;
        let bytes: usize = page.keys.iter().flat_map(|(_, row)| row).map(|row| row.content.data_len()).sum();
        // The short rest of a listing says nothing about the size that suits.
        let taken = if page.keys.len() == asked { self.page_keys } else { page.keys.len() };
        let fitting = page.keys.len().saturating_mul(PAGE_BYTES) / bytes.max(1);
        self.page_keys = fitting.min(2 * taken).clamp(1, self.page_keys_max);
        Ok(Some(page))
    }

    /// Reads one page of the copy: locks `keys`, and writes a watermark to the spool before it frees them. If that
    /// needs bytes which were not fetched, it returns the keys to read whole instead.
    async fn read(&self, keys: Vec<Key>, need: Need) -> Result<Result<Page, Unfetched>, OpError> {
        let (time, locked) = (UnixMillis::now(), keys.iter().cloned().chain([names::watermark()]).collect());
        let transaction = self.coordinator.lock(locked, need, Intent::Upkeep).await?;
        let versions = keys.into_iter().map(|key| {
            let row = transaction.get(&key).cloned();
            (key, row)
        });
        let mut keys = Vec::from_iter(versions);
        if need != Need::Whole {
            let contents = Vec::from_iter(keys.iter().map(|(_, row)| row.as_ref().map(|row| &row.content)));
            let (len, is_unfetched) = extent(&contents);
            keys.truncate(len);
            if is_unfetched {
                return Ok(Err(Unfetched(keys.into_iter().map(|(key, _)| key).collect())));
            }
        }
        let watermark = Bytes::copy_from_slice(&rand::random::<u128>().to_be_bytes());
        let change = (names::watermark(), Change::Write(Content::string(watermark.clone(), None)));
        transaction.commit(vec![change]).await.map_err(CommitError::refusal)?;
        Ok(Ok(Page { watermark, keys, next: self.reached, is_last: false, time }))
    }
}

/// The keys of a page whose bytes have to be fetched.
struct Unfetched(Vec<Key>);

/// Returns how many of these values make the next page, and whether bytes must be fetched for it. Bodies are fetched
/// as long as the page stays within [`PAGE_BYTES`]. A longer one, or a root, has a page of its own.
fn extent(contents: &[Option<&Content>]) -> (usize, bool) {
    let (mut bytes, mut is_unfetched) = (0, false);
    for (nth, content) in contents.iter().enumerate() {
        let Some(content) = content else { continue };
        bytes += content.data_len();
        let has_body = content.body().is_some();
        if content.root().is_some() || (has_body || is_unfetched) && bytes > PAGE_BYTES {
            return if nth == 0 { (1, true) } else { (nth, is_unfetched) };
        }
        is_unfetched |= has_body;
    }
    (contents.len(), is_unfetched)
}

#[cfg(test)]
mod tests {
    use tercet_common::{Body, BodyId, DataType, Incarnation};

    use super::*;

    #[test]
    fn short_bodies_share_a_page_and_a_large_one_has_its_own() {
        let large = |len: usize| {
            let body = Body::new(BodyId::new(Incarnation(1), 1), len as u64);
            Content::Large { data_type: DataType::String, body, expires_at: None, is_blessed: false }
        };
        let (inline, short, long) =
            (Content::string("v", None), large(PAGE_BYTES / 3), large(2 * PAGE_BYTES));
        let [inline, short, long] = [&inline, &short, &long].map(Some);
        assert_eq!(extent(&[inline, None, inline]), (3, false));
        assert_eq!(extent(&[inline, long, inline]), (1, false));
        assert_eq!(extent(&[long, inline]), (1, true));
        assert_eq!(extent(&[short, None, inline, short, long]), (4, true));
        assert_eq!(extent(&[short; 5]), (3, true));
    }
}
