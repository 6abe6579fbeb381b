//! Adds up a stream of keys, each with its size and its weight, to tell what takes the space. Pure.
//!
//! A survey looks at the keys with one prefix, and groups them by the next part of their names. With the prefix `shop:`,
//! the keys `shop:cart:1` and `shop:cart:2` form the group `shop:cart:`, which a further survey can look into. The key
//! `shop:open` is in no group.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
pub use tercet_monitoring::sample::SizedKey;

use crate::api::OpError;

/// The longest prefix that can be surveyed. With [`PART_BYTES_MAX`], it is less than what a sample has of a name.
pub const PREFIX_BYTES_MAX: usize = 512;
/// The most bytes by which the prefix of a group is longer than that of its survey.
const PART_BYTES_MAX: usize = 128;
/// The bytes with which a part of a name ends.
const SEPARATORS: &[u8] = b":/._-|#}";
/// The most groups that are kept. Beyond that, the smaller half is forgotten.
const GROUPS_MAX: usize = 50_000;
const LARGEST_KEYS: usize = 20;
/// A group's estimate is left out if it rests on fewer keys. One key that stands for 64 says nothing about its own prefix.
const SEEN_MIN: u64 = 5;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SurveyError {
    #[error(transparent)]
    Unserved(#[from] OpError),
    #[error("the keys of worker {worker} cannot be sampled: {cause}")]
    Worker { worker: String, cause: String },
}

/// The number and the size of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub keys: u64,
    pub bytes: u64,
    /// The number of keys that were really seen.
    pub seen: u64,
    /// The part of `bytes` that comes from keys which stand only for themselves.
    certain_bytes: u64,
}

impl AddAssign for Tally {
    /// The sums saturate, since a damaged row may state any size.
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.seen = self.seen.saturating_add(other.seen);
        self.certain_bytes = self.certain_bytes.saturating_add(other.certain_bytes);
    }
}

/// The keys whose names have the same next part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The longest prefix that all the keys which were seen share, and that ends with a separator.
    pub prefix: Vec<u8>,
    pub tally: Tally,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// The key's name, or its beginning if it `is_cut`.
    pub name: Vec<u8>,
    pub is_cut: bool,
    /// The key's type, as TYPE names it.
    pub data_type: String,
    pub bytes: u64,
}

/// The result of a survey.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    pub is_estimate: bool,
    pub total: Tally,
    /// The groups, largest first.
    groups: Vec<Group>,
    /// The largest keys that were seen, largest first.
    pub largest: Vec<LargeKey>,
}

impl Space {
    /// Returns the groups whose figures mean something, largest first.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups
            .iter()
            .filter(|it| it.tally.seen >= SEEN_MIN || it.tally.certain_bytes >= it.tally.bytes / 2)
    }
}

/// Says whether a user may read the key with this name.
pub type Rights = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// A survey that is under way.
pub struct Survey {
    prefix: Vec<u8>,
    /// `None` for a user who may read all keys. Any other key leaves no trace in the result.
    rights: Option<Rights>,
    /// The groups by their names' beginning, up to the end of the next part.
    groups: BTreeMap<Vec<u8>, Group>,
    /// The result so far, without its groups.
    space: Space,
}

impl Survey {
    pub fn new(prefix: &[u8], rights: Option<Rights>) -> Self {
        Self { prefix: prefix.to_vec(), rights, groups: BTreeMap::new(), space: Space::default() }
    }

    /// Returns the prefix to which the source of the keys may keep. It is empty for a user with limited rights, because a
    /// rare prefix is counted exactly: such a user could tell from that whether many hidden keys have a prefix.
    pub fn prefix_for_source(&self) -> &[u8] {
        if self.rights.is_some() { &[] } else { &self.prefix }
    }

    /// Notes that the source leaves keys out, so that the result is an estimate even if it has no key.
    pub fn note_sampling(&mut self) {
        self.space.is_estimate = true;
    }

