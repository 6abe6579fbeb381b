//! Reads a snapshot page by page, and encodes its keys. SAVE, SYNC and PSYNC all get their bytes from here.

use std::sync::Arc;

use tercet_commands::rdb::file;
use tercet_commands::{Entry, Server};
use tercet_common::{Database, Key, Row};
use tercet_coordinator::api::data_of;
use tercet_coordinator::snapshot::{Page, SnapshotError, media_types};
use tercet_coordinator::{Coordinator, check_loadable, with_pages_within};
use tercet_effects::{Omission, push_to_file};
use tercet_runner::rows::save_if_intact;
use tokio::time::{Instant, sleep};

use crate::dialect::CHUNK_BYTES;
use crate::feed::SILENCE_MAX;
use crate::stream::{Channel, RETRY_AFTER};

/// A snapshot of the coordinator, which is closed when this is dropped.
pub(crate) struct OpenSnapshot {
    pub(crate) coordinator: Coordinator,
    pub(crate) id: String,
}

impl Drop for OpenSnapshot {
    fn drop(&mut self) {
        self.coordinator.snapshots().end(&self.id);
    }
}

/// The form in which keys are encoded.
#[derive(Clone)]
pub(crate) enum Format {
    /// Items of an RDB file, with every type of value. A saved file also has the content types of REST, and no value
    /// that is too large to be loaded whole.
    File { is_saved: bool },
    /// Keys are encoded for a follower, in the dialect of this channel. The channel is told of the keys that its
    /// followers do not get.
    Follower(Arc<Channel>),
}

/// Some keys of a snapshot. A chunk does not depend on the database that an earlier one has selected.
#[derive(Default)]
pub struct Chunk {
    pub bytes: Vec<u8>,
    /// The oldest version of RDB that can hold the chunk's keys. It is meaningful only if the chunk is part of a file.
    pub version: u16,
    /// Whether a key was left out because it is damaged. A file must then fail, since its reader would not notice.
    pub lacks_a_key: bool,
    /// The streams that lack [some entries](Omission::DisputedEntries) in a follower's chunk, with their sizes.
    pub(crate) partial_streams: Vec<(Key, usize)>,
    /// The database that `bytes` have selected last.
    selected: Option<Database>,
}

/// Yields the keys of one snapshot in chunks. Damaged keys are reported and left out.
pub struct SnapshotEncoder {
    snapshot: OpenSnapshot,
    format: Format,
    /// The page that is being encoded.
    page: Option<Arc<Page>>,
    next_page: u64,
    /// The index of the row in `page` with which the next chunk begins.
    place: usize,
}

impl SnapshotEncoder {
    /// Opens a snapshot for an RDB file. A file that `is_saved` by the frontend also has the content types of REST.
    pub async fn for_file(coordinator: &Coordinator, is_saved: bool) -> Result<Self, SnapshotError> {
        let (id, ..) = coordinator.begin_snapshot().await?;
        Ok(Self::new(OpenSnapshot { coordinator: coordinator.clone(), id }, Format::File { is_saved }))
    }

    pub(crate) fn new(snapshot: OpenSnapshot, format: Format) -> Self {
        Self { snapshot, format, page: None, next_page: 0, place: 0 }
    }

    /// The next chunk, or `None` after the last. A value that is too large for a saved file is an error.
    pub async fn next_chunk(&mut self) -> Result<Option<Chunk>, SnapshotError> {
        let OpenSnapshot { coordinator, id } = &self.snapshot;
        let page = loop {
            match &self.page {
                Some(page) if row_at(page, self.place).is_some() => break page.clone(),
                Some(page) if page.is_last => return Ok(None),
                // The next page may need the memory.
                _ => self.page = None,
            }
            let page = retry_through_outage(|| coordinator.snapshot_page(id, self.next_page)).await?;
            (self.page, self.next_page, self.place) = (Some(page), self.next_page + 1, 0);
        };
        let (format, place) = (&self.format, self.place);
        let attempt = || {
            let (coordinator, format, page) = (coordinator.clone(), format.clone(), page.clone());
            let headroom = coordinator.hub().memory().headroom.clone();
            async move {
                Ok(with_pages_within(headroom, move || encode(&coordinator, &format, &page, place)).await?)
            }
        };
        let (chunk, next) = retry_through_outage(attempt).await??;
        self.place = next;
        Ok(Some(chunk))
    }
}

/// Repeats `attempt` while it fails with an operation error, for up to `SILENCE_MAX`. This outlasts a short outage,
/// which is worthwhile because a new snapshot may take long.
async fn retry_through_outage<T, F: Future<Output = Result<T, SnapshotError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, SnapshotError> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(SnapshotError::Op(_)) if began.elapsed() < SILENCE_MAX => {}
            result => return result,
        }
        sleep(RETRY_AFTER).await;
    }
}

fn row_at(page: &Page, row: usize) -> Option<&Row> {
    page.rows.iter().chain(&page.media_types).nth(row).map(Arc::as_ref)
}

/// Encodes one chunk of a page, on a thread that may wait for pages. Also returns where the next chunk begins.
fn encode(
    coordinator: &Coordinator,
    format: &Format,
    page: &Page,
    mut place: usize,
) -> Result<(Chunk, usize), SnapshotError> {
    let mut chunk = Chunk { version: file::VERSION_MIN, ..Chunk::default() };
    while let Some(row) = row_at(page, place).filter(|_| chunk.bytes.len() < CHUNK_BYTES) {
        if let Format::File { is_saved: true } = format {
            // A file has each value in one piece.
            check_loadable(row.content.data_len())?;
        }
        let before = (chunk.bytes.len(), chunk.selected);
        let pushed = save_if_intact(coordinator, row, |entry| {
            // A follower removes no expired element by itself, and no command may ever meet this key.
            if let (Format::Follower(_), Some(next)) = (format, entry.value.next_expiry()) {
                coordinator.hub().fields_expire(&row.key, next, Some(next));
            }
            chunk.push(format, row, &entry)
        })
        .map_err(|_| SnapshotError::Gone("a value was read without its bytes"))?;
        if pushed.is_none() {
            chunk.bytes.truncate(before.0);
            (chunk.selected, chunk.lacks_a_key) = (before.1, true);
            if let Format::Follower(channel) = format {
                channel.omit(&row.key, "damaged keys");
            }
        }
        place += 1;
    }
    Ok((chunk, place))
}

impl Chunk {
    /// Appends a row's value to the chunk.
    fn push(&mut self, format: &Format, row: &Row, entry: &Entry) {
        let key = &row.key;
        // The only hidden keys of a snapshot are the records of content types.
        match (format, key.database().is_hidden()) {
            (Format::File { .. }, false) => {
                self.select(key.database());
                let version = file::push_key(&mut self.bytes, key.as_bytes(), entry);
                self.version = self.version.max(version);
            }
            (Format::File { is_saved: true }, true) => {
                file::push_media_type(&mut self.bytes, &media_types::encode(key, &data_of(row)));
            }
            (Format::File { is_saved: false } | Format::Follower(_), true) => {}
            (Format::Follower(channel), false) => {
                self.select(key.database());
                match push_to_file(&mut self.bytes, key.as_bytes(), entry, channel.features) {
                    Some(Omission::DisputedEntries) => {
                        self.partial_streams.push((key.detached(), entry.value.stored_len()))
                    }
                    Some(omission) => channel.omit(key, omission),
                    None => {}
                }
            }
        }
    }

    fn select(&mut self, database: Database) {
        if self.selected.replace(database) != Some(database) {
            file::push_select(&mut self.bytes, database.get().into());
        }
    }
}
