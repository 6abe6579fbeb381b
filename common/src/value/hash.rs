//! Hashes: fields with values, each of which may expire on its own.
//!
//! An element is a field: its data is 0 and the value or, for a field that expires, 1, the time in
//! milliseconds since 1970 (8 bytes, big-endian) and the value.
//!
//! Readers pass the current time and never see expired fields. These are removed at the hash's next
//! change.

use bytes::Bytes;

use super::elements::{Logged, one_by_one, own};
use super::{Collection, Damaged, Element, Members, Touched};
use crate::UnixMillis;
use crate::seq::Seq;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Hash {
    fields: Members<Field>,
    /// The fields that expire, the earliest first: counts the expired ones without a look at the
    /// others.
    deadlines: Seq<(UnixMillis, Bytes)>,
    touched: Touched,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Field {
    pub value: Bytes,
    /// The last millisecond in which the field exists.
    pub expires_at: Option<UnixMillis>,
}

impl Field {
    pub fn is_live(&self, now: UnixMillis) -> bool {
        self.expires_at.is_none_or(|at| !at.is_over(now))
    }
}

impl Hash {
    pub fn len(&self, now: UnixMillis) -> usize {
        self.fields.len() - self.expired(now)
    }

    pub fn is_empty(&self, now: UnixMillis) -> bool {
        self.len(now) == 0
    }

    /// When the last field expires, if every field does.
    pub fn end(&self) -> Option<UnixMillis> {
        self.deadlines.last().filter(|_| self.deadlines.len() == self.fields.len()).map(|(at, _)| *at)
    }

    fn expired(&self, now: UnixMillis) -> usize {
        self.deadlines.partition_point(|(at, _)| at.is_over(now))
    }

    pub fn get(&self, name: &[u8], now: UnixMillis) -> Option<&Field> {
        self.fields.get(name).filter(|field| field.is_live(now))
    }

    pub fn iter(&self, now: UnixMillis) -> impl Iterator<Item = (&Bytes, &Field)> {
        self.fields.iter().filter(move |(_, field)| field.is_live(now))
    }

    /// A page as [`Members::scan`] gives it; what expired is left out.
    pub fn scan(&self, cursor: u64, count: usize, now: UnixMillis) -> (Vec<(&Bytes, &Field)>, u64) {
        let (mut page, next) = self.fields.scan(cursor, count);
        page.retain(|(_, field)| field.is_live(now));
        (page, next)
    }

    /// All fields by their places, for drawing some at random. Costs nothing unless fields have
    /// expired.
    pub fn live(&self, now: UnixMillis) -> Members<Field> {
        let mut live = self.clone();
        live.remove_expired(now);
        live.fields
    }

    /// Sets a field and returns the old one. If the new field is already expired, the name is
    /// removed instead.
    pub fn insert(&mut self, name: Bytes, field: Field, now: UnixMillis) -> Option<Field> {
        if field.expires_at.is_some_and(|at| at.has_come(now)) {
            return self.remove(&name, now);
        }
        self.remove_expired(now);
        let name = own(&name);
        self.touched.note(name.clone());
        self.store(name, Field { value: own(&field.value), ..field })
    }

    pub fn remove(&mut self, name: &[u8], now: UnixMillis) -> Option<Field> {
        self.get(name, now)?;
        self.remove_expired(now);
        self.touched.note(Bytes::copy_from_slice(name));
        self.take(name)
    }

    /// The earliest expiry of a field. It may have passed.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        self.deadlines.get(0).map(|(at, _)| *at)
    }

    pub fn remove_expired(&mut self, now: UnixMillis) {
        let expired = 0..self.expired(now);
        for (_, name) in self.deadlines.range(expired.clone()) {
            self.fields.remove(name);
            self.touched.note(name.clone());
        }
        self.deadlines.remove_range(expired);
    }

    fn store(&mut self, name: Bytes, field: Field) -> Option<Field> {
        let expires_at = field.expires_at;
        let old = self.fields.insert(name.clone(), field);
        let old_deadline = old.as_ref().and_then(|old| old.expires_at);
        if old_deadline != expires_at {
            self.forget_deadline(&name, old_deadline);
            if let Some(at) = expires_at {
                let place = self.deadlines.partition_point(|other| (other.0, &other.1) < (at, &name));
                self.deadlines.insert(place, (at, name));
            }
        }
        old
    }

    fn take(&mut self, name: &[u8]) -> Option<Field> {
        let field = self.fields.remove(name)?;
        self.forget_deadline(name, field.expires_at);
        Some(field)
    }

    fn forget_deadline(&mut self, name: &[u8], at: Option<UnixMillis>) {
        let Some(at) = at else { return };
        if let Ok(place) = self.deadlines.search(|other| (other.0, &other.1[..]).cmp(&(at, name))) {
            self.deadlines.remove(place);
        }
    }
}

