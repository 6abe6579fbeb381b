//! A map from names to data, used by hashes, sets and sorted sets.
//!
//! A few members stay in the order in which they came, as in Redis. Many are sorted by the hash of
//! their names, which finds one in O(log n) and gives scans an order that changes do not disturb.

use bytes::Bytes;

use crate::seq::Seq;

/// Up to this many members keep their insertion order, like a listpack in Redis.
const LISTED_MAX: usize = 128;

#[derive(Clone, Debug)]
struct Member<T> {
    /// Zero while members are listed in the order in which they came.
    print: u64,
    name: Bytes,
    data: T,
}

/// Members by name. Equality ignores their order.
#[derive(Clone, Debug)]
pub struct Members<T: Clone> {
    items: Seq<Member<T>>,
    is_sorted: bool,
}

impl<T: Clone> Default for Members<T> {
    fn default() -> Self {
        Self { items: Seq::default(), is_sorted: false }
    }
}

impl<T: Clone> Members<T> {
    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    fn find(&self, name: &[u8]) -> Result<usize, usize> {
        if self.is_sorted {
            let print = print(name);
            return self.items.search(|item| (item.print, &item.name[..]).cmp(&(print, name)));
        }
        self.items.iter().position(|item| item.name == name).ok_or(self.items.len())
    }

    pub fn get(&self, name: &[u8]) -> Option<&T> {
        self.at(self.find(name).ok()?).map(|(_, data)| data)
    }

    pub fn contains(&self, name: &[u8]) -> bool {
        self.find(name).is_ok()
    }

    /// The member at a place, for drawing one at random. Places change with every insertion and
    /// removal.
    pub fn at(&self, nth: usize) -> Option<(&Bytes, &T)> {
        self.items.get(nth).map(|item| (&item.name, &item.data))
    }

    /// Adds a member, or replaces the data of one that exists and gives the old data back.
    pub fn insert(&mut self, name: Bytes, data: T) -> Option<T> {
        match self.find(&name) {
            Ok(at) => {
                let item = self.items.get(at)?;
                let item = Member { print: item.print, name: item.name.clone(), data };
                self.items.replace(at, item).map(|old| old.data)
            }
            Err(at) => {
                let print = if self.is_sorted { print(&name) } else { 0 };
                self.items.insert(at, Member { print, name, data });
                if !self.is_sorted && self.items.len() > LISTED_MAX {
                    self.sort();
                }
                None
            }
        }
    }

    /// Builds the result of these insertions and removals (`None`) in bulk. Returns `None` if there
    /// are so few members that their order matters.
    pub(super) fn replay(steps: impl Iterator<Item = (Bytes, Option<T>)>) -> Option<Self> {
        let mut steps: Vec<_> = steps.map(|(name, data)| (print(&name), name, data)).collect();
        // Stable, so that the last step of each name comes last; and quick where most are sorted
        // already, as in a stored collection.
        steps.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        let mut steps = steps.into_iter().peekable();
        let last_steps = std::iter::from_fn(|| {
            let mut last = steps.next()?;
            while let Some(later) = steps.next_if(|next| next.1 == last.1) {
                last = later;
            }
            Some(last)
        });
        let items = last_steps.filter_map(|(print, name, data)| Some(Member { print, name, data: data? }));
        let items: Seq<_> = items.collect();
        (items.len() > LISTED_MAX).then_some(Self { items, is_sorted: true })
    }

    fn sort(&mut self) {
        let item = |item: &Member<T>| Member { print: print(&item.name), ..item.clone() };
        let mut items: Vec<_> = self.items.iter().map(item).collect();
        items.sort_unstable_by(|a, b| (a.print, &a.name).cmp(&(b.print, &b.name)));
        (self.items, self.is_sorted) = (items.into_iter().collect(), true);
    }

    pub fn remove(&mut self, name: &[u8]) -> Option<T> {
        let at = self.find(name).ok()?;
        self.items.remove(at).map(|item| item.data)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, &T)> + ExactSizeIterator {
        self.items.iter().map(|item| (&item.name, &item.data))
    }

