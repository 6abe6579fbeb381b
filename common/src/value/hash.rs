//! Hashes: fields with values, each of which may expire on its own.
//!
//! An element is a field: its data is 0 and the value or, for a field that expires, 1, the time in
//! milliseconds since 1970 (8 bytes, big-endian) and the value.
//!
//! Readers pass the current time and never see expired fields. These are removed at the hash's next
//! change.

use bytes::Bytes;
use smallvec::SmallVec;

use super::elements::{Buffer, Trees, Visitor, concat};
use super::expiring::{Expiring, split_time, timed};
use super::members::{Members, Scan, name_of};
use super::{Collection, Damaged, Edits};
use crate::UnixMillis;
use crate::encoding::Record;
use crate::pages::{Item, Tree, intact};

/// The most fields of a hash that keep their insertion order. It is the default of Redis's `hash-max-listpack-entries`.
const LISTED_FIELDS_MAX: usize = 512;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Hash {
    fields: Expiring<LISTED_FIELDS_MAX>,
    edits: Edits,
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
        self.fields.len(now)
    }

    pub fn is_empty(&self, now: UnixMillis) -> bool {
        self.fields.is_empty(now)
    }

    /// Returns the expiry time of the hash's longest-lived field, or `None` unless every field has an expiry time.
    pub fn end(&self) -> Option<UnixMillis> {
        self.fields.end()
    }

    /// Says that these fields are about to be used, so that their pages are loaded together.
    pub fn prefetch<'a>(&self, names: impl IntoIterator<Item = &'a Bytes>) {
        self.fields.members.prefetch(names);
    }

    pub fn get(&self, name: &[u8], now: UnixMillis) -> Option<Field> {
        self.fields.members.get(name).map(|item| field_of(&item)).filter(|field| field.is_live(now))
    }

    pub fn iter(&self, now: UnixMillis) -> impl Iterator<Item = (Bytes, Field)> {
        self.fields.members.tree.iter().map(named_field).filter(move |(_, field)| field.is_live(now))
    }

    /// A page of fields and the next cursor, as HSCAN returns them.
    pub fn scan(&self, scan: Scan, now: UnixMillis) -> (Vec<(Bytes, Field)>, u64) {
        let Some((found, next)) = self.fields.members.scan(scan) else {
            return (self.iter(now).collect(), 0);
        };
        (found.into_iter().map(named_field).filter(|(_, field)| field.is_live(now)).collect(), next)
    }

    /// Returns a copy of the hash without the fields that have expired by `now`.
    pub fn live(&self, now: UnixMillis) -> Self {
        let mut live = self.clone();
        live.remove_expired(now);
        live
    }

    /// Returns the `nth` field in storage order, even if it has expired. It serves to draw a field at random.
    pub fn at(&self, nth: usize) -> Option<(Bytes, Field)> {
        self.fields.members.tree.at(nth).map(named_field)
    }

    /// Sets a field and returns the old one. If the new field is already expired, the name is
    /// removed instead.
    pub fn insert(&mut self, name: Bytes, field: Field, now: UnixMillis) -> Option<Field> {
        if field.expires_at.is_some_and(|at| at.has_come(now)) {
            return self.remove(&name, now);
        }
        self.remove_expired(now);
        let data = match field.expires_at {
            None => concat(&[&[0], &field.value]),
            Some(at) => timed(at, &field.value),
        };
        self.edits.put(&name, &data);
        self.fields.insert(&name, &data).map(|old| field_of(&old))
    }

    pub fn remove(&mut self, name: &[u8], now: UnixMillis) -> Option<Field> {
        let old = self.get(name, now)?;
        self.remove_expired(now);
        self.edits.remove(name);
        self.fields.remove(name);
        Some(old)
    }

    /// Returns the earliest expiry time of any field, which may have passed already, or `None` if no field expires.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        self.fields.next_expiry()
    }

    pub fn remove_expired(&mut self, now: UnixMillis) {
        self.fields.remove_expired(now, &mut self.edits);
    }
}

/// Decodes the stored data of a hash field into its expiry time, if any, and its value.
fn decode(data: &[u8]) -> Result<(Option<UnixMillis>, &[u8]), Damaged> {
    match split_time(data)? {
        (None, [0, value @ ..]) => Ok((None, value)),
        (None, _) => Err(Damaged),
        timed => Ok(timed),
    }
}

fn field_of(item: &Item) -> Field {
    let (expires_at, value) = intact(decode(item.data()));
    Field { value: item.share(value), expires_at }
}

fn named_field(item: Item) -> (Bytes, Field) {
    (name_of(&item), field_of(&item))
}

impl Collection for Hash {
    fn replay(records: Vec<Record<'_>>) -> Result<Self, Damaged> {
        let fields = Expiring::replay(&records, |data| decode(data).map(drop))?;
        Ok(Self { fields, edits: Edits::default() })
    }

    fn from_root(header: &[u8], trees: Vec<Tree>) -> Result<Self, Damaged> {
        let [fields, deadlines] = trees.try_into().map_err(|_| Damaged)?;
        let fields = Expiring { members: Members::from_root(header, fields)?, deadlines };
        Ok(Self { fields, edits: Edits::default() })
    }

    fn header(&self) -> Buffer {
        self.fields.members.header()
    }

    fn trees(&self) -> Trees<'_> {
        SmallVec::from([&self.fields.members.tree, &self.fields.deadlines])
    }

    fn visit(&self, from: usize, visitor: Visitor<'_>) {
        self.fields.members.visit(from, visitor);
    }

    fn stored_len(&self) -> usize {
        self.fields.members.stored_len()
    }

    fn prefetch_edits(&self, edits: &[Record<'_>]) {
        self.fields.members.prefetch(edits.iter().map(|(name, _)| name));
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        decode(data)?;
        self.fields.insert(name, data);
        Ok(())
    }

    fn drop(&mut self, name: &[u8]) {
        self.fields.remove(name);
    }

    fn edits(&mut self) -> &mut Edits {
        &mut self.edits
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::super::elements::tests::{check_elements, take_edits};
    use super::*;

    fn field(value: u8, expires_at: Option<i64>) -> Field {
        Field { value: vec![value].into(), expires_at: expires_at.map(UnixMillis) }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Compares a hash with a model map that drops each field at its expiry time. The clock advances by one
        /// with every step.
        #[test]
        fn a_hash_behaves_like_a_map_with_expiring_fields(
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
                    take_edits(&mut hash);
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
            prop_assert!(hash.iter(now).all(|(name, field)| model[&name] == field));
            prop_assert_eq!(hash.live(now).count(), model.len());
            check_elements(&before, &mut hash);
        }
    }

    #[test]
    fn expired_fields_are_removed_by_the_next_change() {
        let mut hash = Hash::default();
        hash.insert("a".into(), field(1, Some(10)), UnixMillis(0));
        hash.insert("b".into(), field(2, None), UnixMillis(0));
        take_edits(&mut hash);
        assert_eq!((hash.len(UnixMillis(10)), hash.len(UnixMillis(11))), (2, 1));
        assert_eq!(hash.remove(b"a", UnixMillis(11)), None);
        assert_eq!(hash.edits.len, 0);
        hash.insert("c".into(), field(3, None), UnixMillis(11));
        let edits = take_edits(&mut hash).unwrap();
        let edits: Vec<_> = crate::encoding::parse_records(&edits)
            .unwrap()
            .iter()
            .map(|(name, data)| (*name, data.is_some()))
            .collect();
        assert_eq!(edits, [(&b"a"[..], false), (b"c", true)]);
    }
}
