//! The effect of deleting an entry on the groups that still refer to it.

use tercet_common::value::{Stream, StreamId};

use crate::Args;

/// `KEEPREF | DELREF | ACKED`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum References {
    /// The entry stays pending where it is.
    #[default]
    Keep,
    /// It ceases to be pending in all groups.
    Delete,
    /// It is deleted only if all groups have read and acknowledged it.
    Respect,
}

impl References {
    /// Takes the option if it comes next and was not given yet.
    pub(super) fn take(args: &mut Args, given: &mut Option<Self>) -> bool {
        if given.is_some() {
            return false;
        }
        let words = [("keepref", Self::Keep), ("delref", Self::Delete), ("acked", Self::Respect)];
        *given = words.into_iter().find(|(word, _)| args.take_keyword(word)).map(|(_, option)| option);
        given.is_some()
    }

    /// Prepares the deletion of an id, and says whether it is allowed.
    pub(super) fn settle(self, stream: &mut Stream, id: StreamId) -> bool {
        match self {
            Self::Keep => true,
            Self::Delete => {
                for group in group_numbers(stream) {
                    stream.release(group, id);
                }
                true
            }
            Self::Respect => stream
                .groups()
                .all(|group| id <= group.last_delivered_id && stream.pending(group.number, id).is_none()),
        }
    }
}

pub(super) fn group_numbers(stream: &Stream) -> Vec<u64> {
    stream.groups().map(|group| group.number).collect()
}
