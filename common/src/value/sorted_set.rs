//! Sorted sets: members with scores, in the order of these.
//!
//! An element is a member; its data is the score, as the 8 bytes of a double (IEEE 754,
//! big-endian).

use std::cmp::Ordering;
use std::ops::{Bound, Range};

use bytes::Bytes;

use super::elements::{Logged, one_by_one, own};
use super::{Collection, Damaged, Element, Members, Touched};
use crate::seq::Seq;

/// A totally ordered double: it may be infinite, but never NaN or negative zero.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub struct Score(f64);

impl Score {
    /// `None` for NaN.
    pub fn new(value: f64) -> Option<Self> {
        // The sum of -0.0 and 0.0 is 0.0.
        (!value.is_nan()).then_some(Self(value + 0.0))
    }

    pub fn get(self) -> f64 {
        self.0
    }
}

impl Eq for Score {}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Members ordered by score, then by name. A member's rank is its index in that order.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct SortedSet {
    scores: Members<Score>,
    /// The same members, sorted. Both share the bytes of the names.
    ranks: Seq<(Score, Bytes)>,
    touched: Touched,
}

impl SortedSet {
    pub fn len(&self) -> usize {
        self.ranks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ranks.is_empty()
    }

    pub fn score(&self, name: &[u8]) -> Option<Score> {
        self.scores.get(name).copied()
    }

    pub fn rank(&self, name: &[u8]) -> Option<usize> {
        self.place(self.score(name)?, name).ok()
    }

    fn place(&self, score: Score, name: &[u8]) -> Result<usize, usize> {
        self.ranks.search(|(s, n)| (*s, &n[..]).cmp(&(score, name)))
    }

    /// The member of a rank.
    pub fn at(&self, rank: usize) -> Option<(&Bytes, Score)> {
        self.ranks.get(rank).map(|(score, name)| (name, *score))
    }

    /// The members of these ranks, from either end. Ranks past the end are left out.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, Score)> + ExactSizeIterator {
        self.ranks.range(ranks).map(|(score, name)| (name, *score))
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, Score)> + ExactSizeIterator {
        self.range(0..self.len())
    }

    /// The ranks of the members with scores between these.
    pub fn ranks_by_score(&self, min: Bound<Score>, max: Bound<Score>) -> Range<usize> {
        self.ranks_between(min, max, |(score, _), bound| score.cmp(bound))
    }

    /// The ranks of the members with names in this range. Unspecified unless all scores are equal.
    pub fn ranks_by_name(&self, min: Bound<&[u8]>, max: Bound<&[u8]>) -> Range<usize> {
        self.ranks_between(min, max, |(_, name), bound| name[..].cmp(*bound))
    }

    /// `order` compares a member with a bound.
    fn ranks_between<B>(
        &self,
        min: Bound<B>,
        max: Bound<B>,
        order: impl Fn(&(Score, Bytes), &B) -> Ordering,
    ) -> Range<usize> {
        let below = |bound: &B| self.ranks.partition_point(|item| order(item, bound).is_lt());
        let up_to = |bound: &B| self.ranks.partition_point(|item| order(item, bound).is_le());
        let start = match &min {
            Bound::Unbounded => 0,
            Bound::Included(min) => below(min),
            Bound::Excluded(min) => up_to(min),
        };
        let end = match &max {
            Bound::Unbounded => self.len(),
            Bound::Included(max) => up_to(max),
            Bound::Excluded(max) => below(max),
        };
        start..end.max(start)
    }

    /// Adds a member or changes its score, and returns the old score.
    pub fn insert(&mut self, name: Bytes, score: Score) -> Option<Score> {
        let name = own(&name);
        self.touched.note(name.clone());
        self.set(name, score)
    }

    fn set(&mut self, mut name: Bytes, score: Score) -> Option<Score> {
        let old = self.scores.insert(name.clone(), score);
        if let Some(old) = old
            && let Ok(rank) = self.place(old, &name)
            && let Some((_, known)) = self.ranks.remove(rank)
        {
            name = known;
        }
        if let Err(rank) = self.place(score, &name) {
            self.ranks.insert(rank, (score, name));
        }
        old
    }

    pub fn remove(&mut self, name: &[u8]) -> Option<Score> {
        let score = self.scores.remove(name)?;
        if let Ok(rank) = self.place(score, name)
            && let Some((_, name)) = self.ranks.remove(rank)
        {
            self.touched.note(name);
        }
        Some(score)
    }

    /// Removes the members of these ranks and gives them back, the lowest first.
    pub fn remove_range(&mut self, ranks: Range<usize>) -> Vec<(Bytes, Score)> {
        let removed: Vec<_> = self.range(ranks.clone()).map(|(name, score)| (name.clone(), score)).collect();
        self.ranks.remove_range(ranks);
        for (name, _) in &removed {
            self.scores.remove(name);
            self.touched.note(name.clone());
        }
        removed
    }

    /// Like [`Members::scan`]. A set that fits one page comes in rank order.
    pub fn scan(&self, cursor: u64, count: usize) -> (Vec<(&Bytes, Score)>, u64) {
        let (page, next) = self.scores.scan(cursor, count);
        if page.len() == self.len() {
            return (self.iter().collect(), next);
        }
        (page.into_iter().map(|(name, score)| (name, *score)).collect(), next)
    }
}

