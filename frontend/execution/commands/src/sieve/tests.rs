//! Compares the commands that combine sets and sorted sets with models that search for each member, and build
//! the result as a collection. Replies must have the same order, and stored values the same bytes.

use bytes::Bytes;
use tercet_common::value::{Score, Set, SortedSet};
use tercet_common::{Key, Value};

use crate::testing::{Store, words};
use crate::{Entry, Random, Reply};

/// Draws the members of one to four sources, with sizes around those at which a set changes its order.
fn draw(round: usize, random: &mut Random) -> Vec<Vec<Bytes>> {
    const ODD: [&str; 6] = ["", "-0", "07", "+1", "-9223372036854775808", "9223372036854775808"];
    let len = [3, 12, 40, 128, 129, 170, 512, 513, 800][round % 9];
    let word_every = [1, 3, 100, usize::MAX][round % 4];
    let padding = "x".repeat(if len < 200 && random.below(8) == 0 { 2_500 } else { 1 });
    let name = |n: usize| match (n / word_every, n % word_every) {
        (nth @ 1..=6, 0) => ODD[nth - 1].to_owned(),
        (_, 0) => format!("{padding}{n}"),
        _ => (n as i64 - 9).to_string(),
    };
    let sources = (0..=random.below(4)).map(|_| {
        let mut members: Vec<_> = (1..=len).map(|n| Bytes::from(name(n))).collect();
        (0..len).for_each(|at| members.swap(at, random.below(at + 1)));
        members.truncate([len, len, len * 9 / 10, len / 2, len / 10][random.below(5)]);
        members
    });
    sources.collect()
}

fn key(name: String) -> Key {
    Key::new(Store::DATABASE, name).unwrap()
}

/// Returns a store with these values, and the names of their keys.
fn store_of(values: impl Iterator<Item = Value>) -> (Store, String) {
    let (mut store, mut names) = (Store::default(), Vec::new());
    store.keeps_edits = true;
    for (nth, value) in values.enumerate() {
        store.entries.insert(key(nth.to_string()), Entry { value, expires_at: None, is_blessed: false });
        names.push(nth.to_string());
    }
    (store, names.join(" "))
}

fn check_stored(store: &mut Store, line: &str, len: usize, expected: Value) {
    store.script(&format!("{line} => :{len}"));
    let stored = store.entries.get(&key("d".into())).map(|entry| entry.value.encode());
    assert_eq!(stored, (len > 0).then(|| expected.encode()), "{line}");
}

fn check_counts(store: &mut Store, line: &str, len: usize) {
    for limit in [1, len / 2 + 1, len + 1] {
        store.script(&format!("{line} limit {limit} => :{}", len.min(limit)));
    }
}

#[test]
fn sets_are_combined_as_by_the_model() {
    let mut random = Random::new(7);
    for round in 0..36 {
        let sets: Vec<_> = draw(round, &mut random).into_iter().map(Set::from_iter).collect();
        let (mut store, keys) = store_of(sets.iter().cloned().map(Value::Set));
        let (first, others) = sets.split_first().unwrap();
        let smallest = sets.iter().min_by_key(|set| set.len()).unwrap();
        let common: Set = smallest.iter().filter(|name| sets.iter().all(|set| set.contains(name))).collect();
        let only_first = if others.iter().map(Set::len).sum::<usize>() < first.len() * others.len() {
            let mut rest = first.clone();
            others.iter().flat_map(Set::iter).for_each(|name| _ = rest.remove(&name));
            rest.iter().collect()
        } else {
            first.iter().filter(|name| !others.iter().any(|set| set.contains(name))).collect()
        };
        check_counts(&mut store, &format!("sintercard {} {keys}", sets.len()), common.len());
        let all = sets.iter().flat_map(Set::iter).collect();
        for (command, set) in [("sinter", common), ("sdiff", only_first), ("sunion", all)] {
            let reply = store.run(&words(&format!("{command} {keys}")));
            assert_eq!(reply, Reply::Set(set.iter().map(Reply::Bulk).collect()), "{command}");
            check_stored(&mut store, &format!("{command}store d {keys}"), set.len(), Value::Set(set));
        }
    }
}

#[test]
fn sorted_sets_are_combined_as_by_the_model() {
    let mut random = Random::new(7);
    for round in 0..18 {
        let sources = draw(round, &mut random).into_iter();
        let mut scored = |name| (name, Score::new(random.below(30) as f64 / 10.0 - 1.0).unwrap());
        let sets: Vec<SortedSet> =
            sources.map(|names| names.into_iter().map(&mut scored).collect()).collect();
        let (mut store, keys) = store_of(sets.iter().cloned().map(Value::SortedSet));
        let mut by_len: Vec<_> = sets.iter().zip(0..).collect();
        by_len.sort_by_key(|(set, _)| set.len());
        let summed = |(name, _): (Bytes, Score)| {
            let terms =
                by_len.iter().filter_map(|(set, weight)| Some(set.score(&name)?.get() * f64::from(*weight)));
            (name.clone(), Score::new(terms.sum()).unwrap())
        };
        let holders = |name: &[u8]| sets.iter().filter_map(|set| set.score(name)).count();
        let all: SortedSet = sets.iter().flat_map(SortedSet::iter).map(summed).collect();
        let common: SortedSet = all.iter().filter(|(name, _)| holders(name) == sets.len()).collect();
        let only_first = sets[0].iter().filter(|(name, _)| holders(name) == 1).collect();
        let plain = format!("{} {keys}", sets.len());
        // The name of each key is also its weight.
        let weighted = format!("{plain} weights {keys}");
        check_counts(&mut store, &format!("zintercard {plain}"), common.len());
        for (command, args, set) in
            [("zinter", &weighted, common), ("zdiff", &plain, only_first), ("zunion", &weighted, all)]
        {
            let pairs = set.iter().map(|(name, score)| (Reply::Bulk(name), Reply::Double(score.get())));
            assert_eq!(
                store.run(&words(&format!("{command} {args} withscores"))),
                Reply::Pairs(pairs.collect())
            );
            check_stored(&mut store, &format!("{command}store d {args}"), set.len(), Value::SortedSet(set));
        }
    }
}
