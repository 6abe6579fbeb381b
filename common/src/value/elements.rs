//! Elements, and the stored form of a collection that has no pages: `1 ┆ name "a" data "1" ┆ name "b" data "2"`.

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Damaged, Edits};
use crate::encoding::{Record, put_part, put_record, take_part};
use crate::pages::Tree;

/// The first byte of a collection that is stored whole.
const WHOLE: u8 = 1;

/// A callback that is given the name and data of each element. It returns `true` to stop the visit.
pub(super) type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;
pub(super) type Trees<'a> = SmallVec<&'a Tree, 5>;
/// A key or the data of a record, without an allocation if it is short.
pub(super) type Buffer = SmallVec<u8, 128>;

/// A value that is made of elements. Its own methods record their changes in [`Self::edits`]; the
/// methods of this trait do not.
pub(super) trait Collection {
    /// Builds a collection from these puts and removals.
    fn replay(records: Vec<Record<'_>>) -> Result<Self, Damaged>
    where
        Self: Sized;

    /// Rebuilds a collection from the header and trees of its stored root. It is the inverse of [`Self::header`] and
    /// [`Self::trees`].
    fn from_root(header: &[u8], trees: Vec<Tree>) -> Result<Self, Damaged>
    where
        Self: Sized;

    /// Encodes the collection's state that lies outside its trees, for storage in its root.
    fn header(&self) -> Buffer {
        Buffer::new()
    }

    fn trees(&self) -> Trees<'_>;

    /// Visits the elements in the order in which they are stored, skipping the first `from`.
    fn visit(&self, from: usize, visitor: Visitor<'_>);

    /// The number of elements. Unless a collection overrides this, they are the records of its first tree.
    fn count(&self) -> usize {
        self.trees()[0].len()
    }

    /// Returns the approximate total length of the collection's elements, in bytes.
    fn stored_len(&self) -> usize;

    /// Loads, in one go, the pages that replaying these puts and removals will need. Only types whose elements lie
    /// scattered implement it.
    fn prefetch_edits(&self, _edits: &[Record<'_>]) {}

    /// Adds or replaces an element.
    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged>;

    /// Removes an element if it exists.
    fn drop(&mut self, name: &[u8]);

    /// Replays [`Edits::remove_range`], for the types that use it.
    fn drop_range(&mut self, _first: &[u8], _last: &[u8]) -> Result<(), Damaged> {
        Err(Damaged)
    }

    fn edits(&mut self) -> &mut Edits;
}

pub(super) fn concat(parts: &[&[u8]]) -> Buffer {
    let mut joined = Buffer::new();
    parts.iter().for_each(|part| joined.extend_from_slice_copy(part));
    joined
}

/// Builds a tree key that sorts by `number` first and then by `name`.
pub(super) fn numbered(number: u64, name: &[u8]) -> Buffer {
    concat(&[&number.to_be_bytes(), name])
}

/// Splits a key built by [`numbered`] into its number and its name. A key that is too short interrupts the run as
/// damaged.
#[inline]
pub(super) fn split_number(key: &[u8]) -> (u64, &[u8]) {
    let (number, name) = crate::pages::intact(key.split_first_chunk().ok_or(Damaged));
    (u64::from_be_bytes(*number), name)
}

pub(super) fn encode(collection: &dyn Collection) -> Bytes {
    encode_part(collection, 0, usize::MAX).0
}

/// Encodes about `bytes` bytes of a collection, from the element with index `from` on. Also returns the index at which
/// the next part starts, if any. Implements [`super::Value::encode_part`].
pub(super) fn encode_part(collection: &dyn Collection, from: usize, bytes: usize) -> (Bytes, Option<usize>) {
    /// The most bytes to reserve in advance, since a damaged root may claim any length.
    const RESERVED_MAX: usize = 1024 * 1024;
    let mut out = Vec::with_capacity(1 + collection.stored_len().min(RESERVED_MAX));
    out.extend((from == 0).then_some(WHOLE));
    let mut next = from;
    collection.visit(from, &mut |name, data| {
        put_part(&mut out, name);
        put_part(&mut out, data);
        next += 1;
        out.len() >= bytes
    });
    (out.into(), (next < collection.count()).then_some(next))
}

impl super::Value {
    /// Encodes about `bytes` bytes of the collection's elements, from the one with index `from` on, as edits that add
    /// them to the value built from the earlier parts. Also returns the index of the next part, if any. Compare
    /// [`Self::encode_part`].
    pub fn edits_part(&self, from: usize, bytes: usize) -> (Bytes, Option<usize>) {
        let (Some(collection), mut out, mut next) = (self.collection(), Vec::new(), from) else {
            return (Bytes::new(), None);
        };
        collection.visit(from, &mut |name, data| {
            put_record(&mut out, name, Some(data));
            next += 1;
            out.len() >= bytes
        });
        (out.into(), (next < collection.count()).then_some(next))
    }
}

/// Whether any element has data, in a collection that is stored without pages. It is also `true` for any other bytes.
pub(super) fn may_have_data(bytes: &[u8]) -> bool {
    let [WHOLE, rest @ ..] = bytes else { return true };
    let mut rest = rest;
    while !rest.is_empty() {
        if !take_part(&mut rest).and_then(|_| take_part(&mut rest)).is_ok_and(<[u8]>::is_empty) {
            return true;
        }
    }
    false
}

/// Decodes a collection without pages.
pub(super) fn decode<C: Collection>(bytes: &[u8]) -> Result<C, Damaged> {
    let [WHOLE, rest @ ..] = bytes else { return C::replay(crate::earlier::records_of_log(bytes)?) };
    let (mut rest, mut records) = (rest, Vec::new());
    while !rest.is_empty() {
        records.push((take_part(&mut rest)?, Some(take_part(&mut rest)?)));
    }
    C::replay(records)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::{Hash, edits};
    use super::*;
    use crate::earlier::LOG_FORM;

    /// Returns the edits recorded in a collection so far, and starts a new recording.
    pub(in crate::value) fn take_edits(collection: &mut impl Collection) -> Option<Vec<u8>> {
        std::mem::replace(collection.edits(), Edits::since(edits::State::new())).into_bytes()
    }

    /// Checks that the stored form gives the same value back, and so do the edits since `before`,
    /// applied once or twice.
    pub(in crate::value) fn check_elements<C: Collection + Clone + PartialEq + std::fmt::Debug>(
        before: &C,
        after: &mut C,
    ) {
        assert_eq!(decode::<C>(&encode(after)).as_ref(), Ok(&*after));
        let (mut next, mut joined) = (Some(0), Vec::new());
        while let Some((part, rest)) = next.map(|from| encode_part(after, from, 50)) {
            joined.extend(part);
            next = rest;
        }
        assert_eq!(joined, encode(after));
        let (Some(edits), mut replica) = (take_edits(after), before.clone()) else { return };
        for _ in 0..2 {
            assert_eq!(edits::apply(&mut replica, &edits), Ok(()));
            assert_eq!(replica, *after);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode::<Hash>(&bytes);
            let _ = decode::<Hash>(&[&[WHOLE], &bytes[..]].concat());
            let _ = decode::<Hash>(&[&[LOG_FORM], &bytes[..]].concat());
        }
    }

    #[test]
    fn bytes_of_an_unknown_form_are_not_decoded_as_empty() {
        assert_eq!(decode::<Hash>(&[]), Err(Damaged));
        assert_eq!(decode::<Hash>(&[0xff]), Err(Damaged));
        assert_eq!(decode::<Hash>(&[WHOLE]), Ok(Hash::default()));
        assert_eq!(decode::<Hash>(&[LOG_FORM]), Ok(Hash::default()));
    }
}
