//! Sets of members.
//!
//! An element is a member, without data.

use bytes::Bytes;

use super::elements::{Logged, one_by_one, own};
use super::{Collection, Damaged, Element, Members, Touched};

/// Up to so many members are in numerical order if all are integers: what Redis keeps in an intset
/// by default.
const INTEGERS_MAX: usize = 512;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Set {
    members: Members<()>,
    touched: Touched,
}

impl Set {
    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        self.members.contains(member)
    }

    /// The member at a place, for drawing one at random. Places change with every insertion and
    /// removal.
    pub fn at(&self, nth: usize) -> Option<&Bytes> {
        self.members.at(nth).map(|(member, ())| member)
    }

    /// All members in the order in which Redis has them: a few integers ascending, a few others as
    /// they came.
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        let integers = self.integers();
        let others = integers.is_none().then(|| self.members.iter().map(|(member, ())| member));
        integers.into_iter().flatten().chain(others.into_iter().flatten())
    }

    /// A page as [`Members::scan`] gives it. A few integers come all at once.
    pub fn scan(&self, cursor: u64, count: usize) -> (Vec<&Bytes>, u64) {
        if let Some(integers) = self.integers() {
            return (integers, 0);
        }
        let (page, next) = self.members.scan(cursor, count);
        (page.into_iter().map(|(member, ())| member).collect(), next)
    }

    /// The members in ascending order, if there are few and all are integers.
    fn integers(&self) -> Option<Vec<&Bytes>> {
        if self.len() > INTEGERS_MAX {
            return None;
        }
        let integers = self.members.iter().map(|(member, ())| Some((integer(member)?, member)));
        let mut integers = integers.collect::<Option<Vec<(i64, &Bytes)>>>()?;
        integers.sort_unstable();
        Some(integers.into_iter().map(|(_, member)| member).collect())
    }

    /// Whether the member is new.
    pub fn insert(&mut self, member: Bytes) -> bool {
        if self.contains(&member) {
            return false;
        }
        // With the first non-integer the set switches to insertion order, starting with the sorted
        // integers.
        if integer(&member).is_none()
            && let Some(integers) = self.integers()
        {
            let mut members = Members::default();
            for member in integers {
                members.insert(member.clone(), ());
            }
            self.members = members;
        }
        let member = own(&member);
        self.touched.note(member.clone());
        self.members.insert(member, ());
        true
    }

    /// Whether there was such a member.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let removed = self.members.remove(member).is_some();
        if removed {
            self.touched.note(Bytes::copy_from_slice(member));
        }
        removed
    }
}

impl FromIterator<Bytes> for Set {
    fn from_iter<I: IntoIterator<Item = Bytes>>(members: I) -> Self {
        let mut set = Self::default();
        for member in members {
            set.insert(member);
        }
        set
    }
}

/// The member as a number, if it is in canonical decimal form.
fn integer(member: &[u8]) -> Option<i64> {
    let is_canonical = matches!(member, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    std::str::from_utf8(member).ok().filter(|_| is_canonical)?.parse().ok()
}

impl Collection for Set {
    fn elements(&self) -> impl Iterator<Item = Element> {
        self.members.iter().map(|(member, ())| Element { name: member.clone(), data: Bytes::new() })
    }

    fn data(&self, name: &[u8]) -> Option<Bytes> {
        self.contains(name).then(Bytes::new)
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        if !data.is_empty() {
            return Err(Damaged);
        }
        self.members.insert(own(name), ());
        Ok(())
    }

    fn replay(edits: &[Logged<'_>]) -> Result<Self, Damaged> {
        if edits.iter().any(|(_, data)| data.is_some_and(|data| !data.is_empty())) {
            return Err(Damaged);
        }
        let members = Members::replay(edits.iter().map(|(name, data)| (own(name), data.map(|_| ()))));
        members.map_or_else(|| one_by_one(edits), |members| Ok(Self { members, touched: Touched::default() }))
    }

    fn drop(&mut self, name: &[u8]) {
        self.members.remove(name);
    }

    fn touched(&mut self) -> &mut Touched {
        &mut self.touched
    }

    fn count(&self) -> usize {
        self.members.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::super::elements::check_elements;
    use super::*;

    fn order(set: &Set) -> String {
        let members: Vec<_> = set.iter().map(|member| String::from_utf8_lossy(member)).collect();
        members.join(" ")
    }

    fn set(members: &str) -> Set {
        members.split_whitespace().map(|member| Bytes::copy_from_slice(member.as_bytes())).collect()
    }

    #[test]
    fn members_are_ordered_as_in_redis() {
        for (added, ordered) in [
            ("3 -10 20 1", "-10 1 3 20"),
            ("b a c", "b a c"),
            ("3 1 b 2 a", "1 3 b 2 a"),
            ("10 07 2", "10 07 2"),
            ("9 9223372036854775808 8", "9 9223372036854775808 8"),
        ] {
            let mut set = set(added);
            assert_eq!(order(&set), ordered);
            check_elements(&Set::default(), &mut set);
        }
        let integers: Vec<_> = (0..512).map(|n: i32| n.to_string()).collect();
        let set: Set = integers.iter().rev().map(|n| Bytes::from(n.clone())).collect();
        assert_eq!(order(&set), integers.join(" "));
        assert_eq!(set.scan(0, 10), (set.iter().collect(), 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn it_is_a_set(
            steps in prop::collection::vec((any::<bool>(), -200..200_i16, prop::bool::weighted(0.01)), 0..900),
            split in any::<prop::sample::Index>(),
        ) {
            let (mut model, mut set) = (BTreeSet::new(), Set::default());
            let split = split.index(steps.len() + 1);
            let mut before = set.clone();
            for (nth, (insert, member, is_word)) in steps.into_iter().enumerate() {
                if nth == split {
                    set.take_edits();
                    before = set.clone();
                }
                let member = Bytes::from(if is_word { format!("w{member}") } else { member.to_string() });
                if insert {
                    prop_assert_eq!(set.insert(member.clone()), model.insert(member));
                } else {
                    prop_assert_eq!(set.remove(&member), model.remove(&member));
                }
            }
            prop_assert_eq!(set.len(), model.len());
            prop_assert!(set.iter().all(|member| model.contains(member)));
            check_elements(&before, &mut set);
        }
    }
}
