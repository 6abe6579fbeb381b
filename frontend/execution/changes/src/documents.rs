//! The change queue as a search index reads it: the contents of documents before and after each write. The rules:
//! `docs/protocol/search.md#search`.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hashbrown::HashMap;
use indexmap::IndexMap;
use parking_lot::Mutex;
use tercet_common::{Content, DataType, Database, Key};
use tercet_ring::Partitions;

use super::event::{Change, ChangeStep, Event, WriteOutcome};
use super::log::{Entry, Excerpt, Position};
use super::reader::Reader;
use super::status::IndexStatus;

/// The fixed amount, in bytes, that each change adds to an index's backlog on top of its size. It stands for the
/// work of consuming the change.
const CHANGE_WEIGHT: usize = 4 * 1024;
/// The amount, in bytes, that a paged value adds to an index's backlog, whatever its size. It shares most of its
/// pages with its other versions.
const PAGED_WEIGHT: usize = 64 * 1024;

/// The content of a key, or `None` if that is in doubt.
pub type Image = Option<Content>;

/// The documents of one index: the values of one type under some prefixes of database 0.
pub struct Documents {
    pub(super) shard: Partitions,
    pub(super) prefixes: Vec<Bytes>,
    data_type: DataType,
    /// The state of the index for operators. The index keeps it current.
    pub status: Mutex<IndexStatus>,
}

impl Documents {
    pub fn new(shard: Partitions, prefixes: Vec<Bytes>, data_type: DataType) -> Arc<Self> {
        Arc::new(Self { shard, prefixes, data_type, status: Mutex::default() })
    }

    pub(super) fn covers(&self, key: &Key) -> bool {
        key.database() == Database::ZERO
            && self.prefixes.iter().any(|prefix| key.as_bytes().starts_with(prefix))
    }

    /// The content as the index sees it. A value of another type counts as a tombstone, and one that comes without
    /// its bytes is in doubt.
    pub fn image(&self, content: &Content) -> Image {
        image_of_document(self.document(content))
    }

    /// Returns the content if it may be a document of this index, and otherwise a tombstone. A quarantined value
    /// counts as a document, since it may have been of any type.
    fn document<'a>(&self, content: &'a Content) -> &'a Content {
        let is_document = content.data_type() == Some(self.data_type) || content.is_quarantined();
        if is_document { content } else { &Content::Tombstone }
    }

    /// The entry for the changes of a write to these documents. `None` if there are no changes.
    pub(super) fn entry<'a>(
        &self,
        changes: impl Iterator<Item = Change<'a>>,
        are_keys_read: bool,
    ) -> Option<Entry> {
        let (mut steps, mut replaced, mut weight) = (Vec::new(), Vec::new(), 0);
        let weigh = |content: &Content| if content.is_paged() { PAGED_WEIGHT } else { content.data_len() };
        for Change { key, before, after, .. } in changes {
            let before = self.image(before.map_or(&Content::Tombstone, |row| &row.content));
            let (before, content) = (before.filter(|_| are_keys_read), self.document(after).clone());
            let images = before.iter().chain(content.body().is_none().then_some(&content));
            weight += CHANGE_WEIGHT + key.as_bytes().len() + images.map(weigh).sum::<usize>();
            steps.push(ChangeStep::Put { key: key.clone(), content });
            replaced.push(before);
        }
        (!steps.is_empty()).then(|| Entry {
            event: Event::Write(steps),
            replaced,
            weight,
            outcome: OnceLock::new(),
        })
    }

    /// The entry for an in-doubt write of a document.
    pub(super) fn doubt(key: &Key) -> Entry {
        Entry { weight: CHANGE_WEIGHT + key.as_bytes().len(), ..Entry::new(Event::Doubt(key.clone())) }
    }
}

fn image_of_document(content: &Content) -> Image {
    content.body().is_none().then(|| content.clone())
}

impl Excerpt {
    /// Returns the content that these events have left in each key that they may have changed, or `None` for a key
    /// that is in doubt. The excerpt must come from the reader of an index.
    pub fn after_images(&self) -> Vec<(Key, Image)> {
        let mut images = IndexMap::new();
        for (event, outcome) in self.events().filter(|(_, outcome)| *outcome != WriteOutcome::NotApplied) {
            for (key, content) in documents_of(event) {
                let image = content.filter(|_| outcome == WriteOutcome::Durable).and_then(image_of_document);
                images.insert(key, image);
            }
        }
        images.into_iter().map(|(key, image)| (key.clone(), image)).collect()
    }
}

/// The keys that an event for an index names, each with its new content unless it is in doubt.
fn documents_of(event: &Event) -> impl Iterator<Item = (&Key, Option<&Content>)> {
    let steps = if let Event::Write(steps) = event { &steps[..] } else { &[] };
    let doubt = if let Event::Doubt(key) = event { Some((key, None)) } else { None };
    let puts = steps.iter().filter_map(|step| match step {
        ChangeStep::Put { key, content } => Some((key, Some(content))),
        ChangeStep::Edit { .. } | ChangeStep::Flush(_) | ChangeStep::Swap(..) => None,
    });
    puts.chain(doubt)
}

/// Lets a search read an index's documents as they were when this log was created. It collects the old contents of
/// the keys that the index's unconsumed and later writes replace.
pub struct UndoLog {
    reader: Arc<Reader>,
    start: Position,
    next: Position,
    /// The content at `start` of each key that was written between there and `next`.
    images: HashMap<Key, Image>,
}

impl UndoLog {
    pub fn new(reader: Arc<Reader>) -> Self {
        let start = reader.log.lock().pin();
        Self { reader, start, next: start, images: HashMap::new() }
    }

    /// Returns the old contents of all keys that have been written since the undo log's start. A key that was read
    /// before this call, and is not among them, is unchanged. `None` if that can no longer be told.
    pub fn images(&mut self) -> Option<&HashMap<Key, Image>> {
        let later = self.reader.log.lock().since(self.start, self.next)?;
        for entry in &later.entries {
            for (at, (key, _)) in documents_of(&entry.event).enumerate() {
                let image = entry.replaced.get(at).and_then(Option::as_ref);
                // The write just before a doubt may have been shown the in-doubt version.
                if image.is_none() || !self.images.contains_key(key) {
                    self.images.insert(key.clone(), image.cloned());
                }
            }
        }
        self.next = later.end;
        (!self.reader.closed.is_cancelled()).then_some(&self.images)
    }
}

impl Drop for UndoLog {
    fn drop(&mut self) {
        self.reader.log.lock().unpin(self.start);
    }
}
