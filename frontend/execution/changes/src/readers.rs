//! Finds the readers that a write may concern, without visiting the search indexes of other prefixes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use tercet_common::Key;
use tercet_common::prefixes::prefixes_of;

use super::reader::Reader;

/// A fixed list of readers.
#[derive(Default)]
pub(super) struct Readers {
    all: Vec<Arc<Reader>>,
    /// The places in `all` of the indexes' readers, under each of their prefixes.
    by_prefix: BTreeMap<Bytes, Vec<usize>>,
    /// The places of all other readers, in order.
    others: SmallVec<usize, 4>,
}

impl Readers {
    pub(super) fn new(all: Vec<Arc<Reader>>) -> Self {
        let (mut by_prefix, mut others) = (BTreeMap::<_, Vec<_>>::new(), SmallVec::new());
        for (at, reader) in all.iter().enumerate() {
            match reader.documents() {
                Some(documents) => documents
                    .prefixes
                    .iter()
                    .for_each(|prefix| by_prefix.entry(prefix.clone()).or_default().push(at)),
                None => others.push(at),
            }
        }
        Self { all, by_prefix, others }
    }

    pub(super) fn all(&self) -> &[Arc<Reader>] {
        &self.all
    }

    /// Iterates over all readers except the indexes that have no prefix of these keys.
    pub(super) fn of<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a Key>,
    ) -> impl Iterator<Item = &Arc<Reader>> {
        let mut places = self.others.clone();
        for key in keys.into_iter().take_while(|_| !self.by_prefix.is_empty()) {
            for at in prefixes_of(&self.by_prefix, key.as_bytes()).flat_map(|(_, places)| places) {
                if let Err(nth) = places.binary_search(at) {
                    places.insert(nth, *at);
                }
            }
        }
        places.into_iter().map(|at| &self.all[at])
    }
}