impl FromIterator<(Bytes, Score)> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (Bytes, Score)>>(members: I) -> Self {
        let mut set = Self::default();
        for (name, score) in members {
            set.insert(name, score);
        }
        set
    }
}

fn encode(score: Score) -> Bytes {
    Bytes::copy_from_slice(&score.get().to_be_bytes())
}

fn decode(data: &[u8]) -> Result<Score, Damaged> {
    let data = data.try_into().map_err(|_| Damaged)?;
    Score::new(f64::from_be_bytes(data)).ok_or(Damaged)
}

/// Elements come sorted, so that equal sets have equal bytes, whatever happened to them.
impl Collection for SortedSet {
    fn elements(&self) -> impl Iterator<Item = Element> {
        self.iter().map(|(name, score)| Element { name: name.clone(), data: encode(score) })
    }

    fn data(&self, name: &[u8]) -> Option<Bytes> {
        self.score(name).map(encode)
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        self.set(own(name), decode(data)?);
        Ok(())
    }

    fn replay(edits: &[Logged<'_>]) -> Result<Self, Damaged> {
        let steps = edits.iter().map(|(name, data)| Ok((own(name), data.map(decode).transpose()?)));
        let steps = steps.collect::<Result<Vec<_>, _>>()?;
        let Some(scores) = Members::replay(steps.iter().cloned()) else { return one_by_one(edits) };
        // In the order of the steps, which is nearly that of the ranks.
        let mut ranks: Vec<_> = steps.into_iter().filter_map(|(name, score)| Some((score?, name))).collect();
        if ranks.len() > scores.len() {
            ranks.retain(|(score, name)| scores.get(name) == Some(score));
        }
        ranks.sort();
        ranks.dedup();
        Ok(Self { scores, ranks: ranks.into_iter().collect(), touched: Touched::default() })
    }

    fn drop(&mut self, name: &[u8]) {
        if let Some(score) = self.scores.remove(name)
            && let Ok(rank) = self.place(score, name)
        {
            self.ranks.remove(rank);
        }
    }

    fn touched(&mut self) -> &mut Touched {
        &mut self.touched
    }

    fn count(&self) -> usize {
        self.ranks.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::super::elements::check_elements;
    use super::*;

    fn score(value: impl Into<f64>) -> Score {
        Score::new(value.into()).unwrap()
    }

    #[derive(Debug, Clone)]
    enum Step {
        Insert(u16, i8),
        Remove(u16),
        RemoveRange(usize, usize),
    }

    fn any_step() -> impl Strategy<Value = Step> {
        prop_oneof![
            12 => (0_u16..300, -9_i8..9).prop_map(|(name, score)| Step::Insert(name, score)),
            4 => (0_u16..300).prop_map(Step::Remove),
            1 => (0_usize..300, 0_usize..20).prop_map(|(from, len)| Step::RemoveRange(from, from + len)),
        ]
    }

    /// What a set must be, sorted anew for each look.
    fn sorted(model: &BTreeMap<Bytes, Score>) -> Vec<(Score, Bytes)> {
        let mut members: Vec<_> = model.iter().map(|(name, score)| (*score, name.clone())).collect();
        members.sort();
        members
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn members_are_ranked_and_edits_and_the_whole_are_the_same(
            steps in prop::collection::vec(any_step(), 0..500),
            split in any::<prop::sample::Index>(),
            (min, max) in (-9_i8..9, -9_i8..9),
        ) {
            let (mut model, mut set) = (BTreeMap::new(), SortedSet::default());
            let split = split.index(steps.len() + 1);
            let mut before = set.clone();
            for (nth, step) in steps.into_iter().enumerate() {
                if nth == split {
                    set.take_edits();
                    before = set.clone();
                }
                match step {
                    Step::Insert(name, n) => {
                        let name = Bytes::from(name.to_string());
                        prop_assert_eq!(set.insert(name.clone(), score(n)), model.insert(name, score(n)));
                    }
                    Step::Remove(name) => {
                        let name = Bytes::from(name.to_string());
                        prop_assert_eq!(set.remove(&name), model.remove(&name));
                    }
                    Step::RemoveRange(from, to) => {
                        let ranked = sorted(&model);
                        let gone = &ranked[from.min(ranked.len())..to.min(ranked.len())];
                        let removed = set.remove_range(from..to);
                        prop_assert!(removed.iter().map(|(name, score)| (*score, name.clone())).eq(gone.iter().cloned()));
                        for (_, name) in gone {
                            model.remove(name);
                        }
                    }
                }
            }
            let ranked = sorted(&model);
            prop_assert!(set.iter().map(|(name, score)| (score, name.clone())).eq(ranked.iter().cloned()));
            prop_assert!(ranked.iter().enumerate().all(|(rank, (_, name))| set.rank(name) == Some(rank)));
            let (min, max) = (score(min), score(max));
            let within = ranked.iter().filter(|(score, _)| min < *score && *score <= max);
            let ranks = set.ranks_by_score(Bound::Excluded(min), Bound::Included(max));
            prop_assert!(set.range(ranks).map(|(name, _)| name).eq(within.map(|(_, name)| name)));
            check_elements(&before, &mut set);
        }
    }

    #[test]
    fn scores_have_one_zero_and_no_nan() {
        assert_eq!(Score::new(f64::NAN), None);
        assert_eq!(score(-0.0).get().to_bits(), 0.0_f64.to_bits());
        assert!(score(f64::NEG_INFINITY) < score(-1.0) && score(0.0) < score(f64::INFINITY));
    }

    #[test]
    fn what_is_no_score_is_refused() {
        let mut set = SortedSet::default();
        for data in [&b""[..], b"1234567", b"123456789", &f64::NAN.to_be_bytes()] {
            assert_eq!(set.put(b"a", data), Err(Damaged));
        }
        assert!(set.is_empty());
    }

    #[test]
    fn names_are_ranges_too() {
        let mut set = SortedSet::default();
        for name in ["a", "b", "c", "d"] {
            set.insert(name.into(), Score::default());
        }
        assert_eq!(set.ranks_by_name(Bound::Excluded(b"a"), Bound::Included(b"c")), 1..3);
        assert_eq!(set.ranks_by_name(Bound::Included(b"bb"), Bound::Unbounded), 2..4);
        assert!(set.ranks_by_name(Bound::Included(b"d"), Bound::Excluded(b"b")).is_empty());
    }
}