    /// Adds a key that stands for `weight` keys like it. No key may be added twice.
    pub fn add(&mut self, key: &SizedKey, weight: u64) {
        let SizedKey { name, is_cut, data_type, bytes } = key;
        // The beginning of a name may match a pattern that the whole name does not.
        let is_readable = || self.rights.as_ref().is_none_or(|may_read| !is_cut && may_read(name));
        if !name.starts_with(&self.prefix) || !is_readable() {
            return;
        }
        let certain_bytes = if weight == 1 { *bytes } else { 0 };
        let tally = Tally { keys: weight, bytes: bytes.saturating_mul(weight), seen: 1, certain_bytes };
        self.space.total += tally;
        self.add_to_group(name, tally);
        if self
            .space
            .largest
            .get(LARGEST_KEYS - 1)
            .is_none_or(|last| rank(last) > (Reverse(*bytes), &name[..]))
        {
            let data_type = data_type.name().to_owned();
            self.add_large(LargeKey { name: name.clone(), is_cut: *is_cut, data_type, bytes: *bytes });
        }
    }

    /// Adds the result of a survey of other keys with the same prefix, such as those of another shard.
    pub fn merge(&mut self, other: Space) {
        self.space.is_estimate |= other.is_estimate;
        self.space.total += other.total;
        other.groups.iter().for_each(|group| self.add_to_group(&group.prefix, group.tally));
        other.largest.into_iter().for_each(|key| self.add_large(key));
    }

    pub fn finish(self) -> Space {
        let mut groups = Vec::from_iter(self.groups.into_values());
        groups.sort_by_key(|group| Reverse(group.tally.bytes));
        Space { groups, ..self.space }
    }

    fn add_to_group(&mut self, name: &[u8], tally: Tally) {
        let name = &name[..name.len().min(self.prefix.len() + PART_BYTES_MAX)];
        // A part is never just its separator, so that `:1:views` and `_kombu.binding` have a name at the first level.
        let Some(end) = (self.prefix.len() + 1..name.len()).find(|at| SEPARATORS.contains(&name[*at])) else {
            return;
        };
        let whole_parts =
            |bytes: &[u8]| bytes.iter().rposition(|it| SEPARATORS.contains(it)).unwrap_or(end) + 1;
        if let Some(group) = self.groups.get_mut(&name[..=end]) {
            let common = group.prefix.iter().zip(name).take_while(|(one, other)| one == other).count();
            group.prefix.truncate(whole_parts(&name[..common]));
            group.tally += tally;
            return;
        }
        if self.groups.len() == GROUPS_MAX {
            self.forget_small_groups();
        }
        self.groups
            .insert(name[..=end].to_vec(), Group { prefix: name[..whole_parts(name)].to_vec(), tally });
    }

    /// Forgets the smaller half of the groups. One that comes back lacks its earlier keys, so the figures become estimates.
    fn forget_small_groups(&mut self) {
        let mut groups = Vec::from_iter(std::mem::take(&mut self.groups));
        groups.sort_by_key(|(_, group)| Reverse(group.tally.bytes));
        self.groups = groups.into_iter().take(GROUPS_MAX / 2).collect();
        self.space.is_estimate = true;
    }

    fn add_large(&mut self, key: LargeKey) {
        let largest = &mut self.space.largest;
        largest.insert(largest.partition_point(|other| rank(other) < rank(&key)), key);
        largest.truncate(LARGEST_KEYS);
    }
}

fn rank(key: &LargeKey) -> (Reverse<u64>, &[u8]) {
    (Reverse(key.bytes), &key.name)
}

#[cfg(test)]
mod tests {
    use tercet_common::DataType;
    use tercet_monitoring::sample::NAME_BYTES_MAX;

    use super::*;

    fn surveyed(prefix: &str, rights: Option<Rights>, keys: &[(&str, u64, u64)]) -> Space {
        let mut survey = Survey::new(prefix.as_bytes(), rights);
        for (name, bytes, weight) in keys {
            survey.add(&SizedKey::new(name.as_bytes(), DataType::String, *bytes), *weight);
        }
        survey.finish()
    }

    fn groups(space: &Space) -> Vec<String> {
        let line = |it: &Group| format!("{} {} {}", it.prefix.escape_ascii(), it.tally.keys, it.tally.bytes);
        space.groups().map(line).collect()
    }

