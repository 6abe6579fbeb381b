//! Posting lists: the set of documents that contain one term, kept as a sorted list while it is small and as
//! a bitmap after that.

use std::sync::Arc;

use roaring::RoaringBitmap;
use smallvec::SmallVec;

use super::Set;

/// The maximum length of postings that are kept as a list. Most terms are rare, and a list is smaller and
/// quicker to change than a bitmap.
const LIST_LEN_MAX: usize = if cfg!(test) { 4 } else { 128 };

#[derive(Clone)]
pub(crate) enum Postings {
    /// The document numbers as a sorted list.
    List(SmallVec<[u32; 4]>),
    Bitmap(Set),
}

impl Default for Postings {
    fn default() -> Self {
        Self::List(SmallVec::new())
    }
}

impl Postings {
    pub(super) fn insert(&mut self, document: u32) {
        match self {
            Self::Bitmap(set) => {
                let set = Arc::make_mut(set);
                // Appending needs no search.
                if set.try_push(document).is_err() {
                    set.insert(document);
                }
            }
            Self::List(list) => {
                if list.last() < Some(&document) {
                    list.push(document);
                } else if let Err(place) = list.binary_search(&document) {
                    list.insert(place, document);
                }
                if list.len() > LIST_LEN_MAX {
                    *self = Self::Bitmap(self.to_set());
                }
            }
        }
    }

    pub(super) fn remove(&mut self, document: u32) {
        match self {
            Self::Bitmap(set) => _ = Arc::make_mut(set).remove(document),
            Self::List(list) => {
                if let Ok(place) = list.binary_search(&document) {
                    list.remove(place);
                }
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Bitmap(set) => set.is_empty(),
            Self::List(list) => list.is_empty(),
        }
    }

    /// Returns whether the postings include any of `documents`.
    pub(crate) fn meets(&self, documents: &RoaringBitmap) -> bool {
        match self {
            Self::Bitmap(set) => !set.is_disjoint(documents),
            Self::List(list) => list.iter().any(|document| documents.contains(*document)),
        }
    }

    pub(crate) fn to_set(&self) -> Set {
        match self {
            Self::Bitmap(set) => set.clone(),
            Self::List(list) => {
                Arc::new(RoaringBitmap::from_sorted_iter(list.iter().copied()).expect("the list is sorted"))
            }
        }
    }
}
