//! Which parts of a value some edits have touched. With that, the versions before and after them
//! can be compared in time that depends on the edits, not on the value.

use std::collections::BTreeSet;
use std::ops::Range;

use super::Damaged;
use super::edits::{self, Edit};
use super::rope::parse_offset;
use crate::pages::Tree;

/// The first and the last key of a range.
pub(super) type Span<'a> = (&'a [u8], &'a [u8]);

/// The elements and ranges of a value that some edits name. An element among them may have ended up unchanged.
pub struct Touched<'a> {
    edits: Vec<Edit<'a>>,
    /// The ranges of keys that the edits touch, sorted and disjoint.
    spans: Vec<Span<'a>>,
}

/// A run of items in the earlier version, and the run that takes its place in the later one. At
/// least one untouched item lies between two splices.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Splice {
    pub old: Range<usize>,
    pub new: Range<usize>,
}

impl<'a> Touched<'a> {
    /// Parses encoded edits, as [`super::Open::settle`] returns them, to find the elements that they touch.
    pub fn by(edits: &'a [u8]) -> Result<Self, Damaged> {
        let edits: Vec<_> = edits::parse(edits).collect::<Result<_, _>>()?;
        let spans = disjoint(edits.iter().map(|edit| match *edit {
            Edit::Element(name, _) => (name, name),
            Edit::Range(first, last) => (first, last),
        }));
        Ok(Self { edits, spans })
    }

    /// The elements that were put or removed one by one, each once, in the order of the edits.
    pub fn names(&self) -> impl Iterator<Item = &'a [u8]> {
        let mut seen = BTreeSet::new();
        self.edits.iter().filter_map(move |edit| match *edit {
            Edit::Element(name, _) => seen.insert(name).then_some(name),
            Edit::Range(..) => None,
        })
    }

    /// The edits of a string in their order, each as an offset and the bytes written there.
    pub fn writes(&self) -> Result<Vec<(usize, &'a [u8])>, Damaged> {
        let write = |edit: &Edit<'a>| match *edit {
            Edit::Element(name, Some(bytes)) => Ok((parse_offset(name)?, bytes)),
            _ => Err(Damaged),
        };
        self.edits.iter().map(write).collect()
    }

    /// Returns the key ranges that the edits remove, sorted and merged so that they are disjoint.
    pub(super) fn removed_ranges(&self) -> Vec<Span<'a>> {
        disjoint(self.edits.iter().filter_map(|edit| match *edit {
            Edit::Element(..) => None,
            Edit::Range(first, last) => Some((first, last)),
        }))
    }

    /// Returns, in order, the runs of records that may differ between the trees `before` and `after`, among the
    /// keys that begin with `prefix`. Ranks count from the first such key.
    pub(super) fn splices(&self, before: &Tree, after: &Tree, prefix: &[u8]) -> Vec<Splice> {
        let spans = &self.spans[self.spans.partition_point(|(first, _)| *first < prefix)..];
        let trees = [before, after].map(|tree| (tree, tree.partition_point(|key| key < prefix)));
        let mut splices: Vec<Splice> = Vec::new();
        for (first, last) in spans.iter().take_while(|(first, _)| first.starts_with(prefix)) {
            let [old, new] = trees.map(|(tree, base)| {
                let ranks = tree.ranks(first, last);
                ranks.start - base..ranks.end - base
            });
            match splices.last_mut() {
                Some(open) if open.old.end == old.start => (open.old.end, open.new.end) = (old.end, new.end),
                _ if old.is_empty() && new.is_empty() => {}
                _ => splices.push(Splice { old, new }),
            }
        }
        splices
    }
}

fn disjoint<'a>(spans: impl Iterator<Item = Span<'a>>) -> Vec<Span<'a>> {
    let mut spans = Vec::from_iter(spans);
    spans.sort_unstable();
    spans.dedup_by(|later, kept| {
        let overlaps = later.0 <= kept.1;
        if overlaps {
            kept.1 = kept.1.max(later.1);
        }
        overlaps
    });
    spans
}
