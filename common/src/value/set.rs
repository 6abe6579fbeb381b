//! Sets of members, each of which may expire on its own.
//!
//! An element is a member. It has no data, or only [its expiry](super::expiring).
//!
//! A [`Set`] shows all members that are stored. Clients are shown a [`LiveSet`], which leaves out the expired ones.

use bytes::Bytes;
use smallvec::SmallVec;

use super::elements::{Buffer, Trees, Visitor};
use super::expiring::{Expiring, expiry_in, split_time, timed};
use super::members::{LISTED_MAX, Members, Scan, into_name, name_of, stay_listed};
use super::{Collection, Damaged, Edits};
use crate::UnixMillis;
use crate::encoding::Record;
use crate::pages::Tree;

/// The most members that a set of integers returns in numerical order. It is the default size limit of an intset in
/// Redis.
const INTEGERS_MAX: usize = 512;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Set {
    elements: Expiring<LISTED_MAX>,
    edits: Edits,
}

impl Set {
    pub fn len(&self) -> usize {
        self.elements.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Says that these members are about to be used, so that their pages are loaded together.
    pub fn prefetch(&self, members: &[Bytes]) {
        self.elements.members.prefetch(members);
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        self.elements.members.get(member).is_some()
    }

    /// Returns the `nth` member in storage order, for drawing one at random. That order may change with every insertion
    /// and removal.
    pub fn at(&self, nth: usize) -> Option<Bytes> {
        self.elements.members.tree.at(nth).as_ref().map(name_of)
    }

    /// Iterates over all members in the order that Redis would use: a small set of integers in ascending order, and
    /// any other small set in the order of insertion.
    pub fn iter(&self) -> impl Iterator<Item = Bytes> {
        let integers = self.integers();
        let others = integers.is_none().then(|| self.names());
        integers.into_iter().flatten().chain(others.into_iter().flatten())
    }

    /// Lends each member to `visit`, in any order. It is quicker than [`Self::iter`].
    pub fn for_each(&self, mut visit: impl FnMut(&[u8])) {
        self.elements.members.for_each(|name, _| visit(name));
    }

    fn names(&self) -> impl Iterator<Item = Bytes> {
        self.elements.members.tree.iter().map(into_name)
    }

    /// A page of members and the next cursor, as SSCAN returns them.
    pub fn scan(&self, scan: Scan) -> (Vec<Bytes>, u64) {
        let Some((page, next)) = self.elements.members.scan(scan) else { return (self.iter().collect(), 0) };
        (page.iter().map(name_of).collect(), next)
    }

    /// The members in ascending order, if there are few and all are integers.
    fn integers(&self) -> Option<Vec<Bytes>> {
        if self.len() > INTEGERS_MAX {
            return None;
        }
        let integers = self.names().map(|member| Some((integer(&member)?, member)));
        let mut integers = integers.collect::<Option<Vec<(i64, Bytes)>>>()?;
        integers.sort_unstable();
        Some(integers.into_iter().map(|(_, member)| member).collect())
    }

    /// Orders distinct members as a set does to which they are added one by one, mostly without building it.
    pub fn order_distinct(mut members: Vec<Bytes>) -> Vec<Bytes> {
        if stay_listed(&members) {
            let integers = members.iter().map_while(|member| integer(member)).count();
            Self::sort_if_integers(&mut members[..integers]);
        } else if !Self::sort_if_integers(&mut members) {
            return Self::from_iter(members).iter().collect();
        }
        members
    }

    /// Does the same as [`Self::order_distinct`] for members that come from one set, in its order.
    pub fn order_subset(mut members: Vec<Bytes>) -> Vec<Bytes> {
        if members.len() <= LISTED_MAX {
            return Self::order_distinct(members);
        }
        // Unless they are few integers, so many members are sorted by hash in both sets.
        Self::sort_if_integers(&mut members);
        members
    }

    /// Sorts the members by value if they are few and all are integers, and returns whether they are.
    pub fn sort_if_integers(members: &mut [Bytes]) -> bool {
        let are_integers =
            members.len() <= INTEGERS_MAX && members.iter().all(|member| integer(member).is_some());
        if are_integers {
            members.sort_by_cached_key(|member| integer(member));
        }
        are_integers
    }

    /// Adds a member, and returns whether it is new.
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
            for item in integers.iter().filter_map(|member| self.elements.members.get(member)) {
                members.insert(&name_of(&item), item.data());
            }
            self.elements.members = members;
        }
        self.edits.put(&member, &[]);
        self.elements.members.insert(&member, &[]);
        true
    }

    /// Removes a member, and returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let removed = self.elements.remove(member).is_some();
        if removed {
            self.edits.remove(member);
        }
        removed
    }

    /// Returns `None` unless the set has the member, and otherwise its expiry time if it has one.
    pub fn expiry(&self, member: &[u8]) -> Option<Option<UnixMillis>> {
        self.elements.members.get(member).map(|item| expiry_in(item.data()))
    }

    /// Iterates over all members with their expiry times, in the order of [`Self::iter`].
    pub fn with_expiries(&self) -> impl Iterator<Item = (Bytes, Option<UnixMillis>)> {
        self.iter().map(|member| {
            let expires_at = self.has_expiries().then(|| self.expiry(&member)).flatten().flatten();
            (member, expires_at)
        })
    }

    /// Gives a member this expiry, and adds it if it is missing. Returns whether it is new.
    pub fn insert_until(&mut self, member: Bytes, expires_at: Option<UnixMillis>) -> bool {
        let is_new = self.insert(member.clone());
        let old = if is_new { None } else { self.expiry(&member).flatten() };
        if old != expires_at {
            let data = expires_at.map_or_default(|at| timed(at, &[]));
            self.edits.put(&member, &data);
            self.elements.insert(&member, &data);
        }
        is_new
    }

    /// Whether any member has an expiry time. This needs no page.
    pub fn has_expiries(&self) -> bool {
        !self.elements.deadlines.is_empty()
    }

    /// Returns the earliest expiry time of any member, which may have passed already, or `None` if no member expires.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        self.has_expiries().then(|| self.elements.next_expiry()).flatten()
    }

    /// Returns the expiry time of the longest-lived member, or `None` unless every member has an expiry time.
    pub fn end(&self) -> Option<UnixMillis> {
        self.has_expiries().then(|| self.elements.end()).flatten()
    }

    pub fn remove_expired(&mut self, now: UnixMillis) {
        self.elements.remove_expired(now, &mut self.edits);
    }

    /// Returns the set as a client sees it at `now`.
    pub fn as_of(&self, now: UnixMillis) -> LiveSet<'_> {
        LiveSet { set: self, now, has_expired: self.next_expiry().is_some_and(|at| at.is_over(now)) }
    }
}

