//! Converts the contents of keys into entries for an index, a slice at a time. A text may take sixty times
//! its size in an index, so the work is sliced to let the caller check the memory limit in between.

use std::collections::VecDeque;

use tercet_changes::Image;
use tercet_common::Key;
use tercet_common::pages::catch_damage;
use tercet_coordinator::databases::numbering::NO_EXPIRY;
use tercet_search::{Definition, TooLarge};

use super::state::{Entry, Unknown};
use crate::memory::Memory;
use crate::work::{self, UPKEEP};

/// The size, in bytes, of the documents that are converted for an index in one slice. A slice ends with the
/// document that reaches this size.
const SLICE_BYTES: usize = 2 * 1024 * 1024;

/// A queue of keys with their contents, which [`Self::next_slice`] converts into entries for one index.
pub(crate) struct Intake<'a> {
    definition: &'a Definition,
    /// The size that no index may exceed, in bytes.
    index_bytes_max: usize,
    keys: VecDeque<Key>,
    /// The keys that are not converted yet, each with its content, in the order of `keys`. They are lost if a
    /// conversion fails.
    images: VecDeque<(Key, Image)>,
}

impl<'a> Intake<'a> {
    pub(crate) fn new(definition: &'a Definition, memory: &Memory, images: Vec<(Key, Image)>) -> Self {
        let keys = images.iter().map(|(key, _)| key.clone()).collect();
        Self { definition, index_bytes_max: memory.ceiling(), keys, images: images.into() }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.keys.is_empty()
    }

    /// Converts the next slice of keys into index entries: at least one, unless none is left. Also returns whether
    /// inserting them takes long.
    pub(crate) async fn next_slice(&mut self) -> (Vec<(Key, Entry)>, bool) {
        let (definition, index_bytes_max) = (self.definition.clone(), self.index_bytes_max);
        let state = (std::mem::take(&mut self.images), Vec::<Entry>::new(), 0_usize);
        let made = work::run(&UPKEEP, state, move |(images, entries, bytes)| {
            while *bytes < SLICE_BYTES
                && let Some((key, image)) = images.front()
            {
                let entry = entry(&definition, key, image, index_bytes_max);
                *bytes += memory(&entry);
                entries.push(entry);
                images.pop_front();
            }
        });
        let Ok(((images, entries, _), ())) = made.await else {
            // Without their pages, the keys have to be read again.
            return (self.keys.drain(..).map(|key| (key, Entry::Unknown(Unknown::InDoubt))).collect(), false);
        };
        self.images = images;
        let is_long = work::is_long(entries.iter().map(memory));
        (self.keys.drain(..entries.len()).zip(entries).collect(), is_long)
    }
}

fn memory(entry: &Entry) -> usize {
    if let Entry::Document(document) = entry { document.memory() } else { 0 }
}

/// Converts a key's content into its entry for the index. Expired fields are indexed too, because a running
/// transaction may yet renew them. Each search judges their expiry.
fn entry(definition: &Definition, key: &Key, image: &Image, index_bytes_max: usize) -> Entry {
    let Some(content) = image else { return Entry::Unknown(Unknown::InDoubt) };
    let document = || {
        Ok(work::value_of(content)?.map_or(Ok(None), |value| {
            definition.document_within(
                key.as_bytes(),
                &value,
                content.expires_at(),
                NO_EXPIRY,
                index_bytes_max,
            )
        }))
    };
    match catch_damage(document).flatten() {
        Ok(Ok(document)) => document.map_or(Entry::Absent, Entry::Document),
        Ok(Err(TooLarge)) => Entry::TooLarge,
        Err(_) => Entry::Unknown(Unknown::Damaged),
    }
}

#[cfg(test)]
mod tests {
    use tercet_commands::testing::{Store, words};
    use tercet_common::Content;

    use super::*;
    use crate::catalog::definition_of;

    #[tokio::test]
    async fn a_slice_is_bounded_by_the_size_of_its_converted_documents() {
        let fields = String::from_iter((0..300).map(|nth| format!(" t as t{nth} tag noindex")));
        let definition = definition_of(&words(&format!("i schema{fields}"))).unwrap();
        let mut store = Store::default();
        store.run(&words(&format!("hset k t {}", "x".repeat(4_000))));
        let (key, stored) = store.entries.iter().next().unwrap();
        let content = Content::Value {
            data_type: definition.data_type(),
            data: stored.value.encode(),
            expires_at: None,
            is_blessed: false,
        };
        let mut intake =
            Intake::new(&definition, &Memory::new(1 << 30, 0), vec![(key.clone(), Some(content)); 5]);
        for len in [2, 2, 1] {
            assert_eq!(intake.next_slice().await.0.len(), len);
        }
        assert!(intake.is_done());
    }
}