    /// Returns about `count` members from `cursor` on, and the next cursor (0 at the end). A member
    /// that exists throughout the scan is returned at least once. Small maps come in one page.
    pub fn scan(&self, cursor: u64, count: usize) -> (Vec<(&Bytes, &T)>, u64) {
        if !self.is_sorted {
            return (self.iter().collect(), 0);
        }
        let from = self.items.partition_point(|item| item.print < cursor);
        let mut page = Vec::new();
        let mut last = None;
        for item in self.items.range(from..self.len()) {
            // Members with the same hash share a page, because a cursor cannot tell them apart.
            if page.len() >= count.max(1) && last != Some(item.print) {
                return (page, item.print);
            }
            last = Some(item.print);
            page.push((&item.name, &item.data));
        }
        (page, 0)
    }
}

impl<T: Clone + PartialEq> PartialEq for Members<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|(name, data)| other.get(name) == Some(data))
    }
}

/// FNV-1a with a last mix, never 0 (a cursor of 0 is the beginning). The same in every process, so
/// that a scan goes on after a restart. Names that are made to collide cost nothing: they are
/// sorted among themselves.
fn print(name: &[u8]) -> u64 {
    let fold = |print: u64, byte: &u8| (print ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let print = name.iter().fold(0xcbf2_9ce4_8422_2325, fold);
    ((print ^ print >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 1).max(1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn it_is_a_map(steps in prop::collection::vec((any::<bool>(), 0_u16..400, any::<u8>()), 0..900)) {
            let (mut model, mut members) = (BTreeMap::new(), Members::default());
            for (insert, name, data) in steps {
                let name = Bytes::from(name.to_string());
                if insert {
                    prop_assert_eq!(members.insert(name.clone(), data), model.insert(name, data));
                } else {
                    prop_assert_eq!(members.remove(&name), model.remove(&name));
                }
            }
            prop_assert_eq!(members.len(), model.len());
            prop_assert!(members.iter().all(|(name, data)| model.get(name) == Some(data)));
        }
    }

    #[test]
    fn many_at_once_are_the_same_as_one_after_the_other() {
        for (names, is_many) in [(LISTED_MAX, false), (LISTED_MAX + 1, true), (1_000, true)] {
            let members = (0..2 * names).map(|n| (Bytes::from((n * 7 % names).to_string()), n));
            let mut one_by_one = Members::default();
            for (name, n) in members.clone() {
                one_by_one.insert(name, n);
            }
            let at_once = Members::replay(members.map(|(name, n)| (name, Some(n))));
            assert_eq!(at_once.is_some(), is_many);
            assert!(at_once.is_none_or(|members| members.iter().eq(one_by_one.iter())));
        }
    }

    #[test]
    fn a_few_members_keep_their_order() {
        let mut members = Members::default();
        for name in ["b", "a", "c", "a"] {
            members.insert(Bytes::from(name), ());
        }
        members.remove(b"b");
        assert!(members.iter().map(|(name, ())| &name[..]).eq([&b"a"[..], b"c"]));
    }

    #[test]
    fn a_scan_sees_all_who_stay() {
        let mut members = Members::default();
        for n in 0..5_000 {
            members.insert(Bytes::from(format!("stays{n}")), ());
        }
        let (mut seen, mut cursor, mut turn) = (std::collections::HashSet::new(), 0, 0);
        loop {
            let (page, next) = members.scan(cursor, 10);
            assert!(page.len() >= 10 || next == 0);
            seen.extend(page.into_iter().map(|(name, ())| name.clone()));
            turn += 1;
            members.insert(Bytes::from(format!("new{turn}")), ());
            members.remove(format!("new{}", turn / 2).as_bytes());
            if next == 0 {
                break;
            }
            cursor = next;
        }
        assert!((0..5_000).all(|n| seen.contains(format!("stays{n}").as_bytes())));
    }
}