/// A set without the members that have expired by some time.
#[derive(Clone, Copy, Debug)]
pub struct LiveSet<'a> {
    set: &'a Set,
    now: UnixMillis,
    /// Whether any stored member has expired. Otherwise none has to be checked.
    has_expired: bool,
}

impl<'a> LiveSet<'a> {
    /// Returns the set with its expired members.
    pub fn stored(self) -> &'a Set {
        self.set
    }

    /// Returns a copy of the set from which the expired members are removed.
    pub fn to_set(self) -> Set {
        let mut live = self.set.clone();
        live.remove_expired(self.now);
        live
    }

    pub fn len(self) -> usize {
        self.set.elements.len(self.now)
    }

    pub fn is_empty(self) -> bool {
        self.set.is_empty() || self.has_expired && self.set.elements.is_empty(self.now)
    }

    fn is_live(self, expires_at: Option<UnixMillis>) -> bool {
        expires_at.is_none_or(|at| !at.is_over(self.now))
    }

    /// See [`Set::expiry`].
    pub fn expiry(self, member: &[u8]) -> Option<Option<UnixMillis>> {
        self.set.expiry(member).filter(|at| self.is_live(*at))
    }

    pub fn contains(self, member: &[u8]) -> bool {
        self.expiry(member).is_some()
    }

    /// See [`Set::iter`].
    pub fn iter(self) -> impl Iterator<Item = Bytes> + 'a {
        self.set.iter().filter(move |member| !self.has_expired || self.contains(member))
    }

    /// See [`Set::for_each`].
    pub fn for_each(self, mut visit: impl FnMut(&[u8])) {
        self.set.elements.members.for_each(|name, data| {
            if !self.has_expired || self.is_live(expiry_in(data)) {
                visit(name);
            }
        });
    }

    /// See [`Set::scan`].
    pub fn scan(self, scan: Scan) -> (Vec<Bytes>, u64) {
        let (mut members, next) = self.set.scan(scan);
        members.retain(|member| !self.has_expired || self.contains(member));
        (members, next)
    }
}

/// Checks that the data of a member is empty, or is an expiry time.
fn check(data: &[u8]) -> Result<(), Damaged> {
    if split_time(data)?.1.is_empty() { Ok(()) } else { Err(Damaged) }
}

