//! Elements, and the forms in which collections are stored and sent.
//!
//! ```text
//! whole   1 ┆ name "a" data "1" ┆ name "b" data "2"
//! log     2 ┆ name "a" data "1" ┆ name "b" data "2" ┆ name "b" data "3" ┆ name "a" removed
//! ```
//!
//! A log is a whole collection followed by later edits, so changing a large collection only appends
//! bytes.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::seq::Seq;

/// The first byte says which form it is.
const WHOLE: u8 = 1;
const LOG: u8 = 2;

/// One element as it is stored. Names are unique within a collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Element {
    pub name: Bytes,
    pub data: Bytes,
}

/// A change to one element.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Edit {
    pub name: Bytes,
    /// `None`: removed.
    pub data: Option<Bytes>,
}

/// The bytes do not decode to a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a stored value is damaged")]
pub struct Damaged;

/// An element of a log: put or, with `None`, removed.
pub(super) type Logged<'a> = (&'a [u8], Option<&'a [u8]>);

/// A value that is made of elements.
///
/// Every mutating method records the changed elements' names in [`Self::touched`], so the edits
/// since an earlier state are known without a comparison.
pub trait Collection: Clone + Default {
    /// All elements, in the order in which [`Self::put`] must receive them.
    fn elements(&self) -> impl Iterator<Item = Element>;

    /// The data of one element, as [`Self::elements`] has it.
    fn data(&self, name: &[u8]) -> Option<Bytes>;

    /// Adds or replaces a decoded element, copying its bytes. Does not mark it as touched.
    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged>;

    /// Removes an element if it exists. Does not mark it as touched.
    fn drop(&mut self, name: &[u8]);

    fn touched(&mut self) -> &mut Touched;

    /// Builds a collection by applying these edits in order.
    fn replay(edits: &[Logged<'_>]) -> Result<Self, Damaged> {
        one_by_one(edits)
    }

    /// How many elements there are.
    fn count(&self) -> usize;

    /// The edits since this was called last. Applied to the state of that time, by [`Self::apply`],
    /// they make this one.
    fn take_edits(&mut self) -> Vec<Edit> {
        let mut names: Vec<_> = std::mem::take(&mut self.touched().names).iter().cloned().collect();
        names.sort_unstable();
        names.dedup();
        let edit = |name: Bytes| Edit { data: self.data(&name), name };
        names.into_iter().map(edit).collect()
    }

    fn apply(&mut self, edits: &[Edit]) -> Result<(), Damaged> {
        for Edit { name, data } in edits {
            match data {
                Some(data) => self.put(name, data)?,
                None => self.drop(name),
            }
        }
        Ok(())
    }
}

/// The names of the elements changed since some state. All values compare equal, since this is not
/// part of a collection's content.
#[derive(Clone, Default, Debug)]
pub struct Touched {
    /// Cheap to clone, because each command of a script works on a clone.
    names: Seq<Bytes>,
    /// `None`: since it was empty.
    since: Option<State>,
}

/// Uniquely identifies one state of one collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct State(u64);

impl State {
    fn new() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

impl Touched {
    pub fn note(&mut self, name: Bytes) {
        self.names.push(name);
    }

    /// How many changes were noted. A name counts each time.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Forgets the recorded changes and starts a new state.
    pub(super) fn settle(&mut self) -> State {
        let state = State::new();
        *self = Self { names: Seq::new(), since: Some(state) };
        state
    }