    const KEYS: [(&str, u64, u64); 8] = [
        ("shop:cart:1", 10, 1),
        ("shop:cart:2", 20, 1),
        ("shop:open", 5, 1),
        ("celery-task-meta-1f-a", 100, 1),
        ("celery-task-meta-1e-b", 100, 1),
        (":1:views.index", 7, 1),
        ("{queue}17", 3, 1),
        ("plain", 1, 1),
    ];

    #[test]
    fn a_group_has_the_longest_prefix_that_its_keys_share() {
        let space = surveyed("", None, &KEYS);
        assert_eq!(groups(&space), ["celery-task-meta- 2 200", "shop: 3 35", ":1:views. 1 7", "{queue} 1 3"]);
        assert_eq!((space.total.keys, space.total.bytes, space.is_estimate), (8, 246, false));
        assert_eq!(groups(&surveyed("shop:", None, &KEYS)), ["shop:cart: 2 30"]);
    }

    #[test]
    fn following_a_group_down_finds_the_same_keys() {
        let names = (0..4_usize.pow(5))
            .map(|n| String::from_iter((0..5).map(|at| ['a', 'b', ':', '-'][n >> (2 * at) & 3])));
        let names = Vec::from_iter(names.step_by(3));
        let keys = Vec::from_iter(names.iter().zip(1..).map(|(name, bytes)| (name.as_str(), bytes, 1)));
        let (mut open, mut followed) = (vec![surveyed("", None, &keys)], 0);
        while let Some(space) = open.pop() {
            for group in space.groups() {
                let inner = surveyed(str::from_utf8(&group.prefix).unwrap(), None, &keys);
                assert_eq!(inner.total, group.tally, "{}", group.prefix.escape_ascii());
                open.push(inner);
                followed += 1;
            }
        }
        assert!(followed > 100, "{followed}");
    }

    #[test]
    fn the_surveys_of_shards_add_up_to_that_of_the_whole() {
        for split in 0..=KEYS.len() {
            let mut survey = Survey::new(b"", None);
            survey.merge(surveyed("", None, &KEYS[..split]));
            survey.merge(surveyed("", None, &KEYS[split..]));
            assert_eq!(survey.finish(), surveyed("", None, &KEYS), "{split}");
        }
    }

    #[test]
    fn hidden_keys_leave_no_trace() {
        let rights = || -> Option<Rights> {
            Some(Box::new(|name| name.starts_with(b"shop:cart:") && !name.ends_with(b"!")))
        };
        let long = format!("shop:cart:{}!", "x".repeat(NAME_BYTES_MAX));
        let keys = [&KEYS[..], &[(long.as_str(), 9, 1)]].concat();
        assert_eq!(surveyed("", rights(), &keys), surveyed("", None, &KEYS[..2]));
        assert_eq!(Survey::new(b"secret:", rights()).prefix_for_source(), b"");
    }

    #[test]
    fn a_group_is_shown_only_if_enough_of_it_was_seen() {
        let mut keys = vec![("rare:1", 10, 64), ("big:list", 9_000, 1), ("big:note", 10, 64)];
        keys.extend([("many:1", 10, 64); SEEN_MIN as usize]);
        let space = surveyed("", None, &keys);
        assert_eq!(groups(&space), ["big: 65 9640", "many: 320 3200"]);
        assert_eq!((space.total.keys, space.total.seen, space.largest[0].bytes), (449, 8, 9_000));
    }

    #[test]
    fn countless_groups_take_bounded_memory_and_leave_the_total_and_the_large_ones_right() {
        let names = Vec::from_iter((0..GROUPS_MAX as u64 + 10).map(|n| format!("{n}:x")));
        let mut keys = vec![("large:1", 1_000_000, 1)];
        keys.extend(names.iter().map(|name| (name.as_str(), 1, 1)));
        let space = surveyed("", None, &keys);
        assert!(space.is_estimate && space.groups.len() < GROUPS_MAX && space.largest.len() == LARGEST_KEYS);
        assert_eq!((space.total.keys, &*groups(&space)[0]), (keys.len() as u64, "large: 1 1000000"));
    }
}
