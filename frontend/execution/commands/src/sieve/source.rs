//! One interface to the members of sets and sorted sets.

use bytes::Bytes;
use tercet_common::Value;
use tercet_common::value::{LiveSet, Score, SortedSet};

use crate::{CommandError, View};

/// An input of a union, intersection or difference: a key's value, seen as members with scores. The members
/// of a plain set have the score 1.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    Missing,
    Plain(LiveSet<'a>),
    Sorted(&'a SortedSet),
}

impl<'a> Source<'a> {
    pub(crate) fn of(view: &'a View<'_>, at: usize) -> Result<Self, CommandError> {
        match view.entry(at).map(|entry| &entry.value) {
            None => Ok(Self::Missing),
            Some(Value::Set(set)) => Ok(Self::Plain(set.as_of(view.now()))),
            Some(Value::SortedSet(set)) => Ok(Self::Sorted(set)),
            Some(_) => Err(CommandError::WRONG_TYPE),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Plain(set) => set.len(),
            Self::Sorted(set) => set.len(),
        }
    }

    pub(crate) fn score(&self, name: &[u8]) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::Plain(set) => set.contains(name).then_some(1.0),
            Self::Sorted(set) => set.score(name).map(Score::get),
        }
    }

    pub(crate) fn iter(&self) -> Box<dyn Iterator<Item = (Bytes, f64)> + 'a> {
        match *self {
            Self::Missing => Box::new(std::iter::empty()),
            Self::Plain(set) => Box::new(set.iter().map(|name| (name, 1.0))),
            Self::Sorted(set) => Box::new(set.iter().map(|(name, score)| (name, score.get()))),
        }
    }

    /// Calls `visit` with the name and score of each member, in any order.
    pub(super) fn for_each(&self, mut visit: impl FnMut(&[u8], f64)) {
        match self {
            Self::Missing => {}
            Self::Plain(set) => set.for_each(|name| visit(name, 1.0)),
            Self::Sorted(set) => set.for_each(|name, score| visit(name, score.get())),
        }
    }
}
