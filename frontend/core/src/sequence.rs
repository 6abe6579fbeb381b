//! The numbers that make a core's ballots and bodies unique.

use tercet_common::{Ballot, BodyId, Content, Incarnation, Key, Row, VectorClock};

/// The source of a core's sequence numbers.
///
/// Invariant: no number is given twice, whether to a ballot or to a body. The numbers never restart: see [`Ballot`].
pub(super) struct Sequence {
    /// This frontend, whose name makes the numbers unique in the cluster.
    me: Incarnation,
    /// The last number that was given out.
    last: u64,
}

impl Sequence {
    pub(super) fn new(me: Incarnation) -> Self {
        Self { me, last: 0 }
    }

    pub(super) fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(super) fn next_body_id(&mut self) -> BodyId {
        BodyId::new(self.me, self.next())
    }

    /// Builds a row for content that has not been put to the key's replicas yet. Its provisional ballot is
    /// one that no put will have.
    pub(super) fn provisional_row(&mut self, key: Key, content: Content) -> Row {
        let mut ballot = Ballot { seq: self.next(), ..Ballot::ZERO };
        ballot.term.incarnation = self.me;
        Row { key, ballot, clock: VectorClock::new(), content, checksum: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::is_provisional;
    use crate::tests::parts::{ME, key};

    #[test]
    fn bodies_and_provisional_ballots_share_one_series_of_numbers() {
        let mut sequence = Sequence::new(ME);
        assert_eq!(sequence.next_body_id(), BodyId::new(ME, 1));
        let ballot = sequence.provisional_row(key("k"), Content::Tombstone).ballot;
        assert!(is_provisional(ballot));
        assert_eq!((ballot.seq, sequence.next()), (2, 3));
    }
}