impl FromIterator<Bytes> for Set {
    fn from_iter<I: IntoIterator<Item = Bytes>>(members: I) -> Self {
        let (members, mut set) = (Vec::from_iter(members), Self::default());
        for member in &members {
            if set.len() > INTEGERS_MAX {
                // The order of insertion no longer matters.
                set.elements.members =
                    Members::replay(&Vec::from_iter(members.iter().map(|name| (&name[..], Some(&[][..])))));
                break;
            }
            set.insert(member.clone());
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
    fn replay(records: Vec<Record<'_>>) -> Result<Self, Damaged> {
        Ok(Self { elements: Expiring::replay(&records, check)?, edits: Edits::default() })
    }

    fn from_root(header: &[u8], mut trees: Vec<Tree>) -> Result<Self, Damaged> {
        if trees.len() == 1 {
            trees.push(Tree::default());
        }
        let [members, deadlines] = trees.try_into().map_err(|_| Damaged)?;
        let elements = Expiring { members: Members::from_root(header, members)?, deadlines };
        Ok(Self { elements, edits: Edits::default() })
    }

    fn header(&self) -> Buffer {
        self.elements.members.header()
    }

    /// An empty index of expiry times is left out, so that release 0.8.0 can read the root.
    fn trees(&self) -> Trees<'_> {
        let deadlines = self.has_expiries().then_some(&self.elements.deadlines);
        SmallVec::from_iter([&self.elements.members.tree].into_iter().chain(deadlines))
    }

    fn visit(&self, from: usize, visitor: Visitor<'_>) {
        self.elements.members.visit(from, visitor);
    }

    fn stored_len(&self) -> usize {
        self.elements.members.stored_len()
    }

    fn prefetch_edits(&self, edits: &[Record<'_>]) {
        self.elements.members.prefetch(edits.iter().map(|(name, _)| name));
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        check(data)?;
        self.elements.insert(name, data);
        Ok(())
    }

    fn drop(&mut self, name: &[u8]) {
        self.elements.remove(name);
    }

    fn edits(&mut self) -> &mut Edits {
        &mut self.edits
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::super::elements::tests::{check_elements, take_edits};
    use super::*;

    fn order(set: &Set) -> String {
        let members: Vec<_> = set.iter().map(|member| String::from_utf8(member.to_vec()).unwrap()).collect();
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
        assert_eq!(set.scan(Scan { cursor: 0, count: 10, is_compact: true }), (set.iter().collect(), 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Compares a set with a model that drops each member at its expiry time. The clock advances by one with every
        /// step.
        #[test]
        fn members_expire_as_in_the_model(
            steps in prop::collection::vec((0..8, 0_u16..200, prop::option::of(0..200_i64)), 0..600),
            split in any::<prop::sample::Index>(),
        ) {
            let (mut model, mut set) = (BTreeMap::<Bytes, Option<UnixMillis>>::new(), Set::default());
            let split = split.index(steps.len() + 1);
            let mut before = set.clone();
            for (nth, (action, member, ttl)) in steps.into_iter().enumerate() {
                if nth == split {
                    take_edits(&mut set);
                    before = set.clone();
                }
                // A word among the integers changes the order of a small set.
                let member = Bytes::from(if member % 50 == 0 { format!("w{member}") } else { member.to_string() });
                let (now, expires_at) = (UnixMillis(nth as i64), ttl.map(|ttl| UnixMillis(nth as i64 + ttl)));
                model.retain(|_, at| at.is_none_or(|at| at >= now));
                match action {
                    0 => set.remove_expired(now),
                    1 => _ = (set.remove(&member), model.remove(&member)),
                    _ => _ = (set.insert_until(member.clone(), expires_at), model.insert(member.clone(), expires_at)),
                }
                let live = set.as_of(now);
                prop_assert_eq!(live.expiry(&member), model.get(&member).copied());
                prop_assert_eq!((live.len(), live.is_empty()), (model.len(), model.is_empty()));
                if nth % 50 == 0 {
                    let (names, mut visited) = (BTreeSet::from_iter(model.keys().cloned()), BTreeSet::new());
                    live.for_each(|name| _ = visited.insert(Bytes::copy_from_slice(name)));
                    let (scanned, _) = live.scan(Scan { cursor: 0, count: usize::MAX, is_compact: false });
                    for found in [visited, live.iter().collect(), scanned.into_iter().collect()] {
                        prop_assert_eq!(&found, &names);
                    }
                    prop_assert_eq!(&BTreeMap::from_iter(live.to_set().with_expiries()), &model);
                }
            }
            check_elements(&before, &mut set);
        }

        #[test]
        fn a_set_behaves_like_its_model(
            steps in prop::collection::vec((any::<bool>(), -200..200_i16, prop::bool::weighted(0.01)), 0..900),
            split in any::<prop::sample::Index>(),
        ) {
            let (mut model, mut set) = (BTreeSet::new(), Set::default());
            let split = split.index(steps.len() + 1);
            let mut before = set.clone();
            for (nth, (insert, member, is_word)) in steps.into_iter().enumerate() {
                if nth == split {
                    take_edits(&mut set);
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
            prop_assert!(set.iter().all(|member| model.contains(&member)));
            check_elements(&before, &mut set);
        }
    }

    #[test]
    fn only_a_set_with_expiries_has_a_second_tree_in_its_root() {
        let mut set = set("a b");
        for (expires_at, count) in [(None, 1), (Some(UnixMillis(5)), 2), (None, 1)] {
            set.insert_until("a".into(), expires_at);
            let trees = Vec::from_iter(set.trees().into_iter().cloned());
            assert_eq!(trees.len(), count);
            assert_eq!(Set::from_root(&set.header(), trees).as_ref(), Ok(&set));
        }
    }

    #[test]
    fn data_other_than_an_expiry_is_damage() {
        for data in [&[0][..], &[1], &[1; 8], &[1; 10], &[2; 9]] {
            assert_eq!(Set::default().put(b"m", data), Err(Damaged));
            assert_eq!(Set::replay(vec![(b"m", Some(data))]), Err(Damaged));
        }
    }
}