fn encode(field: &Field) -> Bytes {
    match field.expires_at {
        None => [&[0], &field.value[..]].concat().into(),
        Some(at) => [&[1], &at.0.to_be_bytes()[..], &field.value].concat().into(),
    }
}

fn decode(data: &[u8]) -> Result<Field, Damaged> {
    let (expires_at, value) = match data {
        [0, value @ ..] => (None, value),
        [1, rest @ ..] => {
            let (at, value) = rest.split_first_chunk::<8>().ok_or(Damaged)?;
            (Some(UnixMillis(i64::from_be_bytes(*at))), value)
        }
        _ => return Err(Damaged),
    };
    Ok(Field { value: own(value), expires_at })
}

impl Collection for Hash {
    fn elements(&self) -> impl Iterator<Item = Element> {
        self.fields.iter().map(|(name, field)| Element { name: name.clone(), data: encode(field) })
    }

    fn data(&self, name: &[u8]) -> Option<Bytes> {
        self.fields.get(name).map(encode)
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        self.store(own(name), decode(data)?);
        Ok(())
    }

    fn replay(edits: &[Logged<'_>]) -> Result<Self, Damaged> {
        let fields = edits.iter().map(|(name, data)| Ok((own(name), data.map(decode).transpose()?)));
        let Some(fields) = Members::replay(fields.collect::<Result<Vec<_>, _>>()?.into_iter()) else {
            return one_by_one(edits);
        };
        let expiring = fields.iter().filter_map(|(name, field)| Some((field.expires_at?, name.clone())));
        let mut deadlines: Vec<_> = expiring.collect();
        deadlines.sort_unstable();
        Ok(Self { fields, deadlines: deadlines.into_iter().collect(), touched: Touched::default() })
    }

    fn drop(&mut self, name: &[u8]) {
        self.take(name);
    }

    fn touched(&mut self) -> &mut Touched {
        &mut self.touched
    }

    fn count(&self) -> usize {
        self.fields.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::super::elements::check_elements;
    use super::*;

    fn field(value: u8, expires_at: Option<i64>) -> Field {
        Field { value: vec![value].into(), expires_at: expires_at.map(UnixMillis) }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Against a map that forgets a field at its time. The clock goes on by one with every
        /// step.
        #[test]
        fn it_is_a_map_of_fields_that_expire(
            steps in prop::collection::vec(
                (any::<bool>(), 0_u16..200, any::<u8>(), prop::option::of(-9..200_i64)),
                0..600,
            ),
            split in any::<prop::sample::Index>(),
        ) {
            let (mut model, mut hash) = (BTreeMap::<Bytes, Field>::new(), Hash::default());
            let split = split.index(steps.len() + 1);
            let steps_end = i64::try_from(steps.len()).unwrap();
            let mut before = hash.clone();
            for (nth, (insert, name, value, ttl)) in steps.into_iter().enumerate() {
                if nth == split {
                    hash.take_edits();
                    before = hash.clone();
                }
                let (name, now) = (Bytes::from(name.to_string()), nth as i64);
                model.retain(|_, field| field.expires_at.is_none_or(|at| at.0 >= now));
                if insert {
                    let field = field(value, ttl.map(|ttl| now + ttl));
                    let old = match ttl {
                        Some(..=0) => model.remove(&name),
                        _ => model.insert(name.clone(), field.clone()),
                    };
                    prop_assert_eq!(hash.insert(name, field, UnixMillis(now)), old);
                } else {
                    prop_assert_eq!(hash.remove(&name, UnixMillis(now)), model.remove(&name));
                }
                prop_assert_eq!(hash.len(UnixMillis(now)), model.len());
            }
            let now = UnixMillis(steps_end + 50);
            model.retain(|_, field| field.is_live(now));
            prop_assert_eq!(hash.len(now), model.len());
            prop_assert!(hash.iter(now).all(|(name, field)| model.get(name) == Some(field)));
            prop_assert_eq!(hash.live(now).len(), model.len());
            check_elements(&before, &mut hash);
        }
    }

    #[test]
    fn what_expired_is_removed_with_the_next_change() {
        let mut hash = Hash::default();
        hash.insert("a".into(), field(1, Some(10)), UnixMillis(0));
        hash.insert("b".into(), field(2, None), UnixMillis(0));
        hash.take_edits();
        assert_eq!((hash.len(UnixMillis(10)), hash.len(UnixMillis(11))), (2, 1));
        assert_eq!(hash.remove(b"a", UnixMillis(11)), None);
        assert!(hash.touched().is_empty());
        hash.insert("c".into(), field(3, None), UnixMillis(11));
        let edits = hash.take_edits();
        let edits: Vec<_> = edits.iter().map(|edit| (&edit.name[..], edit.data.is_some())).collect();
        assert_eq!(edits, [(&b"a"[..], false), (b"c", true)]);
    }
}