    /// The settled state that the names count from.
    pub(super) fn since(&self) -> Option<State> {
        self.since
    }
}

impl PartialEq for Touched {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

pub(super) fn encode(collection: &impl Collection) -> Bytes {
    let mut out = vec![WHOLE];
    for Element { name, data } in collection.elements() {
        for part in [name, data] {
            put_length(&mut out, part.len());
            out.extend_from_slice(&part);
        }
    }
    out.into()
}

/// Encodes a collection as a log. `len` is a size hint.
pub(super) fn encode_log(collection: &impl Collection, len: usize) -> Bytes {
    let mut out = Vec::with_capacity(len + 1);
    out.push(LOG);
    collection.elements().for_each(|element| log(&mut out, &element.name, Some(&element.data)));
    out.into()
}

/// Appends an edit to a log.
pub(super) fn log(out: &mut Vec<u8>, name: &[u8], data: Option<&[u8]>) {
    put_length(out, name.len());
    out.extend_from_slice(name);
    // 0 says that it was removed.
    put_length(out, data.map_or(0, |data| data.len() + 1));
    out.extend_from_slice(data.unwrap_or_default());
}

/// The last edit of each element in a stretch of a log, in the order of [`Collection::take_edits`].
pub(super) fn net_edits(stretch: &[u8]) -> Result<Vec<Edit>, Damaged> {
    let log = Bytes::from([&[LOG], stretch].concat());
    let last: std::collections::BTreeMap<_, _> = parse(&log)?.into_iter().collect();
    let edit = |(name, data): Logged<'_>| Edit {
        name: log.slice_ref(name),
        data: data.map(|data| log.slice_ref(data)),
    };
    Ok(last.into_iter().map(edit).collect())
}

/// What an element takes in a log, in bytes.
pub(super) fn logged_len(name: &[u8], data: &[u8]) -> usize {
    length_len(name.len()) + name.len() + length_len(data.len() + 1) + data.len()
}

pub(super) fn one_by_one<C: Collection>(edits: &[Logged<'_>]) -> Result<C, Damaged> {
    let mut collection = C::default();
    for (name, data) in edits {
        match data {
            Some(data) => collection.put(name, data)?,
            None => collection.drop(name),
        }
    }
    Ok(collection)
}

#[cfg(test)]
pub(super) fn decode<C: Collection>(bytes: &[u8]) -> Result<C, Damaged> {
    C::replay(&parse(bytes)?)
}

/// Parses either stored form into a list of edits.
pub(super) fn parse(bytes: &[u8]) -> Result<Vec<Logged<'_>>, Damaged> {
    let (form, mut rest) = bytes.split_first().ok_or(Damaged)?;
    // Check even if nothing follows, so that damage is not mistaken for an empty collection.
    if ![WHOLE, LOG].contains(form) {
        return Err(Damaged);
    }
    let mut edits = Vec::new();
    while !rest.is_empty() {
        let name = take_part(&mut rest)?;
        let data = if *form == WHOLE {
            Some(take_part(&mut rest)?)
        } else {
            take_length(&mut rest)?.checked_sub(1).map(|len| take(&mut rest, len)).transpose()?
        };
        edits.push((name, data));
    }
    Ok(edits)
}

/// Copies bytes out of a possibly large buffer. Uses one allocation instead of a shared vector's
/// two, since there may be millions.
pub(super) fn own(bytes: &[u8]) -> Bytes {
    match bytes.len() {
        0 => Bytes::new(),
        1..=8 => small::<8>(bytes),
        9..=16 => small::<16>(bytes),
        17..=24 => small::<24>(bytes),
        25..=40 => small::<40>(bytes),
        41..=64 => small::<64>(bytes),
        _ => Bytes::copy_from_slice(bytes),
    }
}

fn small<const ROOM: usize>(bytes: &[u8]) -> Bytes {
    let mut room = [0; ROOM];
    room[..bytes.len()].copy_from_slice(bytes);
    let mut own = Bytes::from_owner(room);
    own.truncate(bytes.len());
    own
}

/// Appends a number in LEB128: seven bits a byte, the lowest first.
pub(super) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn put_length(out: &mut Vec<u8>, len: usize) {
    put_number(out, len as u64);
}

fn length_len(len: usize) -> usize {
    (usize::BITS - (len | 1).leading_zeros()).div_ceil(7) as usize
}

pub(super) fn take_part<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Damaged> {
    let len = take_length(input)?;
    take(input, len)
}

fn take_length(input: &mut &[u8]) -> Result<usize, Damaged> {
    usize::try_from(take_number(input)?).map_err(|_| Damaged)
}

pub(super) fn take_number(input: &mut &[u8]) -> Result<u64, Damaged> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let (byte, rest) = input.split_first().ok_or(Damaged)?;
        *input = rest;
        number |= u64::from(byte & 0x7f).checked_shl(shift).ok_or(Damaged)?;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
        shift += 7;
    }
}

fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8], Damaged> {
    let (part, rest) = input.split_at_checked(len).ok_or(Damaged)?;
    *input = rest;
    Ok(part)
}

/// What every type's tests check: the stored form gives the same value back, and so do edits from
/// an earlier state.
#[cfg(test)]
pub(super) fn check_elements<C: Collection + PartialEq + std::fmt::Debug>(before: &C, after: &mut C) {
    assert_eq!(decode::<C>(&encode(after)).as_ref(), Ok(&*after));
    let mut replica = before.clone();
    let edits = after.take_edits();
    assert_eq!(replica.apply(&edits), Ok(()));
    let mut bytes = encode_log(before, 0).to_vec();
    edits.iter().for_each(|edit| log(&mut bytes, &edit.name, edit.data.as_deref()));
    assert_eq!(decode::<C>(&bytes).as_ref(), Ok(&*after));
    let sorted = |collection: &C| {
        let mut elements: Vec<_> = collection.elements().map(|e| (e.name, e.data)).collect();
        elements.sort_unstable();
        elements
    };
    assert_eq!(sorted(&replica), sorted(after));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Hash;
    use super::*;

    #[test]
    fn lengths_of_any_size_come_back() {
        for len in [0, 1, 127, 128, 16_383, 16_384, 70_000] {
            let mut bytes = Vec::new();
            put_length(&mut bytes, len);
            assert_eq!(bytes.len(), length_len(len));
            bytes.extend(std::iter::repeat_n(b'x', len));
            let mut input = &bytes[..];
            assert_eq!(take_part(&mut input).map(<[u8]>::len), Ok(len));
            assert!(input.is_empty());
        }
    }

    proptest! {
        #[test]
        fn bytes_that_are_no_value_are_refused_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode::<Hash>(&bytes);
            let _ = decode::<Hash>(&[&[WHOLE], &bytes[..]].concat());
            let _ = decode::<Hash>(&[&[LOG], &bytes[..]].concat());
        }
    }

    #[test]
    fn bytes_of_no_known_form_are_not_empty() {
        assert_eq!(decode::<Hash>(&[]), Err(Damaged));
        assert_eq!(decode::<Hash>(&[0xff]), Err(Damaged));
        assert_eq!(decode::<Hash>(&[WHOLE]), Ok(Hash::default()));
        assert_eq!(decode::<Hash>(&[LOG]), Ok(Hash::default()));
    }
}
